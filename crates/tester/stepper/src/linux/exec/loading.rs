//! Maps a container's program into a process in which the kernel has started only its loader.
//!
//! The rules are those of the kernel's `fs/binfmt_elf.c`. The loader then finds the program through the
//! auxiliary vector, as it always does. Only /proc/self/exe would tell the difference, so the view
//! replaces it.

use libc::{MAP_ANONYMOUS, MAP_FIXED, MAP_PRIVATE, PROT_EXEC, PROT_READ, PROT_WRITE};

use crate::host::elf::{Elf, Header};
use crate::host::tracee::Tracee;
use crate::linux::Stepper;
use crate::linux::kernel::addresses::{CAN_MOVE_LANDMARKS, Landmarks, PAGE, TOP};
use crate::linux::kernel::trace_error::TraceError;
use crate::shared::{BASE, STATE};

/// A program, and what has been added to its addresses.
pub(crate) struct Loaded {
    elf: Elf,
    bias: u64,
}

impl Stepper {
    /// `number` is the process's descriptor for the program, and `stack` its stack pointer.
    pub(super) fn load_program(
        &mut self,
        tracee: Tracee,
        elf: Elf,
        number: u64,
        stack: u64,
    ) -> Result<Loaded, TraceError> {
        let span = elf.span();
        let alignments = elf.segments().map(|it| it.alignment).filter(|it| it.is_power_of_two());
        // A heap that cannot be moved may begin where the program usually does.
        let below = if *CAN_MOVE_LANDMARKS { span.start } else { span.end };
        let base = (*TOP / 3 * 2).saturating_sub(below) & !(alignments.fold(*PAGE, u64::max) - 1);
        let bias = if elf.is_movable { base } else { 0 };
        if bias + span.start < BASE + crate::linux::kernel::area::BYTES && BASE < bias + span.end {
            self.kernel.fail(format!("it must leave the address {BASE:#x} free"));
            return Err(TraceError::Failed);
        }
        for segment in elf.segments() {
            self.map_segment(tracee, segment, bias, number)?;
        }
        self.kernel.inject(tracee, libc::SYS_close, &[number])?;
        if elf.headers.iter().any(|it| it.kind == libc::PT_GNU_STACK && it.access & PROT_EXEC != 0) {
            let access = PROT_READ | PROT_WRITE | PROT_EXEC | libc::PROT_GROWSDOWN;
            self.kernel.inject(tracee, libc::SYS_mprotect, &[stack & !(*PAGE - 1), *PAGE, access as u64])?;
        }
        self.kernel.process_of(tracee)?.program_address = Some(bias + span.start);
        Ok(Loaded { elf, bias })
    }

    /// Tells the kernel where the program and its heap are, and gives /proc the corrected auxiliary vector,
    /// which is at `vector`.
    pub(super) fn register_program(
        &mut self,
        tracee: Tracee,
        program: Option<&Loaded>,
        vector: std::ops::Range<u64>,
    ) -> Result<(), TraceError> {
        let Some(mut landmarks) = Landmarks::of(tracee).filter(|_| *CAN_MOVE_LANDMARKS) else {
            return Ok(());
        };
        if let Some(Loaded { elf, bias }) = program {
            let range = |it: &Header| [bias + it.address, bias + it.address + it.file_bytes.max(1)];
            landmarks.code =
                elf.segments().find(|it| it.access & PROT_EXEC != 0).map_or(landmarks.code, range);
            landmarks.data = elf.segments().last().map_or(landmarks.data, range);
            landmarks.first_break = (bias + elf.span().end).next_multiple_of(*PAGE);
        }
        self.set_landmarks(tracee, &landmarks, vector)
    }

    pub(super) fn set_landmarks(
        &mut self,
        tracee: Tracee,
        landmarks: &Landmarks,
        vector: std::ops::Range<u64>,
    ) -> Result<(), TraceError> {
        let Landmarks { code, data, first_break, stack, arguments, environment } = *landmarks;
        let size_without_file = (vector.end - vector.start) | u64::MAX << 32;
        // A `struct prctl_mm_map`.
        let map = [
            &code[..],
            &data,
            &[first_break, first_break, stack],
            &arguments,
            &environment,
            &[vector.start, size_without_file],
        ]
        .concat();
        tracee.write_words(STATE, &map)?;
        let arguments = [libc::PR_SET_MM as u64, libc::PR_SET_MM_MAP as u64, STATE, 8 * map.len() as u64];
        self.kernel.inject(tracee, libc::SYS_prctl, &arguments).map(drop)
    }

    fn map_segment(
        &mut self,
        tracee: Tracee,
        segment: &Header,
        bias: u64,
        number: u64,
    ) -> Result<(), TraceError> {
        let address = bias + segment.address;
        let (file_end, end) = (address + segment.file_bytes, address + segment.memory_bytes);
        let (access, flags) = (segment.access as u64, (MAP_PRIVATE | MAP_FIXED) as u64);
        let mut start = address & !(*PAGE - 1);
        if segment.file_bytes > 0 {
            let offset = segment.offset.wrapping_sub(address - start);
            self.kernel.inject(
                tracee,
                libc::SYS_mmap,
                &[start, file_end - start, access, flags, number, offset],
            )?;
            start = file_end.next_multiple_of(*PAGE);
            if end > file_end && segment.access & PROT_WRITE != 0 {
                tracee.write(file_end, &vec![0; (start - file_end) as usize])?;
            }
        }
        if end > start {
            let access = access | (PROT_READ | PROT_WRITE) as u64;
            self.kernel.inject(
                tracee,
                libc::SYS_mmap,
                &[start, end - start, access, flags | MAP_ANONYMOUS as u64, u64::MAX],
            )?;
        }
        Ok(())
    }
}

impl Loaded {
    /// The entries of the auxiliary vector that describe it. The loader's headers are in its first page.
    pub(super) fn auxiliary_entries(&self, loader_headers: u64) -> [(u64, u64); 4] {
        [
            (libc::AT_PHDR, self.bias + self.elf.headers_address()),
            (libc::AT_PHNUM, self.elf.headers.len() as u64),
            (libc::AT_ENTRY, self.bias.wrapping_add(self.elf.entry)),
            (libc::AT_BASE, loader_headers & !(*PAGE - 1)),
        ]
    }
}
