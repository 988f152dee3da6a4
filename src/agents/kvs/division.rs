//! How a key-value store is divided among shards: where its messages have their keys, and which answer belongs to which
//! request.

use super::Kvs;
use super::client::{Client, Patience};
use super::message::{Answer, Ask, ClientSession, KvsMessage};
use crate::agent::{ErasedAgent, Outcome, Routed, WireError};
use crate::agents::shard::Divisible;
use crate::hash::scramble;
use crate::rng::Rng;

impl Divisible for Kvs {
    fn route(message: &KvsMessage) -> Routed<&str> {
        route(message)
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
        Some(<dyn ErasedAgent>::of(Client::new(rng, Patience::default(), &["kvs".to_owned()])))
    }

    fn first_shards(&self) -> u32 {
        self.state.divided().unwrap_or(1)
    }
}

fn route(message: &KvsMessage) -> Routed<&str> {
    match message {
        // All clients open their sessions at the first shard, so that these have different numbers.
        KvsMessage::Open { nonce } => Routed::Request { key: None, call: opening(*nonce) },
        KvsMessage::Opened { session } => {
            Routed::Answer { call: opening(session.nonce), outcome: Outcome::Final }
        }
        KvsMessage::Ask(Ask { session, number, operation }) => {
            Routed::Request { key: Some(operation.key()), call: call(*session, *number) }
        }
        KvsMessage::Answer { session, number, answer } => {
            let outcome = match answer {
                Answer::Refused(_) => Outcome::Refused,
                Answer::Unknown(_) => Outcome::Unknown,
                Answer::Done | Answer::Value(_) | Answer::Nothing | Answer::Forgotten => Outcome::Final,
            };
            Routed::Answer { call: call(*session, *number), outcome }
        }
        KvsMessage::Divide { .. } => Routed::Other,
    }
}

/// The number of a request to open a session. If it is refused, the answer has these numbers.
fn opening(nonce: u64) -> u64 {
    call(ClientSession { index: 0, nonce }, 0)
}

fn call(session: ClientSession, number: u64) -> u64 {
    scramble(scramble(session.nonce ^ session.index.rotate_left(32)) ^ number)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::Key;
    use crate::agents::kvs::Operation;

    fn read(message: &KvsMessage) -> Routed<Key> {
        route(message).hashed()
    }

    #[test]
    fn a_request_and_its_answer_have_one_number_and_others_have_another() {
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
