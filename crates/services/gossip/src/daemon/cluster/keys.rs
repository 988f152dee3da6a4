//! Packet encryption and replay protection. Each packet is sealed (encrypted and authenticated), and only its
//! intended receiver accepts it, at most once.
//!
//! Packets are sealed with AES-256-GCM. The layout is `[key hint and flags, 1 byte][sender, 8][sequence
//! number, 6][ciphertext][tag, 16]`.
//!
//! **Invariants.**
//! - No two packets use the same key and nonce. On every start, a member picks a random id. It seals with a
//!   key derived from the cluster key and that id. The nonce is the packet's sequence number.
//! - Replaying a packet has no effect. The receiver rejects a sequence number that it has already seen. The
//!   receiver's id is authenticated with the packet, so no other member can open the packet, nor can the
//!   receiver after a restart. The exception is `Hello`: any holder of the key can open it, but only replies
//!   to it and stores nothing.
//! - During key rotation a member has several keys. It seals with the primary key and opens with any key.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use thiserror::Error;

use super::MemberId;

/// A cluster's encryption key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key([u8; 32]);

/// The error for a string that is not a valid key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("a key must be 32 bytes in base64 (44 characters)")]
pub(crate) struct KeyError;

/// A cluster's keys. Never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Keyring {
    /// The first key is the primary key, which seals outgoing packets.
    keys: Vec<Key>,
    /// The hint of each key: a few bits in the packet header that tell the receiver which key to try.
    hints: Vec<u8>,
}

/// The transport of a packet. Each transport has its own sequence numbers, because packets on one transport
/// can arrive much later than packets on the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Way {
    Datagram,
    Stream,
}

/// The receiver that a packet is sealed for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Receiver {
    /// Anyone who has the key. Used only for `Hello`.
    Anyone,
    Member(MemberId),
}

/// Seals one member's outgoing packets.
pub(super) struct Sealer {
    own: MemberId,
    /// The primary key, which seals nearly all packets.
    first: Key,
    /// The primary key's hint and the AEAD key derived from it.
    sealing: (u8, LessSafeKey),
    datagrams: u64,
    streams: u64,
}

/// A decrypted and authenticated packet.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Opened<'p> {
    pub(super) sender: MemberId,
    pub(super) receiver: Receiver,
    pub(super) way: Way,
    pub(super) number: u64,
    /// The key that the packet was sealed with.
    pub(super) key: Key,
    pub(super) contents: &'p [u8],
}

/// A sliding window of the sequence numbers received from one sender.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReplayWindow {
    newest: u64,
    /// Bit `n` is set if sequence number `newest - n` has been received.
    seen: u128,
}

const TAG_BYTES: usize = 16;
const HEADER_BYTES: usize = 15;
const AAD_BYTES: usize = HEADER_BYTES + 8;
/// The number of bytes that sealing adds.
pub(super) const SEAL_BYTES: usize = HEADER_BYTES + TAG_BYTES;
/// The maximum number of keys in a keyring.
const KEYS_MAX: usize = 8;
/// The flags and the key hint in a packet's first byte.
const FOR_ANYONE: u8 = 0x80;
const BY_STREAM: u8 = 0x40;
const HINT: u8 = 0x3f;

impl Key {
    pub(crate) const fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    pub(crate) fn read(text: &str) -> Result<Self, KeyError> {
        let bytes = STANDARD.decode(text.trim()).map_err(|_| KeyError)?;
        bytes.try_into().map(Self).map_err(|_| KeyError)
    }

    /// The key in base64. Treat the result as a secret.
    pub(crate) fn to_text(self) -> String {
        STANDARD.encode(self.0)
    }

    pub(crate) const fn bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// A short identifier of the key that is safe to display.
    pub(crate) fn fingerprint(&self) -> String {
        let tag = self.derive(b"fingerprint");
        format!("{:08x}", u32::from_be_bytes([tag[0], tag[1], tag[2], tag[3]]))
    }

    /// Derives a subkey for `purpose`.
    pub(in crate::daemon) fn derived(&self, purpose: &[u8]) -> Self {
        Self(self.derive(purpose))
    }

    fn derive(&self, purpose: &[u8]) -> [u8; 32] {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), purpose);
        tag.as_ref().try_into().expect("a tag of SHA-256 has 32 bytes")
    }

    /// The AEAD key that `member` seals with.
    fn of(&self, member: MemberId) -> LessSafeKey {
        let mut purpose = *b"packets of ........";
        purpose[11..].copy_from_slice(&member.0.to_be_bytes());
        LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &self.derive(&purpose)).expect("32 bytes"))
    }

    /// The hint and the AEAD key that `own` seals with.
    fn sealing(&self, own: MemberId) -> (u8, LessSafeKey) {
        (self.hint(), self.of(own))
    }

    /// Decrypts and authenticates a packet's contents in place.
    fn open<'p>(
        &self,
        sender: MemberId,
        nonce: [u8; NONCE_LEN],
        aad: [u8; AAD_BYTES],
        sealed: &'p mut [u8],
    ) -> Option<&'p [u8]> {
        let nonce = Nonce::assume_unique_for_key(nonce);
        self.of(sender).open_in_place(nonce, Aad::from(aad), sealed).ok().map(|contents| &*contents)
    }

    /// A few bits that identify the key in each packet, so that the receiver rarely has to try several keys.
    fn hint(&self) -> u8 {
        self.derive(b"hint")[0] & HINT
    }
}

