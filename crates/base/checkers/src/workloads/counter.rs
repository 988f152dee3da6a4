//! The checker for the `g-counter` and `pn-counter` workloads: the final read of each node must return the
//! sum of all additions.

use ovid_agent::sorted::SortedMap;
use serde_json::Value;

use super::{MAELSTROM_ACCEPTS, Report, list};
use crate::history::{CounterCall, Finding, Operation, Outcome, Verdict};

/// The checker enumerates the possible sums only if the highest and the lowest differ by at most this much.
const SPREAD_MAX: u64 = 1 << 27;

/// Checks the final reads. Each must equal the sum of all acknowledged additions plus some subset of the
/// indeterminate ones (those that may or may not have taken effect). `present` lists the nodes that are
/// running at the end. If one of them never answered a final read, the result is unknown.
pub fn counter(history: &[Operation<CounterCall, i64>], present: &[u32]) -> Verdict {
    let mut report = Report::default();
    let (mut acknowledged, mut indeterminate) = (0_i64, SortedMap::<i64, u64>::new());
    for operation in history {
        let CounterCall::Add(delta) = operation.call else { continue };
        match operation.outcome {
            Outcome::Ok(_) => acknowledged = acknowledged.saturating_add(delta),
            Outcome::Unsure(_) => *indeterminate.entry(delta).or_default() += 1,
            Outcome::Failed(_) => {}
        }
    }
    indeterminate.remove(&0);
    let sums = Sums::new(acknowledged, &indeterminate);
    let reads = history.iter().enumerate().filter(|(_, read)| read.call == CounterCall::Read { last: true });
    let reads: Vec<_> = reads.filter_map(|(index, read)| Some((index, read, *read.answer()?))).collect();
    for (index, read, value) in &reads {
        match sums.contains(*value) {
            Some(true) => {}
            Some(false) => report.violation("wrong", || {
                describe_wrong_sum(*index, read, *value, acknowledged, &indeterminate)
            }),
            None => report.inconclusive(
                "The indeterminate additions are too large to enumerate all sums.",
                vec![*index],
            ),
        }
    }
    if reads.is_empty() {
        report.unanswered(format!("No node answered a final read. {MAELSTROM_ACCEPTS}"), Vec::new());
    } else {
        for node in present.iter().filter(|node| !reads.iter().any(|(_, read, _)| read.node == **node)) {
            report.unanswered(format!("n{node} never answered the final read."), Vec::new());
        }
    }
    report.figure("acknowledged_sum", acknowledged);
    report.figure("unsure_additions", indeterminate.values().sum::<u64>());
    report.figure("last_reads", reads.iter().map(|(_, _, value)| Value::from(*value)).collect::<Vec<_>>());
    report.verdict()
}

fn describe_wrong_sum(
    index: usize,
    read: &Operation<CounterCall, i64>,
    value: i64,
    acknowledged: i64,
    indeterminate: &SortedMap<i64, u64>,
) -> Finding {
    let indeterminate: Vec<String> = indeterminate
        .iter()
        .map(|(delta, count)| if *count == 1 { delta.to_string() } else { format!("{count} times {delta}") })
        .collect();
    let rest = if indeterminate.is_empty() {
        "no addition was indeterminate".to_owned()
    } else {
        format!("no subset of the indeterminate additions {} explains the difference", list(&indeterminate))
    };
    let what = format!(
        "Client {} read {value} from n{} at the end, but the acknowledged additions sum to \
         {acknowledged}, and {rest}.",
        read.client, read.node,
    );
    Finding { what, operations: vec![index] }
}

/// The set of sums that a correct counter can return.
struct Sums {
    lowest: i64,
    highest: i64,
    /// A bit set with one bit per number, starting at `lowest`. Empty if the range exceeds `SPREAD_MAX`.
    possible: Vec<u64>,
}

impl Sums {
    fn new(acknowledged: i64, indeterminate: &SortedMap<i64, u64>) -> Self {
        let total = |positive: bool| {
            let some = indeterminate.iter().filter(|(delta, _)| (**delta > 0) == positive);
            some.fold(0_i64, |sum, (delta, count)| {
                sum.saturating_add(delta.saturating_mul(i64::try_from(*count).unwrap_or(i64::MAX)))
            })
        };
        let (lowest, highest) =
            (acknowledged.saturating_add(total(false)), acknowledged.saturating_add(total(true)));
        let spread = highest.abs_diff(lowest);
        if spread > SPREAD_MAX {
            return Self { lowest, highest, possible: Vec::new() };
        }
        let words = usize::try_from(spread / 64 + 1).expect("below the limit");
        let mut possible = vec![0; words];
        possible[0] = 1;
        // The set initially holds only the lowest sum, which includes all negative additions. Omitting a
        // negative addition raises the sum just as including a positive one does, so only the magnitudes
        // matter. To save work, equal deltas are applied in batches. For example, 13 of them form batches of
        // 1, 2, 4 and 6, whose subsets yield every count up to 13.
        for (delta, count) in indeterminate {
            let (mut left, mut batch) = (*count, 1);
            while left > 0 {
                let taken = batch.min(left);
                add_shifted(&mut possible, delta.unsigned_abs() * taken);
                (left, batch) = (left - taken, batch * 2);
            }
        }
        Self { lowest, highest, possible }
    }

    /// Whether `value` is a possible sum, or `None` if the range was too wide to enumerate.
    fn contains(&self, value: i64) -> Option<bool> {
        if value < self.lowest || value > self.highest {
            return Some(false);
        }
        let index = value.abs_diff(self.lowest);
        let word = self.possible.get(usize::try_from(index / 64).ok()?)?;
        Some(word >> (index % 64) & 1 == 1)
    }
}

/// For each number `n` in the bit set, inserts `n + by`.
fn add_shifted(set: &mut [u64], by: u64) {
    let (words, bits) = (usize::try_from(by / 64).unwrap_or(usize::MAX), by % 64);
    for index in (words..set.len()).rev() {
        let mut raised = set[index - words] << bits;
        if bits > 0 && index > words {
            raised |= set[index - words - 1] >> (64 - bits);
        }
        set[index] |= raised;
    }
}
