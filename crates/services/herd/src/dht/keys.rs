//! Node keys. A node's id is the hash of its public key, and the key must solve a crypto puzzle. An attacker
//! therefore cannot choose an id, and creating many nodes is expensive.
//!
//! Source: Baumgart and Mies, "S/Kademlia: A Practicable Approach Towards Secure Key-Based Routing", ICPADS
//! 2007, section 4.1. This module implements the paper's static puzzle: the hash of the id must start with a
//! fixed number of zero bits.

use std::fmt;
use std::sync::Arc;

use ovid_agent::hash::scramble;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use sha2::{Digest, Sha256};

use super::id::Id;

/// A node's public key, which identifies it as the publisher of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PublicKey(pub [u8; 32]);

pub(super) type Signature = [u8; 64];

/// The signature scheme. All nodes of one DHT must use the same scheme.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Scheme {
    #[default]
    Ed25519,
    /// Uses a checksum of the same size in place of a signature. Anyone can forge it, so it is only for
    /// simulations with thousands of nodes.
    StandIn,
}

/// A node's key pair and id.
#[derive(Clone)]
pub(crate) struct NodeKey {
    scheme: Scheme,
    seed: [u8; 32],
    public: PublicKey,
    id: Id,
    pair: Option<Arc<Ed25519KeyPair>>,
}

/// The number of leading zero bits that the puzzle requires. Finding a key takes 4,096 attempts on average.
pub(crate) const PUZZLE_BITS: u32 = 12;

impl NodeKey {
    /// Finds a key that solves the puzzle. The same secret always gives the same key. The search takes about
    /// 0.1 s, so nodes store the key's [`seed`](Self::seed) instead of searching again.
    pub(crate) fn find(scheme: Scheme, puzzle_bits: u32, secret: [u8; 32]) -> Self {
        let (mut seed, checker) = (secret, KeyChecker { scheme, puzzle_bits });
        loop {
            let key = Self::of_seed_with(scheme, seed);
            if checker.id_of(key.public).is_some() {
                return key;
            }
            seed = Sha256::digest(seed).into();
        }
    }

    /// Restores a key from its seed.
    pub(crate) fn of_seed(seed: [u8; 32]) -> Self {
        Self::of_seed_with(Scheme::Ed25519, seed)
    }

    fn of_seed_with(scheme: Scheme, seed: [u8; 32]) -> Self {
        let (public, pair) = match scheme {
            Scheme::Ed25519 => {
                let pair = Ed25519KeyPair::from_seed_unchecked(&seed).expect("any 32 bytes are a seed");
                let public = pair.public_key().as_ref().try_into().expect("32 bytes");
                (PublicKey(public), Some(Arc::new(pair)))
            }
            Scheme::StandIn => (PublicKey(seed), None),
        };
        Self { scheme, seed, public, id: KeyChecker { scheme, puzzle_bits: 0 }.hash(public), pair }
    }

    pub(crate) fn seed(&self) -> [u8; 32] {
        self.seed
    }

    pub(crate) fn public(&self) -> PublicKey {
        self.public
    }

    pub(crate) fn id(&self) -> Id {
        self.id
    }

    pub(crate) fn scheme(&self) -> Scheme {
        self.scheme
    }

    pub(super) fn sign(&self, message: &[u8]) -> Signature {
        match &self.pair {
            Some(pair) => pair.sign(message).as_ref().try_into().expect("64 bytes"),
            None => fake_signature(self.public, message),
        }
    }

    /// A pseudorandom number that only this node can compute. It is used for request nonces, so that third
    /// parties cannot forge responses.
    pub(super) fn secret_number(&self, purpose: u64, of: u64) -> u64 {
        if self.scheme == Scheme::StandIn {
            return scramble(word(&self.seed) ^ scramble(of ^ purpose.rotate_left(32)));
        }
        let mut hash = Sha256::new_with_prefix(self.seed);
        hash.update(purpose.to_be_bytes());
        hash.update(of.to_be_bytes());
        word(&hash.finalize())
    }
}

impl fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeKey").field("id", &self.id).finish_non_exhaustive()
    }
}

