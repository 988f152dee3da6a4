//! Finds out how an x86-64 instruction uses memory and flags. Only integer instructions are decoded: what
//! another one loads shows in a vector register.

use libc::user_regs_struct;

use crate::linux::kernel::operands::{Access, Flags, Operand};

/// The memory operand of the instruction at the start of `code`.
pub(crate) fn operand(code: &[u8], r: &user_regs_struct) -> Option<Operand> {
    let (prefix, rest) = split_prefix(code);
    let rex = prefix.last().copied().filter(|byte| byte >> 4 == 4).unwrap_or(0);
    let short = if prefix.contains(&0x66) { 2 } else { 4 };
    let word = if rex & 8 == 0 { short } else { 8 };
    let (opcode, rest) = rest.split_at_checked(if rest.first() == Some(&0x0f) { 2 } else { 1 })?;
    let modrm = *rest.first().filter(|&modrm| modrm >> 6 != 3)?;
    let extension = modrm >> 3 & 7;
    let access = match (opcode, extension) {
        ([0x01 | 0x29], _) | ([0x81 | 0x83], 0 | 5) | ([0xff], 0 | 1) if word >= 4 => Access::Counts,
        ([0x80..=0x83 | 0xc0 | 0xc1 | 0xd0..=0xd3 | 0xf6 | 0xf7 | 0xfe | 0xff] | [0x0f, 0xc0 | 0xc1], _) => {
            Access::Computes
        }
        ([opcode @ 0x00..=0x31], _) if opcode & 6 == 0 => Access::Computes,
        ([opcode @ 0x00..=0x3b], _) if opcode & 4 == 0 => Access::Other,
        ([0x63 | 0x69 | 0x6b | 0x84..=0x8b | 0xc6 | 0xc7] | [0x0f, 0x40..=0x4f | 0xa3 | 0xaf..=0xbf], _) => {
            Access::Other
        }
        _ => return None,
    };
    let immediate_bytes = match (opcode, extension) {
        ([0x6b | 0x80 | 0x83 | 0xc0 | 0xc1 | 0xc6] | [0x0f, 0xba], _) | ([0xf6], 0) => 1,
        ([0x69 | 0x81 | 0xc7], _) | ([0xf7], 0) => short,
        _ => 0,
    };
    let bytes = match opcode {
        [0x63] => 4,
        [0x0f, 0xb7 | 0xbf] => 2,
        [0x0f, 0xb0 | 0xb6 | 0xbe | 0xc0] => 1,
        [opcode] if opcode & 1 == 0 => 1,
        _ => word,
    };
    let segment = if prefix.contains(&0x64) { r.fs_base } else { 0 };
    let other_bytes = prefix.len() + opcode.len() + immediate_bytes;
    Some(Operand { address: segment.wrapping_add(offset(rest, rex, other_bytes, r)?), bytes, access })
}

/// What the instruction does with the arithmetic flags. Compiled code keeps none across a call or a return.
pub(crate) fn flags(code: &[u8]) -> Flags {
    match *split_prefix(code).1 {
        [0x80..=0x83 | 0xc0 | 0xc1 | 0xd0..=0xd3, modrm, ..] if matches!(modrm >> 3 & 7, 2 | 3) => {
            Flags::Read
        }
        [0x10..=0x1d | 0x70..=0x7f | 0x9c | 0x9f | 0xda | 0xdb | 0xe0 | 0xe1, ..]
        | [0x0f, 0x40..=0x4f | 0x80..=0x9f, ..]
        | [0x0f, 0x38, 0xf6, ..]
        | [] => Flags::Read,
        [opcode @ 0x00..=0x3d, ..] if opcode & 7 < 6 => Flags::Replaced,
        [0xf6 | 0xf7, modrm, ..] if matches!(modrm >> 3 & 7, 0 | 3) => Flags::Replaced,
        [0x80..=0x85 | 0xa8 | 0xa9 | 0xc3 | 0xe8, ..] | [0x0f, 0xb0 | 0xb1 | 0xc0 | 0xc1, ..] => {
            Flags::Replaced
        }
        _ => Flags::Kept,
    }
}

fn split_prefix(code: &[u8]) -> (&[u8], &[u8]) {
    let is_prefix = |byte: &&u8| matches!(byte, 0xf0 | 0xf2 | 0xf3 | 0x2e | 0x3e | 0x66 | 0x64 | 0x40..=0x4f);
    code.split_at(code.iter().take_while(is_prefix).count())
}

/// Decodes an address from the byte after the opcode on. The rest of the instruction has `other_bytes`.
fn offset(code: &[u8], rex: u8, other_bytes: usize, r: &user_regs_struct) -> Option<u64> {
    let registers = [
        r.rax, r.rcx, r.rdx, r.rbx, r.rsp, r.rbp, r.rsi, r.rdi, r.r8, r.r9, r.r10, r.r11, r.r12, r.r13,
        r.r14, r.r15,
    ];
    let modrm = code[0];
    let mut at = 1;
    let mut base = modrm & 7;
    let mut scaled = 0;
    let has_index_byte = base == 4;
    if has_index_byte {
        let sib = *code.get(at)?;
        let index = usize::from(sib >> 3 & 7 | (rex & 2) << 2);
        scaled = if index == 4 { 0 } else { registers[index] << (sib >> 6) };
        base = sib & 7;
        at += 1;
    }
    let lacks_base = modrm >> 6 == 0 && base == 5;
    let displacement = match modrm >> 6 {
        1 => i64::from(*code.get(at)? as i8),
        0 if !lacks_base => 0,
        _ => i32::from_le_bytes(*code.get(at..)?.first_chunk()?).into(),
    };
    let start = match (lacks_base, has_index_byte) {
        (true, true) => 0,
        (true, false) => r.rip + (other_bytes + at + 4) as u64,
        _ => registers[usize::from(base | (rex & 1) << 3)],
    };
    Some(scaled.wrapping_add(start).wrapping_add_signed(displacement))
}
