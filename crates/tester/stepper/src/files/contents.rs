//! The contents of files: opening, copying on write, lengths and space.

use std::fs::File;
use std::io::{self, Write as _};
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use libc::{O_ACCMODE, O_CREAT, O_DIRECTORY, O_EXCL, O_PATH, O_RDONLY, O_TMPFILE, O_TRUNC, O_WRONLY};

use super::inode::{Caller, Content, Kind, READ, Source, WRITE};
use super::names::Entry;
use super::page_cache::pages_of;
use super::{FileSystem, Ino, PAGE, SECTOR_BYTES, Trouble, store};
use crate::capabilities::FSETID;
use crate::errno::Errno;

/// An `open` that has passed its checks. It changes nothing until the kernel has made a descriptor.
pub(crate) struct Opening {
    pub(crate) inode: Ino,
    /// What the kernel must open.
    pub(crate) real: PathBuf,
    pub(crate) real_flags: i32,
    /// The name of a new file.
    creates: Option<Entry>,
    truncates: bool,
}

/// What a call is about to do to a range of a regular file.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    Write(Range<u64>),
    /// Writes zeros, which the real file may keep as a hole.
    Zero(Range<u64>),
    /// Frees it, so that it reads as zeros.
    Punch(Range<u64>),
    /// Reserves space for it, and may make the file that long.
    Allocate {
        range: Range<u64>,
        lengthens: bool,
    },
}

impl Change {
    pub(crate) fn range(&self) -> &Range<u64> {
        let (Self::Write(range) | Self::Zero(range) | Self::Punch(range) | Self::Allocate { range, .. }) =
            self;
        range
    }
}

impl FileSystem {
    pub(crate) fn open(
        &mut self,
        caller: &Caller,
        entry: &Entry,
        flags: i32,
        mode: u32,
    ) -> Result<Opening, Errno> {
        let flags =
            if flags & O_PATH == 0 { flags } else { flags & (O_PATH | O_DIRECTORY | libc::O_CLOEXEC) };
        let has = |flag: i32| flags & flag == flag;
        let writes = flags & O_ACCMODE != O_RDONLY;
        let mut real_flags = flags & !(O_CREAT | O_EXCL | O_TRUNC);
        let mut creates = None;
        if has(O_CREAT | O_DIRECTORY) || has(O_TMPFILE) && !writes {
            return Err(Errno::INVAL);
        } else if has(O_CREAT) && entry.has_slash && entry.name().is_some() {
            return Err(Errno::ISDIR);
        }
        let inode = if has(O_TMPFILE) {
            real_flags &= !O_TMPFILE;
            let folder = self.enter(caller, entry.inode)?;
            self.check_access(caller, folder, WRITE)?;
            let inode = self.create_unnamed(caller, folder, Kind::Regular, mode)?;
            self.inode_mut(inode).is_linkable = !has(O_EXCL);
            inode
        } else if has(O_CREAT) && (has(O_EXCL) || entry.inode.is_none()) {
            let (folder, _) = self.check_new_name(caller, entry, Kind::Regular)?;
            creates = Some(entry.clone());
            self.create_unnamed(caller, folder, Kind::Regular, mode)?
        } else {
            let inode = self.existing(entry)?;
            self.check_opening(caller, inode, flags)?;
            if has(libc::O_NOATIME) && !self.inode(inode).is_owned_by(caller) {
                return Err(Errno::PERM);
            }
            self.note_use(entry);
            inode
        };
        let truncates = has(O_TRUNC) && entry.inode == Some(inode) && self.kind(inode) == Kind::Regular;
        let real = if writes || truncates { self.own_path(inode) } else { self.readable_path(inode) }?;
        Ok(Opening { inode, real, real_flags, creates, truncates })
    }

    /// Call this when the program has its descriptor.
    pub(crate) fn finish_opening(&mut self, caller: &Caller, opening: &Opening) -> Result<(), Errno> {
        if let Some((folder, name)) = opening.creates.as_ref().and_then(Entry::name) {
            self.add_name(caller, folder, name, opening.inode);
        }
        if opening.real_flags & O_PATH == 0 {
            self.notify_opened(opening.inode, opening.real_flags & O_ACCMODE != O_RDONLY);
        }
        if opening.truncates { self.set_length(caller, opening.inode, 0) } else { Ok(()) }
    }

    /// A real file that a program may read or execute. Other hosts may share it.
    pub(crate) fn readable_path(&mut self, inode: Ino) -> Result<PathBuf, Errno> {
        let Content::Shared { source, is_lent } = &mut self.inode_mut(inode).content else {
            return self.own_path(inode);
        };
        *is_lent = true;
        let (path, is_of_image) = (source.path(inode), matches!(source, Source::Image(_)));
        let path = self.or_trouble(path)?;
        if is_of_image {
            // If two mounts show one file, its real path can stand for only one of the inodes.
            if self.inode_of(&path).is_some_and(|other| other != inode) {
                return self.own_path(inode);
            }
            self.lent.entry(self.viewer).or_default().insert(path.clone(), inode);
        }
        Ok(path)
    }

