//! Runs the scenario with the correct store, and with deliberately broken stores to prove that each checker
//! can fail.

mod http;
mod replicated;
mod sharded;

use std::collections::BTreeMap;
use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{Agent, Index, Input, Outbox, Output, Peer};
use ovid_sim::{Carrier, FailureModel, Fault, Plan, Scenario, Service, Violation, World};
use ovid_store::scan;
use ovid_trace::What;

use super::node::{Node, Store};
use super::{Cluster, KvsScenario, STORE, USER, run_service};
use crate::{Answer, Kvs, KvsMessage, Operation};

/// Injected bug: responds before the record is committed.
struct AnswersEarly {
    kvs: Kvs,
    next: u64,
    started: bool,
}

impl AnswersEarly {
    fn store(clients: u32) -> Store {
        Box::new(Self { kvs: Kvs::new(clients), next: 1, started: false })
    }
}

impl Agent for AnswersEarly {
    type Msg = KvsMessage;

    fn handle(&mut self, now: Time, input: Input<'_, KvsMessage>, out: &mut Outbox<KvsMessage>) {
        match input {
            Input::Start => self.started = true,
            Input::Committed { .. } if self.started => return,
            Input::Committed { index, .. } => self.next = index.0 + 1,
            _ => {}
        }
        let mut outbox = Outbox::default();
        self.kvs.handle(now, input, &mut outbox);
        for output in outbox.drain() {
            if let Output::Propose { record } = &output {
                let index = Index(self.next);
                self.next += 1;
                self.kvs.handle(now, Input::Committed { index, record }, out);
            }
            out.push(output);
        }
    }
}

/// Injected bug: renumbers every request, which defeats duplicate detection.
struct NoDeduplication {
    kvs: Kvs,
    number: u64,
    /// The client's original sequence number for each request in progress, keyed by the new number.
    theirs: SortedMap<u64, u64>,
}

impl NoDeduplication {
    fn store(clients: u32) -> Store {
        Box::new(Self { kvs: Kvs::new(clients), number: 0, theirs: SortedMap::new() })
    }
}

impl Agent for NoDeduplication {
    type Msg = KvsMessage;

    fn handle(&mut self, now: Time, mut input: Input<'_, KvsMessage>, out: &mut Outbox<KvsMessage>) {
        match &mut input {
            Input::Message { message: KvsMessage::Ask(ask), .. } => {
                self.number += 1;
                self.theirs.insert(self.number, ask.number);
                ask.number = self.number;
            }
            // After a crash, continue from the highest number in the log.
            Input::Committed { record, .. } => {
                if let Ok(KvsMessage::Ask(ask)) = serde_json::from_slice(record) {
                    self.number = self.number.max(ask.number);
                }
            }
            _ => {}
        }
        let mut outbox = Outbox::default();
        self.kvs.handle(now, input, &mut outbox);
        for mut output in outbox.drain() {
            if let Output::Send { message: KvsMessage::Answer { number, .. }, .. } = &mut output {
                *number = self.theirs.remove(number).unwrap_or(0);
            }
            out.push(output);
        }
    }
}

/// Injected bug: serves reads immediately from a copy that is one write behind.
struct Stale {
    kvs: Kvs,
    copy: BTreeMap<String, String>,
    latest: Option<Operation>,
}

impl Stale {
    fn store(clients: u32) -> Store {
        Box::new(Self { kvs: Kvs::new(clients), copy: BTreeMap::new(), latest: None })
    }

    fn follow(&mut self, record: &[u8]) {
        let Ok(KvsMessage::Ask(ask)) = serde_json::from_slice(record) else { return };
        match self.latest.replace(ask.operation) {
            Some(Operation::Put { key, value }) => drop(self.copy.insert(key, value)),
            Some(Operation::Delete { key }) => drop(self.copy.remove(&key)),
            _ => {}
        }
    }
}

impl Agent for Stale {
    type Msg = KvsMessage;

