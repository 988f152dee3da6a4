//! The relay that a node runs for the nodes that bootstrap from it.
//!
//! **Rate limits.** Each key and each network address has a budget, enforced by the generic cell rate
//! algorithm: every request advances a timestamp by its cost, and that timestamp may run only a limited time
//! ahead of the clock. If a client exceeds its budget, the relay refuses its items, drops its packets and
//! delays its mail. If the client keeps sending other requests, the relay disconnects it.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::codec::{Encoded as _, Reader};
use ovid_agent::health::Vitals;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::wire::length_frame;
use ovid_agent::{Carries, Conn, NetworkRequest};

use super::mailbox::{self, Account, EXPIRED_MAX, Item, ItemKey, Mailbox, Source};
use super::{
    HANDSHAKE_TIMEOUT, NEIGHBOURS_MAX, OWN, PACKET_BYTES_MAX, PORT, PORT_NAME, Refusal, Reply, Request,
    SILENCE_MAX, TOPICS_MAX, Topic, frame, proof, stream,
};
use crate::groups::clock::Moment;
use crate::groups::person::{PersonId, Signature};
use crate::groups::secrets::Secrets;
use crate::groups::stored::Stored;

#[derive(Debug)]
pub(in crate::groups) struct Relay {
    secrets: Secrets,
    sessions: SortedMap<Conn, Session>,
    by_key: SortedMap<PersonId, Conn>,
    /// The subscribers of each topic, oldest first.
    topics: SortedMap<Topic, Vec<Conn>>,
    mailbox: Mailbox,
    /// The items that are not on disk yet. `new` holds those that `take_new` has not returned yet.
    unsynced: SortedSet<ItemKey>,
    new: Vec<ItemKey>,
    spent_until: SortedMap<Account, Time>,
    tick_at: Time,
    expire_at: Time,
    requests: VecDeque<NetworkRequest>,
}

#[derive(Debug)]
struct Session {
    source: Source,
    nonce: [u8; 32],
    /// The client's key, once the client has authenticated.
    key: Option<PersonId>,
    closes_at: Time,
    topics: SortedSet<Topic>,
    /// The topics whose older mail has not been sent completely, each with the last item sent.
    backlog: SortedMap<Topic, Option<ItemKey>>,
    is_page_unacknowledged: bool,
}

const SESSIONS_MAX: usize = 512;
pub(super) const SOURCE_SESSIONS_MAX: usize = 64;
/// The cost of a request, and of each byte received or sent for it. These costs allow each key 1,000 requests
/// or 1 MB per second.
const REQUEST_COST: Duration = Duration::from_millis(1);
const BYTE_COST: Duration = Duration::from_micros(1);
/// An address has the budget of this many keys.
const SOURCE_KEYS: u32 = 4;
/// How much budget a client may spend in advance on packets and mail. `DEBT_MAX` is the limit for all
/// requests.
const BURST: Duration = Duration::from_secs(10);
const DEBT_MAX: Duration = Duration::from_secs(20);
const TICK: Duration = Duration::from_secs(1);
const EXPIRE_PERIOD: Duration = Duration::from_secs(600);

impl Relay {
    pub(in crate::groups) fn new(secrets: Secrets) -> Self {
        Self {
            secrets,
            sessions: SortedMap::new(),
            by_key: SortedMap::new(),
            topics: SortedMap::new(),
            mailbox: Mailbox::default(),
            unsynced: SortedSet::new(),
            new: Vec::new(),
            spent_until: SortedMap::new(),
            tick_at: Time::ZERO,
            expire_at: Time::ZERO + EXPIRE_PERIOD,
            requests: VecDeque::new(),
        }
    }

    /// Opens the port, and restores the mail from before the restart.
    pub(in crate::groups) fn start(&mut self, at: SocketAddr, tls: bool, items: impl Iterator<Item = Item>) {
        let carries = Carries::Shared { name: u64::from_be_bytes(PORT_NAME), stream: stream(tls) };
        self.requests.push_back(NetworkRequest::Listen { port: PORT, at, carries });
        for item in items {
            // The items were within the quotas when they were stored.
            let _ = self.mailbox.insert(item);
        }
    }

    /// The number of other nodes that are logged in.
    pub(in crate::groups) fn clients(&self) -> usize {
        self.by_key.len() - usize::from(self.sessions.get(&OWN).is_some_and(|own| own.key.is_some()))
    }

