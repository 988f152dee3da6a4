//! The scenario `chain`: [chain replication](crate::chain) servers, and a master (the test driver) that
//! crashes them, starts new ones, and sends updates and queries.
//!
//! Chain replication assumes fail-stop servers and reliable links, so the only faults are permanent crashes,
//! pauses and stalled links. The master changes the chain only after all live servers know of the previous
//! change.

use std::collections::{BTreeSet, VecDeque};

use ovid_agent::rng::{Probability, Rng};
use ovid_agent::sorted::{SortedMap, SortedSet};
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
        "chain replication: linearizable, and no acknowledged update is lost while one server survives"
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
    /// The target number of live servers.
    servers: usize,
    flaw: Option<Flaw>,
    /// Whether the master crashes servers.
    kills: bool,
    /// The server that has been told to crash at its next update.
    crash_pending: Option<Peer>,
}

/// The number of songs, kept small so that operations conflict.
const SONGS: u64 = 3;

impl Master {
    fn new(plan: &Plan, flaw: Option<Flaw>) -> Self {
        let kills = plan.faults.contains(&Fault::Crash);
        Self { servers: plan.servers as usize, flaw, kills, crash_pending: None }
    }

    fn add_server(&mut self, world: &mut World<Chain>) {
        let id = Peer(u32::try_from(world.peers().count()).expect("the server count fits in u32"));
        let others: Vec<Peer> = world.peers().filter(|&peer| world.is_alive(peer)).collect();
        let server = self.make(id, 0);
        world.add(server);
        for other in others {
            world.link(other, id);
        }
    }

    /// Crashes or adds a server, provided that all servers know of the previous change. At least one server
    /// with the history stays alive.
    fn change_chain(&mut self, world: &mut World<Chain>, live: &[Peer], rng: &mut Rng) {
        let knows_all =
            |&peer: &Peer| world.agent(peer).is_some_and(|server| server.others.len() + 1 == live.len());
        if self.crash_pending.is_some() || !live.iter().all(knows_all) {
            return;
        }
        let crashes = ["crash", "crashAfterReceiving", "crashAfterSending"];
        if rng.below(2) == 0 && live.len() < self.servers {
            self.add_server(world);
        } else if self.kills
            && members(world).count() > 1
            && let (Some(&peer), Some(verb)) = (rng.pick(live), rng.pick(&crashes))
        {
            self.crash_pending = Some(peer);
            world.command(peer, Session(0), verb);
        }
    }

    /// If a server has stopped on the master's command, crashes its simulated process, so that the other
    /// servers detect the failure.
    fn reap_stopped(&mut self, world: &mut World<Chain>) {
        if let Some(peer) =
            self.crash_pending.filter(|&peer| world.agent(peer).is_none_or(|server| server.has_stopped))
        {
            world.crash(peer);
            self.crash_pending = None;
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
        self.reap_stopped(world);
        let live: Vec<Peer> = world.peers().filter(|&peer| world.is_alive(peer)).collect();
        if rng.chance(Probability::percent(20)) {
            self.change_chain(world, &live, rng);
        }
        let (Some(&tail), Some(&head)) = (live.first(), live.last()) else { return };
        let song = rng.below(SONGS);
        match rng.below(20) {
            0..7 => world.command(head, Session(0), &format!("add song{song} url{step}")),
            7..9 => world.command(head, Session(0), &format!("delete song{song}")),
            9 => world.command(head, Session(0), "snapshot"),
            10..18 => world.command(tail, Session(0), &format!("get song{song}")),
            // Simulate a client that queries the wrong server.
            _ => world.command(head, Session(0), &format!("get song{song}")),
        };
    }

    /// If a server has been told to crash but has not done so yet, crashes it now, so that it cannot crash
    /// after the workload has ended.
    fn last_act(&mut self, world: &mut World<Chain>) {
        self.crash_pending.take().into_iter().for_each(|peer| world.crash(peer));
    }

    fn checkers(&mut self) -> Vec<Box<dyn Checker<Chain>>> {
        vec![
            Box::new(Propagation::default()),
            Box::new(Lost::default()),
            Box::new(Linearizable::default()),
            Box::new(Progress),
        ]
    }

    /// Stops the simulator from injecting crashes, because it would restart the servers afterwards. The
    /// master crashes them permanently instead.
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
    received: SortedMap<Peer, usize>,
}

impl Checker<Chain> for Propagation {
    fn name(&self) -> &'static str {
        "propagation"
    }

