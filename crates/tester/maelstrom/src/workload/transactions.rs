//! The `txn-rw-register` and `txn-list-append` workloads: short transactions on a small set of active keys.

mod durability;

use ovid_agent::rng::Rng;
use ovid_checkers::history::{
    JepsenCall, Model, Operation, Outcome, Step, TransactionKind, Validity, Verdict,
};
use ovid_checkers::workloads as checkers;
use serde_json::{Value, json};

use super::rereads::Rereads;
use super::visibility::Visibility;
use super::{Answered, Client, Workload, field};
use crate::message::{Body, body};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The number of keys in use at a time (the active keys).
    pub keys: usize,
    /// The maximum number of steps per transaction.
    pub steps_max: u64,
    /// The number of writes after which a new key replaces an active key.
    pub writes_per_key: u64,
}

pub struct Transactions {
    kind: TransactionKind,
    model: Model,
    limits: Limits,
    /// The active keys, each with the next value to write to it.
    keys: Vec<(u64, u64)>,
    next_key: u64,
    search_limit: u64,
    visibility: Visibility,
    /// Only the thorough variant has these.
    rereads: Option<Rereads>,
    burst: Option<u64>,
    /// The number of requests so far, and their number when the last round of final reads began.
    requests: usize,
    final_reads: Option<usize>,
}

impl Transactions {
    pub fn new(kind: TransactionKind, model: Model, limits: Limits) -> Self {
        let keys: Vec<(u64, u64)> = (0..limits.keys as u64).map(|key| (key, 1)).collect();
        let next_key = keys.len() as u64;
        Self {
            kind,
            model,
            limits,
            keys,
            next_key,
            search_limit: checkers::SEARCH_LIMIT,
            visibility: Visibility::default(),
            rereads: None,
            burst: None,
            requests: 0,
            final_reads: None,
        }
    }

    pub(crate) fn thorough(self, is_thorough: bool) -> Self {
        Self { rereads: is_thorough.then(Rereads::default), ..self }
    }

    /// Sets the limit on the steps of the checker's search.
    #[must_use]
    pub fn with_search_limit(self, search_limit: u64) -> Self {
        Self { search_limit, ..self }
    }

    fn step(&mut self, rng: &mut Rng) -> Step {
        // Keys follow an exponential distribution: each is used about half as often as the one before it.
        let place = (rng.number() | 1 << 63).trailing_zeros() as usize % self.keys.len();
        let is_in_burst = self.burst.is_some() && rng.below(4) > 0;
        let place = if is_in_burst { super::place_of(self.burst, self.keys.len(), rng) } else { place };
        let (key, value) = self.keys[place];
        if rng.below(2) == 0 {
            return Step::Read { key, found: Value::Null };
        }
        self.keys[place].1 += 1;
        self.rereads.iter_mut().for_each(|rereads| rereads.note_write(key));
        if value >= self.limits.writes_per_key {
            self.keys[place] = (self.next_key, 1);
            self.next_key += 1;
        }
        match self.kind {
            TransactionKind::Register => Step::Write { key, value },
            TransactionKind::ListAppend => Step::Append { key, value },
        }
    }

    fn steps_max(&self) -> usize {
        usize::try_from(self.limits.steps_max).unwrap_or(usize::MAX)
    }
}

impl Workload for Transactions {
    type Call = Vec<Step>;
    type Answer = Vec<Step>;

    fn call(&mut self, client: Client, rng: &mut Rng) -> Option<Vec<Step>> {
        let steps = rng.between(1..=self.limits.steps_max);
        let steps: Vec<Step> = (0..steps).map(|_| self.step(rng)).collect();
        self.visibility.note_request(client, &steps);
        self.requests += 1;
        Some(steps)
    }

    fn follow(
        &mut self,
        client: Client,
        _call: &Vec<Step>,
        outcome: &Outcome<Vec<Step>>,
    ) -> Option<Vec<Step>> {
        if let Outcome::Ok(steps) = outcome {
            self.visibility.note_reply(client, steps);
        }
        let (is_ok, count) = (matches!(outcome, Outcome::Ok(_)), self.steps_max());
        let keys = self.rereads.as_mut()?.follow(client, is_ok, count)?;
        self.requests += 1;
        Some(reads(keys))
    }

    fn has_last_calls(&self) -> bool {
        self.rereads.is_some() || self.visibility.is_in_doubt()
    }

    fn last_call(&mut self, client: Client) -> Option<Vec<Step>> {
        self.final_reads.get_or_insert(self.requests);
        let count = self.steps_max();
        let keys = self.rereads.as_mut().and_then(|rereads| rereads.final_read(client, count));
        let steps = keys.map(reads).or_else(|| self.visibility.final_read(client, self.limits.steps_max))?;
        self.requests += 1;
        Some(steps)
    }

    fn progress(&self) -> u64 {
        self.rereads.as_ref().map_or(0, Rereads::progress)
    }

