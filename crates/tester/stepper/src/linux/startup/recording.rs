//! Follows a process through its prelude. It only watches: every call is handled as usual.

use libc::c_int;

use super::Snapshot;
use super::cache::Family;
use super::inputs::{self, Answer, Fact, Outset, Question};
use super::memory::{Memory, Region};
use super::python::{self, ArgumentLists, Holes};
use super::replay::{Event, Replay};
use super::tripwires::Tripwires;
use crate::Work;
use crate::host::call::Call;
use crate::host::injection::BOUNDARY;
use crate::host::view::Last;
use crate::linux::kernel::Kernel;
use crate::linux::kernel::arch::libc;
use crate::linux::scheduler::switching::is_in_guest;
use crate::linux::syscalls;
use crate::shared::clock::{MONOTONIC, READS_MAX, REALTIME};

pub(super) struct Recording {
    outset: Outset,
    family: Family,
    /// The host's count of turns and its time, at the outset.
    turns: u64,
    began_ns: u64,
    /// The thread's count at its previous call.
    file_calls: u64,
    replay: Replay,
    facts: Vec<Fact>,
    /// The paths that need no fact.
    constants: Vec<Question>,
    /// They are set when the interpreter is nearly ready. Until then, no code of the program runs.
    tripwires: Option<Tripwires>,
    holes: Holes,
    /// How many calls since then could have been the cut.
    candidates: usize,
    /// The seed of each `random.Random`, with the number of the candidate before it.
    seeds: Vec<(Vec<u8>, usize)>,
    /// The number of the candidate before the call of `gettid`, if there has been one.
    id_use: Option<usize>,
}

pub(super) enum Verdict {
    Continues,
    /// The family's prelude must end at this candidate.
    Cut(usize),
    Saved(Box<Snapshot>),
    /// This process shows nothing, but the next one may.
    Abandoned,
}

impl Recording {
    pub(super) fn new(kernel: &Kernel, outset: Outset, family: Family) -> Self {
        Work::Recording.count();
        kernel.shared.clock.calendar_readings.set(0);
        Self {
            outset,
            family,
            turns: kernel.shared.turns.get(),
            began_ns: kernel.shared.clock.now(),
            file_calls: kernel.shared.thread().file_calls.get(),
            replay: Replay::default(),
            facts: Vec::new(),
            constants: Vec::new(),
            tripwires: None,
            holes: Holes::default(),
            candidates: 0,
            seeds: Vec::new(),
            id_use: None,
        }
    }

    pub(super) fn family_with(&self, cut: usize) -> (u64, Family) {
        (self.outset.family, Family { cut: Some(cut), ..self.family.clone() })
    }

    /// Also returns whether only a tripwire has caused the stop.
    pub(super) fn note_stop(&self, status: c_int) -> (Verdict, bool) {
        let tripped = match status >> 8 {
            libc::SIGTRAP => self.tripwires.as_ref().and_then(Tripwires::tripped),
            // These are calls, and the watchdog.
            BOUNDARY | libc::SIGSTOP => None,
            _ if status >> 16 == libc::PTRACE_EVENT_SECCOMP => None,
            // A fault, or an instruction that the stepper emulates.
            _ => Some(false),
        };
        tripped.map_or((Verdict::Continues, false), |is_own| (Verdict::Cut(self.candidates), is_own))
    }

    pub(super) fn note_call(&mut self, kernel: &mut Kernel, call: &Call) -> Verdict {
        if kernel.shared.turns.get() != self.turns {
            return Verdict::Abandoned;
        } else if self.note_stretch(kernel).is_none() {
            return Verdict::Cut(self.candidates);
        }
        let question = question_of(call);
        if question.as_ref().is_some_and(is_of_importer)
            && self.tripwires.is_some()
            && !is_in_guest(call.registers)
            && inputs::has_only_streams(kernel)
        {
            self.candidates += 1;
            if self.family.cut == Some(self.candidates) {
                return self.save(kernel, call);
            }
        }
        self.replay.push(Event::Call);
        if syscalls::has_price_of_stop(kernel, call) {
            self.replay.push(Event::Stop);
        }
        let is_repeatable = match question {
            Some(question) => self.note_question(kernel, call, question),
            None => self.note_other_call(kernel, call),
        };
        if is_repeatable && self.candidates < CANDIDATES_MAX {
            return Verdict::Continues;
        }
        log::debug!("stepper: call ends the prelude number={}", call.number());
        Verdict::Cut(self.candidates)
    }

