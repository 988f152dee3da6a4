//! Tracks the disk writes that are not yet durable, and the actions that wait for them. Writes are numbered
//! in order with a log sequence number (LSN). In this file, "stored" means durable on this member's own disk.
//!
//! Also defines [`HardState`], the state that Raft persists in addition to the log entries.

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
    /// Request votes, now that this member's own vote is durable.
    Campaign(Term),
    /// Note that the snapshot on disk now covers the log up to this index.
    RowsStored(Index),
    /// Send the handshake to all peers, now that the disk ID that it carries is durable.
    Greet,
    /// Start the first election of a log that this member has just bootstrapped.
    Elect,
    /// Acknowledge a snapshot from the leader, now that it is installed.
    Installed(Index, MemberId, Message),
}

/// Assigns an LSN to each write and tracks which writes are durable.
#[derive(Debug, Default)]
pub(super) struct Disk {
    submitted: Lsn,
    stored: Lsn,
    /// The entries that are being written, grouped into runs in which both the indexes and the LSNs are
    /// consecutive. Each run is described by its last LSN, its last index and its length.
    appends: VecDeque<Appends>,
    /// The index of the last durable entry of the current log. Truncation lowers it.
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

    /// Returns the index of the last durable entry.
    pub(super) fn stored_index(&self) -> Index {
        self.stored_index
    }

    /// Whether all writes up to `lsn` are durable.
    pub(super) fn has(&self, lsn: Lsn) -> bool {
        self.stored >= lsn
    }

    /// Returns the LSN of the last submitted write.
    pub(super) fn last(&self) -> Lsn {
        self.submitted
    }

    /// Registers a write and returns its LSN.
    pub(super) fn write(&mut self) -> Lsn {
        self.submitted = self.submitted.next();
        self.submitted
    }

    /// Registers the write of an entry.
    pub(super) fn append(&mut self, index: Index) {
        let lsn = self.write();
        match self.appends.back_mut() {
            Some(run) if run.lsn.next() == lsn && run.index.0 + 1 == index.0 => {
                *run = Appends { lsn, index, count: run.count + 1 };
            }
            _ => self.appends.push_back(Appends { lsn, index, count: 1 }),
        }
    }

    /// Drops the entries starting at `from`, whether they are durable or still in flight.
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

    /// Resets the tracking of entries, because a snapshot is about to replace the log.
    pub(super) fn restart(&mut self) {
        self.appends.clear();
        self.stored_index = Index(0);
    }

    /// Advances the last durable index, now that a snapshot that covers the log up to `index` is durable.
    pub(super) fn installed(&mut self, index: Index) {
        self.stored_index = self.stored_index.max(index);
    }

    /// Delays an action until a write is durable.
    pub(super) fn defer(&mut self, until: Lsn, what: Deferred) {
        self.deferred.push_back((until, what));
    }

    /// Marks all writes up to `upto` as durable.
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

    /// Removes and returns the first deferred action that can run, because the write that it waits for is
    /// durable.
    pub(super) fn due(&mut self) -> Option<Deferred> {
        let position = self.deferred.iter().position(|(until, _)| *until <= self.stored)?;
        self.deferred.remove(position).map(|(_, what)| what)
    }

    /// Drops the messages that are waiting for a write. Called when a new term or a disk failure makes them
    /// obsolete.
    pub(super) fn drop_deferred_sends(&mut self) {
        self.deferred.retain(|(_, what)| !matches!(what, Deferred::Send(..)));
    }
}

/// Raft's persistent state, excluding the log entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct HardState {
    pub(super) term: Term,
    pub(super) voted_for: Option<MemberId>,
    /// Whether this member's log was damaged and is being repaired by the leader.
    pub(super) repairing: bool,
    /// The known cluster memberships, oldest first, each with the index of the entry that set it.
    pub(super) members: Vec<(Index, Membership)>,
    /// The IDs of the log, of this disk, and of the members that bootstrapped the log. The first release did
    /// not store them.
    pub(super) founding: Option<Founding>,
}

/// The format of the first release, without the log's identity.
const FORMAT_WITHOUT_IDENTITY: u64 = 1;
const FORMAT_VERSION: u64 = 2;

impl HardState {
    pub(super) fn to_bytes(&self) -> Bytes {
        let version = if self.founding.is_some() { FORMAT_VERSION } else { FORMAT_WITHOUT_IDENTITY };
        let voted_for = self.voted_for.map_or(0, |id| id.0).to_be_bytes();
        let mut bytes = (version, self.term, self.voted_for.is_some(), voted_for).encoded();
        self.repairing.put(&mut bytes);
        self.members.put(&mut bytes);
        if let Some(founding) = &self.founding {
            founding.put(&mut bytes);
        }
        bytes.into()
    }

    pub(super) fn decode(bytes: &Bytes) -> Result<Self, WireError> {
        let mut reader = Reader::new(bytes);
        let version = reader.number()?;
        if !(FORMAT_WITHOUT_IDENTITY..=FORMAT_VERSION).contains(&version) {
            return Err(WireError::new(format!(
                "the state has format {version}; the newest known format is {FORMAT_VERSION}"
            )));
        }
        let (term, has_voted): (_, bool) = reader.read()?;
        let voted_for = has_voted.then_some(MemberId(reader.word()?));
        let (repairing, members) = reader.read()?;
        let founding = if version == FORMAT_VERSION { Some(reader.read()?) } else { None };
        reader.end()?;
        Ok(Self { term, voted_for, repairing, members, founding })
    }
}

#[cfg(test)]
mod tests {
    use super::super::bootstrap::founder;
    use super::*;

    #[test]
    fn the_durable_index_can_advance_to_the_middle_of_a_run_of_appends() {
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
    fn an_overwritten_index_is_durable_only_once_the_new_entry_is_durable() {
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
    fn a_deferred_action_is_due_when_its_write_is_durable() {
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
    fn the_hard_state_round_trips() {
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
