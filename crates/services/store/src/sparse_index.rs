//! A sparse index from log entries to their locations in the segments. It stores the locations of only some
//! entries, called index points, and the others are found by scanning forward. Points are placed at regular
//! byte intervals, and also wherever scanning forward from the previous point would give the wrong result.

use std::collections::VecDeque;

use ovid_agent::{Index, Term};

/// The location of an item.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Location {
    /// The segment number.
    pub(super) segment: u64,
    /// The byte offset within the segment.
    pub(super) at_byte: u64,
}

/// An index point: the location of one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Point {
    pub(super) index: Index,
    pub(super) location: Location,
}

/// The range, terms and locations of a log's entries. If an entry was truncated and then rewritten, its log
/// index occurs twice in the segments, but at most once between two adjacent points.
#[derive(Clone, Debug)]
pub(super) struct SparseIndex {
    first: Index,
    next: Index,
    /// Sorted both by index and by location.
    points: VecDeque<Point>,
    terms: VecDeque<(Index, Term)>,
    /// The inclusive ranges of lost entries, in ascending order.
    damaged: Vec<(Index, Index)>,
    /// Whether the next entry needs an index point.
    point_due: bool,
}

impl Default for SparseIndex {
    fn default() -> Self {
        Self {
            first: Index(1),
            next: Index(1),
            points: VecDeque::new(),
            terms: VecDeque::new(),
            damaged: Vec::new(),
            point_due: true,
        }
    }
}

impl SparseIndex {
    /// Returns the first index in the log, or the next index if the log is empty.
    pub(super) fn first(&self) -> Index {
        self.first
    }

    /// Returns the index of the next entry to append.
    pub(super) fn next(&self) -> Index {
        self.next
    }

    /// Returns the index at which each term begins. The first term is listed as beginning at the log's first
    /// entry.
    pub(super) fn terms(&self) -> Vec<(Index, Term)> {
        let before = self.terms.partition_point(|&(index, _)| index <= self.first).saturating_sub(1);
        let within = self.terms.iter().skip(before).filter(|_| self.first < self.next);
        within.map(|&(index, term)| (index.max(self.first), term)).collect()
    }

    /// Returns the ranges of lost entries.
    pub(super) fn damaged(&self) -> &[(Index, Index)] {
        &self.damaged
    }

    /// Returns the first range of lost entries that ends at or after `index`.
    pub(super) fn next_damage(&self, index: Index) -> Option<(Index, Index)> {
        self.damaged.iter().copied().find(|&(_, last)| last >= index)
    }

    /// Returns the number of index points.
    #[cfg(test)]
    pub(super) fn points(&self) -> usize {
        self.points.len()
    }

    /// Adds the next entry at `location`.
    pub(super) fn append(&mut self, term: Term, location: Location) {
        let index = self.next;
        self.next = Index(index.0 + 1);
        let far = self.points.back().is_none_or(|point| {
            point.location.segment != location.segment
                || location.at_byte - point.location.at_byte >= POINT_BYTES
        });
        if far || self.point_due {
            self.points.push_back(Point { index, location });
            self.point_due = false;
        }
        if self.terms.back().is_none_or(|&(_, last)| last != term) {
            self.terms.push_back((index, term));
        }
    }

    /// Removes the entry `from` and all later entries.
    pub(super) fn truncate(&mut self, from: Index) {
        self.first = self.first.min(from);
        self.next = from;
        self.points.truncate(self.points.partition_point(|point| point.index < from));
        self.terms.truncate(self.terms.partition_point(|&(index, _)| index < from));
        self.damaged.truncate(self.damaged.partition_point(|&(first, _)| first < from));
        if let Some((_, last)) = self.damaged.last_mut() {
            *last = Index(last.0.min(from.0 - 1));
        }
        self.point_due = true;
    }

    /// Removes all entries, and continues the log at index `next`.
    pub(super) fn restart(&mut self, next: Index) {
        *self = Self { first: next, next, ..Self::default() };
    }

    /// Marks the entries from the next index up to but excluding `upto` as lost.
    pub(super) fn lose_until(&mut self, upto: Index) {
        if self.next < upto {
            self.damage(self.next, Index(upto.0 - 1));
            self.next = upto;
        }
    }

