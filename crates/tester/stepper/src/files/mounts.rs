//! Builds and discards the [tree](super::tree) of a host that has a [`Root`]. Its nominal paths are those
//! that its programs use.
//!
//! The files behind a mount are a *storage*, and each inode knows the first one of its storage. Building the
//! tree is no change, so neither a power loss nor the results of a run see it.

use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::rc::Rc;

use ovid_sorted::{SortedMap, SortedSet};

use super::inode::{Attributes, Caller, Inode, Kind};
use super::names::Entry;
use super::tree::{Mount, Tree};
use super::{FileSystem, Image, Ino, PAGE, SYMBOLIC_LINKS_MAX, store};
use crate::errno::Errno;
use crate::{Discard, MountSource, Root, RootMount};

#[derive(Clone)]
pub(super) struct Storage {
    /// The mount that has created it.
    pub(super) origin: Rc<RootMount>,
    /// The trees that have mounted it and have not given it up.
    users: SortedSet<u32>,
}

impl FileSystem {
    pub(crate) fn has_root(&self) -> bool {
        !self.storages.is_empty()
    }

    /// Builds the tree, unless there is one.
    pub(super) fn mount_root(&mut self, root: &Root) -> io::Result<()> {
        assert_eq!(root.tree, self.viewer, "each tree has its own handle");
        assert!(self.roots.is_empty() || self.has_root(), "a host has either a root or folders of its own");
        if self.tree().is_some() {
            return Ok(());
        }
        let top = self.create_storage(&RootMount::new("/", MountSource::Copy(root.image.clone())), None)?;
        self.roots
            .insert(top, super::Root { nominal: "/".into(), shown: "/".into(), image: root.image.clone() });
        let whole = Mount { point: top, top, is_read_only: root.is_read_only, is_executable: true };
        let tree = Tree { root: whole, mounts: SortedMap::new(), entrances: SortedMap::new() };
        self.trees.insert(self.viewer, tree);
        self.furnish(root).inspect_err(|_| self.remove_root(Discard::Container))
    }

    /// Discards the tree. The storages that stay wait for the next one. None of its programs may be running.
    pub(super) fn remove_root(&mut self, discard: Discard) {
        let viewer = self.viewer;
        assert!(!self.orphans.is_in_use(viewer), "a tree is removed while it runs");
        self.assume_durable();
        self.free_orphans();
        let top = self.trees.remove(&viewer).map(|tree| tree.root.top);
        let root = top.and_then(|top| self.roots.remove(&top));
        self.former_images.extend(root.iter().flat_map(|root| root.image.real_folders()));
        self.storages.retain(|&first, Storage { origin, users }| {
            let is_lasting = matches!(origin.source, MountSource::Volume(_) | MountSource::Copy(_));
            let is_shared = matches!(origin.source, MountSource::Shared(_));
            if discard != Discard::Container || !is_lasting && !is_shared || Some(first) == top {
                users.remove(&viewer);
            }
            !users.is_empty() || is_shared && discard != Discard::Everything
        });
        let is_discarded = |it: &Inode| it.storage.is_some_and(|first| !self.storages.contains_key(&first));
        let discarded: Vec<_> = self.inodes.iter().filter(|it| is_discarded(it.1)).map(|it| *it.0).collect();
        for &inode in &discarded {
            for (folder, name) in self.inode(inode).names.clone() {
                self.set_entry(folder, &name, None);
            }
        }
        for inode in discarded {
            self.free(inode);
        }
    }

    /// Deletes what programs have put into the tree's mounts in memory.
    pub(super) fn empty_memory_mounts(&mut self) {
        let tops = self.tree().into_iter().flat_map(Tree::all_mounts).map(|mount| mount.top);
        for top in tops.filter(|&top| self.inode(top).is_in_memory).collect::<Vec<_>>() {
            for (_, inode) in self.changes(top).into_iter().rev() {
                let file = self.inode(inode);
                // A folder stays if it leads to another mount.
                if file.storage == Some(top) && file.entries.all().next().is_none() {
                    for (folder, name) in file.names.clone() {
                        self.set_entry(folder, &name, None);
                    }
                }
            }
        }
    }

    /// Follows all links of a path inside the root, and may add the folders that are missing on the way.
    pub(super) fn resolve(&mut self, path: &Path, adds_folders: bool) -> Result<Entry, Errno> {
        let names = |path: &[u8]| path.rsplit(|&byte| byte == b'/').map(<[u8]>::to_vec).collect::<Vec<_>>();
        let top = self.tree().ok_or(Errno::NOENT)?.root.top;
        let (mut entry, mut rest, mut links) = (Entry::of(top), names(path.as_os_str().as_bytes()), 0);
        while let Some(name) = rest.pop() {
            if matches!(&name[..], b"" | b".") {
                continue;
            }
            if adds_folders && entry.inode.is_none() {
                entry.inode = Some(self.add_fixture(&entry, Kind::Folder, 0o755)?);
            }
            let folder = self.enter(&self.operator(), entry.inode)?;
            entry = if name == b".." { Entry::of(self.parent(folder)) } else { self.entry(folder, &name)? };
            if let Some(target) = entry.inode.and_then(|inode| self.target(inode)) {
                links += 1;
                if links > SYMBOLIC_LINKS_MAX {
                    return Err(Errno(libc::ELOOP));
                }
                rest.extend(names(target));
                entry = Entry::of(if target.starts_with(b"/") { top } else { folder });
            }
        }
        Ok(entry)
    }

