//! Tests a growing store, and broken stores that migrate their keys incorrectly.

use ovid_agent::time::Time;
use ovid_agent::{Agent, Input, Outbox, Routed, Row, WireError};
use ovid_log::shard::Divisible;
use ovid_sim::tiers;
use ovid_sim::{Carrier, FailureModel, Plan, Scenario, Violation, run_service};

use super::SEEDS;
use crate::sim::node::ServiceMessage;
use crate::sim::sharded::{Sharded, ShardedKvsScenario};
use crate::{Kvs, KvsMessage};

fn violations<A: Divisible<Msg: ServiceMessage> + 'static>(
    seeds: u64,
    wrap: fn(Kvs) -> A,
) -> impl Iterator<Item = Violation> {
    (1..=seeds).filter_map(move |seed| {
        let failure_model = if seed.is_multiple_of(2) { FailureModel::Rst } else { FailureModel::Send };
        let carrier = if seed % 4 < 2 { Carrier::Stream } else { Carrier::Datagram };
        let faults = ShardedKvsScenario.faults(carrier);
        let plan = Plan { seed, faults, carrier, failure_model, ..ShardedKvsScenario.default_plan() };
        run_service(&mut Sharded::new(&plan, wrap), &plan, None).violation
    })
}

#[test]
fn a_growing_store_keeps_its_guarantees_for_each_key() {
    assert_eq!(violations(tiers::size(2, SEEDS), crate::Store::from).next(), None);
}

#[test]
fn shards_that_lose_migrating_keys_are_caught() {
    let mut found = violations(SEEDS, |kvs| Broken(kvs, |_| Ok(())));
    assert!(found.any(|violation| violation.checker == "linearizable"));
}

#[test]
fn a_move_that_never_finishes_is_caught() {
    let mut found = violations(SEEDS, |kvs| Broken(kvs, |_| Err(WireError::new("broken"))));
    assert!(found.any(|violation| violation.checker == "moved"));
}

/// A store whose `import` is replaced by the given function.
struct Broken(Kvs, fn(&[u8]) -> Result<(), WireError>);

impl Agent for Broken {
    type Msg = KvsMessage;

    fn handle(&mut self, now: Time, input: Input<'_, KvsMessage>, out: &mut Outbox<KvsMessage>) {
        self.0.handle(now, input, out);
    }

    fn keeps_rows(&self) -> bool {
        true
    }

    fn take_rows(&mut self) -> Vec<Row> {
        self.0.take_rows()
    }
}

impl Divisible for Broken {
    fn route(message: &KvsMessage) -> Routed<&str> {
        Kvs::route(message)
    }

    fn keys_from(&self, first: &str) -> impl Iterator<Item = (&str, usize)> {
        self.0.keys_from(first)
    }

    fn export(&self, keys: &[&str]) -> Vec<u8> {
        self.0.export(keys)
    }

    fn import(&mut self, exported: &[u8]) -> Result<(), WireError> {
        (self.1)(exported)
    }

    fn remove(&mut self, key: &str) {
        self.0.remove(key);
    }
}
