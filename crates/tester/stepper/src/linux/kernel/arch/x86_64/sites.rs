//! Recognises the x86-64 code before a `syscall`, and redirects it to the guest.
//!
//! Code cannot be decoded backwards with certainty. A patch therefore starts at a known sequence, or at the
//! load of a constant or a global variable that its register really holds, from which only plain
//! instructions lead to the call.

use libc::user_regs_struct;

use crate::shared::{CODE, entry};

/// The instructions at the end of `code` that a stub can repeat, with the `syscall`. `read` gets the address
/// of a variable.
pub(super) fn replaceable<'a>(
    code: &'a [u8],
    r: &user_regs_struct,
    read: impl Fn(u64) -> Option<u32>,
) -> Option<&'a [u8]> {
    let before = code.strip_suffix(&SYSCALL)?;
    let registers = [
        r.orig_rax, r.rcx, r.rdx, r.rbx, r.rsp, r.rbp, r.rsi, r.rdi, r.r8, r.r9, r.r10, r.r11, r.r12, r.r13,
        r.r14, r.r15,
    ];
    let is_start = |&start: &usize| {
        if let Some((register, offset, rest)) = global_load(&before[start..]) {
            let next = r.rip.wrapping_sub((rest.len() + SYSCALL.len()) as u64);
            let is_prefixed = matches!(before[start - 1], 0x40..=0x4f | 0x64..=0x67);
            let is_held = |value| value != 0 && registers[register] == u64::from(value);
            return !is_prefixed
                && is_plain(rest)
                && read(next.wrapping_add_signed(offset.into())).is_some_and(is_held);
        }
        let (register, rest) = match before[start - 1..] {
            // This byte would be the prefix of the instruction.
            [0x41, 0xb8..=0xbf, ..] => return false,
            [_, opcode @ 0xb8..=0xbf, ref rest @ ..] => (opcode - 0xb8, rest),
            [_, 0x41, opcode @ 0xb8..=0xbf, ref rest @ ..] => (opcode - 0xb0, rest),
            [_, 0x48, 0xc7, 0xc0, ref rest @ ..] => (0, rest),
            _ => return false,
        };
        rest.split_first_chunk().is_some_and(|(&constant, rest)| {
            let constant = u32::from_le_bytes(constant);
            constant != 0 && registers[usize::from(register)] == constant.into() && is_plain(rest)
        })
    };
    if let Some(length) = guarded_read(before) {
        return Some(&code[before.len() - length..]);
    }
    let known = KNOWN.iter().find(|it| before.ends_with(it)).map(|it| before.len() - it.len());
    known.or_else(|| (1..before.len()).rev().find(is_start)).map(|start| &code[start..])
}

/// The register, the offset and the rest, if the code starts with a load relative to the next instruction
/// that a stub can reach. OpenMP keeps the operations of its futexes in such variables.
fn global_load(code: &[u8]) -> Option<(usize, i32, &[u8])> {
    let &[0x8b, operand, a, b, c, d, ref rest @ ..] = code else { return None };
    let offset = i32::from_le_bytes([a, b, c, d]);
    (operand & 0xc7 == 5 && offset.unsigned_abs() < VARIABLE_DISTANCE_MAX).then_some((
        usize::from(operand >> 3),
        offset,
        rest,
    ))
}

/// The length of the start of glibc's `read`, if the code ends with that. It branches away if the process has
/// threads, and loads no constant because the call's number is 0.
fn guarded_read(code: &[u8]) -> Option<usize> {
    match code {
        // `cmp byte [rip + flag], 0`, `je` and `xor eax, eax`.
        [.., 0x80, 0x3d, _, _, _, _, 0, 0x74, 0..0x80, 0x31, 0xc0] => Some(11),
        // Before 2.36: `mov eax, fs:[0x18]`, `test eax, eax` and `jne`.
        [.., 0x64, 0x8b, 0x04, 0x25, 0x18, 0, 0, 0, 0x85, 0xc0, 0x75, 0..0x80] => Some(12),
        _ => None,
    }
}

/// The same instructions for a place that is `distance` bytes further on.
fn relocate(code: &[u8], distance: u32) -> Vec<u8> {
    if let Some((_, offset, rest)) = global_load(code) {
        return [&code[..2], &offset.cast_unsigned().wrapping_sub(distance).to_le_bytes(), rest].concat();
    }
    // The long form of a branch has four more bytes.
    let branch = |offset: u8| u32::from(offset).wrapping_sub(distance).wrapping_sub(4).to_le_bytes();
    match guarded_read(code) {
        Some(11) => {
            let flag = u32::from_le_bytes(code[2..].as_chunks().0[0]).wrapping_sub(distance);
            [&code[..2], &flag.to_le_bytes(), &[0, 0x0f, 0x84], &branch(code[8]), &code[9..]].concat()
        }
        Some(_) => [&code[..10], &[0x0f, 0x85], &branch(code[11])].concat(),
        None => code.to_vec(),
    }
}

