//! Packet encryption in the protocol of gossiperl, an older gossip daemon: AES-256-CBC, with the
//! initialisation vector (IV) at the start of the packet.
//!
//! ovid improves on gossiperl in two ways:
//! - gossiperl cannot detect tampering, so ovid daemons append an HMAC that other ovid daemons verify. This
//!   is compatible because gossiperl ignores everything after the first Thrift struct in a packet.
//! - gossiperl switches keys immediately, which cuts off members that still have the old key. In ovid, an old
//!   key stays valid for [`OVERLAP`].

use std::fmt;
use std::time::Duration;

use aes::Aes256;
use cbc::cipher::block_padding::{NoPadding, Pkcs7};
use cbc::cipher::{BlockModeDecrypt, BlockModeEncrypt, InnerIvInit, KeyInit as _};
use hmac::{Hmac, Mac};
use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use sha2::{Digest, Sha256};

/// How long the previous key and secret stay valid after a change.
pub(crate) const OVERLAP: Duration = Duration::from_hours(1);

/// The maximum UDP payload.
pub(crate) const PACKET_BYTES_MAX: usize = 65_507;

const IV_BYTES: usize = 16;
/// The length of the MAC that follows a packet's Thrift struct.
pub(super) const MAC_BYTES: usize = 16;
/// The maximum number of keys, including the newest.
const KEYS_MAX: usize = 4;

/// A key's sequence number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyId(u32);

/// The keys of an overlay.
#[derive(Debug)]
pub(crate) struct Keyring {
    /// Ordered from oldest to newest.
    keys: Vec<Key>,
}

struct Key {
    id: KeyId,
    text: String,
    cipher: Aes256,
    /// The HMAC key for packets between ovid daemons.
    signing: Hmac<Sha256>,
    until: Option<Time>,
}

impl fmt::Debug for Key {
    /// Omits the key material.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Key").field("id", &self.id).field("until", &self.until).finish_non_exhaustive()
    }
}

/// A decrypted packet.
#[derive(Debug)]
pub(crate) struct Opened<T> {
    pub content: T,
    pub key: KeyId,
    /// Whether the packet has a valid MAC, which means that it is from an ovid daemon and has not been
    /// modified.
    pub is_signed: bool,
}

impl Keyring {
    pub(crate) fn new(text: &str) -> Self {
        Self { keys: vec![Key::new(KeyId(0), text)] }
    }

    /// Switches to a new key. Older keys stay valid for [`OVERLAP`].
    pub(crate) fn change(&mut self, now: Time, text: &str) {
        let newest = self.newest_key();
        if newest.text == text {
            return;
        }
        let id = KeyId(newest.id.0 + 1);
        for key in &mut self.keys {
            key.until.get_or_insert(now + OVERLAP);
        }
        self.keys.push(Key::new(id, text));
        if self.keys.len() > KEYS_MAX {
            self.keys.remove(0);
        }
    }

    pub(crate) fn newest(&self) -> KeyId {
        self.newest_key().id
    }

    /// All valid keys, newest first.
    pub(crate) fn valid(&self, now: Time) -> Vec<KeyId> {
        self.keys.iter().rev().filter(|key| key.is_valid(now)).map(|key| key.id).collect()
    }

    /// Encrypts `content` with `key`, or with the newest key if `key` has been dropped.
    pub(crate) fn seal(
        &self,
        key: KeyId,
        iv: [u8; IV_BYTES],
        mut content: Vec<u8>,
        is_signed: bool,
    ) -> Vec<u8> {
        let key = self.keys.iter().find(|known| known.id == key).unwrap_or_else(|| self.newest_key());
        if is_signed {
            let mac = key.mac(&content);
            content.extend_from_slice(&mac);
        }
        let mut packet = iv.to_vec();
        let sealing = cbc::Encryptor::inner_iv_init(key.cipher.clone(), &iv.into());
        packet.extend(sealing.encrypt_padded_vec::<Pkcs7>(&content));
        packet
    }

    /// Tries each valid key until `read` can parse the plaintext. `read` also returns the number of bytes
    /// that it consumed.
    pub(crate) fn open<T>(
        &self,
        now: Time,
        packet: &[u8],
        read: impl Fn(&[u8]) -> Option<(T, usize)>,
    ) -> Option<Opened<T>> {
        let (iv, sealed) = packet.split_first_chunk::<IV_BYTES>()?;
        if sealed.is_empty() || !sealed.len().is_multiple_of(IV_BYTES) {
            return None;
        }
        self.keys.iter().rev().filter(|key| key.is_valid(now)).find_map(|key| {
            let opening = cbc::Decryptor::inner_iv_init(key.cipher.clone(), &(*iv).into());
            // Leave the padding in place and unchecked, because each client library pads differently and
            // `read` stops before the padding.
            let plain = opening.decrypt_padded_vec::<NoPadding>(sealed).ok()?;
            let (content, length) = read(&plain)?;
            let (read, rest) = plain.split_at(length);
            let is_signed = rest.get(..MAC_BYTES).is_some_and(|mac| key.verify_mac(read, mac));
            Some(Opened { content, key: key.id, is_signed })
        })
    }

    fn newest_key(&self) -> &Key {
        self.keys.last().expect("a keyring is never empty")
    }
}

