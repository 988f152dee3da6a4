//! Agent types for the unit tests of the crates `server` and `grid`, which lie below the built-in types.
//! A test that depends on the behaviour of a built-in type belongs in the root's `tests/`.

use ovid_agent::time::Time;
use ovid_agent::{
    Agent, Configure, Division, ErasedAgent, Input, Mistake, Outbox, Registry, Routed, Setup, Text,
};

/// The real `ledger`, and stand-ins for `dummy` and `kvs` that accept any routes and do nothing.
pub(crate) fn registry() -> Registry {
    Registry::empty().with::<ovid_log::ledger::Ledger>("ledger").with::<Idle>("dummy").with::<Sharded>("kvs")
}

struct Idle;

impl Configure for Idle {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        setup.all_routes();
        Ok(Self)
    }
}

impl Agent for Idle {
    type Msg = Text;

    fn handle(&mut self, _: Time, _: Input<'_, Text>, _: &mut Outbox<Text>) {}
}

struct Sharded;

impl Configure for Sharded {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        setup.all_routes();
        Ok(Self)
    }

    fn division() -> Option<Division> {
        Some(Division {
            read: |_, _| Ok(Routed::Other),
            console: |_| None,
            make: |setup| Ok(<dyn ErasedAgent>::of(Self::configure(setup)?)),
        })
    }
}

impl Agent for Sharded {
    type Msg = Text;

    fn handle(&mut self, _: Time, _: Input<'_, Text>, _: &mut Outbox<Text>) {}
}
