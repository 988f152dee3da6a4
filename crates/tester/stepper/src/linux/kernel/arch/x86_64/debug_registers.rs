//! The registers for watchpoints. The first four have addresses.

use crate::host::tracee::Tracee;

pub(crate) fn read(tracee: Tracee, register: usize) -> Option<u64> {
    let mut word = 0_u64;
    // SAFETY: unlike the C library's wrapper, the call stores the word that it has read.
    let result = unsafe {
        libc::syscall(
            libc::SYS_ptrace,
            libc::PTRACE_PEEKUSER,
            tracee.0,
            DEBUG_REGISTERS + 8 * register,
            &raw mut word,
        )
    };
    (result == 0).then_some(word)
}

pub(crate) fn write(tracee: Tracee, register: usize, word: u64) -> bool {
    // SAFETY: the request takes no pointer.
    unsafe { libc::ptrace(libc::PTRACE_POKEUSER, tracee.0, DEBUG_REGISTERS + 8 * register, word) == 0 }
}

pub(crate) const STATUS: usize = 6;
pub(crate) const CONTROL: usize = 7;
const DEBUG_REGISTERS: usize = std::mem::offset_of!(libc::user, u_debugreg);
