//! The format of the messages in the stream, and the state that every member derives from them.
//!
//! A member opens a new session each time it starts. The session's records form a byte stream, in which each
//! record has a length prefix. Like a TCP segment, a message carries a range of that byte stream together
//! with its offset. Bytes are accepted only if they continue the byte stream without a gap. So duplicate and
//! late messages are harmless, and a record may span several messages. JetStream's own deduplication is not
//! used, because it covers only a limited time window and does not preserve order when a message is lost.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use ovid_agent::codec::{Encoded, Fixed, Reader, Rest, encoded};
use ovid_agent::{Index, Term, WireError};

use crate::raft::RECORD_BYTES_MAX;

/// A message in the stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Publication {
    /// The log ID, or 0 if the publisher has not seen the log start yet.
    pub(super) log: u64,
    pub(super) session: u64,
    /// A per-session counter that makes every message unique.
    pub(super) serial: u64,
    pub(super) body: Body,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Body {
    /// Opens a session, provided that `replaces` is the ID of the member's current session (0 if it has
    /// none). Without this condition, a late `Open` from an earlier run of the member could end the current
    /// session. The first `Open` in a stream starts the log.
    Open {
        member: String,
        service: String,
        replaces: u64,
    },
    Data {
        offset: u64,
        bytes: Bytes,
    },
    /// Makes `member` the leader, provided that `term` is the next term.
    Lead {
        term: Term,
        member: String,
    },
}

encoded! { struct Publication { log as Fixed, session as Fixed, serial, body } }
encoded! {
    enum Body {
        1 => Open { member, service, replaces as Fixed },
        2 => Data { offset, bytes as Rest },
        3 => Lead { term, member },
    }
}

/// The state after applying all messages up to `position`. It is stored with the snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct State {
    /// The log ID, which is the ID of the log's first session. It is 0 until the log has started.
    pub(super) log: u64,
    pub(super) service: String,
    /// The sequence number of the last message.
    pub(super) position: Index,
    /// The CRC-32 of the last message. `digest` is a running CRC-32 over the checksums of all messages.
    pub(super) checksum: u32,
    pub(super) digest: u32,
    pub(super) records: Index,
    pub(super) term: Term,
    pub(super) leader: Option<String>,
    /// The latest session of each member.
    pub(super) sessions: BTreeMap<String, Session>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Session {
    pub(super) id: u64,
    /// The number of bytes accepted from this session.
    pub(super) offset: u64,
    /// The received prefix of an incomplete record.
    unfinished: Vec<u8>,
}

encoded! { struct State { log as Fixed, service, position, checksum, digest, records, term, leader, sessions } }
encoded! { struct Session { id as Fixed, offset, unfinished } }

impl State {
    /// Applies the next message. Calls `commit` for each record whose last byte is in this message.
    pub(super) fn apply(&mut self, message: &Bytes, mut commit: impl FnMut(Index, Bytes)) {
        self.position.0 += 1;
        self.checksum = crc32fast::hash(message);
        self.digest = crc32fast::hash([self.digest, self.checksum].map(u32::to_be_bytes).as_flattened());
        let Ok(Publication { log, session, body, .. }) = decode(message) else { return };
        match body {
            _ if log != self.log => {}
            Body::Open { member, service, replaces } if replaces == self.session_of(&member) => {
                if self.log == 0 {
                    (self.log, self.service) = (session, service);
                }
                self.leader.take_if(|leader| *leader == member);
                self.sessions.insert(member, Session { id: session, ..Session::default() });
            }
            Body::Data { offset, bytes } => {
                let Some(session) = self.sessions.values_mut().find(|known| known.id == session) else {
                    return;
                };
                session.receive(offset, &bytes, |record| {
                    self.records.0 += 1;
                    commit(self.records, record);
                });
            }
            Body::Lead { term, member }
                if term == self.term.next() && self.sessions.contains_key(&member) =>
            {
                (self.term, self.leader) = (term, Some(member));
            }
            Body::Open { .. } | Body::Lead { .. } => {}
        }
    }

    /// Returns the ID of the member's current session, or 0 if it has none.
    pub(super) fn session_of(&self, member: &str) -> u64 {
        self.sessions.get(member).map_or(0, |session| session.id)
    }
}

impl Session {
    fn receive(&mut self, offset: u64, bytes: &Bytes, mut commit: impl FnMut(Bytes)) {
        let known = self.offset.checked_sub(offset).and_then(|known| usize::try_from(known).ok());
        let Some(known) = known.filter(|known| *known < bytes.len()) else { return };
        let mut rest = bytes.slice(known..);
        self.offset += rest.len() as u64;
        if !self.unfinished.is_empty() {
            self.unfinished.extend_from_slice(&rest);
            rest = std::mem::take(&mut self.unfinished).into();
        }
        while let Some(length) = rest.first_chunk().map(|length| u32::from_be_bytes(*length) as usize) {
            if length > RECORD_BYTES_MAX {
                rest.advance(LENGTH_BYTES);
            } else if rest.len() >= LENGTH_BYTES + length {
                rest.advance(LENGTH_BYTES);
                commit(rest.split_to(length));
            } else {
                break;
            }
        }
        if !rest.is_empty() {
            self.unfinished = rest.into();
        }
    }
}

