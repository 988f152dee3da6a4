//! The handshake that turns a connection into a link, including the tie-break between two connections to the
//! same peer.

use ovid_agent::grid::BoxAddress;
use ovid_agent::{Conn, NetworkRequest, Why, Wire, log_throttle};

use super::{Link, LinkEvent, Mesh, MeshRecord, Role};
use crate::wire::Greeting;

impl<M: Wire> Mesh<M> {
    /// Handles the peer's handshake message, which states the purpose of the connection.
    pub(super) fn greeted(&mut self, conn: Conn, role: Role, greeting: Greeting) {
        match (role, greeting) {
            (_, Greeting::Link { from, .. }) if from == self.me => {
                self.refuse(conn, "the peer claims this node's own address");
            }
            (Role::Unknown, Greeting::Link { from, life }) => {
                if self.wins_tie_break(conn, from, life) {
                    self.answer(conn, true);
                    self.come_up(conn, from, life, false);
                } else {
                    self.answer(conn, false);
                    self.hang_up(conn);
                }
            }
            (Role::Unknown, Greeting::OneShot { from }) => {
                if let Some(connection) = self.connections.get_mut(&conn) {
                    connection.role = Role::OneShot(from);
                }
            }
            (Role::Unknown, Greeting::Find) => {
                self.answer(conn, true);
                self.hang_up(conn);
            }
            (Role::Greeting(peer, _), Greeting::Link { from, life }) if peer == from => {
                self.come_up(conn, from, life, true);
            }
            // The dialled node advertises an address other than the one that was dialled. Report the
            // advertised address, so that this node can join through it instead.
            (Role::Greeting(..), Greeting::Link { from, .. }) => {
                self.events.push_back(LinkEvent::Found(from));
                self.refuse(conn, &format!("the dialled node advertises a different address, {from}"));
            }
            (Role::Finding, Greeting::Link { from, .. }) => {
                self.events.push_back(LinkEvent::Found(from));
                self.hang_up(conn);
            }
            _ => self.refuse(conn, "unexpected handshake message"),
        }
    }

    /// Sends the handshake reply, if the wire format has one.
    fn answer(&mut self, conn: Conn, welcome: bool) {
        let Some(connection) = self.connections.get_mut(&conn) else { return };
        let channel = &mut connection.channel;
        if let Some(bytes) = if welcome { channel.welcome() } else { channel.refusal() } {
            self.send_bytes(conn, bytes);
        }
    }

    /// Decides whether an incoming connection from `peer` becomes the link. If so, closes any other
    /// connection to that peer. If both nodes dial simultaneously, the connection from the higher address
    /// wins.
    fn wins_tie_break(&mut self, new: Conn, peer: BoxAddress, new_life: u64) -> bool {
        let ours_wins = self.me > peer;
        match self.links.get(&peer).copied() {
            None => {}
            Some(Link::Dialling(_) | Link::Greeting(_)) if ours_wins => return false,
            // Both nodes dialled simultaneously. Our connection won the tie-break and is already up.
            Some(Link::Up { dialled: true, life, .. }) if ours_wins && life == new_life => return false,
            // Both nodes sent a neighbour request simultaneously. Keep the existing link, on which our
            // request will be answered.
            Some(Link::Up { conn, .. }) if self.awaits_answer(conn) && self.owes_answer(new) => return false,
            Some(Link::Dialling(token)) => {
                self.dials.remove(&token);
            }
            Some(Link::Greeting(conn)) => self.hang_up(conn),
            Some(Link::Up { conn, life, .. }) => {
                self.hang_up(conn);
                // A peer that has restarted knows nothing about the old link, so report that link as broken.
                self.link_is_down(peer, if life == new_life { Why::Closed } else { Why::Broken });
            }
        }
        true
    }

    fn awaits_answer(&self, conn: Conn) -> bool {
        self.connections.get(&conn).is_some_and(|connection| connection.channel.awaits_answer())
    }

    fn owes_answer(&self, conn: Conn) -> bool {
        self.connections.get(&conn).is_some_and(|connection| connection.channel.owes_answer())
    }

    fn come_up(&mut self, conn: Conn, peer: BoxAddress, life: u64, dialled: bool) {
        let epoch = self.next_epoch();
        if let Some(connection) = self.connections.get_mut(&conn) {
            (connection.role, connection.deadline) = (Role::Up(peer), None);
        }
        self.links.insert(peer, Link::Up { conn, epoch, life, dialled });
        self.events.push_back(LinkEvent::Up(peer, epoch));
        log::debug!("overlay: connected peer={peer} dialled={dialled}");
        self.record(|| MeshRecord::Up(peer, conn));
    }

    /// Removes the link to `peer` and reports it as down.
    pub(super) fn link_is_down(&mut self, peer: BoxAddress, why: Why) {
        if let Some(Link::Up { epoch, .. }) = self.links.remove(&peer) {
            self.events.push_back(LinkEvent::Down(peer, epoch, why));
            log::debug!("overlay: disconnected peer={peer} why=\"{why}\"");
            self.record(|| MeshRecord::Down(peer, why));
        }
    }

    /// Reports that a link failed to come up.
    pub(super) fn fail(&mut self, peer: BoxAddress) {
        self.links.remove(&peer);
        let epoch = self.next_epoch();
        self.events.push_back(LinkEvent::Down(peer, epoch, Why::Unreachable));
        self.record(|| MeshRecord::Unreachable(peer));
    }

    /// Closes a connection that is unwanted or whose data cannot be decoded.
    pub(super) fn refuse(&mut self, conn: Conn, why: &str) {
        if log_throttle::should_log(&mut self.counts.refused) {
            let so_far = self.counts.refused;
            log::warn!("overlay: connection refused conn={conn} why=\"{why}\" so_far={so_far}");
        }
        match self.connections.get(&conn).map(|connection| connection.role) {
            Some(Role::Greeting(peer, _)) => self.fail(peer),
            Some(Role::Up(peer)) => self.link_is_down(peer, Why::Broken),
            _ => {}
        }
        self.hang_up(conn);
    }

    /// Closes a connection after its queued data has been sent. Later events for it are ignored.
    pub(super) fn hang_up(&mut self, conn: Conn) {
        self.connections.remove(&conn);
        self.closing.insert(conn);
        self.requests.push_back(NetworkRequest::HangUp { conn });
    }
}
