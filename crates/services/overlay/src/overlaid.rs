//! Runs any agent on an overlay, where it can reach thousands of peers while connecting to only a few.
//!
//! **From the agent's point of view:**
//! - A message sent to one of the broadcast routes reaches every other agent on the overlay, once and in
//!   order.
//! - The sender of each incoming message appears as a `Peer` with a locally assigned number. The agent can
//!   reply to that `Peer`.
//! - A peer's link is up while that peer is a neighbour.
//! - Messages to a peer that is not a neighbour are sent over a temporary connection and may be lost.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::{BufMut, Bytes};
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::{Calendar, Time};
use ovid_agent::{Agent, Dest, Epoch, Input, Outbox, Output, Peer, Port, Row, Why, Wire};

use crate::{Member, MemberEvent, MemberSettings, SendError};

/// Wraps an agent so that its messages travel over an overlay.
#[derive(Debug)]
pub struct Overlaid<A: Agent> {
    agent: A,
    member: Member,
    /// The routes that broadcast to the overlay, each with the port on which receivers get the messages.
    routes: BTreeMap<String, Port>,
    peers: Peers,
    outputs: Outbox<A::Msg>,
    counts: Counts,
}

#[derive(Debug, Default)]
struct Counts {
    not_sent: u64,
    not_understood: u64,
}

/// Maps members' addresses to the `Peer` numbers that the agent sees.
#[derive(Debug, Default)]
struct Peers {
    by_address: SortedMap<SocketAddr, Peer>,
    by_number: SortedMap<Peer, SocketAddr>,
    used: u32,
    /// The number of links that have come up so far, used to give each link a new epoch.
    links: u32,
    up: SortedMap<Peer, Epoch>,
}

/// The first `Peer` number for overlay members. Agents named in a configuration have lower numbers.
const PEERS_FROM: u32 = 1 << 31;
/// The maximum number of members with a `Peer` number. At the limit, the non-neighbour that was numbered
/// first loses its number. It gets a new one if it reappears.
const PEERS_MAX: usize = 65_536;
/// The size of the port number that precedes each message.
const PORT_BYTES: usize = 2;

impl<A: Agent> Overlaid<A> {
    /// Puts `agent` on an overlay. `routes` maps the name of each broadcast route to the port on which the
    /// other agents receive its messages.
    pub fn new(
        agent: A,
        settings: MemberSettings,
        routes: BTreeMap<String, Port>,
        seed: u64,
        calendar: Calendar,
    ) -> Self {
        Self {
            agent,
            member: Member::new(settings, seed, calendar),
            routes,
            peers: Peers::default(),
            outputs: Outbox::default(),
            counts: Counts::default(),
        }
    }

    /// The wrapped agent.
    pub fn agent(&self) -> &A {
        &self.agent
    }

    fn pass_to_agent(&mut self, now: Time, input: Input<'_, A::Msg>, out: &mut Outbox<A::Msg>) {
        if self.agent.halted().is_some() {
            return;
        }
        let mut outputs = std::mem::take(&mut self.outputs);
        if out.tracing() != outputs.tracing() {
            outputs = Outbox::new(out.tracing());
        }
        self.agent.handle(now, input, &mut outputs);
        for output in outputs.drain() {
            self.apply(now, output, out);
        }
        self.outputs = outputs;
    }

    fn apply(&mut self, now: Time, output: Output<A::Msg>, out: &mut Outbox<A::Msg>) {
        let sent = match output {
            Output::Send { to: Dest::Route(name), message } if self.routes.contains_key(name.as_ref()) => {
                self.member.broadcast(now, body_of(self.routes[name.as_ref()], &message))
            }
            Output::Send { to: Dest::Peer(peer, port), message }
            | Output::Post { to: (peer, port), message }
                if peer.0 >= PEERS_FROM =>
            {
                let Some(to) = self.peers.by_number.get(&peer) else {
                    self.counts.not_sent += 1;
                    return;
                };
                self.member.send(*to, &body_of(port, &message))
            }
            // The overlay manages its own links, so ignore these requests.
            Output::Link { peer } | Output::Unlink { peer } if peer.0 >= PEERS_FROM => Ok(()),
            output => return out.push(output),
        };
        if let Err(error) = sent {
            self.counts.not_sent += 1;
            if error != SendError::NotStarted {
                out.note(|| format!("message to the overlay not sent: {error}"));
            }
        }
    }

