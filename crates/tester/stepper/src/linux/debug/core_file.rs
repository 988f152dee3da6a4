//! Writes the ELF core file of a stopped process, which gdb and Delve can open. See `core(5)` and `elf(5)`.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use libc::user_regs_struct;

use crate::host::tracee::Tracee;
use crate::linux::kernel::arch;
use crate::maps::Mapping;

/// `threads` has the id and the registers of each thread, the first thread of the process first.
pub(crate) fn write(process: Tracee, threads: &[(i32, user_regs_struct)], path: &Path) -> io::Result<()> {
    let mut mappings = process.mappings();
    mappings.retain(|it| it.access & libc::PROT_READ != 0 && it.range.start != crate::shared::BASE);
    let notes = notes(process, threads, &mappings)?;
    let count = mappings.len() as u64 + 1;
    let notes_at = HEADER_BYTES + count * SEGMENT_BYTES;
    // A 64-bit little-endian core file.
    let mut head =
        words(&[0x0001_0102_464c_457f, 0, 4 | arch::ELF_MACHINE << 16 | 1 << 32, 0, HEADER_BYTES, 0]);
    head.extend(words(&[HEADER_BYTES << 32 | SEGMENT_BYTES << 48, count]));
    head.extend(words(&[libc::PT_NOTE.into(), notes_at, 0, 0, notes.len() as u64, 0, 4]));
    let file = File::create(path)?;
    let mut at = (notes_at + notes.len() as u64).next_multiple_of(PAGE);
    for Mapping { range: std::ops::Range { start, end }, access, .. } in mappings {
        // ELF has the three bits in the opposite order.
        let kind = u64::from(libc::PT_LOAD) | u64::from((access as u8).reverse_bits() >> 5) << 32;
        let size = end - start;
        head.extend(words(&[kind, at, start, 0, size, size, PAGE]));
        for offset in (0..size).step_by(BLOCK_BYTES as usize) {
            // Blocks that are empty or cannot be read become holes.
            let block = process.read(start + offset, BLOCK_BYTES.min(size - offset) as usize);
            if let Some(block) = block.ok().filter(|block| block.iter().any(|&byte| byte != 0)) {
                file.write_all_at(&block, at + offset)?;
            }
        }
        at += size;
    }
    file.write_all_at(&[head, notes].concat(), 0)?;
    file.set_len(at)
}

fn notes(process: Tracee, threads: &[(i32, user_regs_struct)], mappings: &[Mapping]) -> io::Result<Vec<u8>> {
    let mut notes = Vec::new();
    let mut add = |kind: u32, body: &[u8]| {
        notes.extend([5, body.len() as u32, kind].map(u32::to_le_bytes).as_flattened());
        notes.extend([b"CORE\0\0\0\0", body].concat());
        notes.resize(notes.len().next_multiple_of(4), 0);
    };
    // `struct elf_prpsinfo`, of which only the process id is filled in.
    add(NT_PRPSINFO, &[words(&[0, 0, 0, threads[0].0 as u64]), vec![0; 104]].concat());
    for &(id, registers) in threads {
        let registers = arch::words_of(&registers);
        // `struct elf_prstatus`, with the thread's id and registers.
        add(NT_PRSTATUS, &words(&[&[0, 0, 0, 0, id as u64][..], &[0; 9], &registers, &[0]].concat()));
    }
    add(NT_AUXV, &fs::read(process.proc_path("auxv"))?);
    let files: Vec<_> = mappings.iter().filter(|mapping| mapping.path.is_absolute()).collect();
    let mut table = words(&[files.len() as u64, PAGE]);
    table
        .extend(files.iter().flat_map(|file| words(&[file.range.start, file.range.end, file.offset / PAGE])));
    table.extend(files.iter().flat_map(|file| file.path.as_os_str().as_encoded_bytes().iter().chain(&[0])));
    add(NT_FILE, &table);
    Ok(notes)
}

fn words(words: &[u64]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_le_bytes()).collect()
}

const HEADER_BYTES: u64 = 64;
const SEGMENT_BYTES: u64 = 56;
const PAGE: u64 = 4096;
const BLOCK_BYTES: u64 = 1 << 16;
const NT_PRSTATUS: u32 = 1;
const NT_PRPSINFO: u32 = 3;
const NT_AUXV: u32 = 6;
const NT_FILE: u32 = 0x4649_4c45;
