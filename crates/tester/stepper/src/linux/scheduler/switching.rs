//! Runs each of the program's threads in turn on its process's only kernel thread.
//!
//! Between two turns, the general registers of all threads are in their shared contexts. The vector registers
//! stay in the CPU until another thread needs it. A thread's call is always handled at a seccomp stop. The
//! stop may stem from another call, because loading the thread's registers replaces that call.
//!
//! **Invariant.** A context is untrusted. It is copied before use, and the kernel runs no call from it that
//! has not been dispatched.

use libc::user_regs_struct;

use crate::host::call;
use crate::host::tracee::Tracee;
use crate::linux::Stepper;
use crate::linux::kernel::arch;
use crate::linux::kernel::trace_error::TraceError;
use crate::shared::{CODE, STATE};

impl Stepper {
    /// Brings a process to a seccomp stop, with the vector registers of the running thread.
    pub(crate) fn switch_to(&mut self, tracee: Tracee) -> Result<(), TraceError> {
        // Only at a seccomp stop can the next thread's call replace the present one.
        self.kernel.reach_entry(tracee)?;
        let slot = self.kernel.current;
        let process = self.kernel.process_of(tracee)?;
        assert!(process.is_at_entry, "threads are switched at a seccomp stop");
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
        Ok(())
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
