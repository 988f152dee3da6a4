//! The file system as other crates see it. Their paths are nominal: below the real path of a mount. In a
//! container, they are those that its programs use, and their links are followed.

use std::cell::{RefCell, RefMut};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};
use std::rc::Rc;

use super::contents::Change;
use super::durability::{Scope, WHOLE};
use super::folder::Order;
use super::inode::{Content, Kind};
use super::names::Entry;
use super::{FileSystem, Image, Ino, Trouble};
use crate::channels::Channels;
use crate::errno::Errno;
use crate::shared::random::Random;
use crate::{Discard, Mount, Root};

/// The files of a host. They outlive its programs, and clones refer to the same files.
#[derive(Clone)]
pub struct Files {
    table: Rc<RefCell<FileSystem>>,
    channels: Rc<RefCell<Channels>>,
    tree: u32,
}

impl Files {
    /// Keeps the contents of changed files in a new folder inside `temporary`, which it deletes when dropped.
    pub fn new(temporary: &Path) -> io::Result<Self> {
        FileSystem::new(temporary).map(|table| Self::of(table, Channels::default(), 0))
    }

    /// The same files as the container with this [`Root::tree`] sees them.
    #[must_use]
    pub fn of_tree(&self, tree: u32) -> Self {
        Self { tree, ..self.clone() }
    }

    /// Adds the folders of those mounts that belong to the host, unless they are known.
    pub fn mount(&self, mounts: &[Mount]) -> io::Result<()> {
        for mount in mounts.iter().filter(|mount| mount.is_own()) {
            let image = mount.image.clone().unwrap_or_else(|| Image::of_folder(&mount.real, |_| false));
            self.table().add_root(&mount.real, &mount.shown, image)?;
        }
        Ok(())
    }

    /// Gives the host the tree of a container, unless it has one.
    pub fn mount_root(&self, root: &Root) -> io::Result<()> {
        let mounted = self.table().mount_root(root);
        self.with(|_| Ok(())).and(mounted)
    }

    /// Discards a container's changes, and perhaps its volumes. Nothing happens while a program uses it.
    /// Returns whether anything is left of it or of other containers.
    pub fn remove_root(&self, discard: Discard) -> bool {
        let mut table = self.table();
        if table.has_root() && !table.orphans.is_in_use(self.tree) {
            table.remove_root(discard);
        }
        table.has_root()
    }

    /// The names in a folder in order, each with its `st_mode`.
    pub fn list(&self, folder: &Path) -> io::Result<Vec<(OsString, u32)>> {
        self.with(|table| {
            let inode = table.find(folder)?;
            let all: Vec<_> = table.list(inode, 2, Order::default())?.collect();
            let mut entries = Vec::new();
            for listed in all {
                let name = OsStr::from_bytes(&listed.name);
                let inode = table.find(&folder.join(name)).unwrap_or(Ino(listed.inode));
                entries
                    .push((name.to_owned(), table.kind(inode).bits() | table.inode(inode).attributes.mode));
            }
            entries.sort();
            Ok(entries)
        })
    }

    /// Opens a regular file for reading. No link is followed, since a program may have put one in the way.
    pub fn open(&self, path: &Path) -> io::Result<File> {
        File::open(self.with(|table| find_regular(table, path).and_then(|inode| table.readable_path(inode)))?)
    }

    /// Opens a regular file for changes that bypass the host, such as damage. No program may be running, and
    /// all of the host's changes become durable.
    pub fn open_on_disk(&self, path: &Path) -> io::Result<File> {
        let inode = self.with(|table| find_regular(table, path))?;
        self.table().assume_durable();
        self.table().open_own(inode)
    }

    /// Durably replaces whatever is at a path by a regular file, and creates the folders above it. Fails with
    /// `CrossesDevices` if a link on the way leaves the mount.
    pub fn write(&self, path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
        let inode = self.with(|table| {
            let entry = make_way(table, path)?;
            let inode = match entry.inode {
                // A mounted file cannot be replaced.
                Some(inode) if table.entrance_of(inode).is_some() && table.kind(inode) == Kind::Regular => {
                    table.set_length(&table.operator(), inode, 0)?;
                    inode
                }
                _ => {
                    remove_tree(table, &entry)?;
                    table.create(&table.operator(), &Entry { inode: None, ..entry }, Kind::Regular, mode)?
                }
            };
            let content = &mut table.inode_mut(inode).content;
            if matches!(content, Content::Absent) && bytes.len() <= PENDING_BYTES_MAX {
                *content = Content::Pending(bytes.into());
            } else {
                table.own_path(inode)?;
            }
            table.change(&table.operator(), inode, &Change::Write(0..bytes.len() as u64), 0)?;
            Ok(inode)
        })?;
        let mut table = self.table();
        if matches!(table.inode(inode).content, Content::Own) {
            table.open_own(inode)?.write_all(bytes)?;
        }
        table.sync_now(&Scope::File { inode, range: 0..bytes.len() as u64, is_data_only: false });
        Ok(())
    }

