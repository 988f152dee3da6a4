//! How connections become links, and what happens if there are two for one node.

use ovid_agent::grid::BoxAddress;
use ovid_agent::{Conn, NetworkRequest, Why, Wire, seldom};

use super::{Link, LinkEvent, Mesh, MeshRecord, Role};
use crate::wire::Greeting;

impl<M: Wire> Mesh<M> {
    /// The other side has said why the connection exists.
    pub(super) fn greeted(&mut self, conn: Conn, role: Role, greeting: Greeting) {
        match (role, greeting) {
            (_, Greeting::Link { from, .. }) if from == self.me => {
                self.refuse(conn, "it says that it is this node");
            }
            (Role::Unknown, Greeting::Link { from, life }) => {
                if self.makes_way(conn, from, life) {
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
            // The contact is known by another address than the one that was dialled.
            (Role::Greeting(..), Greeting::Link { from, .. }) => {
                self.events.push_back(LinkEvent::Found(from));
                self.refuse(conn, &format!("{from} answers in place of the node that was dialled"));
            }
            (Role::Finding, Greeting::Link { from, .. }) => {
                self.events.push_back(LinkEvent::Found(from));
                self.hang_up(conn);
            }
            _ => self.refuse(conn, "an unexpected greeting"),
        }
    }

    /// Sends the answer to a greeting, if the format has one.
    fn answer(&mut self, conn: Conn, welcome: bool) {
        let Some(connection) = self.connections.get_mut(&conn) else { return };
        let channel = &mut connection.channel;
        if let Some(bytes) = if welcome { channel.welcome() } else { channel.refusal() } {
            self.send_bytes(conn, bytes);
        }
    }

    /// Whether a connection that `peer` has opened becomes the link to it. If so, there is no other one any more.
    fn makes_way(&mut self, new: Conn, peer: BoxAddress, new_life: u64) -> bool {
        let own_stays = self.me > peer;
        match self.links.get(&peer).copied() {
            None => {}
            Some(Link::Dialling(_) | Link::Greeting(_)) if own_stays => return false,
            // It has crossed with the link, which came up first.
            Some(Link::Up { dialled: true, life, .. }) if own_stays && life == new_life => return false,
            // Two requests have crossed. The one of this node is answered on its link.
            Some(Link::Up { conn, .. }) if self.awaits_answer(conn) && self.owes_answer(new) => return false,
            Some(Link::Dialling(token)) => {
                self.dials.remove(&token);
            }
            Some(Link::Greeting(conn)) => self.hang_up(conn),
            Some(Link::Up { conn, life, .. }) => {
                self.hang_up(conn);
                // A node that was started anew knows nothing of the old link.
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
            (connection.role, connection.limit) = (Role::Up(peer), None);
        }
        self.links.insert(peer, Link::Up { conn, epoch, life, dialled });
        self.events.push_back(LinkEvent::Up(peer, epoch));
        log::debug!("overlay: connected peer={peer} dialled={dialled}");
        self.record(|| MeshRecord::Up(peer, conn));
    }

    /// The link to a node is gone.
    pub(super) fn link_is_down(&mut self, peer: BoxAddress, why: Why) {
        if let Some(Link::Up { epoch, .. }) = self.links.remove(&peer) {
            self.events.push_back(LinkEvent::Down(peer, epoch, why));
            log::debug!("overlay: disconnected peer={peer} why=\"{why}\"");
            self.record(|| MeshRecord::Down(peer, why));
        }
    }

    /// A link did not come up.
    pub(super) fn fail(&mut self, peer: BoxAddress) {
        self.links.remove(&peer);
        let epoch = self.next_epoch();
        self.events.push_back(LinkEvent::Down(peer, epoch, Why::Unreachable));
        self.record(|| MeshRecord::Unreachable(peer));
    }

    /// Closes a connection that is of no use, or cannot be read any further.
    pub(super) fn refuse(&mut self, conn: Conn, why: &str) {
        if seldom::should_log(&mut self.counts.refused) {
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

    /// Closes a connection once everything is sent. Its later events have no effect.
    pub(super) fn hang_up(&mut self, conn: Conn) {
        self.connections.remove(&conn);
        self.ending.insert(conn);
        self.requests.push_back(NetworkRequest::HangUp { conn });
    }
}
