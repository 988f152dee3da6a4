//! The code through which an interpreter's dispatch tables lead while its lines are measured.
//!
//! A stub traps if its bytecode is *marked*, or if a test that each interpreter supplies finds new code. The
//! marks are a table with two bytes for each address of a bytecode. They hold the address's upper part, which
//! the table's index lacks.

use std::ops::Range;

use libc::user_regs_struct;
use ovid_sorted::SortedSet;

use crate::host::tracee::Tracee;
use crate::linux::races::places::{STUB_MEMORY, Table, read_word, redirect};

/// Where an interpreter keeps the address of its bytecode.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Position {
    /// By its number in an instruction.
    Register(u8),
    /// In so many words above the stack pointer.
    Stack(u8),
}

#[derive(Clone)]
pub(super) struct Stubs {
    handlers: Vec<u64>,
}

impl Position {
    /// The stubs need `rax`.
    pub(super) fn all() -> impl Iterator<Item = Self> {
        (1..16).filter(|&it| it != 4).map(Self::Register).chain((0..64).map(Self::Stack))
    }

    pub(super) fn value(self, tracee: Tracee, r: &user_regs_struct) -> Option<u64> {
        let low = [r.rax, r.rcx, r.rdx, r.rbx, r.rsp, r.rbp, r.rsi, r.rdi];
        let high = [r.r8, r.r9, r.r10, r.r11, r.r12, r.r13, r.r14, r.r15];
        match self {
            Self::Register(number) => Some([low, high][usize::from(number / 8)][usize::from(number % 8)]),
            Self::Stack(words) => read_word(tracee, r.rsp, 8 * u64::from(words)),
        }
    }

    /// An instruction with `rax` as its first operand, after `push rax`.
    pub(super) fn instruction(self, opcode: u8) -> Vec<u8> {
        match self {
            Self::Register(number) => vec![0x48 | (number / 8), opcode, 0xc0 | (number % 8)],
            Self::Stack(words) => {
                [&[0x48, opcode, 0x84, 0x24][..], &(8 * (u32::from(words) + 1)).to_le_bytes()].concat()
            }
        }
    }
}

impl Stubs {
    /// `test` may change `rax`, and sets the zero flag for a trap.
    pub(super) fn install(tracee: Tracee, tables: &[Table], position: Position, test: &[u8]) -> Option<Self> {
        let number = |value: u64| (value as u32).to_le_bytes();
        #[rustfmt::skip]
        let compare = [
            &[0x48, 0xc1, 0xe0, INDEX_BITS][..], &position.instruction(XOR),    // shl rax, ...; xor rax, position
            &[0x48, 0xc1, 0xe8, INDEX_BITS, 0x66, 0xa9, 0xff, 0x7f, 0x75, 2],   // shr rax, ...; test ax, ...; jnz done
        ].concat();
        #[rustfmt::skip]
        let check = [
            &position.instruction(MOV)[..], &[0x25], &number(INDEX_MASK),       // mov rax, position; and eax, ...
            &[0x0f, 0xb7, 0x84, 0x00], &number(MARKS),                          // movzx eax, word [2 * rax + MARKS]
            &[0x84, 0xe4, 0x79, compare.len() as u8 + 2], &compare,             // test ah, ah; jns done
        ].concat();
        // The `nop` tells a trap from a single step that has jumped over it.
        #[rustfmt::skip]
        let stub = [
            &[0x50][..], test, &[0x74, check.len() as u8], &check,              // push rax; ...; jz trap; ...
            &[0xcc, 0x90, 0x58, 0xff, 0x25, 0, 0, 0, 0],                        // trap: int3; nop; done: pop rax; jmp
        ].concat();
        let padding = vec![0; (STUB_BYTES as usize - 8).checked_sub(stub.len())?];
        let handlers: SortedSet<_> = tables.iter().flat_map(|(_, entries)| *entries).collect();
        let handlers = Vec::from_iter(handlers);
        let code: Vec<_> =
            handlers.iter().flat_map(|it| [&padding, &stub, &it.to_le_bytes()[..]].concat()).collect();
        (code.len() as u64 <= MARKS - CODE).then_some(())?;
        tracee.write(CODE, &code).ok()?;
        for &(address, entries) in tables {
            let index = |handler| handlers.partition_point(|&it| it < handler) as u64;
            redirect(
                tracee,
                (address, entries.map(|it| CODE + STUB_BYTES * index(it) + padding.len() as u64)),
            )?;
        }
        Some(Self { handlers })
    }

    /// If the thread has trapped in a stub, changes the registers to those with which its handler begins.
    pub(super) fn leave(&self, tracee: Tracee, registers: &mut user_regs_struct) -> Option<()> {
        let offset = registers.rip.wrapping_sub(CODE);
        let handler = self.handlers.get((offset / STUB_BYTES) as usize)?;
        (offset % STUB_BYTES == AFTER_TRAP).then_some(())?;
        registers.rax = read_word(tracee, registers.rsp, 0)?;
        registers.rsp += 8;
        registers.rip = *handler;
        Some(())
    }
}

/// Sets or clears the marks of some bytecodes.
pub(super) fn mark(tracee: Tracee, addresses: Range<u64>, is_marked: impl Fn(u64) -> bool) {
    let all: Vec<_> = addresses.collect();
    for part in all.chunk_by(|_, next| next & INDEX_MASK != 0) {
        let value = |&it: &u64| if is_marked(it) { (it >> INDEX_BITS) as u16 | 0x8000 } else { 0 };
        let _ = tracee
            .write(slot(part[0]), &part.iter().flat_map(|it| value(it).to_le_bytes()).collect::<Vec<_>>());
    }
}

/// Where the mark of an address is.
pub(super) fn slot(address: u64) -> u64 {
    MARKS + 2 * (address & INDEX_MASK)
}

pub(super) const MOV: u8 = 0x8b;
const XOR: u8 = 0x33;
const INDEX_BITS: u8 = 24;
pub(super) const INDEX_MASK: u64 = (1 << INDEX_BITS) - 1;
/// A page that is free for other uses, the stubs, and the marks. Only the pages in use take memory.
pub(super) const MEMORY: Range<u64> = STUB_MEMORY.start..MARKS + (2 << INDEX_BITS);
const CODE: u64 = MEMORY.start + 4096;
pub(super) const MARKS: u64 = STUB_MEMORY.start + (1 << 20);
const STUB_BYTES: u64 = 128;
const AFTER_TRAP: u64 = STUB_BYTES - 16;
