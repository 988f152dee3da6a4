//! The tree of a host that has a [`Root`]. Its nominal paths are those that its programs use.
//!
//! The top of a mount is an entry of its folder like any other, and each inode knows the top of its mount.
//! Building the tree is no change, so neither a power loss nor the results of a run see it.

use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use ovid_sorted::SortedSet;

use super::inode::{Attributes, Caller, Inode, Kind};
use super::names::Entry;
use super::{FileSystem, Image, Ino, PAGE, SYMBOLIC_LINKS_MAX, store};
use crate::errno::Errno;
use crate::{MountSource, Root, RootMount};

/// A line in the host's table of mounts.
pub(crate) struct MountInfo {
    pub(crate) path: PathBuf,
    pub(crate) device: (u32, u32),
    pub(crate) is_read_only: bool,
}

impl FileSystem {
    pub(crate) fn has_root(&self) -> bool {
        !self.mounts.is_empty()
    }

    /// Builds the tree, unless there is one.
    pub(super) fn mount_root(&mut self, root: &Root) -> io::Result<()> {
        if !self.roots.is_empty() {
            assert!(self.has_root(), "a host has either a root or folders of its own");
            return Ok(());
        }
        let mut whole = RootMount::new("/", MountSource::Copy(root.image.clone()));
        whole.is_read_only = root.is_read_only;
        let top = self.create_mount(&whole, None)?;
        self.roots
            .insert(top, super::Root { nominal: "/".into(), shown: "/".into(), image: root.image.clone() });
        self.furnish(root).inspect_err(|_| self.remove_root())
    }

    /// Discards the tree. Its volumes and copies wait for the next one. No program may be running.
    pub(super) fn remove_root(&mut self) {
        self.assume_durable();
        self.free_orphans();
        let roots = std::mem::take(&mut self.roots);
        self.former_images.extend(roots.values().flat_map(|root| root.image.real_folders()));
        self.mounts.retain(|top, mount| {
            matches!(mount.source, MountSource::Volume(_) | MountSource::Copy(_)) && !roots.contains_key(top)
        });
        let mut discarded = SortedSet::new();
        for inode in self.inodes.keys().copied().collect::<Vec<_>>() {
            let top = self.inode(inode).mount.filter(|top| self.mounts.contains_key(top));
            if top.is_none_or(|top| top == inode) {
                for (folder, name) in self.inode(inode).names.clone() {
                    self.set_entry(folder, &name, None);
                }
                self.orphans.remove(inode);
            }
            if top.is_none() {
                discarded.insert(inode);
            }
        }
        for inode in discarded {
            self.free(inode);
        }
    }

    /// Deletes what programs have put into the mounts in memory.
    pub(super) fn empty_memory_mounts(&mut self) {
        let tops: Vec<_> = self.mounts.keys().copied().filter(|&top| self.inode(top).is_in_memory).collect();
        for top in tops {
            for (_, inode) in self.changes(top).into_iter().rev() {
                let file = self.inode(inode);
                // A folder stays if it leads to another mount.
                if file.mount == Some(top) && file.entries.starting_at(0).next().is_none() {
                    for (folder, name) in file.names.clone() {
                        self.set_entry(folder, &name, None);
                    }
                }
            }
        }
    }

    /// In the order of their paths.
    pub(crate) fn mount_table(&self) -> Vec<MountInfo> {
        let attached = self.mounts.iter().filter(|&(&top, _)| !self.is_deleted(top));
        let lines = attached.map(|(&top, mount)| MountInfo {
            path: self.shown_path(top),
            device: self.device(top),
            is_read_only: mount.is_read_only,
        });
        let mut lines: Vec<_> = lines.collect();
        lines.sort_by(|one, other| one.path.cmp(&other.path));
        lines
    }

    /// Only ovid itself can change a read-only mount.
    pub(super) fn check_writable(&self, caller: &Caller, inode: Ino) -> Result<(), Errno> {
        if caller.program != 0 && self.mount_of(inode).is_some_and(|mount| mount.is_read_only) {
            return Err(Errno(libc::EROFS));
        }
        Ok(())
    }

    pub(super) fn mount_of(&self, inode: Ino) -> Option<&RootMount> {
        self.mounts.get(&self.inode(inode).mount?).map(|mount| &**mount)
    }

    /// Follows all links of a path inside the root, and may add the folders that are missing on the way.
    pub(super) fn resolve(&mut self, path: &Path, adds_folders: bool) -> Result<Entry, Errno> {
        let names = |path: &[u8]| path.rsplit(|&byte| byte == b'/').map(<[u8]>::to_vec).collect::<Vec<_>>();
        let &top = self.roots.keys().next().ok_or(Errno::NOENT)?;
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
            mount.is_read_only = path == "/sys";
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

    fn attach_mount(&mut self, mount: &RootMount, covered: Option<&Image>) -> io::Result<()> {
        let entry = self.resolve(&mount.path, true)?;
        let (folder, name) = entry.name().ok_or(Errno::INVAL)?;
        let top = match self.mounts.iter().find(|(_, other)| is_same_storage(mount, other)) {
            Some((&top, _)) if self.is_deleted(top) => top,
            Some(_) => return Err(io::Error::other("its source is already mounted in this host")),
            None => self.create_mount(mount, covered)?,
        };
        let is_folder = |inode| self.kind(inode) == Kind::Folder;
        if entry.inode.is_some_and(|old| is_folder(old) != is_folder(top)) {
            return Err(io::Error::other("a file and a folder cannot cover each other"));
        }
        self.mounts.insert(top, mount.clone().into());
        self.cover(folder, name, top);
        Ok(())
    }

    /// Returns its top, which has no name yet.
    fn create_mount(&mut self, mount: &RootMount, covered: Option<&Image>) -> io::Result<Ino> {
        let owner = Caller { user: mount.owner.0, group: mount.owner.1, ..self.operator() };
        let empty = |kind, mode: u32| Inode::new(kind, Attributes::new(mode & 0o7777, &owner));
        let inode = match (&mount.source, covered) {
            (MountSource::Copy(image), _) | (MountSource::Volume(_), Some(image)) => {
                Inode::of_image(&image.root(), Some(mount.owner))?
            }
            (MountSource::Volume(_), None) => empty(Kind::Folder, 0o755),
            (MountSource::Memory { mode }, _) => Inode { is_in_memory: true, ..empty(Kind::Folder, *mode) },
            (MountSource::Text { mode, .. }, _) => empty(Kind::Regular, *mode),
        };
        let top = self.insert(inode);
        self.inode_mut(top).mount = Some(top);
        self.mounts.insert(top, mount.clone().into());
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
        inode.join_mount_of(self.inode(folder));
        let inode = self.insert(inode);
        self.cover(folder, name, inode);
        Ok(inode)
    }

    /// A covered folder may have entries, so it is not freed.
    fn cover(&mut self, folder: Ino, name: &[u8], inode: Ino) {
        if let Some(covered) = self.set_entry(folder, name, Some(inode)) {
            self.orphans.remove(covered);
        }
    }
}

fn is_same_storage(one: &RootMount, other: &RootMount) -> bool {
    match (&one.source, &other.source) {
        (MountSource::Volume(name), MountSource::Volume(other)) => name == other,
        (MountSource::Copy(image), MountSource::Copy(second)) => {
            one.path == other.path && image.source() == second.source()
        }
        _ => false,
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
