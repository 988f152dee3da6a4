//! The lab *three-phase commit*: servers that crash at any moment, all of them if need be.
//!
//! **Faults.** Three-phase commit needs links that go down only when the other side has crashed. So links stall and servers pause, but no link breaks between
//! living servers. The agent's test `a_partition_is_too_much_for_it` shows what happens otherwise: both sides go on alone, and changes are lost.

mod exploring;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ovid_agent::rng::{Probability, Rng};
use ovid_agent::time::Time;
use ovid_agent::{Peer, Session};
use ovid_sim::{
    Carrier, Checker, Delay, Exploration, FailureModel, Fault, Outcome, Plan, Scenario, Service, Settings,
    Severity, World, explore, run_service, stepping,
};
use ovid_trace::Event;

use self::exploring::Changes;
use super::{Change, Commit, Flaw, Open, State};

/// The scenario `commit`.
#[derive(Clone, Copy, Debug, Default)]
pub struct CommitScenario;

impl Scenario for CommitScenario {
    fn name(&self) -> &'static str {
        "commit"
    }

    fn about(&self) -> &'static str {
        "the lab three-phase commit: a playlist whose changes all servers make, or none"
    }

    fn carriers(&self) -> &'static [Carrier] {
        &[Carrier::Stream]
    }

    fn faults(&self, _: Carrier) -> BTreeSet<Fault> {
        [Fault::Stall, Fault::Pause, Fault::Crash, Fault::Torn].into()
    }

    fn servers_max(&self) -> u32 {
        100
    }

    fn default_plan(&self) -> Plan {
        let faults = self.faults(Carrier::Stream);
        let (carrier, failure_model) = (Carrier::Stream, FailureModel::Rst);
        Plan { servers: 4, seed: 1, faults, steps: 80, carrier, failure_model, wire: false }
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        run_service(&mut Playlists::new(plan, None), plan, trace)
    }

    fn explore(&self, plan: &Plan, depth: u32) -> Option<Exploration> {
        let servers = u16::try_from(plan.servers).expect("few servers");
        Some(explore(&Changes { servers, flaw: None }, plan, depth))
    }
}

/// The servers of the lab, with their masters.
#[derive(Debug)]
struct Playlists {
    servers: u16,
    flaw: Option<Flaw>,
    /// Servers that wait for nothing but crashed ones may be checked for blocking.
    only_crashes: bool,
    /// Whether a person may delay messages besides.
    has_edits: bool,
    /// Whether masters make servers crash.
    crashes: bool,
    /// Servers that have crashed in this way, and the step.
    down: BTreeMap<Peer, u64>,
}

/// What makes servers crash in the middle of a phase. A space at the end: a coordinator, whose message reaches one server.
const VERBS: [&str; 6] = [
    "crashBeforeVote",
    "crashAfterVote",
    "crashAfterAck",
    "crashVoteREQ ",
    "crashPartialPreCommit ",
    "crashPartialCommit ",
];
/// How many steps a server is down that has crashed by such a line.
const DOWN_STEPS: u64 = 8;

impl Playlists {
    fn new(plan: &Plan, flaw: Option<Flaw>) -> Self {
        let servers = u16::try_from(plan.servers).expect("few servers");
        let only_crashes = [Fault::Stall, Fault::Pause].iter().all(|fault| !plan.faults.contains(fault));
        Self {
            servers,
            flaw,
            only_crashes,
            has_edits: stepping::is_requested(),
            crashes: plan.faults.contains(&Fault::Crash),
            down: BTreeMap::new(),
        }
    }

    /// Crashes the servers that have stopped by themselves, and restarts those that have been down for long enough.
    fn restart_crashed(&mut self, world: &mut World<Commit>, step: u64) {
        for peer in world.peers() {
            let is_last = step == u64::MAX;
            if world.agent(peer).is_some_and(|agent| agent.has_crashed() || (is_last && agent.may_crash())) {
                world.crash(peer);
                self.down.insert(peer, step);
            }
            if self.down.get(&peer).is_some_and(|since| is_last || step - since >= DOWN_STEPS) {
                self.down.remove(&peer);
                let agent = self.make(peer, 0);
                world.restart(peer, agent);
            }
        }
    }
}

