//! The scenario `chain`: the servers of [`agents::chain`](crate::chain), and a master that lets them crash,
//! starts new ones, and uses the living ones.
//!
//! The paper's model: a server that crashes stays dead, all others notice, and links lose nothing. So the only faults
//! are such crashes, pauses, and links that carry nothing for a while. The master changes the chain only when all
//! living servers know of the last change.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ovid_agent::rng::{Probability, Rng};
use ovid_agent::{Peer, Request, Session};
use ovid_sim::histories::{Asked, Histories};
use ovid_sim::{Carrier, Checker, Fault, Outcome, Plan, Scenario, Service, Severity, World, run_service};
use ovid_trace::Event;

use super::{Chain, Flaw, Update};

/// The scenario `chain`.
#[derive(Clone, Copy, Debug, Default)]
pub struct ChainScenario;

impl Scenario for ChainScenario {
    fn name(&self) -> &'static str {
        "chain"
    }

    fn about(&self) -> &'static str {
        "chain replication: linearizable, and no acknowledged update is lost while one server lives"
    }

    fn carriers(&self) -> &'static [Carrier] {
        &[Carrier::Stream]
    }

    fn faults(&self, _: Carrier) -> BTreeSet<Fault> {
        [Fault::Stall, Fault::Pause, Fault::Crash].into()
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        run_service(&mut Master::new(plan, None), plan, trace)
    }
}

struct Master {
    /// The number of living servers that it aims at.
    servers: usize,
    flaw: Option<Flaw>,
    /// Whether servers crash.
    kills: bool,
    /// The server that has an order to crash at the next update.
    doomed: Option<Peer>,
}

/// The number of songs. It is small, so that users access the same ones.
const SONGS: u64 = 3;

impl Master {
    fn new(plan: &Plan, flaw: Option<Flaw>) -> Self {
        let kills = plan.faults.contains(&Fault::Crash);
        Self { servers: plan.servers as usize, flaw, kills, doomed: None }
    }

    fn add_server(&mut self, world: &mut World<Chain>) {
        let id = Peer(u32::try_from(world.peers().count()).expect("a few servers"));
        let others: Vec<Peer> = world.peers().filter(|&peer| world.is_alive(peer)).collect();
        let server = self.make(id, 0);
        world.add(server);
        for other in others {
            world.link(other, id);
        }
    }

    /// Lets a server crash or adds one, if all servers know of the last change. One server with the history stays alive.
    fn change_chain(&mut self, world: &mut World<Chain>, living: &[Peer], rng: &mut Rng) {
        let knows_all =
            |&peer: &Peer| world.agent(peer).is_some_and(|server| server.others.len() + 1 == living.len());
        if self.doomed.is_some() || !living.iter().all(knows_all) {
            return;
        }
        let crashes = ["crash", "crashAfterReceiving", "crashAfterSending"];
        if rng.below(2) == 0 && living.len() < self.servers {
            self.add_server(world);
        } else if self.kills
            && members(world).count() > 1
            && let (Some(&peer), Some(verb)) = (rng.pick(living), rng.pick(&crashes))
        {
            self.doomed = Some(peer);
            world.command(peer, Session(0), verb);
        }
    }

    /// A server that the master has stopped is dead: the others notice.
    fn bury(&mut self, world: &mut World<Chain>) {
        if let Some(peer) =
            self.doomed.filter(|&peer| world.agent(peer).is_none_or(|server| server.has_stopped))
        {
            world.crash(peer);
            self.doomed = None;
        }
    }
}

impl Service for Master {
    type Agent = Chain;

    fn make(&mut self, peer: Peer, _: u64) -> Chain {
        Chain::new(peer.0, self.flaw)
    }

    fn build(&mut self, world: &mut World<Chain>, _: &Plan) {
        self.add_server(world);
    }

