//! Bounded model checking: instead of drawing events at random, this tries all of them, in every order, up to a number of
//! events.
//!
//! A [`State`] offers choices: which message arrives next, which record reaches its disk, whose timeout fires, who crashes
//! or restarts, and when the next command is given. The search is breadth first and leaves out states that
//! it has seen before. So the first violation that it finds has the fewest events.
//!
//! A lost message is one that never arrives. So losses need no choice of their own: a rule has to hold while the message
//! is under way.
//!
//! **What it assumes.** Clocks say nothing about each other: a timeout may fire at any time. A crash loses what is not on
//! the disk yet. On streams all others notice a crash before the server restarts, and messages that have not arrived by then
//! are lost.
//!
//! **When two states are the same.** Everything that agents show by `Debug` has to be equal, except that times count
//! relative to the agent's own clock. States are compared by a hash of 64 bits. With ten million states the probability
//! that two of them are mistaken for one another is about 1 in 400,000.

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

/// A service whose events can be tried in every order. Keep it small: few agents, few commands.
pub trait Model {
    /// The type of its agents. Each state has copies of those that differ from the state before.
    type Agent: Agent + Clone + Debug;

    /// The number of agents, which all know each other.
    fn agents(&self) -> u32;

    /// Makes an agent, at the start and after each crash.
    fn make(&self, peer: Peer) -> Self::Agent;

    /// Where a route of an agent leads.
    fn route(&self, from: Peer, name: &str) -> Vec<(Peer, Port)>;

    /// The commands of the users, which are given in this order.
    fn commands(&self) -> Vec<(Peer, String)>;

    /// Whether the search begins when the agents have nothing left to do after their start. Only for agents that get there.
    fn begins_idle(&self) -> bool {
        false
    }

    /// Whether timeouts fire. They may be left out where they only repeat messages: the fault `duplicate` does the same in
    /// fewer states.
    fn has_timeouts(&self) -> bool {
        true
    }

    /// Whether other events come between the proposal of a record and its storage. They need not for agents that neither
    /// change nor say anything until a record is stored. A crash then takes the request instead of the record.
    fn has_slow_disks(&self) -> bool {
        true
    }

    /// Checks a state. The agents are in the order of their numbers; `None` stands for one that is down.
    fn check(&self, agents: &[Option<&Self::Agent>]) -> Result<(), String>;
}

/// What an exploration has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Exploration {
    /// The number of different states.
    pub states: u64,
    /// The number of events that were tried.
    pub events: u64,
    /// All orders of up to this many events were tried.
    pub depth: u32,
    /// Whether there is nothing beyond this depth.
    pub complete: bool,
    /// The shortest way to a state that breaks a rule.
    pub violation: Option<ShortestPath>,
}

/// The events that lead to a violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShortestPath {
    /// The broken rule.
    pub what: String,
    /// One line for each event.
    pub steps: Vec<String>,
    /// The same as a trace.
    pub trace: Vec<Event>,
}

/// The search ends after so many states, which need some gigabytes of memory.
const STATES_MAX: usize = 20_000_000;

/// Tries all orders of up to `depth` events. Of the plan it uses the carrier, and the faults crash and
/// duplicate.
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

/// What does not change during a search.
struct Search<'a, M> {
    model: &'a M,
    commands: Vec<(Peer, String)>,
    /// Whether messages between two agents stay in order.
    in_order: bool,
    crashes: bool,
    /// Whether a message may arrive any number of times.
    duplicates: bool,
}

/// How a state was reached: the number of the state before, and what happened there.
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
            // States are dropped as soon as they are done with, so that about one layer is in memory.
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

    /// The state after a choice, if it is another one. An error is the message of a panic.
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

    /// Repeats the events that led to a state, and writes them down.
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
