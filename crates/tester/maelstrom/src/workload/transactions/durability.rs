//! Checks that the final reads of `ovid test` find the acknowledged writes. Below strict serializability, an
//! isolation level allows a read of any earlier state, so its checker accepts a store that has lost data.

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_checkers::history::{Finding, Operation, Outcome, Step};
use serde_json::Value;

/// Finds a list that lacks an acknowledged element, or a register that is unset although it was written or
/// has a value that was overwritten. `final_reads` is the index at which the last round of final reads
/// starts.
pub(super) fn find_loss(history: &[Operation<Vec<Step>, Vec<Step>>], final_reads: usize) -> Option<Finding> {
    let steps = |range: std::ops::Range<usize>| {
        range.flat_map(|index| {
            let steps = if let Outcome::Ok(steps) = &history[index].outcome { &steps[..] } else { &[] };
            steps.iter().map(move |step| (index, step))
        })
    };
    let mut acknowledged: SortedMap<u64, Vec<(u64, usize)>> = SortedMap::new();
    let overwritten = overwritten_values(&history[..final_reads]);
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
        let newer = found.as_u64().and_then(|old| overwritten.get(&(*key, old)));
        let &(value, write) = newer.or_else(|| acknowledged.get(key)?.iter().find(is_lost))?;
        let what = format!(
            "The final read of key {key} on n{} lacks {value}, which n{} had acknowledged.",
            history[index].node, history[write].node
        );
        Some(Finding { what, operations: vec![index, write] })
    })
}

/// For each key and value, a later value of that register and the operation that has written it.
///
/// Replicas may order writes in any way while they have not heard of each other's. So a value counts as
/// overwritten only by a node that had already acknowledged or returned it.
fn overwritten_values(history: &[Operation<Vec<Step>, Vec<Step>>]) -> SortedMap<(u64, u64), (u64, usize)> {
    // By node and key, the values that it has shown and not overwritten, with the operations that show them.
    let mut shown: SortedMap<(u32, u64), Vec<(u64, usize)>> = SortedMap::new();
    let mut overwritten = SortedMap::new();
    for (index, operation) in history.iter().enumerate() {
        let Outcome::Ok(steps) = &operation.outcome else { continue };
        let is_earlier = |other: usize| {
            other == index || history[other].ended_ns.is_some_and(|ended| ended < operation.begun_ns)
        };
        for step in steps {
            match *step {
                Step::Read { key, ref found } => {
                    shown
                        .entry((operation.node, key))
                        .or_default()
                        .extend(found.as_u64().map(|it| (it, index)));
                }
                Step::Write { key, value } => {
                    let values = shown.entry((operation.node, key)).or_default();
                    for (old, _) in values.extract_if(.., |&mut (_, other)| is_earlier(other)) {
                        overwritten.entry((key, old)).or_insert((value, index));
                    }
                    values.push((value, index));
                }
                Step::Append { .. } => {}
            }
        }
    }
    overwritten
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Each transaction has one step, and a node. They run one after the other, and the last is the final
    /// read.
    fn loss(transactions: &[(u32, &Step)]) -> Option<String> {
        let operation = |(&(node, step), at): (&(u32, &Step), u64)| Operation {
            client: node,
            node,
            call: vec![step.clone()],
            begun_ns: 2 * at,
            ended_ns: Some(2 * at + 1),
            outcome: Outcome::Ok(vec![step.clone()]),
        };
        let history: Vec<_> = transactions.iter().zip(0..).map(operation).collect();
        find_loss(&history, history.len() - 1).map(|finding| finding.what)
    }

    #[test]
    fn a_register_must_not_return_to_a_value_that_a_node_has_overwritten() {
        let [one, two] = &[1, 2].map(|value| Step::Write { key: 7, value });
        let [old, new] = &[1, 2].map(|value| Step::Read { key: 7, found: json!(value) });
        let lost = Some("The final read of key 7 on n1 lacks 2, which n2 had acknowledged.".to_owned());
        assert_eq!(loss(&[(2, one), (2, two), (1, old)]), lost);
        assert_eq!(loss(&[(1, one), (2, old), (2, two), (1, old)]), lost);
        assert_eq!(loss(&[(2, one), (2, two), (1, new)]), None);
        assert_eq!(loss(&[(1, one), (2, two), (1, old)]), None, "the replicas may let the first write win");
    }
}
