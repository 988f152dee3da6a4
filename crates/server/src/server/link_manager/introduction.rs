//! What happens to a connection once its first line has arrived, and to connections that never send one.

use log::{debug, info, warn};
use ovid_agent::grid::ServerId;
use ovid_agent::time::Time;
use ovid_agent::{Why, seldom};

use super::{LinkEvent, LinkManager};
use crate::server::link::{Direction, Link, Stage};
use crate::server::outputs::{Action, ConnId, Outputs};

/// What happens to a connection whose peer is known.
enum Verdict {
    /// It becomes the peer's link.
    Up,
    /// It becomes the peer's link once this older one has been read to its end.
    After(ConnId),
    /// The peer has a better link. This one is read to its end, then closed.
    Superfluous,
    Refused(String),
}

impl LinkManager {
    pub(super) fn introduced(&mut self, conn: ConnId, peer: ServerId, now: Time, out: &mut Outputs) {
        let verdict = self.judge(conn, peer);
        let Some(link) = self.links.get_mut(&conn) else { return };
        if let Direction::Dialled(dialled) = link.direction {
            self.peers[dialled.index()].dialling = None;
        }
        match verdict {
            Verdict::Up => self.come_up(conn, peer, now),
            Verdict::After(old) => {
                link.wait_as(peer);
                link.limit = None;
                self.peers[peer.index()].waiting = Some(conn);
                out.act(Action::Drain(old));
            }
            Verdict::Superfluous => {
                debug!("link: superfluous connection conn={} peer={peer}", conn.0);
                let received = link.come_up(peer, now);
                self.events.push_back(LinkEvent::Superfluous { conn, received });
                self.leave(conn, Why::Closed, "the peer has a better link", out);
            }
            Verdict::Refused(why) => {
                self.refuse(conn, &why, out);
            }
        }
    }

    fn judge(&self, conn: ConnId, peer: ServerId) -> Verdict {
        let roster = &self.settings.roster;
        if peer == roster.own() {
            return Verdict::Refused(format!("says that it is {}, which is this server", roster.name(peer)));
        }
        if let Some(Direction::Dialled(expected)) = self.links.get(&conn).map(|link| link.direction)
            && expected != peer
        {
            let (expected, peer) = (roster.name(expected), roster.name(peer));
            return Verdict::Refused(format!("{expected} was dialled, {peer} answers"));
        }
        let slot = &self.peers[peer.index()];
        match slot.link {
            None => Verdict::Up,
            // A third connection while two already change places: the peer will dial again.
            Some(_) if slot.waiting.is_some() => Verdict::Superfluous,
            // Connection ids only increase. So of two canonical connections the one with the smaller id was opened first, even if its first line came later.
            Some(old) if self.is_canonical(old, peer) && (!self.is_canonical(conn, peer) || conn < old) => {
                Verdict::Superfluous
            }
            Some(old) => Verdict::After(old),
        }
    }

    /// Whether the connection was dialled by the larger id.
    fn is_canonical(&self, conn: ConnId, peer: ServerId) -> bool {
        self.is_dialled(conn) == self.settings.roster.dials(peer)
    }

    fn is_dialled(&self, conn: ConnId) -> bool {
        self.links.get(&conn).is_some_and(|link| matches!(link.direction, Direction::Dialled(_)))
    }

    pub(super) fn come_up(&mut self, conn: ConnId, peer: ServerId, now: Time) {
        let Some(link) = self.links.get_mut(&conn) else { return };
        let received = link.come_up(peer, now);
        let slot = &mut self.peers[peer.index()];
        slot.link = Some(conn);
        slot.suspected = false;
        slot.changed_at = now;
        slot.epoch.0 += 1;
        let epoch = slot.epoch;
        self.dialler.stop(peer);
        let opened_by = if link.direction == Direction::Accepted { "peer" } else { "us" };
        info!("link: up peer={} opened_by={opened_by}", self.settings.roster.name(peer));
        self.events.push_back(LinkEvent::Up { peer, epoch, conn, received });
    }

    /// Closes a connection that cannot become a link, and logs why.
    pub(super) fn refuse(&mut self, conn: ConnId, why: &str, out: &mut Outputs) {
        if seldom::should_log(&mut self.refusals) {
            warn!("link: connection refused conn={} why=\"{why}\" so_far={}", conn.0, self.refusals);
        }
        out.act(Action::Close(conn));
        let Some(link) = self.links.remove(&conn) else { return };
        if let Direction::Dialled(peer) = link.direction {
            let slot = &mut self.peers[peer.index()];
            slot.dialling = None;
            slot.by_name ^= true;
            self.dialler.refused(peer, link.last_received);
        }
    }

    pub(super) fn make_room_for_stranger(&mut self, out: &mut Outputs) {
        let strangers_max = self.settings.strangers_max;
        let is_stranger = |link: &Link| {
            link.direction == Direction::Accepted && matches!(link.stage, Stage::Unidentified { .. })
        };
        // Connection ids only increase, so the first one is the oldest. Their number is bounded, so this loop is, too.
        if self.links.len() >= strangers_max
            && self.links.values().filter(|link| is_stranger(link)).count() >= strangers_max
            && let Some(oldest) = self.links.iter().find(|(_, link)| is_stranger(link)).map(|(conn, _)| *conn)
        {
            self.refuse(oldest, "too many connections without a first line", out);
        }
    }
}
