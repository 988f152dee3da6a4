//! The places at which the threads of a process trap, so that they can be [held](super::preemption).
//!
//! Compiled code gets [`breakpoints`] in the functions that its [`executable`] lists as the program's own. An
//! interpreter's own code says nothing about the program's, so its [`dispatch`] counts bytecodes instead, and
//! [`python`] or [`hotspot`] says where they are from. Either way a place traps once, and is armed again
//! later. The more often it is visited, the longer that takes, so rare paths get most of the holds. Only the
//! places of a [`watch`] trap at every visit, and those that are [`traced`], such as the [`late_sites`].
//!
//! [`coverage`] reads the same programs, to find the lines that run.
//!
//! **Invariant.** Whatever is read from the program is untrusted. If it makes no sense, there are no places.

mod breakpoints;
mod coverage;
mod dispatch;
mod elf;
mod executable;
mod go;
mod hotspot;
mod instructions;
mod late_sites;
mod python;
mod runtime;
mod sources;
mod symbols;
mod text;
mod traced;
mod watch;
mod zones;

use std::ops::Range;
use std::path::PathBuf;

use libc::user_regs_struct;

use self::breakpoints::{Breakpoints, Stop};
pub(crate) use self::coverage::{Probes, Subject};
use self::dispatch::{Counters, Interpreter, Stubs};
use self::runtime::Runtime;
pub(crate) use self::runtime::polling_functions;
use self::text::Change;
use self::traced::Traced;
use self::watch::Watch;
use super::visits::{Interest, Provocation, Request, Tracing, Trap};
use crate::host::tracee::Tracee;
use crate::host::view::View;
use crate::linux::kernel::threads::ThreadTable;
use crate::shared::BASE;
use crate::shared::random::Random;
use crate::{Focus, Notice};

#[derive(Clone)]
pub(super) struct Places {
    kind: Kind,
    watch: Watch,
    traced: Option<Traced>,
    /// How often they have been armed.
    ticks: u64,
    /// How many places may be armed, in thousandths.
    credit: u64,
}

/// The address of an interpreter's table, and its handler for each opcode.
type Table = (u64, [u64; 256]);

#[derive(Clone)]
enum Kind {
    None,
    /// The executable and the user's libraries.
    Compiled(Vec<Breakpoints>),
    /// The interpreter may not have its tables yet.
    Starting(Interpreter),
    /// The stepper is mapping the memory for them.
    Unmapped(Box<Stubs>),
    Interpreted(Box<Counters>),
    /// The user has yet to be told that this runtime is not understood.
    Unknown(&'static str),
}

impl Places {
    /// `executable` is a path that opens the program, and the one that its mappings have. `interest` is told
    /// whether the program is in Go.
    pub(crate) fn of(
        tracee: Tracee,
        view: &View,
        executable: &(PathBuf, PathBuf),
        focus: Option<Focus>,
        interest: impl FnOnce(bool) -> Interest,
        random: &Random,
    ) -> Self {
        let runtime = Runtime::of(tracee, view, executable);
        let watch = Watch::new(interest(runtime.is_go()));
        let kind = Kind::of(runtime, Stop { tracee, tick: 0, random }, &watch, focus);
        Self { kind, watch, traced: None, ticks: 0, credit: CREDIT_MAX }
    }

