//! The states of threads, and the seeded choice of the thread that runs next.

use std::ops::Range;
use std::rc::Rc;

use libc::pollfd;

use super::Stepper;
use super::open_files::File;
use super::unsynced::Barrier;
use crate::host::call::Call;
use crate::host::sys::{self, Descriptor};
use crate::host::tracee::Tracee;

/// A thread of the program.
pub(super) struct Task {
    pub(super) tracee: Tracee,
    pub(super) process: Tracee,
    pub(super) state: State,
    /// The number of polling calls since the thread last waited or transferred data. `file_calls` counts file
    /// operations over the same period.
    pub(super) polls: u64,
    pub(super) file_calls: u64,
    /// The value of `Stepper::exits` when a wait for a child last found none, and the call's first arguments.
    pub(super) found_no_child: Option<(u64, [u64; 2])>,
    /// Whether the thread has already stalled before its current call.
    pub(super) has_stalled: bool,
    /// Whether its latest call is an `execve`.
    pub(super) may_execute: bool,
    pub(super) spin: Option<Spin>,
}

pub(super) enum State {
    /// The thread is running or can be resumed.
    Ready,
    /// The thread was preempted at the entry of a call, which has not been handled yet.
    Preempted(Box<Call>),
    Waiting(Box<Wait>),
    Stalled(Box<Stall>),
    Parked(Parked),
    /// The thread shares its memory with this child until the child executes a program or exits.
    Vforked(Tracee),
    /// The first thread of a process has called `exit` while others still run. It is held there, because the
    /// process's descriptors are reached through it.
    Exiting,
}

/// A time in which a thread cannot run, not even for a signal.
pub(super) struct Stall {
    pub(super) until_ns: u64,
    pub(super) cause: Cause,
}

pub(super) enum Cause {
    /// The thread lost its CPU at the entry of this call, which has not been handled yet.
    Before(Call),
    /// The thread's call has its result, and returns when the disk has synced.
    Sync(Barrier),
}

/// A thread that was preempted in a loop, and presumably waits for another one.
pub(super) struct Parked {
    /// It continues when `Stepper::turns` differs from this value, but not before `earliest_ns`.
    pub(super) turns: u64,
    pub(super) earliest_ns: u64,
    pub(super) deadline_ns: Option<u64>,
}

/// A blocking call that is held at its entry.
pub(super) struct Wait {
    pub(super) call: Call,
    pub(super) until: Until,
    pub(super) deadline_ns: Option<u64>,
    /// The set of blocked signals, if the call replaces it while it waits.
    pub(super) mask: Option<u64>,
    /// The value of `Stepper::closes` when the wait began.
    pub(super) closes: u64,
}

/// The condition that ends a wait, apart from the deadline and from signals that interrupt it.
pub(super) enum Until {
    Deadline,
    Futex(Futex),
    /// One of the files of a `poll`, `select` or `epoll_wait` is ready.
    Files(Vec<Interest>),
    /// A read, a write or an `accept` can proceed. With `MSG_WAITALL`, `bytes_min` bytes must be available.
    Transfer {
        file: Descriptor,
        events: i16,
        bytes_min: usize,
    },
    /// There is room for the rest of a large write.
    Written {
        file: Descriptor,
        bytes: Vec<u8>,
        done: usize,
    },
    /// A file is ready, so that the stepper can try again to emulate the call.
    Retry(Interest),
    /// A call on an emulated socket can continue. It has transferred `done` bytes so far. It also continues
    /// when `unread_min` bytes have arrived, unless that is 0.
    Socket {
        interest: Interest,
        done: usize,
        unread_min: usize,
    },
    /// `Stepper::changes` differs from this value, so that the call can be tried again.
    Change(u64),
    /// The same, or the deadline has passed.
    Lock(u64),
    Pipe(Opening),
    /// `Stepper::exits` differs from this value.
    Exit(u64),
    /// One of these signals is pending.
    Signal(u64),
}

pub(super) struct Futex {
    pub(super) address: u64,
    pub(super) value: u32,
    pub(super) bits: u32,
    pub(super) is_private: bool,
    pub(super) is_woken: bool,
}

pub(super) struct Interest {
    pub(super) file: File,
    /// The `poll` events that end the wait. Errors and hang-ups end it only if they are included here.
    pub(super) events: i16,
}

/// Why a thread can continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wake {
    Ready,
    Timeout,
    Signal,
}

