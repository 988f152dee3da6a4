//! `poll`, `select` and `epoll_wait` with their variants. The kernel never runs them for the program.

use libc::{POLLERR, POLLHUP, POLLIN, POLLNVAL, POLLOUT, POLLPRI};

use super::{Action, Call};
use crate::host::tracee::Errno;
use crate::linux::Stepper;
use crate::linux::arch::libc;
use crate::linux::open_files::File;
use crate::linux::threads::{Interest, Until, Wait, Wake, events_of};
use crate::shared::clock::{Layout, TICK_NS};
use crate::sys::EpollEvent;

impl Stepper {
    pub(super) fn poll(&mut self, call: &Call) -> Result<Action, Errno> {
        self.shared.charge_call();
        let timeout_ns = timeout(call)?;
        let mut action = self.poll_until(call, None)?;
        // A deadline draws random numbers, which a call that the guest answers does not.
        if let Action::Wait(wait) = &mut action {
            wait.deadline_ns = timeout_ns.and_then(|timeout_ns| self.deadline_after(timeout_ns));
        }
        Ok(action)
    }

    /// Returns what is ready, or waits.
    fn poll_until(&mut self, call: &Call, deadline_ns: Option<u64>) -> Result<Action, Errno> {
        let watched = watched(call)?;
        let mut interests = Vec::new();
        let mut closed = Vec::new();
        for (place, &(number, events)) in watched.iter().enumerate() {
            match self.file(call, number) {
                Ok(file) => interests.push(Interest { file, events }),
                Err(_) if matches!(call.number(), libc::SYS_poll | libc::SYS_ppoll) => closed.push(place),
                Err(errno) => {
                    self.shared.charge_poll();
                    return Err(errno);
                }
            }
        }
        let count = if EPOLL.contains(&call.number()) {
            self.progress.latest_epoll = call.arguments()[0] as i32;
            // Taking events changes nothing but the set, on which other threads may wait.
            self.progress.are_files_stale = true;
            store_epoll_events(call, &interests[0].file)?
        } else {
            let mut found = events_of(&interests, call.process);
            for place in closed {
                found.insert(place, POLLNVAL);
            }
            if found.iter().any(|&events| events != 0) { store_events(call, &found)? } else { 0 }
        };
        if count > 0 {
            self.store_remaining_time(call, deadline_ns);
            return Ok(Action::Return(count as i64));
        }
        let mask = signal_mask(call)?.map(|address| call.tracee.read_words(address)).transpose()?;
        let wait = Wait::new(call, Until::Files(interests), deadline_ns);
        Ok(Action::Wait(Box::new(Wait { mask: mask.map(|[mask]| mask), ..wait })))
    }

    pub(super) fn end_poll(
        &mut self,
        call: &Call,
        wake: Wake,
        deadline_ns: Option<u64>,
    ) -> Result<Action, Errno> {
        // The descriptors are looked up again, because another thread may have closed one.
        if wake == Wake::Ready {
            self.shared.clock.spend(TICK_NS);
            return self.poll_until(call, deadline_ns);
        }
        self.store_remaining_time(call, deadline_ns);
        if wake == Wake::Timeout {
            return store_events(call, &[]).map(|_| Action::Return(0));
        }
        if matches!(call.number(), libc::SYS_poll | libc::SYS_ppoll) {
            store_events(call, &[])?;
        }
        Err(Errno::INTR)
    }

    /// Linux reports the remaining time in the timeout's struct, and ignores a struct that is read-only.
    fn store_remaining_time(&self, call: &Call, deadline_ns: Option<u64>) {
        if let (Some((address, layout)), Some(deadline_ns)) = (timeout_struct(call), deadline_ns)
            && call.number() != libc::SYS_epoll_pwait2
            && let Ok(Some(timeout_ns)) = timeout(call)
        {
            let remaining_ns = deadline_ns.saturating_sub(self.shared.clock.now()).min(timeout_ns);
            let _ = call.tracee.write_words(address, &layout.encode(remaining_ns));
        }
    }
}

