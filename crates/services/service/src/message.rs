//! The messages between gateways and replicas. `Batch` and `Tick` are also the records of the log, so their
//! encoding must never change.

use std::sync::Arc;

use bytes::Bytes;
use ovid_agent::codec::{Encoded, Fixed, Reader, encoded};
use ovid_agent::hash::{fnv, sample};
use ovid_agent::wire::take_number;
use ovid_agent::{Outcome, Port, Routed, Wire, WireError};

/// Each message starts with its tag and its call ID. In a request, the key follows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    Batch(Batch),
    /// Applies the scheduled commands of a key that are due. Its call ID is 0.
    Tick {
        call: u64,
        key: Arc<str>,
        stamp: Stamp,
    },
    Query(Query),
    /// One response per command of a batch. The list is empty if the responses were dropped when the key
    /// moved to another shard.
    Replies {
        call: u64,
        responses: Vec<Response>,
    },
    Answer {
        call: u64,
        key: Arc<str>,
        response: Response,
    },
}

/// Commands for one key from one gateway.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The gateway's session ID plus `number`.
    pub(crate) call: u64,
    pub(crate) key: Arc<str>,
    pub(crate) number: u64,
    /// The gateway will never resend a batch with a number below this one.
    pub(crate) floor: u64,
    /// The batch for the same key that must be applied first.
    pub(crate) after: Option<u64>,
    /// How long to keep the replies to commands with an idempotency key.
    pub(crate) idempotency_ms: u64,
    pub(crate) commands: Vec<Command>,
    pub(crate) stamp: Stamp,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    pub json: String,
    pub idempotency_key: Option<Arc<str>>,
}

/// What a replica requires before it proposes a command. A replica refuses whole batches, so the commands of
/// a batch have the same needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Needs {
    pub(crate) version: u8,
    pub(crate) space: bool,
}

impl Needs {
    pub fn of<S: crate::StateMachine>(command: &S::Command) -> Self {
        Self { version: S::version_of(command), space: S::needs_space(command) }
    }
}

/// The metadata that a replica adds to a record before proposing it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    pub(crate) unix_ms: u64,
    pub(crate) version: u8,
    /// `replica` identifies the incarnation of the proposing replica. `front` is the peer ID by which that
    /// replica knows the front that awaits the response.
    pub(crate) replica: u64,
    pub(crate) front: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Query {
    pub(crate) call: u64,
    pub(crate) key: Arc<str>,
    pub(crate) json: String,
    pub is_stale: bool,
    /// While the answer has this entity tag, the replica holds it back, for at most `wait_ms`.
    pub(crate) etag: Option<u64>,
    pub(crate) wait_ms: u64,
}

/// An HTTP status code and a body. With status 200 the body is the reply as JSON; otherwise it is an error
/// message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    pub status: u32,
    pub body: Bytes,
}

encoded! {
    enum Message {
        1 "commands" => Batch(batch),
        2 "tick" => Tick { call as Fixed, key, stamp },
        3 "query" => Query(query),
        4 "replies" => Replies { call as Fixed, responses },
        5 "answer" => Answer { call as Fixed, key, response },
    }
}
encoded! { struct Batch { call as Fixed, key, number, floor, after, idempotency_ms, commands, stamp } }
encoded! { struct Command { json, idempotency_key } }
encoded! { struct Stamp { unix_ms, version, replica as Fixed, front } }
encoded! { struct Query { call as Fixed, key, json, is_stale, etag, wait_ms } }
encoded! { struct Response { status, body } }

impl Message {
    pub(crate) fn route(&self) -> Routed<&str> {
        match self {
            Self::Batch(Batch { call, key, .. })
            | Self::Tick { call, key, .. }
            | Self::Query(Query { call, key, .. }) => Routed::Request { key: Some(key), call: *call },
            Self::Replies { call, .. } | Self::Answer { call, .. } => {
                Routed::Answer { call: *call, outcome: Outcome::Final }
            }
        }
    }

