//! Records how far the last segment is durable. Without that, a tail of zeros or an earlier copy of the
//! segment would look like a shorter log.
//!
//! The record is overwritten after each sync of the segment, before anything is acknowledged, so it never
//! claims too much. It is itself synced only from time to time, because a second sync would double the cost
//! of a write. It is therefore exact after a crash of the process, and may lag after a power loss.
//!
//! No crash leaves the record unreadable: its file is created atomically, and holds two copies, of which a
//! torn write breaks at most one. An empty file beside it says that it exists. So a record that is unreadable
//! or gone is damage, which may hide a lost end.
//!
//! Versions up to 0.5.0 ignore both files. 0.6.0 knows only the first copy, and can leave the file empty.

use std::io::{self, ErrorKind};

use super::{End, FileError, Files, file_error};
use crate::reserve::is_no_space;

/// What a folder says about the durable end of its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recorded {
    /// No record has been written yet.
    Nothing,
    /// Here `len` counts the durable bytes.
    At(End),
    Lost,
}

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
        let mut copy = [end.segment, end.len].map(u64::to_le_bytes).concat();
        copy.extend(crc32fast::hash(&copy).to_le_bytes());
        self.is_synced = false;
        allow_full_disk(self.write(files, &copy.repeat(2))).map_err(file_error("write to", NAME))
    }

    pub(super) fn sync(&mut self, files: &impl Files<File = H>) -> Result<(), FileError> {
        let Some(file) = self.file.as_ref().filter(|_| !self.is_synced) else { return Ok(()) };
        self.is_synced = true;
        allow_full_disk(files.sync(file)).map_err(file_error("sync", NAME))
    }

    fn write<F: Files<File = H>>(&mut self, files: &F, bytes: &[u8]) -> io::Result<()> {
        if let Some(file) = &self.file {
            return files.write_at(file, bytes, 0);
        }
        // Overwriting needs no space, but is safe only if either copy can stand in for the other.
        if has_witness(files)? && copies(files, F::open)?.0.len() == 2 {
            return files.write_at(self.file.insert(files.open(NAME)?), bytes, 0);
        }
        self.file = Some(create(files, bytes).inspect_err(|_| drop(files.remove(UNFINISHED)))?);
        Ok(())
    }
}

/// Reads a folder's record.
pub(crate) fn recorded<F: Files>(
    files: &F,
    open: impl Fn(&F, &str) -> io::Result<F::File>,
) -> io::Result<Recorded> {
    let (copies, bytes) = copies(files, open)?;
    Ok(match copies.into_iter().max() {
        Some(end) => Recorded::At(end),
        None if bytes > 0 || has_witness(files)? => Recorded::Lost,
        None => Recorded::Nothing,
    })
}

/// Returns the intact copies, and the number of bytes that were read.
fn copies<F: Files>(
    files: &F,
    open: impl Fn(&F, &str) -> io::Result<F::File>,
) -> io::Result<(Vec<End>, usize)> {
    let mut bytes = [0; 2 * COPY_BYTES];
    let read = match open(files, NAME) {
        Err(error) if error.kind() == ErrorKind::NotFound => 0,
        file => files.read_at(&file?, &mut bytes, 0)?,
    };
    let decode = |copy: &[u8; COPY_BYTES]| {
        let (numbers, checksum) = copy.as_chunks();
        let end = End { segment: u64::from_le_bytes(numbers[0]), len: u64::from_le_bytes(numbers[1]) };
        (checksum == crc32fast::hash(numbers.as_flattened()).to_le_bytes()).then_some(end)
    };
    Ok((bytes[..read].as_chunks().0.iter().filter_map(decode).collect(), read))
}

fn create<F: Files>(files: &F, bytes: &[u8]) -> io::Result<F::File> {
    let file = files.create(UNFINISHED)?;
    files.write_at(&file, bytes, 0)?;
    files.sync(&file)?;
    files.rename(UNFINISHED, NAME)?;
    files.sync_folder()?;
    files.create(WITNESS)?;
    files.sync_folder()?;
    Ok(file)
}

fn has_witness(files: &impl Files) -> io::Result<bool> {
    Ok(files.list()?.iter().any(|name| name == WITNESS))
}

/// The log itself must be able to go on, so that it can free space.
fn allow_full_disk(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if is_no_space(&error) { Ok(()) } else { Err(error) })
}

pub(super) const NAME: &str = "durable";
const WITNESS: &str = "durable.exists";
const UNFINISHED: &str = "durable.unfinished";
const COPY_BYTES: usize = 20;
