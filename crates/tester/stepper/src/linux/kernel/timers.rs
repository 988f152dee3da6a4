//! Timers in virtual time: `alarm` and `setitimer`, POSIX timers, and timerfd.
//!
//! The kernel's timers are never armed. When a virtual timer expires, the stepper sends the signal or makes
//! the timerfd readable.
//!
//! **Invariants.** No two timers have the same name. Timers that are due fire in the order of their creation.

use std::rc::{Rc, Weak};

use super::signals::Info;
use crate::errno::Errno;
use crate::sys::Descriptor;

#[derive(Clone, Default)]
pub(crate) struct Timers(Vec<Timer>);

#[derive(Clone)]
pub(crate) struct Timer {
    process: i32,
    kind: Kind,
    /// `None` if it measures CPU time.
    clock: Option<i32>,
    due_ns: Option<u64>,
    interval_ns: u64,
    overrun: u64,
}

#[derive(Clone)]
enum Kind {
    /// The timer of `setitimer` that sends this signal.
    Alarm(i32),
    Posix {
        id: i32,
        event: Option<Event>,
    },
    /// A timerfd.
    File(Weak<Descriptor>),
}

/// The signal of a POSIX timer.
#[derive(Clone, Copy)]
pub(crate) struct Event {
    pub(crate) signal: i32,
    pub(crate) thread: Option<i32>,
    pub(crate) value: u64,
}

#[derive(Clone, Copy)]
pub(crate) struct Now {
    pub(super) virtual_ns: u64,
    pub(crate) cpu_ns: u64,
}

/// What the stepper must do for a timer that has expired.
pub(crate) enum Expiry {
    Signal { process: i32, thread: Option<i32>, info: Info },
    File { file: Rc<Descriptor>, count: u64 },
}

impl Timers {
    /// `copy_of` gives the copy of a timerfd.
    pub(crate) fn duplicate(&self, copy_of: impl Fn(&Weak<Descriptor>) -> Weak<Descriptor>) -> Self {
        let mut copy = self.clone();
        for timer in &mut copy.0 {
            if let Kind::File(file) = &mut timer.kind {
                *file = copy_of(file);
            }
        }
        copy
    }

    /// When the next timer expires. One that measures CPU time does so only if the program `stays_busy`.
    pub(crate) fn next_deadline(&self, now: Now, stays_busy: bool) -> Option<u64> {
        let running =
            self.0.iter().filter(|timer| (stays_busy || timer.clock.is_some()) && !timer.is_unread());
        running.filter_map(|timer| Some(timer.due_ns? + now.virtual_ns - timer.read_clock(now))).min()
    }

    pub(crate) fn has_unread_file(&self) -> bool {
        self.0.iter().any(Timer::is_unread)
    }

    /// Expires timers up to the first that has an effect. A POSIX timer has at most one signal pending, so it
    /// only counts an overrun unless its process `can_receive` another.
    pub(super) fn fire_next(&mut self, now: Now, can_receive: impl Fn(i32, Event) -> bool) -> Option<Expiry> {
        self.0.retain(|timer| !matches!(&timer.kind, Kind::File(file) if file.strong_count() == 0));
        for timer in &mut self.0 {
            let now_ns = timer.read_clock(now);
            if timer.due_ns.is_none_or(|due_ns| due_ns > now_ns) || timer.is_unread() {
                continue;
            }
            let count = timer.expire(now_ns);
            let process = timer.process;
            match timer.kind {
                Kind::Alarm(signal) => {
                    let info = Info::new(signal, libc::SI_KERNEL, [0; 4]);
                    return Some(Expiry::Signal { process, thread: None, info });
                }
                Kind::Posix { id, event: Some(event) } if can_receive(process, event) => {
                    timer.overrun = count - 1;
                    let fields = [id, timer.overrun as i32, event.value as i32, (event.value >> 32) as i32];
                    let info = Info::new(event.signal, libc::SI_TIMER, fields);
                    return Some(Expiry::Signal { process, thread: event.thread, info });
                }
                Kind::Posix { event: Some(_), .. } => timer.overrun += count,
                Kind::Posix { event: None, .. } => {}
                Kind::File(_) => return timer.file().map(|file| Expiry::File { file, count }),
            }
        }
        None
    }

    /// A timerfd belongs to its descriptors, which other processes may have.
    pub(super) fn remove_process(&mut self, process: i32) {
        self.0.retain(|timer| timer.process != process || matches!(timer.kind, Kind::File(_)));
    }

    /// An alarm survives `execve`, but a POSIX timer does not.
    pub(crate) fn executed(&mut self, process: i32) {
        self.0.retain(|timer| timer.process != process || !matches!(timer.kind, Kind::Posix { .. }));
    }

    /// One of the three timers of `setitimer`.
    pub(crate) fn alarm(&mut self, process: i32, which: i32) -> Result<&mut Timer, Errno> {
        let (signal, clock) = match which {
            libc::ITIMER_REAL => (libc::SIGALRM, Some(libc::CLOCK_MONOTONIC)),
            libc::ITIMER_VIRTUAL => (libc::SIGVTALRM, None),
            libc::ITIMER_PROF => (libc::SIGPROF, None),
            _ => return Err(Errno::INVAL),
        };
        let is_it =
            |timer: &Timer| timer.process == process && matches!(timer.kind, Kind::Alarm(it) if it == signal);
        let place = self.0.iter().position(is_it).unwrap_or(self.0.len());
        if place == self.0.len() {
            self.add(process, Kind::Alarm(signal), clock);
        }
        Ok(&mut self.0[place])
    }