    fn act(&mut self, world: &mut World<Chain>, step: u64, rng: &mut Rng) {
        self.bury(world);
        let living: Vec<Peer> = world.peers().filter(|&peer| world.is_alive(peer)).collect();
        if rng.chance(Probability::percent(20)) {
            self.change_chain(world, &living, rng);
        }
        let (Some(&tail), Some(&head)) = (living.first(), living.last()) else { return };
        let song = rng.below(SONGS);
        match rng.below(20) {
            0..7 => world.command(head, Session(0), &format!("add song{song} url{step}")),
            7..9 => world.command(head, Session(0), &format!("delete song{song}")),
            9 => world.command(head, Session(0), "snapshot"),
            10..18 => world.command(tail, Session(0), &format!("get song{song}")),
            // A user who does not know the tail.
            _ => world.command(head, Session(0), &format!("get song{song}")),
        };
    }

    /// A server that has an order to crash would do so when nobody else changes the chain any more.
    fn last_act(&mut self, world: &mut World<Chain>) {
        self.doomed.take().into_iter().for_each(|peer| world.crash(peer));
    }

    fn checkers(&mut self) -> Vec<Box<dyn Checker<Chain>>> {
        vec![
            Box::new(Propagation::default()),
            Box::new(Lost::default()),
            Box::new(Linearizable::default()),
            Box::new(Progress),
        ]
    }

    /// The master lets servers crash, as they do not start again.
    fn severity(&self, plan: &Plan) -> Severity {
        Severity { crashed_max: 0, ..Severity::of(plan) }
    }
}

/// The servers that belong to the chain, from the tail to the head.
fn members(world: &World<Chain>) -> impl Iterator<Item = (Peer, &Chain)> {
    let servers = world.peers().filter_map(|peer| Some((peer, world.agent(peer)?)));
    servers.filter(|(_, server)| server.is_member && !server.has_stopped)
}

/// The update propagation invariant: the history of a server is a prefix of its predecessor's.
#[derive(Default)]
struct Propagation {
    received: BTreeMap<Peer, usize>,
}

impl Checker<Chain> for Propagation {
    fn name(&self) -> &'static str {
        "propagation"
    }

    fn check(&mut self, world: &World<Chain>) -> Result<(), String> {
        let received: BTreeMap<Peer, usize> =
            members(world).map(|(peer, server)| (peer, server.history.len())).collect();
        if received == self.received {
            return Ok(());
        }
        self.received = received;
        for ((lower, server), (higher, predecessor)) in members(world).zip(members(world).skip(1)) {
            if !predecessor.history.starts_with(&server.history) {
                let (received, more) = (server.history.len(), predecessor.history.len());
                return Err(format!(
                    "the {received} updates of server {lower} are not the first of the {more} of its predecessor {higher}"
                ));
            }
        }
        Ok(())
    }
}

/// Every server that lives has every acknowledged update.
#[derive(Default)]
struct Lost {
    /// The updates that are not acknowledged yet, by the server that was asked for them.
    asked: BTreeMap<Peer, VecDeque<Update>>,
    acknowledged: Vec<Update>,
}

impl Checker<Chain> for Lost {
    fn name(&self) -> &'static str {
        "lost"
    }

    fn check(&mut self, world: &World<Chain>) -> Result<(), String> {
        for (peer, line) in accepted(world) {
            let update = Update::of_command(line).filter(|update| *update != Update::Snapshot);
            self.asked.entry(peer).or_default().extend(update);
        }
        for peer in acknowledging(world) {
            let asked = self.asked.get_mut(&peer).and_then(VecDeque::pop_front);
            self.acknowledged.push(asked.ok_or("an update is acknowledged that nobody has asked for")?);
            self.settled(world)?;
        }
        Ok(())
    }

    fn settled(&mut self, world: &World<Chain>) -> Result<(), String> {
        for (peer, server) in members(world) {
            if let Some(update) = self.acknowledged.iter().find(|update| !server.history.contains(update)) {
                return Err(format!("{update:?} is acknowledged, but server {peer} does not have it"));
            }
        }
        Ok(())
    }
}

