//! The `kafka` workload: clients append to one log per key, and poll several logs at a time.

mod durability;

use std::collections::{BTreeMap, BTreeSet};

use ovid_agent::rng::Rng;
use ovid_checkers::history::{JepsenCall, KafkaAnswer, KafkaCall, Operation, Outcome, Verdict};
use ovid_checkers::workloads as checkers;
use serde_json::{Value, json};

use super::{Answered, Client, Workload, array, field};
use crate::message::{Body, body};

pub struct Kafka {
    writes_per_key: u64,
    /// The keys that clients currently write to (the active keys), each with the next message to send to it.
    keys: Vec<(u64, u64)>,
    next_key: u64,
    /// The position of each client, by name.
    consumers: BTreeMap<u32, Offsets>,
    /// The final polls of each client, by slot, so that a client's replacement does not start over.
    final_readers: BTreeMap<u32, FinalReader>,
    /// The number of send requests.
    sends: u64,
    /// The highest acknowledged or polled offset of each key.
    known: Offsets,
    has_committed: bool,
    is_thorough: bool,
    burst: Option<u64>,
}

/// One offset per key. A client's position is the next offset to poll for each of its keys.
type Offsets = BTreeMap<String, u64>;

#[derive(Default)]
struct FinalReader {
    offsets: Offsets,
    polls: usize,
    /// The number of polls that moved `offsets` forward.
    advances: u64,
    /// In the thorough variant: the number of keys whose committed offsets it has read, and the keys that it
    /// has given up on until the next round.
    listed: usize,
    stalled: BTreeSet<String>,
}

impl Kafka {
    /// Creates a workload with `keys` active keys, each of which is retired after `writes_per_key` sends.
    pub fn new(keys: usize, writes_per_key: u64) -> Self {
        let keys: Vec<(u64, u64)> = (0..keys as u64).map(|key| (key, 0)).collect();
        let next_key = keys.len() as u64;
        let (consumers, final_readers) = (BTreeMap::new(), BTreeMap::new());
        Self {
            writes_per_key,
            keys,
            next_key,
            consumers,
            final_readers,
            sends: 0,
            known: BTreeMap::new(),
            has_committed: false,
            is_thorough: false,
            burst: None,
        }
    }

    pub(crate) fn thorough(self, is_thorough: bool) -> Self {
        Self { is_thorough, ..self }
    }

    /// Starts assigning the client a random subset of the active keys: returns the request for their
    /// committed offsets. The reply replaces any previous assignment.
    fn assign(&mut self, rng: &mut Rng) -> KafkaCall {
        let mut keys: Vec<String> = self.keys.iter().map(|(key, _)| key.to_string()).collect();
        rng.shuffle(&mut keys);
        keys.truncate(1 + rng.index(keys.len()));
        KafkaCall::ListCommitted { keys }
    }

    fn send(&mut self, rng: &mut Rng) -> KafkaCall {
        let place = super::place_of(self.burst, self.keys.len(), rng);
        let (key, message) = self.keys[place];
        self.keys[place].1 += 1;
        self.sends += 1;
        if message + 1 >= self.writes_per_key {
            self.keys[place] = (self.next_key, 0);
            self.next_key += 1;
        }
        KafkaCall::Send { key: key.to_string(), message: message.into() }
    }

    /// Advances a client's position past `messages`, and returns the last offset read for each key.
    fn advance(
        &mut self,
        client: Client,
        is_final: bool,
        messages: &BTreeMap<String, Vec<(u64, Value)>>,
    ) -> Offsets {
        let position = if is_final {
            &mut self.final_readers.entry(client.place).or_default().offsets
        } else {
            self.consumers.entry(client.name).or_default()
        };
        let (mut read, mut has_advanced) = (BTreeMap::new(), false);
        for (key, messages) in messages {
            let Some(last) = messages.iter().map(|(offset, _)| *offset).max() else { continue };
            let next = position.entry(key.clone()).or_default();
            has_advanced |= last >= *next;
            *next = (*next).max(last.saturating_add(1));
            let known = self.known.entry(key.clone()).or_default();
            *known = (*known).max(last);
            read.insert(key.clone(), last);
        }
        if is_final && has_advanced {
            self.final_readers.entry(client.place).or_default().advances += 1;
        }
        read
    }
}

