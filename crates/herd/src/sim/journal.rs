//! What nodes have shown to their people, in order. Each checker reads it from where it has stopped.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use ovid_agent::Peer;

use crate::groups::message::GroupId;
use crate::groups::node::NodeEvent;
use crate::groups::person::PersonId;

pub(super) type Journal = Arc<Mutex<Vec<Entry>>>;

#[derive(Clone, Debug)]
pub(super) enum Entry {
    /// A node starts.
    Start(Peer),
    /// The disk of a node was replaced by an empty one.
    DiskLost(Peer),
    Event(Peer, NodeEvent),
    /// Somebody writes to a private group.
    Secret(Secret),
}

/// A text for a private group, and who belongs to the group, as far as the author's node knows.
#[derive(Clone, Debug)]
pub(super) struct Secret {
    pub(super) text: String,
    pub(super) group: GroupId,
    pub(super) author: PersonId,
    /// All members but the author.
    pub(super) members: BTreeSet<PersonId>,
    /// Who was removed. `None` if the node was paused: it writes later, and may know of others then.
    pub(super) removed: Option<BTreeSet<PersonId>>,
}

pub(super) fn add(journal: &Journal, entry: Entry) {
    journal.lock().unwrap_or_else(PoisonError::into_inner).push(entry);
}

/// One reader of the journal.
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
