//! Reading and changing modes, owners, times and extended attributes.

use libc::{ENODATA, IN_ATTRIB, S_ISGID, S_ISVTX, XATTR_CREATE, XATTR_REPLACE};

use super::inode::{Attributes, Caller, EXECUTE, Kind, READ, SETS_GROUP, WRITE};
use super::journal::{Undo, What};
use super::{FileSystem, Ino, PAGE};
use crate::capabilities::{CHOWN, FOWNER, SETFCAP, SYS_ADMIN};
use crate::errno::Errno;

/// What `stat` tells about a file.
pub(crate) struct Status {
    pub(crate) device: (u32, u32),
    pub(crate) inode: u64,
    pub(crate) kind: Kind,
    pub(crate) links: u64,
    pub(crate) length: u64,
    pub(crate) pages: u64,
    pub(crate) attributes: Attributes,
}

/// An argument of `utimensat`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum NewTime {
    Now,
    Unchanged,
    At(i128),
}

impl Attributes {
    pub(crate) fn check_new_owner(
        &self,
        caller: &Caller,
        user: Option<u32>,
        group: Option<u32>,
    ) -> Result<(), Errno> {
        let is_owner = caller.user == self.user;
        let is_allowed = user.is_none_or(|user| is_owner && user == self.user)
            && group.is_none_or(|group| is_owner && (group == self.group || caller.is_in_group(group)));
        if is_allowed || caller.may(CHOWN) { Ok(()) } else { Err(Errno::PERM) }
    }

    pub(crate) fn check_access(&self, caller: &Caller, kind: Kind, wanted: u32) -> Result<(), Errno> {
        if self.permit(caller, kind, wanted) { Ok(()) } else { Err(Errno::ACCES) }
    }

    pub(crate) fn check_new_mode(&self, caller: &Caller, kind: Kind) -> Result<(), Errno> {
        if kind == Kind::Link {
            return Err(Errno::OPNOTSUPP);
        }
        if self.is_owned_by(caller) { Ok(()) } else { Err(Errno::PERM) }
    }

    pub(crate) fn check_new_times(
        &self,
        caller: &Caller,
        kind: Kind,
        times: [NewTime; 2],
    ) -> Result<(), Errno> {
        match times {
            _ if self.is_owned_by(caller) => Ok(()),
            // Anybody who may write to a file may touch it.
            [NewTime::Now, NewTime::Now] => self.check_access(caller, kind, WRITE),
            _ => Err(Errno::PERM),
        }
    }

    pub(crate) fn check_extended(
        &self,
        caller: &Caller,
        kind: Kind,
        name: &[u8],
        wanted: u32,
    ) -> Result<(), Errno> {
        let refusal = if wanted == WRITE { Errno::PERM } else { Errno(ENODATA) };
        if name.starts_with(b"user.") {
            let is_sticky = kind == Kind::Folder && self.mode & S_ISVTX != 0;
            if !matches!(kind, Kind::Regular | Kind::Folder)
                || wanted == WRITE && is_sticky && !self.is_owned_by(caller)
            {
                return Err(refusal);
            }
            self.check_access(caller, kind, wanted)
        } else if name.starts_with(b"trusted.") || name.starts_with(b"security.") {
            let needed = if name == b"security.capability" { SETFCAP } else { SYS_ADMIN };
            if caller.may(needed) { Ok(()) } else { Err(refusal) }
        } else if name.starts_with(b"system.") {
            // Access control lists, as on a file system that is mounted without them.
            Err(Errno::OPNOTSUPP)
        } else {
            self.check_access(caller, kind, wanted).and(Err(Errno::OPNOTSUPP))
        }
    }

    /// The rule of `fs.protected_hardlinks`, which the common distributions turn on.
    pub(crate) fn may_be_linked_by(&self, caller: &Caller, kind: Kind) -> bool {
        let is_plain =
            kind == Kind::Regular && self.mode & libc::S_ISUID == 0 && self.mode & SETS_GROUP != SETS_GROUP;
        self.is_owned_by(caller) || is_plain && self.permit(caller, kind, READ | WRITE)
    }

    /// Whether a folder's sticky bit keeps the caller from removing a file in it.
    pub(crate) fn protect_entry(&self, caller: &Caller, file: &Self) -> bool {
        self.mode & S_ISVTX != 0 && !self.is_owned_by(caller) && !file.is_owned_by(caller)
    }

