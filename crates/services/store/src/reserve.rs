//! The reserve: a preallocated file without contents, which holds disk space for a log.
//!
//! The reserve is released in small steps, and only when a write has just failed for lack of space. Another
//! program that keeps filling the disk therefore has little chance to take the released space.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::path::Path;

use ovid_agent::private;
use rustix::fs::{FallocateFlags, fallocate};

use super::capacity::Capacity;

/// The name of the file.
pub const RESERVE: &str = "reserve";

/// Grows the reserve in `folder` to `bytes`, as far as the disk allows. Returns whether the space sufficed.
pub(super) fn fill(folder: &Path, bytes: u64) -> bool {
    let path = folder.join(RESERVE);
    let held = fs::metadata(&path).map_or(0, |file| file.len());
    if held >= bytes {
        return true;
    }
    let possible = Capacity::of(folder).map_or(bytes, |capacity| bytes.min(held + capacity.free_bytes));
    if possible == held {
        return false;
    }
    let file = private::file().create(true).truncate(false).open(path);
    // Any other error means that the file system does not support a reserve, not that it is full.
    let lacks_space = file.and_then(|file| allocate(&file, possible)).is_err_and(|error| is_no_space(&error));
    possible == bytes && !lacks_space
}

/// Runs an idempotent `operation`. While it fails for lack of space, releases a part of the reserve in
/// `folder` and runs it again. The operation must not be a sync, which is never retried.
pub(super) fn draw<T>(folder: &Path, mut operation: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match operation() {
            Err(error) if is_no_space(&error) && release(folder).unwrap_or(false) => {}
            result => return result,
        }
    }
}

/// Shrinks the reserve by one step. Returns `false` if it was empty.
fn release(folder: &Path) -> io::Result<bool> {
    let file = OpenOptions::new().write(true).open(folder.join(RESERVE))?;
    let held = file.metadata()?.len();
    file.set_len(held.saturating_sub(STEP_BYTES))?;
    Ok(held > 0)
}

/// Extends a file with zeros to `len`, and allocates disk space for all of it.
pub(super) fn allocate(file: &File, len: u64) -> io::Result<()> {
    match fallocate(file, FallocateFlags::empty(), 0, len) {
        Ok(()) => Ok(()),
        // Some file systems do not support `fallocate`, so fall back to setting the length.
        Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS) => {
            file.set_len(len.max(file.metadata()?.len()))
        }
        Err(error) => Err(error.into()),
    }
}

/// Whether an error says that the disk or the user's disk quota is full.
pub(super) fn is_no_space(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

const STEP_BYTES: u64 = 256 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lack_of_space_draws_on_the_reserve_and_only_until_it_is_empty() {
        let folder = tempfile::tempdir().expect("a scratch folder");
        let steps = || fs::metadata(folder.path().join(RESERVE)).expect("a reserve").len() / STEP_BYTES;
        let fail = |kind: ErrorKind, times: usize| {
            let mut errors = std::iter::repeat_n(kind, times);
            draw(folder.path(), || errors.next().map_or(Ok(()), |kind| Err(kind.into())))
        };
        assert!(fill(folder.path(), 8 * STEP_BYTES));
        assert_eq!((fail(ErrorKind::PermissionDenied, 1).is_ok(), steps()), (false, 8));
        assert_eq!((fail(ErrorKind::StorageFull, 3).is_ok(), steps()), (true, 5));
        assert_eq!((fail(ErrorKind::QuotaExceeded, 6).is_ok(), steps()), (false, 0));
        assert_eq!((fill(folder.path(), 8 * STEP_BYTES), steps()), (true, 8));
    }
}
