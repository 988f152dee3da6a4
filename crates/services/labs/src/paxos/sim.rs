//! The scenario `paxos`: [Paxos](crate::paxos) chat servers, and a master (the test driver) that submits
//! messages, resubmits some of them to other servers, and kills servers in the middle of a phase.
//!
//! Paxos assumes that servers crash and restart with their durable state, and that messages may be lost,
//! duplicated or delayed. The scenario therefore allows every fault that leaves the durable records intact.

mod model;

use ovid_agent::rng::{Probability, Rng};
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::{Peer, Port, Session};
use ovid_sim::{
    Carrier, Checker, Exploration, FailureModel, Fault, Outcome, Plan, Scenario, Service, World, explore,
    run_service,
};
use ovid_trace::Event;

use self::model::CompetingLeaders;
use super::{Ballot, Chat, Flaw, Paxos, Slot, Value};

/// The scenario `paxos`.
#[derive(Clone, Copy, Debug, Default)]
pub struct PaxosScenario;

impl Scenario for PaxosScenario {
    fn name(&self) -> &'static str {
        "paxos"
    }

    fn about(&self) -> &'static str {
        "the Paxos lab: one value per slot, no chosen value lost, no message duplicated"
    }

    /// Runs are short because the checkers scan the whole log after each new record.
    fn default_plan(&self) -> Plan {
        let carrier = Carrier::Stream;
        Plan {
            servers: 5,
            seed: 1,
            faults: self.faults(carrier),
            steps: 100,
            carrier,
            failure_model: FailureModel::Rst,
            wire: false,
        }
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        run_service(&mut ChatServers::new(plan, None), plan, trace)
    }

    fn explore(&self, plan: &Plan, depth: u32) -> Option<Exploration> {
        Some(explore(&CompetingLeaders { servers: plan.servers, flaw: None }, plan, depth))
    }
}

pub struct ChatServers {
    servers: u32,
    flaw: Option<Flaw>,
    /// Whether the master kills servers.
    kills: bool,
    messages: u64,
    /// The servers that the master has killed and not yet restarted.
    dead: SortedSet<Peer>,
    /// The servers with a pending crash command.
    crash_pending: SortedSet<Peer>,
}

/// The commands that crash a server after it sends a certain message.
const CRASHES: [&str; 5] = ["crashP1a", "crashP2a", "crashDecision", "crashAfterP1b", "crashAfterP2b"];

impl ChatServers {
    pub fn new(plan: &Plan, flaw: Option<Flaw>) -> Self {
        let kills = plan.faults.contains(&Fault::Crash);
        Self {
            servers: plan.servers,
            flaw,
            kills,
            messages: 0,
            dead: SortedSet::new(),
            crash_pending: SortedSet::new(),
        }
    }

    /// Restarts each killed server with the given probability.
    fn restart(&mut self, world: &mut World<Paxos>, rng: &mut Rng, probability: Probability) {
        for peer in std::mem::take(&mut self.dead) {
            if rng.chance(probability) {
                let server = self.make(peer, world.seed_for(peer));
                world.restart(peer, server);
            } else {
                self.dead.insert(peer);
            }
        }
    }
}

impl Service for ChatServers {
    type Agent = Paxos;

    fn make(&mut self, peer: Peer, _: u64) -> Paxos {
        Paxos::new(peer.0, self.servers, self.flaw)
    }

    fn build(&mut self, world: &mut World<Paxos>, plan: &Plan) {
        for peer in (0..plan.servers).map(Peer) {
            let server = self.make(peer, 0);
            world.add(server);
            world.give_log(peer);
        }
        for peer in world.peers() {
            for other in world.peers().filter(|&other| other != peer) {
                world.link(peer, other);
                world.route(peer, &format!("server-{other}"), &[(other, Port(1))]);
            }
        }
    }

    fn act(&mut self, world: &mut World<Paxos>, _: u64, rng: &mut Rng) {
        self.restart(world, rng, Probability::percent(20));
        let peers: Vec<Peer> = world.peers().collect();
        let Some(&peer) = rng.pick(&peers) else { return };
        // Keep a majority alive. Otherwise there would rarely be a quorum.
        let may_kill = self.kills && self.dead.len() < peers.len() / 2;
        if rng.chance(Probability::percent(10)) && may_kill {
            let some: Vec<String> = peers.iter().map(Peer::to_string).filter(|_| rng.below(2) == 0).collect();
            self.crash_pending.insert(peer);
            let verb = CRASHES[rng.index(CRASHES.len())];
            world.command(peer, Session(0), &format!("{verb} {}", some.join(" ")));
        }
        for _ in 0..=rng.below(3) {
            let is_repeated = self.messages > 0 && rng.chance(Probability::percent(20));
            let number = if is_repeated { rng.below(self.messages) } else { self.messages };
            self.messages += u64::from(!is_repeated);
            world.command(peer, Session(0), &format!("msg {number} m{number}"));
        }
        for peer in peers {
            if world.agent(peer).is_some_and(|server| !server.is_running) {
                world.crash(peer);
                self.dead.insert(peer);
            }
        }
    }

    /// Makes every server become the leader once more. This recovers any value whose leader crashed after
    /// some acceptors had accepted it.
    fn last_act(&mut self, world: &mut World<Paxos>) {
        for peer in std::mem::take(&mut self.crash_pending) {
            world.crash(peer);
            self.dead.insert(peer);
        }
        self.restart(world, &mut Rng::new(0), Probability::ALWAYS);
        for peer in world.peers() {
            world.command(peer, Session(0), &format!("msg last-{peer} bye"));
        }
    }

