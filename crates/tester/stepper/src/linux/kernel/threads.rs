//! A thread of the program, and what it can wait for.

use std::io;
use std::ops::Index;
use std::rc::Rc;

use libc::pollfd;
use ovid_sorted::SortedMap;

use super::credentials::Credentials;
use super::open_files::{Channel, Copies, File};
use super::priorities::Priorities;
use super::signals::Stack;
use crate::channels::Side;
use crate::files::durability::Barrier;
use crate::host::call::Call;
use crate::host::tracee::Tracee;
use crate::shared::{Phase, Shared};
use crate::sys::{self, Descriptor};

/// What happens to a thread's call.
pub(crate) enum Action {
    /// Resume the thread. If it is still at the entry of the call, the kernel runs it without blocking.
    Pass,
    /// Resume the thread. The call needs no further changes.
    Resume,
    /// Skip the call and return this value.
    Return(i64),
    Wait(Box<Wait>),
    /// Continue with these registers.
    Jump(Box<libc::user_regs_struct>),
    /// End the thread's turn. Its slot says how it continues, unless it has died.
    Yield,
}

/// Whether the running thread keeps the CPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    Continues,
    /// It waits, was preempted or has exited, and the scheduler chooses again.
    Ends,
}

/// What only the stepper knows about a thread. The rest is in its shared slot.
pub(crate) struct Task {
    /// The ids that the program sees.
    pub(crate) id: i32,
    pub(crate) process: i32,
    pub(crate) tracee: Tracee,
    pub(crate) state: State,
    pub(crate) stack: Stack,
    /// The address of a word, or 0.
    pub(crate) cleared_at_exit: u64,
    /// The address of the head of its list of robust mutexes, or 0.
    pub(crate) robust_list: u64,
    /// `None` if it has the name of its process.
    pub(crate) name: Option<String>,
    pub(crate) spin: Option<Spin>,
    /// How long its turns have taken.
    pub(crate) real_time: std::time::Duration,
    pub(crate) priorities: Priorities,
    /// Outside a container, the kernel has them.
    pub(crate) credentials: Option<Rc<Credentials>>,
}

/// A view of a host's threads, by their slots. Only their shared state can be changed through it.
#[derive(Clone, Copy)]
pub(crate) struct ThreadTable<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) tasks: &'a SortedMap<usize, Task>,
    /// The slot of the thread that runs or ran last.
    pub(crate) current: usize,
}

#[derive(Default)]
pub(crate) enum State {
    /// The shared slot says when and how the thread continues.
    #[default]
    Free,
    Waiting(Box<Wait>),
    /// The thread's call has its result, and returns when the disk has synced.
    Syncing(Barrier),
    Parked(Parked),
    /// The thread shares its memory with this child until the child executes a program or exits.
    Vforked(i32),
    /// Another process has stopped it with `ptrace` or `SIGSTOP`, in this state.
    Attached(Attachment, Box<Self>),
}

/// Who has stopped a thread, and how it goes on afterwards.
#[derive(Clone, Copy)]
pub(crate) struct Attachment {
    pub(crate) tracer: i32,
    pub(crate) phase: Phase,
    pub(crate) due_ns: u64,
    pub(crate) is_reported: bool,
}

/// A thread that was preempted in a loop, and presumably waits for another one.
#[derive(Clone, Copy)]
pub(crate) struct Parked {
    /// It continues when `Shared::turns` differs from this value, but not before `earliest_ns`.
    pub(crate) turns: u64,
    pub(crate) earliest_ns: u64,
    pub(crate) deadline_ns: Option<u64>,
    pub(crate) siblings: Siblings,
}

/// A summary of the other threads of a process, which changes when one of them runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Siblings {
    pub(crate) count: usize,
    pub(crate) cpu_ns: u64,
}

/// A blocking call that is held at its entry.
pub(crate) struct Wait {
    pub(crate) call: Call,
    pub(crate) until: Until,
    pub(crate) deadline_ns: Option<u64>,
    /// The set of blocked signals, if the call replaces it while it waits.
    pub(crate) mask: Option<u64>,
    /// The value of `Descriptors::closes` when the wait began.
    pub(crate) closes: u64,
    /// Whether one of the kernel's files was ready when they were last polled.
    pub(crate) has_kernel_events: bool,
    /// Whether one of its sockets has been ready. As on Linux, the thread then wakes even if another one has
    /// taken the data meanwhile, and waits again.
    pub(crate) is_woken: bool,
    /// Whether the call has waited before.
    pub(crate) is_retry: bool,
}

