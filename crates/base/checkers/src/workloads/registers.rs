//! The checker for the `lin-kv` workload: the operations on each key must be linearizable.
//!
//! [`linear`] searches for a valid order of the operations. If the search for one key
//! exceeds its budget, the result is unknown.

use ovid_agent::sorted::{SortedMap, SortedSet};

use super::{Report, SEARCH_LIMIT, search_budget, seconds};
use crate::history::{Finding, Operation, Outcome, RegisterAnswer, RegisterCall, Verdict};
use crate::linear::{self, History, Model};

/// A finding shows this many operations at the end of the longest valid order.
const SHOWN_MAX: usize = 6;

type RegisterOperation = Operation<RegisterCall, RegisterAnswer>;

/// Checks that the operations on each key can be ordered so that each takes effect between its request and
/// its reply. An indeterminate operation (one whose outcome the client never learned) may take effect at any
/// time after its request, or never.
pub fn registers(history: &[RegisterOperation]) -> Verdict {
    registers_within(history, SEARCH_LIMIT)
}

/// Like [`registers`], with a limit on the steps of the search for each key.
pub fn registers_within(history: &[RegisterOperation], search_limit: u64) -> Verdict {
    let mut report = Report::default();
    let mut keys: SortedMap<u64, Vec<usize>> = SortedMap::new();
    for (index, operation) in history.iter().enumerate() {
        let (RegisterCall::Read { key } | RegisterCall::Write { key, .. } | RegisterCall::Cas { key, .. }) =
            operation.call;
        keys.entry(key).or_default().push(index);
    }
    for (key, indexes) in &keys {
        check_key(&mut report, history, *key, indexes, search_limit);
    }
    if !history.iter().any(|operation| operation.answer().is_some()) {
        report.inconclusive("No request was answered.", Vec::new());
    }
    report.figure("keys", keys.len());
    report.verdict()
}

fn check_key(
    report: &mut Report,
    history: &[RegisterOperation],
    key: u64,
    indexes: &[usize],
    search_limit: u64,
) {
    let mut events: Vec<(u64, bool, usize)> = Vec::new();
    let possible = indexes.iter().map(|index| &history[*index]);
    let possible = possible.filter(|operation| !matches!(operation.outcome, Outcome::Failed(_)));
    let observed =
        |operation| if let ReadResult::Value(value) = effect(operation).0 { Some(value) } else { None };
    let observed: SortedSet<i64> = possible.filter_map(observed).collect();
    for index in indexes {
        let operation = &history[*index];
        // An indeterminate write of a value that nothing observes explains nothing, and doubles the search.
        let is_observed = effect(operation).1.is_some_and(|value| observed.contains(&value));
        match &operation.outcome {
            Outcome::Ok(answer) if !fits(&operation.call, answer) => {
                report.violation("wrong type", || wrong_reply_type(history, *index));
            }
            Outcome::Ok(_) => {
                events
                    .extend([(operation.begun_ns, false, *index), (operation.completed_ns(), true, *index)]);
            }
            Outcome::Unsure(_) if is_observed => events.push((operation.begun_ns, false, *index)),
            Outcome::Unsure(_) | Outcome::Failed(_) => {}
        }
    }
    // On equal timestamps, requests sort before replies. So if one call starts exactly when another ends, the
    // two count as overlapping, and may take effect in either order.
    events.sort_unstable();
    let mut calls = History::<KeyModel>::default();
    let mut asked = Vec::new();
    let mut open = SortedMap::new();
    for (_, is_answer, index) in events {
        if !is_answer {
            let call = calls.ask(history[index].call.clone());
            asked.push((call, index));
            open.insert(index, call);
        } else if let (Some(call), Some(answer)) = (open.remove(&index), history[index].answer()) {
            calls.answer(call, answer.clone());
        }
    }
    let budget = search_budget(search_limit, calls.len());
    let index_of =
        |call| asked.binary_search_by_key(&call, |(call, _)| *call).map_or(0, |found| asked[found].1);
    match calls.check(budget) {
        linear::Verdict::Linearizable => {}
        linear::Verdict::NotLinearizable(call) => report.violation("not linearizable", || {
            let mut finding = describe_nonlinearizable(history, key, indexes, index_of(call));
            if let Some(order) = calls.order_before(call, budget) {
                let order: Vec<_> = order.into_iter().map(|call| &history[index_of(call)]).collect();
                finding.what += &describe_order(&order);
            }
            finding
        }),
        linear::Verdict::Undecided => {
            let unanswered: Vec<usize> = open.into_keys().collect();
            let what = describe_undecided(history, key, &unanswered, search_limit);
            report.inconclusive(what, unanswered);
        }
    }
}

/// Describes the end of the longest valid order, as further lines of a finding.
fn describe_order(order: &[&RegisterOperation]) -> String {
    let Some(value) = order.iter().rev().find_map(|operation| effect(operation).1) else {
        return "\nIn the longest valid order before this reply, the key is never written.".to_owned();
    };
    let mut lines = vec![format!("\nThe longest valid order before this reply leaves {value} in the key:")];
    let skipped = order.len().saturating_sub(SHOWN_MAX);
    if skipped > 0 {
        lines.push(format!("  ({skipped} earlier)"));
    }
    for operation in &order[skipped..] {
        let action = match effect(operation) {
            (ReadResult::Value(from), Some(to)) => format!("cas {from} to {to}"),
            (ReadResult::Value(found), None) => format!("read {found}"),
            (_, Some(value)) => format!("write {value}"),
            (_, None) => "read nothing".to_owned(),
        };
        let unsure = if operation.answer().is_some() { "" } else { " (outcome unknown)" };
        lines.push(format!("  {}: {action}{unsure}", operation.heading()));
    }
    lines.push("The first operation below cannot be placed:".to_owned());
    lines.join("\n")
}

