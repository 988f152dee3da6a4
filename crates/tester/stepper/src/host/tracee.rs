//! Access to the registers, memory and status of a traced thread.
//!
//! A thread can be killed at any time, and ptrace requests then fail. Most methods ignore that, because the
//! next wait reports the death.

use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use libc::{c_int, c_uint, iovec, user_regs_struct};

use crate::Work;
use crate::maps::{self, Mapping};
pub(crate) use crate::net::Errno;
use crate::sys::{check, registers};

/// A traced thread, by its real id. A process has the id of its first thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tracee(pub(crate) i32);

/// How far a thread runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resumption {
    /// For one instruction.
    Step,
    /// To the entry or the exit of its current call.
    ToBoundary,
    Free,
}

/// The text of `/proc/<id>/status`.
pub(crate) struct Status(String);

impl Tracee {
    pub(crate) fn seize(self) -> io::Result<()> {
        let options = libc::PTRACE_O_EXITKILL
            | libc::PTRACE_O_TRACESECCOMP
            | libc::PTRACE_O_TRACESYSGOOD
            | libc::PTRACE_O_TRACECLONE
            | libc::PTRACE_O_TRACEFORK
            | libc::PTRACE_O_TRACEVFORK
            | libc::PTRACE_O_TRACEEXEC;
        // SAFETY: the request takes no pointer.
        unsafe { self.request(libc::PTRACE_SEIZE, 0, options as usize) }
    }

    /// Resumes the thread, and delivers `signal` unless it is 0.
    pub(crate) fn resume(self, signal: c_int) {
        self.restart(Resumption::Free, signal);
    }

    /// Resumes the thread until it enters or leaves a system call.
    pub(crate) fn resume_to_call_boundary(self) {
        self.restart(Resumption::ToBoundary, 0);
    }

    /// Returns false if the thread has been killed.
    pub(crate) fn restart(self, how: Resumption, signal: c_int) -> bool {
        registers::flush(self.0);
        let request = match how {
            Resumption::Free => libc::PTRACE_CONT,
            Resumption::ToBoundary => libc::PTRACE_SYSCALL,
            Resumption::Step => libc::PTRACE_SINGLESTEP,
        };
        // SAFETY: these requests take no pointer.
        unsafe { self.request(request, 0, signal as usize) }.is_ok()
    }

    pub(crate) fn signal(self, signal: c_int) {
        // SAFETY: the call takes no pointers. The id of a traced thread is not reused until it is reaped.
        unsafe { libc::kill(self.0, signal) };
    }

    /// Kills the thread's process.
    pub(crate) fn kill(self) {
        self.signal(libc::SIGKILL);
    }

    pub(crate) fn group(self) -> Option<i32> {
        // SAFETY: the call takes no pointers.
        Some(unsafe { libc::getpgid(self.0) }).filter(|&group| group > 0)
    }

