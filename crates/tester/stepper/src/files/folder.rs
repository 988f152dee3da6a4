//! The entries of one folder: those that have an inode, over those that are still only in the image.

use std::hash::Hasher as _;
use std::io;
use std::sync::Arc;

use ovid_sorted::{SortedMap, SortedSet};

use super::image::Node;
use super::{Ino, Name};
use crate::FixedHasher;

#[derive(Clone, Default)]
pub(super) struct Entries {
    /// By position and name, each with whether it is a folder.
    own: SortedMap<(u64, Name), (Ino, bool)>,
    own_folders: u64,
    image: Option<Arc<Node>>,
    /// The names of the image that have got an inode, which may have been renamed or deleted since.
    hidden: SortedSet<Name>,
    hidden_folders: u64,
}

impl Entries {
    pub(super) fn of_image(node: Arc<Node>) -> Self {
        Self { image: Some(node), ..Self::default() }
    }

    pub(super) fn find(&self, name: &[u8]) -> Option<Ino> {
        self.own.get(&key(name)).map(|&(inode, _)| inode)
    }

    pub(super) fn find_in_image(&self, name: &[u8]) -> io::Result<Option<Arc<Node>>> {
        match &self.image {
            Some(image) if !self.hidden.contains(name) => image.find(name),
            _ => Ok(None),
        }
    }

    /// The entries that have no inode yet.
    pub(super) fn rest_of_image(&self) -> io::Result<Vec<(Name, Arc<Node>)>> {
        let Some(image) = &self.image else { return Ok(Vec::new()) };
        let rest = image.listing()?.nodes.iter().filter(|(name, _)| !self.hidden.contains(*name));
        Ok(rest.map(|(name, node)| (name.clone(), Arc::clone(node))).collect())
    }

    pub(super) fn hide_in_image(&mut self, name: &[u8], node: &Node) {
        let is_new = self.hidden.insert(name.to_vec());
        assert!(is_new, "an entry of an image gets one inode");
        self.hidden_folders += u64::from(node.is_folder());
    }

    /// Call this when all entries have an inode.
    pub(super) fn drop_image(&mut self) {
        self.image = None;
        self.hidden.clear();
        self.hidden_folders = 0;
    }

    /// Returns the inode that the name had.
    pub(super) fn set(&mut self, name: &[u8], entry: Option<(Ino, bool)>) -> Option<Ino> {
        let old = match entry {
            Some((inode, is_folder)) => {
                self.own_folders += u64::from(is_folder);
                self.own.insert(key(name), (inode, is_folder))
            }
            None => self.own.remove(&key(name)),
        };
        let (inode, was_folder) = old?;
        self.own_folders -= u64::from(was_folder);
        Some(inode)
    }

    pub(super) fn folder_count(&self) -> io::Result<u64> {
        let Some(image) = &self.image else { return Ok(self.own_folders) };
        Ok(self.own_folders + image.listing()?.folder_count - self.hidden_folders)
    }

    /// The entries that have an inode, from a position on.
    pub(super) fn starting_at(&self, position: u64) -> impl Iterator<Item = (u64, &[u8], Ino)> {
        let entries = self.own.range((position, Name::new())..);
        entries.map(|((position, name), (inode, _))| (*position, &name[..], *inode))
    }
}

/// As on ext4, the order of a listing follows a hash of the names, so a position stays valid when other
/// entries come and go. `.` and `..` have the positions 0 and 1.
fn key(name: &[u8]) -> (u64, Name) {
    let mut hasher = FixedHasher::default();
    hasher.write(name);
    (2 + (hasher.finish() >> 34), name.to_vec())
}
