use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::codec::Encoded as _;
use ovid_agent::{Port, Row, Wire as _};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::*;
use crate::Table;
use crate::message::Message;

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Shop {
    stock: Table<String, u64>,
    price: f64,
}

#[derive(Serialize, Deserialize, JsonSchema)]
enum Order {
    Add(String),
    Remove(String),
    AddLater(String),
    /// Does not reply with the total, which takes linear time.
    AddQuietly(String),
    Price(f64),
    Clear,
}

impl StateMachine for Shop {
    type Command = Order;
    type Query = ();
    type Reply = u64;

    fn apply(&mut self, order: Order, cx: &mut Context<Order>) -> u64 {
        match order {
            Order::Add(item) => *self.stock.get_or_default(item) += 1,
            Order::Remove(item) => drop(self.stock.remove(&item)),
            Order::AddLater(item) => cx.schedule(Duration::from_secs(1), Order::Add(item)),
            Order::AddQuietly(item) => {
                *self.stock.get_or_default(item) += 1;
                return 0;
            }
            Order::Price(price) => self.price = price,
            Order::Clear => self.stock = Table::default(),
        }
        self.query(())
    }

    fn query(&self, (): ()) -> u64 {
        self.stock.values().sum()
    }
}

/// The next version, in which `stock` has another name.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Shop2 {
    items: Table<String, u64>,
}

impl StateMachine for Shop2 {
    type Command = Order;
    type Query = ();
    type Reply = ();
    const VERSION: u8 = 2;

    fn apply(&mut self, _: Order, _: &mut Context<Order>) {}

    fn query(&self, (): ()) {}

    fn migrate(from: u8, state: Value) -> Result<Value, String> {
        assert_eq!(from, 1);
        Ok(json!({"items": state["stock"]}))
    }
}

#[derive(Default)]
struct Disk(BTreeMap<Bytes, Bytes>);

impl Disk {
    /// Returns the number of rows written.
    fn save<S: StateMachine>(&mut self, state: &mut State<S>) -> usize {
        let rows = state.take_rows().unwrap();
        let keys: std::collections::BTreeSet<_> = rows.iter().map(|row| &row.key).collect();
        assert_eq!(keys.len(), rows.len(), "each key occurs once");
        for Row { key, value } in rows.clone() {
            match value {
                Some(value) => drop(self.0.insert(key, value)),
                None => drop(self.0.remove(&key)),
            }
        }
        rows.len()
    }

    fn load<S: StateMachine>(&self) -> Result<State<S>, String> {
        let mut state = State::new(1000, true);
        for (key, value) in &self.0 {
            state.restore(&[Row { key: key.clone(), value: Some(value.clone()) }], false)?;
        }
        state.restore(&[], true).map(|()| state)
    }

    fn table_rows(&self) -> usize {
        self.0.keys().filter(|key| key[0] == 1).count()
    }
}

fn batch(number: u64, order: &Value) -> Batch {
    Batch {
        call: 100 + number,
        key: "k".into(),
        number,
        floor: number,
        after: None,
        idempotency_ms: 5000,
        commands: vec![Command { json: order.to_string(), idempotency_key: None }],
        stamp: Stamp { unix_ms: number, version: 1, replica: 7, front: 2 },
    }
}

fn with_id(mut batch: Batch, unix_ms: u64) -> Batch {
    (batch.commands[0].idempotency_key, batch.stamp.unix_ms) = (Some("id".into()), unix_ms);
    batch
}

/// The status and body of the response, or `dropped`.
fn apply(state: &mut State<Shop>, batch: &Batch) -> String {
    let responses = state.apply_batch(batch).unwrap();
    responses.map_or("dropped".to_owned(), |all| format!("{} {}", all[0].status, all[0].text()))
}

fn add() -> Value {
    json!({"Add": "a"})
}