    pub(in crate::groups) fn add_vitals(&self, vitals: &mut Vitals) {
        vitals.limit("relay clients", self.sessions.len(), SESSIONS_MAX);
        let (used, item_bytes) = (self.mailbox.bytes() as u64, mailbox::ITEM_BYTES_MAX as u64);
        vitals.limit_for("bytes of relayed mail", used, mailbox::ALL_BYTES_MAX as u64, item_bytes);
    }

    /// The number of items held, and the bytes charged for them.
    pub(in crate::groups) fn held(&self) -> (usize, usize) {
        (self.mailbox.len(), self.mailbox.bytes())
    }

    /// The items of a topic that are on disk.
    pub(in crate::groups) fn stored_in(&self, topic: Topic) -> impl Iterator<Item = &Bytes> {
        let items = self.mailbox.after(topic, None);
        items.filter(|item| !self.unsynced.contains(&item.key)).map(|item| &item.body)
    }

    /// Whether a frame is a challenge of this relay. A node that receives one has connected to itself.
    pub(in crate::groups) fn has_sent(&self, frame: &[u8]) -> bool {
        let is_own = |nonce| self.sessions.values().any(|session| session.nonce == nonce);
        // Avoid decoding the frames that are too long to be a challenge.
        frame.len() < 64
            && matches!(Reader::copying(frame).read_all(), Ok(Reply::Challenge { nonce }) if is_own(nonce))
    }

    pub(in crate::groups) fn holds(&self, conn: Conn) -> bool {
        self.sessions.contains_key(&conn)
    }

    pub(in crate::groups) fn next_request(&mut self) -> Option<NetworkRequest> {
        self.requests.pop_front()
    }

    /// Takes the new items. Once the node's pending changes are on disk, it must call [`Relay::synced`] for
    /// each item.
    pub(in crate::groups) fn take_new(&mut self) -> Vec<ItemKey> {
        std::mem::take(&mut self.new)
    }

    pub(in crate::groups) fn synced(&mut self, key: ItemKey, is_stored: bool) {
        if !self.unsynced.remove(&key) {
            return;
        }
        if is_stored {
            self.tell_writer(key, &Reply::Held { topic: key.topic, slot: key.slot });
        } else {
            self.mailbox.remove(key);
            self.refuse(key, Refusal::Full);
        }
    }

    pub(in crate::groups) fn opened(&mut self, now: Time, conn: Conn, ip: IpAddr) {
        let source = Source::of(ip);
        let same = self.sessions.values().filter(|session| session.source == source).count();
        if conn != OWN && (self.sessions.len() >= SESSIONS_MAX || same >= SOURCE_SESSIONS_MAX) {
            return self.requests.push_back(NetworkRequest::HangUp { conn });
        }
        let nonce = self.secrets.fresh();
        let session = Session {
            source,
            nonce,
            key: None,
            closes_at: now + HANDSHAKE_TIMEOUT,
            topics: SortedSet::new(),
            backlog: SortedMap::new(),
            is_page_unacknowledged: false,
        };
        self.sessions.insert(conn, session);
        self.send(conn, &Reply::Challenge { nonce });
    }

    pub(in crate::groups) fn closed(&mut self, conn: Conn) {
        let Some(session) = self.sessions.remove(&conn) else { return };
        if let Some(key) = session.key {
            self.by_key.remove(&key);
        }
        for topic in session.topics {
            self.unsubscribe(conn, topic);
        }
    }

    pub(in crate::groups) fn received(&mut self, at: Moment, stored: &mut Stored, conn: Conn, bytes: &[u8]) {
        let Some(key) = self.sessions.get(&conn).map(|session| session.key) else { return };
        let request = Reader::copying(bytes).read_all().ok();
        let is_valid = match (
            request.filter(|_| self.spend(at.now, conn, REQUEST_COST + cost(bytes.len()), DEBT_MAX)),
            key,
        ) {
            (Some(Request::Hello { key, signature }), None) => self.log_in(conn, key, &signature),
            (Some(request), Some(key)) => self.request(at, stored, (conn, key), request),
            _ => false,
        };
        if !is_valid {
            return self.hang_up(conn);
        }
        if let Some(session) = self.sessions.get_mut(&conn) {
            session.closes_at = at.now + SILENCE_MAX;
        }
        self.send_page(at.now, conn);
    }

    pub(in crate::groups) fn deadline(&self) -> Time {
        if self.sessions.keys().any(|conn| *conn != OWN) { self.tick_at } else { self.expire_at }
    }

