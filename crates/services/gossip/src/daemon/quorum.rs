//! The part of the daemon that needs a quorum: keys, sessions, transactions and external nodes.
//!
//! ```text
//! client ── HTTP ──► api ──► Quorum ── links ──► another daemon ──► its voter ──► Raft ──► store
//!                              └──────────────────────────────────► own voter
//! ```
//!
//! Every daemon has a [`Quorum`] for its first cluster. It discovers the candidates (daemons started with
//! `--voters`) through gossip, keeps a link to each, and forwards its clients' requests to the [`voter`] that
//! [`group`] selects. Requests are resent when that voter changes, and the replicas deduplicate them.
//!
//! **Invariants.**
//! - Nothing else in the daemon waits for this module, so discovery works without a quorum.
//! - If the outcome of a failed write is unknown, its error says so.

mod addresses;
mod api;
mod contact;
mod group;
mod health;
mod links;
mod node_updates;
pub(crate) mod packet;
pub(crate) mod reaper;
pub(crate) mod store;
#[cfg(test)]
mod tests;
mod upkeep;
pub(crate) mod voter;
mod witness;

use std::time::Duration;

use bytes::Bytes;
use ovid_agent::health::Report;
use ovid_agent::rng::Rng;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::{Exchange, HttpRequest, NetworkEvent, Outbox, Port, Wire as _};
use ovid_service::client::{Client, Event, Timing};
use ovid_service::message::{self, Message, Needs, Response};

use self::api::{Continuation, PendingChange, Requester};
pub(super) use self::api::{Sieve, is_route};
pub(super) use self::group::Advert;
use self::group::{Group, LOCAL, Target};
use self::links::{LinkEvent, Links};
use self::node_updates::NodeUpdates;
use self::packet::{Local, Packet, Status, encode, json_of};
use self::store::{Command, Query, Store, UNCHANGED};
use self::upkeep::Upkeep;
use self::witness::Witness;
use super::Key;
use super::acl::{Enforcement, Rights};
use super::known_members::Candidates;
use super::long_responses::LongResponse;
use super::overlay::Overlay;

pub(super) struct Quorum {
    group: Group,
    links: Links,
    client: Client<Caller>,
    target: Option<Target>,
    /// When the current period without a usable leader began.
    leaderless_since: Option<Time>,
    /// For each link, when its voter's status last changed.
    status_at: SortedMap<u32, Time>,
    /// The stored addresses of the Raft group's members, and whether a peer has reported other ones.
    seat_addresses: Candidates,
    pub(super) has_new_addresses: bool,
    /// What to do with the response to each client's request.
    pending: SortedMap<Exchange, (Continuation, Option<Box<Requester>>)>,
    /// The membership changes and leadership transfers in progress, by call id.
    changes: SortedMap<u64, PendingChange>,
    last_call: u64,
    /// The partly reassembled response on each link.
    partial: SortedMap<u32, Vec<u8>>,
    /// The links on which Raft packets for the local voter were dropped (see `Group::is_from_other_log`).
    filtered: SortedSet<u32>,
    upkeep: Upkeep,
    node_updates: NodeUpdates,
    /// The requests for new sessions that wait until the directory has all external nodes.
    held: SortedMap<Exchange, (HttpRequest, Rights)>,
    witness: Witness,
    /// The health report of this process, without its log.
    process: Report,
    /// The source of session ids.
    secret: Key,
    /// The messages for this daemon's own voter.
    pub(super) to_voter: Vec<Local>,
    /// The responses that the daemon has yet to filter or indent.
    pub(super) to_finish: Vec<LongResponse>,
    /// How strict this daemon's ACLs are. A voter announces it.
    pub(super) enforcement: Enforcement,
}

/// The origin of a request to the store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Caller {
    Http(Exchange),
    /// The long poll that keeps the directory's external nodes up to date.
    Nodes,
    Reaper,
    /// A read of the store's index, which must be at least this high.
    Witness(u64),
    /// A command whose reply does not matter.
    Nobody,
}

/// A reply of the store, with its body still as JSON.
struct Reply {
    status: u16,
    index: u64,
    body: Bytes,
}