#[test]
fn a_snapshot_writes_only_the_changed_entries_of_a_table() {
    let (mut state, mut disk) = (State::<Shop>::new(1, true), Disk::default());
    for number in 1..=1000 {
        apply(&mut state, &batch(number, &json!({"Add": number.to_string()})));
    }
    // This number does not survive the default float parser of serde_json.
    apply(&mut state, &batch(1001, &json!({"Price": 51.248_178_375_505_404})));
    assert!(disk.save(&mut state) > 1000);
    let mut restored = disk.load::<Shop>().unwrap();
    assert_eq!((disk.save(&mut restored), restored.get("k")), (0, state.get("k")));
    apply(&mut restored, &batch(1002, &json!({"Remove": "5"})));
    assert_eq!(disk.save(&mut restored), 4, "the entry, the state, the session and the clock");
    assert_eq!(disk.load::<Shop>().unwrap().get("k").stock.len(), 999);
    apply(&mut restored, &batch(1003, &json!({"Remove": "6"})));
    apply(&mut restored, &batch(1004, &json!("Clear")));
    apply(&mut restored, &batch(1005, &add()));
    disk.save(&mut restored);
    assert_eq!((disk.table_rows(), disk.load::<Shop>().unwrap().get("k")), (1, restored.get("k")));
}

#[test]
fn a_key_in_its_default_state_takes_no_space() {
    let (mut state, mut disk) = (State::<Shop>::new(1, true), Disk::default());
    apply(&mut state, &batch(1, &add()));
    disk.save(&mut state);
    apply(&mut state, &batch(2, &json!({"Remove": "a"})));
    disk.save(&mut state);
    assert_eq!((state.iter().count(), disk.0.len()), (0, 2), "the session and the clock remain");
}

#[test]
fn a_later_version_migrates_the_state_and_an_earlier_one_refuses_it() {
    let (mut state, mut disk) = (State::<Shop>::new(1, true), Disk::default());
    apply(&mut state, &batch(1, &add()));
    disk.save(&mut state);
    // A crash before the next snapshot leaves the old rows, so the migration simply runs again.
    drop(disk.load::<Shop2>().unwrap());
    let mut migrated = disk.load::<Shop2>().unwrap();
    disk.save(&mut migrated);
    assert_eq!((disk.load::<Shop2>().unwrap().get("k").items["a"], disk.table_rows()), (1, 1));
    assert!(disk.load::<Shop>().err().unwrap().contains("version 2 of the state machine has written"));
    let mut moved = State::<Shop2>::new(2, true);
    moved.import(&state.export(&["k"]).unwrap()).unwrap();
    assert_eq!(moved.get("k"), migrated.get("k"));
    assert!(state.import(&moved.export(&["k"]).unwrap()).is_err());
    let later = Batch { stamp: Stamp { version: 2, ..Stamp::default() }, ..batch(2, &add()) };
    assert!(state.apply_batch(&later).is_err());
    assert!(state.apply_batch(&batch(2, &json!("New"))).unwrap_err().contains("cannot deserialize"));
}

#[test]
fn batches_are_applied_once_and_in_order() {
    let mut state = State::<Shop>::new(1, false);
    let (first, second) = (batch(1, &add()), Batch { floor: 1, after: Some(1), ..batch(2, &add()) });
    let responses =
        [&second, &first, &second, &first, &batch(3, &add()), &second].map(|it| apply(&mut state, it));
    assert_eq!(responses, ["dropped", "200 1", "200 2", "200 1", "200 3", "dropped"]);
}

#[test]
fn an_idempotency_key_holds_until_it_expires() {
    let mut state = State::<Shop>::new(1, false);
    assert_eq!(apply(&mut state, &with_id(batch(1, &add()), 0)), "200 1");
    assert_eq!(apply(&mut state, &with_id(batch(2, &add()), 4999)), "200 1");
    assert!(apply(&mut state, &with_id(batch(3, &json!("Clear")), 4999)).starts_with("422 "));
    assert_eq!(apply(&mut state, &with_id(batch(4, &add()), 5000)), "200 2");
}

