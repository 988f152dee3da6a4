//! Checks that the final reads of `ovid test` find the acknowledged writes. Below strict serializability, an
//! isolation level allows a read of any earlier state, so its checker accepts a store that has lost data.

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_checkers::history::{Finding, Operation, Outcome, Step};
use serde_json::Value;

/// Finds a list that lacks an acknowledged element, or a register that is unset although it was written.
/// `final_reads` is the index at which the last round of final reads starts.
pub(super) fn find_loss(history: &[Operation<Vec<Step>, Vec<Step>>], final_reads: usize) -> Option<Finding> {
    let steps = |range: std::ops::Range<usize>| {
        range.flat_map(|index| {
            let steps = if let Outcome::Ok(steps) = &history[index].outcome { &steps[..] } else { &[] };
            steps.iter().map(move |step| (index, step))
        })
    };
    let mut acknowledged: SortedMap<u64, Vec<(u64, usize)>> = SortedMap::new();
    for (index, step) in steps(0..final_reads) {
        if let Step::Write { key, value } | Step::Append { key, value } = *step {
            acknowledged.entry(key).or_default().push((value, index));
        }
    }
    steps(final_reads..history.len()).find_map(|(index, step)| {
        let Step::Read { key, found } = step else { return None };
        let elements: SortedSet<u64> =
            found.as_array().into_iter().flatten().filter_map(Value::as_u64).collect();
        let is_lost = |(value, _): &&(u64, usize)| !found.is_number() && !elements.contains(value);
        let &(value, write) = acknowledged.get(key)?.iter().find(is_lost)?;
        let what = format!(
            "The final read of key {key} on n{} lacks {value}, which n{} had acknowledged.",
            history[index].node, history[write].node
        );
        Some(Finding { what, operations: vec![index, write] })
    })
}
