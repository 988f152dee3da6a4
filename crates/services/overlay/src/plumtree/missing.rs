//! Tracks messages that have been announced but not received.

use std::collections::VecDeque;
use std::time::Duration;

use ovid_agent::time::Time;

use super::super::{Id, MessageId};

/// A neighbour that announced a message, and the round number (hop count) that it announced.
pub(super) type Announcer<I> = (I, u16);

/// The `missing` set of the Plumtree paper, and its timers. The set is bounded, and each entry has exactly
/// one live timer.
#[derive(Debug)]
pub(super) struct Missing<I> {
    /// Sorted by id.
    entries: VecDeque<Entry<I>>,
    entries_max: usize,
    /// Timers for messages that have not been requested yet, in order of expiry. A timer is *stale* if its
    /// entry has been removed or rescheduled.
    first: VecDeque<(Time, MessageId<I>)>,
    /// Timers for messages that have already been requested.
    second: VecDeque<(Time, MessageId<I>)>,
}

#[derive(Debug)]
struct Entry<I> {
    id: MessageId<I>,
    due: Time,
    /// The announcers that have not been tried yet, in the order of their announcements.
    announcers: Vec<Announcer<I>>,
}

/// The missing set is full, so the announcement was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Full;

impl<I: Id> Missing<I> {
    pub(super) fn new(entries_max: usize) -> Self {
        let (first, second) = (VecDeque::new(), VecDeque::new());
        Self { entries: VecDeque::new(), entries_max, first, second }
    }

    /// Records that a neighbour announced a message. The first announcement starts a timer that expires at
    /// `due`.
    pub(super) fn announce(
        &mut self,
        id: MessageId<I>,
        announcer: Announcer<I>,
        due: Time,
    ) -> Result<(), Full> {
        match self.position_of(&id) {
            Ok(index) => {
                let announcers = &mut self.entries[index].announcers;
                if !announcers.iter().any(|known| known.0 == announcer.0) {
                    announcers.push(announcer);
                }
            }
            Err(_) if self.entries.len() >= self.entries_max => return Err(Full),
            Err(index) => {
                self.entries.insert(index, Entry { id, due, announcers: vec![announcer] });
                self.first.push_back((due, id));
                self.sweep();
            }
        }
        Ok(())
    }

    /// Removes a message that has arrived. Returns those of its announcers that were not tried.
    pub(super) fn take(&mut self, id: &MessageId<I>) -> Vec<Announcer<I>> {
        if self.entries.is_empty() {
            return Vec::new();
        }
        let Ok(index) = self.position_of(id) else { return Vec::new() };
        let entry = self.entries.remove(index).expect("the search returned a valid index");
        self.drop_stale();
        entry.announcers
    }

    /// Removes a lost neighbour from all lists of announcers.
    pub(super) fn forget(&mut self, peer: I) {
        for entry in &mut self.entries {
            entry.announcers.retain(|announcer| announcer.0 != peer);
        }
    }

    /// Returns a message whose timer has expired, and whether it has been requested before.
    pub(super) fn expired(&mut self, now: Time) -> Option<(MessageId<I>, bool)> {
        for (again, queue) in [(false, &mut self.first), (true, &mut self.second)] {
            while let Some((due, id)) = queue.front().copied().filter(|(due, _)| *due <= now) {
                queue.pop_front();
                if self
                    .entries
                    .binary_search_by(|entry| entry.id.cmp(&id))
                    .is_ok_and(|index| self.entries[index].due == due)
                {
                    return Some((id, again));
                }
            }
        }
        None
    }

    /// Picks the neighbour from which to request an overdue message, and restarts the timer with `timeout`.
    /// The choice is the first announcer that satisfies `better` or, if none does, the first announcer. If no
    /// announcer is left, removes the message.
    pub(super) fn next_announcer(
        &mut self,
        now: Time,
        id: &MessageId<I>,
        timeout: Duration,
        better: impl Fn(I) -> bool,
    ) -> Option<Announcer<I>> {
        let index = self.position_of(id).ok()?;
        let entry = &mut self.entries[index];
        if entry.announcers.is_empty() {
            self.entries.remove(index);
            return None;
        }
        let chosen = entry.announcers.iter().position(|announcer| better(announcer.0)).unwrap_or(0);
        let announcer = entry.announcers.remove(chosen);
        entry.due = now + timeout;
        self.second.push_back((entry.due, *id));
        Some(announcer)
    }

    /// The time at which the next timer expires.
    pub(super) fn deadline(&self) -> Option<Time> {
        match (self.first.front(), self.second.front()) {
            (Some(one), Some(other)) => Some(one.0.min(other.0)),
            (one, other) => one.or(other).map(|timer| timer.0),
        }
    }

