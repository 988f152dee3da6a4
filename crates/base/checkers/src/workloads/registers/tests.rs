use RegisterAnswer::{Swapped, Written};
use proptest::prelude::*;

use super::*;
use crate::history::Validity;

const KEY: u64 = 5;

fn operation(
    call: RegisterCall,
    begun: u64,
    answer: Option<RegisterAnswer>,
    ended: u64,
) -> RegisterOperation {
    let outcome = answer.map_or_else(|| Outcome::Unsure("timeout".to_owned()), Outcome::Ok);
    let (begun_ns, ended_ns) = (begun * 1_000_000_000, Some(ended * 1_000_000_000));
    Operation { client: 0, node: 1, call, begun_ns, ended_ns, outcome }
}

fn write(value: i64, begun: u64, ended: u64) -> RegisterOperation {
    operation(RegisterCall::Write { key: KEY, value }, begun, Some(Written), ended)
}

fn read(found: Option<i64>, begun: u64, ended: u64) -> RegisterOperation {
    operation(RegisterCall::Read { key: KEY }, begun, Some(RegisterAnswer::Read(found)), ended)
}

fn cas(from: i64, to: i64, begun: u64, ended: u64) -> RegisterOperation {
    operation(RegisterCall::Cas { key: KEY, from, to }, begun, Some(Swapped), ended)
}

#[track_caller]
fn expect(history: &[RegisterOperation], what: Option<&str>) {
    let verdict = registers(history);
    assert_eq!(
        verdict.findings.first().and_then(|finding| finding.what.lines().next()),
        what,
        "{verdict:#?}"
    );
    assert_eq!(verdict.validity == Validity::Valid, what.is_none());
}

#[test]
fn a_stale_read() {
    expect(&[write(1, 1, 2), write(2, 3, 4), read(Some(2), 5, 6)], None);
    expect(
        &[write(1, 1, 2), write(2, 3, 4), read(Some(1), 5, 6)],
        Some(
            "Client 0 read 1 from key 5 on n1 at 6.0 s, but client 0 had already written 2 on n1, between \
             3.0 s and 4.0 s.",
        ),
    );
    expect(
        &[write(1, 1, 2), read(None, 5, 6)],
        Some(
            "Client 0 was told that key 5 does not exist on n1 at 6.0 s, but client 0 had already \
             written 1 on n1, between 1.0 s and 2.0 s.",
        ),
    );
    // Overlapping requests may take effect in any order.
    expect(&[write(1, 1, 2), write(2, 3, 9), read(Some(1), 5, 6)], None);
}

#[test]
fn a_value_that_was_never_written() {
    expect(
        &[write(1, 1, 2), read(Some(3), 5, 6)],
        Some("Client 0 read 3 from key 5 on n1 at 6.0 s, but no client had written 3."),
    );
}

#[test]
fn cas_requires_the_expected_value() {
    expect(&[write(1, 1, 2), cas(1, 2, 3, 4), read(Some(2), 5, 6)], None);
    expect(
        &[write(1, 1, 2), cas(3, 2, 3, 4)],
        Some("Client 0 replaced 3 with 2 in key 5 on n1 at 4.0 s, but no client had written 3."),
    );
    // Two concurrent cas operations expect the same value, so only one of them can succeed.
    let both = [write(1, 1, 2), cas(1, 2, 3, 5), cas(1, 3, 4, 6)];
    let verdict = registers(&both);
    assert_eq!((verdict.validity, &verdict.findings[0].operations[..]), (Validity::Invalid, &[2, 1, 0][..]));
}

#[test]
fn indeterminate_and_failed_requests() {
    let unsure = operation(RegisterCall::Write { key: KEY, value: 7 }, 1, None, 2);
    expect(&[unsure.clone(), read(None, 3, 4), read(Some(7), 5, 6)], None);
    expect(&[unsure.clone(), read(None, 3, 4)], None);
    let back = [unsure, read(Some(7), 3, 4), read(None, 5, 6)];
    assert_eq!(registers(&back).validity, Validity::Invalid);
    let mut refused = cas(1, 2, 3, 4);
    refused.outcome = Outcome::Failed("precondition-failed".to_owned());
    expect(&[write(1, 1, 2), refused, read(Some(1), 5, 6)], None);
}

