//! The `two-phase` scenario: two-phase commit, as an example for [`explore`]. Its state space is small enough
//! to explore exhaustively.
//!
//! Agent 0 is the coordinator. It sends `Prepare` to the participants and commits if all of them vote yes. A
//! participant that times out before it receives `Prepare` aborts unilaterally and later votes no. A
//! participant that has voted yes must block until it learns the decision, which is the weakness of two-phase
//! commit.
//!
//! Source: Gray, "Notes on Data Base Operating Systems" (1978), section 5.8.3.3.

use std::collections::BTreeSet;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::text::listed;
use ovid_agent::time::Time;
use ovid_agent::{Agent, Input, JsonMessage, Outbox, Peer, Port};
use ovid_trace::Event;
use serde::{Deserialize, Serialize};

use super::{Exploration, Model, explore};
use crate::{Carrier, Checker, Delay, Fault, Outcome, Plan, Scenario, Service, World, run_service};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Message {
    Prepare,
    Yes,
    No,
    Commit,
    Abort,
}

impl JsonMessage for Message {}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Working,
    /// The participant has voted yes and is waiting for the decision.
    Prepared,
    Committed,
    Aborted,
}

/// The coordinator or a participant.
#[derive(Clone, Debug)]
pub(crate) struct Party {
    phase: Phase,
    /// On the coordinator, the participants that have not voted yes yet. Empty on a participant.
    asked: BTreeSet<Peer>,
    /// An injected bug: the participant aborts on a timeout even after voting yes.
    impatient: bool,
}

/// How long a party that has not voted yes waits before it aborts.
const ABORT_TIMEOUT: Duration = Duration::from_secs(1);

impl Party {
    fn new(me: Peer, parties: u32, impatient: bool) -> Self {
        let asked = (1..parties).map(Peer).filter(|_| me == COORDINATOR).collect();
        Self { phase: Phase::Working, asked, impatient }
    }

    /// Records the coordinator's decision and sends it to the participants.
    fn decide(&mut self, phase: Phase, message: Message, out: &mut Outbox<Message>) {
        self.phase = phase;
        out.send("participants", message);
    }
}

const COORDINATOR: Peer = Peer(0);

impl Agent for Party {
    type Msg = Message;

    fn handle(&mut self, now: Time, input: Input<'_, Message>, out: &mut Outbox<Message>) {
        let coordinates = !self.asked.is_empty();
        match (input, self.phase) {
            (Input::Start, _) if coordinates => out.send("participants", Message::Prepare),
            (Input::Timeout, _) if self.deadline().is_none_or(|deadline| now < deadline) => {}
            (Input::Timeout, _) if coordinates => self.decide(Phase::Aborted, Message::Abort, out),
            (Input::Timeout, _) => self.phase = Phase::Aborted,
            (Input::Message { from, message, .. }, phase) => match (message, phase) {
                (Message::Prepare, Phase::Working) => {
                    self.phase = Phase::Prepared;
                    out.send((from, Port(1)), Message::Yes);
                }
                (Message::Prepare, _) => out.send((from, Port(1)), Message::No),
                (Message::Yes, Phase::Working) => {
                    self.asked.remove(&from);
                    if self.asked.is_empty() {
                        self.decide(Phase::Committed, Message::Commit, out);
                    }
                }
                (Message::No, Phase::Working) => self.decide(Phase::Aborted, Message::Abort, out),
                (Message::Commit, Phase::Prepared) => self.phase = Phase::Committed,
                (Message::Abort, Phase::Working | Phase::Prepared) => self.phase = Phase::Aborted,
                _ => {}
            },
            _ => {}
        }
    }

    fn deadline(&self) -> Option<Time> {
        let waits = self.phase == Phase::Working || (self.phase == Phase::Prepared && self.impatient);
        waits.then_some(Time::since_start(ABORT_TIMEOUT))
    }

    fn visible_state(&self) -> Vec<(&'static str, String)> {
        vec![
            ("phase", format!("{:?}", self.phase).to_lowercase()),
            ("waits for the votes of", listed(&self.asked)),
        ]
    }
}

/// The `two-phase` scenario.
#[derive(Clone, Copy, Debug, Default)]
pub struct TwoPhaseScenario;

