//! `poll`, `select` and `epoll_wait` with their variants. The kernel never runs them for the program.

use libc::{POLLERR, POLLHUP, POLLIN, POLLNVAL};

use super::{Action, Call, Syscall};
use crate::host::tracee::Errno;
use crate::linux::kernel::arch::libc;
use crate::linux::kernel::open_files::File;
use crate::linux::kernel::threads::{Interest, Until, Wait, Wake, events_of};
use crate::shared::clock::{Layout, TICK_NS};
use crate::shared::mailboxes::SELECTED_EVENTS;
use crate::sys::EpollEvent;

/// The arguments of the seven calls.
#[derive(Clone, Copy)]
struct Poll<'a> {
    call: &'a Call,
    watched: Watched,
    timeout: Timeout,
    mask: Mask,
}

#[derive(Clone, Copy)]
enum Watched {
    /// An array of `pollfd`.
    Entries { address: u64, count: u32 },
    /// The addresses of the three sets of `select`, and their size in bits.
    Sets { addresses: [u64; 3], count: u32 },
    /// An epoll set, and the buffer for its events.
    Epoll { set: i32, address: u64, count_max: i32 },
}

#[derive(Clone, Copy)]
enum Timeout {
    /// A negative number stands for none.
    Milliseconds(i32),
    /// The address of a struct that receives the remaining time, or 0.
    Updated(u64, Layout),
    /// The address of a `timespec`, or 0.
    Constant(u64),
}

/// The address of the set of signals that a call blocks while it waits, or 0.
#[derive(Clone, Copy)]
enum Mask {
    At(u64),
    /// The address is the first word at this one.
    Behind(u64),
}

impl Syscall<'_> {
    pub(super) fn poll(&mut self) -> Result<Action, Errno> {
        self.kernel.shared.charge_call();
        self.kernel.process_mut().needs_io_uring = false;
        let poll = Poll::of(self.call);
        let timeout_ns = poll.timeout_ns()?;
        let mut action = self.poll_until(&poll, None)?;
        // A deadline draws random numbers, which a call that the guest answers does not.
        if let Action::Wait(wait) = &mut action {
            wait.deadline_ns = timeout_ns.and_then(|timeout_ns| self.deadline_after(timeout_ns));
        }
        Ok(action)
    }

    /// Returns what is ready, or waits.
    fn poll_until(&mut self, poll: &Poll<'_>, deadline_ns: Option<u64>) -> Result<Action, Errno> {
        let watched = poll.descriptors()?;
        let mut interests = Vec::new();
        let mut closed = Vec::new();
        for (place, &(number, events)) in watched.iter().enumerate() {
            match self.file(number) {
                Ok(file) => interests.push(Interest { file, events }),
                Err(_) if matches!(poll.watched, Watched::Entries { .. }) => closed.push(place),
                Err(errno) => {
                    self.kernel.shared.charge_poll();
                    return Err(errno);
                }
            }
        }
        let count = if let Watched::Epoll { set, address, count_max } = poll.watched {
            self.kernel.progress.latest_epoll = set;
            // Taking events changes nothing but the set, on which other threads may wait.
            self.kernel.progress.are_files_stale = true;
            store_epoll_events(self.call, &interests[0].file, address, count_max)?
        } else {
            let mut found = events_of(&interests, self.call.process);
            for place in closed {
                found.insert(place, POLLNVAL);
            }
            assert_eq!(found.len(), watched.len(), "each descriptor has its events");
            if found.iter().any(|&events| events != 0) { poll.store_events(&found)? } else { 0 }
        };
        if count > 0 {
            self.kernel.shared.charge_ready_poll();
            self.store_remaining_time(poll, deadline_ns);
            return Ok(Action::Return(count as i64));
        }
        let mask = poll.signal_mask()?.map(|address| self.call.tracee.read_words(address)).transpose()?;
        let wait = Wait::new(self.call, Until::Files(interests), deadline_ns);
        Ok(Action::Wait(Box::new(Wait { mask: mask.map(|[mask]| mask), ..wait })))
    }

    pub(super) fn end_poll(&mut self, wake: Wake, deadline_ns: Option<u64>) -> Result<Action, Errno> {
        let poll = &Poll::of(self.call);
        // The descriptors are looked up again, because another thread may have closed one.
        if wake == Wake::Ready {
            self.kernel.shared.clock.spend(TICK_NS);
            return self.poll_until(poll, deadline_ns);
        }
        self.store_remaining_time(poll, deadline_ns);
        if wake == Wake::Timeout {
            return poll.store_events(&[]).map(|_| Action::Return(0));
        }
        if matches!(poll.watched, Watched::Entries { .. }) {
            poll.store_events(&[])?;
        }
        Err(Errno::INTR)
    }

    /// Linux reports the remaining time in the timeout's struct, and ignores a struct that is read-only.
    fn store_remaining_time(&self, poll: &Poll<'_>, deadline_ns: Option<u64>) {
        if let (Timeout::Updated(address, layout), Some(deadline_ns)) = (poll.timeout, deadline_ns)
            && let Ok(Some(timeout_ns)) = poll.timeout_ns()
        {
            let remaining_ns = deadline_ns.saturating_sub(self.kernel.shared.clock.now()).min(timeout_ns);
            let _ = poll.call.tracee.write_words(address, &layout.encode(remaining_ns));
        }
    }
}

