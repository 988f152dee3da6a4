//! The in-memory part of the log: its bounds, the terms of its entries, and a cache of recent entries. Older
//! entries exist only on disk.

use std::collections::VecDeque;

use ovid_agent::{Entry, Index, Term};

/// The log. Entry 0 is a sentinel with term 0.
#[derive(Clone, Debug)]
pub(super) struct Log {
    /// The index just before the first readable entry. Of the entry at this index, only the term is known.
    base: Index,
    /// The runs of entries with the same term, in ascending order. Each is stored as its first index and its
    /// term. The first run starts at `base`.
    runs: Vec<(Index, Term)>,
    last: Index,
    cache: VecDeque<Entry>,
    cache_bytes: usize,
    cache_bytes_max: usize,
    /// The last entry that was submitted to the disk.
    written: Index,
}

/// The memory overhead of a cached entry, excluding its record.
const ENTRY_OVERHEAD_BYTES: usize = size_of::<Entry>();

impl Log {
    /// Creates an empty log that continues after the entry `base` with term `term`.
    pub(super) fn new(base: Index, term: Term, cache_bytes_max: usize) -> Self {
        Self {
            base,
            runs: vec![(base, term)],
            last: base,
            cache: VecDeque::new(),
            cache_bytes: 0,
            cache_bytes_max,
            written: base,
        }
    }

    /// Creates a log from recovered term runs. The first run starts at the base.
    pub(super) fn recovered(runs: Vec<(Index, Term)>, last: Index, cache_bytes_max: usize) -> Self {
        let (base, term) = runs[0];
        Self { runs, last, written: last, ..Self::new(base, term, cache_bytes_max) }
    }

    /// Returns the index just before the first readable entry.
    pub(super) fn base(&self) -> Index {
        self.base
    }

    pub(super) fn first(&self) -> Index {
        Index(self.base.0 + 1)
    }

    pub(super) fn last(&self) -> Index {
        self.last
    }

    pub(super) fn last_term(&self) -> Term {
        self.runs.last().expect("never empty").1
    }

    /// Returns the index of the first cached entry, or `last + 1` if the cache is empty.
    pub(super) fn cache_first(&self) -> Index {
        Index(self.last.0 + 1 - self.cache.len() as u64)
    }

    /// Returns each known term with the index of its first entry.
    #[cfg(test)]
    pub(super) fn runs(&self) -> &[(Index, Term)] {
        &self.runs
    }

    /// Returns the term of an entry, or `None` if the entry does not exist or was compacted.
    pub(super) fn term(&self, index: Index) -> Option<Term> {
        if index < self.base || index > self.last {
            return None;
        }
        // Search backwards, because lookups are almost always for recent entries.
        self.runs.iter().rev().find(|(from, _)| *from <= index).map(|(_, term)| *term)
    }

    /// Returns the first known index with the same term as `index`.
    pub(super) fn first_of_term(&self, index: Index) -> Index {
        self.runs.iter().rev().find(|(from, _)| *from <= index).map_or(self.base, |(from, _)| *from)
    }

    /// Returns the highest index that is at most `index` and whose entry's term is at most `term`, or the
    /// base if there is none.
    pub(super) fn last_up_to_term(&self, index: Index, term: Term) -> Index {
        let mut upto = index.min(self.last);
        for (from, of) in self.runs.iter().rev() {
            if *from <= upto {
                if *of <= term {
                    return upto;
                }
                upto = Index(from.0.saturating_sub(1));
            }
        }
        self.base
    }

    /// Whether a log whose last entry has index `last` and term `last_term` is at least as up to date as this
    /// log (Raft, section 5.4.1).
    pub(super) fn is_no_newer_than(&self, last: Index, last_term: Term) -> bool {
        (last_term, last) >= (self.last_term(), self.last)
    }

    pub(super) fn push(&mut self, entry: Entry) {
        assert_eq!(entry.index.0, self.last.0 + 1, "entries must be consecutive");
        if entry.term != self.last_term() {
            self.runs.push((entry.index, entry.term));
        }
        self.last = entry.index;
        self.cache_bytes += entry.record.len() + ENTRY_OVERHEAD_BYTES;
        self.cache.push_back(entry);
    }

    /// Removes the entry `from` and all later entries. The base is never removed.
    pub(super) fn truncate(&mut self, from: Index) {
        while self.cache.back().is_some_and(|entry| entry.index >= from) {
            let entry = self.cache.pop_back().expect("checked by the loop");
            self.cache_bytes -= entry.record.len() + ENTRY_OVERHEAD_BYTES;
        }
        self.last = self.last.min(Index(from.0.saturating_sub(1))).max(self.base);
        self.runs.retain(|(first, _)| *first < from || *first == self.base);
        self.written = self.written.min(self.last);
        if self.cache.is_empty() {
            self.cache_bytes = 0;
        }
    }

