//! Tracks writes that are not durable yet, and what waits for them.

use std::collections::VecDeque;

use bytes::Bytes;
use ovid_agent::{Index, Lsn, Term, WireError};

use super::codec::{Encoded, Reader};
use super::membership::Membership;
use super::message::{Founding, Message};
use crate::replicated::MemberId;

/// An action that waits until a write is durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Deferred {
    /// Send a message that depends on the write.
    Send(MemberId, Message),
    /// Request votes: this member's own vote is stored.
    Campaign(Term),
    /// The rows on disk cover the log up to this entry.
    RowsStored(Index),
    /// Send greetings: the number of this disk is stored.
    Greet,
    /// Begin an election in the log that this member has just founded.
    Elect,
    /// A leader's snapshot is installed: acknowledge it.
    Installed(Index, MemberId, Message),
}

/// Numbers the writes and knows which of them are durable.
#[derive(Debug, Default)]
pub(super) struct Disk {
    submitted: Lsn,
    stored: Lsn,
    /// Runs of consecutive entries in consecutive writes: the last write, its entry, and the length.
    appends: VecDeque<Appends>,
    /// The last entry that is on the disk and was not truncated.
    stored_index: Index,
    deferred: VecDeque<(Lsn, Deferred)>,
}

#[derive(Clone, Copy, Debug)]
struct Appends {
    lsn: Lsn,
    index: Index,
    count: u64,
}

impl Disk {
    pub(super) fn new(stored_index: Index) -> Self {
        Self { stored_index, ..Self::default() }
    }

    /// The last entry that is on the disk.
    pub(super) fn stored_index(&self) -> Index {
        self.stored_index
    }

    /// Whether everything up to this write is on the disk.
    pub(super) fn has(&self, lsn: Lsn) -> bool {
        self.stored >= lsn
    }

    /// The last write.
    pub(super) fn last(&self) -> Lsn {
        self.submitted
    }

    /// Counts a write and returns its number.
    pub(super) fn write(&mut self) -> Lsn {
        self.submitted = self.submitted.next();
        self.submitted
    }

    /// Counts the write of an entry.
    pub(super) fn append(&mut self, index: Index) {
        let lsn = self.write();
        match self.appends.back_mut() {
            Some(run) if run.lsn.next() == lsn && run.index.0 + 1 == index.0 => {
                *run = Appends { lsn, index, count: run.count + 1 };
            }
            _ => self.appends.push_back(Appends { lsn, index, count: 1 }),
        }
    }

    /// Drops the entries from `from` on, whether they are on the disk or on their way there.
    pub(super) fn truncate(&mut self, from: Index) {
        self.stored_index = self.stored_index.min(Index(from.0.saturating_sub(1)));
        while let Some(run) = self.appends.back_mut() {
            if run.index < from {
                break;
            }
            let gone = (run.index.0 + 1 - from.0).min(run.count);
            if gone == run.count {
                self.appends.pop_back();
            } else {
                *run = Appends {
                    lsn: Lsn(run.lsn.0 - gone),
                    index: Index(run.index.0 - gone),
                    count: run.count - gone,
                };
            }
        }
    }

    /// A snapshot is about to replace the log: none of its entries counts as stored any more.
    pub(super) fn restart(&mut self) {
        self.appends.clear();
        self.stored_index = Index(0);
    }

    /// A snapshot that covers the log up to `index` is on the disk.
    pub(super) fn installed(&mut self, index: Index) {
        self.stored_index = self.stored_index.max(index);
    }

    /// Delays an action until a write is durable.
    pub(super) fn defer(&mut self, until: Lsn, what: Deferred) {
        self.deferred.push_back((until, what));
    }

    /// All writes up to `upto` are durable.
    pub(super) fn advance(&mut self, upto: Lsn) {
        self.stored = self.stored.max(upto);
        while let Some(run) = self.appends.front() {
            let missing = run.lsn.0.saturating_sub(self.stored.0);
            if missing >= run.count {
                break;
            }
            self.stored_index = self.stored_index.max(Index(run.index.0 - missing));
            if missing > 0 {
                break;
            }
            self.appends.pop_front();
        }
    }

    /// The next action whose write is durable.
    pub(super) fn due(&mut self) -> Option<Deferred> {
        let place = self.deferred.iter().position(|(until, _)| *until <= self.stored)?;
        self.deferred.remove(place).map(|(_, what)| what)
    }

    /// Drops the delayed messages, which may be outdated.
    pub(super) fn forget_sends(&mut self) {
        self.deferred.retain(|(_, what)| !matches!(what, Deferred::Send(..)));
    }
}

