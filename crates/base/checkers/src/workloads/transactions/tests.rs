//! Helpers that build short histories from the notation used in the tests of Elle, Jepsen's transaction
//! checker:
//!
//! - `wx1` writes 1 to x, and `ax1` appends 1 to x.
//! - `rx12` reads the list `[1, 2]`, and `rx` reads an empty list.
//! - On a register, `rx1` reads 1, and `rx_` reads no value.
//! - A leading `!` marks a failed transaction, and a leading `?` marks one whose outcome is unknown.

mod brute_force;
mod lists;
mod registers;
mod stores;

use serde_json::{Value, json};

use super::transactions;
use crate::history::Model::{
    MonotonicAtomicView, ReadCommitted, ReadUncommitted, RepeatableRead, Serializable, SnapshotIsolation,
    StrictSerializable,
};
use crate::history::{Model, Operation, Outcome, Step, TransactionKind, Validity, Verdict};

type History = Vec<Operation<Vec<Step>, Vec<Step>>>;

const MODELS: [Model; 7] = [
    ReadUncommitted,
    ReadCommitted,
    MonotonicAtomicView,
    RepeatableRead,
    SnapshotIsolation,
    Serializable,
    StrictSerializable,
];
const FROM_READ_COMMITTED: [Model; 6] =
    [ReadCommitted, MonotonicAtomicView, RepeatableRead, SnapshotIsolation, Serializable, StrictSerializable];
const FROM_REPEATABLE_READ: [Model; 4] =
    [RepeatableRead, SnapshotIsolation, Serializable, StrictSerializable];

fn steps(text: &str, kind: TransactionKind) -> Vec<Step> {
    let mut steps = Vec::new();
    for word in text.split_inclusive(|next: char| next.is_ascii_digit() || next == '_').flat_map(|word| {
        // A read of an empty list has no digit, so split at the letters `w`, `r` and `a` too.
        let starts: Vec<usize> =
            word.char_indices().filter(|(_, letter)| "wra".contains(*letter)).map(|(at, _)| at).collect();
        let ends = starts.iter().skip(1).copied().chain([word.len()]).collect::<Vec<_>>();
        if starts.is_empty() {
            vec![word]
        } else {
            starts.iter().zip(ends).map(|(start, end)| &word[*start..end]).collect()
        }
    }) {
        let letters = word.as_bytes();
        let digit = letters.last().filter(|last| last.is_ascii_digit()).map(|last| u64::from(last - b'0'));
        if let (1, Some(digit)) = (letters.len(), digit) {
            let Some(Step::Read { found: Value::Array(values), .. }) = steps.last_mut() else {
                panic!("{text}")
            };
            values.push(digit.into());
            continue;
        }
        let key = u64::from(letters[1]);
        steps.push(match (letters[0], kind) {
            (b'w', _) => Step::Write { key, value: digit.expect("a value") },
            (b'a', _) => Step::Append { key, value: digit.expect("a value") },
            (_, TransactionKind::Register) => Step::Read { key, found: json!(digit) },
            (_, TransactionKind::ListAppend) => Step::Read { key, found: digit.into_iter().collect() },
        });
    }
    steps
}

/// Builds a history from transactions with their start and completion times.
fn timed(kind: TransactionKind, texts: &[(&str, u64, u64)]) -> History {
    let operations = texts.iter().enumerate().map(|(number, (text, begun_ns, completed_ns))| {
        let answer = steps(text.trim_start_matches(['!', '?']), kind);
        let call = answer.iter().map(|step| match step {
            Step::Read { key, .. } => Step::Read { key: *key, found: Value::Null },
            write => write.clone(),
        });
        Operation {
            client: u32::try_from(number).expect("few"),
            node: 0,
            call: call.collect(),
            begun_ns: begun_ns * 1_000_000,
            ended_ns: Some(completed_ns * 1_000_000),
            outcome: match text.as_bytes().first() {
                Some(b'!') => Outcome::Failed("aborted".to_owned()),
                Some(b'?') => Outcome::Unsure("timeout".to_owned()),
                _ => Outcome::Ok(answer),
            },
        }
    });
    operations.collect()
}

/// Builds a history in which all transactions are concurrent.
fn concurrent(kind: TransactionKind, texts: &[&str]) -> History {
    timed(kind, &texts.iter().map(|text| (*text, 1, 100)).collect::<Vec<_>>())
}

/// Builds a history in which the transactions run one after another.
fn sequential(kind: TransactionKind, texts: &[&str]) -> History {
    let texts = texts.iter().zip(1..).map(|(text, turn)| (*text, turn * 10, turn * 10 + 5));
    timed(kind, &texts.collect::<Vec<_>>())
}

fn anomalies(verdict: &Verdict) -> Vec<String> {
    let violations = verdict.figures.get("mistakes").and_then(Value::as_object);
    let names = violations.map_or_default(|violations| violations.keys().cloned().collect());
    assert_eq!(verdict.validity == Validity::Invalid, !Vec::is_empty(&names), "{verdict:?}");
    names
}

/// Asserts that exactly the models in `forbidden_by` reject the history, and that the check under the last of
/// those models reports `anomaly`.
#[track_caller]
fn expect(kind: TransactionKind, history: &History, forbidden_by: &[Model], anomaly: &str) {
    for model in MODELS {
        let verdict = transactions(history, model, kind);
        let anomalies = anomalies(&verdict);
        assert_eq!(!anomalies.is_empty(), forbidden_by.contains(&model), "{model:?}: {verdict:#?}");
        if forbidden_by.last() == Some(&model) {
            assert!(anomalies.iter().any(|name| name == anomaly), "{model:?}: {verdict:#?}");
        }
    }
}
