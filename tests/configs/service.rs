//! Tests how a service entry is expanded into agents on several boxes, and which changes to a running service
//! are accepted.

use std::collections::BTreeMap;

use ovid::config::{AgentId, Configuration, Entry, Format};
use ovid_agent::grid::BoxAddress;
use ovid_agent::{LogMember, LogStatus, Port};
use ovid_server::config::{LogChoice, Part};
use serde_json::Value;

use super::{errors_of, parse_valid};

const STORE: &str = r#""store": {"type": "kvs", "replicas": 3, "shards": 4, "boxes":
    ["127.0.0.1:4031", "127.0.0.1:4032", "127.0.0.1:4033", "127.0.0.1:4034"]}"#;

fn entry<'c>(configuration: &'c Configuration, id: &str) -> &'c Entry {
    &configuration.agents[&id.parse().expect("an id")]
}

/// The members of each shard, preferred leader first.
fn shards(configuration: &Configuration) -> Vec<Vec<String>> {
    let mut shards: BTreeMap<u32, Vec<(bool, String)>> = BTreeMap::new();
    for (id, entry) in configuration.agents.iter().filter(|(id, entry)| !entry.is_standby(id)) {
        if let Some(Part { shard: Some(shard), leads, .. }) = Part::of(&entry.attrs).expect("a part") {
            shards.entry(shard).or_default().push((!leads, id.to_string()));
        }
    }
    let sorted = shards.into_values().map(|mut members| {
        members.sort();
        members.into_iter().map(|(_, id)| id).collect()
    });
    sorted.collect()
}

#[test]
fn a_service_becomes_members_on_all_boxes_and_fronts() {
    let configuration = parse_valid(&format!("{{{STORE}}}"), Format::Json);
    assert_eq!(
        shards(&configuration),
        [
            ["store-1", "store-2", "store-3"],
            ["store-2.s2", "store-1.s2", "store-4.s2"],
            ["store-4.s3", "store-2.s3", "store-3.s3"],
            ["store-3.s4", "store-1.s4", "store-4.s4"],
        ]
    );
    assert_eq!(configuration.agents.len(), 12 + 4 + 4, "voters, standbys and fronts");
    let member = entry(&configuration, "store-1.s4");
    assert_eq!(member.on.to_string(), "127.0.0.1:4031");
    let goal = member.goal().expect("a shared log");
    assert_eq!(goal.voters, ["store-1.s4", "store-3.s4", "store-4.s4"]);
    assert_eq!(goal.standbys, ["store-2.s4"]);
    let front = entry(&configuration, "store@3");
    assert_eq!((front.kind.as_str(), front.on.to_string().as_str()), ("kvs/front", "127.0.0.1:4033"));
    let first = BTreeMap::from([("store-2.s2".parse().expect("an id"), Port(1))]);
    assert_eq!((front.routes.len(), &front.routes["1/2.1"].0), (16, &first));
    // Running boxes receive the expanded agents, so those must parse back to the same configuration.
    assert_eq!(parse_valid(&configuration.to_line(), Format::Json), configuration);
}

#[test]
fn a_single_shard_expands_to_the_same_members_as_a_handwritten_configuration() {
    let text = r#"{"log": {"type": "ledger", "replicas": 2, "boxes": ["127.0.0.1:1", "127.0.0.1:2"],
        "attrs": {"rows": true, "log": {"reads": "lease"}}}}"#;
    let by_hand = r#"{"log-1": {"type": "ledger", "box": "127.0.0.1:1", "attrs": {"rows": true,
        "log": {"reads": "lease", "members": ["log-1", "log-2"]}}}}"#;
    let configuration = parse_valid(text, Format::Json);
    let ids: Vec<&str> = configuration.agents.keys().map(AgentId::as_str).collect();
    assert_eq!(ids, ["log-1", "log-2"], "its messages name no key, so it has no fronts");
    let by_hand: Value = serde_json::from_str(by_hand).expect("JSON");
    assert_eq!(entry(&configuration, "log-1").attrs.0["log"], by_hand["log-1"]["attrs"]["log"]);
    assert_eq!(configuration.parts_of("log").len(), 2);
}

#[test]
fn without_replicas_each_shard_has_a_box_of_its_own() {
    let text = r#"{"s": {"type": "kvs", "shards": 2, "attrs": {"log": "local"}, "boxes": ["127.0.0.1:1", "127.0.0.1:2"]}}"#;
    let configuration = parse_valid(text, Format::Json);
    assert_eq!(shards(&configuration), [["s-1"], ["s-2.s2"]]);
    assert_eq!(entry(&configuration, "s-2.s2").log, LogChoice::Local);
    let found_errors = errors_of(&text.replace("\"shards\": 2", "\"shards\": 3"));
    assert!(
        found_errors.len() == 1 && found_errors[0].contains("s.boxes: 3 shards need 3 boxes"),
        "{found_errors:?}"
    );
}