impl Workload for Kafka {
    type Call = KafkaCall;
    type Answer = KafkaAnswer;

    fn call(&mut self, client: Client, rng: &mut Rng) -> Option<KafkaCall> {
        let offsets = self.consumers.get(&client.name);
        Some(match offsets {
            _ if self.burst.is_some() && rng.below(2) == 0 => self.send(rng),
            None => self.assign(rng),
            Some(_) if rng.below(ASSIGN_EVERY) == 0 => self.assign(rng),
            Some(offsets) if rng.below(2) == 0 => KafkaCall::Poll { offsets: offsets.clone(), last: false },
            Some(_) => self.send(rng),
        })
    }

    fn follow(
        &mut self,
        client: Client,
        call: &KafkaCall,
        outcome: &Outcome<KafkaAnswer>,
    ) -> Option<KafkaCall> {
        let Outcome::Ok(answer) = outcome else { return None };
        match (call, answer) {
            (KafkaCall::Send { key, .. }, KafkaAnswer::Sent { offset }) => {
                let known = self.known.entry(key.clone()).or_default();
                *known = (*known).max(*offset);
                None
            }
            (KafkaCall::Poll { offsets, last: true }, KafkaAnswer::Polled { messages })
                if self.is_thorough =>
            {
                let before = self.final_readers.entry(client.place).or_default().advances;
                let read = self.advance(client, true, messages);
                let reader = self.final_readers.entry(client.place).or_default();
                if reader.advances == before {
                    reader.stalled.extend(offsets.keys().cloned());
                }
                // A further commit would hide the loss of an earlier one.
                (!self.has_committed && !read.is_empty()).then_some(KafkaCall::Commit { offsets: read })
            }
            (KafkaCall::Commit { .. }, _) => {
                self.has_committed = true;
                None
            }
            (KafkaCall::Poll { last, .. }, KafkaAnswer::Polled { messages }) => {
                let offsets = self.advance(client, *last, messages);
                (!offsets.is_empty()).then_some(KafkaCall::Commit { offsets })
            }
            (KafkaCall::ListCommitted { keys }, KafkaAnswer::Offsets(committed)) => {
                if let Some(reader) = self.final_readers.get_mut(&client.place) {
                    reader.listed += keys.len();
                }
                let former = self.consumers.remove(&client.name).unwrap_or_default();
                // As in Maelstrom, polling resumes at the committed offset rather than after it. Many nodes
                // return 0 if nothing was committed, so resuming after that offset would skip the first
                // message.
                let next = |key: &String| {
                    (key.clone(), former.get(key).or_else(|| committed.get(key)).copied().unwrap_or(0))
                };
                let offsets = keys.iter().map(next).collect();
                self.consumers.insert(client.name, offsets);
                None
            }
            _ => None,
        }
    }

    fn has_last_calls(&self) -> bool {
        true
    }

    fn last_call(&mut self, client: Client) -> Option<KafkaCall> {
        let reader = self.final_readers.entry(client.place).or_default();
        if self.is_thorough && reader.listed < self.known.len() {
            let keys = self.known.keys().skip(reader.listed).take(LAST_KEYS).cloned().collect();
            return Some(KafkaCall::ListCommitted { keys });
        }
        let next = |key: &String| reader.offsets.get(key).copied().unwrap_or(0);
        // Poll only known keys, because nodes may reject a poll of a key that was never written.
        let unread = self.known.iter().filter(|(key, known)| next(key) <= **known).map(|(key, _)| key);
        let unread: Vec<&String> = unread.filter(|key| !reader.stalled.contains(*key)).collect();
        // Some nodes take a long time for each key in a poll, so poll only a few keys at a time. Different
        // clients poll different keys.
        let turn = client.place as usize + reader.polls;
        let first = (turn * LAST_KEYS).checked_rem(unread.len())?;
        let keys = unread.iter().cycle().skip(first).take(LAST_KEYS.min(unread.len()));
        let offsets = keys.map(|key| ((*key).clone(), next(key))).collect();
        reader.polls += 1;
        Some(KafkaCall::Poll { offsets, last: true })
    }

