//! The stepper for Linux.
//!
//! [`setup`] starts the program with a seccomp [`filter`] that stops it at every system call whose result
//! could depend on the real world. Each of its [`processes`] has one kernel thread, which [`switching`] lends
//! to one of the program's threads at a time. The [`scheduler`] chooses that thread, and [`tracing`] follows
//! it from stop to stop. At each stop, [`calls`] either emulates the call, or lets the kernel run it, or
//! holds the thread until the call can finish without blocking. A process therefore never sleeps in the
//! kernel; if one does, the [`watchdog`] ends the run. A thread that makes no calls is preempted by
//! [`spinning`], or by a patch to one of its [`loops`]. A [`slow_start`] holds it before it opens a port.
//!
//! These report events to the [`observers`], and know none of them: [`preemption`] holds threads between
//! their calls, at [`places`] in their code, [`agents`] and [`gdb`] serve debuggers, and [`call_log`] lists
//! the calls. [`backtraces`] reads stacks between two steps.
//!
//! A stop costs two context switches, so on x86-64 the most frequent calls are patched, and go to a guest
//! inside the process instead. It works on the same [`area`] of memory as the scheduler.
//!
//! The state of the emulated kernel is in [`processes`], [`ids`], [`signals`], [`timers`], [`descriptors`]
//! and [`streams`]. These know nothing of the [`Stepper`] or of ptrace. The handlers in [`calls`] decode a
//! call and ask them, and [`lifecycle`] keeps them in step as threads come and go.
//!
//! The host's own files are in [`Files`], which outlive the program. Its use of them is in [`storage`], and
//! [`sharing`] keeps its descriptors in step with them.
//!
//! [`commands`] starts the first process, and further ones from outside. In a container, these have virtual
//! [`credentials`] from its [`accounts`], and [`loading`] gives each program the image's own loader.
//!
//! The [`table`] lists every system call. [`signals`] are emulated, and so are the [`descriptors`] of
//! sockets, [`channels`](crate::channels), epoll sets and signalfds. To wait for any other file, the stepper
//! polls its own duplicate of the thread's descriptor. Only [`arch`] and a part of [`gdb`], which
//! halts and replays steps for a debugger, depend on the architecture.

#![expect(
    clippy::cast_possible_truncation,
    clippy::cast_possible_wrap,
    clippy::cast_sign_loss,
    reason = "registers hold C integers of every width and sign, which the kernel truncates in the same way"
)]

mod debug;
mod exec;
mod kernel;
mod observers;
mod races;
mod scheduler;
mod snapshot;
mod syscalls;

use std::rc::Rc;

use ovid_sorted::{SortedMap, SortedSet};

pub use self::debug::gdb::Gdb;
pub use self::debug::keyboard::Keyboard;
use self::kernel::addresses::LatestSpace;
use self::kernel::arch;
use self::kernel::area::Area;
use self::kernel::bridges::Bridges;
use self::kernel::descriptors::Descriptors;
use self::kernel::ids::Ids;
use self::kernel::interfaces::{self, Interface};
pub use self::kernel::limits::user_limits;
use self::kernel::network_stack::Stack;
use self::kernel::processes::Processes;
use self::kernel::redials::Redials;
use self::kernel::setup::{self, Private};
use self::kernel::shared_words::SharedWords;
use self::kernel::signals::Signals;
use self::kernel::slow_start::SlowStart;
use self::kernel::storage::Storage;
use self::kernel::streams::Streams;
use self::kernel::terminals::Terminals;
use self::kernel::threads::Task;
use self::kernel::timers::Timers;
use self::kernel::watchdog::Watchdog;
use self::observers::Observers;
use self::scheduler::Progress;
use self::scheduler::memory::MemoryLimit;
use self::syscalls::aio::Aio;
use self::syscalls::segments::Segment;
use self::syscalls::semaphores::Semaphores;
pub use crate::host::affinity::pin_thread;
use crate::host::tracee::Tracee;
use crate::host::{Interceptor, ProcessIds as _, affinity};
use crate::net::Network;
use crate::shared::NEVER;
use crate::shared::random::Random;
use crate::{Error, Files, Incident, IncidentKind, Notice, Program, Resource, Step, sys};

/// A program in virtual time. Dropping it kills all its processes.
///
/// Only the thread that started a program can trace it. That thread may own many steppers. It must not start
/// other child processes while it owns one, because a stepper reaps any child of the thread.
pub struct Stepper {
    /// With the real paths of its folder and its report file.
    program: Rc<Program>,
    is_server: bool,
    epoch_ns: u64,
    host: Interceptor,
    private: Rc<Private>,
    watchdog: Rc<Watchdog>,

