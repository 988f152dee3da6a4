//! Moves the parts of a new program from their random addresses to those that they have without
//! randomization. The rules are those of the kernel's `fs/binfmt_elf.c`. No instruction has run yet, so only
//! the stack, two registers and the kernel's [`Landmarks`] refer to the old addresses.

use std::ops::Range;
use std::path::PathBuf;

use libc::{
    AT_BASE, AT_ENTRY, AT_EXECFN, AT_PHDR, AT_PLATFORM, AT_RANDOM, AT_SYSINFO_EHDR, user_regs_struct,
};

use crate::host::call;
use crate::host::tracee::Tracee;
use crate::linux::Stepper;
use crate::linux::kernel::addresses::{CAN_MOVE_LANDMARKS, IS_RANDOM, Landmarks, PAGE, Space, TOP};
use crate::linux::kernel::layout::file_alignment;
use crate::linux::kernel::trace_error::TraceError;
use crate::maps::Mapping;

/// Mappings that move together: a file with its zeroed data, the vDSO with its variables, or the stack.
struct Part {
    path: PathBuf,
    ranges: Vec<Range<u64>>,
    target: u64,
}

struct Parts(Vec<Part>);

/// The argument count, the pointers to the arguments and the environment, and the auxiliary vector.
struct Vectors {
    words: Vec<u64>,
    auxiliary: usize,
}

impl Stepper {
    /// The process must have the guest. `registers` are those with which it is going to start.
    pub(crate) fn relocate(
        &mut self,
        tracee: Tracee,
        registers: &mut user_regs_struct,
    ) -> Result<(), TraceError> {
        if !*IS_RANDOM {
            return Ok(());
        }
        let (mut parts, pointer) = (Parts::of(tracee), *call::sp(registers));
        let mut stack = tracee.read(pointer, (parts.at(pointer)?.span().end - pointer) as usize)?;
        let mut vectors = Vectors::parse(&stack).ok_or(UNKNOWN_LAYOUT)?;
        let landmarks = Landmarks::of(tracee).filter(|_| *CAN_MOVE_LANDMARKS);
        let process = self.kernel.process_of(tracee)?;
        let room = process.limits.soft(libc::RLIMIT_STACK).saturating_add(STACK_GUARD_BYTES);
        process.mapping_ceiling = match landmarks {
            Some(_) => (*TOP - room.clamp(STACK_ROOM_BYTES_MIN, *TOP / 6 * 5)).next_multiple_of(*PAGE),
            // The stack and the vDSO stay, and must not be in the way.
            None => LOW_CEILING,
        };
        let first_break = parts.plan(tracee, &vectors, process.mapping_ceiling, landmarks.as_ref())?;
        self.move_parts(tracee, &parts)?;

        // The kernel has left a random gap between the strings and all that is below them.
        let mut gap = pointer..pointer;
        if let (Some(landmarks), platform @ 1..) = (&landmarks, vectors.value(AT_PLATFORM)) {
            gap = platform + tracee.read_string(parts.moved(platform))?.len() as u64 + 1
                ..landmarks.arguments[0] & !15;
        }
        let shift = gap.end.checked_sub(gap.start).ok_or(UNKNOWN_LAYOUT)?;
        let moved = |old| parts.moved(old) + if (pointer..gap.start).contains(&old) { shift } else { 0 };
        vectors.translate(moved);
        stack.splice(..8 * vectors.words.len(), vectors.words.iter().flat_map(|word| word.to_ne_bytes()));
        stack[..(gap.end - pointer) as usize].rotate_right(shift as usize);
        tracee.write(parts.moved(pointer), &stack)?;
        *call::sp(registers) = moved(pointer);
        *call::pc(registers) = moved(*call::pc(registers));

        let Some(Landmarks { code, data, arguments, environment, .. }) = landmarks else { return Ok(()) };
        let pair = |[start, end]: [u64; 2]| [moved(start), moved(start) + end.saturating_sub(start)];
        let stack = moved(pointer);
        let [code, data, arguments, environment] = [code, data, arguments, environment].map(pair);
        let vector = stack + 8 * vectors.auxiliary as u64..stack + 8 * vectors.words.len() as u64;
        self.set_landmarks(
            tracee,
            &Landmarks { code, data, first_break, stack, arguments, environment },
            vector,
        )
    }

    fn move_parts(&mut self, tracee: Tracee, parts: &Parts) -> Result<(), TraceError> {
        let moving: Vec<_> = parts.0.iter().filter(|part| part.target != part.span().start).collect();
        let space = Space::with(moving.iter().map(|part| part.span()).collect());
        let needs_detour = moving.iter().any(|part| !space.is_free(part.target, part.bytes()));
        let mut places = vec![moving.iter().map(|part| part.span().start).collect::<Vec<_>>()];
        if needs_detour {
            // The kernel puts nothing there.
            places.push(
                (0..moving.len() as u64).map(|index| (*TOP / 256 * (96 + index)) & !(*PAGE - 1)).collect(),
            );
        }
        places.push(moving.iter().map(|part| part.target).collect());
        let flags = (libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED) as u64;
        for step in places.windows(2) {
            for ((part, from), to) in moving.iter().zip(&step[0]).zip(&step[1]) {
                for range in &part.ranges {
                    let (offset, bytes) = (range.start - part.span().start, range.end - range.start);
                    let arguments = [from + offset, bytes, bytes, flags, to + offset];
                    if part.path.as_os_str() == "[vdso]" {
                        // Some kernels refuse this. The replacement gets the new address in any case.
                        self.kernel.try_inject(tracee, libc::SYS_mremap, &arguments);
                    } else {
                        self.kernel.inject(tracee, libc::SYS_mremap, &arguments)?;
                    }
                }
            }
        }
        Ok(())
    }
}

