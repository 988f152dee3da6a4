//! Keeps what may explain the results of a suite: the hosts' incidents, and the goroutines that tests leave
//! behind.
//!
//! These are no events, because the real clock decides some of them, and a journal repeats events.

use ovid_stepper::{Backtrace, Incident, StackScope};

use super::Engine;
use super::stacks::{brief, grouped};

#[derive(Clone, Default)]
pub(super) struct Incidents {
    /// With their hosts.
    all: Vec<(u32, Incident)>,
    watches_goroutines: bool,
    goroutines: Vec<String>,
}

impl Incidents {
    pub(super) fn add(&mut self, host: u32, incidents: Vec<Incident>) {
        for incident in incidents {
            let mut alike = self.all.iter_mut().filter(|(other, it)| *other == host && it.is_like(&incident));
            match alike.nth(INCIDENTS_MAX - 1) {
                Some((_, latest)) => latest.absorb(&incident),
                None => self.all.push((host, incident)),
            }
        }
    }
}

impl Engine {
    /// The incidents of all hosts so far, in order.
    pub fn incidents(&self) -> Vec<(u32, Incident)> {
        self.incidents.all.clone()
    }

    /// Go prints its stacks with a system call for each word, which can cost more than the tests.
    pub fn watch_goroutines(&mut self) {
        self.incidents.watches_goroutines = true;
    }

    /// Describes the goroutines that were blocked when test binaries of Go ended, since the last call. They
    /// must have been [watched](Self::watch_goroutines).
    pub fn take_blocked_goroutines(&mut self) -> Vec<String> {
        std::mem::take(&mut self.incidents.goroutines)
    }

    /// Call this when a test binary of Go is about to exit. The run is not affected.
    pub(super) fn note_blocked_goroutines(&mut self, host: u32, process: i32) {
        if !self.incidents.watches_goroutines {
            return;
        }
        let copy = match self.scratch_copy() {
            Ok(copy) => copy,
            Err(error) => return log::debug!("engine: no copy for goroutines host={host}: {error}"),
        };
        let mut stacks = copy.stacks(&[host], StackScope::Deadlock);
        stacks.retain(|it| it.process.id == process);
        copy.add_dumps(&mut stacks, StackScope::Deadlock);
        let blocked = stacks.iter().flat_map(|it| &it.process.threads).filter(|it| is_left_blocked(it));
        let texts = grouped(blocked).into_iter().take(GOROUTINES_MAX).map(|(_, stack)| describe(stack));
        self.incidents.goroutines.extend(texts);
    }
}

/// A goroutine that sleeps or waits for the network may still end by itself.
fn is_left_blocked(stack: &Backtrace) -> bool {
    ["[chan ", "[select", "[sync.", "[semacquire"].iter().any(|it| stack.state.starts_with(it))
        && stack.frames.iter().any(|frame| frame.is_own)
}

/// The text is the same in all seeds.
fn describe(stack: &Backtrace) -> String {
    let state = stack.state.trim_matches(['[', ']']).split(',').next().unwrap_or_default();
    let frames = stack.frames.iter().filter(|it| it.is_own).take(FRAMES_MAX);
    let lines: Vec<_> = frames.map(|frame| format!("{:.200}", brief(frame))).collect();
    format!("A goroutine is still blocked in `{state:.40}` when the tests end:\n  {}", lines.join("\n  "))
}

/// For each host and kind, so that computations crowd out no call. Further ones are merged into the last.
const INCIDENTS_MAX: usize = 1000;
const GOROUTINES_MAX: usize = 3;
const FRAMES_MAX: usize = 4;
