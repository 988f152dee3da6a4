//! Disk rollback: a server restarts from an older copy of its data folder, as after restoring a virtual
//! machine.

use std::path::{Path, PathBuf};
use std::{fs, io};

use ovid_agent::sorted::SortedMap;

/// The copy of each server's data folder that the next rollback uses.
#[derive(Debug, Default)]
pub(super) struct Copies(SortedMap<usize, PathBuf>);

impl Copies {
    /// Copies the `data` of a stopped server to `to`, unless the server has a copy.
    pub(super) fn take(&mut self, server: usize, data: &Path, to: PathBuf) -> io::Result<()> {
        if data.exists() && !self.0.contains_key(&server) {
            copy(data, &to)?;
            self.0.insert(server, to);
        }
        Ok(())
    }

    /// Moves a server's copy to its empty `data` folder. Returns `false` if it has no copy.
    pub(super) fn restore(&mut self, server: usize, data: &Path) -> io::Result<bool> {
        let Some(from) = self.0.remove(&server) else { return Ok(false) };
        copy(&from, data)?;
        fs::remove_dir_all(from).map(|()| true)
    }
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if entry.file_type()?.is_dir() {
            copy(&from, &to)?;
        } else {
            fs::copy(from, to)?;
        }
    }
    Ok(())
}
