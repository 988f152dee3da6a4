//! Manages all links of one server: dials peers, identifies connections and detects failures.
//!
//! **Problem.** Keep exactly one link to every other server of the grid, whatever peers,
//! clients and networks do. Detect within a second that a peer has stopped responding.
//!
//! **State.** A table of peers, each with at most one link that is up; the connections; and the scheduled
//! dials.
//!
//! **Invariants.**
//! - In each pair of servers, the one with the larger id dials. A connection in that direction is
//!   *canonical*. A link is up only after the peer's first line. If there are two connections to a peer, the
//!   newest canonical one is kept. Before the new one comes up, the old one is drained: the data that has
//!   arrived on it is read, and its unsent data is lost.
//! - A silent peer is suspected: it does not count as alive, but it keeps its connection and its bounded
//!   queue. Only a closed connection or a full queue ends a link.
//! - A server always reads from all its peers, because two servers that stop reading from each other would
//!   deadlock. Back-pressure applies only to masters (clients that send commands).
//!
//! The failure detector is the one that the chat room lab specifies, with `ping` lines as heartbeats.

mod dialler;
mod handshake;
mod heartbeat;
mod members;
mod roster;
mod send_queues;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use log::{debug, info, warn};
use ovid_agent::grid::ServerId;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::wire::box_of_first_line;
use ovid_agent::{Epoch, Why, log_throttle};
use serde::{Deserialize, Serialize};

use self::dialler::Dialler;
use self::heartbeat::Heartbeat;
pub use self::roster::Roster;
use super::link::{Direction, Link, Reader, Stage};
use super::outputs::{Action, ConnId, Outputs};
use super::queue::OutQueue;

/// How long an accepted connection may take to send its first line.
const INBOUND_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a dialled server may take to send its first line. This is longer than the inbound timeout because
/// the server may be frozen: its kernel still accepts the connection, but the line comes only when it
/// resumes.
const OUTBOUND_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The settings of the link manager.
#[derive(Debug, Clone)]
pub struct LinkSettings {
    /// The members of the grid.
    pub roster: Roster,
    /// The heartbeat interval. While a link carries other traffic, every second heartbeat is skipped.
    pub heartbeat: Duration,
    /// A peer is suspected after being silent for this long.
    pub silence_max: Duration,
    /// The maximum size of a received line or frame body, in bytes.
    pub line_bytes_max: usize,
    /// The size limit of each peer's send queue, in bytes. A link that exceeds it is dropped.
    pub queue_bytes_max: usize,
    /// The maximum number of unidentified connections. Beyond it, the oldest is closed.
    pub strangers_max: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "full", derive(utoipa::ToSchema))]
pub enum PeerState {
    /// The peer has a link and has sent data recently.
    Alive,
    /// The peer has a link but has been silent for too long.
    Suspected,
    Absent,
}

#[derive(Debug, Default)]
struct Peer {
    link: Option<ConnId>,
    /// A newer connection that comes up once `link` has been drained.
    waiting: Option<ConnId>,
    /// The dial in progress, until the peer's first line arrives. There is at most one per peer, because each
    /// additional dial would trigger further redials.
    dialling: Option<ConnId>,
    suspected: bool,
    /// When the peer's state last changed.
    changed_at: Time,
    /// Whether this server identifies itself to the peer by host name instead of by address. Flips after each
    /// rejected dial, since the peer may know this server by only one of the two.
    by_name: bool,
    /// Counts the links to this peer that have come up.
    epoch: Epoch,
}

/// A change in the state of a link. The server processes these events in order, between the agents' inputs,
/// so that no agent gets an event while its outputs are being executed.
#[derive(Debug)]
pub(super) enum LinkEvent {
    /// A peer's link came up. `received` holds the bytes that arrived earlier and must now be processed.
    Up { peer: ServerId, epoch: Epoch, conn: ConnId, received: Vec<u8> },
    /// A peer opened a redundant connection, which is being closed. `received` holds the bytes that arrived
    /// on it and must now be processed.
    Redundant { conn: ConnId, received: Vec<u8> },
    /// A peer's link is closed.
    Down { peer: ServerId, epoch: Epoch, label: String, why: Why },
    /// A peer with a link has been silent for too long.
    Suspected { peer: ServerId },
    /// A suspected peer has sent something.
    Resumed { peer: ServerId },
}

/// The links of one server.
#[derive(Debug)]
pub(crate) struct LinkManager {
    settings: LinkSettings,
    ping: Bytes,
    links: SortedMap<ConnId, Link>,
    /// Indexed by server id. This server's own entry is unused.
    peers: Vec<Peer>,
    events: VecDeque<LinkEvent>,
    dialler: Dialler,
    heartbeat: Heartbeat,
    /// The deadlines of connections that are not up, soonest first. An entry is stale if the link's deadline
    /// has changed since.
    deadlines: SortedSet<(Time, ConnId)>,
    links_dropped: u64,
    refusals: u64,
}

