//! Authenticated encryption with a secret that several machines share.
//!
//! **Nonces.** ChaCha20-Poly1305 must never reuse a nonce with the same key, and machines that share a key
//! cannot share a counter. Each plaintext is therefore encrypted with its own subkey, derived from the secret
//! and a 24-byte salt that precedes the ciphertext. The salt is a keyed hash of fresh random bytes and the
//! plaintext. Even if a machine's random bytes repeat, for example after the machine is restored from a
//! snapshot, the salt repeats only for the same plaintext.

use std::fmt;

use bytes::Bytes;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;

use crate::groups::group::GroupRef;
use crate::groups::person::Identity;
use crate::groups::relay::Slot;

const SALT_BYTES: usize = 24;
/// The bytes that encryption adds to a plaintext.
pub(super) const OVERHEAD: usize = SALT_BYTES + 16;

/// Encrypts the control traffic of a private or direct group: settings, presence and requests. Anyone who was
/// ever invited can decrypt it.
#[derive(Clone)]
pub(crate) struct Envelope(Secret);

impl fmt::Debug for Envelope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Envelope")
    }
}

/// A 32-byte secret from which subkeys are derived.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Secret(pub [u8; 32]);

impl Envelope {
    /// Returns `None` for a public group.
    pub(crate) fn of(group: &GroupRef) -> Option<Self> {
        group.secret().map(|secret| Self::of_secret(secret.0))
    }

    pub(in crate::groups) fn of_secret(secret: [u8; 32]) -> Self {
        Self(Secret(secret).derive(b"envelope", &[]))
    }

    /// A keyed hash, which reveals neither the secret nor the data.
    pub(in crate::groups) fn hash(&self, purpose: &[u8], data: &[u8]) -> [u8; 32] {
        self.0.derive(purpose, &[data]).0
    }

    /// The key pair for subscribing to the relay topic that belongs to this secret.
    pub(in crate::groups) fn topic_key(&self) -> Identity {
        Identity::of_seed(self.hash(b"topic", b""))
    }

    /// The slot of an item at a relay. Items with a lower `rank` are delivered first.
    pub(in crate::groups) fn slot(&self, rank: u8, item: &[u8]) -> Slot {
        let mut slot: [u8; 16] = *self.hash(b"slot", item).first_chunk().expect("a hash has 32 bytes");
        slot[0] = rank;
        Slot(slot)
    }

    pub(crate) fn seal(&self, content: &[u8], fresh: [u8; 32]) -> Bytes {
        self.0.seal(b"", content, fresh).into()
    }

    /// Returns `None` if the data was not encrypted for this group.
    pub(crate) fn open(&self, sealed: &[u8]) -> Option<Bytes> {
        self.0.open(b"", sealed).map(Bytes::from)
    }
}

impl Secret {
    /// Derives a subkey for `purpose` with a one-way function. The parts are concatenated, so all except the
    /// last must have a fixed length for a given purpose.
    pub(super) fn derive(&self, purpose: &[u8], parts: &[&[u8]]) -> Self {
        let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, &self.0));
        context.update(b"ovid herd ");
        context.update(purpose);
        context.update(b"\0");
        for part in parts {
            context.update(part);
        }
        Self(context.sign().as_ref().try_into().expect("32 bytes"))
    }

    /// Encrypts `text`, with `context` as associated data. Decryption needs the same `context`.
    pub(super) fn seal(&self, context: &[u8], text: &[u8], fresh: [u8; 32]) -> Vec<u8> {
        let hash = self.derive(b"salt", &[&fresh, text]);
        let mut sealed = hash.0[..SALT_BYTES].to_vec();
        sealed.extend(self.derive(b"text", &[&sealed]).seal_once(context, text));
        sealed
    }

    pub(super) fn open(&self, context: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let (salt, sealed) = sealed.split_at_checked(SALT_BYTES)?;
        self.derive(b"text", &[salt]).open_once(context, sealed)
    }

    /// Encrypts with a fixed nonce, so the secret must not encrypt anything else.
    pub(super) fn seal_once(&self, context: &[u8], text: &[u8]) -> Vec<u8> {
        let mut sealed = text.to_vec();
        let nonce = Nonce::assume_unique_for_key([0; NONCE_LEN]);
        let result = self.cipher().seal_in_place_append_tag(nonce, Aad::from(context), &mut sealed);
        result.expect("a text is much shorter than 256 GiB");
        sealed
    }

    pub(super) fn open_once(&self, context: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let mut text = sealed.to_vec();
        let nonce = Nonce::assume_unique_for_key([0; NONCE_LEN]);
        let len = self.cipher().open_in_place(nonce, Aad::from(context), &mut text).ok()?.len();
        text.truncate(len);
        Some(text)
    }

    fn cipher(&self) -> LessSafeKey {
        LessSafeKey::new(
            UnboundKey::new(&CHACHA20_POLY1305, &self.0).expect("the cipher's keys have 32 bytes"),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decryption_needs_the_same_secret_and_context() {
        let secret = Secret([1; 32]);
        let sealed = secret.seal(b"ann", b"hello", [7; 32]);
        assert_eq!(sealed.len(), b"hello".len() + OVERHEAD);
        assert_eq!(secret.open(b"ann", &sealed).as_deref(), Some(b"hello".as_slice()));
        assert_eq!(secret.open(b"ben", &sealed), None);
        assert_eq!(Secret([2; 32]).open(b"ann", &sealed), None);
        for place in 0..sealed.len() {
            let mut damaged = sealed.clone();
            damaged[place] ^= 1;
            assert_eq!(secret.open(b"ann", &damaged), None);
            assert_eq!(secret.open(b"ann", &sealed[..place]), None);
        }
    }

    #[test]
    fn repeated_random_bytes_do_not_repeat_a_key_for_another_text() {
        let secret = Secret([1; 32]);
        let [one, other] = [b"hello", b"hallo"].map(|text| secret.seal(b"", text, [7; 32]));
        assert_ne!(one[..SALT_BYTES], other[..SALT_BYTES]);
    }
}
