//! The calls on timers, and the effects of their expiry.

use std::os::fd::RawFd;
use std::rc::Rc;

use super::{Action, Syscall};
use crate::host::tracee::Errno;
use crate::linux::kernel::open_files::File;
use crate::linux::kernel::timers::{Event, Timer};
use crate::shared::clock::{Layout, SECOND_NS, TICK_NS};

/// How a call names a timer.
#[derive(Clone, Copy)]
pub(super) enum TimerName {
    /// One of the three timers of `setitimer`.
    Interval(i32),
    Posix(i32),
    File(RawFd),
}

impl Syscall<'_> {
    pub(super) fn update_unread_timer(&mut self, fd: RawFd) {
        let now_ns = self.kernel.shared.clock.now();
        if let Ok(timer) = self.timer_of(TimerName::File(fd)) {
            timer.catch_up(now_ns);
        }
    }

    pub(super) fn show_overrun(&mut self, id: i32) -> Result<Action, Errno> {
        self.kernel.shared.clock.spend(TICK_NS);
        Ok(Action::Return(self.timer_of(TimerName::Posix(id))?.overrun() as i64))
    }

    pub(super) fn delete_timer(&mut self, id: i32) -> Result<Action, Errno> {
        self.kernel.shared.clock.spend(TICK_NS);
        self.kernel.timers.remove_posix(self.kernel.task().process, id).map(|()| Action::Return(0))
    }

    /// Takes a timer's setting from the address `new`, and stores the previous one at `old`. Either may be
    /// null.
    pub(super) fn swap_setting(
        &mut self,
        name: TimerName,
        flags: u64,
        new: u64,
        old: u64,
    ) -> Result<Action, Errno> {
        self.kernel.shared.clock.spend(TICK_NS);
        if new == 0 && old == 0 && self.call.number() != libc::SYS_setitimer {
            return Err(Errno::FAULT);
        } else if matches!(name, TimerName::File(_))
            && flags as i32 & !(libc::TFD_TIMER_ABSTIME | libc::TFD_TIMER_CANCEL_ON_SET) != 0
        {
            return Err(Errno::INVAL);
        }
        let layout = if let TimerName::Interval(_) = name { Layout::Timeval } else { Layout::Timespec };
        let (now, tracee) = (self.kernel.now(), self.call.tracee);
        let timer = self.timer_of(name)?;
        let now_ns = timer.read_clock(now);
        let previous = [layout.encode(timer.interval_ns()), layout.encode(timer.remaining(now_ns))];
        if new != 0 {
            let interval_ns = layout.decode(tracee.read_words(new)?)?;
            let value_ns = layout.decode(tracee.read_words(new + 16)?)?;
            let timer_clock = timer.clock();
            let due_ns = match timer_clock {
                _ if flags & libc::TIMER_ABSTIME as u64 == 0 => now_ns + value_ns,
                Some(clock) => value_ns.saturating_sub(self.kernel.shared.clock.origin(clock)?),
                None => value_ns,
            };
            if value_ns > 0 && timer_clock.is_none() {
                self.kernel.note_cpu_timer();
            }
            self.timer_of(name)?.set((value_ns > 0).then_some(due_ns), interval_ns);
        }
        self.call.tracee.write_words(old, previous.as_flattened()).map(|()| Action::Return(0))
    }

    pub(super) fn alarm(&mut self, seconds: u32) -> Result<Action, Errno> {
        self.kernel.shared.clock.spend(TICK_NS);
        let now_ns = self.kernel.shared.clock.now();
        let seconds = u64::from(seconds);
        let timer = self.kernel.timers.alarm(self.kernel.task().process, libc::ITIMER_REAL)?;
        let remaining = timer.remaining(now_ns).div_ceil(SECOND_NS);
        timer.set((seconds > 0).then(|| now_ns + seconds * SECOND_NS), 0);
        Ok(Action::Return(remaining as i64))
    }

    pub(super) fn create_timer(&mut self, clock: i32, event: u64, id_address: u64) -> Result<Action, Errno> {
        self.kernel.shared.clock.spend(TICK_NS);
        self.kernel.shared.clock.read(clock)?;
        let clock = self.kernel.shared.clock.origin(clock).ok().map(|_| clock);
        let process = self.kernel.task().process;
        let id = self.kernel.timers.free_id(process)?;
        let event = match event {
            0 => Some(Event { signal: libc::SIGALRM, thread: None, value: id as u64 }),
            address => self.decode_event(self.call.tracee.read_words(address)?)?,
        };
        self.call.tracee.write(id_address, &id.to_le_bytes())?;
        self.kernel.timers.add_posix(process, id, clock, event);
        Ok(Action::Return(0))
    }

    /// `struct sigevent` holds the value, then the signal and the method, then the thread.
    fn decode_event(&self, [value, how, thread]: [u64; 3]) -> Result<Option<Event>, Errno> {
        let (signal, method) = (how as i32, (how >> 32) as i32);
        if method == libc::SIGEV_NONE {
            return Ok(None);
        }
        let thread = (method == libc::SIGEV_THREAD_ID).then_some(thread as i32);
        let is_own = |id| {
            self.kernel.slots_of(self.kernel.task().process).any(|slot| self.kernel.tasks[&slot].id == id)
        };
        if !(1..=64).contains(&signal) || !thread.is_none_or(is_own) {
            return Err(Errno::INVAL);
        }
        Ok(Some(Event { signal, thread, value }))
    }

    pub(super) fn create_file_timer(&mut self, clock: i32) -> Result<Action, Errno> {
        self.kernel.shared.clock.spend(TICK_NS);
        self.kernel.shared.clock.origin(clock)?;
        let number = self.kernel.interceptor.attempt(self.call, self.call.arguments())? as RawFd;
        let file = Rc::new(self.descriptor(number)?);
        self.kernel.timers.add_file(self.kernel.task().process, &file, clock);
        self.kernel.descriptors.set(self.call.process, number, Some(File::Timer(file)));
        Ok(Action::Return(number.into()))
    }

    fn timer_of(&mut self, name: TimerName) -> Result<&mut Timer, Errno> {
        let process = self.kernel.task().process;
        match name {
            TimerName::Interval(which) => self.kernel.timers.alarm(process, which),
            TimerName::Posix(id) => self.kernel.timers.posix(process, id),
            TimerName::File(fd) => match self.kernel.descriptors.emulated(self.call.process, fd) {
                Some(File::Timer(file)) => self.kernel.timers.of_file(file).ok_or(Errno::INVAL),
                _ => Err(super::requests::of_wrong_kind(self.call, fd, Errno::INVAL)),
            },
        }
    }
}
