//! Numbers the holds of all hosts in one sequence. A run that is limited to its first holds is the same up to
//! the next one, so bisection finds the hold on which a failure depends. A
//! [`HoldPoint`](ovid_stepper::HoldPoint) then replaces that hold by one whose place and length can be
//! varied.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use ovid_stepper::{Frame, Hold, Preemption, Runtime, Sighting, StackScope};

use super::Engine;

#[derive(Clone, Default)]
pub(super) struct Holds {
    hosts: Range<u32>,
    preemption: Option<Preemption>,
    /// The host whose next hold the caller waits for.
    awaited: Option<u32>,
    /// How many the hosts have got from the master, and from hosts whose threads are not held.
    requests: u64,
    /// How many have begun.
    pub(super) count: u64,
    /// The latest that have ended, with their hosts.
    ended: VecDeque<Rc<(u32, Hold)>>,
    trail: Vec<Sighting>,
    /// The threads whose stacks are due, and the stacks that have been taken.
    shown: Vec<i32>,
    stacks: Vec<Vec<Frame>>,
}

impl Holds {
    pub(super) fn preemption_of(&self, host: u32) -> Option<Preemption> {
        let mut preemption = self.preemption.filter(|_| self.hosts.contains(&host))?;
        preemption.point.take_if(|it| it.host != host).inspect(|_| preemption.takes_stacks = false);
        Some(preemption)
    }

    pub(super) fn extend_trail(&mut self, sightings: Vec<Sighting>, shown: Vec<i32>) {
        self.trail.extend(sightings);
        self.shown = shown;
    }

    pub(super) fn add(&mut self, host: u32, holds: Vec<Hold>) {
        self.ended.extend(holds.into_iter().map(|hold| Rc::new((host, hold))));
        self.ended.drain(..self.ended.len().saturating_sub(HOLDS_MAX));
    }
}

impl Engine {
    /// From now on, holds the threads of these hosts and no others between their system calls.
    pub fn set_preemption(&mut self, hosts: Range<u32>, preemption: Option<Preemption>) {
        self.holds.hosts = hosts;
        self.holds.preemption = preemption;
        for (&host, process) in &mut self.running {
            process.stepper.set_preemption(self.holds.preemption_of(host));
        }
    }

    /// Changes only the last holds, like [`ovid_stepper::Stepper::amend_preemption`].
    pub fn amend_preemption(&mut self, preemption: Preemption) {
        assert!(self.holds.preemption.replace(preemption).is_some(), "threads are held already");
        for (&host, process) in &mut self.running {
            process.stepper.amend_preemption(self.holds.preemption_of(host));
        }
    }

    /// Asks a host for a hold that a request can meet, or withdraws that. Returns false if none can be
    /// expected.
    pub fn await_hold(&mut self, host: u32, is_awaited: bool) -> bool {
        let is_expected = self.running.get_mut(&host).is_some_and(|it| it.stepper.await_hold(is_awaited));
        self.holds.awaited = is_expected.then_some(host);
        is_expected
    }

    /// Returns that host once its hold has begun, or its program has ended.
    pub fn take_awaited_hold(&mut self) -> Option<u32> {
        self.holds
            .awaited
            .take_if(|host| self.running.get(host).is_none_or(|it| !it.stepper.is_hold_awaited()))
    }

    /// Call this when the master sends something to a host.
    pub(crate) fn expect_requests(&mut self, host: u32) {
        self.holds.requests += 1;
        if let Some(stepper) = self.stepper(host) {
            stepper.expect_requests();
        }
    }

    /// Call this when a host gets a message from another one, or from its standard input.
    pub(super) fn expect_message(&mut self, sender: Option<u32>, host: u32) {
        if sender != Some(host)
            && self.holds.preemption_of(host).is_some()
            && let Some(process) = self.running.get_mut(&host)
        {
            self.holds.requests += u64::from(sender.is_some_and(|it| !self.holds.hosts.contains(&it)));
            process.stepper.expect_message(self.holds.requests);
        }
    }

    /// The latest holds with their hosts, in the order of their numbers.
    pub fn holds(&self) -> Vec<(u32, Hold)> {
        let mut holds: Vec<_> = self.holds.ended.iter().map(|it| (**it).clone()).collect();
        for (&host, process) in &self.running {
            holds.extend(process.stepper.unreported_holds().into_iter().map(|hold| (host, hold)));
        }
        holds.sort_by_key(|(_, hold)| hold.number);
        holds
    }

    /// The trail of [`Preemption::point`]. Its numbers begin anew if the host restarts.
    pub fn trail(&self) -> &[Sighting] {
        &self.holds.trail
    }

    /// With [`Preemption::takes_stacks`], the stack of the thread at the last hold or at the point, and then
    /// that of its first rival that had to wait. Each has the program's own frames, as far as they are known.
    pub fn held_stacks(&self) -> &[Vec<Frame>] {
        &self.holds.stacks
    }

    pub(super) fn take_held_stacks(&mut self, host: u32) {
        for id in std::mem::take(&mut self.holds.shown) {
            let frames = self.own_frames(host, id).unwrap_or_default();
            self.holds.stacks.push(frames);
        }
    }

    fn own_frames(&mut self, host: u32, id: i32) -> Option<Vec<Frame>> {
        let mut stacks = self.stacks(&[host], StackScope::Held(id));
        stacks.retain(|it| it.process.threads.iter().any(|thread| thread.id == Some(id)));
        if stacks.first()?.lacks_dump {
            self.scratch_copy().ok()?.add_dumps(&mut stacks, StackScope::Held(id));
        }
        let process = &stacks[0].process;
        let thread = process.threads.iter().find(|it| it.id == Some(id) || process.runtime == Runtime::Go)?;
        Some(thread.frames.iter().filter(|it| it.is_own).cloned().collect())
    }
}

const HOLDS_MAX: usize = 20_000;
