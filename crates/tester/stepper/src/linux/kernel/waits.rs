//! Finds out which waits are over, and writes that into the slots from which the next thread is chosen.

use super::Kernel;
use super::open_files::{self, File};
use super::threads::{Attachment, Interest, State, Task, Until, Wait};
use crate::host::tracee::Tracee;
use crate::shared::{Futex, NEVER, Phase};
use crate::sys;

/// What the waits and the end of the step depend on, out of the program's reach.
#[derive(Clone, Copy, Default)]
pub(crate) struct Progress {
    pub(crate) step_end_ns: u64,
    /// Counts the events that can release a lock or a semaphore, or finish asynchronous I/O.
    pub(crate) changes: u64,
    pub(crate) is_any_parked: bool,
    /// Whether the kernel's files may have changed since they were last polled.
    pub(crate) are_files_stale: bool,
    /// Whether they may still change, because the kernel has yet to run the latest call.
    pub(crate) is_kernel_due: bool,
    /// The descriptor of the latest wait on an epoll set.
    pub(crate) latest_epoll: i32,
    /// See [`Step::ending_go_test`](crate::Step::ending_go_test).
    pub(crate) ending_go_test: Option<i32>,
    /// The id of the thread that has last used the disk, or has reached the awaited send.
    pub(crate) caller: Option<i32>,
    pub(crate) awaited_send: Option<AwaitedSend>,
}

/// A message before which the step ends.
#[derive(Clone, Copy)]
pub(crate) struct AwaitedSend {
    start: [u8; Self::BYTES],
    length: usize,
    /// How many such messages may still pass.
    earlier: usize,
}

impl AwaitedSend {
    pub(crate) const BYTES: usize = 160;

    pub(crate) fn new(bytes: &[u8], earlier: usize) -> Self {
        let (mut start, length) = ([0; Self::BYTES], bytes.len().min(Self::BYTES));
        start[..length].copy_from_slice(&bytes[..length]);
        Self { start, length, earlier }
    }

    /// Call this with the data of each send. A message may consist of several.
    pub(crate) fn is_reached(&mut self, bytes: &[u8]) -> bool {
        let common = bytes.len().min(self.length);
        if common == 0 || bytes[..common] != self.start[..common] {
            return false;
        }
        let is_reached = self.earlier == 0;
        self.earlier = self.earlier.saturating_sub(1);
        is_reached
    }
}

