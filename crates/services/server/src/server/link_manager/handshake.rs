//! The handshake of a link between servers. The first line on a connection identifies the peer. This module
//! decides what to do with a connection once that line has arrived, and limits the number of connections that
//! have not sent it.

use log::{debug, info, warn};
use ovid_agent::grid::ServerId;
use ovid_agent::time::Time;
use ovid_agent::{Why, log_throttle};

use super::{LinkEvent, LinkManager};
use crate::server::link::{Direction, Link, Stage};
use crate::server::outputs::{Action, ConnId, Outputs};

/// What to do with a newly identified connection.
enum Verdict {
    /// Make it the peer's link.
    Up,
    /// Make it the peer's link once the given older connection has been drained (its received data has been
    /// read).
    After(ConnId),
    /// The peer already has a preferred link, so drain and close this one.
    Redundant,
    Refused(String),
}

impl LinkManager {
    pub(super) fn identify(&mut self, conn: ConnId, peer: ServerId, now: Time, out: &mut Outputs) {
        let verdict = self.decide(conn, peer);
        let Some(link) = self.links.get_mut(&conn) else { return };
        if let Direction::Dialled(dialled) = link.direction {
            self.peers[dialled.index()].dialling = None;
        }
        match verdict {
            Verdict::Up => self.come_up(conn, peer, now),
            Verdict::After(old) => {
                link.wait_as(peer);
                link.deadline = None;
                self.peers[peer.index()].waiting = Some(conn);
                out.act(Action::Drain(old));
            }
            Verdict::Redundant => {
                debug!("link: redundant connection conn={} peer={peer}", conn.0);
                let received = link.come_up(peer, now);
                self.events.push_back(LinkEvent::Redundant { conn, received });
                self.start_closing(
                    conn,
                    Why::Closed,
                    "another connection to this peer takes precedence",
                    out,
                );
            }
            Verdict::Refused(why) => {
                self.refuse(conn, &why, out);
            }
        }
    }

    fn decide(&self, conn: ConnId, peer: ServerId) -> Verdict {
        let roster = &self.settings.roster;
        if peer == roster.own() {
            return Verdict::Refused(format!(
                "the peer claims to be {}, which is this server",
                roster.name(peer)
            ));
        }
        if let Some(Direction::Dialled(expected)) = self.links.get(&conn).map(|link| link.direction)
            && expected != peer
        {
            let (expected, peer) = (roster.name(expected), roster.name(peer));
            return Verdict::Refused(format!("dialled {expected}, but {peer} answered"));
        }
        let slot = &self.peers[peer.index()];
        match slot.link {
            None => Verdict::Up,
            // Reject a third connection while one is already replacing another. The peer will redial.
            Some(_) if slot.waiting.is_some() => Verdict::Redundant,
            // Keep the newest canonical connection. A connection is canonical if the server with the larger
            // id dialled it. Connection ids only increase, so of two canonical connections the one with the
            // smaller id is older, even if its first line arrived later.
            Some(old) if self.is_canonical(old, peer) && (!self.is_canonical(conn, peer) || conn < old) => {
                Verdict::Redundant
            }
            Some(old) => Verdict::After(old),
        }
    }

    /// Whether the server with the larger id dialled the connection.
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
        if log_throttle::should_log(&mut self.refusals) {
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

    pub(super) fn evict_oldest_unidentified(&mut self, out: &mut Outputs) {
        let strangers_max = self.settings.strangers_max;
        let is_unidentified = |link: &Link| {
            link.direction == Direction::Accepted && matches!(link.stage, Stage::Unidentified { .. })
        };
        // Connection ids only increase, so the first match is the oldest. The number of connections is
        // bounded, which bounds this scan.
        if self.links.len() >= strangers_max
            && self.links.values().filter(|link| is_unidentified(link)).count() >= strangers_max
            && let Some(oldest) =
                self.links.iter().find(|(_, link)| is_unidentified(link)).map(|(conn, _)| *conn)
        {
            self.refuse(oldest, "too many connections have not completed the handshake", out);
        }
    }
}
