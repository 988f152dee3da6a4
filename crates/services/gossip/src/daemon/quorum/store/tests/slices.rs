//! How much work the store does in one turn.

use super::*;

const COUNT: usize = 20_000;

/// A store whose keys are all locked by the session `s`.
fn filled() -> Tester {
    let mut tester = Tester::default();
    tester.apply(session("s", 15_000, false));
    let lock = |number| Op {
        verb: Verb::Lock,
        key: format!("app/{number}"),
        session: "s".to_owned(),
        ..Op::default()
    };
    tester.store.apply(Command::Txn((0..COUNT).map(lock).collect()), &mut Context::new(0, 1));
    tester
}

fn turn() -> Context<Command> {
    let mut cx = Context::new(0, 1);
    cx.slice = Slice::TURN;
    cx
}

#[test]
fn a_backup_takes_many_turns_and_shows_the_store_as_it_was_at_the_start() {
    let mut tester = filled();
    let expected = json!(tester.store.query(Query::Backup));
    assert_eq!(expected[2]["keys"].as_array().unwrap().len(), COUNT);
    let mut scan = tester.store.scan(&Query::Backup).unwrap();
    for (verb, key) in [("set", "app/9"), ("set", "app/new"), ("delete-tree", "app/8"), ("set", "app/8")] {
        assert!(scan.advance(&tester.store, &mut turn().slice).is_none());
        tester.write(verb, key, json!({"flags": 1}));
    }
    let json = (0..100).find_map(|_| scan.advance(&tester.store, &mut turn().slice)).unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&json).unwrap(), expected);
}

#[test]
fn a_listing_starts_again_after_a_restore() {
    let mut tester = filled();
    let mut scan = tester.store.scan(&Query::Backup).unwrap();
    assert!(scan.advance(&tester.store, &mut turn().slice).is_none());
    tester.apply(stage(1, 0, "z"));
    tester.apply(json!({"restore": {"id": 1, "parts": 1, "index": 0}}));
    let reply: Value =
        serde_json::from_slice(&scan.advance(&tester.store, &mut turn().slice).unwrap()).unwrap();
    assert_eq!(reply[2]["keys"], json!([{"key": "z", "flags": 0, "value": "eA=="}]));
}

#[test]
fn a_listing_of_the_top_folder_does_not_visit_the_keys_below() {
    let mut tester = filled();
    tester.write("set", "app0", json!({}));
    let read = Read::Names { prefix: String::new(), separator: "/".to_owned() };
    let mut scan = tester.store.scan(&Query::Read { read, after: 0 }).unwrap();
    let mut slice = Slice::TURN;
    slice.spend(510 * 1024);
    assert_eq!(scan.advance(&tester.store, &mut slice).unwrap(), br#"[200,4,["app/","app0"]]"#);
    assert!(tester.store.indexes_under("").count() < 1000);
}

#[test]
fn the_index_of_a_prefix_is_the_highest_of_its_keys_and_tombstones() {
    let (mut tester, mut rng) = (filled(), Rng::new(1));
    for _ in 0..300 {
        let key = format!("app/{}", 10 + rng.below(300));
        tester.write(["set", "delete", "delete-tree"][rng.index(3)], &key, json!({"flags": rng.below(9)}));
        let (store, prefix) = (&tester.store, format!("app/{}", rng.below(20)));
        let modified = under(&store.keys, &prefix).map(|(_, stored)| stored.modified);
        let all = modified.chain(under(&store.tombstones, &prefix).map(|(_, index)| *index));
        assert_eq!(store.tree_index(&prefix), all.fold(store.floor, u64::max));
    }
}

#[test]
fn a_bulk_change_takes_many_turns_and_has_the_same_result_as_in_one() {
    let (mut whole, mut sliced) = (filled(), filled());
    for tester in [&mut whole, &mut sliced] {
        tester.apply(stage(1, 0, "z"));
    }
    let keys: Value =
        (0..6000).map(|number| json!({"key": format!("{}", number % 5000), "value": ""})).collect();
    for command in [
        json!({"stage": {"id": 1, "part": 0, "contents": {"keys": keys, "nodes": {}}}}),
        json!({"destroy": "s"}),
        json!({"end_delay": 4}),
        json!({"txn": [op("delete-tree", "app/1", json!({})), op("set", "app/1", json!({}))]}),
        json!({"restore": {"id": 1, "parts": 1, "index": 0}}),
    ] {
        let reply = sliced.store.apply(serde_json::from_value(command.clone()).unwrap(), &mut turn());
        sliced.store.resume(&mut turn());
        assert!(sliced.store.is_busy(), "{command} took only two turns");
        while sliced.store.is_busy() {
            sliced.store.resume(&mut turn());
        }
        assert_eq!(json!(reply), whole.apply(command));
        assert!(sliced.store == whole.store);
    }
}

#[test]
fn a_transaction_with_many_trees_starts_again_after_a_bulk_change() {
    let mut tester = filled();
    let query = Query::Txn(vec![Op { verb: Verb::GetTree, key: "app/1".to_owned(), ..Op::default() }; 128]);
    let mut scan = tester.store.scan(&query).unwrap();
    assert!(scan.advance(&tester.store, &mut turn().slice).is_none());
    tester.write("delete-tree", "app/1", json!({}));
    assert_eq!(tester.store.keys.views(), 0);
    tester.write("set", "app/1", json!({}));
    let json = scan.advance(&tester.store, &mut turn().slice).unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&json).unwrap(), json!(tester.store.query(query)));
}
