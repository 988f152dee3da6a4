//! A node's connections to its relays.
//!
//! Each relay lists the node's items at login. The node uploads the entries of its [`Outbox`] that the relay
//! lacks or has lost, and deletes the retired ones. Items that describe the node's current state, such as
//! its receipt, are not in the outbox: each [replaces](Relays::replace) its predecessor.

use std::collections::VecDeque;
use std::net::{Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::codec::Reader;
use ovid_agent::grid::hosts;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::{Conn, NetworkRequest};

use super::login::MARKER;
use super::{
    HANDSHAKE_TIMEOUT, Logins, NEIGHBOURS_MAX, OWN, Outbox, PACKET_BYTES_MAX, PING_PERIOD, PORT_NAME,
    Refusal, Reply, Request, SILENCE_MAX, Slot, Topic, frame, proof, stream,
};
use crate::groups::person::Identity;
use crate::groups::stored::Stored;

#[derive(Debug, Default)]
pub(in crate::groups) struct Relays {
    /// The first link leads to the node's own relay.
    links: Vec<Link>,
    logins: Option<Logins>,
    /// After changing a topic's entries, call [`Relays::send_mail`].
    pub outbox: Outbox,
    tls: bool,
    /// The subscribed topics, with their secret keys.
    topics: SortedMap<Topic, Identity>,
    requests: VecDeque<NetworkRequest>,
    events: VecDeque<(Topic, RelayEvent)>,
}

#[derive(Debug)]
struct Link {
    address: SocketAddr,
    key: Identity,
    state: State,
    /// When to dial, abort the handshake or ping, depending on the state.
    due_at: Time,
    heard_at: Time,
    backoff: Duration,
    neighbours: SortedMap<Topic, SortedSet<u64>>,
    /// This node's items at the relay. The value is the item's size until the relay acknowledges it, and
    /// `None` afterwards.
    items: SortedMap<(Topic, Slot), Option<usize>>,
    unacknowledged_bytes: usize,
    /// The topics with items that could not be uploaded, and the time of the next attempt.
    postponed: SortedSet<Topic>,
    retry_at: Option<Time>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Idle,
    Dialling,
    Opened(Conn),
    Greeted(Conn, [u8; 32]),
    Up(Conn, [u8; 32]),
}

/// An event in a relay topic. Other subscribers appear as neighbours with synthetic addresses: see
/// [`is_relayed`].
#[derive(Debug, PartialEq, Eq)]
pub(in crate::groups) enum RelayEvent {
    LinkUp(SocketAddr),
    LinkDown(SocketAddr),
    Packet(SocketAddr, Bytes),
    /// A broadcast, and the relay through which it came. This node's own relay has no address.
    Broadcast(Bytes, Option<SocketAddr>),
    Mail(Vec<Bytes>, Option<SocketAddr>),
    /// The relay has acknowledged an item.
    Held,
    /// The node must call [`Relays::replace`] for the topic again.
    Stale,
}

/// The maximum number of other nodes that a node uses as relays.
pub(in crate::groups) const RELAYS_MAX: usize = 4;
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(10);
const UNACKNOWLEDGED_BYTES_MAX: usize = 1 << 20;
const RETRY_BUSY: Duration = Duration::from_secs(1);
const RETRY_FULL: Duration = Duration::from_secs(30);
/// The first of the tokens that identify connection attempts to relays.
const TOKENS_FROM: u64 = 1 << 62;
/// The first segment of the IPv6 discard prefix (RFC 6666). No real node has such an address.
const RELAYED: u16 = 0x100;

/// Whether this is the synthetic address of a neighbour behind a relay.
pub(in crate::groups) fn is_relayed(address: SocketAddr) -> bool {
    session_of(address).is_some()
}

impl Relays {
    pub(in crate::groups) fn start(&mut self, now: Time, logins: Logins, others: &[SocketAddr], tls: bool) {
        let own = SocketAddr::from(([0, 0, 0, 0], 0));
        let link = |address: &SocketAddr| Link {
            address: *address,
            key: logins.key(*address),
            state: State::Idle,
            due_at: now,
            heard_at: now,
            backoff: BACKOFF_MIN,
            neighbours: SortedMap::new(),
            items: SortedMap::new(),
            unacknowledged_bytes: 0,
            postponed: SortedSet::new(),
            retry_at: None,
        };
        self.links = [own].iter().chain(others).map(link).collect();
        (self.logins, self.tls) = (Some(logins), tls);
    }

    /// Persists the changes since the last call.
    pub(in crate::groups) fn store(&mut self, stored: &mut Stored) {
        self.outbox.store(stored);
        self.logins.iter_mut().for_each(|logins| logins.store(stored));
    }

    pub(in crate::groups) fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.links.iter().skip(1).map(|link| link.address)
    }

    /// The number of other nodes' relays to which this node is logged in.
    pub(in crate::groups) fn connected(&self) -> usize {
        self.links.iter().skip(1).filter(|link| link.up().is_some()).count()
    }

    /// The other nodes' relays that have acknowledged a message and everything that is needed to read it.
    /// `inbox` is the recipient's inbox, if this is a direct message.
    pub(in crate::groups) fn holders(
        &self,
        topic: Topic,
        slot: Slot,
        inbox: Option<Topic>,
    ) -> Vec<SocketAddr> {
        let others = self.links.iter().skip(1).filter(|_| self.outbox.is_pending(topic, slot));
        let holders = others.filter(|link| {
            link.has_acknowledged(topic, slot)
                && inbox.into_iter().chain([topic]).all(|topic| link.has_prerequisites(&self.outbox, topic))
        });
        holders.map(|link| link.address).collect()
    }

    pub(in crate::groups) fn has_requests(&self) -> bool {
        !self.requests.is_empty()
    }

    pub(in crate::groups) fn next_request(&mut self) -> Option<NetworkRequest> {
        self.requests.pop_front()
    }

    pub(in crate::groups) fn next_event(&mut self) -> Option<(Topic, RelayEvent)> {
        self.events.pop_front()
    }

    pub(in crate::groups) fn subscribe(&mut self, key: Identity) -> Topic {
        self.requests.extend(self.links.iter().filter_map(|link| link.subscription(&key)));
        let topic = Topic(key.id());
        self.topics.insert(topic, key);
        topic
    }

    /// Ends a subscription. The topic's mail is still delivered.
    pub(in crate::groups) fn unsubscribe(&mut self, now: Time, topic: Topic) {
        self.topics.remove(&topic);
        self.send_mail(now, topic);
        for link in &mut self.links {
            link.neighbours.remove(&topic);
            self.requests.extend(link.up().map(|conn| frame(conn, &Request::Unsubscribe { topic })));
        }
    }

    /// Sends a packet to one neighbour, or to all subscribers. It may be lost.
    pub(in crate::groups) fn forward(&mut self, topic: Topic, to: Option<SocketAddr>, body: &Bytes) {
        let to = to.and_then(session_of);
        for (place, link) in self.links.iter().enumerate() {
            let is_useful =
                link.neighbours.contains_key(&topic) && to.is_none_or(|(relay, _)| relay == place);
            if let Some(conn) = link.up().filter(|_| is_useful && body.len() <= PACKET_BYTES_MAX) {
                let to = to.map(|(_, session)| session);
                self.requests.push_back(frame(conn, &Request::Forward { topic, to, body: body.clone() }));
            }
        }
    }

    /// Uploads a topic's entries of the outbox, and deletes the retired ones.
    pub(in crate::groups) fn send_mail(&mut self, now: Time, topic: Topic) {
        for (place, link) in self.links.iter_mut().enumerate() {
            // An item must stay until its replacement is safe.
            let is_replaced = place == 0 || link.has_prerequisites(&self.outbox, topic);
            for slot in self.outbox.retired(topic).filter(|slot| is_replaced || !slot.is_prerequisite()) {
                self.requests.extend(link.delete(topic, slot));
            }
            // The node's own relay is online only while the node is, and a subscriber answers for itself.
            for (slot, entry) in
                self.outbox.pending(topic).filter(|_| place > 0 || !self.topics.contains_key(&topic))
            {
                self.requests.extend(link.put(now, topic, slot, || entry.body.clone()));
            }
        }
    }

    /// Replaces this node's items that have these ranks with `wanted`. `seal` encrypts the items that have to
    /// be sent. This node's own relay is skipped unless `includes_own` is set.
    pub(in crate::groups) fn replace(
        &mut self,
        now: Time,
        (topic, includes_own): (Topic, bool),
        ranks: RangeInclusive<u8>,
        wanted: &SortedMap<Slot, Vec<u8>>,
        mut seal: impl FnMut(&[u8]) -> Bytes,
    ) {
        let (mut first, mut last) = ([0; 16], [255; 16]);
        (first[0], last[0]) = ranks.into_inner();
        for link in self.links.iter_mut().skip(usize::from(!includes_own)) {
            let all =
                link.items.range((topic, Slot(first))..=(topic, Slot(last))).map(|((_, slot), _)| *slot);
            for slot in all.filter(|slot| !wanted.contains_key(slot)).collect::<Vec<_>>() {
                self.requests.extend(link.delete(topic, slot));
            }
            for (&slot, item) in wanted {
                self.requests.extend(link.put(now, topic, slot, || seal(item)));
            }
        }
    }

    /// Forgets the entries of the outbox that are no longer needed.
    pub(in crate::groups) fn sweep(&mut self, unix_ms: u64) {
        let lacks = |link: &Link, key: &(Topic, Slot)| link.up().is_some() && !link.items.contains_key(key);
        self.outbox.sweep(unix_ms, |key| self.links.iter().all(|link| lacks(link, key)));
    }

    /// Sends everything that a relay may lack in a topic.
    fn refresh(&mut self, now: Time, topic: Topic) {
        if let Some(marker) = self.logins.as_ref().filter(|it| it.topic == topic).map(Logins::marker) {
            self.replace(now, (topic, false), MARKER..=MARKER, &[(marker, Vec::new())].into(), |_| {
                Bytes::new()
            });
        }
        self.send_mail(now, topic);
        self.events.push_back((topic, RelayEvent::Stale));
    }
}