impl Kernel {
    /// Whether the condition of a wait holds.
    pub(crate) fn is_over(&self, slot: usize, wait: &Wait) -> bool {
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
    pub(crate) fn touch_files(&mut self) {
        self.progress.are_files_stale = true;
        open_files::touch();
    }

    /// Call this before a call that may change the kernel's files. A poll reorders an epoll set, so there
    /// must be one between any two such calls, whether or not the guest has saved the stops in between.
    pub(crate) fn catch_up_with_kernel(&mut self) {
        if std::mem::take(&mut self.progress.is_kernel_due) && self.progress.are_files_stale {
            self.poll_kernel_files();
        }
    }

    pub(crate) fn update_waits(&mut self) {
        if self.signals.may_be_pending() {
            self.update_signal_files();
            self.signals.refresh();
        }
        if self.progress.are_files_stale {
            self.poll_kernel_files();
        }
        if self.net.take_news() {
            self.tasks.values_mut().filter_map(Task::wait).for_each(Wait::check_sockets);
        }
        let (mut is_set_awaited, mut is_change_awaited, mut is_any_parked) = (false, false, false);
        for (&slot, task) in &self.tasks {
            self.shared.slot(slot).due_ns.set(match &task.state {
                State::Waiting(wait) if wait.is_woken => 0,
                State::Waiting(wait) => {
                    is_change_awaited |= matches!(wait.until, Until::Change(_) | Until::Lock(_));
                    is_set_awaited |= wait.interests().iter().any(|it| matches!(it.file, File::Epoll(_)));
                    if self.is_over(slot, wait) { 0 } else { wait.deadline_ns.unwrap_or(NEVER) }
                }
                State::Parked(parked) => {
                    is_any_parked = true;
                    let after_turn = (self.shared.turns.get() != parked.turns).then_some(parked.earliest_ns);
                    after_turn.into_iter().chain(parked.deadline_ns).min().unwrap_or(NEVER)
                }
                State::Vforked(_) | State::Attached(..) => NEVER,
                State::Free | State::Syncing(_) => continue,
            });
        }
        self.progress.is_any_parked = is_any_parked;
        self.shared.mailboxes.is_set_awaited.set(is_set_awaited);
        self.shared.mailboxes.is_change_awaited.set(is_change_awaited);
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

    pub(crate) fn is_step_over(&self) -> bool {
        self.failure.is_some()
            || self.shared.clock.now() >= self.progress.step_end_ns
            || self.streams.is_full()
            // A fault can then follow an assertion directly.
            || self.streams.has_reports()
    }

    /// Wakes the waiters whose word has changed at the death of one of a process's threads.
    pub(crate) fn wake_changed_futexes(&self, process: i32) {
        for (&slot, task) in &self.tasks {
            let thread = self.shared.slot(slot);
            let futex = self.shared.slot(slot).futex.get();
            if thread.phase.get() == Phase::ON_FUTEX && (task.process == process || !futex.is_private()) {
                self.release_if_orphaned(task.tracee, futex);
                if task.tracee.read_u32(futex.address).is_ok_and(|value| value != futex.value) {
                    thread.wake();
                }
            }
        }
    }

    /// Marks a robust mutex whose owner has vanished before its list could be walked, as in `execve`.
    pub(crate) fn release_if_orphaned(&self, waiter: Tracee, futex: Futex) {
        // In the GNU C library, this field of a mutex has a flag for robustness.
        let is_robust = || {
            waiter.read_u32(futex.address.wrapping_add(16)).is_ok_and(|kind| kind < 1 << 10 && kind & 16 != 0)
        };
        let owner = (futex.value & libc::FUTEX_TID_MASK) as i32;
        if !futex.is_private()
            && futex.value & libc::FUTEX_WAITERS != 0
            && self.ids.has_assigned(owner)
            && self.tasks.values().all(|task| task.id != owner)
            && is_robust()
            && waiter.read_u32(futex.address).is_ok_and(|value| value == futex.value)
        {
            let _ =
                waiter.write(futex.address, &(libc::FUTEX_WAITERS | libc::FUTEX_OWNER_DIED).to_ne_bytes());
        }
    }

    pub(crate) fn attach(&mut self, slot: usize, tracer: i32) {
        let (thread, task) = (self.shared.slot(slot), self.tasks.get_mut(&slot).expect("the thread exists"));
        assert!(!matches!(task.state, State::Attached(..)), "a thread has one tracer");
        // Not even a signal wakes a thread in this phase.
        let (phase, due_ns) = (thread.phase.replace(Phase::RETURNING), thread.due_ns.replace(NEVER));
        let before = Box::new(std::mem::take(&mut task.state));
        task.state = State::Attached(Attachment { tracer, phase, due_ns, is_reported: false }, before);
    }

    /// Releases the threads of a tracer that has died.
    pub(super) fn detach_all(&mut self, tracer: i32) {
        let is_held = |state: &State| matches!(state, State::Attached(it, _) if it.tracer == tracer);
        while let Some((&slot, _)) = self.tasks.iter().find(|(_, task)| is_held(&task.state)) {
            self.detach(slot);
        }
    }

    pub(crate) fn detach(&mut self, slot: usize) {
        let (thread, task) = (self.shared.slot(slot), self.tasks.get_mut(&slot).expect("the thread exists"));
        let State::Attached(attachment, before) = std::mem::take(&mut task.state) else {
            unreachable!("the caller has checked the state");
        };
        task.state = *before;
        if let Some(wait) = task.wait() {
            wait.check_sockets();
        }
        thread.phase.set(attachment.phase);
        thread.due_ns.set(attachment.due_ns);
        // It may have missed the end of its wait.
        let process = task.process;
        self.wake_changed_futexes(process);
        self.touch_files();
    }
}
