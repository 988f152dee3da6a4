//! Lets a process's only kernel thread stand for each of the program's threads in turn.
//!
//! Between two turns, the general registers of all threads are in their shared contexts. The vector registers
//! stay in the CPU until another thread needs it. A thread's call is always handled at a seccomp stop. The
//! stop may stem from another call, because loading the thread's registers replaces that call.
//!
//! **Invariant.** A context is untrusted. It is copied before use, and the kernel runs no call from it that
//! has not been dispatched.

use std::os::fd::RawFd;

use libc::user_regs_struct;

use crate::host::call::{self, Call};
use crate::host::socket::Address;
use crate::host::tracee::{Errno, Tracee};
use crate::linux::Stepper;
use crate::linux::kernel::arch;
use crate::linux::kernel::trace_error::TraceError;
use crate::linux::kernel::watchdog::Busy;
use crate::shared::{CODE, STATE, entry};
use crate::sys;

impl Stepper {
    pub(crate) fn save_registers(&self, slot: usize, registers: &user_regs_struct) {
        self.shared.slot(slot).is_in_guest.set(false);
        let words = arch::words_of(registers);
        for (cell, word) in self.shared.context(slot).registers.iter().zip(words) {
            cell.set(word);
        }
    }

    pub(crate) fn saved_registers(&self, slot: usize) -> user_regs_struct {
        arch::registers_of(std::array::from_fn(|index| self.shared.context(slot).registers[index].get()))
    }

    pub(crate) fn save_vectors(&self, tracee: Tracee, slot: usize) {
        for (cell, word) in self.shared.context(slot).vectors.iter().zip(arch::vectors(tracee)) {
            cell.set(word);
        }
    }

    /// Brings a process to a seccomp stop, with the vector registers of the running thread.
    pub(crate) fn switch_to(&mut self, tracee: Tracee) -> Result<(), TraceError> {
        self.reach_entry(tracee)?;
        let slot = self.current;
        let process = self.process_of(tracee)?;
        assert!(process.is_at_entry, "threads are switched at a seccomp stop");
        let previous = process.loaded.replace(slot);
        let saved = process.saved_last.take();
        if previous != Some(slot) {
            if let Some(previous) = previous {
                let owner = self.tasks.get(&previous).map(|task| task.tracee);
                assert_eq!(owner, Some(tracee), "the CPU has the registers of one of the process's threads");
                self.save_vectors(tracee, previous);
            }
            let old = previous.or(saved).map(|slot| self.shared.context(slot));
            arch::switch_vectors(tracee, old, self.shared.context(slot));
        }
        Ok(())
    }

    /// Puts a process that is at a seccomp stop at the entry of `call`.
    pub(crate) fn load(&mut self, call: &Call) -> Result<(), TraceError> {
        let is_loaded = call.replace(call.number(), call.arguments());
        self.insist(is_loaded)
    }

    /// If a process keeps its old registers, it must never run again.
    pub(crate) fn insist(&mut self, has_registers: bool) -> Result<(), TraceError> {
        if !has_registers {
            self.fail("it was killed from outside, or has overwritten the registers of its threads");
            return Err(TraceError::Failed);
        }
        Ok(())
    }

    /// Makes a process perform a call, and leaves it at a seccomp stop without valid general registers.
    pub(crate) fn inject(&mut self, tracee: Tracee, number: i64, given: &[u64]) -> Result<u64, TraceError> {
        let mut arguments = [0; 6];
        arguments[..given.len()].copy_from_slice(given);
        self.reach_entry(tracee)?;
        let mut registers = tracee.registers().ok_or(TraceError::Died)?;
        *call::pc(&mut registers) = self.process_of(tracee)?.trap + arch::TRAP_CALL_END;
        let call = Call { tracee, process: tracee, registers };
        self.insist(call.replace(number, arguments))?;
        let result = arch::result_at_trap(&self.run_to_trap(tracee)?);
        if (result as i64) < 0 {
            return Err(TraceError::Call { number, errno: Errno((result as i32).wrapping_neg()) });
        }
        Ok(result)
    }

    /// Injects a call without which the run can continue.
    pub(crate) fn try_inject(&mut self, tracee: Tracee, number: i64, given: &[u64]) {
        if let Err(error) = self.inject(tracee, number, given) {
            log::debug!("stepper: continuing without an injected call: {error}");
        }
    }

    /// Takes a process to a call of no consequence, from which its descriptors can be fetched.
    pub(crate) fn call_at_trap(&mut self, tracee: Tracee) -> Result<Call, TraceError> {
        self.inject(tracee, libc::SYS_getuid, &[])?;
        Ok(Call { tracee, process: tracee, registers: tracee.registers().ok_or(TraceError::Died)? })
    }

