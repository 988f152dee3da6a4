//! The sockets and channels in a host's epoll sets. The stepper and the guest run this same code on the
//! same tables, in which both count as sockets.
//!
//! As in Linux, a wake of a socket puts its watches on their sets' ready lists. A wait looks only at that
//! list, and a level-triggered watch moves to its end while it has events.
//!
//! A socket is known by the index of its mailbox. No table uses the index 0, which ends a list. Every walk
//! has a limit, because the program could link a list into a cycle.

use core::cell::Cell;
use core::iter::successors;

use super::mailboxes::SOCKETS_MAX;
use crate::errno::Errno;

#[repr(C)]
pub(crate) struct Epolls {
    free_sets: FreeList,
    free_watches: FreeList,
    sets: [Set; SETS_MAX],
    /// The latest watch of each socket.
    latest_watches: [Cell<u32>; SOCKETS_MAX],
    watches: [Watch; WATCHES_MAX],
}

/// A `struct epoll_event`.
#[cfg_attr(target_arch = "x86_64", repr(C, packed))]
#[cfg_attr(not(target_arch = "x86_64"), repr(C))]
#[derive(Clone, Copy, Default)]
pub(crate) struct EpollEvent {
    pub(crate) events: u32,
    pub(crate) data: u64,
}

/// What identifies a watch. A socket can be in one set once for each of its descriptors.
#[repr(C)]
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) set: u32,
    pub(crate) socket: u32,
    pub(crate) file: i32,
}

/// An operation of `epoll_ctl`.
#[derive(Clone, Copy)]
pub(crate) enum Control {
    Add(EpollEvent),
    Modify(EpollEvent),
    Delete,
}

/// The ends of its ready list. In a free set, `first` is the next free one.
#[repr(C)]
struct Set {
    first: Cell<u32>,
    last: Cell<u32>,
    members: Cell<u32>,
}

#[repr(C)]
struct Watch {
    member: Cell<Member>,
    /// A one-shot watch that has fired has no events.
    event: Cell<EpollEvent>,
    /// The socket's previous watch, or the next free one.
    sibling: Cell<u32>,
    /// Its neighbours on the ready list.
    previous: Cell<u32>,
    next: Cell<u32>,
}

#[repr(C)]
struct FreeList {
    first: Cell<u32>,
    highest_used: Cell<u32>,
}

impl Epolls {
    pub(crate) fn create_set(&self) -> Option<u32> {
        self.free_sets.take(SETS_MAX, |set| self.set(set).first.take())
    }

    pub(crate) fn remove_set(&self, set: u32) {
        for watch in (1..=self.free_watches.highest_used.get()).take(WATCHES_MAX) {
            if self.set(set).members.get() == 0 {
                break;
            } else if self.watch(watch).member.get().set == set {
                self.remove(watch);
            }
        }
        self.set(set).first.set(self.free_sets.first.replace(set));
    }

    pub(crate) fn remove_socket(&self, socket: u32) {
        for watch in self.watches_of(socket) {
            self.remove(watch);
        }
    }

    /// `events` are those that the socket has now.
    pub(crate) fn control(&self, member: Member, control: Control, events: u32) -> Result<(), Errno> {
        let found = self.watches_of(member.socket).find(|&it| self.watch(it).member.get() == member);
        let (watch, event) = match (control, found) {
            (Control::Add(_), Some(_)) => return Err(Errno::EXIST),
            (Control::Add(event), None) => (self.add(member)?, event),
            (_, None) => return Err(Errno::NOENT),
            (Control::Modify(event), Some(watch)) => (watch, event),
            (Control::Delete, Some(watch)) => {
                self.remove(watch);
                return Ok(());
            }
        };
        self.watch(watch).event.set(event);
        if event.events & events != 0 {
            self.enqueue(watch);
        }
        Ok(())
    }

    pub(crate) fn wake(&self, socket: u32, events: u32) {
        for watch in self.watches_of(socket) {
            if self.watch(watch).event.get().events & events != 0 {
                self.enqueue(watch);
            }
        }
    }

    #[allow(dead_code, reason = "only the guest uses it")]
    pub(crate) fn is_watched(&self, socket: u32) -> bool {
        self.latest_watch(socket).get() != 0
    }

    pub(crate) fn is_watched_for_room(&self, socket: u32) -> bool {
        self.watches_of(socket).any(|watch| self.watch(watch).event.get().events & ROOM != 0)
    }

