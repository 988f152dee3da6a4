use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::history::Validity;

const MS: u64 = 1_000_000;

fn operation(
    node: u32,
    call: SetCall,
    (begun, ended): (u64, u64),
    outcome: Outcome<Vec<Value>>,
) -> SetOperation {
    Operation { client: node + 10, node, call, begun_ns: begun * MS, ended_ns: Some(ended * MS), outcome }
}

fn add(node: u32, value: u64, at: u64) -> SetOperation {
    operation(node, SetCall::Add(json!(value)), (at, at + 1), Outcome::Ok(Vec::new()))
}

fn unsure(node: u32, value: u64, at: u64) -> SetOperation {
    operation(node, SetCall::Add(json!(value)), (at, at + 1), Outcome::Unsure("timeout".to_owned()))
}

fn read(node: u32, values: &[u64], at: u64) -> SetOperation {
    let values = values.iter().map(|value| json!(value)).collect();
    operation(node, SetCall::Read { last: at >= 1000 }, (at, at + 1), Outcome::Ok(values))
}

#[track_caller]
fn expect(history: &[SetOperation], validity: Validity, violation: Option<&str>) -> Verdict {
    let verdict = set(history, &[0, 1]);
    assert_eq!(verdict.validity, validity, "{verdict:#?}");
    let violations = verdict.figures.get("mistakes").and_then(Value::as_object);
    let names: Vec<_> = violations.into_iter().flat_map(|violations| violations.keys()).collect();
    assert_eq!(names, violation.into_iter().collect::<Vec<_>>(), "{verdict:#?}");
    verdict
}

#[test]
fn final_reads_with_every_value_are_valid() {
    let history =
        [add(0, 0, 1), add(1, 1, 5), read(0, &[0], 20), read(0, &[1, 0], 1000), read(1, &[0, 1], 1000)];
    let verdict = expect(&history, Validity::Valid, None);
    // The read at 20 ms missed a value that was acknowledged at 6 ms.
    assert_eq!(
        (&verdict.figures["stale"], &verdict.figures["stable_latencies_ms"]["1"]),
        (&json!(1), &json!(14))
    );
}

#[test]
fn a_lost_value() {
    let history = [add(0, 0, 1), add(1, 7, 5), read(0, &[0], 1000), read(1, &[0], 1000)];
    let verdict = expect(&history, Validity::Invalid, Some("lost"));
    assert_eq!(
        verdict.findings[0].what,
        "Client 10 read [0] from n0 at 1.0 s, without 7, which n1 had acknowledged at 0.006 s. No read \
         has it."
    );
    assert_eq!(verdict.findings[0].operations, [2, 1]);
}

#[test]
fn a_value_that_only_one_node_misses() {
    // Maelstrom's own checker looks only at the read that started last, so it accepts the first history but
    // not the second.
    let history = [add(1, 7, 5), read(0, &[], 1000), read(1, &[7], 1001)];
    let verdict = expect(&history, Validity::Invalid, Some("lost"));
    assert!(verdict.findings[0].what.contains("Maelstrom would accept this"), "{verdict:#?}");
    let history = [add(1, 7, 5), read(1, &[7], 1000), read(0, &[], 1001)];
    let verdict = expect(&history, Validity::Invalid, Some("lost"));
    assert!(!verdict.findings[0].what.contains("Maelstrom"), "{verdict:#?}");
}

#[test]
fn an_indeterminate_add() {
    let never = [add(0, 0, 1), unsure(1, 7, 5), read(0, &[0], 1000), read(1, &[0], 1000)];
    expect(&never, Validity::Valid, None);
    // Once a read has returned the value, it must not be lost.
    let seen =
        [add(0, 0, 1), unsure(1, 7, 5), read(1, &[0, 7], 20), read(0, &[0], 1000), read(1, &[0, 7], 1000)];
    expect(&seen, Validity::Invalid, Some("lost"));
}

#[test]
fn duplicate_and_unexpected_values() {
    let right = [add(0, 0, 1), read(0, &[0], 1000), read(1, &[0], 1000)];
    expect(&right, Validity::Valid, None);
    let doubled = [add(0, 0, 1), read(0, &[0, 0], 1000), read(1, &[0], 1000)];
    expect(&doubled, Validity::Invalid, Some("doubled"));
    let invented = [add(0, 0, 1), read(0, &[0, 9], 1000), read(1, &[0], 1000)];
    expect(&invented, Validity::Invalid, Some("invented"));
    let early = [read(0, &[5], 1), add(0, 5, 10), read(0, &[5], 1000), read(1, &[5], 1000)];
    expect(&early, Validity::Invalid, Some("invented"));
    let mut refused = [add(0, 0, 1), add(0, 1, 3), read(0, &[0, 1], 1000), read(1, &[0], 1000)];
    refused[1].outcome = Outcome::Failed("busy".to_owned());
    let verdict = set(&refused, &[0, 1]);
    assert!(verdict.findings[0].what.contains("refused (busy)"), "{verdict:#?}");
}

#[test]
fn inconclusive_histories_are_unknown() {
    expect(&[add(0, 0, 1), read(0, &[0], 1000)], Validity::Unknown, None);
    expect(&[read(0, &[], 1000), read(1, &[], 1000)], Validity::Unknown, None);
    expect(&[], Validity::Unknown, None);
}

proptest! {
    /// Simulates nodes that learn each value after a delay. A read returns the values that its node has
    /// learned.
    #[test]
    fn slow_nodes_are_valid_and_forgetful_ones_are_not(
        adds in prop::collection::vec((0_u32..2, 1_u64..500, 0_u64..300, any::<bool>()), 1..30),
        reads in prop::collection::vec((0_u32..2, 1_u64..900), 0..30),
        forgotten in any::<prop::sample::Index>(),
    ) {
        let shown = |node: u32, at: u64, without: Option<usize>| {
            let known = adds.iter().enumerate().filter(|(number, (by, begun, delay, _))| {
                begun + if *by == node { 0 } else { *delay } <= at && Some(*number) != without
            });
            let values: Vec<u64> = known.map(|(number, _)| u64::try_from(number).expect("few")).collect();
            read(node, &values, at)
        };
        let mut history: Vec<_> = adds.iter().zip(0..).map(|((node, at, _, is_sure), value)| {
            if *is_sure { add(*node, value, *at) } else { unsure(*node, value, *at) }
        }).collect();
        history.extend(reads.iter().map(|(node, at)| shown(*node, *at, None)));
        history.sort_by_key(|operation| operation.begun_ns);
        history.extend([shown(0, 1000, None), shown(1, 1001, None)]);
        prop_assert_ne!(set(&history, &[0, 1]).validity, Validity::Invalid);

        let forgotten = forgotten.index(adds.len());
        let last = history.len() - 1;
        history[last] = shown(1, 1001, Some(forgotten));
        let is_known = adds[forgotten].3 || reads.iter().any(|(node, at)| {
            shown(*node, *at, None).answer().is_some_and(|values| values.contains(&json!(forgotten)))
        });
        prop_assert_eq!(set(&history, &[0, 1]).validity == Validity::Invalid, is_known);
    }
}
