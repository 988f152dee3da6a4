//! Runs each of the program's threads in turn on its process's only kernel thread.
//!
//! Between two turns, the general registers of all threads are in their shared contexts. The vector registers
//! stay in the CPU until another thread runs its own code, and the guest exchanges them if it can. A thread's
//! call is always handled at a seccomp stop. The stop may stem from another call, because loading the
//! thread's registers replaces that call.
//!
//! **Invariant.** A context is untrusted. It is copied before use, and the kernel runs no call from it that
//! has not been dispatched.

use libc::user_regs_struct;

use crate::host::call;
use crate::host::tracee::Tracee;
use crate::linux::Stepper;
use crate::linux::kernel::arch;
use crate::linux::kernel::observer::Observer as _;
use crate::linux::kernel::trace_error::TraceError;
use crate::shared::{CODE, STATE};

impl Stepper {
    /// Prepares a process for a turn of the running thread, which continues with a call if `is_in_call`.
    pub(super) fn switch_to(&mut self, tracee: Tracee, is_in_call: bool) -> Result<(), TraceError> {
        // Only at a seccomp stop can the next thread's call replace the present one. After a call, the kernel
        // may also have a signal, which it must hand over first.
        if is_in_call
            || self.kernel.process().is_at_entry
            || !self.may_use_guest()
            || !arch::is_between_calls(tracee)
        {
            self.kernel.reach_entry(tracee)?;
        }
        if !self.may_use_guest() {
            self.load_vectors();
        }
        Ok(())
    }

    /// Gives the CPU the vector registers of the running thread, unless it has them.
    pub(super) fn load_vectors(&mut self) {
        let (slot, tracee) = (self.kernel.current, self.kernel.task().tracee);
        let process = self.kernel.process_mut();
        let previous = process.loaded.replace(slot);
        let saved = process.saved_last.take();
        if previous != Some(slot) {
            // The CPU has the only copy of the previous thread's vector registers.
            if let Some(previous) = previous {
                let owner = self.kernel.tasks.get(&previous).map(|task| task.tracee);
                assert_eq!(owner, Some(tracee), "the CPU has the registers of one of the process's threads");
                self.kernel.save_vectors(tracee, previous);
            }
            let old = previous.or(saved).map(|slot| self.kernel.shared.context(slot));
            arch::switch_vectors(tracee, old, self.kernel.shared.context(slot));
        }
    }

    /// Makes the running thread continue with these registers, without the call at which its process may be.
    pub(super) fn load_thread(
        &mut self,
        tracee: Tracee,
        registers: &user_regs_struct,
    ) -> Result<(), TraceError> {
        let slot = self.kernel.current;
        let previous = self.kernel.process_of(tracee)?.loaded;
        if previous != Some(slot) {
            if self.may_use_guest() && self.kernel.can_resume_through_guest(registers) {
                self.kernel.process_mut().loaded = Some(slot);
                self.kernel.process_mut().saved_last = None;
                return self.kernel.resume_through_guest(tracee, registers, previous);
            }
            self.load_vectors();
        }
        self.kernel.insist(call::leave_kernel(tracee, *registers))
    }

    /// A thread that is single-stepped must begin at its own instruction.
    fn may_use_guest(&self) -> bool {
        self.kernel.program.patches_calls
            && !self.kernel.observers.need_original_code()
            && self.kernel.task().spin.is_none()
    }

    /// The kernel hands its own signals over only while a process runs.
    pub(super) fn collect_kernel_signals(&mut self) {
        let tracees: Vec<_> =
            self.kernel.processes.tracees().filter(|it| it.status().pending_signals() != 0).collect();
        for tracee in tracees {
            self.kernel.try_inject(tracee, libc::SYS_getuid, &[]);
        }
    }
}

pub(crate) fn is_in_guest(mut registers: user_regs_struct) -> bool {
    (CODE..STATE).contains(call::pc(&mut registers))
}
