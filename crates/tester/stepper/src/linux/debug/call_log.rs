//! The log of a program's system calls.
//!
//! A call gets its line when it ends: `0.000012156 1000 read(3, "abc", 512) = 3`. The result is `?` if the
//! call has none, because the thread has died or continues elsewhere. A call that still waits at the end of a
//! step also gets a line then, since it may never end.
//!
//! **Invariant.** Equal runs have equal lines. Some addresses are random in a container, so each one appears
//! as `*`. The exception is a busy loop that makes only calls which the filter passes: the real clock decides
//! how often it goes round before it is parked.
//!
//! **Invariant.** A stop that only the log needs takes no virtual time, draws no random number, and is not
//! seen by the scheduler or the watchdog.

mod format;

use std::collections::VecDeque;

use libc::c_int;
use ovid_sorted::SortedMap;

use self::format::Decoded;
use crate::host::Interceptor;
use crate::host::call::{self, Call};
use crate::host::injection::BOUNDARY;
use crate::host::tracee::{Errno, Tracee};
use crate::linux::kernel::table;
use crate::linux::kernel::threads::ThreadTable;
use crate::linux::syscalls::filter;
use crate::shared::clock::SECOND_NS;

#[derive(Clone, Default)]
pub(crate) struct CallLog {
    /// The calls that have not ended, by the slots of their threads.
    open: SortedMap<usize, Entry>,
    lines: Vec<String>,
    failures: VecDeque<String>,
}

#[derive(Clone)]
struct Entry {
    thread: i32,
    call: Decoded,
    is_announced: bool,
    /// While the kernel runs the call, the number of stops at its boundaries up to the one with the result.
    stops_left: u8,
}

impl CallLog {
    pub(crate) fn begin(&mut self, threads: ThreadTable<'_>, call: &Call) {
        let (slot, thread) = (threads.current, threads.running().id);
        self.abandon(slot, threads.now_ns());
        let call = Decoded::new(call.tracee, call.number(), call.arguments());
        self.open.insert(slot, Entry { thread, call, is_announced: false, stops_left: 0 });
    }

    /// Notes that the kernel is about to run a thread's call.
    pub(crate) fn await_kernel(&mut self, slot: usize, has_late_entry: bool) {
        if let Some(entry) = self.open.get_mut(&slot) {
            entry.stops_left = if has_late_entry { 2 } else { 1 };
        }
    }

    pub(crate) fn awaits_kernel(&self, slot: usize) -> bool {
        self.open.get(&slot).is_some_and(|entry| entry.stops_left > 0)
    }

    /// Looks at a stop of the running thread. Returns whether only the log needs it.
    pub(crate) fn note_stop(
        &mut self,
        threads: ThreadTable<'_>,
        host: &Interceptor,
        tracee: Tracee,
        status: c_int,
    ) -> bool {
        match status >> 16 {
            libc::PTRACE_EVENT_SECCOMP if tracee.event_message() == Some(filter::ONLY_LOGGED.into()) => {
                if let Some(registers) = tracee.registers() {
                    let call = Call { tracee, process: tracee, registers };
                    self.begin(threads, &call);
                    if let Some(Errno(errno)) = table::row(call.number()).probe_error() {
                        call.skip(-i64::from(errno));
                        self.end(threads, tracee, -i64::from(errno));
                    } else {
                        self.await_kernel(threads.current, host.has_late_entry);
                    }
                }
                return true;
            }
            libc::PTRACE_EVENT_EXEC => self.end(threads, tracee, 0),
            0 if status >> 8 == BOUNDARY => {
                if self.count_boundary(threads.current) {
                    self.end_in_kernel(threads, tracee);
                }
                return !host.is_in_call(tracee);
            }
            // A single step over a call ends with a trap instead of a stop at the call's exit.
            0 if status >> 8 == libc::SIGTRAP => self.end_in_kernel(threads, tracee),
            _ => {}
        }
        false
    }

    /// Ends the running thread's call with the result that the kernel has given it.
    pub(crate) fn end_in_kernel(&mut self, threads: ThreadTable<'_>, tracee: Tracee) {
        if let Some(result) = call::result(tracee) {
            self.end(threads, tracee, result);
        }
    }

    /// Counts a stop at a boundary of a thread's call. Returns whether it is the exit.
    fn count_boundary(&mut self, slot: usize) -> bool {
        let Some(entry) = self.open.get_mut(&slot) else { return false };
        entry.stops_left = entry.stops_left.saturating_sub(1);
        entry.stops_left == 0
    }

    pub(crate) fn end(&mut self, threads: ThreadTable<'_>, tracee: Tracee, result: i64) {
        let Some(mut entry) = self.open.remove(&threads.current) else { return };
        // The watchdog's signal has interrupted the call, and the kernel starts it again.
        if (-516..=-512).contains(&result) {
            return;
        }
        let text = entry.call.finish(tracee, result);
        let line = entry.line(threads.now_ns(), &text);
        if entry.call.is_notable_failure(result) {
            if self.failures.len() == FAILURES_MAX {
                self.failures.pop_front();
            }
            self.failures.push_back(line.clone());
        }
        self.lines.push(line);
    }

    /// Ends a thread's call, if it is in one, without a result.
    pub(crate) fn abandon(&mut self, slot: usize, now_ns: u64) {
        if let Some(entry) = self.open.remove(&slot) {
            self.lines.push(entry.line(now_ns, "?"));
        }
    }

    /// Takes the lines of a step that has ended.
    pub(crate) fn take_lines(&mut self, now_ns: u64) -> Vec<String> {
        for entry in self.open.values_mut().filter(|entry| !entry.is_announced) {
            self.lines.push(entry.line(now_ns, "? (waiting)"));
            entry.is_announced = true;
        }
        std::mem::take(&mut self.lines)
    }

    pub(crate) fn failures(&self) -> Vec<String> {
        self.failures.iter().cloned().collect()
    }
}

impl Entry {
    fn line(&self, now_ns: u64, result: &str) -> String {
        let Self { thread, call, .. } = self;
        let remark = if self.is_announced { " (resumed)" } else { "" };
        format!("{}.{:09} {thread} {call} = {result}{remark}", now_ns / SECOND_NS, now_ns % SECOND_NS)
    }
}

const FAILURES_MAX: usize = 8;
