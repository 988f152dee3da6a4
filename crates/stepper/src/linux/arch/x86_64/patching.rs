//! Patches the sites of frequent calls, so that they jump to the guest instead of stopping the thread.
//!
//! One instruction before the `syscall` becomes a jump to a stub, which repeats the instructions up to it.
//! The `syscall` itself stays. Code that jumps past the patch still works, the guest can fall back to it, and
//! debuggers and signal handlers see the original addresses. Patching never changes a run.

use super::sites;
use crate::host::call::{self, Call};
use crate::host::tracee::Tracee;
use crate::linux::Stepper;
use crate::shared::{BASE, STATE};

impl Stepper {
    /// Counts a call that the guest could have taken. Returns whether the thread is still at its entry.
    pub(in crate::linux) fn count_site(&mut self, call: &Call) -> bool {
        let (mut registers, tracee) = (call.registers, call.tracee);
        let end = *call::pc(&mut registers);
        let Some(process) = self.process_of(tracee).filter(|it| it.sites.len() < SITES_MAX) else {
            return true;
        };
        let count = process.sites.entry(end).or_default();
        *count = count.saturating_add(1);
        // Most sites are rare, and a program that checks its own code does so at its start.
        if *count != CALLS_BEFORE_PATCH || (BASE..STATE).contains(&end) {
            return true;
        }
        self.patch_site(call, end);
        self.failure.is_none() && self.load(call)
    }

    fn patch_site(&mut self, call: &Call, end: u64) -> Option<()> {
        let tracee = call.tracee;
        let code = tracee.read(end.checked_sub(CODE_BYTES)?, CODE_BYTES as usize).ok()?;
        let replaced = sites::replaceable(&code, &call.registers)?;
        let start = end - replaced.len() as u64;
        // A thread that was preempted in a loop may be at any instruction.
        let is_inside = |&slot| (start + 1..start + 5).contains(call::pc(&mut self.saved_registers(slot)));
        (!self.tasks.keys().any(is_inside)).then_some(())?;
        let pool = sites::POOLS.into_iter().find(|pool| pool.abs_diff(end) < sites::JUMP_BYTES_MAX)?;
        let used = self.used_bytes_of_pool(tracee, pool)?;
        let (jump, stub) = sites::redirection(replaced, end, pool + used);
        let used_now = used + stub.len().next_multiple_of(8) as u64;
        (used_now <= POOL_BYTES).then_some(())?;
        tracee.patch(pool + used, &stub).ok()?;
        tracee.patch(pool + 8, &used_now.to_ne_bytes()).ok()?;
        tracee.patch(start, &jump).ok()
    }

    /// A pool describes itself, so it needs no bookkeeping when a process is copied.
    fn used_bytes_of_pool(&mut self, tracee: Tracee, pool: u64) -> Option<u64> {
        if let Ok([mark, used]) = tracee.read_words(pool) {
            return (mark == MARK && used < POOL_BYTES).then_some(used);
        }
        let (access, flags) = (libc::PROT_READ | libc::PROT_EXEC, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
        let address =
            self.inject(tracee, libc::SYS_mmap, &[pool, POOL_BYTES, access as u64, flags as u64])?;
        if address != pool {
            self.inject(tracee, libc::SYS_munmap, &[address, POOL_BYTES]);
            return None;
        }
        tracee.patch(pool, &MARK.to_ne_bytes()).ok().map(|()| 16)
    }
}

const CALLS_BEFORE_PATCH: u8 = 8;
const SITES_MAX: usize = 4096;
/// How far before the end of the `syscall` a patch may begin.
const CODE_BYTES: u64 = 48;
const POOL_BYTES: u64 = 1 << 16;
const MARK: u64 = u64::from_le_bytes(*b"ovidstub");
