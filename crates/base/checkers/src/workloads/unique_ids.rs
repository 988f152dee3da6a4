//! The checker for the `unique-ids` workload: no ID may be generated twice.

use serde_json::Value;

use super::{OrderedValue, Report};
use crate::history::{Finding, Operation, Verdict};

/// Checks that all IDs are distinct. An ID can be any JSON value, and `1` differs from `"1"`.
pub fn unique_ids(history: &[Operation<(), Value>]) -> Verdict {
    let mut report = Report::default();
    let mut given: Vec<(OrderedValue, u64, usize)> = Vec::new();
    for (index, operation) in history.iter().enumerate() {
        given.extend(operation.answer().map(|id| (id.into(), operation.completed_ns(), index)));
    }
    given.sort_unstable();
    for same in given.chunk_by(|one, other| one.0 == other.0).filter(|same| same.len() > 1) {
        report.violation("repeated", || repeated(history, same));
    }
    if given.is_empty() {
        report.inconclusive("No node returned an ID.", Vec::new());
    }
    report.figure("requests", history.len());
    report.figure("ids", given.len());
    report.verdict()
}

fn repeated(history: &[Operation<(), Value>], same: &[(OrderedValue, u64, usize)]) -> Finding {
    let (first, second) = (&history[same[0].2], &history[same[1].2]);
    let id = second.answer().unwrap_or(&Value::Null);
    let more = match same.len() {
        2 => String::new(),
        times => format!(" It was given {times} times."),
    };
    let what = format!(
        "n{} gave client {} the id {id} at {}, which n{} had given client {} at {}.{more}",
        second.node,
        second.client,
        second.answered(),
        first.node,
        first.client,
        first.answered(),
    );
    let mut operations: Vec<usize> = same.iter().map(|(_, _, index)| *index).collect();
    operations.swap(0, 1);
    Finding { what, operations }
}