/// Inputs.
impl Relays {
    pub(in crate::groups) fn deadline(&self) -> Option<Time> {
        let due = self.links.iter().filter(|link| link.state != State::Dialling).map(|link| link.due_at);
        due.chain(self.links.iter().filter_map(|link| link.retry_at)).min()
    }

    pub(in crate::groups) fn timeout(&mut self, now: Time) {
        for place in 0..self.links.len() {
            if self.links[place].retry_at.take_if(|due| *due <= now).is_some() {
                for topic in std::mem::take(&mut self.links[place].postponed) {
                    self.refresh(now, topic);
                }
            }
            let link = &mut self.links[place];
            match link.state {
                _ if link.due_at > now => {}
                State::Dialling => {}
                State::Idle => {
                    link.state = State::Dialling;
                    let (token, to) = (TOKENS_FROM + place as u64, link.address);
                    self.requests.push_back(NetworkRequest::Connect { token, to, stream: stream(self.tls) });
                }
                State::Up(conn, _) if now < link.heard_at + SILENCE_MAX => {
                    link.due_at = now + PING_PERIOD;
                    self.requests.push_back(frame(conn, &Request::Ping));
                }
                State::Opened(conn) | State::Greeted(conn, _) | State::Up(conn, _) => self.hang_up(now, conn),
            }
        }
    }

