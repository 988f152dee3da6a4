//! Patches the sites of frequent calls, so that they jump to the guest instead of stopping the thread.
//!
//! One instruction before the `syscall` becomes a jump to a stub, which repeats the instructions up to it.
//! The `syscall` itself stays. Code that jumps past the patch still works, the guest can fall back to it, and
//! debuggers and signal handlers see the original addresses. Patching never changes a run.
//!
//! A short process would end before its counts are of use. So a site of a call on files that has been
//! frequent in one process of the host is patched at its first call in all later ones.

use super::sites;
use crate::files::PAGE;
use crate::host::call::{self, Call};
use crate::host::tracee::Tracee;
use crate::linux::kernel::Kernel;
use crate::linux::kernel::trace_error::TraceError;
use crate::shared::lent_files::is_on_files;
use crate::shared::{BASE, STATE};

impl Kernel {
    /// Counts a call that the guest could have taken. The thread ends up at its entry again.
    pub(crate) fn count_site(&mut self, call: &Call) -> Result<(), TraceError> {
        let mut registers = call.registers;
        let tracee = call.tracee;
        let end = *call::pc(&mut registers);
        // A library has the same offsets within its pages wherever it is mapped.
        let site = (end % PAGE, call.number());
        let is_frequent = self.frequent_sites.contains(&site);
        let process = self.process_of(tracee)?;
        if process.sites.len() >= SITES_MAX || (BASE..STATE).contains(&end) {
            return Ok(());
        }
        let count = process.sites.entry(end).or_default();
        *count = count.saturating_add(1);
        // Most sites are rare, and a program that checks its own code does so at its start.
        if *count == TRIED || *count < CALLS_BEFORE_PATCH && !is_frequent {
            return Ok(());
        }
        *count = TRIED;
        if is_on_files(call.number(), call.arguments()) && self.frequent_sites.len() < SITES_MAX {
            self.frequent_sites.insert(site);
        }
        let is_patched = self.patch_site(call, end).is_some();
        log::debug!("stepper: frequent call site={end:#x} patched={is_patched}");
        if self.failure.is_some() {
            return Err(TraceError::Failed);
        }
        self.load(call)
    }

    fn patch_site(&mut self, call: &Call, end: u64) -> Option<()> {
        let tracee = call.tracee;
        let code = tracee.read(end.checked_sub(CODE_BYTES)?, CODE_BYTES as usize).ok()?;
        let replaced = sites::replaceable(&code, &call.registers, |address| tracee.read_u32(address).ok())?;
        let start = end - replaced.len() as u64;
        // A thread that was preempted in a loop may be at any instruction.
        let is_inside = |&slot| (start + 1..start + 5).contains(call::pc(&mut self.saved_registers(slot)));
        if self.tasks.keys().any(is_inside) {
            return None;
        }
        let address = self.add_stub(tracee, end, |address| sites::redirection(replaced, end, address).1)?;
        let (jump, _) = sites::redirection(replaced, end, address);
        tracee.patch(start, &jump).ok()?;
        let patch = (start, [replaced[..jump.len()].to_vec(), jump]);
        // The child of a `vfork` patches its parent's memory, where the patch outlasts it.
        let owner = self.shared.slot(self.current).memory.get();
        if let Some(owner) = self.processes.get_mut(owner).filter(|it| it.tracee != tracee) {
            owner.patches.push(patch.clone());
        }
        self.process_of(tracee).ok()?.patches.push(patch);
        Some(())
    }

    /// Puts code within a jump's reach of `near`. `assemble` gets its address, which is also returned.
    pub(crate) fn add_stub(
        &mut self,
        tracee: Tracee,
        near: u64,
        assemble: impl FnOnce(u64) -> Vec<u8>,
    ) -> Option<u64> {
        let pool = sites::POOLS.into_iter().find(|pool| pool.abs_diff(near) < sites::JUMP_BYTES_MAX)?;
        let used = self.used_bytes_of_pool(tracee, pool)?;
        let stub = assemble(pool + used);
        let used_now = used + stub.len().next_multiple_of(8) as u64;
        if used_now > POOL_BYTES {
            return None;
        }
        tracee.write(pool + used, &stub).ok()?;
        tracee.write_words(pool + 8, &[used_now]).ok()?;
        Some(pool + used)
    }

    /// A pool describes itself, so it needs no bookkeeping when a process is copied.
    fn used_bytes_of_pool(&mut self, tracee: Tracee, pool: u64) -> Option<u64> {
        if let Ok([mark, used]) = tracee.read_words(pool) {
            return (mark == MARK && used < POOL_BYTES).then_some(used);
        }
        // A stub in read-only memory would take two calls for each word.
        let access = libc::PROT_READ | libc::PROT_WRITE | libc::PROT_EXEC;
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
        let address =
            self.inject(tracee, libc::SYS_mmap, &[pool, POOL_BYTES, access as u64, flags as u64]).ok()?;
        if address != pool {
            self.try_inject(tracee, libc::SYS_munmap, &[address, POOL_BYTES]);
            return None;
        }
        tracee.write_words(pool, &[MARK]).ok().map(|()| 16)
    }
}

pub(crate) fn is_in_stub(address: u64) -> bool {
    sites::POOLS.into_iter().any(|pool| address.wrapping_sub(pool) < POOL_BYTES)
}

const CALLS_BEFORE_PATCH: u8 = 8;
const TRIED: u8 = u8::MAX;
const SITES_MAX: usize = 4096;
/// How far before the end of the `syscall` a patch may begin.
const CODE_BYTES: u64 = 48;
const POOL_BYTES: u64 = 1 << 16;
const MARK: u64 = u64::from_le_bytes(*b"ovidstub");
