//! Opening, reading and writing files, pipes and socket pairs.

use std::fs::{self, Metadata};
use std::io::Write as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Component, Path, PathBuf};

use libc::{POLLERR, POLLHUP, POLLIN, POLLOUT};

use super::{Action, Call};
use crate::linux::Stepper;
use crate::linux::clock::TICK_NS;
use crate::linux::scheduler::{Interest, Until, Wake};
use crate::linux::sys::{self, Descriptor};
use crate::linux::tracee::Errno;
use crate::{Notice, Output, Stream};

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

    fn file_of(&mut self, call: &Call) -> Result<(Descriptor, Metadata), Errno> {
        let file =
            self.descriptor(call, call.arguments()[0] as i32).inspect_err(|_| self.charge_poll(call))?;
        let metadata = file.file.metadata().map_err(|_| Errno(libc::EIO))?;
        Ok((file, metadata))
    }

    pub(super) fn read(&mut self, call: &Call) -> Result<Action, Errno> {
        let (file, metadata) = self.file_of(call)?;
        let kind = metadata.file_type();
        if kind.is_file() || kind.is_dir() || kind.is_char_device() {
            self.charge_file_call(call);
            let is_random = kind.is_char_device() && RANDOM_DEVICES.contains(&metadata.rdev());
            return if is_random { self.fill_randomly(call, &buffers(call)?) } else { Ok(Action::Pass) };
        }
        let never_blocks = match call.number() {
            libc::SYS_read | libc::SYS_readv => call.arguments()[2] == 0,
            libc::SYS_pread64 | libc::SYS_preadv => true,
            _ => !kind.is_socket() || has_dontwait(call),
        };
        if never_blocks || !file.is_blocking() {
            self.charge_poll(call);
            return Ok(Action::Pass);
        }
        self.clock.spend(TICK_NS);
        Ok(call.wait(Until::Files(vec![Interest { file, events: POLLIN | POLLERR | POLLHUP }]), None))
    }

    pub(super) fn write(&mut self, call: &Call) -> Result<Action, Errno> {
        let (file, metadata) = self.file_of(call)?;
        self.clock.spend(TICK_NS);
        let is_plain = matches!(call.number(), libc::SYS_write | libc::SYS_writev);
        let place = self.pipes.identities.iter().position(|&pipe| pipe == (metadata.dev(), metadata.ino()));
        if let Some(place) = place.filter(|_| is_plain) {
            let (stream, bytes) = ([Stream::Out, Stream::Error][place], gather(call)?);
            let count = bytes.len();
            self.output.push(Output { at_ns: self.clock.now(), stream, bytes });
            self.output_bytes += count;
            self.note_progress(call);
            return Ok(Action::Return(count as i64));
        }
        let kind = metadata.file_type();
        if !(kind.is_socket() || kind.is_fifo() && is_plain) || has_dontwait(call) || !file.is_blocking() {
            return Ok(Action::Pass);
        }
        let interest = Interest { file, events: POLLOUT | POLLERR | POLLHUP };
        // A writable pipe has room for `PIPE_BUF` bytes. A larger write could block halfway, so the stepper
        // performs it in pieces.
        if call.number() != libc::SYS_sendmsg {
            let bytes = gather(call)?;
            if bytes.len() > libc::PIPE_BUF {
                return Ok(call.wait(Until::Written { file: [interest], bytes, done: 0 }, None));
            }
        }
        Ok(call.wait(Until::Files(vec![interest]), None))
    }

    pub(super) fn socket(&mut self, call: &Call) -> Result<Action, Errno> {
        if call.arguments()[0] as i32 == libc::AF_UNIX {
            // The C library tries to reach a name service this way, and then reads the files itself.
            self.charge_file_call(call);
            return Err(Errno(libc::EAFNOSUPPORT));
        }
        self.refuse("opens a network socket", libc::EAFNOSUPPORT)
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
        if flags & libc::O_ACCMODE != libc::O_RDONLY && !is_under(&["/dev", "/proc"]) {
            self.notice(Notice::Leak(format!("writes {} outside its working directory", path.display())));
        } else if is_under(&["/proc", "/sys"]) && is_volatile(&path) {
            self.notice(Notice::Leak(format!("reads {}", path.display())));
        }
        Ok(Action::Pass)
    }
}

