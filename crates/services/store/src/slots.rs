//! A backup copy of the hard state (Raft's term and vote): a file with two slots that are written
//! alternately, so that one is always intact. Each new state is written to the log first.

use ovid_agent::Index;

use super::files::Files;
use super::item::{self, DELIMITER, Decoded, Item, ItemKind, STATE_BYTES_MAX};
use super::segments::FileError;

/// The slot file, open for writing.
#[derive(Debug)]
pub(super) struct Slots<F: Files> {
    files: F,
    file: F::File,
    pair: Pair,
}

/// The version and state in each slot, or `None` if the slot is unreadable.
pub(super) type Pair = [Option<(u64, Vec<u8>)>; 2];

impl<F: Files> Slots<F> {
    /// Opens the file, if there is one.
    pub(super) fn open(files: F) -> Result<Option<Self>, FileError> {
        let names = files.list().map_err(file_error("list the files of"))?;
        if names.iter().any(|name| name == UNFINISHED) {
            files.remove(UNFINISHED).map_err(file_error("remove"))?;
        }
        if !names.iter().any(|name| name == NAME) {
            return Ok(None);
        }
        let file = files.open(NAME).map_err(file_error("open"))?;
        let pair = read(&files, &file)?;
        Ok(Some(Self { files, file, pair }))
    }

    /// Creates the file with `state` in both slots, as versions `version - 1` and `version`.
    pub(super) fn create(files: F, version: u64, state: &[u8]) -> Result<Self, FileError> {
        let file = files.create(UNFINISHED).map_err(file_error("create"))?;
        for version in [version - 1, version] {
            files
                .write_at(&file, &encode(version, state), at_byte(version))
                .map_err(file_error("write to"))?;
        }
        files.sync(&file).map_err(file_error("sync"))?;
        files.rename(UNFINISHED, NAME).map_err(file_error("create"))?;
        files.sync_folder().map_err(file_error("sync the folder of"))?;
        let pair = read(&files, &file)?;
        Ok(Self { files, file, pair })
    }

    /// Returns the contents of both slots.
    pub(super) fn pair(&self) -> &Pair {
        &self.pair
    }

    /// Durably writes a state to its slot. The state must already be durable in the log.
    pub(super) fn write(&mut self, version: u64, state: &[u8]) -> Result<(), FileError> {
        self.put(version, state)?;
        // If the other slot is unreadable, overwrite it too. Otherwise recovery could not rule out that it
        // held a newer state.
        if self.pair.iter().any(Option::is_none) {
            self.put(version - 1, state)?;
        }
        Ok(())
    }

    fn put(&mut self, version: u64, state: &[u8]) -> Result<(), FileError> {
        let bytes = encode(version, state);
        self.files.write_at(&self.file, &bytes, at_byte(version)).map_err(file_error("write to"))?;
        self.files.sync(&self.file).map_err(file_error("sync"))?;
        self.pair[slot_of(version)] = Some((version, state.to_vec()));
        Ok(())
    }
}

/// Reads both slots of an open file.
pub(super) fn read<F: Files>(files: &F, file: &F::File) -> Result<Pair, FileError> {
    let mut slots = [None, None];
    for (position, slot) in (0u64..).zip(&mut slots) {
        let mut bytes = vec![0; SLOT_BYTES];
        let read =
            files.read_at(file, &mut bytes, position * SLOT_BYTES as u64).map_err(file_error("read"))?;
        *slot = decode(&bytes[..read]).filter(|&(version, _)| version % 2 == position);
    }
    Ok(slots)
}

/// The name of the file.
pub(super) const NAME: &str = "state";
const UNFINISHED: &str = "state.unfinished";
/// The size of a slot, chosen so that the two slots never share a disk block.
const SLOT_BYTES: usize = 4096;

fn slot_of(version: u64) -> usize {
    usize::from(version % 2 == 1)
}

fn at_byte(version: u64) -> u64 {
    version % 2 * SLOT_BYTES as u64
}

fn encode(version: u64, state: &[u8]) -> Vec<u8> {
    assert!(state.len() <= STATE_BYTES_MAX, "callers check the length");
    let mut bytes = Vec::with_capacity(SLOT_BYTES);
    item::encode(
        &Item { seq: version, next: Index(0), kind: ItemKind::State { version, state } },
        &mut bytes,
    );
    bytes.resize(SLOT_BYTES, DELIMITER);
    bytes
}

fn decode(bytes: &[u8]) -> Option<(u64, Vec<u8>)> {
    let after = bytes.strip_prefix(&[DELIMITER])?;
    let length = memchr::memchr(DELIMITER, after)?;
    // The padding after the item must still consist of delimiters.
    let clean = after[length..].iter().all(|byte| *byte == DELIMITER);
    let mut plain = Vec::new();
    match item::decode(&after[..length], &mut plain) {
        Decoded::Item(Item { kind: ItemKind::State { version, state }, .. }) if clean => {
            Some((version, state.to_vec()))
        }
        _ => None,
    }
}

fn file_error(doing: &'static str) -> impl FnOnce(std::io::Error) -> FileError {
    move |source| FileError { doing, name: NAME.to_owned(), source }
}
