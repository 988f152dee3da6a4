//! Formats the parts of a chaos report that all services share.

use std::time::Duration;

use serde_json::{Value, json};

use crate::chaos::faults::FaultKind;

pub fn faults(faults: &[(FaultKind, u64)]) -> String {
    let faults: Vec<String> = faults.iter().map(|(kind, count)| format!("{count} {}", kind.name())).collect();
    if faults.is_empty() { "no other faults".to_owned() } else { faults.join(", ") }
}

/// Formats the violations in `shown`, and says how many of the `total` violations are omitted.
pub fn violations(shown: &[String], total: u64) -> impl Iterator<Item = String> {
    let omitted = total.saturating_sub(shown.len() as u64);
    let lines = shown.iter().map(|what| format!("VIOLATION: {what}"));
    lines.chain((omitted > 0).then(|| format!("and {omitted} more")))
}

/// Formats the first 20 violations. The JSON report has all of them.
pub fn first_violations(all: &[String]) -> impl Iterator<Item = String> {
    violations(&all[..all.len().min(20)], all.len() as u64)
}

pub fn spread(times: [Duration; 3]) -> String {
    let [median, p99, longest] = times.map(ms);
    format!("{median} ms (median), {p99} ms (p99), {longest} ms (max)")
}

pub fn spread_json(times: [Duration; 3]) -> Value {
    let [median, p99, longest] = times.map(ms);
    json!({"p50": median, "p99": p99, "longest": longest})
}

pub fn ms(time: Duration) -> f64 {
    (time.as_secs_f64() * 1e4).round() / 10.0
}
