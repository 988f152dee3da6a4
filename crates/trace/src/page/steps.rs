//! What the page of a simulated run shows besides its trace: `steps.js` reads it.

#![expect(missing_docs, reason = "not in the supported interface")]

use serde::Serialize;

/// A run through which people step. Events are named by their index in the trace.
#[derive(Debug, Default, Serialize)]
pub struct Steps {
    /// The scenario, which is also the path of the page.
    pub scenario: String,
    /// The plan, as names and values of the page's address.
    pub plan: Vec<(&'static str, String)>,
    /// The edits of this run.
    pub edits: Vec<Edit>,
    /// The events that are inputs of agents. None if the scenario runs whole servers.
    pub inputs: Vec<usize>,
    /// The strings that `states` names by their index.
    pub words: Vec<String>,
    pub states: Vec<State>,
    /// The ids of the messages that can be edited.
    pub messages: Vec<u64>,
    pub can_drop: bool,
    /// By how much a message can be delayed; 0 if it cannot.
    pub delay_ms_max: u64,
    /// What people should know about edits of this run.
    pub remarks: Vec<String>,
    pub verdict: Verdict,
}

/// The state of a server after an input.
#[derive(Debug, Serialize)]
pub struct State {
    pub event: usize,
    pub server: String,
    /// Names and values, as numbers of words.
    pub rows: Vec<(usize, usize)>,
}

/// A message whose fate people have chosen.
#[derive(Debug, Serialize)]
pub struct Edit {
    pub id: u64,
    /// By how much it is delayed; absent if it is dropped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
    /// Whether there was such a message, and it was about to arrive.
    pub had_effect: bool,
}

/// The result of the run.
#[derive(Debug, Default, Serialize)]
pub struct Verdict {
    /// `good`, `bad`, or `warn` if not everything could be judged.
    #[doc(hidden)]
    pub look: &'static str,
    #[doc(hidden)]
    pub text: String,
}
