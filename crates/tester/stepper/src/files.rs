//! The file system of a host: one table of inodes, which knows nothing about tracing.
//!
//! The table has the [`names`], links, [`attributes`] and space of all files in the host's own folders. Each
//! of these folders starts as an [`image`] that many hosts share, and an entry gets an inode when it is first
//! used. The [`contents`] of a file stay in a real file, so that the kernel can read, map, lock and execute
//! them. That file is the image's until the host changes it, and is then copied into the host's [`store`].
//! A container's only folder is its [`root`], which [`mounts`] turns into a [`tree`].
//!
//! [`durability`] decides what a power loss takes. It undoes changes to metadata with the [`journal`], and
//! changes to data with the [`page_cache`]. [`watches`] are the state of inotify. [`orphans`] frees deleted
//! files, [`copies`] serves snapshots and results, and [`handle`] is what other crates see.
//!
//! **Invariants.**
//! - An entry of a folder and the name in its inode exist together. Only `set_entry` changes them.
//! - Inode numbers count up in the order of first use, and are not reused.
//! - No file of an image or of a snapshot is ever changed or locked.
//! - No result depends on a real path, on the real clock, or on the real file system.

#![expect(
    clippy::cast_possible_truncation,
    clippy::cast_possible_wrap,
    reason = "offsets are below 2^63, and both architectures have 64 bits"
)]

pub(crate) mod attributes;
pub(crate) mod contents;
mod copies;
pub(crate) mod durability;
mod extents;
pub(crate) mod folder;
mod handle;
mod image;
pub(crate) mod inode;
mod journal;
pub(crate) mod mounts;
pub(crate) mod names;
mod orphans;
mod page_cache;
pub(crate) mod root;
pub(crate) mod sparse;
mod store;
#[cfg(test)]
mod tests;
pub(crate) mod tree;
pub(crate) mod watches;

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use ovid_sorted::{SortedMap, SortedSet};

use self::durability::Disk;
pub use self::handle::Files;
pub use self::image::Image;
use self::inode::{Caller, Content, Inode, Kind};
use self::mounts::Storage;
use self::orphans::Orphans;
use self::store::Store;
use self::tree::Tree;
use self::watches::Watches;
use crate::EPOCH_NS;
use crate::errno::Errno;
use crate::sys::DELETED;

#[derive(Clone)]
pub(crate) struct FileSystem {
    inodes: SortedMap<Ino, Inode>,
    next_inode: Ino,
    roots: SortedMap<Ino, Root>,
    /// Those of the containers, and the one for which the table is being used.
    trees: SortedMap<u32, Tree>,
    viewer: u32,
    /// What they can mount, by its first inode.
    storages: SortedMap<Ino, Storage>,
    /// The real folders of its earlier roots, from which its volumes may still have files.
    former_images: SortedSet<PathBuf>,
    store: Rc<Store>,
    /// The files of images that programs have been given, by their trees and their real paths.
    lent: SortedMap<u32, SortedMap<PathBuf, Ino>>,
    /// The files that were copied for writing after a program had opened the shared original.
    superseded: Vec<Ino>,
    /// The space that the host's changes take, and its limit.
    used_pages: u64,
    pages_max: u64,
    /// The files that have a shared, writable mapping.
    mapped: SortedSet<Ino>,
    disk: Disk,
    orphans: Orphans,
    watches: Watches,
    trouble: Option<Trouble>,
    changed: Changed,
}

/// The inodes whose status or entries may have changed since [`FileSystem::take_changed`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Changed {
    Nothing,
    /// Only this regular file, so all paths still lead to the same inodes.
    File(Ino),
    Anything,
}

/// The number of an inode, as `stat` shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ino(pub(crate) u64);

/// One component of a path.
pub(crate) type Name = Vec<u8>;