/// What is known about a thread that has been parked.
#[derive(Clone, Copy)]
pub(super) struct Spin {
    /// The address of an instruction in its loop.
    pub(super) point: u64,
    /// The code there. A compiler may replace it, and a breakpoint would then corrupt the new code.
    pub(super) code: Option<[u64; 2]>,
    pub(super) period: usize,
    /// How often the real clock has preempted it in this loop. If 0, its state repeats.
    pub(super) slices: u32,
    pub(super) parks: u32,
    /// How often in a row it has passed the point while making progress.
    pub(super) misses: u32,
    /// Its stops since it was last parked.
    pub(super) stops: u32,
}

/// The `open` of a named pipe whose other end is not open yet.
pub(super) struct Opening {
    pub(super) pipe: (u64, u64),
    pub(super) writes: bool,
    /// Once the other end has been opened, this keeps both ends open, so that neither `open` can block.
    pub(super) both_ends: Option<Rc<std::fs::File>>,
}

impl Wait {
    pub(super) fn new(call: &Call, until: Until, deadline_ns: Option<u64>) -> Self {
        Self { call: *call, until, deadline_ns, mask: None, closes: 0 }
    }

    fn interests(&self) -> &[Interest] {
        match &self.until {
            Until::Files(interests) => interests,
            Until::Retry(interest) | Until::Socket { interest, .. } => std::slice::from_ref(interest),
            _ => &[],
        }
    }

    fn poll_entries(&self) -> impl Iterator<Item = pollfd> {
        let own = match &self.until {
            Until::Transfer { file, events, .. } => Some(file.poll_entry(*events)),
            Until::Written { file, .. } => {
                Some(file.poll_entry(libc::POLLOUT | libc::POLLERR | libc::POLLHUP))
            }
            _ => None,
        };
        self.interests().iter().map(|interest| interest.file.poll_entry(interest.events)).chain(own)
    }
}

impl Parked {
    pub(super) fn due_ns(&self, turns: u64) -> Option<u64> {
        (turns != self.turns).then_some(self.earliest_ns).into_iter().chain(self.deadline_ns).min()
    }

    fn wake(&self, turns: u64, now_ns: u64) -> Option<Wake> {
        let is_late = self.deadline_ns.is_some_and(|deadline_ns| deadline_ns <= now_ns);
        (self.due_ns(turns)? <= now_ns).then_some(if is_late { Wake::Timeout } else { Wake::Ready })
    }
}

/// Those of the wanted events that hold now for a thread of `process`.
pub(super) fn events_of(interests: &[Interest], process: Tracee) -> Vec<i16> {
    let mut entries: Vec<pollfd> = interests.iter().map(|it| it.file.poll_entry(it.events)).collect();
    sys::poll_now(&mut entries);
    let both = interests.iter().zip(entries);
    both.map(|(it, entry)| (entry.revents | it.file.emulated_events(process)) & it.events).collect()
}

impl Stepper {
    /// Chooses a thread that can continue.
    pub(super) fn pick(&mut self) -> Option<(Tracee, Wake)> {
        if self.may_have_signals || self.uses_io_signals {
            self.update_signal_files();
            // The kernel delivers a process-directed signal to whichever thread resumes first and has not
            // masked it. Resume the oldest thread first, since runtimes expect signals on the main thread.
            if let Some(found) = self.tasks.iter().find_map(|task| Some((task.tracee, task.signal_wake()?))) {
                return Some(found);
            }
            self.may_have_signals = self.tasks.iter().any(|task| matches!(task.state, State::Stalled(_)));
        }
        let mut entries = Vec::new();
        for task in &self.tasks {
            if let State::Waiting(wait) = &task.state {
                entries.extend(wait.poll_entries());
            }
        }
        sys::poll_now(&mut entries);
        let mut rest = &entries[..];
        let mut ready = Vec::new();
        for task in &self.tasks {
            let wake = match &task.state {
                State::Ready | State::Preempted(_) => Some(Wake::Ready),
                State::Waiting(wait) => {
                    let own;
                    (own, rest) = rest.split_at(wait.poll_entries().count());
                    self.wake_reason_from_poll(wait, own)
                }
                State::Stalled(stall) => (stall.until_ns <= self.clock.now()).then_some(Wake::Ready),
                State::Parked(parked) => parked.wake(self.turns, self.clock.now()),
                State::Vforked(_) => None,
                State::Exiting => (self.threads_of(task.process) == 1).then_some(Wake::Ready),
            };
            ready.extend(wake.map(|wake| (task.tracee, wake)));
        }
        match ready.len() {
            0 | 1 => ready.pop(),
            count => Some(ready[self.schedule.below(count as u64) as usize]),
        }
    }