    /// Whether this token identifies the connection attempt to the node's own relay. The node completes that
    /// attempt in-process.
    pub(in crate::groups) fn is_own(token: u64) -> bool {
        token == TOKENS_FROM
    }

    /// Handles the result of a connection attempt. Returns `false` if the token does not belong to a relay
    /// link.
    pub(in crate::groups) fn dialled(&mut self, now: Time, token: u64, conn: Option<Conn>) -> bool {
        let place = token.checked_sub(TOKENS_FROM).and_then(|place| usize::try_from(place).ok());
        let Some(place) = place.filter(|place| *place < self.links.len()) else { return false };
        let Some(conn) = conn else {
            self.down(now, place);
            return true;
        };
        (self.links[place].state, self.links[place].due_at) = (State::Opened(conn), now + HANDSHAKE_TIMEOUT);
        if conn != OWN {
            self.requests.push_back(NetworkRequest::Frames { conn, bytes: Bytes::from_static(&PORT_NAME) });
        }
        true
    }

    pub(in crate::groups) fn holds(&self, conn: Conn) -> bool {
        self.place_of(conn).is_some()
    }

    pub(in crate::groups) fn closed(&mut self, now: Time, conn: Conn) {
        if let Some(place) = self.place_of(conn) {
            self.down(now, place);
        }
    }

