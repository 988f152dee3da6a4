//! Emulates `cpuid`, which the kernel can make fault, and keeps that setting cheap.
//!
//! The kernel writes a model-specific register whenever it switches between threads that differ in the
//! setting. In a virtual machine, that takes several times as long as all the rest of a stop. The stepper's
//! thread therefore takes the same setting. If it executes the instruction itself, as libraries do once, a
//! handler of SIGSEGV lifts the setting until the next step. Threads that inherit it do the same.

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::sync::{Mutex, OnceLock, PoisonError};

use libc::{SIGSEGV, sigaction, siginfo_t};
use ovid_sorted::SortedMap;

use super::hardware_random::{ARCH_SET_CPUID, IS_VISIBLE};

thread_local! {
    static HAS_ASKED: Cell<bool> = const { Cell::new(false) };
}

/// The handler of all other faults. Rust's runtime has one that reports stack overflows.
static PREVIOUS: OnceLock<sigaction> = OnceLock::new();

/// Gives the calling thread the setting that its programs have.
pub(crate) fn match_programs() {
    if HAS_ASKED.replace(true) || *IS_VISIBLE {
        return;
    }
    // SAFETY: zeros are valid for both structs, which outlive the calls. The handler is async-signal-safe.
    unsafe {
        let mut blocked = std::mem::zeroed();
        libc::pthread_sigmask(libc::SIG_BLOCK, std::ptr::null(), &raw mut blocked);
        if libc::sigismember(&raw const blocked, SIGSEGV) != 0 {
            return;
        }
        PREVIOUS.get_or_init(|| {
            let [mut new, mut previous]: [sigaction; 2] = std::mem::zeroed();
            new.sa_sigaction = handle_fault as *const () as usize;
            new.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
            assert_eq!(sigaction(SIGSEGV, &raw const new, &raw mut previous), 0, "SIGSEGV can be handled");
            previous
        });
        libc::syscall(libc::SYS_arch_prctl, ARCH_SET_CPUID, 0);
    }
}

/// The result of `cpuid`, with the current core's number and the feature bits of nondeterministic
/// instructions removed.
pub(super) fn answer(leaf: u32, subleaf: u32) -> [u32; 4] {
    // In a virtual machine the instruction is slow, and the C library executes it hundreds of times.
    static ANSWERS: Mutex<SortedMap<(u32, u32), [u32; 4]>> = Mutex::new(SortedMap::new());
    let mut answers = ANSWERS.lock().unwrap_or_else(PoisonError::into_inner);
    *answers.entry((leaf, subleaf)).or_insert_with(|| {
        #[allow(unused_unsafe, reason = "the function is safe in newer versions of Rust")]
        // SAFETY: every x86-64 CPU has the instruction.
        let answer = unsafe { std::arch::x86_64::__cpuid_count(leaf, subleaf) };
        let hidden = match (leaf, subleaf) {
            (1, _) => [0, 0xff << 24, 1 << 30, 0], // the core; rdrand
            (7, 0) => [0, 1 << 4 | 1 << 11 | 1 << 18, 1 << 22, 0], // transactions, rdseed; rdpid
            (0xb | 0x1f, _) => [0, 0, 0, u32::MAX], // the core
            (0x8000_001e, _) => [u32::MAX, 0xff, 0xff, 0], // the core, on AMD
            _ => [0; 4],
        };
        let words = [answer.eax, answer.ebx, answer.ecx, answer.edx];
        std::array::from_fn(|index| words[index] & !hidden[index])
    })
}

/// Whether `cpuid` tells programs of a flag that the machine has in /proc/cpuinfo. It must agree with
/// [`answer`].
pub(crate) fn shows_feature(name: &str) -> bool {
    *IS_VISIBLE || !["rdrand", "hle", "rtm", "rdseed", "rdpid"].contains(&name)
}

/// The instruction runs again when this returns. If it was not `cpuid`, it ends up at the previous handler.
extern "C" fn handle_fault(_: c_int, info: *mut siginfo_t, _: *mut c_void) {
    // SAFETY: the kernel passes a valid `info`, and zeros are the default action.
    unsafe {
        if (*info).si_code == libc::SI_KERNEL && libc::syscall(libc::SYS_arch_prctl, ARCH_GET_CPUID, 0) == 0 {
            libc::syscall(libc::SYS_arch_prctl, ARCH_SET_CPUID, 1);
            HAS_ASKED.set(false);
        } else {
            let previous = PREVIOUS.get().copied().unwrap_or(std::mem::zeroed());
            sigaction(SIGSEGV, &raw const previous, std::ptr::null_mut());
        }
    }
}

const ARCH_GET_CPUID: u64 = 0x1011;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stepper_and_its_new_threads_can_still_execute_cpuid() {
        let vendor = answer(0, 0);
        match_programs();
        assert_eq!(std::thread::spawn(|| answer(0, 1)).join().unwrap(), vendor);
        assert_eq!(answer(0, 2), vendor);
    }
}