    pub(crate) fn free_id(&self, process: i32) -> Result<i32, Errno> {
        (0..TIMERS_MAX).find(|&id| self.place_of(process, id).is_err()).ok_or(Errno::AGAIN)
    }

    pub(crate) fn add_posix(&mut self, process: i32, id: i32, clock: Option<i32>, event: Option<Event>) {
        assert!(self.place_of(process, id).is_err(), "timer {id} exists already");
        self.add(process, Kind::Posix { id, event }, clock);
    }

    pub(crate) fn posix(&mut self, process: i32, id: i32) -> Result<&mut Timer, Errno> {
        let place = self.place_of(process, id)?;
        Ok(&mut self.0[place])
    }

    pub(crate) fn remove_posix(&mut self, process: i32, id: i32) -> Result<(), Errno> {
        self.0.remove(self.place_of(process, id)?);
        Ok(())
    }

    /// The timer lasts as long as the file.
    pub(crate) fn add_file(&mut self, process: i32, file: &Rc<Descriptor>, clock: i32) {
        assert!(self.of_file(file).is_none(), "a timerfd has one timer");
        self.add(process, Kind::File(Rc::downgrade(file)), Some(clock));
    }

    pub(crate) fn of_file(&mut self, file: &Rc<Descriptor>) -> Option<&mut Timer> {
        self.0.iter_mut().find(|timer| timer.file().is_some_and(|other| Rc::ptr_eq(&other, file)))
    }

    fn add(&mut self, process: i32, kind: Kind, clock: Option<i32>) {
        self.0.push(Timer { process, kind, clock, due_ns: None, interval_ns: 0, overrun: 0 });
    }

    fn place_of(&self, process: i32, wanted: i32) -> Result<usize, Errno> {
        let has_id = |timer: &Timer| matches!(timer.kind, Kind::Posix { id, .. } if id == wanted);
        self.0.iter().position(|timer| timer.process == process && has_id(timer)).ok_or(Errno::INVAL)
    }
}

impl Timer {
    pub(crate) fn clock(&self) -> Option<i32> {
        self.clock
    }

    pub(crate) fn read_clock(&self, now: Now) -> u64 {
        if self.clock.is_some() { now.virtual_ns } else { now.cpu_ns }
    }

    pub(crate) fn interval_ns(&self) -> u64 {
        self.interval_ns
    }

    pub(crate) fn overrun(&self) -> u64 {
        self.overrun
    }

    /// Arms or disarms the timer. A timerfd loses the expirations that have not been read.
    pub(crate) fn set(&mut self, due_ns: Option<u64>, interval_ns: u64) {
        self.due_ns = due_ns;
        self.interval_ns = interval_ns;
        if let Some(file) = self.file() {
            file.take_count();
        }
    }

    /// Before a timerfd is read, adds the periods that have ended since it became readable.
    pub(crate) fn catch_up(&mut self, now_ns: u64) {
        let count = self.expire(now_ns);
        if count > 0
            && let Some(file) = self.file()
        {
            let _ = file.set_expirations(file.take_count() + count);
        }
    }

    pub(crate) fn remaining(&self, now_ns: u64) -> u64 {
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
        assert!(self.due_ns.is_none_or(|next_ns| next_ns > now_ns), "a timer is rearmed for the future");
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

const TIMERS_MAX: i32 = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    const EVENT: Event = Event { signal: libc::SIGUSR1, thread: None, value: 0 };

    fn at(virtual_ns: u64) -> Now {
        Now { virtual_ns, cpu_ns: 10 }
    }

    #[test]
    fn missed_periods_count_as_overruns_and_keep_the_phase() {
        let mut timers = Timers::default();
        timers.add_posix(10, 0, Some(libc::CLOCK_MONOTONIC), Some(EVENT));
        timers.posix(10, 0).unwrap().set(Some(100), 100);
        assert!(timers.fire_next(at(99), |_, _| true).is_none());
        assert!(timers.fire_next(at(350), |_, _| true).is_some());
        assert_eq!(timers.next_deadline(at(350), false), Some(400));
        assert!(timers.fire_next(at(400), |_, _| false).is_none());
        assert_eq!(timers.posix(10, 0).unwrap().overrun(), 3);
    }

    #[test]
    fn a_timer_of_cpu_time_stands_still_while_the_program_waits() {
        let mut timers = Timers::default();
        timers.alarm(10, libc::ITIMER_PROF).unwrap().set(Some(30), 0);
        assert!(timers.fire_next(at(500), |_, _| true).is_none());
        assert_eq!(timers.next_deadline(at(500), false), None);
        assert_eq!(timers.next_deadline(at(500), true), Some(520));
    }

    #[test]
    fn an_alarm_survives_execve_but_not_its_process() {
        let mut timers = Timers::default();
        timers.alarm(10, libc::ITIMER_REAL).unwrap().set(Some(70), 0);
        timers.add_posix(10, 0, None, None);
        assert_eq!([timers.free_id(10), timers.free_id(11)], [Ok(1), Ok(0)]);
        timers.executed(10);
        assert_eq!(timers.remove_posix(10, 0), Err(Errno::INVAL));
        assert_eq!(timers.next_deadline(at(20), false), Some(70));
        timers.remove_process(10);
        assert_eq!(timers.next_deadline(at(20), false), None);
    }
}