    /// Gives a process duplicates of the stepper's descriptors, and returns their numbers. `scratch` is the
    /// address of 2 KiB that may be overwritten.
    pub(crate) fn give_files(
        &mut self,
        tracee: Tracee,
        files: &[RawFd],
        scratch: u64,
    ) -> Result<Vec<u64>, TraceError> {
        let socket =
            self.inject(tracee, libc::SYS_socket, &[libc::AF_UNIX as u64, libc::SOCK_DGRAM as u64])?;
        let numbers = self.give_through(tracee, socket, files, scratch);
        // The program must find neither the socket nor its random name, even after a failure.
        let cleared = tracee.write(scratch, &[0; 2048]);
        let closed = self.inject(tracee, libc::SYS_close, &[socket]);
        let numbers = numbers?;
        cleared?;
        closed.map(|_| numbers)
    }

    fn give_through(
        &mut self,
        tracee: Tracee,
        socket: u64,
        files: &[RawFd],
        scratch: u64,
    ) -> Result<Vec<u64>, TraceError> {
        let name = Address::unix(format!("\0ovid-gift-{:016x}", sys::random()).as_bytes());
        tracee.write(scratch, &name.0)?;
        self.inject(tracee, libc::SYS_bind, &[socket, scratch, name.0.len() as u64])?;
        let mut numbers = Vec::new();
        for files in files.chunks(FILES_PER_MESSAGE) {
            sys::send_files(&name.0, files)?;
            // A `msghdr`, its control data, and an `iovec` for the message's one byte.
            tracee.write_words(scratch, &[0, 0, scratch + 1080, 1, scratch + 56, 1024, 0, 0])?;
            tracee.write_words(scratch + 1080, &[scratch + 1096, 1])?;
            self.inject(tracee, libc::SYS_recvmsg, &[socket, scratch, libc::MSG_DONTWAIT as u64])?;
            // The kernel silently drops the descriptors that exceed the limit.
            if tracee.read_words(scratch + 56)? != [16 + 4 * files.len() as u64] {
                return Err(TraceError::Unexpected("it has too many open files"));
            }
            let bytes = tracee.read(scratch + 72, 4 * files.len())?;
            numbers.extend(bytes.as_chunks().0.iter().map(|&it| u64::from(u32::from_ne_bytes(it))));
        }
        Ok(numbers)
    }

    /// The kernel hands its own signals over only while a process runs.
    pub(crate) fn collect_kernel_signals(&mut self) {
        let tracees: Vec<_> =
            self.processes.tracees().filter(|it| it.status().pending_signals() != 0).collect();
        for tracee in tracees {
            self.try_inject(tracee, libc::SYS_getuid, &[]);
        }
    }

    pub(crate) fn reach_entry(&mut self, tracee: Tracee) -> Result<(), TraceError> {
        let process = self.process_of(tracee)?;
        let waiter = process.at_call_of.take();
        assert!(waiter.is_none() || process.is_at_entry, "a waiting thread's process stays at its call");
        if !process.is_at_entry {
            let mut registers = tracee.registers().ok_or(TraceError::Died)?;
            *call::pc(&mut registers) = process.trap;
            self.insist(call::leave_kernel(tracee, registers))?;
            self.run_to_trap(tracee)?;
        }
        Ok(())
    }

    fn run_to_trap(&mut self, tracee: Tracee) -> Result<user_regs_struct, TraceError> {
        self.watchdog.watch(tracee, self.program.stall_limit);
        loop {
            self.process_of(tracee)?.is_at_entry = false;
            tracee.resume(0);
            let status = self.next_stop(tracee)?;
            if status >> 16 == libc::PTRACE_EVENT_SECCOMP {
                let process = self.process_of(tracee)?;
                process.is_at_entry = true;
                let call =
                    Call { tracee, process: tracee, registers: tracee.registers().ok_or(TraceError::Died)? };
                let is_at_trap = call.number() == libc::SYS_sched_yield;
                self.insist(is_at_trap)?;
                return Ok(call.registers);
            } else if status >> 16 == 0 && self.take_kernel_signal(tracee).is_some()
                || matches!(self.watchdog.interruption(), Some(Busy::Overdue))
            {
                self.insist(false)?;
            }
        }
    }
}

pub(crate) fn is_in_guest(mut registers: user_regs_struct) -> bool {
    (CODE..STATE).contains(call::pc(&mut registers))
}

pub(crate) const TAMPERED: &str = "it has overwritten the state of its threads";
pub(crate) const TRAP: u64 = CODE + entry::TRAP;
const FILES_PER_MESSAGE: usize = 250;
