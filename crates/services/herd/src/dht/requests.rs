//! Tracks pending requests and estimates the round-trip time.

use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

use super::id::{Id, Node};
use super::keys::NodeKey;

/// Why a request was sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Contacts a bootstrap node.
    Bootstrap,
    /// Checks whether a contact is alive, or whether a node from a bucket's replacement cache can become a
    /// contact.
    Check,
    /// Finds nodes for a bucket.
    Fill,
    /// A step of a lookup.
    Lookup { lookup: u64, path: usize },
    /// Fetches values that did not fit into the previous response.
    More { lookup: u64, skip: usize },
    /// Publishes one of this node's records.
    Publish { key: Id, slot: u8 },
    /// Replicates records to a node that has become one of the closest.
    Replicate { keys: Vec<Id> },
    /// Read repair: sends a record to a node that should have had it.
    Repair,
    /// Checks whether a node that may have restarted still has its records.
    Recheck,
}

#[derive(Clone, Debug)]
pub(super) struct Pending {
    pub(super) node: Node,
    pub(super) purpose: Purpose,
    /// Whether the response must prove the responder's id.
    pub(super) prove: bool,
    sent_at: Time,
    is_slow: bool,
}

/// A request whose response is overdue.
#[derive(Debug)]
pub(super) enum Overdue {
    /// The response is later than usual, but may still arrive.
    Slow(Pending),
    /// The request has timed out.
    Silent(Pending),
}

#[derive(Debug)]
pub(super) struct Requests {
    pending: SortedMap<u64, Pending>,
    sent: u64,
    /// A lower bound on the next time at which a pending request becomes overdue.
    next_due: Option<Time>,
    /// The smoothed round-trip time and its variation (RFC 6298).
    round_trip: Duration,
    variation: Duration,
}

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const SLOW_TIMEOUT_MIN: Duration = Duration::from_millis(50);
const SLOW_TIMEOUT_MAX: Duration = Duration::from_secs(1);

impl Requests {
    pub(super) fn new() -> Self {
        let (round_trip, variation) = (Duration::from_millis(200), Duration::from_millis(75));
        Self { pending: SortedMap::new(), sent: 0, next_due: None, round_trip, variation }
    }

    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Registers a request and returns its nonce.
    pub(super) fn add(&mut self, now: Time, node: Node, purpose: Purpose, prove: bool, key: &NodeKey) -> u64 {
        self.sent += 1;
        let nonce = key.secret_number(NONCE_PURPOSE, self.sent);
        self.pending.insert(nonce, Pending { node, purpose, prove, sent_at: now, is_slow: false });
        let due = now + self.slow_timeout();
        self.next_due = Some(self.next_due.map_or(due, |next| next.min(due)));
        nonce
    }

    /// The pending request with this nonce.
    pub(super) fn of(&self, nonce: u64) -> Option<&Pending> {
        self.pending.get(&nonce)
    }

    pub(super) fn answered(&mut self, now: Time, nonce: u64) -> Option<Pending> {
        let pending = self.pending.remove(&nonce)?;
        let time = now.since(pending.sent_at);
        self.variation = (self.variation * 7 + self.round_trip.abs_diff(time)) / 8;
        self.round_trip = (self.round_trip * 15 + time) / 16;
        Some(pending)
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.next_due
    }

    /// Returns the requests that have just become slow or timed out.
    pub(super) fn overdue(&mut self, now: Time) -> Vec<Overdue> {
        if self.next_due.is_none_or(|due| now < due) {
            return Vec::new();
        }
        let slow_timeout = self.slow_timeout();
        let mut overdue = Vec::new();
        self.next_due = None;
        self.pending.retain(|_, pending| {
            let is_silent = now >= pending.sent_at + REQUEST_TIMEOUT;
            if is_silent {
                overdue.push(Overdue::Silent(pending.clone()));
                return false;
            }
            if !pending.is_slow && now >= pending.sent_at + slow_timeout {
                pending.is_slow = true;
                overdue.push(Overdue::Slow(pending.clone()));
            }
            let due = pending.sent_at + if pending.is_slow { REQUEST_TIMEOUT } else { slow_timeout };
            self.next_due = Some(self.next_due.map_or(due, |next| next.min(due)));
            true
        });
        overdue
    }

    /// How long to wait for a response before also querying another node.
    fn slow_timeout(&self) -> Duration {
        (self.round_trip + self.variation * 2).clamp(SLOW_TIMEOUT_MIN, SLOW_TIMEOUT_MAX)
    }
}

/// The domain separator for deriving nonces.
const NONCE_PURPOSE: u64 = 1;
