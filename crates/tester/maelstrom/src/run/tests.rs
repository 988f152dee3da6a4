//! Tests of complete runs, with in-memory nodes and simulated time.

mod verdicts;

use std::collections::BTreeMap;

use ovid_agent::rng::Probability;
use ovid_checkers::history::Validity;
use serde_json::{Value, json};

use super::*;
use crate::message::body;
use crate::network::{Distribution, Latency};
use crate::workload::{Counter, Echo, LinKv, Recorder, Sets, Topology};

/// A node's message handler. It returns the recipients and bodies of the messages to send.
type Behaviour = fn(&mut Memory, &Value) -> Vec<(String, Value)>;

#[derive(Default)]
struct Memory {
    name: String,
    others: Vec<String>,
    values: Vec<Value>,
}

struct World {
    run: Run,
    now: Time,
    behaviour: Behaviour,
    nodes: BTreeMap<u32, Memory>,
    outputs: Vec<Output>,
}

fn settings(nodes: u32) -> Settings {
    Settings {
        nodes: (1..=nodes).collect(),
        concurrency: nodes,
        rate: 10.0,
        time_limit: Duration::from_secs(20),
        quiet: Duration::from_secs(10),
        conditions: Conditions::default(),
        faults: BTreeSet::new(),
        nemesis_interval: Duration::from_secs(2),
        traces_messages: true,
        seed: 1,
    }
}

impl World {
    fn new(settings: Settings, load: Box<dyn Load>, behaviour: Behaviour) -> Self {
        let run = Run::new(settings, load);
        Self { run, now: Time::ZERO, behaviour, nodes: BTreeMap::new(), outputs: Vec::new() }
    }

    /// Runs to completion.
    fn finish(mut self) -> Self {
        self.give(|run, now| run.handle(now, Input::Timeout));
        while self.run.phase() != Phase::Over {
            self.now = self.run.deadline().expect("an unfinished run has a deadline").max(self.now);
            self.give(|run, now| run.handle(now, Input::Timeout));
        }
        self
    }

    fn give(&mut self, input: impl FnOnce(&mut Run, Time) -> Vec<Output>) {
        let mut outputs = input(&mut self.run, self.now);
        while !outputs.is_empty() {
            let mut lines = Vec::new();
            for output in &outputs {
                match output {
                    Output::Start(node) => drop(self.nodes.insert(*node, Memory::default())),
                    Output::Write { node, line } => lines.extend(self.answer(*node, line)),
                    _ => {}
                }
            }
            self.outputs.append(&mut outputs);
            for (node, line) in lines {
                outputs.extend(self.run.handle(self.now, Input::Line { node, line: line.as_bytes() }));
            }
        }
    }

    fn answer(&mut self, node: u32, line: &[u8]) -> Vec<(u32, String)> {
        let message: Value = serde_json::from_slice(line).expect("JSON");
        let memory = self.nodes.get_mut(&node).expect("it was started");
        let written = (self.behaviour)(memory, &message).into_iter();
        written
            .map(|(to, body)| {
                (node, json!({"src": format!("n{node}"), "dest": to, "body": body}).to_string())
            })
            .collect()
    }

    fn validity(&self) -> Validity {
        self.run.load().check(&self.run.present()).validity
    }

    fn events(&self, wanted: impl Fn(&What) -> bool) -> usize {
        self.outputs
            .iter()
            .filter(|output| matches!(output, Output::Event(event) if wanted(&event.what)))
            .count()
    }
}

/// Builds the reply to a request. The fields of `more` are added to the reply.
fn reply(message: &Value, more: Value) -> (String, Value) {
    let kind = message["body"]["type"].as_str().expect("a type");
    let mut reply = body(more);
    reply.insert("type".to_owned(), format!("{kind}_ok").into());
    reply.insert("in_reply_to".to_owned(), message["body"]["msg_id"].clone());
    (message["src"].as_str().expect("a sender").to_owned(), reply.into())
}