    /// Passes the member's events to the wrapped agent.
    fn handle_events(&mut self, now: Time, out: &mut Outbox<A::Msg>) {
        while let Some(event) = self.member.next_event() {
            match event {
                MemberEvent::LinkUp(at) => {
                    let peer = self.peers.number_of(at);
                    self.peers.links = self.peers.links.wrapping_add(1);
                    let epoch = Epoch(self.peers.links);
                    self.peers.up.insert(peer, epoch);
                    self.pass_to_agent(now, Input::LinkUp { peer, epoch }, out);
                }
                MemberEvent::LinkDown(at, _) => {
                    let peer = self.peers.number_of(at);
                    if let Some(epoch) = self.peers.up.remove(&peer) {
                        self.pass_to_agent(now, Input::LinkDown { peer, epoch, why: Why::Closed }, out);
                    }
                }
                MemberEvent::Message { from, bytes } | MemberEvent::Broadcast { from, bytes } => {
                    self.received(now, from, &bytes, out);
                }
                MemberEvent::NotStarted(_) | MemberEvent::Started(_) | MemberEvent::Missed(_) => {}
            }
        }
        while let Some(request) = self.member.next_request() {
            out.outside(request);
        }
    }

    fn received(&mut self, now: Time, from: SocketAddr, bytes: &[u8], out: &mut Outbox<A::Msg>) {
        let message = bytes.split_first_chunk::<PORT_BYTES>().and_then(|(port, body)| {
            let port = Port(u16::from_be_bytes(*port));
            Some((port, A::Msg::decode(port, body).ok()?))
        });
        let Some((port, message)) = message else {
            self.counts.not_understood += 1;
            return;
        };
        let from = self.peers.number_of(from);
        self.pass_to_agent(now, Input::Message { from, port, message }, out);
    }
}

impl<A: Agent> Agent for Overlaid<A> {
    type Msg = A::Msg;

    fn handle(&mut self, now: Time, input: Input<'_, A::Msg>, out: &mut Outbox<A::Msg>) {
        match input {
            Input::Start => {
                self.member.start();
                self.pass_to_agent(now, Input::Start, out);
            }
            Input::Timeout => {
                self.member.timeout(now);
                self.pass_to_agent(now, Input::Timeout, out);
            }
            Input::Outside(event) => {
                if let Some(event) = self.member.on_event(now, event) {
                    self.pass_to_agent(now, Input::Outside(event), out);
                }
            }
            Input::Rerouted { routes } => {
                let mut all: Vec<String> = routes.iter().chain(self.routes.keys()).cloned().collect();
                all.sort_unstable();
                self.pass_to_agent(now, Input::Rerouted { routes: &all }, out);
            }
            input => self.pass_to_agent(now, input, out),
        }
        self.handle_events(now, out);
    }

    fn deadline(&self) -> Option<Time> {
        [self.member.deadline(), self.agent.deadline()].into_iter().flatten().min()
    }

    fn keeps_rows(&self) -> bool {
        self.agent.keeps_rows()
    }

    fn take_rows(&mut self) -> Vec<Row> {
        self.agent.take_rows()
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        let mut counters = self.agent.counters();
        counters.push(("overlay_neighbours", self.member.peers().len() as u64));
        counters.push(("overlay_not_sent", self.counts.not_sent));
        counters.push(("overlay_misunderstood", self.counts.not_understood));
        counters
    }

    fn about(&self) -> Option<String> {
        let own = self.member.address().map(|at| format!("overlay={at}"));
        [own, self.agent.about()].into_iter().flatten().reduce(|one, other| format!("{one} {other}"))
    }

