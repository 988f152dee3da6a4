//! The messages between the gateways of the client port and the store. A write is also its own log record, so
//! the encoding of a [`Request`] must never change. These records need feature level [`LEVEL`].

use bytes::Bytes;
use ovid_agent::codec::{Encoded, Fixed, Reader, encoded};
use ovid_agent::{Outcome, Port, Routed, Wire, WireError};

use crate::message::KvsMessage;

/// The feature level that adds the client port.
pub(crate) const LEVEL: u8 = 2;
/// The number of writes that a gateway can have in flight.
pub(crate) const SLOTS_MAX: u32 = 1024;

/// Any message or record of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// From or to a client of the text commands. It is JSON, which never starts with a byte above 127.
    Text(KvsMessage),
    Http(HttpMessage),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HttpMessage {
    Request(Request),
    /// `shards` is the total number of shards after the sender's latest migration, which may still be in
    /// progress.
    Reply {
        call: u64,
        reply: Reply,
        shards: u32,
    },
    /// The log record that enables Consul's indexes. The store tracks them for all later writes.
    StartIndexes,
    /// The record that ends a restored log. All later indexes are higher than this one.
    LeapIndexes(u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The call id: the sum of the gateway's random ID and the request's sequence number.
    pub call: u64,
    /// Whether the request concerns all keys of one shard that start with `key`.
    pub is_prefix: bool,
    pub key: String,
    pub action: Action,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// A gateway has at most one write in flight in each slot.
    Write { number: u64, slot: u32, change: Change },
    /// Reads the entries, or continues a listing at the key `from`.
    Read { is_stale: bool, with_values: bool, from: Option<String> },
    /// Waits up to `hold_ms` until the index of the entries differs from `index`.
    Watch { is_stale: bool, index: u64, hold_ms: u64 },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Put {
        value: Bytes,
        flags: u64,
        cas: Option<u64>,
    },
    Delete {
        cas: Option<u64>,
    },
    /// Logged in place of a put that is refused for lack of space (see `quota`).
    Refuse,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Written(Verdict),
    /// One page of results. `next` is the key at which the listing continues. Only the first page has an
    /// `index`.
    Found {
        index: u64,
        items: Vec<Item>,
        next: Option<String>,
    },
    Watched {
        has_changed: bool,
    },
    /// The shard cannot serve the request yet, for this reason.
    NotReady(String),
    /// This replica's log has failed. A write may still take effect.
    Failed(String),
    /// Like `Found`, for a stale read from a replica that is not the leader.
    FoundStale {
        index: u64,
        items: Vec<Item>,
        next: Option<String>,
        age_ms: u64,
        has_leader: bool,
    },
}

/// The result of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Applied,
    /// The key's index differs from `cas`.
    Conflict,
    Full,
}

/// A key with its value and indexes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    pub key: String,
    pub value: Bytes,
    pub flags: u64,
    pub created: u64,
    pub modified: u64,
}

encoded! {
    enum HttpMessage {
        0x81 => Request(request),
        0x82 => Reply { call as Fixed, reply, shards },
        0x83 => StartIndexes,
        0x84 => LeapIndexes(above),
    }
}
encoded! { struct Request { call as Fixed, is_prefix, key, action } }
encoded! {
    enum Action {
        1 "write" => Write { number, slot, change },
        2 "read" => Read { is_stale, with_values, from },
        3 "watch" => Watch { is_stale, index, hold_ms },
    }
}
encoded! { enum Change { 1 => Put { value, flags, cas }, 2 => Delete { cas }, 3 => Refuse } }
encoded! {
    enum Reply {
        1 "written" => Written(verdict),
        2 "found" => Found { index, items, next },
        3 "watched" => Watched { has_changed },
        4 "not-ready" => NotReady(why),
        5 "failed" => Failed(why),
        6 "found-stale" => FoundStale { index, items, next, age_ms, has_leader },
    }
}
encoded! { enum Verdict { 1 => Applied, 2 => Conflict, 3 => Full } }
encoded! { struct Item { key, value, flags, created, modified } }

impl Item {
    /// The cost of copying and encoding the item, for a [`Budget`](ovid_agent::budget::Budget).
    pub(crate) fn cost(&self) -> usize {
        1 + (self.key.len() + self.value.len()) / 200
    }
}