    fn check(&mut self, world: &World<Chain>) -> Result<(), String> {
        let received: SortedMap<Peer, usize> =
            members(world).map(|(peer, server)| (peer, server.history.len())).collect();
        if received == self.received {
            return Ok(());
        }
        self.received = received;
        for ((lower, server), (higher, predecessor)) in members(world).zip(members(world).skip(1)) {
            if !predecessor.history.starts_with(&server.history) {
                let (received, more) = (server.history.len(), predecessor.history.len());
                return Err(format!(
                    "the {received} updates of server {lower} are not a prefix of the {more} updates of its \
                     predecessor {higher}"
                ));
            }
        }
        Ok(())
    }
}

/// No acknowledged update is lost: every live server has it.
#[derive(Default)]
struct Lost {
    /// The unacknowledged updates, by the server to which they were submitted.
    asked: SortedMap<Peer, VecDeque<Update>>,
    acknowledged: Vec<Update>,
}

impl Checker<Chain> for Lost {
    fn name(&self) -> &'static str {
        "lost"
    }

    fn check(&mut self, world: &World<Chain>) -> Result<(), String> {
        for (peer, line) in accepted(world) {
            let update = Update::from_command(line).filter(|update| *update != Update::Snapshot);
            self.asked.entry(peer).or_default().extend(update);
        }
        for peer in acknowledging(world) {
            let asked = self.asked.get_mut(&peer).and_then(VecDeque::pop_front);
            self.acknowledged.push(asked.ok_or("a server acknowledged an update that no client submitted")?);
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

/// The client history is linearizable.
#[derive(Default)]
struct Linearizable {
    histories: Histories,
    songs: SortedSet<String>,
    updates: SortedMap<Peer, VecDeque<Asked>>,
    queries: SortedMap<(Peer, Request), Asked>,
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
                // Model the initial state, in which the song is absent.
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
                // Other commands need no record: they either were rejected, or neither read nor write a song.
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

/// The commands that were not rejected, each with its server.
fn accepted(world: &World<Chain>) -> impl Iterator<Item = (Peer, &str)> {
    let told = world.happened().told.iter().filter(|told| told.request.is_none());
    told.map(|told| (told.to, &*told.line))
}

/// The servers that have just acknowledged an update, one item per acknowledgement.
fn acknowledging(world: &World<Chain>) -> impl Iterator<Item = Peer> {
    world.happened().said.iter().filter(|said| said.line == "ack commit").map(|said| said.from)
}

/// Liveness: all live servers end up with the same, fully acknowledged history.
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
                    "server {peer} has acknowledgements for only {acknowledged} of {longest} updates"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first checker that reports a violation with any of the first 50 seeds.
    fn found(flaw: Option<Flaw>) -> Option<&'static str> {
        (0..50).find_map(|seed| {
            let plan = Plan { seed, wire: seed % 2 == 0, ..ChainScenario.default_plan() };
            let violation = run_service(&mut Master::new(&plan, flaw), &plan, None).violation;
            violation.map(|violation| violation.checker)
        })
    }

    #[test]
    fn each_checker_detects_an_injected_bug() {
        assert_eq!(found(None), None);
        assert_eq!(found(Some(Flaw::Empty)), Some("propagation"));
        assert_eq!(found(Some(Flaw::Hasty)), Some("lost"));
        assert_eq!(found(Some(Flaw::Dirty)), Some("linearizable"));
        assert_eq!(found(Some(Flaw::Careless)), Some("progress"));
    }
}
