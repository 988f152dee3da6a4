//! Property tests with simulated stores. The checker must always accept a store's history at the isolation
//! level that the store provides, and must always detect an injected anomaly.

use ovid_agent::sorted::SortedMap;
use proptest::prelude::*;

use super::*;

/// A planned transaction. Each step is a key and a flag that says whether the step is a write.
#[derive(Clone, Debug)]
struct Plan {
    steps: Vec<(u64, bool)>,
    /// The time from the transaction's start to its commit point, and from its commit point to its
    /// completion.
    slack: (u64, u64),
    fate: Ending,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Ending {
    Answered,
    Failed,
    /// The client gets no reply. The flag says whether the transaction took effect.
    Unsure(bool),
}

#[derive(Clone, Copy, Debug)]
enum Store {
    /// Transactions run one at a time.
    Serial,
    /// Each transaction reads from a snapshot, and commits only if no key that it wrote has changed since the
    /// snapshot.
    Snapshot,
    /// Each read returns the latest committed value.
    Committed,
}

fn plans(overlap: u64) -> impl Strategy<Value = Vec<Plan>> {
    let fate = prop_oneof![
        8 => Just(Ending::Answered),
        1 => Just(Ending::Failed),
        1 => any::<bool>().prop_map(Ending::Unsure),
    ];
    let steps = prop::collection::vec((0_u64..3, any::<bool>()), 1..5);
    let plan = (steps, (0..=overlap, 0..=overlap), fate);
    prop::collection::vec(plan.prop_map(|(steps, slack, fate)| Plan { steps, slack, fate }), 1..40)
}

/// The committed values of each key, with their commit times.
type State = SortedMap<u64, Vec<(u64, u64)>>;

fn read(state: &State, key: u64, now: u64, kind: TransactionKind) -> Vec<u64> {
    let mut values =
        state.get(&key).into_iter().flatten().filter(|(time, _)| *time <= now).map(|(_, value)| *value);
    match kind {
        TransactionKind::Register => values.next_back().into_iter().collect(),
        TransactionKind::ListAppend => values.collect(),
    }
}

fn run(store: Store, plans: &[Plan], kind: TransactionKind) -> History {
    let (mut state, mut next) = (State::new(), 0);
    let mut history = History::new();
    for (number, plan) in plans.iter().enumerate() {
        let moment = 1000 + 10 * u64::try_from(number).expect("few");
        let (begun_ns, ended_ns) = (moment - plan.slack.0, moment + plan.slack.1);
        let mut own: SortedMap<u64, Vec<u64>> = SortedMap::new();
        let mut answer = Vec::new();
        for (index, (key, is_write)) in plan.steps.iter().enumerate() {
            if *is_write {
                next += 1;
                own.entry(*key).or_default().push(next);
                answer.push(match kind {
                    TransactionKind::Register => Step::Write { key: *key, value: next },
                    TransactionKind::ListAppend => Step::Append { key: *key, value: next },
                });
                continue;
            }
            let steps = u64::try_from(plan.steps.len() - index).expect("few");
            let seen = match store {
                Store::Serial => moment,
                Store::Snapshot => begun_ns,
                Store::Committed => moment - plan.slack.0 / steps,
            };
            let mut found = read(&state, *key, seen, kind);
            found.extend(own.get(key).into_iter().flatten());
            let found = match kind {
                TransactionKind::Register => json!(found.last()),
                TransactionKind::ListAppend => json!(found),
            };
            answer.push(Step::Read { key: *key, found });
        }
        let is_newer = |key: &u64| state.get(key).into_iter().flatten().any(|(time, _)| *time > begun_ns);
        let is_refused = matches!(store, Store::Snapshot) && own.keys().any(is_newer);
        let fate = if is_refused { Ending::Failed } else { plan.fate };
        if matches!(fate, Ending::Answered | Ending::Unsure(true)) {
            for (key, values) in own {
                state.entry(key).or_default().extend(values.into_iter().map(|value| (moment, value)));
            }
        }
        let call = answer.iter().map(|step| match step {
            Step::Read { key, .. } => Step::Read { key: *key, found: Value::Null },
            write => write.clone(),
        });
        history.push(Operation {
            client: 0,
            node: 0,
            call: call.collect(),
            begun_ns,
            ended_ns: Some(ended_ns),
            outcome: match fate {
                Ending::Answered => Outcome::Ok(answer),
                Ending::Failed => Outcome::Failed("conflict".to_owned()),
                Ending::Unsure(_) => Outcome::Unsure("timeout".to_owned()),
            },
        });
    }
    history.sort_by_key(|operation| operation.begun_ns);
    history
}

fn assert_satisfies(history: &History, model: Model, kind: TransactionKind) -> Result<(), TestCaseError> {
    let verdict = transactions(history, model, kind);
    prop_assert_ne!(
        verdict.validity,
        Validity::Invalid,
        "{:?} {:?}: {:#?} {:#?}",
        model,
        kind,
        verdict,
        history
    );
    Ok(())
}

const KINDS: [TransactionKind; 2] = [TransactionKind::Register, TransactionKind::ListAppend];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn serial_execution_satisfies_every_model(plans in plans(60)) {
        for kind in KINDS {
            let history = run(Store::Serial, &plans, kind);
            for model in MODELS {
                assert_satisfies(&history, model, kind)?;
                let verdict = transactions(&history, model, kind);
                prop_assert_ne!(verdict.figures.get("exact"), Some(&Value::Bool(false)));
            }
        }
    }