impl fmt::Debug for Key {
    /// Omits the key material.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.fingerprint())
    }
}

impl Keyring {
    pub(crate) fn new(first: Key, others: impl IntoIterator<Item = Key>) -> Self {
        let mut keys = vec![first];
        for key in others {
            if !keys.contains(&key) && keys.len() < KEYS_MAX {
                keys.push(key);
            }
        }
        let hints = keys.iter().map(Key::hint).collect();
        Self { keys, hints }
    }

    /// The primary key, which seals outgoing packets.
    pub(crate) fn first(&self) -> Key {
        self.keys[0]
    }

    pub(crate) fn keys(&self) -> &[Key] {
        &self.keys
    }

    /// Opens a packet addressed to `own`. Returns `None` if it is for another member, was tampered with, or
    /// is malformed.
    pub(super) fn open<'p>(&self, own: MemberId, packet: &'p mut [u8]) -> Option<Opened<'p>> {
        let (header, _) = packet.split_first_chunk::<HEADER_BYTES>()?;
        let header = *header;
        let receiver = if header[0] & FOR_ANYONE == 0 { Receiver::Member(own) } else { Receiver::Anyone };
        let way = if header[0] & BY_STREAM == 0 { Way::Datagram } else { Way::Stream };
        let sender = MemberId(u64::from_be_bytes(header[1..9].try_into().expect("eight bytes")));
        let (nonce, aad) = (nonce_of(&header), aad_of(&header, receiver));
        let hinted = || {
            let keys = self.keys.iter().zip(&self.hints);
            keys.filter(|(_, hint)| **hint == header[0] & HINT).map(|(key, _)| key)
        };
        // A failed in-place decryption destroys the packet. If several keys have the packet's hint, try each
        // on a copy first.
        let key = if hinted().nth(1).is_none() {
            hinted().next()?
        } else {
            hinted()
                .find(|key| key.open(sender, nonce, aad, &mut packet[HEADER_BYTES..].to_vec()).is_some())?
        };
        let contents = key.open(sender, nonce, aad, &mut packet[HEADER_BYTES..])?;
        let mut number = [0; 8];
        number[2..].copy_from_slice(&header[9..]);
        Some(Opened { sender, receiver, way, number: u64::from_be_bytes(number), key: *key, contents })
    }
}

impl Sealer {
    pub(super) fn new(own: MemberId, keyring: &Keyring) -> Self {
        let first = keyring.first();
        Self { own, first, sealing: first.sealing(own), datagrams: 0, streams: 0 }
    }

    /// Switches to the keyring's primary key.
    pub(super) fn use_keys(&mut self, keyring: &Keyring) {
        self.first = keyring.first();
        self.sealing = self.first.sealing(self.own);
    }

    /// The sequence number of the next datagram.
    pub(super) fn next_datagram(&self) -> u64 {
        self.datagrams + 1
    }

    pub(super) fn seal(&mut self, key: Key, receiver: Receiver, way: Way, contents: &[u8]) -> Vec<u8> {
        let (bit, number) = match way {
            Way::Datagram => (0, &mut self.datagrams),
            Way::Stream => (BY_STREAM, &mut self.streams),
        };
        *number += 1;
        let mut header = [0; HEADER_BYTES];
        let other = (key != self.first).then(|| key.sealing(self.own));
        let (hint, sealing) = other.as_ref().unwrap_or(&self.sealing);
        header[0] = hint | bit | if receiver == Receiver::Anyone { FOR_ANYONE } else { 0 };
        header[1..9].copy_from_slice(&self.own.0.to_be_bytes());
        header[9..].copy_from_slice(&number.to_be_bytes()[2..]);
        let mut packet = Vec::with_capacity(contents.len() + SEAL_BYTES);
        packet.extend_from_slice(&header);
        packet.extend_from_slice(contents);
        let nonce = Nonce::assume_unique_for_key(nonce_of(&header));
        let aad = Aad::from(aad_of(&header, receiver));
        let tag = sealing
            .seal_in_place_separate_tag(nonce, aad, &mut packet[HEADER_BYTES..])
            .expect("packets are shorter than 64 GiB");
        packet.extend_from_slice(tag.as_ref());
        packet
    }
}

impl fmt::Debug for Sealer {
    /// Omits the key material.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sealer").field("own", &self.own).finish_non_exhaustive()
    }
}

fn nonce_of(header: &[u8; HEADER_BYTES]) -> [u8; NONCE_LEN] {
    let mut nonce = [0; NONCE_LEN];
    nonce[0] = header[0] & BY_STREAM;
    nonce[6..].copy_from_slice(&header[9..]);
    nonce
}