    fn progress(&self) -> u64 {
        // A correct node returns at least one sent message in each poll that advances. The bound stops a node
        // that invents messages from prolonging the run forever.
        self.final_readers
            .values()
            .map(|reader| reader.advances.min(self.sends) + self.next_key.min(reader.listed as u64))
            .sum()
    }

    fn note_burst(&mut self, number: Option<u64>) {
        self.burst = number;
    }

    fn repeat_last_calls(
        &mut self,
        history: &mut [Operation<KafkaCall, KafkaAnswer>],
        present: &[u32],
    ) -> bool {
        self.final_readers.values_mut().for_each(|reader| reader.stalled.clear());
        durability::find_loss(history, present).is_some()
            && checkers::kafka(history).allows_waiting(&["unseen"])
    }

    fn body(&self, call: &KafkaCall) -> Body {
        body(match call {
            KafkaCall::Send { key, message } => json!({"type": "send", "key": key, "msg": message}),
            KafkaCall::Poll { offsets, .. } => json!({"type": "poll", "offsets": offsets}),
            KafkaCall::Commit { offsets } => json!({"type": "commit_offsets", "offsets": offsets}),
            KafkaCall::ListCommitted { keys } => json!({"type": "list_committed_offsets", "keys": keys}),
        })
    }

    fn answer(&self, call: &KafkaCall, reply: &Answered<'_>) -> Result<KafkaAnswer, String> {
        match call {
            KafkaCall::Send { .. } => field(reply, "offset", "a non-negative integer", Value::as_u64)
                .map(|offset| KafkaAnswer::Sent { offset }),
            KafkaCall::Poll { .. } => {
                let wanted = "an object that maps keys to arrays of [offset, message]";
                field(reply, "msgs", wanted, messages).map(|messages| KafkaAnswer::Polled { messages })
            }
            KafkaCall::Commit { .. } => Ok(KafkaAnswer::Committed),
            KafkaCall::ListCommitted { .. } => {
                field(reply, "offsets", "an object that maps keys to offsets", offsets)
                    .map(KafkaAnswer::Offsets)
            }
        }
    }

    fn is_read(&self, call: &KafkaCall) -> bool {
        matches!(call, KafkaCall::Poll { .. } | KafkaCall::ListCommitted { .. })
    }

    fn to_jepsen(&self, call: &KafkaCall, answer: Option<&KafkaAnswer>) -> JepsenCall {
        let (f, value) = match (call, answer) {
            (KafkaCall::Send { key, message }, Some(KafkaAnswer::Sent { offset })) => {
                ("send", json!([["send", key, [offset, message]]]))
            }
            (KafkaCall::Send { key, message }, _) => ("send", json!([["send", key, message]])),
            (KafkaCall::Poll { .. }, Some(KafkaAnswer::Polled { messages })) => {
                ("poll", json!([["poll", messages]]))
            }
            (KafkaCall::Poll { .. }, _) => ("poll", json!([["poll"]])),
            (KafkaCall::Commit { offsets }, _) => ("commit", json!(offsets)),
            (KafkaCall::ListCommitted { keys }, _) => ("assign", json!(keys)),
        };
        JepsenCall::new(f, value)
    }

