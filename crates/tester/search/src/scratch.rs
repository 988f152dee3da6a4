//! The folder for the files of the runs that are under way.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

use crate::store::{self, Lease};

/// Dropping it removes the folder. If the command is killed, the next one does.
pub struct Scratch {
    folder: PathBuf,
    lease: Option<Lease>,
}

impl Scratch {
    pub fn new(store: &Path) -> anyhow::Result<Self> {
        store::remove_abandoned(store);
        let names = (store::unique_number()..).map(|number| format!("{}{number}", store::RUNNING));
        let lease = Lease::new(store, names)
            .with_context(|| format!("cannot create a folder in {}", store.display()))?;
        Ok(Self { folder: lease.folder.clone(), lease: Some(lease) })
    }

    pub fn path(&self) -> &Path {
        &self.folder
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // The lock goes last, so that another command can finish this work. NFS cannot remove an open file.
        let entries = fs::read_dir(&self.folder).into_iter().flatten().flatten();
        entries
            .filter(|it| it.file_type().is_ok_and(|it| it.is_dir()))
            .for_each(|it| store::remove_tree(&it.path()));
        self.lease = None;
        store::remove_tree(&self.folder);
    }
}
