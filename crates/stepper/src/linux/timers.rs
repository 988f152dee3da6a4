//! Timers in virtual time: `alarm` and `setitimer`, POSIX timers, and timerfd.
//!
//! The kernel's timers are never armed. When a virtual timer expires, the stepper sends the signal or makes
//! the timerfd readable.

use std::os::fd::RawFd;
use std::rc::{Rc, Weak};

use super::Stepper;
use super::arch::libc;
use super::calls::Action;
use super::open_files::File;
use super::signals::{Info, bit};
use super::snapshot::files::Copier;
use crate::host::call::Call;
use crate::host::sys::Descriptor;
use crate::host::tracee::Errno;
use crate::shared::clock::{Clock, Layout, SECOND_NS};

pub(super) struct Timer {
    process: i32,
    kind: Kind,
    /// `None` if it measures CPU time.
    clock: Option<i32>,
    due_ns: Option<u64>,
    interval_ns: u64,
}

#[derive(Clone)]
enum Kind {
    /// The timer of `setitimer` that sends this signal.
    Alarm(i32),
    Posix {
        id: i32,
        signal: Option<i32>,
        thread: Option<i32>,
        value: u64,
        overrun: u64,
    },
    /// A timerfd.
    File(Weak<Descriptor>),
}

impl Stepper {
    /// When the next timer expires. One that measures CPU time does so only if the program `stays_busy`.
    pub(super) fn next_timer(&self, stays_busy: bool) -> Option<u64> {
        let clock = &self.shared.clock;
        let timers =
            self.timers.iter().filter(|timer| (stays_busy || timer.clock.is_some()) && !timer.is_unread());
        timers.filter_map(|timer| Some(timer.due_ns? + clock.now() - timer.now(clock))).min()
    }

    pub(super) fn fire_timers(&mut self) {
        self.timers.retain(|timer| !matches!(&timer.kind, Kind::File(file) if file.strong_count() == 0));
        let clock = &self.shared.clock;
        let is_due =
            |timer: &Timer| timer.due_ns.is_some_and(|it| it <= timer.now(clock)) && !timer.is_unread();
        let Some(place) = self.timers.iter().position(is_due) else { return };
        let timer = &mut self.timers[place];
        let (count, process) = (timer.expire(timer.now(clock)), timer.process);
        match timer.kind {
            Kind::Alarm(signal) => self.post(process, None, Info::new(signal, libc::SI_KERNEL, [0; 4])),
            Kind::Posix { id, signal: Some(signal), thread, value, overrun } => {
                let slot =
                    self.slots_of(process).find(|slot| thread.is_none_or(|id| self.tasks[slot].id == id));
                // A timer has at most one signal pending.
                let is_pending = slot.is_none_or(|slot| self.pending(slot) & bit(signal) != 0);
                let overrun = if is_pending { overrun + count } else { count - 1 };
                self.timers[place].kind = Kind::Posix { id, signal: Some(signal), thread, value, overrun };
                let fields = [id, overrun as i32, value as i32, (value >> 32) as i32];
                if !is_pending {
                    self.post(process, thread.and(slot), Info::new(signal, libc::SI_TIMER, fields));
                }
            }
            Kind::Posix { signal: None, .. } => {}
            Kind::File(ref file) => {
                if let Some(Err(error)) = file.upgrade().map(|file| file.set_expirations(count)) {
                    self.fail(format!("cannot emulate timerfd: {error}"));
                }
                self.touch_files();
            }
        }
        // A signal may have ended a process, and so removed timers.
        self.fire_timers();
    }

    /// Before a timerfd is read, adds the periods that have ended since it became readable.
    pub(super) fn update_unread_timer(&mut self, call: &Call) {
        let now = self.shared.clock.now();
        if let Ok(timer) = self.file_timer(call).map(|place| &mut self.timers[place])
            && let (Some(file), count @ 1..) = (timer.file(), timer.expire(now))
        {
            let _ = file.set_expirations(file.take_count() + count);
        }
    }

    /// Removes a process's timers when it exits or calls `execve`. An alarm survives `execve`.
    pub(super) fn remove_timers(&mut self, process: i32, has_exited: bool) {
        self.timers.retain(|timer| match timer.kind {
            Kind::Alarm(_) => timer.process != process || !has_exited,
            Kind::Posix { .. } => timer.process != process,
            Kind::File(_) => true,
        });
    }