/// A node that sends all its values to all peers on every client request.
fn gossiping(memory: &mut Memory, message: &Value) -> Vec<(String, Value)> {
    let body = &message["body"];
    match body["type"].as_str().expect("a type") {
        "init" => {
            memory.name = body["node_id"].as_str().expect("a name").to_owned();
            let names = body["node_ids"].as_array().expect("names").iter();
            memory.others = names
                .filter_map(Value::as_str)
                .filter(|name| *name != memory.name)
                .map(str::to_owned)
                .collect();
            return vec![reply(message, json!({}))];
        }
        "gossip" => {
            for value in body["values"].as_array().expect("values") {
                if !memory.values.contains(value) {
                    memory.values.push(value.clone());
                }
            }
            return Vec::new();
        }
        "broadcast" => memory.values.push(body["message"].clone()),
        _ => {}
    }
    let gossip = json!({"type": "gossip", "values": memory.values});
    let mut written: Vec<(String, Value)> =
        memory.others.iter().map(|other| (other.clone(), gossip.clone())).collect();
    written.push(reply(message, json!({"messages": memory.values})));
    written
}

/// A node that never shares its values with its peers.
fn isolated(memory: &mut Memory, message: &Value) -> Vec<(String, Value)> {
    let mut written = gossiping(memory, message);
    written.retain(|(to, _)| to.starts_with('c'));
    written
}

fn broadcast() -> Box<dyn Load> {
    Box::new(Recorder::new(Sets::broadcast(Topology::Grid)))
}

#[test]
fn nodes_that_gossip_are_valid_even_if_messages_are_late_and_repeated() {
    let latency = Latency { mean: Duration::from_millis(100), distribution: Distribution::Exponential };
    let conditions = Conditions { latency, duplicate: Probability::percent(20), ..Conditions::default() };
    let world = World::new(Settings { conditions, ..settings(5) }, broadcast(), gossiping).finish();
    assert_eq!((world.run.trouble(), world.validity()), (None, Validity::Valid));
    let asked: u64 = world.run.load().tallies().values().map(|tally| tally.asked).sum();
    // 10 requests per second for 20 s, plus one final read per node.
    assert!((150..260).contains(&asked), "{asked}");
    assert!((30..=31).contains(&(world.now.as_nanos() / 1_000_000_000)), "{:?}", world.now);
}

#[test]
fn faults_end_when_the_load_phase_ends() {
    let conditions = Conditions { loss: Probability::percent(20), ..Conditions::default() };
    let faults = BTreeSet::from([Fault::Partition, Fault::Pause]);
    let world = World::new(Settings { conditions, faults, ..settings(5) }, broadcast(), gossiping).finish();
    let begun = world.events(|what| matches!(what, What::Partition { .. }));
    assert!(begun > 0);
    assert_eq!(world.events(|what| matches!(what, What::Heal { .. })), begun);
    let pauses = world.events(|what| matches!(what, What::Pause));
    assert_eq!(world.events(|what| matches!(what, What::Resume)), pauses);
    let drops = world.outputs.iter().filter_map(|output| match output {
        Output::Event(Event { at_ns, what: What::Drop { .. }, .. }) => Some(*at_ns),
        _ => None,
    });
    let last = drops.max().expect("messages were lost");
    assert!(last <= 20_000_000_000, "{last}");
}

#[test]
fn nodes_that_keep_values_to_themselves_are_invalid() {
    let world = World::new(settings(2), broadcast(), isolated).finish();
    assert_eq!(world.validity(), Validity::Invalid);
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let faults = BTreeSet::from([Fault::Partition, Fault::Kill, Fault::Membership]);
    let run = |seed| {
        World::new(Settings { seed, faults: faults.clone(), ..settings(5) }, broadcast(), gossiping).finish()
    };
    assert_eq!(run(4).outputs, run(4).outputs);
    assert_ne!(run(4).outputs, run(5).outputs);
}