/// What the users see is what a single table would show that handles one operation at a time.
#[derive(Default)]
struct Linearizable {
    histories: Histories,
    songs: BTreeSet<String>,
    updates: BTreeMap<Peer, VecDeque<Asked>>,
    queries: BTreeMap<(Peer, Request), Asked>,
}

impl Checker<Chain> for Linearizable {
    fn name(&self) -> &'static str {
        "linearizable"
    }

    fn check(&mut self, world: &World<Chain>) -> Result<(), String> {
        for told in &world.happened().told {
            let (verb, song) = told.line.split_once(' ').unwrap_or_default();
            let song = song.split(' ').next().unwrap_or_default();
            if !song.is_empty() && self.songs.insert(song.to_owned()) {
                // In the beginning there is no song.
                if let Some(asked) = self.histories.ask(&format!("put {song} NONE")) {
                    self.histories.answer(&asked, "ok");
                }
            }
            match (verb, told.request) {
                ("get", Some(request)) => {
                    let asked = self.histories.ask(&told.line);
                    self.queries.extend(asked.map(|asked| ((told.to, request), asked)));
                }
                ("add" | "delete", None) => {
                    let put = told.line.replace("add", "put");
                    let put = if verb == "add" { put } else { format!("put {song} NONE") };
                    self.updates.entry(told.to).or_default().extend(self.histories.ask(&put));
                }
                // It was refused.
                _ => {}
            }
        }
        for peer in acknowledging(world) {
            if let Some(asked) = self.updates.get_mut(&peer).and_then(VecDeque::pop_front) {
                self.histories.answer(&asked, "ok");
            }
        }
        for answer in &world.happened().answers {
            if let Some(asked) = self.queries.remove(&(answer.from, answer.to)) {
                self.histories.answer(&asked, &answer.line.replace("resp", "value"));
            }
        }
        self.histories.check(false)
    }

    fn settled(&mut self, _: &World<Chain>) -> Result<(), String> {
        self.histories.check(true)
    }

    fn undecided(&self) -> Option<String> {
        self.histories.undecided()
    }
}

/// The commands that servers have not refused, with their receivers.
fn accepted(world: &World<Chain>) -> impl Iterator<Item = (Peer, &str)> {
    let told = world.happened().told.iter().filter(|told| told.request.is_none());
    told.map(|told| (told.to, &*told.line))
}

/// The servers that have acknowledged an update, once for each.
fn acknowledging(world: &World<Chain>) -> impl Iterator<Item = Peer> {
    world.happened().said.iter().filter(|said| said.line == "ack commit").map(|said| said.from)
}

/// In the end all living servers have the same history, and all of it is acknowledged.
struct Progress;

impl Checker<Chain> for Progress {
    fn name(&self) -> &'static str {
        "progress"
    }

    fn settled(&mut self, world: &World<Chain>) -> Result<(), String> {
        let longest = members(world).map(|(_, server)| server.history.len()).max().unwrap_or(0);
        for peer in world.peers().filter(|&peer| world.is_alive(peer)) {
            let Some(server) = world.agent(peer) else { continue };
            if !server.is_member || server.acknowledged < longest {
                let acknowledged = server.acknowledged;
                return Err(format!(
                    "server {peer} knows {acknowledged} of {longest} updates as acknowledged"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first checker that fails in runs with the first seeds.
    fn found(flaw: Option<Flaw>) -> Option<&'static str> {
        (0..50).find_map(|seed| {
            let plan = Plan { seed, wire: seed % 2 == 0, ..ChainScenario.default_plan() };
            let violation = run_service(&mut Master::new(&plan, flaw), &plan, None).violation;
            violation.map(|violation| violation.checker)
        })
    }

    #[test]
    fn each_checker_finds_a_server_that_breaks_its_rule() {
        assert_eq!(found(None), None);
        assert_eq!(found(Some(Flaw::Empty)), Some("propagation"));
        assert_eq!(found(Some(Flaw::Hasty)), Some("lost"));
        assert_eq!(found(Some(Flaw::Dirty)), Some("linearizable"));
        assert_eq!(found(Some(Flaw::Careless)), Some("progress"));
    }
}
