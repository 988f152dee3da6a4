//! The messages between a sharded chat's fronts and its shard members. Any of them may be lost.
//!
//! The module `service::shards` explains the terms *front*, *view*, *directory* and *copy*.
//!
//! A *position* is a count of the records that one shard has applied.

use std::fmt;

use bytes::Bytes;
use ovid_agent::codec::encoded;

use crate::service::state::Receipt;
use crate::service::{Messages, ReadRequest, Stored};

/// A message of a sharded chat. `life` is the front's incarnation number.
#[derive(Clone, PartialEq, Eq)]
pub enum ShardMessage {
    /// Announces that the sender is a front. Other fronts reply with their own `Hello`, with `answer` set to
    /// prevent a further reply.
    Hello {
        answer: bool,
    },
    Request {
        life: u64,
        shard: usize,
        request: Request,
    },
    Reply {
        life: u64,
        shard: usize,
        reply: Reply,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Requests a position that covers everything committed so far. `rank` is the member's rank in the
    /// front's routes.
    Probe {
        round: u64,
        rank: usize,
    },
    Propose {
        record: Bytes,
    },
    /// Requests the records after a position. The reply is delayed until there are some.
    Fetch {
        after: u64,
    },
    /// Requests a part of a summary (the state without messages). A new `attempt` starts a new summary.
    Summary {
        attempt: u64,
        offset: usize,
    },
    /// Requests messages. A member that has not reached `position` does not reply.
    Read {
        token: u64,
        position: u64,
        wanted: ReadRequest,
    },
    /// Reports the front's feature level to a shard, and requests the level that the shard can use. Members
    /// and fronts that support only level 1 do not know this request.
    Level {
        supported: u8,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The reply to a probe. `shards` is the shard count if the member belongs to the directory and knows the
    /// count, and 0 otherwise. Only the directory's leader sets `archives`, which says whether the receiving
    /// front is to write the archive.
    Probed {
        round: u64,
        rank: usize,
        position: u64,
        shards: usize,
        archives: Option<bool>,
    },
    /// The log rejected the record with this number, and will never commit it.
    Busy {
        number: u64,
    },
    /// Sent before `Busy` if the record was rejected because the log's disks are full. A front of version 0.1
    /// cannot decode this reply and drops it, but still gets the `Busy`.
    Full {
        number: u64,
    },
    Records {
        after: u64,
        records: Vec<(Bytes, Receipt)>,
    },
    /// The member no longer has the records after this position.
    Gone {
        after: u64,
    },
    Summary {
        attempt: u64,
        offset: usize,
        bytes: Bytes,
        is_last: bool,
    },
    Read {
        token: u64,
        messages: Messages,
    },
    /// The highest feature level that the shard's log and all fronts known to this member support.
    Level {
        level: u8,
    },
}

encoded! {
    enum ShardMessage {
        1 => Hello { answer },
        2 => Request { life, shard, request },
        3 => Reply { life, shard, reply },
    }
}

encoded! {
    enum Request {
        1 "probe" => Probe { round, rank },
        2 "propose" => Propose { record },
        3 "fetch" => Fetch { after },
        4 "ask-summary" => Summary { attempt, offset },
        5 "read" => Read { token, position, wanted },
        6 "ask-level" => Level { supported },
    }
}

encoded! {
    enum Reply {
        1 "probed" => Probed { round, rank, position, shards, archives },
        2 "busy" => Busy { number },
        3 "records" => Records { after, records },
        4 "gone" => Gone { after },
        5 "summary" => Summary { attempt, offset, bytes, is_last },
        6 "messages" => Read { token, messages },
        7 "full" => Full { number },
        8 "level" => Level { level },
    }
}

encoded! {
    struct ReadRequest { reader, conversation, from, upto, since_ms, until_ms, backwards, messages_max, bytes_max }
}
encoded! { struct Messages { messages, next } }
encoded! { struct Stored { sequence, sender, sender_name, time_ms, timestamp, payload, there } }

impl ShardMessage {
    pub(in crate::service) fn kind(&self) -> &'static str {
        match self {
            Self::Hello { .. } => "front",
            Self::Request { request, .. } => request.kind_name(),
            Self::Reply { reply, .. } => reply.kind_name(),
        }
    }
}

impl fmt::Debug for ShardMessage {
    /// Omits the contents, because summaries contain the cluster key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind())
    }
}
