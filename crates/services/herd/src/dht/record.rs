//! A record is a value under a key, signed by its publisher.
//!
//! A newer record with the same key, publisher and slot replaces the older one. The signature covers the
//! publication time and the lifetime, so a node that forwards a record can neither change nor extend it. A
//! record with an empty value is a tombstone: it withdraws the previous record and lives as long as that
//! record would have.

use std::time::Duration;

use bytes::Bytes;
use ovid_agent::codec::{Encoded, encoded};

use super::id::Id;
use super::keys::{KeyChecker, NodeKey, PublicKey, Signature};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) publisher: PublicKey,
    /// Distinguishes the values that one publisher has under the same key.
    pub(super) slot: u8,
    /// The publication time in Unix milliseconds. The newest record wins.
    pub(super) published_ms: u64,
    pub(super) lifetime_s: u64,
    /// Empty if the value is withdrawn.
    pub(super) value: Bytes,
    pub(super) signature: Signature,
}

encoded! { struct Record { publisher, slot, published_ms, lifetime_s, value, signature } }

/// The maximum size of a value, chosen so that its record fits into a response.
pub(crate) const VALUE_BYTES_MAX: usize = 512;
/// How many values a publisher can have under one key.
pub(crate) const SLOTS: u8 = 8;
/// The maximum lifetime of a record.
pub(crate) const LIFETIME_MAX: Duration = Duration::from_hours(24);
/// The tolerated clock skew between nodes.
const CLOCK_SKEW: Duration = Duration::from_secs(300);

impl Record {
    pub(super) fn new(
        key: Id,
        slot: u8,
        value: Bytes,
        published_ms: u64,
        lifetime: Duration,
        by: &NodeKey,
    ) -> Self {
        let lifetime_s = lifetime.as_secs();
        let mut record =
            Self { publisher: by.public(), slot, published_ms, lifetime_s, value, signature: [0; 64] };
        record.signature = by.sign(&record.signed_part(key));
        record
    }

    /// Validates the record and returns its remaining lifetime at `unix_ms`, or `None` if it is invalid or
    /// expired. The signature is verified last, because that is expensive.
    pub(super) fn remaining(&self, key: Id, unix_ms: u64, checker: KeyChecker) -> Option<Duration> {
        let lifetime = Duration::from_secs(self.lifetime_s);
        let is_right = self.slot < SLOTS && self.value.len() <= VALUE_BYTES_MAX && lifetime <= LIFETIME_MAX;
        let ahead = Duration::from_millis(self.published_ms.saturating_sub(unix_ms));
        let age = Duration::from_millis(unix_ms.saturating_sub(self.published_ms));
        let remaining =
            lifetime.checked_sub(age).filter(|left| !left.is_zero() && is_right && ahead <= CLOCK_SKEW)?;
        let is_signed = checker.id_of(self.publisher).is_some()
            && checker.is_signed(self.publisher, &self.signed_part(key), &self.signature);
        is_signed.then_some(remaining)
    }

    /// The bytes that the signature covers. They start with a domain separator, because the node's key also
    /// signs other data.
    fn signed_part(&self, key: Id) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(80 + self.value.len());
        bytes.extend_from_slice(b"ovid dht record");
        bytes.extend_from_slice(&key.to_bytes());
        self.slot.put(&mut bytes);
        self.published_ms.put(&mut bytes);
        self.lifetime_s.put(&mut bytes);
        bytes.extend_from_slice(&self.value);
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dht::keys::Scheme;

    const KEY: Id = Id::ZERO;
    const HOUR: Duration = Duration::from_secs(3600);
    const NOW_MS: u64 = 1_700_000_000_000;
    const CHECKER: KeyChecker = KeyChecker { scheme: Scheme::Ed25519, puzzle_bits: 0 };

    fn record() -> Record {
        let anna = NodeKey::of_seed([1; 32]);
        Record::new(KEY, 3, Bytes::from_static(b"10.0.0.1:7946"), NOW_MS, HOUR, &anna)
    }

    #[test]
    fn a_record_expires_after_its_signed_lifetime() {
        let remaining = |ms| record().remaining(KEY, NOW_MS + ms, CHECKER);
        assert_eq!(remaining(0), Some(HOUR));
        assert_eq!(remaining(3_599_000), Some(Duration::from_secs(1)));
        assert_eq!(remaining(3_600_000), None);
        assert_eq!(record().remaining(KEY, NOW_MS - 299_000, CHECKER), Some(HOUR));
        assert_eq!(
            record().remaining(KEY, NOW_MS - 301_000, CHECKER),
            None,
            "the record is dated in the future"
        );
    }

    #[test]
    fn nobody_else_can_change_prolong_or_move_a_record() {
        let changes: [fn(&mut Record); 5] = [
            |record| record.value = Bytes::from_static(b"10.0.0.2:7946"),
            |record| record.lifetime_s += 1,
            |record| record.published_ms += 1,
            |record| record.slot += 1,
            |record| record.publisher = NodeKey::of_seed([2; 32]).public(),
        ];
        for change in changes {
            let mut forged = record();
            change(&mut forged);
            assert_eq!(forged.remaining(KEY, NOW_MS, CHECKER), None, "{forged:?}");
        }
        assert_eq!(record().remaining(Id::of("other", b"key"), NOW_MS, CHECKER), None);
    }
}
