//! Keeps the journals of earlier runs, which all use the same folders.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::{Engine, Journal, Storage, mirror};

/// The journals of the most recent runs.
pub struct Shelf {
    store: PathBuf,
    bytes_max: u64,
    /// With their keys, the most recent one first.
    journals: VecDeque<(String, Journal)>,
    created: u64,
    /// The hosts' folders, each with whether a run may have changed it since it was last reset.
    folders: Vec<(PathBuf, bool)>,
}

impl Shelf {
    /// `store` is an absolute path without links. Between two runs, the journals take at most `bytes_max` of
    /// memory and disk space.
    pub fn new(store: PathBuf, bytes_max: u64) -> Self {
        Self { store, bytes_max, journals: VecDeque::new(), created: 0, folders: Vec::new() }
    }

    /// Undoes the last run's changes to the folders, and returns the journal for the next one. `engine` is
    /// used if the key is new.
    pub(super) fn lend(&mut self, key: &str, engine: Engine) -> io::Result<Journal> {
        for (number, (folder, is_used)) in self.folders.iter_mut().enumerate() {
            if std::mem::take(is_used) {
                mirror(&original(&self.store, number), folder)?;
            }
        }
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
            self.created += 1;
            let store = self.store.join(format!("journal-{}", self.created));
            let journal = Journal::without_file(engine, Some(Storage { folders: Vec::new(), store }));
            journal.save()?;
            journal
        };
        self.journals.push_front((key.to_owned(), journal.clone()));
        Ok(journal)
    }

    /// Call this in each run before a host uses the folder.
    pub(super) fn add_folder(&mut self, journal: &Journal, folder: &Path) -> io::Result<()> {
        if let Some((_, is_used)) = self.folders.iter_mut().find(|(other, _)| other == folder) {
            *is_used = true;
        } else {
            fs::create_dir_all(&self.store)?;
            mirror(folder, &original(&self.store, self.folders.len()))?;
            self.folders.push((folder.to_owned(), true));
        }
        journal.add_folder(folder);
        Ok(())
    }
}

/// Where a folder's contents from before the first run are.
fn original(store: &Path, number: usize) -> PathBuf {
    store.join(format!("original-{number}"))
}

const JOURNALS_MAX: usize = 16;