    /// Empties a regular file.
    pub fn truncate(&self, path: &Path) -> io::Result<()> {
        self.with(|table| {
            find_regular(table, path).and_then(|inode| table.set_length(&table.operator(), inode, 0))
        })
    }

    /// Deletes a file or a whole folder, if it exists.
    pub fn remove(&self, path: &Path) -> io::Result<()> {
        self.with(|table| {
            let (Some(Ok(folder)), Some(name)) = (path.parent().map(|it| table.find(it)), path.file_name())
            else {
                return Ok(());
            };
            let entry = table.entry(folder, name.as_bytes())?;
            remove_tree(table, &entry)
        })
    }

    /// The regular files below a folder that the host has created or changed, and that no other container
    /// has mounted.
    pub fn changed_files(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        self.with(|table| {
            let changes = table.find(folder).map(|folder| table.changes(folder))?;
            let own = table.storages_without(|_| true);
            let regular = changes.into_iter().filter(|&(_, inode)| {
                table.kind(inode) == Kind::Regular
                    && table.inode(inode).storage.is_none_or(|it| own.contains(&it))
            });
            Ok(regular.map(|(path, _)| folder.join(path)).collect())
        })
    }

    /// Copies what the host has created or changed below a folder into the real folder `to`.
    pub fn export(&self, folder: &Path, to: &Path) -> io::Result<()> {
        let folder = self.with(|table| table.find(folder))?;
        let changes = self.table().changes(folder);
        self.table().export(changes, to)
    }

    /// Like [`Self::export`], with the unchanged files too. If those exceed `count_max` or `bytes_max`, it
    /// copies nothing and returns `false`.
    pub fn export_whole(&self, folder: &Path, to: &Path, count_max: u64, bytes_max: u64) -> io::Result<bool> {
        let folder = self.with(|table| table.find(folder))?;
        let Some(files) = self.table().whole(folder, count_max, bytes_max) else { return Ok(false) };
        self.table().export(files, to).map(|()| true)
    }

    /// Makes all changes durable, except those whose sync has failed.
    pub fn sync(&self) {
        self.table().sync_now(&Scope::Everything);
    }

    /// The [numbers](crate::DiskUse::file) of the files with contents that are not durable.
    pub fn unsynced(&self) -> Vec<u64> {
        self.table().unsynced().map(|inode| inode.0).collect()
    }

    /// Does what `fsync` does, if the file is one of [`Files::unsynced`].
    pub fn sync_file(&self, number: u64) {
        if self.unsynced().contains(&number) {
            self.table().sync_now(&Scope::File { inode: Ino(number), range: WHOLE, is_data_only: false });
        }
    }

    /// Undoes some or all of the changes that are not durable at this virtual time, and describes them. The
    /// host's program must have been killed.
    pub fn lose_power(&self, now_ns: u64, seed: u64) -> io::Result<Vec<String>> {
        self.lose(now_ns, seed, false)
    }

    /// Like [`Files::lose_power`], but it undoes all of them.
    pub fn lose_all_unsynced(&self, now_ns: u64) -> io::Result<Vec<String>> {
        self.lose(now_ns, 0, true)
    }

    fn lose(&self, now_ns: u64, seed: u64, takes_all: bool) -> io::Result<Vec<String>> {
        self.table().advance_to(now_ns);
        let losses = self.table().lose_power(&Random::new(seed), takes_all)?;
        self.with(|_| Ok(losses))
    }

    /// Whether the latest power loss may have left something that it could have taken. `None` if the
    /// host cannot lose anything.
    pub fn has_spared(&self) -> Option<bool> {
        self.table().disk.has_spared
    }

    /// Deletes what programs have put into /dev/shm, and returns its names.
    pub fn clear_memory(&self) -> io::Result<Vec<PathBuf>> {
        self.with(|table| {
            let roots: Vec<_> =
                table.roots.keys().copied().filter(|&root| table.inode(root).is_in_memory).collect();
            let mut names = Vec::new();
            for root in roots {
                for (path, _) in table.changes(root).into_iter().filter(|(path, _)| path.iter().count() == 1)
                {
                    let entry = table.entry(root, path.as_os_str().as_bytes())?;
                    remove_tree(table, &entry)?;
                    names.push(path);
                }
            }
            names.sort();
            Ok(names)
        })
    }

