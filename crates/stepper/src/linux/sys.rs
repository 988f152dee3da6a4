//! Safe wrappers around the system calls that the stepper makes for itself.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::sync::RwLock;

use libc::{c_int, c_long, pollfd};

/// A child process inherits all descriptors of this process. This lock is held for writing until the child
/// has closed them; see [`Descriptor`].
pub(super) static SPAWNING: RwLock<()> = RwLock::new(());

/// A duplicate of one of the program's file descriptors.
pub(super) struct Descriptor {
    pub(super) file: File,
    // Fields are dropped in order, so this waits after `file` is closed.
    _barrier: SpawnBarrier,
}

/// Waits, when dropped, until no other thread is starting a program. Otherwise that new process could keep a
/// pipe of this program open for a moment, and the end of file would arrive at an unpredictable time.
struct SpawnBarrier;

impl Drop for SpawnBarrier {
    fn drop(&mut self) {
        drop(SPAWNING.read());
    }
}

impl Descriptor {
    pub(super) fn duplicate(pidfd: &OwnedFd, number: RawFd) -> io::Result<Self> {
        // SAFETY: the call takes no pointers.
        let result = unsafe { libc::syscall(libc::SYS_pidfd_getfd, pidfd.as_raw_fd(), number, 0) };
        Ok(Self { file: new_descriptor(result)?.into(), _barrier: SpawnBarrier })
    }

    pub(super) fn is_blocking(&self) -> bool {
        status_flags(&self.file) & libc::O_NONBLOCK == 0
    }

    /// The flags with which the file was opened.
    pub(super) fn flags(&self) -> c_int {
        status_flags(&self.file)
    }

    /// Whether this is the same open file as descriptor `number` of process `pid`.
    pub(super) fn is_same(&self, pid: i32, number: RawFd) -> bool {
        const KCMP_FILE: c_long = 0;
        let (own, number) = (c_long::from(self.file.as_raw_fd()), c_long::from(number));
        // SAFETY: with `KCMP_FILE`, the call takes no pointers.
        unsafe { libc::syscall(libc::SYS_kcmp, std::process::id(), pid, KCMP_FILE, own, number) == 0 }
    }

    pub(super) fn poll_entry(&self, events: i16) -> pollfd {
        pollfd { fd: self.file.as_raw_fd(), events, revents: 0 }
    }

    /// Returns those of `events` that are ready now, plus any error or hang-up.
    pub(super) fn ready(&self, events: i16) -> i16 {
        let mut entries = [self.poll_entry(events)];
        poll_now(&mut entries);
        entries[0].revents
    }

    /// Makes a timerfd readable, with `count` expirations.
    pub(super) fn set_expirations(&self, count: u64) -> io::Result<()> {
        const TFD_IOC_SET_TICKS: libc::Ioctl = 0x4008_5400;
        // SAFETY: the request reads one `u64`, which outlives the call.
        check(unsafe { libc::ioctl(self.file.as_raw_fd(), TFD_IOC_SET_TICKS, &raw const count) }.into())
            .map(drop)
    }
}

pub(super) fn set_blocking(file: &File, is_blocking: bool) {
    let flags = status_flags(file) & !libc::O_NONBLOCK | if is_blocking { 0 } else { libc::O_NONBLOCK };
    // SAFETY: `F_SETFL` takes no pointer.
    unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETFL, flags) };
}

fn status_flags(file: &File) -> c_int {
    // SAFETY: `F_GETFL` takes no pointer.
    unsafe { libc::fcntl(file.as_raw_fd(), libc::F_GETFL) }
}

/// Fills in `revents` without waiting.
pub(super) fn poll_now(entries: &mut [pollfd]) {
    // SAFETY: the pointer and the length describe one live slice.
    let _ = retry(|| unsafe { libc::poll(entries.as_mut_ptr(), entries.len() as u64, 0) }.into());
}

pub(super) fn open_pidfd(pid: i32) -> io::Result<OwnedFd> {
    // SAFETY: the call takes no pointers.
    new_descriptor(unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) })
}

/// Kills a process. Unlike a process id, a pidfd is never reused for another process.
pub(super) fn kill(pidfd: &OwnedFd) {
    // SAFETY: the only pointer is null, which the call permits.
    unsafe { libc::syscall(libc::SYS_pidfd_send_signal, pidfd.as_raw_fd(), libc::SIGKILL, 0_usize, 0) };
}

/// Sends a signal as a timer does, to a process or to one of its threads.
pub(super) fn send_timer_signal(pid: i32, thread: Option<i32>, signal: i32, timer: i32, value: u64) {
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
pub(super) fn wait(pid: i32) -> io::Result<(i32, c_int)> {
    let mut status = 0;
    // SAFETY: `status` outlives the call.
    let pid = retry(|| unsafe { libc::waitpid(pid, &raw mut status, WAIT_FLAGS) }.into())?;
    Ok((pid as i32, status))
}

/// Whether the process is a child of this thread that has not been reaped yet.
pub(super) fn is_child(pidfd: &OwnedFd) -> bool {
    let flags = WAIT_FLAGS | libc::WEXITED | libc::WNOHANG | libc::WNOWAIT;
    // SAFETY: both pointers are null, which the call permits.
    unsafe { libc::syscall(libc::SYS_waitid, libc::P_PIDFD, pidfd.as_raw_fd(), 0_usize, flags, 0_usize) == 0 }
}

/// Raises the limit of open files as far as allowed. Each program takes about ten descriptors.
pub(super) fn raise_file_limit() {
    set_soft_limit(libc::RLIMIT_NOFILE, u64::MAX);
}

/// Sets the soft limit to `value`, capped at the hard limit. This is async-signal-safe.
pub(super) fn set_soft_limit(resource: libc::__rlimit_resource_t, value: u64) {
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

fn new_descriptor(result: c_long) -> io::Result<OwnedFd> {
    let number = check(result)? as RawFd;
    // SAFETY: both callers pass the result of a call that returns a new descriptor, which nothing else owns.
    Ok(unsafe { OwnedFd::from_raw_fd(number) })
}

pub(super) fn check(result: c_long) -> io::Result<c_long> {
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
