//! Makes a stopped process perform system calls, and keeps the registers of its threads meanwhile.
//!
//! Nothing here runs the program's own code or chooses a thread. A process only executes one call, and the
//! guest's trap after it. It can die on the way, so each caller must cope with [`TraceError::Died`].

use std::os::fd::RawFd;
use std::time::Duration;

use libc::{CLONE_PARENT, ESRCH, SIGCHLD, c_int, user_regs_struct};

use super::trace_error::TraceError;
use super::watchdog::Busy;
use super::{Kernel, arch};
use crate::host::call::{self, Call};
use crate::host::injection::BOUNDARY;
use crate::host::socket::Address;
use crate::host::tracee::{Errno, Tracee};
use crate::shared::{CODE, entry};
use crate::{Work, sys};

impl Kernel {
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
        let (socket, numbers) = self.give_files_and_socket(tracee, files, scratch)?;
        self.inject(tracee, libc::SYS_close, &[socket]).map(|_| numbers)
    }

    /// The same, but also returns the socket through which they have arrived. The caller must close it.
    pub(crate) fn give_files_and_socket(
        &mut self,
        tracee: Tracee,
        files: &[RawFd],
        scratch: u64,
    ) -> Result<(u64, Vec<u64>), TraceError> {
        let socket =
            self.inject(tracee, libc::SYS_socket, &[libc::AF_UNIX as u64, libc::SOCK_DGRAM as u64])?;
        let numbers = self.give_through(tracee, socket, files, scratch);
        // The program must find neither the socket nor its random name, even after a failure.
        let cleared = tracee.write(scratch, &[0; 2048]);
        numbers
            .and_then(|numbers| Ok(cleared.map(|()| (socket, numbers))?))
            .inspect_err(|_| self.try_inject(tracee, libc::SYS_close, &[socket]))
    }

    /// Closes two descriptors that the stepper has given to a process, with one call if that is possible.
    pub(crate) fn close_both(&mut self, tracee: Tracee, numbers: [u64; 2]) -> Result<(), TraceError> {
        // Linux before 5.9 lacks the call.
        if numbers[0] + 1 == numbers[1] && self.inject(tracee, libc::SYS_close_range, &numbers).is_ok() {
            return Ok(());
        }
        numbers.into_iter().try_for_each(|number| self.inject(tracee, libc::SYS_close, &[number]).map(drop))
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
                Work::Injection.count();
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

    /// Lets the kernel run a call from its seccomp stop. Returns its result, or `None` if the process died.
    pub(crate) fn complete(&mut self, call: &Call) -> Option<i64> {
        if self.interceptor.has_late_entry {
            self.finish_call(call.tracee).ok()?;
        }
        self.finish_call(call.tracee).ok()?;
        call::result(call.tracee)
    }

    /// Runs another call in place of `call`, and gives `call` its result. Returns that, unless the process
    /// died.
    pub(crate) fn run_instead(&mut self, call: &Call, number: i64, arguments: [u64; 6]) -> Option<i64> {
        call.replace(number, arguments);
        let result = self.complete(call)?;
        call.finish(result);
        Some(result)
    }

    /// Resumes a process until the next entry or exit of a call.
    pub(crate) fn finish_call(&mut self, tracee: Tracee) -> Result<(), TraceError> {
        self.process_of(tracee)?.is_at_entry = false;
        loop {
            self.watchdog.watch(tracee, Duration::MAX);
            tracee.resume_to_call_boundary();
            if self.next_stop(tracee)? >> 8 == BOUNDARY {
                return Ok(());
            }
        }
    }

    /// Waits until a process stops, and returns its status.
    pub(crate) fn next_stop(&mut self, tracee: Tracee) -> Result<c_int, TraceError> {
        while self.failure.is_none() {
            let (other, status) = match self.interceptor.next_event_of(Some(tracee)) {
                Ok(event) => event,
                Err(error) => {
                    self.fail(error);
                    break;
                }
            };
            if other == tracee {
                // The guest's last transfers need the process's descriptors, so they are settled before its
                // death.
                self.settle_transfers(tracee);
                self.settle_files(tracee);
                self.signals.take_back(&self.shared);
            }
            if !libc::WIFSTOPPED(status) {
                self.died(other, status);
            }
            if other == tracee {
                return if libc::WIFSTOPPED(status) { Ok(status) } else { Err(TraceError::Died) };
            }
        }
        Err(TraceError::Failed)
    }

    /// Replaces a call by one that creates a child of the stepper, and waits until that has stopped. The
    /// parent loses its general registers.
    pub(crate) fn fork(&mut self, call: &Call, flags: u64, pidfd_address: u64) -> Result<Tracee, Errno> {
        // The kernel asks for a restart if the watchdog's signal is pending.
        const ERESTARTNOINTR: i64 = 513;
        Work::Fork.count();
        loop {
            let arguments = [flags | (CLONE_PARENT | SIGCHLD) as u64, 0, pidfd_address, 0, 0, 0];
            if self.reach_entry(call.tracee).is_err() || !call.replace(libc::SYS_clone, arguments) {
                return Err(Errno(ESRCH));
            }
            if let Some(child) = self.run_to_fork(call.tracee).map_err(|_| Errno(ESRCH))? {
                sys::wait(child.0)?;
                // The call has yet to return, and its result would overwrite a register of the next thread.
                if self.reach_entry(call.tracee).is_ok() {
                    return Ok(child);
                }
                child.kill();
                sys::wait(child.0)?;
                return Err(Errno(ESRCH));
            }
            match call::result(call.tracee).ok_or(Errno(ESRCH))? {
                result if result == -ERESTARTNOINTR => {}
                result => return Err(Errno(-result as i32)),
            }
        }
    }

    /// Runs a `clone` from its seccomp stop until the kernel reports the child, or until the call has failed.
    fn run_to_fork(&mut self, tracee: Tracee) -> Result<Option<Tracee>, TraceError> {
        if self.interceptor.has_late_entry {
            self.finish_call(tracee)?;
        }
        self.process_of(tracee)?.is_at_entry = false;
        loop {
            self.watchdog.watch(tracee, Duration::MAX);
            tracee.resume_to_call_boundary();
            let status = self.next_stop(tracee)?;
            if matches!(status >> 16, libc::PTRACE_EVENT_FORK | libc::PTRACE_EVENT_CLONE) {
                return tracee.event_subject().map(Some).ok_or(TraceError::Died);
            } else if status >> 8 == BOUNDARY {
                return Ok(None);
            }
        }
    }
}

pub(crate) const TAMPERED: &str = "it has overwritten the state of its threads";

pub(crate) const TRAP: u64 = CODE + entry::TRAP;

const FILES_PER_MESSAGE: usize = 250;
