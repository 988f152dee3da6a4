mod slices;

use ovid_agent::rng::Rng;
use ovid_service::Simulation;
use serde_json::{Value, json};

use super::*;

/// Commands are written as JSON, so these tests also pin the format of the log.
#[derive(Default)]
struct Tester {
    store: Store,
    now_ms: u64,
}

impl Tester {
    /// Returns the status, the index and the body.
    fn apply(&mut self, command: Value) -> Value {
        json!(self.store.apply(serde_json::from_value(command).unwrap(), &mut Context::new(self.now_ms, 1)))
    }

    fn write(&mut self, verb: &str, key: &str, more: Value) -> Value {
        self.apply(json!({ "write": op(verb, key, more) }))[2].take()
    }

    fn read(&self, read: Value) -> Value {
        json!(self.store.query(Query::Read { read: serde_json::from_value(read).unwrap(), after: 0 }))
    }

    fn entry(&self, key: &str) -> Value {
        self.read(json!({ "key": key }))[2][0].clone()
    }

    fn index(&self, read: Value) -> u64 {
        self.read(read)[1].as_u64().unwrap()
    }
}

fn op(verb: &str, key: &str, mut more: Value) -> Value {
    (more["verb"], more["key"]) = (verb.into(), key.into());
    more
}

fn session(id: &str, lock_delay_ms: u64, deletes: bool) -> Value {
    json!({"create_session": [id, {
        "name": "", "ttl": "10s", "lock_delay_ns": lock_delay_ms * 1_000_000, "deletes": deletes,
        "service_checks": [], "created": 0, "lease": {"node": "n", "checks": [], "ttl_ms": 10_000, "renewals": 0},
    }]})
}

fn stage(id: u64, part: u64, key: &str) -> Value {
    json!({"stage": {"id": id, "part": part, "contents": {"keys": [{"key": key, "value": "eA=="}], "nodes": {}}}})
}

#[test]
fn check_and_set_needs_the_current_index() {
    let mut tester = Tester::default();
    assert_eq!(tester.write("cas", "a", json!({"index": 5})), false);
    assert_eq!(tester.write("cas", "a", json!({"value": "MQ=="})), true);
    let index = tester.entry("a")["ModifyIndex"].take();
    assert_eq!(tester.write("cas", "a", json!({})), false);
    assert_eq!(tester.write("cas", "a", json!({"index": index, "value": "Mg=="})), true);
    assert_eq!(tester.write("delete-cas", "a", json!({"index": index})), false);
    assert_eq!((&tester.entry("a")["Value"], &tester.entry("a")["CreateIndex"]), (&json!("Mg=="), &index));
}

#[test]
fn a_failed_transaction_changes_nothing_and_a_later_operation_sees_the_earlier_ones() {
    let mut tester = Tester::default();
    tester.write("set", "a/1", json!({}));
    let mut ops =
        vec![op("delete-tree", "a/", json!({})), op("set", "a/2", json!({})), op("get", "a/1", json!({}))];
    let reply = tester.apply(json!({ "txn": ops }));
    assert_eq!((&reply[0], &reply[2]["Errors"][0]["OpIndex"]), (&json!(409), &json!(2)));
    assert_eq!(tester.read(json!({"names": {"prefix": "", "separator": ""}}))[2], json!(["a/1"]));
    ops[2] = op("get-tree", "a", json!({}));
    let results = tester.apply(json!({ "txn": ops }))[2]["Results"].take();
    assert_eq!(
        results.as_array().unwrap().iter().map(|one| &one["KV"]["Key"]).collect::<Vec<_>>(),
        ["a/2", "a/2"]
    );
}

#[test]
fn an_index_rises_with_every_change_of_its_result_even_when_tombstones_are_dropped() {
    let mut tester = Tester::default();
    let indexes =
        |tester: &Tester| [json!({"key": "a/1"}), json!({"tree": "a/"})].map(|read| tester.index(read));
    let mut last = indexes(&tester);
    for verb in ["set", "delete", "set", "delete"] {
        tester.write(verb, "a/1", json!({}));
        let now = indexes(&tester);
        assert!(now[0] > last[0] && now[1] > last[1], "{verb}: {last:?} {now:?}");
        tester.write("set", "b", json!({"flags": now[0]}));
        assert_eq!(indexes(&tester), now);
        last = now;
    }
    for number in 0..5000 {
        tester.write("set", &format!("c/{number}"), json!({}));
    }
    tester.write("delete-tree", "c/", json!({}));
    assert!(tester.store.tombstones.is_empty() && indexes(&tester) >= last);
}

