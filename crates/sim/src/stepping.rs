//! Runs through which people step. Besides its events, such a run has the state of each agent after each input, and people
//! choose the fate of single messages.
//!
//! A run is a function of its plan, so a changed run is the same plan once more, with a list of [`Edit`]s. Edits draw nothing
//! from the random sources. So both runs are equal up to the moment at which the first edited message would have arrived.
//!
//! Scenarios make their worlds themselves, and know nothing of this. The edits reach the world, and what it has recorded
//! comes back, through variables of the thread. Only `World` reads them: in whole servers (`sim::servers`) nothing can be edited.

#![expect(missing_docs, reason = "not in the supported interface")]

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ovid_trace::Event;

use crate::{Outcome, Plan, Scenario, run_safely};

/// After so many events nothing more is recorded than the trace. Pages show no more.
pub const EVENTS_MAX: usize = 20_000;

/// The fate that a person has chosen for a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Edit {
    /// It does not arrive. A link loses nothing while it is up, so there the link breaks at the moment of the arrival. Whatever
    /// else is on its way there is lost as well.
    Drop,
    /// It arrives later by this much. On a link, later messages wait behind it.
    Delay(Duration),
}

/// The edits of a run, by the ids of their messages.
pub type Edits = BTreeMap<u64, Edit>;

/// Names and values of an agent's state, as [`Agent::visible_state`](ovid_agent::Agent::visible_state) returns them.
pub(crate) type VisibleState = Vec<(&'static str, String)>;

/// A run with all that its page shows.
#[derive(Debug)]
pub struct SteppedRun {
    pub outcome: Outcome,
    /// The trace. Inputs that other traces leave out, such as timeouts, are notes here if they had any effect.
    pub events: Vec<Event>,
    /// `None` if the scenario runs whole servers.
    pub steps: Option<Steps>,
}

/// What a world records for people who step through its run. Events are named by their index in the trace.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Steps {
    /// The events that are inputs of agents. What follows up to the next one is the agent's reaction.
    pub inputs: Vec<usize>,
    pub states: Vec<StateChange>,
    /// The messages that can be edited, in ascending order.
    pub messages: Vec<u64>,
    /// The messages whose edit had an effect.
    pub edited: BTreeSet<u64>,
}

/// An input has changed the state of an agent, or a crash has ended it.
#[derive(Debug, PartialEq, Eq)]
pub struct StateChange {
    /// The input, or the crash.
    pub event: usize,
    pub server: String,
    /// The new state; empty after a crash.
    pub state: VisibleState,
}

thread_local! {
    /// The edits for the next world on this thread. `None` if nobody steps through its run.
    static REQUESTED: RefCell<Option<Edits>> = const { RefCell::new(None) };
    /// What that world has recorded, with the events that nobody has taken.
    static RECORDED: RefCell<Option<(Steps, Vec<Event>)>> = const { RefCell::new(None) };
}

/// Runs `plan` with `edits`, and records its steps.
pub fn step_through(scenario: &dyn Scenario, plan: &Plan, edits: &Edits) -> SteppedRun {
    REQUESTED.set(Some(edits.clone()));
    RECORDED.take();
    let mut events = Vec::new();
    let outcome = run_safely(scenario, plan, Some(&mut events));
    REQUESTED.take();
    let (steps, untaken) = RECORDED.take().unzip();
    if events.is_empty() {
        // The run has ended by a panic.
        events = untaken.unwrap_or_default();
    }
    SteppedRun { outcome, events, steps }
}

/// Whether somebody steps through the run whose world is made next. Its messages may be lost or late although the plan has no
/// such faults.
pub fn is_requested() -> bool {
    REQUESTED.with_borrow(Option::is_some)
}

/// The edits for a world that begins its trace now, if somebody steps through its run.
pub(super) fn take_request() -> Option<Edits> {
    REQUESTED.take()
}

/// Returns what a world has recorded to [`step_through`].
pub(super) fn finish(steps: Steps, events: Vec<Event>) {
    RECORDED.set(Some((steps, events)));
}