/// What a member stores beside its log: Raft's persistent state without the entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct HardState {
    pub(super) term: Term,
    pub(super) voted_for: Option<MemberId>,
    /// Whether its log is under repair.
    pub(super) repairing: bool,
    /// The memberships that are newer than the one stored with the rows.
    pub(super) members: Vec<(Index, Membership)>,
    /// The identity of the log; absent in the state of version 0.1.
    pub(super) founding: Option<Founding>,
}

/// The format of version 0.1, without the log's identity.
const FORM_WITHOUT_FOUNDING: u64 = 1;
const FORM: u64 = 2;

impl HardState {
    pub(super) fn to_bytes(&self) -> Bytes {
        let form = if self.founding.is_some() { FORM } else { FORM_WITHOUT_FOUNDING };
        let voted_for = self.voted_for.map_or(0, |id| id.0).to_be_bytes();
        let mut bytes = (form, self.term, self.voted_for.is_some(), voted_for).encoded();
        self.repairing.put(&mut bytes);
        self.members.put(&mut bytes);
        if let Some(founding) = &self.founding {
            founding.put(&mut bytes);
        }
        bytes.into()
    }

    pub(super) fn decode(bytes: &Bytes) -> Result<Self, WireError> {
        let mut reader = Reader::new(bytes);
        let form = reader.number()?;
        if !(FORM_WITHOUT_FOUNDING..=FORM).contains(&form) {
            return Err(WireError::new(format!(
                "the state has format {form}; the newest known format is {FORM}"
            )));
        }
        let (term, has_voted): (_, bool) = reader.read()?;
        let voted_for = has_voted.then_some(MemberId(reader.word()?));
        let (repairing, members) = reader.read()?;
        let founding = if form == FORM { Some(reader.read()?) } else { None };
        reader.end()?;
        Ok(Self { term, voted_for, repairing, members, founding })
    }
}

#[cfg(test)]
mod tests {
    use super::super::founding::founder;
    use super::*;

    #[test]
    fn entries_are_stored_one_by_one_even_if_they_were_written_together() {
        let mut disk = Disk::new(Index(4));
        for index in 5..=8 {
            disk.append(Index(index));
        }
        disk.advance(Lsn(2));
        assert_eq!(disk.stored_index(), Index(6));
        disk.write();
        disk.append(Index(9));
        disk.advance(Lsn(5));
        assert_eq!(disk.stored_index(), Index(8));
        disk.advance(Lsn(6));
        assert_eq!(disk.stored_index(), Index(9));
    }

    #[test]
    fn an_entry_that_was_replaced_counts_only_when_the_new_one_is_stored() {
        let mut disk = Disk::new(Index(0));
        for index in 1..=3 {
            disk.append(Index(index));
        }
        disk.truncate(Index(2));
        disk.write();
        disk.append(Index(2));
        disk.advance(Lsn(4));
        assert_eq!(disk.stored_index(), Index(1));
        disk.advance(Lsn(5));
        assert_eq!(disk.stored_index(), Index(2));
    }

    #[test]
    fn a_deferred_action_is_due_when_its_write_is_stored() {
        let mut disk = Disk::new(Index(0));
        let (one, two) = (disk.write(), disk.write());
        disk.defer(two, Deferred::RowsStored(Index(2)));
        disk.defer(one, Deferred::RowsStored(Index(1)));
        assert_eq!(disk.due(), None);
        disk.advance(one);
        assert_eq!((disk.due(), disk.due()), (Some(Deferred::RowsStored(Index(1))), None));
        disk.advance(two);
        assert_eq!(disk.due(), Some(Deferred::RowsStored(Index(2))));
    }

    #[test]
    fn the_state_comes_back_as_it_was_written() {
        let members = vec![(Index(3), Membership::of_voters(["a"]))];
        let state = HardState {
            term: Term(9),
            voted_for: Some(MemberId(5)),
            repairing: true,
            members,
            founding: None,
        };
        assert_eq!(HardState::decode(&state.to_bytes()), Ok(state.clone()));
        let founders = vec![founder(MemberId(5), 8), founder(MemberId(6), 9)];
        let founding = Some(Founding { log: 7, begun: true, disk: 8, founders });
        let state = HardState { founding, ..state };
        assert_eq!(HardState::decode(&state.to_bytes()), Ok(state));
        assert!(HardState::decode(&Bytes::from_static(b"\x03")).is_err());
    }
}
