//! echo: each answer equals its request.

use serde_json::Value;

use super::Report;
use crate::history::{Finding, Operation, Outcome, Verdict};

/// Checks that each request was answered with what it said. A request without an answer is a mistake, too.
pub fn echo(history: &[Operation<Value, Value>]) -> Verdict {
    let mut report = Report::default();
    for (place, operation) in history.iter().enumerate() {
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
        report.mistake(kind, || Finding { what, operations: vec![place] });
    }
    if history.is_empty() {
        report.gap("Nothing was sent.", Vec::new());
    }
    report.figure("requests", history.len());
    report.verdict()
}
