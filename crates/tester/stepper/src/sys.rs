//! Safe wrappers around the system calls that the stepper makes for itself.

#![expect(
    clippy::cast_possible_truncation,
    clippy::cast_possible_wrap,
    clippy::cast_sign_loss,
    reason = "system calls take and return C integers of every width and sign"
)]

pub(crate) mod registers;

use std::cell::OnceCell;
use std::fs::{File, Metadata};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::RwLock;
use std::time::Duration;

use libc::{c_int, c_long, pollfd};

pub(crate) use crate::shared::epolls::EpollEvent;

/// A child process inherits all descriptors of this process. This lock is held for writing until the child
/// has closed them; see [`Descriptor`].
pub(crate) static SPAWNING: RwLock<()> = RwLock::new(());

/// What the kernel appends to the path of a file without a name.
pub(crate) const DELETED: &str = " (deleted)";

/// A duplicate of one of the program's file descriptors.
#[derive(Clone)]
pub(crate) struct Descriptor {
    pub(crate) file: Rc<File>,
    pub(crate) known: Rc<Known>,
    // Fields are dropped in order, so this waits after `file` is closed.
    _barrier: SpawnBarrier,
}

/// What cannot change while a file is open. Most calls need it, so it is asked for only once.
#[derive(Default)]
pub(crate) struct Known {
    metadata: OnceCell<Metadata>,
    real_path: OnceCell<PathBuf>,
    pub(crate) family: OnceCell<c_int>,
}

/// Waits, when dropped, until no other thread is starting a program. Otherwise that new process could keep a
/// pipe of this program open for a moment, and the end of file would arrive at an unpredictable time.
#[derive(Clone)]
struct SpawnBarrier;

impl Drop for SpawnBarrier {
    fn drop(&mut self) {
        drop(SPAWNING.read());
    }
}

impl Descriptor {
    pub(crate) fn new(file: OwnedFd) -> Self {
        Self { file: Rc::new(file.into()), known: Rc::default(), _barrier: SpawnBarrier }
    }

    /// Unless this is a regular file, only its type and identity are up to date.
    pub(crate) fn metadata(&self) -> io::Result<Metadata> {
        if let Some(metadata) = self.known.metadata.get() {
            return Ok(metadata.clone());
        }
        let metadata = self.file.metadata()?;
        Ok(if metadata.is_file() { metadata } else { self.known.metadata.get_or_init(|| metadata).clone() })
    }

    pub(crate) fn inode(&self) -> u64 {
        self.metadata().map_or(0, |metadata| metadata.ino())
    }

    /// The path that the file had when this was first asked. Those of a host's own files never change.
    pub(crate) fn real_path(&self) -> &Path {
        self.known.real_path.get_or_init(|| std::fs::read_link(path_of(&self.file)).unwrap_or_default())
    }

    /// Docker forbids `kcmp`, but descriptors of one open file also share its flags.
    pub(crate) fn is_same_description(&self, other: &Self) -> bool {
        let is_blocking = self.is_blocking();
        if other.is_blocking() != is_blocking {
            return false;
        }
        set_blocking(&self.file, !is_blocking);
        let has_followed = other.is_blocking() != is_blocking;
        set_blocking(&self.file, is_blocking);
        has_followed
    }

    pub(crate) fn is_blocking(&self) -> bool {
        status_flags(&self.file) & libc::O_NONBLOCK == 0
    }

    /// The flags with which the file was opened.
    pub(crate) fn flags(&self) -> c_int {
        status_flags(&self.file)
    }

    pub(crate) fn poll_entry(&self, events: i16) -> pollfd {
        pollfd { fd: self.file.as_raw_fd(), events, revents: 0 }
    }

    /// Returns those of `events` that are ready now, plus any error or hang-up.
    pub(crate) fn ready(&self, events: i16) -> i16 {
        let mut entries = [self.poll_entry(events)];
        poll_now(&mut entries);
        entries[0].revents
    }

    /// Takes the events of an epoll set without waiting.
    pub(crate) fn epoll_events(&self, count_max: usize) -> io::Result<Vec<EpollEvent>> {
        let capacity = count_max.min(EPOLL_EVENTS_MAX) as c_int;
        let mut events = Vec::<libc::epoll_event>::with_capacity(capacity as usize);
        let count = retry(|| {
            // SAFETY: the buffer has room for `capacity` events.
            unsafe { libc::epoll_wait(self.file.as_raw_fd(), events.as_mut_ptr(), capacity, 0) }.into()
        })?;
        // SAFETY: the kernel has written this many.
        unsafe { events.set_len(count as usize) };
        Ok(events.iter().map(|it| EpollEvent { events: it.events, data: it.u64 }).collect())
    }

