//! User events and queries.
//!
//! **Events** are delivered to each member once, in order per publisher. An event is stored as an item (a
//! replicated key-value pair) of its publisher, so it spreads by gossip and anti-entropy like any other item.
//! Each publisher keeps its latest events in a fixed number of slots, so a member that was briefly cut off
//! still receives them.
//!
//! **Queries** spread in the same way. Members respond directly to the originator until the query's deadline.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::codec::{Encoded, Reader, encoded};
use ovid_agent::rng::Rng;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use regex_lite::Regex;
use thiserror::Error;

use super::cluster::{Cluster, MemberId};
use super::model::{Event, Member, Query};

/// The events and queries that this member has originated.
#[derive(Debug)]
pub(super) struct Events {
    rng: Rng,
    /// The Lamport clock: the highest event number seen.
    number: u64,
    /// The time and size of recently published events, for rate limiting.
    published: VecDeque<(Time, usize)>,
    /// The slot and size of each retained event, oldest first.
    slots: VecDeque<(u64, usize)>,
    /// How many events this member has published. `asked` is the same for queries. Each count determines the
    /// next slot to use.
    events: u64,
    asked: u64,
    open_queries: SortedMap<u128, OpenQuery>,
}

/// A query from this member that is still accepting responses.
#[derive(Debug)]
struct OpenQuery {
    deadline: Time,
    acknowledged: SortedSet<MemberId>,
    answered: SortedSet<MemberId>,
}

/// A query's target members and timeout.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Scope {
    /// The target members. Empty means all.
    pub(super) names: Vec<String>,
    /// Tag names with the regular expressions that their values must match.
    pub(super) tags: BTreeMap<String, String>,
    /// The timeout. The default depends on the cluster size.
    pub(super) time_max: Option<Duration>,
}

/// A member's reply to a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    /// The member has received the query.
    Acknowledged,
    Answered(Bytes),
}

/// Why an event cannot be published now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(super) enum EventError {
    #[error("the event's name and payload have {0} bytes, but the limit is {EVENT_BYTES_MAX}")]
    TooLong(usize),
    #[error("at most {SLOTS} events and {RECENT_BYTES_MAX} bytes of events can be published in {} s", RECENT.as_secs())]
    Busy,
    #[error("at most {QUERIES} queries can wait for answers")]
    TooManyQueries,
}

