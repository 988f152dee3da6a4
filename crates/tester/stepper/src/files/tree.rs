//! What one container sees of a file system: the storage of its root, and which files its mounts cover.
//!
//! Containers that share a volume are trees of one file system. They have the same inodes there, and with
//! those the same locks, notifications and Unix sockets. Each [`Files`](super::Files) acts for one tree.
//!
//! A descriptor tells only its inode. So if a tree shows a file at several paths, its path and its mount are
//! those through which it was last looked up.

use std::path::PathBuf;

use ovid_sorted::{SortedMap, SortedSet};

use super::inode::Caller;
use super::{FileSystem, Ino, Name};
use crate::errno::Errno;

#[derive(Clone)]
pub(super) struct Tree {
    pub(super) root: Mount,
    /// By their points, which are the files that they cover.
    pub(super) mounts: SortedMap<Ino, Mount>,
    /// The point of each top, unless that was last reached by its own name.
    pub(super) entrances: SortedMap<Ino, Ino>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Mount {
    pub(super) point: Ino,
    /// A file of a storage, and mostly its first.
    pub(super) top: Ino,
    pub(super) is_read_only: bool,
    pub(super) is_executable: bool,
}

/// A line in the host's table of mounts.
pub(crate) struct MountInfo {
    pub(crate) path: PathBuf,
    pub(crate) device: (u32, u32),
    pub(crate) is_read_only: bool,
    pub(crate) is_executable: bool,
}

impl Tree {
    pub(super) fn all_mounts(&self) -> impl Iterator<Item = &Mount> {
        self.mounts.values().chain([&self.root])
    }
}

impl FileSystem {
    /// In the order of their paths.
    pub(crate) fn mount_table(&self) -> Vec<MountInfo> {
        let mounts = self.tree().into_iter().flat_map(Tree::all_mounts);
        let lines = mounts.filter(|it| !self.is_deleted(it.point)).map(|mount| MountInfo {
            path: self.shown_path(mount.point),
            device: self.device(mount.top),
            is_read_only: mount.is_read_only,
            is_executable: mount.is_executable,
        });
        let mut lines: Vec<_> = lines.collect();
        lines.sort_by(|one, other| one.path.cmp(&other.path));
        lines
    }

    pub(super) fn tree(&self) -> Option<&Tree> {
        self.trees.get(&self.viewer)
    }

    /// What a folder's entry with this inode leads to.
    pub(super) fn covering(&self, inode: Ino) -> Ino {
        self.tree().and_then(|tree| tree.mounts.get(&inode)).map_or(inode, |mount| mount.top)
    }

    /// The same for a path that is being followed through `folder`.
    pub(super) fn cross(&mut self, folder: Ino, inode: Ino) -> Ino {
        let top = self.covering(inode);
        let entrance = Some(inode).filter(|&it| it != top);
        // A mount can show a folder that contains its own point.
        if self.entrance_of(top) != entrance && !self.is_within(folder, top) {
            let entrances = &mut self.trees.get_mut(&self.viewer).expect("it has a mount").entrances;
            match entrance {
                Some(point) => entrances.insert(top, point),
                None => entrances.remove(&top),
            };
        }
        top
    }

    pub(super) fn entrance_of(&self, top: Ino) -> Option<Ino> {
        self.tree()?.entrances.get(&top).copied()
    }

    /// The folder and the name of a file in this tree.
    pub(super) fn place_of(&self, inode: Ino) -> Option<&(Ino, Name)> {
        self.inodes.get(&self.entrance_of(inode).unwrap_or(inode))?.place.as_ref()
    }

    /// Whether a link or a rename between two files stays within one mount.
    pub(super) fn is_one_mount(&self, one: Ino, other: Ino) -> bool {
        let storage = |inode| (self.inode(inode).storage, self.inode(inode).is_in_memory);
        storage(one) == storage(other) && self.mount_of(one) == self.mount_of(other)
    }

    /// Only ovid itself can change a read-only mount.
    pub(super) fn check_writable(&self, caller: &Caller, inode: Ino) -> Result<(), Errno> {
        if caller.program != 0 && self.mount_of(inode).is_some_and(|mount| mount.is_read_only) {
            return Err(Errno(libc::EROFS));
        }
        Ok(())
    }

    pub(super) fn may_execute(&self, inode: Ino) -> bool {
        self.mount_of(inode).is_none_or(|mount| mount.is_executable)
    }

    /// The storages of this tree that none of the selected other trees has.
    pub(super) fn storages_without(&self, selects: impl Fn(u32) -> bool) -> SortedSet<Ino> {
        let storages = |tree: &Tree| -> SortedSet<_> {
            tree.all_mounts().filter_map(|mount| self.inode(mount.top).storage).collect()
        };
        let mut own = self.tree().map_or_default(storages);
        for (_, tree) in self.trees.iter().filter(|&(&id, _)| id != self.viewer && selects(id)) {
            let other = storages(tree);
            own.retain(|storage| !other.contains(storage));
        }
        own
    }

    fn mount_of(&self, mut inode: Ino) -> Option<Mount> {
        let tree = self.tree()?;
        while inode != tree.root.top {
            if let Some(point) = tree.entrances.get(&inode) {
                return Some(tree.mounts[point]);
            }
            inode = self.inodes.get(&inode)?.place.as_ref()?.0;
        }
        Some(tree.root)
    }
}
