//! Nodes that do too little must fail, and correct nodes with unusual replies must pass.

use ovid_checkers::history::{Model, TransactionKind};

use super::*;
use crate::workload::{Kafka, Limits, Transactions};

fn findings(world: &World) -> String {
    let verdict = world.run.load().check(&world.run.present());
    verdict.findings.iter().map(|finding| finding.what.as_str()).collect()
}

/// Executes transactions on the node's own registers.
fn unreplicated(memory: &mut Memory, message: &Value) -> Vec<(String, Value)> {
    let mut steps = message["body"]["txn"].as_array().cloned().unwrap_or_default();
    for step in &mut steps {
        if step[0] == "w" {
            memory.values.push(step.clone());
        } else if let Some(write) = memory.values.iter().rfind(|write| write[1] == step[1]) {
            step[2] = write[2].clone();
        }
    }
    vec![reply(message, json!({"txn": steps}))]
}

fn read_committed(nodes: u32, behaviour: Behaviour) -> World {
    let limits = Limits { keys: 10, steps_max: 4, writes_per_key: 16 };
    let load = Recorder::new(Transactions::new(TransactionKind::Register, Model::ReadCommitted, limits));
    World::new(settings(nodes), Box::new(load), behaviour).finish()
}

#[test]
fn transactions_must_be_stored() {
    let world = read_committed(1, |_, message| unreplicated(&mut Memory::default(), message));
    assert_eq!(world.validity(), Validity::Invalid);
    assert!(findings(&world).contains("do not store writes"), "{}", findings(&world));
    let world = read_committed(1, unreplicated);
    assert_eq!(world.validity(), Validity::Valid);
    assert!(world.now <= Time::from_nanos(20_000_000_000), "no final reads are needed");
}

#[test]
fn transactions_must_be_replicated() {
    let world = read_committed(2, unreplicated);
    assert_eq!(world.validity(), Validity::Invalid);
    assert!(findings(&world).contains("do not replicate writes"), "{}", findings(&world));
}

#[test]
fn replication_may_take_until_the_final_reads() {
    let limits = Limits { keys: 1, steps_max: 1, writes_per_key: 1000 };
    let mut load = Recorder::new(Transactions::new(TransactionKind::Register, Model::ReadCommitted, limits));
    let (mut rng, mut replicas) = (Rng::new(1), [Memory::default(), Memory::default()]);
    let mut serve = |load: &mut Recorder<_>, node: u32, replica: usize, asking| {
        let client = crate::workload::Client { name: node, place: node, node };
        let Some(request) = load.begin(Time::ZERO, client, asking, &mut rng) else { return };
        let message = json!({"src": "c1", "body": request.body});
        let answer = body(unreplicated(&mut replicas[replica], &message).remove(0).1);
        let reply = crate::workload::Reply::Answered(crate::workload::Answered { body: &answer, line: b"" });
        load.end(Time::ZERO, client, request.operation, &reply).expect("a valid reply");
    };
    for node in [0, 1].repeat(20) {
        serve(&mut load, node, node as usize, Asking::Usual);
    }
    assert!(load.has_last_calls());
    assert_eq!(load.check(&[0, 1]).validity, Validity::Unknown);
    for node in [0, 1] {
        serve(&mut load, node, 0, Asking::Last);
    }
    assert_eq!(load.check(&[0, 1]).validity, Validity::Valid);
}

/// A correct server for one log, which returns one message per poll.
fn short_polls(memory: &mut Memory, message: &Value) -> Vec<(String, Value)> {
    let body = &message["body"];
    let more = match body["type"].as_str().expect("a type") {
        "send" => {
            memory.values.push(json!([memory.values.len(), body["msg"]]));
            json!({"offset": memory.values.len() - 1})
        }
        "poll" => {
            let offset = body["offsets"]["0"].as_u64().and_then(|offset| usize::try_from(offset).ok());
            json!({"msgs": {"0": memory.values.get(offset.expect("an offset")).map(|entry| [entry])}})
        }
        "commit_offsets" => {
            memory.name = body["offsets"].to_string();
            json!({})
        }
        _ => json!({"offsets": serde_json::from_str(&memory.name).unwrap_or(json!({}))}),
    };
    vec![reply(message, more)]
}

