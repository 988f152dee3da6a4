//! Makes `cpuid` and `rdtsc` trap in the stepper's thread, as they do in its programs.
//!
//! The kernel writes a control register whenever it switches between threads that differ in one of these
//! settings. In a virtual machine, each such write takes longer than all the rest of a stop.
//!
//! If the thread executes one of the instructions itself, a handler of SIGSEGV lifts both traps until the
//! next step. Threads that inherit the traps do the same. So all code still works, but precise clocks are
//! slow, because the vDSO reads them with `rdtsc`. Frequent readings use [`coarse_now`](crate::coarse_now).
//!
//! The trap on `rdtsc` outlasts `execve`, and kills a program that is not traced. So it ends whenever a
//! stepper is dropped, and at [`lift_traps`].

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::sync::OnceLock;

use libc::{SIGSEGV, sigaction, siginfo_t};

use super::hardware_random::{ARCH_SET_CPUID, IS_VISIBLE};
use crate::sys;

thread_local! {
    static HAS_ASKED: Cell<bool> = const { Cell::new(false) };
}

/// The handler of all other faults. Rust's runtime has one that reports stack overflows.
static PREVIOUS: OnceLock<sigaction> = OnceLock::new();

/// Gives the calling thread the traps that its programs have.
pub(crate) fn match_programs() {
    if HAS_ASKED.get() {
        return;
    }
    let traps_cpuid = !*IS_VISIBLE;
    HAS_ASKED.set(true);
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
        if traps_cpuid {
            libc::syscall(libc::SYS_arch_prctl, ARCH_SET_CPUID, 0);
        }
        sys::control(libc::PR_SET_TSC, libc::PR_TSC_SIGSEGV as u64, 0);
    }
}

/// Lifts the calling thread's trap on `cpuid`, which `execve` has just taken from a process. Otherwise each
/// stop would be slow until the process has it again.
pub(crate) fn match_new_program() {
    if !*IS_VISIBLE && HAS_ASKED.replace(false) {
        // SAFETY: the call takes no pointer.
        unsafe { libc::syscall(libc::SYS_arch_prctl, ARCH_SET_CPUID, 1) };
    }
}

/// Ends the calling thread's traps until its next step. Returns whether it had any.
pub(crate) fn lift_traps() -> bool {
    let mut counter_mode = libc::PR_TSC_ENABLE;
    HAS_ASKED.set(false);
    // SAFETY: the only pointer is to an integer that outlives the call.
    unsafe {
        sys::control(libc::PR_GET_TSC, &raw mut counter_mode as u64, 0);
        let traps_counter = counter_mode == libc::PR_TSC_SIGSEGV;
        let traps_cpuid = libc::syscall(libc::SYS_arch_prctl, ARCH_GET_CPUID, 0) == 0;
        if traps_counter {
            sys::control(libc::PR_SET_TSC, libc::PR_TSC_ENABLE as u64, 0);
        }
        if traps_cpuid {
            libc::syscall(libc::SYS_arch_prctl, ARCH_SET_CPUID, 1);
        }
        traps_counter || traps_cpuid
    }
}

/// The instruction runs again when this returns. If it was none of ours, it ends up at the previous handler.
extern "C" fn handle_fault(_: c_int, info: *mut siginfo_t, _: *mut c_void) {
    // SAFETY: the kernel passes a valid `info`, and zeros are the default action.
    unsafe {
        let errno = *libc::__errno_location();
        if (*info).si_code != libc::SI_KERNEL || !lift_traps() {
            let previous = PREVIOUS.get().copied().unwrap_or(std::mem::zeroed());
            sigaction(SIGSEGV, &raw const previous, std::ptr::null_mut());
        }
        *libc::__errno_location() = errno;
    }
}

const ARCH_GET_CPUID: u64 = 0x1011;

#[cfg(test)]
mod tests {
    use super::super::cpuid::answer;
    use super::*;

    #[expect(clippy::disallowed_methods, reason = "the vDSO executes `rdtsc` for it")]
    fn read_clock() {
        std::hint::black_box(std::time::Instant::now());
    }

    #[test]
    fn the_stepper_and_its_new_threads_can_still_execute_cpuid() {
        let vendor = answer(0, 0);
        match_programs();
        assert_eq!(std::thread::spawn(|| answer(0, 1)).join().unwrap(), vendor);
        assert_eq!(answer(0, 2), vendor);
    }

    #[test]
    fn the_stepper_and_its_new_threads_can_still_read_clocks() {
        match_programs();
        std::thread::spawn(read_clock).join().unwrap();
        read_clock();
    }

    #[test]
    fn a_child_runs_once_the_traps_are_lifted() {
        match_programs();
        lift_traps();
        assert!(std::process::Command::new("true").status().unwrap().success());
    }
}
