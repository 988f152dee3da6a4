//! The payload of log entries: records of the service, and entries of the log itself.

use bytes::{BufMut, Bytes, BytesMut};
use ovid_agent::WireError;
use ovid_agent::wire::{NUMBER_BYTES_MAX, put_number};

use super::codec::{Encoded, Fixed, Reader, Rest, encoded};
use super::membership::Membership;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Payload {
    /// A no-op: the first entry of a leadership, which commits those before it (Raft, section 8).
    Nothing,
    /// A record of a service.
    Record {
        /// The session of the member that proposed it.
        session: u64,
        /// Counted from 1 in each session.
        number: u64,
        record: Bytes,
    },
    /// Opens a session for a member. The index of this entry is the session's number.
    Open {
        /// By this the member recognises its own session.
        nonce: u64,
    },
    /// The membership from this entry on.
    Members(Membership),
    /// Gives a number to a log that began without one.
    Log(u64),
}

encoded! {
    enum Payload {
        0 => Nothing,
        RECORD => Record { session, number, record as Rest },
        2 => Open { nonce as Fixed },
        MEMBERS => Members(members),
        4 => Log(number as Fixed),
    }
}

const RECORD: u8 = 1;
const MEMBERS: u8 = 3;

impl Payload {
    /// Decodes an entry; the record shares its bytes.
    pub(super) fn decode(entry: &Bytes) -> Result<Self, WireError> {
        Reader::new(entry).read_all()
    }

    /// The membership, if this entry sets one. Cheap for all other entries.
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

/// Encodes records. Their bytes are split off from one buffer, to save an allocation for each.
#[derive(Debug, Default)]
pub(super) struct Chunk {
    bytes: BytesMut,
}

const CHUNK_BYTES: usize = 64 * 1024;
/// The longest header of a record: its kind and two numbers.
const HEADER_BYTES: usize = 1 + 2 * NUMBER_BYTES_MAX;

impl Chunk {
    pub(super) fn record(&mut self, session: u64, number: u64, record: &[u8]) -> Bytes {
        let wanted = HEADER_BYTES + record.len();
        if self.bytes.capacity() < wanted {
            // The rest of the old buffer is dropped: growing it would copy it.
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
    fn entries_come_back_as_they_were_written() {
        let record = Payload::Record { session: 7, number: u64::MAX, record: Bytes::from_static(b"put a 1") };
        let members = Payload::Members(Membership::of_voters(["a", "b"]));
        for payload in [Payload::Nothing, record, Payload::Open { nonce: 5 }, members] {
            let bytes = payload.to_bytes();
            assert_eq!(Payload::members(&bytes).is_some(), matches!(payload, Payload::Members(_)));
            assert_eq!(Payload::decode(&bytes), Ok(payload));
        }
    }

    #[test]
    fn records_share_memory_until_it_is_used_up() {
        let mut chunk = Chunk::default();
        let long = vec![7; 3 * CHUNK_BYTES];
        for (number, record) in [b"a".as_slice(), &long, b"b"].into_iter().enumerate() {
            let bytes = chunk.record(1, number as u64, record);
            let read = Payload::decode(&bytes).unwrap();
            let record = Bytes::copy_from_slice(record);
            assert_eq!(read, Payload::Record { session: 1, number: number as u64, record });
        }
    }

    #[test]
    fn what_is_no_entry_is_an_error() {
        for bytes in [&b""[..], b"\x09", b"\x01\xff", b"\x02abc", b"\x00x"] {
            assert!(Payload::decode(&Bytes::copy_from_slice(bytes)).is_err(), "{bytes:?}");
        }
    }
}
