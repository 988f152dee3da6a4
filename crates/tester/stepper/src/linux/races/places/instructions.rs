//! Finds the x86-64 instructions before which it matters that another thread runs.

use std::ops::Range;

use iced_x86::{Decoder, DecoderOptions, Instruction, Mnemonic, OpKind, Register};

use super::text::{INT3, Site};
use crate::Synchronisation;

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
    pub(super) synchronisation: Option<Synchronisation>,
    pub(super) callee: Option<Callee>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Callee {
    /// Its calls are hardly ever reached.
    Cold,
    Synchronises(Synchronisation),
    /// The program's author has written it.
    Own,
    /// It only passes a value on, like `std::move` in an unoptimised build.
    Trivial,
    Other,
}

impl Place {
    /// Whether it takes a lock, or uses a channel.
    pub(super) fn acquires(&self) -> bool {
        acquires(self.synchronisation)
    }
}

fn acquires(synchronisation: Option<Synchronisation>) -> bool {
    synchronisation.is_some_and(|it| it != Synchronisation::Unlock)
}

/// The places in a function. None is a single byte, so no instruction begins where a breakpoint leaves a
/// thread.
pub(super) fn places(code: &[u8], start: u64, classify: impl Fn(u64) -> Callee) -> Vec<Place> {
    let mut places = Vec::new();
    let mut check = Check::new(code, start);
    let mut follows_unlock = false;
    let mut has_frame_pointer = false;
    for instruction in decode(code, start) {
        let mnemonic = instruction.mnemonic();
        let bytes = &code[(instruction.ip() - start) as usize..];
        if !check.admits(&instruction) {
            return Vec::new();
        }
        has_frame_pointer |= mnemonic == Mnemonic::Mov
            && (instruction.op0_register(), instruction.op1_register()) == (Register::RBP, Register::RSP);
        let callee = (mnemonic == Mnemonic::Call).then(|| classify(instruction.near_branch_target()));
        let is_shared = may_be_shared(&instruction, has_frame_pointer);
        let stores = is_shared
            && instruction.op0_kind() == OpKind::Memory
            && !matches!(mnemonic, Mnemonic::Cmp | Mnemonic::Test | Mnemonic::Push | Mnemonic::Call);
        let synchronisation = match (callee, mnemonic) {
            (Some(Callee::Synchronises(how)), _) => Some(how),
            (_, Mnemonic::Cmpxchg) => Some(Synchronisation::Lock),
            (_, Mnemonic::Xadd) => Some(Synchronisation::Unlock),
            _ => None,
        };
        let weight = match callee {
            _ if instruction.len() == 1 => continue,
            _ if follows_unlock || acquires(synchronisation) => LOCK_WEIGHT,
            Some(Callee::Cold | Callee::Trivial) => 0,
            Some(_) => 2,
            _ if stores => 4,
            _ => u8::from(is_shared),
        };
        follows_unlock = synchronisation == Some(Synchronisation::Unlock);
        if weight > 0 {
            let updates = matches!(mnemonic, Mnemonic::Add | Mnemonic::Sub | Mnemonic::Inc | Mnemonic::Dec);
            places.push(Place {
                address: instruction.ip(),
                first_byte: bytes[0],
                weight,
                is_divisible: updates && stores && !instruction.has_lock_prefix(),
                synchronisation,
                callee,
            });
        }
    }
    if check.has_passed() { places } else { Vec::new() }
}

/// The instructions of a function, each with its first byte, under the same conditions as its places.
pub(super) fn starts(code: &[u8], start: u64) -> Vec<Site> {
    let mut check = Check::new(code, start);
    if !(decode(code, start).all(|it| check.admits(&it)) && check.has_passed()) {
        return Vec::new();
    }
    let sites = check.starts.iter().map(|&it| (it, code[(it - start) as usize]));
    sites.filter(|it| it.1 != INT3).collect()
}

fn decode(code: &[u8], start: u64) -> impl Iterator<Item = Instruction> {
    Decoder::with_ip(64, code, start, DecoderOptions::NONE).into_iter()
}

/// Finds out whether a function contains data, or code that the stepper patches for other reasons.
struct Check<'a> {
    code: &'a [u8],
    function: Range<u64>,
    starts: Vec<u64>,
    targets: Vec<u64>,
}

impl<'a> Check<'a> {
    fn new(code: &'a [u8], start: u64) -> Self {
        Self { code, function: start..start + code.len() as u64, starts: Vec::new(), targets: Vec::new() }
    }

    fn admits(&mut self, instruction: &Instruction) -> bool {
        let is_inside = |address| address != self.function.start && self.function.contains(&address);
        self.starts.push(instruction.ip());
        self.targets.extend(Some(instruction.near_branch_target()).filter(|&it| is_inside(it)));
        !(instruction.is_invalid()
            || self.code[(instruction.ip() - self.function.start) as usize..].starts_with(&[0, 0])
            || instruction.is_ip_rel_memory_operand() && is_inside(instruction.ip_rel_memory_address())
            || instruction.mnemonic() == Mnemonic::Syscall)
    }

    /// Data can also put the decoder out of step with the instructions.
    fn has_passed(&self) -> bool {
        self.targets.iter().all(|target| self.starts.binary_search(target).is_ok())
    }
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
        for data in [&[0x06][..], &[0, 0], &[0xeb, 0xff], &[0x8d, 0x05, 0xf8, 0xff, 0xff, 0xff]] {
            assert!(super::places(&[&code[..], data].concat(), 0, |_| super::Callee::Other).is_empty());
        }
    }
}