    /// Like [`Self::route`], without decoding the whole message.
    pub(crate) fn route_bytes(bytes: &[u8]) -> Option<Routed<&str>> {
        let (tag, rest) = bytes.split_first()?;
        let call = Reader::copying(rest).word().ok()?;
        let mut rest = &rest[size_of::<u64>()..];
        match tag {
            1..=3 => {
                let len = usize::try_from(take_number(&mut rest).ok()?).ok()?;
                Some(Routed::Request { key: Some(str::from_utf8(rest.get(..len)?).ok()?), call })
            }
            4 | 5 => Some(Routed::Answer { call, outcome: Outcome::Final }),
            _ => None,
        }
    }
}

impl Wire for Message {
    fn encode(&self, bytes: &mut Vec<u8>) {
        let payload = match self {
            Self::Batch(batch) => {
                batch.key.len() + batch.commands.iter().map(|it| it.json.len()).sum::<usize>()
            }
            _ => 0,
        };
        bytes.reserve(payload + 64);
        self.put(bytes);
    }

    fn decode(_: Port, bytes: &[u8]) -> Result<Self, WireError> {
        Reader::copying(bytes).read_all()
    }

    fn decode_shared(_: Port, bytes: Bytes) -> Result<Self, WireError> {
        Reader::new(&bytes).read_all()
    }

    fn kind(&self) -> &'static str {
        self.kind_name()
    }
}

impl Batch {
    pub(crate) fn session(&self) -> u64 {
        self.call.wrapping_sub(self.number)
    }
}

impl Query {
    /// Creates a query. A long poll waits as long as the answer has the entity tag `etag`.
    pub fn new(key: Arc<str>, json: String, is_stale: bool, etag: Option<u64>) -> Self {
        Self { call: 0, key, json, is_stale, etag, wait_ms: 0 }
    }
}

impl Response {
    /// Serializes a reply, unless it is longer than `bytes_max`.
    pub fn of(reply: &impl serde::Serialize, bytes_max: usize) -> Self {
        Self::of_json(serde_json::to_vec(reply), bytes_max)
    }

    pub(crate) fn of_json(json: serde_json::Result<Vec<u8>>, bytes_max: usize) -> Self {
        match json {
            // Sessions keep the reply, so it must not hold on to spare capacity.
            Ok(json) if json.len() <= bytes_max.min(128) => {
                Self { status: 200, body: Bytes::copy_from_slice(&json) }
            }
            Ok(json) if json.len() <= bytes_max => Self { status: 200, body: json.into() },
            Ok(json) => {
                let why =
                    format!("the request was executed, but its reply of {} bytes is too long", json.len());
                Self::error(500, why)
            }
            Err(error) => {
                Self::error(500, format!("the request was executed, but its reply is not JSON: {error}"))
            }
        }
    }

    pub(crate) fn error(status: u32, why: impl Into<String>) -> Self {
        Self { status, body: why.into().into() }
    }

    pub fn is_ok(&self) -> bool {
        self.status == 200
    }

    pub fn text(&self) -> &str {
        str::from_utf8(&self.body).unwrap_or_default()
    }

    /// The entity tag, a hash of the body. It is the same on every replica and shard.
    pub fn etag(&self) -> u64 {
        // Only the gossip daemon has longer answers. They start with an index that changes with them.
        if self.body.len() > REPLY_BYTES_MAX { sample(&self.body) } else { fnv(self.text()) }
    }
}

/// The start of the error for a request that not every replica understands.
pub(crate) const OTHER_VERSION: &str = "a replica runs another version of the service";
/// The limit for a request body.
pub(crate) const REQUEST_BYTES_MAX: usize = 512 * 1024;
/// The size limit for all replies to one batch together. It is also the default limit for the answer to a
/// query.
pub(crate) const REPLY_BYTES_MAX: usize = 2 * 1024 * 1024;
