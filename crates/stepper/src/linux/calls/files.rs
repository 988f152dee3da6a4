//! Opening and closing files.

use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::mem::take;
use std::ops::RangeBounds;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};

use super::{Action, Call};
use crate::Notice;
use crate::host::sys::Descriptor;
use crate::host::tracee::{Errno, Tracee};
use crate::linux::Stepper;
use crate::linux::unsynced::Unsynced;

/// A timerfd or eventfd of the program, which the stepper makes readable.
pub(in crate::linux) struct Driven {
    pub(in crate::linux) file: Descriptor,
    /// A process and one of its descriptors, which last referred to the file.
    pub(in crate::linux) holder: (Tracee, i32),
}

impl Driven {
    /// Whether the first argument of a call is this file.
    pub(in crate::linux) fn is_target_of(&self, call: &Call) -> bool {
        self.file.is_same_file(call.process, call.arguments()[0] as i32)
    }

    /// Whether the program still has the file.
    fn is_open(&mut self, open_files: impl Iterator<Item = (Tracee, i32)>) -> bool {
        let mut candidates = [self.holder].into_iter().chain(open_files);
        let holder = candidates.find(|&(process, number)| self.file.is_same_file(process, number));
        holder.map(|holder| self.holder = holder).is_some()
    }
}

impl Stepper {
    /// Drops the timerfds and signalfds that the program has closed. The stepper's duplicates would keep them
    /// in epoll sets.
    pub(in crate::linux) fn drop_closed_files(&mut self) {
        if std::mem::replace(&mut self.closes_at_timer_check, self.closes) != self.closes {
            let (mut timers, mut signal_files) = (take(&mut self.timers), take(&mut self.signal_files));
            timers.retain_mut(|timer| timer.file().is_none_or(|file| file.is_open(self.open_files())));
            signal_files.retain_mut(|signals| signals.driven.is_open(self.open_files()));
            (self.timers, self.signal_files) = (timers, signal_files);
        }
    }

    /// Duplicates one of the caller's descriptors.
    pub(in crate::linux) fn descriptor(&mut self, call: &Call, number: i32) -> Result<Descriptor, Errno> {
        if let Some(file) = self.files.get(&(call.process, number)) {
            return Ok(file.clone());
        }
        let file = self.host.fetch(call, number).inspect_err(|&Errno(errno)| {
            if errno != libc::EBADF {
                self.fail(format!("cannot access its files: {}", std::io::Error::from_raw_os_error(errno)));
            }
        })?;
        self.files.insert((call.process, number), file.clone());
        Ok(file)
    }

    /// Drops the duplicates of descriptors that a process closes.
    pub(in crate::linux) fn forget_files(&mut self, process: Tracee, numbers: impl RangeBounds<u32>) {
        self.files.retain(|&(owner, number), _| owner != process || !numbers.contains(&(number as u32)));
        self.closes += 1;
        self.may_have_changed_ports = true;
    }

    /// The descriptors of all processes.
    pub(in crate::linux) fn open_files(&self) -> impl Iterator<Item = (Tracee, i32)> {
        self.tasks.iter().filter(|task| task.tracee == task.process).flat_map(|task| {
            let entries = fs::read_dir(task.process.proc_path("fd")).into_iter().flatten();
            entries.filter_map(|entry| Some((task.process, entry.ok()?.file_name().to_str()?.parse().ok()?)))
        })
    }

    pub(super) fn file_of(&mut self, call: &Call) -> Result<(Descriptor, Metadata), Errno> {
        let file =
            self.descriptor(call, call.arguments()[0] as i32).inspect_err(|_| self.charge_poll(call))?;
        let metadata = file.metadata().map_err(|_| Errno(libc::EIO))?;
        Ok((file, metadata))
    }

    pub(super) fn close(&mut self, call: &Call) -> Action {
        self.charge_file_call(call);
        let [first, second, ..] = call.arguments().map(|argument| argument as u32);
        match call.number() {
            libc::SYS_close => self.forget_files(call.process, first..=first),
            libc::SYS_close_range => self.forget_files(call.process, first..=second),
            _ => self.forget_files(call.process, second..=second),
        }
        Action::Pass
    }

    /// Replaces or reports the files whose contents differ between runs.
    pub(super) fn open(&mut self, call: &Call) -> Result<Action, Errno> {
        self.charge_file_call(call);
        let (directory, address, flags) = match (call.number(), call.arguments()) {
            (libc::SYS_openat, [directory, path, flags, ..]) => (directory as i32, path, flags as i32),
            (libc::SYS_open, [path, flags, ..]) => (libc::AT_FDCWD, path, flags as i32),
            (_, [path, ..]) => (libc::AT_FDCWD, path, libc::O_WRONLY | libc::O_CREAT),
        };
        let name = call.tracee.read_string(address)?;
        let base =
            if name.starts_with(b"/") { PathBuf::new() } else { self.host.shown_folder(call, directory) };
        let path = absolute(base, Path::new(OsStr::from_bytes(&name)));
        if path == Path::new("/dev/tty") {
            return Err(Errno(libc::ENXIO));
        }
        if describes_session(&path) {
            return Err(Errno(libc::ENOENT));
        }
        if let Some(text) = self.generated_file(call, &path) {
            let copy = self.private.0.join("generated");
            let _ = fs::remove_file(&copy);
            fs::write(&copy, text)?;
            return self.host.redirect(call, &copy).map(|()| Action::Resume);
        }
        if flags & (libc::O_CREAT | libc::O_TRUNC) != 0 {
            self.unsynced.iter_mut().for_each(Unsynced::commit_rename);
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
fn absolute(mut resolved: PathBuf, path: &Path) -> PathBuf {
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
        || ["vmstat", "diskstats", "interrupts", "timer_list"].contains(&&*name)
        || ["/proc/net", "/proc/pressure", "/sys/class/net"].iter().any(|folder| path.starts_with(folder))
            && name != "if_inet6"
}

pub(super) const OPEN: [i64; 3] = [libc::SYS_open, libc::SYS_openat, libc::SYS_creat];
