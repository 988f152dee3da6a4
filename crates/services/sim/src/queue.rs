//! The event queue. Events are ordered by time, and events with equal times are ordered FIFO.
//!
//! Simulated time never runs backwards, so the queue can be a radix heap (Ahuja, Mehlhorn, Orlin and Tarjan,
//! "Faster Algorithms for the Shortest Path Problem", 1990). An entry's bucket is the highest bit in which
//! its time differs from the time of the last entry popped. An entry only ever moves to a lower bucket. It
//! moves at most 64 times, and usually just a few times. Each move reads memory sequentially. Unlike a binary
//! heap, a radix heap keeps entries with equal times in order.

#![expect(missing_docs, reason = "not in the supported interface")]

use std::collections::VecDeque;

use ovid_agent::time::Time;

#[derive(Debug)]
pub struct Queue<E> {
    /// The time of the last entry popped.
    last: u64,
    /// The entries that are due at time `last`.
    due: VecDeque<E>,
    /// Later entries, bucketed by the highest bit in which their time differs from `last`.
    later: Vec<Bucket<E>>,
    /// A bitmap of the non-empty buckets.
    filled: u64,
}

#[derive(Debug)]
struct Bucket<E> {
    entries: Vec<(u64, E)>,
    earliest: u64,
}

impl<E> Default for Queue<E> {
    fn default() -> Self {
        let bucket = || Bucket { entries: Vec::new(), earliest: u64::MAX };
        let later = std::iter::repeat_with(bucket).take(64).collect();
        Self { last: 0, due: VecDeque::new(), later, filled: 0 }
    }
}

impl<E> Queue<E> {
    /// Adds an entry that is due at `at`. A time in the past is treated as the current time.
    pub fn push(&mut self, at: Time, entry: E) {
        self.put(at.as_nanos().max(self.last), entry);
    }

    /// When the next entry is due.
    pub(crate) fn next_at(&self) -> Option<Time> {
        if !self.due.is_empty() {
            return Some(Time::from_nanos(self.last));
        }
        let bucket = self.later.get(self.filled.trailing_zeros() as usize)?;
        Some(Time::from_nanos(bucket.earliest))
    }

    /// Pops the next entry if it is due by `limit`.
    pub fn pop(&mut self, limit: Time) -> Option<(Time, E)> {
        if self.next_at()? > limit {
            return None;
        }
        if self.due.is_empty() {
            let bucket = &mut self.later[self.filled.trailing_zeros() as usize];
            // Fast path for a short queue: the only entry in the first bucket is next, and needs no
            // redistribution.
            if bucket.entries.len() == 1
                && let Some((at, entry)) = bucket.entries.pop()
            {
                bucket.earliest = u64::MAX;
                self.last = at;
                self.filled &= self.filled - 1;
                return Some((Time::from_nanos(at), entry));
            }
            self.refill();
        }
        self.due.pop_front().map(|entry| (Time::from_nanos(self.last), entry))
    }

    #[inline]
    fn put(&mut self, at: u64, entry: E) {
        let differs = at ^ self.last;
        if differs == 0 {
            self.due.push_back(entry);
            return;
        }
        let position = differs.ilog2();
        let bucket = &mut self.later[position as usize];
        bucket.entries.push((at, entry));
        bucket.earliest = bucket.earliest.min(at);
        self.filled |= 1 << position;
    }

    /// Moves the earliest entries to `due`, and redistributes the rest of their bucket into lower buckets.
    fn refill(&mut self) {
        let position = self.filled.trailing_zeros() as usize;
        let bucket = &mut self.later[position];
        let mut entries = std::mem::take(&mut bucket.entries);
        self.last = std::mem::replace(&mut bucket.earliest, u64::MAX);
        self.filled &= !(1 << position);
        for (at, entry) in entries.drain(..) {
            self.put(at, entry);
        }
        self.later[position].entries = entries;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    const FOREVER: Time = Time::from_nanos(u64::MAX);

    proptest! {
        #[test]
        fn entries_are_popped_by_time_and_then_in_insertion_order(
            batches in proptest::collection::vec((proptest::collection::vec(0u64..5_000, 0..20), 0usize..20, 0u64..3_000), 1..20)
        ) {
            let (mut queue, mut model) = (Queue::default(), BTreeSet::new());
            let (mut now, mut number) = (0, 0u64);
            for (delays, takes, limit) in batches {
                for delay in delays {
                    queue.push(Time::from_nanos(now + delay), number);
                    model.insert((now + delay, number));
                    number += 1;
                }
                let limit = now + limit;
                for _ in 0..takes {
                    let expected = model.first().copied().filter(|key| key.0 <= limit);
                    let taken = queue.pop(Time::from_nanos(limit));
                    prop_assert_eq!(taken.map(|(at, number)| (at.as_nanos(), number)), expected);
                    let Some(key) = expected else {
                        // Nothing is due before the limit, so time advances to the limit. New entries may
                        // then precede the queued ones.
                        now = limit;
                        break;
                    };
                    model.remove(&key);
                    now = key.0;
                }
            }
            while let Some((at, number)) = queue.pop(FOREVER) {
                prop_assert_eq!(model.pop_first(), Some((at.as_nanos(), number)));
            }
            prop_assert!(model.is_empty());
        }
    }

    #[test]
    fn the_minimum_and_maximum_times_are_handled() {
        let mut queue = Queue::default();
        queue.push(FOREVER, 'z');
        queue.push(Time::ZERO, 'a');
        assert_eq!(queue.pop(Time::ZERO), Some((Time::ZERO, 'a')));
        assert_eq!(queue.pop(Time::from_nanos(5)), None);
        queue.push(Time::from_nanos(5), 'b');
        assert_eq!(queue.pop(FOREVER), Some((Time::from_nanos(5), 'b')));
        assert_eq!(queue.pop(FOREVER), Some((FOREVER, 'z')));
        assert_eq!(queue.pop(FOREVER), None);
    }
}