/// Requests are resent as soon as the target or its link changes, so timed retries are only a fallback.
const TIMING: Timing = Timing {
    timeout: Duration::from_secs(30),
    backoff: Duration::from_secs(5),
    hold: Duration::from_secs(5),
    idempotency: Duration::ZERO,
};
/// How long requests wait for a leader. An election normally finishes well within this time.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);

impl Quorum {
    /// `size` is the value of `--voters`. `secret` must be unpredictable, and differ on every start.
    pub(super) fn new(name: &str, size: Option<usize>, secret: Key, enforcement: Enforcement) -> Self {
        let seed = u64::from_le_bytes(*secret.derived(b"calls").bytes().first_chunk().expect("32 bytes"));
        let peers = size.map(|_| (LOCAL, (name.to_owned(), None))).into_iter().collect();
        Self {
            group: Group {
                own: name.to_owned(),
                size,
                candidates: SortedMap::new(),
                peers,
                forming_error: String::new(),
                rivals: SortedSet::new(),
                is_joining: false,
            },
            links: Links::new(name, size.is_some(), secret.derived(b"links")),
            client: Client::new(&mut Rng::new(seed), TIMING),
            target: None,
            leaderless_since: None,
            status_at: SortedMap::new(),
            seat_addresses: Candidates::new(),
            has_new_addresses: false,
            pending: SortedMap::new(),
            changes: SortedMap::new(),
            last_call: 0,
            partial: SortedMap::new(),
            filtered: SortedSet::new(),
            upkeep: Upkeep::default(),
            node_updates: NodeUpdates::default(),
            held: SortedMap::new(),
            witness: Witness::default(),
            process: Report::default(),
            secret: secret.derived(b"sessions"),
            to_voter: Vec::new(),
            to_finish: Vec::new(),
            enforcement,
        }
    }

    /// Handles a network event. Returns `false` if the event does not belong to a link.
    pub(super) fn network(&mut self, event: &NetworkEvent<'_>, overlay: &mut Overlay) -> bool {
        if self.links.network(event) {
            return true;
        }
        let is_new =
            self.group.size.is_some() && Links::greeted_on(event).is_some_and(|conn| overlay.release(conn));
        if is_new {
            self.links.accept(event, overlay.cluster.keys().keys());
        }
        is_new
    }

    /// Handles a message from this daemon's own voter.
    pub(super) fn on_local(&mut self, now: Time, message: Local) {
        match message {
            Local::Packet { link: LOCAL, packet } => self.on_packet(now, LOCAL, packet),
            Local::Packet { link, packet } => self.links.send(link, &packet),
            _ => {}
        }
    }

    pub(super) fn client_disconnected(&mut self, exchange: Exchange) {
        self.pending.remove(&exchange);
        self.held.remove(&exchange);
        self.client.cancel(Caller::Http(exchange));
    }

    pub(super) fn timeout(&mut self, now: Time) {
        self.client.on_timeout(now);
        self.node_updates.begin_turn();
    }

    /// Whether the directory has only a part of an update, so that reads of the catalog have to wait.
    pub(super) fn has_incomplete_nodes(&self) -> bool {
        self.node_updates.is_incomplete()
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.client
            .deadline()
            .into_iter()
            .chain(self.upkeep.deadline())
            .chain(self.node_updates.deadline())
            .min()
    }

    /// Does everything that is due. The daemon calls this after each input.
    pub(super) fn flush(&mut self, now: Time, overlay: &mut Overlay, out: &mut Outbox<Local>) {
        loop {
            while let Some(event) = self.links.events.pop_front() {
                self.on_link_event(now, event);
            }
            self.run_upkeep(now, overlay);
            self.finish_changes(now, out);
            let events = self.client.take_events();
            if events.is_empty() && self.links.events.is_empty() {
                break;
            }
            for event in events {
                match event {
                    Event::Send(message) => self.forward(&message),
                    Event::Replied(caller, response) | Event::Answered(caller, response) => {
                        self.on_response(now, caller, &response, overlay, out);
                    }
                }
            }
        }
        self.node_updates.advance(now, &mut overlay.directory, out);
        while !self.has_incomplete_nodes()
            && let Some((exchange, (request, rights))) = self.held.pop_first()
        {
            self.request(now, exchange, (&request, &rights), overlay, out);
        }
        self.links.requests.drain(..).for_each(|request| out.outside(request));
    }

