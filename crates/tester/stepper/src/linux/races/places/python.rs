//! Finds the dispatch [`table`] of Python's interpreter, and the line that a thread executes.
//!
//! The layout of code objects changes with every version, so it is read from the members of their type.

mod layout;
mod table;

use std::ops::Range;
use std::rc::Rc;

use libc::user_regs_struct;
use ovid_sorted::SortedMap;

use self::layout::Layout;
use super::elf::Loaded;
use super::{Table, describe, read_text, read_word};
use crate::files::PAGE;
use crate::host::tracee::Tracee;
use crate::linux::races::visits::Visit;

pub(super) struct Python {
    pub(super) table: Table,
    /// The runtime's state, which contains the GIL. It is empty if the build has none.
    pub(super) gil: Range<u64>,
    code_type: u64,
    frame_type: u64,
    /// The offsets of the members of code objects and frames.
    members: SortedMap<String, u64>,
    /// Since 3.11, the bytecode follows a code object at this offset.
    bytecode_offset: Option<u64>,
    layout: Layout,
}

/// A code object of 3.11 or later. Another one that takes its address differs.
#[derive(PartialEq, Eq)]
pub(super) struct Code {
    address: u64,
    pub(super) bytecode: Range<u64>,
    flags: u32,
    first_line: u32,
    /// The addresses of its name and of its file's.
    names: [u64; 2],
}

/// What has been read from one interpreter's code objects, by the addresses of their bytecode.
#[derive(Clone, Default)]
pub(super) struct Sources(SortedMap<u64, Rc<(Code, Source)>>);

/// Where a code object comes from.
struct Source {
    file: String,
    function: String,
    /// The first line, and the table of the others.
    lines: Option<(u32, Vec<u8>)>,
}

impl Code {
    pub(super) fn is_function(&self) -> bool {
        self.flags & u32::from(CO_OPTIMIZED) != 0
    }
}

/// What coverage needs.
impl Python {
    /// Whether all threads run the bytecode that follows a code object.
    pub(super) fn has_inline_bytecode(&self) -> bool {
        self.bytecode_offset.is_some() && !self.layout.has_copies() && self.members.contains_key("co_flags")
    }

    /// Where a code object has its type and its flags, relative to its bytecode, and that type.
    pub(super) fn header_before_bytecode(&self) -> (i32, i32, u64) {
        let relative = |offset: u64| offset.wrapping_sub(self.bytecode_offset.unwrap_or(0)) as i32;
        (relative(self.layout.ob_type), relative(self.members["co_flags"]), self.code_type)
    }

    /// Whether a pointer is at an instruction with this opcode.
    pub(super) fn is_at(&self, tracee: Tracee, pointer: u64, opcode: u8) -> bool {
        self.bytecode_offset
            .and_then(|it| self.position_of_instruction(tracee, pointer, opcode, it))
            .is_some()
    }

    pub(super) fn code_starting_at(&self, tracee: Tracee, bytecode: u64) -> Option<Code> {
        let offset = self.bytecode_offset.filter(|&it| it < PAGE)?;
        let address = bytecode.checked_sub(offset)?;
        self.code_with(&tracee.read(address, offset as usize).ok()?, address..bytecode)
    }

    /// Decodes the header of a code object, which has been read from these addresses.
    fn code_with(&self, header: &[u8], Range { start: address, end: bytecode }: Range<u64>) -> Option<Code> {
        let word = |at: u64| Some(u64::from_le_bytes(*header.get(at as usize..)?.first_chunk()?));
        let member = |name: &str| word(*self.members.get(name)?);
        (word(self.layout.ob_type)? == self.code_type).then_some(())?;
        Some(Code {
            address,
            bytecode: bytecode..bytecode + 2 * word(self.layout.ob_size())?.min(INSTRUCTIONS_MAX),
            flags: member("co_flags")? as u32,
            first_line: member("co_firstlineno")? as u32,
            names: [member("co_name")?, member("co_filename")?],
        })
    }

    pub(super) fn file_of(&self, tracee: Tracee, code: &Code) -> Option<String> {
        self.text(tracee, code.address, "co_filename")
    }

