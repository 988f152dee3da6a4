//! Opening, syncing and closing files.

use std::fs::{self, Metadata};
use std::path::{Component, Path, PathBuf};

use super::{Action, Call};
use crate::Notice;
use crate::linux::Stepper;
use crate::linux::clock::TICK_NS;
use crate::linux::sys::Descriptor;
use crate::linux::tracee::Errno;

impl Stepper {
    /// Duplicates one of the caller's descriptors.
    pub(in crate::linux) fn descriptor(&mut self, call: &Call, number: i32) -> Result<Descriptor, Errno> {
        let pidfd = self.processes.get(&call.process).ok_or(Errno(libc::EBADF))?;
        Descriptor::duplicate(pidfd, number).map_err(|error| {
            if error.raw_os_error() != Some(libc::EBADF) {
                self.fail(format!("cannot access its files: {error}"));
            }
            Errno(libc::EBADF)
        })
    }

    pub(super) fn file_of(&mut self, call: &Call) -> Result<(Descriptor, Metadata), Errno> {
        let file =
            self.descriptor(call, call.arguments()[0] as i32).inspect_err(|_| self.charge_poll(call))?;
        let metadata = file.file.metadata().map_err(|_| Errno(libc::EIO))?;
        Ok((file, metadata))
    }

    /// Emulates a sync without touching the disk. Crashes are only simulated, so a real sync would waste
    /// time.
    pub(super) fn sync(&mut self, call: &Call) -> Result<Action, Errno> {
        self.clock.spend(TICK_NS);
        let is_of_one_file = matches!(call.number(), libc::SYS_fsync | libc::SYS_fdatasync);
        let metadata = if is_of_one_file { Some(self.file_of(call)?.1) } else { None };
        match (&mut self.unsynced, metadata) {
            (Some(unsynced), Some(metadata)) => unsynced.sync(&metadata),
            // `sync_file_range` promises no durability.
            (Some(unsynced), None) if call.number() != libc::SYS_sync_file_range => unsynced.sync_all(),
            _ => {}
        }
        Ok(Action::Return(0))
    }

    pub(super) fn close(&mut self, call: &Call) -> Action {
        self.charge_file_call(call);
        self.closes += 1;
        self.may_have_changed_ports = true;
        Action::Pass
    }

    /// Reports files whose contents differ between runs.
    pub(super) fn open(&mut self, call: &Call) -> Result<Action, Errno> {
        self.charge_file_call(call);
        let (directory, address, flags) = match (call.number(), call.arguments()) {
            (libc::SYS_openat, [directory, path, flags, ..]) => (directory as i32, path, flags as i32),
            (libc::SYS_open, [path, flags, ..]) => (libc::AT_FDCWD, path, flags as i32),
            (_, [path, ..]) => (libc::AT_FDCWD, path, libc::O_WRONLY),
        };
        let path = absolute(call, directory, Path::new(&call.tracee.read_path(address)?));
        if path == Path::new("/dev/tty") {
            return Err(Errno(libc::ENXIO));
        }
        if describes_session(&path) {
            return Err(Errno(libc::ENOENT));
        }
        let is_under = |folders: &[&str]| folders.iter().any(|folder| path.starts_with(folder));
        if flags & libc::O_ACCMODE != libc::O_RDONLY && !self.is_server && !is_under(&["/dev", "/proc"]) {
            self.notice(Notice::Leak(format!("writes {} outside its working directory", path.display())));
        } else if is_under(&["/proc", "/sys"]) && is_volatile(&path) {
            self.notice(Notice::Leak(format!("reads {}", path.display())));
        }
        Ok(Action::Pass)
    }
}

/// Resolves a path as the program sees it, without following symbolic links.
fn absolute(call: &Call, directory: i32, path: &Path) -> PathBuf {
    let mut resolved = PathBuf::new();
    if path.is_relative() {
        let link = if directory == libc::AT_FDCWD { "cwd".to_owned() } else { format!("fd/{directory}") };
        resolved = fs::read_link(format!("/proc/{}/{link}", call.tracee.0)).unwrap_or_default();
    }
    for component in path.components() {
        match component {
            Component::ParentDir => drop(resolved.pop()),
            Component::CurDir => {}
            other => resolved.push(other),
        }
    }
    resolved
}

/// Whether a file describes mounts or cgroups, which differ between runs and between terminals. Runtimes read
/// these files to find the limits of a container, but also work without them.
fn describes_session(path: &Path) -> bool {
    let names = ["mountinfo", "mounts", "cgroup", "cgroups"];
    path.starts_with("/proc") && names.iter().any(|name| path.ends_with(name))
        || path.starts_with("/sys/fs/cgroup")
}

/// Whether a file under /proc or /sys holds counters or random numbers. Most files there are static
/// descriptions of the machine.
fn is_volatile(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_of_process = path.starts_with("/proc") && path.components().count() > 3;
    let is_counter = ["stat", "statm", "status", "sched", "schedstat", "io", "smaps"].contains(&&*name);
    is_of_process && is_counter
        || ["uuid", "boot_id", "vmstat", "diskstats", "interrupts", "timer_list"].contains(&&*name)
        || ["/proc/net", "/proc/pressure", "/sys/class/net"].iter().any(|folder| path.starts_with(folder))
}
