//! Checks that the final polls of `ovid test` reach the end of every log at every node. Maelstrom's rules
//! accept the loss of a log's tail if any poll has returned it before.

use ovid_agent::sorted::SortedMap;
use ovid_checkers::history::{Finding, KafkaAnswer, KafkaCall, Operation, Outcome, Validity};

/// Finds a message that a node does not return at the end. The result is unknown if the node did not answer.
pub(super) fn find_loss(
    history: &[Operation<KafkaCall, KafkaAnswer>],
    present: &[u32],
) -> Option<(Validity, Finding)> {
    // The highest offset of each key, with the operation that shows it.
    let mut ends: SortedMap<&str, (u64, usize)> = SortedMap::new();
    // For each node and key: the highest offset in a final poll, and the last final poll that found nothing.
    let mut polled: SortedMap<(u32, &str), (Option<u64>, _)> = SortedMap::new();
    for (index, operation) in history.iter().enumerate() {
        let mut note = |key, offset| {
            let end = ends.entry(key).or_insert((offset, index));
            *end = if offset > end.0 { (offset, index) } else { *end };
        };
        match (&operation.call, &operation.outcome) {
            (KafkaCall::Send { key, .. }, Outcome::Ok(KafkaAnswer::Sent { offset })) => note(key, *offset),
            (KafkaCall::Poll { offsets, last }, Outcome::Ok(KafkaAnswer::Polled { messages })) => {
                for key in offsets.keys() {
                    let highest = messages.get(key).into_iter().flatten().map(|(offset, _)| *offset).max();
                    if let Some(offset) = highest {
                        note(key, offset);
                    }
                    if *last {
                        let (reached, empty) = polled.entry((operation.node, key)).or_default();
                        (*reached, *empty) = (highest.max(*reached), highest.is_none().then_some(index));
                    }
                }
            }
            _ => {}
        }
    }
    let pairs = present.iter().flat_map(|&node| ends.iter().map(move |(&key, &end)| (node, key, end)));
    let losses = pairs.filter_map(|(node, key, (offset, known))| {
        let (reached, empty) = polled.get(&(node, key)).copied().unwrap_or_default();
        (reached < Some(offset)).then_some((empty, node, key, offset, known))
    });
    let (empty, node, key, offset, known) = losses.min_by_key(|(empty, ..)| empty.is_none())?;
    Some(if let Some(poll) = empty {
        let what =
            format!("The final polls of key {key} on n{node} end before the message at offset {offset}.");
        (Validity::Invalid, Finding { what, operations: vec![poll, known] })
    } else {
        let what = format!("n{node} never answered the final polls of key {key}.");
        (Validity::Unknown, Finding { what, operations: Vec::new() })
    })
}
