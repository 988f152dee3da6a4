//! Tests the client port under faults, and stores whose reads or compare-and-swap are deliberately broken.

use ovid_agent::Row;

use super::*;
use crate::protocol::{Action, Change, HttpMessage, Message, Request};
use crate::sim::ReplicatedKvsScenario;

/// A store with an injected bug, which changes the requests of gateways.
struct Broken(crate::Store, fn(&mut Request));

impl Agent for Broken {
    type Msg = Message;

    fn handle(&mut self, now: Time, mut input: Input<'_, Message>, out: &mut Outbox<Message>) {
        if let Input::Message { message: Message::Http(HttpMessage::Request(request)), .. } = &mut input {
            (self.1)(request);
        }
        self.0.handle(now, input, out);
    }

    fn keeps_rows(&self) -> bool {
        true
    }

    fn take_rows(&mut self) -> Vec<Row> {
        self.0.take_rows()
    }
}

fn replicated_plan(seed: u64) -> Plan {
    Plan { seed, ..ReplicatedKvsScenario.default_plan() }
}

fn is_caught(make: fn(u32) -> Broken, call: &str) -> bool {
    (1..=SEEDS).map(replicated_plan).any(|plan| {
        let violation = run_service(&mut Cluster::replicated_of(&plan, make), &plan, None).violation;
        format!("{violation:?}").contains(&format!("not linearizable: {call}"))
    })
}

#[test]
fn the_client_port_is_linearizable_and_swaps_both_succeed_and_conflict() {
    let mut notes = String::new();
    for plan in (1..=8).map(replicated_plan) {
        let mut trace = Vec::new();
        assert_eq!(ReplicatedKvsScenario.run(&plan, Some(&mut trace)).violation, None, "{plan:?}");
        notes.extend(trace.into_iter().filter_map(|event| match event.what {
            What::Note { text } => Some(text),
            _ => None,
        }));
    }
    assert!(notes.contains("Written(Applied)") && notes.contains("Written(Conflict)"));
}

#[test]
fn a_read_without_a_barrier_is_caught() {
    fn skip_barrier(request: &mut Request) {
        if let Action::Read { is_stale, .. } = &mut request.action {
            *is_stale = true;
        }
    }
    assert!(is_caught(|clients| Broken(Kvs::new(clients).into(), skip_barrier), "Get"));
}

#[test]
fn a_swap_that_does_not_compare_is_caught() {
    fn drop_condition(request: &mut Request) {
        if let Action::Write { change: Change::Put { cas, .. }, .. } = &mut request.action {
            *cas = None;
        }
    }
    assert!(is_caught(|clients| Broken(Kvs::new(clients).into(), drop_condition), "Swap"));
}
