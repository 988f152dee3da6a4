//! The stepper for Linux on x86-64.
//!
//! [`setup`] starts the program with a seccomp [`filter`] that stops a thread at every system call whose
//! result could depend on the real world. The [`scheduler`] resumes one thread at a time, and [`tracing`]
//! follows it from stop to stop. At each stop, [`calls`] either emulates the call, or lets the kernel run it,
//! or leaves the thread stopped until the call can finish without blocking. A thread therefore never sleeps
//! in the kernel; if one does, the [`watchdog`] ends the run. A thread that makes no calls is preempted by
//! [`spinning`].
//!
//! The [`table`] lists every system call. Sockets, epoll sets and signalfds are emulated [`descriptors`]. To
//! wait for any other file, the stepper polls its own duplicate of the thread's descriptor.

#![expect(
    clippy::cast_possible_truncation,
    clippy::cast_possible_wrap,
    clippy::cast_sign_loss,
    reason = "registers hold C integers of every width and sign, which the kernel truncates in the same way"
)]

mod calls;
mod clock;
mod core_file;
mod descriptors;
mod environment;
mod filter;
mod hardware_random;
mod image;
mod inspection;
mod interfaces;
mod open_files;
mod operand;
mod random;
mod scheduler;
mod setup;
mod spinning;
mod table;
mod timers;
mod tracing;
mod unsynced;
mod vdso;
mod watchdog;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hasher as _};
use std::io::Write as _;
use std::ops::Range;
use std::os::fd::RawFd;
use std::process::ExitStatus;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use self::calls::aio::Aio;
use self::calls::attributes::Attributes;
use self::calls::ids::Ids;
use self::calls::segments::Segment;
use self::calls::semaphores::Semaphores;
use self::clock::Clock;
use self::descriptors::Table;
use self::interfaces::Interface;
use self::open_files::Stack;
use self::random::Random;
use self::scheduler::{State, Task};
use self::setup::{Pipes, Private};
use self::timers::Timer;
pub use self::unsynced::PageCache;
use self::unsynced::Unsynced;
use self::watchdog::Watchdog;
pub use crate::host::sys::pin_thread;
use crate::host::sys::{self, Descriptor};
use crate::host::tracee::Tracee;
use crate::host::{Interceptor, ProcessIds as _};
use crate::net::Network;
use crate::{Error, Notice, Output, Program, Step};

/// A program in virtual time. Dropping it kills all its processes.
///
/// Only the thread that started a program can trace it. That thread may own many steppers. It must not start
/// other child processes while it owns one, because a stepper reaps any child of the thread.
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub struct Stepper {
    host: Interceptor,
    private: Private,
    pipes: Pipes,
    watchdog: Rc<Watchdog>,
    stall_limit: Duration,
    cancel: Arc<AtomicBool>,
    clock: Clock,
    /// Separate streams, so that a program's use of random numbers does not change its schedule.
    schedule: Random,
    entropy: Random,
    /// All threads of all processes, oldest first.
    tasks: Vec<Task>,
    ids: Ids,
    /// Duplicates of the descriptors that each process has used and not closed.
    files: BTreeMap<(Tracee, RawFd), Descriptor>,
    emulated: Table,
    /// Only a server has a network.
    stack: Option<Rc<Stack>>,
    interfaces: Vec<Interface>,
    epolls_created: u64,
    /// How much of its range `layout` has used.
    mapped_bytes: u64,
    first: Tracee,
    first_status: Option<ExitStatus>,
    /// The number of processes that have exited. A parent that waits for a child retries when this number
    /// changes.
    exits: u64,
    /// The processes that have died and may not have been reaped.
    zombies: Vec<Tracee>,
    /// Counts the events that can release a lock or a semaphore, or finish asynchronous I/O.
    changes: u64,
    /// How often a thread has been resumed, and how often one has been parked since the last system call.
    turns: u64,
    parks_without_call: u32,
    /// New threads whose first stop was reported before their parent's.
    newborns: Vec<Tracee>,
    /// Whether a signal may be pending for a stopped thread.
    may_have_signals: bool,
    /// Whether the program has asked the kernel for SIGIO, which can follow any call.
    uses_io_signals: bool,
    /// The `sigaction` that each process has set for SIGSEGV.
    fault_handlers: BTreeMap<Tracee, [u64; 4]>,
    uses_signal_files: bool,
    aio: Aio,
    semaphores: Semaphores,
    segments: Vec<Segment>,
    timers: Vec<Timer>,
    /// Input that did not fit in the pipe.
    unread: VecDeque<u8>,
    output: Vec<Output>,
    reports: Vec<(i32, Vec<u8>)>,
    output_bytes: usize,
    step_end_ns: u64,
    is_server: bool,
    is_interactive: bool,
    is_disk_full: bool,
    are_syncs_failing: bool,
    has_failed_sync: bool,
    is_replacing_file: bool,
    /// The number of times that the program has closed descriptors.
    closes: u64,
    digest: DefaultHasher,
    /// `None` unless `Program::loses_unsynced_writes` is set.
    unsynced: Option<Unsynced>,
    /// The usual duration of a sync.
    sync_ns: u64,
    is_using_disk: bool,
    attributes: Attributes,
    notices: BTreeSet<Notice>,
    failure: Option<Error>,
}

