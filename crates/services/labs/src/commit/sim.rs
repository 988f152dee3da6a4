//! The scenario `commit`: three-phase commit with crashes at any time, including total failures.
//!
//! **Faults.** Three-phase commit assumes that a link goes down only when the peer has crashed. In this
//! scenario, links may therefore stall and servers may pause, but no link between live servers breaks. The
//! agent's test `a_partition_loses_committed_changes` shows what happens otherwise: both sides continue
//! independently, and changes are lost.

mod model;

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

use self::model::Changes;
use super::{Change, Commit, Flaw, Open, State};

/// The scenario `commit`.
#[derive(Clone, Copy, Debug, Default)]
pub struct CommitScenario;

impl Scenario for CommitScenario {
    fn name(&self) -> &'static str {
        "commit"
    }

    fn about(&self) -> &'static str {
        "the three-phase commit lab: each change is applied by all servers or by none"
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
        let servers = u16::try_from(plan.servers).expect("the server count fits in u16");
        Some(explore(&Changes { servers, flaw: None }, plan, depth))
    }
}

/// The workload: the servers, and the commands that their masters send.
#[derive(Debug)]
struct Playlists {
    servers: u16,
    flaw: Option<Flaw>,
    /// Whether crashes are the only faults. The check that no server blocks requires this.
    only_crashes: bool,
    /// Whether a user is stepping through the run, and so may delay messages.
    has_edits: bool,
    /// Whether masters send crash commands.
    crashes: bool,
    /// The servers that crashed on command, with the step at which they crashed.
    down: BTreeMap<Peer, u64>,
}

/// The commands that crash a server in the middle of a phase. A command with a trailing space is sent to the
/// coordinator, with a server id appended. Only that server receives the message that the coordinator is
/// sending when it crashes.
const VERBS: [&str; 6] = [
    "crashBeforeVote",
    "crashAfterVote",
    "crashAfterAck",
    "crashVoteREQ ",
    "crashPartialPreCommit ",
    "crashPartialCommit ",
];
/// How many steps a server stays down after crashing on command.
const DOWN_STEPS: u64 = 8;

impl Playlists {
    fn new(plan: &Plan, flaw: Option<Flaw>) -> Self {
        let servers = u16::try_from(plan.servers).expect("the server count fits in u16");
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

    /// Crashes the simulated processes of the servers that have stopped on command, and restarts the servers
    /// that have been down for long enough.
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
        Commit::new(u16::try_from(peer.0).expect("the server count fits in u16"), self.servers, self.flaw)
    }

    fn build(&mut self, world: &mut World<Commit>, plan: &Plan) {
        for peer in (0..plan.servers).map(Peer) {
            let agent = self.make(peer, 0);
            world.add(agent);
            world.give_log(peer);
            (0..peer.0).for_each(|other| world.link(peer, Peer(other)));
        }
        // A server with an empty log assumes that an unreachable server has never started. Faults therefore
        // begin only after all servers have connected and written a log.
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
        // Server 0 votes no on the longer URL.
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
        // The check for blocking needs short delays. With the default delays, one message in a thousand may
        // take seconds.
        let delay = if self.only_crashes { Delay::uniform_ms(1, 10) } else { settings.delay };
        Settings { delay, ..settings }
    }

    /// All servers may be down at once. If crashes are the only faults, a server may stay down for most of
    /// the run.
    fn severity(&self, plan: &Plan) -> Severity {
        let usual = Severity::of(plan);
        let longest = if self.only_crashes { usual.longest * 10 } else { usual.longest };
        Severity { crashed_max: usize::from(self.servers), longest, ..usual }
    }
}

/// Atomicity: no change is committed by one server and aborted by another, or committed despite a no vote.
#[derive(Default)]
struct Atomic {
    committed: BTreeSet<String>,
    aborted: BTreeMap<String, String>,
    /// Each server's playlist size at the previous check. `open` holds its open change at that check.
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
            Some((peer, song)) => Err(format!("server {peer} lacks the committed song {song}")),
            None => Ok(()),
        }
    }
}

/// All servers end up with the same playlist and no undecided change.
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
                "{count} servers are coordinators (expected 1), and {} of {all} have written their logs",
                states.len()
            ));
        }
        if let Some(state) = states.iter().find(|state| **state != states[0] || state.open.is_some()) {
            return Err(format!("the states differ: {state:?} and {:?}", states[0]));
        }
        Ok(())
    }
}

/// The protocol is nonblocking: an operational server never waits for a crashed one.
#[derive(Default)]
struct Blocking {
    open: BTreeMap<Peer, (Change, Time)>,
}

/// The maximum time that a change may stay undecided, even if several coordinators crash in succession.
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
                Err(format!("server {peer} is blocked on the outcome of {}", change.song))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