    fn check(&self, history: &[Operation<KafkaCall, KafkaAnswer>], present: &[u32]) -> Verdict {
        let mut verdict = checkers::kafka(history);
        if self.is_thorough
            && let Some((validity, finding)) = durability::find_loss(history, present)
        {
            verdict.add(validity, finding);
        }
        verdict
    }
}

fn messages(value: &Value) -> Option<BTreeMap<String, Vec<(u64, Value)>>> {
    let pair = |pair: &Value| match pair.as_array()?.as_slice() {
        [offset, message] => Some((offset.as_u64()?, message.clone())),
        _ => None,
    };
    let log = |(key, pairs): (&String, &Value)| {
        let pairs: Option<Vec<_>> = array(pairs)?.iter().map(pair).collect();
        Some((key.clone(), pairs?))
    };
    value.as_object()?.iter().map(log).collect()
}

/// Parses committed offsets. Maelstrom allows any integer, and a negative one means that nothing was
/// committed.
fn offsets(value: &Value) -> Option<Offsets> {
    let committed =
        value.as_object()?.iter().filter(|(_, offset)| offset.as_i64().is_none_or(|offset| offset >= 0));
    committed.map(|(key, offset)| Some((key.clone(), offset.as_u64()?))).collect()
}

/// On average, one in this many requests reassigns the client's keys.
const ASSIGN_EVERY: u64 = 64;
/// The maximum number of keys in a final poll.
const LAST_KEYS: usize = 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_begins_where_others_have_committed_and_commits_what_it_has_read() {
        let mut load = Kafka::new(1, 16);
        let (client, mut rng) = (Client { name: 0, place: 0, node: 0 }, Rng::new(1));
        let first = load.call(client, &mut rng).expect("it begins with an assignment");
        assert_eq!(first, KafkaCall::ListCommitted { keys: vec!["0".into()] });
        let committed = KafkaAnswer::Offsets(BTreeMap::from([("0".to_owned(), 4)]));
        assert_eq!(load.follow(client, &first, &Outcome::Ok(committed)), None);
        let poll = std::iter::from_fn(|| load.call(client, &mut rng))
            .find(|call| matches!(call, KafkaCall::Poll { .. }))
            .expect("half of the calls are polls");
        assert_eq!(poll, KafkaCall::Poll { offsets: BTreeMap::from([("0".to_owned(), 4)]), last: false });
        let messages = messages(&json!({"0": [[5, 1], [7, 2]]})).expect("pairs");
        let commit = load.follow(client, &poll, &Outcome::Ok(KafkaAnswer::Polled { messages }));
        assert_eq!(commit, Some(KafkaCall::Commit { offsets: BTreeMap::from([("0".to_owned(), 7)]) }));
    }

    #[test]
    fn replies_that_maelstrom_accepts_are_accepted() {
        assert_eq!(messages(&json!({"0": null})), Some(BTreeMap::from([("0".to_owned(), Vec::new())])));
        assert_eq!(offsets(&json!({"0": -1, "1": 0})), Some(BTreeMap::from([("1".to_owned(), 0)])));
        assert_eq!(offsets(&json!({"0": "1"})), None);
    }

    #[test]
    fn the_last_polls_go_on_until_everything_known_was_read() {
        let mut load = Kafka::new(1, 16);
        let client = Client { name: 3, place: 0, node: 0 };
        let send = KafkaCall::Send { key: "0".into(), message: 0.into() };
        load.follow(client, &send, &Outcome::Ok(KafkaAnswer::Sent { offset: 2 }));
        let poll = load.last_call(client).expect("there is a message");
        assert_eq!(poll, KafkaCall::Poll { offsets: BTreeMap::from([("0".to_owned(), 0)]), last: true });
        let messages = BTreeMap::from([("0".to_owned(), vec![(2, 0.into())])]);
        load.follow(client, &poll, &Outcome::Ok(KafkaAnswer::Polled { messages }));
        assert_eq!(load.last_call(client), None);
    }
}
