//! Creating, linking, deleting, renaming and listing files. The checks are in the order of Linux, because
//! that decides which error a call gets.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use libc::{EBUSY, ENOTEMPTY, IN_ATTRIB, IN_CREATE, IN_DELETE, S_ISGID, S_ISVTX};

use super::folder::Order;
use super::inode::{Attributes, Caller, EXECUTE, Inode, Kind, SETS_GROUP, WRITE};
use super::journal::{Undo, What};
use super::{FileSystem, Ino, Name};
use crate::errno::Errno;

/// Where a path leads.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) ending: Ending,
    /// `None` if the folder has no such name.
    pub(crate) inode: Option<Ino>,
    /// Whether the path ends in a slash.
    pub(crate) has_slash: bool,
}

/// The last component of a path.
#[derive(Clone, Debug)]
pub(crate) enum Ending {
    /// With its folder.
    Name(Ino, Name),
    Dot,
    DotDot,
    /// The root of a mount, or a file that a descriptor stands for.
    Other,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rename {
    Replace,
    NoReplace,
    Exchange,
}

/// One line of a listing.
pub(crate) struct Listed {
    pub(crate) position: u64,
    pub(crate) name: Name,
    pub(crate) inode: u64,
    /// The `d_type`.
    pub(crate) kind: u8,
}

impl Entry {
    pub(crate) fn of(inode: Ino) -> Self {
        Self { ending: Ending::Other, inode: Some(inode), has_slash: false }
    }

    /// The file that has this name, for a call that creates or deletes the name.
    fn occupant(&self) -> Result<Option<Ino>, Errno> {
        match self.name() {
            Some((_, name)) if name.len() > super::NAME_BYTES_MAX => Err(Errno(libc::ENAMETOOLONG)),
            _ => Ok(self.inode),
        }
    }

    pub(crate) fn name(&self) -> Option<(Ino, &[u8])> {
        if let Ending::Name(folder, name) = &self.ending { Some((*folder, name)) } else { None }
    }
}

impl FileSystem {
    pub(crate) fn entry(&mut self, folder: Ino, name: &[u8]) -> Result<Entry, Errno> {
        let inode = self.look_up(folder, name)?;
        Ok(Entry { ending: Ending::Name(folder, name.to_vec()), inode, has_slash: false })
    }

    pub(crate) fn existing(&self, entry: &Entry) -> Result<Ino, Errno> {
        let inode = entry.occupant()?.ok_or(Errno::NOENT)?;
        if entry.has_slash && self.kind(inode) != Kind::Folder { Err(Errno::NOTDIR) } else { Ok(inode) }
    }

    /// Call this when a file is opened or executed. Of several hard links, /proc shows the one used last,
    /// because the kernel's descriptor tells only the inode.
    pub(crate) fn note_use(&mut self, entry: &Entry) {
        if let (Some(inode), Some((folder, name))) = (entry.inode, entry.name())
            && self.inode(inode).names.len() > 1
        {
            self.inode_mut(inode).place = Some((folder, name.to_vec()));
        }
    }

    pub(crate) fn create(
        &mut self,
        caller: &Caller,
        entry: &Entry,
        kind: Kind,
        mode: u32,
    ) -> Result<Ino, Errno> {
        let (folder, name) = self.check_new_name(caller, entry, kind)?;
        let inode = self.create_unnamed(caller, folder, kind, mode)?;
        self.add_name(caller, folder, name, inode);
        Ok(inode)
    }

    pub(crate) fn create_link(
        &mut self,
        caller: &Caller,
        entry: &Entry,
        target: Vec<u8>,
    ) -> Result<(), Errno> {
        let inode = self.create(caller, entry, Kind::Link, 0)?;
        let link = self.inode_mut(inode);
        link.attributes.mode = 0o777;
        link.target = Some(target);
        Ok(())
    }