/// Whether the code consists of instructions that work at any address: arithmetic on registers, loads from
/// the stack, and padding.
fn is_plain(code: &[u8]) -> bool {
    let rest = match if let [0x40..=0x4f, rest @ ..] = code { rest } else { code } {
        [] => return code.is_empty(),
        [0x31 | 0x33 | 0x63 | 0x89 | 0x8b, 0xc0..=0xff, rest @ ..]
        | [0x80 | 0x83, 0xc0..=0xff, _, rest @ ..]
        | [0x81, 0xc0..=0xff, _, _, _, _, rest @ ..]
        | [0x66, 0x90, rest @ ..]
        | [0x90, rest @ ..] => rest,
        [0x8b | 0x8d, operand, 0x24, 0..0x80, rest @ ..] if operand & 0xc7 == 0x44 => rest,
        _ => return false,
    };
    is_plain(rest)
}

/// The jump that overwrites the start of `replaced`, and the stub at `address` to which it leads.
pub(super) fn redirection(replaced: &[u8], end: u64, address: u64) -> (Vec<u8>, Vec<u8>) {
    let distance = address.wrapping_sub(end - replaced.len() as u64 + 5) as u32;
    let copied = &relocate(&replaced[..replaced.len() - SYSCALL.len()], distance.wrapping_add(5))[..];
    let guest = (CODE + entry::CALL) as u32;
    // `mov r11, end`, `mov ecx, guest` and `jmp rcx`. A system call overwrites both registers anyway.
    let stub = [copied, &[0x49, 0xbb], &end.to_le_bytes(), &[0xb9], &guest.to_le_bytes(), &[0xff, 0xe1]];
    ([&[0xe9][..], &distance.to_le_bytes()].concat(), stub.concat())
}

/// Free places for stubs near executables with and without a fixed address, and near the libraries where the
/// kernel or the stepper puts them. No later mapping moves because of them.
pub(super) const POOLS: [u64; 4] = [0x10_0000, 0x5555_5000_0000, 0x7fff_f810_0000, 0x0fff_fff0_0000];
pub(super) const JUMP_BYTES_MAX: u64 = 0x7f00_0000;
/// With a jump's distance, it still fits into 31 bits.
const VARIABLE_DISTANCE_MAX: u32 = 0x80_0000;

const SYSCALL: [u8; 2] = [0x0f, 0x05];
const KNOWN: [&[u8]; 5] = [
    // glibc's `syscall` loads the last argument, and its cancellable calls store a pointer.
    &[0x4c, 0x8b, 0x4c, 0x24, 0x08],
    &[0x4c, 0x89, 0x5c, 0x24, 0x08],
    // With threads, its `read` saves a result, loads the descriptor and clears the number.
    &[0x41, 0x89, 0xc0, 0x8b, 0x7c, 0x24, 0x08, 0x31, 0xc0],
    // Go's `Syscall` loads the number, and its newer `Syscall6` moves the arguments.
    &[0x48, 0x8b, 0x44, 0x24, 0x08],
    &[0x48, 0x89, 0xfa, 0x48, 0x89, 0xce, 0x48, 0x89, 0xdf],
];

#[cfg(test)]
mod tests {
    #[test]
    fn a_patch_starts_only_at_a_constant_that_its_register_holds() {
        let length = |code: &[u8], r8| {
            let registers =
                libc::user_regs_struct { orig_rax: 202, r8, ..super::super::registers_of([0; 27]) };
            super::replaceable(&[&[0; 8], code, &super::SYSCALL].concat(), &registers, |_| None)
                .map(<[u8]>::len)
        };
        assert_eq!(length(&[0xb8, 202, 0, 0, 0, 0x31, 0xd2], 0), Some(9));
        assert_eq!(length(&[0xb8, 201, 0, 0, 0], 0), None);
        // `mov r8d, 202` and `mov eax, r8d`.
        assert_eq!(length(&[0x41, 0xb8, 202, 0, 0, 0, 0x44, 0x89, 0xc0], 202), Some(11));
        assert_eq!(length(&[0x41, 0xb8, 202, 0, 0, 0, 0x44, 0x89, 0xc0], 0), None);
        // Without optimisation: a store of 202 to `[rbp - 0x48]`, and its load.
        assert_eq!(length(&[0xc7, 0x45, 0xb8, 202, 0, 0, 0, 0x8b, 0x45, 0xb8], 0), None);
        // A load relative to the instruction would be wrong in a stub.
        assert_eq!(length(&[0xb8, 202, 0, 0, 0, 0x48, 0x8d, 0x3d, 1, 2, 3, 0], 0), None);
    }

    #[test]
    fn a_stub_loads_the_same_global_variable_as_its_site() {
        let registers =
            libc::user_regs_struct { rip: 0x5000, rsi: 129, ..super::super::registers_of([0; 27]) };
        // `mov esi, [rip + 0x100]`, `xor r10d, r10d` and `syscall`.
        let site = [0x8b, 0x35, 0, 1, 0, 0, 0x45, 0x31, 0xd2, 0x0f, 0x05];
        let length = |before, value| {
            let read = |address| (address == 0x50fb).then_some(value);
            super::replaceable(&[&[before], &site[..]].concat(), &registers, read).map(<[u8]>::len)
        };
        assert_eq!(length(0, 129), Some(site.len()));
        assert_eq!(length(0, 128), None);
        assert_eq!(length(0x44, 129), None);
        let (_, stub) = super::redirection(&site, 0x5000, 0x9000);
        assert_eq!(super::global_load(&stub).map(|it| 0x9006 + it.1), Some(0x50fb));
    }
}