    pub(super) fn timer_call(&mut self, call: &Call) -> Result<Action, Errno> {
        let [first, second, third, fourth, ..] = call.arguments();
        let (timer, layout, flags, new, old) = match call.number() {
            libc::SYS_alarm => return Ok(self.alarm(call)),
            libc::SYS_timerfd_create => return self.create_file_timer(call),
            libc::SYS_timer_create => return self.create_timer(call),
            libc::SYS_timer_getoverrun => {
                let kind = &self.timers[self.posix_timer(call)?].kind;
                return Ok(Action::Return(if let Kind::Posix { overrun, .. } = kind {
                    *overrun as i64
                } else {
                    0
                }));
            }
            libc::SYS_timer_delete => {
                self.timers.remove(self.posix_timer(call)?);
                return Ok(Action::Return(0));
            }
            libc::SYS_setitimer | libc::SYS_getitimer if first as u32 > 2 => return Err(Errno::INVAL),
            libc::SYS_setitimer => (self.alarm_timer(first), Layout::Timeval, 0, second, third),
            libc::SYS_getitimer => (self.alarm_timer(first), Layout::Timeval, 0, 0, second),
            libc::SYS_timer_settime => (self.posix_timer(call)?, Layout::Timespec, second, third, fourth),
            libc::SYS_timer_gettime => (self.posix_timer(call)?, Layout::Timespec, 0, 0, second),
            libc::SYS_timerfd_settime => (self.file_timer(call)?, Layout::Timespec, second, third, fourth),
            _ => (self.file_timer(call)?, Layout::Timespec, 0, 0, second),
        };
        let (now, timer) = (self.timers[timer].now(&self.shared.clock), &mut self.timers[timer]);
        let previous = [layout.encode(timer.interval_ns), layout.encode(timer.remaining(now))];
        if new != 0 {
            let interval_ns = layout.decode(call.tracee.read_words(new)?)?;
            let value_ns = layout.decode(call.tracee.read_words(new + 16)?)?;
            let is_absolute = flags & libc::TIMER_ABSTIME as u64 != 0;
            let due_ns = if is_absolute {
                value_ns.saturating_sub(timer.clock.map_or(Ok(0), |it| self.shared.clock.origin(it))?)
            } else {
                now + value_ns
            };
            (timer.due_ns, timer.interval_ns) = ((value_ns > 0).then_some(due_ns), interval_ns);
            if let Some(file) = timer.file() {
                file.take_count();
            }
        }
        call.tracee.write_words(old, previous.as_flattened())?;
        Ok(Action::Return(0))
    }

    fn alarm(&mut self, call: &Call) -> Action {
        let (now, place) = (self.shared.clock.now(), self.alarm_timer(0));
        let (timer, seconds) = (&mut self.timers[place], u64::from(call.arguments()[0] as u32));
        let remaining = timer.remaining(now).div_ceil(SECOND_NS);
        (timer.due_ns, timer.interval_ns) = ((seconds > 0).then(|| now + seconds * SECOND_NS), 0);
        Action::Return(remaining as i64)
    }

    fn create_timer(&mut self, call: &Call) -> Result<Action, Errno> {
        let [clock, event, id_address, ..] = call.arguments();
        self.shared.clock.read(clock as i32)?;
        let clock = self.shared.clock.origin(clock as i32).ok().map(|_| clock as i32);
        let id = (0..TIMERS_MAX).find(|&id| self.find_posix_timer(self.task().process, id).is_none());
        let id = id.ok_or(Errno(libc::EAGAIN))?;
        let mut kind =
            Kind::Posix { id, signal: Some(libc::SIGALRM), thread: None, value: id as u64, overrun: 0 };
        if event != 0 {
            // `struct sigevent` holds the value, then the signal and the method, then the thread.
            let [value, how, id_of_thread] = call.tracee.read_words(event)?;
            let (signal, method) = (how as i32, (how >> 32) as i32);
            let mut thread = None;
            if method == libc::SIGEV_THREAD_ID {
                let exists =
                    self.slots_of(self.task().process).any(|it| self.tasks[&it].id == id_of_thread as i32);
                thread = Some(exists.then_some(id_of_thread as i32).ok_or(Errno::INVAL)?);
            }
            let signal = (method != libc::SIGEV_NONE).then_some(signal);
            if signal.is_some_and(|signal| !(1..=64).contains(&signal)) {
                return Err(Errno(libc::EINVAL));
            }
            kind = Kind::Posix { id, signal, thread, value, overrun: 0 };
        }
        call.tracee.write(id_address, &id.to_le_bytes())?;
        self.add_timer(kind, clock);
        Ok(Action::Return(0))
    }

