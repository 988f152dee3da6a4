//! The places at which the threads of a process trap, so that they can be [held](super::preemption).
//!
//! Compiled code gets [`breakpoints`] in the functions that its [`executable`] lists as the program's own. An
//! interpreter's own code says nothing about the program's, so its [`dispatch`] counts bytecodes instead, and
//! [`python`] or [`hotspot`] says where they are from. Either way a place traps once, and is armed again
//! later. The more often it is visited, the longer that takes, so rare paths get most of the holds.
//!
//! **Invariant.** Whatever is read from the program is untrusted. If it makes no sense, there are no places.

mod breakpoints;
mod dispatch;
mod elf;
mod executable;
mod go;
mod hotspot;
mod instructions;
mod python;

use std::path::{Path, PathBuf};
use std::rc::Rc;

use libc::user_regs_struct;

use self::breakpoints::Breakpoints;
use self::dispatch::{Counters, Interpreter, Stubs};
use self::elf::Loaded;
use self::hotspot::HotSpot;
use self::python::Python;
use super::language;
use super::threads::ThreadTable;
use super::visits::{Errand, Trap};
use crate::host::tracee::Tracee;
use crate::host::view::View;
use crate::shared::random::Random;
use crate::{Focus, Notice};

#[derive(Clone)]
pub(super) struct Places {
    kind: Kind,
    /// How often they have been tended.
    ticks: u64,
    /// How many places may be armed, in thousandths.
    credit: u64,
}

/// The address of an interpreter's table, and its handler for each opcode.
type Table = (u64, [u64; 256]);

#[derive(Clone)]
enum Kind {
    None,
    Compiled(Breakpoints),
    /// The interpreter may not have its tables yet.
    Starting(Interpreter),
    /// The stepper is mapping the memory for them.
    Unmapped(Box<Stubs>),
    Interpreted(Box<Counters>),
    /// The user has yet to be told that this runtime is not understood.
    Unknown(&'static str),
}

impl Places {
    /// `executable` is a path that opens the program, and the one that its mappings have.
    pub(super) fn of(
        tracee: Tracee,
        view: &View,
        executable: &(PathBuf, PathBuf),
        focus: Option<Focus>,
    ) -> Self {
        let mut kind = Kind::of(tracee, view, executable).unwrap_or(Kind::None);
        if let (Kind::Compiled(code), Some(focus)) = (&mut kind, focus) {
            code.set_focus(focus);
        }
        Self { kind, ticks: 0, credit: CREDIT_MAX }
    }

    /// Arms the places that are due. No thread of the process may be running.
    pub(super) fn tend(
        &mut self,
        threads: ThreadTable<'_>,
        tracee: Tracee,
        random: &Random,
    ) -> Option<Errand> {
        self.ticks += 1;
        // The cost grows with the square root of a run's length.
        self.credit = CREDIT_MAX.min(self.credit + 40_000 / self.ticks.isqrt().max(20));
        let count_max = self.credit / 1000;
        match &mut self.kind {
            Kind::None => {}
            Kind::Compiled(code) => self.credit -= 1000 * code.arm(tracee, self.ticks, count_max, random),
            Kind::Interpreted(counters) => self.credit -= 1000 * counters.arm(tracee, count_max),
            Kind::Starting(Interpreter::HotSpot(_)) if !has_java_threads(threads, tracee, self.ticks) => {}
            Kind::Starting(interpreter) => {
                let tables = interpreter.tables(tracee);
                let unknown = Kind::Unknown(interpreter.name());
                if tables.is_empty() {
                    if self.ticks > START_TICKS_MAX {
                        self.kind = unknown;
                    }
                } else if let Some(stubs) = Stubs::new(interpreter.clone(), tables) {
                    let memory = stubs.memory();
                    self.kind = Kind::Unmapped(Box::new(stubs));
                    return Some(Errand::Map(memory));
                } else {
                    self.kind = unknown;
                }
            }
            Kind::Unmapped(_) => unreachable!("an errand is completed at once"),
            Kind::Unknown(name) => {
                let notice = Notice::Unpreempted(format!("runs on an unknown build of {name}"));
                self.kind = Kind::None;
                return Some(Errand::Tell(notice));
            }
        }
        None
    }

    /// Completes an [`Errand::Map`].
    pub(super) fn install(&mut self, tracee: Tracee, is_mapped: bool, random: &Random, focus: Option<Focus>) {
        let Kind::Unmapped(stubs) = std::mem::replace(&mut self.kind, Kind::None) else {
            unreachable!("only stubs need memory")
        };
        let unknown = Kind::Unknown(stubs.name());
        let counters = is_mapped.then(|| stubs.install(tracee, random.number(), focus)).flatten();
        self.kind = counters.map(Box::new).map_or(unknown, Kind::Interpreted);
    }