impl Key {
    fn new(id: KeyId, text: &str) -> Self {
        let key = Sha256::digest(text);
        let signing = Sha256::new().chain_update("ovid: codes of packets").chain_update(text).finalize();
        Self {
            id,
            text: text.to_owned(),
            cipher: Aes256::new(&key),
            signing: <Hmac<Sha256>>::new_from_slice(&signing).expect("a key of any length will do"),
            until: None,
        }
    }

    fn is_valid(&self, now: Time) -> bool {
        self.until.is_none_or(|until| now < until)
    }

    fn mac(&self, content: &[u8]) -> [u8; MAC_BYTES] {
        let mac = self.signing.clone().chain_update(content).finalize().into_bytes();
        *mac.first_chunk().expect("a hash has 32 bytes")
    }

    fn verify_mac(&self, content: &[u8], mac: &[u8]) -> bool {
        self.signing.clone().chain_update(content).verify_truncated_left(mac).is_ok()
    }
}

/// Generates unpredictable, unique values: IVs, message ids and tokens.
pub(crate) struct Nonces {
    secret: Hmac<Sha256>,
    /// A value that differs on every start of the daemon, so that the generated values stay unique even if
    /// the secret is reused.
    start: u64,
    used: u64,
}

impl fmt::Debug for Nonces {
    /// Omits the secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Nonces").field("used", &self.used).finish_non_exhaustive()
    }
}

impl Nonces {
    pub(crate) fn new(secret: &[u8; 32], rng: &mut Rng) -> Self {
        let secret = <Hmac<Sha256>>::new_from_slice(secret).expect("a key of any length will do");
        Self { secret, start: rng.number(), used: 0 }
    }

    /// The next 128-bit value.
    pub(crate) fn bytes(&mut self) -> [u8; IV_BYTES] {
        self.used += 1;
        let input = self.secret.clone().chain_update(self.start.to_be_bytes());
        let hash = input.chain_update(self.used.to_be_bytes()).finalize().into_bytes();
        *hash.first_chunk().expect("a hash has 32 bytes")
    }

    /// A random (version 4) UUID, the format of gossiperl's ids and tokens.
    pub(crate) fn uuid(&mut self) -> String {
        let mut bytes = self.bytes();
        bytes[6] = bytes[6] & 0x0f | 0x40;
        bytes[8] = bytes[8] & 0x3f | 0x80;
        let hex = format!("{:032x}", u128::from_be_bytes(bytes));
        let parts = [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]];
        parts.join("-")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT: Time = Time::ZERO;

    fn whole(bytes: &[u8]) -> Option<(Vec<u8>, usize)> {
        bytes.starts_with(b"hello").then(|| (b"hello".to_vec(), 5))
    }

    fn nonces() -> Nonces {
        Nonces::new(&[7; 32], &mut Rng::new(1))
    }

    #[test]
    fn a_gossiperl_packet_can_be_opened() {
        // Generated with OpenSSL: aes-256-cbc, key SHA-256("thekey"), a zero IV, and "hello" zero-padded as
        // gossiperl does.
        let packet = [&[0; 16][..], &GOSSIPERL_CIPHERTEXT].concat();
        let opened = Keyring::new("thekey").open(AT, &packet, whole).expect("the key is right");
        assert_eq!((opened.content, opened.is_signed), (b"hello".to_vec(), false));
        assert!(Keyring::new("other").open(AT, &packet, whole).is_none());
    }

    const GOSSIPERL_CIPHERTEXT: [u8; 32] = [
        104, 74, 236, 254, 204, 163, 194, 63, 77, 143, 178, 211, 91, 60, 0, 154, 203, 195, 132, 152, 4, 237,
        169, 216, 250, 154, 201, 34, 128, 104, 184, 137,
    ];

    #[test]
    fn a_changed_packet_loses_its_signature() {
        let ring = Keyring::new("key");
        let packet = ring.seal(ring.newest(), nonces().bytes(), b"hello".to_vec(), true);
        assert!(ring.open(AT, &packet, whole).unwrap().is_signed);
        for at in 0..packet.len() {
            let mut changed = packet.clone();
            changed[at] ^= 1;
            assert!(!ring.open(AT, &changed, whole).is_some_and(|opened| opened.is_signed), "byte {at}");
        }
    }

    #[test]
    fn a_former_key_is_valid_for_a_while() {
        let (mut ring, mut nonces) = (Keyring::new("old"), nonces());
        let old = ring.newest();
        ring.change(AT, "new");
        ring.change(AT, "new");
        let packet = ring.seal(old, nonces.bytes(), b"hello".to_vec(), false);
        let late = AT + OVERLAP;
        assert_eq!(ring.open(AT, &packet, whole).map(|opened| opened.key), Some(old));
        assert_eq!(ring.valid(AT), [ring.newest(), old]);
        assert!(ring.open(late, &packet, whole).is_none());
        assert_eq!(ring.valid(late), [ring.newest()]);
    }

    #[test]
    fn ids_are_random_uuids() {
        let mut nonces = nonces();
        let (one, other) = (nonces.uuid(), nonces.uuid());
        assert_ne!(one, other);
        assert_eq!((one.len(), &one[14..15]), (36, "4"));
        assert!("89ab".contains(&one[19..20]));
    }

    #[test]
    fn rubbish_opens_nothing() {
        let ring = Keyring::new("key");
        for length in [0, 15, 16, 17, 32, 33] {
            assert!(ring.open(AT, &vec![9; length], whole).is_none(), "{length}");
        }
    }
}