impl<'a> Poll<'a> {
    fn of(call: &'a Call) -> Self {
        let [first, second, third, fourth, fifth, sixth] = call.arguments();
        let entries = Watched::Entries { address: first, count: second as u32 };
        let sets = Watched::Sets { addresses: [second, third, fourth], count: first as u32 };
        let epoll = Watched::Epoll { set: first as i32, address: second, count_max: third as i32 };
        let (watched, timeout, mask) = match call.number() {
            libc::SYS_poll => (entries, Timeout::Milliseconds(third as i32), Mask::At(0)),
            libc::SYS_ppoll => (entries, Timeout::Updated(third, Layout::Timespec), Mask::At(fourth)),
            libc::SYS_select => (sets, Timeout::Updated(fifth, Layout::Timeval), Mask::At(0)),
            libc::SYS_pselect6 => (sets, Timeout::Updated(fifth, Layout::Timespec), Mask::Behind(sixth)),
            libc::SYS_epoll_wait => (epoll, Timeout::Milliseconds(fourth as i32), Mask::At(0)),
            libc::SYS_epoll_pwait => (epoll, Timeout::Milliseconds(fourth as i32), Mask::At(fifth)),
            libc::SYS_epoll_pwait2 => (epoll, Timeout::Constant(fourth), Mask::At(fifth)),
            number => unreachable!("system call {number} polls nothing"),
        };
        Self { call, watched, timeout, mask }
    }

    fn timeout_ns(&self) -> Result<Option<u64>, Errno> {
        let (address, layout) = match self.timeout {
            Timeout::Milliseconds(count) => {
                return Ok(u64::try_from(count).ok().map(|count| count * 1_000_000));
            }
            Timeout::Updated(address, layout) => (address, layout),
            Timeout::Constant(address) => (address, Layout::Timespec),
        };
        (address != 0).then(|| layout.decode(self.call.tracee.read_words(address)?)).transpose()
    }

    fn signal_mask(&self) -> Result<Option<u64>, Errno> {
        let address = match self.mask {
            Mask::At(address) | Mask::Behind(address @ 0) => address,
            Mask::Behind(pair) => self.call.tracee.read_words::<1>(pair)?[0],
        };
        Ok((address != 0).then_some(address))
    }

