//! Tests followers (each is one node's state in a group) on a network that loses many broadcasts.

use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_sim::Delay;
use ovid_sim::network::{self, Event, component};
use proptest::prelude::*;

use ovid_agent::codec::Encoded as _;

use super::*;
use crate::groups::message::Kind;

const NOON: u64 = 1_800_000_000_000;

struct Network {
    /// Each packet has a flag for whether it is a broadcast.
    sim: network::Network<Node, (bool, Bytes)>,
    /// The percentage of broadcasts that are lost.
    loss: u64,
}

struct Node {
    me: Me,
    follower: Follower,
    shown: Vec<String>,
    people: SortedMap<String, bool>,
}

fn address(place: usize) -> SocketAddr {
    ([10, 0, 0, u8::try_from(place).expect("few")], 1).into()
}

impl Network {
    fn new(count: usize, loss: u64, seed: u64) -> Self {
        let mut sim = network::Network::new(seed, Delay::uniform_ms(1, 20), |node: &Node| {
            Some(node.follower.deadline())
        });
        sim.rng = sim.rng.fork();
        let group: GroupRef = "mercury".parse().expect("a name");
        let node = |place| {
            let identity = Identity::of_seed([u8::try_from(place).expect("few"); 32]);
            Node {
                me: Me { identity, start: 1, nick: format!("n{place}"), away: None, calls: Vec::new() },
                follower: Follower::new(
                    group.clone(),
                    Limits::default(),
                    Rng::new(place as u64),
                    Secrets::new([0; 32]),
                    Time::ZERO,
                ),
                shown: Vec::new(),
                people: SortedMap::new(),
            }
        };
        (0..count).for_each(|place| sim.start(place, node(place)));
        Self { sim, loss }
    }

    fn at(&self) -> Moment {
        let unix_ms = NOON + self.sim.now.as_nanos() / 1_000_000;
        Moment { now: self.sim.now, unix_ms, own_ms: unix_ms }
    }

    fn link(&mut self, one: usize, other: usize) {
        self.sim.link(one, other);
        let at = self.at();
        for (here, there) in [(one, other), (other, one)] {
            let Node { me, follower, .. } = self.sim.node_mut(here);
            follower.link_up(at, me, address(there));
            self.settle(here);
        }
    }

    fn unlink(&mut self, one: usize, other: usize) {
        self.sim.unlink(one, other);
        self.sim.node_mut(one).follower.link_down(address(other));
        self.sim.node_mut(other).follower.link_down(address(one));
    }

    fn settle(&mut self, place: usize) {
        while let Some(sent) = self.sim.node_mut(place).follower.next_transmission() {
            let delay = Duration::from_millis(self.sim.rng.between(1..=20));
            match sent {
                Transmission::To(to, bytes) => {
                    let to = (0..self.sim.nodes().count()).find(|node| address(*node) == to).expect("a node");
                    self.sim.send_after(delay, place, to, (false, bytes));
                }
                Transmission::ToAll(bytes) => {
                    for to in component(place, |node| self.sim.neighbours(node)) {
                        if to != place && self.sim.rng.below(100) >= self.loss {
                            self.sim.send_after(delay, place, to, (true, bytes.clone()));
                        }
                    }
                }
            }
        }
        let node = self.sim.node_mut(place);
        while let Some(event) = node.follower.next_event() {
            match event {
                FollowerEvent::Message(_, content) => node.shown.push(content.expect("a text").text),
                FollowerEvent::People(change) => {
                    let (Change::Came(id) | Change::Left(id) | Change::Changed(id)) = change;
                    let person = node.follower.people().get(id).expect("known");
                    node.people.insert(person.nick.clone(), person.is_online);
                }
                _ => {}
            }
        }
    }

    fn say(&mut self, place: usize, text: &str) {
        let (at, node) = (self.at(), self.sim.node_mut(place));
        let content = Content { kind: Kind::Text, nick: node.me.nick.clone(), text: text.to_owned() };
        for message in node.follower.write(at, &node.me, &content).expect("a text") {
            node.follower.publish(at, &node.me, message);
        }
        self.settle(place);
    }

    fn run(&mut self, time: Duration) {
        let end = self.sim.now + time;
        while let Some(event) = self.sim.next_event(end) {
            let (Event::Packet { to: place, .. } | Event::Timeout(place)) = event;
            let (at, Node { me, follower, .. }) = (self.at(), self.sim.node_mut(place));
            match event {
                Event::Packet { packet: (true, bytes), .. } => follower.received_by_all(at, me, &bytes),
                Event::Packet { from, packet: (_, bytes), .. } => {
                    follower.received(at, me, address(from), &bytes);
                }
                Event::Timeout(_) => follower.timeout(at, me),
            }
            self.settle(place);
        }
    }

