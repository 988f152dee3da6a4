//! The lines of Python 3.11 and later.
//!
//! The stubs trap when a module begins, and the bytecodes of all its functions are then marked. Before that,
//! the first few bytecodes of the process trap anyway, to show where the interpreter keeps its position.

use std::ops::Range;
use std::path::Path;
use std::rc::Rc;

use libc::user_regs_struct;
use ovid_sorted::{SortedMap, SortedSet};

use super::Subject;
use super::stubs::{self, MEMORY, MOV, Position, Stubs};
use crate::coverage::{LineId, Run};
use crate::host::tracee::Tracee;
use crate::linux::races::places::python::{CO_OPTIMIZED, Code, Python};
use crate::linux::races::places::redirect;

#[derive(Clone)]
pub(super) struct PythonLines {
    python: Rc<Python>,
    stage: Stage,
    /// By the addresses of their bytecodes. Python may have freed any of them.
    marked: SortedMap<u64, Rc<Marked>>,
    modules_left: u32,
}

#[derive(Clone)]
enum Stage {
    Calibrating { candidates: Vec<Position>, opcodes: SortedSet<u8> },
    Measuring(Position, Stubs),
    Abandoned,
}

struct Marked {
    code: Code,
    lines: Vec<(Range<u64>, u32, LineId)>,
}

impl PythonLines {
    pub(super) fn install(tracee: Tracee, python: Rc<Python>) -> Option<Self> {
        tracee.write_words(MEMORY.start, &[python.table.0]).ok()?;
        tracee.write(TRAPS, &[[0xcc, 0x90]; 256].concat()).ok()?;
        redirect(tracee, (python.table.0, std::array::from_fn(|opcode| TRAPS + 2 * opcode as u64)))?;
        let stage = Stage::Calibrating { candidates: Position::all().collect(), opcodes: SortedSet::new() };
        Some(Self { python, stage, marked: SortedMap::new(), modules_left: MODULES_MAX })
    }

    /// Returns whether the trap is ours. The registers are then those with which the thread continues.
    pub(super) fn visit(&mut self, subject: &Subject<'_>, registers: &mut user_regs_struct) -> bool {
        let tracee = subject.tracee;
        let Stage::Measuring(position, stubs) = &self.stage else { return self.calibrate(tracee, registers) };
        if stubs.leave(tracee, registers).is_none() {
            return false;
        }
        let Some(address) = position.value(tracee, registers) else { return true };
        if let Some(module) = self.python.code_starting_at(tracee, address).filter(|it| !it.is_function()) {
            self.add_module(subject, module);
        }
        self.reach(tracee, address);
        true
    }

    pub(super) fn renew(&self, tracee: Tracee) {
        for marked in self.marked.keys().filter_map(|&start| self.current(tracee, start)) {
            stubs::mark(tracee, marked.code.bytecode.clone(), |address| marked.line_at(address).is_some());
        }
    }

    fn calibrate(&mut self, tracee: Tracee, registers: &mut user_regs_struct) -> bool {
        let (Stage::Calibrating { candidates, opcodes }, python) = (&mut self.stage, &self.python) else {
            return false;
        };
        let offset = registers.rip.wrapping_sub(TRAPS);
        let Some(opcode) = u8::try_from(offset / 2).ok().filter(|_| offset % 2 == 1) else { return false };
        registers.rip = python.table.1[usize::from(opcode)];
        candidates
            .retain(|it| it.value(tracee, registers).is_some_and(|at| python.is_at(tracee, at, opcode)));
        opcodes.insert(opcode);
        match candidates.first() {
            Some(_) if opcodes.len() < CALIBRATING_OPCODES => {}
            Some(&position) => self.measure(tracee, position, &self.test_for_module(position)),
            None => self.abandon(tracee),
        }
        true
    }

    fn measure(&mut self, tracee: Tracee, position: Position, test: &[u8]) {
        match Stubs::install(tracee, &[self.python.table], position, test) {
            Some(stubs) => self.stage = Stage::Measuring(position, stubs),
            None => self.abandon(tracee),
        }
    }

    fn abandon(&mut self, tracee: Tracee) {
        redirect(tracee, self.python.table);
        self.stage = Stage::Abandoned;
        Run::current().inspect(|run| run.omit(UNKNOWN));
    }

