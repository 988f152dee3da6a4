//! The ports, datagrams, HTTP requests and background computations of the agents on a box.
//! The agents' connections are handled by `server::network`.
//!
//! **Invariant.** The ports and connections of a removed agent are closed.

use std::net::SocketAddr;

use log::{debug, warn};
use ovid_agent::time::Time;
use ovid_agent::{Done, Input, NetworkEvent, NetworkRequest, Peer, PortId, Stream, Work, log_throttle};

use super::BoxRole;
use crate::server::agents::{NetworkOutcome, QueuedInput};
use crate::server::connections::{Destination, ListenOutcome, Traffic};
use crate::server::core::{Core, Role};
use crate::server::outputs::{Action, ConnId, ListenerId, WorkId};

/// Requests from agents.
impl Core<BoxRole> {
    /// Executes an agent's network request.
    pub(super) fn network_request(&mut self, agent: Peer, request: NetworkRequest, now: Time) {
        let (connections, outputs) = (&mut self.connections, &mut self.outputs);
        match request {
            NetworkRequest::Listen { port, at, carries } => {
                let outcome = connections.open(agent, port, at, carries, outputs);
                self.report_listen_outcome(agent, port, outcome);
            }
            NetworkRequest::Serve { port, at, http } => {
                let outcome = connections.serve(agent, port, at, http, outputs);
                self.report_listen_outcome(agent, port, outcome);
            }
            NetworkRequest::Respond { to, response } => self.respond(agent, to, response),
            NetworkRequest::HttpBody { to, bytes, last } => self.continue_response(agent, to, bytes, last),
            NetworkRequest::Shut { port } => connections.shut(agent, port, outputs),
            NetworkRequest::Connect { token, to, stream } => self.call(agent, token, to, stream, now),
            NetworkRequest::Dial { token, to, frame_bytes_max, tls } => {
                self.call(agent, token, to, Stream::of_frames(frame_bytes_max, tls), now);
            }
            NetworkRequest::Frames { conn, bytes } => self.send_bytes(agent, conn, bytes, now),
            NetworkRequest::HangUp { conn } => self.hang_up(agent, conn, now),
            NetworkRequest::Datagram { port, to, bytes } => {
                if let Some(listener) = connections.ports.listener(agent, port)
                    && let Some(Destination::At(port)) = connections.ports.destination(listener)
                    && port.carries == Traffic::Datagrams
                {
                    outputs.act(Action::Datagram { listener, to, bytes });
                }
            }
        }
    }

    /// Tells the agent the result of its request to listen, if that is already known. Otherwise the host (the
    /// event loop) reports the result once it has tried to open the port.
    fn report_listen_outcome(&mut self, agent: Peer, port: PortId, outcome: ListenOutcome) {
        let outcome = match outcome {
            ListenOutcome::New(_) | ListenOutcome::Pending => return,
            ListenOutcome::Open(at) => NetworkOutcome::Listening { port, at },
            ListenOutcome::Refused(why) => {
                self.report_listen_failure(agent, port, why);
                NetworkOutcome::NotListening { port, why }
            }
        };
        self.agents.post(agent, QueuedInput::Network(outcome));
    }

    fn report_listen_failure(&mut self, agent: Peer, port: PortId, why: &str) {
        if log_throttle::should_log(&mut self.connections.not_opened) {
            let so_far = self.connections.not_opened;
            let name = self.role.agent_name(agent);
            warn!("server: cannot open a port agent={name} port={} why=\"{why}\" so_far={so_far}", port.0);
        }
    }

    fn call(&mut self, agent: Peer, token: u64, to: SocketAddr, stream: Stream, now: Time) {
        if let Some(conn) = self.connect(agent, token, to, stream.framing, now) {
            self.outputs.act(Action::Call { conn, address: to, tls: stream.tls });
        }
    }

    /// Starts a background computation for an agent.
    pub(super) fn compute(&mut self, agent: Peer, token: u64, work: Work) {
        let id = self.connections.start_work(agent, token);
        self.outputs.act(Action::Compute { id, work });
    }
}

/// Events reported by the host.
impl Core<BoxRole> {
    pub(in crate::server) fn listening(&mut self, listener: ListenerId, at: SocketAddr, now: Time) {
        if self.role.status_port.is(listener) {
            return self.status_port_opened(at);
        }
        for port in self.connections.ports.opened(listener, at) {
            let (agent, id) = (port.agent, port.id);
            debug!("server: listening agent={} port={} at={at}", self.role.agent_name(agent), id.0);
            self.deliver_event(agent, NetworkEvent::Listening { port: id, at }, now);
        }
    }

    /// Handles a port that cannot be opened.
    pub(in crate::server) fn not_listening(&mut self, listener: ListenerId, why: &str, now: Time) {
        if self.role.status_port.is(listener) {
            return self.status_port_not_opened(why, now);
        }
        for port in self.connections.ports.not_opened(listener, why) {
            self.report_listen_failure(port.agent, port.id, why);
            self.deliver_event(port.agent, NetworkEvent::NotListening { port: port.id, why }, now);
        }
    }

    /// Delivers a datagram to the agent that owns the port.
    pub(in crate::server) fn datagram(
        &mut self,
        listener: ListenerId,
        from: SocketAddr,
        bytes: &[u8],
        now: Time,
    ) {
        if let Some(Destination::At(port)) = self.connections.ports.destination(listener) {
            self.deliver_event(port.agent, NetworkEvent::Datagram { port: port.id, from, bytes }, now);
        }
    }

    /// Delivers the result of a computation.
    pub(in crate::server) fn computed(&mut self, id: WorkId, done: Done, now: Time) {
        if let Some((agent, token)) = self.connections.finish_work(id).filter(|_| !self.ending) {
            self.deliver(agent, Input::Computed { token, done }, now);
        }
    }

    /// Whether the links and agents can keep up with the clients.
    pub(in crate::server) fn keeps_up(&self, now: Time) -> bool {
        !self.links.congested(now) && !self.agents.is_backlogged()
    }

    /// Whether the host may read from an agent's connection now.
    pub(in crate::server) fn may_read_client(&self, conn: ConnId, now: Time) -> bool {
        self.connections.may_read(conn) && self.keeps_up(now)
    }
}
