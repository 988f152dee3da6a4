//! The caller's controls of holds, debuggers and the log of calls.

use std::rc::Rc;

use crate::debuggers::{Client, EmbeddedDebugger, Terminal};
use crate::linux::Stepper;
use crate::linux::debug::call_log::CallLog;
use crate::linux::debug::gdb;
use crate::{Error, Hold, Preemption, StartupCache, Step};

impl Stepper {
    /// Begins or stops holding threads between their system calls.
    pub fn set_preemption(&mut self, preemption: Option<Preemption>) {
        self.input(move |stepper| stepper.kernel.observers.holds.configure(preemption));
    }

    /// Like [`Self::set_preemption`] for settings that differ only in their last holds. The run continues as
    /// if it had always had them, unless they would have mattered earlier.
    pub fn amend_preemption(&mut self, preemption: Option<Preemption>) {
        self.input(move |stepper| stepper.kernel.observers.holds.amend(preemption));
    }

    /// Makes holds more frequent for a moment. Otherwise most of them would go to a server's heartbeats.
    pub fn expect_requests(&mut self) {
        self.input(|stepper| stepper.kernel.observers.holds.expect_requests());
    }

    /// Says that a message is on its way to the program, and how many requests all programs have got so far.
    /// Holds follow that traffic, so an idle server has few.
    pub fn expect_message(&mut self, requests: u64) {
        self.input(move |stepper| stepper.kernel.observers.holds.expect_message(requests));
    }

    /// Whether the program has threads that could race if several messages arrived in its next step.
    pub fn may_collide(&self) -> bool {
        self.kernel.observers.holds.may_collide()
    }

    /// Says that the next step has work for several threads, so holds should aim at it. One that the
    /// caller has arranged gets more of them.
    pub fn expect_collision(&mut self, is_arranged: bool) {
        self.input(move |stepper| stepper.kernel.observers.holds.expect_collision(is_arranged));
    }

    /// Asks for a hold that is long enough for a request to meet it, or withdraws that. Returns false if none
    /// can be expected.
    pub fn await_hold(&mut self, is_awaited: bool) -> bool {
        self.input(move |stepper| {
            let (observers, threads) = stepper.kernel.observed();
            observers.holds.set_awaited(threads, is_awaited)
        })
    }

    /// Whether that hold has yet to begin.
    pub fn is_hold_awaited(&self) -> bool {
        self.kernel.observers.holds.is_awaited()
    }

    /// Sets the number of the latest hold, so that several programs can share one sequence.
    pub fn set_hold_count(&mut self, count: u64) {
        self.input(move |stepper| stepper.kernel.observers.holds.set_count(count));
    }

    /// The holds that no step has reported yet.
    pub fn unreported_holds(&self) -> Vec<Hold> {
        self.kernel.observers.holds.unreported(self.kernel.threads())
    }

    /// Lets a Python program with a [`Program::hash_seed`](crate::Program::hash_seed) start from a snapshot,
    /// or add one. The run is the same.
    pub fn set_startup_cache(&mut self, cache: StartupCache) {
        self.kernel.observers.startup.set_cache(cache);
    }

    /// Lets the [line log](crate::Coverage::with_line_log) list again the lines that have already run.
    pub fn renew_probes(&mut self) {
        for id in self.kernel.processes.ids() {
            self.kernel.observers.probes.renew(id, self.kernel.processes[&id].tracee);
        }
    }

    /// Lets pdb prompt. That alone does not change the run.
    pub fn set_terminal(&mut self, terminal: Rc<dyn Terminal>) {
        self.kernel.observers.debuggers.set_terminal(terminal);
    }

    /// Connects the program's debuggers, which need a network. A copy of the program needs its own client.
    pub fn set_client(&mut self, client: Rc<dyn Client>) {
        self.kernel.observers.debuggers.set_client(client);
    }

    /// Call this before the first step. One process at a time gets that of the debuggers which suits it.
    pub fn embed_debugger(&mut self, debuggers: &[EmbeddedDebugger]) {
        self.kernel.observers.debuggers.set_wanted(debuggers);
        self.on_program_loaded();
    }

    /// A step in which no time passes, and which ends as soon as the client lets the program run.
    pub fn serve_client(&mut self) -> Result<Step, Error> {
        self.kernel.observers.debuggers.set_serving(true);
        let step = self.step(0);
        self.kernel.observers.debuggers.set_serving(false);
        step
    }

    /// Whether a process has debugpy or the JVM's debugger.
    pub fn has_embedded_debugger(&self) -> bool {
        self.kernel.observers.debuggers.is_loaded()
    }

    /// The last few calls that have failed, oldest first and as in [`Step::calls`]. Routine errors such as
    /// `EAGAIN` are left out. This needs [`Program::logs_calls`](crate::Program::logs_calls).
    pub fn failed_calls(&self) -> Vec<String> {
        self.kernel.observers.call_log.as_ref().map_or_default(CallLog::failures)
    }

    /// Makes a change between two steps. A replay repeats only the changes that are made in this way.
    pub(crate) fn input<T>(&mut self, change: impl Fn(&mut Self) -> T + 'static) -> T {
        gdb::input(self, change)
    }
}
