//! Sharding support for the key-value store: extracts the key from each request, and matches responses to
//! requests.

use ovid_agent::hash::scramble;
use ovid_agent::rng::Rng;
use ovid_agent::{ErasedAgent, Outcome, Peer, Port, Routed, Wire, WireError};
use ovid_log::shard::{Divisible, Progress};

use super::Kvs;
use super::client::ClientPool;
use super::message::{Answer, Ask, ClientSession, KvsMessage};
use super::protocol::{HttpMessage, Message};
use super::quota::{is_substitute, routing_key};

impl Divisible for Kvs {
    fn route(message: &KvsMessage) -> Routed<&str> {
        route(message)
    }

    fn route_bytes(bytes: &[u8]) -> Option<Routed<&str>> {
        route_from_prefix(bytes).or_else(|| HttpMessage::route_bytes(bytes))
    }

    fn keys_from(&self, first: &str) -> impl Iterator<Item = (&str, usize)> {
        self.state.keys_from(first)
    }

    fn export(&self, keys: &[&str]) -> Vec<u8> {
        self.state.export(keys)
    }

    fn import(&mut self, exported: &[u8]) -> Result<(), WireError> {
        self.state.import(exported)
    }

    fn remove(&mut self, key: &str) {
        self.state.remove(key);
    }

    fn console(rng: Rng) -> Option<Box<dyn ErasedAgent>> {
        Some(<dyn ErasedAgent>::of(ClientPool::new(rng)))
    }

    /// The substitute for a refused put (see `quota`) is applied even if its key has moved to another shard.
    /// Version 0.1 does so, and all replicas must agree.
    fn is_applied_anywhere(record: &[u8]) -> bool {
        KvsMessage::decode(Port::ANSWERS, record).is_ok_and(|message| is_substitute(&message))
    }

    fn waiting_read(&self, token: u64) -> Option<(Peer, Routed<&str>)> {
        self.reads.unconfirmed(token).map(|(from, read)| (from, route_any(read)))
    }

    fn set_progress(&mut self, progress: Progress) {
        self.progress = progress;
    }

    fn first_shards(&self) -> u32 {
        self.state.divided().unwrap_or(1)
    }
}

pub(super) fn route_any(message: &Message) -> Routed<&str> {
    match message {
        Message::Text(message) => route(message),
        Message::Http(message) => message.route(),
    }
}

fn route(message: &KvsMessage) -> Routed<&str> {
    match message {
        // All sessions are opened at the first shard, so that session ids are unique.
        KvsMessage::Open { nonce } => Routed::Request { key: None, call: opening(*nonce) },
        KvsMessage::Opened { session } => {
            Routed::Answer { call: opening(session.nonce), outcome: Outcome::Final }
        }
        KvsMessage::Ask(Ask { session, number, operation }) => {
            Routed::Request { key: Some(routing_key(operation.key())), call: call(*session, *number) }
        }
        KvsMessage::Answer { session, number, answer } => {
            let outcome = match answer {
                answer if answer.is_final_refusal() => Outcome::Final,
                Answer::Refused(_) => Outcome::Refused,
                Answer::Unknown(_) => Outcome::Unknown,
                Answer::Done | Answer::Value(_) | Answer::Nothing | Answer::Forgotten => Outcome::Final,
            };
            Routed::Answer { call: call(*session, *number), outcome }
        }
        KvsMessage::Divide { .. } => Routed::Other,
    }
}

