//! The terms of the applied entries. They outlive compaction, so that a member can tell whether a snapshot or
//! a shorter log continues its own history (see [`forks`](super::forks)).

use ovid_agent::{Index, Term};

use super::sessions::Sessions;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Lineage {
    /// The first known index of each of the latest terms, in ascending order.
    runs: Vec<(Index, Term)>,
    last: Index,
}

impl Lineage {
    pub(super) fn push(&mut self, index: Index, term: Term) {
        self.last = index;
        if self.runs.last().is_none_or(|(_, last)| *last != term) {
            if self.runs.len() >= TERMS_MAX {
                self.runs.remove(0);
            }
            self.runs.push((index, term));
        }
    }

    /// Returns the term of an entry, if it is known.
    pub(super) fn term(&self, index: Index) -> Option<Term> {
        let run = self.runs.iter().rev().find(|(first, _)| *first <= index);
        run.filter(|_| index <= self.last).map(|(_, term)| *term)
    }

    /// Returns the lineage of a snapshot with the given last entry. A snapshot of an earlier version has
    /// none, or an outdated one that it has inherited.
    pub(super) fn ending_at(self, last: Index, term: Term) -> Self {
        if self.term(last) == Some(term) { self } else { Self { runs: vec![(last, term)], last } }
    }

    /// Adds the lineage to the sessions of a snapshot, whose format has no other room for it.
    pub(super) fn store_in(&self, sessions: &mut Sessions) {
        for (first, term) in &self.runs {
            sessions.annotate(FIRST_KEY | first.0, term.0);
        }
        if !self.runs.is_empty() {
            sessions.annotate(LAST_KEY, self.last.0);
        }
    }

    pub(super) fn take_from(sessions: &mut Sessions) -> Self {
        let mut lineage = Self::default();
        for (key, value) in sessions.take_annotations(FIRST_KEY) {
            if key == LAST_KEY {
                lineage.last = Index(value);
            } else {
                lineage.runs.push((Index(key - FIRST_KEY), Term(value)));
            }
        }
        lineage
    }
}

const TERMS_MAX: usize = 256;
/// A session's ID is an index, and no log gets this long.
const FIRST_KEY: u64 = 1 << 62;
const LAST_KEY: u64 = 1 << 63;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_versions_evict_the_lineage_before_any_session() {
        let (mut lineage, mut plain) = (Lineage::default(), Sessions::default());
        (1..=9).for_each(|index| lineage.push(Index(index), Term(index.div_ceil(3))));
        plain.open(Index(2), 4);
        let mut stored = plain.clone();
        lineage.store_in(&mut stored);
        assert_eq!(Lineage::take_from(&mut stored.clone()).ending_at(Index(9), Term(3)), lineage);
        for index in 10..20 {
            // An earlier version treats everything as a session, and does not extend the lineage.
            stored.open(Index(index), 4);
            plain.open(Index(index), 4);
            let mut sessions = stored.clone();
            let inherited = Lineage::take_from(&mut sessions).ending_at(Index(index), Term(5));
            assert_eq!(sessions, plain);
            assert_eq!([index - 1, index].map(|it| inherited.term(Index(it))), [None, Some(Term(5))]);
        }
    }
}
