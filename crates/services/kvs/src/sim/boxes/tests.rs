//! Runs the scenario with correct boxes, and with deliberately broken agents to prove that each checker can
//! fail.

use ovid_agent::time::Time;
use ovid_agent::{Agent, Configure, Input, Mistake, Outbox, Setup, Text};
use ovid_sim::FailureModel;
use ovid_sim::tiers;
use ovid_trace::What;

use super::*;
use crate::{Answer, Kvs, KvsMessage, Operation};

fn plan(seed: u64) -> Plan {
    let failure_model = if seed.is_multiple_of(2) { FailureModel::Rst } else { FailureModel::Send };
    Plan { seed, failure_model, ..BoxesScenario.default_plan() }
}

/// The names of the checkers that fail when the agents in `registry` are used.
fn caught(registry: &Registry, seeds: u64) -> Vec<&'static str> {
    let violations =
        (0..seeds).filter_map(|seed| Run::new(&plan(seed), registry.clone(), false, None).run().violation);
    let mut checkers: Vec<&str> = violations.map(|violation| violation.checker).collect();
    checkers.sort_unstable();
    checkers.dedup();
    checkers
}

#[test]
fn correct_boxes_pass_all_checkers_under_all_faults() {
    let mut answers = 0;
    for seed in tiers::sample(0..12) {
        let outcome = BoxesScenario.run(&plan(seed), None);
        assert_eq!(outcome.violation, None, "{:?}", plan(seed));
        answers += outcome.figures.messages;
    }
    assert!(answers > tiers::size(0, 1_000), "only {answers} answers");
}

#[test]
fn tracing_does_not_change_a_run_and_covers_all_boxes() {
    let mut trace = Vec::new();
    assert_eq!(BoxesScenario.run(&plan(3), Some(&mut trace)), BoxesScenario.run(&plan(3), None));
    for id in 0..6 {
        let events = trace.iter().filter(|event| event.server == id.to_string());
        assert!(events.filter(|event| matches!(event.what, What::Send { .. })).count() > 10, "box {id}");
    }
    let is_http = |what: &What| matches!(what, What::Command { text } if text == "POST /");
    assert!(trace.iter().any(|event| is_http(&event.what)));
}

/// Injected bug: serves reads immediately from local state, which may be stale.
struct Stale {
    kvs: Kvs,
    values: std::collections::BTreeMap<String, String>,
}

impl Configure for Stale {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        Ok(Self { kvs: Kvs::configure(setup)?, values: std::collections::BTreeMap::new() })
    }
}

impl Agent for Stale {
    type Msg = KvsMessage;

    fn handle(&mut self, now: Time, input: Input<'_, KvsMessage>, out: &mut Outbox<KvsMessage>) {
        match &input {
            Input::Committed { record, .. } => {
                if let Ok(KvsMessage::Ask(ask)) = serde_json::from_slice(record) {
                    match ask.operation {
                        Operation::Put { key, value } => drop(self.values.insert(key, value)),
                        Operation::Delete { key } => drop(self.values.remove(&key)),
                        Operation::Get { .. } => {}
                    }
                }
            }
            Input::Message { from, message: KvsMessage::Ask(ask), .. } => {
                if let Operation::Get { key } = &ask.operation {
                    let answer = self.values.get(key).cloned().map_or(Answer::Nothing, Answer::Value);
                    let (session, number) = (ask.session, ask.number);
                    return out.send(*from, KvsMessage::Answer { session, number, answer });
                }
            }
            _ => {}
        }
        self.kvs.handle(now, input, out);
    }
}

#[test]
fn a_store_that_answers_reads_from_its_own_state_is_caught() {
    assert_eq!(caught(&registry().with::<Stale>("kvs"), 12), ["linearizable"]);
}

/// Injected bug: ignores reads of one key.
struct Mute(Kvs);

impl Configure for Mute {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        Kvs::configure(setup).map(Self)
    }
}

impl Agent for Mute {
    type Msg = KvsMessage;

    fn handle(&mut self, now: Time, input: Input<'_, KvsMessage>, out: &mut Outbox<KvsMessage>) {
        let is_ignored = |operation: &Operation| *operation == Operation::Get { key: "k2".to_owned() };
        match &input {
            Input::Message { message: KvsMessage::Ask(ask), .. } if is_ignored(&ask.operation) => {}
            _ => self.0.handle(now, input, out),
        }
    }
}

#[test]
fn a_key_that_cannot_be_read_is_noticed() {
    assert_eq!(caught(&registry().with::<Mute>("kvs"), 3), ["served"]);
}

/// Injected bug: a gate that sends every response twice.
struct Echo(Gate);

impl Configure for Echo {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        Gate::configure(setup).map(Self)
    }
}

impl Agent for Echo {
    type Msg = Text;

    fn handle(&mut self, now: Time, mut input: Input<'_, Text>, out: &mut Outbox<Text>) {
        if let Input::Message { message: Text(answer), .. } = &mut input {
            *answer = format!("{answer}\n{answer}");
        }
        self.0.handle(now, input, out);
    }
}

#[test]
fn a_box_that_answers_twice_is_caught() {
    assert_eq!(caught(&registry().with::<Echo>("gate"), 4), ["answered"]);
}

#[test]
fn a_store_keeps_its_guarantees_while_its_configuration_changes() {
    for seed in tiers::sample(1..=4) {
        let plan = Plan { seed, ..GrowingScenario.default_plan() };
        assert_eq!(GrowingScenario.run(&plan, None).violation, None, "seed {seed}");
    }
}
