//! Tracks which messages of a group the user has seen in any client of this node.
//!
//! Messages can arrive out of order, for example from an author who wrote during a partition. The position of
//! the latest seen message is therefore not enough to describe what was seen: an earlier message may arrive
//! afterwards.
//!
//! A node that starts following a group receives its existing history, the *backlog*. Only the last messages
//! of the backlog count as unseen.

use std::time::Duration;

use ovid_agent::codec::encoded;
use ovid_agent::sorted::SortedSet;
use ovid_agent::time::Time;

use crate::groups::message::Place;

#[derive(Debug)]
pub(super) struct ReadState {
    unseen: SortedSet<Place>,
    /// The latest seen message. Earlier messages have been seen too, unless they are in `unseen`.
    last_seen: Option<Place>,
    /// The time at which the user started following the group. Older messages are backlog.
    since_ms: u64,
    /// Set while the backlog is arriving. The first time is the deadline at which the backlog counts as
    /// complete. Each backlog message postpones that deadline, but never beyond the second time.
    arrival: Option<(Time, Time)>,
    has_changed: bool,
}

/// The persistent form of the read state.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::groups) struct ReadMarker {
    since_ms: u64,
    last_seen: Option<Place>,
    /// The unseen messages that precede `last_seen`.
    missed: Vec<Place>,
}

impl ReadMarker {
    /// A marker that treats all messages before `since_ms` as backlog.
    pub(super) fn new(since_ms: u64) -> Self {
        Self { since_ms, last_seen: None, missed: Vec::new() }
    }
}

encoded! { struct ReadMarker { since_ms, last_seen, missed } }

/// How many messages of the backlog a new follower sees.
pub(super) const BACKLOG_SHOWN: usize = 50;
/// The backlog counts as complete once no backlog message has arrived for this long.
const BACKLOG_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of unseen messages that a marker lists. If there are more, some seen messages are shown
/// again after a restart.
const MISSED_MAX: usize = 200;

impl ReadState {
    /// The read state of a group that the user has just started following.
    pub(super) fn new(since_ms: u64) -> Self {
        Self { unseen: SortedSet::new(), last_seen: None, since_ms, arrival: None, has_changed: true }
    }

    /// Restores the state after a restart. `messages` are the positions of the stored messages that other
    /// users wrote.
    pub(super) fn restore(mark: &ReadMarker, messages: impl Iterator<Item = Place>) -> Self {
        let is_unseen = |place: &Place| Some(*place) > mark.last_seen || mark.missed.contains(place);
        let mut read_state = Self {
            unseen: messages.filter(is_unseen).collect(),
            last_seen: mark.last_seen,
            since_ms: mark.since_ms,
            arrival: None,
            has_changed: false,
        };
        read_state.skip_backlog();
        read_state
    }

    pub(super) fn unseen(&self) -> impl Iterator<Item = Place> {
        self.unseen.iter().copied()
    }

    pub(super) fn is_unseen(&self, place: Place) -> bool {
        self.unseen.contains(&place)
    }

    pub(super) fn len(&self) -> usize {
        self.unseen.len()
    }

    pub(super) fn last_seen(&self) -> Option<Place> {
        self.last_seen
    }

    /// Adds another user's message. Returns `false` if it must be shown later, together with the backlog.
    pub(super) fn add(&mut self, now: Time, place: Place) -> bool {
        self.has_changed |= Some(place) < self.last_seen;
        self.unseen.insert(place);
        if place.time_ms < self.since_ms {
            let latest = self.arrival.map_or(now + BACKLOG_TIMEOUT, |(_, latest)| latest);
            self.arrival = Some(((now + BACKLOG_IDLE_TIMEOUT).min(latest), latest));
        }
        self.arrival.is_none()
    }

