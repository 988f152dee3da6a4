//! lin-kv: each key is linearizable.
//!
//! The search is that of [`ovid_sim::linear`]. It is bounded; a key that exceeds the bound leaves the verdict open.

use std::collections::BTreeMap;

use ovid_sim::linear::{self, History, Model};

use super::{Report, seconds};
use crate::history::{Finding, Operation, Outcome, RegisterAnswer, RegisterCall, Verdict};

/// How often a search may place a call: this often for a key, and more for each of its calls.
const WORK_MAX: u64 = 200_000;
const WORK_MAX_PER_CALL: u64 = 20;

type RegisterOperation = Operation<RegisterCall, RegisterAnswer>;

/// Checks that each key's operations can have taken effect one after the other, each between its request and its
/// answer. An unsure one may have taken effect at any time after its request, or never.
pub fn registers(history: &[RegisterOperation]) -> Verdict {
    let mut report = Report::default();
    let mut keys: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
    for (place, operation) in history.iter().enumerate() {
        let (RegisterCall::Read { key } | RegisterCall::Write { key, .. } | RegisterCall::Cas { key, .. }) =
            operation.call;
        keys.entry(key).or_default().push(place);
    }
    for (key, places) in &keys {
        check_key(&mut report, history, *key, places);
    }
    if !history.iter().any(|operation| operation.answer().is_some()) {
        report.gap("No request was answered.", Vec::new());
    }
    report.figure("keys", keys.len());
    report.verdict()
}

fn check_key(report: &mut Report, history: &[RegisterOperation], key: u64, places: &[usize]) {
    let mut events: Vec<(u64, bool, usize)> = Vec::new();
    for place in places {
        let operation = &history[*place];
        let is_read = matches!(operation.call, RegisterCall::Read { .. });
        match &operation.outcome {
            Outcome::Ok(answer) if !fits(&operation.call, answer) => {
                report.mistake("wrong type", || odd_answer(history, *place));
            }
            Outcome::Ok(_) => {
                events.extend([(operation.begun_ns, false, *place), (operation.over_ns(), true, *place)]);
            }
            Outcome::Unsure(_) if !is_read => events.push((operation.begun_ns, false, *place)),
            Outcome::Unsure(_) | Outcome::Failed(_) => {}
        }
    }
    // At the same moment, requests come first: then the calls overlap, and any order is right.
    events.sort_unstable();
    let mut calls = History::<KeyModel>::default();
    let mut asked = Vec::new();
    let mut open = BTreeMap::new();
    for (_, is_answer, place) in events {
        if !is_answer {
            let call = calls.ask(history[place].call.clone());
            asked.push((call, place));
            open.insert(place, call);
        } else if let (Some(call), Some(answer)) = (open.remove(&place), history[place].answer()) {
            calls.answer(call, answer.clone());
        }
    }
    let work_max = WORK_MAX + WORK_MAX_PER_CALL * u64::try_from(calls.len()).unwrap_or(u64::MAX / 64);
    match calls.check(work_max) {
        linear::Verdict::Linearizable => {}
        linear::Verdict::NotLinearizable(call) => {
            let place =
                asked.binary_search_by_key(&call, |(call, _)| *call).map_or(0, |found| asked[found].1);
            report.mistake("not linearizable", || unexplained(history, key, places, place));
        }
        linear::Verdict::Undecided => {
            report.gap(
                format!("Key {key} has too many overlapping requests to try all their orders."),
                Vec::new(),
            );
        }
    }
}

fn fits(call: &RegisterCall, answer: &RegisterAnswer) -> bool {
    matches!(
        (call, answer),
        (RegisterCall::Read { .. }, RegisterAnswer::Read(_))
            | (RegisterCall::Write { .. }, RegisterAnswer::Written)
            | (RegisterCall::Cas { .. }, RegisterAnswer::Swapped)
    )
}

fn odd_answer(history: &[RegisterOperation], place: usize) -> Finding {
    let Operation { client, node, .. } = &history[place];
    let what = format!(
        "Client {client} got an answer of another type from n{node} at {}.",
        history[place].answered()
    );
    Finding { what, operations: vec![place] }
}

/// What an operation found in its key.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Found {
    /// It did not look.
    Anything,
    NoValue,
    Value(i64),
}

