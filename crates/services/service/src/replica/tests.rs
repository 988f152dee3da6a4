use std::time::Duration;

use ovid_agent::time::POSSIBLE_FROM_MS;
use ovid_agent::{Attrs, Key, Output};
use ovid_log::shard::{Control, Shard, ShardMessage};
use serde::{Deserialize, Serialize};

use super::*;
use crate::Context;
use crate::message::Command;

/// A state machine whose command is just a key. It sets that key's state to `BYTES` bytes, and replies with
/// those bytes.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Padding<const BYTES: usize>(String);

impl<const BYTES: usize> StateMachine for Padding<BYTES> {
    type Command = String;
    type Query = ();
    type Reply = String;
    const KEY: Option<fn(&String) -> &str> = Some(|key| key);

    fn apply(&mut self, _: String, _: &mut Context<String>) -> String {
        self.0 = "x".repeat(BYTES);
        self.0.clone()
    }

    fn query(&self, (): ()) -> String {
        self.0.clone()
    }
}

/// The only member of the first shard. Its proposals commit at once, and its parcels are acknowledged.
struct Member<const BYTES: usize> {
    shard: Shard<Replica<Padding<BYTES>>>,
    log: Vec<Vec<u8>>,
    now: Time,
}

impl<const BYTES: usize> Member<BYTES> {
    fn new() -> Self {
        let attrs = Attrs::default();
        let mut setup = Setup::new("s", &attrs, &[], 1).with_calendar(Calendar::new(POSSIBLE_FROM_MS));
        let shard = Shard::new(Replica::configure(&mut setup).unwrap(), 0, LogKeeper::Members);
        let mut member = Self { shard, log: Vec::new(), now: Time::ZERO };
        member.handle(Input::Start);
        member
    }

    /// A leader with `count` keys, all of which belong to the second of two shards.
    fn with_keys(count: u64, idempotency_key: Option<&str>) -> Self {
        let mut member = Self::new();
        member.handle(Input::Leads { leads: true });
        member.control(Control::Probe);
        let keys = (0..100).map(|number| format!("{number}")).filter(|key| Key::of(key).shard(2) == 1);
        for (number, key) in (1..=count).zip(keys) {
            let command =
                Command { json: format!("{key:?}"), idempotency_key: idempotency_key.map(Arc::from) };
            member.receive(ShardMessage::Service(Message::Batch(Batch {
                call: number,
                key: key.into(),
                number,
                floor: number,
                after: None,
                idempotency_ms: 1500,
                commands: vec![command],
                stamp: Stamp::default(),
            })));
        }
        member
    }

    fn handle(&mut self, input: Input<'_, ShardMessage<Message>>) {
        let mut out = Outbox::new(false);
        self.shard.handle(self.now, input, &mut out);
        for output in out.drain() {
            match output {
                Output::Propose { record } => self.commit(&record),
                Output::Send { message: ShardMessage::Control(Control::Parcel(parcel)), .. } => {
                    self.control(Control::Receipt { source: 0, target: 1, batch: parcel.batch });
                }
                _ => {}
            }
        }
    }

    fn commit(&mut self, record: &[u8]) {
        self.log.push(record.to_vec());
        self.handle(Input::Committed { index: Index(self.log.len() as u64), record });
    }

    fn receive(&mut self, message: ShardMessage<Message>) {
        self.handle(Input::Message { from: Peer(1), port: Port(1), message });
    }

    fn control(&mut self, control: Control) {
        self.receive(ShardMessage::Control(control));
    }

    fn run_for(&mut self, ms: u64) {
        let end = self.now + Duration::from_millis(ms);
        while let Some(deadline) = self.shard.deadline().filter(|deadline| *deadline <= end) {
            self.now = self.now.max(deadline);
            self.handle(Input::Timeout);
        }
        self.now = end;
    }
}

#[test]
fn resharding_continues_on_an_idle_shard_when_remembered_replies_expire() {
    let mut member = Member::<300_000>::with_keys(1, Some("id"));
    member.control(Control::Begin { from: 1, to: 2 });
    member.run_for(1000);
    assert!(member.shard.about().unwrap().contains("resharding waits"));
    member.run_for(2000);
    assert_eq!((member.shard.progress().finished, member.shard.ownership.keys_moved()), (true, 1));
}

#[test]
fn a_version_with_states_of_another_size_replays_the_same_resharding() {
    fn check<const BYTES: usize>(original: &Member<100_000>) {
        let mut replayed = Member::<BYTES>::new();
        for record in &original.log {
            replayed.commit(record);
        }
        assert_eq!(replayed.shard.ownership, original.shard.ownership, "{BYTES}");
    }
    let mut original = Member::<100_000>::with_keys(7, None);
    original.control(Control::Begin { from: 1, to: 2 });
    assert!(original.shard.progress().finished);
    check::<10>(&original);
    check::<200_000>(&original);
    check::<600_000>(&original);
}
