//! Overlays and their clients on simulated hosts.

mod clients;
mod daemons;
mod faults;
mod rest;

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ovid_agent::rng::{Probability, Rng};
use ovid_agent::time::{Calendar, Time};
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

/// Hosts with a daemon each, and the packets between them.
struct Net {
    now: Time,
    hosts: BTreeMap<IpAddr, Overlay>,
    packets: VecDeque<Packet>,
    /// Hosts that are cut off.
    cut: Vec<IpAddr>,
    /// The hosts of one side, if the network is split.
    partition: Option<Vec<IpAddr>>,
    loss: Probability,
    rng: Rng,
    happened: Vec<(IpAddr, Happened)>,
    /// What programs have received, by host and port.
    received: BTreeMap<(IpAddr, u16), Vec<Message>>,
    packet_bytes_max: usize,
}

struct Packet {
    at: Time,
    /// The host on which it is, if it goes to an address of loopback.
    host: IpAddr,
    from: SocketAddr,
    to: SocketAddr,
    bytes: Vec<u8>,
}

/// A program that sends messages by hand.
struct Program {
    host: IpAddr,
    name: &'static str,
    address: SocketAddr,
    keys: Keyring,
    nonces: Nonces,
}

fn ip(number: u8) -> IpAddr {
    [10, 0, 0, number].into()
}

fn after(seconds: u64) -> Time {
    Time::since_start(Duration::from_secs(seconds))
}

fn host(seed: u64) -> Host {
    Host { calendar: Calendar::new(1_700_000_000_000), rng: Rng::new(seed), secret: [7; 32] }
}

/// The settings of the daemon `m<number>`, whose seeds are the first three hosts.
fn settings(number: u8) -> Settings {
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
    fn new(hosts: u8) -> Self {
        let mut net = Self {
            now: Time::ZERO,
            hosts: BTreeMap::new(),
            packets: VecDeque::new(),
            cut: Vec::new(),
            partition: None,
            loss: Probability::NEVER,
            rng: Rng::new(1),
            happened: Vec::new(),
            received: BTreeMap::new(),
            packet_bytes_max: 0,
        };
        for number in 1..=hosts {
            net.start(number);
        }
        net
    }

    fn start(&mut self, number: u8) {
        let overlay = Overlay::new(self.now, settings(number), Protocol::Gossiperl, host(self.rng.number()));
        self.hosts.insert(ip(number), overlay);
    }

    fn host(&mut self, number: u8) -> &mut Overlay {
        self.hosts.get_mut(&ip(number)).expect("a host that runs")
    }

    /// Runs until a time.
    fn run_until(&mut self, end: Time) {
        loop {
            self.collect();
            let deadline = self.hosts.values().filter_map(Overlay::deadline).min();
            let packet = self.packets.front().map(|packet| packet.at);
            let Some(next) = deadline.into_iter().chain(packet).min().filter(|next| *next <= end) else {
                self.now = end;
                return;
            };
            self.now = self.now.max(next);
            while self.packets.front().is_some_and(|packet| packet.at <= self.now) {
                let packet = self.packets.pop_front().expect("there is one");
                self.deliver(packet);
            }
            for overlay in self.hosts.values_mut() {
                if overlay.deadline().is_some_and(|deadline| deadline <= self.now) {
                    overlay.timeout(self.now);
                }
            }
        }
    }

    fn run(&mut self, seconds: u64) {
        self.run_until(self.now + Duration::from_secs(seconds));
    }

    fn collect(&mut self) {
        for (host, overlay) in &mut self.hosts {
            while let Some(happened) = overlay.next_happened() {
                self.happened.push((*host, happened));
            }
            while let Some(datagram) = overlay.next_datagram() {
                self.packet_bytes_max = self.packet_bytes_max.max(datagram.bytes.len());
                let (from, to, at) = (SocketAddr::new(*host, PORT), datagram.to, self.now + DELAY);
                if !self.rng.chance(self.loss) {
                    self.packets.push_back(Packet {
                        at,
                        host: *host,
                        from,
                        to,
                        bytes: datagram.bytes.to_vec(),
                    });
                }
            }
        }
    }

    fn deliver(&mut self, packet: Packet) {
        let Packet { host, from, to, bytes, .. } = packet;
        if to.ip().is_loopback() && to.port() != PORT {
            let opened = Keyring::new(KEY).open(Time::ZERO, &bytes, |plain| message::decode(plain).ok());
            let message = opened.expect("a packet that the client can open").content;
            self.received.entry((host, to.port())).or_default().push(message);
            return;
        }
        if to.ip().is_multicast() {
            for overlay in self.hosts.values_mut() {
                overlay.datagram(self.now, from, &bytes);
            }
            return;
        }
        let target = if to.ip().is_loopback() { host } else { to.ip() };
        let side = |ip| self.partition.as_ref().is_some_and(|side| side.contains(ip));
        let is_cut = target != host
            && (self.cut.contains(&target) || self.cut.contains(&host) || side(&target) != side(&host));
        if let Some(overlay) = self.hosts.get_mut(&target).filter(|_| !is_cut) {
            overlay.datagram(self.now, from, &bytes);
        }
    }

    /// Sends a message of a program at once. Its answers arrive in the next run.
    fn send(&mut self, program: &mut Program, message: impl Into<Message>) {
        let packet = program.seal(&message.into());
        self.hosts.get_mut(&program.host).unwrap().datagram(self.now, program.address, &packet);
    }

    /// What a program has received since the last call.
    fn take(&mut self, program: &Program) -> Vec<Message> {
        self.collect();
        self.run_until(self.now + DELAY);
        self.received.remove(&(program.host, program.address.port())).unwrap_or_default()
    }

    /// The published messages that a program has received since the last call, by their ids. All are acknowledged.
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

    /// The changes that a host has seen, without those of its clients.
    fn changes(&self, number: u8) -> Vec<(&str, Change)> {
        let happened = self.happened.iter().filter(|(host, _)| *host == ip(number));
        let changes = happened.filter_map(|(_, happened)| match happened {
            Happened::Member { name, change } => Some((&**name, *change)),
            Happened::Published { .. } => None,
        });
        changes.collect()
    }

    /// The names of the members that a host can reach, itself included.
    fn reachable(&mut self, number: u8) -> Vec<String> {
        let now = self.now;
        let members = self.host(number).members(now).into_iter();
        let mut names: Vec<_> =
            members.filter(|member| member.state.name() == "reachable").map(|member| member.name).collect();
        names.sort();
        names
    }
}

impl Program {
    fn new(host: u8, name: &'static str, port: u16) -> Self {
        let address = SocketAddr::new([127, 0, 0, 1].into(), port);
        let nonces = Nonces::new(&[port.to_be_bytes()[1]; 32], &mut Rng::new(u64::from(port)));
        Self { host: ip(host), name, address, keys: Keyring::new(KEY), nonces }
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

fn published(kind: &str, id: &str) -> Message {
    Message::Published(Published::of_bytes(kind, b"content", id.to_owned()))
}
