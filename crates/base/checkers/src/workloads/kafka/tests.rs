use std::collections::BTreeMap;

use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::history::Validity;

fn operation(client: u32, at: u64, call: KafkaCall, answer: KafkaAnswer) -> KafkaOperation {
    let at = at * 1_000_000;
    Operation {
        client,
        node: client % 2,
        call,
        begun_ns: at,
        ended_ns: Some(at + 500_000),
        outcome: Outcome::Ok(answer),
    }
}

fn key() -> String {
    "k".to_owned()
}

fn send(at: u64, message: u64, offset: u64) -> KafkaOperation {
    operation(0, at, KafkaCall::Send { key: key(), message: json!(message) }, KafkaAnswer::Sent { offset })
}

fn poll_by(client: u32, at: u64, from: u64, messages: &[(u64, u64)]) -> KafkaOperation {
    let messages = messages.iter().map(|(offset, message)| (*offset, json!(message))).collect();
    let call = KafkaCall::Poll { offsets: BTreeMap::from([(key(), from)]), last: at >= 100 };
    operation(client, at, call, KafkaAnswer::Polled { messages: BTreeMap::from([(key(), messages)]) })
}

fn poll(at: u64, from: u64, messages: &[(u64, u64)]) -> KafkaOperation {
    poll_by(1, at, from, messages)
}

fn commit(client: u32, at: u64, offset: u64) -> KafkaOperation {
    operation(
        client,
        at,
        KafkaCall::Commit { offsets: BTreeMap::from([(key(), offset)]) },
        KafkaAnswer::Committed,
    )
}

fn listed(at: u64, offset: Option<u64>) -> KafkaOperation {
    let offsets = offset.map(|offset| (key(), offset)).into_iter().collect();
    operation(1, at, KafkaCall::ListCommitted { keys: vec![key()] }, KafkaAnswer::Offsets(offsets))
}

#[track_caller]
fn expect(history: &[KafkaOperation], violations: &[&str]) -> Verdict {
    let verdict = kafka(history);
    let found = verdict.figures.get("mistakes").and_then(Value::as_object);
    let names: Vec<_> = found.into_iter().flat_map(|violations| violations.keys()).collect();
    assert_eq!(names, violations, "{verdict:#?}");
    assert_eq!(
        verdict.validity,
        if violations.is_empty() { Validity::Valid } else { Validity::Invalid },
        "{verdict:#?}"
    );
    verdict
}

#[test]
fn logs_with_gaps_are_valid() {
    let history = [
        send(1, 10, 0),
        send(2, 11, 5),
        poll(3, 0, &[(0, 10)]),
        poll(4, 1, &[(5, 11)]),
        poll(100, 0, &[(0, 10), (5, 11)]),
    ];
    expect(&history, &[]);
}

#[test]
fn lost_and_unseen_messages() {
    let lost =
        [send(1, 10, 0), send(2, 11, 1), send(3, 12, 2), poll(100, 0, &[(0, 10)]), poll(101, 2, &[(2, 12)])];
    let verdict = expect(&lost, &["lost"]);
    assert_eq!(
        verdict.findings[0].what,
        "n0 acknowledged a message of client 0 at 0.002 s, at offset 1 of key k. No poll returned it, \
         but one returned offset 2."
    );
    expect(&[send(1, 10, 0), send(2, 11, 1), poll(100, 0, &[(0, 10)])], &["unseen"]);
    let open = kafka(&[send(1, 10, 0), send(2, 11, 1), poll(3, 0, &[(0, 10)])]);
    assert_eq!(open.validity, Validity::Unknown);
}

#[test]
fn skipped_and_backward_offsets() {
    let sends = [send(1, 10, 0), send(2, 11, 1), send(3, 12, 2)];
    let all = poll_by(2, 100, 0, &[(0, 10), (1, 11), (2, 12)]);
    let with = |poll: KafkaOperation| [&sends[..], &[poll, all.clone()]].concat();
    expect(&with(poll(4, 0, &[(0, 10), (1, 11)])), &[]);
    // A skip can occur in the middle of a poll or at its start.
    expect(&with(poll(4, 0, &[(0, 10), (2, 12)])), &["skipped"]);
    expect(&with(poll(4, 1, &[(2, 12)])), &["skipped"]);
    expect(&with(poll(4, 0, &[(0, 10), (1, 11), (1, 11)])), &["backward"]);
    expect(&with(poll(4, 2, &[(1, 11)])), &["backward"]);
    expect(&[send(1, 10, 1), send(2, 11, 0), poll(100, 0, &[(0, 11), (1, 10)])], &["backward"]);
}