    /// The functions and classes that are defined directly in some code.
    pub(super) fn nested(&self, tracee: Tracee, code: &Code) -> Vec<Code> {
        let find = || {
            let tuple = read_word(tracee, code.address, *self.members.get("co_consts")?)?;
            let [kind, count] = tracee.read_words(tuple.wrapping_add(self.layout.ob_type)).ok()?;
            let items = tuple.wrapping_add(read_word(tracee, kind, self.layout.tp_basicsize())?);
            let items = tracee.read(items, 8 * count.min(INSTRUCTIONS_MAX) as usize).ok()?;
            let starts = items
                .as_chunks()
                .0
                .iter()
                .map(|&it| u64::from_le_bytes(it).checked_add(self.bytecode_offset?));
            Some(starts.filter_map(|it| self.code_starting_at(tracee, it?)).collect())
        };
        find().unwrap_or_default()
    }

    /// The addresses of the bytecodes that belong to a line, in order, with its number.
    pub(super) fn lines_of(&self, tracee: Tracee, code: &Code) -> Vec<(Range<u64>, u32)> {
        let table = self.line_table(tracee, code.address).unwrap_or_default();
        let mut parts = Vec::<(Range<u64>, u32)>::new();
        for (offsets, lines) in locations(&table) {
            let number =
                lines.and_then(|it| u32::try_from(i64::from(code.first_line) + it).ok()).unwrap_or(0);
            let addresses = code.bytecode.start + offsets.start..code.bytecode.start + offsets.end;
            match parts.last_mut() {
                Some((last, line)) if *line == number => last.end = addresses.end,
                _ => parts.push((addresses, number)),
            }
        }
        parts.retain(|(addresses, number)| *number > 0 && addresses.end <= code.bytecode.end);
        parts
    }
}

impl Python {
    pub(super) fn of(tracee: Tracee, program: &Loaded) -> Option<Self> {
        let code_type = program.export("PyCode_Type")?.start;
        let frame_type = program.export("PyFrame_Type")?.start;
        let (layout, runtime) = (Layout::of(tracee, program)?, program.export("_PyRuntime")?);
        Some(Self {
            table: table::find(tracee, program)?,
            gil: if layout.is_free_threaded { 0..0 } else { runtime },
            code_type,
            frame_type,
            members: members(tracee, layout, code_type).chain(members(tracee, layout, frame_type)).collect(),
            bytecode_offset: (layout.version > 0)
                .then(|| read_word(tracee, code_type, layout.tp_basicsize()))
                .flatten(),
            layout,
        })
    }

    /// Describes the bytecode that is about to run. Only the standard library is not the program's own.
    pub(super) fn locate(
        &self,
        tracee: Tracee,
        known: &mut Sources,
        r: &user_regs_struct,
        opcode: u8,
    ) -> Visit {
        let registers = [r.r15, r.r14, r.r13, r.r12, r.rbx, r.rbp, r.r11, r.r10, r.r9, r.r8, r.rdi, r.rsi];
        let in_stack = std::iter::once_with(|| tracee.read_words::<32>(r.rsp).ok()).flatten().flatten();
        let mut candidates =
            registers.into_iter().chain(in_stack).filter(|&it| (PAGE..1 << 47).contains(&it));
        let found = registers
            .into_iter()
            .find_map(|pointer| self.recall(tracee, known, pointer, opcode))
            .or_else(|| {
                if !self.layout.has_copies() {
                    return candidates.find_map(|pointer| self.explore(tracee, known, pointer, opcode));
                }
                let (code, offset) =
                    self.position_in_copy(tracee, &candidates.collect::<Vec<_>>(), opcode)?;
                self.learn(tracee, known, code, offset)
            });
        let unknown = || Visit {
            place: "a line of Python".to_owned(),
            is_own: true,
            is_in_package: true,
            ..Visit::default()
        };
        Visit { gil: self.gil.clone(), ..found.unwrap_or_else(unknown) }
    }

    /// The visit, if `pointer` is at an instruction with this opcode in known code. One read shows that, and
    /// that no other code has taken the address.
    fn recall(&self, tracee: Tracee, known: &Sources, pointer: u64, opcode: u8) -> Option<Visit> {
        let (code, source) = &**known.0.range(..=pointer).next_back()?.1;
        let offset = pointer - code.bytecode.start;
        if !pointer.is_multiple_of(2) || pointer >= code.bytecode.end || offset > RECALLED_BYTES_MAX {
            return None;
        }
        let bytes = tracee.read(code.address, (pointer + 1 - code.address) as usize).ok()?;
        let is_same = || self.code_with(&bytes, code.address..code.bytecode.start).as_ref() == Some(code);
        (bytes.last() == Some(&opcode) && is_same()).then(|| self.visit(source, code.address, offset))
    }

