//! Finds the x86-64 instructions before which it matters that another thread runs.

use iced_x86::{Decoder, DecoderOptions, Instruction, Mnemonic, OpKind, Register};

/// A call, or an access to memory that another thread may share.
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

/// The places in a function. `is_cold` says whether calls of an address are hardly ever reached.
pub(super) fn places(code: &[u8], start: u64, is_cold: impl Fn(u64) -> bool) -> Vec<Place> {
    let mut places = Vec::new();
    let (mut starts, mut targets) = (Vec::new(), Vec::new());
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
        let weight = match mnemonic {
            Mnemonic::Call => u8::from(!is_cold(instruction.near_branch_target())),
            _ if !may_be_shared(&instruction, has_frame_pointer) => 0,
            Mnemonic::Cmp | Mnemonic::Test | Mnemonic::Push => 1,
            _ if instruction.op0_kind() == OpKind::Memory => 4,
            _ => 1,
        };
        if weight > 0 {
            let updates = matches!(mnemonic, Mnemonic::Add | Mnemonic::Sub | Mnemonic::Inc | Mnemonic::Dec);
            places.push(Place {
                address: instruction.ip(),
                first_byte: bytes[0],
                weight,
                is_divisible: updates && weight > 1 && !instruction.has_lock_prefix(),
            });
        }
    }
    // Data can also put the decoder out of step with the instructions.
    targets.retain(|target| *target != 0 && target.wrapping_sub(start) < code.len() as u64);
    if targets.iter().all(|target| starts.binary_search(target).is_ok()) { places } else { Vec::new() }
}

/// Such an instruction has at least two bytes, so no other one begins where its breakpoint leaves a thread.
fn may_be_shared(instruction: &Instruction, has_frame_pointer: bool) -> bool {
    let base = instruction.memory_base();
    let is_local = base == Register::RSP
        || has_frame_pointer && base == Register::RBP
        || instruction.has_segment_prefix()
        // Go checks the limit of the stack in this way.
        || instruction.op0_register() == Register::RSP;
    instruction.op_kinds().any(|kind| kind == OpKind::Memory)
        && !is_local
        && instruction.len() > 1
        && !matches!(instruction.mnemonic(), Mnemonic::Lea | Mnemonic::Nop | Mnemonic::Jmp)
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_an_update_without_a_lock_is_divisible_and_the_stack_is_no_place() {
        // `inc [rax]`, `lock inc [rax]`, `inc [rsp]`, `add ecx, [rax]` and `ret`.
        let code = [0xff, 0, 0xf0, 0xff, 0, 0xff, 4, 0x24, 3, 8, 0xc3];
        let found = super::places(&code, 0, |_| false).into_iter().map(|it| (it.address, it.is_divisible));
        assert_eq!(found.collect::<Vec<_>>(), [(0, true), (2, false), (8, false)]);
        for data in [&[0x06][..], &[0, 0], &[0xeb, 0xff]] {
            assert!(super::places(&[&code[..], data].concat(), 0, |_| false).is_empty());
        }
    }
}