#[test]
fn killed_nodes_get_no_requests_until_they_restart() {
    let faults = BTreeSet::from([Fault::Kill]);
    let world = World::new(Settings { faults, ..settings(3) }, broadcast(), gossiping).finish();
    let kills = world.outputs.iter().filter(|output| matches!(output, Output::Kill(_))).count();
    let starts = world.outputs.iter().filter(|output| matches!(output, Output::Start(_))).count();
    assert!(kills > 0);
    assert_eq!(starts, 3 + kills);
    let reads = world.run.load().tallies()["read"];
    assert_eq!(reads.ok, reads.asked);
}

#[test]
fn new_nodes_join_and_others_leave_permanently() {
    let faults = BTreeSet::from([Fault::Membership]);
    let world = World::new(Settings { faults, ..settings(3) }, broadcast(), gossiping).finish();
    let present = world.run.present();
    assert!(present.iter().any(|node| *node > 3), "{present:?}");
    let newest = world.nodes.values().last().expect("there are nodes");
    assert!(newest.others.len() >= 3, "a fresh node knows the others");
    assert_eq!(world.run.trouble(), None);
}

#[test]
fn an_invalid_line_aborts_the_run_and_is_shown() {
    let mut world = World::new(settings(1), Box::new(Recorder::new(Echo)), |_, _| Vec::new());
    world.give(|run, now| run.handle(now, Input::Timeout));
    world.give(|run, now| run.handle(now, Input::Line { node: 1, line: b"Starting up!" }));
    let trouble = world.run.trouble().expect("the line is not a message");
    assert!(trouble.contains("n1") && trouble.contains("Starting up!"), "{trouble}");
    assert_eq!(world.run.phase(), Phase::Over);
}

#[test]
fn a_node_has_ten_seconds_to_start() {
    let world = World::new(settings(2), Box::new(Recorder::new(Echo)), |_, _| Vec::new()).finish();
    assert_eq!(world.run.trouble(), Some("n1 did not answer init within 10 s"));
    assert_eq!(world.now, Time::from_nanos(10_000_000_000));
}