    /// Marks the entries `first..=last` as lost. No entry after `last` may be marked as lost yet.
    pub(super) fn damage(&mut self, mut first: Index, mut last: Index) {
        self.point_due = true;
        while let Some(&(begin, end)) = self.damaged.last()
            && end.0 + 1 >= first.0
        {
            (first, last) = (first.min(begin), last.max(end));
            self.damaged.pop();
        }
        self.damaged.push((first, last));
    }

    /// Forces an index point for the next entry, because another item separates it from the previous entry.
    pub(super) fn require_point(&mut self) {
        self.point_due = true;
    }

    /// Removes the entries before `first`.
    pub(super) fn forget_before(&mut self, first: Index) {
        let first = first.clamp(self.first, self.next);
        self.first = first;
        let keep = |index: Index| index <= first;
        let points = self.points.partition_point(|point| keep(point.index)).saturating_sub(1);
        self.points.drain(..points);
        let terms = self.terms.partition_point(|&(index, _)| keep(index)).saturating_sub(1);
        self.terms.drain(..terms);
        self.damaged.retain_mut(|(from, upto)| {
            *from = first.max(*from);
            *from <= *upto
        });
    }

    /// Returns the index of the first entry in `segment` or a later segment. If there is none, returns the
    /// log's next index.
    pub(super) fn first_from(&self, segment: u64) -> Index {
        let point = self.points.partition_point(|point| point.location.segment < segment);
        self.points.get(point).map_or(self.next, |point| point.index)
    }

    /// Returns the location at which to start scanning for `index`, and the first index that needs a
    /// different starting location.
    pub(super) fn find(&self, index: Index) -> Option<(Location, Index)> {
        let after = self.points.partition_point(|point| point.index <= index);
        let point = self.points.get(after.checked_sub(1)?)?;
        let end = self.points.get(after).map_or(self.next, |point| point.index);
        Some((point.location, end))
    }
}

/// The distance between index points, in bytes. A larger value saves memory, and a smaller one saves I/O.
const POINT_BYTES: u64 = 32 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    fn location(segment: u64, at_byte: u64) -> Location {
        Location { segment, at_byte }
    }

    /// Returns an index of entries 1 to 6 in two segments, where the entries from 4 on were truncated and
    /// rewritten.
    fn map() -> SparseIndex {
        let mut map = SparseIndex::default();
        for at in 0..5 {
            map.append(Term(1), location(1, at * 10));
        }
        map.truncate(Index(4));
        for at in 6..9 {
            map.append(Term(2), location(1 + at / 8, at * 10));
        }
        map
    }

    #[test]
    fn an_entry_that_was_written_again_is_found_where_it_was_written_last() {
        let map = map();
        assert_eq!((map.first(), map.next()), (Index(1), Index(7)));
        assert_eq!(map.find(Index(3)), Some((location(1, 0), Index(4))));
        assert_eq!(map.find(Index(5)), Some((location(1, 60), Index(6))));
        assert_eq!(map.find(Index(6)), Some((location(2, 80), Index(7))));
        assert_eq!(map.terms(), [(Index(1), Term(1)), (Index(4), Term(2))]);
        assert_eq!((map.first_from(2), map.first_from(3), map.points()), (Index(6), Index(7), 3));
    }

    #[test]
    fn removing_entries_keeps_terms_and_damage_of_the_rest() {
        let mut map = map();
        map.damage(Index(2), Index(5));
        map.forget_before(Index(3));
        assert_eq!(
            (map.terms(), map.damaged()),
            (vec![(Index(3), Term(1)), (Index(4), Term(2))], &[(Index(3), Index(5))][..])
        );
        map.forget_before(Index(9));
        assert_eq!(
            (map.first(), map.next(), map.terms(), map.damaged().len()),
            (Index(7), Index(7), vec![], 0)
        );
        map.append(Term(2), location(3, 0));
        assert_eq!(map.terms(), [(Index(7), Term(2))]);
    }

    #[test]
    fn damage_is_removed_with_its_entries() {
        let mut map = map();
        map.lose_until(Index(10));
        map.append(Term(3), location(2, 200));
        map.damage(Index(9), Index(9));
        assert_eq!(map.damaged(), [(Index(7), Index(9))]);
        map.truncate(Index(8));
        assert_eq!((map.damaged(), map.next()), (&[(Index(7), Index(7))][..], Index(8)));
        map.truncate(Index(5));
        assert!(map.damaged().is_empty());
        map.restart(Index(50));
        assert_eq!((map.first(), map.next(), map.find(Index(50))), (Index(50), Index(50), None));
    }
}