impl LinkManager {
    /// Creates a link manager that starts dialling at `now`.
    pub(crate) fn new(settings: LinkSettings, now: Time) -> Self {
        let roster = &settings.roster;
        let mut dialler = Dialler::new(roster.len());
        for peer in roster.others().filter(|peer| roster.dials(*peer)) {
            dialler.dial_at(peer, now);
        }
        Self {
            ping: roster.ping(),
            links: SortedMap::new(),
            peers: (0..roster.len()).map(|_| Peer::default()).collect(),
            events: VecDeque::new(),
            dialler,
            heartbeat: Heartbeat::new(settings.heartbeat, settings.silence_max, now),
            deadlines: SortedSet::new(),
            links_dropped: 0,
            refusals: 0,
            settings,
        }
    }

    /// Reports a connection accepted on the link port. Returns its id.
    pub(crate) fn accepted(&mut self, now: Time, out: &mut Outputs) -> ConnId {
        let conn = out.new_conn();
        self.evict_oldest_unidentified(out);
        self.links.insert(conn, Link::new(Direction::Accepted, self.reader(), now));
        self.set_deadline(conn, now + INBOUND_HANDSHAKE_TIMEOUT);
        self.greet(conn, out);
        conn
    }

    /// Reports a successful dial.
    pub(crate) fn connected(&mut self, conn: ConnId, now: Time, out: &mut Outputs) {
        let Some(link) = self.links.get_mut(&conn) else { return };
        link.last_received = now;
        link.stage = Stage::Unidentified { received: Vec::new() };
        self.set_deadline(conn, now + OUTBOUND_HANDSHAKE_TIMEOUT);
        self.greet(conn, out);
    }

    /// Reports received bytes. Returns `true` if the caller must now process them with
    /// [`LinkManager::lend_reader`].
    #[must_use]
    pub(crate) fn received(&mut self, conn: ConnId, bytes: &[u8], now: Time, out: &mut Outputs) -> bool {
        let Some(link) = self.links.get_mut(&conn) else { return false };
        link.last_received = now;
        match link.stage {
            Stage::Up { peer } => {
                self.clear_suspicion(peer, conn, now);
                return true;
            }
            Stage::Waiting { .. } => link.hold(bytes),
            Stage::Connecting => {}
            Stage::Unidentified { .. } => match link.receive_first_line(bytes) {
                Ok(None) => {}
                Ok(Some(first)) => match self.settings.roster.identify(first) {
                    Ok(peer) => {
                        let by_address = box_of_first_line(first).is_ok();
                        if self.settings.roster.mirrors_greeting() && link.direction == Direction::Accepted {
                            let by_name = || self.settings.roster.ping_by_name();
                            link.queue.push(if by_address { self.ping.clone() } else { by_name() });
                            out.touch(conn);
                        }
                        self.identify(conn, peer, now, out);
                    }
                    Err(why) => self.refuse(conn, &why, out),
                },
                Err(error) => self.refuse(conn, &format!("first line: {error}"), out),
            },
        }
        false
    }

    /// Reports that a closing connection has been drained. A connection is drained when a newer one replaces
    /// it, when it is redundant, or when its queue is full.
    pub(crate) fn drained(&mut self, conn: ConnId, now: Time, out: &mut Outputs) {
        let Some(link) = self.links.get(&conn) else { return };
        let (why, text) = link.closing.unwrap_or((Why::Closed, "replaced by a newer connection"));
        out.act(Action::Close(conn));
        self.closed(conn, why, text, now);
    }

    /// Reports that a connection was closed by the peer, broke, or could not be established.
    pub(crate) fn closed(&mut self, conn: ConnId, why: Why, text: &str, now: Time) {
        let Some(link) = self.links.remove(&conn) else { return };
        let peer = match (link.peer(), link.direction) {
            (Some(peer), _) | (None, Direction::Dialled(peer)) => peer,
            (None, Direction::Accepted) => return,
        };
        let slot = &mut self.peers[peer.index()];
        if slot.waiting == Some(conn) {
            slot.waiting = None;
        }
        if slot.dialling == Some(conn) {
            slot.dialling = None;
            slot.by_name ^= matches!(link.stage, Stage::Unidentified { .. });
        }
        if slot.link == Some(conn) {
            slot.link = None;
            slot.suspected = false;
            slot.changed_at = now;
            let (name, unsent_bytes) = (self.settings.roster.name(peer), link.queue.bytes());
            info!("link: down peer={name} why=\"{text}\" unsent_bytes={unsent_bytes}");
            self.events.push_back(LinkEvent::Down { peer, epoch: slot.epoch, label: link.label, why });
            if let Some(next) = slot.waiting.take() {
                return self.come_up(next, peer, now);
            }
        }
        let roster = &self.settings.roster;
        if slot.link.is_some() || slot.dialling.is_some() || !roster.holds(peer) {
            return;
        }
        match roster.dial_wait(peer) {
            Some(Duration::ZERO) => {
                let wait = self.dialler.failed(peer, link.up_since.map(|since| now.since(since)), now);
                debug!(
                    "link: dial again peer={} in_ms={} why=\"{text}\"",
                    roster.name(peer),
                    wait.as_millis()
                );
            }
            Some(wait) => self.dialler.dial_at(peer, now + wait),
            None => {}
        }
    }

