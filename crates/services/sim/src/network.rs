//! A packet network for unit tests of state machines that are not agents. Agents run in a
//! [`World`](crate::World).
//!
//! The network owns the nodes, the clock, the packets in flight and the faults. A test takes the events one
//! by one from [`Network::next_event`], passes each to its node, and sends the node's output.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ovid_agent::Epoch;
use ovid_agent::rng::{Probability, Rng};
use ovid_agent::time::Time;

use crate::Delay;

/// Nodes of type `N`, numbered by the test, that exchange packets of type `P`.
pub struct Network<N, P> {
    /// The simulated time.
    pub now: Time,
    /// The random number generator for delays and losses.
    pub rng: Rng,
    /// The probability that a packet is lost.
    pub loss: Probability,
    delay: Delay,
    deadline: fn(&N) -> Option<Time>,
    hosts: Vec<Host<N>>,
    /// The packets in flight with their senders and receivers, keyed by arrival time and sequence number.
    packets: BTreeMap<(Time, u64), (usize, usize, P)>,
    sequence: u64,
    timers: BTreeSet<(Time, usize)>,
    /// The nodes whose deadlines may have changed since the last event.
    touched: Vec<usize>,
    last_epoch: u32,
}

/// The next input for a running node.
#[expect(missing_docs, reason = "the variants are self-explanatory")]
pub enum Event<P> {
    Packet { from: usize, to: usize, packet: P },
    Timeout(usize),
}

struct Host<N> {
    node: Option<N>,
    timer: Option<Time>,
    paused_until: Time,
    side: bool,
    links: BTreeMap<usize, Epoch>,
}

impl<N, P> Network<N, P> {
    /// An empty network without loss. `deadline` returns the time of a node's next timeout.
    pub fn new(seed: u64, delay: Delay, deadline: fn(&N) -> Option<Time>) -> Self {
        Self {
            now: Time::ZERO,
            rng: Rng::new(seed),
            loss: Probability::NEVER,
            delay,
            deadline,
            hosts: Vec::new(),
            packets: BTreeMap::new(),
            sequence: 0,
            timers: BTreeSet::new(),
            touched: Vec::new(),
            last_epoch: 0,
        }
    }

    /// Starts a node, or replaces the one with this number.
    pub fn start(&mut self, number: usize, node: N) {
        while self.hosts.len() <= number {
            let links = BTreeMap::new();
            self.hosts.push(Host { node: None, timer: None, paused_until: Time::ZERO, side: false, links });
        }
        self.touch(number).node = Some(node);
    }

    /// Stops a node. Packets that it has sent still arrive.
    pub fn kill(&mut self, number: usize) {
        self.touch(number).node = None;
    }

    /// Delays the packets and timeouts of a node until `duration` has passed.
    pub fn pause(&mut self, number: usize, duration: Duration) {
        self.touch(number).paused_until = self.now + duration;
    }

    /// Whether a node is paused.
    pub fn is_paused(&self, number: usize) -> bool {
        self.hosts[number].paused_until > self.now
    }

    /// Drops all packets between the nodes for which `side` returns true and the remaining nodes, until
    /// [`Network::heal`] is called.
    pub fn partition(&mut self, side: impl Fn(usize) -> bool) {
        self.hosts.iter_mut().enumerate().for_each(|(number, host)| host.side = side(number));
    }

    /// Ends the partition.
    pub fn heal(&mut self) {
        self.partition(|_| false);
    }

    /// Whether `to` is running, and on the same side of the partition as `from`.
    pub fn reaches(&self, from: usize, to: usize) -> bool {
        self.get(to).is_some() && self.hosts[from].side == self.hosts[to].side
    }

    /// A node, if it is running.
    pub fn get(&self, number: usize) -> Option<&N> {
        self.hosts.get(number)?.node.as_ref()
    }

    /// A running node.
    pub fn node(&self, number: usize) -> &N {
        self.get(number).expect("the node is running")
    }

    /// A running node. The network re-reads the node's deadline before the next event.
    pub fn node_mut(&mut self, number: usize) -> &mut N {
        self.touch(number).node.as_mut().expect("the node is running")
    }

    /// The running nodes and their numbers.
    pub fn nodes(&self) -> impl Iterator<Item = (usize, &N)> {
        self.hosts.iter().enumerate().filter_map(|(number, host)| Some((number, host.node.as_ref()?)))
    }

