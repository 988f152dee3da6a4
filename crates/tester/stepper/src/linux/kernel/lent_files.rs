//! Lends the guest [files and facts about them](crate::shared::lent_files), and withholds those with which it
//! would answer otherwise than the stepper.

use std::ffi::OsStr;
use std::fs::Metadata;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::Kernel;
use super::table::{self, Flag};
use super::threads::{State, Until};
use crate::files::{Changed, Ino};
use crate::host::call::Call;
use crate::host::paths::Target;
use crate::host::tracee::Tracee;
use crate::shared::lent_files::{CLOSED_MAX, Key, Lifetime, Lookup, Purpose, RealFile, Status};

/// What the descriptors of a real file stand for. A hard link can give one file several roles.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Machine,
    Image(Ino),
    /// It has several, or a descriptor that needs the stepper.
    Withheld,
}

impl Kernel {
    /// Call this before the running thread is resumed.
    pub(crate) fn lend_files(&self) {
        self.end_stale_facts();
        let files = &self.shared.lent_files;
        let limit = self.process().limits.soft(libc::RLIMIT_NOFILE).min(USUAL_DESCRIPTORS);
        let awaits_close = |state: &State| matches!(state, State::Waiting(wait) if matches!(wait.until, Until::Change(_) | Until::Lock(_)));
        let counts_reads = self.process().account.transfers.is_some();
        files
            .are_usable
            .set(limit > 0 && !counts_reads && self.may_lend() && !self.storage.has_closes_to_report());
        files.are_watched.set(self.storage.files.table().has_watchers());
        files.is_close_awaited.set(self.tasks.values().any(|task| awaits_close(&task.state)));
        files.spare_descriptor.set(limit.saturating_sub(1));
    }

    /// Catches up with the guest's reads and closes. A forged entry only sets a time, or drops cached facts.
    pub(super) fn settle_files(&mut self, tracee: Tracee) {
        let inode = Ino(self.shared.lent_files.read_inode.take());
        if inode != Ino(0) && self.storage.files.table().has(inode) {
            let time_ns = self.file_time(self.shared.lent_files.read_at_ns.get());
            self.storage.files.table().note_access(inode, time_ns);
            self.end_stale_facts();
        }
        for index in 0..self.shared.lent_files.closed_count.take().min(CLOSED_MAX) {
            let number = self.shared.lent_files.closed[index].get();
            self.forget_files(tracee, number..=number);
        }
    }

    /// Tells the guest what the kernel is about to find on the machine for a call.
    pub(crate) fn lend_from_machine(&mut self, call: &Call, target: &Target) {
        let Some((lookup, lifetime)) = self.lookup(call, target) else {
            // The guest must not take the new descriptor for that of a hard link in an image.
            if table::row(call.number()).has(Flag::Opening)
                && let Some(status) = real_status(&target.file.real, true).filter(Status::is_file)
                && self.storage.files.table().inode_of(&target.file.real).is_none()
            {
                self.assign_role(status.identity().real_inode(), Role::Machine);
            }
            return;
        };
        let (files, Target { name, file }) = (&self.shared.lent_files, target);
        let status = match Key::of_path(name.iter().copied(), lookup.follows) {
            Some(key) => files.status(&key).or_else(|| {
                let status = real_status(Path::new(OsStr::from_bytes(name)), lookup.follows)?;
                files.add_fact(&key, &status, lifetime);
                Some(status)
            }),
            None if lookup.purpose == Purpose::Open => real_status(&file.real, true),
            None => None,
        };
        if let Some(status) = status.filter(|it| it.is_file() || it.is_folder())
            && lookup.purpose == Purpose::Open
            && self.storage.files.table().inode_of(&file.real).is_none()
        {
            self.lend_file(&status, Role::Machine);
        }
    }