    fn handle(&mut self, now: Time, input: Input<'_, KvsMessage>, out: &mut Outbox<KvsMessage>) {
        match &input {
            Input::Committed { record, .. } => self.follow(record),
            Input::Message { from, message: KvsMessage::Ask(ask), .. } => {
                if let Operation::Get { key } = &ask.operation {
                    let answer = self.copy.get(key).cloned().map_or(Answer::Nothing, Answer::Value);
                    let (session, number) = (ask.session, ask.number);
                    out.send(*from, KvsMessage::Answer { session, number, answer });
                    return;
                }
            }
            _ => {}
        }
        self.kvs.handle(now, input, out);
    }
}

/// Injected bug: ignores one of its clients.
struct Silent {
    kvs: Kvs,
}

impl Silent {
    fn store(clients: u32) -> Store {
        Box::new(Self { kvs: Kvs::new(clients) })
    }
}

impl Agent for Silent {
    type Msg = KvsMessage;

    fn handle(&mut self, now: Time, input: Input<'_, KvsMessage>, out: &mut Outbox<KvsMessage>) {
        if !matches!(input, Input::Message { from: Peer(1), .. }) {
            self.kvs.handle(now, input, out);
        }
    }
}

fn plan(carrier: Carrier, seed: u64) -> Plan {
    let failure_model = if seed.is_multiple_of(2) { FailureModel::Rst } else { FailureModel::Send };
    let faults = KvsScenario.faults(carrier);
    Plan { seed, carrier, faults, failure_model, wire: seed.is_multiple_of(3), ..KvsScenario.default_plan() }
}

/// The violations found with `SEEDS` different seeds.
fn violations(carrier: Carrier, make_store: fn(u32) -> Store, forgetful_disks: bool) -> Vec<Violation> {
    let runs = (1..=SEEDS).map(|seed| {
        let plan = plan(carrier, seed);
        let mut cluster = Cluster::new(&plan, make_store);
        cluster.forgetful_disks = forgetful_disks;
        run_service(&mut cluster, &plan, None).violation
    });
    runs.flatten().collect()
}

/// Asserts that some runs fail on each transport, and returns the names of the checkers that failed.
fn caught(make_store: fn(u32) -> Store, forgetful_disks: bool) -> Vec<&'static str> {
    let mut checkers: Vec<&str> = Vec::new();
    for carrier in [Carrier::Stream, Carrier::Datagram] {
        let violations = violations(carrier, make_store, forgetful_disks);
        assert!(!violations.is_empty(), "no checker failed on {}", carrier.name());
        checkers.extend(violations.iter().map(|violation| violation.checker));
    }

    checkers.sort_unstable();
    checkers.dedup();
    checkers
}

const SEEDS: u64 = 30;

fn sound(clients: u32) -> Store {
    Box::new(Kvs::new(clients))
}

#[test]
fn the_correct_store_keeps_its_guarantees() {
    for carrier in [Carrier::Stream, Carrier::Datagram] {
        assert_eq!(violations(carrier, sound, false), []);
    }
}

#[test]
fn a_store_that_answers_before_the_record_is_committed_is_caught() {
    assert_eq!(caught(AnswersEarly::store, false), ["linearizable"]);
}

#[test]
fn a_store_that_applies_duplicates_is_caught() {
    assert_eq!(caught(NoDeduplication::store, false), ["linearizable"]);
}

#[test]
fn a_store_that_serves_stale_reads_is_caught() {
    assert_eq!(caught(Stale::store, false), ["linearizable"]);
}

#[test]
fn a_store_that_never_answers_one_client_is_caught() {
    assert_eq!(caught(Silent::store, false), ["answered"]);
}

#[test]
fn a_disk_that_loses_synced_data_is_caught() {
    assert!(caught(sound, true).contains(&"durable"));
}

#[test]
fn runs_contain_all_kinds_of_answers() {
    let mut answers: Vec<String> = Vec::new();
    let plans =
        [Carrier::Stream, Carrier::Datagram].map(|carrier| (1..=SEEDS).map(move |seed| plan(carrier, seed)));
    for plan in plans.into_iter().flatten() {
        let mut trace = Vec::new();
        KvsScenario.run(&plan, Some(&mut trace));
        answers.extend(trace.into_iter().filter_map(|event| match event.what {
            What::Answer { text } => Some(text),
            _ => None,
        }));
    }
    // Expect values, missing values, unknown outcomes and evicted sessions.
    for beginning in ["ok", "value", "nothing", "unknown no answer", "unknown the store", "error no answer"] {
        assert!(answers.iter().any(|answer| answer.starts_with(beginning)), "{beginning}");
    }
}