    /// Notes what has happened since the previous call. `None` if the program has read the calendar.
    fn note_stretch(&mut self, kernel: &Kernel) -> Option<()> {
        let (clock, total) = (&kernel.shared.clock, kernel.shared.thread().file_calls.get());
        let file_calls = total.checked_sub(std::mem::replace(&mut self.file_calls, total))?;
        let count = Some(READS_MAX.wrapping_sub(clock.budget.get())).filter(|&it| it <= READS_MAX + 1)?;
        let calendar = clock.calendar_readings.replace(0);
        self.replay.push(Event::Stretch { file_calls, count, calendar });
        // The module `time` asks for the year, to find the time zone.
        (calendar == 0 || self.tripwires.is_none()).then_some(())
    }

    /// These return whether the prelude can include the call.
    fn note_question(&mut self, kernel: &mut Kernel, call: &Call, question: Question) -> bool {
        if let Question::Path { name, opening: Some(flags), .. } = &question
            && (flags & !READING_FLAGS != 0 || python::is_foreign_interface(name))
        {
            return false;
        } else if self.constants.contains(&question) || self.facts.iter().any(|it| it.question == question) {
            return true;
        }
        match question.clone().ask(kernel, call, |inode| self.replay.has_accessed(inode)) {
            Answer::Constant => self.constants.push(question),
            Answer::Known(fact) => self.facts.push(fact),
            Answer::Volatile => return false,
        }
        true
    }

    fn note_other_call(&mut self, kernel: &mut Kernel, call: &Call) -> bool {
        let [first, second, third, fourth, ..] = call.arguments();
        let (is_armed, is_stream) = (self.tripwires.is_some(), call.fd() < 3);
        match call.number() {
            libc::SYS_read | libc::SYS_pread64 | libc::SYS_getdents64 if !is_stream => {
                let Some(inode) = kernel.inode_at(call.tracee, call.fd()) else { return true };
                self.replay.push(Event::Access(inode));
                call.number() != libc::SYS_getdents64
                    || self.note_question(kernel, call, Question::Listing(inode))
            }
            libc::SYS_close => !is_stream && !kernel.descriptors.is_unused(call.process, call.fd()),
            libc::SYS_newfstatat => call.tracee.read(second, 1).is_ok_and(|it| it == [0]) && call.fd() >= 0,
            libc::SYS_mmap => fourth as c_int & libc::MAP_SHARED == 0,
            // `selectors` tries `epoll`, and `qsort` asks for the size of the memory.
            libc::SYS_epoll_create1
            | libc::SYS_sysinfo
            | libc::SYS_getcwd
            | libc::SYS_uname
            | libc::SYS_fstat
            | libc::SYS_brk
            | libc::SYS_mremap
            | libc::SYS_sigaltstack => true,
            // Python installs its handlers after it has set `sys.argv`, and before it imports `site`.
            libc::SYS_rt_sigaction => is_armed || self.arm(call).is_some(),
            libc::SYS_gettid => !is_armed || self.id_use.replace(self.candidates).is_none(),
            libc::SYS_clock_gettime => {
                self.replay.push(Event::ClockCall(first as i32));
                first as i32 == MONOTONIC || first as i32 == REALTIME && !is_armed
            }
            libc::SYS_getrandom
                if (second, third) == (python::SEED_BYTES as u64, libc::GRND_NONBLOCK.into()) =>
            {
                self.seeds
                    .push((kernel.entropy.clone().bytes(python::SEED_BYTES).collect(), self.candidates));
                true
            }
            _ => false,
        }
    }

