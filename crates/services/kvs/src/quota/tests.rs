use ovid_agent::time::Time;
use ovid_agent::{Agent, DiskSpace, Index, Input, Outbox, Output, Peer, Port, Routed, Wire};
use ovid_log::shard::Divisible;

use super::*;
use crate::{ClientSession, Kvs};

/// Two replicas on one log. Each request belongs to a new session, unless it is sent again.
struct Replicas {
    stores: [Kvs; 2],
    log: Vec<Vec<u8>>,
    committed: usize,
    answers: Vec<String>,
}

impl Replicas {
    fn with_quotas(quotas: [u64; 2]) -> Self {
        let stores = quotas.map(|bytes| Kvs { quota: Quota::new(Some(bytes)), ..Kvs::new(100) });
        Self { stores, log: Vec::new(), committed: 0, answers: Vec::new() }
    }

    fn input(&mut self, store: usize, input: Input<'_, KvsMessage>) {
        let mut out = Outbox::default();
        self.stores[store].handle(Time::ZERO, input, &mut out);
        for output in out.drain() {
            match output {
                Output::Propose { record } => self.log.push(record),
                Output::Barrier { token } => self.input(store, Input::Barrier { token }),
                Output::Send { message: KvsMessage::Answer { answer, .. }, .. } => {
                    self.answers.push(answer.to_string());
                }
                _ => {}
            }
        }
    }

    fn send(&mut self, store: usize, message: &KvsMessage) {
        self.input(store, Input::Message { from: Peer(1), port: Port(1), message: message.clone() });
    }

    fn request(&mut self, command: &str) -> KvsMessage {
        self.send(0, &KvsMessage::Open { nonce: 7 });
        self.commit();
        let session = ClientSession { index: self.log.len() as u64, nonce: 7 };
        KvsMessage::Ask(Ask { session, number: 1, operation: crate::command::parse(command).expect("valid") })
    }

    /// Commits all proposals, and returns the responses.
    fn commit(&mut self) -> Vec<String> {
        while let Some(record) = self.log.get(self.committed).cloned() {
            self.committed += 1;
            for store in 0..2 {
                self.input(store, Input::Committed { index: Index(self.committed as u64), record: &record });
            }
        }
        assert_eq!(self.stores[0].state, self.stores[1].state);
        std::mem::take(&mut self.answers)
    }

    fn ask(&mut self, command: &str) -> String {
        let request = self.request(command);
        self.send(0, &request);
        self.commit().concat()
    }

    fn set_disk_full(&mut self, is_full: bool) {
        self.stores[0].set_disk_space(DiskSpace::new(is_full, 0, Index(0)));
    }
}

#[test]
fn at_its_quota_a_store_reads_deletes_and_overwrites_but_does_not_grow() {
    let mut replicas = Replicas::with_quotas([2 * (128 + 4), u64::MAX]);
    assert_eq!([replicas.ask("put a one"), replicas.ask("put b two")], ["ok"; 2]);
    assert!(replicas.stores[0].counters().contains(&("bytes", 264)));
    for command in ["put c x", "put a four"] {
        let answer = replicas.ask(command);
        assert!(
            answer.starts_with("error the store is full: this put would exceed its quota of 264"),
            "{answer}"
        );
    }
    assert_eq!([replicas.ask("get a"), replicas.ask("get c")], ["value one", "nothing"]);
    assert_eq!(["put a uno", "delete b", "put c tri"].map(|command| replicas.ask(command)), ["ok"; 3]);
    assert_eq!(replicas.ask("delete b"), "nothing");
    assert!(replicas.stores[0].counters().contains(&("refused_full", 2)));
}

#[test]
fn only_a_store_without_a_quota_takes_one_from_its_memory() {
    let mut vitals = Vitals::default();
    vitals.memory_share = Some(600);
    for (configured, is_refused) in [(None, true), (Some(1000), false)] {
        let mut replicas = Replicas::with_quotas([u64::MAX; 2]);
        replicas.stores[0].quota = Quota::new(configured);
        replicas.stores[0].set_process_vitals(&vitals);
        assert_eq!(replicas.ask("put a one"), "ok");
        assert_eq!(is_refusal_line(&replicas.ask("put b two")), is_refused);
    }
}

#[test]
fn puts_that_wait_for_the_log_count_towards_the_quota() {
    let mut replicas = Replicas::with_quotas([200; 2]);
    for request in [replicas.request("put a one"), replicas.request("put b two")] {
        replicas.send(0, &request);
    }
    let answers = replicas.commit();
    assert!(answers[0] == "ok" && is_refusal_line(&answers[1]), "{answers:?}");
    assert_eq!(replicas.stores[0].quota.pending_bytes, 0);
}

#[test]
fn a_refused_put_never_takes_effect_and_one_that_takes_effect_is_not_refused() {
    let mut replicas = Replicas::with_quotas([u64::MAX; 2]);
    replicas.set_disk_full(true);
    let (late, early) = (replicas.request("put late x"), replicas.request("put early x"));
    for (store, request) in [(0, &late), (1, &late), (1, &early), (0, &early)] {
        replicas.send(store, request);
    }
    let answers = replicas.commit();
    assert!(
        answers[0].contains("disks are almost out of space") && is_refusal_line(&answers[1]),
        "{answers:?}"
    );
    assert_eq!(answers[2..], ["ok"; 2]);
    replicas.set_disk_full(false);
    replicas.send(0, &late);
    assert!(is_refusal_line(&replicas.commit().concat()));
    assert_eq!([replicas.ask("get late"), replicas.ask("get early")], ["nothing", "value x"]);
}

#[test]
fn a_substitute_is_routed_like_its_put() {
    let mut replicas = Replicas::with_quotas([0; 2]);
    let put = replicas.request("put k v");
    replicas.send(0, &put);
    let record = replicas.log.last().expect("a substitute");
    let substitute = KvsMessage::decode(Port::ANSWERS, record).expect("a request");
    assert!(substitute != put && matches!(Kvs::route(&put), Routed::Request { key: Some("k"), .. }));
    assert_eq!(
        (Kvs::route(&substitute), Kvs::route_bytes(record)),
        (Kvs::route(&put), Some(Kvs::route(&put)))
    );
    assert!((1..=SHARDS_MAX).all(|shards| Key::of(&substitute_key("k")).shard(shards) == 0));
}

#[test]
fn a_put_that_took_effect_in_one_shard_is_not_refused_because_of_another() {
    let mut replicas = Replicas::with_quotas([0; 2]);
    let put = replicas.request("put k v");
    replicas.send(0, &put);
    replicas.commit();
    assert!(Kvs::is_applied_anywhere(&replicas.log[1]) && !Kvs::is_applied_anywhere(&replicas.log[0]));
    let KvsMessage::Ask(ask) = &put else { panic!("a request") };
    let mut other = Kvs::new(100).of_later_shard();
    other.state.apply(Index(1), &put);
    let mut third = Kvs::new(100).of_later_shard();
    let exports = [replicas.stores[0].export(&[]), other.export(&["k"])];
    other.import(&exports[0]).expect("valid");
    for export in &exports {
        third.import(export).expect("valid");
    }
    for shard in [other, third] {
        assert_eq!(shard.state.known(ask), crate::Lookup::Answered(Answer::Done));
    }
}
