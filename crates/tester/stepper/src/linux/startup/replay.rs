//! Charges a host for a prelude that it has skipped.
//!
//! Python reads a clock for each of its locks. What that costs depends on the nanosecond at which it begins,
//! so the readings and the calls are repeated on the host's real clock, by the code that has handled them.

use crate::files::Ino;
use crate::linux::kernel::Kernel;
use crate::shared::clock::{MONOTONIC, READS_MAX, REALTIME, TICK_NS};
use crate::shared::costs::Price;

#[derive(Clone, Default)]
pub(super) struct Replay {
    events: Vec<Event>,
    /// The virtual time that they have taken.
    pub(super) duration_ns: u64,
}

#[derive(Clone, Copy)]
pub(super) enum Event {
    /// The call before it has ended after so many charges for file operations. The process has then read
    /// clocks `count` times, and the bits of `calendar` say which of the readings were of the calendar.
    Stretch {
        file_calls: u64,
        count: u64,
        calendar: u64,
    },
    Call,
    /// The call has the price of a stop.
    Stop,
    /// The call is `clock_gettime`.
    ClockCall(i32),
    /// The call reads one of the host's files.
    Access(Ino),
}

impl Replay {
    pub(super) fn push(&mut self, event: Event) {
        self.events.push(event);
    }

    pub(super) fn has_accessed(&self, inode: Ino) -> bool {
        self.events.iter().any(|it| matches!(it, Event::Access(other) if *other == inode))
    }

    /// Whether the prelude would certainly end within the step, and before its calls take time.
    pub(super) fn fits_in_step(&self, kernel: &Kernel) -> bool {
        let (mut readings, mut calls) = (0, kernel.shared.thread().file_calls.get());
        for event in &self.events {
            if let Event::Stretch { file_calls, count, .. } = event {
                (readings, calls) = (readings + count, calls.saturating_add(*file_calls));
            }
        }
        // Only the ticks of the readings that count nanoseconds can differ, and hundreds of those share one.
        let duration_ns_max = self.duration_ns + (2 + readings / 128) * TICK_NS;
        let stops = self.events.iter().filter(|it| matches!(it, Event::Stop)).count() as u64;
        calls < crate::shared::idling::FREE_FILE_CALLS
            && kernel.shared.has_room_for(stops, calls)
            && kernel.shared.clock.now() + duration_ns_max < kernel.shared.step_end_ns.get()
    }

    pub(super) fn run(&self, kernel: &mut Kernel) {
        let shared = kernel.shared.clone();
        for &event in &self.events {
            match event {
                Event::Stretch { file_calls, count, calendar } => {
                    (0..file_calls).for_each(|_| shared.charge_file_call());
                    shared.clock.refill_budget();
                    for index in 0..count {
                        let is_calendar = index < READS_MAX && calendar >> index & 1 == 1;
                        shared.read_clock(if is_calendar { REALTIME } else { MONOTONIC }, true);
                    }
                }
                Event::Call => shared.count_call(),
                Event::Stop => shared.charge_stop(Price::Stop),
                Event::ClockCall(clock) => drop(shared.call_clock(clock)),
                Event::Access(inode) => {
                    kernel.prepare_files();
                    kernel.storage.files.table().note_access(inode, kernel.interceptor.caller.now_ns);
                }
            }
        }
    }
}
