//! The simulated network between nodes, with latency, partitions, message loss and duplication. Client
//! messages are delivered immediately and reliably, because delaying them would hide consistency violations.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::time::Duration;

use clap::ValueEnum;
use ovid_agent::rng::{Probability, Rng};
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

use super::message::{Message, Party};

/// The latency of messages between nodes, or between a node and a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Latency {
    pub mean: Duration,
    pub distribution: Distribution,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Distribution {
    /// Always the mean.
    #[default]
    Constant,
    /// Uniform between 0 and twice the mean.
    Uniform,
    /// Exponential: mostly short delays, with a few long ones.
    Exponential,
    /// Nine of ten messages are fast, and the tenth takes up to 18 times the mean.
    Stragglers,
}

impl Latency {
    fn draw(self, rng: &mut Rng) -> Duration {
        if self.mean.is_zero() {
            return Duration::ZERO;
        }
        match self.distribution {
            Distribution::Constant => self.mean,
            Distribution::Uniform => rng.duration(Duration::ZERO, self.mean * 2),
            Distribution::Exponential => exponential(self.mean, rng),
            // Some bugs need a whole exchange to overtake one message, which the other tails make rare.
            Distribution::Stragglers => {
                let max = if rng.below(10) == 0 { self.mean * 18 } else { self.mean * 2 / 9 };
                rng.duration(Duration::ZERO, max)
            }
        }
    }
}

/// Samples `-ln(u) * mean`, where `u` is uniform in (0, 1] in steps of 2^-53.
#[expect(clippy::cast_precision_loss, reason = "53 bits are what a float holds")]
fn exponential(mean: Duration, rng: &mut Rng) -> Duration {
    let share = ((rng.number() >> 11) + 1) as f64 / (1u64 << 53) as f64;
    mean.mul_f64(-share.ln())
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Conditions {
    pub latency: Latency,
    pub loss: Probability,
    pub duplicate: Probability,
}

/// The number of messages sent. As in Maelstrom, a duplicated or lost message counts once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub all: u64,
    /// Messages between nodes, and between nodes and services.
    pub servers: u64,
}

pub struct Network {
    conditions: Conditions,
    rng: Rng,
    /// Ordered by delivery time, with ties broken by send order.
    in_flight: BinaryHeap<Reverse<(Time, u64)>>,
    messages: SortedMap<u64, Message>,
    next: u64,
    /// The active partitions, by ID.
    cuts: SortedMap<u64, Cut>,
    pub counts: Counts,
}

/// A one-way partition: messages from any node in `from` to any node in `to` are lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    pub from: BTreeSet<u32>,
    pub to: BTreeSet<u32>,
}

/// The result of sending a message.
#[derive(Debug, PartialEq, Eq)]
pub enum Sent {
    /// The message is delivered immediately.
    Arrived(Message),
    Later,
    Lost(Message),
}

impl Network {
    pub fn new(conditions: Conditions, rng: Rng) -> Self {
        Self {
            conditions,
            rng,
            in_flight: BinaryHeap::new(),
            messages: SortedMap::new(),
            next: 0,
            cuts: SortedMap::new(),
            counts: Counts::default(),
        }
    }

    pub fn send(&mut self, now: Time, message: Message) -> Sent {
        self.counts.all += 1;
        if message.from.is_client() || message.to.is_client() {
            return Sent::Arrived(message);
        }
        self.counts.servers += 1;
        if matches!((message.from, message.to), (Party::Node(_), Party::Node(_))) {
            if self.rng.chance(self.conditions.loss) {
                return Sent::Lost(message);
            }
            if self.rng.chance(self.conditions.duplicate) {
                self.delay(now, message.clone());
            }
        }
        self.delay(now, message);
        Sent::Later
    }

    fn delay(&mut self, now: Time, message: Message) {
        let due = now + self.conditions.latency.draw(&mut self.rng);
        self.in_flight.push(Reverse((due, self.next)));
        self.messages.insert(self.next, message);
        self.next += 1;
    }

    /// The delivery time of the next message.
    pub fn next_due(&self) -> Option<Time> {
        self.in_flight.peek().map(|Reverse((due, _))| *due)
    }

