//! The fault `restarts`: a sequence of phases, in each of which another subset of the servers runs.
//!
//! **Problem.** The other faults stop a few servers at a time, and liveness is checked only when all of them
//! run again. That misses a service that needs one particular server to start, or that forgets the servers
//! that were down during its last run.
//!
//! **Phases.** They begin after the last step, when the other faults have healed, so they leave the steps of
//! a seed unchanged. All servers run in phase 0. Each later phase usually stops the whole cluster, and starts
//! just enough servers, in a random order and sometimes twice in quick succession. The service must make
//! progress in every phase ([`Service::check_phase`](crate::Service::check_phase)).

use std::time::Duration;

use ovid_agent::Peer;
use ovid_agent::rng::{Probability, Rng};

use crate::{Fault, Plan};

/// Servers of which some must run for the service to make progress.
#[derive(Clone, Debug)]
pub struct Quorum {
    servers: Vec<Peer>,
    needed: usize,
}

impl Quorum {
    /// Any `needed` of `servers` are enough.
    pub fn any(needed: usize, servers: impl IntoIterator<Item = Peer>) -> Self {
        Self { servers: servers.into_iter().collect(), needed }
    }

    /// More than half of `servers` must run.
    pub fn majority(servers: impl IntoIterator<Item = Peer>) -> Self {
        let servers: Vec<Peer> = servers.into_iter().collect();
        Self { needed: servers.len() / 2 + 1, servers }
    }

    /// The servers, unless the service can do without all of them.
    pub(crate) fn essential(&self) -> &[Peer] {
        if self.needed > 0 { &self.servers } else { &[] }
    }

    /// Chooses the servers that run in a phase.
    fn choose(&self, spares_first: bool, rng: &mut Rng) -> Vec<Peer> {
        let mut servers = self.servers.clone();
        rng.shuffle(&mut servers);
        if spares_first {
            servers.sort_by_key(|server| Some(server) == self.servers.first());
        }
        let spare = servers.len().saturating_sub(self.needed);
        let has_more = self.needed == 0 || rng.chance(Probability::percent(20));
        servers.truncate(self.needed + if has_more { rng.index(spare + 1) } else { 0 });
        servers
    }
}

/// A part of the change from one phase to the next. Stopping a server that is down has no effect, and neither
/// has starting one that runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Crash(Peer),
    Stop(Peer),
    Start(Peer),
    Wait(Duration),
}

/// Draws the phases of a run from a random stream of their own.
pub(crate) struct Restarts {
    rng: Rng,
    /// The number of phases after phase 0. It depends on the number of steps, so that it shrinks with them.
    pub(crate) phases: u64,
    /// Whether the first server of each quorum, through which the others usually join, stays down.
    spares_first: bool,
}

/// The checker's name in violations.
pub(crate) const NAME: &str = "restarts";

impl Restarts {
    pub(crate) fn of(plan: &Plan) -> Option<Self> {
        let mut rng = Rng::new(plan.seed ^ SEED_SALT);
        let spares_first = rng.chance(Probability::percent(20));
        let phases = (2 + plan.steps / STEPS_PER_PHASE).min(PHASES_MAX);
        plan.faults.contains(&Fault::Restarts).then_some(Self { rng, phases, spares_first })
    }

    /// The actions that end the current phase and lead to the next.
    pub(crate) fn next(&mut self, quorums: &[Quorum]) -> Vec<Action> {
        let rng = &mut self.rng.fork();
        let all: Vec<Peer> = quorums.iter().flat_map(|quorum| quorum.servers.clone()).collect();
        let chosen: Vec<Peer> = quorums.iter().flat_map(|it| it.choose(self.spares_first, rng)).collect();
        let others: Vec<Peer> = all.iter().copied().filter(|peer| !chosen.contains(peer)).collect();
        // Servers get time to store what they have learned in the phase that ends.
        let mut actions = vec![Action::Wait(rng.duration(Duration::ZERO, LONG))];
        if rng.chance(Probability::percent(75)) {
            actions.extend(stop(&all, rng));
            while rng.chance(Probability::percent(30)) {
                let brief = if rng.chance(Probability::percent(50)) { &all } else { &chosen };
                actions.extend(in_turn(brief, Action::Start, rng));
                actions.extend(stop(&all, rng));
            }
        } else {
            actions.extend(stop(&others, rng));
        }
        actions.extend(in_turn(&chosen, Action::Start, rng));
        actions
    }
}

fn stop(servers: &[Peer], rng: &mut Rng) -> Vec<Action> {
    let how = if rng.chance(Probability::percent(50)) { Action::Stop } else { Action::Crash };
    in_turn(servers, how, rng)
}

/// Applies `action` to `servers` in a random order, at once or spread over a few seconds, and then waits.
fn in_turn(servers: &[Peer], action: fn(Peer) -> Action, rng: &mut Rng) -> Vec<Action> {
    let mut servers = servers.to_vec();
    rng.shuffle(&mut servers);
    let spans = [Duration::ZERO, SHORT, LONG];
    let gap_max = spans[rng.index(spans.len())] * 2 / u32::try_from(servers.len().max(1)).expect("few");
    let mut actions = Vec::new();
    for server in servers {
        actions.extend([action(server), Action::Wait(rng.duration(Duration::ZERO, gap_max))]);
    }
    let span = spans[rng.index(spans.len())];
    actions.push(Action::Wait(rng.duration(Duration::ZERO, span)));
    actions
}

/// An arbitrary constant that makes this generator's seed differ from the world's seed.
const SEED_SALT: u64 = 0x7265_7374_6172_7473;
const STEPS_PER_PHASE: u64 = 25;
const PHASES_MAX: u64 = 20;
/// Shorter than an election, and longer than it takes to detect a failure.
const SHORT: Duration = Duration::from_millis(200);
const LONG: Duration = Duration::from_secs(4);

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_phase_has_a_majority_and_every_pair_gets_its_turn() {
        let mut restarts = Restarts { rng: Rng::new(1), phases: 0, spares_first: false };
        let (mut running, mut seen) = (BTreeSet::from([0, 1, 2]), BTreeSet::new());
        let mut whole_stops = 0;
        for _ in 0..50 {
            for action in restarts.next(&[Quorum::majority((0..3).map(Peer))]) {
                match action {
                    Action::Crash(peer) | Action::Stop(peer) => {
                        whole_stops += u32::from(running.remove(&peer.0) && running.is_empty());
                    }
                    Action::Start(peer) => _ = running.insert(peer.0),
                    Action::Wait(_) => {}
                }
            }
            seen.insert(Vec::from_iter(running.clone()));
        }
        assert_eq!(Vec::from_iter(seen), [vec![0, 1], vec![0, 1, 2], vec![0, 2], vec![1, 2]]);
        assert!(whole_stops > 25, "{whole_stops}");
    }
}