fn store_epoll_events(call: &Call, set: &File) -> Result<usize, Errno> {
    let [_, address, count_max, ..] = call.arguments();
    let count_max = usize::try_from(count_max as i32).ok().filter(|&count| count > 0).ok_or(Errno::INVAL)?;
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

/// Stores the result of `poll` or `select`, and returns the number of ready entries. `found` has the events
/// of the descriptors that the call watches; the missing ones have none.
fn store_events(call: &Call, found: &[i16]) -> Result<usize, Errno> {
    let [first, second, third, fourth, ..] = call.arguments();
    let ready = found.iter().filter(|&&events| events != 0).count();
    let mut found = found.iter().copied();
    match call.number() {
        libc::SYS_poll | libc::SYS_ppoll if second as u32 > 0 => {
            let mut entries = call.tracee.read(first, 8 * count(second)?)?;
            for entry in entries.as_chunks_mut::<8>().0 {
                let is_watched = i32::from_le_bytes([entry[0], entry[1], entry[2], entry[3]]) >= 0;
                let events = if is_watched { found.next().unwrap_or(0) } else { 0 };
                entry[6..].copy_from_slice(&events.to_le_bytes());
            }
            call.tracee.write(first, &entries)?;
        }
        libc::SYS_select | libc::SYS_pselect6 => {
            let count = set_size(call)?;
            for set in [second, third, fourth].into_iter().filter(|&set| set != 0 && count > 0) {
                let mut bits = call.tracee.read(set, 8 * count.div_ceil(64))?;
                for number in 0..8 * bits.len() {
                    let byte = &mut bits[number / 8];
                    let bit = 1 << (number % 8);
                    if *byte & bit != 0 && (number >= count || found.next().unwrap_or(0) == 0) {
                        *byte &= !bit;
                    }
                }
                call.tracee.write(set, &bits)?;
            }
        }
        _ => {}
    }
    Ok(ready)
}

/// The descriptors that a call watches, each with the events that make it return.
fn watched(call: &Call) -> Result<Vec<(i32, i16)>, Errno> {
    let [first, second, third, fourth, ..] = call.arguments();
    match call.number() {
        libc::SYS_poll | libc::SYS_ppoll => {
            let entries = call.tracee.read(first, 8 * count(second)?)?;
            let entries = entries.as_chunks().0.iter().map(|&entry| u64::from_le_bytes(entry));
            let entries = entries.map(|entry| (entry as i32, (entry >> 32) as i16 | POLLERR | POLLHUP));
            Ok(entries.filter(|&(number, _)| number >= 0).collect())
        }
        libc::SYS_select | libc::SYS_pselect6 => {
            let count = set_size(call)?;
            let mut watched = Vec::new();
            let sets = [(second, POLLIN | POLLERR | POLLHUP), (third, POLLOUT | POLLERR), (fourth, POLLPRI)];
            for (set, events) in sets.into_iter().filter(|&(set, _)| set != 0) {
                let bits = call.tracee.read(set, count.div_ceil(8))?;
                let members = (0..count).filter(|number| bits[number / 8] >> (number % 8) & 1 == 1);
                watched.extend(members.map(|number| (number as i32, events)));
            }
            Ok(watched)
        }
        // An epoll descriptor is readable when it has events.
        _ => Ok(vec![(first as i32, POLLIN)]),
    }
}

fn count(argument: u64) -> Result<usize, Errno> {
    Some(argument as u32 as usize).filter(|&count| count <= 1 << 20).ok_or(Errno(libc::EINVAL))
}

/// The number of bits in the sets of a `select`. Linux ignores those beyond the process's table of
/// descriptors.
fn set_size(call: &Call) -> Result<usize, Errno> {
    let count = count(call.arguments()[0])?;
    let table = (count > libc::FD_SETSIZE).then(|| call.tracee.status().id("FDSize:")).flatten();
    Ok(table.map_or(count, |table| count.min(table as usize)))
}

fn timeout(call: &Call) -> Result<Option<u64>, Errno> {
    let milliseconds = match (call.number(), timeout_struct(call)) {
        (_, Some((address, layout))) => return layout.decode(call.tracee.read_words(address)?).map(Some),
        (libc::SYS_poll, _) => call.arguments()[2] as i32,
        (libc::SYS_epoll_wait | libc::SYS_epoll_pwait, _) => call.arguments()[3] as i32,
        _ => -1,
    };
    Ok(u64::try_from(milliseconds).ok().map(|milliseconds| milliseconds * 1_000_000))
}

fn timeout_struct(call: &Call) -> Option<(u64, Layout)> {
    let (place, layout) = match call.number() {
        libc::SYS_ppoll => (2, Layout::Timespec),
        libc::SYS_epoll_pwait2 => (3, Layout::Timespec),
        libc::SYS_pselect6 => (4, Layout::Timespec),
        libc::SYS_select => (4, Layout::Timeval),
        _ => return None,
    };
    Some((call.arguments()[place], layout)).filter(|&(address, _)| address != 0)
}

/// The address of the set of signals that the call blocks while it waits.
fn signal_mask(call: &Call) -> Result<Option<u64>, Errno> {
    let address = match (call.number(), call.arguments()) {
        (libc::SYS_ppoll, [_, _, _, address, ..])
        | (libc::SYS_epoll_pwait | libc::SYS_epoll_pwait2, [.., address, _]) => address,
        (libc::SYS_pselect6, [.., pair]) if pair != 0 => call.tracee.read_words::<1>(pair)?[0],
        _ => 0,
    };
    Ok((address != 0).then_some(address))
}

const EPOLL: [i64; 3] = [libc::SYS_epoll_wait, libc::SYS_epoll_pwait, libc::SYS_epoll_pwait2];
