//! Epoll sets. The kernel's set holds the kernel's files, and the stepper keeps the emulated ones beside it.
//!
//! As in Linux, a wake of a socket puts its watches on their sets' ready lists. A wait looks only at that
//! list, and a level-triggered watch stays on it while it has events.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::os::fd::RawFd;
use std::rc::{Rc, Weak};

use libc::{EPOLL_CTL_ADD, EPOLL_CTL_DEL, EPOLL_CTL_MOD, EPOLLET, EPOLLONESHOT, POLLERR, POLLHUP, POLLIN};

use super::signalfd::SignalFile;
use super::sockets::Stack;
use super::{Action, Call};
use crate::host::sys::{Descriptor, EpollEvent};
use crate::host::tracee::{Errno, Tracee};
use crate::linux::Stepper;
use crate::linux::descriptors::File;
use crate::net::SocketId;

pub(in crate::linux) struct Epoll {
    id: u64,
    stack: Option<Rc<Stack>>,
    /// A duplicate of the kernel's set, once that has had a member.
    pub(in crate::linux) kernel: OnceCell<Descriptor>,
    ready: RefCell<VecDeque<Weak<Watch>>>,
    /// The members that are epoll sets or signalfds. They are always level-triggered.
    others: RefCell<BTreeMap<RawFd, (Other, EpollEvent)>>,
    /// Alternates, so that neither kind of member can starve the other.
    starts_with_kernel: Cell<bool>,
}

enum Other {
    Epoll(Weak<Epoll>),
    Signals(Weak<SignalFile>),
}

/// The watches of all sockets, by socket, set and the descriptor with which the socket was added.
#[derive(Default)]
pub(super) struct Watches(RefCell<BTreeMap<(SocketId, u64, RawFd), Rc<Watch>>>);

struct Watch {
    epoll: Weak<Epoll>,
    socket: SocketId,
    /// A one-shot watch that has fired has no events.
    event: Cell<EpollEvent>,
    is_queued: Cell<bool>,
}

impl Stepper {
    pub(super) fn create_epoll(&mut self, call: &Call) -> Action {
        self.charge_file_call(call);
        if let Some(number @ 0..) = self.complete(call) {
            self.epolls_created += 1;
            let epoll = Epoll {
                id: self.epolls_created,
                stack: self.stack.clone(),
                kernel: OnceCell::new(),
                ready: RefCell::default(),
                others: RefCell::default(),
                starts_with_kernel: Cell::new(false),
            };
            self.emulated.set(call.process, number as RawFd, Some(File::Epoll(Rc::new(epoll))));
        }
        Action::Resume
    }

    pub(super) fn control_epoll(&mut self, call: &Call) -> Result<Action, Errno> {
        self.charge_file_call(call);
        let [set, operation, number, _, ..] = call.arguments().map(|argument| argument as i32);
        let Some(File::Epoll(epoll)) = self.emulated.get(call.process, set).cloned() else {
            return Ok(Action::Pass);
        };
        let member = self.emulated.get(call.process, number).filter(|it| !matches!(it, File::Timer(_)));
        let Some(member) = member.cloned() else {
            if epoll.kernel.get().is_none() {
                let _ = epoll.kernel.set(self.descriptor(call, set)?);
            }
            return Ok(Action::Pass);
        };
        let event = match operation {
            EPOLL_CTL_DEL => None,
            EPOLL_CTL_ADD | EPOLL_CTL_MOD => {
                let mut event =
                    EpollEvent::decode(&call.tracee.read(call.arguments()[3], EpollEvent::BYTES)?);
                event.events |= (POLLERR | POLLHUP) as u32;
                Some(event)
            }
            _ => return Err(Errno::INVAL),
        };
        let check = |is_member: bool| match (operation == EPOLL_CTL_ADD, is_member) {
            (true, true) => Err(Errno(libc::EEXIST)),
            (false, false) => Err(Errno(libc::ENOENT)),
            _ => Ok(()),
        };
        let other = match member {
            File::Socket(socket) => {
                let (key, mut watches) = ((socket.id, epoll.id, number), socket.stack.watches.0.borrow_mut());
                check(watches.contains_key(&key))?;
                watches.remove(&key);
                if let Some(event) = event.map(Cell::new) {
                    let watch = Watch {
                        epoll: Rc::downgrade(&epoll),
                        socket: socket.id,
                        event,
                        is_queued: false.into(),
                    };
                    let watch = watches.entry(key).or_insert(Rc::new(watch));
                    if watch.events(&socket.stack) != 0 {
                        watch.queue();
                    }
                }
                return Ok(Action::Return(0));
            }
            File::Epoll(inner) if inner.id == epoll.id => return Err(Errno::INVAL),
            File::Epoll(inner) if inner.contains(&epoll) => return Err(Errno(libc::ELOOP)),
            File::Epoll(inner) => Other::Epoll(Rc::downgrade(&inner)),
            File::Signals(signals) => Other::Signals(Rc::downgrade(&signals)),
            File::Kernel(_) | File::Timer(_) => return Ok(Action::Pass),
        };
        let mut others = epoll.others.borrow_mut();
        check(others.remove(&number).filter(|(other, _)| other.file().is_some()).is_some_and(|old| {
            // A failed `EPOLL_CTL_ADD` changes nothing.
            others.extend((operation == EPOLL_CTL_ADD).then_some((number, old)));
            true
        }))?;
        others.extend(event.map(|event| (number, (other, event))));
        Ok(Action::Return(0))
    }
}

