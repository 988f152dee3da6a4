//! The waits that only the stepper understands. It tells the shared scheduler when each of them is over.

pub(super) mod counters;
pub(super) mod delivery;
pub(super) mod memory;
pub(super) mod spinning;
pub(super) mod switching;
pub(super) mod tracing;

use libc::pollfd;

use super::Stepper;
use super::kernel::open_files::{self, File};
use super::kernel::threads::{Interest, State, Task, Until, Wait, Wake};
use crate::shared::{NEVER, Phase};
use crate::sys;

/// What the scheduler remembers from one turn to the next, out of the program's reach.
#[derive(Clone, Copy, Default)]
pub(super) struct Progress {
    pub(super) step_end_ns: u64,
    /// The clock is never earlier than this, unless the program has set it.
    pub(super) resumed_at_ns: u64,
    /// Counts the events that can release a lock or a semaphore, or finish asynchronous I/O.
    pub(super) changes: u64,
    /// The number of calls when a thread was last parked, and how many have been parked since that call.
    pub(super) parks_without_call: (u64, u32),
    pub(super) is_any_parked: bool,
    /// Whether the kernel's files may have changed since they were last polled.
    pub(super) are_files_stale: bool,
    /// Whether they may still change, because the kernel has yet to run the latest call.
    pub(super) is_kernel_due: bool,
    /// The descriptor of the latest wait on an epoll set.
    pub(super) latest_epoll: i32,
    /// See [`Step::ending_go_test`](crate::Step::ending_go_test).
    pub(super) ending_go_test: Option<i32>,
    /// The CPU to which the processes were last bound.
    pub(super) cpu: Option<usize>,
}

impl Stepper {
    /// Chooses a thread that can continue, and says whether a signal is the reason.
    pub(super) fn pick(&mut self) -> Option<(usize, bool)> {
        if self.signals.uses_sigio() {
            self.collect_kernel_signals();
        }
        self.progress.is_kernel_due = false;
        self.update_waits();
        self.on_choice_begins();
        if !self.signals.may_be_pending() {
            return self.on_free_choice().map(|slot| (slot, false));
        }
        let now_ns = self.shared.clock.now();
        let signalled = self.tasks.iter().filter(|&(&slot, task)| {
            let thread = self.shared.slot(slot);
            let is_stalled = (matches!(thread.phase.get(), Phase::ENTERING | Phase::RETURNING)
                || self.observers.delays(slot)
                    && thread.phase.get() == Phase::READY
                    && matches!(task.state, State::Free))
                && thread.due_ns.get() > now_ns;
            !is_stalled && self.is_signalled(slot, task.mask())
        });
        // Runtimes expect a signal for the process on its first thread.
        let first = signalled.min_by_key(|(_, task)| task.id).map(|(&slot, _)| (slot, true));
        first.or_else(|| self.on_free_choice().map(|slot| (slot, false)))
    }

    /// Prepares the shared state for the guest, before the running thread is resumed.
    pub(super) fn publish(&mut self) {
        self.update_waits();
        let needs_stepper = self.progress.are_files_stale
            || self.signals.uses_sigio()
            || self.progress.is_kernel_due && self.timers.has_unread_file()
            || self.observers.need_every_turn()
            || self.streams.has_queued_input()
            || self.storage.has_closes_to_report()
            || self.signals.may_be_pending()
                && self.tasks.iter().any(|(&slot, task)| self.is_signalled(slot, task.mask()));
        let step_end_ns = self.shared.step_end_ns.get();
        let limit_ns =
            self.next_timer(true).into_iter().chain(self.aio.next_deadline()).fold(step_end_ns, u64::min);
        self.shared.limit_ns.set(if needs_stepper { 0 } else { limit_ns });
        self.shared.is_admitted.set(false);
        self.lend_sockets();
        // The stepper must see every turn and every call of a thread that spins.
        let is_exceptional = self.streams.is_full() || self.is_signalled(self.current, None);
        if is_exceptional
            || self.observers.need_every_call(self.threads())
            || self.task().spin.is_some()
            || self.progress.is_any_parked
        {
            self.shared.context_address.set(0);
        } else {
            self.shared.enable_guest();
        }
    }

