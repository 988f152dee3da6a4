//! Tests of a key-value store that is described by a single configuration entry but runs on several simulated
//! boxes (servers that host agents).

use std::time::Duration;

use ovid::agent::Registry;
use ovid::config::{Configuration, Format, read};
use ovid::server::PortKind;
use ovid::sim::servers::{ServerWorld, Streams, box_addresses, boxes};

const SHARDED: &str = include_str!("../../configs/kvs-sharded.json");
const REPLICATED: &str = include_str!("../../configs/kvs-replicated.json");
const KEYS: u32 = 12;

fn configuration(text: &str) -> Configuration {
    read(text, Format::Json, &Registry::builtin()).unwrap_or_else(|findings| panic!("{findings:#?}"))
}

/// Creates a world in which all boxes of a configuration are running.
fn world(text: &str) -> ServerWorld {
    let configuration = configuration(text);
    let addresses = box_addresses(&configuration);
    let count = u16::try_from(addresses.len()).expect("a few boxes");
    let maker = boxes(configuration, Registry::builtin(), |_, _| {});
    let mut world = ServerWorld::new(addresses, Streams::default(), 1, maker);
    (0..count).for_each(|id| world.start(id));
    world.run_for(Duration::from_secs(5));
    world
}

/// Sends `lines` to a box and returns its responses.
fn ask(world: &mut ServerWorld, id: u16, lines: &str) -> String {
    let session = world.connect(id, PortKind::Masters);
    world.send(session, lines.as_bytes());
    world.run_for(Duration::from_secs(3));
    String::from_utf8(world.take(session)).expect("text")
}

/// Repeats `line` once per key, replacing `#` with the key's number.
fn lines(line: &str) -> String {
    let lines: Vec<String> = (0..KEYS).map(|key| line.replace('#', &key.to_string()) + "\n").collect();
    lines.concat()
}

fn put_all(world: &mut ServerWorld, id: u16, agent: &str) {
    let puts = lines("put k# v#");
    let answers = ask(world, id, &format!("attach {agent}\n{puts}"));
    assert_eq!(answers, format!("attached {agent}\n{}", "ok\n".repeat(KEYS as usize)));
}

fn check_all(world: &mut ServerWorld, id: u16, agent: &str) {
    let gets = lines("get k#");
    let values = lines("value v#");
    assert_eq!(ask(world, id, &format!("attach {agent}\n{gets}")), format!("attached {agent}\n{values}"));
}

/// Reloads the running boxes with a new configuration.
fn reload(world: &mut ServerWorld, boxes: u16, text: &str) {
    let line = configuration(text).to_line();
    for id in 0..boxes {
        let answer = ask(world, id, &format!("reload {line}\n"));
        assert!(answer.starts_with("reloaded "), "{answer}");
    }
}

#[test]
fn every_box_serves_all_keys_even_after_one_crashes() {
    let mut world = world(SHARDED);
    put_all(&mut world, 0, "store@1");
    (0..4).for_each(|id| check_all(&mut world, id, &format!("store@{}", id + 1)));
    world.kill(0);
    (1..4).for_each(|id| check_all(&mut world, id, &format!("store@{}", id + 1)));
    put_all(&mut world, 3, "store@4");
}

#[test]
fn changing_the_shard_count_loses_no_key() {
    let mut world = world(SHARDED);
    put_all(&mut world, 1, "store@2");
    reload(&mut world, 4, &SHARDED.replace("\"shards\": 4", "\"shards\": 7"));
    check_all(&mut world, 0, "store@1");
    assert!(ask(&mut world, 0, "status\n").contains(r#""shards":7"#));
}

#[test]
fn individually_configured_stores_keep_their_keys_when_merged_into_one_entry() {
    let mut world = world(REPLICATED);
    put_all(&mut world, 3, "client");
    let text = SHARDED.replace("127.0.0.1:406", "127.0.0.1:403");
    reload(&mut world, 4, &text);
    check_all(&mut world, 3, "store@4");
}

/// A configuration with one store, whose entry consists of `fields`, and three boxes. The boxes have their
/// own entries, so they exist even if the store does not use them.
fn store(fields: &str) -> String {
    let boxes = [1, 2, 3].map(|port| format!(r#""b{port}": {{"type": "box", "box": "@{port}"}}"#)).join(", ");
    format!(r#"{{"store": {{"type": "kvs", {fields}}}, {boxes}}}"#).replace('@', "127.0.0.1:")
}

#[test]
fn a_store_moves_off_its_only_box_even_if_the_new_boxes_are_reloaded_much_earlier() {
    let mut world = world(&store(r#""replicas": 1, "boxes": ["@1"]"#));
    put_all(&mut world, 0, "store@1");
    let drained = store(r#""replicas": 2, "shards": 2, "boxes": ["@1", "@2", "@3"], "drain": ["@1"]"#);
    for id in [2, 1, 0] {
        ask(&mut world, id, &format!("reload {}\n", configuration(&drained).to_line()));
        world.run_for(Duration::from_secs(15));
    }
    assert_eq!(ask(&mut world, 0, "status\n").matches(r#""keys":0"#).count(), 2, "box 0 has no keys left");
    reload(&mut world, 3, &store(r#""replicas": 2, "shards": 2, "boxes": [null, "@2", "@3"]"#));
    world.kill(0);
    check_all(&mut world, 2, "store@3");
}

#[test]
fn a_reload_that_would_make_keys_unreachable_is_rejected() {
    let mut world = world(&store(r#""replicas": 2, "shards": 2, "boxes": ["@1", "@2"]"#));
    put_all(&mut world, 0, "store@1");
    for (fields, why) in [
        (r#""replicas": 2, "boxes": ["@1", "@2"]"#, "cannot have fewer"),
        (r#""replicas": 2, "shards": 2, "boxes": ["@2", "@3"]"#, "has changed its position"),
        (r#""replicas": 2, "shards": 2, "boxes": ["@1", null, "@3"]"#, "no majority"),
        (r#""shards": 2, "boxes": ["@1", "@2"], "attrs": {"log": "local"}"#, "would begin empty"),
    ] {
        for verb in ["check", "reload"] {
            let answer = ask(&mut world, 0, &format!("{verb} {}\n", configuration(&store(fields)).to_line()));
            assert!(answer.starts_with("error ") && answer.contains(why), "{answer}");
        }
    }
    let check = |fields: &str| format!("check {}\n", configuration(&store(fields)).to_line());
    for shards in [3, 2] {
        let fields = format!(r#""replicas": 2, "shards": {shards}, "boxes": ["@1", "@2"]"#);
        assert_eq!(ask(&mut world, 0, &check(&fields)).trim_end(), "acceptable", "a check changes nothing");
    }
    check_all(&mut world, 0, "store@1");
}