    /// The same for any code, which is known afterwards.
    fn explore(&self, tracee: Tracee, known: &mut Sources, pointer: u64, opcode: u8) -> Option<Visit> {
        let (address, offset) = match self.bytecode_offset {
            Some(start) => self.position_of_instruction(tracee, pointer, opcode, start)?,
            None => self.position_of_frame(tracee, pointer)?,
        };
        self.learn(tracee, known, address, offset)
    }

    /// The visit at an offset in the bytecode of the code object at `address`.
    fn learn(&self, tracee: Tracee, known: &mut Sources, address: u64, offset: u64) -> Option<Visit> {
        let first_line = || tracee.read_u32(address.wrapping_add(*self.members.get("co_firstlineno")?)).ok();
        let source = Source {
            file: self.text(tracee, address, "co_filename")?,
            function: self.text(tracee, address, "co_name")?,
            lines: first_line().zip(self.line_table(tracee, address)),
        };
        let visit = self.visit(&source, address, offset);
        let is_small = source.lines.as_ref().is_none_or(|it| it.1.len() as u64 <= RECALLED_BYTES_MAX);
        let bytecode = self.bytecode_offset.filter(|_| is_small).map(|start| address.wrapping_add(start));
        if let Some(code) = bytecode.and_then(|it| self.code_starting_at(tracee, it)) {
            if known.0.len() == SOURCES_MAX {
                known.0.clear();
            }
            known.0.insert(code.bytecode.start, Rc::new((code, source)));
        }
        Some(visit)
    }

    fn visit(&self, source: &Source, code: u64, offset: u64) -> Visit {
        let line =
            source.lines.as_ref().and_then(|(first, table)| self.line(*first, table, offset).try_into().ok());
        Visit {
            place: describe(&source.file, line.unwrap_or(0), &source.function),
            address: code.wrapping_add(offset),
            is_own: !crate::Frame::is_standard_python(&source.file),
            is_in_package: source.file.contains("-packages/"),
            ..Visit::default()
        }
    }

    /// The code object and the offset in its bytecode, if `pointer` is at an instruction with this opcode.
    fn position_of_instruction(
        &self,
        tracee: Tracee,
        pointer: u64,
        opcode: u8,
        start: u64,
    ) -> Option<(u64, u64)> {
        if !pointer.is_multiple_of(2) || tracee.read(pointer, 1).ok()? != [opcode] {
            return None;
        }
        let mut end = pointer & !7;
        for _ in 0..CODE_PAGES_MAX {
            let page = end.checked_sub(1)? / PAGE * PAGE;
            let bytes = tracee.read(page, (end - page) as usize).ok()?;
            if let Some(word) = bytes.as_chunks().0.iter().rposition(|it| *it == self.code_type.to_le_bytes())
            {
                let code = (page + 8 * word as u64).checked_sub(self.layout.ob_type)?;
                let offset = (pointer - code).checked_sub(start)?;
                return (offset / 2 < read_word(tracee, code, self.layout.ob_size())?)
                    .then_some((code, offset));
            }
            end = page;
        }
        None
    }

    /// The same if threads have copies of the bytecode. One of the pointers is then at the instruction, and
    /// another at the frame, which begins with its code object. That ends with the array of all copies.
    fn position_in_copy(&self, tracee: Tracee, pointers: &[u64], opcode: u8) -> Option<(u64, u64)> {
        let array_offset = self.bytecode_offset?.checked_sub(8)?;
        pointers.iter().find_map(|&frame| {
            let code = read_word(tracee, frame, 0)? & !REFERENCE_TAGS;
            let [kind, instructions] = tracee.read_words(code.wrapping_add(self.layout.ob_type)).ok()?;
            let array = (kind == self.code_type).then(|| read_word(tracee, code, array_offset))??;
            let count = read_word(tracee, array, 0)?.min(COPIES_MAX);
            let copies = tracee.read(array.wrapping_add(8), 8 * count as usize).ok()?;
            let offset_of = |&pointer: &u64| {
                let mut offsets =
                    copies.as_chunks().0.iter().map(|&it| pointer.wrapping_sub(u64::from_le_bytes(it)));
                let offset = offsets.find(|it| it.is_multiple_of(2) && it / 2 < instructions)?;
                (tracee.read(pointer, 1).ok()? == [opcode]).then_some(offset)
            };
            Some((code, pointers.iter().find_map(offset_of)?))
        })
    }