#[test]
fn keys_are_independent() {
    let mut other = write(2, 3, 4);
    other.call = RegisterCall::Write { key: 6, value: 2 };
    expect(&[write(1, 1, 2), other, read(Some(1), 5, 6)], None);
}

#[test]
fn exceeding_the_search_budget_is_unknown() {
    let mut history: Vec<_> = (0..40).map(|value| write(value, 1, 100)).collect();
    history.extend((0..20).map(|at| read(Some(1), 101 + at, 102 + at)));
    history.push(read(Some(0), 200, 201));
    assert_eq!(registers(&history).validity, Validity::Unknown);
}

#[test]
fn a_finding_shows_the_longest_valid_order() {
    // The first read shows that the overlapping writes took effect in the reverse of their start order.
    let history =
        [write(1, 1, 4), write(2, 2, 3), read(Some(1), 5, 6), read(Some(2), 7, 8), read(Some(1), 9, 10)];
    let finding = registers(&history).findings.remove(0);
    assert_eq!(finding.operations[0], 3);
    assert_eq!(
        finding.what.lines().skip(1).collect::<Vec<_>>(),
        [
            "The longest valid order before this reply leaves 1 in the key:",
            "  2.000000 to 3.000000 s  c0 at n1: write 2",
            "  1.000000 to 4.000000 s  c0 at n1: write 1",
            "  5.000000 to 6.000000 s  c0 at n1: read 1",
            "The first operation below cannot be placed:",
        ]
    );
}

#[test]
fn an_unknown_verdict_names_the_first_unanswered_request_and_a_higher_limit_decides() {
    let mut history = vec![write(0, 1, 2)];
    history.extend((1..8).map(|to| operation(RegisterCall::Cas { key: KEY, from: to - 1, to }, 3, None, 4)));
    history.extend((10..16).map(|value| write(value, 5, 6)));
    history.push(read(Some(99), 7, 8));
    let verdict = registers_within(&history, 0);
    assert_eq!((verdict.validity, verdict.findings[0].operations[0]), (Validity::Unknown, 1));
    let what = &verdict.findings[0].what;
    assert!(what.contains("sent the first to n1 at 3.0 s") && what.contains("--search-limit"), "{what}");
    assert_eq!(registers_within(&history, SEARCH_LIMIT).validity, Validity::Invalid);
}

proptest! {
    /// Simulates a register that applies each request atomically, one at a time.
    #[test]
    fn a_single_copy_is_valid_and_a_wrong_read_is_not(
        plans in prop::collection::vec((0_u8..4, 0_i64..4, 0_i64..4, 0_u64..12, 0_u64..12), 1..40),
        pick in any::<prop::sample::Index>(),
    ) {
        let mut value = None;
        let mut history = Vec::new();
        for (number, (kind, one, other, before, after)) in plans.iter().enumerate() {
            let moment = 100 + 5 * u64::try_from(number).expect("few");
            let (begun, ended) = (moment - before, moment + after);
            history.push(match kind {
                0 => {
                    value = Some(*one);
                    write(*one, begun, ended)
                }
                1 if value == Some(*one) => {
                    value = Some(*other);
                    cas(*one, *other, begun, ended)
                }
                2 => {
                    value = Some(*one);
                    operation(RegisterCall::Write { key: KEY, value: *one }, begun, None, ended)
                }
                _ => read(value, begun, ended),
            });
        }
        let mut sorted = history.clone();
        sorted.sort_by_key(|operation| operation.begun_ns);
        prop_assert_eq!(registers(&sorted).validity, if sorted.iter().any(|one| one.answer().is_some()) { Validity::Valid } else { Validity::Unknown });

        // Change one read to return a value that was never written.
        let index = pick.index(history.len());
        if matches!(history[index].call, RegisterCall::Read { .. }) {
            history[index].outcome = Outcome::Ok(RegisterAnswer::Read(Some(9)));
            prop_assert_eq!(registers(&history).validity, Validity::Invalid);
        }
    }
}
