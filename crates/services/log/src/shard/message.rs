//! The control messages between shards and [fronts](crate::front), and the log records of a move. A front is
//! a proxy between clients and shards, and a move is a migration of keys to new shards. The prefix [`MARK`]
//! distinguishes these messages and records from the service's own.

use bytes::Bytes;
use ovid_agent::codec::{Encoded, Fixed, Reader, encoded};
use ovid_agent::{AgentBytes, Key, Port, Wire, WireError};

/// A message to or from a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShardMessage<M> {
    Service(M),
    Control(Control),
}

/// A message between a shard and a front. Shards are numbered from 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Control {
    /// Subscribes a front to `Status` messages. Only the leader replies immediately, but every member reports
    /// later changes.
    Probe,
    Status {
        shard: u32,
        leads: bool,
        progress: Progress,
    },
    /// Redirects the request `call`, which was not applied here, to `shard`.
    Moved {
        call: u64,
        key: Key,
        shard: u32,
    },
    /// Starts a move from `from` to `to` shards. Sent only after all earlier moves have finished.
    Begin {
        from: u32,
        to: u32,
    },
    Parcel(Parcel),
    /// Acknowledges that a parcel is committed.
    Receipt {
        source: u32,
        target: u32,
        batch: u64,
    },
}

/// A shard's progress in its last move. Later states compare as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Progress {
    /// The number of shards after the move.
    pub to: u32,
    /// The number of shards before the move. Equal to `to` if the shard has never moved keys.
    pub from: u32,
    pub finished: bool,
}

/// The keys of one batch that go to one new shard. A move hands keys over one batch at a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parcel {
    pub source: u32,
    pub target: u32,
    /// The source shard's batch number, which keeps counting across moves.
    pub batch: u64,
    pub exported: Bytes,
}

/// The limits of a batch. They are stored in the log, so that all members of the shard put the same keys into
/// each batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchSize {
    /// The maximum number of keys to examine, whether or not they move.
    pub keys: usize,
    /// The maximum total size of the keys that move. A single key may exceed it.
    pub bytes: usize,
}

/// A step of a move in a shard's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Record {
    Begin {
        from: u32,
        to: u32,
        size: BatchSize,
    },
    /// All parcels of this batch are committed at their targets.
    Advance {
        batch: u64,
    },
    Import(Parcel),
    /// Like `Advance`, but also records the first key after the batch (`None` for the last batch). A later
    /// version of the service may compute different key sizes. When it replays the log, it would otherwise
    /// end the batch at a different key.
    AdvanceTo {
        batch: u64,
        end: Option<String>,
    },
}

encoded! {
    enum Control {
        1 "probe" => Probe,
        2 "shard-status" => Status { shard, leads, progress },
        3 "moved" => Moved { call as Fixed, key, shard },
        4 "begin-move" => Begin { from, to },
        5 "parcel" => Parcel(parcel),
        6 "receipt" => Receipt { source, target, batch },
    }
}
encoded! {
    enum Record {
        1 => Begin { from, to, size },
        2 => Advance { batch },
        3 => Import(parcel),
        4 => AdvanceTo { batch, end },
    }
}
encoded! { struct Progress { to, from, finished } }
encoded! { struct Parcel { source, target, batch, exported } }
encoded! { struct BatchSize { keys, bytes } }

impl Progress {
    /// Whether this shard may start a move from `from` to `to` shards: its last move has finished, and this
    /// move is new.
    pub(crate) fn may_begin(self, from: u32, to: u32) -> bool {
        self.finished && self.to <= from && from < to
    }
}

impl Parcel {
    pub(super) fn receipt(&self) -> Control {
        Control::Receipt { source: self.source, target: self.target, batch: self.batch }
    }
}

impl Control {
    /// Decodes a control message. Returns `None` if the bytes belong to the service.
    pub(crate) fn of_bytes(bytes: &[u8]) -> Option<Result<Self, WireError>> {
        unmarked(bytes)
    }

    pub fn to_bytes(&self) -> AgentBytes {
        AgentBytes { kind: self.kind_name(), bytes: marked(self).into() }
    }
}

impl<M: Wire> Wire for ShardMessage<M> {
    fn encode(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Service(message) => message.encode(bytes),
            Self::Control(control) => {
                bytes.extend_from_slice(MARK);
                control.put(bytes);
            }
        }
    }

    fn decode(port: Port, bytes: &[u8]) -> Result<Self, WireError> {
        match unmarked(bytes) {
            Some(control) => control.map(Self::Control),
            None => M::decode(port, bytes).map(Self::Service),
        }
    }

    fn kind(&self) -> &'static str {
        match self {
            Self::Service(message) => message.kind(),
            Self::Control(control) => control.kind_name(),
        }
    }
}

pub(super) fn marked(value: &impl Encoded) -> Vec<u8> {
    let mut bytes = MARK.to_vec();
    value.put(&mut bytes);
    bytes
}

pub(super) fn unmarked<T: Encoded>(bytes: &[u8]) -> Option<Result<T, WireError>> {
    bytes.strip_prefix(MARK).map(|rest| Reader::copying(rest).read_all())
}

/// The prefix of control messages and records. It is invalid UTF-8, so no text starts with it. It is also the
/// key of the shard's own snapshot row.
pub const MARK: &[u8] = b"\xffshard";
