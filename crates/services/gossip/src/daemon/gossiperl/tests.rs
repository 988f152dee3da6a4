//! Overlays and their clients on simulated hosts.

mod clients;
mod daemons;
mod faults;
mod rest;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::rng::{Probability, Rng};
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::{Calendar, Time};
use ovid_sim::Delay;
use ovid_sim::network::{Event, Network};
use serde_json::json;

use super::channel::Host;
use super::cipher::{Keyring, Nonces};
use super::clients::Happened;
use super::liveness::Change;
use super::message::{self, Digest, DigestForwardedAck, DigestSubscribe, Message, Published};
use super::overlay::{Overlay, Protocol};
use super::settings::Settings;

const KEY: &str = "thekey";
const PORT: u16 = 6666;
const DELAY: Duration = Duration::from_millis(1);

/// A network of hosts that each run one daemon. A host's number is the last byte of its address.
struct Net {
    sim: Network<Overlay, (SocketAddr, Bytes)>,
    happened: Vec<(usize, Happened)>,
    /// The messages that client programs have received, by host and port.
    received: SortedMap<(usize, u16), Vec<Message>>,
    packet_bytes_max: usize,
}

/// A client program that the test drives directly.
struct Program {
    host: usize,
    name: &'static str,
    address: SocketAddr,
    keys: Keyring,
    nonces: Nonces,
}

fn ip(number: usize) -> IpAddr {
    [10, 0, 0, u8::try_from(number).unwrap()].into()
}

fn after(seconds: u64) -> Time {
    Time::since_start(Duration::from_secs(seconds))
}

fn host(seed: u64) -> Host {
    Host { calendar: Calendar::new(1_700_000_000_000), rng: Rng::new(seed), secret: [7; 32] }
}

/// The settings of the daemon `m<number>`, whose seeds are the first three hosts.
fn settings(number: usize) -> Settings {
    let properties = json!({
        "member_name": format!("m{number}"),
        "ip": ip(number),
        "port": PORT,
        "racks": {"default": [ip(1), ip(2), ip(3)]},
        "symmetric_key": KEY,
    });
    Settings::read("test", "", properties.as_object().unwrap()).unwrap()
}

/// Four hosts, each with a program that has subscribed to `deployed`.
fn with_subscribers() -> (Net, Vec<Program>) {
    let mut net = Net::new(4);
    let mut programs: Vec<Program> = (1..=4).map(|host| Program::new(host, "program", 7001)).collect();
    net.run(5);
    for program in &mut programs {
        let subscribe = program.subscribe(&["deployed"]);
        net.send(program, subscribe);
    }
    net.run(10);
    (net, programs)
}

impl Net {
    fn new(hosts: usize) -> Self {
        let mut sim = Network::new(1, Delay::Fixed(DELAY), Overlay::deadline);
        for number in 1..=hosts {
            let overlay =
                Overlay::new(sim.now, settings(number), Protocol::Gossiperl, host(sim.rng.number()));
            sim.start(number, overlay);
        }
        Self { sim, happened: Vec::new(), received: SortedMap::new(), packet_bytes_max: 0 }
    }

    fn host(&mut self, number: usize) -> &mut Overlay {
        self.sim.node_mut(number)
    }

    fn running(&self) -> Vec<usize> {
        self.sim.nodes().map(|(number, _)| number).collect()
    }

    fn run(&mut self, seconds: u64) {
        self.run_for(Duration::from_secs(seconds));
    }

    fn run_for(&mut self, duration: Duration) {
        let end = self.sim.now + duration;
        self.running().into_iter().for_each(|number| self.collect(number));
        while let Some(event) = self.sim.next_event(end) {
            match event {
                Event::Packet { from, to, packet: (address, bytes) } => {
                    self.deliver(from, to, address, &bytes);
                }
                Event::Timeout(number) => {
                    let now = self.sim.now;
                    self.host(number).timeout(now);
                    self.collect(number);
                }
            }
        }
    }

    /// Drains a daemon's notifications and datagrams. Loopback and multicast packets are addressed to the
    /// sender's own host, and `deliver` then passes a multicast packet to every daemon.
    fn collect(&mut self, number: usize) {
        while let Some(happened) = self.host(number).next_happened() {
            self.happened.push((number, happened));
        }
        while let Some(datagram) = self.host(number).next_datagram() {
            self.packet_bytes_max = self.packet_bytes_max.max(datagram.bytes.len());
            let to = match datagram.to.ip() {
                ip if ip.is_loopback() || ip.is_multicast() => number,
                IpAddr::V4(ip) if ip.octets().starts_with(&[10, 0, 0]) => ip.octets()[3].into(),
                _ => usize::MAX,
            };
            self.sim.send(number, to, (datagram.to, datagram.bytes));
        }
    }

