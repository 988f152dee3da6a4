//! Subscribes to the messages that other clusters hold for this server's online users. Uses one connection
//! per cluster.

mod connection;
mod imports;
mod queries;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use log::warn;
use ovid_agent::rng::Rng;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::wire::LengthFrames;
use ovid_agent::{Conn, NetworkRequest, Outbox, log_throttle};
use prost::Message as _;

use self::connection::ClusterConnection;
use self::queries::AccountQueries;
use super::known_clusters::KnownClusters;
use super::wire::{frame, packet, route};
use super::{ClusterSettings, ProposalResult};
use crate::proto::Route;
use crate::proto::network_discovery_packet::Mode;
use crate::proto::route::{Path, Payload};
use crate::service::{Command, State, UserId};

/// This server's outgoing connections to other clusters.
#[derive(Debug)]
pub(super) struct Subscriber {
    settings: ClusterSettings,
    rng: Rng,
    /// The users who are online here or recently were, with the names by which other clusters know them.
    users: SortedMap<UserId, Arc<str>>,
    names: SortedMap<Arc<str>, UserId>,
    /// The time at which each offline user's subscriptions expire. Until then, read marks from the end of the
    /// user's session can still be committed and reported to the other clusters.
    going_offline: SortedMap<UserId, Time>,
    clusters: SortedMap<String, Cluster>,
    conns: SortedMap<Conn, String>,
    /// Connections that this server is closing.
    closing: SortedSet<Conn>,
    /// The latest token assigned to a connection attempt or a proposal.
    tokens: u64,
    dials: SortedMap<u64, String>,
    proposals: Vec<(u64, Command)>,
    waiting: SortedMap<u64, PendingProposal>,
    tick_at: Option<Time>,
    queries: AccountQueries,
    counts: Counts,
}

/// An outstanding proposal.
#[derive(Debug)]
struct PendingProposal {
    tag: String,
    user: UserId,
    since: Time,
}

#[derive(Debug)]
struct Cluster {
    link: Link,
    /// Counts connection attempts, to rotate through the cluster's addresses.
    turn: usize,
    backoff: Duration,
}

#[derive(Debug)]
enum Link {
    /// No connection is needed.
    Idle,
    /// The last attempt failed. The cluster will be dialled again at the given time.
    Backoff(Time),
    Dialling {
        token: u64,
        at: SocketAddr,
        since: Time,
    },
    /// Waiting for the peer's handshake response.
    Handshake {
        conn: Conn,
        at: SocketAddr,
        since: Time,
    },
    Up(ClusterConnection),
}

#[derive(Debug, Default)]
struct Counts {
    connected: u64,
    failed: u64,
    messages: u64,
    invalid: u64,
}

impl Subscriber {
    pub(super) fn new(settings: ClusterSettings, rng: Rng) -> Self {
        Self {
            settings,
            rng,
            users: SortedMap::new(),
            names: SortedMap::new(),
            going_offline: SortedMap::new(),
            clusters: SortedMap::new(),
            conns: SortedMap::new(),
            closing: SortedSet::new(),
            tokens: 0,
            dials: SortedMap::new(),
            proposals: Vec::new(),
            waiting: SortedMap::new(),
            tick_at: None,
            queries: AccountQueries::default(),
            counts: Counts::default(),
        }
    }

    pub(super) fn set_own_address(&mut self, own: &str) {
        own.clone_into(&mut self.settings.own);
    }

    pub(super) fn online<M>(
        &mut self,
        now: Time,
        user: UserId,
        name: &str,
        known: &KnownClusters,
        state: &State,
        out: &mut Outbox<M>,
    ) {
        let name: Arc<str> = name.into();
        self.going_offline.remove(&user);
        if let Some(before) = self.names.get(&name).copied().filter(|before| *before != user) {
            self.end(now, before, out);
        }
        if self.users.insert(user, Arc::clone(&name)).is_some() {
            return;
        }
        self.names.insert(Arc::clone(&name), user);
        for cluster in self.clusters.values_mut() {
            if let Link::Up(up) = &mut cluster.link {
                up.idle_since = None;
                up.subscribe(user, &name, state, out);
            }
        }
        self.connect_all(now, known, out);
    }

