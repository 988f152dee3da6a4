//! The `flood` scenario: each agent forwards new rumours to its neighbours. This is the smallest service that
//! exercises the simulator end to end, so it is used for the simulator's own tests and benchmarks.

use std::collections::BTreeSet;

use ovid_agent::rng::Rng;
use ovid_agent::text::listed;
use ovid_agent::time::Time;
use ovid_agent::{Agent, Input, Outbox, Peer, Port, Wire, WireError};
use ovid_trace::Event;

use crate::{Carrier, Checker, FailureModel, Fault, Outcome, Plan, Scenario, Service, World, run_service};

/// A rumour, identified by a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Rumour(u32);

impl Wire for Rumour {
    fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&self.0.to_le_bytes());
    }

    fn decode(_: Port, bytes: &[u8]) -> Result<Self, WireError> {
        let number = bytes.try_into().map_err(|_| WireError::new("a rumour has 4 bytes"))?;
        Ok(Self(u32::from_le_bytes(number)))
    }

    fn kind(&self) -> &'static str {
        "rumour"
    }
}

/// An agent that forwards new rumours on its route `neighbours`, and sends all known rumours over each new
/// link.
#[derive(Debug, Default)]
pub(super) struct Flood {
    /// The known rumours, in ascending order.
    known: Vec<u32>,
    /// The most recently learned rumour.
    latest: Option<u32>,
    flaw: Option<Flaw>,
}

/// An injected bug, used to test the checkers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flaw {
    /// Corrupts the number of every tenth rumour.
    Garbles,
    /// Forwards nothing.
    Silent,
}

/// The port for rumours.
const RUMOURS: Port = Port(1);

impl Flood {
    fn learn(&mut self, rumour: Rumour, out: &mut Outbox<Rumour>) {
        if let Err(position) = self.known.binary_search(&rumour.0) {
            self.known.insert(position, rumour.0);
            self.latest = Some(rumour.0);
            out.note(|| format!("knows {} rumours, the latest is {}", self.known.len(), rumour.0));
            let garbled = self.flaw == Some(Flaw::Garbles) && rumour.0 % 10 == 9;
            if self.flaw != Some(Flaw::Silent) {
                out.send("neighbours", Rumour(rumour.0 + 1_000_000 * u32::from(garbled)));
            }
        }
    }
}

impl Agent for Flood {
    type Msg = Rumour;

    fn handle(&mut self, _: Time, input: Input<'_, Rumour>, out: &mut Outbox<Rumour>) {
        match input {
            Input::Message { message, .. } => self.learn(message, out),
            Input::LinkUp { peer, .. } if self.flaw.is_none() => {
                for &number in &self.known {
                    out.send((peer, RUMOURS), Rumour(number));
                }
            }
            Input::Commands { mut commands } => {
                let number = commands.peek().and_then(|line| line.strip_prefix(b"tell "));
                let number = number.and_then(|number| std::str::from_utf8(number).ok()?.parse().ok());
                if let Some(number) = number {
                    commands.take();
                    self.learn(Rumour(number), out);
                }
            }
            _ => {}
        }
    }

    fn visible_state(&self) -> Vec<(&'static str, String)> {
        vec![("known rumours", listed(&self.known))]
    }
}

/// The `flood` scenario.
#[derive(Clone, Copy, Debug, Default)]
pub struct FloodScenario;

/// The number of neighbours per agent, if there are enough agents.
const NEIGHBOURS: u32 = 10;

impl Scenario for FloodScenario {
    fn name(&self) -> &'static str {
        "flood"
    }

    fn about(&self) -> &'static str {
        "each agent forwards rumours to 10 neighbours; the simulator's benchmark"
    }

    fn default_plan(&self) -> Plan {
        Plan {
            servers: 16,
            seed: 1,
            faults: self.faults(Carrier::Stream),
            steps: 200,
            carrier: Carrier::Stream,
            failure_model: FailureModel::Rst,
            wire: false,
        }
    }

    fn faults(&self, carrier: Carrier) -> BTreeSet<Fault> {
        match carrier {
            Carrier::Stream => {
                [Fault::Break, Fault::Stall, Fault::Partition, Fault::OneWay, Fault::Pause, Fault::Crash]
                    .into()
            }
            // Message loss is left out: agents do not retransmit, so a lost message would never be replaced.
            Carrier::Datagram => [Fault::Duplicate, Fault::Reorder, Fault::Pause].into(),
        }
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        run_service(&mut Rumours { flaw: None }, plan, trace)
    }
}

struct Rumours {
    flaw: Option<Flaw>,
}

impl Service for Rumours {
    type Agent = Flood;

    fn make(&mut self, _: Peer, _: u64) -> Flood {
        Flood { flaw: self.flaw, ..Flood::default() }
    }