    /// The time at which the arriving backlog will count as complete.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.arrival.map(|(at, _)| at)
    }

    /// Ends the wait for the backlog if its deadline has passed, and returns whether it did.
    pub(super) fn has_arrived(&mut self, now: Time) -> bool {
        self.arrival.is_some_and(|(at, _)| at <= now) && self.end_arrival()
    }

    /// Stops waiting for more backlog. Returns `false` if none was arriving.
    pub(super) fn end_arrival(&mut self) -> bool {
        let was_arriving = self.arrival.take().is_some();
        if was_arriving {
            self.skip_backlog();
        }
        was_arriving
    }

    /// Marks the backlog as seen, except for its last [`BACKLOG_SHOWN`] messages.
    fn skip_backlog(&mut self) {
        let since_ms = self.since_ms;
        let old = self.unseen.iter().take_while(|place| place.time_ms < since_ms).count();
        for _ in BACKLOG_SHOWN..old {
            if let Some(place) = self.unseen.pop_first() {
                self.mark_seen(place);
            }
        }
    }

    /// Marks a message as seen, because the user has read or written it.
    pub(super) fn mark_seen(&mut self, place: Place) {
        let was_unseen = self.unseen.remove(&place);
        self.has_changed |= was_unseen || Some(place) > self.last_seen;
        self.last_seen = self.last_seen.max(Some(place));
    }

    /// Forgets messages that are no longer in the history.
    pub(super) fn retain(&mut self, is_kept: impl Fn(Place) -> bool) {
        self.unseen.retain(|place| is_kept(*place));
    }

    /// The marker to store, if it has changed.
    pub(super) fn take_mark(&mut self) -> Option<ReadMarker> {
        std::mem::take(&mut self.has_changed).then(|| self.mark())
    }

    fn mark(&self) -> ReadMarker {
        let before = self.unseen.iter().copied().take_while(|place| Some(*place) < self.last_seen);
        let missed: Vec<Place> = before.take(MISSED_MAX).collect();
        let last_seen = if missed.len() < MISSED_MAX { self.last_seen } else { missed.last().copied() };
        ReadMarker { since_ms: self.since_ms, last_seen, missed }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::groups::message::{MessageId, Stream};
    use crate::groups::person::PersonId;

    const NOW: Time = Time::ZERO;

    fn place(time_ms: u64) -> Place {
        let stream = Stream { author: PersonId([1; 32]), start: 1 };
        Place { time_ms, id: MessageId { stream, number: time_ms } }
    }

    fn times(read_state: &ReadState) -> Vec<u64> {
        read_state.unseen().map(|place| place.time_ms).collect()
    }

    #[test]
    fn a_message_that_comes_late_is_unseen_even_after_a_restart() {
        let mut read_state = ReadState::new(0);
        for time in [1, 2, 5, 6] {
            assert!(read_state.add(NOW, place(time)));
        }
        read_state.mark_seen(place(1));
        read_state.mark_seen(place(5));
        read_state.add(NOW, place(3));
        let mark = read_state.take_mark().expect("it has changed");
        assert_eq!(read_state.take_mark(), None);
        let again = ReadState::restore(&mark, [1, 2, 3, 5, 6].map(place).into_iter());
        assert_eq!((times(&read_state), times(&again)), (vec![2, 3, 6], vec![2, 3, 6]));
    }

    #[test]
    fn a_newcomer_sees_the_end_of_the_backlog_once_it_is_complete() {
        let mut read_state = ReadState::new(1_000);
        let seconds = |seconds| NOW + Duration::from_secs(seconds);
        for time in 0..200 {
            assert!(!read_state.add(NOW, place(time)));
        }
        assert!(!read_state.add(NOW, place(1_001)), "a new message waits until the backlog is complete");
        assert!(!read_state.has_arrived(NOW) && read_state.has_arrived(seconds(1)));
        assert_eq!((read_state.len(), times(&read_state)[0]), (BACKLOG_SHOWN + 1, 150));
        assert!(read_state.add(seconds(2), place(1_002)));
        for second in 3..14 {
            read_state.add(seconds(second), place(300 + second));
        }
        assert!(read_state.deadline() <= Some(seconds(13)), "the wait for the backlog is bounded");
    }

    #[test]
    fn a_truncated_read_marker_loses_no_unseen_message() {
        let mut read_state = ReadState::new(0);
        for time in 1..1_000 {
            read_state.add(NOW, place(time));
        }
        read_state.mark_seen(place(999));
        let mark = read_state.take_mark().expect("it has changed");
        assert_eq!(mark.missed.len(), MISSED_MAX);
        let again = ReadState::restore(&mark, (1..1_000).map(place));
        assert!(times(&read_state).iter().all(|time| times(&again).contains(time)));
    }
}