    pub(super) fn offline<M>(&mut self, now: Time, user: UserId, state: &State, out: &mut Outbox<M>) {
        let is_asked_for =
            |cluster: &Cluster| matches!(&cluster.link, Link::Up(up) if up.pulls.contains_key(&user));
        if state.user(user).is_some() && self.clusters.values().any(is_asked_for) {
            self.going_offline.insert(user, now + OFFLINE_GRACE);
            self.tick(now);
        } else {
            self.end(now, user, out);
        }
    }

    /// Ends the subscriptions to a user's messages in all clusters.
    fn end<M>(&mut self, now: Time, user: UserId, out: &mut Outbox<M>) {
        self.going_offline.remove(&user);
        let Some(name) = self.users.remove(&user) else { return };
        if self.names.get(&name) == Some(&user) {
            self.names.remove(&name);
        }
        for cluster in self.clusters.values_mut() {
            if let Link::Up(up) = &mut cluster.link {
                up.end(user, &name, out);
                if self.users.is_empty() {
                    up.idle_since = Some(now);
                }
            }
        }
    }

    /// Connects to every known cluster that has no connection, if a user is online or a query is pending.
    pub(super) fn connect_all<M>(&mut self, now: Time, known: &KnownClusters, out: &mut Outbox<M>) {
        if !self.is_needed() || self.settings.between.is_none() {
            return;
        }
        let tags: Vec<String> = known.tags().cloned().collect();
        for tag in tags {
            let cluster = self.clusters.entry(tag.clone()).or_insert(Cluster {
                link: Link::Idle,
                turn: 0,
                backoff: BACKOFF_MIN,
            });
            if matches!(cluster.link, Link::Idle) {
                self.dial(now, &tag, known, out);
            }
        }
        self.tick(now);
    }

    /// Whether connections to other clusters are needed.
    fn is_needed(&self) -> bool {
        !self.users.is_empty() || !self.queries.is_empty()
    }

    fn dial<M>(&mut self, now: Time, tag: &str, known: &KnownClusters, out: &mut Outbox<M>) {
        let addresses = known.addresses(tag);
        let Some(cluster) = self.clusters.get_mut(tag) else { return };
        let Some(at) = cluster.turn.checked_rem(addresses.len()).map(|turn| addresses[turn]) else {
            cluster.link = Link::Idle;
            return;
        };
        self.tokens += 1;
        let token = self.tokens;
        cluster.link = Link::Dialling { token, at, since: now };
        self.dials.insert(token, tag.to_owned());
        let (frame_bytes_max, tls) = (super::FRAME_BYTES_MAX, self.settings.tls);
        out.outside(NetworkRequest::Dial { token, to: at, frame_bytes_max, tls });
    }

    /// Handles a successful dial.
    pub(super) fn opened<M>(&mut self, now: Time, token: u64, conn: Conn, out: &mut Outbox<M>) {
        let tag = self.dials.remove(&token);
        let cluster = tag.as_ref().and_then(|tag| self.clusters.get_mut(tag));
        let secret = self.settings.between.as_ref();
        let greeting = packet(&self.settings, secret, Mode::Request, &self.settings.own);
        if let (Some(tag), Some(cluster), Some(packet)) = (tag, cluster, greeting)
            && let Link::Dialling { token: dialled, at, .. } = cluster.link
            && dialled == token
        {
            cluster.link = Link::Handshake { conn, at, since: now };
            self.conns.insert(conn, tag);
            let route = route(1, Path::NetworkDiscovery, Some(Payload::NetworkDiscoveryPacket(packet)));
            out.outside(NetworkRequest::Frames { conn, bytes: frame(&route) });
        } else {
            // The dial was abandoned in the meantime.
            self.closing.insert(conn);
            out.outside(NetworkRequest::HangUp { conn });
        }
    }