/// Why a run cannot continue. The program must not be blamed for the error that its call returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Trouble {
    /// The host's files have reached their limit.
    Limit,
    /// The real file system has failed, as the text explains.
    Machine(String),
}

/// One of the host's own folders.
#[derive(Clone)]
struct Root {
    /// The real path of its mount. It only serves as a name: paths below it are *nominal*.
    nominal: PathBuf,
    shown: PathBuf,
    image: Image,
}

impl FileSystem {
    /// A file system without folders, which keeps its real files in a new folder inside `temporary`.
    pub(crate) fn new(temporary: &Path) -> io::Result<Self> {
        Ok(Self {
            inodes: SortedMap::new(),
            next_inode: FIRST_INODE,
            roots: SortedMap::new(),
            trees: SortedMap::new(),
            viewer: 0,
            storages: SortedMap::new(),
            store: Rc::new(Store::new(temporary)?),
            lent: SortedMap::new(),
            former_images: SortedSet::new(),
            superseded: Vec::new(),
            used_pages: 0,
            pages_max: u64::MAX,
            mapped: SortedSet::new(),
            disk: Disk::default(),
            orphans: Orphans::default(),
            watches: Watches::default(),
            trouble: None,
            changed: Changed::Nothing,
        })
    }

    /// Adds one of the host's own folders, unless it is known or is inside a known one.
    pub(crate) fn add_root(&mut self, nominal: &Path, shown: &Path, image: Image) -> io::Result<()> {
        if self.roots.values().any(|root| nominal.starts_with(&root.nominal)) {
            return Ok(());
        }
        let mut inode = Inode::of_image(&image.root(), None)?;
        inode.is_in_memory = shown == Path::new("/dev/shm");
        if ["/tmp", "/var/tmp", "/dev/shm"].map(Path::new).contains(&shown) {
            inode.attributes.mode = 0o1777;
        }
        let number = self.insert(inode);
        self.roots.insert(number, Root { nominal: nominal.to_owned(), shown: shown.to_owned(), image });
        Ok(())
    }

    pub(crate) fn set_limit(&mut self, bytes: u64) {
        self.pages_max = bytes / PAGE;
    }

    pub(crate) fn take_trouble(&mut self) -> Option<Trouble> {
        self.trouble.take()
    }

    pub(crate) fn take_changed(&mut self) -> Changed {
        std::mem::replace(&mut self.changed, Changed::Nothing)
    }

    pub(crate) fn has(&self, inode: Ino) -> bool {
        self.inodes.contains_key(&inode)
    }

    /// Whether a real path belongs to this file system or to one of its copies, and not to an image.
    pub(crate) fn is_in_store(&self, real: &Path) -> bool {
        self.store.inode_of(real).is_some()
    }

    /// The real folder of this file system and of all its copies, and those of its images.
    pub(crate) fn real_folders(&self) -> (PathBuf, Vec<PathBuf>) {
        let copies = self.storages.values().filter_map(|storage| storage.origin.source.image());
        let images = self.roots.values().map(|root| &root.image).chain(copies);
        let images = images.flat_map(Image::real_folders).chain(self.former_images.iter().cloned());
        (self.store.family().to_owned(), images.collect())
    }

    pub(crate) fn kind(&self, inode: Ino) -> Kind {
        self.inode(inode).kind
    }

    /// The target of a symbolic link.
    pub(crate) fn target(&self, inode: Ino) -> Option<&[u8]> {
        self.inode(inode).target.as_deref()
    }

    /// Checks that a path can continue below a file.
    pub(crate) fn enter(&self, caller: &Caller, inode: Option<Ino>) -> Result<Ino, Errno> {
        let inode = inode.ok_or(Errno::NOENT)?;
        if self.kind(inode) != Kind::Folder {
            return Err(Errno::NOTDIR);
        }
        self.check_access(caller, inode, inode::EXECUTE)?;
        Ok(inode)
    }

