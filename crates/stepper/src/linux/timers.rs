//! Timers in virtual time: `alarm` and `setitimer`, POSIX timers, and timerfd.
//!
//! The kernel's timers are never armed. When a virtual timer expires, the stepper sends the signal or makes
//! the timerfd readable.

use std::os::fd::RawFd;
use std::rc::{Rc, Weak};

use super::Stepper;
use super::calls::Action;
use super::clock::{self, Clock, Layout, SECOND_NS};
use super::open_files::File;
use crate::host::ProcessIds as _;
use crate::host::call::Call;
use crate::host::sys::{self, Descriptor};
use crate::host::tracee::{Errno, Tracee};

pub(super) struct Timer {
    process: Tracee,
    kind: Kind,
    /// The value of the timer's clock at virtual time 0, or `None` if it measures CPU time.
    origin_ns: Option<u64>,
    due_ns: Option<u64>,
    interval_ns: u64,
}

enum Kind {
    /// The timer of `setitimer` that sends this signal.
    Alarm(i32),
    Posix {
        id: i32,
        signal: Option<i32>,
        thread: Option<Tracee>,
        value: u64,
        overrun: u64,
    },
    /// A timerfd.
    File(Weak<Descriptor>),
}

impl Stepper {
    pub(super) fn next_timer(&self) -> Option<u64> {
        // The lower bound keeps a timer with a tiny interval from stalling virtual time.
        let due_ns = self
            .timers
            .iter()
            .filter(|timer| timer.origin_ns.is_some() && !timer.is_unread())
            .filter_map(|timer| timer.due_ns)
            .min()?;
        Some(due_ns.max(self.clock.now() + TIMER_SLACK_NS))
    }

    pub(super) fn fire_timers(&mut self) {
        self.timers.retain(|timer| !matches!(&timer.kind, Kind::File(file) if file.strong_count() == 0));
        let mut signalled = false;
        for timer in self.timers.iter_mut().filter(|timer| !timer.is_unread()) {
            let count @ 1.. = timer.expire(timer.now(&self.clock)) else { continue };
            match &mut timer.kind {
                Kind::Alarm(signal) => sys::send_timer_signal(timer.process.0, None, *signal, 0, 0),
                Kind::Posix { id, signal: Some(signal), thread, value, overrun } => {
                    // A timer has at most one signal pending.
                    if thread.unwrap_or(timer.process).status().pending_signals() >> (*signal - 1) & 1 == 1 {
                        *overrun += count;
                        continue;
                    }
                    *overrun = count - 1;
                    sys::send_timer_signal(timer.process.0, thread.map(|it| it.0), *signal, *id, *value);
                }
                Kind::Posix { signal: None, .. } => continue,
                Kind::File(file) => {
                    if let Some(Err(error)) = file.upgrade().map(|file| file.set_expirations(count)) {
                        self.failure = Some(crate::Error::Lost(format!("cannot emulate timerfd: {error}")));
                    }
                    continue;
                }
            }
            signalled = true;
        }
        if signalled {
            self.may_have_signals = true;
            self.collect_dying();
        }
    }

    /// Before a timerfd is read, adds the periods that have ended since it became readable.
    pub(super) fn update_unread_timer(&mut self, call: &Call) {
        let now = self.clock.now();
        if let Ok(timer) = self.file_timer(call).map(|place| &mut self.timers[place])
            && let (Some(file), count @ 1..) = (timer.file(), timer.expire(now))
        {
            let _ = file.set_expirations(file.take_count() + count);
        }
    }