/// What an operation found, and the value that it wrote.
fn effect(operation: &RegisterOperation) -> (Found, Option<i64>) {
    match (&operation.call, operation.answer()) {
        (RegisterCall::Read { .. }, Some(RegisterAnswer::Read(Some(found)))) => (Found::Value(*found), None),
        (RegisterCall::Read { .. }, Some(_)) => (Found::NoValue, None),
        (RegisterCall::Read { .. }, None) => (Found::Anything, None),
        (RegisterCall::Write { value, .. }, _) => (Found::Anything, Some(*value)),
        (RegisterCall::Cas { from, to, .. }, _) => (Found::Value(*from), Some(*to)),
    }
}

/// Describes an answer that no order explains: what it found, and what is in its way.
fn unexplained(history: &[RegisterOperation], key: u64, places: &[usize], place: usize) -> Finding {
    let operation = &history[place];
    let Operation { client, node, .. } = operation;
    let (found, written) = effect(operation);
    let done = match (found, written) {
        (Found::Value(found), None) => format!("read {found} from key {key}"),
        (Found::Value(found), Some(written)) => format!("swapped {found} for {written} in key {key}"),
        (Found::NoValue, _) => format!("was told that key {key} does not exist"),
        (Found::Anything, _) => format!("wrote {} to key {key}", written.unwrap_or_default()),
    };
    let is_possible = |other: &&usize| {
        let other = &history[**other];
        !matches!(other.outcome, Outcome::Failed(_)) && other.begun_ns < operation.over_ns()
    };
    let others: Vec<usize> =
        places.iter().filter(|other| **other != place).filter(is_possible).copied().collect();
    let wrote = |other: usize| effect(&history[other]).1;
    let writers: Vec<usize> = others
        .iter()
        .filter(|other| wrote(**other).is_some_and(|value| Found::Value(value) == found))
        .copied()
        .collect();
    // A write between the last writer of the value and this request: the usual stale read.
    let written_ns = writers.iter().map(|writer| history[*writer].over_ns()).max().unwrap_or_default();
    let newer = others.iter().rfind(|other| {
        let other = &history[**other];
        effect(other).1.is_some() && other.begun_ns > written_ns && other.over_ns() < operation.begun_ns
    });
    let mut operations = vec![place];
    let why = match (found, newer) {
        (Found::Value(value), _) if writers.is_empty() => format!(", but nobody had written {value}."),
        (Found::Value(_) | Found::NoValue, Some(newer)) => {
            operations.push(*newer);
            let other = &history[*newer];
            format!(
                ", but client {} had written {} on n{} before, from {} to {}.",
                other.client,
                wrote(*newer).unwrap_or_default(),
                other.node,
                seconds(other.begun_ns),
                seconds(other.over_ns()),
            )
        }
        _ => {
            let overlaps = others.iter().filter(|other| history[**other].over_ns() >= operation.begun_ns);
            operations.extend(overlaps.take(8));
            ". No order of the key's requests explains this together with the answers before.".to_owned()
        }
    };
    operations.extend(writers.last().filter(|writer| !operations.contains(writer)).copied());
    Finding {
        what: format!("Client {client} {done} on n{node} at {}{why}", operation.answered()),
        operations,
    }
}

/// One key, as the checker of linearizability sees it.
struct KeyModel;

impl Model for KeyModel {
    type State = Option<i64>;
    type Input = RegisterCall;
    type Output = RegisterAnswer;

    fn start() -> Option<i64> {
        None
    }

    fn step(
        state: &Option<i64>,
        call: &RegisterCall,
        answer: Option<&RegisterAnswer>,
    ) -> Option<Option<i64>> {
        match (call, answer) {
            (RegisterCall::Read { .. }, Some(RegisterAnswer::Read(found))) => {
                (found == state).then_some(*state)
            }
            (RegisterCall::Write { value, .. }, _) => Some(Some(*value)),
            (RegisterCall::Cas { from, to, .. }, _) if *state == Some(*from) => Some(Some(*to)),
            // A cas that finds another value changes nothing, and is answered with an error.
            (RegisterCall::Cas { .. }, Some(_)) => None,
            (RegisterCall::Read { .. } | RegisterCall::Cas { .. }, _) => Some(*state),
        }
    }

    fn only_reads(call: &RegisterCall, _: &RegisterAnswer) -> bool {
        matches!(call, RegisterCall::Read { .. })
    }

    fn forgets_the_past(call: &RegisterCall) -> bool {
        matches!(call, RegisterCall::Write { .. })
    }
}

#[cfg(test)]
mod tests;