    /// A copy for a snapshot, which must not be changed. Its size is subtracted from `room_bytes`, and the
    /// error is `QuotaExceeded` if that is not enough.
    pub fn save(&self, room_bytes: &mut u64) -> io::Result<Self> {
        self.table().save(room_bytes).map(|table| Self::of(table, self.channels().clone(), self.tree))
    }

    /// A copy of such a copy.
    pub fn restore(&self) -> io::Result<Self> {
        self.table().restore().map(|table| Self::of(table, self.channels().clone(), self.tree))
    }

    /// Whether a file has had a shared, writable mapping, and so can change without a system call.
    pub fn has_mappings(&self) -> bool {
        !self.table().mapped.is_empty()
    }

    /// Whether the other programs need a step, because one that was killed has closed pipes or Unix sockets.
    pub fn take_hangups(&self) -> bool {
        !self.channels().take_woken().is_empty()
    }

    pub(crate) fn table(&self) -> RefMut<'_, FileSystem> {
        let mut table = self.table.borrow_mut();
        table.viewer = self.tree;
        table
    }

    pub(crate) fn channels(&self) -> RefMut<'_, Channels> {
        self.channels.borrow_mut()
    }

    fn of(table: FileSystem, channels: Channels, tree: u32) -> Self {
        Self { table: Rc::new(RefCell::new(table)), channels: Rc::new(RefCell::new(channels)), tree }
    }

    /// Runs an operation of the table, and gives its error the real cause.
    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut FileSystem) -> Result<T, Errno>) -> io::Result<T> {
        let mut table = self.table();
        let result = work(&mut table);
        match table.take_trouble() {
            Some(Trouble::Machine(why)) => Err(io::Error::other(why)),
            Some(Trouble::Limit) => Err(io::Error::other("the host's files have reached their limit")),
            None => Ok(result?),
        }
    }
}

fn find_regular(table: &mut FileSystem, path: &Path) -> Result<Ino, Errno> {
    let inode = table.find(path)?;
    if table.kind(inode) == Kind::Regular { Ok(inode) } else { Err(Errno::INVAL) }
}

/// Creates the folders above a path, following the links that stay inside its mount.
fn make_way(table: &mut FileSystem, path: &Path) -> Result<Entry, Errno> {
    if table.has_root() {
        return table.resolve(path, true);
    }
    let (root, rest) = table.split_root(path).ok_or(Errno::NOENT)?;
    let (mut folder, mut rest, mut links) = (root, rest.to_owned(), 0);
    loop {
        let mut components = rest.components();
        let (first, after) = (components.next().ok_or(Errno::ISDIR)?, components.as_path().to_owned());
        match first {
            Component::CurDir => {}
            Component::ParentDir if folder != root => folder = table.parent(folder),
            Component::Normal(name) => {
                let entry = table.entry(folder, name.as_bytes())?;
                if after.as_os_str().is_empty() {
                    return Ok(entry);
                }
                let inode = entry
                    .inode
                    .map_or_else(|| table.create(&table.operator(), &entry, Kind::Folder, 0o755), Ok)?;
                if let Some(target) = table.target(inode).filter(|_| links < super::SYMBOLIC_LINKS_MAX) {
                    links += 1;
                    rest = Path::new(OsStr::from_bytes(target)).join(after);
                    continue;
                }
                folder = table.enter(&table.operator(), Some(inode))?;
            }
            _ => return Err(Errno(libc::EXDEV)),
        }
        rest = after;
    }
}

fn remove_tree(table: &mut FileSystem, entry: &Entry) -> Result<(), Errno> {
    let mut unfinished = vec![entry.clone()];
    while let Some(entry) = unfinished.last() {
        match entry.inode {
            Some(inode) if table.kind(inode) == Kind::Folder => {
                let first = table.list(inode, 2, Order::default())?.next();
                if let Some(first) = first {
                    unfinished.push(table.entry(inode, &first.name)?);
                    continue;
                }
                table.remove_folder(&table.operator(), entry)?;
            }
            Some(_) => table.unlink(&table.operator(), entry)?,
            None => {}
        }
        unfinished.pop();
    }
    Ok(())
}

const PENDING_BYTES_MAX: usize = 64 << 10;
