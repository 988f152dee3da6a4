//! The encryption of a link, with AES-256-GCM.
//!
//! Each side first sends a random nonce in the clear. The key for each direction is derived from the cluster
//! key and both nonces, and frames are numbered, so a frame that is replayed, reordered or moved to another
//! connection fails to decrypt.

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use crate::daemon::Key;

/// The start of a link's first frame, which distinguishes it from a gossip packet on the same port.
const MAGIC: &[u8] = b"ovid voter link 1";

/// One direction of a link.
pub(super) struct Cipher {
    key: LessSafeKey,
    frames: u64,
}

/// The dialler's first frame. It names the cluster key by its fingerprint.
pub(super) fn greeting(key: Key, nonce: &[u8; 32]) -> Vec<u8> {
    [MAGIC, nonce, key.fingerprint().as_bytes()].concat()
}

pub(super) fn is_greeting(frame: &[u8]) -> bool {
    frame.starts_with(MAGIC)
}

/// The key and the nonce in a greeting. `None` if the key is not among `keys`.
pub(super) fn read_greeting(frame: &[u8], keys: &[Key]) -> Option<(Key, [u8; 32])> {
    let (nonce, fingerprint) = frame.strip_prefix(MAGIC)?.split_first_chunk()?;
    Some((*keys.iter().find(|key| key.fingerprint().as_bytes() == fingerprint)?, *nonce))
}

impl Cipher {
    /// The ciphers for the frames that the dialler sends and that the acceptor sends, in that order.
    pub(super) fn pair(key: Key, of_dialler: &[u8; 32], of_acceptor: &[u8; 32]) -> [Self; 2] {
        [0, 1].map(|direction| {
            let derived = key.derived(&[MAGIC, &[direction], of_dialler, of_acceptor].concat());
            Self {
                key: LessSafeKey::new(UnboundKey::new(&AES_256_GCM, derived.bytes()).expect("32 bytes")),
                frames: 0,
            }
        })
    }

    /// Encrypts `bytes` from `start` on, and appends the tag.
    pub(super) fn seal(&mut self, bytes: &mut Vec<u8>, start: usize) {
        let nonce = self.next_nonce();
        let tag = self.key.seal_in_place_separate_tag(nonce, Aad::empty(), &mut bytes[start..]);
        bytes.extend_from_slice(tag.expect("frames are shorter than 64 GiB").as_ref());
    }

    pub(super) fn open(&mut self, frame: &[u8]) -> Option<Vec<u8>> {
        let (nonce, mut bytes) = (self.next_nonce(), frame.to_vec());
        let len = self.key.open_in_place(nonce, Aad::empty(), &mut bytes).ok()?.len();
        bytes.truncate(len);
        Some(bytes)
    }

    fn next_nonce(&mut self) -> Nonce {
        self.frames += 1;
        let mut nonce = [0; NONCE_LEN];
        nonce[4..].copy_from_slice(&self.frames.to_be_bytes());
        Nonce::assume_unique_for_key(nonce)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_opens_only_once_and_only_on_its_own_connection_and_direction() {
        let key = Key::new([1; 32]);
        let pair = |nonce| Cipher::pair(key, &[2; 32], &[nonce; 32]);
        let mut frame = b"secret".to_vec();
        pair(3)[0].seal(&mut frame, 0);
        assert!(!frame.starts_with(b"secret"));
        let [mut same, mut reverse] = pair(3);
        assert_eq!(same.open(&frame).as_deref(), Some(&b"secret"[..]));
        assert_eq!([same.open(&frame), reverse.open(&frame), pair(4)[0].open(&frame)], [None, None, None]);
        assert_eq!(read_greeting(&greeting(key, &[2; 32]), &[Key::new([9; 32])]), None);
    }
}
