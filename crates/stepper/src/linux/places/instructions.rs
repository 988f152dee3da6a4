//! Finds the x86-64 instructions before which it matters that another thread runs.

use iced_x86::{Decoder, DecoderOptions, Instruction, Mnemonic, OpKind, Register};

/// A call, an access to memory that another thread may share, or the instruction after an unlock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    pub(super) address: u64,
    /// The byte that a breakpoint replaces.
    pub(super) first_byte: u8,
    /// Its share of the breakpoints. Most races end in a store, or in taking a lock again.
    pub(super) weight: u8,
    /// Whether it loads and stores without a lock, so that another CPU can come in between.
    pub(super) is_divisible: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Callee {
    /// Its calls are hardly ever reached.
    Cold,
    /// It takes a lock, or uses a channel.
    Synchronises,
    Releases,
    Other,
}

/// The places in a function. None is a single byte, so no instruction begins where a breakpoint leaves a
/// thread.
pub(super) fn places(code: &[u8], start: u64, classify: impl Fn(u64) -> Callee) -> Vec<Place> {
    let mut places = Vec::new();
    let (mut starts, mut targets) = (Vec::new(), Vec::new());
    let mut follows_unlock = false;
    let mut has_frame_pointer = false;
    for instruction in Decoder::with_ip(64, code, start, DecoderOptions::NONE) {
        let mnemonic = instruction.mnemonic();
        let bytes = &code[(instruction.ip() - start) as usize..];
        // The function contains data, or code that the stepper patches for other reasons.
        if instruction.is_invalid() || bytes.starts_with(&[0, 0]) || mnemonic == Mnemonic::Syscall {
            return Vec::new();
        }
        starts.push(instruction.ip());
        targets.push(instruction.near_branch_target());
        has_frame_pointer |= mnemonic == Mnemonic::Mov
            && (instruction.op0_register(), instruction.op1_register()) == (Register::RBP, Register::RSP);
        let callee = (mnemonic == Mnemonic::Call).then(|| classify(instruction.near_branch_target()));
        let is_shared = may_be_shared(&instruction, has_frame_pointer);
        let stores = is_shared
            && instruction.op0_kind() == OpKind::Memory
            && !matches!(mnemonic, Mnemonic::Cmp | Mnemonic::Test | Mnemonic::Push | Mnemonic::Call);
        let weight = match (callee, mnemonic) {
            _ if instruction.len() == 1 => continue,
            _ if follows_unlock => LOCK_WEIGHT,
            (Some(Callee::Cold), _) => 0,
            (Some(Callee::Synchronises), _) | (_, Mnemonic::Cmpxchg) => LOCK_WEIGHT,
            (Some(_), _) => 2,
            _ if stores => 4,
            _ => u8::from(is_shared),
        };
        follows_unlock = callee == Some(Callee::Releases) || mnemonic == Mnemonic::Xadd;
        if weight > 0 {
            let updates = matches!(mnemonic, Mnemonic::Add | Mnemonic::Sub | Mnemonic::Inc | Mnemonic::Dec);
            places.push(Place {
                address: instruction.ip(),
                first_byte: bytes[0],
                weight,
                is_divisible: updates && stores && !instruction.has_lock_prefix(),
            });
        }
    }
    // Data can also put the decoder out of step with the instructions.
    targets.retain(|target| *target != 0 && target.wrapping_sub(start) < code.len() as u64);
    if targets.iter().all(|target| starts.binary_search(target).is_ok()) { places } else { Vec::new() }
}

fn may_be_shared(instruction: &Instruction, has_frame_pointer: bool) -> bool {
    let base = instruction.memory_base();
    let is_local = base == Register::RSP
        || has_frame_pointer && base == Register::RBP
        || instruction.has_segment_prefix()
        // Go checks the limit of the stack in this way.
        || instruction.op0_register() == Register::RSP;
    instruction.op_kinds().any(|kind| kind == OpKind::Memory)
        && !is_local
        && !matches!(instruction.mnemonic(), Mnemonic::Lea | Mnemonic::Nop | Mnemonic::Jmp)
}

const LOCK_WEIGHT: u8 = 12;

#[cfg(test)]
mod tests {
    #[test]
    fn only_an_update_without_a_lock_is_divisible_and_the_stack_is_no_place() {
        // `inc [rax]`, `lock inc [rax]`, `inc [rsp]`, `add ecx, [rax]` and `ret`.
        let code = [0xff, 0, 0xf0, 0xff, 0, 0xff, 4, 0x24, 3, 8, 0xc3];
        let found = super::places(&code, 0, |_| super::Callee::Other)
            .into_iter()
            .map(|it| (it.address, it.is_divisible));
        assert_eq!(found.collect::<Vec<_>>(), [(0, true), (2, false), (8, false)]);
        for data in [&[0x06][..], &[0, 0], &[0xeb, 0xff]] {
            assert!(super::places(&[&code[..], data].concat(), 0, |_| super::Callee::Other).is_empty());
        }
    }
}
