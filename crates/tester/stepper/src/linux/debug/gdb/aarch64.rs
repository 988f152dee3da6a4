//! What GDB needs of aarch64. `x86_64.rs` describes the items. There are no watchpoints here.

use super::field::Field;
use super::position::Watch;
use crate::host::tracee::Tracee;
use crate::linux::kernel::arch;

/// x0 to x30, sp and pc; cpsr; v0 to v31, fpsr and fpcr.
pub(super) fn fields() -> Vec<Field> {
    vec![Field::general(0, 33 * 8 + 4), Field::vector(0, 32 * 16 + 8)]
}

pub(super) fn enable_vectors(_: &mut [u64]) {}

/// From an exclusive load to the end of its store, which a trap in between would make fail.
pub(super) fn unsteppable_bytes(tracee: Tracee, address: u64) -> Option<u64> {
    if arch::can_step(tracee.read_u32(address).ok()?.to_le_bytes()) {
        return None;
    }
    let is_store =
        |index: &u64| tracee.read_u32(address + 4 * index).is_ok_and(|it| it & 0x3fc0_0000 == 0x0800_0000);
    (1..16).find(is_store).map(|index| 4 * index + 4)
}

pub(super) fn innermost_call(tracee: Tracee) -> Option<u64> {
    tracee.registers()?.regs[30].checked_sub(4).filter(|it| it.is_multiple_of(4))
}

pub(super) fn can_watch(_: Tracee, _: Watch) -> bool {
    false
}

pub(super) fn set_watches(_: Tracee, watches: &[Watch]) -> bool {
    watches.is_empty()
}

pub(super) fn take_hits(_: Tracee) -> u64 {
    0
}

pub(super) const PC_INDEX: usize = 32;
pub(super) const DESCRIPTION: &str =
    "<target><architecture>aarch64</architecture><osabi>GNU/Linux</osabi></target>";