    /// Creates the file of a Unix socket. It gets its name only if `bind` succeeds.
    pub(crate) fn create_socket(
        &mut self,
        caller: &Caller,
        entry: &Entry,
        bind: impl FnOnce(Ino) -> Result<(), Errno>,
    ) -> Result<(), Errno> {
        let checked = self.check_new_name(caller, entry, Kind::Socket);
        let (folder, name) =
            checked.map_err(|errno| if errno == Errno::EXIST { Errno::ADDRINUSE } else { errno })?;
        let inode = self.create_unnamed(caller, folder, Kind::Socket, 0o777)?;
        bind(inode)?;
        self.add_name(caller, folder, name, inode);
        Ok(())
    }

    pub(crate) fn link(&mut self, caller: &Caller, inode: Ino, to: &Entry) -> Result<(), Errno> {
        let (folder, name) = self.check_free_name(caller, to, Kind::Regular)?;
        let file = self.inode(inode);
        if !self.is_one_mount(inode, folder) {
            return Err(Errno(libc::EXDEV));
        } else if !file.attributes.may_be_linked_by(caller, file.kind) {
            return Err(Errno::PERM);
        }
        self.check_access(caller, folder, WRITE | EXECUTE)?;
        if file.kind == Kind::Folder {
            return Err(Errno::PERM);
        } else if file.names.is_empty() && !file.is_linkable {
            return Err(Errno::NOENT);
        } else if file.names.len() >= LINKS_MAX {
            return Err(Errno(libc::EMLINK));
        }
        self.notify_itself(inode, IN_ATTRIB);
        self.add_name(caller, folder, name, inode);
        Ok(())
    }

    pub(crate) fn unlink(&mut self, caller: &Caller, entry: &Entry) -> Result<(), Errno> {
        let (folder, name) = entry.name().ok_or(Errno::ISDIR)?;
        self.check_writable(caller, folder)?;
        let inode = self.existing(entry)?;
        if entry.has_slash {
            return Err(Errno::ISDIR);
        }
        self.check_removal(caller, folder, inode, false)?;
        self.remove_name(caller, folder, name, inode);
        Ok(())
    }

    pub(crate) fn remove_folder(&mut self, caller: &Caller, entry: &Entry) -> Result<(), Errno> {
        let (folder, name) = match &entry.ending {
            Ending::Name(folder, name) => (*folder, name),
            Ending::Dot => return Err(Errno::INVAL),
            Ending::DotDot => return Err(Errno(ENOTEMPTY)),
            Ending::Other => return Err(Errno(EBUSY)),
        };
        self.check_writable(caller, folder)?;
        let inode = entry.occupant()?.ok_or(Errno::NOENT)?;
        self.check_removal(caller, folder, inode, true)?;
        self.check_empty(inode)?;
        self.remove_name(caller, folder, name, inode);
        Ok(())
    }

