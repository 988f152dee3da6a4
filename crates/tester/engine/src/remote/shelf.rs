//! Keeps the journals of earlier runs.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;

use crate::{Engine, Journal};

/// The journals of the most recent runs.
pub struct Shelf {
    store: PathBuf,
    bytes_max: u64,
    /// With their keys, the most recent one first.
    journals: VecDeque<(String, Journal)>,
}

impl Shelf {
    /// `store` is an absolute path without links. Between two runs, the journals take at most `bytes_max` of
    /// memory and disk space.
    pub fn new(store: PathBuf, bytes_max: u64) -> Self {
        Self { store, bytes_max, journals: VecDeque::new() }
    }

    /// Returns the journal for the next run. `engine` is used if the key is new.
    pub(super) fn lend(&mut self, key: &str, engine: Engine) -> io::Result<Journal> {
        let mut room = Some(self.bytes_max);
        self.journals.truncate(JOURNALS_MAX);
        self.journals.retain(|(_, journal)| {
            room = room.and_then(|room| room.checked_sub(journal.bytes()));
            room.is_some()
        });
        let place = self.journals.iter().position(|(other, _)| other == key);
        let journal = if let Some((_, journal)) = place.and_then(|place| self.journals.remove(place)) {
            journal
        } else {
            let journal = Journal::without_file(engine, Some(self.store.clone()));
            journal.save()?;
            journal
        };
        self.journals.push_front((key.to_owned(), journal.clone()));
        Ok(journal)
    }
}

const JOURNALS_MAX: usize = 16;
