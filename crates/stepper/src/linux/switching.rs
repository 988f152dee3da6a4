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

use super::watchdog::Busy;
use super::{Stepper, arch};
use crate::host::call::{self, Call};
use crate::host::socket::Address;
use crate::host::sys;
use crate::host::tracee::Tracee;
use crate::shared::{CODE, entry};

impl Stepper {
    pub(super) fn save_registers(&self, slot: usize, registers: &user_regs_struct) {
        self.shared.slot(slot).is_in_guest.set(false);
        let words = arch::words_of(registers);
        self.shared.context(slot).registers.iter().zip(words).for_each(|(cell, word)| cell.set(word));
    }

    pub(super) fn saved_registers(&self, slot: usize) -> user_regs_struct {
        arch::registers_of(std::array::from_fn(|index| self.shared.context(slot).registers[index].get()))
    }

    pub(super) fn save_vectors(&self, tracee: Tracee, slot: usize) {
        self.shared
            .context(slot)
            .vectors
            .iter()
            .zip(arch::vectors(tracee))
            .for_each(|(cell, it)| cell.set(it));
    }

    /// Brings a process to a seccomp stop, with the vector registers of the running thread.
    pub(super) fn switch_to(&mut self, tracee: Tracee) -> Option<()> {
        self.reach_entry(tracee)?;
        let slot = self.current;
        let process = self.process_of(tracee)?;
        let (previous, saved) = (process.loaded.replace(slot), process.saved_last.take());
        if previous != Some(slot) {
            previous.inspect(|&previous| self.save_vectors(tracee, previous));
            let old = previous.or(saved).map(|slot| self.shared.context(slot));
            arch::switch_vectors(tracee, old, self.shared.context(slot));
        }
        Some(())
    }

    /// Puts a process that is at a seccomp stop at the entry of `call`.
    pub(super) fn load(&mut self, call: &Call) -> bool {
        let is_loaded = call.replace(call.number(), call.arguments());
        self.insist(is_loaded)
    }

    /// If a process keeps its old registers, it must never run again.
    pub(super) fn insist(&mut self, has_registers: bool) -> bool {
        if !has_registers {
            self.fail("it was killed from outside, or has overwritten the registers of its threads");
        }
        has_registers
    }

    /// Makes a process perform a call, and leaves it at a seccomp stop without valid general registers.
    /// Returns the result if the call succeeds.
    pub(super) fn inject(&mut self, tracee: Tracee, number: i64, given: &[u64]) -> Option<u64> {
        let mut arguments = [0; 6];
        arguments[..given.len()].copy_from_slice(given);
        self.reach_entry(tracee)?;
        let mut registers = tracee.registers()?;
        *call::pc(&mut registers) = self.process_of(tracee)?.trap + arch::TRAP_CALL_END;
        let call = Call { tracee, process: tracee, registers };
        self.insist(call.replace(number, arguments)).then_some(())?;
        let result = arch::result_at_trap(&self.run_to_trap(tracee)?);
        (result as i64 >= 0).then_some(result)
    }

    /// Gives a process duplicates of the stepper's descriptors, and returns their numbers. `scratch` is the
    /// address of 2 KiB that may be overwritten.
    pub(super) fn give_files(&mut self, tracee: Tracee, files: &[RawFd], scratch: u64) -> Option<Vec<u64>> {
        let name = Address::unix(format!("\0ovid-gift-{:016x}", sys::random()).as_bytes());
        let socket =
            self.inject(tracee, libc::SYS_socket, &[libc::AF_UNIX as u64, libc::SOCK_DGRAM as u64])?;
        tracee.write(scratch, &name.0).ok()?;
        self.inject(tracee, libc::SYS_bind, &[socket, scratch, name.0.len() as u64])?;
        let mut numbers = Vec::new();
        for files in files.chunks(FILES_PER_MESSAGE) {
            sys::send_files(&name.0, files).ok()?;
            // A `msghdr`, its control data, and an `iovec` for the message's one byte.
            tracee.write_words(scratch, &[0, 0, scratch + 1080, 1, scratch + 56, 1024, 0, 0]).ok()?;
            tracee.write_words(scratch + 1080, &[scratch + 1096, 1]).ok()?;
            self.inject(tracee, libc::SYS_recvmsg, &[socket, scratch, libc::MSG_DONTWAIT as u64])?;
            (tracee.read_words(scratch + 56).ok()? == [16 + 4 * files.len() as u64]).then_some(())?;
            let bytes = tracee.read(scratch + 72, 4 * files.len()).ok()?;
            numbers.extend(bytes.as_chunks().0.iter().map(|&it| u64::from(u32::from_ne_bytes(it))));
        }
        // The program must not find the random name.
        tracee.write(scratch, &[0; 2048]).ok()?;
        self.inject(tracee, libc::SYS_close, &[socket]).map(|_| numbers)
    }

    /// The kernel hands its own signals over only while a process runs.
    pub(super) fn collect_kernel_signals(&mut self) {
        let tracees: Vec<_> = self.tracees().filter(|it| it.status().pending_signals() != 0).collect();
        for tracee in tracees {
            self.inject(tracee, libc::SYS_getuid, &[]);
        }
    }

    pub(super) fn reach_entry(&mut self, tracee: Tracee) -> Option<()> {
        let process = self.process_of(tracee)?;
        process.at_call_of = None;
        if !process.is_at_entry {
            let mut registers = tracee.registers()?;
            *call::pc(&mut registers) = process.trap;
            self.insist(call::leave_kernel(tracee, registers)).then_some(())?;
            self.run_to_trap(tracee)?;
        }
        Some(())
    }

    fn run_to_trap(&mut self, tracee: Tracee) -> Option<user_regs_struct> {
        self.watchdog.watch(tracee, self.stall_limit);
        loop {
            self.process_of(tracee)?.is_at_entry = false;
            tracee.resume(0);
            let status = self.next_stop(tracee)?;
            if status >> 16 == libc::PTRACE_EVENT_SECCOMP {
                let process = self.process_of(tracee)?;
                process.is_at_entry = true;
                let call = Call { tracee, process: tracee, registers: tracee.registers()? };
                let is_at_trap = call.number() == libc::SYS_sched_yield;
                return self.insist(is_at_trap).then_some(call.registers);
            } else if status >> 16 == 0 && self.take_kernel_signal(tracee).is_some()
                || matches!(self.watchdog.interruption(), Some(Busy::Overdue))
            {
                self.insist(false);
            }
        }
    }
}

pub(super) const TRAP: u64 = CODE + entry::TRAP;
const FILES_PER_MESSAGE: usize = 250;
