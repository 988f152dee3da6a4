//! Replaces `files` on the platforms that have no stepper.

pub(crate) mod root;

use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use crate::{Discard, FileAttributes, Mount, Root};

/// The files with which a host's folder would start.
#[derive(Clone, Debug)]
pub struct Image(());

/// The files of a host. None can exist on this platform.
#[derive(Clone)]
pub struct Files(Infallible);

impl Image {
    /// Reads nothing.
    pub fn of_folder(_: &Path, _: impl Fn(&Path) -> bool) -> Self {
        Self(())
    }

    /// Reads nothing.
    pub fn of_project(_: &Path, _: &Path, _: impl Fn(&Path) -> bool) -> io::Result<Self> {
        Ok(Self(()))
    }

    /// Reads nothing.
    pub fn of_machine(
        _: &Path,
        _: &Path,
        _: &[PathBuf],
        _: &Path,
        _: impl Fn(&Path) -> bool,
    ) -> io::Result<Self> {
        Ok(Self(()))
    }

    /// Reads nothing.
    pub fn of_root(_: &Path, _: impl Fn(&Path) -> Option<FileAttributes>) -> io::Result<Self> {
        Ok(Self(()))
    }

    /// Reads nothing.
    pub fn part(&self, _: &Path) -> io::Result<Self> {
        Ok(Self(()))
    }

    /// There are none.
    pub fn first_files(&self) -> Vec<PathBuf> {
        Vec::new()
    }
}

impl Files {
    /// Always fails with `Unsupported`.
    pub fn new(_: &Path) -> io::Result<Self> {
        let why = "virtual time needs Linux on x86-64 or aarch64, and a build of ovid for glibc";
        Err(io::Error::new(io::ErrorKind::Unsupported, why))
    }

    /// Cannot be called.
    pub fn mount(&self, _: &[Mount]) -> io::Result<()> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn open(&self, _: &Path) -> io::Result<File> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn open_on_disk(&self, _: &Path) -> io::Result<File> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn write(&self, _: &Path, _: &[u8], _: u32) -> io::Result<()> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn truncate(&self, _: &Path) -> io::Result<()> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn remove(&self, _: &Path) -> io::Result<()> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn changed_files(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn export_whole(&self, _: &Path, _: &Path, _: u64, _: u64) -> io::Result<bool> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn export(&self, _: &Path, _: &Path) -> io::Result<()> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn sync(&self) {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn mount_root(&self, _: &Root) -> io::Result<()> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn remove_root(&self, _: Discard) -> bool {
        match self.0 {}
    }

    /// Cannot be called.
    #[must_use]
    pub fn of_tree(&self, _: u32) -> Self {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn list(&self, _: &Path) -> io::Result<Vec<(std::ffi::OsString, u32)>> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn lose_power(&self, _: u64, _: u64) -> io::Result<Vec<String>> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn unsynced(&self) -> Vec<u64> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn sync_file(&self, _: u64) {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn has_spared(&self) -> Option<bool> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn clear_memory(&self) -> io::Result<Vec<PathBuf>> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn save(&self, _: &mut u64) -> io::Result<Self> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn lose_all_unsynced(&self, _: u64) -> io::Result<Vec<String>> {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn has_mappings(&self) -> bool {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn take_hangups(&self) -> bool {
        match self.0 {}
    }

    /// Cannot be called.
    pub fn restore(&self) -> io::Result<Self> {
        match self.0 {}
    }
}
