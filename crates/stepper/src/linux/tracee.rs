//! Access to the registers, memory and status of a traced thread.
//!
//! A thread can be killed at any time, and ptrace requests then fail. Most methods ignore that, because the
//! next wait reports the death.

use std::{fs, io};

use libc::{c_int, c_uint, iovec, user_regs_struct};

use super::sys::check;

/// A traced thread, by its id outside the program's namespace. A process has the id of its first thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Tracee(pub(super) i32);

/// The error number with which an emulated call fails.
#[derive(Clone, Copy, Debug)]
pub(super) struct Errno(pub(super) c_int);

/// The text of `/proc/<id>/status`.
pub(super) struct Status(String);

impl Tracee {
    pub(super) fn seize(self) -> io::Result<()> {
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
    pub(super) fn resume(self, signal: c_int) {
        // SAFETY: the request takes no pointer.
        let _ = unsafe { self.request(libc::PTRACE_CONT, 0, signal as usize) };
    }

    /// Resumes the thread until it enters or leaves a system call.
    pub(super) fn resume_to_call_boundary(self) {
        // SAFETY: the request takes no pointer.
        let _ = unsafe { self.request(libc::PTRACE_SYSCALL, 0, 0) };
    }

    pub(super) fn registers(self) -> Option<user_regs_struct> {
        // SAFETY: the struct consists of integers, so zeros are valid, and the request writes exactly one
        // such struct.
        unsafe {
            let mut registers: user_regs_struct = std::mem::zeroed();
            self.request(libc::PTRACE_GETREGS, 0, &raw mut registers as usize).ok()?;
            Some(registers)
        }
    }

    pub(super) fn set_registers(self, registers: &user_regs_struct) {
        // SAFETY: the request reads one `user_regs_struct`.
        let _ = unsafe { self.request(libc::PTRACE_SETREGS, 0, std::ptr::from_ref(registers) as usize) };
    }

    /// The thread that the current event concerns. Fails if this thread is not stopped.
    pub(super) fn event_subject(self) -> Option<Self> {
        let mut message = 0_u64;
        // SAFETY: the request writes one `u64`.
        unsafe { self.request(libc::PTRACE_GETEVENTMSG, 0, &raw mut message as usize) }.ok()?;
        Some(Self(message as i32))
    }

    /// Whether a thread that was left stopped has been killed since.
    pub(super) fn is_dying(self) -> bool {
        self.event_subject().is_none()
    }

    /// Replaces the set of blocked signals and returns the previous one.
    pub(super) fn swap_signal_mask(self, mask: u64) -> u64 {
        let mut previous = 0_u64;
        // SAFETY: each request accesses 8 bytes, the given size.
        unsafe {
            let _ = self.request(libc::PTRACE_GETSIGMASK, 8, &raw mut previous as usize);
            let _ = self.request(libc::PTRACE_SETSIGMASK, 8, &raw const mask as usize);
        }
        previous
    }

    /// Writes a word even if its page is read-only.
    pub(super) fn patch(self, address: u64, word: u64) {
        // SAFETY: the address is in the tracee, and the data is passed by value.
        let _ = unsafe { self.request(libc::PTRACE_POKETEXT, address as usize, word as usize) };
    }

    /// # Safety
    /// If the request treats `data` as a pointer, it must be valid for that access.
    unsafe fn request(self, request: c_uint, address: usize, data: usize) -> io::Result<()> {
        // SAFETY: the caller guarantees it.
        check(unsafe { libc::ptrace(request, self.0, address, data) }).map(drop)
    }

    pub(super) fn read(self, address: u64, length: usize) -> Result<Vec<u8>, Errno> {
        let mut bytes = vec![0; length];
        let local = iovec { iov_base: bytes.as_mut_ptr().cast(), iov_len: length };
        let remote = iovec { iov_base: address as *mut _, iov_len: length };
        // SAFETY: `local` describes `bytes`. The kernel checks `remote` against the tracee's memory.
        let count = unsafe { libc::process_vm_readv(self.0, &raw const local, 1, &raw const remote, 1, 0) };
        if count as usize == length { Ok(bytes) } else { Err(Errno(libc::EFAULT)) }
    }

    pub(super) fn write(self, address: u64, bytes: &[u8]) -> Result<(), Errno> {
        let local = iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: bytes.len() };
        let remote = iovec { iov_base: address as *mut _, iov_len: bytes.len() };
        // SAFETY: `local` describes `bytes`, which are only read. The kernel checks `remote`.
        let count = unsafe { libc::process_vm_writev(self.0, &raw const local, 1, &raw const remote, 1, 0) };
        if count as usize == bytes.len() { Ok(()) } else { Err(Errno(libc::EFAULT)) }
    }

    pub(super) fn read_words<const N: usize>(self, address: u64) -> Result<[u64; N], Errno> {
        let bytes = self.read(address, 8 * N)?;
        let (words, _) = bytes.as_chunks();
        Ok(std::array::from_fn(|index| u64::from_le_bytes(words[index])))
    }

    pub(super) fn read_u32(self, address: u64) -> Result<u32, Errno> {
        Ok(u32::from_le_bytes(self.read(address, 4)?.as_chunks().0[0]))
    }

    /// Writes a result, unless the program passed a null pointer to say that it does not want it.
    pub(super) fn write_words(self, address: u64, words: &[u64]) -> Result<(), Errno> {
        if address == 0 {
            return Ok(());
        }
        self.write(address, &words.iter().flat_map(|word| word.to_le_bytes()).collect::<Vec<u8>>())
    }

    pub(super) fn read_path(self, address: u64) -> Result<String, Errno> {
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
        Ok(String::from_utf8_lossy(&path).into_owned())
    }

    pub(super) fn proc_file(self, name: &str) -> String {
        let bytes = fs::read(format!("/proc/{}/{name}", self.0)).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    pub(super) fn status(self) -> Status {
        Status(self.proc_file("status"))
    }
}

impl Status {
    /// The last value on the line `name`. A line of ids has one value per PID namespace, and the innermost
    /// comes last.
    fn field(&self, name: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next_back()
    }

    pub(super) fn id(&self, name: &str) -> Option<i32> {
        self.field(name)?.parse().ok()
    }

    pub(super) fn signals(&self, name: &str) -> u64 {
        self.field(name).and_then(|digits| u64::from_str_radix(digits, 16).ok()).unwrap_or(0)
    }
}
