//! Rate-limits the `join` commands that masters send to an overlay member. Also tracks absent servers, which
//! refuse connections, so that the member eventually forgets them.
//!
//! **Problem.** A contact (the server that a join goes through) always accepts a new neighbour, and drops
//! another one to make room. The dropped server then reports `link_down`. If a program on every server
//! reacted to each `link_down` with a `join`, the overlay would churn forever.
//!
//! **Invariants.** The first `join` runs immediately, and further ones back off exponentially, unless the
//! server has no neighbours. For each `join`, the sessions that have sent `watch` receive `link_up` or
//! `join_failed`. A server that has refused connections for a long time is no longer dialled, unless it was
//! given as a contact at startup.

use std::collections::VecDeque;
use std::time::Duration;

use ovid_agent::grid::BoxAddress;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

/// The joins that masters have requested.
#[derive(Debug, Default)]
pub(super) struct JoinQueue {
    /// The queued joins, without duplicates.
    waiting: VecDeque<BoxAddress>,
    /// The earliest time for the next join.
    next_at: Time,
    backoff: Duration,
    /// The joins in progress, each with its deadline.
    pub(super) asked: SortedMap<BoxAddress, Time>,
}

/// For each absent server, the time at which it began to refuse connections.
#[derive(Debug, Default)]
pub(super) struct Absent(SortedMap<BoxAddress, Time>);

/// The initial backoff between two joins. It doubles with each join.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// The maximum backoff. The backoff is reset after this long without a join.
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// The maximum number of queued joins.
const WAITING_MAX: usize = 1024;
/// How long a server may refuse connections before it is forgotten. This is much longer than a restart takes.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(600);
/// How many absent servers are remembered.
const ABSENT_MAX: usize = 1024;

impl JoinQueue {
    /// Queues a join. Returns `false` if the queue is full.
    pub(super) fn ask(&mut self, contact: BoxAddress) -> bool {
        if self.waiting.contains(&contact) {
            return true;
        }
        let fits = self.waiting.len() < WAITING_MAX;
        if fits {
            self.waiting.push_back(contact);
        }
        fits
    }

    /// Takes the next contact to join through, if one is due. The backoff does not apply if the server is
    /// `alone`.
    pub(super) fn next(&mut self, alone: bool, now: Time) -> Option<BoxAddress> {
        if now < self.next_at && !alone {
            return None;
        }
        let contact = self.waiting.pop_front()?;
        let quiet = now.since(self.next_at) >= BACKOFF_MAX;
        self.backoff = if quiet { BACKOFF_MIN } else { (self.backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX) };
        self.next_at = now + self.backoff;
        Some(contact)
    }

    /// Takes a contact whose join has timed out.
    pub(super) fn next_expired(&mut self, now: Time) -> Option<BoxAddress> {
        let late = self.asked.iter().find(|(_, at)| **at <= now).map(|(contact, _)| *contact)?;
        self.asked.remove(&late);
        Some(late)
    }

    /// When the next join starts or times out.
    pub(super) fn deadline(&self) -> Option<Time> {
        let next = (!self.waiting.is_empty()).then_some(self.next_at);
        self.asked.values().copied().chain(next).min()
    }
}

impl Absent {
    /// Stops tracking a server as absent, because it has become a neighbour.
    pub(super) fn forget(&mut self, address: BoxAddress) {
        self.0.remove(&address);
    }

    /// Records a refused connection. Returns `true` if the address has been refusing for `FORGOTTEN_AFTER`.
    pub(super) fn note(&mut self, address: BoxAddress, now: Time) -> bool {
        if self.0.len() >= ABSENT_MAX && !self.0.contains_key(&address) {
            let latest = self.0.iter().max_by_key(|(_, since)| **since).map(|(address, _)| *address);
            if let Some(latest) = latest {
                self.0.remove(&latest);
            }
        }
        now.since(*self.0.entry(address).or_insert(now)) >= FORGOTTEN_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(port: u16) -> BoxAddress {
        format!("10.0.0.1:{port}").parse().expect("valid")
    }

    #[test]
    fn consecutive_joins_back_off_exponentially() {
        let (mut joins, mut now, mut carried_out) = (JoinQueue::default(), Time::ZERO, Vec::new());
        while now < Time::ZERO + Duration::from_secs(40) {
            assert!(joins.ask(address(1)) && joins.ask(address(2)));
            if joins.next(false, now).is_some() {
                carried_out.push(now.since(Time::ZERO).as_millis());
            }
            now = now + Duration::from_millis(1);
        }
        assert_eq!(carried_out, [0, 100, 300, 700, 1_500, 3_100, 6_300, 12_700, 22_700, 32_700]);
        assert_eq!(joins.next(false, now), None);
        assert!(joins.next(true, now).is_some(), "a server without neighbours does not wait");
        joins.waiting.clear();
        now = now + Duration::from_secs(60);
        assert!(joins.ask(address(1)) && joins.next(false, now).is_some());
        assert_eq!(joins.next_at, now + BACKOFF_MIN);
    }

    #[test]
    fn the_join_queue_is_bounded() {
        let mut joins = JoinQueue::default();
        let taken = (1..3_000).filter(|port| joins.ask(address(*port))).count();
        assert_eq!(taken, WAITING_MAX);
        assert!(joins.ask(address(1)), "a join that is already queued is accepted");
    }

    #[test]
    fn servers_are_absent_since_their_first_refusal() {
        let (mut absent, start) = (Absent::default(), Time::ZERO);
        assert!(!absent.note(address(1), start));
        for port in 2..5_000 {
            assert!(!absent.note(address(port), start + Duration::from_secs(599)));
        }
        assert!(absent.note(address(1), start + FORGOTTEN_AFTER));
        assert!(absent.0.len() <= ABSENT_MAX);
    }
}
