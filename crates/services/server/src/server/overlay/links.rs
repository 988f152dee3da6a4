//! Accepts, dials and traces the links between the overlay node and its neighbours. The node decides when to
//! open and close them, so the server treats them like an agent's connections and does not use its link
//! manager.

use std::net::{Ipv4Addr, SocketAddr};

use ovid_agent::grid::ServerId;
use ovid_agent::time::Time;
use ovid_agent::{Conn, NetworkRequest};
use ovid_overlay::MeshRecord;
use ovid_trace::What;

use super::{NODE, OverlayRole};
use crate::server::core::Core;
use crate::server::network::conn_id;
use crate::server::outputs::{Action, ConnId};

/// A placeholder for the peer's address, which the event loop does not report for incoming links.
const UNKNOWN: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

impl Core<OverlayRole> {
    /// Handles an incoming connection. Closes it immediately if the connection limit is reached.
    pub(super) fn accept_neighbour(&mut self, now: Time) -> ConnId {
        let accepted =
            self.role.listener.and_then(|listener| self.accepted_for_agent(listener, UNKNOWN, now));
        accepted.unwrap_or_else(|| {
            let conn = self.outputs.new_conn();
            self.outputs.act(Action::Close(conn));
            conn
        })
    }

    /// Executes a request from the node. Only the three kinds of request below occur, because the node's port
    /// is open from the start and the node sends no datagrams.
    pub(super) fn execute_for_node(&mut self, request: NetworkRequest, now: Time) {
        match request {
            NetworkRequest::Connect { token, to, stream } => {
                if let Some(conn) = self.connect(NODE, token, to, stream.framing, now) {
                    self.outputs.act(Action::Dial { conn, address: to });
                }
            }
            NetworkRequest::Frames { conn, bytes } => self.send_bytes(NODE, conn, bytes, now),
            NetworkRequest::HangUp { conn } => self.hang_up(NODE, conn, now),
            _ => {}
        }
    }

    /// Drops neighbours that have stopped reading for a long time, if the node has no other way to detect
    /// their failure.
    pub(super) fn drop_stuck_neighbours(&mut self, now: Time) {
        let Some(limit) = self.role.node.stuck_after() else { return };
        for conn in self.connections.stuck(now, limit) {
            self.outputs.act(Action::Close(conn));
            self.connection_failed(conn, "the peer has stopped reading", now);
        }
    }

    /// The links that are up. The `ServerId` of each is an arbitrary number that only serves to tell the
    /// links apart.
    pub(in crate::server) fn links_of_overlay(&self) -> Vec<(ServerId, ConnId)> {
        let number = |conn: Conn| ServerId(u16::try_from(conn.0 % (1 << 16)).expect("16 bits"));
        let mut links: Vec<_> = self.role.node.links_up().map(|conn| (number(conn), conn_id(conn))).collect();
        links.sort_unstable();
        links
    }

    /// Moves the node's recorded events into the trace.
    pub(super) fn trace_node(&mut self, now: Time) {
        if !self.tracing.is_on() {
            return self.role.node.trace(false);
        }
        while let Some(record) = self.role.node.next_record() {
            let (labels, connections) = (&mut self.role.link_labels, &self.connections);
            let what = match record {
                MeshRecord::Up(peer, conn) => {
                    let label = connections.get(conn_id(conn)).map(|connection| connection.label.clone());
                    let link = label.unwrap_or_default();
                    labels.insert(peer, link.clone());
                    What::Up { peer: peer.to_string(), link }
                }
                MeshRecord::Down(peer, why) => {
                    let link = labels.remove(&peer).unwrap_or_default();
                    What::Down { peer: peer.to_string(), link, why: why.to_string() }
                }
                MeshRecord::Unreachable(peer) => What::Note { text: format!("cannot reach {peer}") },
                MeshRecord::Sent { to, kind, text } => {
                    let link = labels.get(&to).cloned().unwrap_or_default();
                    What::Send { to: to.to_string(), link, kind: kind.to_owned(), text, id: None }
                }
                MeshRecord::Received { from, kind, text } => {
                    let link = labels.get(&from).cloned().unwrap_or_default();
                    What::Receive { from: from.to_string(), link, kind: kind.to_owned(), text, id: None }
                }
                MeshRecord::Note(text) => What::Note { text },
            };
            self.tracing.note(now, || what);
        }
    }
}
