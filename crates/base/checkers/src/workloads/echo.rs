//! The checker for the `echo` workload: each reply must equal its request.

use serde_json::Value;

use super::Report;
use crate::history::{Finding, Operation, Outcome, Verdict};

/// Checks that each reply echoes its request. An unanswered request is also a violation.
pub fn echo(history: &[Operation<Value, Value>]) -> Verdict {
    let mut report = Report::default();
    for (index, operation) in history.iter().enumerate() {
        let Operation { client, node, call, .. } = operation;
        let what = match &operation.outcome {
            Outcome::Ok(answer) if answer == call => continue,
            Outcome::Ok(answer) => {
                format!(
                    "Client {client} sent {call} to n{node}, and got {answer} at {}.",
                    operation.answered()
                )
            }
            Outcome::Failed(why) | Outcome::Unsure(why) => {
                format!("Client {client} sent {call} to n{node}, and got no echo: {why}.")
            }
        };
        let kind = if operation.answer().is_some() { "wrong" } else { "unanswered" };
        report.violation(kind, || Finding { what, operations: vec![index] });
    }
    if history.is_empty() {
        report.inconclusive("Nothing was sent.", Vec::new());
    }
    report.figure("requests", history.len());
    report.verdict()
}
