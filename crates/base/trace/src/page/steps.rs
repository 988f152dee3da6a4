//! The data that the page of a simulated run shows in addition to its trace. `steps.js` reads it.

#![expect(missing_docs, reason = "not in the supported interface")]

use serde::Serialize;

/// A simulated run that the user can step through. Events are identified by their index in the trace.
#[derive(Debug, Default, Serialize)]
pub struct Steps {
    /// The name of the simulation scenario, which is also the path in the page's URL.
    pub scenario: String,
    /// The parameters of the run, as the query parameters of the page's URL.
    pub plan: Vec<(&'static str, String)>,
    /// The user's edits to this run.
    pub edits: Vec<Edit>,
    /// The events that are inputs to agents. Empty if the scenario simulates entire server processes instead
    /// of individual agents.
    pub inputs: Vec<usize>,
    /// The string table that `states` indexes into.
    pub words: Vec<String>,
    pub states: Vec<State>,
    /// The ids of the messages that can be edited.
    pub messages: Vec<u64>,
    pub can_drop: bool,
    /// The maximum delay of a message, or 0 if messages cannot be delayed.
    pub delay_ms_max: u64,
    /// Notes for the user about editing this run.
    pub remarks: Vec<String>,
    pub verdict: Verdict,
}

/// The state of a server after an input.
#[derive(Debug, Serialize)]
pub struct State {
    pub event: usize,
    pub server: String,
    /// Pairs of name and value, as indexes into `words`.
    pub rows: Vec<(usize, usize)>,
}

/// A message that the user has dropped or delayed.
#[derive(Debug, Serialize)]
pub struct Edit {
    pub id: u64,
    /// The delay, or `None` if the message is dropped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
    /// Whether the edit changed the run: the message was sent, and would have arrived without the edit.
    pub had_effect: bool,
}

/// The result of the run.
#[derive(Debug, Default, Serialize)]
pub struct Verdict {
    /// The CSS class: `good`, `bad`, or `warn` if some checks were inconclusive.
    #[doc(hidden)]
    pub look: &'static str,
    #[doc(hidden)]
    pub text: String,
}