#[test]
fn timers_and_deduplication_move_with_their_key() {
    let (mut old, mut new) = (State::<Shop>::new(1, true), State::<Shop>::new(2, true));
    let later = with_id(batch(1, &json!({"AddLater": "a"})), 500);
    apply(&mut old, &later);
    new.import(&old.export(&["k"]).unwrap()).unwrap();
    old.remove("k");
    assert_eq!((old.schedule().count(), old.remembered.bytes(), old.iter().count()), (0, 0, 0));
    assert_eq!(apply(&mut new, &later), "200 0");
    assert_eq!(apply(&mut new, &Batch { call: 0, ..later }), "200 0", "a retry at another gateway");
    for (unix_ms, stock) in [(1499, 0), (1500, 1), (9000, 1)] {
        new.tick(&"k".into(), Stamp { unix_ms, ..Stamp::default() }).unwrap();
        assert_eq!(new.get("k").query(()), stock);
    }
}

#[test]
fn the_stored_formats_do_not_change() {
    let record = Message::Batch(with_id(batch(1, &json!({"AddLater": "a"})), 9));
    let (mut state, mut disk) = (State::<Shop>::new(1, true), Disk::default());
    let Message::Batch(first) = &record else { unreachable!() };
    apply(&mut state, first);
    apply(&mut state, &batch(2, &add()));
    disk.save(&mut state);
    let tick = Message::Tick { call: 0, key: "k".into(), stamp: first.stamp };
    let mut stored = vec![record.encoded(), tick.encoded(), state.export(&["k"]).unwrap()];
    stored.extend(disk.0.iter().map(|(key, value)| [&key[..], b" = ", value].concat()));
    let shown: Vec<String> = stored.iter().map(|bytes| bytes.escape_ascii().to_string()).collect();
    assert_eq!(shown.join("\n") + "\n", include_str!("formats.txt"));
    for message in [record, tick] {
        let bytes = message.encoded();
        assert_eq!(Message::route_bytes(&bytes), Some(message.route()));
        assert_eq!(Message::decode(Port(1), &bytes), Ok(message));
        assert!((0..bytes.len()).all(|len| Message::decode(Port(1), &bytes[..len]).is_err()));
    }
}

#[test]
fn a_long_value_takes_several_rows() {
    let (mut state, mut disk) = (State::<Shop>::new(1, true), Disk::default());
    let mut later = batch(1, &json!({"AddLater": "a".repeat(1_500_000)}));
    apply(&mut state, &later);
    disk.save(&mut state);
    assert!(disk.0.values().all(|value| value.len() <= 512 * 1024));
    let mut restored = disk.load::<Shop>().unwrap();
    later.stamp.unix_ms = 5000;
    restored.tick(&later.key, later.stamp).unwrap();
    assert_eq!(restored.get("k").stock.keys().map(String::len).sum::<usize>(), 1_500_000);
    disk.save(&mut restored);
    assert!(disk.0.keys().all(|key| key[0] != 3), "all rows of the timer are deleted");
}

#[test]
fn values_that_json_cannot_restore_are_never_stored() {
    let nested = |depth| (0..depth).fold(Value::Null, |inner, _| json!([inner]));
    let json = crate::json::to_string(&nested(crate::json::DEPTH_MAX)).unwrap();
    assert!(serde_json::from_str::<Value>(&json).is_ok());
    assert!(crate::json::to_string(&Ok::<_, ()>(nested(crate::json::DEPTH_MAX))).is_err());
}

#[test]
fn a_key_that_cannot_be_exported_is_too_large_to_move() {
    #[derive(Default, PartialEq, Serialize, Deserialize)]
    struct Cells(Table<(u8, u8), u8>, f64);
    impl StateMachine for Cells {
        type Command = ();
        type Query = ();
        type Reply = ();

        fn apply(&mut self, (): (), _: &mut Context<()>) {}

        fn query(&self, (): ()) {}
    }
    let mut state = State::<Cells>::new(1, true);
    state.states.get_or_default(&"finite".into()).1 = 1.0;
    state.states.get_or_default(&"infinite".into()).1 = f64::INFINITY;
    state.states.get_or_default(&"tuple".into()).0.insert((1, 2), 3);
    let verdicts =
        state.keys_from("").map(|(key, bytes)| (bytes <= MOVED_BYTES_MAX, state.export(&[key]).is_ok()));
    assert_eq!(verdicts.collect::<Vec<_>>(), [(true, true), (true, true), (false, false)]);
}