    /// Of the whole process.
    pub(crate) fn cpu_time(self) -> Option<Duration> {
        let (mut clock, mut time) = (0, libc::timespec { tv_sec: 0, tv_nsec: 0 });
        // SAFETY: each call writes one value that outlives it.
        let is_known = unsafe {
            libc::clock_getcpuclockid(self.0, &raw mut clock) == 0
                && libc::clock_gettime(clock, &raw mut time) == 0
        };
        is_known.then(|| Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
    }

    pub(crate) fn registers(self) -> Option<user_regs_struct> {
        registers::read(self.0)
    }

    /// Fills `words` with the start of a register set, and returns the number of bytes.
    pub(crate) fn register_set(self, kind: usize, words: &mut [u64]) -> Option<usize> {
        let mut buffer = iovec { iov_base: words.as_mut_ptr().cast(), iov_len: size_of_val(words) };
        // SAFETY: the request writes at most the given size.
        unsafe { self.request(libc::PTRACE_GETREGSET, kind, &raw mut buffer as usize) }.ok()?;
        Some(buffer.iov_len)
    }

    /// Returns false if the kernel refuses them. It may get them only when the thread is resumed.
    pub(crate) fn set_registers(self, registers: &user_regs_struct) -> bool {
        registers::write(self.0, registers)
    }

    pub(crate) fn set_register_set<T: ?Sized>(self, kind: usize, value: &T) -> bool {
        let mut buffer =
            iovec { iov_base: std::ptr::from_ref(value).cast_mut().cast(), iov_len: size_of_val(value) };
        // SAFETY: the request reads at most the given size, and writes only to `buffer` itself.
        unsafe { self.request(libc::PTRACE_SETREGSET, kind, &raw mut buffer as usize) }.is_ok()
    }

    /// The `siginfo_t` of the signal that is about to be delivered.
    pub(crate) fn signal_info(self) -> Option<[i32; 32]> {
        let mut info = [0_i32; 32];
        // SAFETY: the request writes the 128 bytes of a `siginfo_t`.
        unsafe { self.request(libc::PTRACE_GETSIGINFO, 0, &raw mut info as usize) }.ok().map(|()| info)
    }

    /// The thread that the current event concerns. Fails if this thread is not stopped.
    pub(crate) fn event_subject(self) -> Option<Self> {
        self.event_message().map(|id| Self(id as i32))
    }

    /// At a seccomp stop, this is the data in the filter's decision.
    pub(crate) fn event_message(self) -> Option<u64> {
        let mut message = 0_u64;
        // SAFETY: the request writes one `u64`.
        unsafe { self.request(libc::PTRACE_GETEVENTMSG, 0, &raw mut message as usize) }.ok()?;
        Some(message)
    }

    /// Replaces the set of blocked signals and returns the previous one.
    pub(crate) fn swap_signal_mask(self, mask: u64) -> u64 {
        let mut previous = 0_u64;
        // SAFETY: each request accesses 8 bytes, the given size.
        unsafe {
            let _ = self.request(libc::PTRACE_GETSIGMASK, 8, &raw mut previous as usize);
            let _ = self.request(libc::PTRACE_SETSIGMASK, 8, &raw const mask as usize);
        }
        previous
    }

    /// Writes bytes even if their page is read-only.
    pub(crate) fn patch(self, address: u64, bytes: &[u8]) -> Result<(), Errno> {
        let (start, mut words) = ((address % 8) as usize, self.peek_words(address, bytes.len())?);
        words[start..start + bytes.len()].copy_from_slice(bytes);
        (address & !7..).step_by(8).zip(words.as_chunks().0).try_for_each(|(at, word)| {
            // SAFETY: the address is in the tracee, and the data is passed by value.
            unsafe { self.request(libc::PTRACE_POKETEXT, at as usize, usize::from_ne_bytes(*word)) }
                .map_err(|_| Errno::FAULT)
        })
    }

    /// Patches one byte if `edit` has a new value for it, and returns whether it has done so.
    #[cfg(all(target_arch = "x86_64", feature = "preemption"))]
    pub(crate) fn edit_byte(self, address: u64, edit: impl FnOnce(u8) -> Option<u8>) -> bool {
        let Ok(mut word) = self.peek_word(address & !7) else { return false };
        let byte = &mut word[(address % 8) as usize];
        let Some(new) = edit(*byte) else { return false };
        *byte = new;
        // SAFETY: the address is in the tracee, and the data is passed by value.
        unsafe { self.request(libc::PTRACE_POKETEXT, address as usize & !7, usize::from_ne_bytes(word)) }
            .is_ok()
    }

    /// Patches many bytes, unless they are not mapped.
    #[cfg(all(target_arch = "x86_64", feature = "preemption"))]
    pub(crate) fn edit_code(self, range: std::ops::Range<u64>, edit: impl FnOnce(&mut [u8])) {
        use std::os::unix::fs::FileExt as _;
        let Ok(mut code) = self.read(range.start, (range.end - range.start) as usize) else { return };
        edit(&mut code);
        Work::CodeByte.add(code.len() as u64);
        let memory = fs::File::options().write(true).open(self.proc_path("mem"));
        // A kernel can be configured to refuse this.
        if memory.and_then(|it| it.write_all_at(&code, range.start)).is_err() {
            let _ = self.patch(range.start, &code);
        }
    }

    /// # Safety
    /// If the request treats `data` as a pointer, it must be valid for that access.
    unsafe fn request(self, request: c_uint, address: usize, data: usize) -> io::Result<()> {
        Work::Ptrace.count();
        // SAFETY: the caller guarantees it.
        check(unsafe { libc::ptrace(request, self.0, address, data) }).map(drop)
    }

    pub(crate) fn read(self, address: u64, length: usize) -> Result<Vec<u8>, Errno> {
        Work::Read.count();
        let mut bytes = vec![0; length];
        self.read_into(address, &mut bytes).map(|()| bytes)
    }

    /// Whether [`Self::read`] and [`Self::write`] take one call, however long the range is.
    #[cfg(target_arch = "x86_64")]
    pub(crate) fn allows_bulk_access(self) -> bool {
        // SAFETY: there are no ranges to access.
        !is_refused(unsafe { libc::process_vm_readv(self.0, std::ptr::null(), 0, std::ptr::null(), 0, 0) })
    }

    fn read_into(self, address: u64, bytes: &mut [u8]) -> Result<(), Errno> {
        let length = bytes.len();
        let local = iovec { iov_base: bytes.as_mut_ptr().cast(), iov_len: length };
        let remote = iovec { iov_base: address as *mut _, iov_len: length };
        // SAFETY: `local` describes `bytes`. The kernel checks `remote` against the tracee's memory.
        let count = unsafe { libc::process_vm_readv(self.0, &raw const local, 1, &raw const remote, 1, 0) };
        if is_refused(count) {
            let start = (address % 8) as usize;
            let words = self.peek_words(address, length)?;
            bytes.copy_from_slice(&words[start..start + length]);
            return Ok(());
        }
        if count as usize == length { Ok(()) } else { Err(Errno(libc::EFAULT)) }
    }

    pub(crate) fn write(self, address: u64, bytes: &[u8]) -> Result<(), Errno> {
        Work::Write.count();
        let local = iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: bytes.len() };
        let remote = iovec { iov_base: address as *mut _, iov_len: bytes.len() };
        // SAFETY: `local` describes `bytes`, which are only read. The kernel checks `remote`.
        let count = unsafe { libc::process_vm_writev(self.0, &raw const local, 1, &raw const remote, 1, 0) };
        if is_refused(count) {
            return self.patch(address, bytes);
        }
        if count as usize == bytes.len() { Ok(()) } else { Err(Errno(libc::EFAULT)) }
    }