    /// Why a wait is over, if it is.
    pub(super) fn wake_now(&self, wait: &Wait) -> Option<Wake> {
        let mut entries: Vec<pollfd> = wait.poll_entries().collect();
        sys::poll_now(&mut entries);
        match self.wake_reason_from_poll(wait, &entries) {
            Some(Wake::Timeout) if wait.mask.is_some() => {
                signal_wake(wait.call.tracee, Some(wait)).or(Some(Wake::Timeout))
            }
            wake => wake,
        }
    }

    fn wake_reason_from_poll(&self, wait: &Wait, polled: &[pollfd]) -> Option<Wake> {
        let is_ready = match &wait.until {
            Until::Futex(futex) => futex.is_woken,
            Until::Exit(exits) => *exits != self.exits,
            Until::Change(changes) | Until::Lock(changes) => *changes != self.changes,
            Until::Pipe(opening) => opening.both_ends.is_some(),
            Until::Transfer { file, bytes_min: bytes_min @ 1.., .. } => {
                polled[0].revents & !libc::POLLIN != 0 || file.unread_bytes() >= *bytes_min
            }
            Until::Socket {
                interest: Interest { file: File::Socket(socket), events },
                unread_min: least @ 1..,
                ..
            } => socket.events() & events != 0 || socket.status().unread_bytes >= *least,
            _ => {
                polled.iter().any(|entry| entry.revents & entry.events != 0)
                    || wait
                        .interests()
                        .iter()
                        .any(|it| it.file.emulated_events(wait.call.process) & it.events != 0)
            }
        };
        if is_ready {
            return Some(Wake::Ready);
        }
        wait.deadline_ns.is_some_and(|deadline| deadline <= self.clock.now()).then_some(Wake::Timeout)
    }

    /// Decides whether another thread gets a turn before a call. That exposes races between threads.
    pub(super) fn preempts(&mut self) -> bool {
        self.tasks.len() > 1 && self.schedule.one_in(8)
    }

    /// Decides whether a thread loses its CPU for a while before it communicates, as on a busy machine.
    pub(super) fn random_stall(&mut self, call: &Call) -> Option<State> {
        let communicates = matches!(
            call.number(),
            libc::SYS_futex | libc::SYS_write | libc::SYS_writev | libc::SYS_sendto | libc::SYS_sendmsg
        );
        (communicates && self.schedule.one_in(256)).then(|| self.stall(STALL_NS, Cause::Before(*call)))
    }

    pub(super) fn stall(&mut self, duration_ns: Range<u64>, cause: Cause) -> State {
        State::Stalled(Box::new(Stall {
            until_ns: self.clock.now() + self.schedule.spread(duration_ns),
            cause,
        }))
    }

    pub(super) fn threads_of(&self, process: Tracee) -> usize {
        self.tasks.iter().filter(|task| task.process == process).count()
    }

    pub(super) fn task(&mut self, tracee: Tracee) -> Option<&mut Task> {
        self.tasks.iter_mut().find(|task| task.tracee == tracee)
    }

    pub(super) fn set_state(&mut self, tracee: Tracee, state: State) {
        if let Some(task) = self.task(tracee) {
            task.state = state;
        }
    }
}

impl Task {
    /// How the thread continues if it has a deliverable signal.
    fn signal_wake(&self) -> Option<Wake> {
        match &self.state {
            State::Ready | State::Preempted(_) | State::Parked(_) => signal_wake(self.tracee, None),
            State::Waiting(wait) => signal_wake(self.tracee, Some(wait)),
            State::Stalled(_) | State::Vforked(_) | State::Exiting => None,
        }
    }
}

fn signal_wake(tracee: Tracee, wait: Option<&Wait>) -> Option<Wake> {
    let status = tracee.status();
    let pending = status.pending_signals();
    if wait.is_some_and(|wait| matches!(wait.until, Until::Signal(set) if set & pending != 0)) {
        return Some(Wake::Ready);
    }
    let blocked = wait.and_then(|wait| wait.mask).unwrap_or_else(|| status.signals("SigBlk:"));
    // The kernel queues even ignored signals for a traced thread. They must not interrupt a wait.
    (pending & !blocked & !status.ignored_signals() != 0).then_some(Wake::Signal)
}

const STALL_NS: Range<u64> = 20_000..4_000_000;