    /// Why a new wait of the running thread is over, if it is.
    pub(super) fn wake_now(&self, wait: &mut Wait) -> Option<Wake> {
        let mut entries: Vec<pollfd> = wait.poll_entries().collect();
        sys::poll_now(&mut entries);
        wait.note_events(&entries);
        wait.check_sockets();
        if self.is_over(self.current, wait) {
            // A set whose tables are overwritten can seem ready for ever.
            return (!wait.is_retry || !matches!(wait.until, Until::Files(_))).then_some(Wake::Ready);
        }
        let is_late = wait.deadline_ns.is_some_and(|deadline_ns| deadline_ns <= self.shared.clock.now());
        if self.is_signalled(self.current, wait.mask) {
            Some(Wake::Signal)
        } else {
            is_late.then_some(Wake::Timeout)
        }
    }

    /// Whether the condition of a wait holds.
    pub(super) fn is_over(&self, slot: usize, wait: &Wait) -> bool {
        match &wait.until {
            Until::Exit(exits) => *exits != self.processes.exits(),
            Until::Change(changes) | Until::Lock(changes) => *changes != self.progress.changes,
            Until::Signal(set) => self.signals.pending(slot) & set != 0,
            _ => {
                let has_events = |it: &Interest| it.file.other_events(wait.call.process) & it.events != 0;
                wait.is_woken || wait.has_kernel_events || wait.interests().iter().any(has_events)
            }
        }
    }

    /// Notes that the kernel's files may have changed, or are about to.
    pub(super) fn touch_files(&mut self) {
        self.progress.are_files_stale = true;
        open_files::touch();
    }

    /// Call this before a call that may change the kernel's files. A poll reorders an epoll set, so there
    /// must be one between any two such calls, whether or not the guest has saved the stops in between.
    pub(super) fn catch_up_with_kernel(&mut self) {
        if std::mem::take(&mut self.progress.is_kernel_due) && self.progress.are_files_stale {
            self.poll_kernel_files();
        }
    }

    pub(super) fn update_waits(&mut self) {
        if self.signals.may_be_pending() {
            self.update_signal_files();
            self.signals.refresh();
        }
        if self.progress.are_files_stale {
            self.poll_kernel_files();
        }
        if self.stack.take_news() {
            self.tasks.values_mut().filter_map(Task::wait).for_each(Wait::check_sockets);
        }
        let (mut is_set_awaited, mut is_any_parked) = (false, false);
        for (&slot, task) in &self.tasks {
            self.shared.slot(slot).due_ns.set(match &task.state {
                State::Waiting(wait) if wait.is_woken => 0,
                State::Waiting(wait) => {
                    is_set_awaited |= wait.interests().iter().any(|it| matches!(it.file, File::Epoll(_)));
                    if self.is_over(slot, wait) { 0 } else { wait.deadline_ns.unwrap_or(NEVER) }
                }
                State::Parked(parked) => {
                    is_any_parked = true;
                    let after_turn = (self.shared.turns.get() != parked.turns).then_some(parked.earliest_ns);
                    after_turn.into_iter().chain(parked.deadline_ns).min().unwrap_or(NEVER)
                }
                _ => continue,
            });
        }
        self.progress.is_any_parked = is_any_parked;
        self.shared.mailboxes.is_set_awaited.set(is_set_awaited);
        self.shared.has_signals.set(self.signals.may_be_pending());
        let may_skip =
            self.is_server && self.storage.activity.disk_use.is_none() && !self.observers.freeze_time();
        self.shared.may_skip.set(may_skip);
        self.shared.step_end_ns.set(if self.is_step_over() { 0 } else { self.progress.step_end_ns });
    }

    fn poll_kernel_files(&mut self) {
        let mut entries = Vec::new();
        for wait in self.tasks.values_mut().filter_map(Task::wait) {
            let before = entries.len();
            entries.extend(wait.poll_entries());
            wait.has_kernel_events &= entries.len() > before;
        }
        self.progress.are_files_stale = self.progress.is_kernel_due && !entries.is_empty();
        if !self.progress.are_files_stale && !entries.is_empty() {
            sys::poll_now(&mut entries);
            let mut rest = &entries[..];
            for wait in self.tasks.values_mut().filter_map(Task::wait) {
                wait.note_events(rest.split_off(..wait.poll_entries().count()).unwrap_or_default());
            }
        }
    }
}
