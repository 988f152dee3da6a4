//! Finds the step at which a round is interrupted.
//!
//! A protocol makes progress when a server sends a class of message that it has not sent in this round, above
//! all if it has written to its disk first. Heartbeats, retransmissions and repeated elections count only once.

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
    /// 0 stands for the step that ends the driver's head start.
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
    Driver,
    /// The first member after the driver.
    Partner,
}

impl Trigger {
    pub(super) fn new(counted: Counted, senders: Senders, steps: u64) -> Self {
        Self { counted, senders, steps, counts_repeats: false }
    }
}

#[derive(Clone)]
pub(super) struct Countdown {
    trigger: Trigger,
    servers: Vec<u32>,
    seen: SortedSet<(u32, u64, bool)>,
    /// The servers that have used their disks since their last messages.
    writers: SortedSet<u32>,
}

impl Countdown {
    /// The driver is the first member.
    pub(super) fn new(trigger: Trigger, members: &[u32]) -> Self {
        assert!(trigger.steps > 0);
        let servers = match trigger.senders {
            Senders::All => members,
            Senders::Driver => &members[..1],
            Senders::Partner => &members[1..2],
        };
        Self { trigger, servers: servers.to_vec(), seen: SortedSet::new(), writers: SortedSet::new() }
    }

    /// Returns whether this is the step.
    pub(super) fn observe(&mut self, Step { server, receivers, shape, uses_disk }: Step) -> bool {
        if uses_disk {
            self.writers.insert(server);
        }
        if receivers == 0 || self.trigger.steps == 0 || !self.servers.contains(&server) {
            return false;
        }
        let has_written = self.writers.remove(&server);
        let counts = match self.trigger.counted {
            Counted::Writes => has_written,
            Counted::Broadcasts => receivers > 1,
            Counted::Messages => true,
        };
        if counts && (self.seen.insert((server, shape, has_written)) || self.trigger.counts_repeats) {
            self.trigger.steps -= 1;
        }
        self.trigger.steps == 0
    }
}