    /// Lends out the reader of an identified link, along with its peer. Give it back with
    /// [`LinkManager::return_reader`].
    pub(super) fn lend_reader(&mut self, conn: ConnId) -> Option<(ServerId, Reader)> {
        self.links.get_mut(&conn)?.lend_reader()
    }

    /// Takes a reader back, or drops it if its link has been closed.
    pub(super) fn return_reader(&mut self, conn: ConnId, reader: Reader) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.return_reader(reader);
        }
    }

    /// Takes the next pending event.
    pub(super) fn next_event(&mut self) -> Option<LinkEvent> {
        self.events.pop_front()
    }

    /// Starts closing a link: stops sending, drains it, and then closes it.
    pub(super) fn start_closing(&mut self, conn: ConnId, why: Why, text: &'static str, out: &mut Outputs) {
        if let Some(link) = self.links.get_mut(&conn).filter(|link| link.closing.is_none()) {
            link.closing = Some((why, text));
            out.act(Action::Drain(conn));
        }
    }

    /// Closes a link after a protocol error.
    pub(super) fn abort(&mut self, conn: ConnId, text: &str, now: Time, out: &mut Outputs) {
        if log_throttle::should_log(&mut self.refusals) {
            let so_far = self.refusals;
            warn!("link: protocol error conn={} why=\"{text}\" so_far={so_far}", conn.0);
        }
        out.act(Action::Close(conn));
        self.closed(conn, Why::Broken, text, now);
    }

    /// Handles everything that is due at `now`: heartbeats, suspicion, dials and expired deadlines.
    pub(crate) fn timeout(&mut self, now: Time, out: &mut Outputs) {
        self.discount_own_stall(now);
        if self.heartbeat.tick_due(now) {
            self.send_pings(out);
        }
        if self.heartbeat.check_due(now) {
            self.suspect_silent_peers(now);
        }
        while let Some((at, conn)) = self.deadlines.first().copied()
            && at <= now
        {
            self.deadlines.pop_first();
            if self.links.get(&conn).is_some_and(|link| link.deadline == Some(at)) {
                out.act(Action::Close(conn));
                self.closed(conn, Why::Broken, "the handshake timed out", now);
            }
        }
        for peer in self.dialler.due(now) {
            self.dial(peer, now, out);
        }
    }

    /// The latest time at which `timeout` must be called.
    pub(crate) fn deadline(&self) -> Time {
        let soonest_deadline = self.deadlines.first().map(|(at, _)| *at);
        [self.dialler.next(), soonest_deadline]
            .into_iter()
            .flatten()
            .fold(self.heartbeat.deadline(), Time::min)
    }

    /// The send queue of `conn`.
    pub(crate) fn outgoing(&self, conn: ConnId) -> Option<&OutQueue> {
        self.links.get(&conn).map(|link| &link.queue)
    }

    /// Whether `conn` is one of the links.
    pub(crate) fn holds(&self, conn: ConnId) -> bool {
        self.links.contains_key(&conn)
    }

    /// The state of `peer` and, if it has a link, how long it has been silent.
    pub(crate) fn peer_state(&self, peer: ServerId, now: Time) -> (PeerState, Option<Duration>) {
        let slot = &self.peers[peer.index()];
        match slot.link.and_then(|conn| self.links.get(&conn)) {
            None => (PeerState::Absent, None),
            Some(link) => {
                let state = if slot.suspected { PeerState::Suspected } else { PeerState::Alive };
                (state, Some(now.since(link.last_received)))
            }
        }
    }

    /// The total number of bytes queued for other servers.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.links.values().map(|link| link.queue.bytes()).sum()
    }

    /// How many links were dropped because their queue was full.
    pub(crate) fn links_dropped(&self) -> u64 {
        self.links_dropped
    }

    /// The maximum size of a frame body, in bytes.
    pub(super) fn frame_bytes_max(&self) -> usize {
        self.settings.line_bytes_max
    }

    /// The members of the grid.
    pub(crate) fn roster(&self) -> &Roster {
        &self.settings.roster
    }
}