    /// Handles a failed dial.
    pub(super) fn unreachable<M>(&mut self, now: Time, token: u64, out: &mut Outbox<M>) {
        let Some(tag) = self.dials.remove(&token) else { return };
        let link = self.clusters.get(&tag).map(|cluster| &cluster.link);
        if matches!(link, Some(Link::Dialling { token: dialled, .. }) if *dialled == token) {
            self.fail(now, &tag, out);
        }
    }

    /// Whether `conn` is an outgoing connection to another cluster.
    pub(super) fn owns(&self, conn: Conn) -> bool {
        self.conns.contains_key(&conn) || self.closing.contains(&conn)
    }

    pub(super) fn closed<M>(&mut self, now: Time, conn: Conn, out: &mut Outbox<M>) {
        self.closing.remove(&conn);
        if let Some(tag) = self.conns.remove(&conn) {
            self.fail(now, &tag, out);
        }
    }

    pub(super) fn frames<M>(
        &mut self,
        now: Time,
        conn: Conn,
        frames: LengthFrames<'_>,
        known: &mut KnownClusters,
        state: &State,
        out: &mut Outbox<M>,
    ) {
        let Some(tag) = self.conns.get(&conn).cloned() else { return };
        for bytes in frames {
            let route = Route::decode(bytes).ok();
            let taken = route.and_then(|route| self.route(now, &tag, route, known, state, out));
            if taken.is_none() {
                if log_throttle::should_log(&mut self.counts.invalid) {
                    warn!("messenger: another cluster has sent an invalid message cluster={tag}");
                }
                self.fail(now, &tag, out);
                return;
            }
        }
        self.propose(now, &tag);
    }

    /// Closes a connection or abandons a dial, and schedules a dial to the cluster's next address after a
    /// backoff.
    fn fail<M>(&mut self, now: Time, tag: &str, out: &mut Outbox<M>) {
        let Some(cluster) = self.clusters.get_mut(tag) else { return };
        let conn = match &cluster.link {
            Link::Idle | Link::Backoff(_) => return,
            Link::Dialling { .. } => None,
            Link::Handshake { conn, .. } => Some(*conn),
            Link::Up(up) => Some(up.conn),
        };
        if let Some(conn) = conn
            && self.conns.remove(&conn).is_some()
        {
            self.closing.insert(conn);
            out.outside(NetworkRequest::HangUp { conn });
        }
        if log_throttle::should_log(&mut self.counts.failed) {
            let at = match &cluster.link {
                Link::Dialling { at, .. } | Link::Handshake { at, .. } => *at,
                Link::Up(up) => up.at,
                Link::Idle | Link::Backoff(_) => return,
            };
            warn!("messenger: no connection to another cluster cluster={tag} at={at}");
        }
        cluster.turn = cluster.turn.wrapping_add(1);
        cluster.link = if self.users.is_empty() && self.queries.is_empty() {
            Link::Idle
        } else {
            let backoff = self.rng.duration(cluster.backoff / 2, cluster.backoff);
            Link::Backoff(now + backoff)
        };
        cluster.backoff = (cluster.backoff * 2).min(BACKOFF_MAX);
        self.tick(now);
    }

    /// Closes all connections, because the chat's replicated state is being replaced.
    pub(super) fn reset<M>(&mut self, out: &mut Outbox<M>) {
        for (conn, _) in std::mem::take(&mut self.conns) {
            self.closing.insert(conn);
            out.outside(NetworkRequest::HangUp { conn });
        }
        for cluster in self.clusters.values_mut() {
            cluster.link = Link::Idle;
        }
        self.users.clear();
        self.names.clear();
        self.going_offline.clear();
        self.queries.clear();
        self.proposals.clear();
        self.waiting.clear();
    }