    pub(super) fn arm_focus(&mut self, tracee: Tracee, random: &Random) {
        match &mut self.kind {
            Kind::Compiled(code) => code.arm_focus(tracee, random),
            Kind::Interpreted(counters) => counters.arm_focus(tracee),
            _ => {}
        }
    }

    /// The address of each breakpoint, and the byte that it replaces.
    #[cfg(feature = "gdb")]
    pub(super) fn replaced_code(&self) -> Vec<(u64, u8)> {
        if let Kind::Compiled(code) = &self.kind { code.replaced_code() } else { Vec::new() }
    }

    pub(super) fn exist(&self) -> bool {
        matches!(self.kind, Kind::Compiled(_) | Kind::Interpreted(_))
    }

    /// Arms places on the paths that have run lately, so that the next thread there traps a few times.
    pub(super) fn provoke(&mut self, tracee: Tracee, random: &Random) {
        match &mut self.kind {
            Kind::Compiled(code) => code.provoke(tracee, self.ticks, random),
            Kind::Interpreted(counters) => counters.provoke(tracee, random),
            _ => {}
        }
    }

    /// Recognises a trap, and changes the registers to those with which the thread continues.
    pub(super) fn visit(
        &mut self,
        tracee: Tracee,
        registers: &mut user_regs_struct,
        random: &Random,
    ) -> Trap {
        match &mut self.kind {
            Kind::Compiled(code) => code.visit(tracee, registers, self.ticks, random),
            Kind::Interpreted(counters) => counters.visit(tracee, registers, random),
            _ => Trap::Other,
        }
    }
}

impl Kind {
    fn of(tracee: Tracee, view: &View, (link, path): &(PathBuf, PathBuf)) -> Option<Self> {
        let mappings = tracee.mappings();
        let library = |prefix: &str| {
            let name = |path: &Path| Some(path.file_name()?.to_str()?.starts_with(prefix));
            let mapping = mappings
                .iter()
                .find(|it| it.inode != 0 && it.offset == 0 && name(&view.shown(&it.path)) == Some(true))?;
            Loaded::open(&mapping.path, mapping)
        };
        if let Some(jvm) = library(language::JVM_LIBRARY) {
            let interpreter = HotSpot::of(tracee, &jvm).map(Rc::new).map(Interpreter::HotSpot);
            return Some(interpreter.map_or(Self::Unknown(hotspot::NAME), Self::Starting));
        }
        let program = library(language::PYTHON_LIBRARY)
            .or_else(|| Loaded::open(link, mappings.iter().find(|it| it.path == *path)?))?;
        if program.export(python::INTERPRETER).is_some() {
            let interpreter = Python::of(tracee, &program).map(Rc::new).map(Interpreter::Python);
            return Some(interpreter.map_or(Self::Unknown(python::NAME), Self::Starting));
        }
        if language::copies_own_code(|name| program.export(name).is_some()) {
            return None;
        }
        Breakpoints::new(program.executable()?, program.bias).map(Self::Compiled)
    }
}

/// The addresses of the functions through which a Go program can poll without a call. `executable` is as for
/// [`Places::of`].
pub(super) fn polling_functions(tracee: Tracee, (link, path): &(PathBuf, PathBuf)) -> Vec<u64> {
    let find = || {
        let program = Loaded::open(link, tracee.mappings().iter().find(|it| it.path == *path)?)?;
        program.section(language::GO_SECTION)?;
        Some(
            program
                .executable()?
                .polling_functions()
                .iter()
                .map(|it| it.wrapping_add(program.bias))
                .collect(),
        )
    };
    find().unwrap_or_default()
}

/// Whether a JVM has a thread that is younger than those of its own start, during which each method would
/// trap in vain. Java 8 has no thread that marks the end of the start.
fn has_java_threads(threads: ThreadTable<'_>, tracee: Tracee, ticks: u64) -> bool {
    let threads = || threads.tasks.values().filter(|task| task.tracee == tracee);
    match threads().find(|task| task.name.as_deref() == Some("Common-Cleaner")) {
        Some(last) => threads().any(|task| task.id > last.id),
        None => ticks > START_TICKS_MAX / 2,
    }
}

/// How a place is shown. The names come from the program.
fn describe(file: &str, line: u64, function: &str) -> String {
    let plain = |name: &str| name.chars().filter(|it| !it.is_control()).take(80).collect::<String>();
    let file = plain(file.rsplit('/').next().unwrap_or_default());
    match (line, function) {
        (0, _) => plain(function),
        (_, "") => format!("{file}:{line}"),
        _ => format!("{file}:{line} in {}", plain(function)),
    }
}

fn read_word(tracee: Tracee, base: u64, offset: u64) -> Option<u64> {
    tracee.read_words(base.wrapping_add(offset)).ok().map(|[word]| word)
}

fn read_text(tracee: Tracee, address: u64) -> Option<String> {
    Some(String::from_utf8_lossy(&tracee.read_string(address).ok()?).into_owned())
}

const CREDIT_MAX: u64 = 128_000;
const START_TICKS_MAX: u64 = 200;
