//! Handles the host's disk space reports: passes them to the agents and shows them in the status. If an
//! agent's log has failed, restarts the agent once the log can be reopened.

use log::warn;
use ovid_agent::time::Time;
use ovid_agent::{DiskSpace, Index, Input, Peer};

use super::BoxRole;
use crate::server::core::{Core, Role};
use crate::server::outputs::LogId;
use crate::server::status::AgentStatus;

impl Core<BoxRole> {
    pub(in crate::server) fn store_space(&mut self, log: LogId, space: DiskSpace, now: Time) {
        let Some(agent) = self.role.logs.agent_of(log).filter(|_| !self.ending) else { return };
        let was_full = self.role.logs.space.insert(agent, space).is_some_and(|before| before.is_full);
        let Some(local) = self.role.logs.local(agent) else {
            return self.report_disk_space(agent, space, now);
        };
        // Deleting data frees space only once the changed rows are written. So if space is short, write them
        // now instead of waiting for more changes.
        if (space.is_full || space.compact_upto > Index(0)) && local.has_unwritten_rows() {
            self.write_rows(agent);
        } else {
            local.compact_for_space(space.compact_upto, &mut self.outputs);
        }
        if space.is_full != was_full {
            self.report_disk_space(agent, space, now);
        }
    }

    /// Call after an agent has started. If its disk was reported full while its log was being replayed,
    /// passes that report to the agent.
    pub(super) fn deliver_space(&mut self, agent: Peer, now: Time) {
        if let Some(space) = self.role.logs.space.get(&agent).copied().filter(|space| space.is_full) {
            self.report_disk_space(agent, space, now);
        }
    }

    fn report_disk_space(&mut self, agent: Peer, space: DiskSpace, now: Time) {
        if let Some(hosted) = self.agents.get_mut(agent).filter(|hosted| hosted.started) {
            hosted.agent.set_disk_space(space);
            self.deliver(agent, Input::Timeout, now);
        }
    }

    /// Restarts the agent of a failed log. Such a log does not know which of its last writes
    /// have reached the disk, so the agent must recover as it would after a crash.
    pub(in crate::server) fn store_has_room(&mut self, log: LogId, now: Time) {
        let Some(agent) = self.role.logs.agent_of(log).filter(|_| !self.ending) else { return };
        warn!("server: reopening a failed log agent={}", self.role.agent_name(agent));
        self.restart_agent(agent, now);
    }
}

impl BoxRole {
    /// Adds the state of an agent's disk to its status.
    pub(super) fn with_space(&self, peer: Peer, mut agent: AgentStatus) -> AgentStatus {
        let Some(space) = self.logs.space.get(&peer) else { return agent };
        agent.counters.insert("disk_free_bytes".to_owned(), space.free_bytes);
        agent.counters.insert("disk_full".to_owned(), space.is_full.into());
        if space.is_full {
            agent.about = Some(agent.about.map_or(FULL.to_owned(), |about| format!("{about} {FULL}")));
        }
        agent
    }
}

const FULL: &str = "disk=full";
