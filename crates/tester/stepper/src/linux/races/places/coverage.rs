//! Measures the [`Coverage`](crate::Coverage) of a host's programs, with *probes* that remove themselves.
//!
//! The first probe is at a program's entry, where its libraries are loaded. [`compiled`] code then gets one
//! for each part of a line. An interpreter gets [`stubs`], which trap at the bytecodes that [`python`] or
//! [`java`] has marked.
//!
//! **Invariant.** A probe takes no virtual time, draws no random number, and ends no turn.

mod compiled;
mod java;
mod python;
mod stubs;

use std::ops::Range;
use std::path::PathBuf;

use libc::c_int;
use ovid_sorted::SortedMap;

use self::compiled::Lines;
use self::java::JavaLines;
use self::python::PythonLines;
use super::dispatch::Interpreter;
use super::runtime::Runtime;
use super::text::{PROBE, Site};
use crate::coverage::Run;
use crate::host::tracee::Tracee;
use crate::host::view::View;
use crate::linux::kernel::language::Language;

/// By process.
#[derive(Clone, Default)]
pub(crate) struct Probes(SortedMap<i32, State>);

/// A process that has stopped.
pub(crate) struct Subject<'a> {
    pub(crate) process: i32,
    pub(crate) tracee: Tracee,
    pub(crate) view: &'a View,
    /// As for [`Runtime::of`].
    pub(crate) executable: &'a dyn Fn() -> (PathBuf, PathBuf),
    /// The working directory of the host's first program.
    pub(crate) folder: &'a dyn Fn() -> PathBuf,
}

#[derive(Clone)]
enum State {
    /// It has a probe at its entry, and perhaps the memory for stubs.
    Loading {
        entry: Site,
        has_memory: bool,
    },
    Compiled(Vec<Lines>),
    Python(Box<PythonLines>),
    /// The JVM generates its interpreter later.
    StartingJava,
    Java(Box<JavaLines>),
}

impl Probes {
    /// Whether a new program is measured, and the addresses that it then needs for code and data.
    pub(crate) fn needs(language: Language) -> Option<Range<u64>> {
        let run = Run::current()?;
        match language {
            Language::Compiled => Some(0..0),
            Language::Python | Language::Java => run.is_thorough().then_some(stubs::MEMORY),
            Language::OtherInterpreted => {
                run.omit("Programs in Node.js, Ruby and PyPy are not measured.");
                None
            }
        }
    }

    /// Call this before a program's first instruction, if it [`Self::needs`] that.
    pub(crate) fn begin(&mut self, process: i32, tracee: Tracee, entry: u64, has_memory: bool) {
        let mut original = 0;
        let set = |byte| {
            original = byte;
            Some(PROBE)
        };
        if tracee.edit_byte(entry, set) {
            self.0.insert(process, State::Loading { entry: (entry, original), has_memory });
        }
    }

    /// A child has its parent's memory, with the probes.
    pub(crate) fn inherit(&mut self, parent: i32, child: i32) {
        if let Some(state) = self.0.get(&parent).cloned() {
            self.0.insert(child, state);
        }
    }

    pub(crate) fn forget(&mut self, process: i32) {
        self.0.remove(&process);
    }

    /// Puts back the probes that a process has reached.
    pub(crate) fn renew(&mut self, process: i32, tracee: Tracee) {
        match self.0.get_mut(&process) {
            Some(State::Compiled(files)) => files.iter().for_each(|it| it.renew(tracee)),
            Some(State::Python(lines)) => lines.renew(tracee),
            Some(State::Java(lines)) => lines.renew(tracee),
            _ => {}
        }
    }

    /// Whether a stop with this status can be at a probe.
    pub(crate) fn may_cause(&self, process: i32, status: c_int) -> bool {
        match status >> 8 {
            libc::SIGILL => self.0.contains_key(&process),
            libc::SIGTRAP => matches!(self.0.get(&process), Some(State::Python(_) | State::Java(_))),
            _ => false,
        }
    }

    /// Returns whether a probe has caused the stop. The thread can then continue.
    pub(crate) fn visit(&mut self, subject: &Subject<'_>) -> bool {
        let tracee = subject.tracee;
        let (Some(state), Some(mut registers)) = (self.0.get_mut(&subject.process), tracee.registers())
        else {
            return false;
        };
        match state {
            &mut State::Loading { entry: (address, original), has_memory } => {
                let is_ours = registers.rip == address && tracee.edit_byte(address, |_| Some(original));
                if is_ours {
                    *state = State::at_entry(subject, has_memory);
                }
                is_ours
            }
            State::Compiled(files) => files.iter().any(|it| it.visit(tracee, registers.rip)),
            State::Python(lines) => lines.visit(subject, &mut registers) && tracee.set_registers(&registers),
            State::StartingJava => false,
            State::Java(lines) => lines.visit(tracee, &mut registers) && tracee.set_registers(&registers),
        }
    }

    /// Whether [`Self::start_java`] is due, because a JVM may be about to load the user's classes.
    pub(crate) fn awaits(&self, process: i32, opened: &[u8]) -> bool {
        matches!(self.0.get(&process), Some(State::StartingJava))
            && [&b".class"[..], b".jar", b".java"].iter().any(|it| opened.ends_with(it))
    }

    pub(crate) fn start_java(
        &mut self,
        process: i32,
        tracee: Tracee,
        view: &View,
        executable: &(PathBuf, PathBuf),
    ) {
        let runtime = Runtime::of(tracee, view, executable);
        if let Runtime::Interpreted(Interpreter::HotSpot(jvm)) = runtime
            && let Some(lines) = JavaLines::install(tracee, jvm)
        {
            self.0.insert(process, State::Java(Box::new(lines)));
        }
    }
}

impl State {
    fn at_entry(subject: &Subject<'_>, has_memory: bool) -> Self {
        let (tracee, nothing) = (subject.tracee, Self::Compiled(Vec::new()));
        let Some(run) = Run::current() else { return nothing };
        match Runtime::of(tracee, subject.view, &(subject.executable)()) {
            Runtime::Compiled(_) if has_memory => Self::StartingJava,
            Runtime::Compiled(files) => {
                Self::Compiled(files.iter().filter_map(|it| Lines::plant(tracee, it, &run)).collect())
            }
            Runtime::Interpreted(Interpreter::Python(python))
                if has_memory && python.has_inline_bytecode() =>
            {
                PythonLines::install(tracee, python).map_or(nothing, |it| Self::Python(Box::new(it)))
            }
            Runtime::Interpreted(_) | Runtime::Unknown(_) => {
                run.omit(python::UNKNOWN);
                nothing
            }
        }
    }
}
