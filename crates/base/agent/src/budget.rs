//! Spreads an agent's costly jobs over turns of the event loop.
//!
//! An agent has no clock for its own work, so it estimates each job's cost, in units of about a microsecond.
//! Once the budget is spent, further jobs wait and the agent's deadline is due at once. A host delivers
//! one timeout per turn, at which the agent calls [`Budget::renew`] and then [`Budget::resume`].

use std::collections::VecDeque;

use crate::sorted::SortedSet;
use crate::time::Time;

/// The cost that an agent may spend between two timeouts. The last job may exceed it.
pub const TURN_COST: usize = 10_000;

/// The cost spent in this turn, and the jobs that wait for a later one.
#[derive(Debug)]
pub struct Budget<Job> {
    spent: usize,
    spent_at: Time,
    /// The waiting jobs, oldest first. `waiting` holds the same jobs.
    queue: VecDeque<Job>,
    waiting: SortedSet<Job>,
}

impl<Job> Default for Budget<Job> {
    fn default() -> Self {
        Self { spent: 0, spent_at: Time::ZERO, queue: VecDeque::new(), waiting: SortedSet::new() }
    }
}

impl<Job: Copy + Ord> Budget<Job> {
    pub fn spend(&mut self, now: Time, cost: usize) {
        (self.spent, self.spent_at) = (self.spent.saturating_add(cost), now);
    }

    pub fn is_spent(&self) -> bool {
        self.spent >= TURN_COST
    }

    /// Returns whether `job` has to wait, and queues it in that case.
    pub fn defers(&mut self, job: Job) -> bool {
        if self.is_spent() && self.waiting.insert(job) {
            self.queue.push_back(job);
        }
        self.is_spent()
    }

    pub fn is_waiting(&self, job: Job) -> bool {
        self.waiting.contains(&job)
    }

    pub fn deadline(&self) -> Option<Time> {
        (self.is_spent() || !self.queue.is_empty()).then_some(self.spent_at)
    }

    pub fn renew(&mut self) {
        self.spent = 0;
    }

    /// Takes the job that has waited longest, unless the budget is spent.
    pub fn resume(&mut self) -> Option<Job> {
        if self.is_spent() {
            return None;
        }
        let job = self.queue.pop_front()?;
        self.waiting.remove(&job);
        Some(job)
    }
}