impl Parts {
    fn of(process: Tracee) -> Self {
        let mut parts: Vec<Part> = Vec::new();
        for Mapping { range, mut path, .. } in process.mappings() {
            if path.to_str().is_some_and(|name| name.starts_with("[vvar")) {
                path = "[vdso]".into();
            }
            let is_data = matches!(path.to_str(), Some("" | "[heap]"));
            match parts.last_mut() {
                Some(last)
                    if last.path == path
                        || is_data && range.start - last.span().end < SEGMENT_GAP_BYTES_MAX =>
                {
                    last.ranges.push(range);
                }
                _ => parts.push(Part { path, target: range.start, ranges: vec![range] }),
            }
        }
        Self(parts)
    }

    /// Sets the targets, and returns the start of the heap.
    fn plan(
        &mut self,
        tracee: Tracee,
        vectors: &Vectors,
        ceiling: u64,
        landmarks: Option<&Landmarks>,
    ) -> Result<u64, TraceError> {
        let mut taken = Vec::new();
        let mut place = |part: &mut Part, alignment: u64| {
            let offset = file_alignment(&part.path, 0, part.bytes());
            let address = Space::with(taken.clone()).highest(ceiling, part.bytes(), offset);
            part.target = address.ok_or(UNKNOWN_LAYOUT)? & !(alignment - 1);
            taken.push(part.target..part.target + part.bytes());
            Ok::<_, TraceError>(())
        };
        let (loader, base) = (vectors.value(AT_BASE), *TOP / 3 * 2);
        let executable = self.at(vectors.value(AT_ENTRY))?;
        let first_break = if executable.target < PIE_ADDRESS_MIN {
            executable.span().end
        } else if loader == 0 {
            place(executable, vectors.alignment(tracee)?)?;
            base.next_multiple_of(*PAGE)
        } else {
            executable.target = base & !(vectors.alignment(tracee)? - 1);
            executable.target + executable.bytes()
        };
        if loader != 0 {
            place(self.at(loader)?, *PAGE)?;
        }
        if let Some(landmarks) = landmarks {
            // A kernel may have no vDSO.
            self.at(vectors.value(AT_SYSINFO_EHDR)).map_or(Ok(()), |vdso| place(vdso, *PAGE))?;
            let stack = self.at(landmarks.stack)?;
            stack.target = *TOP - stack.bytes();
        }
        Ok(first_break)
    }

    fn at(&mut self, address: u64) -> Result<&mut Part, TraceError> {
        self.0.iter_mut().find(|part| part.span().contains(&address)).ok_or(UNKNOWN_LAYOUT)
    }

    fn moved(&self, address: u64) -> u64 {
        let part = self.0.iter().find(|part| part.span().contains(&address));
        part.map_or(address, |part| part.target + (address - part.span().start))
    }
}

impl Part {
    fn span(&self) -> Range<u64> {
        self.ranges[0].start..self.ranges[self.ranges.len() - 1].end
    }

    fn bytes(&self) -> u64 {
        self.span().end - self.span().start
    }
}

impl Vectors {
    fn parse(stack: &[u8]) -> Option<Self> {
        let mut words: Vec<_> = stack.as_chunks().0.iter().map(|&word| u64::from_ne_bytes(word)).collect();
        let environment = *words.first()? as usize + 2;
        let auxiliary = environment + words.get(environment..)?.iter().position(|&word| word == 0)? + 1;
        let entries = words[auxiliary..].iter().step_by(2).position(|&kind| kind == libc::AT_NULL)? + 1;
        words.truncate(auxiliary + 2 * entries);
        Some(Self { words, auxiliary })
    }

    /// 0 if the auxiliary vector has no such entry.
    fn value(&self, kind: u64) -> u64 {
        self.words[self.auxiliary..].chunks(2).find(|entry| entry[0] == kind).map_or(0, |entry| entry[1])
    }

    /// The largest alignment of the executable's segments.
    fn alignment(&self, tracee: Tracee) -> Result<u64, TraceError> {
        (0..self.value(libc::AT_PHNUM)).try_fold(*PAGE, |largest, index| {
            let [kind, .., alignment] =
                tracee.read_words::<7>(self.value(AT_PHDR) + index * self.value(libc::AT_PHENT))?;
            Ok(if kind as u32 == libc::PT_LOAD && alignment.is_power_of_two() {
                largest.max(alignment)
            } else {
                largest
            })
        })
    }

    fn translate(&mut self, moved: impl Fn(u64) -> u64) {
        let (pointers, entries) = self.words.split_at_mut(self.auxiliary);
        let addresses = entries.chunks_mut(2).filter(|entry| ADDRESSES.contains(&entry[0]));
        for word in pointers[1..].iter_mut().chain(addresses.map(|entry| &mut entry[1])) {
            *word = moved(*word);
        }
    }
}

const ADDRESSES: [u64; 7] = [AT_PHDR, AT_BASE, AT_ENTRY, AT_PLATFORM, AT_RANDOM, AT_EXECFN, AT_SYSINFO_EHDR];
/// Executables below this address are not position-independent.
const PIE_ADDRESS_MIN: u64 = 1 << 32;
/// Just below a pool for the stubs of patched calls.
const LOW_CEILING: u64 = 0x0fff_f000_0000;
const SEGMENT_GAP_BYTES_MAX: u64 = 64 << 20;
const STACK_GUARD_BYTES: u64 = 1 << 20;
const STACK_ROOM_BYTES_MIN: u64 = 128 << 20;
const UNKNOWN_LAYOUT: TraceError = TraceError::Unexpected("its memory has an unknown layout");
