//! Keeps an agent from serving if its local log has lost records.
//!
//! The box does not rely on the agent for that, because an agent with an incomplete state cannot tell that
//! anything is missing. A stand-in takes its place, opens its HTTP ports, and answers every request with the
//! remedy. Once the operator has accepted the loss, the box restarts the agent.

use log::error;
use ovid_agent::time::Time;
use ovid_agent::{Agent, AgentBytes, ErasedAgent, Input, NetworkRequest, Outbox, Output, Peer, Refusal};
use ovid_log::replicated::refuse_request;

use super::BoxRole;
use crate::server::agents::QueuedInput;
use crate::server::core::{Core, Role};

impl Core<BoxRole> {
    /// Replaces an agent that has not started with its stand-in.
    pub(super) fn refuse_clients(&mut self, agent: Peer, why: &str) {
        error!("server: a log serves nothing agent={} why=\"{why}\"", self.role.agent_name(agent));
        self.role.logs.failed(agent, why);
        let why = Refusal::Failed(why.to_owned()).to_string();
        self.agents.wrap(agent, |agent| <dyn ErasedAgent>::of(StandIn { agent, why }));
        self.agents.post(agent, QueuedInput::Start);
    }
}

struct StandIn {
    agent: Box<dyn ErasedAgent>,
    why: String,
}

impl Agent for StandIn {
    type Msg = AgentBytes;

    fn handle(&mut self, now: Time, input: Input<'_, AgentBytes>, out: &mut Outbox<AgentBytes>) {
        match input {
            Input::Start => {
                let mut own = Outbox::new(false);
                self.agent.handle(now, Input::Start, &mut own).expect("only a message can be malformed");
                let is_port = |it: &Output<_>| matches!(it, Output::Outside(NetworkRequest::Serve { .. }));
                own.drain().filter(is_port).for_each(|port| out.push(port));
            }
            Input::Commands { commands } => {
                commands.obey(out, |_, _| Some(format!("error failed {}", self.why)));
            }
            input => {
                let respond = |port, request: &_| self.agent.failure_response(port, request, &self.why);
                refuse_request(&input, &self.why, respond, out);
            }
        }
    }
}