    fn furnish(&mut self, root: &Root) -> io::Result<()> {
        let mut given: Vec<_> =
            root.mounts.iter().map(|it| (it, self.part_at(&root.image, &it.path))).collect();
        given.sort_by_key(|(mount, _)| mount.path.components().count());
        self.add_kernel_files()
            .map_err(|error| io::Error::other(format!("cannot add /proc, /sys and /dev: {error}")))?;
        for (mount, covered) in given {
            self.attach_mount(mount, covered.as_ref()).map_err(|error| {
                io::Error::other(format!("cannot mount {}: {error}", mount.path.display()))
            })?;
        }
        let directory = self.provide_folder(&root.directory);
        directory.map(drop).map_err(|errno| store::explain(&root.directory, &errno.into()))
    }

    /// The view leads to the real devices and to the generated files. Their entries here serve listings.
    fn add_kernel_files(&mut self) -> io::Result<()> {
        for (path, mode) in [("/proc", 0o555), ("/sys", 0o555), ("/dev", 0o755), ("/dev/shm", 0o1777)] {
            self.put(path, Kind::Folder, mode)?;
            let mut mount = RootMount::new(path, MountSource::Memory { mode });
            (mount.is_read_only, mount.is_executable) = (path == "/sys", path == "/dev");
            self.attach_mount(&mount, None)?;
        }
        self.put("/dev/pts", Kind::Folder, 0o755)?;
        for name in DEVICES {
            self.put(&format!("/dev/{name}"), Kind::Device, 0o666)?;
        }
        for name in ["online", "possible", "present"] {
            self.put(&format!("/sys/devices/system/cpu/{name}"), Kind::Regular, 0o444)?;
        }
        for cpu in 0..crate::CPUS {
            self.put(&format!("/sys/devices/system/cpu/cpu{cpu}"), Kind::Folder, 0o755)?;
        }
        for (path, target) in LINKS {
            let link = self.put(path, Kind::Link, 0o777)?;
            self.inode_mut(link).target = Some(target.into());
        }
        Ok(())
    }

    /// What the image has at a path. Call this before anything is mounted.
    fn part_at(&mut self, image: &Image, path: &Path) -> Option<Image> {
        let inode = self.resolve(path, false).ok()?.inode.filter(|&it| self.kind(it) == Kind::Folder)?;
        image.part(self.shown_path(inode).strip_prefix("/").ok()?).ok()
    }

    /// Replaces a mount that has the same path.
    fn attach_mount(&mut self, mount: &RootMount, covered: Option<&Image>) -> io::Result<()> {
        let entry = self.resolve(&mount.path, true)?;
        let (folder, name) = entry.name().ok_or(Errno::INVAL)?;
        let top = self.provide_top(mount, covered)?;
        let point = match self.inode(folder).entries.find(name) {
            Some(point) => point,
            None => self.add_fixture(&entry, self.kind(top), 0o755)?,
        };
        if (self.kind(point) == Kind::Folder) != (self.kind(top) == Kind::Folder) {
            return Err(io::Error::other("a file and a folder cannot cover each other"));
        }
        let RootMount { is_read_only, is_executable, .. } = *mount;
        let tree = self.trees.get_mut(&self.viewer).expect("it is being built");
        tree.entrances.retain(|_, other| *other != point);
        tree.mounts.insert(point, Mount { point, top, is_read_only, is_executable });
        self.cross(folder, point);
        Ok(())
    }

    /// Finds or creates the storage of a mount, and returns the file that the mount shows.
    fn provide_top(&mut self, mount: &RootMount, covered: Option<&Image>) -> io::Result<Ino> {
        let viewer = self.viewer;
        let known = self.storages.iter().find(|(_, it)| it.is_source_of(mount, viewer)).map(|it| *it.0);
        let top = known.map_or_else(|| self.create_storage(mount, covered), Ok)?;
        self.storages.get_mut(&top).expect("it has been found or created").users.insert(viewer);
        let MountSource::Shared(share) = &mount.source else { return Ok(top) };
        for (part, owner) in share.owners.iter().filter(|_| known.is_none()) {
            let inode = self.provide_part(top, part)?;
            let file = self.inode_mut(inode);
            (file.attributes.user, file.attributes.group) = *owner;
            file.implied_owner = Some(*owner);
        }
        self.provide_part(top, &share.part)
    }