/// Verifies the public keys and signatures of other nodes.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyChecker {
    pub(super) scheme: Scheme,
    pub(super) puzzle_bits: u32,
}

impl KeyChecker {
    /// The id of the node with this key; `None` if the key does not solve the puzzle.
    pub(super) fn id_of(self, public: PublicKey) -> Option<Id> {
        let id = self.hash(public);
        if self.puzzle_bits == 0 {
            return Some(id);
        }
        let puzzle = match self.scheme {
            Scheme::Ed25519 => word(&Sha256::digest(id.to_bytes())),
            Scheme::StandIn => scramble(word(&id.to_bytes())),
        };
        (puzzle.leading_zeros() >= self.puzzle_bits).then_some(id)
    }

    pub(super) fn is_signed(self, by: PublicKey, message: &[u8], signature: &Signature) -> bool {
        match self.scheme {
            Scheme::Ed25519 => UnparsedPublicKey::new(&ED25519, by.0).verify(message, signature).is_ok(),
            Scheme::StandIn => *signature == fake_signature(by, message),
        }
    }

    fn hash(self, public: PublicKey) -> Id {
        match self.scheme {
            Scheme::Ed25519 => Id::new(Sha256::digest(public.0).into()),
            Scheme::StandIn => Id::new(spread(word(&public.0))),
        }
    }
}

/// The first eight bytes as a big-endian integer.
fn word(bytes: &[u8]) -> u64 {
    bytes.iter().take(8).fold(0, |word, &byte| word << 8 | u64::from(byte))
}

/// Expands a number into `LEN` pseudorandom bytes.
fn spread<const LEN: usize>(number: u64) -> [u8; LEN] {
    let (mut bytes, mut state) = ([0; LEN], number);
    for chunk in bytes.as_chunks_mut::<8>().0 {
        state = scramble(state.wrapping_add(ovid_agent::hash::GOLDEN_RATIO));
        chunk.copy_from_slice(&state.to_be_bytes());
    }
    bytes
}

fn fake_signature(by: PublicKey, message: &[u8]) -> Signature {
    let sum = message.chunks(8).fold(word(&by.0), |sum, chunk| scramble(sum.rotate_left(5) ^ word(chunk)));
    spread(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// S/Kademlia, section 4.1.
    #[test]
    fn a_node_can_not_choose_its_id_freely() {
        let checker = KeyChecker { scheme: Scheme::Ed25519, puzzle_bits: PUZZLE_BITS };
        let key = NodeKey::find(Scheme::Ed25519, PUZZLE_BITS, [7; 32]);
        assert_eq!(checker.id_of(key.public()), Some(key.id()));
        assert_eq!(key.id(), Id::new(Sha256::digest(key.public().0).into()));
        assert!(Sha256::digest(key.id().to_bytes())[0] == 0, "the puzzle is solved");
        let unsolved = (0..100).map(|byte| NodeKey::of_seed([byte; 32]).public());
        assert!(unsolved.filter(|key| checker.id_of(*key).is_some()).count() < 3);
        assert_eq!(NodeKey::of_seed(key.seed()).id(), key.id());
    }

    #[test]
    fn only_the_owner_of_a_key_signs_with_it() {
        for scheme in [Scheme::Ed25519, Scheme::StandIn] {
            let [anna, ben] = [1, 2].map(|seed| NodeKey::find(scheme, 0, [seed; 32]));
            let checker = KeyChecker { scheme, puzzle_bits: 0 };
            let signature = anna.sign(b"hello, this is anna");
            assert!(checker.is_signed(anna.public(), b"hello, this is anna", &signature));
            assert!(!checker.is_signed(anna.public(), b"hello, this is anne", &signature));
            assert!(!checker.is_signed(ben.public(), b"hello, this is anna", &signature));
        }
    }

    #[test]
    fn nonces_differ_by_node_and_request() {
        let [anna, ben] = [1, 2].map(|seed| NodeKey::of_seed([seed; 32]));
        let numbers = [
            anna.secret_number(0, 1),
            anna.secret_number(0, 2),
            anna.secret_number(1, 1),
            ben.secret_number(0, 1),
        ];
        assert!((1..4).all(|place| !numbers[..place].contains(&numbers[place])));
    }
}
