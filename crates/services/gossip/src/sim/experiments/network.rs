//! A simulated network of thousands of members. Each runs the real membership state machine with encrypted
//! packets, but without the daemon's client interfaces.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ovid_agent::hash::scramble;
use ovid_agent::rng::{Probability, Rng};
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_sim::queue::Queue;

use super::Setup;
use super::beliefs::Beliefs;
use crate::daemon::Key;
use crate::daemon::cluster::keys::Keyring;
use crate::daemon::cluster::{Cluster, ClusterEvent, ClusterSettings, MemberId, Record, Transmission};
use crate::daemon::model::MemberState;

pub(super) struct Network {
    now: Time,
    pub(super) rng: Rng,
    latency: Duration,
    queue: Queue<Due>,
    hosts: Vec<Host>,
    indexes: SortedMap<MemberId, usize>,
    /// Which members consider which others dead.
    pub(super) beliefs: Beliefs,
    /// How many members have seen the newest value of the item [`ITEM_KEY`].
    informed: usize,
    pub(super) faults: Faults,
    pub(super) traffic: Traffic,
}

struct Host {
    /// `None` once the member has been killed.
    member: Option<Cluster>,
    paused_until: Time,
    /// The time at which the member's queued timeout is due.
    planned: Option<Time>,
}

enum Due {
    Timeout(usize),
    Packet { from: usize, to: usize, bytes: Bytes },
}

/// The active network faults.
#[derive(Clone, Debug, Default)]
pub(super) struct Faults {
    /// The packet loss probability.
    pub(super) loss: Probability,
    /// The probability that a given direction of a link is cut. Each pair of members has two directions.
    pub(super) one_way: Probability,
    /// Each member's side of a partition. Empty if there is no partition.
    pub(super) sides: Vec<bool>,
}

/// The total traffic sent by all members, including IP and UDP or TCP headers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traffic {
    pub(super) packets: u64,
    pub(super) bytes: u64,
}

/// The key of the item whose dissemination is measured.
const ITEM_KEY: &str = "news";
const PORT: u16 = 7946;
/// The IPv4 header plus the UDP or TCP header, in bytes.
const UDP_HEADERS: u64 = 28;
const TCP_HEADERS: u64 = 40;
/// The payload size of one TCP segment, in bytes.
const SEGMENT: u64 = 1_448;
/// The extra segments for a connection's handshake, acknowledgements and teardown.
const OVERHEAD_SEGMENTS: u64 = 7;
/// The retransmission timeout for a lost TCP segment.
const RETRANSMIT_TIMEOUT: Duration = Duration::from_millis(200);
/// Member start times are spread over this period, so that their timers are not synchronised.
const START_SPREAD: Duration = Duration::from_secs(1);

impl Network {
    /// Creates a network whose members already know each other.
    pub(super) fn new(setup: &Setup, seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let keys = Keyring::new(Key::new([7; 32]), []);
        let start = Time::ZERO + START_SPREAD;
        let members = (0..setup.members).map(|index| {
            let record =
                Record { name: index.to_string().into(), rack: "".into(), address: address_of(index) };
            let begins = start + rng.duration(Duration::ZERO, START_SPREAD);
            Cluster::new(ClusterSettings::new(record, keys.clone()), 1_700_000_000_000, rng.fork(), begins)
        });
        let mut members: Vec<Cluster> = members.collect();
        Cluster::introduce(&mut members);
        let indexes = members.iter().enumerate().map(|(index, member)| (member.own(), index)).collect();
        let host = |member| Host { member: Some(member), paused_until: Time::ZERO, planned: None };
        let mut network = Self {
            now: start,
            rng,
            latency: setup.latency,
            queue: Queue::default(),
            hosts: members.into_iter().map(host).collect(),
            indexes,
            beliefs: Beliefs::new(setup.members),
            informed: 0,
            faults: Faults::default(),
            traffic: Traffic::default(),
        };
        for index in 0..setup.members {
            network.plan(index);
        }
        network
    }

    pub(super) fn now(&self) -> Time {
        self.now
    }