    pub(in crate::groups) fn timeout(&mut self, at: Moment, stored: &mut Stored) {
        if self.expire_at <= at.now {
            let expired = self.mailbox.expired(at.unix_ms);
            self.expire_at = at.now + if expired.len() < EXPIRED_MAX { EXPIRE_PERIOD } else { TICK };
            for key in expired {
                self.delete(stored, key);
                self.refuse(key, Refusal::Expired);
            }
        }
        if self.tick_at > at.now {
            return;
        }
        self.tick_at = at.now + TICK;
        self.spent_until.retain(|_, until| *until > at.now);
        let sessions: Vec<(Conn, Time)> =
            self.sessions.iter().map(|(conn, session)| (*conn, session.closes_at)).collect();
        for (conn, closes_at) in sessions {
            if closes_at <= at.now { self.hang_up(conn) } else { self.send_page(at.now, conn) }
        }
    }
}

impl Relay {
    fn log_in(&mut self, conn: Conn, key: PersonId, signature: &Signature) -> bool {
        let Some(session) = self.sessions.get_mut(&conn) else { return false };
        if !key.has_signed(&proof(&session.nonce, key), signature) {
            return false;
        }
        session.key = Some(key);
        // The client has reconnected before this end noticed that the old connection broke.
        if let Some(old) = self.by_key.get(&key).copied() {
            self.hang_up(old);
        }
        self.by_key.insert(key, conn);
        let held = self.mailbox.written_by(key).filter(|item| !self.unsynced.contains(item));
        let held = held.map(|item| (item.topic, item.slot)).collect();
        self.send(conn, &Reply::Welcome { held });
        true
    }

    /// Handles a request of a client that is logged in. Returns `false` if it violates the protocol.
    fn request(
        &mut self,
        at: Moment,
        stored: &mut Stored,
        client: (Conn, PersonId),
        request: Request,
    ) -> bool {
        let (conn, writer) = client;
        let Some(session) = self.sessions.get_mut(&conn) else { return false };
        match request {
            Request::Hello { .. } => return false,
            Request::Subscribe { topic, signature } => {
                let is_allowed = session.topics.len() < TOPICS_MAX
                    && topic.0.has_signed(&proof(&session.nonce, writer), &signature);
                if is_allowed && session.topics.insert(topic) {
                    session.backlog.insert(topic, None);
                    let subscribers = self.topics.entry(topic).or_default();
                    subscribers.push(conn);
                    let place = subscribers.len() - 1;
                    self.send_neighbours(topic, place);
                }
                return is_allowed;
            }
            Request::Unsubscribe { topic } => {
                session.backlog.remove(&topic);
                session.topics.remove(&topic);
                self.unsubscribe(conn, topic);
            }
            Request::Next => session.is_page_unacknowledged = false,
            Request::Put { topic, slot, body } => {
                let key = ItemKey { topic, slot, writer };
                let item = Item { key, source: session.source, time_ms: at.unix_ms, body };
                if let Err(why) = self.put(at.now, stored, conn, item) {
                    self.refuse(key, why);
                }
            }
            Request::Delete { topic, slot } => self.delete(stored, ItemKey { topic, slot, writer }),
            Request::Forward { topic, to, body } => {
                if !session.topics.contains(&topic) || body.len() > PACKET_BYTES_MAX {
                    return false;
                }
                let mut receivers = self.others(topic, conn);
                receivers.retain(|receiver| to.is_none_or(|to| receiver.0 == to));
                if self.spend(at.now, conn, cost(body.len() * receivers.len().saturating_sub(1)), BURST) {
                    let reply = Reply::Forwarded { topic, from: conn.0, is_broadcast: to.is_none(), body };
                    self.send_to_all(receivers, &reply);
                }
            }
            Request::Ping => self.send(conn, &Reply::Pong),
        }
        true
    }

    fn put(&mut self, now: Time, stored: &mut Stored, conn: Conn, item: Item) -> Result<(), Refusal> {
        let key @ ItemKey { topic, slot, .. } = item.key;
        if self.mailbox.contains(key) {
            if !self.unsynced.contains(&key) {
                self.send(conn, &Reply::Held { topic, slot });
            }
            return Ok(());
        }
        let receivers = self.others(topic, conn);
        // Cap the cost, so that a client with a full budget can store an item no matter how many subscribers
        // there are.
        let cost = cost(item.body.len() * receivers.len()).min(BURST / 2);
        if !self.spend(now, conn, cost, BURST) {
            return Err(Refusal::Busy);
        }
        let (value, bodies) = (item.encoded(), vec![item.body.clone()]);
        self.mailbox.insert(item)?;
        stored.set(key.name(), Some(value.into()));
        self.unsynced.insert(key);
        self.new.push(key);
        self.send_to_all(receivers, &Reply::Mail { topic, bodies, is_page: false });
        Ok(())
    }