/// The additional authenticated data: the header, plus the receiver's id, which is not transmitted.
fn aad_of(header: &[u8; HEADER_BYTES], receiver: Receiver) -> [u8; AAD_BYTES] {
    let receiver = if let Receiver::Member(id) = receiver { id.0 } else { 0 };
    let mut aad = [0; AAD_BYTES];
    aad[..HEADER_BYTES].copy_from_slice(header);
    aad[HEADER_BYTES..].copy_from_slice(&receiver.to_be_bytes());
    aad
}

impl ReplayWindow {
    /// Records a sequence number and returns whether it is new. Numbers older than the window count as
    /// replays.
    pub(super) fn accept(&mut self, number: u64) -> bool {
        if number > self.newest {
            let shift = u32::try_from(number - self.newest).unwrap_or(u32::MAX);
            self.seen = self.seen.checked_shl(shift).unwrap_or(0) | 1;
            self.newest = number;
            return true;
        }
        let bit = u32::try_from(self.newest - number).ok().and_then(|age| 1_u128.checked_shl(age));
        let is_new = bit.is_some_and(|bit| self.seen & bit == 0);
        self.seen |= bit.unwrap_or(0);
        is_new
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ANNA: MemberId = MemberId(1);
    const BERTA: MemberId = MemberId(2);

    fn key(byte: u8) -> Key {
        Key::new([byte; 32])
    }

    fn ring(first: u8, others: &[u8]) -> Keyring {
        Keyring::new(key(first), others.iter().copied().map(key))
    }

    #[test]
    fn only_the_receiver_can_open_a_packet() {
        let keys = ring(1, &[]);
        let packet = Sealer::new(ANNA, &keys).seal(key(1), Receiver::Member(BERTA), Way::Datagram, b"hello");
        assert_eq!(packet.len(), 5 + SEAL_BYTES);
        let mut copy = packet.clone();
        let opened = keys.open(BERTA, &mut copy).expect("valid");
        assert_eq!((opened.sender, opened.number, opened.contents), (ANNA, 1, &b"hello"[..]));
        assert_eq!(keys.open(MemberId(3), &mut packet.clone()), None, "another member");
        assert_eq!(ring(2, &[]).open(BERTA, &mut packet.clone()), None, "another key");
    }

    #[test]
    fn members_can_communicate_during_key_rotation() {
        let (old, both, new) = (ring(1, &[2]), ring(2, &[1]), ring(2, &[]));
        for (sender, receiver) in [(&old, &both), (&both, &old), (&both, &new), (&new, &both)] {
            let mut packet =
                Sealer::new(ANNA, sender).seal(sender.first(), Receiver::Anyone, Way::Stream, b"x");
            assert_eq!(receiver.open(BERTA, &mut packet).expect("valid").contents, b"x");
        }
        let mut sealer = Sealer::new(ANNA, &old);
        sealer.use_keys(&new);
        assert!(
            new.open(BERTA, &mut sealer.seal(new.first(), Receiver::Anyone, Way::Datagram, b"x")).is_some()
        );
    }

    #[test]
    fn packets_are_opened_if_two_keys_have_the_same_hint() {
        let same = (2..=255).find(|other| key(*other).hint() == key(1).hint()).expect("there are 64 hints");
        let both = ring(1, &[same]);
        for byte in [1, same] {
            let mut packet = Sealer::new(ANNA, &both).seal(key(byte), Receiver::Anyone, Way::Datagram, b"x");
            let opened = both.open(BERTA, &mut packet).expect("valid");
            assert_eq!((opened.key, opened.contents), (key(byte), &b"x"[..]));
        }
    }

    #[test]
    fn keys_round_trip_as_text_and_are_hidden_in_debug_output() {
        assert_eq!(Key::read(&format!(" {}\n", key(7).to_text())), Ok(key(7)));
        for text in ["", "abc", "AAAA"] {
            assert_eq!(Key::read(text), Err(KeyError));
        }
        assert!(!format!("{:?}", ring(7, &[])).contains(&key(7).to_text()));
    }

    proptest! {
        #[test]
        fn a_tampered_packet_is_rejected(contents: Vec<u8>, at: prop::sample::Index, by in 1u8..) {
            let keys = ring(1, &[2]);
            let mut packet = Sealer::new(ANNA, &keys).seal(key(1), Receiver::Member(BERTA), Way::Datagram, &contents);
            let at = at.index(packet.len());
            packet[at] ^= by;
            prop_assert_eq!(keys.open(BERTA, &mut packet), None);
        }

        #[test]
        fn any_bytes_are_refused(mut bytes: Vec<u8>) {
            prop_assert_eq!(ring(1, &[]).open(BERTA, &mut bytes), None);
        }

        #[test]
        fn every_number_is_accepted_once(numbers in prop::collection::vec(1u64..200, 0..300)) {
            let mut window = ReplayWindow::default();
            let mut accepted = std::collections::BTreeSet::new();
            for number in numbers {
                let newest = accepted.last().copied().unwrap_or(0);
                let is_new = !accepted.contains(&number) && number + 128 > newest;
                prop_assert_eq!(window.accept(number), is_new, "{}", number);
                if is_new {
                    accepted.insert(number);
                }
            }
        }
    }
}
