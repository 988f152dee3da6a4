//! A small test network that delivers datagrams after a few milliseconds.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::{Calendar, Time};
use ovid_sim::Delay;
use ovid_sim::network::{self, Event};

use crate::dht::id::Id;
use crate::dht::keys::{NodeKey, Scheme};
use crate::dht::packet::{Outcome, Packet, Proof, Reply, Request, Rpc};
use crate::dht::{Dht, DhtEvent, DhtInput, DhtSettings, Found, Search};

pub(super) struct Network {
    /// Each packet carries its source and destination address, because nodes may move while it is in flight.
    pub(super) sim: network::Network<Dht, (SocketAddr, SocketAddr, Bytes)>,
    pub(super) events: Vec<(usize, DhtEvent)>,
    /// Every datagram so far: sender, receiver and length.
    pub(super) sent: Vec<(usize, SocketAddr, usize)>,
    /// Nodes that drop the records that they are asked to store, each with the outcome that it falsely
    /// reports.
    pub(super) liars: SortedMap<usize, Outcome>,
    pub(super) addresses: Vec<SocketAddr>,
    last_sent: Bytes,
    scheme: Scheme,
}

pub(super) const HOUR: Duration = Duration::from_secs(3_600);
pub(super) const UNIX_MS: u64 = 1_700_000_000_000;

impl Network {
    pub(super) fn new(nodes: usize) -> Self {
        Self::with(Scheme::StandIn, nodes)
    }

    /// Creates a network whose nodes have joined through node 0.
    pub(super) fn with(scheme: Scheme, nodes: usize) -> Self {
        let sim = network::Network::new(7, Delay::uniform_ms(5, 40), |node: &Dht| Some(node.deadline()));
        let (events, sent, liars, addresses, last_sent) = Default::default();
        let mut network = Self { sim, events, sent, liars, addresses, last_sent, scheme };
        for _ in 0..nodes {
            network.add();
            network.run(Duration::from_millis(300));
        }
        network.run(Duration::from_secs(20));
        network
    }

    pub(super) fn add(&mut self) -> usize {
        let number = self.addresses.len();
        self.addresses.push(address(number));
        self.start(number);
        number
    }

    /// Starts a node. Its key stays the same across restarts.
    pub(super) fn start(&mut self, number: usize) {
        let contacts = if number == 0 { Vec::new() } else { vec![self.addresses[0]] };
        let mut settings = DhtSettings::new(contacts, Calendar::new(UNIX_MS));
        (settings.scheme, settings.puzzle_bits) = (self.scheme, 0);
        self.start_with(number, settings);
    }

    pub(super) fn start_with(&mut self, number: usize, settings: DhtSettings) {
        let node = Dht::new(settings, self.key(number), self.sim.rng.fork(), self.sim.now);
        self.sim.start(number, node);
    }

    pub(super) fn key(&self, number: usize) -> NodeKey {
        let mut seed = [3; 32];
        seed[..8].copy_from_slice(&(number as u64 + 1).to_be_bytes());
        NodeKey::find(self.scheme, 0, seed)
    }

    pub(super) fn node(&mut self, number: usize) -> &mut Dht {
        self.sim.node_mut(number)
    }

    /// The live nodes closest to `target`.
    pub(super) fn closest(&self, target: Id, count: usize) -> Vec<usize> {
        let mut nodes: Vec<_> =
            self.sim.nodes().map(|(number, node)| (node.id().distance(target), number)).collect();
        nodes.sort_unstable();
        nodes.into_iter().take(count).map(|(_, number)| number).collect()
    }

    /// The nodes that store a value for a key.
    pub(super) fn holders(&self, key: Id) -> Vec<usize> {
        let holds = |node: &Dht| node.store.records(self.sim.now, key).any(|record| !record.value.is_empty());
        self.sim.nodes().filter(|(_, node)| holds(node)).map(|(number, _)| number).collect()
    }

    pub(super) fn publish(&mut self, number: usize, key: Id, value: &'static str) {
        let now = self.sim.now;
        self.node(number)
            .publish(now, key, 0, Bytes::from_static(value.as_bytes()), HOUR)
            .expect("a valid value");
        self.run(Duration::from_secs(5));
    }

    /// The values that a search finds.
    pub(super) fn find(&mut self, number: usize, key: Id) -> SortedSet<String> {
        let now = self.sim.now;
        let search = self.node(number).find(now, key).expect("there is room");
        self.run(Duration::from_secs(20));
        assert!(self.events.contains(&(number, DhtEvent::Done { search })), "the search did not finish");
        let found = self.found(search).into_iter();
        let newest: SortedMap<_, _> =
            found.map(|found| ((found.publisher, found.slot), found.value)).collect();
        let values = newest.into_values().filter(|value| !value.is_empty());
        values.map(|value| String::from_utf8_lossy(&value).into_owned()).collect()
    }

    pub(super) fn found(&self, search: Search) -> Vec<Found> {
        let of_search = self.events.iter().filter_map(|(_, event)| match event {
            DhtEvent::Found { search: found, values } if *found == search => Some(values.clone()),
            _ => None,
        });
        of_search.flatten().collect()
    }

    pub(super) fn run(&mut self, time: Duration) {
        let end = self.sim.now + time;
        while let Some(event) = self.sim.next_event(end) {
            match event {
                Event::Packet { to, packet: (from, address, bytes), .. } => {
                    if self.addresses[to] == address {
                        self.deliver(to, from, &bytes);
                    }
                }
                Event::Timeout(number) => self.handle(number, DhtInput::Timeout),
            }
        }
    }

    pub(super) fn deliver(&mut self, number: usize, from: SocketAddr, bytes: &[u8]) {
        let now = self.sim.now;
        if let Some(outcome) = self.liars.get(&number)
            && let Ok(Packet::Request(Request { nonce: request, rpc: Rpc::Store { records }, .. })) =
                Packet::decode(bytes)
        {
            let (key, reply) = (self.key(number), Reply::Stored { outcomes: vec![*outcome; records.len()] });
            let unix_s = UNIX_MS / 1_000 + now.since(Time::ZERO).as_secs();
            let proof = Proof { key: key.public(), observed_address: from, unix_s };
            return self.send(number, from, Packet::signed_response(request, proof, reply, &key).into());
        }
        self.handle(number, DhtInput::Datagram { from, bytes });
    }

    fn handle(&mut self, number: usize, input: DhtInput<'_>) {
        let now = self.sim.now;
        self.node(number).handle(now, input);
        while let Some(event) = self.node(number).next_event() {
            self.events.push((number, event));
        }
        while let Some(sent) = self.node(number).next_transmission() {
            self.send(number, sent.to, sent.bytes);
        }
    }

    /// The packet that was sent last.
    pub(super) fn last_packet(&self) -> Packet {
        Packet::decode(&self.last_sent).expect("nodes send valid packets")
    }

    fn send(&mut self, number: usize, to: SocketAddr, bytes: Bytes) {
        assert!(bytes.len() <= 1_200, "{} bytes", bytes.len());
        self.sent.push((number, to, bytes.len()));
        self.last_sent = bytes.clone();
        let receiver = self.addresses.iter().position(|address| *address == to).unwrap_or(usize::MAX);
        self.sim.send(number, receiver, (self.addresses[number], to, bytes));
    }
}

/// The address of a node. Each node is in its own /24 prefix.
pub(super) fn address(number: usize) -> SocketAddr {
    let [high, low] = u16::try_from(number).expect("few").to_be_bytes();
    SocketAddr::from(([50, high, low, 1], 7_946))
}