    pub(super) fn is_owned_by(&self, caller: &Caller) -> bool {
        caller.may(FOWNER) || caller.user == self.user
    }
}

/// Checks that an extended attribute exists or is missing, as the `flags` of `setxattr` or its removal
/// demand.
pub(crate) fn check_presence(exists: bool, has_new_value: bool, flags: i32) -> Result<(), Errno> {
    if exists && flags & XATTR_CREATE != 0 {
        Err(Errno::EXIST)
    } else if !exists && (flags & XATTR_REPLACE != 0 || !has_new_value) {
        Err(Errno(ENODATA))
    } else {
        Ok(())
    }
}

impl FileSystem {
    pub(crate) fn check_access(&self, caller: &Caller, inode: Ino, wanted: u32) -> Result<(), Errno> {
        let file = self.inode(inode);
        if wanted & WRITE != 0 && matches!(file.kind, Kind::Regular | Kind::Folder | Kind::Link) {
            self.check_writable(caller, inode)?;
        }
        let is_barred = wanted & EXECUTE != 0 && file.kind == Kind::Regular && !self.may_execute(inode);
        if !is_barred && file.attributes.permit(caller, file.kind, wanted) {
            Ok(())
        } else {
            Err(Errno::ACCES)
        }
    }

    /// Whether every user may look up the entries of a folder.
    pub(crate) fn is_public(&self, folder: Ino) -> bool {
        self.inode(folder).attributes.mode & 0o111 == 0o111
    }

    pub(crate) fn device(&self, inode: Ino) -> (u32, u32) {
        if self.inode(inode).is_in_memory { MEMORY_DEVICE } else { DISK_DEVICE }
    }

    pub(crate) fn status(&mut self, inode: Ino) -> Result<Status, Errno> {
        let length = self.length(inode)?;
        let folders = self.or_trouble(self.inode(inode).entries.folder_count())?;
        let file = self.inode(inode);
        let names = file.names.len() as u64 + u64::from(file.storage == Some(inode));
        let (links, pages) = match file.kind {
            Kind::Folder => (if self.is_deleted(inode) { 0 } else { 2 + folders }, 1),
            // Writes through a mapping are not known yet, and `tar` takes a file without blocks for empty.
            _ if self.mapped.contains(&inode) => (names, length.div_ceil(PAGE)),
            _ => (names + file.links_in_image(), file.allocated.count()),
        };
        let attributes = file.attributes.clone();
        Ok(Status {
            device: self.device(inode),
            inode: inode.0,
            kind: file.kind,
            links,
            length,
            pages,
            attributes,
        })
    }

    /// Notes a read. With `relatime`, only the first one after a change, or after a day, sets the time.
    pub(crate) fn note_access(&mut self, inode: Ino, now_ns: i128) {
        let times = &self.inode(inode).attributes;
        if times.accessed_ns <= times.modified_ns.max(times.changed_ns).max(now_ns - DAY_NS) {
            self.inode_mut(inode).attributes.accessed_ns = now_ns;
        }
    }

    pub(crate) fn set_mode(&mut self, caller: &Caller, inode: Ino, mode: u32) -> Result<(), Errno> {
        self.check_writable(caller, inode)?;
        let file = self.inode(inode);
        file.attributes.check_new_mode(caller, file.kind)?;
        let may_set_group = caller.may_set_group_bit(file.attributes.group);
        let mode = mode & 0o7777 & if may_set_group { !0 } else { !S_ISGID };
        // The kernel also checks the real file, which may have its old mode in an image.
        if file.kind == Kind::Regular && mode & !file.attributes.mode & 0o111 != 0 {
            self.own_path(inode)?;
        }
        self.change_attributes(caller, inode, IN_ATTRIB, |attributes| attributes.mode = mode);
        Ok(())
    }

