//! An ordered record of what nodes have shown to their users. The simulation's checkers read it, each at its
//! own position.

use std::sync::{Arc, Mutex, PoisonError};

use ovid_agent::Peer;
use ovid_agent::sorted::SortedSet;

use crate::groups::message::GroupId;
use crate::groups::node::NodeEvent;
use crate::groups::person::PersonId;

pub(super) type Journal = Arc<Mutex<Vec<Entry>>>;

#[derive(Clone, Debug)]
pub(super) enum Entry {
    /// A node starts.
    Start(Peer),
    /// A node's disk was wiped, or replaced with an older copy.
    DiskLost(Peer),
    Event(Peer, NodeEvent),
    /// A user gives this command.
    Command(String),
    /// A user writes to a private group.
    Secret(Secret),
}

/// A message to a private group, with the membership as the author's node knew it.
#[derive(Clone, Debug)]
pub(super) struct Secret {
    pub(super) text: String,
    pub(super) group: GroupId,
    pub(super) author: PersonId,
    /// All members except the author.
    pub(super) members: SortedSet<PersonId>,
    /// The removed users. `None` if the author's node was paused. Such a node writes the message only after
    /// it resumes, and may know of further removals by then.
    pub(super) removed: Option<SortedSet<PersonId>>,
}

pub(super) fn add(journal: &Journal, entry: Entry) {
    journal.lock().unwrap_or_else(PoisonError::into_inner).push(entry);
}

/// A read position in the journal.
pub(super) struct Reader {
    journal: Journal,
    read: usize,
}

impl Reader {
    pub(super) fn new(journal: Journal) -> Self {
        Self { journal, read: 0 }
    }

    /// The entries since the last call.
    pub(super) fn new_entries(&mut self) -> Vec<Entry> {
        let journal = self.journal.lock().unwrap_or_else(PoisonError::into_inner);
        let new = journal[self.read..].to_vec();
        self.read = journal.len();
        new
    }
}
