//! Measured values, collected from runs with different random seeds.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// One measured value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Sample {
    /// The name of the measured quantity.
    pub what: String,
    /// The x value at which it was measured, such as a failure percentage, a time in seconds or a number of
    /// nodes.
    pub at: u64,
    pub value: f64,
}

impl Sample {
    pub fn new(what: impl Into<String>, at: u64, value: f64) -> Self {
        Self { what: what.into(), at, value }
    }
}

/// The samples of all runs, grouped by quantity and x value.
#[derive(Clone, Debug, Default)]
pub struct Samples {
    values: BTreeMap<String, BTreeMap<u64, Vec<f64>>>,
}

impl Samples {
    pub fn add(&mut self, samples: Vec<Sample>) {
        for Sample { what, at, value } in samples {
            self.values.entry(what).or_default().entry(at).or_default().push(value);
        }
    }

    /// All values of a quantity at one x value, in insertion order.
    pub fn all(&self, what: &str, at: u64) -> &[f64] {
        self.values.get(what).and_then(|places| places.get(&at)).map_or(&[], Vec::as_slice)
    }

    /// The x values at which a quantity was measured, in ascending order.
    pub fn places(&self, what: &str) -> Vec<u64> {
        self.values.get(what).into_iter().flat_map(|places| places.keys().copied()).collect()
    }

    /// The mean over all runs.
    pub fn mean(&self, what: &str, at: u64) -> Option<f64> {
        let values = self.all(what, at);
        (!values.is_empty()).then(|| values.iter().sum::<f64>() / float(values.len() as u64))
    }

    /// The minimum over all runs.
    pub(crate) fn min(&self, what: &str, at: u64) -> Option<f64> {
        self.all(what, at).iter().copied().reduce(f64::min)
    }

    /// The maximum over all runs.
    pub fn max(&self, what: &str, at: u64) -> Option<f64> {
        self.all(what, at).iter().copied().reduce(f64::max)
    }

    /// The median over all runs. For an even number of runs, this is the lower middle value.
    pub fn median(&self, what: &str, at: u64) -> Option<f64> {
        let mut values = self.all(what, at).to_vec();
        values.sort_unstable_by(f64::total_cmp);
        values.get(values.len().saturating_sub(1) / 2).copied()
    }

    /// The mean at each x value.
    pub(crate) fn series(&self, what: &str) -> Vec<(f64, f64)> {
        let places = self.places(what);
        places.into_iter().filter_map(|at| Some((float(at), self.mean(what, at)?))).collect()
    }

    /// All values, for machine-readable reports.
    pub fn values(&self) -> &BTreeMap<String, BTreeMap<u64, Vec<f64>>> {
        &self.values
    }
}

/// Converts a count to a floating-point number.
#[expect(clippy::cast_precision_loss, reason = "counts stay far below 2^53")]
pub fn float(count: u64) -> f64 {
    count as f64
}

/// `part` as a percentage of `whole`, or 100 if `whole` is 0.
pub(crate) fn percent(part: u64, whole: u64) -> f64 {
    if whole == 0 { 100.0 } else { 100.0 * float(part) / float(whole) }
}

/// Formats a value with `digits` decimal places, or `-` for `None`.
pub fn shown(value: Option<f64>, digits: usize) -> String {
    value.map_or_else(|| "-".to_owned(), |value| format!("{value:.digits$}"))
}

/// Formats a count with thousands separators.
pub fn thousands(count: u64) -> String {
    let digits = count.to_string();
    let mut text = String::new();
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a duration.
pub(crate) fn duration(duration: Duration) -> String {
    match duration.as_micros() {
        micros if micros % 1_000_000 == 0 => format!("{} s", micros / 1_000_000),
        micros if micros % 1_000 == 0 => format!("{} ms", micros / 1_000),
        micros => format!("{micros} µs"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_are_aggregated_per_x_value() {
        let mut samples = Samples::default();
        for value in [1.0, 4.0, 2.5, 3.0] {
            samples.add(vec![Sample::new("hops", 10, value), Sample::new("hops", 20, 2.0 * value)]);
        }
        let all = ["mean", "min", "max", "median"].map(|what| match what {
            "mean" => samples.mean("hops", 10),
            "min" => samples.min("hops", 10),
            "max" => samples.max("hops", 10),
            _ => samples.median("hops", 10),
        });
        assert_eq!(all, [2.625, 1.0, 4.0, 2.5].map(Some));
        assert_eq!(samples.series("hops"), [(10.0, 2.625), (20.0, 5.25)]);
        assert_eq!((samples.mean("hops", 30), samples.median("skips", 10)), (None, None));
        assert_eq!(samples.places("hops"), [10, 20]);
    }

    #[test]
    fn numbers_are_formatted_readably() {
        let written = [0, 999, 1_000, 31_623, 1_234_567].map(thousands);
        assert_eq!(written, ["0", "999", "1,000", "31,623", "1,234,567"]);
        assert_eq!((shown(Some(99.876), 2), shown(None, 2)), ("99.88".to_owned(), "-".to_owned()));
        let durations = [100, 2_000, 60_000_000].map(|micros| duration(Duration::from_micros(micros)));
        assert_eq!(durations, ["100 µs", "2 ms", "60 s"]);
        assert!((percent(0, 0) - 100.0).abs() < f64::EPSILON && (percent(1, 8) - 12.5).abs() < f64::EPSILON);
    }
}
