//! Bounded model checking: explores every interleaving of events up to a given depth, instead of sampling
//! them at random.
//!
//! Each [`State`] has a set of enabled transitions: delivering a message, persisting a record, firing a
//! timeout, crashing or restarting an agent, and issuing the next command. The search is breadth-first and
//! skips visited states, so the first counterexample that it finds is a shortest one.
//!
//! Message loss needs no transition of its own. A lost message is one that stays in flight for ever, and the
//! invariants must also hold while a message is in flight.
//!
//! **Assumptions.** Clocks are not synchronised, so a timeout may fire at any point. A crash loses everything
//! that is not yet on disk. If the plan's carrier (its kind of network) is `stream`, links are ordered, and a
//! crashed agent restarts only after all other agents have detected the crash. When an agent detects a crash,
//! the messages still in flight to it from the crashed agent are lost.
//!
//! **State equality.** Agents are compared by their `Debug` output, with times taken relative to the agent's
//! own clock. States are stored as 64-bit fingerprints. With ten million states, the probability of a
//! collision is about 1 in 400,000.

mod fingerprint;
mod seen;
mod state;
pub mod two_phase;

use std::collections::VecDeque;
use std::fmt::Debug;
use std::panic::{AssertUnwindSafe, catch_unwind};

use ovid_agent::{Agent, Peer, Port};
use ovid_trace::Event;

use self::seen::Seen;
use self::state::{Choice, State};
use crate::run::panic_text;
use crate::{Carrier, Fault, Plan};

/// A service that can be model-checked. Keep the numbers of agents and commands small, because the state
/// space grows exponentially.
pub trait Model {
    /// The agent type. A state clones only the agents that have changed since the previous state, and shares
    /// the others.
    type Agent: Agent + Clone + Debug;

    /// The number of agents. Every agent can reach every other.
    fn agents(&self) -> u32;

    /// Creates an agent, at the start and after each crash.
    fn make(&self, peer: Peer) -> Self::Agent;

    /// The targets of an agent's route.
    fn route(&self, from: Peer, name: &str) -> Vec<(Peer, Port)>;

    /// The commands to issue, in order.
    fn commands(&self) -> Vec<(Peer, String)>;

    /// Whether to run the agents until they are idle before the search starts. Enable this only if they do
    /// become idle after startup.
    fn begins_idle(&self) -> bool {
        false
    }

    /// Whether to explore timeouts. If timeouts only trigger retransmissions, the `duplicate` fault covers
    /// the same behaviour with fewer states.
    fn has_timeouts(&self) -> bool {
        true
    }

    /// Whether other events can occur between proposing a record and persisting it. This can be disabled for
    /// agents that neither change state nor send anything until the record is stored. For them, losing the
    /// record in a crash is equivalent to losing the request that caused it.
    fn has_slow_disks(&self) -> bool {
        true
    }

    /// Checks the invariants in one state. `agents` is indexed by peer number, and `None` means that an agent
    /// is down.
    fn check(&self, agents: &[Option<&Self::Agent>]) -> Result<(), String>;
}

/// The result of model checking.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Exploration {
    /// The number of distinct states.
    pub states: u64,
    /// The number of transitions explored.
    pub events: u64,
    /// The depth reached: all interleavings of up to this many events were explored.
    pub depth: u32,
    /// Whether the whole state space was explored.
    pub complete: bool,
    /// A shortest counterexample, if an invariant was violated.
    pub violation: Option<ShortestPath>,
}

/// A counterexample: the sequence of events that leads to a violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShortestPath {
    /// A description of the violation.
    pub what: String,
    /// One line of text per event.
    pub steps: Vec<String>,
    /// The same events as a trace.
    pub trace: Vec<Event>,
}

/// The search stops after this many states, which take a few gigabytes of memory.
const STATES_MAX: usize = 20_000_000;

