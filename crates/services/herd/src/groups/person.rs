//! User identities. A user's identity is a key pair, kept in a file. Anyone who has the secret key can act as
//! that user, on any machine.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use data_encoding::{Encoding, Specification};
use ovid_agent::codec::encoded;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use sha2::{Digest, Sha256};
use thiserror::Error;
use x25519_dalek::{PublicKey, StaticSecret};

/// Identifies a user by the Ed25519 public key that verifies their signatures.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PersonId(pub [u8; 32]);

/// A user's X25519 public key, with which others encrypt data for that user.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BoxKey(pub [u8; 32]);

pub type Signature = [u8; 64];

/// A user's secret keys.
#[derive(Clone)]
pub struct Identity {
    seed: [u8; 32],
    id: PersonId,
    pair: Arc<Ed25519KeyPair>,
    box_secret: StaticSecret,
}

encoded! { struct PersonId(key) }
encoded! { struct BoxKey(key) }

/// The text is not a valid key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("a key must have {KEY_LETTERS} letters and digits")]
pub struct KeyError;

/// The length of 32 bytes in base32.
const KEY_LETTERS: usize = 52;
/// The length of the key prefix that disambiguates a nickname. It encodes 40 bits.
const MARK_LETTERS: usize = 8;

impl PersonId {
    /// A prefix of the public key, used to distinguish users with the same nickname.
    pub(crate) fn mark(self) -> String {
        let mut text = self.to_string();
        text.truncate(MARK_LETTERS);
        text
    }

    pub(crate) fn has_signed(self, message: &[u8], signature: &Signature) -> bool {
        UnparsedPublicKey::new(&ED25519, self.0).verify(message, signature).is_ok()
    }
}

impl fmt::Display for PersonId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&to_base32(&self.0))
    }
}

impl fmt::Debug for PersonId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.mark())
    }
}

impl fmt::Debug for BoxKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&to_base32(&self.0[..5]))
    }
}

impl FromStr for PersonId {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        from_base32(text).map(Self).ok_or(KeyError)
    }
}

impl Identity {
    /// Derives an identity from 32 secret bytes.
    pub(crate) fn of_seed(seed: [u8; 32]) -> Self {
        let pair = Ed25519KeyPair::from_seed_unchecked(&seed).expect("any 32 bytes are a seed");
        let id = PersonId(pair.public_key().as_ref().try_into().expect("32 bytes"));
        let mut hash = Sha256::new_with_prefix(b"ovid herd: the key for what is encrypted");
        hash.update(seed);
        Self {
            seed,
            id,
            pair: Arc::new(pair),
            box_secret: StaticSecret::from(<[u8; 32]>::from(hash.finalize())),
        }
    }

    /// The secret seed, for storing in a key file.
    pub(crate) fn seed(&self) -> [u8; 32] {
        self.seed
    }

    pub(crate) fn id(&self) -> PersonId {
        self.id
    }

    pub(crate) fn box_key(&self) -> BoxKey {
        BoxKey(PublicKey::from(&self.box_secret).to_bytes())
    }

    pub(crate) fn sign(&self, message: &[u8]) -> Signature {
        self.pair.sign(message).as_ref().try_into().expect("64 bytes")
    }

    /// The Diffie-Hellman secret that this user shares with the owner of `other`. Returns `None` if `other`
    /// is not a valid key.
    pub(crate) fn common_secret(&self, other: BoxKey) -> Option<[u8; 32]> {
        let shared = self.box_secret.diffie_hellman(&PublicKey::from(other.0));
        shared.was_contributory().then(|| shared.to_bytes())
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").field("id", &self.id).finish_non_exhaustive()
    }
}

/// Encodes bytes as lower-case base32.
pub(super) fn to_base32(bytes: &[u8]) -> String {
    letters().encode(bytes)
}

/// Decodes 32 bytes from base32, ignoring case.
pub(super) fn from_base32(text: &str) -> Option<[u8; 32]> {
    letters().decode(text.to_ascii_lowercase().as_bytes()).ok()?.try_into().ok()
}

/// Encodes the seed of an [`Identity`] as base32, for a key file.
pub fn seed_letters(seed: [u8; 32]) -> String {
    to_base32(&seed)
}

/// Decodes a seed from base32.
pub(crate) fn read_seed(letters: &str) -> Option<[u8; 32]> {
    from_base32(letters)
}

/// Base32 (RFC 4648) in lower case, without padding.
pub(super) fn letters() -> Encoding {
    let mut specification = Specification::new();
    specification.symbols.push_str("abcdefghijklmnopqrstuvwxyz234567");
    specification.encoding().expect("32 different symbols")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_determines_the_identity_and_its_signatures() {
        let [ann, ben] = [1, 2].map(|byte| Identity::of_seed([byte; 32]));
        assert_eq!(Identity::of_seed(ann.seed()).id(), ann.id());
        let signature = ann.sign(b"hello");
        assert!(ann.id().has_signed(b"hello", &signature));
        assert!(!ann.id().has_signed(b"hallo", &signature) && !ben.id().has_signed(b"hello", &signature));
    }

    #[test]
    fn only_two_users_can_compute_their_shared_secret() {
        let [ann, ben, eve] = [1, 2, 3].map(|byte| Identity::of_seed([byte; 32]));
        let common = ann.common_secret(ben.box_key());
        assert!(common.is_some());
        assert_eq!(common, ben.common_secret(ann.box_key()));
        assert_ne!(common, eve.common_secret(ben.box_key()));
        assert_eq!(ann.common_secret(BoxKey([0; 32])), None, "a key that gives everybody the same secret");
    }

    #[test]
    fn keys_survive_a_round_trip() {
        let ann = Identity::of_seed([1; 32]).id();
        let text = ann.to_string();
        assert_eq!((text.len(), text.parse(), text.to_uppercase().parse()), (KEY_LETTERS, Ok(ann), Ok(ann)));
        assert!(text.starts_with(&ann.mark()));
        for wrong in ["", "ann", &text[1..], &format!("{text}a"), &text.replace(&text[..1], "é")] {
            assert_eq!(wrong.parse::<PersonId>(), Err(KeyError));
        }
    }
}