    fn tick(&mut self, now: Time) {
        let is_idle = |cluster: &Cluster| matches!(cluster.link, Link::Idle);
        if self.clusters.values().all(is_idle) && self.going_offline.is_empty() && self.queries.is_empty() {
            self.tick_at = None;
        } else if self.tick_at.is_none_or(|at| at <= now) {
            self.tick_at = Some(now + TICK);
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.tick_at
    }

    pub(super) fn timeout<M>(
        &mut self,
        now: Time,
        known: &KnownClusters,
        state: &State,
        out: &mut Outbox<M>,
    ) {
        if self.tick_at.is_none_or(|at| at > now) {
            return;
        }
        // Tokens increase, so the oldest proposal comes first.
        while let Some((token, waiting)) = self.waiting.first_key_value()
            && now.since(waiting.since) >= PROPOSAL_TIMEOUT
        {
            self.on_proposal_result(now, *token, ProposalResult::Unknown, out);
        }
        self.queries.expire(now);
        let expired: Vec<UserId> =
            self.going_offline.iter().filter(|(_, until)| **until <= now).map(|(user, _)| *user).collect();
        for user in expired {
            self.end(now, user, out);
        }
        let tags: Vec<String> = self.clusters.keys().cloned().collect();
        for tag in tags {
            self.maintain(now, &tag, known, state, out);
        }
        self.connect_all(now, known, out);
        self.tick(now);
    }

    fn maintain<M>(
        &mut self,
        now: Time,
        tag: &str,
        known: &KnownClusters,
        state: &State,
        out: &mut Outbox<M>,
    ) {
        let is_asked = self.queries.is_waiting_for(tag);
        let Some(cluster) = self.clusters.get_mut(tag) else { return };
        match &mut cluster.link {
            Link::Backoff(at) if *at <= now && self.users.is_empty() && !is_asked => {
                cluster.link = Link::Idle;
            }
            Link::Backoff(at) if *at <= now || is_asked => self.dial(now, tag, known, out),
            Link::Idle | Link::Backoff(_) => {}
            Link::Dialling { since, .. } | Link::Handshake { since, .. } => {
                if now.since(*since) >= HANDSHAKE_TIMEOUT {
                    self.fail(now, tag, out);
                }
            }
            Link::Up(up) => {
                let silence = now.since(up.last_heard);
                let unused = up.idle_since.is_some_and(|idle| now.since(idle) >= IDLE_TIMEOUT);
                if unused || silence >= SILENCE_TIMEOUT {
                    return self.fail(now, tag, out);
                }
                if silence >= SILENCE_TIMEOUT / 2 && !up.is_pinged {
                    up.is_pinged = true;
                    out.outside(NetworkRequest::Frames {
                        conn: up.conn,
                        bytes: frame(&route(0, Path::Ping, None)),
                    });
                }
                while let Some((at, user)) = up.timers.first().copied().filter(|(at, _)| *at <= now) {
                    up.timers.remove(&(at, user));
                    let Some(pull) = up.pulls.get(&user).filter(|pull| pull.due() == Some(at)) else {
                        continue;
                    };
                    if !pull.is_paused() {
                        up.ready.insert(user);
                    } else if let Some(name) = self.users.get(&user) {
                        up.subscribe(user, name, state, out);
                    }
                }
                self.propose(now, tag);
            }
        }
    }

    pub(super) fn counters(&self) -> Vec<(&'static str, u64)> {
        let up = self.clusters.values().filter(|cluster| matches!(cluster.link, Link::Up(_))).count();
        vec![
            ("clusters_up", up as u64),
            ("clusters_connected", self.counts.connected),
            ("clusters_failed", self.counts.failed),
            ("clusters_messages_pulled", self.counts.messages),
        ]
    }
}

/// How often timers are checked while any are active.
const TICK: Duration = Duration::from_millis(100);
/// The timeout for a dial, and separately for the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// A connection is pinged after half this time of silence, and closed after the full time.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a user's subscriptions are kept after the user's last session ends. This is normally enough to
/// batch and commit the read marks from that session.
const OFFLINE_GRACE: Duration = Duration::from_secs(2);
/// How long an unused connection stays open.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const BACKOFF_MIN: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(15);
/// After this timeout a proposal's outcome counts as unknown. A working replicated log responds much sooner.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(6);