    /// Arms the places that are due. No thread of the process may be running.
    pub(crate) fn arm(
        &mut self,
        threads: ThreadTable<'_>,
        tracee: Tracee,
        random: &Random,
    ) -> Option<Request> {
        self.ticks += 1;
        // The cost grows with the square root of a run's length.
        self.credit = CREDIT_MAX.min(self.credit + 40_000 / self.ticks.isqrt().max(20));
        let count_max = self.credit / 1000;
        match &mut self.kind {
            Kind::None => {}
            Kind::Compiled(files) => {
                let stop = Stop { tracee, tick: self.ticks, random };
                // The first file must not take all of the credit.
                let count = files.len();
                for index in (0..count).map(|it| (it + self.ticks as usize) % count) {
                    self.credit -= 1000 * files[index].arm(stop, &self.watch, self.credit / 1000);
                }
            }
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
                    return Some(Request::Map(memory));
                } else {
                    self.kind = unknown;
                }
            }
            Kind::Unmapped(_) => unreachable!("a request is completed at once"),
            Kind::Unknown(name) => {
                let notice = Notice::Unpreempted(format!("runs on an unknown build of {name}"));
                self.kind = Kind::None;
                return Some(Request::Notice(notice));
            }
        }
        None
    }

    /// Completes a [`Request::Map`].
    pub(crate) fn install(&mut self, tracee: Tracee, is_mapped: bool, random: &Random, focus: Option<Focus>) {
        let Kind::Unmapped(stubs) = std::mem::replace(&mut self.kind, Kind::None) else {
            unreachable!("only stubs need memory")
        };
        let unknown = Kind::Unknown(stubs.name());
        let counters = is_mapped.then(|| stubs.install(tracee, random.number(), focus)).flatten();
        self.kind = counters.map(Box::new).map_or(unknown, Kind::Interpreted);
    }

    pub(crate) fn arm_focus(&mut self, tracee: Tracee, random: &Random) {
        match &mut self.kind {
            Kind::Compiled(files) => files.iter_mut().for_each(|it| it.arm_focus(tracee, random)),
            Kind::Interpreted(counters) => counters.arm_focus(tracee),
            _ => {}
        }
    }

    /// Makes places trap anew. Places that do not exist yet are not traced.
    pub(crate) fn set_traced(&mut self, tracee: Tracee, tracing: Option<Tracing>) {
        let is_late = |tracing| matches!(tracing, Some(Tracing::Line { .. }));
        let mut visits = tracing.map(Traced::new);
        match &mut self.kind {
            Kind::Compiled(files) => files.iter_mut().for_each(|it| it.set_traced(tracee, visits.as_mut())),
            // An interpreter shows no locks, and would have to find the line again.
            Kind::Interpreted(_)
                if is_late(tracing) && is_late(self.traced.as_ref().map(|it| it.tracing)) =>
            {
                return;
            }
            Kind::Interpreted(counters) => counters.set_traced(tracee, visits.is_some()),
            _ => return,
        }
        self.traced = visits;
    }

    pub(crate) fn are_traced(&self) -> bool {
        self.traced.is_some()
    }

    /// Lets so many more places be armed.
    pub(crate) fn grant(&mut self, count: u64) {
        self.credit = CREDIT_MAX.min(self.credit + 1000 * count);
    }

    pub(crate) fn note_thread(&mut self) {
        self.watch.note_thread();
    }

    /// Says whether the latest visit to a watched place has offered its strategy a choice.
    pub(crate) fn note_use(&mut self, address: u64, is_useful: bool) {
        self.watch.note_use(address, is_useful);
    }

    /// Call this when the running thread is held, so that the others trap at its place too.
    pub(super) fn keep(&mut self, tracee: Tracee) {
        self.watch.renew(tracee);
    }

    /// Lets a thread that has been held continue at an address.
    pub(crate) fn release(&mut self, tracee: Tracee, address: u64) {
        self.watch.renew(tracee);
        let Kind::Compiled(files) = &self.kind else { return };
        let site = files.iter().find_map(|it| Some(it.code.site(it.code.place_at(address)?.0)));
        if let Some(site) = site.filter(|&it| self.watch.contains(address) && Change::Disarm.make(tracee, it))
        {
            self.watch.note_lifted(site);
        }
    }

    #[cfg(feature = "gdb")]
    pub(crate) fn originals(&self) -> Originals {
        let files = if let Kind::Compiled(files) = &self.kind { &files[..] } else { &[] };
        Originals(files.iter().map(|it| it.code.clone()).collect())
    }

    pub(super) fn exist(&self) -> bool {
        matches!(self.kind, Kind::Compiled(_) | Kind::Interpreted(_))
    }

    /// Whether arming them has yet to install them, or to tell the user that there are none.
    pub(super) fn are_pending(&self) -> bool {
        matches!(self.kind, Kind::Starting(_) | Kind::Unknown(_))
    }

    /// Arms places on the paths that have run lately, so that the next thread there traps a few times.
    pub(crate) fn provoke(&mut self, tracee: Tracee, provocation: Provocation, random: &Random) {
        match &mut self.kind {
            Kind::Compiled(files) => {
                let stop = Stop { tracee, tick: self.ticks, random };
                for file in files {
                    file.provoke(stop, &self.watch, provocation);
                }
            }
            Kind::Interpreted(counters) => counters.provoke(tracee, provocation, random),
            _ => {}
        }
    }

    /// Recognises a trap, and changes the registers to those with which the thread continues.
    pub(crate) fn visit(
        &mut self,
        tracee: Tracee,
        registers: &mut user_regs_struct,
        random: &Random,
    ) -> Trap {
        match &mut self.kind {
            Kind::Compiled(files) => {
                let stop = Stop { tracee, tick: self.ticks, random };
                let mut traps = files.iter_mut().map(|it| match &mut self.traced {
                    Some(visits) => it.visit_traced(tracee, visits, registers),
                    None => it.visit(stop, &mut self.watch, registers),
                });
                traps.find(|it| !matches!(it, Trap::Other)).unwrap_or(Trap::Other)
            }
            Kind::Interpreted(counters) => {
                counters.visit(tracee, &mut self.watch, self.traced.as_mut(), registers, random)
            }
            _ => Trap::Other,
        }
    }
}

