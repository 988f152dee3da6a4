//! One file of an image, and its path.

use std::ffi::OsString;
use std::path::{Component, Path, PathBuf};

use anyhow::ensure;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Node {
    pub(super) kind: Kind,
    pub(super) mode: u32,
    pub(super) user: u32,
    pub(super) group: u32,
    pub(super) modified_seconds: i64,
    /// The number of the highest layer that has it, or something in it.
    #[serde(skip)]
    pub(super) layer: usize,
    /// How many further names it has in the image.
    #[serde(skip)]
    pub(super) other_links: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Kind {
    Folder,
    /// The number and the length of its contents.
    File(u64, u64),
    Link(OsString),
}

/// The relative form of a path in an archive.
pub(super) fn inside(path: &Path) -> anyhow::Result<PathBuf> {
    ensure!(path.as_os_str().len() <= PATH_BYTES_MAX, "a path is longer than {PATH_BYTES_MAX} bytes");
    let mut clean = PathBuf::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => clean.push(name),
            Component::ParentDir => ensure!(clean.pop(), "the path {} leaves its root", path.display()),
            _ => {}
        }
    }
    Ok(clean)
}

pub(super) const ENTRIES_MAX: u64 = 2_000_000;
pub(super) const PATH_BYTES_MAX: usize = 4095;
