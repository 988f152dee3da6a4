//! The entries of one folder: those that have an inode, over those that are still only in the image.

use std::hash::Hasher as _;
use std::io;
use std::sync::Arc;

use ovid_sorted::{SortedMap, SortedSet};

use super::image::Node;
use super::{Ino, Name};
use crate::FixedHasher;
use crate::shared::random::Random;

#[derive(Clone, Default)]
pub(super) struct Entries {
    /// By hash and name, each with whether it is a folder.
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

    /// The entries that have an inode.
    pub(super) fn all(&self) -> impl Iterator<Item = (&[u8], Ino)> {
        self.own.iter().map(|((_, name), (inode, _))| (&name[..], *inode))
    }

    /// The same with their positions, from one on. `.` and `..` have the positions 0 and 1.
    pub(super) fn starting_at(&self, position: u64, order: Order) -> impl Iterator<Item = (u64, &[u8], Ino)> {
        let first = position.saturating_sub(2).min(HASHES);
        let hash = if order.is_descending { order.start + HASHES - first + 1 } else { order.start + first };
        let split = (hash % HASHES, Name::new());
        let around = self.own.range(&split..).chain(self.own.range(..&split));
        let (up, down) = if order.is_descending { (None, Some(around.rev())) } else { (Some(around), None) };
        let entries = up.into_iter().flatten().chain(down.into_iter().flatten());
        let entries =
            entries.map(move |((hash, name), (inode, _))| (2 + order.rank(*hash), &name[..], *inode));
        entries.take_while(move |entry| entry.0 >= 2 + first)
    }
}

/// An order of all folders. It begins at some hash, and goes up or down from there, so any three names come
/// in each of their orders for some seed. A listing can continue at a position without sorting the folder.
#[derive(Clone, Copy, Default)]
pub(crate) struct Order {
    start: u64,
    is_descending: bool,
}

impl Order {
    /// The seed 0 gives the plain order.
    pub(crate) fn of(seed: u64) -> Self {
        let bits = if seed == 0 { 0 } else { Random::new(seed).number() };
        Self { start: bits % HASHES, is_descending: bits >> 63 == 1 }
    }

    /// How many hashes come before this one.
    fn rank(self, hash: u64) -> u64 {
        let (from, to) = if self.is_descending { (hash, self.start) } else { (self.start, hash) };
        (to + HASHES - from) % HASHES
    }
}

/// As on ext4, the order of a listing follows a hash of the names, so a position stays valid when other
/// entries come and go.
fn key(name: &[u8]) -> (u64, Name) {
    let mut hasher = FixedHasher::default();
    hasher.write(name);
    (hasher.finish() >> 34, name.to_vec())
}

const HASHES: u64 = 1 << 30;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_continues_at_any_position_and_three_names_come_in_every_order() {
        let mut entries = Entries::default();
        for (inode, name) in (1..).zip(["a", "b", "c"]) {
            entries.set(name.as_bytes(), Some((Ino(inode), false)));
        }
        let mut orders = SortedSet::new();
        for order in (0..400).map(Order::of) {
            let all: Vec<_> = entries.starting_at(0, order).collect();
            for (place, &(position, ..)) in all.iter().enumerate() {
                assert_eq!(entries.starting_at(position, order).collect::<Vec<_>>(), all[place..]);
                assert_eq!(entries.starting_at(position + 1, order).collect::<Vec<_>>(), all[place + 1..]);
            }
            orders.insert(all.iter().map(|entry| entry.1).collect::<Vec<_>>().concat());
        }
        assert_eq!(Vec::from_iter(orders), ["abc", "acb", "bac", "bca", "cab", "cba"].map(str::as_bytes));
    }
}
