//! Answers the calls that would change a read-only file of the machine.
//!
//! To the user, these files are on an ordinary disk, and suites test their error paths there: a missing
//! folder, or one that belongs to root. So the checks of Linux come first, in the order of
//! [`names`](crate::files::names), and only a call that passes them all fails with `EROFS`.
//!
//! **Invariant.** The real files are only looked at.

use std::ffi::OsStr;
use std::fs::Metadata;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use libc::{EBUSY, ENOTEMPTY, EXDEV, O_ACCMODE, O_CREAT, O_DIRECTORY, O_RDONLY, O_TMPFILE, O_TRUNC};

use super::Syscall;
use super::requests::Request;
use crate::files::attributes::check_presence;
use crate::files::inode::{Attributes, Caller, EXECUTE, Kind, READ, WRITE};
use crate::files::names::Rename;
use crate::host::paths::Target;
use crate::host::tracee::Errno;
use crate::host::view::Resolved;
use crate::sys;

/// A path whose folders the caller may pass through.
struct Place<'a> {
    caller: &'a Caller,
    real: PathBuf,
    /// The last component as the program has written it, which is empty for the root.
    ending: &'a [u8],
    has_slash: bool,
}

/// A file of the machine.
struct Found {
    kind: Kind,
    attributes: Attributes,
    device: u64,
    inode: u64,
}

impl Syscall<'_> {
    pub(super) fn is_read_only(&self, file: &Resolved) -> bool {
        file.entry.is_none() && !file.is_writable && !self.kernel.has_root()
    }

    /// The error of a change of names or attributes, of which at least one target is read-only.
    pub(super) fn refuse_change(&mut self, request: &Request, targets: &[Target]) -> Errno {
        let checked = check_change(&self.kernel.interceptor.caller, request, targets);
        self.refusal(checked, &targets[targets.len() - 1])
    }

    /// Fails if an `open` would create or change a read-only file.
    pub(super) fn admit_opening(&mut self, target: &Target, flags: i32) -> Result<(), Errno> {
        let writes = flags & (O_ACCMODE | O_TRUNC) != O_RDONLY;
        if !self.is_read_only(&target.file)
            || flags & libc::O_PATH != 0
            || !writes && (flags & O_CREAT == 0 || target.file.real.symlink_metadata().is_ok())
        {
            return Ok(());
        }
        let checked =
            Place::of(&self.kernel.interceptor.caller, target).and_then(|it| it.check_opening(flags));
        Err(self.refusal(checked, target))
    }

    /// The error of binding a Unix socket to a read-only path.
    pub(super) fn refuse_binding(&mut self, target: &Target) -> Errno {
        let checked =
            Place::of(&self.kernel.interceptor.caller, target).and_then(|it| it.check_new_name(Kind::Socket));
        match self.refusal(checked, target) {
            Errno::EXIST => Errno::ADDRINUSE,
            errno => errno,
        }
    }

    fn refusal(&mut self, checked: Result<(), Errno>, target: &Target) -> Errno {
        if let Err(errno) = checked {
            return errno;
        }
        let path = &target.file.shown;
        // Python tries this for each module without a cache, and does not mind the error.
        if path.iter().all(|name| name != "__pycache__") {
            self.kernel.note_restriction(format!(
                "tries to change {}, which Linux would allow, but a host can write only to its own folders",
                path.display()
            ));
        }
        Errno(libc::EROFS)
    }
}

fn check_change(caller: &Caller, request: &Request, targets: &[Target]) -> Result<(), Errno> {
    let (first, last) = (&targets[0], &targets[targets.len() - 1]);
    if matches!(request, Request::Link) && first.file.entry.is_none() {
        Place::of(caller, first)?.existing()?;
    }
    if first.file.mount != last.file.mount {
        return Err(crossing_error(caller, request, first, last));
    }
    let place = Place::of(caller, first)?;
    match request {
        Request::Create(kind, _) => place.check_new_name(*kind),
        Request::CreateLink(_) => place.check_new_name(Kind::Link),
        Request::Link => Place::of(caller, last)?.check_link(&place.existing()?),
        Request::Unlink => place.check_unlink(),
        Request::RemoveFolder => place.check_folder_removal(),
        Request::Rename(how) => place.check_rename(&Place::of(caller, last)?, *how),
        _ => place.check_attributes(request),
    }
}

/// Linux looks up both folders, and the new name of a link, before it compares the mounts.
fn crossing_error(caller: &Caller, request: &Request, from: &Target, to: &Target) -> Errno {
    let mut on_machine = [from, to].into_iter().filter(|it| it.file.entry.is_none());
    if let Some(errno) = on_machine.find_map(|it| Place::of(caller, it).err()) {
        return errno;
    }
    let is_taken = match &to.file.entry {
        Some(entry) => entry.inode.is_some(),
        None => to.file.real.symlink_metadata().is_ok(),
    };
    if is_taken && matches!(request, Request::Link) { Errno::EXIST } else { Errno(EXDEV) }
}

