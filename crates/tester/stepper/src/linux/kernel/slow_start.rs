//! Lets a server take its time to start, as on a loaded machine. Computing takes no virtual time, so a server
//! would otherwise open its ports at once.
//!
//! A *pause* holds a thread before it listens on a port that other hosts can reach. A program that so far
//! listens only for its own host also pauses once before it executes another: that is when the entrypoint of
//! a database fills its temporary server. Other threads, and commands such as health checks, run meanwhile.

use std::time::Duration;

use ovid_sorted::SortedSet;

use super::Kernel;
use super::arch::libc;
use super::threads::Action;
use crate::host::call::Call;
use crate::shared::Phase;

#[derive(Clone, Default)]
pub(crate) struct SlowStart {
    pause_ns: u64,
    pauses_left: u32,
    /// The end of the latest pause, or else the time of the start.
    end_ns: u64,
    /// The threads that wait for that end.
    waiting: SortedSet<i32>,
    listeners: Listeners,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Listeners {
    #[default]
    None,
    OnlyLocal,
    /// No `execve` causes a pause any more.
    Past,
}

impl SlowStart {
    pub(crate) fn new(pause: Duration, count: u32, now_ns: u64) -> Self {
        Self { pause_ns: pause.as_nanos() as u64, pauses_left: count, end_ns: now_ns, ..Self::default() }
    }
}

impl Kernel {
    /// Holds the running thread before this call, if a pause is due.
    pub(crate) fn pause_start(&mut self, call: &Call) -> Option<Action> {
        let (now_ns, state) = (self.shared.clock.now(), &self.slow_start);
        let is_active = state.pauses_left > 0 && now_ns < state.end_ns + START_NS_MAX;
        if !is_active && state.waiting.is_empty() {
            return None;
        }
        let thread = self.task().id;
        if !self.slow_start.waiting.contains(&thread) {
            if !self.is_milestone(call) || !is_active && now_ns >= self.slow_start.end_ns {
                return None;
            }
            let state = &mut self.slow_start;
            state.waiting.insert(thread);
            if now_ns >= state.end_ns {
                (state.end_ns, state.pauses_left) = (now_ns + state.pause_ns, state.pauses_left - 1);
            }
        } else if now_ns >= self.slow_start.end_ns {
            self.slow_start.waiting.remove(&thread);
            return None;
        }
        self.shared.end_turn(Phase::ENTERING, 0, self.slow_start.end_ns.min(now_ns + RECHECK_NS));
        Some(Action::Yield)
    }

    fn is_milestone(&mut self, call: &Call) -> bool {
        let process = self.task().process;
        let is_command = |id| self.processes[&id].command.is_some();
        if ![libc::SYS_listen, libc::SYS_execve].contains(&call.number())
            || self.processes.ancestors(process).chain([process]).any(is_command)
        {
            return false;
        }
        let before = self.slow_start.listeners;
        let is_milestone = if call.number() == libc::SYS_listen {
            let socket = self.descriptors.socket(call.process, call.fd());
            let is_public = socket.is_some_and(|it| !it.status().local.ip().is_loopback());
            if !is_public && before == Listeners::None {
                self.slow_start.listeners = Listeners::OnlyLocal;
            }
            is_public
        } else {
            before == Listeners::OnlyLocal
        };
        if is_milestone {
            self.slow_start.listeners = Listeners::Past;
        }
        is_milestone
    }
}

/// A program that has not reached a further pause in this time has finished its start.
const START_NS_MAX: u64 = 20_000_000_000;
/// A pause that is cancelled ends within this time.
const RECHECK_NS: u64 = 100_000_000;
