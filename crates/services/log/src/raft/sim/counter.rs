//! The service of the `raft` scenario. It counts records, keeps the latest ones as rows, and reports all its
//! inputs to the checkers.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use ovid_agent::time::Time;
use ovid_agent::{Agent, Commands, Index, Input, NoMessage, Outbox, Peer, Refusal, Request, Row};

/// The events of all counters since the last check.
pub(super) type Feed = Rc<RefCell<Vec<CounterEvent>>>;

/// An event that a counter reports to the checkers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CounterEvent {
    /// A server's counter started with empty state.
    Started { to: Peer },
    /// A committed record was applied.
    Record { to: Peer, index: Index, record: Bytes },
    /// The state was restored from a snapshot. `last` is the index of the last record according to the log,
    /// and `counted` is that index according to the rows. `latest` holds the latest records.
    State { to: Peer, last: Index, counted: Index, latest: Vec<Bytes> },
}

/// The service on one server, for one incarnation (from a start until the next crash).
pub(super) struct Counter {
    own: Peer,
    incarnation: u64,
    /// The number of the next command in this incarnation.
    next: u64,
    last: Index,
    /// The latest records, keyed by their slot in a ring of `KEPT` rows.
    latest: BTreeMap<u64, Bytes>,
    /// The rows that have changed since [`Agent::take_rows`] was last called.
    changed: BTreeMap<Bytes, Bytes>,
    appends: BTreeMap<u64, Request>,
    counts: BTreeMap<u64, Request>,
    feed: Feed,
}

/// Identifies the proposal that produced a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Origin {
    pub(super) peer: Peer,
    pub(super) incarnation: u64,
    pub(super) number: u64,
}

/// The number of recent records that are kept as rows.
const KEPT: u64 = 16;

/// Returns the indexes of the records that are kept as rows when `last` is the last record.
pub(super) fn latest_of(last: Index) -> impl Iterator<Item = u64> {
    (last.0 + 1).saturating_sub(KEPT).max(1)..=last.0
}

impl Origin {
    fn record(self) -> Vec<u8> {
        format!("{}.{}.{}", self.peer, self.incarnation, self.number).into_bytes()
    }

    /// Parses a record. Returns `None` if no counter could have proposed it.
    pub(super) fn of(record: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(record).ok()?;
        let mut parts = text.split('.');
        let (peer, incarnation, number) = (parts.next()?, parts.next()?, parts.next()?);
        Some(Self {
            peer: peer.parse().ok()?,
            incarnation: incarnation.parse().ok()?,
            number: number.parse().ok()?,
        })
    }
}

impl Counter {
    pub(super) fn new(own: Peer, incarnation: u64, feed: Feed) -> Self {
        feed.borrow_mut().push(CounterEvent::Started { to: own });
        Self {
            own,
            incarnation,
            next: 1,
            last: Index(0),
            latest: BTreeMap::new(),
            changed: BTreeMap::new(),
            appends: BTreeMap::new(),
            counts: BTreeMap::new(),
            feed,
        }
    }

    /// Executes a command: `append` proposes a record, and `count` reads the number of records.
    fn execute(&mut self, mut commands: Commands<'_>, out: &mut Outbox<NoMessage>) {
        let Some(line) = commands.take() else { return };
        let request = commands.will_answer();
        let number = self.next;
        self.next += 1;
        if line == b"append" {
            self.appends.insert(number, request);
            out.propose(Origin { peer: self.own, incarnation: self.incarnation, number }.record());
        } else {
            self.counts.insert(number, request);
            out.barrier(number);
        }
    }

    fn committed(&mut self, index: Index, record: &[u8], out: &mut Outbox<NoMessage>) {
        self.last = index;
        let position = index.0 % KEPT;
        let record = Bytes::copy_from_slice(record);
        self.latest.insert(position, record.clone());
        self.changed.insert(format!("latest-{position:02}").into(), record.clone());
        self.changed.insert("last".into(), index.0.to_string().into());
        self.feed.borrow_mut().push(CounterEvent::Record { to: self.own, index, record: record.clone() });
        let own = Origin::of(&record)
            .filter(|origin| (origin.peer, origin.incarnation) == (self.own, self.incarnation));
        if let Some(request) = own.and_then(|origin| self.appends.remove(&origin.number)) {
            out.reply(request, format!("ok {index}"));
        }
    }

    fn refused(&mut self, record: &[u8], why: &Refusal, out: &mut Outbox<NoMessage>) {
        let number = Origin::of(record).map_or(0, |origin| origin.number);
        if let Some(request) = self.appends.remove(&number) {
            out.reply(request, format!("refused: {why}"));
        }
    }

    fn restore(&mut self, rows: &[Row], first: bool, last: Option<Index>, out: &mut Outbox<NoMessage>) {
        if first {
            self.latest.clear();
            self.changed.clear();
            self.last = Index(0);
        }
        for row in rows {
            let (key, value) = (&row.key[..], row.value.clone().unwrap_or_default());
            let text = String::from_utf8_lossy(key);
            match text.strip_prefix("latest-").and_then(|position| position.parse().ok()) {
                Some(position) => drop(self.latest.insert(position, value)),
                None => self.last = Index(String::from_utf8_lossy(&value).parse().unwrap_or(u64::MAX)),
            }
        }
        if let Some(last) = last {
            let kept =
                latest_of(last).map(|index| self.latest.get(&(index % KEPT)).cloned().unwrap_or_default());
            let (to, counted, latest) = (self.own, self.last, kept.collect());
            self.feed.borrow_mut().push(CounterEvent::State { to, last, counted, latest });
            // The snapshot may include this server's pending proposals, so their outcome is unknown.
            for (_, request) in std::mem::take(&mut self.appends) {
                out.reply(request, "unknown");
            }
        }
    }
}

impl Agent for Counter {
    type Msg = NoMessage;

    fn handle(&mut self, _: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        match input {
            Input::Commands { commands } => self.execute(commands, out),
            Input::Committed { index, record } => self.committed(index, record, out),
            Input::NotCommitted { record, why } => self.refused(record, why, out),
            Input::Barrier { token } => {
                if let Some(request) = self.counts.remove(&token) {
                    out.reply(request, format!("count {}", self.last));
                }
            }
            Input::Restore { rows, first, last } => self.restore(rows, first, last, out),
            _ => {}
        }
    }

    fn keeps_rows(&self) -> bool {
        true
    }

    fn take_rows(&mut self) -> Vec<Row> {
        let changed = std::mem::take(&mut self.changed);
        changed.into_iter().map(|(key, value)| Row { key, value: Some(value) }).collect()
    }
}