impl Service for Playlists {
    type Agent = Commit;

    fn make(&mut self, peer: Peer, _: u64) -> Commit {
        Commit::new(u16::try_from(peer.0).expect("few servers"), self.servers, self.flaw)
    }

    fn build(&mut self, world: &mut World<Commit>, plan: &Plan) {
        for peer in (0..plan.servers).map(Peer) {
            let agent = self.make(peer, 0);
            world.add(agent);
            world.give_log(peer);
            (0..peer.0).for_each(|other| world.link(peer, Peer(other)));
        }
        // A server with an empty log takes one that it cannot reach for one that never started. So faults begin when all have connected and written a log.
        let has_started = |world: &World<Commit>, peer| {
            world.links_of(peer).all(|link| link.up) && world.agent(peer).and_then(Commit::logged).is_some()
        };
        while !world.peers().all(|peer| has_started(world, peer)) {
            world.run_until(world.now() + Duration::from_millis(10));
        }
    }

    fn act(&mut self, world: &mut World<Commit>, step: u64, rng: &mut Rng) {
        self.restart_crashed(world, step);
        let peers: Vec<Peer> = world.peers().filter(|peer| world.is_alive(*peer)).collect();
        let Some(&any) = rng.pick(&peers) else { return };
        let coordinates = |peer: &&Peer| world.agent(**peer).is_some_and(Commit::coordinates);
        let coordinator = peers.iter().find(coordinates).copied().unwrap_or(any);
        if rng.chance(Probability::percent(10)) {
            world.command(any, Session(0), "vote NO");
        }
        if self.crashes && rng.chance(Probability::percent(5)) {
            let verb = rng.pick(&VERBS).copied().unwrap_or_default();
            let to =
                if verb.ends_with(' ') { rng.below(self.servers.into()).to_string() } else { String::new() };
            world.command(if to.is_empty() { any } else { coordinator }, Session(0), &format!("{verb}{to}"));
        }
        // Server 0 refuses the longer one.
        let url = if rng.chance(Probability::percent(10)) { "longer" } else { "url" };
        let to = if rng.chance(Probability::percent(5)) { any } else { coordinator };
        world.command(to, Session(0), &format!("add song{step} {url}"));
    }

    fn last_act(&mut self, world: &mut World<Commit>) {
        self.restart_crashed(world, u64::MAX);
    }

    fn checkers(&mut self) -> Vec<Box<dyn Checker<Commit>>> {
        let blocking = (self.only_crashes && !self.has_edits)
            .then(|| Box::new(Blocking::default()) as Box<dyn Checker<Commit>>);
        let atomic: Box<dyn Checker<Commit>> = Box::new(Atomic::default());
        [atomic, Box::new(Agreement)].into_iter().chain(blocking).collect()
    }

    fn pace(&self) -> Delay {
        Delay::uniform_ms(0, 150)
    }

    fn settings(&self, plan: &Plan) -> Settings {
        let settings = Settings::of(plan);
        // Otherwise one message in a thousand may take seconds.
        let delay = if self.only_crashes { Delay::uniform_ms(1, 10) } else { settings.delay };
        Settings { delay, ..settings }
    }

    /// All servers may be down at a time. If nothing but crashes can delay the others, a server may be down for most of the run.
    fn severity(&self, plan: &Plan) -> Severity {
        let usual = Severity::of(plan);
        let longest = if self.only_crashes { usual.longest * 10 } else { usual.longest };
        Severity { crashed_max: usize::from(self.servers), longest, ..usual }
    }
}

/// No change is committed by one server and aborted by another, or committed although a server has voted no.
#[derive(Default)]
struct Atomic {
    committed: BTreeSet<String>,
    aborted: BTreeMap<String, String>,
    /// How many songs each server had, and the change that was open there.
    songs: BTreeMap<Peer, usize>,
    open: BTreeMap<Peer, Option<Open>>,
}