    /// Stores the result of `poll` or `select`, and returns the number of ready entries. `found` has the
    /// events of the descriptors that the call watches; the missing ones have none.
    fn store_events(&self, found: &[i16]) -> Result<usize, Errno> {
        let ready = found.iter().filter(|&&events| events != 0).count();
        let mut found = found.iter().copied();
        match self.watched {
            Watched::Entries { address, count: count @ 1.. } => {
                let mut entries = self.call.tracee.read(address, 8 * checked_count(count)?)?;
                for entry in entries.as_chunks_mut::<8>().0 {
                    let is_watched = i32::from_le_bytes([entry[0], entry[1], entry[2], entry[3]]) >= 0;
                    let events = if is_watched { found.next().unwrap_or(0) } else { 0 };
                    entry[6..].copy_from_slice(&events.to_le_bytes());
                }
                self.call.tracee.write(address, &entries)?;
            }
            Watched::Sets { addresses, count } => {
                let count = set_size(self.call, count)?;
                for set in addresses.into_iter().filter(|&set| set != 0 && count > 0) {
                    let mut bits = self.call.tracee.read(set, 8 * count.div_ceil(64))?;
                    for number in 0..8 * bits.len() {
                        let byte = &mut bits[number / 8];
                        let bit = 1 << (number % 8);
                        if *byte & bit != 0 && (number >= count || found.next().unwrap_or(0) == 0) {
                            *byte &= !bit;
                        }
                    }
                    self.call.tracee.write(set, &bits)?;
                }
            }
            _ => {}
        }
        Ok(ready)
    }

    /// The descriptors that a call watches, each with the events that make it return.
    fn descriptors(&self) -> Result<Vec<(i32, i16)>, Errno> {
        match self.watched {
            Watched::Entries { address, count } => {
                let entries = self.call.tracee.read(address, 8 * checked_count(count)?)?;
                let entries = entries.as_chunks().0.iter().map(|&entry| u64::from_le_bytes(entry));
                let entries = entries.map(|entry| (entry as i32, (entry >> 32) as i16 | POLLERR | POLLHUP));
                Ok(entries.filter(|&(number, _)| number >= 0).collect())
            }
            Watched::Sets { addresses, count } => {
                let count = set_size(self.call, count)?;
                let mut watched = Vec::new();
                let sets = addresses.into_iter().zip(SELECTED_EVENTS.map(u16::cast_signed));
                for (set, events) in sets.filter(|&(set, _)| set != 0) {
                    let bits = self.call.tracee.read(set, count.div_ceil(8))?;
                    let members = (0..count).filter(|number| bits[number / 8] >> (number % 8) & 1 == 1);
                    watched.extend(members.map(|number| (number as i32, events)));
                }
                Ok(watched)
            }
            // An epoll descriptor is readable when it has events.
            Watched::Epoll { set, .. } => Ok(vec![(set, POLLIN)]),
        }
    }
}

fn store_epoll_events(call: &Call, set: &File, address: u64, count_max: i32) -> Result<usize, Errno> {
    let count_max = usize::try_from(count_max).ok().filter(|&count| count > 0).ok_or(Errno::INVAL)?;
    let events = match set {
        File::Epoll(epoll) => epoll.take_events(call.process, count_max)?,
        File::Kernel(set) => set.epoll_events(count_max)?,
        _ => return Err(Errno::INVAL),
    };
    if !events.is_empty() {
        call.tracee.write(address, &events.iter().flat_map(EpollEvent::encode).collect::<Vec<_>>())?;
    }
    Ok(events.len())
}

fn checked_count(count: u32) -> Result<usize, Errno> {
    Some(count as usize).filter(|&count| count <= 1 << 20).ok_or(Errno(libc::EINVAL))
}

/// The number of bits in the sets of a `select`. Linux ignores those beyond the process's table of
/// descriptors.
fn set_size(call: &Call, count: u32) -> Result<usize, Errno> {
    let count = checked_count(count)?;
    let table = (count > libc::FD_SETSIZE).then(|| call.tracee.status().id("FDSize:")).flatten();
    Ok(table.map_or(count, |table| count.min(table as usize)))
}
