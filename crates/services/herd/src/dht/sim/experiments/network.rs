//! Simulates thousands of DHT nodes under churn. This module has its own event loop, because the general
//! simulator (`World`) would need several times as much time and memory.
//!
//! Nodes exchange real packets, with two exceptions: checksums of the same length replace the signatures, and
//! keys do not have to solve the crypto puzzle.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::hash::scramble;
use ovid_agent::rng::{Probability, Rng};
use ovid_agent::time::{Calendar, Time};
use ovid_sim::queue::Queue;

use crate::dht::id::Id;
use crate::dht::keys::{NodeKey, PublicKey, Scheme};
use crate::dht::{Adversary, Dht, DhtEvent, DhtInput, DhtSettings, Search, Work};

/// The parameters of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Conditions {
    pub(crate) nodes: u32,
    /// The median session length: how long a node stays online.
    pub(crate) session: Duration,
    pub(crate) hostile: Probability,
    /// The mean time between a node's searches.
    pub(crate) search_interval: Duration,
    pub(crate) warm_up: Duration,
    pub(crate) measured: Duration,
    pub(crate) seed: u64,
}

/// The results of a run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Measured {
    /// How long successful searches took, in milliseconds.
    pub(crate) found_ms: Vec<u64>,
    pub(crate) missed: u64,
    /// How long each new node took to join, in milliseconds.
    pub(crate) joined_ms: Vec<u64>,
    /// The packets sent for each kind of work: contacts, lookups, records. `bytes` has the same order.
    pub(crate) packets: [u64; 3],
    pub(crate) bytes: [u64; 3],
    pub(crate) node_seconds: f64,
}

pub(crate) struct Network {
    conditions: Conditions,
    now: Time,
    rng: Rng,
    hosts: Vec<Host>,
    queue: Queue<Event>,
    adversary: Adversary,
    measured: Measured,
    measuring: bool,
}

struct Host {
    dht: Dht,
    address: SocketAddr,
    /// The incarnation: how many nodes have started on this host.
    life: u32,
    started_at: Time,
    is_hostile: bool,
    has_joined: bool,
    timer: Option<Time>,
    key: Id,
    public: PublicKey,
    /// Whether other nodes can find this node's record.
    is_published: bool,
    searches: Vec<(Search, PublicKey, Time)>,
}

enum Event {
    Start { host: u32 },
    Datagram { from: SocketAddr, to: SocketAddr, bytes: Bytes },
    Timer { host: u32, life: u32 },
    Search { host: u32, life: u32 },
    End { host: u32 },
}

/// The size of the IP and UDP headers.
const HEADER_BYTES: u64 = 28;
const LOSS: Probability = Probability::percent(1);
/// The range of one-way latencies. Each pair of nodes has a fixed latency.
const TRAVEL_MS: std::ops::RangeInclusive<u64> = 10..=150;
const LIFETIME: Duration = Duration::from_secs(3_600);
/// The initial nodes start one after another during this period.
pub(super) const FOUNDING: Duration = Duration::from_secs(60);
/// If a search is still running when its node leaves or the measurement ends, it counts as missed only if it
/// is older than this.
const SEARCH_MAX: Duration = Duration::from_secs(2);
const UNIX_MS: u64 = 1_700_000_000_000;

/// Runs a network and measures it.
pub(crate) fn measure(conditions: Conditions) -> Measured {
    let mut network = Network::new(conditions);
    network.run_until(Time::ZERO + FOUNDING + conditions.warm_up);
    network.start_measuring();
    network.run_until(Time::ZERO + FOUNDING + conditions.warm_up + conditions.measured);
    network.stop_measuring()
}

impl Network {
    fn new(conditions: Conditions) -> Self {
        let mut rng = Rng::new(conditions.seed);
        let hosts =
            (0..conditions.nodes).map(|host| Host::new(host, 0, Vec::new(), Time::ZERO, &mut rng)).collect();
        let mut network = Self {
            conditions,
            now: Time::ZERO,
            rng,
            hosts,
            queue: Queue::default(),
            adversary: Adversary::default(),
            measured: Measured::default(),
            measuring: false,
        };
        for host in 0..conditions.nodes {
            let at = Time::ZERO + FOUNDING / conditions.nodes * host;
            network.queue.push(at, Event::Start { host });
        }
        network
    }

