//! Tests of the echo, unique-ids and counter checkers, and of the formatting of findings.

use ovid_agent::sorted::SortedSet;
use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::history::CounterCall;

fn operation<C, R>(call: C, outcome: Outcome<R>) -> Operation<C, R> {
    Operation { client: 3, node: 1, call, begun_ns: 4_100_000_000, ended_ns: Some(4_200_000_000), outcome }
}

fn timeout<R>() -> Outcome<R> {
    Outcome::Unsure("timeout".to_owned())
}

#[test]
fn an_echo_equals_its_request() {
    let right = operation(json!("hi"), Outcome::Ok(json!("hi")));
    assert_eq!(echo(std::slice::from_ref(&right)).validity, Validity::Valid);
    let verdict = echo(&[right.clone(), operation(json!("hi"), Outcome::Ok(json!("ho")))]);
    assert_eq!(verdict.validity, Validity::Invalid);
    assert_eq!(
        verdict.findings,
        [Finding {
            what: "Client 3 sent \"hi\" to n1, and got \"ho\" at 4.2 s.".to_owned(),
            operations: vec![1]
        }]
    );
    assert_eq!(echo(&[right, operation(json!("hi"), timeout())]).validity, Validity::Invalid);
    assert_eq!(echo(&[]).validity, Validity::Unknown);
}

#[test]
fn duplicate_ids_are_invalid() {
    let ids = |ids: &[Value]| {
        let history: Vec<_> = ids.iter().map(|id| operation((), Outcome::Ok(id.clone()))).collect();
        unique_ids(&history)
    };
    assert_eq!(ids(&[json!(1), json!("1"), json!([1]), json!(2)]).validity, Validity::Valid);
    let verdict = ids(&[json!("a"), json!("b"), json!("a"), json!("a")]);
    assert_eq!(verdict.validity, Validity::Invalid);
    assert_eq!(verdict.findings.len(), 1);
    assert_eq!(verdict.findings[0].operations, [2, 0, 3]);
    assert_eq!(unique_ids(&[operation((), timeout())]).validity, Validity::Unknown);
}

/// Checks a history of acknowledged additions, indeterminate additions and final reads.
fn count(acknowledged: &[i64], indeterminate: &[i64], reads: &[i64]) -> Verdict {
    let mut history: Vec<_> =
        acknowledged.iter().map(|delta| operation(CounterCall::Add(*delta), Outcome::Ok(0))).collect();
    history.extend(indeterminate.iter().map(|delta| operation(CounterCall::Add(*delta), timeout())));
    history
        .extend(reads.iter().map(|value| operation(CounterCall::Read { last: true }, Outcome::Ok(*value))));
    counter(&history, &[1])
}

#[test]
fn final_reads_must_return_the_sum() {
    // These three cases are from Maelstrom's own tests.
    assert_eq!(count(&[2, 3], &[], &[5]).validity, Validity::Valid);
    assert_eq!(count(&[2, 3], &[], &[5, 4]).validity, Validity::Invalid);
    let possible: Vec<i64> =
        (0..20).filter(|value| count(&[10], &[5, -1, -1], &[*value]).validity == Validity::Valid).collect();
    assert_eq!(possible, [8, 9, 10, 13, 14, 15]);

    let too_large = count(&[2], &[i64::MAX, i64::MIN], &[7]);
    assert_eq!((too_large.validity, too_large.lacks_final_reads), (Validity::Unknown, false));
    let refused = [operation(CounterCall::Add(1), Outcome::Failed("busy".to_owned()))];
    assert_eq!(counter(&refused, &[]).validity, Validity::Unknown);
}

#[test]
fn a_counter_without_a_last_read_is_unknown() {
    assert_eq!(count(&[2, 3], &[], &[]).validity, Validity::Unknown);
    let early = [operation(CounterCall::Read { last: false }, Outcome::Ok(0))];
    assert_eq!(counter(&early, &[1]).validity, Validity::Unknown);
    let one = [operation(CounterCall::Read { last: true }, Outcome::Ok(0))];
    assert_eq!(counter(&one, &[1]).validity, Validity::Valid);
    let unanswered = counter(&one, &[1, 2]);
    assert_eq!((unanswered.validity, unanswered.lacks_final_reads), (Validity::Unknown, true));
}

#[test]
fn findings_format_times_and_lists_compactly() {
    assert_eq!(
        [0, 1_100_000_000, 60_000_000_000, 4_217_900_000].map(seconds),
        ["0.0 s", "1.1 s", "60.0 s", "4.217 s"]
    );
    assert_eq!(list(&[1, 2]), "[1, 2]");
    assert_eq!(list(&(0..100).collect::<Vec<_>>()), "[0, 1, 2, 3, ... (100 values), 96, 97, 98, 99]");
    assert_eq!(quantiles((0..100).collect(), Value::from)["0.95"], 95);
}

proptest! {
    #[test]
    fn exactly_the_subset_sums_of_indeterminate_additions_are_valid(
        acknowledged in -50_i64..50,
        indeterminate in prop::collection::vec(-40_i64..40, 0..10),
        read in -100_i64..100,
    ) {
        let mut sums = SortedSet::from([acknowledged]);
        for delta in &indeterminate {
            let more: Vec<i64> = sums.iter().map(|sum| sum + delta).collect();
            sums.extend(more);
        }
        let is_valid = count(&[acknowledged], &indeterminate, &[read]).validity == Validity::Valid;
        prop_assert_eq!(is_valid, sums.contains(&read));
    }
}
