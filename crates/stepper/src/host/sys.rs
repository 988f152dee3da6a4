//! Safe wrappers around the system calls that the stepper makes for itself.

use std::cell::OnceCell;
use std::fs::{File, Metadata};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Read as _};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::fs::MetadataExt as _;
use std::rc::Rc;
use std::sync::RwLock;

use libc::{c_int, c_long, pollfd};

/// A child process inherits all descriptors of this process. This lock is held for writing until the child
/// has closed them; see [`Descriptor`].
pub(crate) static SPAWNING: RwLock<()> = RwLock::new(());

/// A duplicate of one of the program's file descriptors.
#[derive(Clone)]
pub(crate) struct Descriptor {
    pub(crate) file: Rc<File>,
    pub(super) known: Rc<Known>,
    // Fields are dropped in order, so this waits after `file` is closed.
    _barrier: SpawnBarrier,
}

/// What cannot change while a file is open. Most calls need it, so it is asked for only once.
#[derive(Default)]
pub(super) struct Known {
    metadata: OnceCell<Metadata>,
    pub(super) family: OnceCell<c_int>,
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
        let mut events = [libc::epoll_event { events: 0, u64: 0 }; 128];
        let capacity = count_max.min(events.len()) as c_int;
        let count = retry(|| {
            // SAFETY: the buffer has room for `capacity` events.
            unsafe { libc::epoll_wait(self.file.as_raw_fd(), events.as_mut_ptr(), capacity, 0) }.into()
        })?;
        Ok(events[..count as usize].iter().map(|it| EpollEvent { events: it.events, data: it.u64 }).collect())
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

/// A `struct epoll_event` of x86-64.
#[derive(Clone, Copy)]
pub(crate) struct EpollEvent {
    pub(crate) events: u32,
    pub(crate) data: u64,
}

impl EpollEvent {
    pub(crate) const BYTES: usize = 12;

    pub(crate) fn decode(bytes: &[u8]) -> Self {
        Self {
            events: u32::from_ne_bytes(bytes.as_chunks().0[0]),
            data: u64::from_ne_bytes(bytes[4..].as_chunks().0[0]),
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        [&self.events.to_ne_bytes()[..], &self.data.to_ne_bytes()].concat()
    }
}

pub(crate) fn set_blocking(file: &File, is_blocking: bool) {
    let flags = status_flags(file) & !libc::O_NONBLOCK | if is_blocking { 0 } else { libc::O_NONBLOCK };
    // SAFETY: `F_SETFL` takes no pointer.
    unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETFL, flags) };
}

fn status_flags(file: &File) -> c_int {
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
pub(super) fn describe_system(name: &str) -> [u8; size_of::<libc::utsname>()] {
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

pub(crate) fn random() -> u64 {
    RandomState::new().hash_one(())
}

/// Runs `work` while a process may open one file more than its limit allows.
pub(crate) fn with_spare_descriptor<T>(process: i32, work: impl FnOnce() -> T) -> T {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `limit` outlives the call, and the other pointer may be null.
    unsafe { libc::prlimit(process, libc::RLIMIT_NOFILE, std::ptr::null(), &raw mut limit) };
    // SAFETY: as above.
    let set = |limit: libc::rlimit| unsafe {
        libc::prlimit(process, libc::RLIMIT_NOFILE, &raw const limit, std::ptr::null_mut())
    };
    set(libc::rlimit { rlim_cur: limit.rlim_cur.saturating_add(1), ..limit });
    let result = work();
    set(limit);
    result
}

/// Sends a signal as a timer does, to a process or to one of its threads.
pub(crate) fn send_timer_signal(pid: i32, thread: Option<i32>, signal: i32, timer: i32, value: u64) {
    // The layout of `siginfo_t` for `SI_TIMER`: number and errno, code, timer and overrun, value.
    let mut info = [0_u64; 16];
    info[..4].copy_from_slice(&[signal as u64, u64::from(libc::SI_TIMER as u32), timer as u64, value]);
    // SAFETY: `info` has the 128 bytes of a `siginfo_t`, which the calls only read.
    unsafe {
        match thread {
            Some(thread) => libc::syscall(libc::SYS_rt_tgsigqueueinfo, pid, thread, signal, info.as_ptr()),
            None => libc::syscall(libc::SYS_rt_sigqueueinfo, pid, signal, info.as_ptr()),
        };
    }
}

/// Waits for a child or tracee of this thread, or for any of them if `pid` is -1. Returns its id and status.
pub(crate) fn wait(pid: i32) -> io::Result<(i32, c_int)> {
    let mut status = 0;
    // SAFETY: `status` outlives the call.
    let pid = retry(|| unsafe { libc::waitpid(pid, &raw mut status, WAIT_FLAGS) }.into())?;
    Ok((pid as i32, status))
}

/// Makes this process the parent of its descendants' orphans, so that it can reap them at once.
pub(crate) fn adopt_orphans() {
    // SAFETY: the option takes no pointer.
    unsafe { control(libc::PR_SET_CHILD_SUBREAPER, 1, 0) };
}

/// Raises the limit of open files as far as allowed. The stepper duplicates the descriptors of its programs.
pub(crate) fn raise_file_limit() {
    set_soft_limit(libc::RLIMIT_NOFILE, u64::MAX);
}

/// Sets the soft limit to `value`, capped at the hard limit. This is async-signal-safe.
pub(crate) fn set_soft_limit(resource: libc::__rlimit_resource_t, value: u64) {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `limit` outlives both calls.
    unsafe {
        if libc::getrlimit(resource, &raw mut limit) == 0 {
            limit.rlim_cur = value.min(limit.rlim_max);
            libc::setrlimit(resource, &raw const limit);
        }
    }
}

/// Binds the calling thread, and the programs that it starts afterwards, to one CPU. A stepper and its
/// program take turns, which is several times faster on one CPU than across two. Threads that work in
/// parallel should pass consecutive numbers.
pub fn pin_thread(number: usize) {
    let mut mask = [0_u64; 16];
    // SAFETY: the call writes at most the given size.
    unsafe { libc::syscall(libc::SYS_sched_getaffinity, 0, size_of_val(&mask), mask.as_mut_ptr()) };
    let allowed: Vec<usize> =
        (0..64 * mask.len()).filter(|cpu| mask[cpu / 64] >> (cpu % 64) & 1 == 1).collect();
    // The offset keeps several instances of ovid from all choosing the same CPU.
    let Some(place) = (number + std::process::id() as usize).checked_rem(allowed.len()) else { return };
    mask.fill(0);
    mask[allowed[place] / 64] = 1 << (allowed[place] % 64);
    // SAFETY: the call reads at most the given size.
    unsafe { libc::syscall(libc::SYS_sched_setaffinity, 0, size_of_val(&mask), mask.as_ptr()) };
}

pub(super) fn new_descriptor(result: c_long) -> io::Result<OwnedFd> {
    let number = check(result)? as RawFd;
    // SAFETY: the caller passes the result of a call that returns a new descriptor, which nothing else owns.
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
