//! Routing a service's messages to its shards.
//!
//! A configuration can partition a service by key into several **shards**. The agents that replicate a shard
//! are its members. Clients talk to a proxy, called the service's **front** (`ovid_log::front`), which routes
//! each request to the shard that owns its key, and each response back to the client. The front does not know
//! the service's message format, so each agent type provides a function that extracts the key from a message
//! ([`super::Configure::division`]).

use super::registry::Make;
use super::{ErasedAgent, Port, WireError};
use crate::hash::{fnv, scramble};
use crate::rng::Rng;

/// The sharding hooks of an agent type. Created by `ovid::agents::shard::division`.
#[derive(Clone, Copy, Debug)]
pub struct Division {
    #[doc(hidden)]
    pub read: fn(Port, &[u8]) -> Result<Routed<Key>, WireError>,
    #[doc(hidden)]
    pub console: fn(Rng) -> Option<Box<dyn ErasedAgent>>,
    /// Creates a member of a shard.
    #[doc(hidden)]
    pub make: Make,
}

/// How a front should route a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Routed<K> {
    /// A request from a client. Clients retry unanswered requests.
    Request {
        /// The request's key. A request without a key goes to the first shard.
        key: Option<K>,
        /// A unique request ID, which the response and any retries also carry.
        call: u64,
    },
    /// A shard's response to a request.
    Answer {
        /// The ID of the request.
        call: u64,
        /// Whether another member of the same shard might give a better response.
        outcome: Outcome,
    },
    /// Neither a request nor a response. The front drops it.
    Other,
}

/// Whether a response is final or worth retrying at another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// The response is final.
    Final,
    /// This member did not execute the request, but another member may be able to.
    Refused,
    /// This member does not know whether the request will take effect, but another member may know.
    Unknown,
}

/// The hash of a request's key. It is the same on every machine and in every version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key(pub(crate) u64);

impl Key {
    /// Hashes a key.
    pub fn of(text: &str) -> Self {
        Self(fnv(text))
    }

    /// Returns the zero-based shard that owns this key when there are `shards` shards. It uses jump
    /// consistent hashing, so when a shard is added, keys move only to the new shard (Lamping and Veach, "A
    /// Fast, Minimal Memory, Consistent Hash Algorithm", 2014).
    pub fn shard(self, shards: u32) -> u32 {
        let mut state = scramble(self.0);
        let (mut shard, mut next) = (0, 0_u64);
        while next < u64::from(shards) {
            shard = next;
            state = state.wrapping_mul(2_862_933_555_777_941_757).wrapping_add(1);
            next = ((shard + 1) << 31) / ((state >> 33) + 1);
        }
        u32::try_from(shard).expect("less than the number of shards")
    }
}

impl Routed<&str> {
    #[doc(hidden)]
    pub fn hashed(self) -> Routed<Key> {
        match self {
            Self::Request { key, call } => Routed::Request { key: key.map(Key::of), call },
            Self::Answer { call, outcome } => Routed::Answer { call, outcome },
            Self::Other => Routed::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: u32 = 20_000;

    fn keys() -> impl Iterator<Item = Key> {
        (0..KEYS).map(|number| Key::of(&format!("key-{number}")))
    }

    #[test]
    fn keys_are_spread_evenly_across_shards() {
        for shards in 1..=20 {
            let mut counts = vec![0; shards as usize];
            keys().for_each(|key| counts[key.shard(shards) as usize] += 1);
            let fair = KEYS / shards;
            assert!(counts.iter().all(|count| (fair * 4 / 5..=fair * 6 / 5).contains(count)), "{counts:?}");
        }
    }

    #[test]
    fn with_one_more_shard_keys_move_only_to_the_new_one() {
        for shards in 1..20 {
            let moved: Vec<u32> = keys()
                .filter(|key| key.shard(shards) != key.shard(shards + 1))
                .map(|key| key.shard(shards + 1))
                .collect();
            assert!(moved.iter().all(|to| *to == shards) && !moved.is_empty());
        }
    }

    #[test]
    fn a_key_has_the_same_shard_in_every_version() {
        // Golden values. If they change, existing stores can no longer find their keys.
        let shards = ["river", "city", "k1", ""].map(|key| Key::of(key).shard(1000));
        assert_eq!(shards, [89, 450, 229, 978]);
    }
}