/// The condition that ends a wait, apart from the deadline and from signals that interrupt it.
pub(crate) enum Until {
    /// One of the files of a `poll`, `select` or `epoll_wait` is ready.
    Files(Vec<Interest>),
    /// One of the kernel's files, such as the standard input or a timerfd, can be read.
    Input(Descriptor),
    /// A file is ready, so that the stepper can try again to emulate the call.
    Retry(Interest),
    /// A call on an emulated socket can continue. It has transferred `done` bytes so far. It also continues
    /// when `unread_min` bytes have arrived, unless that is 0.
    Socket {
        interest: Interest,
        done: usize,
        unread_min: usize,
    },
    /// `Progress::changes` differs from this value, so that the call can be tried again.
    Change(u64),
    /// The same, or the deadline has passed.
    Lock(u64),
    Channel(Blocked),
    /// `Processes::exits` differs from this value.
    Exit(u64),
    /// One of these signals is pending.
    Signal(u64),
}

pub(crate) struct Interest {
    pub(crate) file: File,
    /// The `poll` events that end the wait. Errors and hang-ups end it only if they are included here.
    pub(crate) events: i16,
}

/// Why a thread can continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wake {
    Ready,
    Timeout,
    Signal,
}

/// What is known about a thread that has been parked.
#[derive(Clone, Copy)]
pub(crate) struct Spin {
    /// The address of an instruction in its loop.
    pub(crate) point: u64,
    /// The code there. A compiler may replace it, and a breakpoint would then corrupt the new code.
    pub(crate) code: Option<[u64; 2]>,
    pub(crate) period: usize,
    /// How often the real clock has preempted it in this loop. If 0, its state repeats.
    pub(crate) slices: u32,
    pub(crate) parks: u32,
    /// How often in a row it has passed the point while making progress.
    pub(crate) misses: u32,
    /// Its stops since it was last parked.
    pub(crate) stops: u32,
    /// Whether another thread or a signal may have ended its loop, and it has not gone round since.
    pub(crate) has_news: bool,
    /// The stack pointer with which the real clock has preempted it.
    pub(crate) stack: u64,
}

/// A call that is tried again after the next wake of one side of a channel.
pub(crate) struct Blocked {
    pub(crate) channel: Rc<Channel>,
    pub(crate) side: Side,
    /// The number of wakes before the wait.
    pub(crate) wakes: u64,
    /// How much it has transferred. An `open` has its descriptor here.
    pub(crate) done: usize,
}

impl<'a> ThreadTable<'a> {
    pub(crate) fn running(self) -> &'a Task {
        &self.tasks[&self.current]
    }

    pub(crate) fn slots_of(self, process: i32) -> impl Iterator<Item = usize> {
        self.tasks.iter().filter(move |(_, task)| task.process == process).map(|(&slot, _)| slot)
    }

    /// The other threads of a thread's process.
    pub(crate) fn rivals_of(self, slot: usize) -> impl Iterator<Item = usize> {
        self.slots_of(self[slot].process).filter(move |&other| other != slot)
    }

    pub(crate) fn now_ns(self) -> u64 {
        self.shared.clock.now()
    }
}

impl Index<usize> for ThreadTable<'_> {
    type Output = Task;

    fn index(&self, slot: usize) -> &Task {
        &self.tasks[&slot]
    }
}

impl State {
    /// Ends the `vfork` of a thread that a tracer has stopped meanwhile.
    pub(super) fn release_attached(&mut self, child: i32) {
        if let Self::Attached(attachment, before) = self
            && matches!(**before, Self::Vforked(awaited) if awaited == child)
        {
            **before = Self::Free;
            attachment.due_ns = 0;
        }
    }

    fn duplicate(&self, tracee: Tracee, copies: &mut impl Copies) -> io::Result<Self> {
        Ok(match self {
            Self::Attached(it, before) => Self::Attached(*it, Box::new(before.duplicate(tracee, copies)?)),
            Self::Waiting(wait) => {
                let call = Call { tracee, process: tracee, ..wait.call };
                Self::Waiting(Box::new(Wait { call, until: wait.until.duplicate(copies)?, ..**wait }))
            }
            &Self::Syncing(barrier) => Self::Syncing(barrier),
            &Self::Parked(parked) => Self::Parked(parked),
            &Self::Vforked(child) => Self::Vforked(child),
            Self::Free => Self::Free,
        })
    }
}

impl Wait {
    pub(crate) fn new(call: &Call, until: Until, deadline_ns: Option<u64>) -> Self {
        Self {
            call: *call,
            until,
            deadline_ns,
            mask: None,
            closes: 0,
            has_kernel_events: false,
            is_woken: false,
            is_retry: false,
        }
    }

