//! g-counter and pn-counter: in the end, each node returns the sum of what was added.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{OVERLOOKED, Report, list};
use crate::history::{CounterCall, Finding, Operation, Outcome, Verdict};

/// The largest difference between two possible sums whose values are all computed.
const SPREAD_MAX: u64 = 1 << 27;

/// Checks the last reads. Each has to be the sum of all acknowledged additions and of any of the unsure ones.
/// `present` are the nodes that run at the end; one that never answered a last read leaves the verdict open.
pub fn counter(history: &[Operation<CounterCall, i64>], present: &[u32]) -> Verdict {
    let mut report = Report::default();
    let (mut sure, mut unsure) = (0_i64, BTreeMap::<i64, u64>::new());
    for operation in history {
        let CounterCall::Add(delta) = operation.call else { continue };
        match operation.outcome {
            Outcome::Ok(_) => sure = sure.saturating_add(delta),
            Outcome::Unsure(_) => *unsure.entry(delta).or_default() += 1,
            Outcome::Failed(_) => {}
        }
    }
    unsure.remove(&0);
    let sums = Sums::new(sure, &unsure);
    let reads = history.iter().enumerate().filter(|(_, read)| read.call == CounterCall::Read { last: true });
    let reads: Vec<_> = reads.filter_map(|(place, read)| Some((place, read, *read.answer()?))).collect();
    for (place, read, value) in &reads {
        match sums.contains(*value) {
            Some(true) => {}
            Some(false) => report.mistake("wrong", || wrong(*place, read, *value, sure, &unsure)),
            None => report.gap("The unsure additions are too large to compute all sums.", vec![*place]),
        }
    }
    if reads.is_empty() {
        report.gap(format!("No node answered a last read. {OVERLOOKED}"), Vec::new());
    } else {
        for node in present.iter().filter(|node| !reads.iter().any(|(_, read, _)| read.node == **node)) {
            report.gap(format!("n{node} never answered the last read."), Vec::new());
        }
    }
    report.figure("acknowledged_sum", sure);
    report.figure("unsure_additions", unsure.values().sum::<u64>());
    report.figure("last_reads", reads.iter().map(|(_, _, value)| Value::from(*value)).collect::<Vec<_>>());
    report.verdict()
}

fn wrong(
    place: usize,
    read: &Operation<CounterCall, i64>,
    value: i64,
    sure: i64,
    unsure: &BTreeMap<i64, u64>,
) -> Finding {
    let unsure: Vec<String> = unsure
        .iter()
        .map(|(delta, count)| if *count == 1 { delta.to_string() } else { format!("{count} times {delta}") })
        .collect();
    let rest = if unsure.is_empty() {
        "no request was left without an answer".to_owned()
    } else {
        format!("no choice of the unanswered {} makes up the difference", list(&unsure))
    };
    let what = format!(
        "Client {} read {value} from n{} at the end, but the acknowledged additions make {sure}, and {rest}.",
        read.client, read.node,
    );
    Finding { what, operations: vec![place] }
}

/// All sums that can be right.
struct Sums {
    lowest: i64,
    highest: i64,
    /// One bit for each number from `lowest` on. Empty if there would be too many.
    possible: Vec<u64>,
}

impl Sums {
    fn new(sure: i64, unsure: &BTreeMap<i64, u64>) -> Self {
        let total = |positive: bool| {
            let some = unsure.iter().filter(|(delta, _)| (**delta > 0) == positive);
            some.fold(0_i64, |sum, (delta, count)| {
                sum.saturating_add(delta.saturating_mul(i64::try_from(*count).unwrap_or(i64::MAX)))
            })
        };
        let (lowest, highest) = (sure.saturating_add(total(false)), sure.saturating_add(total(true)));
        let spread = highest.abs_diff(lowest);
        if spread > SPREAD_MAX {
            return Self { lowest, highest, possible: Vec::new() };
        }
        let words = usize::try_from(spread / 64 + 1).expect("below the limit");
        let mut possible = vec![0; words];
        possible[0] = 1;
        // From the lowest sum, leaving out a negative addition goes up as much as taking a positive one. A delta
        // that came 13 times is taken in lots of 1, 2, 4 and 6, which make up every number up to 13.
        for (delta, count) in unsure {
            let (mut left, mut lot) = (*count, 1);
            while left > 0 {
                let taken = lot.min(left);
                raise(&mut possible, delta.unsigned_abs() * taken);
                (left, lot) = (left - taken, lot * 2);
            }
        }
        Self { lowest, highest, possible }
    }

    /// Whether this number can be the sum; `None` if that is too much to compute.
    fn contains(&self, value: i64) -> Option<bool> {
        if value < self.lowest || value > self.highest {
            return Some(false);
        }
        let place = value.abs_diff(self.lowest);
        let word = self.possible.get(usize::try_from(place / 64).ok()?)?;
        Some(word >> (place % 64) & 1 == 1)
    }
}

/// Adds to the set all its numbers plus `by`.
fn raise(set: &mut [u64], by: u64) {
    let (words, bits) = (usize::try_from(by / 64).unwrap_or(usize::MAX), by % 64);
    for place in (words..set.len()).rev() {
        let mut raised = set[place - words] << bits;
        if bits > 0 && place > words {
            raised |= set[place - words - 1] >> (64 - bits);
        }
        set[place] |= raised;
    }
}