    fn deliver(&mut self, from: usize, to: usize, address: SocketAddr, bytes: &[u8]) {
        if address.ip().is_loopback() && address.port() != PORT {
            let message = open(bytes).expect("a packet that the client can open");
            return self.received.entry((to, address.port())).or_default().push(message);
        }
        for number in if address.ip().is_multicast() { self.running() } else { vec![to] } {
            self.datagram(number, (ip(from), PORT), bytes);
            self.collect(number);
        }
    }

    /// Delivers a datagram to a daemon immediately.
    fn datagram(&mut self, number: usize, from: impl Into<SocketAddr>, bytes: &[u8]) {
        let now = self.sim.now;
        self.host(number).datagram(now, from.into(), bytes);
    }

    /// Delivers a program's message immediately. The replies arrive when the network next runs.
    fn send(&mut self, program: &mut Program, message: impl Into<Message>) {
        let packet = program.seal(&message.into());
        self.datagram(program.host, program.address, &packet);
    }

    /// The messages that a program has received since the last call.
    fn take(&mut self, program: &Program) -> Vec<Message> {
        self.run_for(DELAY);
        self.received.remove(&(program.host, program.address.port())).unwrap_or_default()
    }

    /// Acknowledges the published messages that a program has received since the last call, and returns their
    /// ids.
    fn take_published(&mut self, program: &mut Program) -> Vec<String> {
        let published = self.take(program).into_iter().filter_map(|message| match message {
            Message::Published(published) => Some(published.id),
            _ => None,
        });
        let ids: Vec<String> = published.collect();
        for id in &ids {
            self.send(program, program.ack(id));
        }
        ids
    }

    /// The membership changes that a host has seen.
    fn changes(&self, number: usize) -> Vec<(&str, Change)> {
        let happened = self.happened.iter().filter(|(host, _)| *host == number);
        let changes = happened.filter_map(|(_, happened)| match happened {
            Happened::Member { name, change } => Some((&**name, *change)),
            Happened::Published { .. } => None,
        });
        changes.collect()
    }

    /// The names of the members that a host can reach, itself included.
    fn reachable(&mut self, number: usize) -> Vec<String> {
        let now = self.sim.now;
        let members = self.host(number).members(now).into_iter();
        let mut names: Vec<_> =
            members.filter(|member| member.state.name() == "reachable").map(|member| member.name).collect();
        names.sort();
        names
    }
}

impl Program {
    fn new(host: usize, name: &'static str, port: u16) -> Self {
        let address = SocketAddr::new([127, 0, 0, 1].into(), port);
        let nonces = Nonces::new(&[port.to_be_bytes()[1]; 32], &mut Rng::new(u64::from(port)));
        Self { host, name, address, keys: Keyring::new(KEY), nonces }
    }

    fn seal(&mut self, message: &Message) -> Vec<u8> {
        let content = message::encode(message, &self.nonces.uuid());
        self.keys.seal(self.keys.newest(), self.nonces.bytes(), content, false)
    }

    fn digest(&mut self) -> Digest {
        let (name, secret) = (self.name.to_owned(), format!("secret of {}", self.name));
        Digest { name, port: self.address.port().into(), heartbeat: 1, id: self.nonces.uuid(), secret }
    }

    fn subscribe(&mut self, kinds: &[&str]) -> DigestSubscribe {
        let Digest { name, heartbeat, id, secret, .. } = self.digest();
        let event_types = kinds.iter().map(|kind| (*kind).to_owned()).collect();
        DigestSubscribe { name, heartbeat, id, event_types, secret }
    }

    fn ack(&self, id: &str) -> DigestForwardedAck {
        let (name, secret) = (self.name.to_owned(), format!("secret of {}", self.name));
        DigestForwardedAck { name, reply_id: id.to_owned(), secret }
    }
}

fn open(packet: &[u8]) -> Option<Message> {
    Some(Keyring::new(KEY).open(Time::ZERO, packet, |plain| message::decode(plain).ok())?.content)
}

fn published(kind: &str, id: &str) -> Message {
    Message::Published(Published::of_bytes(kind, b"content", id.to_owned()))
}
