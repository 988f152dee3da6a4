//! Interactive runs that a user can step through. Such a run also records each agent's state after each
//! input, and the user can drop or delay individual messages.
//!
//! A run is a deterministic function of its plan, so a modified run is the same plan replayed with a list of
//! [`Edit`]s. Edits consume no random numbers, so both runs are identical until the first edited message
//! would have arrived.
//!
//! Scenarios create their own worlds and are unaware of stepping. Thread-local variables therefore pass the
//! edits to the world and return its recording. Only `World`, which runs bare agents, reads these variables,
//! so simulations that include the server code (`sim::servers`) cannot be edited.

#![expect(missing_docs, reason = "not in the supported interface")]

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ovid_trace::Event;

use crate::{Outcome, Plan, Scenario, run_safely};

/// After this many events, no more stepping data is recorded, only the ordinary trace. The viewer shows no
/// more events than this.
pub const EVENTS_MAX: usize = 20_000;

/// A user's change to the delivery of one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Edit {
    /// The message is lost. A link is reliable while it is up, so dropping a message on a link breaks the
    /// link at the time when the message would have arrived. Everything else in flight on it is lost too.
    Drop,
    /// The message is delayed by this much. On a link, later messages queue behind it.
    Delay(Duration),
}

/// The edits of a run, keyed by message id.
pub type Edits = BTreeMap<u64, Edit>;

/// Names and values of an agent's state, as [`Agent::visible_state`](ovid_agent::Agent::visible_state)
/// returns them.
pub(crate) type VisibleState = Vec<(&'static str, String)>;

/// A run with all the data that the viewer shows.
#[derive(Debug)]
pub struct SteppedRun {
    pub outcome: Outcome,
    /// The trace. Inputs that an ordinary trace omits, such as timeouts, appear as notes if they had an
    /// effect.
    pub events: Vec<Event>,
    /// The data for stepping, or `None` if the scenario simulates the server code instead of using a `World`.
    pub steps: Option<Steps>,
}

/// The extra data that a world records for stepping. Events are identified by their index in the trace.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Steps {
    /// The events that are agent inputs. The events between one input and the next are the agent's reaction.
    pub inputs: Vec<usize>,
    pub states: Vec<StateChange>,
    /// The ids of the messages that can be edited, in ascending order.
    pub messages: Vec<u64>,
    /// The ids of the messages whose edit took effect.
    pub edited: BTreeSet<u64>,
}

/// A change in an agent's state, caused by an input or a crash.
#[derive(Debug, PartialEq, Eq)]
pub struct StateChange {
    /// The index of the input or crash event.
    pub event: usize,
    pub server: String,
    /// The new state; empty after a crash.
    pub state: VisibleState,
}

thread_local! {
    /// The edits for the next world on this thread, or `None` if stepping was not requested.
    static REQUESTED: RefCell<Option<Edits>> = const { RefCell::new(None) };
    /// The recording of the world that received the edits, and any trace events that the scenario did not
    /// take from that world.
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
        // The run ended in a panic, so the scenario never took the trace.
        events = untaken.unwrap_or_default();
    }
    SteppedRun { outcome, events, steps }
}

/// Whether stepping is requested for the next world on this thread. If so, messages may be lost or delayed
/// even if the plan has no such faults.
pub fn is_requested() -> bool {
    REQUESTED.with_borrow(Option::is_some)
}

/// Takes the edits for a world that is starting its trace, if stepping was requested.
pub(super) fn take_request() -> Option<Edits> {
    REQUESTED.take()
}

/// Hands a world's recording back to [`step_through`].
pub(super) fn finish(steps: Steps, events: Vec<Event>) {
    RECORDED.set(Some((steps, events)));
}
