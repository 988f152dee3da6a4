//! Finds the dispatch table of Python's interpreter, and the line that a thread executes.
//!
//! The layout of code objects changes with every version, so it is read from the members of their type.

use std::ops::Range;
use std::rc::Rc;

use libc::user_regs_struct;
use ovid_sorted::{SortedMap, SortedSet};

use super::elf::Loaded;
use super::{STUB_MEMORY, Table, describe, read_text, read_word};
use crate::files::PAGE;
use crate::host::tracee::Tracee;
use crate::linux::races::visits::Visit;

pub(super) struct Python {
    pub(super) table: Table,
    /// The runtime's state, which contains the GIL.
    pub(super) gil: Range<u64>,
    code_type: u64,
    frame_type: u64,
    /// The offsets of the members of code objects and frames.
    members: SortedMap<String, u64>,
    /// Since 3.11, the bytecode follows a code object at this offset.
    bytecode_offset: Option<u64>,
    /// The size of the header of an ASCII string.
    text_offset: u64,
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
    pub(super) fn has_inline_bytecode(&self) -> bool {
        self.bytecode_offset.is_some() && self.members.contains_key("co_flags")
    }

    /// Where a code object has its type and its flags, relative to its bytecode, and that type.
    pub(super) fn header_before_bytecode(&self) -> (i32, i32, u64) {
        let relative = |offset: u64| offset.wrapping_sub(self.bytecode_offset.unwrap_or(0)) as i32;
        (relative(OB_TYPE), relative(self.members["co_flags"]), self.code_type)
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
        (word(OB_TYPE)? == self.code_type).then_some(())?;
        Some(Code {
            address,
            bytecode: bytecode..bytecode + 2 * word(OB_SIZE)?.min(INSTRUCTIONS_MAX),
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
            let [_, kind, count] = tracee.read_words(tuple).ok()?;
            let items = tuple.wrapping_add(read_word(tracee, kind, TP_BASICSIZE)?);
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
        let version = program.export("Py_Version").and_then(|it| read_word(tracee, it.start, 0));
        Some(Self {
            table: redirected_table(tracee).or_else(|| find_table(tracee, program))?,
            gil: program.export("_PyRuntime")?,
            code_type,
            frame_type,
            members: members(tracee, code_type).chain(members(tracee, frame_type)).collect(),
            bytecode_offset: version.and_then(|_| read_word(tracee, code_type, TP_BASICSIZE)),
            text_offset: if version >= Some(0x030c_0000) { 40 } else { 48 },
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
            .or_else(|| candidates.find_map(|pointer| self.explore(tracee, known, pointer, opcode)));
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
        let first_line = || tracee.read_u32(address.wrapping_add(*self.members.get("co_firstlineno")?)).ok();
        let source = Source {
            file: self.text(tracee, address, "co_filename")?,
            function: self.text(tracee, address, "co_name")?,
            lines: first_line().zip(self.line_table(tracee, address)),
        };
        let visit = self.visit(&source, address, offset);
        let is_small = source.lines.as_ref().is_none_or(|it| it.1.len() as u64 <= RECALLED_BYTES_MAX);
        if is_small && let Some(code) = self.code_starting_at(tracee, pointer.wrapping_sub(offset)) {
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
                let code = (page + 8 * word as u64).checked_sub(OB_TYPE)?;
                let offset = (pointer - code).checked_sub(start)?;
                return (offset / 2 < read_word(tracee, code, OB_SIZE)?).then_some((code, offset));
            }
            end = page;
        }
        None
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
        let object = read_word(tracee, code, *member)?;
        let length = read_word(tracee, object, OB_SIZE)?.min(INSTRUCTIONS_MAX);
        tracee.read(object.wrapping_add(32), length as usize).ok()
    }

    fn text(&self, tracee: Tracee, code: u64, member: &str) -> Option<String> {
        let object = read_word(tracee, code, *self.members.get(member)?)?;
        let [_, _, length, _, state] = tracee.read_words(object).ok()?;
        let width = (state >> 2 & 7).clamp(1, 4) as usize;
        // Other strings than ASCII have two more words, or three before 3.12.
        let header = if state & 64 == 0 { 2 * self.text_offset - 24 } else { self.text_offset };
        let bytes = tracee.read(object.wrapping_add(header), length.min(1024) as usize * width).ok()?;
        let number = |bytes: &[u8]| bytes.iter().rev().fold(0, |sum, &byte| sum << 8 | u32::from(byte));
        Some(bytes.chunks(width).filter_map(|it| char::from_u32(number(it))).collect())
    }
}

/// The table, if it leads to the stubs of [`coverage`](super::coverage).
fn redirected_table(tracee: Tracee) -> Option<Table> {
    let address = read_word(tracee, STUB_MEMORY.start, 0)?;
    Some((address, tracee.read_words(address).ok()?))
}

/// The table has 256 addresses of code. Many differ, and most are in the interpreter's main function, or in
/// the part of it that the compiler has moved away as cold.
fn find_table(tracee: Tracee, program: &Loaded) -> Option<Table> {
    let (text, main) = (program.section(".text")?, program.export(INTERPRETER)?);
    [".data.rel.ro", ".data", ".rodata"].iter().find_map(|name| {
        let section = program.section(name)?;
        let start = section.start.checked_next_multiple_of(32)?;
        let bytes = tracee.read(start, section.end.checked_sub(start)?.min(1 << 24) as usize).ok()?;
        let words = bytes.as_chunks().0;
        // An array of this size is aligned to 16 bytes or more. Opcode 0 and the last ones are never
        // executed.
        let candidates = (0..words.len()).step_by(2).filter_map(|at| {
            let entries: &[[u8; 8]; 256] = words[at..].first_chunk()?;
            entries.iter().all(|&it| text.contains(&u64::from_le_bytes(it))).then_some(())?;
            let entries = entries.map(u64::from_le_bytes);
            let inside: SortedSet<_> = entries.iter().filter(|it| main.contains(it)).collect();
            (inside.len() >= HANDLERS_MIN).then_some((inside.len(), (start + 8 * at as u64, entries)))
        });
        candidates.max_by_key(|(count, _)| *count).map(|(_, table)| table)
    })
}

/// The names and offsets in a type's array of `PyMemberDef`.
fn members(tracee: Tracee, kind: u64) -> impl Iterator<Item = (String, u64)> {
    let array = read_word(tracee, kind, TP_MEMBERS).unwrap_or(0);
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
const OB_TYPE: u64 = 8;
const OB_SIZE: u64 = 16;
const TP_BASICSIZE: u64 = 32;
const TP_MEMBERS: u64 = 240;
const HANDLERS_MIN: usize = 60;
const CODE_PAGES_MAX: usize = 8;
const RECALLED_BYTES_MAX: u64 = 8192;
const SOURCES_MAX: usize = 2000;
