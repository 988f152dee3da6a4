//! The requests that are not answered yet, and how long answers take.

use std::collections::BTreeMap;
use std::time::Duration;

use ovid_agent::time::Time;

use super::id::{Id, Node};
use super::keys::NodeKey;

/// What a request is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// To reach the table through an address.
    Greet,
    /// To know whether a contact is alive, or whether a spare can become one.
    Check,
    /// To learn of nodes for a bucket.
    Fill,
    /// A step of a lookup.
    Lookup { lookup: u64, path: usize },
    /// For more values than one answer has carried.
    More { lookup: u64, skip: usize },
    /// To publish a record of this node.
    Publish { key: Id, slot: u8 },
    /// To copy records to a node that has become one of the closest.
    Replicate { keys: Vec<Id> },
    /// To give a record to a node that should have had it.
    Repair,
    /// To know whether a node still has the records that it had.
    Recheck,
}

#[derive(Clone, Debug)]
pub(super) struct Pending {
    pub(super) node: Node,
    pub(super) purpose: Purpose,
    /// Whether the answer has to prove its sender.
    pub(super) prove: bool,
    sent_at: Time,
    is_slow: bool,
}

/// The result of a request that has no answer.
#[derive(Debug)]
pub(super) enum Overdue {
    /// Most answers would have arrived. It may still come.
    Slow(Pending),
    /// There will be none.
    Silent(Pending),
}

#[derive(Debug)]
pub(super) struct Requests {
    pending: BTreeMap<u64, Pending>,
    sent: u64,
    /// Not later than the first pending request is overdue.
    next_due: Option<Time>,
    /// The usual time until an answer, and how much it varies (RFC 6298).
    round_trip: Duration,
    variation: Duration,
}

/// After this time a request counts as not answered.
pub(super) const ANSWER_TIME: Duration = Duration::from_secs(2);
const PATIENCE_MIN: Duration = Duration::from_millis(50);
const PATIENCE_MAX: Duration = Duration::from_secs(1);

impl Requests {
    pub(super) fn new() -> Self {
        let (round_trip, variation) = (Duration::from_millis(200), Duration::from_millis(75));
        Self { pending: BTreeMap::new(), sent: 0, next_due: None, round_trip, variation }
    }

    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Remembers a request. Returns its number.
    pub(super) fn add(&mut self, now: Time, node: Node, purpose: Purpose, prove: bool, key: &NodeKey) -> u64 {
        self.sent += 1;
        let number = key.unguessable(REQUESTS, self.sent);
        self.pending.insert(number, Pending { node, purpose, prove, sent_at: now, is_slow: false });
        let due = now + self.patience();
        self.next_due = Some(self.next_due.map_or(due, |next| next.min(due)));
        number
    }

    /// The request that a packet from this node's address answers.
    pub(super) fn of(&self, number: u64) -> Option<&Pending> {
        self.pending.get(&number)
    }

    pub(super) fn answered(&mut self, now: Time, number: u64) -> Option<Pending> {
        let pending = self.pending.remove(&number)?;
        let time = now.since(pending.sent_at);
        self.variation = (self.variation * 7 + self.round_trip.abs_diff(time)) / 8;
        self.round_trip = (self.round_trip * 15 + time) / 16;
        Some(pending)
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.next_due
    }

    /// The requests whose state has changed because time has passed.
    pub(super) fn overdue(&mut self, now: Time) -> Vec<Overdue> {
        if self.next_due.is_none_or(|due| now < due) {
            return Vec::new();
        }
        let patience = self.patience();
        let mut overdue = Vec::new();
        self.next_due = None;
        self.pending.retain(|_, pending| {
            let is_silent = now >= pending.sent_at + ANSWER_TIME;
            if is_silent {
                overdue.push(Overdue::Silent(pending.clone()));
                return false;
            }
            if !pending.is_slow && now >= pending.sent_at + patience {
                pending.is_slow = true;
                overdue.push(Overdue::Slow(pending.clone()));
            }
            let due = pending.sent_at + if pending.is_slow { ANSWER_TIME } else { patience };
            self.next_due = Some(self.next_due.map_or(due, |next| next.min(due)));
            true
        });
        overdue
    }

    /// How long to wait before another node is asked as well.
    fn patience(&self) -> Duration {
        (self.round_trip + self.variation * 2).clamp(PATIENCE_MIN, PATIENCE_MAX)
    }
}

/// The purpose of the numbers.
const REQUESTS: u64 = 1;