    pub(crate) fn rename(
        &mut self,
        caller: &Caller,
        from: &Entry,
        to: &Entry,
        how: Rename,
    ) -> Result<(), Errno> {
        let (old_folder, old_name) = from.name().ok_or(Errno(EBUSY))?;
        let (new_folder, new_name) =
            to.name().ok_or(if how == Rename::NoReplace { Errno::EXIST } else { Errno(EBUSY) })?;
        if !self.is_one_mount(old_folder, new_folder) {
            return Err(Errno(libc::EXDEV));
        }
        self.check_writable(caller, old_folder)?;
        let moved = from.occupant()?.ok_or(Errno::NOENT)?;
        to.occupant()?;
        match how {
            _ if self.is_deleted(new_folder) => return Err(Errno::NOENT),
            Rename::NoReplace if to.inode.is_some() => return Err(Errno::EXIST),
            Rename::Exchange if to.inode.is_none() => return Err(Errno::NOENT),
            _ => {}
        }
        if self.is_within(new_folder, moved) {
            return Err(Errno::INVAL);
        } else if to.inode.is_some_and(|other| self.is_within(old_folder, other)) {
            return Err(if how == Rename::Exchange { Errno::INVAL } else { Errno(ENOTEMPTY) });
        }
        self.check_slashes(from, to, how)?;
        if to.inode == Some(moved) {
            // If both names lead to the same file, both stay.
            return Ok(());
        }
        let is_folder = |inode: Ino| self.kind(inode) == Kind::Folder;
        let returning = to.inode.filter(|_| how == Rename::Exchange);
        self.check_removal(caller, old_folder, moved, is_folder(moved))?;
        match to.inode {
            Some(other) => {
                self.check_removal(caller, new_folder, other, is_folder(returning.unwrap_or(moved)))?;
            }
            None => drop(self.check_new_name(caller, to, Kind::Folder)?),
        }
        // A folder that moves gets a new entry `..`.
        for inode in [Some(moved), returning].into_iter().flatten() {
            if is_folder(inode) && old_folder != new_folder {
                self.check_access(caller, inode, WRITE)?;
            }
        }
        let replaced = to.inode.filter(|_| how != Rename::Exchange);
        if let Some(replaced) = replaced {
            self.check_empty(replaced)?;
        }

        let what =
            What::Rename(self.shown_entry(old_folder, old_name), self.shown_entry(new_folder, new_name));
        let undo = vec![
            self.change_entry(caller, old_folder, old_name, None),
            self.change_entry(caller, new_folder, new_name, Some(moved)),
            self.change_entry(caller, old_folder, old_name, returning),
        ];
        let inodes: Vec<_> = [moved, old_folder, new_folder].into_iter().chain(to.inode).collect();
        self.record(caller, &inodes, what, undo);
        self.notify_moved(moved, (old_folder, old_name), (new_folder, new_name));
        if let Some(returning) = returning {
            self.notify_moved(returning, (new_folder, new_name), (old_folder, old_name));
        }
        if let Some(replaced) = replaced {
            self.notify_unlinked(replaced);
        }
        Ok(())
    }

    /// The entries of a folder from a position on, in order.
    pub(crate) fn list(
        &mut self,
        folder: Ino,
        position: u64,
        order: Order,
    ) -> Result<impl Iterator<Item = Listed>, Errno> {
        if self.kind(folder) != Kind::Folder {
            return Err(Errno::NOTDIR);
        } else if self.is_deleted(folder) {
            return Err(Errno::NOENT);
        }
        self.adopt_all(folder)?;
        let dots = [(0, &b"."[..], folder), (1, b"..", self.parent(folder))];
        let dots = dots.into_iter().filter(move |dot| dot.0 >= position);
        Ok(dots.chain(self.inode(folder).entries.starting_at(position, order)).map(
            |(position, name, inode)| Listed {
                position,
                name: name.to_vec(),
                inode: inode.0,
                kind: (self.kind(inode).bits() >> 12) as u8,
            },
        ))
    }

    /// Returns the folder and the name.
    pub(super) fn check_new_name<'a>(
        &self,
        caller: &Caller,
        entry: &'a Entry,
        kind: Kind,
    ) -> Result<(Ino, &'a [u8]), Errno> {
        let (folder, name) = self.check_free_name(caller, entry, kind)?;
        self.check_access(caller, folder, WRITE | EXECUTE)?;
        Ok((folder, name))
    }