impl Wire for Message {
    fn encode(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Text(message) => message.encode(bytes),
            Self::Http(message) => message.put(bytes),
        }
    }

    fn decode(port: Port, bytes: &[u8]) -> Result<Self, WireError> {
        if bytes.first().is_none_or(u8::is_ascii) {
            return KvsMessage::decode(port, bytes).map(Self::Text);
        }
        Reader::copying(bytes).read_all().map(Self::Http)
    }

    fn kind(&self) -> &'static str {
        match self {
            Self::Text(message) => Wire::kind(message),
            Self::Http(HttpMessage::Request(request)) => request.action.kind_name(),
            Self::Http(HttpMessage::Reply { reply, .. }) => reply.kind_name(),
            Self::Http(HttpMessage::StartIndexes) => "start-indexes",
            Self::Http(HttpMessage::LeapIndexes(_)) => "leap-indexes",
        }
    }
}

impl From<Request> for Message {
    fn from(request: Request) -> Self {
        Self::Http(HttpMessage::Request(request))
    }
}

impl HttpMessage {
    pub(crate) fn route(&self) -> Routed<&str> {
        match self {
            Self::Request(Request { call, is_prefix, key, .. }) => {
                Routed::Request { key: (!is_prefix).then_some(key), call: *call }
            }
            Self::Reply { call, reply: Reply::Failed(_), .. } => {
                Routed::Answer { call: *call, outcome: Outcome::Unknown }
            }
            Self::Reply { call, .. } => Routed::Answer { call: *call, outcome: Outcome::Final },
            Self::StartIndexes | Self::LeapIndexes(_) => Routed::Other,
        }
    }

    /// Like [`Self::route`], but reads only the start of an encoded request or reply.
    pub(crate) fn route_bytes(bytes: &[u8]) -> Option<Routed<&str>> {
        let mut reader = Reader::copying(bytes);
        match (reader.byte().ok()?, reader.word().ok()?, reader.byte().ok()?) {
            (0x81, call, 0) => {
                let len = usize::try_from(reader.number().ok()?).ok()?;
                let rest: &[u8] = reader.slice();
                Some(Routed::Request { key: Some(str::from_utf8(rest.get(..len)?).ok()?), call })
            }
            (0x82, call, 1..=4 | 6) => Some(Routed::Answer { call, outcome: Outcome::Final }),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn records_keep_their_encoding() {
        let write = |is_prefix, change| {
            let action = Action::Write { number: 5, slot: 6, change };
            HttpMessage::Request(Request { call: 7, is_prefix, key: "k".into(), action }).encoded()
        };
        let head = |is_prefix| [0x81, 0, 0, 0, 0, 0, 0, 0, 7, is_prefix, 1, b'k', 1, 5, 0, 0, 0, 6];
        let put = Change::Put { value: "v".into(), flags: 8, cas: Some(9) };
        assert_eq!(write(false, put), [&head(0)[..], &[1, 1, b'v', 8, 1, 9]].concat());
        assert_eq!(write(true, Change::Delete { cas: None }), [&head(1)[..], &[2, 0]].concat());
        assert_eq!(write(false, Change::Refuse), [&head(0)[..], &[3]].concat());
        assert_eq!(HttpMessage::StartIndexes.encoded(), [0x83]);
        assert_eq!(HttpMessage::LeapIndexes(5).encoded(), [0x84, 5]);
    }

    proptest! {
        #[test]
        fn the_fast_path_routes_like_a_full_decode(call: u64, key: String) {
            let action = Action::Watch { is_stale: false, index: 1, hold_ms: 1 };
            let request = |is_prefix| {
                HttpMessage::Request(Request { call, is_prefix, key: key.clone(), action: action.clone() })
            };
            let reply = |reply| HttpMessage::Reply { call, reply, shards: 1 };
            for (message, is_quick) in [
                (request(false), true),
                (request(true), false),
                (reply(Reply::Written(Verdict::Full)), true),
                (reply(Reply::NotReady(key.clone())), true),
                (reply(Reply::Failed(key.clone())), false),
            ] {
                let bytes = message.encoded();
                prop_assert_eq!(HttpMessage::route_bytes(&bytes), is_quick.then(|| message.route()));
                prop_assert_eq!(Message::decode(Port(1), &bytes), Ok(Message::Http(message)));
            }
        }
    }
}
