//! The folder for the files of the runs that are under way.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

/// Dropping it removes the folder.
pub struct Scratch(PathBuf);

impl Scratch {
    pub fn new(store: &Path) -> anyhow::Result<Self> {
        let folder = store.join(format!(".running-{}", std::process::id()));
        // A process with the same id may have been killed before it could remove its folder.
        let _ = fs::remove_dir_all(&folder);
        fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
        Ok(Self(folder))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}