    /// Drops the entries up to and including `upto`.
    pub(super) fn compact(&mut self, upto: Index) {
        let Some(term) = self.term(upto) else { return };
        if upto <= self.base {
            return;
        }
        self.runs.retain(|(first, _)| *first > upto);
        self.runs.insert(0, (upto, term));
        self.base = upto;
        while self.cache.front().is_some_and(|entry| entry.index <= upto) {
            self.drop_oldest();
        }
    }

    /// Returns the entries that have not been written yet, and marks them as written.
    pub(super) fn take_unwritten(&mut self) -> impl Iterator<Item = &Entry> {
        let unwritten = usize::try_from(self.last.0.saturating_sub(self.written.0)).unwrap_or(usize::MAX);
        let skip = self.cache.len().saturating_sub(unwritten);
        self.written = self.last;
        self.cache.range(skip..)
    }

    /// Returns the cached entries in `from..=upto`, up to a total record size of `bytes_max`. The first entry
    /// is included even if it exceeds that limit. Returns `None` if `from` is not cached.
    pub(super) fn cached(&self, from: Index, upto: Index, bytes_max: usize) -> Option<Vec<Entry>> {
        let skip = usize::try_from(from.0.checked_sub(self.cache_first().0)?).ok()?;
        let mut bytes = 0;
        let mut count = 0;
        for entry in self.cache.range(skip.min(self.cache.len())..) {
            bytes += entry.record.len();
            if entry.index > upto || count > 0 && bytes > bytes_max {
                break;
            }
            count += 1;
        }
        (count > 0).then(|| self.cache.range(skip..skip + count).cloned().collect())
    }

    pub(super) fn cache(&self) -> impl Iterator<Item = &Entry> {
        self.cache.iter()
    }

    /// Evicts old entries until the cache is within its limit. Unwritten entries are never evicted.
    pub(super) fn shrink(&mut self) {
        while self.cache_bytes > self.cache_bytes_max
            && self.cache.front().is_some_and(|entry| entry.index <= self.written)
        {
            self.drop_oldest();
        }
    }

    fn drop_oldest(&mut self) {
        if let Some(entry) = self.cache.pop_front() {
            self.cache_bytes -= entry.record.len() + ENTRY_OVERHEAD_BYTES;
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn entry(index: u64, term: u64) -> Entry {
        Entry { index: Index(index), term: Term(term), record: Bytes::from(vec![0; 10]) }
    }

    fn log(terms: &[u64]) -> Log {
        let mut log = Log::new(Index(0), Term(0), usize::MAX);
        for (index, term) in (1..).zip(terms) {
            log.push(entry(index, *term));
        }
        log
    }

    #[test]
    fn terms_are_known_from_the_base_to_the_last_entry() {
        let mut log = log(&[1, 1, 4, 4, 5]);
        assert_eq!(log.term(Index(0)), Some(Term(0)));
        assert_eq!(log.term(Index(4)), Some(Term(4)));
        assert_eq!(log.term(Index(6)), None);
        assert_eq!(log.first_of_term(Index(4)), Index(3));
        assert_eq!(log.last_up_to_term(Index(5), Term(3)), Index(2));
        assert_eq!(log.last_up_to_term(Index(5), Term(0)), Index(0));
        log.compact(Index(4));
        assert_eq!((log.term(Index(3)), log.term(Index(4)), log.last_term()), (None, Some(Term(4)), Term(5)));
        assert_eq!(log.cached(Index(4), Index(9), 100), None);
        assert_eq!(log.cached(Index(5), Index(9), 100), Some(vec![entry(5, 5)]));
        assert_eq!(log.cached(Index(6), Index(9), 100), None);
    }

    #[test]
    fn truncated_entries_are_forgotten_with_their_terms() {
        let mut log = log(&[1, 1, 4, 4, 5]);
        assert_eq!(log.take_unwritten().count(), 5);
        log.truncate(Index(3));
        assert_eq!((log.last(), log.last_term(), log.written), (Index(2), Term(1), Index(2)));
        log.push(entry(3, 6));
        assert_eq!(log.take_unwritten().map(|entry| entry.index).collect::<Vec<_>>(), [Index(3)]);
        assert_eq!(log.runs(), [(Index(0), Term(0)), (Index(1), Term(1)), (Index(3), Term(6))]);
    }

    #[test]
    fn only_written_entries_leave_the_cache() {
        let mut log = log(&[1, 1, 1]);
        log.cache_bytes_max = 10 + ENTRY_OVERHEAD_BYTES;
        log.shrink();
        assert_eq!(log.cache_first(), Index(1));
        assert_eq!(log.take_unwritten().count(), 3);
        log.shrink();
        assert_eq!((log.cache_first(), log.last()), (Index(3), Index(3)));
        assert_eq!(log.cached(Index(2), Index(3), 100), None);
    }

    #[test]
    fn logs_are_compared_by_last_term_and_then_by_length() {
        let log = log(&[1, 2]);
        assert!(log.is_no_newer_than(Index(1), Term(3)));
        assert!(log.is_no_newer_than(Index(2), Term(2)));
        assert!(!log.is_no_newer_than(Index(1), Term(2)));
        assert!(!log.is_no_newer_than(Index(9), Term(1)));
    }
}
