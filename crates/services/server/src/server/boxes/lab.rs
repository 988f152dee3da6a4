//! How a box that runs a lab's single agent handles its masters. Unlike the administrative clients of other
//! boxes, masters need no `attach` command to select an agent: every command except `crash` goes to the
//! agent.

use std::collections::VecDeque;

use bytes::Bytes;
use log::info;
use ovid_agent::Peer;

use super::BoxRole;
use crate::config::AgentId;
use crate::server::core::{Core, SessionOutput};
use crate::server::outputs::ConnId;

/// The command that kills the process. The agent never sees it.
pub(super) const CRASH: &[u8] = b"crash";
/// The maximum number of lines buffered for the next master. The oldest are dropped first.
const BACKLOG_MAX: usize = 1000;

/// The state that a box keeps for the masters of its lab.
#[derive(Debug)]
pub(super) struct LabMasters {
    agent: Peer,
    /// The lines that the agent printed while no master was connected. They are kept because masters connect
    /// some seconds after the server has started, and would otherwise miss them.
    backlog: VecDeque<Bytes>,
}

impl LabMasters {
    /// Buffers a line for the next master.
    pub(super) fn keep(&mut self, line: &Bytes) {
        if self.backlog.len() == BACKLOG_MAX {
            self.backlog.pop_front();
        }
        self.backlog.push_back(line.clone());
    }
}

impl Core<BoxRole> {
    /// Attaches all masters to `agent` from now on.
    pub(in crate::server) fn serve_masters_by(&mut self, agent: &AgentId) {
        let agent = self.role.directory.find(agent.as_str());
        self.role.lab = agent.map(|agent| LabMasters { agent, backlog: VecDeque::new() });
    }

    /// Attaches a new master to the lab's agent, if this is a lab server.
    pub(super) fn attach_to_lab(&mut self, conn: ConnId) {
        let Some(lab) = &mut self.role.lab else { return };
        info!("master: connected conn={}", conn.0);
        self.role.attached.insert(conn, lab.agent);
        self.session_outputs.extend(lab.backlog.drain(..).map(|line| SessionOutput::Line(conn, line)));
    }

    /// Whether the lab's agent is still reading its log. Its masters are paused until it has started.
    pub(super) fn lab_is_starting(&self) -> bool {
        let agent = self.role.lab.as_ref().and_then(|lab| self.agents.get(lab.agent));
        agent.is_some_and(|hosted| !hosted.started)
    }
}
