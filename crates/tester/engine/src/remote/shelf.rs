//! Keeps the journals of earlier runs, and the snapshots of their servers' starts.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;

use crate::{Engine, Journal, StartupCache};

/// The journals of the most recent runs.
pub struct Shelf {
    store: PathBuf,
    bytes_max: u64,
    /// With their keys, the most recent one first.
    journals: VecDeque<(String, Journal)>,
    startups: StartupCache,
}

impl Shelf {
    /// `store` is an absolute path without links. Between two runs, the shelf takes at most `bytes_max` of
    /// memory and disk space.
    pub fn new(store: PathBuf, bytes_max: u64) -> Self {
        let startups = StartupCache::new(STARTUP_BYTES_MAX.min(bytes_max / 2));
        Self { store, bytes_max, journals: VecDeque::new(), startups }
    }

    pub(super) fn startups(&self) -> StartupCache {
        self.startups.clone()
    }

    /// Returns the journal for the next run. `engine` is used if the key is new.
    pub(super) fn lend(&mut self, key: &str, engine: Engine) -> io::Result<Journal> {
        let mut room = Some(self.bytes_max - self.startups.bytes());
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
/// Five servers in Python need about 20 snapshots of 6 MiB.
const STARTUP_BYTES_MAX: u64 = 160 << 20;