    pub(crate) fn interests(&self) -> &[Interest] {
        match &self.until {
            Until::Files(interests) => interests,
            Until::Retry(interest) | Until::Socket { interest, .. } => std::slice::from_ref(interest),
            _ => &[],
        }
    }

    pub(crate) fn check_sockets(&mut self) {
        let accepts = matches!(self.call.number(), libc::SYS_accept | libc::SYS_accept4);
        let has_enough = match &self.until {
            Until::Socket {
                interest: Interest { file: File::Socket(socket), .. },
                unread_min: least @ 1..,
                ..
            } => socket.status().unread_bytes >= *least,
            Until::Channel(it) if accepts => it.channel.events() & libc::POLLIN != 0,
            Until::Channel(it) => it.channel.table().wakes(it.channel.id, it.side) != it.wakes,
            _ => false,
        };
        // Linux wakes only one thread for a new connection.
        self.is_woken &= !accepts;
        self.is_woken = self.is_woken
            || has_enough
            || self.interests().iter().any(|it| it.file.socket_events() & it.events != 0);
    }

    pub(crate) fn poll_entries(&self) -> impl Iterator<Item = pollfd> {
        let own = match &self.until {
            Until::Input(file) => Some(file.poll_entry(libc::POLLIN | libc::POLLERR | libc::POLLHUP)),
            _ => None,
        };
        let entries = self.interests().iter().map(|interest| interest.file.poll_entry(interest.events));
        entries.chain(own).filter(|entry| entry.fd >= 0)
    }

    pub(crate) fn note_events(&mut self, polled: &[pollfd]) {
        self.has_kernel_events = polled.iter().any(|entry| entry.revents & entry.events != 0);
    }
}

impl Task {
    pub(crate) fn new(id: i32, process: i32, tracee: Tracee) -> Self {
        Self {
            id,
            process,
            tracee,
            state: State::Free,
            stack: Stack::default(),
            cleared_at_exit: 0,
            robust_list: 0,
            name: None,
            spin: None,
            real_time: std::time::Duration::ZERO,
            priorities: Priorities::DEFAULT,
            credentials: None,
        }
    }

    pub(crate) fn wait(&mut self) -> Option<&mut Wait> {
        if let State::Waiting(wait) = &mut self.state { Some(wait) } else { None }
    }

    /// The blocked signals, if its call has replaced them.
    pub(crate) fn mask(&self) -> Option<u64> {
        if let State::Waiting(wait) = &self.state { wait.mask } else { None }
    }

    pub(crate) fn credentials(&self) -> Rc<Credentials> {
        self.credentials.clone().unwrap_or_else(|| Rc::new(Credentials::of_kernel(self.tracee)))
    }

    pub(crate) fn name(&self) -> String {
        self.name.clone().unwrap_or_else(|| self.tracee.proc_file("comm").trim_end().to_owned())
    }

    pub(crate) fn duplicate(&self, copies: &mut impl Copies) -> io::Result<Self> {
        let tracee = copies.process(self.tracee);
        Ok(Self {
            tracee,
            state: self.state.duplicate(tracee, copies)?,
            name: self.name.clone(),
            credentials: self.credentials.clone(),
            ..*self
        })
    }
}

impl Until {
    fn duplicate(&self, copies: &mut impl Copies) -> io::Result<Self> {
        let mut interest =
            |it: &Interest| io::Result::Ok(Interest { file: copies.open_file(&it.file)?, ..*it });
        Ok(match *self {
            Self::Files(ref all) => Self::Files(all.iter().map(interest).collect::<io::Result<_>>()?),
            Self::Retry(ref it) => Self::Retry(interest(it)?),
            Self::Socket { interest: ref it, done, unread_min } => {
                Self::Socket { interest: interest(it)?, done, unread_min }
            }
            Self::Input(ref file) => Self::Input(copies.kernel_file(file)?),
            Self::Change(count) => Self::Change(count),
            Self::Lock(count) => Self::Lock(count),
            Self::Exit(count) => Self::Exit(count),
            Self::Signal(set) => Self::Signal(set),
            Self::Channel(ref it) => Self::Channel(Blocked { channel: copies.channel(&it.channel), ..*it }),
        })
    }
}

/// Those of the wanted events that hold now for a thread of `process`.
pub(crate) fn events_of(interests: &[Interest], process: Tracee) -> Vec<i16> {
    let mut entries: Vec<pollfd> = interests.iter().map(|it| it.file.poll_entry(it.events)).collect();
    sys::poll_now(&mut entries);
    let both = interests.iter().zip(entries);
    both.map(|(it, entry)| (entry.revents | it.file.emulated_events(process)) & it.events).collect()
}