/// The wire form of an event or query.
#[derive(Clone, Debug, PartialEq, Eq)]
struct WireEvent {
    id: (u64, u64),
    number: u64,
    name: String,
    payload: Bytes,
    filters: (String, String, String),
    handle_each: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct WireQuery {
    published: WireEvent,
    names: Vec<String>,
    tags: BTreeMap<String, String>,
    time_max_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct WireResponse {
    id: (u64, u64),
    payload: Option<Bytes>,
}

encoded! { struct WireEvent { id, number, name, payload, filters, handle_each } }
encoded! { struct WireQuery { published, names, tags, time_max_ms } }
encoded! { struct WireResponse { id, payload } }

/// The key prefixes of the items that hold events and queries.
pub(super) const EVENT: &str = "event/";
pub(super) const QUERY: &str = "query/";
/// How many events each member retains for members that have missed them.
const SLOTS: usize = 256;
const EVENT_BYTES_MAX: usize = 64 << 10;
/// An event is retained for at least this long, so that all members have time to receive it.
const RECENT: Duration = Duration::from_secs(2);
const RECENT_BYTES_MAX: usize = 768 << 10;
/// The maximum total size of retained events. It is less than half of the limit on all of a member's items.
const SLOTS_BYTES_MAX: usize = 900 << 10;
/// Queries are short-lived, so a few slots are enough.
const QUERIES: usize = 16;

impl Events {
    pub(super) fn new(rng: Rng) -> Self {
        Self {
            rng,
            number: 0,
            published: VecDeque::new(),
            slots: VecDeque::new(),
            events: 0,
            asked: 0,
            open_queries: SortedMap::new(),
        }
    }

    fn published(&mut self, event: Event) -> WireEvent {
        self.number = self.number.saturating_add(1);
        let id = if event.id == 0 { (self.rng.number(), self.rng.number()) } else { halves(event.id) };
        WireEvent {
            id,
            number: self.number,
            name: event.name,
            payload: event.payload,
            filters: (event.node_filter, event.service_filter, event.tag_filter),
            handle_each: event.handle_each,
        }
    }

    /// Publishes an event. The event is delivered to this member too, through the same item notification as
    /// other members' events.
    pub(super) fn publish(
        &mut self,
        now: Time,
        event: Event,
        cluster: &mut Cluster,
    ) -> Result<(), EventError> {
        let bytes = event.name.len() + event.payload.len();
        if bytes > EVENT_BYTES_MAX {
            return Err(EventError::TooLong(bytes));
        }
        while self.published.front().is_some_and(|(at, _)| now.since(*at) >= RECENT) {
            self.published.pop_front();
        }
        let recent: usize = self.published.iter().map(|(_, bytes)| bytes).sum();
        if self.published.len() >= SLOTS || recent + bytes > RECENT_BYTES_MAX {
            return Err(EventError::Busy);
        }
        let value = self.published(event).encoded();
        self.published.push_back((now, value.len()));
        let key = |slot: u64| format!("{EVENT}{slot}");
        let slot = self.events % SLOTS as u64;
        self.events += 1;
        self.slots.retain(|(other, _)| *other != slot);
        // Evict old events so that space always remains for services and checks.
        while self.slots.iter().map(|(_, bytes)| bytes).sum::<usize>() + value.len() > SLOTS_BYTES_MAX {
            let Some((oldest, _)) = self.slots.pop_front() else { break };
            cluster.remove(now, &key(oldest));
        }
        self.slots.push_back((slot, value.len()));
        cluster.set(now, &key(slot), value).map_err(|_| EventError::Busy)
    }

    /// Decodes a member's event and advances the Lamport clock.
    pub(super) fn read(&mut self, from: &str, value: &Bytes) -> Option<Event> {
        let published: WireEvent = Reader::new(value).read_all().ok()?;
        self.number = self.number.max(published.number);
        Some(event_of(published, from))
    }

    /// Sends a query to all members in `scope` and returns its id.
    pub(super) fn ask(
        &mut self,
        now: Time,
        name: &str,
        payload: Bytes,
        scope: Scope,
        cluster: &mut Cluster,
    ) -> Result<u128, EventError> {
        let bytes = name.len() + payload.len();
        if bytes > EVENT_BYTES_MAX {
            return Err(EventError::TooLong(bytes));
        }
        if self.open_queries.len() >= QUERIES {
            return Err(EventError::TooManyQueries);
        }
        let time_max = scope.time_max.unwrap_or_else(|| default_timeout(cluster.alive()));
        let event = Event { name: name.to_owned(), payload, ..Event::default() };
        let published = self.published(event);
        let id = whole(published.id);
        let time_max_ms = u64::try_from(time_max.as_millis()).unwrap_or(u64::MAX);
        let asked = WireQuery { published, names: scope.names, tags: scope.tags, time_max_ms };
        self.asked += 1;
        let key = format!("{QUERY}{}", self.asked % QUERIES as u64);
        cluster.set(now, &key, asked.encoded()).map_err(|_| EventError::Busy)?;
        let query = OpenQuery {
            deadline: now + time_max,
            acknowledged: SortedSet::new(),
            answered: SortedSet::new(),
        };
        self.open_queries.insert(id, query);
        Ok(id)
    }

    /// Decodes a query and returns it with its deadline, or `None` if it does not target this member.
    pub(super) fn read_query(
        &mut self,
        now: Time,
        from: &str,
        value: &Bytes,
        own: &Member,
    ) -> Option<(Query, Time)> {
        let WireQuery { published, names, tags, time_max_ms } = Reader::new(value).read_all().ok()?;
        self.number = self.number.max(published.number);
        let matches = |(tag, pattern): (&String, &String)| {
            Regex::new(&format!("^(?:{pattern})$"))
                .is_ok_and(|pattern| own.tags.get(tag).is_some_and(|tag| pattern.is_match(tag)))
        };
        let is_targeted = (names.is_empty() || names.contains(&own.name)) && tags.iter().all(matches);
        if !is_targeted {
            return None;
        }
        let Event { id, name, payload, from, number, .. } = event_of(published, from);
        Some((Query { id, name, payload, from, number }, now + Duration::from_millis(time_max_ms)))
    }

    /// Encodes a response to a query. Without a payload, it is an acknowledgement.
    pub(super) fn answer(query: u128, payload: Option<Bytes>) -> Bytes {
        WireResponse { id: halves(query), payload }.encoded().into()
    }

    /// Handles a member's reply, and returns it with the query's id. Only a member's first acknowledgement
    /// and first response count.
    pub(super) fn answered(&mut self, now: Time, from: MemberId, message: &Bytes) -> Option<(u128, Reply)> {
        let WireResponse { id, payload } = Reader::new(message).read_all().ok()?;
        let query = self.open_queries.get_mut(&whole(id)).filter(|query| now <= query.deadline)?;
        let is_first = match payload {
            None => query.acknowledged.insert(from),
            Some(_) => query.answered.insert(from),
        };
        let reply = payload.map_or(Reply::Acknowledged, Reply::Answered);
        is_first.then(|| (whole(id), reply))
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.open_queries.values().map(|query| query.deadline).min()
    }

    /// Removes the expired queries. Returns, for each, its id and its numbers of acknowledgements and of
    /// responses.
    pub(super) fn take_expired(&mut self, now: Time) -> Vec<(u128, usize, usize)> {
        let expired = self.open_queries.iter().filter(|(_, query)| query.deadline <= now);
        let expired =
            expired.map(|(id, query)| (*id, query.acknowledged.len(), query.answered.len())).collect();
        self.open_queries.retain(|_, query| query.deadline > now);
        expired
    }
}

/// The default query timeout, computed as in Serf.
fn default_timeout(members: usize) -> Duration {
    let steps = members.max(1).ilog10() + 1;
    Duration::from_millis(200) * 16 * steps
}

fn event_of(published: WireEvent, from: &str) -> Event {
    let WireEvent { id, number, name, payload, filters, handle_each, .. } = published;
    let (node_filter, service_filter, tag_filter) = filters;
    Event {
        id: whole(id),
        name,
        payload,
        from: from.to_owned(),
        number,
        node_filter,
        service_filter,
        tag_filter,
        handle_each,
    }
}

pub(super) fn halves(id: u128) -> (u64, u64) {
    let half = |part: u128| u64::try_from(part & u128::from(u64::MAX)).expect("64 bits");
    (half(id >> 64), half(id))
}

fn whole((high, low): (u64, u64)) -> u128 {
    u128::from(high) << 64 | u128::from(low)
}
