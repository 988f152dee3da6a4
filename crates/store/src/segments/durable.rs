//! Records how far the last segment is durable. Without that, a tail of zeros or an earlier copy of the
//! segment would look like a shorter log.
//!
//! The record is overwritten after each sync of the segment, before anything is acknowledged, so it never
//! claims too much. It is itself synced only from time to time, because a second sync would double the cost
//! of a write. It is therefore exact after a crash of the process, and may lag after a power loss. Versions
//! up to 0.5.0 ignore it. A record that is absent or unreadable claims nothing.

use std::io::{self, ErrorKind};

use super::{End, FileError, Files, file_error};
use crate::reserve::is_no_space;

#[derive(Debug)]
pub(super) struct Durable<H> {
    /// `None` while the disk has had no room for it.
    file: Option<H>,
    is_synced: bool,
}

impl<H> Durable<H> {
    pub(super) const CLOSED: Self = Self { file: None, is_synced: true };

    /// Here the `len` of `end` counts the durable bytes.
    pub(super) fn record(&mut self, files: &impl Files<File = H>, end: End) -> Result<(), FileError> {
        let mut bytes = [end.segment, end.len].map(u64::to_le_bytes).concat();
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        self.is_synced = false;
        let written = self.open(files).and_then(|file| files.write_at(file, &bytes, 0));
        allow_full_disk(written).map_err(file_error("write to", NAME))
    }

    pub(super) fn sync(&mut self, files: &impl Files<File = H>) -> Result<(), FileError> {
        let Some(file) = self.file.as_ref().filter(|_| !self.is_synced) else { return Ok(()) };
        self.is_synced = true;
        allow_full_disk(files.sync(file)).map_err(file_error("sync", NAME))
    }

    fn open(&mut self, files: &impl Files<File = H>) -> io::Result<&H> {
        let file = match self.file.take().map_or_else(|| files.open(NAME), Ok) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                files.create(NAME).and_then(|file| files.sync_folder().map(|()| file))
            }
            file => file,
        };
        Ok(self.file.insert(file?))
    }
}

/// Reads a folder's record.
pub(crate) fn recorded<F: Files>(
    files: &F,
    open: impl Fn(&F, &str) -> io::Result<F::File>,
) -> io::Result<Option<End>> {
    let mut bytes = [0; 20];
    match open(files, NAME) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => files.read_at(&file?, &mut bytes, 0)?,
    };
    let (numbers, checksum) = bytes.as_chunks();
    let end = End { segment: u64::from_le_bytes(numbers[0]), len: u64::from_le_bytes(numbers[1]) };
    Ok((checksum == crc32fast::hash(numbers.as_flattened()).to_le_bytes()).then_some(end))
}

/// The log itself must be able to go on, so that it can free space.
fn allow_full_disk(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if is_no_space(&error) { Ok(()) } else { Err(error) })
}

pub(super) const NAME: &str = "durable";