    fn checkers(&mut self) -> Vec<Box<dyn Checker<Paxos>>> {
        let majority = self.servers as usize / 2 + 1;
        vec![
            Box::new(Chosen { majority, votes: SortedMap::new(), chosen: SortedMap::new() }),
            Box::new(Order::default()),
            Box::new(Progress),
        ]
    }
}

/// At most one value is chosen per slot, and servers learn only chosen values.
struct Chosen {
    majority: usize,
    votes: SortedMap<(Slot, Ballot), SortedSet<Peer>>,
    chosen: SortedMap<Slot, Value>,
}

impl Checker<Paxos> for Chosen {
    fn name(&self) -> &'static str {
        "chosen"
    }

    fn check(&mut self, world: &World<Paxos>) -> Result<(), String> {
        // Acceptances and decisions change only when a record is committed to disk.
        for &(peer, _) in &world.happened().committed {
            let Some(server) = world.agent(peer) else { continue };
            for (&slot, proposal) in &server.accepted {
                let votes = self.votes.entry((slot, proposal.ballot)).or_default();
                if !votes.insert(peer) || votes.len() < self.majority {
                    continue;
                }
                let chosen = self.chosen.entry(slot).or_insert_with(|| proposal.value.clone());
                if *chosen != proposal.value {
                    let second = &proposal.value;
                    return Err(format!("{chosen:?} was chosen for slot {slot}, and later {second:?}"));
                }
            }
            for (slot, value) in &server.decisions {
                if self.chosen.get(slot) != Some(value) {
                    return Err(format!(
                        "server {peer} learned {value:?} for slot {slot}, which was not chosen"
                    ));
                }
            }
        }
        Ok(())
    }
}

/// All logs are prefixes of one sequence without duplicates, and no log shrinks in a crash.
#[derive(Default)]
struct Order {
    order: Vec<Chat>,
    ids: SortedSet<String>,
    shown: SortedMap<Peer, usize>,
}

impl Checker<Paxos> for Order {
    fn name(&self) -> &'static str {
        "order"
    }

    fn check(&mut self, world: &World<Paxos>) -> Result<(), String> {
        for &peer in &world.happened().touched {
            let Some(server) = world.agent(peer) else { continue };
            let shown = self.shown.entry(peer).or_default();
            if server.log.len() < *shown {
                return Err(format!(
                    "server {peer} shows {} messages, but previously showed {shown}",
                    server.log.len()
                ));
            }
            for (index, chat) in server.log.iter().enumerate().skip(*shown) {
                match self.order.get(index) {
                    None if !self.ids.insert(chat.id.clone()) => {
                        return Err(format!("server {peer} shows message {} twice", chat.id));
                    }
                    None => self.order.push(chat.clone()),
                    Some(other) if other == chat => {}
                    Some(other) => {
                        return Err(format!(
                            "message {index} of server {peer} is {chat:?}, but another server has {other:?}"
                        ));
                    }
                }
            }
            *shown = server.log.len();
        }
        Ok(())
    }
}

/// Liveness: every message submitted to a live server is acknowledged, and all servers end up with the same
/// log.
struct Progress;

impl Checker<Paxos> for Progress {
    fn name(&self) -> &'static str {
        "progress"
    }

    fn settled(&mut self, world: &World<Paxos>) -> Result<(), String> {
        let servers = || world.peers().filter_map(|peer| Some((peer, world.agent(peer)?)));
        if let Some((peer, server)) = servers().find(|(_, server)| !server.waiting.is_empty()) {
            return Err(format!(
                "server {peer} has not acknowledged {:?}",
                server.waiting.keys().collect::<Vec<_>>()
            ));
        }
        let longest = servers().map(|(_, server)| server.log.len()).max().unwrap_or(0);
        match servers().find(|(_, server)| server.log.len() < longest) {
            Some((peer, server)) => {
                Err(format!("server {peer} shows {} of {longest} messages", server.log.len()))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first checker that reports a violation with any of the first 20 seeds.
    fn found(flaw: Option<Flaw>, carrier: Carrier) -> Option<&'static str> {
        (0..20).find_map(|seed| {
            let (wire, faults) = (seed % 2 == 0, carrier.faults());
            let plan = Plan { servers: 3, seed, wire, carrier, faults, ..PaxosScenario.default_plan() };
            let violation = run_service(&mut ChatServers::new(&plan, flaw), &plan, None).violation;
            violation.map(|violation| violation.checker)
        })
    }

    #[test]
    fn each_checker_detects_an_injected_bug() {
        for carrier in [Carrier::Stream, Carrier::Datagram] {
            assert_eq!(found(None, carrier), None);
            assert_eq!(found(Some(Flaw::Forgetful), carrier), Some("order"));
            assert_eq!(found(Some(Flaw::Careless), carrier), Some("chosen"));
            assert_eq!(found(Some(Flaw::Minority), carrier), Some("chosen"));
            assert_eq!(found(Some(Flaw::Hasty), carrier), Some("order"));
            assert_eq!(found(Some(Flaw::Repeating), carrier), Some("order"));
        }
        // Test this bug only with datagrams, because it needs a gap in the log. Only the loss of individual
        // datagrams creates gaps, since streams deliver in order.
        assert_eq!(found(Some(Flaw::Skipping), Carrier::Datagram), Some("progress"));
    }
}