/// Explores all interleavings of up to `depth` events. From `plan`, it uses only the carrier and the faults
/// `crash` and `duplicate`.
pub fn explore<M: Model>(model: &M, plan: &Plan, depth: u32) -> Exploration {
    let search = Search {
        model,
        commands: model.commands(),
        in_order: plan.carrier == Carrier::Stream,
        crashes: plan.faults.contains(&Fault::Crash),
        duplicates: plan.faults.contains(&Fault::Duplicate),
    };
    search.run(depth)
}

/// The fixed parameters of a search.
struct Search<'a, M> {
    model: &'a M,
    commands: Vec<(Peer, String)>,
    /// Whether messages between two agents are delivered in FIFO order.
    in_order: bool,
    crashes: bool,
    /// Whether a message may arrive any number of times.
    duplicates: bool,
}

/// How a state was reached: the index of its predecessor and the transition taken.
type Origin = (u32, Choice);

impl<M: Model> Search<'_, M> {
    fn run(&self, depth: u32) -> Exploration {
        let mut found = Exploration::default();
        let first = State::first(self, None);
        let mut seen = Seen::new();
        seen.insert(first.fingerprint());
        let mut origins: Vec<Origin> = vec![(0, Choice::Command)];
        if let Err(what) = self.check(&first) {
            found.violation = Some(self.path(&origins, 0, what));
            return found;
        }
        let mut layer = VecDeque::from([(0, first)]);
        while found.depth < depth && !layer.is_empty() && found.violation.is_none() {
            let mut next = VecDeque::new();
            // Each state is dropped once it has been expanded, so only about one level of the search is in
            // memory.
            while let Some((number, state)) = layer.pop_front() {
                for choice in state.choices(self) {
                    found.events += 1;
                    let last = u32::try_from(origins.len()).expect("at most STATES_MAX");
                    let after = match self.after(&state, choice, None) {
                        Ok(Some(after)) if seen.insert(after.fingerprint()) => Ok(after),
                        Ok(_) => continue,
                        Err(panic) => Err(panic),
                    };
                    origins.push((number, choice));
                    found.states = origins.len() as u64;
                    let after = match after.and_then(|after| self.check(&after).map(|()| after)) {
                        Ok(after) => after,
                        Err(what) => {
                            found.violation = Some(self.path(&origins, last, what));
                            return found;
                        }
                    };
                    if origins.len() >= STATES_MAX {
                        return found;
                    }
                    next.push_back((last, after));
                }
            }
            found.depth += 1;
            layer = next;
        }
        found.states = origins.len() as u64;
        found.complete = layer.is_empty();
        found
    }

    /// The successor state for `choice`, or `None` if the transition has no effect. An error carries a panic
    /// message.
    fn after(
        &self,
        state: &State<M::Agent>,
        choice: Choice,
        trace: Option<&mut Vec<Event>>,
    ) -> Result<Option<State<M::Agent>>, String> {
        let after = catch_unwind(AssertUnwindSafe(|| state.after(self, choice, trace)));
        after.map_err(|panic| format!("panic: {}", panic_text(&*panic)))
    }

    fn check(&self, state: &State<M::Agent>) -> Result<(), String> {
        self.model.check(&state.agents())
    }

    /// Builds a counterexample by replaying the transitions that led to a state.
    fn path(&self, origins: &[Origin], last: u32, what: String) -> ShortestPath {
        let mut choices = Vec::new();
        let mut number = last;
        while number > 0 {
            let (before, choice) = origins[number as usize];
            choices.push(choice);
            number = before;
        }
        let (mut steps, mut trace) = (Vec::new(), Vec::new());
        let mut state = State::first(self, Some(&mut trace));
        for choice in choices.into_iter().rev() {
            steps.push(state.describe(self, choice));
            // Only the last event can panic.
            if let Ok(Some(after)) = self.after(&state, choice, Some(&mut trace)) {
                state = after;
            }
        }
        ShortestPath { what, steps, trace }
    }
}