    fn delete(&mut self, stored: &mut Stored, key: ItemKey) {
        self.unsynced.remove(&key);
        if self.mailbox.remove(key) {
            stored.set(key.name(), None);
        }
    }

    /// Sends the next page of older mail, if the client has acknowledged the last one and has budget left.
    fn send_page(&mut self, now: Time, conn: Conn) {
        while let Some(session) = self.sessions.get_mut(&conn).filter(|it| !it.is_page_unacknowledged) {
            let (Some(reader), Some((&topic, &after))) = (session.key, session.backlog.first_key_value())
            else {
                return;
            };
            let page = self.mailbox.page(topic, after, reader);
            let Some(last) = page.last().map(|item| item.key) else {
                session.backlog.remove(&topic);
                continue;
            };
            let bodies: Vec<Bytes> = page.into_iter().map(|item| item.body.clone()).collect();
            if self.spend(now, conn, cost(bodies.iter().map(Bytes::len).sum()), BURST)
                && let Some(session) = self.sessions.get_mut(&conn)
            {
                session.backlog.insert(topic, Some(last));
                session.is_page_unacknowledged = true;
                self.send(conn, &Reply::Mail { topic, bodies, is_page: true });
            }
            return;
        }
    }

    /// Charges the client's key and address, unless that would put either more than `ahead_max` into debt.
    fn spend(&mut self, now: Time, conn: Conn, cost: Duration, ahead_max: Duration) -> bool {
        let Some(session) = self.sessions.get(&conn).filter(|_| conn != OWN) else { return conn == OWN };
        let key = session.key.map(|key| (Account::Key(key), cost));
        let charges = key.into_iter().chain([(Account::Source(session.source), cost / SOURCE_KEYS)]);
        let until = |account| self.spent_until.get(&account).map_or(now, |until| now.max(*until));
        let after: Vec<(Account, Time)> =
            charges.map(|(account, cost)| (account, until(account) + cost)).collect();
        let is_allowed = after.iter().all(|(_, until)| *until <= now + ahead_max);
        if is_allowed {
            self.spent_until.extend(after);
        }
        is_allowed
    }

    fn unsubscribe(&mut self, conn: Conn, topic: Topic) {
        let Some(subscribers) = self.topics.get_mut(&topic) else { return };
        let Some(place) = subscribers.iter().position(|other| *other == conn) else { return };
        subscribers.remove(place);
        if subscribers.is_empty() {
            self.topics.remove(&topic);
        }
        self.send_neighbours(topic, place);
    }

    /// Sends new neighbour lists to the subscribers near the index `changed`, at which a subscriber was added
    /// or removed. Subscribers are neighbours if they are close in the list, so the neighbour graph is
    /// symmetric and connected.
    fn send_neighbours(&mut self, topic: Topic, changed: usize) {
        let Some(subscribers) = self.topics.get(&topic) else { return };
        let around = |place: usize| {
            place.saturating_sub(NEIGHBOURS_MAX / 2)..subscribers.len().min(place + NEIGHBOURS_MAX / 2 + 1)
        };
        for place in around(changed) {
            let sessions = around(place).filter(|other| *other != place).map(|other| subscribers[other].0);
            let reply = Reply::Neighbours { topic, sessions: sessions.collect() };
            self.requests.push_back(frame(subscribers[place], &reply));
        }
    }

    fn others(&self, topic: Topic, except: Conn) -> Vec<Conn> {
        self.topics.get(&topic).into_iter().flatten().copied().filter(|conn| *conn != except).collect()
    }

    fn refuse(&mut self, key: ItemKey, why: Refusal) {
        self.tell_writer(key, &Reply::NotHeld { topic: key.topic, slot: key.slot, why });
    }

    fn tell_writer(&mut self, key: ItemKey, reply: &Reply) {
        self.requests.extend(self.by_key.get(&key.writer).map(|conn| frame(*conn, reply)));
    }

    fn send(&mut self, conn: Conn, reply: &Reply) {
        self.requests.push_back(frame(conn, reply));
    }

    fn send_to_all(&mut self, conns: Vec<Conn>, reply: &Reply) {
        let bytes = length_frame(|bytes| reply.put(bytes));
        self.requests
            .extend(conns.into_iter().map(|conn| NetworkRequest::Frames { conn, bytes: bytes.clone() }));
    }

    fn hang_up(&mut self, conn: Conn) {
        self.closed(conn);
        self.requests.push_back(NetworkRequest::HangUp { conn });
    }
}

fn cost(bytes: usize) -> Duration {
    BYTE_COST * u32::try_from(bytes).unwrap_or(u32::MAX)
}