#[test]
fn a_malformed_reply_is_shown_with_the_reason() {
    let behaviour = |_: &mut Memory, message: &Value| vec![reply(message, json!({"value": "3"}))];
    let world = World::new(settings(1), Box::new(Recorder::new(Counter::any())), behaviour).finish();
    let trouble = world.run.trouble().expect("a string is not an integer");
    assert!(trouble.contains("must be an integer") && trouble.contains(r#""value":"3""#), "{trouble}");
}

#[test]
fn a_node_gets_no_message_before_it_has_answered_init() {
    let silent = |_: &mut Memory, _: &Value| Vec::new();
    let mut world = World::new(settings(2), Box::new(Recorder::new(Echo)), silent);
    world.give(|run, now| run.handle(now, Input::Timeout));
    let written = |world: &World| {
        let is_gossip = |line: &[u8]| String::from_utf8_lossy(line).contains("gossip");
        world
            .outputs
            .iter()
            .any(|output| matches!(output, Output::Write { node: 2, line } if is_gossip(line)))
    };
    let gossip = br#"{"src":"n1","dest":"n2","body":{"type":"gossip"}}"#;
    world.give(|run, now| run.handle(now, Input::Line { node: 1, line: gossip }));
    assert!(!written(&world));
    let asked = world.outputs.iter().find_map(|output| match output {
        Output::Write { node: 2, line } => Some(serde_json::from_slice::<Value>(line).expect("JSON")),
        _ => None,
    });
    let (to, body) = reply(&asked.expect("n2 receives init"), json!({}));
    let line = json!({"src": "n2", "dest": to, "body": body}).to_string();
    world.give(|run, now| run.handle(now, Input::Line { node: 2, line: line.as_bytes() }));
    assert!(written(&world));
}

#[test]
fn an_unknown_destination_returns_an_error() {
    let behaviour = |memory: &mut Memory, message: &Value| {
        memory.values.push(message["body"].clone());
        match message["body"]["type"].as_str() {
            Some("error") => Vec::new(),
            Some("init") => {
                vec![reply(message, json!({})), ("seqkv".into(), json!({"type": "read", "msg_id": 7}))]
            }
            _ => vec![reply(message, json!({"echo": message["body"]["echo"]}))],
        }
    };
    let world = World::new(settings(1), Box::new(Recorder::new(Echo)), behaviour).finish();
    let told = world.nodes[&1].values.iter().find(|body| body["type"] == "error").expect("an error");
    assert_eq!((&told["code"], &told["in_reply_to"]), (&json!(1), &json!(7)));
    assert!(world.run.remarks().iter().any(|remark| remark.contains("seqkv")));
}

#[test]
fn a_client_times_out_after_five_seconds_and_is_replaced() {
    let behaviour = |_: &mut Memory, message: &Value| match message["body"]["type"].as_str() {
        Some("init") => vec![reply(message, json!({}))],
        _ => Vec::new(),
    };
    let world = World::new(settings(1), Box::new(Recorder::new(Echo)), behaviour).finish();
    // The client sends one request at a time, and each times out after 5 s.
    let echoes = world.run.load().tallies()["echo"];
    assert_eq!((echoes.asked, echoes.ok), (4, 0));
    let mut clients = BTreeSet::new();
    for output in &world.outputs {
        if let Output::Write { line, .. } = output {
            let message: Value = serde_json::from_slice(line).expect("JSON");
            clients.insert(message["src"].to_string());
        }
    }
    assert_eq!(clients.len(), 5, "one for init, and one for each request: {clients:?}");
}

#[test]
fn a_node_can_use_a_service_before_it_has_answered_init() {
    let reads = |_: &mut Memory, message: &Value| {
        let read = ("seq-kv".to_owned(), json!({"type": "read", "key": "k", "msg_id": 77}));
        Vec::from_iter((message["body"]["type"] == "init").then_some(read))
    };
    let world = World::new(settings(1), Box::new(Recorder::new(Echo)), reads).finish();
    assert_eq!(world.events(|what| matches!(what, What::Receive { from, .. } if from == "seq-kv")), 1);
}

#[test]
fn a_run_that_ends_before_its_first_fault_says_so() {
    let (faults, nemesis_interval) = ([Fault::Partition].into(), Duration::from_secs(100_000));
    let world =
        World::new(Settings { faults, nemesis_interval, ..settings(2) }, broadcast(), gossiping).finish();
    assert!(world.run.remarks().iter().any(|remark| remark.contains("before its first fault")));
    assert!(world.run.has_missed_faults());
}

/// A register whose reads miss the latest write, if that write was the previous request.
fn lagging(memory: &mut Memory, message: &Value) -> Vec<(String, Value)> {
    let body = &message["body"];
    memory.values.resize(2, Value::Null);
    let seen = memory.values[0].clone();
    memory.values[0] = memory.values[1].clone();
    match body["type"].as_str() {
        Some("write") => memory.values[1] = body["value"].clone(),
        Some("cas") => memory.values[1] = body["to"].clone(),
        _ => {}
    }
    vec![reply(message, json!({"value": seen}))]
}

#[test]
fn requests_and_replies_at_one_instant_are_recorded_in_order() {
    let settings = Settings { concurrency: 2, time_limit: Duration::from_secs(5), ..settings(1) };
    let world =
        World::new(settings, Box::new(Recorder::new(LinKv::new(1, Duration::ZERO))), lagging).finish();
    let mut lines = Vec::new();
    world.run.load().write(&mut lines).expect("a vector takes everything");
    let operations = serde_json::Deserializer::from_slice(&lines).into_iter::<Value>().flatten();
    let times: Vec<_> =
        operations.flat_map(|one| [one["begun_ns"].as_u64(), one["ended_ns"].as_u64()]).collect();
    assert!(times.len() > 20 && times.is_sorted_by(|one, next| one < next), "{times:?}");
    assert_eq!(world.validity(), Validity::Invalid);
}