impl Stepper {
    /// Starts a program. It executes its first instruction in the first step. A program with a host needs a
    /// network.
    pub fn start(program: &Program, network: Option<Box<dyn Network>>) -> Result<Self, Error> {
        let unavailable = |error| Error::Start(format!("cannot prepare virtual time: {error}"));
        prepare_tracer(program);
        let mut schedule = Random::new(program.seed);
        let private = Private::new(program).map_err(unavailable)?;
        let clock = Clock::new(&private.0.join(clock::FILE)).map_err(unavailable)?;
        let watchdog = Watchdog::of_this_thread()?;
        watchdog.begin(&program.cancel, program.stall_limit);
        let host = private.host(program).map_err(unavailable)?;
        let mut host = Interceptor::new(&host, network.is_some()).map_err(unavailable)?;
        let (pipes, launch) = setup::launch(program).map_err(unavailable)?;
        let first = host.launch(program, launch)?;
        let stepper = Self {
            attributes: Attributes::new(host.own_folders()),
            sync_ns: schedule.spread(SYNC_NS),
            is_using_disk: false,
            host,
            private,
            clock,
            watchdog,
            stall_limit: program.stall_limit,
            cancel: Arc::clone(&program.cancel),
            pipes,
            entropy: Random::new(schedule.number()),
            schedule,
            tasks: Vec::new(),
            ids: Ids::new(program.pid.clamp(2, 32_000) as i32),
            files: BTreeMap::new(),
            emulated: Table::default(),
            is_server: network.is_some(),
            stack: network.map(|network| Rc::new(Stack::new(network))),
            interfaces: interfaces::of_host(program.host.as_ref().and_then(|host| host.address)),
            epolls_created: 0,
            mapped_bytes: 0,
            first,
            first_status: None,
            exits: 0,
            zombies: Vec::new(),
            changes: 0,
            turns: 0,
            parks_without_call: 0,
            newborns: Vec::new(),
            may_have_signals: false,
            uses_io_signals: false,
            fault_handlers: BTreeMap::new(),
            uses_signal_files: false,
            aio: Aio::default(),
            semaphores: Semaphores::default(),
            segments: Vec::new(),
            timers: Vec::new(),
            unread: VecDeque::new(),
            output: Vec::new(),
            reports: Vec::new(),
            output_bytes: 0,
            step_end_ns: 0,
            is_interactive: program.is_interactive,
            is_disk_full: false,
            are_syncs_failing: false,
            has_failed_sync: false,
            is_replacing_file: false,
            closes: 0,
            digest: DefaultHasher::new(),
            unsynced: program.loses_unsynced_writes.then(Unsynced::default),
            notices: BTreeSet::new(),
            failure: None,
        };
        stepper.begin()
    }

    /// Appends to the program's standard input. The program sees the bytes in the next step.
    pub fn push_input(&mut self, bytes: &[u8]) {
        self.unread.extend(bytes);
    }

    /// Advances the program's clock to `now_ns`, unless it is already later, and runs the program until all
    /// its threads wait or it has been busy for a virtual millisecond.
    pub fn step(&mut self, now_ns: u64) -> Result<Step, Error> {
        self.clock.advance_to(now_ns);
        self.step_end_ns = self.clock.now() + STEP_NS_MAX;
        self.watchdog.begin(&self.cancel, self.stall_limit);
        self.stack.iter().for_each(|stack| stack.deliver_wakes());
        let mut is_idle = false;
        while !is_idle && !self.is_step_over() {
            self.flush_input();
            self.finish_operations();
            self.emulated.drop_lost_sockets(self.closes);
            self.fire_timers();
            match self.pick() {
                Some((tracee, wake)) => self.run(tracee, wake),
                None => is_idle = !self.skip_short_wait(),
            }
        }
        self.watchdog.idle();
        if let Some(failure) = &self.failure {
            return Err(self.watchdog.verdict().unwrap_or_else(|| failure.clone()));
        }
        self.output_bytes = 0;
        Ok(Step {
            output: std::mem::take(&mut self.output),
            reports: std::mem::take(&mut self.reports),
            now_ns: self.clock.now(),
            deadline_ns: if is_idle { self.next_deadline() } else { Some(self.clock.now()) },
            exit: self.first_status.filter(|_| self.tasks.is_empty()),
            first_exit: self.first_status,
            is_using_disk: std::mem::take(&mut self.is_using_disk),
            has_failed_sync: std::mem::take(&mut self.has_failed_sync),
            is_replacing_file: std::mem::take(&mut self.is_replacing_file),
            digest: self.digest.finish(),
        })
    }

    /// Kills the program, as dropping it does. Returns its unsynced changes, if the [`Program`] can lose
    /// them.
    pub fn kill(mut self) -> Option<PageCache> {
        self.kill_processes();
        let (unsynced, random) = (self.unsynced.take()?, Random::new(self.schedule.number()));
        Some(PageCache { unsynced, random, shown: Box::new(self.host.translation()) })
    }

