//! What the table knows about one file, and who may use it.

use std::io;
use std::rc::Rc;
use std::sync::Arc;

use ovid_sorted::{SortedMap, SortedSet};

use super::extents::Extents;
use super::folder::Entries;
use super::image::Node;
use super::store::Store;
use super::{Ino, Name, PAGE};
use crate::capabilities::{self, DAC_OVERRIDE, DAC_READ_SEARCH, FSETID};

#[derive(Clone)]
pub(super) struct Inode {
    pub(super) kind: Kind,
    pub(super) attributes: Attributes,
    /// Each with its folder.
    pub(super) names: SortedSet<(Ino, Name)>,
    /// The name that /proc shows. A deleted file keeps its last one.
    pub(super) place: Option<(Ino, Name)>,
    /// How many further names it has in a container's image.
    pub(super) other_links: u64,
    /// Whether it has never had a name, and may get one.
    pub(super) is_linkable: bool,
    /// In a container, the first inode of its storage.
    pub(super) storage: Option<Ino>,
    /// In a container, the user and the group of its entries in an image that names none.
    pub(super) implied_owner: Option<(u32, u32)>,
    /// Whether it is in /dev/shm or in another tmpfs.
    pub(super) is_in_memory: bool,
    /// Empty unless it is a folder.
    pub(super) entries: Entries,
    /// Set for a symbolic link.
    pub(super) target: Option<Vec<u8>>,
    pub(super) content: Content,
    /// The pages that have space on the disk, and those of them that have been written.
    pub(super) allocated: Extents,
    pub(super) written: Extents,
    /// How far `fallocate` has reserved space.
    pub(super) reserved_end: u64,
    /// How often the host has created, written, resized or renamed it.
    pub(super) version: u64,
    /// Its share of the host's used space.
    pub(super) charged_pages: u64,
    /// How much of the journal `fsync` and `fdatasync` must commit.
    pub(super) sync_position: u64,
    pub(super) data_sync_position: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Regular,
    Folder,
    Link,
    Pipe,
    Socket,
    /// Only listings see it, since its path leads to the machine's character device.
    Device,
}

/// Times are in nanoseconds since 1970.
#[derive(Clone, Debug)]
pub(crate) struct Attributes {
    /// Without the kind.
    pub(crate) mode: u32,
    pub(crate) user: u32,
    pub(crate) group: u32,
    pub(crate) accessed_ns: i128,
    pub(crate) modified_ns: i128,
    pub(crate) changed_ns: i128,
    pub(crate) born_ns: i128,
    pub(super) extended: SortedMap<Name, Vec<u8>>,
}

/// Where the real file is that a descriptor of the inode refers to.
#[derive(Clone)]
pub(super) enum Content {
    /// None has been needed yet. A regular file is empty.
    Absent,
    /// The same for a small file that ovid has written. Most of those are never read.
    Pending(Rc<[u8]>),
    /// `is_lent` says whether a program may have it open.
    Shared { source: Source, is_lent: bool },
    /// In the store.
    Own,
}

#[derive(Clone)]
pub(super) enum Source {
    Image(Arc<Node>),
    Snapshot(Rc<Store>),
}

/// The process on whose behalf an operation runs.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) user: u32,
    pub(crate) group: u32,
    pub(crate) other_groups: Rc<[u32]>,
    /// The effective ones.
    pub(crate) capabilities: u64,
    pub(crate) umask: u32,
    /// The host's calendar.
    pub(crate) now_ns: i128,
    /// Tells apart the programs that share the file system.
    pub(crate) program: u64,
}

impl Inode {
    pub(super) fn new(kind: Kind, attributes: Attributes) -> Self {
        Self {
            kind,
            attributes,
            names: SortedSet::new(),
            place: None,
            other_links: 0,
            is_linkable: false,
            storage: None,
            implied_owner: None,
            is_in_memory: false,
            entries: Entries::default(),
            target: None,
            content: Content::Absent,
            allocated: Extents::default(),
            written: Extents::default(),
            reserved_end: 0,
            version: 0,
            charged_pages: 0,
            sync_position: 0,
            data_sync_position: 0,
        }
    }

    /// In a container, `owner` is that of the mount.
    pub(super) fn of_image(node: &Arc<Node>, owner: Option<(u32, u32)>) -> io::Result<Self> {
        let facts = node.facts()?;
        let mut attributes = Attributes::new(facts.mode, &Caller::operator(facts.modified_ns));
        if let Some(owner) = owner {
            (attributes.user, attributes.group) = facts.owner.unwrap_or(owner);
            attributes.mode = facts.literal_mode;
        } else if let Some(owner) = facts.owner {
            (attributes.user, attributes.group) = owner;
        }
        let mut inode = Self { implied_owner: owner, ..Self::new(Kind::Regular, attributes) };
        if node.is_folder() {
            inode.kind = Kind::Folder;
            inode.entries = Entries::of_image(Arc::clone(node));
        } else if facts.target.is_some() {
            inode.kind = Kind::Link;
            inode.target.clone_from(if owner.is_some() { &facts.literal_target } else { &facts.target });
        } else {
            inode.content = Content::Shared { source: Source::Image(Arc::clone(node)), is_lent: false };
            inode.allocated.insert(0..facts.length.div_ceil(PAGE));
            inode.written = inode.allocated.clone();
            inode.other_links = facts.other_links;
        }
        Ok(inode)
    }