    pub(in crate::groups) fn received(&mut self, now: Time, conn: Conn, bytes: &[u8]) {
        let Some(place) = self.place_of(conn) else { return };
        let link = &mut self.links[place];
        link.heard_at = now;
        match (Reader::copying(bytes).read_all(), link.state) {
            (Ok(Reply::Challenge { nonce }), State::Opened(_)) => {
                link.state = State::Greeted(conn, nonce);
                let (key, signature) = (link.key.id(), link.key.sign(&proof(&nonce, link.key.id())));
                self.requests.push_back(frame(conn, &Request::Hello { key, signature }));
            }
            (Ok(Reply::Welcome { held }), State::Greeted(_, nonce)) => {
                let at = hosts::shown(link.address);
                if let Some(logins) = &mut self.logins
                    && logins.change_if_shared(link.address, &held)
                {
                    log::warn!(
                        "herd: this data folder was copied or restored, so it takes a new key at={at}"
                    );
                    link.key = logins.key(link.address);
                    return self.hang_up(now, conn);
                }
                log::info!("herd: connected to a relay at={at}");
                (link.state, link.due_at, link.backoff) =
                    (State::Up(conn, nonce), now + PING_PERIOD, BACKOFF_MIN);
                link.items = held.into_iter().map(|item| (item, None)).collect();
                self.requests.extend(self.topics.values().filter_map(|key| link.subscription(key)));
                let mut topics = self.outbox.topics();
                topics.extend(self.topics.keys());
                for topic in topics {
                    self.refresh(now, topic);
                }
            }
            (Ok(reply), State::Up(..)) => self.reply(now, place, conn, reply),
            _ => self.hang_up(now, conn),
        }
    }

    fn reply(&mut self, now: Time, place: usize, conn: Conn, reply: Reply) {
        let link = &mut self.links[place];
        let relay = (place > 0).then_some(link.address);
        match reply {
            Reply::Mail { topic, bodies, is_page } => {
                self.requests.extend(is_page.then(|| frame(conn, &Request::Next)));
                self.events.push_back((topic, RelayEvent::Mail(bodies, relay)));
            }
            Reply::Held { topic, slot } => {
                if link.forget(topic, slot) {
                    link.items.insert((topic, slot), None);
                    self.events.push_back((topic, RelayEvent::Held));
                    if slot.is_prerequisite() {
                        self.send_mail(now, topic);
                    }
                }
            }
            Reply::NotHeld { topic, slot, why } => {
                if !link.forget(topic, slot) {
                    return;
                }
                if why == Refusal::Full && link.postponed.is_empty() {
                    log::warn!(
                        "herd: a relay has no room for more private messages from this node at={}",
                        hosts::shown(link.address)
                    );
                }
                link.postpone(topic, now + if why == Refusal::Full { RETRY_FULL } else { RETRY_BUSY });
            }
            Reply::Neighbours { topic, sessions } if self.topics.contains_key(&topic) => {
                self.set_neighbours(place, topic, sessions.into_iter().take(NEIGHBOURS_MAX).collect());
            }
            Reply::Forwarded { topic, is_broadcast: true, body, .. } => {
                self.events.push_back((topic, RelayEvent::Broadcast(body, relay)));
            }
            Reply::Forwarded { topic, from, body, .. } => {
                self.events.push_back((topic, RelayEvent::Packet(address_of(place, from), body)));
            }
            Reply::Challenge { .. } | Reply::Welcome { .. } => self.hang_up(now, conn),
            Reply::Neighbours { .. } | Reply::Pong => {}
        }
    }

    fn set_neighbours(&mut self, place: usize, topic: Topic, new: SortedSet<u64>) {
        let neighbours = &mut self.links[place].neighbours;
        let old = neighbours.remove(&topic).unwrap_or_default();
        let lost = old.difference(&new).map(|session| RelayEvent::LinkDown(address_of(place, *session)));
        let won = new.difference(&old).map(|session| RelayEvent::LinkUp(address_of(place, *session)));
        self.events.extend(lost.chain(won).map(|event| (topic, event)));
        if !new.is_empty() {
            neighbours.insert(topic, new);
        }
    }

