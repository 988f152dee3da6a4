//! A replacement for the kernel's vDSO, the small library through which programs read the clock. Its
//! functions jump to the guest, or make the system call.

use super::arch::{self, ELF_MACHINE, VDSO_CALLS, VDSO_FUNCTIONS, VDSO_VERSION};

/// Builds a minimal ELF shared object that exports the functions with the kernel's version.
pub(crate) fn library() -> Vec<u8> {
    let jumps = VDSO_FUNCTIONS.map(|(name, entry)| (name, arch::jump_to(entry)));
    let functions = [&jumps[..], &VDSO_CALLS.map(|(name, code)| (name, code.to_vec()))].concat();
    let count = functions.len() as u64;
    assert!(count <= 4, "the tables have no room for more");
    let names = ["", LIBRARY, VDSO_VERSION].into_iter().chain(functions.iter().map(|it| it.0));
    let text: Vec<u8> = names.clone().flat_map(|name| name.bytes().chain([0])).collect();
    let offset_of =
        |wanted| names.clone().take_while(|&name| name != wanted).map(|it| it.len() as u64 + 1).sum();
    let library = offset_of(LIBRARY);
    let version = offset_of(VDSO_VERSION);
    let dynamic = 256;
    let hash = 448;
    let symbols = 480;
    let versions = 608;
    let definitions = 624;
    let strings = 688;
    let code = 1024;
    let mut file = vec![0; 4096];
    // Writes integers, given as (size in bytes, value), one after the other.
    let mut put = |offset: u64, fields: &[(usize, u64)]| {
        let bytes = fields.iter().flat_map(|&(size, value)| value.to_le_bytes().into_iter().take(size));
        file[offset as usize..].iter_mut().zip(bytes).for_each(|(slot, byte)| *slot = byte);
    };
    // The file header: a 64-bit little-endian shared object with two program headers.
    put(0, &[(8, 0x0001_0102_464c_457f), (8, 0), (2, 3), (2, ELF_MACHINE), (4, 1), (8, 0), (8, 64), (8, 0)]);
    put(48, &[(4, 0), (2, 64), (2, 56), (2, 2), (2, 64)]);
    // PT_LOAD and PT_DYNAMIC.
    put(64, &[(4, 1), (4, 5), (8, 0), (8, 0), (8, 0), (8, 4096), (8, 4096), (8, 4096)]);
    put(120, &[(4, 2), (4, 4), (8, dynamic), (8, dynamic), (8, dynamic), (8, 160), (8, 160), (8, 8)]);
    let entries = [
        (4, hash),                  // DT_HASH
        (5, strings),               // DT_STRTAB
        (6, symbols),               // DT_SYMTAB
        (10, text.len() as u64),    // DT_STRSZ
        (11, 24),                   // DT_SYMENT
        (14, library),              // DT_SONAME
        (0x6fff_fff0, versions),    // DT_VERSYM
        (0x6fff_fffc, definitions), // DT_VERDEF
        (0x6fff_fffd, 2),           // DT_VERDEFNUM
    ];
    put(dynamic, entries.map(|(tag, value)| [(8, tag), (8, value)]).as_flattened());
    // One hash bucket, whose chain has all symbols: global functions with version 2.
    put(hash, &[1, count + 1, 1].map(|word| (4, word)));
    for (index, (name, bytes)) in (1..).zip(functions.clone()) {
        put(hash + 12 + 4 * index, &[(4, (index + 1) % (count + 1))]);
        put(
            symbols + 24 * index,
            &[(4, offset_of(name)), (1, 0x12), (1, 0), (2, 1), (8, code + 16 * index), (8, 16)],
        );
        put(code + 16 * index, &bytes.into_iter().map(|byte| (1, byte.into())).collect::<Vec<_>>());
        put(versions + 2 * index, &[(2, 2)]);
    }
    // The definitions of the library itself and of the version.
    put(
        definitions,
        &[(2, 1), (2, 1), (2, 1), (2, 1), (4, elf_hash(LIBRARY)), (4, 20), (4, 28), (8, library)],
    );
    put(
        definitions + 28,
        &[(2, 1), (2, 0), (2, 2), (2, 1), (4, elf_hash(VDSO_VERSION)), (4, 20), (4, 0), (8, version)],
    );
    file[strings as usize..][..text.len()].copy_from_slice(&text);
    file
}

/// The hash function of the System V ABI.
fn elf_hash(name: &str) -> u64 {
    name.bytes().fold(0, |hash, byte| {
        let hash = (hash << 4) + u64::from(byte);
        (hash ^ (hash & 0xf000_0000) >> 24) & 0x0fff_ffff
    })
}

const LIBRARY: &str = "linux-vdso.so.1";