    pub(super) fn links_in_image(&self) -> u64 {
        if self.version == 0 { self.other_links } else { 0 }
    }

    pub(super) fn join_storage_of(&mut self, folder: &Self) {
        self.storage = folder.storage;
        self.is_in_memory = folder.is_in_memory;
    }

    pub(super) fn add_name(&mut self, place: (Ino, Name)) {
        assert!(self.kind != Kind::Folder || self.names.is_empty(), "a folder has one name");
        if self.names.is_empty() {
            self.place = Some(place.clone());
        }
        self.is_linkable = false;
        let is_new = self.names.insert(place);
        assert!(is_new, "a folder has each name once");
    }

    pub(super) fn remove_name(&mut self, place: &(Ino, Name)) {
        let was_known = self.names.remove(place);
        assert!(was_known, "an inode knows the entries that lead to it");
        if self.place.as_ref() == Some(place)
            && let Some(other) = self.names.first()
        {
            self.place = Some(other.clone());
        }
    }

    /// The set-id bits that a write or a new owner takes away.
    pub(super) fn fragile_bits(&self, caller: &Caller) -> u32 {
        let Attributes { mode, group, .. } = self.attributes;
        let keeps_group = mode & libc::S_IXGRP == 0 && caller.may_set_group_bit(group);
        mode & (libc::S_ISUID | if keeps_group { 0 } else { libc::S_ISGID })
    }

    pub(super) fn is_owned_by(&self, caller: &Caller) -> bool {
        self.attributes.is_owned_by(caller)
    }
}

impl Kind {
    /// Its bits in `st_mode`.
    pub(crate) fn bits(self) -> u32 {
        match self {
            Self::Regular => libc::S_IFREG,
            Self::Folder => libc::S_IFDIR,
            Self::Link => libc::S_IFLNK,
            Self::Pipe => libc::S_IFIFO,
            Self::Socket => libc::S_IFSOCK,
            Self::Device => libc::S_IFCHR,
        }
    }
}

impl Attributes {
    /// Those of a file that `caller` creates now.
    pub(crate) fn new(mode: u32, caller: &Caller) -> Self {
        Self {
            mode,
            user: caller.user,
            group: caller.group,
            accessed_ns: caller.now_ns,
            modified_ns: caller.now_ns,
            changed_ns: caller.now_ns,
            born_ns: caller.now_ns,
            extended: SortedMap::new(),
        }
    }

    /// `wanted` is a union of [`READ`], [`WRITE`] and [`EXECUTE`].
    pub(crate) fn permit(&self, caller: &Caller, kind: Kind, wanted: u32) -> bool {
        let is_folder = kind == Kind::Folder;
        wanted & !caller.share_of(self.mode, self.user, self.group) == 0
|| caller.may(DAC_READ_SEARCH) && (wanted == READ || is_folder && wanted & WRITE == 0)
// Even root can execute only a file that somebody may execute.
|| caller.may(DAC_OVERRIDE) && (wanted & EXECUTE == 0 || is_folder || self.mode & 0o111 != 0)
    }

    pub(super) fn note_modification(&mut self, now_ns: i128) {
        self.modified_ns = now_ns;
        self.changed_ns = now_ns;
    }
}

impl Caller {
    /// ovid itself, when it prepares or inspects a host. Its user owns the files of images.
    pub(crate) fn operator(now_ns: i128) -> Self {
        // SAFETY: the calls take no arguments and cannot fail.
        let (user, group) = unsafe { (libc::geteuid(), libc::getegid()) };
        Self {
            user,
            group,
            other_groups: Rc::default(),
            capabilities: capabilities::ALL,
            umask: UMASK,
            now_ns,
            program: 0,
        }
    }

    pub(crate) fn may(&self, capability: u64) -> bool {
        self.capabilities & capability != 0
    }

    /// The three bits of a mode that apply to the caller.
    pub(crate) fn share_of(&self, mode: u32, user: u32, group: u32) -> u32 {
        let shift = if self.user == user {
            6
        } else if self.is_in_group(group) {
            3
        } else {
            0
        };
        mode >> shift & 7
    }

    pub(super) fn may_set_group_bit(&self, group: u32) -> bool {
        self.is_in_group(group) || self.may(FSETID)
    }

    pub(crate) fn is_in_group(&self, group: u32) -> bool {
        self.group == group || self.other_groups.contains(&group)
    }
}

pub(crate) const READ: u32 = 4;
pub(crate) const WRITE: u32 = 2;
pub(crate) const EXECUTE: u32 = 1;
/// A program runs with the group of its file only if it has both bits.
pub(crate) const SETS_GROUP: u32 = libc::S_ISGID | libc::S_IXGRP;
/// Every program starts with it, since the terminal's would change a run.
pub(crate) const UMASK: u32 = 0o022;
