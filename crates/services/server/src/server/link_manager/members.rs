//! Adds boxes to the grid, removes them, and reports which members have a link.

use std::net::IpAddr;
use std::time::Duration;

use ovid_agent::grid::{BoxAddress, ServerId};
use ovid_agent::time::Time;
use ovid_agent::{Epoch, Why};

use super::{LinkManager, Peer};
use crate::server::link::{Direction, Link};
use crate::server::outputs::{Action, ConnId, Outputs};

/// Adding and removing boxes.
impl LinkManager {
    /// Adds a box and starts dialling it. Returns its id, or `None` if there are too many boxes.
    pub(in crate::server) fn admit(&mut self, address: BoxAddress, now: Time) -> Option<ServerId> {
        let peer = self.settings.roster.admit(address)?;
        self.make_slot(peer);
        let slot = &mut self.peers[peer.index()];
        if slot.link.is_none() {
            slot.changed_at = now;
        }
        if slot.link.is_none()
            && slot.dialling.is_none()
            && let Some(wait) = self.settings.roster.dial_wait(peer)
        {
            self.dialler.stop(peer);
            self.dialler.dial_at(peer, now + wait);
        }
        Some(peer)
    }

    /// Notes that a host name now resolves to `at`. `host` is the placeholder IP address that stands for
    /// the name.
    pub(in crate::server) fn locate(&mut self, host: IpAddr, at: &[IpAddr]) {
        self.settings.roster.locate(host, at);
    }

    /// Extends the peer table if `peer` is a new id.
    pub(super) fn make_slot(&mut self, peer: ServerId) {
        if peer.index() == self.peers.len() {
            self.peers.push(Peer::default());
            self.dialler.grow();
        }
    }

    /// Removes a box and closes its connections.
    pub(in crate::server) fn remove_box(&mut self, peer: ServerId, now: Time, out: &mut Outputs) {
        self.settings.roster.remove(peer);
        self.dialler.stop(peer);
        let theirs = |link: &Link| link.peer() == Some(peer) || link.direction == Direction::Dialled(peer);
        let conns: Vec<ConnId> =
            self.links.iter().filter(|(_, link)| theirs(link)).map(|(conn, _)| *conn).collect();
        self.peers[peer.index()].waiting = None;
        for conn in conns {
            out.act(Action::Close(conn));
            self.closed(conn, Why::Removed, "not in the configuration any more", now);
        }
    }
}

/// Which members have a link.
impl LinkManager {
    /// All live servers including this one, in order of id.
    pub(crate) fn alive(&self) -> impl Iterator<Item = ServerId> {
        let count = u16::try_from(self.peers.len()).unwrap_or(u16::MAX);
        (0..count).map(ServerId).filter(|id| {
            let peer = &self.peers[id.index()];
            *id == self.settings.roster.own() || (peer.link.is_some() && !peer.suspected)
        })
    }

    /// The peers whose links are up, each with its link's label, in order of id.
    pub(in crate::server) fn up(&self) -> impl Iterator<Item = (ServerId, &str)> {
        let count = u16::try_from(self.peers.len()).unwrap_or(u16::MAX);
        (0..count).map(ServerId).filter_map(|id| {
            let conn = self.peers[id.index()].link?;
            self.links.get(&conn).map(|link| (id, link.label.as_str()))
        })
    }

    /// The peers whose links are up, each with its connection, in order of id.
    pub(in crate::server) fn connections_up(&self) -> impl Iterator<Item = (ServerId, ConnId)> {
        (0..=u16::MAX)
            .map(ServerId)
            .zip(&self.peers)
            .filter_map(|(id, peer)| peer.link.map(|conn| (id, conn)))
    }

    pub(in crate::server) fn label(&self, conn: ConnId) -> &str {
        self.links.get(&conn).map_or("", |link| &link.label)
    }

    /// How long `peer` has been in its current state ([`LinkManager::peer_state`]).
    pub(in crate::server) fn in_state_for(&self, peer: ServerId, now: Time) -> Duration {
        now.since(self.peers[peer.index()].changed_at)
    }

    /// The epoch of the peer's link, if it is up.
    pub(in crate::server) fn epoch(&self, peer: ServerId) -> Option<Epoch> {
        let slot = self.peers.get(peer.index())?;
        slot.link.map(|_| slot.epoch)
    }

    /// Names a connection for traces.
    pub(in crate::server) fn set_label(&mut self, conn: ConnId, label: String) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.label = label;
        }
    }
}