#[test]
fn many_timers_and_the_rows_of_a_large_table_take_several_turns() {
    let (mut state, mut disk) = (State::<Shop>::new(1, true), Disk::default());
    state.allow_slices();
    for number in 0..20_000 {
        state.timers.add(&"k".into(), 1, json!({"AddQuietly": number.to_string()}).to_string());
    }
    let mut before = 0;
    while state.apply_batch(&batch(1, &add())).unwrap().is_none() {
        assert!(state.is_busy() && state.applied - before < 5000 && !state.get("k").stock.contains_key("a"));
        before = state.applied;
        state.resume().unwrap();
    }
    assert!(before > 15_000 && state.applied == 20_001);
    loop {
        let mut slice = Slice::TURN;
        let rows = state.take_some_rows(&mut slice).unwrap();
        assert!(rows.len() < 5000);
        disk.0.extend(rows.into_iter().filter_map(|row| Some((row.key, row.value?))));
        if !slice.is_spent() {
            break;
        }
    }
    let rows: Vec<_> = disk.0.into_iter().map(|(key, value)| Row { key, value: Some(value) }).collect();
    let (mut restored, mut turns) = (State::<Shop>::new(2, true), 1);
    restored.allow_slices();
    restored.restore(&rows, true).unwrap();
    while restored.is_busy() {
        restored.resume().unwrap();
        turns += 1;
    }
    assert!(turns >= 4 && restored.get("k") == state.get("k"));
}

/// Divides by the command's number, at once and a second later.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Ratios<const VERSION: u8> {
    last: f64,
    all: Table<u8, f32>,
}

impl<const VERSION: u8> StateMachine for Ratios<VERSION> {
    type Command = (f32, bool);
    type Query = ();
    type Reply = ();
    const VERSION: u8 = VERSION;

    fn apply(&mut self, (number, is_first): (f32, bool), cx: &mut Context<(f32, bool)>) {
        if is_first {
            self.last = 0.0 / f64::from(number);
            self.all.insert(1, -1.0 / number);
            cx.schedule(Duration::from_secs(1), (1.0 / number, false));
        } else {
            self.all.insert(2, number);
        }
    }

    fn query(&self, (): ()) {}
}

#[test]
fn nan_and_infinity_survive_a_snapshot_a_migration_and_a_move() {
    fn finish<const VERSION: u8>(mut state: State<Ratios<VERSION>>) -> (u64, String) {
        state.tick(&"k".into(), Stamp { unix_ms: 5000, version: 1, replica: 7, front: 2 }).unwrap();
        (digest::of(state.get("k")), format!("{:?}", state.get("k")))
    }
    let (mut state, mut disk) = (State::<Ratios<1>>::new(1, true), Disk::default());
    state.apply_batch(&batch(1, &json!([0.0, true]))).unwrap();
    disk.save(&mut state);
    let (mut moved, mut moved_later) = (State::<Ratios<1>>::new(2, true), State::<Ratios<2>>::new(3, true));
    moved.import(&state.export(&["k"]).unwrap()).unwrap();
    moved_later.import(&state.export(&["k"]).unwrap()).unwrap();
    let expected = finish(state);
    assert_eq!(expected.1, "Ratios { last: NaN, all: {1: -inf, 2: inf} }");
    let restored = [finish::<1>(disk.load().unwrap()), finish::<2>(disk.load().unwrap())];
    for copy in restored.into_iter().chain([finish(moved), finish(moved_later)]) {
        assert_eq!(copy, expected);
    }
}
