//! HTTP requests to the agents of a box. The host (the event loop) owns the connections: it
//! parses and validates requests, and sends the responses.
//!
//! **Invariant.** An agent can respond to each request once. Further responses, and responses to requests
//! that the client has abandoned, are dropped.

use bytes::Bytes;
use ovid_agent::time::Time;
use ovid_agent::{Exchange, HttpRequest, HttpResponse, NetworkEvent, Peer};

use super::BoxRole;
use crate::server::connections::{Destination, Port};
use crate::server::core::Core;
use crate::server::outputs::{Action, ListenerId};

impl Core<BoxRole> {
    /// Sends an agent's response to a request.
    pub(super) fn respond(&mut self, agent: Peer, to: Exchange, response: HttpResponse) {
        if self.connections.owes(agent, to) {
            if !response.open {
                self.connections.finish_exchange(to);
            }
            self.outputs.act(Action::Respond { to, response });
        }
    }

    /// Sends more of an agent's streaming response.
    pub(super) fn continue_response(&mut self, agent: Peer, to: Exchange, bytes: Bytes, last: bool) {
        if self.connections.owes(agent, to) {
            if last {
                self.connections.finish_exchange(to);
            }
            self.outputs.act(Action::HttpBody { to, bytes, last });
        }
    }

    /// Delivers a request that a port has received. Returns its id, or `None` if the port is closed.
    pub(in crate::server) fn http_request(
        &mut self,
        listener: ListenerId,
        request: &HttpRequest,
        now: Time,
    ) -> Option<Exchange> {
        if self.role.status_port.is(listener) && !self.ending {
            return Some(self.serve_status(request, now));
        }
        let destination = self.connections.ports.destination(listener).filter(|_| !self.ending)?;
        let Destination::At(Port { agent, id: port, .. }) = destination else { return None };
        let exchange = self.connections.start_exchange(agent);
        self.deliver_event(agent, NetworkEvent::HttpRequest { port, exchange, request }, now);
        Some(exchange)
    }

    /// Handles a client that has disconnected or timed out.
    pub(in crate::server) fn http_closed(&mut self, exchange: Exchange, now: Time) {
        if !self.role.status_port.forget(exchange)
            && let Some(agent) = self.connections.finish_exchange(exchange)
        {
            self.deliver_event(agent, NetworkEvent::HttpClosed { exchange }, now);
        }
    }
}