    /// The members that have not been killed.
    pub(super) fn live(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|index| self.hosts[*index].member.is_some()).collect()
    }

    pub(super) fn any_live(&mut self) -> usize {
        let live = self.live();
        *self.rng.pick(&live).expect("experiments kill a few")
    }

    pub(super) fn kill(&mut self, index: usize) {
        self.hosts[index].member = None;
        self.beliefs.killed(index);
    }

    /// Pauses a member for `time`. Incoming packets are queued until it resumes.
    pub(super) fn pause(&mut self, index: usize, time: Duration) {
        self.hosts[index].paused_until = self.now + time;
    }

    /// Makes a member publish a new value.
    pub(super) fn publish(&mut self, index: usize, value: Vec<u8>) {
        self.informed = 0;
        let member = self.hosts[index].member.as_mut().expect("it was not killed");
        member.set(self.now, ITEM_KEY, value).expect("it is short");
        self.collect(index);
    }

    /// Whether all live members have received the last published value.
    pub(super) fn all_informed(&self) -> bool {
        self.informed >= self.beliefs.live()
    }

    pub(super) fn run(&mut self, time: Duration) {
        self.run_until(time, |_| false);
    }

    /// Runs until `holds` returns true, but for at most `time`. Returns how long it took, or `None` on a
    /// timeout.
    pub(super) fn run_until(&mut self, time: Duration, holds: impl Fn(&Self) -> bool) -> Option<Duration> {
        let (start, end) = (self.now, self.now + time);
        while !holds(self) {
            let Some((at, due)) = self.queue.pop(end) else {
                self.now = end;
                return None;
            };
            self.now = at;
            match due {
                Due::Timeout(index) => self.timeout(index),
                Due::Packet { from, to, bytes } => self.deliver(from, to, bytes),
            }
        }
        Some(self.now.since(start))
    }

    fn timeout(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        // Ignore a stale timer. It was superseded when the member moved its deadline to an earlier time.
        if host.planned != Some(self.now) {
            return;
        }
        host.planned = None;
        if host.paused_until <= self.now
            && let Some(member) = &mut host.member
        {
            member.timeout(self.now);
            self.collect(index);
        } else {
            self.plan(index);
        }
    }

    /// Schedules a member's next timeout.
    fn plan(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        let Some(deadline) = host.member.as_ref().and_then(Cluster::deadline) else { return };
        let at = deadline.max(host.paused_until).max(self.now);
        if host.planned.is_none_or(|planned| at < planned) {
            host.planned = Some(at);
            self.queue.push(at, Due::Timeout(index));
        }
    }

    fn deliver(&mut self, from: usize, to: usize, bytes: Bytes) {
        let host = &mut self.hosts[to];
        if host.paused_until > self.now {
            self.queue.push(host.paused_until, Due::Packet { from, to, bytes });
        } else if let Some(member) = &mut host.member {
            member.received(self.now, address_of(from), &mut BytesMut::from(bytes));
            self.collect(to);
        }
    }

    /// Drains a member's transmissions and events.
    fn collect(&mut self, index: usize) {
        while let Some(member) = &mut self.hosts[index].member
            && let Some(transmission) = member.next_transmission()
        {
            match transmission {
                Transmission::Datagram { to, bytes } => self.send(index, index_of(to), bytes),
                Transmission::Stream { to, bytes } => self.send_by_stream(index, index_of(to), bytes),
                Transmission::Multicast { .. } => {}
            }
        }
        while let Some(member) = &mut self.hosts[index].member
            && let Some(event) = member.next_event()
        {
            match event {
                ClusterEvent::Member(id) => {
                    let is_dead = member.member(id).is_some_and(|view| view.state == MemberState::Failed);
                    self.beliefs.set(self.now, index, self.indexes[&id], is_dead);
                }
                ClusterEvent::Item { key, .. } if &*key == ITEM_KEY => self.informed += 1,
                _ => {}
            }
        }
        self.plan(index);
    }

    fn send(&mut self, from: usize, to: usize, bytes: Bytes) {
        self.traffic.packets += 1;
        self.traffic.bytes += bytes.len() as u64 + UDP_HEADERS;
        if !self.is_cut(from, to) && !self.rng.chance(self.faults.loss) {
            let at = self.now + self.rng.duration(self.latency / 2, self.latency * 3 / 2);
            self.queue.push(at, Due::Packet { from, to, bytes });
        }
    }

    /// Models TCP: both directions must work, each transmission opens a new connection, and packet loss adds
    /// delay.
    fn send_by_stream(&mut self, from: usize, to: usize, bytes: Bytes) {
        let segments = bytes.len() as u64 / SEGMENT + 1 + OVERHEAD_SEGMENTS;
        self.traffic.packets += segments;
        self.traffic.bytes += bytes.len() as u64 + segments * TCP_HEADERS;
        if self.is_cut(from, to) || self.is_cut(to, from) {
            return;
        }
        let lost = (0..segments).filter(|_| self.rng.chance(self.faults.loss)).count();
        let delay = self.latency * 3 + RETRANSMIT_TIMEOUT * u32::try_from(lost.min(10)).expect("few");
        self.queue.push(self.now + delay, Due::Packet { from, to, bytes });
    }

    fn is_cut(&self, from: usize, to: usize) -> bool {
        let sides = &self.faults.sides;
        let is_apart = !sides.is_empty() && sides[from] != sides[to];
        // Seed the random choice with the pair of members, so that the same links are cut for the whole run.
        let pair = (from as u64) << 32 | to as u64;
        is_apart || Rng::new(scramble(pair)).chance(self.faults.one_way)
    }
}

fn address_of(index: usize) -> SocketAddr {
    let [_, high, middle, low] = u32::try_from(index).expect("at most 100,000").to_be_bytes();
    SocketAddr::from(([10, high, middle, low], PORT))
}

fn index_of(address: SocketAddr) -> usize {
    let SocketAddr::V4(address) = address else { return usize::MAX };
    let [_, high, middle, low] = address.ip().octets();
    usize::from(high) << 16 | usize::from(middle) << 8 | usize::from(low)
}
