//! The changes to metadata that have not reached the disk. As in ext4's journal, they do so in order.
//!
//! A *position* counts the transactions since the file system was made.

use std::collections::VecDeque;
use std::path::PathBuf;

use super::extents::Extents;
use super::inode::Attributes;
use super::page_cache::Cut;
use super::{Ino, Name};

#[derive(Clone, Default)]
pub(super) struct Journal {
    committed: u64,
    pending: VecDeque<Transaction>,
    bytes: u64,
}

/// The changes of one call, which survive together or not at all.
#[derive(Clone)]
pub(super) struct Transaction {
    pub(super) what: What,
    pub(super) undo: Vec<Undo>,
    pub(super) at_ns: u64,
    pub(super) program: u64,
    /// In a container, that of its files.
    pub(super) storage: Option<Ino>,
}

/// Describes a transaction to the user who has lost it.
#[derive(Clone)]
pub(super) enum What {
    Creation(PathBuf),
    Deletion(PathBuf),
    Rename(PathBuf, PathBuf),
    Attributes(PathBuf),
    Length(PathBuf),
}

/// A part of the state before a transaction.
#[derive(Clone)]
pub(super) enum Undo {
    Entry { folder: Ino, name: Name, inode: Option<Ino> },
    Attributes(Ino, Box<Attributes>),
    Length { inode: Ino, cut: Box<Cut>, allocated: Extents, written: Extents },
}

impl Journal {
    pub(super) fn committed(&self) -> u64 {
        self.committed
    }

    pub(super) fn end(&self) -> u64 {
        self.committed + self.pending.len() as u64
    }

    pub(super) fn oldest_ns(&self) -> Option<u64> {
        self.pending.front().map(|transaction| transaction.at_ns)
    }

    /// Linux also commits early when its journal fills up.
    pub(super) fn push(&mut self, transaction: Transaction) {
        self.bytes += transaction.bytes();
        self.pending.push_back(transaction);
        while self.bytes > BYTES_MAX {
            self.commit(self.committed + 1);
        }
    }

    pub(super) fn commit(&mut self, position: u64) {
        while self.committed < position
            && let Some(transaction) = self.pending.pop_front()
        {
            self.bytes -= transaction.bytes();
            self.committed += 1;
        }
        assert!(!self.pending.is_empty() || self.bytes == 0);
    }

    pub(super) fn commit_all(&mut self) {
        self.commit(self.end());
    }

    /// The position after the last transaction that is selected.
    pub(super) fn end_of(&self, selects: impl Fn(&Transaction) -> bool) -> u64 {
        let last = self.pending.iter().rposition(selects);
        self.committed + last.map_or(0, |place| place as u64 + 1)
    }

    /// Removes all pending transactions, oldest first. Their positions are not used again.
    pub(super) fn abort(&mut self) -> Vec<Transaction> {
        self.committed = self.end();
        self.bytes = 0;
        self.pending.drain(..).collect()
    }
}

impl Transaction {
    fn bytes(&self) -> u64 {
        let held =
            self.undo.iter().map(|undo| if let Undo::Length { cut, .. } = undo { cut.bytes() } else { 0 });
        TRANSACTION_BYTES + held.sum::<u64>()
    }
}

impl std::fmt::Display for What {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Creation(path) => write!(f, "the creation of {}", path.display()),
            Self::Deletion(path) => write!(f, "the deletion of {}", path.display()),
            Self::Rename(from, to) => write!(f, "the rename of {} to {}", from.display(), to.display()),
            Self::Attributes(path) => write!(f, "a change to the attributes of {}", path.display()),
            Self::Length(path) => write!(f, "a change to the length of {}", path.display()),
        }
    }
}

pub(super) const BYTES_MAX: u64 = 16 << 20;
/// Roughly what a transaction takes apart from the data that it has cut off.
const TRANSACTION_BYTES: u64 = 512;
