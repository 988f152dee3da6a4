//! Finds the step at which a round is interrupted.
//!
//! A protocol makes progress when a server sends a class of message that it has not sent in this round, above
//! all if it has written to its disk first. Heartbeats, retransmissions and repeated elections count only
//! once.

use ovid_agent::sorted::SortedSet;

/// What a server has done in one step.
#[derive(Clone, Copy, Debug)]
pub struct Step {
    pub(super) server: u32,
    receivers: usize,
    shape: u64,
    uses_disk: bool,
}

impl Step {
    /// `receivers` counts the other servers that it has sent to, and `shape` classifies the messages.
    pub fn new(server: u32, receivers: usize, shape: u64, uses_disk: bool) -> Self {
        Self { server, receivers, shape, uses_disk }
    }
}

/// A step of a round.
#[derive(Clone, Copy)]
pub(super) struct Trigger {
    pub(super) counted: Counted,
    pub(super) senders: Senders,
    /// 0 stands for the leader's first message after a write, and the count begins there.
    pub(super) steps: u64,
    pub(super) counts_repeats: bool,
}

#[derive(Clone, Copy)]
pub(super) enum Counted {
    /// Messages that follow a use of the disk.
    Writes,
    Broadcasts,
    Messages,
}

/// Whose steps count.
#[derive(Clone, Copy)]
pub(super) enum Senders {
    All,
    Leader,
    Followers,
}

impl Trigger {
    pub(super) fn new(counted: Counted, senders: Senders, steps: u64) -> Self {
        Self { counted, senders, steps, counts_repeats: false }
    }
}

/// Counts the steps of one round, from the beginning of its head start.
#[derive(Clone, Default)]
pub(super) struct Countdown {
    /// The step that ends the current wait, if any does.
    trigger: Option<Trigger>,
    members: Vec<u32>,
    /// The first server that has sent a message after a write. It need not be the driver.
    leader: Option<u32>,
    seen: SortedSet<(u32, u64, bool)>,
    /// The servers that have used their disks since their last messages.
    writers: SortedSet<u32>,
    /// Without disks, every message counts as a write.
    has_disks: bool,
}

impl Countdown {
    /// The driver is the first member. If it `continues`, it is known to lead.
    pub(super) fn begin_round(&mut self, members: &[u32], continues: bool) {
        let leader = continues.then_some(members[0]);
        *self = Self { members: members.to_vec(), leader, has_disks: self.has_disks, ..Self::default() };
    }

    pub(super) fn wait_for(&mut self, trigger: Option<Trigger>) {
        assert!(trigger.is_none_or(|it| it.steps > 0 || self.leader.is_none()));
        self.trigger = trigger;
    }

    pub(super) fn leader(&self) -> Option<u32> {
        self.leader
    }

    /// Returns whether this is the step.
    pub(super) fn observe(&mut self, Step { server, receivers, shape, uses_disk }: Step) -> bool {
        if uses_disk {
            self.has_disks = true;
            self.writers.insert(server);
        }
        let Some(trigger) = self.trigger.as_mut().filter(|_| receivers > 0 && self.members.contains(&server))
        else {
            return false;
        };
        let has_written = self.writers.remove(&server) || !self.has_disks;
        let Some(leader) = self.leader else {
            // Greetings and heartbeats come first, and decide nothing.
            self.leader = has_written.then_some(server);
            self.seen.insert((server, shape, has_written));
            return has_written && trigger.steps == 0;
        };
        let is_sender = match trigger.senders {
            Senders::All => true,
            Senders::Leader => server == leader,
            Senders::Followers => server != leader,
        };
        let counts = match trigger.counted {
            Counted::Writes => has_written,
            Counted::Broadcasts => receivers > 1,
            Counted::Messages => true,
        };
        let is_counted =
            is_sender && counts && (self.seen.insert((server, shape, has_written)) || trigger.counts_repeats);
        trigger.steps = trigger.steps.saturating_sub(is_counted.into());
        is_counted && trigger.steps == 0
    }
}