#[test]
fn routes_to_a_service_lead_to_the_front_on_the_same_box() {
    let text = format!(
        r#"{{{STORE},
            "near": {{"type": "client", "box": "127.0.0.1:4032", "routes": {{"kvs": {{"store": 1}}}}}},
            "far": {{"type": "client", "box": "127.0.0.1:4099", "routes": {{"kvs": {{"store": 1}}}}}}}}"#
    );
    let configuration = parse_valid(&text, Format::Json);
    for (id, front) in [("near", "store@2"), ("far", "store@5")] {
        let client = entry(&configuration, id);
        let targets: Vec<&str> = client.routes["kvs"].0.keys().map(AgentId::as_str).collect();
        assert_eq!((targets, client.on), (vec![front], entry(&configuration, front).on));
    }
}

/// The errors for a service with these fields.
fn errors_in_service(fields: &str) -> Vec<String> {
    let findings = errors_of(&format!("{{\"s\": {{{fields}}}}}"));
    findings.into_iter().map(|finding| finding.split_once(": ").expect("a position").1.to_owned()).collect()
}

#[test]
fn service_errors_name_their_field() {
    let boxes = r#""boxes": ["127.0.0.1:1", "127.0.0.1:2"]"#;
    let one = |fields: &str, what: &str| {
        let found = errors_in_service(fields);
        assert!(found.len() == 1 && found[0].contains(what), "{fields}: {found:?}");
    };
    one(&format!(r#""type": "kvs", "replicas": 3, {boxes}"#), "s.replicas: 3 replicas need 3 boxes");
    one(
        &format!(r#""type": "kvs", "replicas": 0, {boxes}"#),
        "s.replicas: expected a whole number of at least 1",
    );
    one(
        &format!(r#""type": "kvs", "replicas": 2, "shards": 0, {boxes}"#),
        "s.shards: expected a whole number from 1",
    );
    one(
        &format!(r#""type": "kvs", "replicas": 2, "shards": 999999999, {boxes}"#),
        "from 1 to 256, found 999999999",
    );
    one(&format!(r#""type": "kvs", "replicas": "2", {boxes}"#), "at least 1, found a string");
    one(&format!(r#""type": "ledger", "replicas": 2, "shards": 2, {boxes}"#), "\"ledger\" cannot be sharded");
    one(&format!(r#""type": "kvs", "shards": 2, {boxes}"#), "s: a service on several boxes needs a log");
    one(&format!(r#""type": "kvz", "replicas": 2, {boxes}"#), "unknown type \"kvz\" (do you mean \"kvs\"?)");
    one(r#""type": "kvs", "replicas": 1"#, "s.boxes: is missing");
    one(r#""type": "kvs", "replicas": 1, "boxes": []"#, "s.boxes: is empty; list at least one box");
    one(r#""type": "kvs", "replicas": 1, "boxes": ["127.0.0.1"]"#, "s.boxes: ");
    one(
        r#""type": "kvs", "replicas": 1, "boxes": ["127.0.0.1:1", "127.0.0.1:1"]"#,
        "lists 127.0.0.1:1 twice",
    );
    one(&format!(r#""type": "kvs", "replicas": 1, "box": "127.0.0.1:1", {boxes}"#), "remove one of the two");
    one(
        &format!(r#""type": "kvs", "replicas": 2, {boxes}, "attrs": {{"log": "local"}}"#),
        "the replicas share a log",
    );
    one(
        &format!(r#""type": "kvs", "replicas": 1, {boxes}, "drain": ["127.0.0.1:3"]"#),
        "s.drain: expected one of",
    );
    one(
        &format!(r#""type": "kvs", "replicas": 2, {boxes}, "drain": "127.0.0.1:2""#),
        "has 1 that are not drained",
    );
    // The error is reported once, although it affects every agent of the service.
    one(
        &format!(r#""type": "kvs", "replicas": 2, "shards": 9, {boxes}, "attrs": {{"clients": 0}}"#),
        "s.attrs.clients: ",
    );
    one(&format!(r#""type": "kvs", "replicas": 2, {boxes}, "color": 1"#), "s.color: unknown field");
}

#[test]
fn name_collisions_and_ambiguous_routes_are_errors() {
    let found = errors_of(&format!(r#"{{{STORE}, "store-1": {{"type": "dummy", "box": "127.0.0.1:1"}}}}"#));
    assert!(found.iter().any(|finding| finding.contains("store: needs the name \"store-1\"")), "{found:?}");
    let found = errors_of(
        r#"{"log": {"type": "ledger", "replicas": 1, "boxes": ["127.0.0.1:1"]},
            "d": {"type": "dummy", "box": "127.0.0.1:1", "routes": {"all": {"log": 1}}}}"#,
    );
    assert!(found[0].contains("d.routes.all.log: \"log\" is a service with several agents"), "{found:?}");
}

/// The error with which a box that hosts no members rejects the change from `old` to `new`, or `None` if it
/// accepts the change. `running` lists the reachable boxes.
fn refusal(old: &str, new: &str, running: &[&str]) -> Option<String> {
    let read = |entries: &str| {
        let text = ["A", "B", "C"].iter().zip(1..).fold(format!("{{{entries}}}"), |text, (name, port)| {
            text.replace(name, &format!("\"127.0.0.1:{port}\""))
        });
        parse_valid(&text, Format::Json)
    };
    let runs = |on: BoxAddress| running.contains(&["A", "B", "C"][usize::from(on.port()) - 1]);
    read(old).check_change(&read(new), |_| None, runs).err()
}

#[test]
fn changes_that_would_leave_data_behind_are_refused() {
    let store = |fields: &str| format!(r#""s": {{"type": "kvs", {fields}}}"#);
    let replicated = |boxes: &str| store(&format!(r#""replicas": 1, "shards": 2, "boxes": [{boxes}]"#));
    let local =
        |boxes: &str| store(&format!(r#""shards": 2, "boxes": [{boxes}], "attrs": {{"log": "local"}}"#));
    let streamed = |replicas: u32, boxes: &str| {
        let log = r#"{"jetstream": {"servers": ["nats://127.0.0.1:4222"], "stream": "s", "sync": false}}"#;
        store(&format!(
            r#""replicas": {replicas}, "shards": 2, "boxes": [{boxes}], "attrs": {{"log": {log}}}"#
        ))
    };
    let single = store(r#""box": A, "attrs": {"log": "local"}"#);
    let by_hand = [("s-1", "A"), ("s-2", "B")].map(|(id, on)| {
        format!(
            r#""{id}": {{"type": "kvs", "box": {on}, "attrs": {{"log": {{"members": ["s-1", "s-2"]}}}}}}"#
        )
    });
    for (old, new, running, expected) in [
        (replicated("A, B"), replicated("A, B, C"), &["A", "B"][..], None),
        (replicated("A, B"), replicated("A, null"), &["A", "B"], Some("shard 2: its data is held by s-2.s2")),
        (replicated("A, B"), replicated("A, null"), &["A"], None),
        (
            streamed(1, "A"),
            streamed(1, "A, B"),
            &["A"],
            Some("shard 2: its data is held by s-1.s2, and none"),
        ),
        (streamed(1, "A"), streamed(2, "A, B"), &["A"], None),
        (streamed(2, "A, B"), streamed(1, "A, B"), &["A", "B"], None),
        (replicated("A, B"), replicated("A, C"), &["A", "B"], Some("\"drain\" their boxes first")),
        (replicated("A, B"), replicated("A, C"), &["A"], None),
        (local("A, B"), local("A, C"), &["A", "B"], Some("move the data folder")),
        (local("A, B"), local("A, C"), &["A"], None),
        (local("A, B"), replicated("A, B"), &[], Some("only when its box starts")),
        (replicated("A, B"), local("A, B"), &[], Some("would begin empty")),
        (single.clone(), replicated("A, B"), &[], Some("only when its box starts")),
        (replicated("A, B"), single, &[], Some("would begin empty")),
        (by_hand.join(","), replicated("A, B"), &["A", "B"], None),
        (by_hand.join(","), replicated("A, C"), &["A", "B"], Some("\"drain\" their boxes first")),
        (replicated("A, B"), streamed(1, "A, B"), &[], Some("would begin empty")),
        (streamed(1, "A, B"), replicated("A, B"), &[], Some("would begin empty")),
        (local("A, B"), streamed(1, "A, B"), &[], Some("would begin empty")),
        (by_hand.join(","), replicated("B, A"), &["A", "B"], Some("has changed its position")),
    ] {
        let refusal = refusal(&old, &new, running);
        let is_right = match (&refusal, expected) {
            (Some(refusal), Some(expected)) => refusal.contains(expected),
            (refusal, expected) => refusal.is_none() && expected.is_none(),
        };
        assert!(is_right, "{old} to {new}: {refusal:?}");
    }
}

#[test]
fn a_box_that_has_missed_a_configuration_accepts_the_voters_of_the_next_one() {
    let read = |boxes: &str| {
        parse_valid(
            &format!(r#"{{"s": {{"type": "kvs", "replicas": 1, "boxes": [{boxes}]}}}}"#),
            Format::Json,
        )
    };
    let (mut voter, mut log) = (LogMember::default(), LogStatus::default());
    (voter.name, voter.votes) = ("s-2".to_owned(), true);
    (log.leader, log.members) = (Some(voter.name.clone()), vec![voter]);
    let old = read(r#""127.0.0.1:1""#);
    let check = |new: &Configuration| old.check_change(new, |_| Some(log.clone()), |_| true);
    assert_eq!(check(&read(r#""127.0.0.1:1", "127.0.0.1:2""#)), Ok(()));
    assert!(check(&old).is_err_and(|why| why.contains("its data is held by s-2")));
}