    /// Resets the counter of a timerfd, and returns it.
    pub(crate) fn take_count(&self) -> u64 {
        let mut count = [0; 8];
        if self.ready(libc::POLLIN) != 0 {
            let _ = (&*self.file).read(&mut count);
        }
        u64::from_le_bytes(count)
    }

    /// Makes a timerfd readable, with `count` expirations.
    pub(crate) fn set_expirations(&self, count: u64) -> io::Result<()> {
        const TFD_IOC_SET_TICKS: libc::Ioctl = 0x4008_5400;
        // SAFETY: the request reads one `u64`, which outlives the call.
        check(unsafe { libc::ioctl(self.file.as_raw_fd(), TFD_IOC_SET_TICKS, &raw const count) }.into())
            .map(drop)
    }
}

impl EpollEvent {
    pub(crate) const BYTES: usize = size_of::<libc::epoll_event>();

    pub(crate) fn decode(bytes: &[u8]) -> Self {
        Self {
            events: u32::from_ne_bytes(bytes.as_chunks().0[0]),
            data: u64::from_ne_bytes(bytes[Self::BYTES - 8..].as_chunks().0[0]),
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        [&u64::from(self.events).to_ne_bytes()[..Self::BYTES - 8], &self.data.to_ne_bytes()].concat()
    }
}

pub(crate) fn set_blocking(file: &File, is_blocking: bool) {
    let flags = status_flags(file) & !libc::O_NONBLOCK | if is_blocking { 0 } else { libc::O_NONBLOCK };
    // SAFETY: `F_SETFL` takes no pointer.
    unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETFL, flags) };
}

pub(crate) fn status_flags(file: &File) -> c_int {
    // SAFETY: `F_GETFL` takes no pointer.
    unsafe { libc::fcntl(file.as_raw_fd(), libc::F_GETFL) }
}

/// Fills in `revents` without waiting.
pub(crate) fn poll_now(entries: &mut [pollfd]) {
    if entries.iter().all(|entry| entry.fd < 0) {
        return;
    }
    // SAFETY: the pointer and the length describe one live slice.
    let _ = retry(|| unsafe { libc::poll(entries.as_mut_ptr(), entries.len() as u64, 0) }.into());
}

/// Waits at most so long for an event, and returns whether there is one.
pub(crate) fn poll_for(entries: &mut [pollfd], limit_ns: u64) -> bool {
    let limit = libc::timespec {
        tv_sec: (limit_ns / 1_000_000_000).cast_signed(),
        tv_nsec: (limit_ns % 1_000_000_000).cast_signed(),
    };
    let count = entries.len() as libc::nfds_t;
    // SAFETY: `entries` has `count` elements, and the mask may be null.
    unsafe { libc::ppoll(entries.as_mut_ptr(), count, &raw const limit, std::ptr::null()) > 0 }
}

pub(crate) fn signal_thread(process: i32, thread: i32, signal: c_int) {
    // SAFETY: the call takes no pointers.
    unsafe { libc::syscall(libc::SYS_tgkill, process, thread, signal) };
}

/// # Safety
/// If the option treats an argument as a pointer, it must be valid for that access.
pub(crate) unsafe fn control(option: c_int, first: u64, second: usize) -> c_long {
    // SAFETY: the caller guarantees it.
    unsafe { libc::syscall(libc::SYS_prctl, option, first, second, 0_usize, 0_usize) }
}

/// Keeps other processes of the user from reading this one through /proc. Its executable contains the labs'
/// solutions.
pub(crate) fn hide_this_process() {
    // SAFETY: the option takes no pointer.
    unsafe { control(libc::PR_SET_DUMPABLE, 0, 0) };
}

/// The result of `uname`, with another host name.
pub(crate) fn describe_system(name: &str) -> [u8; size_of::<libc::utsname>()] {
    const FIELD_BYTES: usize = 65;
    let mut fields = [0; size_of::<libc::utsname>()];
    // SAFETY: the buffer has the size of the struct, which consists of bytes.
    unsafe { libc::uname(fields.as_mut_ptr().cast()) };
    for (byte, new) in
        fields[FIELD_BYTES..][..FIELD_BYTES - 1].iter_mut().zip(name.bytes().chain(std::iter::repeat(0)))
    {
        *byte = new;
    }
    fields
}