    /// Finds what an entry of a folder leads to.
    pub(crate) fn look_up(&mut self, folder: Ino, name: &[u8]) -> Result<Option<Ino>, Errno> {
        Ok(self.look_up_covered(folder, name)?.map(|inode| self.cross(folder, inode)))
    }

    /// Finds an entry whatever is mounted there, and gives it an inode if it has only been in the image.
    fn look_up_covered(&mut self, folder: Ino, name: &[u8]) -> Result<Option<Ino>, Errno> {
        if name.len() > NAME_BYTES_MAX {
            return Err(Errno(libc::ENAMETOOLONG));
        }
        let entries = &self.inode(folder).entries;
        if let Some(inode) = entries.find(name) {
            return Ok(Some(inode));
        }
        let found = entries.find_in_image(name);
        let Some(node) = self.or_trouble(found)? else { return Ok(None) };
        self.adopt(folder, name, &node).map(Some)
    }

    /// The file at a nominal path that has no links, `.` or `..`. A container's path may have them.
    pub(crate) fn find(&mut self, nominal: &Path) -> Result<Ino, Errno> {
        if self.has_root() {
            return self.resolve(nominal, false)?.inode.ok_or(Errno::NOENT);
        }
        let (mut inode, rest) = self.split_root(nominal).ok_or(Errno::NOENT)?;
        for name in rest {
            inode = self.look_up(inode, name.as_bytes())?.ok_or(Errno::NOENT)?;
        }
        Ok(inode)
    }

    /// The folder that has a file, or had it last. A root is its own parent.
    pub(crate) fn parent(&self, inode: Ino) -> Ino {
        let place = self.place_of(inode);
        place.map(|(folder, _)| *folder).filter(|folder| self.inodes.contains_key(folder)).unwrap_or(inode)
    }

    /// The nominal path of a file as /proc shows it, with a suffix if the file has been deleted.
    pub(crate) fn nominal_path(&self, inode: Ino) -> PathBuf {
        let mut path = self.path_from(inode, |root| &root.nominal).into_os_string();
        if self.is_deleted(inode) {
            path.push(DELETED);
        }
        path.into()
    }

    /// The file whose contents are at a real path, which may come from a link in /proc.
    pub(crate) fn inode_of(&self, real: &Path) -> Option<Ino> {
        self.inode_in(self.viewer, real)
    }

    fn inode_in(&self, tree: u32, real: &Path) -> Option<Ino> {
        let inode = self.store.inode_of(real).or_else(|| self.lent.get(&tree)?.get(real).copied())?;
        self.inodes.contains_key(&inode).then_some(inode)
    }

    /// A number that grows with each change to the file at a real path, if that is in the table.
    #[cfg(feature = "gdb")]
    pub(crate) fn version_of(&self, real: &Path) -> Option<u64> {
        self.inode_of(real).map(|inode| self.inode(inode).version)
    }

    /// The latest name of a file, without its folder.
    pub(crate) fn name_of(&self, inode: Ino) -> Option<Vec<u8>> {
        self.place_of(inode).map(|(_, name)| name.clone())
    }

    pub(crate) fn is_deleted(&self, inode: Ino) -> bool {
        self.inode(inode).names.is_empty()
            && !self.roots.contains_key(&inode)
            && !self.storages.contains_key(&inode)
    }

    /// ovid itself, which is root in a container.
    fn operator(&self) -> Caller {
        let caller = Caller::operator(EPOCH_NS.into());
        if self.has_root() { Caller { user: 0, group: 0, umask: 0, ..caller } } else { caller }
    }

