//! The checkers. Each Maelstrom workload has one: a function that takes a history and returns a verdict.
//!
//! A history is the list of client requests and their replies. A checker sees nothing else: it has no access
//! to the network, a clock or files. It returns `Invalid` only if no correct service could have produced the
//! history, and `Unknown` if the history is inconclusive. Each violation is reported as a *finding*, which
//! names the incorrect reply and the operations that prove it incorrect.
//!
//! These checkers are independent of those in Maelstrom, Jepsen's workbench for toy distributed systems. If
//! Maelstrom's own checker would wrongly accept or reject the same history, the finding says so.

mod counter;
mod echo;
mod kafka;
mod registers;
mod set;
mod transactions;
mod unique_ids;

use std::fmt::Display;

use ovid_agent::sorted::SortedMap;
use serde_json::{Map, Value};

pub use self::counter::counter;
pub use self::echo::echo;
pub use self::kafka::kafka;
pub use self::registers::{registers, registers_within};
pub use self::set::set;
pub use self::transactions::{transactions, transactions_within};
pub use self::unique_ids::unique_ids;
use super::history::{Finding, Operation, Outcome, Validity, Verdict};

/// The default limit on the steps of a search for a valid order.
pub const SEARCH_LIMIT: u64 = 200_000;
/// At most this many violations of each kind get a finding. The rest are only counted.
const DESCRIBED_MAX: u64 = 5;
/// The number of values printed at each end of a long list.
const VALUES_MAX: usize = 4;
/// Appended to a finding that Maelstrom's own checker would miss.
const MAELSTROM_ACCEPTS: &str = "Maelstrom would accept this.";

/// Accumulates the results of a checker.
#[derive(Default)]
struct Report {
    findings: Vec<Finding>,
    /// The number of violations of each kind.
    violations: SortedMap<&'static str, u64>,
    /// Reasons why the history is inconclusive and may hide violations.
    inconclusive_findings: Vec<Finding>,
    lacks_final_reads: bool,
    figures: Map<String, Value>,
}

impl Report {
    /// Counts a violation, and adds a finding if it is among the first few of its kind.
    fn violation(&mut self, kind: &'static str, describe: impl FnOnce() -> Finding) {
        let count = self.violations.entry(kind).or_default();
        *count += 1;
        if *count <= DESCRIBED_MAX {
            self.findings.push(describe());
        }
    }

    /// Records a reason why the history is inconclusive.
    fn inconclusive(&mut self, what: impl Into<String>, operations: Vec<usize>) {
        if self.inconclusive_findings.len() < usize::try_from(DESCRIBED_MAX).unwrap_or(usize::MAX) {
            self.inconclusive_findings.push(Finding { what: what.into(), operations });
        }
    }

    /// Records that the history is inconclusive because a node has not answered a final read.
    fn unanswered(&mut self, what: String, operations: Vec<usize>) {
        self.lacks_final_reads = true;
        self.inconclusive(what, operations);
    }

    fn figure(&mut self, name: &str, value: impl Into<Value>) {
        self.figures.insert(name.to_owned(), value.into());
    }

    fn verdict(mut self) -> Verdict {
        let validity = match (self.violations.is_empty(), self.inconclusive_findings.is_empty()) {
            (false, _) => Validity::Invalid,
            (true, false) => Validity::Unknown,
            (true, true) => Validity::Valid,
        };
        if !self.violations.is_empty() {
            let violations =
                self.violations.iter().map(|(kind, count)| ((*kind).to_owned(), (*count).into()));
            self.figures.insert("mistakes".to_owned(), Value::Object(violations.collect()));
        }
        self.findings.append(&mut self.inconclusive_findings);
        Verdict {
            validity,
            findings: self.findings,
            lacks_final_reads: self.lacks_final_reads,
            figures: self.figures,
        }
    }
}

impl<C, R> Operation<C, R> {
    /// The reply, if the operation succeeded.
    fn answer(&self) -> Option<&R> {
        match &self.outcome {
            Outcome::Ok(answer) => Some(answer),
            Outcome::Failed(_) | Outcome::Unsure(_) => None,
        }
    }

    /// The time by which the operation had definitely completed, or `u64::MAX` if it may still take effect.
    fn completed_ns(&self) -> u64 {
        if matches!(self.outcome, Outcome::Unsure(_)) { u64::MAX } else { self.ended_ns.unwrap_or(u64::MAX) }
    }

    /// The time of the reply, formatted for a finding.
    fn answered(&self) -> String {
        seconds(self.ended_ns.unwrap_or(self.begun_ns))
    }
}

/// The step budget for a search over `events` events. A long history gets more than `limit`, because even a
/// search that never backtracks takes a few steps per event.
fn search_budget(limit: u64, events: usize) -> u64 {
    limit.saturating_add(20 * events as u64)
}

/// Formats a time since the start of the run, such as `4.2 s`.
pub fn seconds(ns: u64) -> String {
    let ms = ns / 1_000_000;
    let text = format!("{}.{:03}", ms / 1000, ms % 1000);
    let short = text.trim_end_matches('0');
    format!("{}{} s", short, if short.ends_with('.') { "0" } else { "" })
}

/// Formats a list, omitting the middle of a long one.
fn list<T: Display>(values: &[T]) -> String {
    let text = |part: &[T]| part.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    if values.len() <= 2 * VALUES_MAX + 1 {
        return format!("[{}]", text(values));
    }
    let (first, last) = (&values[..VALUES_MAX], &values[values.len() - VALUES_MAX..]);
    format!("[{}, ... ({} values), {}]", text(first), values.len(), text(last))
}

/// A JSON value with a total order, for use as a map key. Most values are integers.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum OrderedValue {
    Number(i64),
    Text(String),
}

impl From<&Value> for OrderedValue {
    fn from(value: &Value) -> Self {
        value.as_i64().map_or_else(|| Self::Text(value.to_string()), Self::Number)
    }
}

/// Computes the quantiles that Maelstrom reports, under Maelstrom's names. `show` formats each value.
pub fn quantiles<T: Copy + Ord>(mut times: Vec<T>, show: impl Fn(T) -> Value) -> Value {
    times.sort_unstable();
    let Some(last) = times.len().checked_sub(1) else { return Value::Null };
    let at = |hundredths: usize| show(times[(times.len() * hundredths / 100).min(last)]);
    let quantiles = [("0", 0), ("0.5", 50), ("0.95", 95), ("0.99", 99), ("1", 100)];
    Value::Object(quantiles.iter().map(|(name, part)| ((*name).to_owned(), at(*part))).collect())
}

#[cfg(test)]
mod tests;