    fn arm(&mut self, call: &Call) -> Option<()> {
        let regions = Region::all(call.tracee);
        if self.family.clock_functions.is_empty() {
            self.family.clock_functions = python::clock_functions(call.tracee, &regions)?;
        }
        let tripwires = self.tripwires.insert(Tripwires::new(call.tracee, &self.family.clock_functions)?);
        // Without a watchpoint, a snapshot serves only the processes with the same arguments.
        if let Some(lists) = ArgumentLists::find(call.tracee, &regions, &self.outset.arguments)
            && tripwires.watch(&lists.reference_counts)
        {
            self.holes = lists.holes;
        }
        Some(())
    }

    fn save(&mut self, kernel: &Kernel, call: &Call) -> Verdict {
        self.tripwires = None;
        let is_alike = inputs::surroundings(kernel, call) == Some(self.outset.surroundings);
        let Some(memory) = Memory::save(kernel, &self.outset.regions).filter(|_| is_alike) else {
            // The call that is to blame has caused no stop.
            return Verdict::Cut(self.candidates / 2);
        };
        let (mut holes, pages) = (std::mem::take(&mut self.holes), &memory.pages);
        if let Some(used) = self.seeds.iter().find(|it| !holes.find_generator(call.tracee, pages, &it.0)) {
            return Verdict::Cut(used.1);
        } else if !holes.find_ids(kernel, pages, call.registers.fs_base, self.id_use.iter().len()) {
            return Verdict::Abandoned;
        }
        let folder = |fact: &Fact| fact.folder.map(|(it, time_ns)| (time_ns, self.replay.has_accessed(it)));
        if !holes.find_times(pages, &self.facts.iter().map(folder).collect::<Vec<_>>()) {
            return Verdict::Cut(self.candidates / 2);
        }
        self.replay.duration_ns = kernel.shared.clock.now() - self.began_ns;
        log::debug!(
            "stepper: prelude saved bytes={} duration_ns={}",
            memory.bytes(),
            self.replay.duration_ns
        );
        Verdict::Saved(Box::new(Snapshot {
            outset: self.outset.clone(),
            facts: std::mem::take(&mut self.facts),
            replay: std::mem::take(&mut self.replay),
            memory,
            holes,
            registers: call.rewound(),
            handlers: (1..=64).map(|signal| kernel.signals.handler(kernel.task().process, signal)).collect(),
            signal_stack: kernel.task().stack,
            mapping_ceiling: kernel.process().mapping_ceiling,
        }))
    }
}

/// For a call that looks at a path, relative to the working directory.
fn question_of(call: &Call) -> Option<Question> {
    let [first, second, third, fourth, ..] = call.arguments();
    let unless = |flags: u64, flag: c_int| if flags as c_int & flag == 0 { Last::Follow } else { Last::Stay };
    let (name, last, opening) = match call.number() {
        libc::SYS_stat => (first, Last::Follow, None),
        libc::SYS_lstat | libc::SYS_readlink => (first, Last::Stay, None),
        _ if call.fd() != libc::AT_FDCWD => return None,
        libc::SYS_newfstatat => (second, unless(fourth, libc::AT_SYMLINK_NOFOLLOW), None),
        libc::SYS_openat => (second, unless(third, libc::O_NOFOLLOW), Some(third as c_int)),
        _ => return None,
    };
    let name = call.tracee.read_string(name).ok().filter(|it| !it.is_empty())?;
    Some(Question::Path { name, last, opening })
}

/// Whether Python's importer looks for a module. Other calls can come from the loader or from the C library
/// while these hold a lock, which has the id of its owner.
fn is_of_importer(question: &Question) -> bool {
    let Question::Path { name, opening, .. } = question else { return false };
    name.ends_with(b".py") || name.ends_with(b".pyc") || name.ends_with(b".so") && opening.is_none()
}

const READING_FLAGS: c_int = libc::O_CLOEXEC | libc::O_NONBLOCK | libc::O_DIRECTORY | libc::O_NOFOLLOW;
const CANDIDATES_MAX: usize = 3000;