/// Heartbeats, suspicion, dials.
impl LinkManager {
    fn greet(&mut self, conn: ConnId, out: &mut Outputs) {
        let roster = &self.settings.roster;
        let only_dialler_greets = roster.mirrors_greeting();
        if let Some(link) = self.links.get_mut(&conn)
            && !(only_dialler_greets && link.direction == Direction::Accepted)
        {
            let by_name =
                matches!(link.direction, Direction::Dialled(peer) if self.peers[peer.index()].by_name);
            link.queue.push(if by_name { roster.ping_by_name() } else { self.ping.clone() });
            out.touch(conn);
        }
    }

    fn clear_suspicion(&mut self, peer: ServerId, conn: ConnId, now: Time) {
        let slot = &mut self.peers[peer.index()];
        if slot.suspected && slot.link == Some(conn) {
            slot.suspected = false;
            slot.changed_at = now;
            info!("link: no longer suspected peer={}", self.settings.roster.name(peer));
            self.events.push_back(LinkEvent::Resumed { peer });
        }
    }

    /// If this process was stalled, does not count the duration of the stall towards the peers' silence.
    fn discount_own_stall(&mut self, now: Time) {
        // Measure against the heartbeat deadline only. Dials can be late without a stall when many are due.
        let late_by = now.since(self.heartbeat.deadline());
        if late_by < STALL_MIN {
            return;
        }
        warn!("server: the process was stalled late_by_ms={}", late_by.as_millis());
        for link in self.links.values_mut() {
            link.last_received = (link.last_received + late_by).min(now);
            link.last_progress = (link.last_progress + late_by).min(now);
        }
    }

    fn send_pings(&mut self, out: &mut Outputs) {
        for (conn, link) in &mut self.links {
            let may_not_be_reading = match link.stage {
                Stage::Up { peer } => self.peers[peer.index()].suspected,
                // Do not ping yet: the form of the ping depends on the peer's first line.
                Stage::Unidentified { .. }
                    if link.direction == Direction::Accepted && self.settings.roster.mirrors_greeting() =>
                {
                    continue;
                }
                // On a dialled connection, keep pinging: the server may be frozen, and will read the pings
                // when it resumes.
                Stage::Unidentified { .. } => link.direction == Direction::Accepted,
                Stage::Connecting | Stage::Waiting { .. } => continue,
            };
            // A heartbeat that would only queue up behind unsent data is useless.
            let is_useless = link.congested || (may_not_be_reading && !link.queue.is_empty());
            if link.owes_ping() && !is_useless {
                link.queue.push(self.ping.clone());
                out.touch(*conn);
            }
        }
    }

    fn suspect_silent_peers(&mut self, now: Time) {
        let mut soonest: Option<Time> = None;
        for (id, slot) in self.peers.iter_mut().enumerate().filter(|(_, slot)| !slot.suspected) {
            let Some(link) = slot.link.and_then(|conn| self.links.get(&conn)) else { continue };
            let at = link.last_received + self.settings.silence_max;
            if at <= now {
                slot.suspected = true;
                slot.changed_at = now;
                let peer = ServerId(u16::try_from(id).expect("peer indexes fit in a server id"));
                let (name, silent) = (self.settings.roster.name(peer), now.since(link.last_received));
                warn!("link: suspected peer={name} silent_ms={}", silent.as_millis());
                self.events.push_back(LinkEvent::Suspected { peer });
            } else {
                soonest = Some(soonest.map_or(at, |soonest| soonest.min(at)));
            }
        }
        self.heartbeat.check_at(soonest);
    }

    fn dial(&mut self, peer: ServerId, now: Time, out: &mut Outputs) {
        let slot = &self.peers[peer.index()];
        if slot.link.is_some() || slot.dialling.is_some() {
            return;
        }
        let Some(address) = self.settings.roster.address(peer) else { return };
        let conn = out.new_conn();
        self.peers[peer.index()].dialling = Some(conn);
        let direction = Direction::Dialled(peer);
        self.links.insert(conn, Link::new(direction, self.reader(), now));
        self.set_deadline(conn, now + CONNECT_TIMEOUT);
        out.act(Action::Dial { conn, address });
    }

    fn reader(&self) -> Reader {
        Reader::new(self.settings.roster.speaks_lines(), self.settings.line_bytes_max)
    }

    fn set_deadline(&mut self, conn: ConnId, at: Time) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.deadline = Some(at);
            self.deadlines.insert((at, conn));
        }
    }
}

/// How long a dial may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// If `timeout` is called this long after its deadline, the process was stalled.
const STALL_MIN: Duration = Duration::from_millis(200);
