//! What GDB needs of x86-64. `aarch64.rs` has the same items.

use std::mem::offset_of;

use libc::user_regs_struct;

use super::field::Field;
use super::position::Watch;
use crate::host::tracee::Tracee;
use crate::linux::kernel::arch::debug_registers::{CONTROL, STATUS, read, write};

/// The registers of GDB's default description for Linux, in its order.
pub(super) fn fields() -> Vec<Field> {
    macro_rules! general {
        ($bytes:literal: $($name:ident)*) => {
            [$(Field::general(offset_of!(user_regs_struct, $name), $bytes)),*]
        };
    }
    let mut fields = general!(8: rax rbx rcx rdx rsi rdi rbp rsp r8 r9 r10 r11 r12 r13 r14 r15 rip).to_vec();
    fields.extend(general!(4: eflags cs ss ds es fs gs));
    // The rest is in the format of `fxsave`, which has no complete tag word.
    fields.extend((0..8).map(|index| Field::vector(32 + 16 * index, 10)));
    let controls = [(0, 2), (2, 2), (4, 0), (12, 4), (8, 4), (20, 4), (16, 4), (6, 2)];
    fields
        .extend(controls.map(|(offset, bytes)| Field { padding: 4 - bytes, ..Field::vector(offset, bytes) }));
    fields.extend((0..16).map(|index| Field::vector(160 + 16 * index, 16)));
    fields.push(Field::vector(24, 4));
    fields.extend(general!(8: orig_rax fs_base gs_base));
    fields
}

/// Marks the registers of x87 and SSE as used, since the kernel would otherwise ignore their values.
pub(super) fn enable_vectors(vectors: &mut [u64]) {
    vectors[64] |= 3;
}

/// The length of the next instruction, if it must not be single-stepped: `pushf` and `popf` would see the
/// trap flag, and a repeated string instruction would trap in each round.
pub(super) fn unsteppable_bytes(tracee: Tracee, address: u64) -> Option<u64> {
    let code = tracee.read(address, 4).ok()?;
    let prefixes = code.iter().position(|byte| !matches!(byte, 0x40..=0x4f | 0x66 | 0xf2 | 0xf3))?;
    matches!(code[prefixes], 0x9c | 0x9d | 0xa4..=0xa7 | 0xaa..=0xaf).then_some(prefixes as u64 + 1)
}

/// The direct call whose return address is nearest to the top of the stack.
pub(super) fn innermost_call(tracee: Tracee) -> Option<u64> {
    let stack = tracee.registers()?.rsp;
    let mut words = (0..STACK_WORDS).map_while(|index| tracee.read_words(stack.wrapping_add(8 * index)).ok());
    words.find_map(|[after]| {
        let call = after.checked_sub(5)?;
        let [0xe8, distance @ ..] = *tracee.read(call, 5).ok()?.first_chunk::<5>()? else { return None };
        tracee.read(after.wrapping_add_signed(i32::from_le_bytes(distance).into()), 1).ok().map(|_| call)
    })
}

/// Whether the kernel offers debug registers for this address. gVisor has none.
pub(super) fn can_watch(tracee: Tracee, watch: Watch) -> bool {
    watch.address < USER_END && read(tracee, CONTROL).is_some_and(|it| write(tracee, CONTROL, it))
}

pub(super) fn set_watches(tracee: Tracee, watches: &[Watch]) -> bool {
    let mut is_set = write(tracee, CONTROL, 0);
    let mut control = 0;
    for (index, watch) in watches.iter().enumerate() {
        // The kernel checks a new address against the old length, so it first gets one that suits any.
        is_set &= write(tracee, index, watch.address & !7);
        let length = if watch.bytes == 8 { 2 } else { watch.bytes - 1 };
        let access = if watch.includes_reads { 3 } else { 1 };
        control |= 1 << (2 * index) | (length << 2 | access) << (16 + 4 * index);
    }
    is_set
        && write(tracee, CONTROL, control)
        && watches.iter().enumerate().all(|(index, watch)| write(tracee, index, watch.address))
}

/// A bit for each watch that has caused the current trap.
pub(super) fn take_hits(tracee: Tracee) -> u64 {
    let hits = read(tracee, STATUS).unwrap_or(0);
    write(tracee, STATUS, 0);
    hits
}

/// Which word of the packet has the address of the next instruction.
pub(super) const PC_INDEX: usize = 16;
pub(super) const DESCRIPTION: &str =
    "<target><architecture>i386:x86-64</architecture><osabi>GNU/Linux</osabi></target>";

const STACK_WORDS: u64 = 512;
const USER_END: u64 = (1 << 47) - 4096;