    // Scheduling.
    shared: Area,
    /// All threads by their slots, and the slot of the one that runs or ran last.
    tasks: SortedMap<usize, Task>,
    current: usize,
    progress: Progress,
    slow_start: SlowStart,

    // The emulated kernel.
    processes: Processes,
    ids: Ids,
    signals: Signals,
    timers: Timers,
    descriptors: Descriptors,
    streams: Streams,
    terminals: Terminals,
    storage: Storage,
    memory_limit: MemoryLimit,
    shared_words: SharedWords,
    /// In a snapshot, the files of its shared memory, by inode.
    memory_files: Rc<SortedMap<u64, std::fs::File>>,
    latest_space: LatestSpace,
    aio: Aio,
    semaphores: Semaphores,
    segments: Vec<Segment>,
    /// Separate from the schedule, so that a program's use of random numbers does not change that.
    entropy: Random,

    // The channels, and the network that only a server has.
    stack: Rc<Stack>,
    interfaces: Vec<Interface>,
    redials: Redials,
    bridges: Bridges,

    // What the caller is told.
    notices: SortedSet<Notice>,
    incidents: Vec<Incident>,
    failure: Option<Error>,
    observers: Observers,
}

impl Stepper {
    /// Starts a program. It executes its first instruction in the first step. A program with a host needs a
    /// network.
    pub fn start(program: &Program, files: Files, network: Option<Box<dyn Network>>) -> Result<Self, Error> {
        let unavailable = |error| Error::Start(format!("cannot prepare virtual time: {error}"));
        prepare_tracer(program);
        let private = Private::new(program).map_err(unavailable)?;
        let shared = Area::new().map_err(unavailable)?;
        shared.schedule.0.set(program.seed);
        let watchdog = Watchdog::of_this_thread()?;
        watchdog.begin(&program.cancel, program.stall_limit, shared.mapping());
        let (host, unwritten) = private.host(program).map_err(unavailable)?;
        let program = &setup::with_real_paths(program, &host, &files).map_err(unavailable)?;
        let host = Interceptor::new(&host, false, Some(files.clone())).map_err(unavailable)?;
        host.view.unwritten.replace(unwritten);
        let (streams, standard_files) = Streams::open(program).map_err(unavailable)?;
        let first_id = match program.host.as_ref().and_then(|host| host.root.as_ref()) {
            Some(root) => 1 + i32::from(root.has_init),
            None => program.pid.clamp(2, 32_000) as i32,
        };
        let storage = Storage::new(files.clone(), &shared.schedule);
        let mut stepper = Self {
            memory_limit: MemoryLimit::new(program.memory_bytes_max),
            host,
            private: Rc::new(private),
            watchdog,
            program: Rc::new(program.clone()),
            streams,
            entropy: Random::new(shared.schedule.number()),
            shared: shared.clone(),
            tasks: SortedMap::new(),
            current: 0,
            processes: Processes::default(),
            ids: Ids::new(first_id),
            descriptors: Descriptors::default(),
            is_server: network.is_some() && program.host.is_some(),
            epoch_ns: program.epoch_ns,
            stack: Rc::new(Stack::new(network, files, storage.program, shared)),
            storage,
            interfaces: interfaces::of_host(program.host.as_ref()),
            progress: Progress::default(),
            slow_start: SlowStart::default(),
            redials: Redials::default(),
            bridges: Bridges::default(),
            signals: Signals::default(),
            shared_words: SharedWords::default(),
            memory_files: Rc::default(),
            latest_space: LatestSpace::default(),
            aio: Aio::default(),
            semaphores: Semaphores::default(),
            segments: Vec::new(),
            timers: Timers::default(),
            terminals: Terminals::default(),
            notices: SortedSet::new(),
            incidents: Vec::new(),
            failure: None,
            observers: Observers::new(program),
        };
        stepper.begin(standard_files).map(|()| stepper)
    }

    /// Appends to the program's standard input. The program sees the bytes in the next step.
    pub fn push_input(&mut self, bytes: &[u8]) {
        if self.observers.need_inputs() {
            let bytes = bytes.to_vec();
            self.input(move |stepper| stepper.streams.push_input(&bytes));
        } else {
            self.streams.push_input(bytes);
        }
    }