impl Atomic {
    fn abort(&mut self, song: &str, why: String) {
        self.aborted.entry(song.to_owned()).or_insert(why);
    }
}

impl Checker<Commit> for Atomic {
    fn name(&self) -> &'static str {
        "atomic"
    }

    fn check(&mut self, world: &World<Commit>) -> Result<(), String> {
        let happened = world.happened();
        for &peer in &happened.touched {
            let Some(agent) = world.agent(peer) else { continue };
            if let Some(Change { song, .. }) = agent.refused() {
                self.abort(song, format!("server {peer} has voted no"));
            }
            let Some(state) = agent.logged() else { continue };
            let before = self.open.remove(&peer).flatten();
            let still = |open: &Open| state.open.as_ref().is_some_and(|now| now.change == open.change);
            if let Some(Open { change: Change { song, .. }, .. }) = before.filter(|open| !still(open))
                && !state.playlist.contains_key(&song)
            {
                self.abort(&song, format!("server {peer} has aborted it"));
            }
            let songs = self.songs.entry(peer).or_default();
            if *songs != state.playlist.len() {
                *songs = state.playlist.len();
                self.committed.extend(state.playlist.keys().cloned());
            }
            self.open.insert(peer, state.open.clone());
        }
        match self.aborted.iter().find(|(song, _)| self.committed.contains(*song)) {
            Some((song, why)) => Err(format!("{song} is in a playlist, but {why}")),
            None => Ok(()),
        }
    }

    fn settled(&mut self, world: &World<Commit>) -> Result<(), String> {
        let missing = |peer: &Peer| {
            let playlist = world.agent(*peer).map(|agent| agent.logged().map(|state| &state.playlist));
            let playlist = playlist.flatten()?;
            self.committed.iter().find(|song| !playlist.contains_key(*song))
        };
        match world.peers().find_map(|peer| Some((peer, missing(&peer)?))) {
            Some((peer, song)) => Err(format!("server {peer} has no {song}, which was committed")),
            None => Ok(()),
        }
    }
}

/// In the end all servers have the same playlist, and have decided everything.
struct Agreement;

impl Checker<Commit> for Agreement {
    fn name(&self) -> &'static str {
        "agreement"
    }

    fn settled(&mut self, world: &World<Commit>) -> Result<(), String> {
        let states: Vec<&State> = world.peers().filter_map(|peer| world.agent(peer)?.logged()).collect();
        let coordinators = world.peers().filter(|peer| world.agent(*peer).is_some_and(Commit::coordinates));
        let (count, all) = (coordinators.count(), world.peers().count());
        if states.len() < all || count != 1 {
            return Err(format!(
                "{count} servers coordinate, {} of {all} have written their logs",
                states.len()
            ));
        }
        if let Some(state) = states.iter().find(|state| **state != states[0] || state.open.is_some()) {
            return Err(format!("the states differ: {state:?} and {:?}", states[0]));
        }
        Ok(())
    }
}

/// A server that works does not wait for crashed ones.
#[derive(Default)]
struct Blocking {
    open: BTreeMap<Peer, (Change, Time)>,
}

/// How long a change may be open, though coordinators crash one after the other.
const OPEN_MAX: Duration = Duration::from_secs(1);

impl Checker<Commit> for Blocking {
    fn name(&self) -> &'static str {
        "blocking"
    }

    fn check(&mut self, world: &World<Commit>) -> Result<(), String> {
        for &peer in &world.happened().touched {
            let open = world
                .agent(peer)
                .filter(|agent| agent.works())
                .and_then(|agent| agent.logged()?.open.as_ref());
            match open {
                None => drop(self.open.remove(&peer)),
                Some(open) if self.open.get(&peer).is_some_and(|(change, _)| *change == open.change) => {}
                Some(open) => drop(self.open.insert(peer, (open.change.clone(), world.now()))),
            }
        }
        match self.open.iter().find(|(_, (_, since))| world.now().since(*since) > OPEN_MAX) {
            Some((peer, (change, _))) => {
                Err(format!("server {peer} does not learn what has become of {}", change.song))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