impl<'a> Place<'a> {
    fn of(caller: &'a Caller, Target { name, file }: &'a Target) -> Result<Self, Errno> {
        let trimmed = &name[..name.iter().rposition(|&byte| byte != b'/').map_or(0, |last| last + 1)];
        let start = trimmed.iter().rposition(|&byte| byte == b'/').map_or(0, |slash| slash + 1);
        let (folders, ending) = trimmed.split_at(start);
        // The substitutes for files such as /etc/hosts belong to the user, unlike the originals.
        let is_substitute = ["/etc", "/sys"].iter().any(|folder| file.shown.starts_with(folder));
        let real: PathBuf = if is_substitute { &file.shown } else { &file.real }.components().collect();
        if file.is_native && folders.starts_with(b"/") {
            // The resolved path lacks the folders that `..` has left.
            pass_through(caller, Path::new(OsStr::from_bytes(folders)))?;
        }
        match real.parent() {
            _ if ending == b"." => pass_through(caller, &real)?,
            Some(folder) if !name.is_empty() => pass_through(caller, folder)?,
            _ => {}
        }
        Ok(Self { caller, real, ending, has_slash: name.ends_with(b"/") })
    }

    fn is_name(&self) -> bool {
        !matches!(self.ending, b"" | b"." | b"..")
    }

    fn occupant(&self) -> Result<Option<Found>, Errno> {
        match self.real.symlink_metadata().map_err(Errno::from) {
            Err(Errno::NOENT) => Ok(None),
            result => Ok(Some(Found::of(&result?))),
        }
    }

    fn existing(&self) -> Result<Found, Errno> {
        let file = self.occupant()?.ok_or(Errno::NOENT)?;
        if self.has_slash && file.kind != Kind::Folder { Err(Errno::NOTDIR) } else { Ok(file) }
    }

    fn folder(&self) -> Result<Found, Errno> {
        Ok(Found::of(&self.real.parent().unwrap_or(&self.real).metadata()?))
    }

    fn check_opening(&self, flags: i32) -> Result<(), Errno> {
        let has = |flag: i32| flags & flag == flag;
        if has(O_CREAT | O_DIRECTORY) || has(O_TMPFILE) && flags & O_ACCMODE == O_RDONLY {
            return Err(Errno::INVAL);
        } else if has(O_CREAT) && self.has_slash && self.is_name() {
            return Err(Errno::ISDIR);
        } else if has(O_CREAT) && (has(libc::O_EXCL) || self.occupant()?.is_none()) {
            return self.check_new_name(Kind::Regular);
        }
        let file = self.existing()?;
        let wanted = if flags & O_ACCMODE == libc::O_WRONLY { WRITE } else { READ | WRITE };
        match file.kind {
            Kind::Folder if has(O_TMPFILE) => file.check_access(self.caller, WRITE | EXECUTE),
            Kind::Folder => Err(Errno::ISDIR),
            _ if has(O_DIRECTORY) => Err(Errno::NOTDIR),
            Kind::Link => Err(Errno(libc::ELOOP)),
            Kind::Socket => file.check_access(self.caller, wanted).and(Err(Errno(libc::ENXIO))),
            _ => file.check_access(self.caller, wanted),
        }
    }

    fn check_free_name(&self, kind: Kind) -> Result<(), Errno> {
        if !self.is_name() || self.occupant()?.is_some() {
            return Err(Errno::EXIST);
        }
        if self.has_slash && kind != Kind::Folder { Err(Errno::NOENT) } else { Ok(()) }
    }

    fn check_new_name(&self, kind: Kind) -> Result<(), Errno> {
        self.check_free_name(kind)?;
        self.folder()?.check_access(self.caller, WRITE)
    }

    fn check_link(&self, source: &Found) -> Result<(), Errno> {
        self.check_free_name(Kind::Regular)?;
        let folder = self.folder()?;
        if folder.device != source.device {
            return Err(Errno(EXDEV));
        } else if !source.attributes.may_be_linked_by(self.caller, source.kind) {
            return Err(Errno::PERM);
        }
        folder.check_access(self.caller, WRITE)?;
        if source.kind == Kind::Folder { Err(Errno::PERM) } else { Ok(()) }
    }

    fn check_unlink(&self) -> Result<(), Errno> {
        let file = self.existing()?;
        if !self.is_name() || self.has_slash {
            return Err(Errno::ISDIR);
        }
        self.check_removal(&file, false)
    }

    fn check_folder_removal(&self) -> Result<(), Errno> {
        match self.ending {
            b"." => Err(Errno::INVAL),
            b".." => Err(Errno(ENOTEMPTY)),
            b"" => Err(Errno(EBUSY)),
            _ => self.check_removal(&self.occupant()?.ok_or(Errno::NOENT)?, true).and(self.check_empty()),
        }
    }