fn describe_undecided(history: &[RegisterOperation], key: u64, unanswered: &[usize], limit: u64) -> String {
    let cause = unanswered.first().map_or_else(String::new, |first| {
        let Operation { client, node, begun_ns, .. } = &history[*first];
        format!(
            " A request without a definite answer overlaps all later ones. This key has {} of these, and \
             client {client} sent the first to n{node} at {}.",
            unanswered.len(),
            seconds(*begun_ns),
        )
    });
    format!(
        "Key {key} has too many overlapping requests to try all their orders.{cause} To search longer, use \
         --search-limit {}.",
        limit.max(SEARCH_LIMIT / 10).saturating_mul(10)
    )
}

fn fits(call: &RegisterCall, answer: &RegisterAnswer) -> bool {
    matches!(
        (call, answer),
        (RegisterCall::Read { .. }, RegisterAnswer::Read(_))
            | (RegisterCall::Write { .. }, RegisterAnswer::Written)
            | (RegisterCall::Cas { .. }, RegisterAnswer::Swapped)
    )
}

fn wrong_reply_type(history: &[RegisterOperation], index: usize) -> Finding {
    let Operation { client, node, .. } = &history[index];
    let what = format!(
        "Client {client} got a reply of the wrong type from n{node} at {}.",
        history[index].answered()
    );
    Finding { what, operations: vec![index] }
}

/// The value that an operation observed in its key.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum ReadResult {
    /// The operation did not observe the key.
    Anything,
    NoValue,
    Value(i64),
}

/// Returns the value that an operation observed and the value that it wrote.
fn effect(operation: &RegisterOperation) -> (ReadResult, Option<i64>) {
    match (&operation.call, operation.answer()) {
        (RegisterCall::Read { .. }, Some(RegisterAnswer::Read(Some(found)))) => {
            (ReadResult::Value(*found), None)
        }
        (RegisterCall::Read { .. }, Some(_)) => (ReadResult::NoValue, None),
        (RegisterCall::Read { .. }, None) => (ReadResult::Anything, None),
        (RegisterCall::Write { value, .. }, _) => (ReadResult::Anything, Some(*value)),
        (RegisterCall::Cas { from, to, .. }, _) => (ReadResult::Value(*from), Some(*to)),
    }
}

/// Describes an operation that cannot be linearized: the value it observed, and the operations that
/// contradict that value.
fn describe_nonlinearizable(
    history: &[RegisterOperation],
    key: u64,
    indexes: &[usize],
    index: usize,
) -> Finding {
    let operation = &history[index];
    let Operation { client, node, .. } = operation;
    let (found, written) = effect(operation);
    let done = match (found, written) {
        (ReadResult::Value(found), None) => format!("read {found} from key {key}"),
        (ReadResult::Value(found), Some(written)) => format!("replaced {found} with {written} in key {key}"),
        (ReadResult::NoValue, _) => format!("was told that key {key} does not exist"),
        (ReadResult::Anything, _) => format!("wrote {} to key {key}", written.unwrap_or_default()),
    };
    let is_possible = |other: &&usize| {
        let other = &history[**other];
        !matches!(other.outcome, Outcome::Failed(_)) && other.begun_ns < operation.completed_ns()
    };
    let others: Vec<usize> =
        indexes.iter().filter(|other| **other != index).filter(is_possible).copied().collect();
    let wrote = |other: usize| effect(&history[other]).1;
    let writers: Vec<usize> = others
        .iter()
        .filter(|other| wrote(**other).is_some_and(|value| ReadResult::Value(value) == found))
        .copied()
        .collect();
    // Look for the typical stale read: another write falls between the last write of the observed value and
    // this request.
    let written_ns = writers.iter().map(|writer| history[*writer].completed_ns()).max().unwrap_or_default();
    let newer = others.iter().rfind(|other| {
        let other = &history[**other];
        effect(other).1.is_some() && other.begun_ns > written_ns && other.completed_ns() < operation.begun_ns
    });
    let mut operations = vec![index];
    let why = match (found, newer) {
        (ReadResult::Value(value), _) if writers.is_empty() => {
            format!(", but no client had written {value}.")
        }
        (ReadResult::Value(_) | ReadResult::NoValue, Some(newer)) => {
            operations.push(*newer);
            let other = &history[*newer];
            format!(
                ", but client {} had already written {} on n{}, between {} and {}.",
                other.client,
                wrote(*newer).unwrap_or_default(),
                other.node,
                seconds(other.begun_ns),
                seconds(other.completed_ns()),
            )
        }
        _ => {
            let overlaps =
                others.iter().filter(|other| history[**other].completed_ns() >= operation.begun_ns);
            operations.extend(overlaps.take(8));
            ". No order of the key's operations explains both this reply and the earlier ones.".to_owned()
        }
    };
    operations.extend(writers.last().filter(|writer| !operations.contains(writer)).copied());
    Finding {
        what: format!("Client {client} {done} on n{node} at {}{why}", operation.answered()),
        operations,
    }
}

/// The model of one key for the linearizability checker.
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
            // A compare-and-swap that finds a different value changes nothing and returns an error, so it
            // cannot have a successful reply.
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