fn one_log(rate: f64, behaviour: Behaviour) -> World {
    World::new(Settings { rate, ..settings(1) }, Box::new(Recorder::new(Kafka::new(1, u64::MAX))), behaviour)
        .finish()
}

#[test]
fn final_polls_go_on_while_they_make_progress() {
    // Two of three final polls return nothing, so reading the log takes longer than the timeout.
    let world = one_log(150.0, |memory, message| {
        if message["body"]["type"] == "poll" {
            memory.others.push(String::new());
            if memory.others.len() % 3 != 0 {
                return vec![reply(message, json!({"msgs": {}}))];
            }
        }
        short_polls(memory, message)
    });
    assert_eq!((world.run.trouble(), world.validity()), (None, Validity::Valid), "{}", findings(&world));
    assert!(world.now > Time::from_nanos(45_000_000_000), "{:?}", world.now);
}

#[test]
fn invented_messages_do_not_prolong_the_final_polls_forever() {
    let world = one_log(10.0, |memory, message| match message["body"]["type"].as_str() {
        Some("send") => vec![reply(message, json!({"offset": 1_u64 << 60}))],
        Some("poll") => vec![reply(message, json!({"msgs": {"0": [[message["body"]["offsets"]["0"], 0]]}}))],
        _ => short_polls(memory, message),
    });
    assert_eq!(world.validity(), Validity::Invalid);
}

fn error(message: &Value, more: Value) -> Vec<(String, Value)> {
    let (to, mut body) = reply(message, more);
    body["type"] = "error".into();
    vec![(to, body)]
}

#[test]
fn some_commit_must_succeed() {
    let world = one_log(10.0, |memory, message| match message["body"]["type"].as_str() {
        Some("commit_offsets") => error(message, json!({"code": 11})),
        _ => short_polls(memory, message),
    });
    assert!(findings(&world).contains("commit_offsets requests succeeded"), "{}", findings(&world));
}

#[test]
fn null_is_an_empty_array_and_an_error_needs_no_code() {
    let world =
        World::new(settings(1), broadcast(), |memory, message| match message["body"]["type"].as_str() {
            Some("read") if memory.values.len() < 3 => vec![reply(message, json!({"messages": null}))],
            Some("broadcast") if message["body"]["message"] == 1 => error(message, json!({})),
            _ => gossiping(memory, message),
        })
        .finish();
    assert_eq!((world.run.trouble(), world.validity()), (None, Validity::Valid));
}

#[test]
fn a_node_that_stops_serving_gets_a_remark() {
    let remarks = |behaviour| Vec::from_iter(read_committed(1, behaviour).run.remarks().clone()).concat();
    let silent = remarks(
        |memory, message| if memory.values.len() < 30 { unreplicated(memory, message) } else { Vec::new() },
    );
    assert!(silent.starts_with("n1 answered nothing from "), "{silent}");
    let failing = remarks(|memory, message| {
        if memory.values.len() < 30 {
            unreplicated(memory, message)
        } else {
            error(message, json!({"code": 11}))
        }
    });
    assert!(failing.starts_with("n1 served no request from "), "{failing}");
    assert_eq!(remarks(unreplicated), "");
}

#[test]
fn only_a_node_that_stays_out_in_the_overtime_has_stopped() {
    let world =
        read_committed(
            1,
            |memory, message| {
                if memory.values.len() < 30 { unreplicated(memory, message) } else { Vec::new() }
            },
        );
    assert_eq!(world.run.stopped_nodes(), [1]);
    let world = read_committed(1, unreplicated);
    assert_eq!((world.run.stopped_nodes(), world.run.outages.overtime), (Vec::new(), None));
}