    /// The aligned words that contain a range, read one at a time.
    fn peek_words(self, address: u64, length: usize) -> Result<Vec<u8>, Errno> {
        let mut bytes = Vec::new();
        for at in (address & !7..address.saturating_add(length as u64)).step_by(8) {
            bytes.extend(self.peek_word(at)?);
        }
        Ok(bytes)
    }

    fn peek_word(self, address: u64) -> Result<[u8; 8], Errno> {
        Work::Ptrace.count();
        let mut word = 0_u64;
        // SAFETY: unlike the C library's wrapper, the call stores the word that it has read.
        let result =
            unsafe { libc::syscall(libc::SYS_ptrace, libc::PTRACE_PEEKDATA, self.0, address, &raw mut word) };
        check(result).map(|_| word.to_ne_bytes()).map_err(|_| Errno(libc::EFAULT))
    }

    pub(crate) fn read_words<const N: usize>(self, address: u64) -> Result<[u64; N], Errno> {
        let mut words = [[0; 8]; N];
        self.read_into(address, words.as_flattened_mut())?;
        Ok(words.map(u64::from_le_bytes))
    }

    pub(crate) fn read_u32(self, address: u64) -> Result<u32, Errno> {
        let mut bytes = [0; 4];
        self.read_into(address, &mut bytes).map(|()| u32::from_le_bytes(bytes))
    }