    fn on_link_event(&mut self, now: Time, event: LinkEvent) {
        match event {
            LinkEvent::Up { link, name, is_candidate } => {
                if let Some(status) = self.announced_status().as_ref().map(json_of) {
                    self.links.send(link, &Packet::Status(status.into()));
                }
                if !is_candidate {
                    return;
                }
                // A new link means that the peer has closed its old one, even if this end has not noticed.
                let earlier =
                    self.group.peers.iter().find(|(other, (known, _))| **other != LOCAL && *known == name);
                if let Some((&earlier, _)) = earlier {
                    self.links.close(earlier);
                    self.on_link_event(now, LinkEvent::Down(earlier));
                }
                self.group.peers.insert(link, (name, None));
                self.tell_voter(Local::Up { link });
            }
            LinkEvent::Down(link) => {
                self.group.peers.remove(&link);
                self.status_at.remove(&link);
                self.partial.remove(&link);
                self.filtered.remove(&link);
                self.tell_voter(Local::Down { link });
                self.retarget(now);
            }
            LinkEvent::Packet(link, packet) => self.on_packet(now, link, packet),
        }
    }

    fn on_packet(&mut self, now: Time, link: u32, packet: Packet) {
        match packet {
            Packet::Status(json) => self.on_status(now, link, serde_json::from_slice(&json).ok()),
            Packet::Response { offset, total, bytes } => {
                let message = self.join_parts(link, offset, total, bytes);
                if let Some(Ok(message)) = message.map(|bytes| Message::decode_shared(Port::ANSWERS, bytes)) {
                    self.client.on_message(now, message);
                }
            }
            Packet::Changed { call: 0, error } => self.group.forming_error = error,
            Packet::Changed { call, error } => {
                self.changes.entry(call).and_modify(|change| change.error = Some(error));
            }
            Packet::Raft(_) if self.group.is_from_other_log(link) => {
                let is_fresh = self.group.own_status().is_some_and(|own| own.is_fresh);
                self.filtered.extend((!is_fresh).then_some(link));
            }
            // Force a reconnect, because earlier packets on this link were dropped. Raft sends the log id
            // only when a link comes up, and a voter with a damaged disk needs to learn that id.
            Packet::Raft(_) if self.filtered.contains(&link) => self.links.close(link),
            Packet::Raft(_) | Packet::Request(_) | Packet::Change { .. } => {
                self.tell_voter(Local::Packet { link, packet });
            }
            Packet::Hello { .. } | Packet::Ping => {}
        }
    }

    fn on_status(&mut self, now: Time, link: u32, status: Option<Status>) {
        let Some((_, known)) = self.group.peers.get_mut(&link) else { return };
        if link == LOCAL && status.is_some() {
            self.upkeep.voter_silent_ticks = 0;
        }
        if *known == status {
            return;
        }
        let life = |status: &Option<Status>| status.as_ref().map(|status| status.life);
        let is_restarted = life(known) != life(&status);
        self.has_new_addresses |=
            known.as_ref().map(|it| &it.addresses) != status.as_ref().map(|it| &it.addresses);
        *known = status;
        self.status_at.insert(link, now);
        if link == LOCAL {
            self.announce();
            let links = self.group.peers.keys().filter(|link| is_restarted && **link != LOCAL);
            self.to_voter.extend(links.map(|&link| Local::Up { link }));
        }
        self.upkeep.has_news = true;
        self.retarget(now);
    }

    /// Broadcasts the local voter's status. A daemon without a voter sends a keepalive instead.
    fn announce(&mut self) {
        let packet = match self.group.size {
            Some(_) => Packet::Status(json_of(&self.announced_status()).into()),
            None => Packet::Ping,
        };
        self.links.broadcast(&packet);
    }

