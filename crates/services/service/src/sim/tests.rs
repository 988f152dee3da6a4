mod jobs;

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use ovid_sim::tiers;

use super::*;
use crate::state::Execution;
use crate::{Context, Table};

const THREE: &str =
    r#"{"s": {"type": "test", "replicas": 3, "boxes": ["10.0.0.1:1", "10.0.0.2:1", "10.0.0.3:1"]}}"#;

/// A bank whose accounts support transfers and expiring holds. `BUG` selects a mistake that the author of a
/// service could make.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Bank<const IS_KEYED: bool, const BUG: u8> {
    balances: Table<u64, i64>,
    #[serde(skip)]
    unsaved: u64,
    extra: u64,
    /// These two fields test the comparison of states: equal values of these types can have different JSON.
    unordered: Unordered,
    narrow: f32,
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct Transfer {
    bank: String,
    from: u64,
    to: u64,
    amount: i64,
    undo_after_ms: Option<u64>,
}

#[expect(clippy::disallowed_types, reason = "builders use it")]
type Unordered = std::collections::HashSet<u64>;

const CORRECT: u8 = 0;
const FINE_CLOCK: u8 = 1;
const COARSE_CLOCK: u8 = 2;
const HASH_ORDER: u8 = 3;
const UNSAVED_FIELD: u8 = 4;
const PANIC: u8 = 5;
const SELF_TRANSFER: u8 = 6;
const OTHER_KEY: u8 = 7;
/// This is no mistake.
const NOT_A_NUMBER: u8 = 8;

impl<const IS_KEYED: bool, const BUG: u8> StateMachine for Bank<IS_KEYED, BUG> {
    type Command = Transfer;
    type Query = u64;
    type Reply = i64;
    const KEY: Option<fn(&Transfer) -> &str> = if IS_KEYED { Some(|transfer| &transfer.bank) } else { None };

    #[expect(clippy::disallowed_methods, reason = "the clock is a planted bug")]
    fn apply(&mut self, transfer: Transfer, cx: &mut Context<Transfer>) -> i64 {
        let Transfer { mut bank, from, to, amount, undo_after_ms } = transfer;
        let clock = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        match BUG {
            FINE_CLOCK => self.extra = u64::try_from(clock().as_micros()).unwrap(),
            COARSE_CLOCK => self.extra = clock().as_secs(),
            HASH_ORDER => {
                let accounts: Unordered = self.balances.keys().copied().collect();
                self.extra = accounts.into_iter().next().unwrap_or_default();
            }
            UNSAVED_FIELD => self.unsaved += 1,
            OTHER_KEY => bank.push('2'),
            NOT_A_NUMBER => self.narrow = f32::NAN,
            PANIC => assert_ne!(amount, 7, "unlucky"),
            _ => {}
        }
        if amount == 0 {
            // This drops the table with its rows, and lets the shard forget the key.
            *self = Self::default();
            return 0;
        }
        self.unordered.insert(to);
        self.narrow += 0.1;
        let target = self.query(to);
        *self.balances.get_or_default(from) -= amount;
        let target = if BUG == SELF_TRANSFER { target } else { self.query(to) };
        self.balances.insert(to, target + amount);
        if let Some(ms) = undo_after_ms {
            cx.schedule(
                Duration::from_millis(ms),
                Transfer { bank, from: to, to: from, amount, undo_after_ms: None },
            );
        }
        self.query(from)
    }

    fn query(&self, account: u64) -> i64 {
        self.balances.get(&account).copied().unwrap_or_default()
    }
}

fn bank<const IS_KEYED: bool, const BUG: u8>(configuration: &str) -> Simulation<Bank<IS_KEYED, BUG>> {
    let transfer = |rng: &mut Rng| Transfer {
        // The key needs escaping in a URL.
        bank: format!("bank &{}", rng.below(6)),
        from: rng.below(4),
        to: rng.below(4),
        amount: i64::try_from(rng.below(20)).unwrap(),
        undo_after_ms: [None, Some(rng.below(300)), Some(3_600_000)][rng.index(3)],
    };
    Simulation::<Bank<IS_KEYED, BUG>>::new("test", configuration, transfer)
        .queries(|rng| rng.below(4))
        .invariant("balanced", |step| step.after.balances.values().sum::<i64>() == 0)
}