    pub(in crate::groups) fn hang_up(&mut self, now: Time, conn: Conn) {
        self.closed(now, conn);
        self.requests.push_back(NetworkRequest::HangUp { conn });
    }

    /// Schedules the next dial. The acknowledged items still count as held, since they are on the relay's
    /// disk.
    fn down(&mut self, now: Time, place: usize) {
        let link = &mut self.links[place];
        if link.up().is_some() {
            log::info!("herd: lost the connection to a relay at={}", hosts::shown(link.address));
        }
        (link.state, link.due_at) = (State::Idle, now + link.backoff);
        link.backoff = (link.backoff * 2).min(BACKOFF_MAX);
        link.items.retain(|_, unacknowledged| unacknowledged.is_none());
        link.unacknowledged_bytes = 0;
        for topic in link.neighbours.keys().copied().collect::<Vec<_>>() {
            self.set_neighbours(place, topic, SortedSet::new());
        }
    }

    fn place_of(&self, conn: Conn) -> Option<usize> {
        self.links.iter().position(|link| {
            matches!(link.state, State::Opened(of) | State::Greeted(of, _) | State::Up(of, _) if of == conn)
        })
    }
}

impl Link {
    fn up(&self) -> Option<Conn> {
        if let State::Up(conn, _) = self.state { Some(conn) } else { None }
    }

    fn subscription(&self, key: &Identity) -> Option<NetworkRequest> {
        let State::Up(conn, nonce) = self.state else { return None };
        let signature = key.sign(&proof(&nonce, self.key.id()));
        Some(frame(conn, &Request::Subscribe { topic: Topic(key.id()), signature }))
    }

    fn has_acknowledged(&self, topic: Topic, slot: Slot) -> bool {
        self.items.get(&(topic, slot)) == Some(&None)
    }

    fn has_prerequisites(&self, outbox: &Outbox, topic: Topic) -> bool {
        outbox.prerequisites(topic).all(|slot| self.has_acknowledged(topic, slot))
    }

    /// The request that uploads an item, unless the relay has the item or cannot take it now.
    fn put(
        &mut self,
        now: Time,
        topic: Topic,
        slot: Slot,
        body: impl FnOnce() -> Bytes,
    ) -> Option<NetworkRequest> {
        let conn = self.up().filter(|_| !self.items.contains_key(&(topic, slot)))?;
        if self.postponed.contains(&topic) || self.unacknowledged_bytes > UNACKNOWLEDGED_BYTES_MAX {
            self.postpone(topic, now + RETRY_BUSY);
            return None;
        }
        let body = body();
        self.unacknowledged_bytes += body.len();
        self.items.insert((topic, slot), Some(body.len()));
        Some(frame(conn, &Request::Put { topic, slot, body }))
    }

    /// The request that deletes an item, if the relay has it.
    fn delete(&mut self, topic: Topic, slot: Slot) -> Option<NetworkRequest> {
        let conn = self.up()?;
        self.forget(topic, slot).then(|| frame(conn, &Request::Delete { topic, slot }))
    }

    /// Forgets an item, and returns whether it was known.
    fn forget(&mut self, topic: Topic, slot: Slot) -> bool {
        let item = self.items.remove(&(topic, slot));
        self.unacknowledged_bytes -= item.flatten().unwrap_or(0);
        item.is_some()
    }

    fn postpone(&mut self, topic: Topic, until: Time) {
        self.postponed.insert(topic);
        self.retry_at.get_or_insert(until);
    }
}

fn address_of(relay: usize, session: u64) -> SocketAddr {
    let ip = u128::from(RELAYED) << 112 | u128::from(session);
    (Ipv6Addr::from_bits(ip), u16::try_from(relay).expect("there are few relays")).into()
}

fn session_of(address: SocketAddr) -> Option<(usize, u64)> {
    let SocketAddr::V6(address) = address else { return None };
    let session = u64::try_from(address.ip().to_bits() ^ u128::from(RELAYED) << 112).ok()?;
    Some((address.port().into(), session))
}