    /// A real file that only this host uses, so that a program may also write, lock or share it.
    pub(crate) fn own_path(&mut self, inode: Ino) -> Result<PathBuf, Errno> {
        let path = self.make_own(inode);
        self.or_trouble(path)
    }

    /// Whether a container still shares the contents of a file with its image.
    pub(crate) fn is_in_image(&self, inode: Ino) -> bool {
        self.has_root()
            && matches!(self.inode(inode).content, Content::Shared { source: Source::Image(_), .. })
    }

    /// Whether a real path is the [`Self::own_path`] of an inode.
    pub(crate) fn is_own_path(&self, inode: Ino, real: &std::path::Path) -> bool {
        self.store.path(inode) == real
    }

    /// The files that have been copied although a program may have the original open, oldest first. Such a
    /// descriptor must be replaced, or it would not see the changes.
    pub(crate) fn superseded(&self) -> &[Ino] {
        &self.superseded
    }

    pub(crate) fn length(&mut self, inode: Ino) -> Result<u64, Errno> {
        let file = self.inode(inode);
        let length = match (file.kind, &file.content) {
            (Kind::Folder, _) => Ok(PAGE),
            (Kind::Regular, Content::Own) => self.store.path(inode).metadata().map(|it| it.len()),
            (Kind::Regular, Content::Pending(bytes)) => Ok(bytes.len() as u64),
            (Kind::Regular, Content::Shared { source, .. }) => source.length(inode),
            _ => Ok(file.target.as_ref().map_or(0, |target| target.len() as u64)),
        };
        self.or_trouble(length)
    }

    /// On a full disk, how many bytes of a write to a file of this length still fit. `fallocate` may have
    /// reserved space beyond its end. Otherwise a long write fills the last sector, and leaves half a record.
    pub(crate) fn room_on_full_disk(&self, inode: Ino, range: &Range<u64>, length: u64) -> u64 {
        let file = self.inode(inode);
        let reserved_end = file.allocated.next_gap(length.max(range.start) / PAGE) * PAGE;
        let end = if file.is_in_memory || range.end <= length {
            range.end
        } else if range.start < file.reserved_end {
            reserved_end
        } else {
            Some(length.next_multiple_of(SECTOR_BYTES))
                .filter(|&end| length < end && end <= range.end)
                .unwrap_or(0)
        };
        end.min(range.end).saturating_sub(range.start)
    }

    /// Whether a range of a file needs more space than it has.
    pub(crate) fn needs_space(&self, inode: Ino, range: &Range<u64>) -> bool {
        let file = self.inode(inode);
        !file.is_in_memory && file.allocated.missing(&pages_of(range)) > 0
    }

    /// Call this before the contents of a file with `length` bytes change.
    pub(crate) fn change(
        &mut self,
        caller: &Caller,
        inode: Ino,
        change: &Change,
        length: u64,
    ) -> Result<(), Errno> {
        let is_own = matches!(self.inode(inode).content, Content::Own | Content::Pending(_));
        assert!(is_own, "only an own file is open for writing");
        let range = change.range();
        if range.is_empty() {
            return Ok(());
        } else if range.end > LENGTH_MAX {
            return Err(if range.end > i64::MAX.unsigned_abs() { Errno::INVAL } else { Errno(libc::EFBIG) });
        }
        let pages = pages_of(range);
        if !matches!(change, Change::Punch(_)) {
            self.reserve(self.inode(inode).allocated.missing(&pages))?;
        }
        let recorded = match change {
            Change::Allocate { lengthens: true, .. } if range.end > length => {
                self.open_own(inode).and_then(|file| self.record_length(caller, inode, &file, range.end))
            }
            Change::Allocate { .. } => Ok(()),
            Change::Punch(_) if range.start >= length => Ok(()),
            Change::Punch(_) => self.record_hole(caller, inode, range.start..range.end.min(length), length),
            Change::Zero(_) => self.record_hole(caller, inode, range.clone(), length),
            Change::Write(_) => self.record_write(caller, inode, range.clone(), length),
        };
        self.or_trouble(recorded)?;
        let file = self.inode_mut(inode);
        match change {
            Change::Write(_) | Change::Zero(_) => {
                file.allocated.insert(pages.clone());
                file.written.insert(pages);
            }
            Change::Allocate { .. } => {
                file.allocated.insert(pages);
                file.reserved_end = file.reserved_end.max(range.end);
            }
            Change::Punch(_) => self.release_pages(inode, range.start.div_ceil(PAGE)..range.end / PAGE),
        }
        self.note_modification(caller, inode);
        Ok(())
    }