/// The number of runs. The soak overrides `default` through an environment variable.
fn runs(default: u64) -> u64 {
    std::env::var("OVID_SERVICE_RUNS").map_or(tiers::size(1, default), |runs| runs.parse().unwrap())
}

fn first_violation(scenario: &dyn Scenario) -> Violation {
    let run = |seed| run_safely(scenario, &Plan { seed, ..scenario.default_plan() }, None).violation;
    (1..=30).find_map(run).expect("a violation")
}

#[test]
fn a_service_with_keys_survives_faults_and_resharding() {
    bank::<true, CORRECT>(THREE).test(runs(12));
}

#[test]
fn a_service_without_keys_survives_faults() {
    bank::<false, CORRECT>(THREE).test(runs(8));
}

#[test]
fn a_service_answers_in_every_phase_of_restarts() {
    let simulation = bank::<true, CORRECT>(THREE);
    for seed in 1..=runs(8) {
        let mut plan = Plan { seed, steps: tiers::size(50, 200), ..simulation.default_plan() };
        plan.faults.insert(Fault::Restarts);
        assert_eq!(simulation.run(&plan, None).violation, None, "seed {seed}");
    }
}

#[test]
fn a_service_with_a_nan_survives_faults_and_resharding() {
    bank::<true, NOT_A_NUMBER>(THREE).test(runs(2));
}

#[test]
fn other_configurations_can_be_simulated() {
    let standbys = r#"
        [s]
        type = "test"
        replicas = 3
        shards = 2
        boxes = ["a.example:1", "b.example:1", "c.example:1", "d.example:1"]
        attrs = { http = "0.0.0.0:443", tokens = ["t"], tls = true, backup = "s3://bucket/s" }"#;
    let local = r#"{"s": {"type": "test", "boxes": ["127.0.0.1:1"], "attrs": {"log": "local"}}}"#;
    for configuration in [standbys, local] {
        bank::<true, CORRECT>(configuration).test(runs(2));
    }
}

#[test]
fn runs_repeat_exactly_and_exercise_every_mechanism() {
    let (simulation, mut texts) = (bank::<true, CORRECT>(THREE), BTreeMap::new());
    let wanted = [
        "apply the scheduled command",
        "Parcel",
        "Moved",
        "etag: Some",
        "idempotency_key: Some",
        "replaced by another server",
    ];
    for seed in 1..=30 {
        let (plan, mut trace) = (Plan { seed, ..simulation.default_plan() }, Vec::new());
        let outcome = simulation.run(&plan, Some(&mut trace));
        assert!(seed > 1 || outcome == simulation.run(&plan, None));
        let trace = format!("{trace:?}");
        texts.extend(wanted.iter().filter(|text| trace.contains(**text)).map(|text| (*text, seed)));
        if texts.len() == wanted.len() {
            return;
        }
    }
    panic!("only these occurred: {texts:?}");
}