    fn check_rename(&self, to: &Self, how: Rename) -> Result<(), Errno> {
        if !self.is_name() {
            return Err(Errno(EBUSY));
        } else if !to.is_name() {
            return Err(if how == Rename::NoReplace { Errno::EXIST } else { Errno(EBUSY) });
        } else if self.folder()?.device != to.folder()?.device {
            return Err(Errno(EXDEV));
        }
        let (moved, other) = (self.occupant()?.ok_or(Errno::NOENT)?, to.occupant()?);
        let returning = match how {
            Rename::NoReplace if other.is_some() => return Err(Errno::EXIST),
            Rename::Exchange => Some(to.existing()?),
            _ => None,
        };
        let is_within =
            |inner: &Self, outer: &Self| inner.real.ancestors().skip(1).any(|it| it == outer.real);
        if moved.kind != Kind::Folder && (self.has_slash || to.has_slash && returning.is_none()) {
            return Err(Errno::NOTDIR);
        } else if is_within(to, self) {
            return Err(Errno::INVAL);
        } else if is_within(self, to) {
            return Err(if returning.is_some() { Errno::INVAL } else { Errno(ENOTEMPTY) });
        } else if other.as_ref().is_some_and(|other| other.inode == moved.inode) {
            return Ok(());
        }
        self.check_removal(&moved, moved.kind == Kind::Folder)?;
        match &other {
            Some(other) => {
                to.check_removal(other, returning.as_ref().unwrap_or(&moved).kind == Kind::Folder)?;
            }
            None => to.check_new_name(Kind::Folder)?,
        }
        // A folder that moves gets a new entry `..`.
        for file in [&moved].into_iter().chain(&returning) {
            if file.kind == Kind::Folder && self.real.parent() != to.real.parent() {
                file.check_access(self.caller, WRITE)?;
            }
        }
        if returning.is_none() && moved.kind == Kind::Folder { to.check_empty() } else { Ok(()) }
    }

    fn check_removal(&self, file: &Found, wants_folder: bool) -> Result<(), Errno> {
        let folder = self.folder()?;
        folder.check_access(self.caller, WRITE)?;
        if folder.attributes.protect_entry(self.caller, &file.attributes) {
            return Err(Errno::PERM);
        }
        match (wants_folder, file.kind == Kind::Folder) {
            (true, false) => Err(Errno::NOTDIR),
            (false, true) => Err(Errno::ISDIR),
            (true, true) if file.device != folder.device => Err(Errno(EBUSY)),
            _ => Ok(()),
        }
    }

    fn check_empty(&self) -> Result<(), Errno> {
        let has_entries = self.real.read_dir().is_ok_and(|mut entries| entries.next().is_some());
        if has_entries { Err(Errno(ENOTEMPTY)) } else { Ok(()) }
    }

    fn check_attributes(&self, request: &Request) -> Result<(), Errno> {
        let (file, caller) = (self.existing()?, self.caller);
        let Found { kind, attributes, .. } = &file;
        match *request {
            Request::Truncate(_) if *kind == Kind::Folder => Err(Errno::ISDIR),
            Request::Truncate(_) if *kind != Kind::Regular => Err(Errno::INVAL),
            Request::Truncate(_) => file.check_access(caller, WRITE),
            Request::SetMode(_) => attributes.check_new_mode(caller, *kind),
            Request::SetOwner(user, group) => attributes.check_new_owner(caller, user, group),
            Request::SetTimes(times) => attributes.check_new_times(caller, *kind, times),
            Request::SetAttribute(ref name, ref value, how) => {
                attributes.check_extended(caller, *kind, name, WRITE)?;
                let exists = sys::has_extended_attribute(&self.real, name);
                check_presence(exists, value.is_some(), how)
            }
            _ => unreachable!("the other requests change no attribute"),
        }
    }
}

impl Found {
    fn of(real: &Metadata) -> Self {
        let kinds = [Kind::Regular, Kind::Folder, Kind::Link, Kind::Pipe, Kind::Socket];
        let kind = kinds.into_iter().find(|kind| kind.bits() == real.mode() & libc::S_IFMT);
        let owner = Caller { user: real.uid(), group: real.gid(), ..Caller::operator(0) };
        Self {
            kind: kind.unwrap_or(Kind::Device),
            attributes: Attributes::new(real.mode() & 0o7777, &owner),
            device: real.dev(),
            inode: real.ino(),
        }
    }

    fn check_access(&self, caller: &Caller, wanted: u32) -> Result<(), Errno> {
        self.attributes.check_access(caller, self.kind, wanted)
    }
}

/// Checks that the caller may look up a name in `folder`. It may have fewer rights than the stepper.
fn pass_through(caller: &Caller, folder: &Path) -> Result<(), Errno> {
    let mut path = PathBuf::new();
    for component in folder {
        path.push(component);
        let found = Found::of(&path.metadata()?);
        if found.kind != Kind::Folder {
            return Err(Errno::NOTDIR);
        }
        found.check_access(caller, EXECUTE)?;
    }
    Ok(())
}