    #[test]
    fn a_snapshot_store_satisfies_snapshot_isolation(plans in plans(60)) {
        for kind in KINDS {
            let history = run(Store::Snapshot, &plans, kind);
            for model in [ReadUncommitted, ReadCommitted, MonotonicAtomicView, SnapshotIsolation] {
                assert_satisfies(&history, model, kind)?;
            }
        }
    }

    #[test]
    fn reading_committed_values_satisfies_read_committed(plans in plans(60)) {
        for kind in KINDS {
            let history = run(Store::Committed, &plans, kind);
            for model in [ReadUncommitted, ReadCommitted] {
                assert_satisfies(&history, model, kind)?;
            }
        }
    }

    #[test]
    fn an_injected_anomaly_is_detected(plans in plans(60), at in 0_u64..400, pick in any::<prop::sample::Index>()) {
        use Model::{ReadCommitted, ReadUncommitted, Serializable, SnapshotIsolation};
        let planted = [
            (TransactionKind::ListAppend, ReadUncommitted, vec!["ax1ay1", "ax2ay2", "rx12ry21"]),
            (TransactionKind::ListAppend, ReadCommitted, vec!["!ax1", "rx1"]),
            (TransactionKind::ListAppend, ReadCommitted, vec!["ax1ry1", "ax2ay1", "rx12ry1"]),
            (TransactionKind::ListAppend, SnapshotIsolation, vec!["ax1ay1", "ax2ry", "rx12"]),
            (TransactionKind::ListAppend, Serializable, vec!["ax1ry", "ay1rx"]),
            (TransactionKind::Register, ReadUncommitted, vec!["rx1wx5rx3wx6", "wx1rx1rx5wx2wx3rx3"]),
            (TransactionKind::Register, ReadCommitted, vec!["wx1wx2", "rx1"]),
            (TransactionKind::Register, ReadCommitted, vec!["wx1ry1", "wy1rx1"]),
            (TransactionKind::Register, SnapshotIsolation, vec!["rx_ry1", "wy1wx2"]),
            (TransactionKind::Register, Serializable, vec!["rx_wy1", "ry_wx1"]),
        ];
        let (kind, model, texts) = &planted[pick.index(planted.len())];
        let mut history = run(Store::Serial, &plans, *kind);
        let texts: Vec<_> = texts.iter().map(|text| (*text, 0, 0)).collect();
        history.extend(timed(*kind, &texts).into_iter().map(|operation| {
            Operation { begun_ns: 1000 + at, ended_ns: Some(1100 + at), ..operation }
        }));
        history.sort_by_key(|operation| operation.begun_ns);
        for model in [*model, StrictSerializable] {
            let verdict = transactions(&history, model, *kind);
            prop_assert_eq!(verdict.validity, Validity::Invalid, "{:?} {:?}: {:#?}", model, kind, history);
        }
    }

    #[test]
    fn a_wrong_read_is_found(plans in plans(4), pick in any::<prop::sample::Index>(), other in any::<prop::sample::Index>()) {
        // Exclude indeterminate transactions, whose writes may legitimately be missing.
        let is_sure = |plan: &&Plan| matches!(plan.fate, Ending::Answered | Ending::Failed);
        let plans: Vec<Plan> = plans.iter().filter(is_sure).cloned().collect();
        for kind in KINDS {
            let mut history = run(Store::Serial, &plans, kind);
            let mut reads: Vec<(u64, &mut Value)> = Vec::new();
            for operation in &mut history {
                if let Outcome::Ok(steps) = &mut operation.outcome {
                    reads.extend(steps.iter_mut().filter_map(|step| match step {
                        Step::Read { key, found } => Some((*key, found)),
                        _ => None,
                    }));
                }
            }
            if reads.is_empty() {
                continue;
            }
            let pick = pick.index(reads.len());
            // Pick a plausible but incorrect result: the initial state, or the result of another read of the
            // same key.
            let empty = if kind == TransactionKind::Register { Value::Null } else { json!([]) };
            let (key, right) = (reads[pick].0, reads[pick].1.clone());
            let others: Vec<Value> = reads
                .iter()
                .filter(|(of, found)| *of == key && **found != right)
                .map(|(_, found)| (*found).clone())
                .chain([empty].into_iter().filter(|empty| *empty != right))
                .collect();
            if others.is_empty() {
                continue;
            }
            *reads[pick].1 = others[other.index(others.len())].clone();
            let verdict = transactions(&history, StrictSerializable, kind);
            prop_assert_eq!(verdict.validity, Validity::Invalid, "{:?}: {:#?}", kind, history);
        }
    }
}