    fn provide_part(&mut self, mut top: Ino, part: &Path) -> io::Result<Ino> {
        for name in part {
            let folder = self.enter(&self.operator(), Some(top))?;
            let (found, entry) =
                (self.look_up_covered(folder, name.as_bytes())?, self.entry(folder, name.as_bytes())?);
            top = found.map_or_else(|| self.add_fixture(&entry, Kind::Folder, 0o755), Ok)?;
        }
        if self.kind(top) == Kind::Link { Err(Errno(libc::ELOOP).into()) } else { Ok(top) }
    }

    /// Returns its first inode, which has no name.
    fn create_storage(&mut self, mount: &RootMount, covered: Option<&Image>) -> io::Result<Ino> {
        let owner = Caller { user: mount.owner.0, group: mount.owner.1, ..self.operator() };
        let empty = |kind, mode: u32| Inode::new(kind, Attributes::new(mode & 0o7777, &owner));
        let covered = covered.filter(|_| matches!(mount.source, MountSource::Volume(_)));
        let inode = match (&mount.source, mount.source.image().or(covered)) {
            (_, Some(image)) => Inode::of_image(&image.root(), Some(mount.owner))?,
            (MountSource::Memory { mode }, _) => Inode { is_in_memory: true, ..empty(Kind::Folder, *mode) },
            (MountSource::Text { mode, .. }, _) => empty(Kind::Regular, *mode),
            _ => empty(Kind::Folder, 0o755),
        };
        let top = self.insert(inode);
        self.inode_mut(top).storage = Some(top);
        self.storages.insert(top, Storage { origin: mount.clone().into(), users: [self.viewer].into() });
        if let MountSource::Text { bytes, .. } = &mount.source {
            self.open_own(top)?.write_all(bytes)?;
            let file = self.inode_mut(top);
            file.allocated.insert(0..(bytes.len() as u64).div_ceil(PAGE));
            file.written = file.allocated.clone();
        }
        Ok(top)
    }

    /// Puts an empty file in place of whatever has this path, even of a link.
    fn put(&mut self, path: &str, kind: Kind, mode: u32) -> Result<Ino, Errno> {
        let (above, name) = path.rsplit_once('/').expect("the path is absolute");
        let folder = self.provide_folder(Path::new(above))?;
        let entry = self.entry(folder, name.as_bytes())?;
        self.add_fixture(&entry, kind, mode)
    }

    fn provide_folder(&mut self, path: &Path) -> Result<Ino, Errno> {
        let entry = self.resolve(path, true)?;
        match entry.inode {
            None => self.add_fixture(&entry, Kind::Folder, 0o755),
            found => self.enter(&self.operator(), found),
        }
    }

    fn add_fixture(&mut self, entry: &Entry, kind: Kind, mode: u32) -> Result<Ino, Errno> {
        let (folder, name) = entry.name().ok_or(Errno::EXIST)?;
        let mut inode = Inode::new(kind, Attributes::new(mode, &self.operator()));
        inode.join_storage_of(self.inode(folder));
        let inode = self.insert(inode);
        // A folder that is replaced may have entries, so it is not freed.
        if let Some(replaced) = self.set_entry(folder, name, Some(inode)) {
            self.orphans.remove(replaced);
        }
        Ok(inode)
    }
}

impl Storage {
    fn is_source_of(&self, mount: &RootMount, tree: u32) -> bool {
        match (&self.origin.source, &mount.source) {
            (MountSource::Shared(share), MountSource::Shared(other)) => share.name == other.name,
            _ if !self.users.contains(&tree) => false,
            (MountSource::Volume(name), MountSource::Volume(other)) => name == other,
            (MountSource::Copy(image), MountSource::Copy(other)) => {
                self.origin.path == mount.path && image.source() == other.source()
            }
            _ => false,
        }
    }
}

impl MountSource {
    /// The files with which it starts, if it names them.
    pub(super) fn image(&self) -> Option<&Image> {
        match self {
            Self::Copy(image) => Some(image),
            Self::Shared(share) => share.image.as_ref(),
            _ => None,
        }
    }
}

/// The machine's devices that a host can use.
pub(crate) const DEVICES: [&str; 6] = ["null", "zero", "full", "random", "urandom", "tty"];
const LINKS: [(&str, &str); 6] = [
    ("/dev/fd", "/proc/self/fd"),
    ("/dev/stdin", "/proc/self/fd/0"),
    ("/dev/stdout", "/proc/self/fd/1"),
    ("/dev/stderr", "/proc/self/fd/2"),
    ("/dev/ptmx", "pts/ptmx"),
    ("/etc/mtab", "/proc/mounts"),
];