    /// Removes a process's timers when it exits or calls `execve`. An alarm survives `execve`.
    pub(super) fn remove_timers(&mut self, process: Tracee, has_exited: bool) {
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
            libc::SYS_setitimer => (self.alarm_timer(call, first), Layout::Timeval, 0, second, third),
            libc::SYS_getitimer => (self.alarm_timer(call, first), Layout::Timeval, 0, 0, second),
            libc::SYS_timer_settime => (self.posix_timer(call)?, Layout::Timespec, second, third, fourth),
            libc::SYS_timer_gettime => (self.posix_timer(call)?, Layout::Timespec, 0, 0, second),
            libc::SYS_timerfd_settime => (self.file_timer(call)?, Layout::Timespec, second, third, fourth),
            _ => (self.file_timer(call)?, Layout::Timespec, 0, 0, second),
        };
        let (now, timer) = (self.timers[timer].now(&self.clock), &mut self.timers[timer]);
        let previous = [layout.encode(timer.interval_ns), layout.encode(timer.remaining(now))];
        if new != 0 {
            let interval_ns = layout.decode(call.tracee.read_words(new)?)?;
            let value_ns = layout.decode(call.tracee.read_words(new + 16)?)?;
            let is_absolute = flags & libc::TIMER_ABSTIME as u64 != 0;
            let due_ns = if is_absolute {
                value_ns.saturating_sub(self.clock.shifted(timer.origin_ns.unwrap_or(0)))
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
        let (now, place) = (self.clock.now(), self.alarm_timer(call, 0));
        let (timer, seconds) = (&mut self.timers[place], u64::from(call.arguments()[0] as u32));
        let remaining = timer.remaining(now).div_ceil(SECOND_NS);
        (timer.due_ns, timer.interval_ns) = ((seconds > 0).then(|| now + seconds * SECOND_NS), 0);
        Action::Return(remaining as i64)
    }

    fn create_timer(&mut self, call: &Call) -> Result<Action, Errno> {
        let [clock, event, id_address, ..] = call.arguments();
        self.clock.read(clock as i32)?;
        let origin_ns = clock::origin(clock as i32).ok();
        let id = (0..TIMERS_MAX).find(|&id| self.find_posix_timer(call.process, id).is_none());
        let id = id.ok_or(Errno(libc::EAGAIN))?;
        let mut kind =
            Kind::Posix { id, signal: Some(libc::SIGALRM), thread: None, value: id as u64, overrun: 0 };
        if event != 0 {
            // `struct sigevent` holds the value, then the signal and the method, then the thread.
            let [value, how, id_of_thread] = call.tracee.read_words(event)?;
            let (signal, method) = (how as i32, (how >> 32) as i32);
            let mut thread = None;
            if method == libc::SIGEV_THREAD_ID {
                thread = Some(self.ids.real(id_of_thread as i32).ok_or(Errno(libc::EINVAL))?);
            }
            let signal = (method != libc::SIGEV_NONE).then_some(signal);
            if signal.is_some_and(|signal| !(1..=64).contains(&signal)) {
                return Err(Errno(libc::EINVAL));
            }
            kind = Kind::Posix { id, signal, thread, value, overrun: 0 };
        }
        call.tracee.write(id_address, &id.to_le_bytes())?;
        self.add_timer(call, kind, origin_ns);
        Ok(Action::Return(0))
    }

    fn add_timer(&mut self, call: &Call, kind: Kind, origin_ns: Option<u64>) -> usize {
        self.timers.push(Timer { process: call.process, kind, origin_ns, due_ns: None, interval_ns: 0 });
        self.timers.len() - 1
    }

    /// `which` is `ITIMER_REAL`, `ITIMER_VIRTUAL` or `ITIMER_PROF`.
    fn alarm_timer(&mut self, call: &Call, which: u64) -> usize {
        let signal = [libc::SIGALRM, libc::SIGVTALRM, libc::SIGPROF][which as u32 as usize];
        let is_it = |timer: &Timer| {
            timer.process == call.process && matches!(timer.kind, Kind::Alarm(it) if it == signal)
        };
        let origin_ns = (signal == libc::SIGALRM).then_some(0);
        self.timers
            .iter()
            .position(is_it)
            .unwrap_or_else(|| self.add_timer(call, Kind::Alarm(signal), origin_ns))
    }

    fn posix_timer(&self, call: &Call) -> Result<usize, Errno> {
        self.find_posix_timer(call.process, call.arguments()[0] as i32).ok_or(Errno(libc::EINVAL))
    }

    fn find_posix_timer(&self, process: Tracee, wanted: i32) -> Option<usize> {
        let has_id = |timer: &Timer| matches!(timer.kind, Kind::Posix { id, .. } if id == wanted);
        self.timers.iter().position(|timer| timer.process == process && has_id(timer))
    }

    fn create_file_timer(&mut self, call: &Call) -> Result<Action, Errno> {
        let origin_ns = clock::origin(call.arguments()[0] as i32)?;
        let number = self.host.attempt(call, call.arguments())? as RawFd;
        let file = Rc::new(self.descriptor(call, number)?);
        self.add_timer(call, Kind::File(Rc::downgrade(&file)), Some(origin_ns));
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
    fn now(&self, clock: &Clock) -> u64 {
        if self.origin_ns.is_some() { clock.now() } else { clock.cpu_time() }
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
    fn is_unread(&self) -> bool {
        self.due_ns.is_some() && self.file().is_some_and(|file| file.ready(libc::POLLIN) != 0)
    }

    fn file(&self) -> Option<Rc<Descriptor>> {
        let Kind::File(file) = &self.kind else { return None };
        file.upgrade()
    }
}

const TIMER_SLACK_NS: u64 = 50_000;
const TIMERS_MAX: i32 = 1024;