impl Scenario for TwoPhaseScenario {
    fn name(&self) -> &'static str {
        "two-phase"
    }

    fn about(&self) -> &'static str {
        "two-phase commit, small enough to model-check exhaustively with --explore"
    }

    fn default_plan(&self) -> Plan {
        let carrier = Carrier::Datagram;
        let (faults, failure_model) = (self.faults(carrier), crate::FailureModel::Rst);
        Plan { servers: 4, seed: 1, faults, steps: 20, carrier, failure_model, wire: false }
    }

    fn carriers(&self) -> &'static [Carrier] {
        &[Carrier::Datagram]
    }

    /// Crashes are excluded, because the agents keep no log.
    fn faults(&self, _: Carrier) -> BTreeSet<Fault> {
        [Fault::Loss, Fault::Duplicate, Fault::Reorder, Fault::Partition, Fault::OneWay, Fault::Pause].into()
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        run_service(&mut Commit { parties: plan.servers, impatient: false }, plan, trace)
    }

    fn explore(&self, plan: &Plan, depth: u32) -> Option<Exploration> {
        Some(explore(&Commit { parties: plan.servers, impatient: false }, plan, depth))
    }
}

#[derive(Clone, Copy, Debug)]
struct Commit {
    parties: u32,
    impatient: bool,
}

/// Atomicity: no party commits if another aborts.
fn agree<'a>(parties: &(impl Iterator<Item = &'a Party> + Clone)) -> Result<(), String> {
    let find = |phase| parties.clone().position(|party| party.phase == phase);
    match (find(Phase::Committed), find(Phase::Aborted)) {
        (Some(one), Some(other)) => Err(format!("{one} has committed, and {other} has aborted")),
        _ => Ok(()),
    }
}

impl Model for Commit {
    type Agent = Party;

    fn agents(&self) -> u32 {
        self.parties
    }

    fn make(&self, peer: Peer) -> Party {
        Party::new(peer, self.parties, self.impatient)
    }

    fn route(&self, _: Peer, _: &str) -> Vec<(Peer, Port)> {
        (1..self.parties).map(|participant| (Peer(participant), Port(1))).collect()
    }

    fn commands(&self) -> Vec<(Peer, String)> {
        Vec::new()
    }

    fn check(&self, agents: &[Option<&Party>]) -> Result<(), String> {
        agree(&agents.iter().flatten().copied())
    }
}

impl Service for Commit {
    type Agent = Party;

    fn make(&mut self, peer: Peer, _: u64) -> Party {
        Model::make(self, peer)
    }

    fn build(&mut self, world: &mut World<Party>, _: &Plan) {
        for peer in (0..self.parties).map(Peer) {
            world.add(Model::make(self, peer));
        }
        world.route(COORDINATOR, "participants", &Model::route(self, COORDINATOR, ""));
    }

    fn act(&mut self, _: &mut World<Party>, _: u64, _: &mut Rng) {}

    fn pace(&self) -> Delay {
        Delay::uniform_ms(0, 200)
    }

    fn checkers(&mut self) -> Vec<Box<dyn Checker<Party>>> {
        vec![Box::new(Atomic)]
    }
}

struct Atomic;

impl Checker<Party> for Atomic {
    fn name(&self) -> &'static str {
        "atomic"
    }

    fn check(&mut self, world: &World<Party>) -> Result<(), String> {
        let parties: Vec<&Party> = world.peers().filter_map(|peer| world.agent(peer)).collect();
        agree(&parties.into_iter())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn explored(parties: u32, impatient: bool, depth: u32) -> Exploration {
        let plan = Plan { faults: BTreeSet::new(), ..TwoPhaseScenario.default_plan() };
        explore(&Commit { parties, impatient }, &plan, depth)
    }

    #[test]
    fn exhaustive_exploration_finds_no_violation() {
        let found = explored(3, false, 100);
        assert!(found.complete && found.violation.is_none(), "{found:?}");
        // A shallow search covers only part of the state space.
        let part = explored(3, false, 3);
        assert!(!part.complete && part.depth == 3 && part.states < found.states, "{part:?}");
    }

    #[test]
    fn random_runs_find_the_injected_bug_too() {
        let found = |impatient| {
            (0..100).find_map(|seed| {
                let plan = Plan { seed, ..TwoPhaseScenario.default_plan() };
                run_service(&mut Commit { parties: plan.servers, impatient }, &plan, None).violation
            })
        };
        assert_eq!(found(false), None);
        assert_eq!(found(true).map(|violation| violation.checker), Some("atomic"));
    }

    #[test]
    fn the_shortest_counterexample_is_found() {
        let path =
            explored(3, true, 100).violation.expect("a participant that does not block violates atomicity");
        assert_eq!(path.what, "0 has committed, and 1 has aborted");
        let expected =
            ["0 -> 1: Prepare", "0 -> 2: Prepare", "1 -> 0: Yes", "2 -> 0: Yes", "the timeout of 1 fires"];
        assert_eq!(path.steps.len(), expected.len(), "{:?}", path.steps);
        let steps: BTreeSet<&str> = path.steps.iter().map(String::as_str).collect();
        assert_eq!(steps, expected.into());
        assert!(path.trace.iter().any(|event| event.server == "1"), "the trace includes agent 1");
    }
}