    /// Tells the guest the status that the table has for a call's path.
    pub(crate) fn lend_from_table(&self, call: &Call, target: &Target, status: &Status) {
        if let Some((lookup, lifetime)) = self.lookup(call, target)
            && let Some(key) = Key::of_path(target.name.iter().copied(), lookup.follows)
        {
            self.end_stale_facts();
            self.shared.lent_files.add_fact(&key, status, lifetime);
        }
    }

    /// Call this for each descriptor that is opened for a file of an image, which has the path `real`.
    pub(crate) fn lend_from_image(&mut self, inode: Ino, real: &Path, status: &Status) {
        if let Some(real) = real_status(real, true).filter(Status::is_file) {
            self.lend_file(&real, Role::Image(inode));
            self.end_stale_facts();
            self.shared.lent_files.add_fact(&Key::of_inode(inode.0), status, Lifetime::Table);
        }
    }

    /// Keeps the guest from a real file for good.
    pub(crate) fn withhold(&mut self, file: &Metadata) {
        self.assign_role([file.dev(), file.ino()], Role::Withheld);
    }

    fn lend_file(&mut self, status: &Status, role: Role) {
        let identity = status.identity();
        let inode = match self.assign_role(identity.real_inode(), role) {
            Role::Machine => 0,
            Role::Image(inode) => inode.0,
            Role::Withheld => return,
        };
        self.shared.lent_files.add_file(RealFile { identity, inode });
    }

    /// Returns the role that the file has now.
    fn assign_role(&mut self, real_inode: [u64; 2], role: Role) -> Role {
        let known = self.storage.roles.entry(real_inode).or_insert(role);
        if *known != role {
            *known = Role::Withheld;
            self.shared.lent_files.remove_file(real_inode);
        }
        *known
    }

    fn end_stale_facts(&self) {
        match self.storage.files.table().take_changed() {
            Changed::Nothing => {}
            Changed::File(inode) => self.shared.lent_files.end_facts_of(inode.0),
            Changed::Anything => self.shared.lent_files.end(Lifetime::Table),
        }
    }

    /// `None` unless the result of a call is a fact that the guest may have.
    fn lookup(&self, call: &Call, Target { name, file }: &Target) -> Option<(Lookup, Lifetime)> {
        let (lifetime, lookup) = (file.lifetime?, Lookup::of(call.number(), call.arguments())?);
        // The debugger replaces Python's module when it is opened.
        let is_pdb = name.rsplit(|&byte| byte == b'/').next().is_some_and(|it| it.starts_with(b"pdb."));
        (!is_pdb && self.may_lend()).then_some((lookup, lifetime))
    }

    /// Whether the running process has a guest, and finds at a path what the others do. In a container, only
    /// the paths that every user can follow have a lifetime.
    fn may_lend(&self) -> bool {
        cfg!(target_arch = "x86_64")
            && self.program.patches_calls
            && (self.has_root() || !self.storage.has_other_credentials(self.task().process))
    }
}

/// `None` for any other error than a missing file.
fn real_status(path: &Path, follows: bool) -> Option<Status> {
    let it = match if follows { path.metadata() } else { path.symlink_metadata() } {
        Ok(metadata) => metadata,
        Err(error) => return (error.raw_os_error() == Some(libc::ENOENT)).then_some(Status::MISSING),
    };
    let mode_and_user = u64::from(it.mode()) | u64::from(it.uid()) << 32;
    let numbers = [it.dev(), it.ino(), it.nlink(), mode_and_user, it.gid().into(), it.rdev()];
    let sizes = [it.size(), it.blksize(), it.blocks()];
    let times = [it.atime(), it.atime_nsec(), it.mtime(), it.mtime_nsec(), it.ctime(), it.ctime_nsec()];
    let mut words = numbers.into_iter().chain(sizes).chain(times.map(i64::cast_unsigned));
    Some(Status(std::array::from_fn(|_| words.next().unwrap_or(0))))
}

/// The real hard limit is no lower on any usual machine.
const USUAL_DESCRIPTORS: u64 = 1024;