    fn run_until(&mut self, end: Time) {
        while let Some((at, event)) = self.queue.pop(end) {
            self.now = at;
            self.handle(event);
        }
        self.now = end;
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Start { host } => self.start(host),
            Event::End { host } => {
                let former = &self.hosts[host as usize];
                if former.is_hostile {
                    self.adversary.leaves(&former.dht);
                }
                self.count(host);
                self.count_open(host);
                self.start(host);
            }
            Event::Datagram { from, to, bytes } => {
                let host = u32::from(to.port());
                let receiver = &mut self.hosts[host as usize];
                if receiver.address != to {
                    return;
                }
                if receiver.is_hostile {
                    receiver.dht.mislead(self.now, from, &bytes, &self.adversary);
                } else {
                    receiver.dht.handle(self.now, DhtInput::Datagram { from, bytes: &bytes });
                }
                self.collect(host);
            }
            Event::Timer { host, life } => {
                let owner = &mut self.hosts[host as usize];
                if owner.life == life && owner.timer == Some(self.now) {
                    owner.timer = None;
                    owner.dht.handle(self.now, DhtInput::Timeout);
                    self.collect(host);
                }
            }
            Event::Search { host, life } => self.search(host, life),
        }
    }

    /// Starts a new node on this host, bootstrapping from three online nodes.
    fn start(&mut self, host: u32) {
        let online = self.hosts.len();
        let started: Vec<SocketAddr> = (0..20)
            .map(|_| &self.hosts[self.rng.index(online)])
            .filter(|other| other.has_joined || other.life > 0)
            .map(|other| other.address)
            .take(3)
            .collect();
        let contacts = if started.is_empty() { vec![self.hosts[0].address] } else { started };
        let life = self.hosts[host as usize].life + 1;
        let mut new = Host::new(host, life, contacts, self.now, &mut self.rng);
        if life == 1 {
            // Keep the initial address, which other nodes may already use for bootstrapping.
            new.address = self.hosts[host as usize].address;
        }
        new.is_hostile = self.rng.chance(self.conditions.hostile);
        if new.is_hostile {
            self.adversary.joins(&new.dht, new.address);
        }
        self.hosts[host as usize] = new;
        let median = self.conditions.session.as_secs_f64();
        // Draw an exponentially distributed session length. With 32 random bits, the longest is 32 times the
        // median.
        let part =
            f64::from(u32::try_from(self.rng.below(1 << 32)).expect("32 bits") | 1) / f64::from(u32::MAX);
        self.queue.push(self.now + Duration::from_secs_f64(median * -part.log2()), Event::End { host });
        self.collect(host);
    }

    fn search_later(&mut self, host: u32) {
        let mean = self.conditions.search_interval;
        let wait = self.rng.duration(Duration::ZERO, mean * 2);
        let life = self.hosts[host as usize].life;
        self.queue.push(self.now + wait, Event::Search { host, life });
    }

    /// Makes a node search for the record of a random online node.
    fn search(&mut self, host: u32, life: u32) {
        if self.hosts[host as usize].life != life {
            return;
        }
        self.search_later(host);
        let other = &self.hosts[self.rng.index(self.hosts.len())];
        if !other.is_published || other.is_hostile || other.address == self.hosts[host as usize].address {
            return;
        }
        let (key, public) = (other.key, other.public);
        let searcher = &mut self.hosts[host as usize];
        if let Ok(search) = searcher.dht.find(self.now, key) {
            searcher.searches.push((search, public, self.now));
        }
        self.collect(host);
    }

    /// Drains a node's events and transmissions, and schedules its timer.
    fn collect(&mut self, number: u32) {
        while let Some(event) = self.hosts[number as usize].dht.next_event() {
            self.happened(number, event);
        }
        let (now, host) = (self.now, &mut self.hosts[number as usize]);
        let from = host.address;
        while let Some(sent) = host.dht.next_transmission() {
            if self.rng.chance(LOSS) {
                continue;
            }
            let travel_ms = Rng::new(scramble(word(from)) ^ word(sent.to)).between(TRAVEL_MS);
            let event = Event::Datagram { from, to: sent.to, bytes: sent.bytes };
            self.queue.push(now + Duration::from_millis(travel_ms), event);
        }
        let deadline = host.dht.deadline().max(now);
        if host.timer.is_none_or(|timer| deadline < timer) {
            host.timer = Some(deadline);
            self.queue.push(deadline, Event::Timer { host: number, life: host.life });
        }
    }

    fn happened(&mut self, number: u32, event: DhtEvent) {
        let (now, host) = (self.now, &mut self.hosts[number as usize]);
        match event {
            DhtEvent::Joined if !host.has_joined => {
                host.has_joined = true;
                let value = Bytes::from(host.address.to_string());
                host.dht.publish(now, host.key, 0, value, LIFETIME).expect("an address is a valid value");
                if self.measuring {
                    self.measured.joined_ms.push(ms(now.since(host.started_at)));
                }
                if !host.is_hostile {
                    self.search_later(number);
                }
            }
            DhtEvent::Published { copies, .. } => host.is_published |= copies > 0,
            DhtEvent::Found { search, values } => {
                let is_wanted = |(wanted, publisher, _): &(Search, PublicKey, Time)| {
                    *wanted == search && values.iter().any(|value| value.publisher == *publisher)
                };
                let Some(place) = host.searches.iter().position(is_wanted) else { return };
                let (_, _, since) = host.searches.swap_remove(place);
                host.dht.stop(now, search);
                if self.measuring {
                    self.measured.found_ms.push(ms(now.since(since)));
                }
            }
            DhtEvent::Done { search } => {
                let before = host.searches.len();
                host.searches.retain(|(wanted, ..)| *wanted != search);
                if self.measuring && host.searches.len() < before {
                    self.measured.missed += 1;
                }
            }
            _ => {}
        }
    }

    fn start_measuring(&mut self) {
        self.measured = Measured::default();
        self.measuring = true;
        for host in 0..self.conditions.nodes {
            // Discard the traffic from before the measurement.
            self.count(host);
        }
        self.measured.packets = [0; 3];
        self.measured.bytes = [0; 3];
    }

    fn stop_measuring(mut self) -> Measured {
        for host in 0..self.conditions.nodes {
            self.count(host);
            self.count_open(host);
        }
        let (nodes, time) = (f64::from(self.conditions.nodes), self.conditions.measured.as_secs_f64());
        self.measured.node_seconds = nodes * time;
        self.measured
    }

    /// Counts a node's overdue searches as missed when the node leaves or the measurement ends.
    fn count_open(&mut self, host: u32) {
        if self.measuring {
            let searches = self.hosts[host as usize].searches.iter();
            let late = searches.filter(|(.., since)| self.now.since(*since) > SEARCH_MAX);
            self.measured.missed += late.count() as u64;
        }
    }

    /// Adds the traffic that a node has sent since the last call to the totals.
    fn count(&mut self, host: u32) {
        let host = &mut self.hosts[host as usize];
        for work in [Work::Contacts, Work::Lookups, Work::Records] {
            let packets = host.dht.traffic().packets(work);
            self.measured.packets[work as usize] += packets;
            self.measured.bytes[work as usize] += host.dht.traffic().bytes(work) + packets * HEADER_BYTES;
        }
        host.dht.forget_traffic();
    }
}