    fn check_free_name<'a>(
        &self,
        caller: &Caller,
        entry: &'a Entry,
        kind: Kind,
    ) -> Result<(Ino, &'a [u8]), Errno> {
        let is_free = entry.occupant()?.is_none();
        let (folder, name) = entry.name().filter(|_| is_free).ok_or(Errno::EXIST)?;
        if entry.has_slash && kind != Kind::Folder || self.is_deleted(folder) {
            return Err(Errno::NOENT);
        }
        self.check_writable(caller, folder)?;
        Ok((folder, name))
    }

    /// A new inode that belongs in a folder, but has no name yet.
    pub(super) fn create_unnamed(
        &mut self,
        caller: &Caller,
        folder: Ino,
        kind: Kind,
        mode: u32,
    ) -> Result<Ino, Errno> {
        self.reserve(1)?;
        let allowed = if kind == Kind::Folder { 0o777 | S_ISVTX } else { 0o7777 };
        let mut attributes = Attributes::new(mode & allowed & !caller.umask, caller);
        let parent = self.inode(folder);
        if parent.attributes.mode & S_ISGID != 0 {
            attributes.group = parent.attributes.group;
            if kind == Kind::Folder {
                attributes.mode |= S_ISGID;
            } else if mode & SETS_GROUP == SETS_GROUP && !caller.may_set_group_bit(attributes.group) {
                attributes.mode &= !S_ISGID;
            }
        }
        let mut inode = Inode::new(kind, attributes);
        inode.join_storage_of(parent);
        inode.place = Some((folder, format!("#{}", self.next_inode.0).into_bytes()));
        let inode = self.insert(inode);
        self.charge(inode);
        self.orphans.insert(inode, 1);
        Ok(inode)
    }

    pub(super) fn add_name(&mut self, caller: &Caller, folder: Ino, name: &[u8], inode: Ino) {
        let undo = self.change_entry(caller, folder, name, Some(inode));
        self.record(caller, &[inode, folder], What::Creation(self.shown_entry(folder, name)), vec![undo]);
        self.notify_entry((folder, name), inode, IN_CREATE, 0);
    }

    fn remove_name(&mut self, caller: &Caller, folder: Ino, name: &[u8], inode: Ino) {
        let undo = self.change_entry(caller, folder, name, None);
        self.record(caller, &[inode, folder], What::Deletion(self.shown_entry(folder, name)), vec![undo]);
        self.notify_unlinked(inode);
        self.notify_entry((folder, name), inode, IN_DELETE, 0);
    }

    fn change_entry(&mut self, caller: &Caller, folder: Ino, name: &[u8], new: Option<Ino>) -> Undo {
        let old = self.set_entry(folder, name, new);
        self.inode_mut(folder).attributes.note_modification(caller.now_ns);
        for inode in [old, new].into_iter().flatten() {
            let file = self.inode_mut(inode);
            file.attributes.changed_ns = caller.now_ns;
            file.version += 1;
        }
        Undo::Entry { folder, name: name.to_vec(), inode: old }
    }

    fn check_slashes(&self, from: &Entry, to: &Entry, how: Rename) -> Result<(), Errno> {
        if how == Rename::Exchange {
            self.existing(to)?;
        }
        let moved = self.existing(from)?;
        if how != Rename::Exchange && to.has_slash && self.kind(moved) != Kind::Folder {
            return Err(Errno::NOTDIR);
        }
        Ok(())
    }

    fn check_removal(
        &self,
        caller: &Caller,
        folder: Ino,
        inode: Ino,
        wants_folder: bool,
    ) -> Result<(), Errno> {
        self.check_access(caller, folder, WRITE | EXECUTE)?;
        let (folder, file) = (self.inode(folder), self.inode(inode));
        if folder.attributes.protect_entry(caller, &file.attributes) {
            return Err(Errno::PERM);
        }
        match (wants_folder, file.kind == Kind::Folder) {
            (true, false) => Err(Errno::NOTDIR),
            (false, true) => Err(Errno::ISDIR),
            _ if file.storage == Some(inode) || self.entrance_of(inode).is_some() => Err(Errno(EBUSY)),
            _ => Ok(()),
        }
    }

    fn check_empty(&mut self, inode: Ino) -> Result<(), Errno> {
        self.adopt_all(inode)?;
        if self.inode(inode).entries.all().next().is_some() { Err(Errno(ENOTEMPTY)) } else { Ok(()) }
    }

    pub(super) fn is_within(&self, mut folder: Ino, outer: Ino) -> bool {
        while folder != outer && self.parent(folder) != folder {
            folder = self.parent(folder);
        }
        folder == outer
    }

    fn shown_entry(&self, folder: Ino, name: &[u8]) -> PathBuf {
        self.shown_path(folder).join(OsStr::from_bytes(name))
    }
}

/// As on ext4.
const LINKS_MAX: usize = 65_000;