#[test]
fn two_messages_at_one_offset_and_one_message_at_two() {
    let two = [send(1, 10, 0), send(2, 11, 1), poll(100, 0, &[(0, 10), (1, 11)])];
    expect(&two, &[]);
    let mut clash = two.clone();
    clash[1] = send(2, 11, 0);
    expect(&clash[..2], &["backward", "two messages at one offset"]);
    expect(&[send(1, 10, 0), poll(100, 0, &[(0, 10), (1, 10)])], &["doubled"]);
}

#[test]
fn unexpected_messages() {
    expect(&[send(1, 10, 0), poll(100, 0, &[(0, 10), (1, 77)])], &["invented"]);
    let mut refused = [send(1, 10, 0), send(2, 11, 1), poll(100, 0, &[(0, 10), (1, 11)])];
    refused[1].outcome = Outcome::Failed("busy".to_owned());
    expect(&refused, &["refused"]);
    refused[1].outcome = Outcome::Unsure("timeout".to_owned());
    expect(&refused, &[]);
}

#[test]
fn committed_offsets_do_not_go_back() {
    let log = [send(1, 10, 0), send(2, 11, 1), send(3, 12, 2), poll(4, 0, &[(0, 10), (1, 11), (2, 12)])];
    let end = poll(100, 0, &[(0, 10), (1, 11), (2, 12)]);
    let with = |more: &[KafkaOperation]| [&log[..], more, std::slice::from_ref(&end)].concat();
    expect(
        &with(&[listed(5, None), commit(1, 6, 1), listed(7, Some(1)), commit(1, 8, 2), listed(9, Some(2))]),
        &[],
    );
    let verdict = expect(
        &with(&[commit(1, 6, 1), commit(1, 8, 2), listed(9, Some(1))]),
        &["committed offset went back"],
    );
    assert_eq!(
        verdict.findings[0].what,
        "n1 returned the committed offset 1 for key k to client 1 at 0.009 s, although 2 or more had been \
         committed. Maelstrom would accept this."
    );
    expect(&with(&[commit(1, 6, 1), listed(7, None)]), &["committed offset went back"]);
    // A lagging client may commit a lower offset. The server may then either move the offset backwards or
    // keep the higher one.
    for told in [1, 2] {
        expect(&with(&[commit(1, 6, 2), commit(2, 8, 1), listed(9, Some(told))]), &[]);
    }
    // Many servers return 0 before the first commit.
    expect(&with(&[listed(5, Some(0))]), &[]);
    expect(&with(&[listed(5, Some(1)), commit(1, 6, 1)]), &["never committed"]);
}

proptest! {
    /// Simulates one log, which each client polls in batches from its own position.
    #[test]
    fn a_log_is_valid_and_a_message_that_vanishes_is_found(
        steps in prop::collection::vec((0_u32..4, any::<bool>(), 1_usize..4), 1..60),
        vanished in any::<prop::sample::Index>(),
    ) {
        let mut log: Vec<(u64, u64)> = Vec::new();
        let mut at_client = [0_usize; 4];
        let mut history = Vec::new();
        for ((client, is_send, count), at) in steps.iter().zip(1..) {
            let next = &mut at_client[usize::try_from(*client).expect("few")];
            if *is_send {
                let offset = log.last().map_or(0, |(offset, _)| offset + u64::try_from(*count).expect("few"));
                log.push((offset, 100 + at));
                let mut send = send(at, 100 + at, offset);
                send.client = *client;
                history.push(send);
            } else {
                let from = next.checked_sub(1).map_or(0, |last| log[last].0 + 1);
                let end = log.len().min(*next + count);
                history.push(poll_by(*client, at, from, &log[*next..end]));
                *next = end;
            }
        }
        history.push(poll_by(9, 1000, 0, &log));
        prop_assert_ne!(kafka(&history).validity, Validity::Invalid);
        if !log.is_empty() {
            let vanished = log.remove(vanished.index(log.len()));
            let last = history.len() - 1;
            history[last] = poll_by(9, 1000, 0, &log);
            // If the removed message was the last in the log and an earlier poll returned it, nothing reveals
            // the gap.
            let was_polled = history.iter().any(|one| matches!(one.answer(), Some(KafkaAnswer::Polled { messages })
                if messages["k"].iter().any(|(offset, _)| *offset == vanished.0)));
            let is_last = log.last().is_none_or(|(offset, _)| *offset < vanished.0);
            prop_assert_eq!(kafka(&history).validity == Validity::Invalid, !(was_polled && is_last));
        }
    }
}