    /// Adds a link between two nodes, unless there is one already. Links are only bookkeeping for the test,
    /// and do not affect the delivery of packets.
    pub fn link(&mut self, one: usize, other: usize) -> Option<Epoch> {
        if one == other || self.epoch(one, other).is_some() {
            return None;
        }
        self.last_epoch += 1;
        self.hosts[one].links.insert(other, Epoch(self.last_epoch));
        self.hosts[other].links.insert(one, Epoch(self.last_epoch));
        Some(Epoch(self.last_epoch))
    }

    /// Removes the link between two nodes, if there is one.
    pub fn unlink(&mut self, one: usize, other: usize) -> Option<Epoch> {
        self.hosts[one].links.remove(&other);
        self.hosts[other].links.remove(&one)
    }

    /// The epoch (generation number) of the link between two nodes, if there is one.
    pub fn epoch(&self, one: usize, other: usize) -> Option<Epoch> {
        self.hosts[one].links.get(&other).copied()
    }

    /// The nodes to which a node has links.
    pub fn neighbours(&self, number: usize) -> Vec<usize> {
        self.hosts[number].links.keys().copied().collect()
    }

    /// Sends a packet with the network's delay.
    pub fn send(&mut self, from: usize, to: usize, packet: P) {
        let delay = self.delay.draw(&mut self.rng);
        self.send_after(delay, from, to, packet);
    }

    /// Sends a packet with the given delay.
    pub fn send_after(&mut self, delay: Duration, from: usize, to: usize, packet: P) {
        if !self.rng.chance(self.loss) {
            self.enqueue(self.now + delay, from, to, packet);
        }
    }

    /// The packets in flight, in order of arrival.
    pub fn in_flight(&self) -> impl Iterator<Item = &P> {
        self.packets.values().map(|(_, _, packet)| packet)
    }

    /// Drops all packets in flight.
    pub fn drop_in_flight(&mut self) {
        self.packets.clear();
    }

    /// Advances the clock to the next event, or to `end` if none is due by then. If a packet and a timeout
    /// are due at the same time, the packet comes first.
    pub fn next_event(&mut self, end: Time) -> Option<Event<P>> {
        self.update_timers();
        loop {
            let timer = self.timers.first().copied().filter(|(at, _)| *at <= end);
            let limit = timer.map_or(end, |(at, _)| at);
            let Some(first) = self.packets.first_entry().filter(|first| first.key().0 <= limit) else {
                self.now = self.now.max(limit);
                return timer.map(|(_, number)| {
                    self.touched.push(number);
                    Event::Timeout(number)
                });
            };
            let ((at, _), (from, to, packet)) = first.remove_entry();
            self.now = at;
            if self.reaches(from, to) {
                if !self.is_paused(to) {
                    return Some(Event::Packet { from, to, packet });
                }
                self.enqueue(self.hosts[to].paused_until, from, to, packet);
            }
        }
    }

    fn enqueue(&mut self, at: Time, from: usize, to: usize, packet: P) {
        self.sequence += 1;
        self.packets.insert((at, self.sequence), (from, to, packet));
    }

    fn touch(&mut self, number: usize) -> &mut Host<N> {
        if self.touched.last() != Some(&number) {
            self.touched.push(number);
        }
        &mut self.hosts[number]
    }

    fn update_timers(&mut self) {
        while let Some(number) = self.touched.pop() {
            let host = &mut self.hosts[number];
            let timer = host.node.as_ref().and_then(self.deadline).map(|at| at.max(host.paused_until));
            if timer != host.timer {
                if let Some(old) = std::mem::replace(&mut host.timer, timer) {
                    self.timers.remove(&(old, number));
                }
                self.timers.extend(timer.map(|at| (at, number)));
            }
        }
    }
}

/// The nodes that can be reached from `start`, including itself.
pub fn component<I: IntoIterator<Item = usize>>(
    start: usize,
    neighbours: impl Fn(usize) -> I,
) -> BTreeSet<usize> {
    let (mut found, mut stack) = (BTreeSet::from([start]), vec![start]);
    while let Some(node) = stack.pop() {
        stack.extend(neighbours(node).into_iter().filter(|other| found.insert(*other)));
    }
    found
}