#[test]
fn the_same_plan_gives_the_same_run_on_every_machine() {
    let digests = GOLDEN.map(|(carrier, _)| {
        let figures = KvsScenario.run(&plan(carrier, 42), None).figures;
        (carrier, format!("{:016x}", figures.digest))
    });
    assert_eq!(digests, GOLDEN.map(|(carrier, digest)| (carrier, digest.to_owned())));
}

/// Golden digests. If they change, the simulation has changed and users' recorded seeds no longer reproduce
/// their runs.
const GOLDEN: [(Carrier, &str); 2] =
    [(Carrier::Stream, "4c7a6daae4ca8f8e"), (Carrier::Datagram, "ac19d12786efc172")];

#[test]
fn a_plan_with_one_server_still_has_a_client() {
    let plan = Plan { servers: 1, faults: [Fault::Crash].into(), ..KvsScenario.default_plan() };
    assert_eq!(KvsScenario.run(&plan, None).violation, None);
}

/// A fault-free world in which a client has written three keys.
struct Bench {
    world: World<Node>,
    cluster: Cluster,
    /// The store's log after those writes.
    log: Vec<u8>,
}

const CLIENT: Peer = Peer(1);
const VALUES: [&str; 3] = ["value one", "value two", "value three"];

impl Bench {
    fn new() -> Self {
        let plan = Plan { servers: 2, faults: [].into(), ..KvsScenario.default_plan() };
        let mut cluster = Cluster::new(&plan, sound);
        let mut world = World::new(cluster.settings(&plan));
        cluster.build(&mut world, &plan);
        let mut bench = Self { world, cluster, log: Vec::new() };
        for line in ["put k1 one", "put k2 two", "put k3 three"] {
            assert_eq!(bench.ask(line), "ok");
        }
        bench.log = bench.world.log(STORE).to_vec();
        bench
    }

    fn ask(&mut self, line: &str) -> String {
        self.world.forget_happened();
        self.world.command(CLIENT, USER, line);
        let limit = self.world.now() + Duration::from_secs(60);
        while self.world.happened().answers.is_empty() {
            assert!(self.world.step(limit), "an answer to {line:?}");
        }
        self.world.happened().answers[0].line.clone()
    }

    /// Restarts the store with `log` and reads the three keys.
    fn values(&mut self, log: &[u8]) -> [String; 3] {
        self.world.crash(STORE);
        *self.world.log_mut(STORE) = log.to_vec();
        let store = self.cluster.make(STORE, 0);
        self.world.restart(STORE, store);
        ["get k1", "get k2", "get k3"].map(|line| self.ask(line))
    }
}

#[test]
fn a_truncated_log_keeps_its_complete_records() {
    let mut bench = Bench::new();
    let log = bench.log.clone();
    for cut in 0..=log.len() {
        // The first record opens the client's session.
        let whole = scan(&log[..cut]).records.len().saturating_sub(1);
        let mut expected = ["nothing"; 3];
        expected[..whole].copy_from_slice(&VALUES[..whole]);
        assert_eq!(bench.values(&log[..cut]), expected, "cut at {cut}");
    }
}

#[test]
fn a_damaged_record_is_never_replayed_and_the_others_are() {
    let mut bench = Bench::new();
    let mut hits = [0; 3];
    for at in 0..bench.log.len() {
        let mut log = bench.log.clone();
        log[at] ^= 1 << (at % 8);
        let values = bench.values(&log);
        for (position, value) in values.iter().enumerate() {
            hits[position] += usize::from(value == "nothing");
            assert!(value == "nothing" || value == VALUES[position], "byte {at}: {value}");
        }
        let missing = values.iter().filter(|value| *value == "nothing").count();
        assert!(missing <= 1, "byte {at}: {values:?}");
    }
    // Each record has more than 50 bytes, and damage to any of these bytes must cause the loss of the record.
    assert!(hits.iter().all(|count| *count > 50), "{hits:?}");
}
