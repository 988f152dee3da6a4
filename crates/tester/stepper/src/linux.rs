//! The stepper for Linux. It has three layers, and each knows only those below it:
//!
//! 1. [`Stepper`] drives a program. [`exec`] starts it, the [`scheduler`] gives its threads their turns, and
//!    [`snapshot`] copies it. [`races`], [`debug`] and [`startup`] watch or steer it, through the
//!    [`observers`].
//! 2. [`syscalls`] has the handlers. Each emulates a call, or lets the real kernel run it, or holds the
//!    thread until the call can finish without blocking.
//! 3. [`kernel`] has the state of the emulated Linux.
//!
//! A seccomp filter stops the program at every system call whose result could depend on the real world. A
//! stop costs two context switches, so on x86-64 the most frequent calls are patched, and go to a guest
//! inside the process instead.
//!
//! In comments, "the kernel" is the machine's real one. The emulated one is written [`Kernel`].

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
#[cfg_attr(not(target_arch = "x86_64"), path = "linux/startup/absent.rs")]
mod startup;
mod syscalls;

use std::rc::Rc;
use std::time::Duration;

use ovid_sorted::{SortedMap, SortedSet};

pub use self::debug::gdb::Gdb;
use self::debug::gdb::Replay;
pub use self::debug::keyboard::Keyboard;
use self::kernel::Kernel;
pub use self::kernel::limits::user_limits;
use self::kernel::slow_start::SlowStart;
use self::observers::Observers;
use self::scheduler::Scheduler;
use self::scheduler::memory::MemoryLimit;
pub use self::startup::StartupCache;
pub use crate::host::affinity::pin_thread;
use crate::net::Network;
use crate::shared::random::Random;
pub use crate::sys::coarse_now;
pub(crate) use crate::sys::cpu_times;
use crate::{Error, Files, Notice, Program, sys};

/// A program in virtual time. Dropping it kills all its processes.
///
/// Only the thread that started a program can trace it. That thread may own many steppers. It must not start
/// other child processes while it owns one, because a stepper reaps any child of the thread. Before it
/// starts a thread for that purpose, it must call [`allow_children`].
pub struct Stepper {
    kernel: Kernel<Observers>,
    scheduler: Scheduler,
    memory_limit: MemoryLimit,
    /// In a snapshot, the files of its shared memory, by inode.
    memory_files: Rc<SortedMap<u64, std::fs::File>>,
    replay: Replay,
}

impl Stepper {
    /// Starts a program. It executes its first instruction in the first step. A program with a host needs a
    /// network.
    pub fn start(program: &Program, files: Files, network: Option<Box<dyn Network>>) -> Result<Self, Error> {
        crate::Work::Start.count();
        prepare_tracer(program);
        let (kernel, standard_files) = Kernel::new(program, files, network, Observers::new(program))?;
        let mut stepper = Self {
            kernel,
            scheduler: Scheduler::default(),
            memory_limit: MemoryLimit::new(program.memory_bytes_max),
            memory_files: Rc::default(),
            replay: Replay::default(),
        };
        stepper.begin(standard_files).map(|()| stepper)
    }

    /// Appends to the program's standard input. The program sees the bytes in the next step.
    pub fn push_input(&mut self, bytes: &[u8]) {
        if self.kernel.observers.need_inputs() {
            let bytes = bytes.to_vec();
            self.input(move |stepper| stepper.kernel.streams.push_input(&bytes));
        } else {
            self.kernel.streams.push_input(bytes);
        }
    }

    /// Kills the program, and leaves its files ready for a power loss or for the next program.
    pub fn kill(mut self) {
        self.kernel.kill_processes();
        self.kernel.storage.detach();
    }

    /// Makes the further schedule and random numbers follow another seed.
    pub fn reseed(&mut self, seed: u64) {
        self.input(move |stepper| {
            stepper.kernel.shared.schedule.0.set(seed);
            stepper.kernel.observers.reseed(seed);
            stepper.kernel.storage.reseed(&stepper.kernel.shared.schedule);
            stepper.kernel.entropy = Random::new(stepper.kernel.shared.schedule.number());
        });
    }

    /// Makes only one kind of its further choices follow another seed.
    pub fn reseed_only(&mut self, randomness: crate::Randomness, seed: u64) {
        self.input(move |stepper| match randomness {
            crate::Randomness::Bytes => stepper.kernel.entropy.0.set(seed),
            crate::Randomness::Turns => stepper.kernel.shared.schedule.0.set(seed),
        });
    }

    /// Sets the calendar this far ahead of the true time. Monotonic clocks, and waits that have begun, are
    /// not affected.
    pub fn set_calendar_offset(&mut self, offset_ns: i64) {
        self.input(move |stepper| {
            let epoch_ns = stepper.kernel.program.epoch_ns.saturating_add_signed(offset_ns);
            stepper.kernel.shared.clock.epoch_ns.set(epoch_ns);
        });
    }

    /// While the disk is full, a write that would lengthen a file fails.
    pub fn set_disk_full(&mut self, is_full: bool) {
        self.input(move |stepper| stepper.kernel.storage.is_full = is_full);
    }

    /// While syncs fail, one that has data to write gives `EIO`. This needs
    /// a [`Program::power_loss`].
    pub fn set_failing_syncs(&mut self, are_failing: bool) {
        self.input(move |stepper| stepper.kernel.storage.are_syncs_failing = are_failing);
    }

    /// Makes the program pause up to `count` times while it starts. With 0, a present pause ends too.
    pub fn start_slowly(&mut self, pause: Duration, count: u32) {
        self.input(move |stepper| {
            stepper.kernel.slow_start = SlowStart::new(pause, count, stepper.kernel.shared.clock.now());
        });
    }

    /// The program's actions so far that the stepper could not make deterministic.
    pub fn notices(&self) -> &SortedSet<Notice> {
        &self.kernel.notices
    }

    fn begin(&mut self, streams: Vec<std::os::fd::OwnedFd>) -> Result<(), Error> {
        self.kernel.shared.chosen.set(usize::MAX);
        self.kernel.shared.clock.refill_budget();
        self.set_calendar_offset(0);
        let started = self.spawn((*self.kernel.program).clone(), None, streams);
        self.kernel.watchdog.idle();
        started.inspect_err(|_| self.kernel.storage.detach())
    }
}

impl Drop for Stepper {
    fn drop(&mut self) {
        self.kernel.kill_processes();
        allow_children();
    }
}

pub(crate) fn call_name(number: usize) -> String {
    kernel::table::name(number as libc::c_long)
}

/// Lets a thread that owns a stepper start a process, or a thread that starts one, before its next step.
/// Otherwise the process would inherit a trap on `rdtsc`, and crash.
pub fn allow_children() {
    kernel::arch::lift_traps();
}

fn prepare_tracer(program: &Program) {
    // The first call keeps the limits, so it must come before any is raised.
    user_limits();
    sys::raise_file_limit();
    if program.host.is_some() {
        sys::hide_this_process();
    }
}
