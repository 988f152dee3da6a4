//! The requests that a front (the proxy between clients and a service's shards) has forwarded and that still
//! await a response. The code refers to them as calls.

use std::collections::BTreeMap;

use ovid_agent::time::Time;
use ovid_agent::{AgentBytes, Key, Outcome, Peer, Port};

/// A pending request.
#[derive(Debug)]
pub(super) struct Call {
    /// The recipient of the response, or `None` if the front's built-in client sent the request.
    pub(super) client: Option<Peer>,
    pub(super) port: Port,
    pub(super) shard: usize,
    pub(super) key: Option<Key>,
    pub(super) message: AgentBytes,
    /// The time at which the client last sent the request.
    pub(super) since: Time,
    /// The value of `ShardView::generation` when the request was forwarded. That value changes whenever the
    /// front switches to another member of the shard.
    pub(super) generation: u64,
    /// The number of refusals so far. `refusal` holds the most severe one.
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

/// The pending requests, limited to [`CALLS_MAX`] requests and [`BYTES_MAX`] bytes in total. The oldest are
/// evicted first, because their clients will retry or have given up.
#[derive(Debug, Default)]
pub(super) struct Calls {
    /// The calls by call id, each with a sequence number that records the order of insertion. Call ids are
    /// random, so the map moves entries often, and boxing keeps those moves cheap.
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

    /// Inserts a call. `number` must not be in the map yet.
    pub(super) fn insert(&mut self, number: u64, call: Call) {
        self.bytes += call.message.bytes.len();
        if self.len() >= CALLS_MAX || self.bytes > BYTES_MAX {
            self.evict_oldest();
        }
        self.inserted += 1;
        self.by_number.insert(number, (self.inserted, Box::new(call)));
    }

    pub(super) fn remove(&mut self, number: u64) -> Option<Call> {
        let (_, call) = self.by_number.remove(&number)?;
        self.bytes -= call.message.bytes.len();
        Some(*call)
    }

    /// Evicts calls until an eighth of the capacity is free, which amortizes the cost of sorting.
    fn evict_oldest(&mut self) {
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
    fn the_oldest_calls_are_evicted_first() {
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
