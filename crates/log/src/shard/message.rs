//! The messages between shards and fronts, and the records of a move. They travel among those of the service, and
//! begin with [`MARK`].

use bytes::Bytes;
use ovid_agent::codec::{Encoded, Fixed, Reader, encoded};
use ovid_agent::{AgentBytes, Key, Port, Wire, WireError};

/// A message to or from a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShardMessage<M> {
    Service(M),
    Control(Control),
}

/// A message between a shard and a front. Shards are counted from 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Control {
    /// A front asks for a `Status`: now if the member leads, and whenever that changes.
    Probe,
    Status {
        shard: u32,
        leads: bool,
        progress: Progress,
    },
    /// The request `call` was not applied here, and belongs to `shard`.
    Moved {
        call: u64,
        key: Key,
        shard: u32,
    },
    /// All keys are in their places among `from` shards, and are to be divided among `to`.
    Begin {
        from: u32,
        to: u32,
    },
    Parcel(Parcel),
    /// The parcel is committed.
    Receipt {
        source: u32,
        target: u32,
        batch: u64,
    },
}

/// How far a shard is with its last move. Later states compare greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Progress {
    /// The number of shards after the move.
    pub to: u32,
    /// The number before it; the same as `to` if the shard has made none.
    pub from: u32,
    pub finished: bool,
}

/// The keys of one batch that go to one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parcel {
    pub source: u32,
    pub target: u32,
    /// Counts the batches of the source, over all its moves.
    pub batch: u64,
    pub exported: Bytes,
}

/// The limits of a batch. They stand in the log, so that all members freeze the same keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchSize {
    /// The keys that are examined, whether they move or not.
    pub keys: usize,
    /// The bytes of the keys that move. A single key may have more.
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
    }
}
encoded! { struct Progress { to, from, finished } }
encoded! { struct Parcel { source, target, batch, exported } }
encoded! { struct BatchSize { keys, bytes } }

impl Progress {
    /// Whether a move from `from` to `to` shards is a new one for this shard.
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
    /// The message in `bytes`; `None` if they belong to the service.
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

/// No text begins like this. It is also the key of the shard's own row.
pub const MARK: &[u8] = b"\xffshard";