#[test]
fn a_nondeterministic_apply_is_reported_with_its_command() {
    let violations = [
        first_violation(&bank::<true, FINE_CLOCK>(THREE)),
        first_violation(&bank::<true, HASH_ORDER>(THREE)),
        // Reading a coarse clock must be detected with the first seed, however fast the run is.
        {
            let simulation = bank::<true, COARSE_CLOCK>(THREE);
            simulation
                .run(&Plan { steps: 5, ..simulation.default_plan() }, None)
                .violation
                .expect("a violation")
        },
    ];
    for Violation { checker, what, .. } in violations {
        assert!(
            checker == "deterministic" && what.contains(r#"command {"bank":"bank &"#),
            "{checker}: {what}"
        );
    }
}

#[test]
fn other_mistakes_of_a_builder_are_reported() {
    for (Violation { checker, what, .. }, expected, text) in [
        (first_violation(&bank::<true, UNSAVED_FIELD>(THREE)), "snapshot", "the copy is different"),
        (first_violation(&bank::<true, PANIC>(THREE)), "halted", r#""amount":7"#),
        (first_violation(&bank::<true, SELF_TRANSFER>(THREE)), "balanced", "changed {"),
        (first_violation(&bank::<true, OTHER_KEY>(THREE)), "scheduled", "has a different key"),
        (first_violation(&bank::<true, CORRECT>("{}")), "configuration", "no entry has the type \"test\""),
        (
            first_violation(&bank::<false, CORRECT>(
                &THREE.replace("\"replicas\"", "\"shards\": 2, \"replicas\""),
            )),
            "configuration",
            "s.shards: this service cannot be sharded",
        ),
    ] {
        assert!(checker == expected && what.contains(text), "{checker}: {what}");
    }
}

#[test]
fn the_checker_catches_stale_reads_and_repeated_commands() {
    let stale: fn(HttpRequest) -> HttpRequest = |mut request| {
        request.query = request.query.replace("wait=", "stale&wait=");
        request
    };
    let forgetful: fn(HttpRequest) -> HttpRequest = |request| HttpRequest { headers: Vec::new(), ..request };
    for (tamper, text) in [(stale, "the query"), (forgetful, "was applied twice")] {
        let mut simulation = bank::<false, CORRECT>(THREE);
        simulation.workload.tamper = tamper;
        let Violation { checker, what, .. } = first_violation(&simulation);
        assert!(checker == "linearizable" && what.contains(text), "{checker}: {what}");
    }
}

#[test]
fn the_checkers_catch_a_refused_request_and_a_misplaced_scheduled_command() {
    let mut simulation = bank::<false, CORRECT>(THREE);
    simulation.workload.tamper = |request| HttpRequest { path: "/nowhere".to_owned(), ..request };
    assert_eq!(first_violation(&simulation).checker, "answered");
    let command = r#"{"bank": "b", "from": 0, "to": 1, "amount": 1, "undo_after_ms": null}"#.to_owned();
    let unscheduled = Execution {
        key: "b".into(),
        command,
        is_scheduled: true,
        now_ms: 1,
        version: 1,
        program: 1,
        results: ().into(),
    };
    let failure = model::Model::default().apply(&simulation.workload, "a replica", &unscheduled);
    assert_eq!(failure.unwrap_err().0, "scheduled");
}

#[test]
#[ignore = "slow, so a release runs it"]
fn the_checker_catches_a_key_that_is_too_large_to_move() {
    #[derive(Default, PartialEq, Serialize, Deserialize)]
    struct Padding(String);
    impl StateMachine for Padding {
        type Command = String;
        type Query = ();
        type Reply = ();
        const KEY: Option<fn(&String) -> &str> = Some(|key| key);

        fn apply(&mut self, _: String, _: &mut Context<String>) {
            self.0 = "x".repeat(513 * 1024);
        }

        fn query(&self, (): ()) {}
    }
    let moving = (0..100)
        .map(|number| format!("{number}"))
        .find(|key| ovid_agent::Key::of(key).shard(2) == 1)
        .unwrap();
    let simulation = Simulation::<Padding>::new("test", THREE, move |_| moving.clone());
    let plans = (1..).map(|seed| Plan { seed, steps: 3, ..simulation.default_plan() });
    let mut growing = plans.filter(|plan| Layout::new(&simulation, plan).unwrap().shards == (1, 2)).take(5);
    assert_eq!(growing.find_map(|plan| simulation.run(&plan, None).violation).unwrap().checker, "resharded");
}

#[test]
#[should_panic(expected = "replay: cargo run -- sim test --servers 1 --seed 1 --faults none")]
fn a_failing_test_is_shrunk() {
    bank::<true, SELF_TRANSFER>(THREE).test(1);
}
