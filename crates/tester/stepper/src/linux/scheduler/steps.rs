//! One step: gives turns to the threads until all wait or the step's time is used up.

use libc::{POLLIN, POLLOUT};

use crate::host::affinity;
use crate::linux::Stepper;
use crate::linux::kernel::arch;
use crate::shared::NEVER;
use crate::{Error, Resource, STEP_NS_MAX, Step, sys};

impl Stepper {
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

    pub(crate) fn begin_step(&mut self, now_ns: u64) {
        crate::Work::Step.count();
        self.share_cpu();
        self.kernel.shared.clock.advance_to(now_ns);
        self.kernel.progress.step_end_ns = self.kernel.shared.clock.now() + STEP_NS_MAX;
        self.kernel.watchdog.begin(
            &self.kernel.program.cancel,
            self.kernel.program.stall_limit,
            self.kernel.shared.mapping(),
        );
        // This writes back what is due, so it needs the new time.
        self.kernel.maintain_files();
        // Hosts can share files.
        self.kernel.progress.are_files_stale = true;
        self.kernel.copy_bridges();
        self.kernel.net.deliver_wakes();
        self.kernel.net.note_news();
        self.on_step_begins();
    }

    /// Lets one thread run. Returns the result of the step if that is over instead.
    pub(crate) fn continue_step(&mut self) -> Option<Result<Step, Error>> {
        if self.kernel.is_step_over() || self.kernel.observers.need_end_of_step() {
            return Some(self.end_step(false));
        }
        // The guest has already drawn this choice. Drawing again would make the run depend on the guest.
        let chosen = self.kernel.shared.chosen.replace(usize::MAX);
        if chosen != usize::MAX {
            self.run(chosen, false);
            return None;
        }
        // Everything that can end a wait precedes the choice. A finished operation can write to an eventfd,
        // so the channels are settled after it.
        if self.kernel.streams.flush_input() > 0 {
            self.kernel.touch_files();
        }
        self.kernel.report_closes();
        self.kernel.report_hangups();
        self.kernel.finish_operations();
        self.kernel.settle_channels();
        self.kernel.fire_timers();
        match self.pick() {
            Some((slot, is_signalled)) => self.run(slot, is_signalled),
            // The machine's sockets answer in real time, so they get their chance before virtual time jumps.
            None if self.await_bridges() => {}
            None if self.kernel.shared.skip_to(self.next_deadline()) => {}
            None => return Some(self.end_step(true)),
        }
        None
    }

    pub(crate) fn end_step(&mut self, is_idle: bool) -> Result<Step, Error> {
        self.kernel.update_routes();
        self.kernel.watchdog.idle();
        if let Some(failure) = &self.kernel.failure {
            return Err(self.kernel.watchdog.verdict().unwrap_or_else(|| failure.clone()));
        }
        let wakes_others =
            self.kernel.net.channels().take_woken().iter().any(|&it| it != self.kernel.net.program);
        let has_file_events = self.kernel.storage.files.table().take_news() || wakes_others;
        let activity = std::mem::take(&mut self.kernel.storage.activity);
        let step = Step {
            now_ns: self.kernel.shared.clock.now(),
            deadline_ns: if is_idle {
                Some(self.next_deadline()).filter(|&it| it != NEVER)
            } else {
                Some(self.kernel.shared.clock.now())
            },
            exit: self.kernel.processes.first_status().filter(|_| self.kernel.tasks.is_empty()),
            first_exit: self.kernel.processes.first_status(),
            command_exits: self.kernel.processes.take_command_exits(),
            served_commands: self.kernel.served_commands.take_new(),
            disk_use: activity.disk_use,
            has_failed_sync: activity.has_failed_sync,
            is_replacing_file: activity.is_replacing_file,
            has_file_events,
            incidents: std::mem::take(&mut self.kernel.incidents),
            ending_go_test: self.kernel.progress.ending_go_test.take(),
            ..self.kernel.streams.end_step()
        };
        Ok(self.kernel.observers.report(step))
    }

    /// Makes the switches between this thread and the program cheap.
    pub(crate) fn share_cpu(&mut self) {
        arch::match_programs();
        let cpu = affinity::review();
        if self.scheduler.cpu != cpu {
            self.scheduler.cpu = cpu;
            for tracee in self.kernel.processes.tracees() {
                sys::set_affinity(tracee.0, sys::affinity());
            }
        }
    }

    pub(crate) fn next_deadline(&self) -> u64 {
        // The lower bound keeps a timer with a tiny interval from stalling virtual time.
        let timer = self
            .kernel
            .next_timer(false)
            .map(|due_ns| due_ns.max(self.kernel.shared.clock.now() + TIMER_SLACK_NS));
        let due_ns = self.kernel.observers.next_due(self.kernel.threads());
        let bridge = self.kernel.bridges.next_deadline(self.kernel.shared.clock.now());
        timer.into_iter().chain(self.kernel.aio.next_deadline()).chain(bridge).fold(due_ns, u64::min)
    }

    /// Checks the limits that a program can reach without any call.
    pub(super) fn sample_usage(&mut self) {
        if !self.memory_limit.is_due() {
            return;
        }
        crate::work::stops::uncounted(|| {
            if let Some(process) = self.memory_limit.offender(self.kernel.processes.tracees()) {
                self.kernel.exceed(Resource::Memory, Some(process));
            }
            self.kernel.storage.files.table().check_mapped_files();
            self.kernel.check_files();
        });
    }

    /// Call this when all threads wait. Returns whether a wait on a socket may have ended.
    fn await_bridges(&mut self) -> bool {
        if self.kernel.copy_bridges() {
            return true;
        } else if !self.kernel.bridges.has_connections() {
            return false;
        }
        let idle_ns = self.next_deadline().saturating_sub(self.kernel.shared.clock.now());
        let is_ready = self.kernel.bridges.wait(&self.kernel.net.channels(), idle_ns, POLLIN | POLLOUT);
        is_ready && self.kernel.copy_bridges()
    }
}

const TIMER_SLACK_NS: u64 = 50_000;