    /// Takes over the unsynced changes of the host's previous program. They become durable unless this
    /// program can lose its own. Call this before the first step.
    pub fn inherit(&mut self, cache: PageCache) {
        if let Some(unsynced) = &mut self.unsynced {
            *unsynced = cache.unsynced;
        }
    }

    /// Sets the calendar this far ahead of the true time. Monotonic clocks, and waits that have begun, are
    /// not affected.
    pub fn set_calendar_offset(&mut self, offset_ns: i64) {
        self.clock.set_calendar_offset(offset_ns);
    }

    /// While the disk is full, a write that would lengthen a file fails.
    pub fn set_disk_full(&mut self, is_full: bool) {
        self.is_disk_full = is_full;
    }

    /// While syncs fail, one that has data to write gives `EIO`. This needs
    /// [`Program::loses_unsynced_writes`].
    pub fn set_failing_syncs(&mut self, are_failing: bool) {
        self.are_syncs_failing = are_failing;
    }

    /// Makes all changes so far durable, except those whose sync has failed.
    pub fn sync_all(&mut self) {
        self.unsynced.iter_mut().for_each(Unsynced::sync_all);
    }

    /// The program's actions so far that the stepper could not make deterministic.
    pub fn notices(&self) -> &BTreeSet<Notice> {
        &self.notices
    }

    /// Takes charge of the first process, which is stopped before its first instruction.
    fn begin(mut self) -> Result<Self, Error> {
        self.adopt(self.first);
        self.prepare_image(self.first);
        self.watchdog.idle();
        self.failure.take().map_or(Ok(self), Err)
    }

    /// Lets a very short wait of a server pass within the step, so that the step's writes stay one message.
    /// Go's runtime sleeps for a few microseconds all the time.
    fn skip_short_wait(&mut self) -> bool {
        let is_short = |&deadline_ns: &u64| deadline_ns <= self.clock.now() + SHORT_WAIT_NS;
        let deadline_ns =
            self.next_deadline().filter(is_short).filter(|_| self.is_server && !self.is_using_disk);
        deadline_ns.map(|deadline_ns| self.clock.advance_to(deadline_ns)).is_some()
    }

    fn is_step_over(&self) -> bool {
        self.failure.is_some() || self.clock.now() >= self.step_end_ns || self.output_bytes > STEP_BYTES_MAX
    }

    fn next_deadline(&self) -> Option<u64> {
        let waits = self.tasks.iter().filter_map(|task| match &task.state {
            State::Waiting(wait) => wait.deadline_ns,
            State::Stalled(stall) => Some(stall.until_ns),
            State::Parked(parked) => parked.due_ns(self.turns),
            _ => None,
        });
        waits.chain(self.next_timer()).chain(self.aio.next_deadline()).min()
    }

    fn processes(&self) -> impl Iterator<Item = Tracee> {
        self.tasks.iter().filter(|task| task.tracee == task.process).map(|task| task.process)
    }

    fn flush_input(&mut self) {
        while !self.unread.is_empty() {
            match self.pipes.input.write(self.unread.as_slices().0) {
                Ok(count) => drop(self.unread.drain(..count)),
                // The pipe is full. It is never closed, because the stepper holds the other end too.
                Err(_) => return,
            }
        }
    }

    fn notice(&mut self, notice: Notice) {
        if self.notices.len() < NOTICES_MAX {
            self.notices.insert(notice);
        }
    }

    fn fail(&mut self, why: impl std::fmt::Display) {
        self.failure.get_or_insert_with(|| Error::Lost(why.to_string()));
    }

    fn kill_processes(&mut self) {
        let mut alive: BTreeSet<Tracee> = self.tasks.drain(..).map(|task| task.tracee).collect();
        alive.iter().copied().chain(self.newborns.drain(..)).for_each(Tracee::kill);
        while !alive.is_empty()
            && let Ok((tracee, status)) = self.host.next_event()
        {
            if libc::WIFSTOPPED(status) {
                tracee.kill();
            } else {
                alive.remove(&tracee);
                self.zombies.push(tracee);
            }
        }
        self.zombies.retain(|&zombie| !zombie.reap());
        // The real ids must not decide the order in which the peers see the connections close.
        self.emulated.close_all(|process| self.ids.shown(process));
    }
}

impl Drop for Stepper {
    fn drop(&mut self) {
        self.kill_processes();
    }
}

fn prepare_tracer(program: &Program) {
    sys::raise_file_limit();
    sys::adopt_orphans();
    if program.host.is_some() {
        sys::hide_this_process();
    }
}

const SYNC_NS: Range<u64> = 100_000..2_000_000;
const STEP_NS_MAX: u64 = 1_000_000;
const SHORT_WAIT_NS: u64 = 100_000;
const STEP_BYTES_MAX: usize = 1 << 20;
const NOTICES_MAX: usize = 32;