    fn build(&mut self, world: &mut World<Flood>, plan: &Plan) {
        for _ in 0..plan.servers {
            world.add(Flood { flaw: self.flaw, ..Flood::default() });
        }
        connect(world, plan.seed);
    }

    fn act(&mut self, world: &mut World<Flood>, step: u64, rng: &mut Rng) {
        let peers: Vec<Peer> = world.peers().collect();
        if let Some(&peer) = rng.pick(&peers) {
            world.command(peer, ovid_agent::Session(0), &format!("tell {step}"));
        }
    }

    fn checkers(&mut self) -> Vec<Box<dyn Checker<Flood>>> {
        vec![Box::new(NoInventedRumours::default()), Box::new(Agreement)]
    }
}

/// Builds a random circulant graph: the agents form a ring, and each links to the agents at certain offsets
/// from it. The offsets are random but the same for all agents. All agents therefore have the same degree,
/// and paths are short.
fn connect<A: Agent>(world: &mut World<A>, seed: u64) {
    let peers: Vec<Peer> = world.peers().collect();
    let len = peers.len();
    let mut distances: Vec<usize> = (2..len.div_ceil(2)).collect();
    Rng::new(seed).shuffle(&mut distances);
    // Offset 1 is always included, so the graph is connected.
    distances.insert(0, 1);
    distances.truncate(NEIGHBOURS as usize / 2);
    // A small ring should be fully connected. If its size is even, that also needs the offset of the agent
    // directly opposite.
    if len <= NEIGHBOURS as usize + 1 && len.is_multiple_of(2) {
        distances.push(len / 2);
    }
    for (position, &peer) in peers.iter().enumerate() {
        let others = distances.iter().flat_map(|distance| [position + distance, position + len - distance]);
        let neighbours: BTreeSet<Peer> =
            others.map(|other| peers[other % len]).filter(|&other| other != peer).collect();
        for &other in &neighbours {
            world.link(peer, other);
        }
        let targets: Vec<(Peer, Port)> = neighbours.into_iter().map(|other| (other, RUMOURS)).collect();
        world.route(peer, "neighbours", &targets);
    }
}

/// Safety: an agent knows only rumours that a command started.
#[derive(Default)]
struct NoInventedRumours {
    told: BTreeSet<u32>,
}

impl Checker<Flood> for NoInventedRumours {
    fn name(&self) -> &'static str {
        "invented"
    }

    fn check(&mut self, world: &World<Flood>) -> Result<(), String> {
        let happened = world.happened();
        let number = |line: &str| line.strip_prefix("tell ")?.parse::<u32>().ok();
        self.told.extend(happened.told.iter().filter_map(|told| number(&told.line)));
        for &peer in &happened.touched {
            let Some(latest) = world.agent(peer).and_then(|agent| agent.latest) else { continue };
            if !self.told.contains(&latest) {
                return Err(format!("agent {peer} knows rumour {latest}, which no command started"));
            }
        }
        Ok(())
    }
}

/// Liveness: eventually all agents know the same rumours.
struct Agreement;

impl Checker<Flood> for Agreement {
    fn name(&self) -> &'static str {
        "agreement"
    }

    fn settled(&mut self, world: &World<Flood>) -> Result<(), String> {
        let agents = || world.peers().filter_map(|peer| Some((peer, world.agent(peer)?)));
        let Some((first, best)) = agents().max_by_key(|(_, agent)| agent.known.len()) else { return Ok(()) };
        for (peer, agent) in agents() {
            if best.known != agent.known {
                let (most, fewer) = (best.known.len(), agent.known.len());
                return Err(format!(
                    "agents {first} and {peer} know different sets of rumours ({most} and {fewer})"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Settings;

    #[test]
    fn each_checker_finds_an_agent_that_breaks_its_rule() {
        let found = |flaw| {
            let outcome = run_service(&mut Rumours { flaw }, &FloodScenario.default_plan(), None);
            outcome.violation.map(|violation| violation.checker)
        };
        assert_eq!(found(None), None);
        assert_eq!(found(Some(Flaw::Garbles)), Some("invented"));
        assert_eq!(found(Some(Flaw::Silent)), Some("agreement"));
    }

    #[test]
    fn every_agent_has_ten_neighbours_or_all_others() {
        for count in [1, 2, 3, 10, 11, 12, 13, 100, 1_001] {
            let mut world = World::new(Settings::new(1, Carrier::Stream));
            for _ in 0..count {
                world.add(Flood::default());
            }
            connect(&mut world, 7);
            for peer in world.peers() {
                assert_eq!(
                    world.links_of(peer).count(),
                    NEIGHBOURS.min(count - 1) as usize,
                    "{peer} of {count}"
                );
            }
        }
    }
}
