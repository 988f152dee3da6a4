//! Lets the guest load a thread's vector registers, which is far faster than a ptrace request.
//!
//! A process that has stopped at the guest's wait needs no request but the one that resumes it: the guest
//! loads the whole context. Any other gets its general registers from the stepper, and passes through a
//! routine of the guest on its way to the thread's next instruction.

use libc::user_regs_struct;

use crate::host::call;
use crate::host::tracee::Tracee;
use crate::linux::kernel::Kernel;
use crate::linux::kernel::trace_error::TraceError;
use crate::shared::{CODE, Shared, XSAVE_MASK, entry};
use crate::sys::registers;

impl Kernel {
    /// Whether [`Self::resume_through_guest`] works for a thread with these registers.
    pub(crate) fn can_resume_through_guest(&self, registers: &user_regs_struct) -> bool {
        // gVisor does not promise that `xrstor` takes the state that its ptrace has returned.
        self.shared.has_xsave.get() && !self.interceptor.has_late_entry && registers.eflags & TRAP_FLAG == 0
    }

    /// Makes a process continue with these registers, and with the vector registers in the running thread's
    /// context. Those in the CPU belong to the thread `previous`, if to any.
    pub(crate) fn resume_through_guest(
        &mut self,
        tracee: Tracee,
        registers: &user_regs_struct,
        previous: Option<usize>,
    ) -> Result<(), TraceError> {
        // The guest jumps through rcx, which has the same value after a system call.
        let is_after_call = registers.rcx == registers.rip;
        // The kernel is about to run the call at which the process has stopped, so only its word counts.
        let is_waiting = |actual: user_regs_struct| {
            (actual.rip, actual.orig_rax) == (CODE + entry::AFTER_WAIT, libc::SYS_getppid as u64)
                && registers::has_same_segments(&actual, registers)
        };
        if previous.is_none() && is_after_call && registers::actual(tracee.0).is_some_and(is_waiting) {
            registers::revert(tracee.0);
            self.save_registers(self.current, registers);
            return Ok(());
        }
        let &user_regs_struct { rax, rcx, rdx, rip, .. } = registers;
        let words = [Shared::address_of_context(self.current), rax, rcx, rdx, rip];
        self.shared.detour.iter().zip(words).for_each(|(cell, word)| cell.set(word));
        let detour = user_regs_struct {
            rip: CODE + entry::SWITCH_VECTORS,
            rcx: previous.map_or(0, Shared::address_of_context),
            rax: XSAVE_MASK,
            rdx: 0,
            ..*registers
        };
        self.insist(call::leave_kernel(tracee, detour))
    }
}

/// Whether a process has stopped outside any system call, as at a breakpoint.
pub(crate) fn is_between_calls(tracee: Tracee) -> bool {
    registers::actual(tracee.0).is_some_and(|it| it.orig_rax == u64::MAX)
}

const TRAP_FLAG: u64 = 0x100;
