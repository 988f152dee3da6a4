//! Reading clocks and sleeping.

use super::{Action, Call};
use crate::host::tracee::Errno;
use crate::linux::Stepper;
use crate::linux::clock::{self, Layout, SECOND_NS, TICK_NS};
use crate::linux::scheduler::{Until, Wake};

impl Stepper {
    pub(super) fn read_clock(&mut self, call: &Call) -> Result<Action, Errno> {
        self.charge_poll(call);
        self.clock.charge_reads();
        let [first, second, ..] = call.arguments();
        match call.number() {
            libc::SYS_clock_gettime => {
                call.tracee.write_words(second, &Layout::Timespec.encode(self.clock.read(first as i32)?))?;
            }
            libc::SYS_gettimeofday => {
                let calendar_ns = self.clock.read(libc::CLOCK_REALTIME)?;
                call.tracee.write_words(first, &Layout::Timeval.encode(calendar_ns))?;
                call.tracee.write_words(second, &[0])?;
            }
            _ => {
                let seconds = self.clock.read(libc::CLOCK_REALTIME)? / SECOND_NS;
                call.tracee.write_words(first, &[seconds])?;
                return Ok(Action::Return(seconds as i64));
            }
        }
        Ok(Action::Return(0))
    }

    pub(super) fn sleep(&mut self, call: &Call) -> Result<Action, Errno> {
        self.clock.spend(TICK_NS);
        let (clock, is_absolute, request, _) = sleep_arguments(call);
        let origin_ns = self.clock.shifted(clock::origin(clock)?);
        let time_ns = Layout::Timespec.decode(call.tracee.read_words(request)?)?;
        let due_ns = if is_absolute { time_ns.saturating_sub(origin_ns) } else { self.clock.now() + time_ns };
        Ok(call.wait(Until::Deadline, self.deadline(due_ns)))
    }
}

pub(super) fn end_sleep(call: &Call, wake: Wake, remaining_ns: u64) -> Result<Action, Errno> {
    if wake != Wake::Signal {
        return Ok(Action::Return(0));
    }
    if let (_, false, _, remainder) = sleep_arguments(call) {
        call.tracee.write_words(remainder, &Layout::Timespec.encode(remaining_ns))?;
    }
    Err(Errno(libc::EINTR))
}

/// The clock, whether the time is absolute, and the addresses of the time and of the remainder.
fn sleep_arguments(call: &Call) -> (i32, bool, u64, u64) {
    match (call.number(), call.arguments()) {
        (libc::SYS_nanosleep, [request, remainder, ..]) => (libc::CLOCK_MONOTONIC, false, request, remainder),
        (_, [clock, flags, request, remainder, ..]) => {
            (clock as i32, flags as i32 & libc::TIMER_ABSTIME != 0, request, remainder)
        }
    }
}
