//! Copies of a file system, for snapshots and for the results of a run. They cost only what has changed.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use ovid_sorted::{SortedMap, SortedSet};

use super::inode::{Content, Kind, Source};
use super::{FileSystem, Ino, sparse, store};

impl FileSystem {
    /// A copy that must never change, with its own copy of each own file. Fails if these need more than
    /// `room_bytes`, from which it subtracts them.
    pub(super) fn save(&self, room_bytes: &mut u64) -> io::Result<Self> {
        let mut copy = self.restore()?;
        for (&number, inode) in &self.inodes {
            if inode.kind == Kind::Regular && matches!(inode.content, Content::Own) {
                let bytes = store::copy_file(&self.store.path(number), &copy.store.path(number))?;
                *room_bytes = room_bytes.checked_sub(bytes).ok_or(io::ErrorKind::QuotaExceeded)?;
                copy.inode_mut(number).content = Content::Own;
            }
        }
        Ok(copy)
    }

    /// A copy of a saved file system, which shares its files until it changes them.
    pub(super) fn restore(&self) -> io::Result<Self> {
        let mut copy = self.clone();
        copy.store = Rc::new(self.store.sibling()?);
        for inode in copy.inodes.values_mut().filter(|inode| matches!(inode.content, Content::Own)) {
            inode.content = match inode.kind {
                Kind::Regular => {
                    Content::Shared { source: Source::Snapshot(Rc::clone(&self.store)), is_lent: false }
                }
                _ => Content::Absent,
            };
        }
        for inode in self.disk.shadowed() {
            store::copy_file(&self.store.shadow_path(inode), &copy.store.shadow_path(inode))?;
        }
        copy.reopen_watchers()?;
        Ok(copy)
    }

    /// What the host has created or changed below a folder, with relative paths. A folder precedes its files.
    pub(super) fn changes(&self, folder: Ino) -> Vec<(PathBuf, Ino)> {
        let (mut changes, mut unvisited) = (Vec::new(), vec![(PathBuf::new(), folder)]);
        // Several mounts can show one folder.
        let mut seen = SortedSet::from([folder]);
        while let Some((path, folder)) = unvisited.pop() {
            for (path, inode) in self.children(&path, folder) {
                if self.kind(inode) == Kind::Folder && seen.insert(inode) {
                    unvisited.push((path.clone(), inode));
                }
                if self.inode(inode).version > 0 {
                    changes.push((path, inode));
                }
            }
        }
        changes
    }

    /// Like [`Self::changes`], with the unchanged files too. `None` if those exceed one of the limits. What
    /// the user cannot read is left out.
    pub(super) fn whole(
        &mut self,
        folder: Ino,
        mut count_max: u64,
        mut bytes_max: u64,
    ) -> Option<Vec<(PathBuf, Ino)>> {
        let (mut all, mut unvisited) = (Vec::new(), vec![(PathBuf::new(), folder)]);
        let mut seen = SortedSet::from([folder]);
        while let Some((path, folder)) = unvisited.pop() {
            let unseen = self.inode(folder).entries.rest_of_image().map_or(0, |rest| rest.len() as u64);
            if unseen > count_max {
                return None;
            } else if self.adopt_all(folder).is_err() {
                self.take_trouble();
            }
            for (path, inode) in self.children(&path, folder) {
                if self.inode(inode).version == 0 {
                    count_max = count_max.checked_sub(1)?;
                    bytes_max = bytes_max.checked_sub(self.length(inode).unwrap_or(0))?;
                    if self.kind(inode) == Kind::Regular && self.readable_path(inode).is_err() {
                        self.take_trouble();
                        continue;
                    }
                }
                if self.kind(inode) == Kind::Folder && seen.insert(inode) {
                    unvisited.push((path.clone(), inode));
                }
                all.push((path, inode));
            }
        }
        Some(all)
    }

    /// Writes such a list of files into a real folder, without pipes and sockets.
    pub(super) fn export(&mut self, files: Vec<(PathBuf, Ino)>, to: &Path) -> io::Result<()> {
        fs::create_dir_all(to)?;
        let mut exported = SortedMap::new();
        for (path, inode) in files {
            let path = to.join(path);
            let written =
                fs::create_dir_all(path.parent().unwrap_or(to)).and_then(|()| match exported.get(&inode) {
                    Some(first) if self.kind(inode) == Kind::Regular => fs::hard_link(first, &path),
                    _ => self.export_file(inode, &path),
                });
            match written {
                // A host's tree can be deeper than a real path can be long.
                Err(error) if error.kind() == io::ErrorKind::InvalidFilename => {}
                Err(error) => return Err(store::explain(&path, &error)),
                Ok(()) => drop(exported.insert(inode, path)),
            }
        }
        Ok(())
    }

    /// The entries of a folder that have an inode, each with its path.
    fn children(&self, path: &Path, folder: Ino) -> Vec<(PathBuf, Ino)> {
        let entries = self.inode(folder).entries.all();
        entries.map(|(name, inode)| (path.join(OsStr::from_bytes(name)), self.covering(inode))).collect()
    }

    fn export_file(&mut self, inode: Ino, path: &Path) -> io::Result<()> {
        match self.kind(inode) {
            Kind::Folder => fs::create_dir_all(path),
            Kind::Link => symlink(OsStr::from_bytes(self.target(inode).unwrap_or_default()), path),
            Kind::Regular => {
                let copy = File::create_new(path)?;
                copy.set_permissions(Permissions::from_mode(
                    self.inode(inode).attributes.mode & 0o777 | 0o600,
                ))?;
                sparse::copy_all(&File::open(self.readable_path(inode)?)?, &copy).map(drop)
            }
            Kind::Pipe | Kind::Socket | Kind::Device => Ok(()),
        }
    }
}