    pub(crate) fn set_owner(
        &mut self,
        caller: &Caller,
        inode: Ino,
        user: Option<u32>,
        group: Option<u32>,
    ) -> Result<(), Errno> {
        self.check_writable(caller, inode)?;
        let file = self.inode(inode);
        file.attributes.check_new_owner(caller, user, group)?;
        let mut cleared = if file.kind == Kind::Folder { 0 } else { file.fragile_bits(caller) };
        // Clearing a bit is a change of the mode, with the rules for that.
        if cleared != 0 && !file.is_owned_by(caller) {
            return Err(Errno::PERM);
        } else if cleared != 0 && !caller.may_set_group_bit(group.unwrap_or(file.attributes.group)) {
            cleared |= S_ISGID;
        }
        let event = if user.is_some() || group.is_some() || cleared != 0 { IN_ATTRIB } else { 0 };
        self.change_attributes(caller, inode, event, |attributes| {
            attributes.user = user.unwrap_or(attributes.user);
            attributes.group = group.unwrap_or(attributes.group);
            attributes.mode &= !cleared;
        });
        Ok(())
    }

    /// Sets the times of the last access and of the last modification.
    pub(crate) fn set_times(
        &mut self,
        caller: &Caller,
        inode: Ino,
        times: [NewTime; 2],
    ) -> Result<(), Errno> {
        if times == [NewTime::Unchanged; 2] {
            return Ok(());
        }
        self.check_writable(caller, inode)?;
        self.inode(inode).attributes.check_new_times(caller, self.kind(inode), times)?;
        let event = match times {
            [_, NewTime::Unchanged] => libc::IN_ACCESS,
            [NewTime::Unchanged, _] => libc::IN_MODIFY,
            _ => IN_ATTRIB,
        };
        self.change_attributes(caller, inode, event, |attributes| {
            for (field, time) in
                [&mut attributes.accessed_ns, &mut attributes.modified_ns].into_iter().zip(times)
            {
                match time {
                    NewTime::Now => *field = caller.now_ns,
                    NewTime::At(at_ns) => *field = at_ns,
                    NewTime::Unchanged => {}
                }
            }
        });
        Ok(())
    }

    pub(crate) fn extended_attribute(
        &self,
        caller: &Caller,
        inode: Ino,
        name: &[u8],
    ) -> Result<Vec<u8>, Errno> {
        self.inode(inode).attributes.check_extended(caller, self.kind(inode), name, READ)?;
        self.inode(inode).attributes.extended.get(name).cloned().ok_or(Errno(ENODATA))
    }

    /// Each name ends with a null byte.
    pub(crate) fn extended_names(&self, inode: Ino) -> Vec<u8> {
        self.inode(inode)
            .attributes
            .extended
            .keys()
            .flat_map(|name| name.iter().copied().chain([0]))
            .collect()
    }

    /// Without a value, removes the attribute. `flags` are those of `setxattr`.
    pub(crate) fn set_extended_attribute(
        &mut self,
        caller: &Caller,
        inode: Ino,
        name: &[u8],
        value: Option<Vec<u8>>,
        flags: i32,
    ) -> Result<(), Errno> {
        self.check_writable(caller, inode)?;
        self.inode(inode).attributes.check_extended(caller, self.kind(inode), name, WRITE)?;
        let mut all = self.inode(inode).attributes.extended.clone();
        check_presence(all.remove(name).is_some(), value.is_some(), flags)?;
        all.extend(value.map(|value| (name.to_vec(), value)));
        // ext4 keeps all of a file's attributes in one block.
        if all.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() as u64 > PAGE {
            return Err(Errno(libc::ENOSPC));
        }
        self.change_attributes(caller, inode, IN_ATTRIB, |attributes| attributes.extended = all);
        Ok(())
    }

    /// `event` is what watchers get, or 0.
    fn change_attributes(
        &mut self,
        caller: &Caller,
        inode: Ino,
        event: u32,
        change: impl FnOnce(&mut Attributes),
    ) {
        let attributes = &mut self.inode_mut(inode).attributes;
        let undo = Undo::Attributes(inode, Box::new(attributes.clone()));
        change(attributes);
        attributes.changed_ns = caller.now_ns;
        self.record(caller, &[inode], What::Attributes(self.shown_path(inode)), vec![undo]);
        self.notify(inode, event);
    }
}

/// The major and minor numbers in the host's table of mounts. MariaDB does not sync a log that is on the same
/// device as /dev/shm, so that one has the last number that the kernel would give to a real one.
pub(crate) const DISK_DEVICE: (u32, u32) = (254, 0);
pub(crate) const MEMORY_DEVICE: (u32, u32) = (0, 1_048_575);
const DAY_NS: i128 = 86_400 * 1_000_000_000;
