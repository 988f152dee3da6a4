//! The requests that a front has passed on and that are not answered.

use std::collections::BTreeMap;

use crate::agent::{AgentBytes, Key, Outcome, Peer, Port};
use crate::time::Time;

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

/// At most [`CALLS_MAX`] such requests, of [`BYTES_MAX`] together. The oldest is forgotten first: its client repeats it, or has given up.
#[derive(Debug, Default)]
pub(super) struct Calls {
    by_number: BTreeMap<u64, (u64, Call)>,
    /// The numbers by age.
    by_age: BTreeMap<u64, u64>,
    age: u64,
    bytes: usize,
}

impl Calls {
    pub(super) fn len(&self) -> usize {
        self.by_number.len()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Call> {
        self.by_number.values_mut().map(|(_, call)| call)
    }

    /// Adds a call that is not there.
    pub(super) fn insert(&mut self, number: u64, call: Call) {
        self.bytes += call.message.bytes.len();
        while (self.len() >= CALLS_MAX || self.bytes > BYTES_MAX)
            && let Some((_, oldest)) = self.by_age.pop_first()
        {
            self.remove(oldest);
        }
        self.age += 1;
        self.by_age.insert(self.age, number);
        self.by_number.insert(number, (self.age, call));
    }

    pub(super) fn remove(&mut self, number: u64) -> Option<Call> {
        let (age, call) = self.by_number.remove(&number)?;
        self.by_age.remove(&age);
        self.bytes -= call.message.bytes.len();
        Some(call)
    }
}

const CALLS_MAX: usize = 10_000;
const BYTES_MAX: usize = 64 * 1024 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_call_is_forgotten_first() {
        let mut calls = Calls::default();
        for number in 0..=CALLS_MAX as u64 {
            calls.insert(
                number,
                Call::new(Time::ZERO, None, Port(1), None, AgentBytes { kind: "", bytes: "get".into() }),
            );
        }
        assert_eq!(calls.len(), CALLS_MAX);
        assert!(calls.remove(0).is_none() && calls.remove(1).is_some());
        assert_eq!((calls.len(), calls.by_age.len()), (CALLS_MAX - 1, CALLS_MAX - 1));
    }
}