    /// Returns a response once all its parts have arrived.
    fn join_parts(&mut self, link: u32, offset: usize, total: usize, bytes: Bytes) -> Option<Bytes> {
        if bytes.len() == total {
            return Some(bytes);
        }
        let mut whole = self.partial.remove(&link).filter(|_| offset > 0).unwrap_or_default();
        if whole.len() != offset {
            return None;
        }
        whole.extend_from_slice(&bytes);
        if whole.len() >= total {
            return Some(whole.into());
        }
        self.partial.insert(link, whole);
        None
    }

    fn retarget(&mut self, now: Time) {
        self.group.detect_split_brain();
        let target = self.group.target();
        if target != self.target {
            self.target = target;
            self.client.resend(now);
            self.check_index(now);
        }
        self.leaderless_since = (!self.has_leader()).then(|| self.leaderless_since.unwrap_or(now));
    }

    fn has_leader(&self) -> bool {
        self.target.is_some_and(|target| target.has_leader)
    }

    /// Whether there has been no leader for at least [`LEADER_TIMEOUT`].
    fn is_unavailable(&self, now: Time) -> bool {
        self.leaderless_since.is_some_and(|since| now.since(since) >= LEADER_TIMEOUT)
    }

    /// Sends a request if some voter can answer it. Otherwise it is resent when the target changes.
    fn forward(&mut self, message: &Message) {
        let is_stale = matches!(message, Message::Query(query) if query.is_stale);
        if let Some(target) = self.target.filter(|target| target.has_leader || is_stale) {
            self.send(target.link, Packet::Request(encode(message, 0)));
        }
    }

    fn send(&mut self, link: u32, packet: Packet) {
        if link == LOCAL {
            self.tell_voter(Local::Packet { link, packet });
        } else {
            self.links.send(link, &packet);
        }
    }

    fn tell_voter(&mut self, message: Local) {
        self.to_voter.extend(self.group.size.map(|_| message));
    }

    fn command(&mut self, now: Time, caller: Caller, command: &Command) {
        self.submit(now, caller, json_of(command), Needs::of::<Store>(command));
    }

    fn submit(&mut self, now: Time, caller: Caller, json: String, needs: Needs) {
        self.client.command(now, caller, "".into(), message::Command { json, idempotency_key: None }, needs);
    }

    /// Starts a query. If the result is [`UNCHANGED`], the query blocks for up to `wait` until it changes.
    fn query(&mut self, now: Time, caller: Caller, query: &Query, is_stale: bool, wait: Duration) {
        let etag = (!wait.is_zero()).then(|| Response::of(&UNCHANGED, usize::MAX).etag());
        self.client.query(now, caller, message::Query::new("".into(), json_of(query), is_stale, etag), wait);
    }

    fn on_response(
        &mut self,
        now: Time,
        caller: Caller,
        response: &Response,
        overlay: &Overlay,
        out: &mut Outbox<Local>,
    ) {
        let reply = Reply::of(response);
        if let Some(reply) = &reply {
            self.witness.on_reply(caller, reply.index);
        }
        match caller {
            Caller::Http(exchange) => self.respond(now, exchange, reply.ok_or(response), out),
            Caller::Nodes => self.on_nodes(now, reply),
            Caller::Reaper => self.on_leases(now, reply, overlay),
            Caller::Witness(_) | Caller::Nobody => {}
        }
    }
}

impl Reply {
    /// Splits `[STATUS,INDEX,BODY]` without parsing the body, which may be long.
    fn of(response: &Response) -> Option<Self> {
        let fields = response.body.strip_prefix(b"[")?.strip_suffix(b"]").filter(|_| response.is_ok())?;
        let mut fields = fields.splitn(3, |byte| *byte == b',');
        let mut number = || str::from_utf8(fields.next()?).ok()?.parse::<u64>().ok();
        let (status, index) = (number()?.try_into().ok()?, number()?);
        Some(Self { status, index, body: response.body.slice_ref(fields.next()?) })
    }

    fn is_unchanged(&self) -> bool {
        self.status == 304
    }
}