    /// The same before 3.11, if `pointer` is at a frame.
    fn position_of_frame(&self, tracee: Tracee, pointer: u64) -> Option<(u64, u64)> {
        let [_, kind, _, _, code] = tracee.read_words(pointer).ok()?;
        // Version 3.10 has no such member, and counts instructions instead of bytes.
        let (member, scale) = self.members.get("f_lasti").map_or((96, 2), |&offset| (offset, 1));
        let last =
            (kind == self.frame_type).then(|| tracee.read_u32(pointer.wrapping_add(member)).ok())??;
        Some((code, u64::from(last) * scale))
    }

    fn line(&self, first: u32, table: &[u8], offset: u64) -> i64 {
        let recent = self.members.get("co_linetable");
        if self.bytecode_offset.is_some() {
            let earlier = locations(table).take_while(|(offsets, _)| offsets.start <= offset);
            return i64::from(first) + earlier.filter_map(|it| it.1).last().unwrap_or(0);
        }
        // Each pair has a number of bytes, and a change of the line after them or, in 3.10, before them.
        let (mut line, mut end) = (i64::from(first), 0);
        for &[bytes, change] in table.as_chunks().0 {
            let start = end;
            end += u64::from(bytes);
            if recent.map_or(end <= offset, |_| start <= offset && change != 128) {
                line += i64::from(change as i8);
            }
        }
        line
    }

    fn line_table(&self, tracee: Tracee, code: u64) -> Option<Vec<u8>> {
        let member = self.members.get("co_linetable").or(self.members.get("co_lnotab"))?;
        self.layout.read_bytes(tracee, read_word(tracee, code, *member)?, INSTRUCTIONS_MAX)
    }

    fn text(&self, tracee: Tracee, code: u64, member: &str) -> Option<String> {
        self.layout.read_text(tracee, read_word(tracee, code, *self.members.get(member)?)?)
    }
}

/// The names and offsets in a type's array of `PyMemberDef`.
fn members(tracee: Tracee, layout: Layout, kind: u64) -> impl Iterator<Item = (String, u64)> {
    let array = read_word(tracee, kind, layout.tp_members()).unwrap_or(0);
    (0..64).map_while(move |index| {
        let [name, _, offset] = tracee.read_words(array.wrapping_add(40 * index)).ok()?;
        Some((read_text(tracee, name)?, offset))
    })
}

/// The offsets of bytecodes, and how far their line is from the first, if they have one. See
/// `Objects/locations.md` in Python.
fn locations(table: &[u8]) -> impl Iterator<Item = (Range<u64>, Option<i64>)> {
    let (mut lines, mut end) = (0, 0);
    table.chunk_by(|_, next| next & 0x80 == 0).map(move |entry| {
        let kind = entry[0] >> 3 & 15;
        lines += match kind {
            code @ 10..=12 => i64::from(code - 10),
            13 | 14 => {
                let length = entry[1..].iter().take(5).position(|byte| byte & 64 == 0).map_or(0, |it| it + 1);
                let value =
                    entry[1..=length].iter().rev().fold(0, |sum, byte| sum << 6 | i64::from(byte & 63));
                if value & 1 == 0 { value >> 1 } else { -(value >> 1) }
            }
            _ => 0,
        };
        let start = end;
        end += 2 * (u64::from(entry[0] & 7) + 1);
        (start..end, (kind != 15).then_some(lines))
    })
}

pub(super) const NAME: &str = "Python";
pub(super) const INTERPRETER: &str = "_PyEval_EvalFrameDefault";
pub(super) const CO_OPTIMIZED: u8 = 1;
const INSTRUCTIONS_MAX: u64 = 1 << 20;
/// The low bits of a reference in a frame.
const REFERENCE_TAGS: u64 = 3;
const COPIES_MAX: u64 = 8192;
const CODE_PAGES_MAX: usize = 8;
const RECALLED_BYTES_MAX: u64 = 8192;
const SOURCES_MAX: usize = 2000;