    fn split_root<'a>(&self, nominal: &'a Path) -> Option<(Ino, &'a Path)> {
        self.roots.iter().find_map(|(&inode, root)| Some((inode, nominal.strip_prefix(&root.nominal).ok()?)))
    }

    /// The path of a file for messages.
    fn shown_path(&self, inode: Ino) -> PathBuf {
        self.path_from(inode, |root| &root.shown)
    }

    fn path_from(&self, mut inode: Ino, start: fn(&Root) -> &PathBuf) -> PathBuf {
        let mut names = Vec::new();
        while let Some((folder, name)) = self.place_of(inode) {
            names.push(OsStr::from_bytes(name));
            assert!(names.len() <= self.inodes.len(), "the folders form a cycle");
            inode = *folder;
        }
        let mut path = self.roots.get(&inode).map_or_else(|| PathBuf::from("/"), |root| start(root).clone());
        path.extend(names.iter().rev());
        path
    }

    /// Gives an inode to an entry of the image. This is no change, so nothing records it.
    fn adopt(&mut self, folder: Ino, name: &[u8], node: &Arc<image::Node>) -> Result<Ino, Errno> {
        let owner = self.inode(folder).implied_owner;
        let mut inode = self.or_trouble(Inode::of_image(node, owner))?;
        inode.join_storage_of(self.inode(folder));
        let (number, changed) = (self.insert(inode), self.changed);
        self.inode_mut(folder).entries.hide_in_image(name, node);
        self.set_entry(folder, name, Some(number));
        self.changed = changed;
        Ok(number)
    }

    /// Gives an inode to every entry of a folder.
    fn adopt_all(&mut self, folder: Ino) -> Result<(), Errno> {
        let rest = self.inode(folder).entries.rest_of_image();
        for (name, node) in self.or_trouble(rest)? {
            self.adopt(folder, &name, &node)?;
        }
        self.inode_mut(folder).entries.drop_image();
        Ok(())
    }

    /// Sets or removes an entry that has been looked up, and returns the inode that it had.
    fn set_entry(&mut self, folder: Ino, name: &[u8], new: Option<Ino>) -> Option<Ino> {
        assert_eq!(self.kind(folder), Kind::Folder);
        let place = (folder, name.to_vec());
        let entry = new.map(|inode| (inode, self.kind(inode) == Kind::Folder));
        let old = self.inode_mut(folder).entries.set(name, entry);
        if let Some(old) = old {
            self.inode_mut(old).remove_name(&place);
            if self.is_deleted(old) {
                self.orphans.insert(old, self.inode(old).charged_pages);
            }
        }
        if let Some(new) = new {
            self.inode_mut(new).add_name(place);
            self.orphans.remove(new);
        }
        old
    }

    fn insert(&mut self, inode: Inode) -> Ino {
        assert!(inode.names.is_empty() && !matches!(inode.content, Content::Own));
        let number = self.next_inode;
        self.next_inode.0 += 1;
        self.inodes.insert(number, inode);
        number
    }

    fn inode(&self, number: Ino) -> &Inode {
        self.inodes.get(&number).expect("an inode is freed only when nothing refers to it")
    }

    fn inode_mut(&mut self, number: Ino) -> &mut Inode {
        let inode = self.inodes.get_mut(&number).expect("an inode is freed only when nothing refers to it");
        let is_alone = [Changed::Nothing, Changed::File(number)].contains(&self.changed);
        self.changed =
            if is_alone && inode.kind == Kind::Regular { Changed::File(number) } else { Changed::Anything };
        inode
    }

    /// Notes a failure of the real file system, which ends the run.
    fn or_trouble<T>(&mut self, result: io::Result<T>) -> Result<T, Errno> {
        result.map_err(|error| {
            self.trouble.get_or_insert(Trouble::Machine(error.to_string()));
            Errno::IO
        })
    }
}

pub(crate) const PAGE: u64 = 4096;
pub(crate) const SECTOR_BYTES: u64 = 512;
/// Above the real numbers, which the machine's files keep.
const FIRST_INODE: Ino = Ino(1 << 40);
const NAME_BYTES_MAX: usize = 255;
/// How many one path may lead through, as in Linux.
pub(crate) const SYMBOLIC_LINKS_MAX: usize = 40;
