//! The only interface to the parts that watch or steer a run: the holds of
//! [`preemption`](super::races::preemption), the [`Probes`] of coverage, the embedded [`debuggers`],
//! [`gdb`](super::debug::gdb), the [`call_log`](super::debug::call_log), and the snapshots of a [`Startup`].
//!
//! The scheduler reports [`events`], and asks the questions in this file. The kernel and the handlers see
//! only a trait, which [`kernel_events`] implements. The caller's [`controls`] also arrive here.
//!
//! Holds, embedded debuggers and the log never see the [`Stepper`](super::Stepper). They get a
//! [`ThreadTable`], and return what they need from the scheduler as a value. GDB is the exception, because it
//! also takes and replays steps.
//!
//! **Invariant.** An observer that is not in use takes no virtual time and draws no random number.

mod controls;
mod events;
mod kernel_events;

use super::debug::call_log::CallLog;
use super::debug::debuggers::{self, Debuggers};
use super::debug::gdb::Debugging;
use super::kernel::threads::ThreadTable;
use super::races::places::Probes;
use super::races::preemption::Holds;
use super::startup::Startup;
use crate::host::call::Call;
use crate::shared::random::Random;
use crate::{Program, Step};

pub(super) struct Observers {
    holds: Holds,
    probes: Probes,
    debuggers: Debuggers,
    startup: Startup,
    /// `None` unless `Program::logs_calls` is set.
    call_log: Option<CallLog>,
    /// Only [`gdb`](super::debug::gdb) can see inside.
    pub(super) debugging: Debugging,
}

impl Observers {
    pub(super) fn new(program: &Program) -> Self {
        Self {
            holds: Holds::new(!program.seed),
            probes: Probes::default(),
            debuggers: Debuggers::default(),
            startup: Startup::default(),
            call_log: program.logs_calls.then(CallLog::default),
            debugging: Debugging::default(),
        }
    }

    /// No debugger is connected to a copy.
    pub(super) fn duplicate(&self) -> Self {
        Self {
            holds: self.holds.clone(),
            probes: self.probes.clone(),
            debuggers: self.debuggers.duplicate(),
            startup: self.startup.duplicate(),
            call_log: self.call_log.clone(),
            debugging: Debugging::default(),
        }
    }

    pub(super) fn reseed(&mut self, seed: u64) {
        self.holds.reseed(!seed);
    }

    /// Adds what has been observed to the result of a step.
    pub(super) fn report(&mut self, step: Step) -> Step {
        self.startup.end_step();
        let calls = self.call_log.as_mut().map_or_default(|log| log.take_lines(step.now_ns));
        Step { calls, ..self.holds.end_step(step) }
    }

    /// When the next thread is due.
    pub(super) fn next_due(&self, threads: ThreadTable<'_>) -> u64 {
        if self.debuggers.is_steady() { self.debuggers.next_due(threads) } else { threads.shared.next_due() }
    }

    /// Whether the step must end before the next turn.
    pub(super) fn need_end_of_step(&self) -> bool {
        self.holds.shows_threads()
    }

    /// Whether the guest must leave each choice of a thread to the stepper.
    pub(super) fn need_every_turn(&self) -> bool {
        self.holds.is_handing_over()
    }

    /// Whether the guest must leave each call of the running thread to the stepper.
    pub(super) fn need_every_call(&self, threads: ThreadTable<'_>) -> bool {
        self.call_log.is_some()
            || self.startup.is_recording()
            || self.debugging.is_tapped()
            || self.holds.may_hold_at_unlock(threads)
            || self.holds.is_at_point()
            || self.debuggers.is_steady()
    }

    /// Whether the results of the calls that the kernel runs are wanted.
    pub(super) fn need_results(&self) -> bool {
        self.call_log.is_some()
    }

    /// Whether a thread must stop at the next boundary of its call.
    pub(super) fn need_boundary(&self, slot: usize) -> bool {
        self.call_log.as_ref().is_some_and(|log| log.awaits_kernel(slot))
    }

    /// Whether each change between two steps is kept for a replay.
    pub(super) fn need_inputs(&self) -> bool {
        self.debugging.is_tapped()
    }

    /// Whether the running thread makes a call only for a debugger, so that it must not change the schedule.
    pub(super) fn own_call(&self, threads: ThreadTable<'_>, call: &Call) -> bool {
        let is_on_file = matches!(call.number(), libc::SYS_openat | libc::SYS_close);
        debuggers::is_request(call) || is_on_file && self.debuggers.is_importing_pdb(threads)
    }

    /// Whether a part of a run must not be skipped, because an observer looks at it.
    fn need_whole_run(&self) -> bool {
        self.call_log.is_some()
            || self.debugging.is_tapped()
            || self.debuggers.is_in_use()
            || crate::coverage::Run::current().is_some()
    }

    /// Holds would disturb the steady schedule.
    fn review_debuggers(&mut self, threads: ThreadTable<'_>, entropy: &mut Random) {
        self.debuggers.review(threads, entropy);
        self.holds.set_suspended(self.debuggers.is_steady());
    }

    /// The code under the breakpoints for holds, by process.
    #[cfg(feature = "gdb")]
    pub(super) fn originals(&self) -> Vec<(i32, super::races::places::Originals)> {
        self.holds.originals()
    }
}