impl Host {
    fn new(host: u32, life: u32, contacts: Vec<SocketAddr>, now: Time, rng: &mut Rng) -> Self {
        let key = NodeKey::find(Scheme::StandIn, 0, rng.bytes());
        // Use random public addresses, which rarely share a /24 prefix.
        let [a, b, c, d, ..] = rng.number().to_be_bytes();
        let ip = Ipv4Addr::new(11 + a % 80, b, c, d);
        let port = u16::try_from(host).expect("fewer than 65,536 hosts");
        let mut settings = DhtSettings::new(contacts, Calendar::new(UNIX_MS));
        (settings.scheme, settings.puzzle_bits) = (Scheme::StandIn, 0);
        let public = key.public();
        Self {
            key: Id::of("experiment", &public.0),
            public,
            dht: Dht::new(settings, key, rng.fork(), now),
            address: SocketAddr::new(ip.into(), port),
            life,
            started_at: now,
            is_hostile: false,
            has_joined: false,
            timer: None,
            is_published: false,
            searches: Vec::new(),
        }
    }
}

fn word(address: SocketAddr) -> u64 {
    let SocketAddr::V4(address) = address else { return 0 };
    u64::from(address.ip().to_bits()) << 16 | u64::from(address.port())
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overdue_search_counts_as_missed_when_its_node_leaves() {
        let minute = Duration::from_secs(60);
        let mut network = Network::new(Conditions {
            nodes: 2,
            session: minute,
            hostile: Probability::percent(0),
            search_interval: minute,
            warm_up: minute,
            measured: minute,
            seed: 1,
        });
        network.start_measuring();
        network.now = Time::ZERO + minute;
        for (host, age_s) in [(0, 1), (0, 3), (1, 1), (1, 50)] {
            let (publisher, since) = (network.hosts[0].public, network.now - Duration::from_secs(age_s));
            network.hosts[host].searches.push((Search(age_s), publisher, since));
        }
        network.handle(Event::End { host: 0 });
        assert_eq!(network.measured.missed, 1);
        assert_eq!(network.stop_measuring().missed, 2);
    }
}