    fn log(&self, place: usize) -> Vec<String> {
        use std::ops::Bound::Unbounded;
        let messages = self.sim.node(place).follower.history().range(Unbounded, Unbounded);
        messages.map(|message| Content::read(&message.body).expect("a text").text).collect()
    }
}

#[test]
fn a_late_joiner_gets_the_history_and_the_online_users() {
    let mut net = Network::new(3, 0, 1);
    net.link(0, 1);
    for number in 0..450 {
        net.say(number % 2, &number.to_string());
        net.run(Duration::from_millis(30));
    }
    net.link(1, 2);
    net.run(Duration::from_secs(2));
    assert_eq!(net.sim.node(2).shown, (0..450).map(|number| number.to_string()).collect::<Vec<_>>());
    assert_eq!(net.sim.node(2).people, ["n0", "n1", "n2"].map(|nick| (nick.to_owned(), true)).into());
    assert_eq!(net.sim.node(0).people.get("n2"), Some(&true));
    net.unlink(1, 2);
    net.run(Duration::from_secs(70));
    assert_eq!(net.sim.node(0).people.get("n2"), Some(&false), "the presence has expired");
}

#[test]
fn a_stale_anti_entropy_reply_releases_no_waiting_message() {
    let mut net = Network::new(3, 0, 1);
    net.say(2, "one");
    net.say(2, "two");
    let messages = net.sim.node(2).follower.history().messages();
    let two = messages.max_by_key(|message| message.id.number).expect("there are two");
    let two: Bytes = Packet::Message((**two).clone()).encoded().into();
    net.link(0, 1);
    let (at, Node { me, follower, .. }) = (net.at(), net.sim.node_mut(0));
    follower.received_by_all(at, me, &two);
    follower.received(at, me, address(1), &Packet::Same { is_settled: true }.encoded().into());
    net.settle(0);
    assert!(net.sim.node(0).shown.is_empty(), "the first message is on its way");
}

#[test]
fn a_message_keeps_waiting_for_a_predecessor_that_a_wrong_clock_has_rejected() {
    let mut net = Network::new(2, 0, 1);
    net.say(1, "one");
    net.say(1, "two");
    let history = net.sim.node(1).follower.history();
    let (inventory, messages) = (history.inventory(), history.messages());
    let [one, two] = messages.map(|it| (**it).clone()).collect::<Vec<_>>().try_into().expect("two messages");
    let (at, Node { me, follower, .. }) = (net.at(), net.sim.node_mut(0));
    follower.received_by_all(at, me, &Packet::Message(two).encoded().into());
    let behind = Moment { unix_ms: at.unix_ms - 3_600_000, ..at };
    follower.link_up(behind, me, address(1));
    let missed = Packet::Missed { messages: vec![one.clone()], is_all: true, is_settled: true };
    for packet in [Packet::Want(inventory), missed] {
        follower.received(behind, me, address(1), &packet.encoded().into());
    }
    follower.received_by_all(at, me, &Packet::Message(one).encoded().into());
    while follower.next_transmission().is_some() {}
    net.settle(0);
    assert_eq!(net.sim.node(0).shown, ["one", "two"]);
}

#[test]
fn a_user_who_leaves_is_offline_immediately() {
    let mut net = Network::new(2, 0, 1);
    net.link(0, 1);
    net.run(Duration::from_secs(1));
    let (at, Node { me, follower, .. }) = (net.at(), net.sim.node_mut(0));
    follower.leave(at, me);
    net.settle(0);
    net.run(Duration::from_millis(50));
    assert_eq!(net.sim.node(1).people.get("n0"), Some(&false));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    /// Half of all broadcasts are lost, and the network is partitioned for a while.
    #[test]
    fn every_follower_shows_every_message_once(seed: u64, writers in prop::collection::vec(0..5_usize, 1..40)) {
        let mut net = Network::new(5, 50, seed);
        for place in 1..5 {
            net.link(place - 1, place);
        }
        net.run(Duration::from_secs(1));
        net.unlink(1, 2);
        for (number, writer) in writers.iter().enumerate() {
            net.say(*writer, &number.to_string());
            net.run(Duration::from_millis(40));
        }
        net.link(1, 2);
        net.run(Duration::from_secs(180));
        let mut all: Vec<String> = (0..writers.len()).map(|number| number.to_string()).collect();
        all.sort();
        let log = net.log(0);
        for (place, node) in net.sim.nodes() {
            prop_assert_eq!(&net.log(place), &log, "the same order everywhere");
            let mut shown = node.shown.clone();
            shown.sort();
            prop_assert_eq!(&shown, &all);
        }
    }
}
