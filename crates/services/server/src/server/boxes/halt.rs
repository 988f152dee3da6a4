//! Takes an agent out of service after it has halted ([`Agent::halted`]).
//!
//! The agent is replaced by a placeholder that never starts and only keeps the reason, for the status and for
//! replies to commands. The box's other agents keep running. A box whose agents have all halted stops, so
//! that its supervisor notices.

use bytes::Bytes;
use log::error;
use ovid_agent::time::Time;
use ovid_agent::{Agent, ErasedAgent, Input, NoMessage, Outbox, Peer, Why};

use super::BoxRole;
use crate::server::Server;
use crate::server::core::{Core, Role, SessionOutput};
use crate::server::outputs::Action;

impl Server {
    /// Describes the first agent of this box that has halted, if there is one.
    pub(crate) fn halted(&mut self) -> Option<String> {
        let core = self.core.as_box()?;
        core.agents.peers().into_iter().find_map(|agent| {
            let why = core.agents.halted(agent)?;
            Some(format!("agent {} has halted: {why}", core.role.agent_name(agent)))
        })
    }
}

impl Core<BoxRole> {
    pub(super) fn halt(&mut self, agent: Peer, why: String, now: Time) {
        let name = self.role.agent_name(agent);
        error!("server: an agent has halted agent={name} why=\"{why}\"");
        let reply = Bytes::from(format!("error unknown agent {name} halted before it replied: {why}"));
        let owed = self.agents.remove(agent).into_iter();
        self.session_outputs.extend(owed.map(|request| SessionOutput::Answer(request, vec![reply.clone()])));
        self.agents.insert(agent, <dyn ErasedAgent>::of(Halted(why)));
        self.role.logs.close(agent, &mut self.outputs);
        self.role.apply_backups();
        self.connections.forget(agent, &mut self.outputs);
        self.refresh_links(Some(Why::Closed), now);
        if self.agents.peers().into_iter().all(|agent| self.agents.halted(agent).is_some()) {
            self.end(Action::Stop, now);
        }
    }
}

struct Halted(String);

impl Agent for Halted {
    type Msg = NoMessage;

    fn handle(&mut self, _: Time, _: Input<'_, NoMessage>, _: &mut Outbox<NoMessage>) {}

    fn halted(&self) -> Option<&str> {
        Some(&self.0)
    }
}
