//! The health report of a box, which its control port, its page and its metrics all serve.
//!
//! Boxes send each other a digest of their configuration when a link comes up and after each reload. A box of
//! an earlier version drops that frame, because no agent has its name.

use bytes::Bytes;
use ovid_agent::grid::ServerId;
use ovid_agent::health::{Problem, ProblemKind, Report};
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::wire::frame;
use ovid_agent::{LogStatus, Port};
use serde::Serialize;

use super::BoxRole;
use super::directory::Home;
use crate::config::Configuration;
use crate::server::PeerState;
use crate::server::core::{Core, Role as _};
use crate::server::status::{AgentStatus, BoxStatus};

/// The status of a box, with its problems.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "full", derive(utoipa::ToSchema))]
pub(super) struct BoxReport {
    #[serde(flatten)]
    pub(super) status: BoxStatus,
    #[serde(flatten)]
    pub(super) health: Report,
}

/// The digests of the configurations. Each starts with the program's version, because another version may
/// compute another digest of the same file.
#[derive(Debug, Default)]
pub(super) struct Digests {
    own: String,
    others: SortedMap<ServerId, Bytes>,
}

/// The sender and the destination of a frame with a digest.
pub(super) const DIGEST_NAME: &str = "@configuration";
const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " ");
const DIGEST_BYTES_MAX: usize = 128;

impl Digests {
    pub(super) fn set_own(&mut self, configuration: &Configuration) {
        self.own = format!("{VERSION}{}", configuration.digest());
    }

    pub(super) fn receive(&mut self, from: ServerId, digest: &[u8]) {
        if digest.starts_with(VERSION.as_bytes()) && digest.len() <= DIGEST_BYTES_MAX {
            self.others.insert(from, Bytes::copy_from_slice(digest));
        }
    }

    pub(super) fn forget(&mut self, other: ServerId) {
        self.others.remove(&other);
    }
}

impl Core<BoxRole> {
    pub(super) fn send_digest(&mut self, to: ServerId, now: Time) {
        // The boxes of a lab are started by a master, and are never reloaded.
        if self.role.lab.is_none() {
            let bytes = frame(DIGEST_NAME, DIGEST_NAME, Port(1), self.role.digests.own.as_bytes());
            self.links.send_to(to, bytes, now, &mut self.outputs);
        }
    }

    /// A frozen box keeps its links, so a log counts on its members for seconds. The heartbeats of the boxes
    /// reveal it sooner, and to followers too.
    pub(super) fn without_silent_members(&self, mut log: LogStatus, now: Time) -> LogStatus {
        let Some(tolerance) = &mut log.failure_tolerance else { return log };
        let directory = &self.role.directory;
        for member in log.members.iter_mut().filter(|member| member.reachable) {
            if let Some(Home::Box(other)) = directory.find(&member.name).map(|peer| directory.home(peer))
                && self.links.peer_state(other, now).0 != PeerState::Alive
            {
                let has_counted = member.votes && !member.behind && !member.disk_full && !member.differs();
                *tolerance = tolerance.saturating_sub(has_counted.into());
                member.reachable = false;
            }
        }
        log
    }

    pub(super) fn report(&self, now: Time) -> BoxReport {
        let (status, role) = (self.box_status(now), &self.role);
        let own = role.own_name();
        let mut problems: Vec<Problem> = status.agents.iter().flat_map(AgentStatus::problems).collect();
        for (agent, at, _, why) in self.connections.ports.failures() {
            let what = format!("cannot open its port at {at}: {why}");
            problems.push(Problem::new(ProblemKind::Port, role.agent_name(agent), &what));
        }
        if role.status_port.is_failing() {
            problems.push(Problem::new(ProblemKind::Port, &own, "cannot open its status page"));
        }
        for other in status.boxes.iter().filter(|other| other.state != PeerState::Alive) {
            let what = format!("has no live link to box {}", other.address);
            problems.push(Problem::new(ProblemKind::Link, &own, &what));
        }
        for (other, _) in role.digests.others.iter().filter(|(_, digest)| **digest != role.digests.own) {
            let mut pair = [status.address.clone(), self.links.roster().name(*other)];
            pair.sort();
            let what = "run different configurations: give every machine the same file, and reload it there";
            problems.push(Problem::new(
                ProblemKind::Configuration,
                &format!("boxes {}", pair.join(" and ")),
                what,
            ));
        }
        BoxReport { status, health: self.vitals(now).report(problems) }
    }
}

impl AgentStatus {
    /// The problems of the agent and of its replicated log.
    pub fn problems(&self) -> Vec<Problem> {
        if let Some(why) = &self.trouble {
            return vec![Problem::trouble(&self.id, why)];
        }
        if !self.started {
            return vec![Problem::new(ProblemKind::Agent, &self.id, "has not started yet")];
        }
        let mut problems: Vec<Problem> = self.log.iter().flat_map(|log| log.problems(&self.id)).collect();
        let is_set = |counter: &str| self.counters.get(counter) == Some(&1);
        problems.extend(is_set("disk_full").then(|| Problem::full_disk(&self.id)));
        if self.about.as_ref().is_some_and(|about| about.contains("backup=failing")) {
            problems.push(Problem::new(ProblemKind::Backup, &self.id, "cannot write its backup"));
        }
        if is_set("archive_failing") {
            problems.push(Problem::new(ProblemKind::Backup, &self.id, "cannot write its archive"));
        }
        problems
    }
}