    /// Removes and returns the next message that is due. The flag is `false` if the message is dropped,
    /// because a partition separates its sender from its recipient at the delivery time.
    pub fn arrive(&mut self, now: Time) -> Option<(Message, bool)> {
        if self.next_due()? > now {
            return None;
        }
        let Reverse((_, number)) = self.in_flight.pop()?;
        let message = self.messages.remove(&number).expect("every message in flight is stored");
        let is_cut = match (message.from, message.to) {
            (Party::Node(from), Party::Node(to)) => {
                self.cuts.values().any(|cut| cut.from.contains(&from) && cut.to.contains(&to))
            }
            _ => false,
        };
        Some((message, !is_cut))
    }

    pub fn cut(&mut self, partition: u64, cut: Cut) {
        self.cuts.insert(partition, cut);
    }

    pub fn heal(&mut self, partition: u64) {
        self.cuts.remove(&partition);
    }

    /// Disables message loss and duplication. Latency is unchanged.
    pub fn calm(&mut self) {
        (self.conditions.loss, self.conditions.duplicate) = (Probability::NEVER, Probability::NEVER);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::message::body;
    use super::*;

    fn message(id: u64, from: Party, to: Party) -> Message {
        Message::new(id, from, to, body(json!({"type": "x"})))
    }

    fn network(conditions: Conditions) -> Network {
        Network::new(conditions, Rng::new(1))
    }

    fn arrived(network: &mut Network, now: Time) -> Vec<(u64, bool)> {
        std::iter::from_fn(|| network.arrive(now)).map(|(message, whole)| (message.id, whole)).collect()
    }

    const SECOND: Time = Time::from_nanos(1_000_000_000);

    #[test]
    fn client_messages_have_no_latency() {
        let latency = Latency { mean: Duration::from_millis(100), ..Latency::default() };
        let mut network = network(Conditions { latency, ..Conditions::default() });
        let (node, other, client) = (Party::Node(1), Party::Node(2), Party::Client(1));
        assert!(matches!(network.send(Time::ZERO, message(0, client, node)), Sent::Arrived(_)));
        assert_eq!(network.send(Time::ZERO, message(1, node, other)), Sent::Later);
        assert_eq!(network.next_due(), Some(Time::from_nanos(100_000_000)));
        assert_eq!(arrived(&mut network, Time::from_nanos(99_999_999)), []);
        assert_eq!(arrived(&mut network, SECOND), [(1, true)]);
        assert_eq!(network.counts, Counts { all: 2, servers: 1 });
    }

    #[test]
    fn a_one_way_partition_drops_messages_at_delivery_time() {
        let mut network = network(Conditions::default());
        network.cut(7, Cut { from: BTreeSet::from([1]), to: BTreeSet::from([2]) });
        network.send(Time::ZERO, message(0, Party::Node(1), Party::Node(2)));
        network.send(Time::ZERO, message(1, Party::Node(2), Party::Node(1)));
        assert_eq!(arrived(&mut network, SECOND), [(0, false), (1, true)]);
        network.send(SECOND, message(2, Party::Node(1), Party::Node(2)));
        network.heal(7);
        assert_eq!(arrived(&mut network, SECOND), [(2, true)]);
    }

    #[test]
    fn messages_between_nodes_are_lost_and_repeated() {
        let mut lossy = network(Conditions { loss: Probability::ALWAYS, ..Conditions::default() });
        assert!(matches!(lossy.send(Time::ZERO, message(0, Party::Node(1), Party::Node(2))), Sent::Lost(_)));
        let mut duplicating = network(Conditions { duplicate: Probability::ALWAYS, ..Conditions::default() });
        duplicating.send(Time::ZERO, message(0, Party::Node(1), Party::Node(2)));
        assert_eq!(arrived(&mut duplicating, SECOND), [(0, true), (0, true)]);
        assert_eq!(duplicating.counts.all, 1);
    }

    #[test]
    fn each_distribution_has_the_configured_mean() {
        let mut rng = Rng::new(3);
        for distribution in Distribution::value_variants().iter().copied() {
            let latency = Latency { mean: Duration::from_millis(100), distribution };
            let sum: Duration = (0..100_000).map(|_| latency.draw(&mut rng)).sum();
            let mean_ms = (sum / 100_000).as_millis();
            assert!((95..=105).contains(&mean_ms), "{distribution:?}: {mean_ms} ms");
        }
    }
}
