//! The payload of a log entry: either a service record or one of Raft's internal entries.

use bytes::{BufMut, Bytes, BytesMut};
use ovid_agent::WireError;
use ovid_agent::wire::{NUMBER_BYTES_MAX, put_number};

use super::codec::{Encoded, Fixed, Reader, Rest, encoded};
use super::membership::Membership;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Payload {
    /// A no-op. Each leader appends one at the start of its term, to commit the entries of earlier terms
    /// (Raft, section 8).
    NoOp,
    /// A record proposed by a service.
    Record {
        /// The client session of the member that proposed it. Sessions deduplicate retransmitted records.
        session: u64,
        /// The record's sequence number within its session, starting at 1.
        number: u64,
        record: Bytes,
    },
    /// Opens a session for a member. The index of this entry becomes the session ID.
    Open {
        /// Lets the requesting member recognise its own session.
        nonce: u64,
    },
    /// A new membership, which takes effect from this entry on.
    Members(Membership),
    /// Assigns an ID to a log that was created without one.
    Log(u64),
}

encoded! {
    enum Payload {
        0 => NoOp,
        RECORD => Record { session, number, record as Rest },
        2 => Open { nonce as Fixed },
        MEMBERS => Members(members),
        4 => Log(number as Fixed),
    }
}

/// The session of the records that are audits. No session has this ID, so earlier versions skip them.
pub(super) const AUDIT_SESSION: u64 = 0;
const RECORD: u8 = 1;
const MEMBERS: u8 = 3;

impl Payload {
    /// Decodes an entry without copying its record.
    pub(super) fn decode(entry: &Bytes) -> Result<Self, WireError> {
        Reader::new(entry).read_all()
    }

    /// Returns the membership if this entry sets one. Other entries are not decoded, so this is cheap.
    pub(super) fn members(entry: &Bytes) -> Option<Membership> {
        match entry.first() {
            Some(&MEMBERS) => match Self::decode(entry) {
                Ok(Self::Members(members)) => Some(members),
                _ => None,
            },
            _ => None,
        }
    }

    pub(super) fn to_bytes(&self) -> Bytes {
        self.encoded().into()
    }
}

/// Encodes records into slices of a shared buffer, to avoid an allocation per record.
#[derive(Debug, Default)]
pub(super) struct RecordEncoder {
    bytes: BytesMut,
}

const CHUNK_BYTES: usize = 64 * 1024;
/// The maximum size of a record's header: the tag, the session ID and the sequence number.
const HEADER_BYTES: usize = 1 + 2 * NUMBER_BYTES_MAX;

impl RecordEncoder {
    pub(super) fn record(&mut self, session: u64, number: u64, record: &[u8]) -> Bytes {
        let wanted = HEADER_BYTES + record.len();
        if self.bytes.capacity() < wanted {
            // Discard the rest of the old buffer, because growing it would copy it.
            self.bytes = BytesMut::with_capacity(wanted.max(CHUNK_BYTES));
        }
        self.bytes.put_u8(RECORD);
        for number in [session, number] {
            put_number(number, |byte| self.bytes.put_u8(byte));
        }
        self.bytes.put_slice(record);
        self.bytes.split().freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_round_trip() {
        let record = Payload::Record { session: 7, number: u64::MAX, record: Bytes::from_static(b"put a 1") };
        let members = Payload::Members(Membership::of_voters(["a", "b"]));
        for payload in [Payload::NoOp, record, Payload::Open { nonce: 5 }, members] {
            let bytes = payload.to_bytes();
            assert_eq!(Payload::members(&bytes).is_some(), matches!(payload, Payload::Members(_)));
            assert_eq!(Payload::decode(&bytes), Ok(payload));
        }
    }

    #[test]
    fn records_of_any_size_can_be_encoded_into_the_shared_buffer() {
        let mut encoder = RecordEncoder::default();
        let long = vec![7; 3 * CHUNK_BYTES];
        for (number, record) in [b"a".as_slice(), &long, b"b"].into_iter().enumerate() {
            let bytes = encoder.record(1, number as u64, record);
            let read = Payload::decode(&bytes).unwrap();
            let record = Bytes::copy_from_slice(record);
            assert_eq!(read, Payload::Record { session: 1, number: number as u64, record });
        }
    }

    #[test]
    fn malformed_entries_are_rejected() {
        for bytes in [&b""[..], b"\x09", b"\x01\xff", b"\x02abc", b"\x00x"] {
            assert!(Payload::decode(&Bytes::copy_from_slice(bytes)).is_err(), "{bytes:?}");
        }
    }
}
