//! The cluster membership (Raft's "configuration"): voters, learners and quorums (Raft paper, section 6;
//! Ongaro's thesis, chapter 4).

use std::collections::{BTreeMap, BTreeSet};

use ovid_agent::{Index, WireError};

use super::codec::{Encoded, Reader};
use crate::replicated::MemberId;

/// The set of members, as defined by one log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// The voters. During joint consensus, these are the new voters.
    pub(super) voters: BTreeSet<MemberId>,
    /// The old voters during joint consensus. Empty otherwise.
    pub(super) outgoing: BTreeSet<MemberId>,
    /// The non-voting members, which only receive the log.
    pub(super) learners: BTreeSet<MemberId>,
    pub(super) names: BTreeMap<MemberId, String>,
}

impl Membership {
    pub(super) fn of_voters<S: AsRef<str>>(names: impl IntoIterator<Item = S>) -> Self {
        let mut members = Self::default();
        for name in names {
            let id = members.register(name.as_ref());
            members.voters.insert(id);
        }
        members
    }

    /// Stores a member's name and returns its id.
    pub(super) fn register(&mut self, name: &str) -> MemberId {
        let id = MemberId::of(name);
        self.names.insert(id, name.to_owned());
        id
    }

    pub(super) fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    pub(super) fn is_voter(&self, id: MemberId) -> bool {
        self.voters.contains(&id) || self.outgoing.contains(&id)
    }

    pub(super) fn contains(&self, id: MemberId) -> bool {
        self.is_voter(id) || self.learners.contains(&id)
    }

    /// Returns all voters and learners.
    pub(super) fn all(&self) -> BTreeSet<MemberId> {
        self.voters.iter().chain(&self.outgoing).chain(&self.learners).copied().collect()
    }

    /// Returns the union of the old and new voters.
    pub(super) fn all_voters(&self) -> BTreeSet<MemberId> {
        self.voters.union(&self.outgoing).copied().collect()
    }

    /// Pairs ids with their names.
    pub(super) fn named<'a>(&self, ids: impl IntoIterator<Item = &'a MemberId>) -> Vec<(MemberId, String)> {
        ids.into_iter().map(|id| (*id, self.names.get(id).cloned().unwrap_or_default())).collect()
    }

    /// Drops the names of former members.
    pub(super) fn prune_names(&mut self) {
        let all = self.all();
        self.names.retain(|id, _| all.contains(id));
    }

    /// Whether `is_for` holds for a quorum. During joint consensus, that takes a majority of the old voters
    /// and a majority of the new voters.
    pub(super) fn has_quorum(&self, is_for: impl Fn(MemberId) -> bool) -> bool {
        let majority = |side: &BTreeSet<MemberId>| {
            side.is_empty() || side.iter().filter(|id| is_for(**id)).count() > side.len() / 2
        };
        !self.voters.is_empty() && majority(&self.voters) && majority(&self.outgoing)
    }

    /// Returns how many of the voters for which `counts` holds may fail without the loss of the quorum.
    pub(super) fn failure_tolerance(&self, counts: impl Fn(MemberId) -> bool) -> u32 {
        let spare = |side: &BTreeSet<MemberId>| {
            side.iter().filter(|id| counts(**id)).count().saturating_sub(side.len() / 2 + 1)
        };
        let sides = [&self.voters, &self.outgoing].into_iter().filter(|side| !side.is_empty());
        u32::try_from(sides.map(spare).min().unwrap_or(0)).unwrap_or(u32::MAX)
    }

    /// Returns the highest value that a quorum has reached or exceeded.
    pub(super) fn quorum_value<T: Ord + Copy>(&self, value: impl Fn(MemberId) -> T) -> Option<T> {
        let reached = |side: &BTreeSet<MemberId>| {
            let mut values: Vec<T> = side.iter().map(|id| value(*id)).collect();
            values.sort_unstable();
            // Take the lower median: the second of 3 or 4 values, the third of 5. A majority has at least
            // this value.
            values.len().checked_sub(1).map(|last| values[last / 2])
        };
        match (reached(&self.voters), reached(&self.outgoing)) {
            (Some(one), Some(other)) => Some(one.min(other)),
            (one, _) => one,
        }
    }
}

/// Encoded as three lists of names: voters, outgoing voters and learners.
impl Encoded for Membership {
    fn put(&self, bytes: &mut Vec<u8>) {
        for side in [&self.voters, &self.outgoing, &self.learners] {
            side.len().put(bytes);
            for (_, name) in self.named(side) {
                name.put(bytes);
            }
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        let mut members = Self::default();
        let mut sides = [BTreeSet::new(), BTreeSet::new(), BTreeSet::new()];
        for side in &mut sides {
            for name in reader.read::<Vec<String>>()? {
                side.insert(members.register(&name));
            }
        }
        [members.voters, members.outgoing, members.learners] = sides;
        Ok(members)
    }
}

/// The last committed membership and all later ones. A member always uses the latest membership in its log,
/// whether or not it is committed (Raft, section 6).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Memberships {
    /// Sorted by index, and never empty.
    history: Vec<(Index, Membership)>,
}

