//! The requests that a front has passed on and that are not answered.

use std::collections::BTreeMap;

use ovid_agent::time::Time;
use ovid_agent::{AgentBytes, Key, Outcome, Peer, Port};

/// A request without an answer.
#[derive(Debug)]
pub(super) struct Call {
    /// Where its answer goes; `None` if the console of the front has sent it.
    pub(super) client: Option<Peer>,
    pub(super) port: Port,
    pub(super) shard: usize,
    pub(super) key: Option<Key>,
    pub(super) message: AgentBytes,
    /// When its client has last sent it.
    pub(super) since: Time,
    /// The generation of the shard's view when it was passed on.
    pub(super) generation: u64,
    /// How many members have refused it, and the most serious of their answers.
    pub(super) refusals: u32,
    pub(super) refusal: Option<(Outcome, AgentBytes)>,
}

impl Call {
    pub(super) fn new(
        since: Time,
        client: Option<Peer>,
        port: Port,
        key: Option<Key>,
        message: AgentBytes,
    ) -> Self {
        Self { client, port, shard: 0, key, message, since, generation: 0, refusals: 0, refusal: None }
    }
}

/// At most [`CALLS_MAX`] such requests, of [`BYTES_MAX`] together. The oldest are forgotten first: their clients repeat them, or have given up.
#[derive(Debug, Default)]
pub(super) struct Calls {
    /// Each with a count that gives the order of arrival. Numbers are random, so the map moves entries all the time; hence the box.
    by_number: BTreeMap<u64, (u64, Box<Call>)>,
    inserted: u64,
    bytes: usize,
}

impl Calls {
    pub(super) fn len(&self) -> usize {
        self.by_number.len()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Call> {
        self.by_number.values_mut().map(|(_, call)| &mut **call)
    }

    /// Adds a call that is not there.
    pub(super) fn insert(&mut self, number: u64, call: Call) {
        self.bytes += call.message.bytes.len();
        if self.len() >= CALLS_MAX || self.bytes > BYTES_MAX {
            self.forget_oldest();
        }
        self.inserted += 1;
        self.by_number.insert(number, (self.inserted, Box::new(call)));
    }

    pub(super) fn remove(&mut self, number: u64) -> Option<Call> {
        let (_, call) = self.by_number.remove(&number)?;
        self.bytes -= call.message.bytes.len();
        Some(*call)
    }

    /// Frees an eighth of the room, so that the calls have to be sorted only seldom.
    fn forget_oldest(&mut self) {
        let mut by_age: Vec<(u64, u64)> =
            self.by_number.iter().map(|(number, (at, _))| (*at, *number)).collect();
        by_age.sort_unstable();
        for (_, number) in by_age {
            if self.len() <= CALLS_MAX / 8 * 7 && self.bytes <= BYTES_MAX / 8 * 7 {
                break;
            }
            self.remove(number);
        }
    }
}

const CALLS_MAX: usize = 10_000;
const BYTES_MAX: usize = 64 * 1024 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_calls_are_forgotten_first() {
        for (bytes, room) in [(3, CALLS_MAX), (BYTES_MAX / 16, 16)] {
            let (mut calls, message) =
                (Calls::default(), AgentBytes { kind: "", bytes: vec![0; bytes].into() });
            for number in (0..=room as u64).rev() {
                assert_eq!(calls.len(), room - usize::try_from(number).expect("it is small"));
                calls.insert(number, Call::new(Time::ZERO, None, Port(1), None, message.clone()));
            }
            assert!((room / 8 * 7..room).contains(&calls.len()), "{}", calls.len());
            assert!(calls.by_number.keys().copied().eq(0..calls.len() as u64));
            assert_eq!(calls.bytes, calls.len() * bytes);
        }
    }
}