    /// Writes a result, unless the program passed a null pointer to say that it does not want it.
    pub(crate) fn write_words(self, address: u64, words: &[u64]) -> Result<(), Errno> {
        if address == 0 {
            return Ok(());
        }
        self.write(address, &words.iter().flat_map(|word| word.to_le_bytes()).collect::<Vec<u8>>())
    }

    pub(crate) fn read_string(self, address: u64) -> Result<Vec<u8>, Errno> {
        let mut path = Vec::new();
        while path.len() < libc::PATH_MAX as usize {
            // An aligned block never crosses into the next page, which may be unmapped.
            let next = address.wrapping_add(path.len() as u64);
            let block = self.read(next, 256 - next as usize % 256)?;
            let end = block.iter().position(|&byte| byte == 0);
            path.extend(&block[..end.unwrap_or(block.len())]);
            if end.is_some() {
                break;
            }
        }
        Ok(path)
    }

    pub(crate) fn proc_path(self, name: &str) -> PathBuf {
        Work::ProcFile.count();
        format!("/proc/{}/{name}", self.0).into()
    }

    /// The inode of one of the thread's open files.
    pub(crate) fn inode(self, number: c_int) -> Option<u64> {
        Some(self.proc_path(&format!("fd/{number}")).metadata().ok()?.ino())
    }

    pub(crate) fn mappings(self) -> Vec<Mapping> {
        Work::ProcFile.count();
        maps::of(self.0)
    }

    pub(crate) fn proc_file(self, name: &str) -> String {
        // These files claim to be empty, so `fs::read` would begin with many tiny reads.
        let mut bytes = Vec::with_capacity(4096);
        if fs::File::open(self.proc_path(name))
            .and_then(|it| it.take(u64::MAX).read_to_end(&mut bytes))
            .is_err()
        {
            bytes.clear();
        }
        String::from_utf8_lossy(&bytes).into_owned()
    }

    pub(crate) fn memory_status(self) -> Status {
        Status(self.proc_file("smaps_rollup"))
    }

    pub(crate) fn status(self) -> Status {
        Status(self.proc_file("status"))
    }
}

impl Status {
    fn field(&self, name: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next_back()
    }

    pub(crate) fn id(&self, name: &str) -> Option<i32> {
        self.field(name)?.parse().ok()
    }

    pub(crate) fn numbers(&self, name: &str) -> Vec<u32> {
        let line = self.0.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
        line.split_whitespace().filter_map(|word| word.parse().ok()).collect()
    }

    pub(crate) fn kilobytes(&self, name: &str) -> u64 {
        let line = self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_suffix("kB"));
        line.and_then(|digits| digits.trim().parse().ok()).unwrap_or(0)
    }

    /// The signals that have no effect on the thread.
    pub(crate) fn ignored_signals(&self) -> u64 {
        self.signals("SigIgn:") | WITHOUT_EFFECT & !self.signals("SigCgt:")
    }

    /// The signals that wait for the thread or for its process.
    pub(crate) fn pending_signals(&self) -> u64 {
        self.signals("SigPnd:") | self.signals("ShdPnd:")
    }

    /// The effective ones, which have the same format as a set of signals.
    pub(crate) fn capabilities(&self) -> u64 {
        self.signals("CapEff:")
    }

    pub(crate) fn is_zombie(&self) -> bool {
        self.field("State:") == Some("(zombie)")
    }

    pub(crate) fn signals(&self, name: &str) -> u64 {
        self.field(name).and_then(|digits| u64::from_str_radix(digits, 16).ok()).unwrap_or(0)
    }
}

/// Whether a filter has refused `process_vm_readv` or `process_vm_writev`, as Docker does before version 23.
fn is_refused(result: isize) -> bool {
    result < 0 && matches!(io::Error::last_os_error().raw_os_error(), Some(libc::EPERM | libc::ENOSYS))
}

/// The signals that do nothing without a handler: SIGWINCH, and the numbers 17 to 23. The latter are SIGCHLD,
/// SIGCONT, the four stop signals (which are suppressed) and SIGURG.
const WITHOUT_EFFECT: u64 = 0x7f << (libc::SIGCHLD - 1) | 1 << (libc::SIGWINCH - 1);
