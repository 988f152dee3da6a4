//! Lends the guest the facts about the [machine's files](crate::shared::machine_files), and withholds those
//! with which it would answer otherwise than the stepper.

use std::ffi::OsStr;
use std::fs::Metadata;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::Kernel;
use super::threads::{State, Until};
use crate::host::call::Call;
use crate::host::paths::Target;
use crate::host::tracee::Tracee;
use crate::host::view::Constancy;
use crate::shared::machine_files::{CLOSED_MAX, Key, Lookup, Purpose, Status};

impl Kernel {
    /// Call this before the running thread is resumed.
    pub(crate) fn lend_files(&self) {
        let files = &self.shared.machine_files;
        let limit = self.process().limits.soft(libc::RLIMIT_NOFILE).min(USUAL_DESCRIPTORS);
        let is_usable = limit > 0 && self.shares_view_of_files() && !self.storage.has_closes_to_report();
        files.are_usable.set(is_usable);
        if !is_usable {
            return;
        }
        let awaits_close = |state: &State| matches!(state, State::Waiting(wait) if matches!(wait.until, Until::Change(_) | Until::Lock(_)));
        let is_awaited = self.tasks.values().any(|task| awaits_close(&task.state));
        files.may_close.set(!is_awaited && !self.storage.files.table().has_watchers());
        files.spare_descriptor.set(limit as i64 - 1);
    }

    /// Catches up with the descriptors that the guest has closed. A forged entry only drops cached facts.
    pub(super) fn settle_closes(&mut self, tracee: Tracee) {
        for index in 0..self.shared.machine_files.closed_count.take().min(CLOSED_MAX) {
            let number = self.shared.machine_files.closed[index].get();
            self.forget_files(tracee, number..=number);
        }
    }

    /// Tells the guest what the kernel is about to find for a call.
    pub(crate) fn lend_target(&self, call: &Call, Target { name, file }: &Target) {
        let Some(lookup) = Lookup::of(call.number(), call.arguments()) else { return };
        // The debugger replaces Python's module when it is opened.
        let is_pdb = name.rsplit(|&byte| byte == b'/').next().is_some_and(|it| it.starts_with(b"pdb."));
        if file.constancy == Constancy::None || is_pdb || !self.shares_view_of_files() {
            return;
        }
        let files = &self.shared.machine_files;
        let status = match Key::new(name.iter().copied(), lookup.follows) {
            Some(key) => files.status_at(&key).or_else(|| {
                let status = status_at(Path::new(OsStr::from_bytes(name)), lookup.follows)?;
                let last_step = if file.constancy == Constancy::Run { u64::MAX } else { files.step.get() };
                files.add_path(&key, &status, last_step);
                Some(status)
            }),
            None if lookup.purpose == Purpose::Open => status_at(&file.real, true),
            None => None,
        };
        if let Some(status) = status.filter(|it| it.is_file() || it.is_folder())
            && lookup.purpose == Purpose::Open
            && !self.storage.withheld.contains(&status.identity().inode())
            && self.storage.files.table().inode_of(&file.real).is_none()
        {
            files.add_identity(status.identity());
        }
    }

    /// Keeps the guest from a real file for good. Call this if one of its descriptors needs the stepper.
    pub(crate) fn withhold(&mut self, file: &Metadata) {
        let inode = [file.dev(), file.ino()];
        if self.storage.withheld.insert(inode) {
            self.shared.machine_files.remove_identity(inode);
        }
    }

    /// Whether the running process can have a guest, and finds at a path of the machine what the stepper does.
    fn shares_view_of_files(&self) -> bool {
        cfg!(target_arch = "x86_64")
            && self.program.patches_calls
            && !self.has_root()
            && !self.storage.has_other_credentials(self.task().process)
    }
}

/// `None` for any other error than a missing file.
fn status_at(path: &Path, follows: bool) -> Option<Status> {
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
