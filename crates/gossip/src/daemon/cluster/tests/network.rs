//! A network in memory, with delays, partitions and pauses.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use super::super::keys::{Key, Keyring};
use super::super::*;

pub(super) const KEY: Key = Key::new([7; 32]);

pub(super) struct Network {
    pub(super) now: Time,
    rng: Rng,
    hosts: Vec<Host>,
    packets: BTreeMap<(Time, u64), (SocketAddr, SocketAddr, Bytes)>,
    sent: u64,
    /// Which members are on the first side of a partition.
    side: Option<Vec<bool>>,
    /// How often a living member was called dead by a member that is watched.
    pub(super) false_deaths: usize,
    watched: fn(usize) -> bool,
    pub(super) name_taken: Vec<Option<SocketAddr>>,
    pub(super) record: bool,
    pub(super) recorded: Vec<(usize, SocketAddr, Vec<u8>)>,
}

struct Host {
    member: Option<Cluster>,
    name: String,
    paused_until: Time,
    values: Vec<(String, String)>,
    starts: u64,
}

impl Network {
    /// Members of which all but the first join through the first.
    pub(super) fn of(seed: u64, members: usize) -> Self {
        let mut network = Self {
            now: Time::ZERO + Duration::from_secs(1),
            rng: Rng::new(seed),
            hosts: Vec::new(),
            packets: BTreeMap::new(),
            sent: 0,
            side: None,
            false_deaths: 0,
            watched: |_| true,
            name_taken: Vec::new(),
            record: false,
            recorded: Vec::new(),
        };
        for member in 0..members {
            network.start(member);
        }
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

    pub(super) fn start_as(&mut self, member: usize, name: &str) -> usize {
        while self.hosts.len() <= member {
            let starts = self.hosts.len() as u64 * 1000;
            let name = self.hosts.len().to_string();
            self.hosts.push(Host {
                member: None,
                name,
                paused_until: Time::ZERO,
                values: Vec::new(),
                starts,
            });
            self.name_taken.push(None);
        }
        let record = Record { name: name.into(), rack: "".into(), address: address_of(member) };
        let mut settings = ClusterSettings::new(record, Keyring::new(KEY, []));
        settings.contacts = vec![address_of(usize::from(member == 0))];
        let host = &mut self.hosts[member];
        host.starts += 1;
        host.name = name.to_owned();
        // The clock of the second life may be behind.
        let incarnation = 1_000_000 - host.starts;
        host.member = Some(Cluster::new(settings, incarnation, self.rng.fork(), self.now));
        member
    }

    pub(super) fn member(&mut self, member: usize) -> &mut Cluster {
        self.hosts[member].member.as_mut().expect("it runs")
    }

    pub(super) fn kill(&mut self, member: usize) {
        self.hosts[member].member = None;
    }

    pub(super) fn pause(&mut self, member: usize, time: Duration) {
        self.hosts[member].paused_until = self.now + time;
    }

    pub(super) fn part(&mut self, side: fn(usize) -> bool) {
        self.side = Some((0..self.hosts.len()).map(side).collect());
    }

    pub(super) fn heal(&mut self) {
        self.side = None;
    }

    pub(super) fn watch_for_false_deaths(&mut self, watched: fn(usize) -> bool) {
        (self.watched, self.false_deaths) = (watched, 0);
    }

    pub(super) fn values_of(&self, member: usize, key: &str) -> Vec<String> {
        let values = self.hosts[member].values.iter();
        values.filter(|(known, _)| known == key).map(|(_, value)| value.clone()).collect()
    }

    pub(super) fn alive_for(&self, member: usize) -> usize {
        self.hosts[member].member.as_ref().expect("it runs").alive()
    }

    /// Whether all running members know the same, and that so many are alive.
    pub(super) fn agree_on(&self, alive: usize) -> bool {
        let mut running = self.hosts.iter().filter_map(|host| host.member.as_ref());
        let first = running.next().expect("one runs").digest();
        self.hosts.iter().filter_map(|host| host.member.as_ref()).all(|member| member.alive() == alive)
            && running.all(|member| member.digest() == first)
    }

    pub(super) fn all_know(&self, member: usize, state: MemberState) -> bool {
        let others = self.hosts.iter().enumerate().filter(|(other, _)| *other != member);
        others.filter_map(|(_, host)| host.member.as_ref()).all(|other| {
            let id = other.member_named(&member.to_string());
            id.and_then(|id| other.member(id)).is_some_and(|view| view.state == state)
        })
    }

    pub(super) fn run(&mut self, time: Duration) {
        self.time_until(time, |_| false);
    }

    /// Runs until the condition holds, at most for `time`. Returns how long it took.
    pub(super) fn time_until(&mut self, time: Duration, holds: impl Fn(&Self) -> bool) -> Option<Duration> {
        let (start, end) = (self.now, self.now + time);
        let mut checked_at = self.now;
        loop {
            if self.now.since(checked_at) >= Duration::from_millis(20) {
                checked_at = self.now;
                if holds(self) {
                    return Some(self.now.since(start));
                }
            }
            if !self.step(end) {
                self.now = end;
                return holds(self).then_some(time);
            }
        }
    }

    /// Does what comes next, unless that is after `end`.
    fn step(&mut self, end: Time) -> bool {
        let due = self.hosts.iter().enumerate().filter_map(|(index, host)| {
            let deadline = host.member.as_ref()?.deadline()?.max(host.paused_until);
            Some((deadline, index))
        });
        let timer = due.min();
        let packet = self.packets.first_key_value().map(|((at, _), _)| *at);
        let next = timer.map(|(at, _)| at).into_iter().chain(packet).min();
        let Some(next) = next.filter(|next| *next <= end) else { return false };
        self.now = self.now.max(next);
        if packet == Some(next) {
            let (_, (from, to, bytes)) = self.packets.pop_first().expect("one is due");
            self.deliver(from, to, bytes);
        } else if let Some((_, index)) = timer {
            let now = self.now;
            self.member(index).timeout(now);
            self.collect(index);
        }
        true
    }

    fn deliver(&mut self, from: SocketAddr, to: SocketAddr, bytes: Bytes) {
        let (source, receiver) = (index_of(from), index_of(to));
        let Some(host) = self.hosts.get_mut(receiver) else { return };
        if self.side.as_ref().is_some_and(|side| side[source] != side[receiver]) {
            return;
        }
        if host.paused_until > self.now {
            // The system keeps some packets for a process that does not run.
            self.sent += 1;
            self.packets.insert((host.paused_until, self.sent), (from, to, bytes));
            return;
        }
        let mut packet = bytes.to_vec();
        if self.record {
            self.recorded.push((receiver, from, packet.clone()));
        }
        if let Some(member) = &mut host.member {
            member.received(self.now, from, &mut packet);
            self.collect(receiver);
        }
    }

    /// Takes what a member sends and reports.
    fn collect(&mut self, index: usize) {
        let member = self.hosts[index].member.as_mut().expect("it has just acted");
        let (mut sent, mut events) = (Vec::new(), Vec::new());
        while let Some(transmission) = member.next_transmission() {
            let (to, bytes) = match transmission {
                Transmission::Datagram { to, bytes } => {
                    assert!(bytes.len() <= 1_400, "{} bytes in a datagram", bytes.len());
                    (to, bytes)
                }
                Transmission::Stream { to, bytes } => (to, bytes),
                Transmission::Multicast { .. } => continue,
            };
            sent.push((to, bytes));
        }
        while let Some(event) = member.next_event() {
            let view = |id| member.member(id).map(|view| (view.record.name.to_string(), view.state));
            events.push(match event {
                ClusterEvent::Member(id) => (view(id), None, None),
                ClusterEvent::Item { key, value, .. } => {
                    let value = value.map(|value| String::from_utf8_lossy(&value).into_owned());
                    (None, Some((key.to_string(), value.unwrap_or_default())), None)
                }
                ClusterEvent::NameTaken { by } => (None, None, Some(by)),
                _ => (None, None, None),
            });
        }
        for (to, bytes) in sent {
            let delay = self.rng.duration(Duration::from_micros(100), Duration::from_millis(2));
            self.sent += 1;
            self.packets.insert((self.now + delay, self.sent), (address_of(index), to, bytes));
        }
        for (seen, item, taken) in events {
            if let Some((name, MemberState::Failed)) = seen {
                let lives =
                    |host: &Host| host.name == name && host.member.is_some() && host.paused_until <= self.now;
                self.false_deaths += usize::from((self.watched)(index) && self.hosts.iter().any(lives));
            }
            self.hosts[index].values.extend(item);
            if taken.is_some() {
                self.name_taken[index] = taken;
            }
        }
    }
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, host) in self.hosts.iter().enumerate() {
            let Some(member) = &host.member else { continue };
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