/// Appends a length-prefixed record to a session's byte stream.
pub(super) fn put_record(record: &[u8], bytes: &mut BytesMut) {
    bytes.put_u32(u32::try_from(record.len()).expect("longer records are refused"));
    bytes.put_slice(record);
}

/// Appends padding, which is encoded as a length that no record can have.
pub(super) fn put_padding(bytes: &mut BytesMut) {
    bytes.put_u32(u32::MAX);
}

/// Encodes a [`Publication`] or a [`State`], prefixed with the magic bytes and the format version.
pub(super) fn encode(value: &impl Encoded) -> Vec<u8> {
    let mut bytes = (MAGIC, FORMAT_VERSION).encoded();
    value.put(&mut bytes);
    bytes
}

pub(super) fn decode<T: Encoded>(bytes: &Bytes) -> Result<T, WireError> {
    let mut reader = Reader::new(bytes);
    if reader.read::<([u8; 5], u8)>()? != (MAGIC, FORMAT_VERSION) {
        return Err(WireError::new("an unknown format"));
    }
    reader.read_all()
}

/// Whether `bytes` has a newer format version than this build supports. Unlike other undecodable messages,
/// such a message must not be skipped, because its records would be lost.
pub(super) fn is_newer(bytes: &[u8]) -> bool {
    bytes.strip_prefix(&MAGIC).and_then(<[u8]>::first).is_some_and(|form| *form > FORMAT_VERSION)
}

const MAGIC: [u8; 5] = *b"\0ovid";
const FORMAT_VERSION: u8 = 1;
const LENGTH_BYTES: usize = 4;
/// An upper bound on the size of a message's header, which is everything but the session bytes that it
/// carries.
pub(super) const HEADER_BYTES_MAX: usize = 64;
pub(super) const MESSAGE_BYTES_MAX: usize = 256 * 1024;

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn apply(state: &mut State, session: u64, body: Body) -> Vec<Bytes> {
        let (message, mut records) = (Publication { log: state.log, session, serial: 0, body }, Vec::new());
        state.apply(&encode(&message).into(), |_, record| records.push(record));
        records
    }

    fn open(member: &str, replaces: u64) -> Body {
        Body::Open { member: member.to_owned(), service: "kvs".to_owned(), replaces }
    }

    proptest! {
        #[test]
        fn records_are_applied_once_and_in_order_whichever_segments_arrive(
            records in vec(vec(any::<u8>(), 0..30), 1..8),
            pieces in vec((0..200_usize, 0..60_usize), 0..60),
        ) {
            let mut all = BytesMut::new();
            for record in &records {
                put_record(record, &mut all);
                put_padding(&mut all);
            }
            let (all, mut state, mut applied) = (all.freeze(), State::default(), Vec::new());
            apply(&mut state, 7, open("a", 0));
            for (from, length) in pieces.into_iter().chain([(0, all.len())]) {
                let from = from % all.len();
                let bytes = all.slice(from..all.len().min(from + length));
                applied.extend(apply(&mut state, 7, Body::Data { offset: from as u64, bytes }));
                state = decode(&encode(&state).into()).unwrap();
            }
            prop_assert_eq!(applied, records);
        }
    }

    #[test]
    fn late_messages_do_not_change_sessions_or_the_leader() {
        let mut state = State::default();
        let lead = |member: &str| Body::Lead { term: Term(1), member: member.to_owned() };
        for (session, body) in [(1, open("a", 0)), (3, open("a", 1)), (4, open("b", 0)), (3, lead("a"))] {
            apply(&mut state, session, body);
        }
        let data = Body::Data { offset: 0, bytes: Bytes::from_static(b"\0\0\0\x01x") };
        for (session, body) in [(1, open("a", 0)), (2, open("a", 1)), (4, lead("b")), (1, data)] {
            assert!(apply(&mut state, session, body).is_empty());
        }
        assert_eq!((state.log, state.session_of("a"), state.leader.as_deref()), (1, 3, Some("a")));
    }

    #[test]
    fn the_stored_message_format_is_stable() {
        let messages: [&[u8]; 3] = [
            b"\0ovid\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x07\x01\x01\x01a\x03kvs\0\0\0\0\0\0\0\0",
            b"\0ovid\x01\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x07\x02\x02\0\0\0\0\x02hi",
            b"\0ovid\x01\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x07\x03\x03\x01\x01a",
        ];
        let (mut state, mut records) = (State::default(), Vec::new());
        for message in messages {
            state.apply(&Bytes::from_static(message), |index, record| records.push((index, record)));
        }
        assert_eq!((records, state.leader.as_deref()), (vec![(Index(1), "hi".into())], Some("a")));
        assert!(is_newer(b"\0ovid\x02") && !is_newer(messages[0]));
    }
}