    fn halted(&self) -> Option<&str> {
        self.agent.halted()
    }

    fn feature_level(&self) -> u8 {
        self.agent.feature_level()
    }

    fn wanted_feature_level(&self) -> u8 {
        self.agent.wanted_feature_level()
    }

    fn set_disk_space(&mut self, space: ovid_agent::DiskSpace) {
        self.agent.set_disk_space(space);
    }

    fn set_feature_level(&mut self, level: u8) {
        self.agent.set_feature_level(level);
    }
}

impl Peers {
    /// Returns the `Peer` number for a member, assigning one if necessary.
    fn number_of(&mut self, at: SocketAddr) -> Peer {
        if let Some(peer) = self.by_address.get(&at) {
            return *peer;
        }
        if self.by_address.len() >= PEERS_MAX
            && let Some(oldest) = self.by_number.keys().find(|peer| !self.up.contains_key(peer)).copied()
            && let Some(forgotten) = self.by_number.remove(&oldest)
        {
            self.by_address.remove(&forgotten);
        }
        let peer = Peer(PEERS_FROM | self.used);
        self.used = (self.used + 1) % PEERS_FROM;
        self.by_address.insert(at, peer);
        self.by_number.insert(peer, at);
        peer
    }
}

/// Encodes a message, prefixed with its destination port.
fn body_of(port: Port, message: &impl Wire) -> Bytes {
    let mut bytes = Vec::new();
    bytes.put_u16(port.0);
    message.encode(&mut bytes);
    bytes.into()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ovid_agent::sorted::SortedSet;
    use ovid_agent::{Session, Text};
    use ovid_sim::{Carrier, Settings, World};

    use super::*;

    /// Broadcasts each command on the route `friends`, and replies to each broadcast that it receives.
    #[derive(Debug, Default)]
    struct Greeter {
        greeted: u64,
        answers: SortedSet<Peer>,
        neighbours: SortedSet<Peer>,
    }

    impl Agent for Greeter {
        type Msg = Text;

        fn handle(&mut self, _: Time, input: Input<'_, Text>, out: &mut Outbox<Text>) {
            match input {
                Input::Commands { mut commands } => {
                    while let Some(line) = commands.take() {
                        out.send("friends", Text(String::from_utf8_lossy(line).into_owned()));
                    }
                }
                Input::Message { from, port: Port(7), .. } => {
                    self.greeted += 1;
                    out.send(from, Text("thanks".to_owned()));
                }
                Input::Message { from, port: Port::ANSWERS, .. } => assert!(self.answers.insert(from)),
                Input::LinkUp { peer, .. } => assert!(self.neighbours.insert(peer)),
                Input::LinkDown { peer, .. } => assert!(self.neighbours.remove(&peer)),
                _ => {}
            }
        }
    }

    #[test]
    fn an_ordinary_agent_reaches_all_others_and_gets_their_answers() {
        const COUNT: u32 = 40;
        let mut world = World::new(Settings::new(3, Carrier::Stream));
        for number in 0..COUNT {
            let at = |peer| format!("{}:7000", world.address(Peer(peer)));
            let settings = MemberSettings::listen(&at(number)).expect("valid").join(&at(0)).expect("valid");
            let (routes, seed) =
                (BTreeMap::from([("friends".to_owned(), Port(7))]), world.seed_for(Peer(number)));
            world.add(Overlaid::new(Greeter::default(), settings, routes, seed, Calendar::default()));
        }
        world.run_until(Time::ZERO + Duration::from_secs(30));
        world.command(Peer(9), Session(0), "hello");
        world.run_until(Time::ZERO + Duration::from_secs(35));
        let agents: Vec<&Greeter> =
            world.peers().filter_map(|peer| Some(world.agent(peer)?.agent())).collect();
        assert_eq!(agents[9].answers.len(), COUNT as usize - 1);
        assert!(agents.iter().enumerate().all(|(number, agent)| agent.greeted == u64::from(number != 9)));
        assert!(agents.iter().all(|agent| !agent.neighbours.is_empty()));
    }
}
