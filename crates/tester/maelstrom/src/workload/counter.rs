//! The `g-counter` and `pn-counter` workloads.

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedSet;
use ovid_checkers::history::{CounterCall, Finding, JepsenCall, Operation, Outcome, Validity, Verdict};
use ovid_checkers::workloads as checkers;
use serde_json::{Value, json};

use super::{Answered, Client, Workload, field};
use crate::message::{Body, body};

pub struct Counter {
    /// Deltas are drawn from `least..5`.
    least: i64,
    /// The nodes that have answered a final read.
    have_answered: SortedSet<u32>,
    /// Whether the final reads of all nodes must agree.
    is_thorough: bool,
    /// A few indeterminate additions of small deltas can explain any sum, but those of large ones cannot.
    /// This many more deltas are large. The limit bounds the checker's work.
    large_deltas: u32,
}

impl Counter {
    /// The `g-counter` workload, whose counter only grows.
    pub fn growing() -> Self {
        Self { least: 0, have_answered: SortedSet::new(), is_thorough: false, large_deltas: 0 }
    }

    /// The `pn-counter` workload, whose deltas may be negative.
    pub fn any() -> Self {
        Self { least: -5, ..Self::growing() }
    }

    pub(crate) fn thorough(self, rng: Option<Rng>) -> Self {
        let is_thorough = rng.is_some();
        let has_large_deltas = rng.is_some_and(|mut rng| rng.below(4) > 0);
        Self { is_thorough, large_deltas: if has_large_deltas { 1000 } else { 0 }, ..self }
    }
}

impl Workload for Counter {
    type Call = CounterCall;
    type Answer = i64;

    fn call(&mut self, _client: Client, rng: &mut Rng) -> Option<CounterCall> {
        if rng.below(2) == 0 {
            return Some(CounterCall::Read { last: false });
        }
        let added = rng.below((5 - self.least).unsigned_abs());
        let delta = self.least + i64::try_from(added).expect("below 10");
        if self.large_deltas == 0 {
            return Some(CounterCall::Add(delta));
        }
        self.large_deltas -= 1;
        // Deltas of opposite signs must not cancel each other out either.
        let (sign, least) = if delta < 0 { (-1, 50_000) } else { (1, 1000) };
        Some(CounterCall::Add(sign * i64::try_from(least + rng.below(least)).expect("below 100,000")))
    }

    fn follow(&mut self, client: Client, call: &CounterCall, outcome: &Outcome<i64>) -> Option<CounterCall> {
        if matches!((call, outcome), (CounterCall::Read { last: true }, Outcome::Ok(_))) {
            self.have_answered.insert(client.node);
        }
        None
    }

    fn has_last_calls(&self) -> bool {
        true
    }

    fn last_call(&mut self, client: Client) -> Option<CounterCall> {
        (!self.have_answered.contains(&client.node)).then_some(CounterCall::Read { last: true })
    }

    fn repeat_last_calls(&mut self, history: &mut [Operation<CounterCall, i64>], present: &[u32]) -> bool {
        if self.check(history, present).validity == Validity::Valid {
            return false;
        }
        for read in history.iter_mut().filter(|read| read.call == CounterCall::Read { last: true }) {
            read.call = CounterCall::Read { last: false };
        }
        self.have_answered.clear();
        true
    }

    fn body(&self, call: &CounterCall) -> Body {
        body(match call {
            CounterCall::Add(delta) => json!({"type": "add", "delta": delta}),
            CounterCall::Read { .. } => json!({"type": "read"}),
        })
    }

    fn answer(&self, call: &CounterCall, reply: &Answered<'_>) -> Result<i64, String> {
        match call {
            CounterCall::Add(_) => Ok(0),
            CounterCall::Read { .. } => field(reply, "value", "an integer", Value::as_i64),
        }
    }

    fn is_read(&self, call: &CounterCall) -> bool {
        matches!(call, CounterCall::Read { .. })
    }

    fn to_jepsen(&self, call: &CounterCall, answer: Option<&i64>) -> JepsenCall {
        match call {
            CounterCall::Add(delta) => JepsenCall::new("add", json!(delta)),
            CounterCall::Read { last } => JepsenCall::read(json!(answer), *last),
        }
    }

    fn check(&self, history: &[Operation<CounterCall, i64>], present: &[u32]) -> Verdict {
        let mut verdict = checkers::counter(history, present);
        let mut reads =
            history.iter().enumerate().filter_map(|(index, read)| match (&read.call, &read.outcome) {
                (CounterCall::Read { last: true }, Outcome::Ok(sum)) => Some((index, read.node, *sum)),
                _ => None,
            });
        if self.is_thorough
            && verdict.validity == Validity::Valid
            && let Some((first, node, sum)) = reads.next()
            && let Some((second, other_node, other)) = reads.find(|&(.., other)| other != sum)
        {
            let what =
                format!("The final reads disagree: n{node} returned {sum}, and n{other_node} {other}.");
            verdict.add(Validity::Invalid, Finding { what, operations: vec![second, first] });
        }
        verdict
    }
}
