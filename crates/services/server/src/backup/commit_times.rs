//! The commit times of log entries. The log itself stores no timestamps.
//!
//! An entry whose upload is delayed by a storage outage, a change of the leader or a restart may therefore
//! get a later time than that of its commit.

use std::collections::VecDeque;

use super::Moment;

/// The commit index over time, stored as a list of samples called marks. When old marks are downsampled, an
/// entry's recorded commit time can become later but never earlier.
#[derive(Debug, Default)]
pub(crate) struct CommitTimes {
    /// Pairs of commit index and time, sorted by index.
    marks: VecDeque<(u64, Moment)>,
}

impl CommitTimes {
    /// Notes that all entries up to `index` are committed at `now`.
    pub(crate) fn note(&mut self, index: u64, now: Moment) {
        match self.marks.back_mut() {
            Some((last, _)) if *last >= index => {}
            Some((last, at)) if *at == now => *last = index,
            _ => self.marks.push_back((index, now)),
        }
        if self.marks.len() >= MARKS_MAX {
            self.downsample();
        }
    }

    /// The commit time of an entry, or `None` if it is not committed.
    pub(crate) fn of(&self, index: u64) -> Option<Moment> {
        self.marks.get(self.marks.partition_point(|(last, _)| *last < index)).map(|(_, at)| *at)
    }

    /// Forgets the times of the entries before `index`.
    pub(crate) fn forget_before(&mut self, index: u64) {
        self.marks.drain(..self.marks.partition_point(|(last, _)| *last < index));
    }

    /// Downsamples the older half of the marks: splits its time span into equal steps and keeps the last mark
    /// of each step.
    fn downsample(&mut self) {
        let older: Vec<_> = self.marks.drain(..MARKS_MAX / 2).collect();
        // To get the time span, sum the intervals between marks. Subtracting the first time from the last
        // would be wrong if the clock has been set back.
        let span_ms: u64 = older.windows(2).map(|pair| pair[1].1.since(pair[0].1)).sum();
        let step_ms = (span_ms / (MARKS_MAX as u64 / 4) + 1).next_power_of_two();
        let steps = older.chunk_by(|(_, one), (_, next)| one.0 / step_ms == next.0 / step_ms);
        for mark in steps.rev().take(MARKS_MAX / 3).filter_map(<[_]>::last) {
            self.marks.push_front(*mark);
        }
    }
}

const MARKS_MAX: usize = 16_384;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_outage_loses_precision_but_memory_stays_bounded() {
        let (mut times, last) = (CommitTimes::default(), 600_000);
        (1..=last).for_each(|index| times.note(index, Moment(index)));
        assert!(times.marks.len() < MARKS_MAX);
        for index in (1..=last).step_by(97) {
            let error_max = if index > last - 8000 { 0 } else { last / 2000 };
            assert!((index..=index + error_max).contains(&times.of(index).unwrap().0), "{index}");
        }
        assert_eq!(times.of(last + 1), None);
    }
}