    /// Whether the bytecode is the first of a code object that is no function's.
    fn test_for_module(&self, position: Position) -> Vec<u8> {
        let (kind, flags, code_type) = self.python.header_before_bytecode();
        #[rustfmt::skip]
        return [
            &position.instruction(MOV)[..],
            &[0x81, 0xb8], &kind.to_le_bytes(), &(code_type as u32).to_le_bytes(),  // cmp dword [rax + kind], ...
            &[0x75, 17, 0xf6, 0x80], &flags.to_le_bytes(), &[CO_OPTIMIZED],         // jne end; test byte [rax + flags], ...
            &[0x75, 8, 0x80, 0x3c, 0x25], &(IGNORES_MODULES as u32).to_le_bytes(), &[0], // jne end; cmp byte [...], 0
        ].concat();
    }

    fn add_module(&mut self, subject: &Subject<'_>, module: Code) {
        let (tracee, Some(run)) = (subject.tracee, Run::current()) else { return };
        self.modules_left = self.modules_left.saturating_sub(1);
        if self.modules_left == 0 {
            // A loop of `eval` would crawl.
            let _ = tracee.write(IGNORES_MODULES, &[1]);
            run.omit("A Python process has run so many modules or `eval`s that later ones are not measured.");
        }
        let Some(path) = self.python.file_of(tracee, &module).filter(|it| is_users(it)) else { return };
        let file =
            Path::new(&path).strip_prefix((subject.folder)()).ok().and_then(Path::to_str).unwrap_or(&path);
        // A class's body is a part of its module.
        let mut pending =
            Vec::from_iter(self.current(tracee, module.bytecode.start).is_none().then_some(module));
        for _ in 0..FUNCTIONS_MAX {
            let Some(code) = pending.pop() else { break };
            pending.extend(self.python.nested(tracee, &code));
            let (parts, mut table) = (self.python.lines_of(tracee, &code), run.table());
            let lines =
                parts.into_iter().filter_map(|(at, number)| Some((at, number, table.line(file, number)?)));
            let lines = lines.collect::<Vec<_>>().into_iter().filter(|it| run.load(&mut table, it.2));
            let marked = Marked { lines: lines.collect(), code };
            stubs::mark(tracee, marked.code.bytecode.clone(), |address| marked.line_at(address).is_some());
            let stale: Vec<_> = self.marked.range(marked.code.bytecode.clone()).map(|it| *it.0).collect();
            for start in stale {
                self.marked.remove(&start);
            }
            self.marked.insert(marked.code.bytecode.start, Rc::new(marked));
        }
    }

    fn reach(&self, tracee: Tracee, address: u64) {
        let marked = self.current(tracee, address);
        let Some((marked, &(_, number, line))) = marked.and_then(|it| Some((it, it.line_at(address)?)))
        else {
            return stubs::mark(tracee, address..address + 1, |_| false);
        };
        Run::current().inspect(|run| _ = run.reach(line));
        for (addresses, ..) in marked.lines.iter().filter(|it| it.1 == number) {
            stubs::mark(tracee, addresses.clone(), |_| false);
        }
    }

    /// The marked code that has a bytecode, if it still exists.
    fn current(&self, tracee: Tracee, address: u64) -> Option<&Marked> {
        let (&start, marked) = self.marked.range(..=address).next_back()?;
        let is_alive = || self.python.code_starting_at(tracee, start).as_ref() == Some(&marked.code);
        (marked.code.bytecode.contains(&address) && is_alive()).then_some(marked)
    }
}

impl Marked {
    fn line_at(&self, address: u64) -> Option<&(Range<u64>, u32, LineId)> {
        self.lines
            .get(self.lines.partition_point(|it| it.0.end <= address))
            .filter(|it| it.0.contains(&address))
    }
}

/// What ovid adds to a host is in folders with its name.
fn is_users(path: &str) -> bool {
    !(crate::Frame::is_standard_python(path)
        || path.starts_with('<')
        || ["-packages/", "/.ovid"].iter().any(|it| path.contains(it)))
}

pub(super) const UNKNOWN: &str = "A program's Python is not measured. It needs version 3.11 or later, an executable whose name begins with \
     `python`, and a build that ovid recognises and that has the GIL.";
/// The first word has the address of the table.
const IGNORES_MODULES: u64 = MEMORY.start + 8;
const TRAPS: u64 = MEMORY.start + 16;
const CALIBRATING_OPCODES: usize = 8;
const MODULES_MAX: u32 = 50_000;
const FUNCTIONS_MAX: usize = 100_000;
