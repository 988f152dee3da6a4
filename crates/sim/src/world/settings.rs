//! The settings of a world.

use std::time::Duration;

use ovid_agent::Peer;
use ovid_agent::rng::{Probability, Rng};

use crate::{Carrier, Delay, FailureModel, Fault, Plan, scramble};

/// The settings of a world. Each part of the world has its own random source, and all of them are derived
/// from the seed.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "settings that have nothing to do with each other")]
pub struct Settings {
    /// The seed of all random choices.
    pub seed: u64,
    /// The kind of network that carries the messages.
    pub carrier: Carrier,
    /// How the death of a peer is detected.
    pub failure_model: FailureModel,
    /// Whether each message is encoded and decoded again on its way.
    pub wire: bool,
    /// How long messages travel.
    pub delay: Delay,
    /// The additional travel time between two agents, drawn once for each pair: some are close to each other,
    /// others are far apart. It applies to messages on links and to one-shot messages.
    pub distance: Option<Delay>,
    /// How long connecting takes.
    pub connecting: Delay,
    /// How long a disk takes to sync.
    pub syncing: Delay,
    /// How long a long computation takes.
    pub computing: Delay,
    /// The probability that a datagram is lost.
    pub loss: Probability,
    /// The probability that a datagram arrives twice.
    pub duplicate: Probability,
    /// Whether datagrams between two agents may be reordered. If not, all datagrams of a pair have the same
    /// delay.
    pub reorder: bool,
    /// Whether a crash may keep a part of the data that was not synced.
    pub torn: bool,
    /// Whether a crash may also lose synced data. This is a broken disk, for tests of checkers.
    pub forgetful_disks: bool,
    /// The largest number of messages in flight in one direction of a link. The link goes down if there is
    /// one more.
    pub queue_messages_max: u32,
    /// The largest number of bytes in flight in one direction of a connection. Further bytes wait at their
    /// sender.
    pub on_the_way_bytes_max: usize,
}

impl Settings {
    /// The settings of a network without faults: messages take 1 to 10 ms, connecting 1 to 20 ms, syncing 0
    /// to 5 ms, and nothing is lost.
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

    /// The settings for a plan. The plan's seed selects how many messages are lost and duplicated, if the
    /// plan has these faults, and whether delays have a long tail.
    pub fn of(plan: &Plan) -> Self {
        let mut rng = Rng::new(plan.seed);
        // Everything is drawn whether the plan has the fault or not, so that the rest stays the same in a
        // plan with fewer faults.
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

    /// The additional travel time between these two agents.
    #[inline]
    pub fn distance(&self, one: Peer, other: Peer) -> Duration {
        let Some(distance) = self.distance else { return Duration::ZERO };
        let pair = u64::from(one.min(other).0) << 32 | u64::from(one.max(other).0);
        distance.draw(&mut Rng::new(scramble(self.seed ^ scramble(pair))))
    }

    /// Draws how long a message travels on a link.
    #[inline]
    pub(super) fn travel(&self, network: &mut Rng, from: Peer, to: Peer) -> Duration {
        self.delay.draw(network) + self.distance(from, to)
    }

    /// Draws how long a datagram travels. If datagrams may not be reordered, each pair of agents has a fixed
    /// delay, so they keep their order without a table of pairs.
    pub(super) fn datagram_travel(&self, network: &mut Rng, from: Peer, to: Peer) -> Duration {
        if self.reorder {
            return self.delay.draw(network);
        }
        let pair = scramble(self.seed ^ scramble(u64::from(from.0) << 32 | u64::from(to.0)));
        self.delay.draw(&mut Rng::new(pair))
    }
}
