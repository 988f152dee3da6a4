//! Members in a simulated network, and the events that they have reported.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_sim::Delay;
use ovid_sim::network::{self, Event};

use super::super::keys::{Key, Keyring};
use super::super::*;

pub(super) const KEY: Key = Key::new([7; 32]);

pub(super) struct Network {
    pub(super) sim: network::Network<Cluster, Bytes>,
    hosts: SortedMap<usize, Host>,
    /// How often an observer selected by `watched` declared a live member dead.
    pub(super) false_deaths: usize,
    watched: fn(usize) -> bool,
    pub(super) name_taken: SortedSet<usize>,
    /// While this is `Some`, each delivered packet is added to it, with its receiver and sender.
    pub(super) recorded: Option<Vec<(usize, SocketAddr, Vec<u8>)>>,
}

#[derive(Default)]
struct Host {
    name: String,
    values: Vec<(String, String)>,
    starts: u64,
}

impl Network {
    /// Starts `members` members, which join through the first.
    pub(super) fn of(seed: u64, members: usize) -> Self {
        let delay =
            Delay::Uniform { shortest: Duration::from_micros(100), longest: Duration::from_millis(2) };
        let mut sim = network::Network::new(seed, delay, Cluster::deadline);
        sim.now = Time::since_start(Duration::from_secs(1));
        let (hosts, name_taken, recorded) = Default::default();
        let mut network = Self { sim, hosts, false_deaths: 0, watched: |_| true, name_taken, recorded };
        (0..members).for_each(|member| network.start(member));
        network
    }

    pub(super) fn joined(seed: u64, members: usize) -> Self {
        let mut network = Self::of(seed, members);
        assert!(network.time_until(Duration::from_secs(20), |network| network.agree_on(members)).is_some());
        network.run(Duration::from_secs(3));
        network
    }

    pub(super) fn start(&mut self, member: usize) {
        self.start_as(member, &member.to_string());
    }

    pub(super) fn start_as(&mut self, member: usize, name: &str) {
        let record = Record { name: name.into(), rack: "".into(), address: address_of(member) };
        let mut settings = ClusterSettings::new(record, Keyring::new(KEY, []));
        settings.contacts = vec![address_of(usize::from(member == 0))];
        let host = self.hosts.entry(member).or_default();
        host.starts += 1;
        name.clone_into(&mut host.name);
        // Give each restart a lower incarnation number than the previous start, as if the member's clock had
        // been set back.
        let incarnation = 1_000_000 - member as u64 * 1000 - host.starts;
        let cluster = Cluster::new(settings, incarnation, self.sim.rng.fork(), self.sim.now);
        self.sim.start(member, cluster);
    }

    pub(super) fn member(&mut self, member: usize) -> &mut Cluster {
        self.sim.node_mut(member)
    }

    pub(super) fn watch_for_false_deaths(&mut self, watched: fn(usize) -> bool) {
        (self.watched, self.false_deaths) = (watched, 0);
    }

    pub(super) fn values_of(&self, member: usize, key: &str) -> Vec<String> {
        let values = self.hosts[&member].values.iter();
        values.filter(|(known, _)| known == key).map(|(_, value)| value.clone()).collect()
    }

    pub(super) fn alive_for(&self, member: usize) -> usize {
        self.sim.node(member).alive()
    }

    /// Whether all running members have the same view, with `alive` live members.
    pub(super) fn agree_on(&self, alive: usize) -> bool {
        let first = self.sim.nodes().next().expect("one runs").1.digest();
        self.sim.nodes().all(|(_, member)| member.alive() == alive && member.digest() == first)
    }

    pub(super) fn all_know(&self, member: usize, state: MemberState) -> bool {
        self.sim.nodes().filter(|(other, _)| *other != member).all(|(_, other)| {
            let id = other.member_named(&member.to_string());
            id.and_then(|id| other.member(id)).is_some_and(|view| view.state == state)
        })
    }

    pub(super) fn run(&mut self, time: Duration) {
        self.time_until(time, |_| false);
    }

    /// Runs until `holds` returns true, but for at most `time`. Returns how long it took, or `None` on a
    /// timeout.
    pub(super) fn time_until(&mut self, time: Duration, holds: impl Fn(&Self) -> bool) -> Option<Duration> {
        let (start, mut checked_at) = (self.sim.now, self.sim.now);
        while let Some(event) = self.sim.next_event(start + time) {
            let now = self.sim.now;
            match event {
                Event::Packet { from, to, packet } => {
                    if let Some(recorded) = &mut self.recorded {
                        recorded.push((to, address_of(from), packet.to_vec()));
                    }
                    self.member(to).received(now, address_of(from), &mut packet.to_vec());
                    self.collect(to);
                }
                Event::Timeout(member) => {
                    self.member(member).timeout(now);
                    self.collect(member);
                }
            }
            if now.since(checked_at) >= Duration::from_millis(20) {
                checked_at = now;
                if holds(self) {
                    return Some(now.since(start));
                }
            }
        }
        holds(self).then_some(time)
    }

    /// Drains a member's transmissions and events.
    fn collect(&mut self, index: usize) {
        while let Some(transmission) = self.member(index).next_transmission() {
            if let Transmission::Datagram { bytes, .. } = &transmission {
                assert!(bytes.len() <= 1_400, "{} bytes in a datagram", bytes.len());
            }
            if let Transmission::Datagram { to, bytes } | Transmission::Stream { to, bytes } = transmission {
                self.sim.send(index, index_of(to), bytes);
            }
        }
        while let Some(event) = self.member(index).next_event() {
            match event {
                ClusterEvent::Member(id) if (self.watched)(index) => {
                    let view = self.sim.node(index).member(id);
                    let Some(dead) = view.filter(|view| view.state == MemberState::Failed) else { continue };
                    let lives =
                        |other| self.hosts[&other].name == *dead.record.name && !self.sim.is_paused(other);
                    self.false_deaths += usize::from(self.sim.nodes().any(|(other, _)| lives(other)));
                }
                ClusterEvent::Item { key, value, .. } => {
                    let value = String::from_utf8_lossy(&value.unwrap_or_default()).into_owned();
                    self.hosts.entry(index).or_default().values.push((key.to_string(), value));
                }
                ClusterEvent::NameTaken { .. } => drop(self.name_taken.insert(index)),
                _ => {}
            }
        }
    }
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, member) in self.sim.nodes() {
            let states: Vec<String> =
                member.members().map(|view| format!("{}={:?}", view.record.name, view.state)).collect();
            writeln!(f, "{index}: {:08x} {}", member.digest(), states.join(" "))?;
        }
        Ok(())
    }
}

fn address_of(member: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, 1], 10_000 + u16::try_from(member).expect("few")))
}

fn index_of(address: SocketAddr) -> usize {
    usize::from(address.port()) - 10_000
}
