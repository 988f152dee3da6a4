//! Client sessions, which deduplicate records (Ongaro's Raft thesis, section 6.3). They are part of the
//! replicated state, so only applied entries change them.

use std::collections::BTreeMap;

use ovid_agent::Index;

use super::codec::encoded;

/// The sessions, keyed by the index of the entry that opened them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Sessions {
    known: BTreeMap<u64, Session>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Session {
    /// The next expected record number.
    next: u64,
    used: Index,
}

encoded! { struct Sessions { known } }
encoded! { struct Session { next, used } }

impl Sessions {
    /// Returns a session's next record number, or `None` if the session was never opened or was evicted.
    pub(super) fn next(&self, session: u64) -> Option<u64> {
        self.known.get(&session).map(|session| session.next)
    }

    /// Opens a session whose ID is `index`. If there are then more than `sessions_max` sessions, evicts the
    /// least recently used one.
    pub(super) fn open(&mut self, index: Index, sessions_max: usize) {
        self.known.insert(index.0, Session { next: 1, used: index });
        while self.known.len() > sessions_max {
            // A linear search is fine here, because sessions are rarely opened. An LRU list would have to be
            // updated for every record.
            let oldest = self.known.iter().min_by_key(|(_, session)| session.used).map(|(id, _)| *id);
            if let Some(oldest) = oldest {
                self.known.remove(&oldest);
            }
        }
    }

    /// Accepts record `number` of a session if it is the next expected one. Returns whether the record was
    /// accepted. `index` is the index of the record's entry.
    pub(super) fn take(&mut self, session: u64, number: u64, index: Index) -> bool {
        match self.known.get_mut(&session) {
            Some(known) if known.next == number => {
                *known = Session { next: number.saturating_add(1), used: index };
                true
            }
            _ => false,
        }
    }

    /// Stores a number under a key that is no session's ID. Earlier versions take it for a session that was
    /// never used, and evict it first, so they keep the same real sessions as this version.
    pub(super) fn annotate(&mut self, key: u64, value: u64) {
        self.known.insert(key, Session { next: value, used: Index(0) });
    }

    /// Removes and returns the annotations, whose keys start at `first_key`.
    pub(super) fn take_annotations(&mut self, first_key: u64) -> impl Iterator<Item = (u64, u64)> {
        self.known.split_off(&first_key).into_iter().map(|(key, session)| (key, session.next))
    }
}

#[cfg(test)]
mod tests {
    use super::super::codec::{Encoded, Reader};
    use super::*;

    #[test]
    fn a_record_is_accepted_once_and_in_order() {
        let mut sessions = Sessions::default();
        assert!(!sessions.take(4, 1, Index(5)), "never opened");
        sessions.open(Index(4), 10);
        assert!(!sessions.take(4, 2, Index(5)), "out of order");
        assert!(sessions.take(4, 1, Index(6)));
        assert!(!sessions.take(4, 1, Index(7)), "duplicate");
        assert_eq!(sessions.next(4), Some(2));
    }

    #[test]
    fn the_least_recently_used_session_is_evicted_and_its_records_are_refused() {
        let mut sessions = Sessions::default();
        sessions.open(Index(1), 2);
        sessions.open(Index(2), 2);
        assert!(sessions.take(1, 1, Index(3)));
        sessions.open(Index(4), 2);
        assert_eq!((sessions.next(1), sessions.next(2)), (Some(2), None));
        assert!(!sessions.take(2, 1, Index(5)));
    }

    #[test]
    fn sessions_round_trip() {
        let mut sessions = Sessions::default();
        sessions.open(Index(3), 10);
        sessions.open(Index(5), 10);
        assert!(sessions.take(3, 1, Index(9)));
        assert_eq!(Reader::copying(&sessions.encoded()).read_all(), Ok(sessions));
    }
}
