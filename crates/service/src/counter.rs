//! A minimal service. `ovid bench log` compares it with the ledger, which is written directly as an agent.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Context, StateMachine};

/// The number of events with a given name.
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counter(u64);

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Event {
    name: String,
    /// Ignored. It makes a command as long as the ledger's records.
    text: String,
}

impl StateMachine for Counter {
    type Command = Event;
    type Query = ();
    type Reply = u64;
    const KEY: Option<fn(&Event) -> &str> = Some(|event| &event.name);

    fn apply(&mut self, _: Event, _: &mut Context<Event>) -> u64 {
        self.0 += 1;
        self.0
    }

    fn query(&self, (): ()) -> u64 {
        self.0
    }
}