impl Epoll {
    pub(in crate::linux) fn has_emulated_events(&self, process: Tracee) -> bool {
        self.next_ready()
            .map(|(watch, _)| self.ready.borrow_mut().push_front(Rc::downgrade(&watch)))
            .is_some()
            || self.others.borrow().values().any(|(other, event)| other.is_ready(*event, process))
    }

    /// Takes the events that `epoll_wait` returns.
    pub(super) fn take_events(&self, process: Tracee, count_max: usize) -> Result<Vec<EpollEvent>, Errno> {
        let from_kernel = |count| self.kernel.get().map_or(Ok(Vec::new()), |it| it.epoll_events(count));
        let starts_with_kernel = self.starts_with_kernel.replace(!self.starts_with_kernel.get());
        let mut events = if starts_with_kernel { from_kernel(count_max)? } else { Vec::new() };
        let mut level_triggered = Vec::new();
        while events.len() < count_max
            && let Some((watch, found)) = self.next_ready()
        {
            let mut event = watch.event.get();
            events.push(EpollEvent { events: found, ..event });
            watch.is_queued.set(false);
            if event.events & EPOLLONESHOT as u32 != 0 {
                event.events = 0;
                watch.event.set(event);
            } else if event.events & EPOLLET as u32 == 0 {
                level_triggered.push(watch);
            }
        }
        for watch in level_triggered {
            watch.queue();
        }
        for (other, event) in self.others.borrow_mut().values_mut() {
            if events.len() < count_max && other.is_ready(*event, process) {
                events.push(EpollEvent { events: POLLIN as u32, ..*event });
                event.events *= u32::from(event.events & EPOLLONESHOT as u32 == 0);
            }
        }
        if !starts_with_kernel && events.len() < count_max {
            events.extend(from_kernel(count_max - events.len())?);
        }
        Ok(events)
    }

    /// Removes watches from the ready list up to the first that has events, which still counts as queued.
    fn next_ready(&self) -> Option<(Rc<Watch>, u32)> {
        let stack = self.stack.as_ref()?;
        stack.deliver_wakes();
        loop {
            let Some(watch) = self.ready.borrow_mut().pop_front()?.upgrade() else { continue };
            match watch.events(stack) {
                0 => watch.is_queued.set(false),
                events => return Some((watch, events)),
            }
        }
    }

    fn contains(&self, wanted: &Self) -> bool {
        let leads_there = |other: &Other| matches!(other.file(), Some(File::Epoll(it)) if it.id == wanted.id || it.contains(wanted));
        self.others.borrow().values().any(|(other, _)| leads_there(other))
    }
}

impl Other {
    fn file(&self) -> Option<File> {
        match self {
            Self::Epoll(epoll) => epoll.upgrade().map(File::Epoll),
            Self::Signals(signals) => signals.upgrade().map(File::Signals),
        }
    }

    fn is_ready(&self, event: EpollEvent, process: Tracee) -> bool {
        let has_kernel_events = |file: &File| matches!(file, File::Epoll(it) if it.kernel.get().is_some_and(|it| it.ready(POLLIN) != 0));
        event.events & POLLIN as u32 != 0
            && self.file().is_some_and(|file| file.emulated_events(process) != 0 || has_kernel_events(&file))
    }
}

impl Watch {
    fn events(&self, stack: &Stack) -> u32 {
        stack.network.events(self.socket) as u32 & self.event.get().events & !(crate::net::DRAINED as u32)
    }

    fn queue(self: &Rc<Self>) {
        if let Some(epoll) = self.epoll.upgrade().filter(|_| !self.is_queued.replace(true)) {
            epoll.ready.borrow_mut().push_back(Rc::downgrade(self));
        }
    }
}

impl Watches {
    pub(super) fn remove_socket(&self, socket: SocketId) {
        let mut watches = self.0.borrow_mut();
        while let Some((&key, _)) = watches.range(keys_of(socket)).next() {
            watches.remove(&key);
        }
    }
}

impl Stack {
    pub(in crate::linux) fn deliver_wakes(&self) {
        for (socket, events) in self.network.take_wakes() {
            let watches = self.watches.0.borrow();
            for (_, watch) in watches.range(keys_of(socket)) {
                if watch.event.get().events & u32::from(events as u16) != 0 {
                    watch.queue();
                }
            }
        }
    }
}

fn keys_of(socket: SocketId) -> std::ops::RangeInclusive<(SocketId, u64, RawFd)> {
    (socket, 0, 0)..=(socket, u64::MAX, RawFd::MAX)
}