    fn position_of(&self, id: &MessageId<I>) -> Result<usize, usize> {
        self.entries.binary_search_by(|entry| entry.id.cmp(id))
    }

    fn is_stale(&self, timer: &(Time, MessageId<I>)) -> bool {
        !self.position_of(&timer.1).is_ok_and(|index| self.entries[index].due == timer.0)
    }

    /// Drops stale timers from the front of the queues, so that they do not cause needless wake-ups.
    fn drop_stale(&mut self) {
        while self.first.front().is_some_and(|timer| self.is_stale(timer)) {
            self.first.pop_front();
        }
        while self.second.front().is_some_and(|timer| self.is_stale(timer)) {
            self.second.pop_front();
        }
    }

    /// Drops all stale timers if there are far more timers than `entries_max`.
    fn sweep(&mut self) {
        if self.first.len() + self.second.len() > 2 * self.entries_max + 16 {
            let first = std::mem::take(&mut self.first);
            self.first = first.into_iter().filter(|timer| !self.is_stale(timer)).collect();
            let second = std::mem::take(&mut self.second);
            self.second = second.into_iter().filter(|timer| !self.is_stale(timer)).collect();
        }
    }
}

#[cfg(test)]
mod tests {
    use ovid_agent::Peer;

    use super::*;

    fn id(seq: u64) -> MessageId<Peer> {
        MessageId { source: Peer(9), incarnation: 1, seq }
    }

    fn at(milliseconds: u64) -> Time {
        Time::since_start(Duration::from_millis(milliseconds))
    }

    #[test]
    fn further_announcements_do_not_add_timers() {
        let mut missing = Missing::new(10);
        assert_eq!(missing.announce(id(1), (Peer(1), 3), at(10)), Ok(()));
        assert_eq!(missing.announce(id(1), (Peer(2), 4), at(20)), Ok(()));
        assert_eq!(missing.announce(id(1), (Peer(2), 4), at(20)), Ok(()));
        assert_eq!(missing.deadline(), Some(at(10)));
        assert_eq!(missing.expired(at(9)), None);
        assert_eq!(missing.expired(at(10)), Some((id(1), false)));
        assert_eq!(
            missing.next_announcer(at(10), &id(1), Duration::from_millis(5), |_| true),
            Some((Peer(1), 3))
        );
        assert_eq!(missing.deadline(), Some(at(15)));
        assert_eq!(missing.expired(at(15)), Some((id(1), true)));
        assert_eq!(missing.take(&id(1)), [(Peer(2), 4)]);
        assert_eq!(missing.deadline(), None);
    }

    #[test]
    fn a_message_without_announcers_is_abandoned() {
        let mut missing = Missing::new(10);
        assert_eq!(missing.announce(id(1), (Peer(1), 0), at(10)), Ok(()));
        missing.forget(Peer(1));
        assert_eq!(missing.expired(at(10)), Some((id(1), false)));
        assert_eq!(missing.next_announcer(at(10), &id(1), Duration::from_millis(5), |_| true), None);
        assert!(missing.entries.is_empty());
        assert_eq!(missing.deadline(), None);
    }

    #[test]
    fn a_better_announcer_is_asked_first() {
        let mut missing = Missing::new(10);
        for peer in [1, 2] {
            assert_eq!(missing.announce(id(1), (Peer(peer), 0), at(10)), Ok(()));
        }
        assert_eq!(
            missing.next_announcer(at(10), &id(1), Duration::ZERO, |peer| peer == Peer(2)),
            Some((Peer(2), 0))
        );
        assert_eq!(
            missing.next_announcer(at(10), &id(1), Duration::ZERO, |peer| peer == Peer(2)),
            Some((Peer(1), 0))
        );
    }

    #[test]
    fn entries_and_timers_are_bounded() {
        let mut missing = Missing::new(4);
        for seq in 1..=4 {
            assert_eq!(missing.announce(id(seq), (Peer(1), 0), at(seq)), Ok(()));
        }
        assert_eq!(missing.announce(id(5), (Peer(1), 0), at(5)), Err(Full));
        // Message 1 stays missing, so the stale timers queued after its timer never reach the front.
        for seq in 5..1000 {
            missing.take(&id(seq - 1));
            assert_eq!(missing.announce(id(seq), (Peer(1), 0), at(seq)), Ok(()));
            assert!(missing.first.len() <= 25);
        }
        assert_eq!(missing.expired(at(2000)), Some((id(1), false)));
    }
}