#[test]
fn a_lock_passes_on_only_after_its_release_or_its_lock_delay() {
    let mut tester = Tester::default();
    for id in ["s", "t", "u"] {
        tester.apply(session(id, if id == "s" { 1 } else { 15_000 }, false));
    }
    let lock = |tester: &mut Tester, verb, id| tester.write(verb, "k", json!({"session": id}));
    assert_eq!(
        [("lock", "s"), ("lock", "s"), ("lock", "t"), ("unlock", "t")].map(|(verb, id)| lock(
            &mut tester,
            verb,
            id
        )),
        [true, true, false, false]
    );
    tester.apply(json!({"destroy": "s"}));
    assert!(lock(&mut tester, "lock", "s").as_str().unwrap().starts_with("invalid session"));
    assert_eq!(lock(&mut tester, "lock", "t"), false);
    tester.now_ms = 1;
    assert_eq!(lock(&mut tester, "lock", "t"), true);
    // Only the leader ends a long delay, even if a clock jumps ahead.
    let since = tester.apply(json!({"destroy": "t"}))[1].take();
    tester.now_ms += 3_600_000;
    assert_eq!(lock(&mut tester, "lock", "u"), false);
    tester.apply(json!({ "end_delay": since }));
    assert_eq!((lock(&mut tester, "lock", "u"), &tester.entry("k")["LockIndex"]), (json!(true), &json!(3)));
}

#[test]
fn a_renewal_overtakes_an_expiry_and_an_ended_session_touches_only_the_keys_it_still_holds() {
    let mut tester = Tester::default();
    tester.apply(session("s", 0, true));
    for key in ["held", "released", "replaced"] {
        tester.write("lock", key, json!({"session": "s"}));
    }
    tester.write("unlock", "released", json!({"session": "s"}));
    tester.write("delete", "replaced", json!({}));
    tester.write("set", "replaced", json!({}));
    tester.apply(json!({"renew": "s"}));
    tester.apply(json!({"expire": {"id": "s", "renewals": 0}}));
    assert_eq!(tester.entry("held")["Session"], "s");
    tester.apply(json!({"expire": {"id": "s", "renewals": 1}}));
    assert_eq!(
        tester.read(json!({"names": {"prefix": "", "separator": ""}}))[2],
        json!(["released", "replaced"])
    );
    assert_eq!(tester.apply(json!({"renew": "s"}))[0], 404);
}

#[test]
fn a_restore_takes_effect_whole_and_makes_earlier_indexes_stale() {
    let mut tester = Tester::default();
    tester.apply(session("s", 0, false));
    tester.write("lock", "a", json!({"session": "s"}));
    let before = tester.entry("a");
    let statuses = [
        stage(1, 0, "a"),
        stage(2, 0, "a"),
        stage(1, 1, "b"),
        json!({"restore": {"id": 2, "parts": 2, "index": 50}}),
    ];
    assert_eq!(statuses.map(|command| tester.apply(command)[0].take()), [200, 200, 409, 409]);
    assert_eq!(tester.entry("a"), before);
    assert_eq!(tester.apply(json!({"restore": {"id": 2, "parts": 1, "index": 50}}))[0], 200);
    assert_eq!(
        (&tester.entry("a")["Value"], &tester.read(json!({"sessions": null}))[2]),
        (&json!("eA=="), &json!([]))
    );
    assert_eq!(tester.write("cas", "a", json!({"index": before["ModifyIndex"]})), false);
    assert_eq!(tester.write("cas", "a", json!({"index": tester.index(json!({"key": "a"}))})), true);
}

#[test]
fn a_recovery_ends_all_sessions_and_moves_indexes_beyond_the_lost_writes() {
    let mut tester = Tester::default();
    tester.apply(session("s", 0, false));
    tester.write("lock", "a", json!({"session": "s"}));
    for (log, holder) in [(1, json!("s")), (1, json!("s")), (2, Value::Null)] {
        tester.apply(json!({ "begin": log }));
        assert_eq!(
            (tester.index(json!({"key": "a"})) > 1_000_000, &tester.entry("a")["Session"]),
            (log == 2, &holder)
        );
    }
}

