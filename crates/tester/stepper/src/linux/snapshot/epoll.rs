//! Gives the copies of the kernel's epoll sets their members, with the same events waiting in the same order.
//!
//! The kernel shows that order only by handing the events over. That consumes the edges, which are then put
//! back into the original in the way that the copy gets them: adding a member that is ready queues it.

use std::fs;
use std::os::fd::{AsRawFd as _, RawFd};

use libc::{EPOLL_CTL_ADD, EPOLL_CTL_DEL, EPOLLET, EPOLLONESHOT, POLLIN, POLLOUT, c_int};

use super::{Table, number_in};
use crate::host::tracee::Tracee;
use crate::linux::Stepper;
use crate::linux::kernel::trace_error::TraceError;
use crate::shared::STATE;
use crate::sys::{self, Descriptor, EpollEvent};

/// All its descriptors are those of the original processes.
pub(super) struct Set {
    descriptor: (Tracee, RawFd),
    idle: Vec<Member>,
    ready: Vec<Member>,
}

struct Member {
    descriptor: (Tracee, RawFd),
    /// The set's number in the same process. The kernel knows a member by the number with which it was added,
    /// so this is `None` if that has been closed and only a duplicate is left.
    set: Option<RawFd>,
    event: EpollEvent,
}

impl Stepper {
    pub(super) fn epoll_sets(&mut self, table: &Table) -> Result<Vec<Set>, TraceError> {
        let mut rest: Vec<_> =
            table.iter().filter(|(_, it)| it.real_path().as_os_str() == "anon_inode:[eventpoll]").collect();
        let mut sets = Vec::new();
        while let Some(&(&descriptor, file)) = rest.first() {
            let holders: Vec<_> =
                rest.extract_if(.., |(_, it)| it.is_same_description(file)).map(|(&key, _)| key).collect();
            let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", file.file.as_raw_fd()))?;
            let lines = info.lines().filter(|line| line.starts_with("tfd:"));
            let idle = lines.map(|line| Member::find(line, &holders, table)).collect::<Result<_, _>>()?;
            let mut set = Set { descriptor, idle, ready: Vec::new() };
            if file.ready(POLLIN) != 0 {
                self.find_ready_members(&mut set, table)?;
            }
            sets.push(set);
        }
        Ok(sets)
    }

    /// `table` has the copy's descriptors, and `copy_of` gives the copy of a process.
    pub(super) fn fill_epoll_set(
        &mut self,
        set: &Set,
        table: &Table,
        copy_of: impl Fn(Tracee) -> Tracee,
    ) -> Result<(), TraceError> {
        let file = |(process, number)| &table[&(copy_of(process), number)];
        let mut add = |member: &Member| {
            let mut event = member.event;
            // A one-shot member that has fired does not even wait for errors. It gets there by firing again.
            if event.events & libc::EPOLLERR as u32 == 0 {
                event.events |= file(member.descriptor).ready(POLLIN | POLLOUT) as u32;
            }
            if member.set.is_none() {
                return add_directly(file(set.descriptor), file(member.descriptor), event);
            }
            self.control_member(copy_of(member.descriptor.0), EPOLL_CTL_ADD, &Member { event, ..*member })
        };
        set.idle.iter().try_for_each(&mut add)?;
        // The original has already reported these edges.
        take_events(file(set.descriptor), set.idle.len())?;
        set.ready.iter().try_for_each(add)
    }

    fn find_ready_members(&mut self, set: &mut Set, table: &Table) -> Result<(), TraceError> {
        let has_events = |it: &&Member| table[&it.descriptor].ready(it.event.events as i16) != 0;
        let candidates: Vec<_> = set.idle.iter().filter(has_events).collect();
        if candidates.iter().any(|it| it.is_consumed()) && candidates.iter().any(|it| it.set.is_none()) {
            return Err(LOST_MEMBER);
        }
        for event in take_events(&table[&set.descriptor], set.idle.len())? {
            let place = set.idle.iter().position(|it| it.event.data == event.data && has_events(&it));
            set.ready.push(set.idle.remove(place.ok_or(LOST_MEMBER)?));
        }
        if set.ready.iter().any(Member::is_consumed) {
            for member in &set.ready {
                self.control_member(member.descriptor.0, EPOLL_CTL_DEL, member)?;
                self.control_member(member.descriptor.0, EPOLL_CTL_ADD, member)?;
            }
        }
        Ok(())
    }

    fn control_member(
        &mut self,
        process: Tracee,
        operation: c_int,
        member: &Member,
    ) -> Result<(), TraceError> {
        process.write(STATE, &member.event.encode())?;
        let arguments =
            [member.set.ok_or(LOST_MEMBER)? as u64, operation as u64, member.descriptor.1 as u64, STATE];
        self.kernel.inject(process, libc::SYS_epoll_ctl, &arguments).map(drop)
    }
}

impl Member {
    /// `line` is from the set's `fdinfo`, and `holders` are the set's descriptors.
    fn find(line: &str, holders: &[(Tracee, RawFd)], table: &Table) -> Result<Self, TraceError> {
        let hex = |name| number_in(line, name, 16);
        let (number, inode) = (number_in(line, "tfd:", 10)? as RawFd, hex("ino:")?);
        let event = EpollEvent { events: hex("events:")? as u32, data: hex("data:")? };
        let has_it = |process| table.get(&(process, number)).is_some_and(|it| it.inode() == inode);
        if let Some(&(process, set)) = holders.iter().find(|holder| has_it(holder.0)) {
            return Ok(Self { descriptor: (process, number), set: Some(set), event });
        }
        // Both ends of a pipe have one inode, and so do all timerfds.
        let other_end = if event.events & POLLOUT as u32 == 0 { libc::O_WRONLY } else { libc::O_RDONLY };
        let mut found =
            table.iter().filter(|(_, it)| it.inode() == inode && it.flags() & libc::O_ACCMODE != other_end);
        let (&descriptor, file) = found.next().ok_or(LOST_MEMBER)?;
        if !found.all(|(_, other)| other.is_same_description(file)) {
            return Err(LOST_MEMBER);
        }
        Ok(Self { descriptor, set: None, event })
    }

    /// Whether reporting its event takes it off the ready list.
    fn is_consumed(&self) -> bool {
        self.event.events & (EPOLLET | EPOLLONESHOT) as u32 != 0
    }
}

/// Takes all events in one call, after which the level-triggered ones wait in the same order as before.
fn take_events(set: &Descriptor, members: usize) -> Result<Vec<EpollEvent>, TraceError> {
    let mut events = vec![libc::epoll_event { events: 0, u64: 0 }; members + 1];
    // SAFETY: the pointer and the length describe one live slice.
    let count =
        unsafe { libc::epoll_wait(set.file.as_raw_fd(), events.as_mut_ptr(), events.len() as c_int, 0) };
    events.truncate(sys::check(count.into())? as usize);
    Ok(events.iter().map(|it| EpollEvent { events: it.events, data: it.u64 }).collect())
}

fn add_directly(set: &Descriptor, member: &Descriptor, event: EpollEvent) -> Result<(), TraceError> {
    let mut event = libc::epoll_event { events: event.events, u64: event.data };
    // SAFETY: the event outlives the call.
    let result = unsafe {
        libc::epoll_ctl(set.file.as_raw_fd(), EPOLL_CTL_ADD, member.file.as_raw_fd(), &raw mut event)
    };
    Ok(sys::check(result.into()).map(drop)?)
}

const LOST_MEMBER: TraceError = TraceError::Unexpected("a member of an epoll set has lost its descriptor");
