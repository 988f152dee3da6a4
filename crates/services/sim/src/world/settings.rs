//! The settings of a world.

use std::time::Duration;

use ovid_agent::Peer;
use ovid_agent::rng::{Probability, Rng};

use crate::{Carrier, Delay, FailureModel, Fault, Plan, scramble};

/// The settings of a world. Each part of the world has its own random number generator, derived from the
/// seed.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub struct Settings {
    /// The seed of all random choices.
    pub seed: u64,
    /// The kind of network that carries the messages.
    pub carrier: Carrier,
    /// How a peer's failure is detected.
    pub failure_model: FailureModel,
    /// Whether each message is encoded to its wire format and decoded again before delivery.
    pub wire: bool,
    /// The message latency.
    pub delay: Delay,
    /// Extra latency between two agents, drawn once per pair, so that some pairs are close and others far
    /// apart. It applies to messages on links and to one-shot messages.
    pub distance: Option<Delay>,
    /// The time to establish a connection.
    pub connecting: Delay,
    /// The time for a disk to sync.
    pub syncing: Delay,
    /// The duration of a background computation.
    pub computing: Delay,
    /// The probability that a datagram is lost.
    pub loss: Probability,
    /// The probability that a datagram arrives twice.
    pub duplicate: Probability,
    /// Whether datagrams between two agents may be reordered. If not, each pair of agents has a fixed delay,
    /// which keeps them in order.
    pub reorder: bool,
    /// Whether a crash may keep part of the unsynced data (torn writes).
    pub torn: bool,
    /// Whether a crash may also lose synced data. This models a broken disk and is used to test checkers.
    pub forgetful_disks: bool,
    /// The maximum number of messages in flight in one direction of a link. Exceeding it takes the link down.
    pub queue_messages_max: u32,
    /// The maximum number of bytes in flight in one direction of a connection. Further bytes queue at the
    /// sender.
    pub on_the_way_bytes_max: usize,
}

impl Settings {
    /// Settings for a fault-free network: messages take 1 to 10 ms, connecting 1 to 20 ms, and syncing 0 to 5
    /// ms.
    pub fn new(seed: u64, carrier: Carrier) -> Self {
        Self {
            seed,
            carrier,
            failure_model: FailureModel::Rst,
            wire: false,
            delay: Delay::uniform_ms(1, 10),
            distance: None,
            connecting: Delay::uniform_ms(1, 20),
            syncing: Delay::uniform_ms(0, 5),
            computing: Delay::uniform_ms(1, 20),
            loss: Probability::NEVER,
            duplicate: Probability::NEVER,
            reorder: false,
            torn: false,
            forgetful_disks: false,
            queue_messages_max: 1_000_000,
            on_the_way_bytes_max: 256 * 1024,
        }
    }

    /// The settings for a plan. The plan's seed determines whether latency has a long tail. It also
    /// determines the loss and duplication rates, if those faults are enabled.
    pub fn of(plan: &Plan) -> Self {
        let mut rng = Rng::new(plan.seed);
        // Draw every value even if its fault is disabled, so that disabling a fault does not change the other
        // values.
        let (loss, duplicate) = (rng.between(10_000..=200_000), rng.between(10_000..=200_000));
        let long_tailed = rng.chance(Probability::percent(25));
        let wanted = |fault, millionths: u64| {
            let millionths = if plan.faults.contains(&fault) { millionths } else { 0 };
            Probability::millionths(u32::try_from(millionths).expect("below a million"))
        };
        let mut settings = Self::new(rng.number(), plan.carrier);
        settings.failure_model = plan.failure_model;
        settings.wire = plan.wire;
        settings.loss = wanted(Fault::Loss, loss);
        settings.duplicate = wanted(Fault::Duplicate, duplicate);
        settings.reorder = plan.faults.contains(&Fault::Reorder);
        settings.torn = plan.faults.contains(&Fault::Torn);
        if long_tailed {
            let (shortest, usual_excess) = (Duration::from_millis(1), Duration::from_millis(2));
            settings.delay = Delay::LongTailed { shortest, usual_excess };
        }
        settings
    }

    /// The extra latency between these two agents.
    #[inline]
    pub fn distance(&self, one: Peer, other: Peer) -> Duration {
        let Some(distance) = self.distance else { return Duration::ZERO };
        let pair = u64::from(one.min(other).0) << 32 | u64::from(one.max(other).0);
        distance.draw(&mut Rng::new(scramble(self.seed ^ scramble(pair))))
    }

    /// Draws the latency of a message on a link.
    #[inline]
    pub(super) fn travel(&self, network: &mut Rng, from: Peer, to: Peer) -> Duration {
        self.delay.draw(network) + self.distance(from, to)
    }

    /// Draws the latency of a datagram. Without reordering, each pair of agents has a fixed latency, which
    /// preserves order without any per-pair state.
    pub(super) fn datagram_travel(&self, network: &mut Rng, from: Peer, to: Peer) -> Duration {
        if self.reorder {
            return self.delay.draw(network);
        }
        let pair = scramble(self.seed ^ scramble(u64::from(from.0) << 32 | u64::from(to.0)));
        self.delay.draw(&mut Rng::new(pair))
    }
}
