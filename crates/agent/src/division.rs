//! How the messages of a service say to which of its shards they belong.
//!
//! A configuration can divide a service among several agents, its **shards**, by a key. Only the type of the agent knows
//! where a message has its key, so the type says so ([`super::Configure::division`]). A front of the service
//! (`ovid_log::front`) then sends each request to the shard of its key, and each answer back to its client.

use super::registry::Make;
use super::{ErasedAgent, Port, WireError};
use crate::hash::{fnv, scramble};
use crate::rng::Rng;

/// How a type of agents is divided; made by `ovid::agents::shard::division`.
#[derive(Clone, Copy, Debug)]
pub struct Division {
    #[doc(hidden)]
    pub read: fn(Port, &[u8]) -> Result<Routed<Key>, WireError>,
    #[doc(hidden)]
    pub console: fn(Rng) -> Option<Box<dyn ErasedAgent>>,
    /// Makes a member of a shard.
    #[doc(hidden)]
    pub make: Make,
}

/// What a message is to a front.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Routed<K> {
    /// A request of a client. Clients repeat what is not answered.
    Request {
        /// Its key; without one it goes to the first shard.
        key: Option<K>,
        /// The same number as that of its answer, and that of a repetition. Other requests have others.
        call: u64,
    },
    /// The answer of a shard to a request.
    Answer {
        /// The number of the request.
        call: u64,
        /// Whether another member of the same shard may give a better answer.
        outcome: Outcome,
    },
    /// Neither. The front drops it.
    Other,
}

/// How good an answer is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// It is final.
    Final,
    /// This member has done nothing; another one may be able to.
    Refused,
    /// This member does not know whether the request takes effect; another one may.
    Unknown,
}

/// The key of a request, as a number that is the same on every machine and in every version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key(pub(crate) u64);

impl Key {
    /// The key with this text.
    pub fn of(text: &str) -> Self {
        Self(fnv(text))
    }

    /// The shard of this key among `shards`, counted from 0. With one more shard only the keys move that the new one gets
    /// (Lamping and Veach, "A Fast, Minimal Memory, Consistent Hash Algorithm", 2014).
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
    fn all_shards_have_about_as_many_keys() {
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
        // Recorded once. If these change, stores lose sight of their keys.
        let shards = ["river", "city", "k1", ""].map(|key| Key::of(key).shard(1000));
        assert_eq!(shards, [89, 450, 229, 978]);
    }
}
