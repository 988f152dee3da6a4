//! Reads and copies real files without touching their holes.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt as _;

/// Copies a range to a file that has only zeros there. Returns the number of bytes that take space.
pub(crate) fn copy(from: &File, to: &File, range: Range<u64>) -> io::Result<u64> {
    let mut copied = 0;
    for piece in pieces(from, range) {
        let bytes = read(from, &piece)?;
        if !is_zero(&bytes) {
            to.write_all_at(&bytes, piece.start)?;
            copied += bytes.len() as u64;
        }
    }
    Ok(copied)
}

/// Copies all of a file to an empty one.
pub(crate) fn copy_all(from: &File, to: &File) -> io::Result<u64> {
    let length = from.metadata()?.len();
    to.set_len(length)?;
    copy(from, to, 0..length)
}

/// Whatever is beyond the end of the file reads as zeros.
pub(crate) fn read(file: &File, range: &Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; (range.end - range.start) as usize];
    let mut done = 0;
    while done < bytes.len() {
        match file.read_at(&mut bytes[done..], range.start + done as u64)? {
            0 => break,
            count => done += count,
        }
    }
    Ok(bytes)
}

pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(ZEROS.len()).all(|chunk| chunk == &ZEROS[..chunk.len()])
}

/// The parts of a range that are not in holes, in pieces. This moves the file's position.
pub(crate) fn pieces(file: &File, mut range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    disable_readahead(file);
    let mut hole = 0;
    std::iter::from_fn(move || {
        if range.start >= hole {
            range.start = seek(file, range.start, libc::SEEK_DATA)?;
            hole =
                seek(file, range.start, libc::SEEK_HOLE).filter(|&it| it > range.start).unwrap_or(range.end);
        }
        let piece = range.start..hole.min(range.end).min(range.start + PIECE_BYTES);
        range.start = piece.end;
        (!piece.is_empty()).then_some(piece)
    })
}

/// Reading ahead would fill the cache with the zeros of preallocated space, which then also count as data.
pub(super) fn disable_readahead(file: &File) {
    // SAFETY: the call takes no pointers.
    unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_RANDOM) };
}

/// Seeks the next data or the next hole. `None` means that there is none. A file system that cannot tell has
/// data everywhere.
fn seek(file: &File, offset: u64, wanted: i32) -> Option<u64> {
    // SAFETY: the call takes no pointers.
    match u64::try_from(unsafe { libc::lseek(file.as_raw_fd(), offset as i64, wanted) }) {
        Ok(found) => Some(found),
        Err(_) if io::Error::last_os_error().raw_os_error() == Some(libc::ENXIO) => None,
        Err(_) => Some(offset),
    }
}

const PIECE_BYTES: u64 = 1 << 16;
static ZEROS: [u8; 4096] = [0; 4096];
