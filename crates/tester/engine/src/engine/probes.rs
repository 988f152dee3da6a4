//! Reads the stack at a chosen call of a host, in a copy of the run, and probes which files it has not
//! synced.

use std::hash::{Hash, Hasher};

use ovid_agent::time::Time;
use ovid_stepper::{Backtrace, Frame, ProcessStacks, Runtime, StackScope};

use super::Engine;

/// A place in a run between two steps that send messages or use the disk. Some steps take no time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub at: Time,
    /// How many such steps have begun and ended at this very time.
    pub steps: u32,
}

/// A call that an earlier run has reported as an [`Event::Activity`](super::Event::Activity).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Probe {
    pub host: u32,
    /// Where its step begins.
    pub step: Position,
    /// The first bytes of a message, and how many such messages the step has sent before. Without them, the
    /// call is the step's use of the disk.
    pub message: Option<(Vec<u8>, usize)>,
}

/// Each with the frames that it has found.
pub(super) type Probes = Vec<(Probe, Vec<Frame>)>;

impl Position {
    /// Before any step of that time.
    pub fn new(at: Time) -> Self {
        Self { at, steps: 0 }
    }

    /// Where a step that begins here ends.
    #[must_use]
    pub fn after_step(self, end: Time) -> Self {
        if end == self.at { Self { steps: self.steps + 1, ..self } } else { Self::new(end) }
    }

    /// Where the run is at a later time, if it has taken no further step.
    #[must_use]
    pub fn at(self, now: Time) -> Self {
        self.max(Self::new(now))
    }
}

impl Default for Position {
    fn default() -> Self {
        Self::new(Time::ZERO)
    }
}

impl Hash for Position {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (self.at.as_nanos(), self.steps).hash(hasher);
    }
}

impl Engine {
    /// The run is not affected.
    pub fn set_probes(&mut self, probes: &[Probe]) {
        self.probes = probes.iter().map(|it| (it.clone(), Vec::new())).collect();
    }

    /// The frames for each probe, from the innermost on. There are none if they could not be read.
    pub fn take_probes(&mut self) -> Vec<Vec<Frame>> {
        std::mem::take(&mut self.probes).into_iter().map(|(_, frames)| frames).collect()
    }

    /// The [numbers](crate::DiskUse::file) of a host's files with contents that are not durable.
    pub fn unsynced_files(&self, host: u32) -> Vec<u64> {
        self.files_of(host).map_or_default(|files| files.unsynced())
    }

    /// Makes one of those files durable.
    pub fn sync_file(&mut self, host: u32, number: u64) {
        if let Some(files) = self.files_of(host) {
            files.sync_file(number);
        }
    }

    /// Call this just before a host's step.
    pub(super) fn probe(&mut self, host: u32) {
        for place in 0..self.probes.len() {
            let (probe, frames) = &self.probes[place];
            if probe.host == host && probe.step == self.position.at(self.now) && frames.is_empty() {
                let probe = probe.clone();
                self.probes[place].1 = self.frames_at(&probe).unwrap_or_default();
            }
        }
    }

    fn frames_at(&mut self, Probe { host, step, message }: &Probe) -> Option<Vec<Frame>> {
        let copy = self.save().and_then(|mut snapshot| snapshot.restore());
        let mut copy = copy.inspect_err(|error| log::debug!("engine: cannot probe why={error}")).ok()?;
        let message = message.as_ref().map(|(bytes, earlier)| (&bytes[..], *earlier));
        let thread = copy.stepper(*host)?.step_to_call(step.at.as_nanos(), message)?;
        let mut stacks = copy.stacks(&[*host], StackScope::All);
        stacks.retain(|it| it.process.threads.iter().any(|it| it.id == Some(thread)));
        copy.add_dumps(&mut stacks, StackScope::All);
        let mut frames = stack_of(&stacks.first()?.process, thread)?.frames.clone();
        // A variable may hold a secret.
        for frame in &mut frames {
            frame.details.clear();
        }
        Some(frames)
    }
}

/// Go does not say which thread runs a goroutine, so the one in a system call must be the only one.
fn stack_of(process: &ProcessStacks, thread: i32) -> Option<&Backtrace> {
    if process.runtime != Runtime::Go {
        return process.threads.iter().find(|it| it.id == Some(thread));
    }
    let is_in_call = |stack: &&Backtrace| {
        let call = stack.frames.iter().find(|it| it.function.starts_with("syscall."));
        let is_waiting = |frame: &Frame| GO_WAITS.contains(&frame.function.as_str());
        call.is_some() && !stack.frames.iter().any(is_waiting)
    };
    let mut candidates = process.threads.iter().filter(is_in_call);
    candidates.next().filter(|_| candidates.next().is_none())
}

/// The calls in which other goroutines often are.
const GO_WAITS: [&str; 4] = ["syscall.read", "syscall.accept4", "syscall.wait4", "syscall.EpollWait"];