    /// Advances the program's clock to `now_ns`, unless it is already later, and runs the program until all
    /// its threads wait, it has been busy for a virtual millisecond, or it has written a report.
    pub fn step(&mut self, now_ns: u64) -> Result<Step, Error> {
        if let Some(result) = self.on_step_requested(now_ns) {
            return result;
        }
        self.begin_step(now_ns);
        loop {
            if let Some(result) = self.continue_step() {
                return result;
            }
        }
    }

    fn begin_step(&mut self, now_ns: u64) {
        self.share_cpu();
        self.shared.clock.advance_to(now_ns);
        self.progress.step_end_ns = self.shared.clock.now() + STEP_NS_MAX;
        self.watchdog.begin(&self.program.cancel, self.program.stall_limit, self.shared.mapping());
        self.maintain_files();
        // Hosts can share files.
        self.progress.are_files_stale = true;
        self.copy_bridges();
        self.stack.deliver_wakes();
        self.stack.note_news();
        self.on_step_begins();
    }

    /// Lets one thread run. Returns the result of the step if that is over instead.
    fn continue_step(&mut self) -> Option<Result<Step, Error>> {
        if self.is_step_over() {
            return Some(self.end_step(false));
        }
        let chosen = self.shared.chosen.replace(usize::MAX);
        if chosen != usize::MAX {
            self.run(chosen, false);
            return None;
        }
        if self.streams.flush_input() > 0 {
            self.touch_files();
        }
        self.report_closes();
        self.report_hangups();
        self.finish_operations();
        self.settle_channels();
        self.fire_timers();
        match self.pick() {
            Some((slot, is_signalled)) => self.run(slot, is_signalled),
            None if self.await_bridges() => {}
            None if self.shared.skip_to(self.next_deadline()) => {}
            None => return Some(self.end_step(true)),
        }
        None
    }

    fn end_step(&mut self, is_idle: bool) -> Result<Step, Error> {
        self.update_routes();
        self.watchdog.idle();
        if let Some(failure) = &self.failure {
            return Err(self.watchdog.verdict().unwrap_or_else(|| failure.clone()));
        }
        let wakes_others = self.stack.channels().take_woken().iter().any(|&it| it != self.stack.program);
        let has_file_events = self.storage.files.table().take_news() || wakes_others;
        let activity = std::mem::take(&mut self.storage.activity);
        let step = Step {
            now_ns: self.shared.clock.now(),
            deadline_ns: if is_idle {
                Some(self.next_deadline()).filter(|&it| it != NEVER)
            } else {
                Some(self.shared.clock.now())
            },
            exit: self.processes.first_status().filter(|_| self.tasks.is_empty()),
            first_exit: self.processes.first_status(),
            command_exits: self.processes.take_command_exits(),
            disk_use: activity.disk_use,
            has_failed_sync: activity.has_failed_sync,
            is_replacing_file: activity.is_replacing_file,
            has_file_events,
            incidents: std::mem::take(&mut self.incidents),
            ending_go_test: self.progress.ending_go_test.take(),
            ..self.streams.end_step()
        };
        Ok(self.observers.report(step))
    }

    /// Kills the program, and leaves its files ready for a power loss or for the next program.
    pub fn kill(mut self) {
        self.kill_processes();
        self.storage.detach();
    }

    /// Makes the further schedule and random numbers follow another seed.
    pub fn reseed(&mut self, seed: u64) {
        self.input(move |stepper| {
            stepper.shared.schedule.0.set(seed);
            stepper.observers.reseed(seed);
            stepper.storage.reseed(&stepper.shared.schedule);
            stepper.entropy = Random::new(stepper.shared.schedule.number());
        });
    }

    /// Sets the calendar this far ahead of the true time. Monotonic clocks, and waits that have begun, are
    /// not affected.
    pub fn set_calendar_offset(&mut self, offset_ns: i64) {
        self.input(move |stepper| {
            stepper.shared.clock.epoch_ns.set(stepper.epoch_ns.saturating_add_signed(offset_ns));
        });
    }

    /// While the disk is full, a write that would lengthen a file fails.
    pub fn set_disk_full(&mut self, is_full: bool) {
        self.input(move |stepper| stepper.storage.is_full = is_full);
    }

    /// While syncs fail, one that has data to write gives `EIO`. This needs
    /// a [`Program::power_loss`].
    pub fn set_failing_syncs(&mut self, are_failing: bool) {
        self.input(move |stepper| stepper.storage.are_syncs_failing = are_failing);
    }

