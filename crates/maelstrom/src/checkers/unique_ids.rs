//! unique-ids: no id is given twice.

use serde_json::Value;

use super::{Name, Report};
use crate::history::{Finding, Operation, Verdict};

/// Checks that all ids differ. Ids may be any JSON; `1` and `"1"` are different ids.
pub fn unique_ids(history: &[Operation<(), Value>]) -> Verdict {
    let mut report = Report::default();
    let mut given: Vec<(Name, u64, usize)> = Vec::new();
    for (place, operation) in history.iter().enumerate() {
        given.extend(operation.answer().map(|id| (id.into(), operation.over_ns(), place)));
    }
    given.sort_unstable();
    for same in given.chunk_by(|one, other| one.0 == other.0).filter(|same| same.len() > 1) {
        report.mistake("repeated", || repeated(history, same));
    }
    if given.is_empty() {
        report.gap("No node gave an id.", Vec::new());
    }
    report.figure("requests", history.len());
    report.figure("ids", given.len());
    report.verdict()
}

fn repeated(history: &[Operation<(), Value>], same: &[(Name, u64, usize)]) -> Finding {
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
    let mut operations: Vec<usize> = same.iter().map(|(_, _, place)| *place).collect();
    operations.swap(0, 1);
    Finding { what, operations }
}