    fn note_fault(&mut self, has_ended: bool) {
        self.rereads.iter_mut().filter(|_| has_ended).for_each(Rereads::note_end_of_fault);
    }

    fn note_burst(&mut self, number: Option<u64>) {
        self.burst = number;
    }

    fn repeat_last_calls(
        &mut self,
        history: &mut [Operation<Vec<Step>, Vec<Step>>],
        present: &[u32],
    ) -> bool {
        let Some(rereads) = &mut self.rereads else { return false };
        let is_behind = rereads.unread(present).is_some()
            || self.visibility.is_in_doubt()
            || self.final_reads.is_some_and(|first| durability::find_loss(history, first).is_some());
        let check = || checkers::transactions_within(history, self.model, self.kind, self.search_limit);
        if !is_behind || check().validity == Validity::Invalid {
            return false;
        }
        rereads.restart_final_reads();
        self.final_reads = None;
        true
    }

    fn body(&self, call: &Vec<Step>) -> Body {
        let steps: Vec<Value> = call.iter().map(written).collect();
        body(json!({"type": "txn", "txn": steps}))
    }

    fn answer(&self, call: &Vec<Step>, reply: &Answered<'_>) -> Result<Vec<Step>, String> {
        let steps = field(reply, "txn", "an array of steps", Value::as_array)?;
        if steps.len() != call.len() {
            return Err(format!(
                "the field \"txn\" has {} steps, but the request has {}",
                steps.len(),
                call.len()
            ));
        }
        call.iter().zip(steps).map(|(asked, answered)| parse_step_reply(asked, answered)).collect()
    }

    fn is_read(&self, call: &Vec<Step>) -> bool {
        call.iter().all(|step| matches!(step, Step::Read { .. }))
    }

    fn to_jepsen(&self, call: &Vec<Step>, answer: Option<&Vec<Step>>) -> JepsenCall {
        JepsenCall::new("txn", answer.unwrap_or(call).iter().map(written).collect())
    }

    fn check(&self, history: &[Operation<Vec<Step>, Vec<Step>>], present: &[u32]) -> Verdict {
        let mut verdict = checkers::transactions_within(history, self.model, self.kind, self.search_limit);
        if let Some(rereads) = &self.rereads {
            if let Some(loss) = self.final_reads.and_then(|first| durability::find_loss(history, first)) {
                verdict.add(Validity::Invalid, loss);
            }
            rereads.check(present, &mut verdict);
        }
        self.visibility.check(history, &mut verdict);
        verdict
    }
}

fn reads(keys: Vec<u64>) -> Vec<Step> {
    keys.into_iter().map(|key| Step::Read { key, found: Value::Null }).collect()
}

fn written(step: &Step) -> Value {
    match step {
        Step::Read { key, found } => json!(["r", key, found]),
        Step::Write { key, value } => json!(["w", key, value]),
        Step::Append { key, value } => json!(["append", key, value]),
    }
}

/// Parses the reply to the step `asked`. The reply may differ from the request only in the result of a read.
fn parse_step_reply(asked: &Step, answered: &Value) -> Result<Step, String> {
    let step = match (asked, answered.get(2)) {
        (Step::Read { key, .. }, Some(found)) => Step::Read { key: *key, found: found.clone() },
        _ => asked.clone(),
    };
    if written(&step) == *answered {
        return Ok(step);
    }
    Err(format!("the step {} was answered with {answered}", written(asked)))
}

#[cfg(test)]
mod tests {

    use ovid_agent::sorted::SortedSet;

    use super::*;

    #[test]
    fn each_value_is_written_once_per_key() {
        let limits = Limits { keys: 10, steps_max: 4, writes_per_key: 16 };
        let mut load = Transactions::new(TransactionKind::Register, Model::Serializable, limits);
        let (mut rng, mut seen) = (Rng::new(1), SortedSet::new());
        let client = Client { name: 0, place: 0, node: 0 };
        for _ in 0..1000 {
            for step in load.call(client, &mut rng).expect("there is always one") {
                if let Step::Write { key, value } = step {
                    assert!((1..=16).contains(&value) && seen.insert((key, value)), "{key} {value}");
                }
            }
        }
        assert!(seen.len() > 500);
    }

    #[test]
    fn an_answer_repeats_the_request_and_fills_in_reads() {
        let read = Step::Read { key: 1, found: Value::Null };
        assert_eq!(
            parse_step_reply(&read, &json!(["r", 1, [2]])),
            Ok(Step::Read { key: 1, found: json!([2]) })
        );
        for wrong in [json!(["r", 2, 3]), json!(["r", "1", 3]), json!(["r", 1]), json!(7)] {
            assert!(parse_step_reply(&read, &wrong).is_err(), "{wrong}");
        }
        assert!(parse_step_reply(&Step::Write { key: 1, value: 2 }, &json!(["w", 1, 3])).is_err());
    }
}