    /// The program's actions so far that the stepper could not make deterministic.
    pub fn notices(&self) -> &SortedSet<Notice> {
        &self.notices
    }

    fn begin(&mut self, streams: Vec<std::os::fd::OwnedFd>) -> Result<(), Error> {
        self.shared.chosen.set(usize::MAX);
        self.shared.clock.refill_budget();
        self.set_calendar_offset(0);
        let started = self.spawn((*self.program).clone(), None, streams);
        self.watchdog.idle();
        started.inspect_err(|_| self.storage.detach())
    }

    /// Makes the switches between this thread and the program cheap.
    fn share_cpu(&mut self) {
        arch::match_programs();
        let cpu = affinity::review();
        if self.progress.cpu != cpu {
            self.progress.cpu = cpu;
            for tracee in self.processes.tracees() {
                sys::set_affinity(tracee.0, sys::affinity());
            }
        }
    }

    fn is_step_over(&self) -> bool {
        self.failure.is_some()
            || self.shared.clock.now() >= self.progress.step_end_ns
            || self.streams.is_full()
            // A fault can then follow an assertion directly.
            || self.streams.has_reports()
    }

    fn next_deadline(&self) -> u64 {
        // The lower bound keeps a timer with a tiny interval from stalling virtual time.
        let timer = self.next_timer(false).map(|due_ns| due_ns.max(self.shared.clock.now() + TIMER_SLACK_NS));
        let due_ns = self.observers.next_due(self.threads());
        let bridge = self.bridges.next_deadline(self.shared.clock.now());
        timer.into_iter().chain(self.aio.next_deadline()).chain(bridge).fold(due_ns, u64::min)
    }

    fn notice(&mut self, notice: Notice) {
        log::debug!("stepper: the program {notice}");
        if matches!(notice, Notice::Refused(_) | Notice::Missing(_)) {
            self.note_incident(IncidentKind::Call(notice.clone()));
        }
        // Probes must not crowd out the notices that matter.
        let is_probe = |notice: &Notice| matches!(notice, Notice::Missing(_));
        if self.notices.iter().filter(|it| is_probe(it) == is_probe(&notice)).count() < NOTICES_MAX {
            self.notices.insert(notice);
        }
    }

    fn fail(&mut self, why: impl std::fmt::Display) {
        log::debug!("stepper: control lost: {why}");
        self.failure.get_or_insert_with(|| Error::Lost(why.to_string()));
    }

    /// Checks the limits that a program can reach without any call.
    fn sample_usage(&mut self) {
        if !self.memory_limit.is_due() {
            return;
        }
        if let Some(process) = self.memory_limit.offender(self.processes.tracees()) {
            self.exceed(Resource::Memory, Some(process));
        }
        self.storage.files.table().check_mapped_files();
        self.check_files();
    }

    fn exceed(&mut self, resource: Resource, process: Option<Tracee>) {
        let name = process.map(|process| process.proc_file("comm")).unwrap_or_default();
        self.failure.get_or_insert(Error::Limit(resource, name.trim_end().to_owned()));
    }

    fn kill_processes(&mut self) {
        let mut alive: SortedSet<Tracee> = self.processes.tracees().collect();
        self.tasks.clear();
        self.processes = Processes::default();
        for tracee in &alive {
            tracee.kill();
        }
        while let Some(&tracee) = alive.first() {
            let gone = match self.host.next_event_of(Some(tracee)) {
                Ok((_, status)) if libc::WIFSTOPPED(status) => continue,
                Ok((other, _)) => other,
                Err(_) => tracee,
            };
            alive.remove(&gone);
        }
        self.touch_files();
        // The real ids must not decide the order in which the peers see the connections close.
        self.descriptors.close_all(|process| self.ids.shown(process));
        if !self.bridges.is_empty() {
            self.bridges.close(&mut self.stack.channels());
        }
    }
}

impl Drop for Stepper {
    fn drop(&mut self) {
        self.kill_processes();
    }
}

fn prepare_tracer(program: &Program) {
    // The first call keeps the limits, so it must come before any is raised.
    user_limits();
    sys::raise_file_limit();
    if program.host.is_some() {
        sys::hide_this_process();
    }
}

const STEP_NS_MAX: u64 = 1_000_000;
const TIMER_SLACK_NS: u64 = 50_000;
const NOTICES_MAX: usize = 32;