/// Writes as much of a large write as fits.
pub(super) fn continue_write(
    call: &Call,
    wake: Wake,
    file: [Interest; 1],
    bytes: Vec<u8>,
    done: usize,
) -> Action {
    let target = &file[0].file;
    if wake == Wake::Ready && target.ready(POLLOUT) == POLLOUT {
        // The program shares this flag, but cannot see it change while all its threads are stopped.
        sys::set_blocking(&target.file, false);
        let written = (&target.file).write(&bytes[done..]);
        sys::set_blocking(&target.file, true);
        match written.map(|count| done + count) {
            Ok(done) if done == bytes.len() => return Action::Return(done as i64),
            Ok(done) => return call.wait(Until::Written { file, bytes, done }, None),
            Err(_) => {}
        }
    }
    // After a signal or an error, the kernel reports a partial write as a success.
    if done == 0 { Action::Pass } else { Action::Return(done as i64) }
}

fn has_dontwait(call: &Call) -> bool {
    let flags = match call.number() {
        libc::SYS_recvfrom | libc::SYS_sendto => call.arguments()[3],
        libc::SYS_recvmsg | libc::SYS_sendmsg => call.arguments()[2],
        _ => 0,
    };
    flags as i32 & libc::MSG_DONTWAIT != 0
}

/// The address and length of each buffer of a read or write.
fn buffers(call: &Call) -> Result<Vec<(u64, u64)>, Errno> {
    let [_, address, count, ..] = call.arguments();
    if !matches!(call.number(), libc::SYS_readv | libc::SYS_preadv | libc::SYS_writev) {
        return Ok(vec![(address, count)]);
    }
    if count > libc::UIO_MAXIOV as u64 {
        return Err(Errno(libc::EINVAL));
    }
    (0..count).map(|place| call.tracee.read_words(address.wrapping_add(16 * place)).map(Into::into)).collect()
}

/// The bytes of a write.
fn gather(call: &Call) -> Result<Vec<u8>, Errno> {
    let mut bytes = Vec::new();
    for (address, length) in buffers(call)? {
        bytes.append(&mut call.tracee.read(address, (length as usize).min(WRITE_BYTES_MAX - bytes.len()))?);
    }
    Ok(bytes)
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

/// Whether a file describes mounts or control groups, which differ between runs and between terminals.
/// Runtimes read these files to find the limits of a container, and manage without them.
fn describes_session(path: &Path) -> bool {
    let names = ["mountinfo", "mounts", "cgroup", "cgroups"];
    path.starts_with("/proc") && names.iter().any(|name| path.ends_with(name))
        || path.starts_with("/sys/fs/cgroup")
}

/// Whether a file under /proc or /sys holds counters or random numbers. Most describe the machine instead.
fn is_volatile(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_of_process = path.starts_with("/proc") && path.components().count() > 3;
    let is_counter = ["stat", "statm", "status", "sched", "schedstat", "io", "smaps"].contains(&&*name);
    is_of_process && is_counter
        || ["uuid", "boot_id", "vmstat", "diskstats", "interrupts", "timer_list"].contains(&&*name)
        || ["/proc/net", "/proc/pressure", "/sys/class/net"].iter().any(|folder| path.starts_with(folder))
}

/// The device numbers of /dev/random and /dev/urandom.
const RANDOM_DEVICES: [u64; 2] = [libc::makedev(1, 8), libc::makedev(1, 9)];
const WRITE_BYTES_MAX: usize = 128 << 20;