    fn add_timer(&mut self, kind: Kind, clock: Option<i32>) -> usize {
        self.timers.push(Timer { process: self.task().process, kind, clock, due_ns: None, interval_ns: 0 });
        self.timers.len() - 1
    }

    /// `which` is `ITIMER_REAL`, `ITIMER_VIRTUAL` or `ITIMER_PROF`.
    fn alarm_timer(&mut self, which: u64) -> usize {
        let signal = [libc::SIGALRM, libc::SIGVTALRM, libc::SIGPROF][which as u32 as usize];
        let is_it = |timer: &Timer| {
            timer.process == self.task().process && matches!(timer.kind, Kind::Alarm(it) if it == signal)
        };
        let clock = (signal == libc::SIGALRM).then_some(libc::CLOCK_MONOTONIC);
        self.timers.iter().position(is_it).unwrap_or_else(|| self.add_timer(Kind::Alarm(signal), clock))
    }

    fn posix_timer(&self, call: &Call) -> Result<usize, Errno> {
        self.find_posix_timer(self.task().process, call.arguments()[0] as i32).ok_or(Errno(libc::EINVAL))
    }

    fn find_posix_timer(&self, process: i32, wanted: i32) -> Option<usize> {
        let has_id = |timer: &Timer| matches!(timer.kind, Kind::Posix { id, .. } if id == wanted);
        self.timers.iter().position(|timer| timer.process == process && has_id(timer))
    }

    fn create_file_timer(&mut self, call: &Call) -> Result<Action, Errno> {
        let clock = call.arguments()[0] as i32;
        self.shared.clock.origin(clock)?;
        let number = self.host.attempt(call, call.arguments())? as RawFd;
        let file = Rc::new(self.descriptor(call, number)?);
        self.add_timer(Kind::File(Rc::downgrade(&file)), Some(clock));
        self.emulated.set(call.process, number, Some(File::Timer(file)));
        Ok(Action::Return(number.into()))
    }

    fn file_timer(&self, call: &Call) -> Result<usize, Errno> {
        let Some(File::Timer(file)) = self.emulated.get(call.process, call.arguments()[0] as RawFd) else {
            return Err(Errno::INVAL);
        };
        let is_it = |timer: &Timer| timer.file().is_some_and(|other| Rc::ptr_eq(&other, file));
        self.timers.iter().position(is_it).ok_or(Errno::INVAL)
    }
}

impl Timer {
    pub(super) fn duplicate(&self, copier: &Copier<'_>) -> Self {
        let kind = match &self.kind {
            Kind::File(file) => {
                Kind::File(copier.timer(file.as_ptr()).map(Rc::downgrade).unwrap_or_default())
            }
            other => other.clone(),
        };
        Self { kind, ..*self }
    }

    fn now(&self, clock: &Clock) -> u64 {
        if self.clock.is_some() { clock.now() } else { clock.cpu_time() }
    }

    fn remaining(&self, now_ns: u64) -> u64 {
        let until = |due_ns: u64| match (now_ns.checked_sub(due_ns), self.interval_ns) {
            (Some(late_ns), interval_ns @ 1..) => interval_ns - late_ns % interval_ns,
            _ => due_ns.saturating_sub(now_ns),
        };
        // Zero would mean that the timer is not armed.
        self.due_ns.map_or(0, |due_ns| until(due_ns).max(1000))
    }

    /// Rearms the timer if it is due, and returns how often it has expired.
    fn expire(&mut self, now_ns: u64) -> u64 {
        let Some(due_ns) = self.due_ns.filter(|&due_ns| due_ns <= now_ns) else { return 0 };
        let count = 1 + (now_ns - due_ns).checked_div(self.interval_ns).unwrap_or(0);
        self.due_ns = (self.interval_ns > 0).then(|| due_ns + count * self.interval_ns);
        count
    }

    /// Linux rearms a periodic timerfd only when it is read.
    pub(super) fn is_unread(&self) -> bool {
        self.due_ns.is_some() && self.file().is_some_and(|file| file.ready(libc::POLLIN) != 0)
    }

    fn file(&self) -> Option<Rc<Descriptor>> {
        let Kind::File(file) = &self.kind else { return None };
        file.upgrade()
    }
}

const TIMERS_MAX: i32 = 1024;
