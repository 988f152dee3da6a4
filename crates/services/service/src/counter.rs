//! A minimal service. `ovid bench log` compares it with the ledger, which is written directly as an agent.

use ovid_agent::Registry;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Context, Replica, StateMachine};

/// Adds the counter as the agent type `name`. Generic code is compiled in the crate that instantiates it, and
/// this crate, like a builder's and the ledger's, is optimised for speed.
pub fn register(registry: Registry, name: &str) -> Registry {
    registry.with::<Replica<Counter>>(name)
}

/// The number of events with a given name.
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Counter(u64);

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct Event {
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