    /// The caller has checked the permission.
    pub(crate) fn set_length(&mut self, caller: &Caller, inode: Ino, length: u64) -> Result<(), Errno> {
        assert_eq!(self.kind(inode), Kind::Regular);
        if length > LENGTH_MAX {
            return Err(Errno(libc::EFBIG));
        }
        let old_length = self.length(inode)?;
        let resized = self.open_own(inode).and_then(|file| {
            if length != old_length {
                self.record_length(caller, inode, &file, length)?;
            }
            file.set_len(length)
        });
        if resized.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ExecutableFileBusy) {
            return Err(Errno(libc::ETXTBSY));
        }
        self.or_trouble(resized)?;
        // Even an unchanged length gives up the space that is reserved beyond it.
        if length <= old_length {
            self.release_pages(inode, length.div_ceil(PAGE)..u64::MAX);
            self.inode_mut(inode).reserved_end = 0;
        }
        self.note_modification(caller, inode);
        Ok(())
    }

    /// Checks the limit against the files that grow through mappings, which no call tells of.
    pub(crate) fn check_mapped_files(&mut self) {
        let mut pages = 0;
        for &inode in &self.mapped {
            let real = self.store.path(inode).metadata().map_or(0, |it| it.blocks() * SECTOR_BYTES / PAGE);
            pages += real.saturating_sub(self.inode(inode).charged_pages);
        }
        if pages > 0 && self.used_pages + pages > self.pages_max {
            self.trouble.get_or_insert(Trouble::Limit);
        }
    }

    pub(super) fn open_own(&mut self, inode: Ino) -> io::Result<File> {
        File::options().read(true).write(true).open(self.make_own(inode)?)
    }

    pub(super) fn release_pages(&mut self, inode: Ino, pages: Range<u64>) {
        let file = self.inode_mut(inode);
        file.allocated.remove(pages.clone());
        file.written.remove(pages);
        self.charge(inode);
    }

    /// Updates the used space after a change to a file. The inode itself counts as a page.
    pub(super) fn charge(&mut self, inode: Ino) {
        let file = self.inode_mut(inode);
        let (old, new) = (file.charged_pages, 1 + file.allocated.count());
        file.charged_pages = new;
        self.used_pages = self.used_pages + new - old;
    }

    /// Checks that the host may use this many more pages.
    pub(super) fn reserve(&mut self, pages: u64) -> Result<(), Errno> {
        if self.used_pages + pages > self.pages_max {
            self.disk.commit();
            self.free_orphans();
        }
        if self.used_pages + pages > self.pages_max {
            self.trouble.get_or_insert(Trouble::Limit);
            return Err(Errno(libc::EDQUOT));
        }
        Ok(())
    }

    fn note_modification(&mut self, caller: &Caller, inode: Ino) {
        let file = self.inode_mut(inode);
        file.attributes.note_modification(caller.now_ns);
        if !caller.may(FSETID) {
            file.attributes.mode &= !file.fragile_bits(caller);
        }
        file.version += 1;
        self.charge(inode);
        self.notify(inode, libc::IN_MODIFY);
    }

    fn check_opening(&self, caller: &Caller, inode: Ino, flags: i32) -> Result<(), Errno> {
        let reads = if flags & O_ACCMODE == O_WRONLY { 0 } else { READ };
        let writes = if flags & (O_ACCMODE | O_TRUNC) == O_RDONLY { 0 } else { WRITE };
        match self.kind(inode) {
            kind if flags & O_DIRECTORY != 0 && kind != Kind::Folder => Err(Errno::NOTDIR),
            _ if flags & O_PATH != 0 => Ok(()),
            Kind::Link => Err(Errno(libc::ELOOP)),
            Kind::Folder if writes != 0 || flags & O_CREAT != 0 => Err(Errno::ISDIR),
            Kind::Socket => self.check_access(caller, inode, reads | writes).and(Err(Errno(libc::ENXIO))),
            _ => self.check_access(caller, inode, reads | writes),
        }
    }

    fn make_own(&mut self, inode: Ino) -> io::Result<PathBuf> {
        let path = self.store.path(inode);
        match (&self.inodes[&inode].content, self.kind(inode)) {
            (Content::Own, _) => return Ok(path),
            (Content::Absent, Kind::Folder) => store::create_folder(&path)?,
            (Content::Absent, Kind::Pipe) => store::create_pipe(&path)?,
            // A link or a socket can be opened only with `O_PATH`, for which any file will do.
            (Content::Absent, _) => drop(store::create_file(&path)?),
            (Content::Pending(bytes), _) => store::create_file(&path)?.write_all(bytes)?,
            (Content::Shared { source, is_lent }, _) => {
                store::copy_file(&source.path(inode)?, &path)?;
                if *is_lent {
                    self.superseded.push(inode);
                }
            }
        }
        self.inode_mut(inode).content = Content::Own;
        Ok(path)
    }
}

impl Source {
    pub(super) fn path(&self, inode: Ino) -> io::Result<PathBuf> {
        match self {
            Self::Image(node) => node.real_path().map(PathBuf::from),
            Self::Snapshot(store) => Ok(store.path(inode)),
        }
    }

    fn length(&self, inode: Ino) -> io::Result<u64> {
        match self {
            Self::Image(node) => node.facts().map(|facts| facts.length),
            Self::Snapshot(store) => store.path(inode).metadata().map(|metadata| metadata.len()),
        }
    }
}

/// The largest file of ext4.
const LENGTH_MAX: u64 = (1 << 44) - PAGE;