#[test]
fn a_transaction_that_would_return_too_much_changes_nothing() {
    let mut tester = Tester::default();
    tester.write("set", "long", json!({"value": "eHh4".repeat(150_000)}));
    let ops = [op("set", "a", json!({})), op("get", "long", json!({})), op("get-tree", "", json!({}))];
    assert_eq!((tester.apply(json!({ "txn": ops }))[0].take(), tester.entry("a")), (json!(413), Value::Null));
}

#[test]
fn a_full_store_refuses_growth_but_can_shrink() {
    let mut tester = Tester::default();
    tester.write("set", "a", json!({"value": "eHh4eHh4"}));
    tester.store.key_bytes = keys::QUOTA_BYTES;
    let status =
        |tester: &mut Tester, key| tester.apply(json!({"write": op("set", key, json!({}))}))[0].take();
    assert_eq!([status(&mut tester, "b"), status(&mut tester, "a")], [507, 200]);
}

#[test]
fn the_state_of_the_first_format_stays_readable() {
    let store: Store = serde_json::from_value(json!({
        "log": 1, "index": 9, "key_bytes": 69, "floor": 1, "restored": 0, "sessions_index": 2, "node_bytes": 70, "nodes_index": 5,
        "keys": {"k": {"value": "eA==", "flags": 7, "created": 3, "modified": 4, "locks": 1, "session": "s"}},
        "tombstones": {"gone": 8}, "locks": {"s/k": null}, "delays": {"d": {"since": 6, "ms": 5, "until_ms": 7}},
        "sessions": {"s": session("s", 0, false)["create_session"][1]},
        "nodes": {"db": {"address": "db.example", "meta": {}, "services": {"pg": {"name": "pg"}}, "checks": {}}},
        "staged": {"id": 1, "parts": 1, "keys": {}, "key_bytes": 0, "nodes": {}, "node_bytes": 0},
    }))
    .unwrap();
    let expected = json!({"Key": "k", "Value": "eA==", "Flags": 7, "CreateIndex": 3, "ModifyIndex": 4, "LockIndex": 1, "Session": "s"});
    assert_eq!(Tester { store, now_ms: 0 }.entry("k"), expected);
}

#[test]
fn the_store_is_deterministic_and_its_derived_fields_survive_snapshots() {
    let command = |rng: &mut Rng| {
        let (key, id) = (format!("k/{}", rng.below(4)), format!("s{}", rng.below(2)));
        let verb = ["set", "lock", "lock", "unlock", "delete", "delete-tree"][rng.index(6)];
        let node = json!({"address": key, "meta": {}, "services": {}, "checks": {}});
        serde_json::from_value(match rng.below(12) {
            0 => session(&id, rng.below(2) * 50, rng.below(2) == 0),
            1 => json!({ "destroy": id }),
            2 => stage(1, rng.below(2), &key),
            3 => json!({"restore": {"id": 1, "parts": 1, "index": 50}}),
            4 => json!({"register": {"name": id, "node": node, "keeps_node": false}}),
            _ => json!({"write": op(verb, &key, json!({"session": id, "flags": rng.below(9)}))}),
        })
        .unwrap()
    };
    let configuration =
        r#"{"s": {"type": "s", "replicas": 3, "boxes": ["10.0.0.1:1", "10.0.0.2:1", "10.0.0.3:1"]}}"#;
    let is_consistent = |store: &Store| {
        let held = store.keys.iter().filter_map(|(key, stored)| Some((stored.session.as_deref()?, key)));
        let locks: std::collections::BTreeSet<_> =
            held.clone().map(|(id, key)| format!("{id}/{key}")).collect();
        held.clone().all(|(id, _)| store.sessions.contains_key(id))
            && locks.iter().eq(store.locks.keys())
            && store.key_bytes == store.keys.iter().map(|(key, stored)| stored.bytes(key)).sum::<usize>()
    };
    Simulation::<Store>::new("s", configuration, command)
        .queries(|_| Query::Read { read: Read::Tree("k/".to_owned()), after: 0 })
        .invariant("consistent", move |step| is_consistent(step.after))
        .test(3);
}