/// The code under the breakpoints of a process.
#[cfg(feature = "gdb")]
#[derive(Clone)]
pub(crate) struct Originals(Vec<executable::Mapped>);

#[cfg(feature = "gdb")]
impl Originals {
    /// Corrects what has been read from an address.
    pub(crate) fn show(&self, address: u64, bytes: &mut [u8]) {
        for (address, byte) in (address..).zip(bytes).filter(|it| *it.1 == text::INT3) {
            let place = self.0.iter().find_map(|it| it.place_at(address));
            *byte = place.map_or(*byte, |it| it.0.first_byte);
        }
    }

    /// Removes all breakpoints from a copy of the process.
    pub(crate) fn restore(&self, tracee: Tracee) {
        for code in &self.0 {
            let places = code.file.places_of(0..code.file.function_count());
            Change::Disarm.make_all(tracee, &places.map(|it| code.site(it)).collect::<Vec<_>>());
        }
    }
}

impl Kind {
    fn of(runtime: Runtime, stop: Stop<'_>, watch: &Watch, focus: Option<Focus>) -> Self {
        match runtime {
            Runtime::Compiled(files) if files.is_empty() => Self::None,
            Runtime::Compiled(files) => Self::Compiled(
                files.iter().map(|it| Breakpoints::new(stop.moment(it, watch), focus)).collect(),
            ),
            Runtime::Interpreted(interpreter) => Self::Starting(interpreter),
            Runtime::Unknown(name) => Self::Unknown(name),
        }
    }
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

/// Replaces the entries of an interpreter's table, which may be read-only.
fn redirect(tracee: Tracee, (address, entries): Table) -> Option<()> {
    let bytes = entries.map(u64::to_le_bytes).concat();
    tracee.write(address, &bytes).or_else(|_| tracee.patch(address, &bytes)).ok()
}

fn read_word(tracee: Tracee, base: u64, offset: u64) -> Option<u64> {
    tracee.read_words(base.wrapping_add(offset)).ok().map(|[word]| word)
}

fn read_text(tracee: Tracee, address: u64) -> Option<String> {
    Some(String::from_utf8_lossy(&tracee.read_string(address).ok()?).into_owned())
}

/// The addresses of all stubs and their data. Those for coverage come first.
const STUB_MEMORY: Range<u64> = BASE - (68 << 20)..BASE;
const CREDIT_MAX: u64 = 128_000;
const START_TICKS_MAX: u64 = 200;