    /// The sockets on a set's ready list, each with the events that it is watched for.
    pub(crate) fn queued(&self, set: u32) -> impl Iterator<Item = (u32, u32)> {
        let watches = self.ready_list(set).map(|watch| self.watch(watch));
        watches.map(|watch| (watch.member.get().socket, watch.event.get().events))
    }

    /// Reports the events that `epoll_wait` returns, each with its place, and returns their number.
    pub(crate) fn take_events(
        &self,
        set: u32,
        count_max: usize,
        events_of: impl Fn(u32) -> u32,
        mut report: impl FnMut(usize, EpollEvent),
    ) -> usize {
        let last = self.set(set).last.get();
        let mut count = 0;
        for index in self.ready_list(set) {
            if count == count_max {
                break;
            }
            let watch = self.watch(index);
            let wanted = watch.event.get();
            let events = events_of(watch.member.get().socket) & wanted.events;
            if events != 0 {
                // In the guest this can fault, so the list must still be whole.
                report(count, EpollEvent { events, ..wanted });
                count += 1;
            }
            self.dequeue(index);
            if events != 0 && wanted.events & ONE_SHOT != 0 {
                watch.event.set(EpollEvent { events: 0, ..wanted });
            } else if events != 0 && wanted.events & EDGE_TRIGGERED == 0 {
                self.enqueue(index);
            }
            if index == last {
                break;
            }
        }
        count
    }

    fn add(&self, member: Member) -> Result<u32, Errno> {
        if self.watches_of(member.socket).count() == SIBLINGS_MAX {
            return Err(Errno::NOSPC);
        }
        let index =
            self.free_watches.take(WATCHES_MAX, |it| self.watch(it).sibling.get()).ok_or(Errno::NOSPC)?;
        self.watch(index).member.set(member);
        self.watch(index).sibling.set(self.latest_watch(member.socket).replace(index));
        self.set(member.set).members.update(|count| count.wrapping_add(1));
        Ok(index)
    }

    fn remove(&self, index: u32) {
        self.dequeue(index);
        let watch = self.watch(index);
        let member = watch.member.take();
        let siblings = self.watches_of(member.socket).map(|it| &self.watch(it).sibling);
        let mut links = core::iter::once(self.latest_watch(member.socket)).chain(siblings);
        if let Some(link) = links.find(|link| link.get() == index) {
            link.set(watch.sibling.get());
        }
        watch.sibling.set(self.free_watches.first.replace(index));
        self.set(member.set).members.update(|count| count.wrapping_sub(1));
    }

    fn enqueue(&self, index: u32) {
        if self.is_queued(index) {
            return;
        }
        let set = self.set_of(index);
        let last = set.last.replace(index);
        self.watch(index).previous.set(last);
        let link = if last == 0 { &set.first } else { &self.watch(last).next };
        link.set(index);
    }

    fn dequeue(&self, index: u32) {
        if !self.is_queued(index) {
            return;
        }
        let set = self.set_of(index);
        let previous = self.watch(index).previous.take();
        let next = self.watch(index).next.take();
        let forwards = if previous == 0 { &set.first } else { &self.watch(previous).next };
        let backwards = if next == 0 { &set.last } else { &self.watch(next).previous };
        forwards.set(next);
        backwards.set(previous);
    }

    fn is_queued(&self, watch: u32) -> bool {
        self.watch(watch).previous.get() != 0 || self.set_of(watch).first.get() == watch
    }

    fn ready_list(&self, set: u32) -> impl Iterator<Item = u32> {
        walk(self.set(set).first.get(), |watch| self.watch(watch).next.get())
    }

    fn watches_of(&self, socket: u32) -> impl Iterator<Item = u32> {
        walk(self.latest_watch(socket).get(), |watch| self.watch(watch).sibling.get()).take(SIBLINGS_MAX)
    }

    fn set_of(&self, watch: u32) -> &Set {
        self.set(self.watch(watch).member.get().set)
    }

    fn set(&self, index: u32) -> &Set {
        &self.sets[index as usize % SETS_MAX]
    }

    fn watch(&self, index: u32) -> &Watch {
        &self.watches[index as usize % WATCHES_MAX]
    }

    fn latest_watch(&self, socket: u32) -> &Cell<u32> {
        &self.latest_watches[socket as usize % SOCKETS_MAX]
    }
}