impl Memberships {
    pub(super) fn new(index: Index, members: Membership) -> Self {
        Self { history: vec![(index, members)] }
    }

    /// Returns `None` if `history` is empty.
    pub(super) fn from_history(history: Vec<(Index, Membership)>) -> Option<Self> {
        (!history.is_empty()).then_some(Self { history })
    }

    pub(super) fn history(&self) -> &[(Index, Membership)] {
        &self.history
    }

    pub(super) fn latest(&self) -> &Membership {
        &self.history.last().expect("never empty").1
    }

    /// Returns the index of the entry that set the latest membership.
    pub(super) fn latest_index(&self) -> Index {
        self.history.last().expect("never empty").0
    }

    /// The membership in effect at `index`.
    pub(super) fn at(&self, index: Index) -> &(Index, Membership) {
        self.history.iter().rev().find(|(from, _)| *from <= index).unwrap_or(&self.history[0])
    }

    pub(super) fn push(&mut self, index: Index, members: Membership) {
        self.history.retain(|(from, _)| *from < index);
        self.history.push((index, members));
    }

    /// Drops the memberships at or after `from`, and returns whether any were dropped. If that would leave
    /// none, the oldest is kept, because a stale list of peers to contact is better than none. This is safe,
    /// because a member that has lost committed entries does not participate until it is repaired.
    pub(super) fn truncate(&mut self, from: Index) -> bool {
        let before = self.history.len();
        let oldest = self.history[0].clone();
        self.history.retain(|(index, _)| *index < from);
        if self.history.is_empty() {
            self.history.push((Index(from.0.saturating_sub(1)), oldest.1));
            return true;
        }
        self.history.len() != before
    }

    /// Drops the memberships that were superseded at or before `index`, which must be committed.
    pub(super) fn commit(&mut self, index: Index) {
        let keep = self.history.iter().rposition(|(from, _)| *from <= index).unwrap_or(0);
        self.history.drain(..keep);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(names: &[&str]) -> BTreeSet<MemberId> {
        names.iter().map(|name| MemberId::of(name)).collect()
    }

    #[test]
    fn a_quorum_needs_a_majority_of_both_the_old_and_the_new_voters() {
        let mut members = Membership::of_voters(["a", "b", "c", "d"]);
        let two = ids(&["a", "b"]);
        assert!(!members.has_quorum(|id| two.contains(&id)));
        let three = ids(&["a", "b", "c"]);
        assert!(members.has_quorum(|id| three.contains(&id)));
        members.outgoing = ids(&["d", "e", "f"]);
        assert!(!members.has_quorum(|id| three.contains(&id)), "section 6: both majorities");
        assert!(!Membership::default().has_quorum(|_| true), "an empty membership has no majority");
    }

    #[test]
    fn the_joint_quorum_value_is_the_lower_of_both_medians() {
        let mut members = Membership::of_voters(["a", "b", "c"]);
        let value = |id: MemberId| match members.names.get(&id).map(String::as_str) {
            Some("a") => 7,
            Some("b") => 5,
            _ => 3,
        };
        assert_eq!(members.quorum_value(value), Some(5));
        members.outgoing = ids(&["c", "d", "a"]);
        members.names.insert(MemberId::of("d"), "d".to_owned());
        let value = |id: MemberId| if id == MemberId::of("a") || id == MemberId::of("b") { 7 } else { 3 };
        assert_eq!(members.quorum_value(value), Some(3));
    }

    #[test]
    fn memberships_are_truncated_with_their_entries() {
        let (one, two) = (Membership::of_voters(["a"]), Membership::of_voters(["a", "b"]));
        let mut known = Memberships::new(Index(0), one.clone());
        known.push(Index(5), two.clone());
        assert_eq!((known.latest(), known.at(Index(4)).0), (&two, Index(0)));
        assert!(known.clone().truncate(Index(5)));
        assert!(!known.clone().truncate(Index(6)));
        known.commit(Index(5));
        assert_eq!(known.history().len(), 1);
        assert!(known.truncate(Index(3)));
        assert_eq!((known.latest(), known.latest_index()), (&two, Index(2)));
    }

    #[test]
    fn memberships_round_trip() {
        let mut members = Membership::of_voters(["a", "b"]);
        members.outgoing = ids(&["a"]);
        let learner = members.register("c");
        members.learners.insert(learner);
        assert_eq!(Reader::copying(&members.encoded()).read_all(), Ok(members));
    }
}