/// The real monotonic time, to a few milliseconds. A precise clock is slow to read between steps, because it
/// needs an instruction that traps there.
pub fn coarse_now() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` outlives the call.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC_COARSE, &raw mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

pub(crate) fn random() -> u64 {
    RandomState::new().hash_one(())
}

/// Runs `work` while a process may open files up to its hard limit.
pub(crate) fn with_spare_descriptor<T>(process: i32, work: impl FnOnce() -> T) -> T {
    let Ok([soft, hard]) = file_limits(process) else { return work() };
    // If this fails, `work` reports that there are too many files.
    let _ = set_file_limits(process, [hard, hard]);
    let result = work();
    let _ = set_file_limits(process, [soft, hard]);
    result
}

/// The soft and the hard limit on the descriptors of a process.
pub(crate) fn file_limits(process: i32) -> io::Result<[u64; 2]> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `limit` outlives the call, and the other pointer may be null.
    check(unsafe { libc::prlimit(process, libc::RLIMIT_NOFILE, std::ptr::null(), &raw mut limit) }.into())?;
    Ok([limit.rlim_cur, limit.rlim_max])
}

pub(crate) fn set_file_limits(process: i32, [soft, hard]: [u64; 2]) -> io::Result<()> {
    let limit = libc::rlimit { rlim_cur: soft, rlim_max: hard };
    // SAFETY: `limit` outlives the call, and the other pointer may be null.
    let result =
        unsafe { libc::prlimit(process, libc::RLIMIT_NOFILE, &raw const limit, std::ptr::null_mut()) };
    check(result.into()).map(drop)
}

/// The path by which this process can open one of its files again.
pub(crate) fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Opens a file with the flags and at the position of another one.
pub(crate) fn open_like(original: &File, path: &Path) -> io::Result<File> {
    let mut flags = status_flags(original) & !libc::O_NOFOLLOW;
    if flags & libc::O_TMPFILE == libc::O_TMPFILE {
        flags &= !libc::O_TMPFILE;
    }
    let mode = flags & libc::O_ACCMODE;
    let mut copy = File::options()
        .read(mode != libc::O_WRONLY)
        .write(mode != libc::O_RDONLY)
        .custom_flags(flags)
        .open(path)?;
    if let Ok(position @ 1..) = (&*original).stream_position() {
        copy.seek(SeekFrom::Start(position))?;
    }
    Ok(copy)
}

/// The largest file that a process may make.
pub(crate) fn file_size_limit(process: i32) -> u64 {
    let mut limit = libc::rlimit { rlim_cur: u64::MAX, rlim_max: u64::MAX };
    // SAFETY: `limit` outlives the call, and the other pointer may be null.
    unsafe { libc::prlimit(process, libc::RLIMIT_FSIZE, std::ptr::null(), &raw mut limit) };
    limit.rlim_cur
}

/// A file in memory that can be sealed.
pub(crate) fn memory_file(bytes: u64) -> io::Result<File> {
    let flags = libc::MFD_CLOEXEC | libc::MFD_ALLOW_SEALING;
    // SAFETY: the name is a C string. The call returns a new descriptor.
    let file = File::from(unsafe {
        new_descriptor(libc::syscall(libc::SYS_memfd_create, c"ovid".as_ptr(), flags))
    }?);
    file.set_len(bytes).map(|()| file)
}

/// Sends descriptors to the Unix datagram socket with this `sockaddr`.
pub(crate) fn send_files(address: &[u8], files: &[RawFd]) -> io::Result<()> {
    let socket = std::os::unix::net::UnixDatagram::unbound()?;
    // gVisor drops the control data of an empty message.
    let bytes = [0_u8];
    let header = [16 + 4 * files.len() as c_int, 0, libc::SOL_SOCKET, libc::SCM_RIGHTS];
    let mut control = [&header, files].concat();
    let mut vector = libc::iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: bytes.len() };
    // SAFETY: `msghdr` consists of integers and pointers, so zeros are valid.
    let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
    (message.msg_iov, message.msg_iovlen) = (&raw mut vector, 1);
    (message.msg_name, message.msg_namelen) = (address.as_ptr().cast_mut().cast(), address.len() as u32);
    if !files.is_empty() {
        (message.msg_control, message.msg_controllen) =
            (control.as_mut_ptr().cast(), size_of_val(&control[..]));
    }
    // SAFETY: the buffers outlive the call, which only reads them.
    let count = unsafe {
        libc::sendmsg(socket.as_raw_fd(), &raw const message, libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL)
    };
    check(count as c_long).map(drop)
}

/// Waits for a child or tracee of this thread, or for any of them if `pid` is -1. Returns its id and status.
pub(crate) fn wait(pid: i32) -> io::Result<(i32, c_int)> {
    let mut status = 0;
    // SAFETY: `status` outlives the call.
    let pid = retry(|| unsafe { libc::waitpid(pid, &raw mut status, WAIT_FLAGS) }.into())?;
    crate::work::stops::count(status);
    registers::forget(pid as i32, libc::WIFSTOPPED(status));
    Ok((pid as i32, status))
}

/// The CPU time of this process, and that of the children that it has waited for.
pub(crate) fn cpu_times() -> [Duration; 2] {
    [libc::RUSAGE_SELF, libc::RUSAGE_CHILDREN].map(|who| {
        // SAFETY: the struct consists of integers, so zeros are valid, and it outlives the call.
        let usage = unsafe {
            let mut usage: libc::rusage = std::mem::zeroed();
            libc::getrusage(who, &raw mut usage);
            usage
        };
        let microseconds = [usage.ru_utime, usage.ru_stime].map(|it| it.tv_sec * 1_000_000 + it.tv_usec);
        Duration::from_micros(microseconds.iter().sum::<i64>() as u64)
    })
}

/// Raises the limit of open files as far as allowed. The stepper duplicates the descriptors of its programs.
pub(crate) fn raise_file_limit() {
    set_soft_limit(libc::RLIMIT_NOFILE, u64::MAX);
}

/// This process's soft and hard limit on a resource.
pub(crate) fn limit(resource: libc::__rlimit_resource_t) -> [u64; 2] {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `limit` outlives the call.
    unsafe { libc::getrlimit(resource, &raw mut limit) };
    [limit.rlim_cur, limit.rlim_max]
}

/// Sets the soft limit to `value`, capped at the hard limit. This is async-signal-safe.
pub(crate) fn set_soft_limit(resource: libc::__rlimit_resource_t, value: u64) {
    let [_, hard] = limit(resource);
    let limit = libc::rlimit { rlim_cur: value.min(hard), rlim_max: hard };
    // SAFETY: `limit` outlives the call.
    unsafe { libc::setrlimit(resource, &raw const limit) };
}

/// A final symbolic link is not followed.
pub(crate) fn has_extended_attribute(file: &Path, name: &[u8]) -> bool {
    let [Ok(file), Ok(name)] = [file.as_os_str().as_encoded_bytes(), name].map(std::ffi::CString::new) else {
        return false;
    };
    // SAFETY: both strings outlive the call, which only returns a size if the buffer has none.
    unsafe { libc::lgetxattr(file.as_ptr(), name.as_ptr(), std::ptr::null_mut(), 0) >= 0 }
}

/// The CPUs on which the calling thread may run.
pub(crate) fn affinity() -> [u64; 16] {
    let mut mask = [0; 16];
    // SAFETY: the call writes at most the given size.
    unsafe { libc::syscall(libc::SYS_sched_getaffinity, 0, size_of_val(&mask), mask.as_mut_ptr()) };
    mask
}

pub(crate) fn set_affinity(thread: i32, mask: [u64; 16]) {
    // SAFETY: the call reads at most the given size.
    unsafe { libc::syscall(libc::SYS_sched_setaffinity, thread, size_of_val(&mask), mask.as_ptr()) };
}

/// # Safety
/// `result` must be -1, or an open descriptor that nothing else owns.
pub(crate) unsafe fn new_descriptor(result: c_long) -> io::Result<OwnedFd> {
    let number = check(result)? as RawFd;
    // SAFETY: the caller guarantees it.
    Ok(unsafe { OwnedFd::from_raw_fd(number) })
}

pub(crate) fn check(result: c_long) -> io::Result<c_long> {
    if result == -1 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

fn retry(mut call: impl FnMut() -> c_long) -> io::Result<c_long> {
    loop {
        match check(call()) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

const WAIT_FLAGS: c_int = libc::__WALL | libc::__WNOTHREAD;
const EPOLL_EVENTS_MAX: usize = 1 << 20;
