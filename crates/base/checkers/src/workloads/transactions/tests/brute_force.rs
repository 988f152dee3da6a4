//! Compares the register checker with a reference that tries every order of a small history.

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;

use super::*;
use crate::workloads::transactions_within;

type State = SortedMap<u64, u64>;

/// Generates transactions on two keys. A read of a key that the transaction has already read or written
/// returns the latest such value. Any other read returns nothing, or the final value of another transaction.
/// So most violations depend on the order of the transactions.
fn random_history(rng: &mut Rng) -> History {
    let mut next = 0;
    let mut step = |rng: &mut Rng| {
        next += 1;
        let key = rng.below(2);
        if rng.below(2) == 0 {
            Step::Read { key, found: Value::Null }
        } else {
            Step::Write { key, value: next }
        }
    };
    let calls: Vec<Vec<Step>> =
        (0..rng.between(3..=6)).map(|_| (0..rng.between(1..=3)).map(|_| step(rng)).collect()).collect();
    let operations = calls.iter().zip(0..).map(|(call, client)| {
        let (mut answer, mut own) = (call.clone(), SortedMap::new());
        for step in &mut answer {
            match step {
                Step::Read { key, found } => {
                    let others = calls.iter().filter(|other| *other != call);
                    let mut values: Vec<_> = others.map(|other| written(other).get(key).copied()).collect();
                    values.retain(Option::is_some);
                    values.push(None);
                    *found = json!(own.entry(*key).or_insert(values[rng.index(values.len())]));
                }
                Step::Write { key, value } | Step::Append { key, value } => {
                    own.insert(*key, Some(*value));
                }
            }
        }
        let outcome = if rng.below(8) == 0 { Outcome::Unsure(String::new()) } else { Outcome::Ok(answer) };
        let begun_ns = rng.below(10);
        let ended_ns = Some(begun_ns + rng.below(30));
        Operation { client, node: 0, call: call.clone(), begun_ns, ended_ns, outcome }
    });
    let mut history: History = operations.collect();
    history.sort_by_key(|operation| operation.begun_ns);
    history
}

fn written(steps: &[Step]) -> State {
    let write = |step: &Step| if let Step::Write { key, value } = step { Some((*key, *value)) } else { None };
    steps.iter().filter_map(write).collect()
}

fn reads_fit(steps: &[Step], mut state: State) -> bool {
    steps.iter().all(|step| match step {
        Step::Read { key, found } => found.as_u64() == state.get(key).copied(),
        Step::Write { key, value } | Step::Append { key, value } => {
            state.insert(*key, *value);
            true
        }
    })
}

/// Whether the transactions in `order` can be followed by the remaining ones.
fn can_complete(history: &History, model: Model, order: &mut Vec<usize>) -> bool {
    let left: Vec<usize> = (0..history.len()).filter(|index| !order.contains(index)).collect();
    if left.iter().all(|index| history[*index].answer().is_none()) {
        return true;
    }
    left.iter().any(|&index| {
        let next = &history[index];
        let is_early = left.iter().any(|other| history[*other].completed_ns() < next.begun_ns);
        let writes = |placed: &[usize]| -> State {
            placed.iter().flat_map(|one| written(&history[*one].call)).collect()
        };
        let oldest_snapshot = if model == SnapshotIsolation { 0 } else { order.len() };
        let fits = (oldest_snapshot..=order.len()).any(|snapshot| {
            let (before, during) = order.split_at(snapshot);
            let conflicts = writes(during).keys().any(|key| written(&next.call).contains_key(key));
            !conflicts && next.answer().is_none_or(|steps| reads_fit(steps, writes(before)))
        });
        if !fits || is_early && model == StrictSerializable {
            return false;
        }
        order.push(index);
        let is_valid = can_complete(history, model, order);
        order.pop();
        is_valid
    })
}

#[test]
fn small_histories_are_decided_exactly() {
    for model in [SnapshotIsolation, Serializable, StrictSerializable] {
        let (mut valid, mut without_cycle) = (0, 0);
        for seed in 0..1500 {
            let mut history = random_history(&mut Rng::new(seed));
            if model != StrictSerializable {
                // At every level the checker rejects a read that ends before its writer starts.
                for operation in &mut history {
                    operation.ended_ns = Some(100);
                }
            }
            let verdict = transactions_within(&history, model, TransactionKind::Register, 0);
            let is_valid = can_complete(&history, model, &mut Vec::new());
            assert_eq!(
                verdict.validity != Validity::Invalid,
                is_valid,
                "{model:?}, seed {seed}: {verdict:#?}\n{history:?}"
            );
            valid += u32::from(is_valid);
            without_cycle += u32::from(anomalies(&verdict).iter().any(|name| name.starts_with("no s")));
        }
        assert!(
            valid > 150 && without_cycle > 3,
            "{model:?}: {valid} valid, {without_cycle} without a cycle"
        );
    }
}

#[test]
fn a_violation_without_a_cycle_is_explained() {
    // The reader sees one key of each writer, so each writer must follow the other.
    let history = concurrent(TransactionKind::Register, &["wx1wy1", "wx2wy2", "rx1ry2"]);
    let verdict = transactions(&history, Serializable, TransactionKind::Register);
    assert_eq!(
        verdict.findings[0].what,
        "No serial order explains all reads, although no single cycle shows it.\n\
         The transaction of client 1 on n0 at 0.001 s cannot follow the longest valid order: it writes key 120, \
         from which client 2 on n0 at 0.001 s must first read 1.\n\
         That order ends with client 0 on n0 at 0.001 s."
    );
    assert_eq!(verdict.findings[0].operations, [1, 2, 0]);
}