/// The fast path for routing: parses only the start of a request or final response. Returns `None` unless the
/// JSON has exactly the form that this program writes. The front (the agent that routes requests to shards)
/// then has to decode the whole message, which costs more than all its other work.
fn route_from_prefix(bytes: &[u8]) -> Option<Routed<&str>> {
    if let Some(rest) = bytes.strip_prefix(br#"{"ask":"#) {
        let (call, rest) = take_call(rest)?;
        let rest = rest.strip_prefix(br#","operation":{""#)?;
        let rest = ["put", "get", "delete"].iter().find_map(|verb| rest.strip_prefix(verb.as_bytes()))?;
        let rest = rest.strip_prefix(br#"":{"key":""#)?;
        let end = memchr::memchr2(b'"', b'\\', rest).filter(|end| rest[*end] == b'"')?;
        return Some(Routed::Request { key: Some(routing_key(str::from_utf8(&rest[..end]).ok()?)), call });
    }
    let (call, rest) = take_call(bytes.strip_prefix(br#"{"answer":"#)?)?;
    let rest = rest.strip_prefix(br#","answer":"#)?;
    let is_final =
        [r#""done""#, r#""nothing""#, r#"{"value":"#].iter().any(|it| rest.starts_with(it.as_bytes()));
    is_final.then_some(Routed::Answer { call, outcome: Outcome::Final })
}

fn take_call(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (index, rest) = take_number(bytes.strip_prefix(br#"{"session":{"index":"#)?)?;
    let (nonce, rest) = take_number(rest.strip_prefix(br#","nonce":"#)?)?;
    let (number, rest) = take_number(rest.strip_prefix(br#"},"number":"#)?)?;
    Some((call(ClientSession { index, nonce }, number), rest))
}

fn take_number(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (digits, rest) = bytes.split_at(bytes.iter().position(|byte| !byte.is_ascii_digit())?);
    let add = |number: u64, digit: &u8| number.checked_mul(10)?.checked_add(u64::from(digit - b'0'));
    Some((digits.iter().try_fold(0, add).filter(|_| !digits.is_empty())?, rest))
}

/// The call id of a request to open a session. Call ids match responses to requests. This one uses session
/// index 0 and sequence number 0, because the store's response has those values if it rejects the request.
fn opening(nonce: u64) -> u64 {
    call(ClientSession { index: 0, nonce }, 0)
}

fn call(session: ClientSession, number: u64) -> u64 {
    scramble(scramble(session.nonce ^ session.index.rotate_left(32)) ^ number)
}

#[cfg(test)]
mod tests {
    use ovid_agent::Key;
    use proptest::prelude::*;

    use super::*;
    use crate::Operation;

    fn read(message: &KvsMessage) -> Routed<Key> {
        route(message).hashed()
    }

    proptest! {
        #[test]
        fn the_fast_path_routes_like_a_full_decode(index: u64, nonce: u64, number: u64, key in "(?s).{0,12}", cut: prop::sample::Index) {
            let (session, text) = (ClientSession { index, nonce }, || key.clone());
            let is_plain = !key.contains(|letter: char| letter < ' ' || letter == '"' || letter == '\\');
            let ask = |operation| (KvsMessage::Ask(Ask { session, number, operation }), is_plain);
            let answer = |answer, is_quick| (KvsMessage::Answer { session, number, answer }, is_quick);
            for (message, is_quick) in [
                ask(Operation::Put { key: text(), value: text() }),
                ask(Operation::Get { key: text() }),
                ask(Operation::Delete { key: text() }),
                answer(Answer::Done, true),
                answer(Answer::Nothing, true),
                answer(Answer::Value(text()), true),
                answer(Answer::Refused(text()), false),
                answer(Answer::Unknown(text()), false),
                (KvsMessage::Opened { session }, false),
            ] {
                let bytes = serde_json::to_vec(&message).expect("JSON");
                prop_assert_eq!(route_from_prefix(&bytes), is_quick.then(|| route(&message)));
                let of_part = route_from_prefix(&bytes[..cut.index(bytes.len())]);
                prop_assert!(of_part.is_none_or(|routed| routed == route(&message)));
            }
        }
    }

    #[test]
    fn only_a_request_and_its_response_share_a_call_id() {
        let session = ClientSession { index: 3, nonce: 7 };
        let get = |number, key: &str| {
            KvsMessage::Ask(Ask { session, number, operation: Operation::Get { key: key.into() } })
        };
        let answer = |session, number, answer| read(&KvsMessage::Answer { session, number, answer });
        let Routed::Request { key, call } = read(&get(1, "k")) else { panic!("a request") };
        assert_eq!(key, Some(Key::of("k")));
        assert_eq!(answer(session, 1, Answer::Nothing), Routed::Answer { call, outcome: Outcome::Final });
        let unknown = Answer::Unknown("full".into());
        assert_eq!(answer(session, 1, unknown), Routed::Answer { call, outcome: Outcome::Unknown });
        assert!(!matches!(read(&get(2, "k")), Routed::Request { call: other, .. } if other == call));

        let Routed::Request { key: None, call } = read(&KvsMessage::Open { nonce: 7 }) else {
            panic!("a request")
        };
        assert_eq!(read(&KvsMessage::Opened { session }), Routed::Answer { call, outcome: Outcome::Final });
        let refused = answer(ClientSession { index: 0, nonce: 7 }, 0, Answer::Refused("full".into()));
        assert_eq!(refused, Routed::Answer { call, outcome: Outcome::Refused });
    }
}
