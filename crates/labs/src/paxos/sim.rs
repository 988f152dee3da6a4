//! The scenario `paxos`: the chat servers of [`agents::paxos`](crate::paxos), and a master that gives them
//! messages, repeats some of them at other servers, and kills servers in the middle of a phase.
//!
//! The paper's model: servers crash and start again with what their disk has kept, and messages are lost, repeated or
//! late. So all faults may occur that a log on a disk survives.

mod exploring;

use std::collections::{BTreeMap, BTreeSet};

use ovid_agent::rng::{Probability, Rng};
use ovid_agent::{Peer, Port, Session};
use ovid_sim::{
    Carrier, Checker, Exploration, FailureModel, Fault, Outcome, Plan, Scenario, Service, World, explore,
    run_service,
};
use ovid_trace::Event;

use self::exploring::Rivals;
use super::{Ballot, Chat, Flaw, Paxos, Slot, Value};

/// The scenario `paxos`.
#[derive(Clone, Copy, Debug, Default)]
pub struct PaxosScenario;

impl Scenario for PaxosScenario {
    fn name(&self) -> &'static str {
        "paxos"
    }

    fn about(&self) -> &'static str {
        "the lab's chat with one order of messages: one value a slot, nothing chosen is lost, each message once"
    }

    /// Short runs: the checkers look at the whole log after each new record.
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
        Some(explore(&Rivals { servers: plan.servers, flaw: None }, plan, depth))
    }
}

pub struct ChatServers {
    servers: u32,
    flaw: Option<Flaw>,
    /// Whether the master kills servers.
    kills: bool,
    messages: u64,
    /// The servers that the master has killed and not started again.
    dead: BTreeSet<Peer>,
    /// The servers that were told to die when they send a certain message.
    doomed: BTreeSet<Peer>,
}

/// The commands after which a server dies when it has sent a certain message.
const CRASHES: [&str; 5] = ["crashP1a", "crashP2a", "crashDecision", "crashAfterP1b", "crashAfterP2b"];

impl ChatServers {
    pub fn new(plan: &Plan, flaw: Option<Flaw>) -> Self {
        let kills = plan.faults.contains(&Fault::Crash);
        Self {
            servers: plan.servers,
            flaw,
            kills,
            messages: 0,
            dead: BTreeSet::new(),
            doomed: BTreeSet::new(),
        }
    }

    /// Starts the servers again that the master has killed, each with this probability.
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
        // Only a minority is killed, as otherwise there would hardly ever be a majority.
        let may_kill = self.kills && self.dead.len() < peers.len() / 2;
        if rng.chance(Probability::percent(10)) && may_kill {
            let some: Vec<String> = peers.iter().map(Peer::to_string).filter(|_| rng.below(2) == 0).collect();
            self.doomed.insert(peer);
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

    /// A value that was accepted, but whose leader has died, comes to light when another server leads.
    fn last_act(&mut self, world: &mut World<Paxos>) {
        for peer in std::mem::take(&mut self.doomed) {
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
            Box::new(Chosen { majority, votes: BTreeMap::new(), chosen: BTreeMap::new() }),
            Box::new(Order::default()),
            Box::new(Progress),
        ]
    }
}

/// At most one value is chosen for a slot, and servers believe only in chosen values.
struct Chosen {
    majority: usize,
    votes: BTreeMap<(Slot, Ballot), BTreeSet<Peer>>,
    chosen: BTreeMap<Slot, Value>,
}

impl Checker<Paxos> for Chosen {
    fn name(&self) -> &'static str {
        "chosen"
    }

    fn check(&mut self, world: &World<Paxos>) -> Result<(), String> {
        // Without a new record on a disk there is no new acceptance or decision.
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
                        "server {peer} believes in {value:?} for slot {slot}, which was not chosen"
                    ));
                }
            }
        }
        Ok(())
    }
}

/// The logs of all servers are prefixes of one order, which has each message once. A crash takes nothing from them.
#[derive(Default)]
struct Order {
    order: Vec<Chat>,
    ids: BTreeSet<String>,
    shown: BTreeMap<Peer, usize>,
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
                    "server {peer} shows {} messages, and had shown {shown}",
                    server.log.len()
                ));
            }
            for (place, chat) in server.log.iter().enumerate().skip(*shown) {
                match self.order.get(place) {
                    None if !self.ids.insert(chat.id.clone()) => {
                        return Err(format!("server {peer} shows message {} twice", chat.id));
                    }
                    None => self.order.push(chat.clone()),
                    Some(other) if other == chat => {}
                    Some(other) => {
                        return Err(format!(
                            "message {place} of server {peer} is {chat:?}, and elsewhere {other:?}"
                        ));
                    }
                }
            }
            *shown = server.log.len();
        }
        Ok(())
    }
}

/// In the end all messages of living servers are acknowledged, and all servers show the same log.
struct Progress;

impl Checker<Paxos> for Progress {
    fn name(&self) -> &'static str {
        "progress"
    }

    fn settled(&mut self, world: &World<Paxos>) -> Result<(), String> {
        let servers = || world.peers().filter_map(|peer| Some((peer, world.agent(peer)?)));
        if let Some((peer, server)) = servers().find(|(_, server)| !server.waiting.is_empty()) {
            return Err(format!("server {peer} has not acknowledged {:?}", server.waiting.keys()));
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

    /// The first checker that fails in runs with the first seeds.
    fn found(flaw: Option<Flaw>, carrier: Carrier) -> Option<&'static str> {
        (0..20).find_map(|seed| {
            let (wire, faults) = (seed % 2 == 0, carrier.faults());
            let plan = Plan { servers: 3, seed, wire, carrier, faults, ..PaxosScenario.default_plan() };
            let violation = run_service(&mut ChatServers::new(&plan, flaw), &plan, None).violation;
            violation.map(|violation| violation.checker)
        })
    }

    #[test]
    fn each_checker_finds_a_server_that_breaks_its_rule() {
        for carrier in [Carrier::Stream, Carrier::Datagram] {
            assert_eq!(found(None, carrier), None);
            assert_eq!(found(Some(Flaw::Forgetful), carrier), Some("order"));
            assert_eq!(found(Some(Flaw::Careless), carrier), Some("chosen"));
            assert_eq!(found(Some(Flaw::Minority), carrier), Some("chosen"));
            assert_eq!(found(Some(Flaw::Hasty), carrier), Some("order"));
            assert_eq!(found(Some(Flaw::Repeating), carrier), Some("order"));
        }
        // Links keep the order of messages, so only a network that loses single ones leaves gaps in the log.
        assert_eq!(found(Some(Flaw::Skipping), Carrier::Datagram), Some("progress"));
    }
}