impl Control {
    /// `read` gets the call's event. Every watch reports errors and hang-ups.
    pub(crate) fn decode(
        operation: i32,
        read: impl FnOnce() -> Result<EpollEvent, Errno>,
    ) -> Result<Self, Errno> {
        let event = || read().map(|it| EpollEvent { events: it.events | ERROR_OR_HANGUP, ..it });
        match operation {
            1 => event().map(Self::Add),
            2 => Ok(Self::Delete),
            3 => event().map(Self::Modify),
            _ => Err(Errno::INVAL),
        }
    }
}

impl FreeList {
    fn take(&self, capacity: usize, next_free: impl FnOnce(u32) -> u32) -> Option<u32> {
        if self.first.get() != 0 {
            return Some(self.first.replace(next_free(self.first.get())));
        }
        let index = self.highest_used.get().checked_add(1).filter(|&it| (it as usize) < capacity)?;
        self.highest_used.set(index);
        Some(index)
    }
}

/// It reads one link ahead, so the caller may remove the entry that it has just got.
fn walk(first: u32, next: impl Fn(u32) -> u32) -> impl Iterator<Item = u32> {
    successors(Some(first), move |&it| Some(next(it))).take_while(|&it| it != 0).take(WATCHES_MAX)
}

pub(crate) const ERROR_OR_HANGUP: u32 = 0x18;
/// `EPOLLOUT`, `EPOLLWRNORM` and `EPOLLWRBAND`.
pub(crate) const ROOM: u32 = 0x304;
const ONE_SHOT: u32 = 1 << 30;
const EDGE_TRIGGERED: u32 = 1 << 31;
/// The watches of one socket.
const SIBLINGS_MAX: usize = 4096;
const SETS_MAX: usize = 1 << 14;
const WATCHES_MAX: usize = 50_001;

#[cfg(test)]
mod tests {
    use super::*;

    /// A set that watches the sockets from 1 on, which are all ready, with these flags.
    fn ready(flags: &[u32]) -> (Box<Epolls>, u32) {
        // SAFETY: every bit pattern is valid, and the memory has the layout that a box needs.
        let epolls: Box<Epolls> =
            unsafe { Box::from_raw(std::alloc::alloc_zeroed(std::alloc::Layout::new::<Epolls>()).cast()) };
        let set = epolls.create_set().unwrap();
        for (socket, flags) in (1..).zip(flags) {
            let event = EpollEvent { events: 1 | flags, data: socket.into() };
            epolls.control(Member { set, socket, file: 3 }, Control::Add(event), 1).unwrap();
        }
        (epolls, set)
    }

    fn take(epolls: &Epolls, set: u32, count_max: usize) -> Vec<u64> {
        let mut found = Vec::new();
        epolls.take_events(set, count_max, |_| 1, |_, event| found.push(event.data));
        found
    }

    #[test]
    fn level_triggered_watches_take_turns() {
        let (epolls, set) = ready(&[0; 3]);
        assert_eq!(take(&epolls, set, 2), [1, 2]);
        assert_eq!(take(&epolls, set, 9), [3, 1, 2]);
    }

    #[test]
    fn a_wake_renews_an_edge_but_not_a_one_shot_watch() {
        let (epolls, set) = ready(&[EDGE_TRIGGERED, ONE_SHOT]);
        assert_eq!(take(&epolls, set, 9), [1, 2]);
        assert_eq!(take(&epolls, set, 9), [0; 0]);
        epolls.wake(1, 1);
        epolls.wake(2, 1);
        assert_eq!(take(&epolls, set, 9), [1]);
    }

    #[test]
    fn a_reused_index_has_none_of_the_old_watches() {
        let (epolls, set) = ready(&[0; 3]);
        epolls.remove_socket(2);
        epolls.wake(2, 1);
        assert_eq!(take(&epolls, set, 9), [1, 3]);
        epolls.remove_set(set);
        assert_eq!(epolls.create_set(), Some(set));
        epolls.wake(1, 1);
        assert_eq!(take(&epolls, set, 9), [0; 0]);
    }

    #[test]
    fn a_forged_cycle_ends() {
        let (epolls, set) = ready(&[0; 2]);
        epolls.watch(2).next.set(1);
        assert_eq!(epolls.queued(set).count(), WATCHES_MAX);
    }
}
