//! Judges what clients saw: one function for each workload of Maelstrom, from a history to a verdict.
//!
//! A checker knows the history and nothing else: no network, no clock, no files. It answers `Invalid` only if no
//! correct service could have answered so, and `Unknown` if the history says too little. A finding names the reply
//! that is wrong and the operations that show it.
//!
//! Where the checker of Maelstrom itself would accept or refuse the same history by mistake, the finding says so.

mod counter;
mod echo;
mod kafka;
mod registers;
mod set;
mod transactions;
mod unique_ids;

use std::collections::BTreeMap;
use std::fmt::Display;

use serde_json::{Map, Value};

pub use self::counter::counter;
pub use self::echo::echo;
pub use self::kafka::kafka;
pub use self::registers::registers;
pub use self::set::set;
pub use self::transactions::transactions;
pub use self::unique_ids::unique_ids;
use super::history::{Finding, Operation, Outcome, Validity, Verdict};

/// How many mistakes of one kind are described. All are counted.
const DESCRIBED_MAX: u64 = 5;
/// How many values of a list are written out at each end.
const VALUES_MAX: usize = 4;
/// What a finding says if Maelstrom's own checker overlooks the mistake.
const OVERLOOKED: &str = "Maelstrom would accept this.";

/// What a checker has found so far.
#[derive(Default)]
struct Report {
    findings: Vec<Finding>,
    /// The number of mistakes by kind.
    mistakes: BTreeMap<&'static str, u64>,
    /// Why there may be mistakes that the history does not show.
    gaps: Vec<Finding>,
    figures: Map<String, Value>,
}

impl Report {
    /// Counts a mistake, and describes the first few of each kind.
    fn mistake(&mut self, kind: &'static str, describe: impl FnOnce() -> Finding) {
        let count = self.mistakes.entry(kind).or_default();
        *count += 1;
        if *count <= DESCRIBED_MAX {
            self.findings.push(describe());
        }
    }

    /// Notes what the history does not tell.
    fn gap(&mut self, what: impl Into<String>, operations: Vec<usize>) {
        if self.gaps.len() < usize::try_from(DESCRIBED_MAX).unwrap_or(usize::MAX) {
            self.gaps.push(Finding { what: what.into(), operations });
        }
    }

    fn figure(&mut self, name: &str, value: impl Into<Value>) {
        self.figures.insert(name.to_owned(), value.into());
    }

    fn verdict(mut self) -> Verdict {
        let validity = match (self.mistakes.is_empty(), self.gaps.is_empty()) {
            (false, _) => Validity::Invalid,
            (true, false) => Validity::Unknown,
            (true, true) => Validity::Valid,
        };
        if !self.mistakes.is_empty() {
            let mistakes = self.mistakes.iter().map(|(kind, count)| ((*kind).to_owned(), (*count).into()));
            self.figures.insert("mistakes".to_owned(), Value::Object(mistakes.collect()));
        }
        self.findings.append(&mut self.gaps);
        Verdict { validity, findings: self.findings, figures: self.figures }
    }
}

impl<C, R> Operation<C, R> {
    /// The answer, if there was one without an error.
    fn answer(&self) -> Option<&R> {
        match &self.outcome {
            Outcome::Ok(answer) => Some(answer),
            Outcome::Failed(_) | Outcome::Unsure(_) => None,
        }
    }

    /// When the operation surely was over; the end of time if it may still take effect.
    fn over_ns(&self) -> u64 {
        if matches!(self.outcome, Outcome::Unsure(_)) { u64::MAX } else { self.ended_ns.unwrap_or(u64::MAX) }
    }

    /// When the answer came, for sentences.
    fn answered(&self) -> String {
        seconds(self.ended_ns.unwrap_or(self.begun_ns))
    }
}

/// A moment of the run, such as `4.2 s`.
fn seconds(ns: u64) -> String {
    let ms = ns / 1_000_000;
    let text = format!("{}.{:03}", ms / 1000, ms % 1000);
    let short = text.trim_end_matches('0');
    format!("{}{} s", short, if short.ends_with('.') { "0" } else { "" })
}

/// A list, without its middle if it is long.
fn list<T: Display>(values: &[T]) -> String {
    let text = |part: &[T]| part.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    if values.len() <= 2 * VALUES_MAX + 1 {
        return format!("[{}]", text(values));
    }
    let (first, last) = (&values[..VALUES_MAX], &values[values.len() - VALUES_MAX..]);
    format!("[{}, ... ({} values), {}]", text(first), values.len(), text(last))
}

/// A value of JSON in an order of its own, for maps. Most values are integers.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Name {
    Number(i64),
    Text(String),
}

impl From<&Value> for Name {
    fn from(value: &Value) -> Self {
        value.as_i64().map_or_else(|| Self::Text(value.to_string()), Self::Number)
    }
}

/// The quantiles that Maelstrom reports, by its names, each as `show` writes it.
pub fn quantiles<T: Copy + Ord>(mut times: Vec<T>, show: impl Fn(T) -> Value) -> Value {
    times.sort_unstable();
    let Some(last) = times.len().checked_sub(1) else { return Value::Null };
    let at = |hundredths: usize| show(times[(times.len() * hundredths / 100).min(last)]);
    let quantiles = [("0", 0), ("0.5", 50), ("0.95", 95), ("0.99", 99), ("1", 100)];
    Value::Object(quantiles.iter().map(|(name, part)| ((*name).to_owned(), at(*part))).collect())
}

#[cfg(test)]
mod tests;
