//! The messages between the fronts of a chat and the members of its shards. Any of them may be lost.
//!
//! A *position* is a number of applied records of one shard.

use std::fmt;

use bytes::Bytes;
use ovid_agent::codec::encoded;

use crate::messenger::state::Receipt;
use crate::messenger::{Messages, ReadRequest, Stored};

/// A message of a chat with shards. `life` tells the runs of a front apart.
#[derive(Clone, PartialEq, Eq)]
pub enum ShardMessage {
    /// The sender is a front. Other fronts answer, unless this is an `answer`.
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
    /// Asks for a position that covers everything committed by now. `rank` is the member's place among the routes.
    Probe {
        round: u64,
        rank: usize,
    },
    Propose {
        record: Bytes,
    },
    /// Asks for the records behind a position. The reply waits until there are some.
    Fetch {
        after: u64,
    },
    /// Asks for a part of a summary of the state. A new `attempt` gets a new summary.
    Summary {
        attempt: u64,
        offset: usize,
    },
    /// Asks for messages. A member that is not at `position` yet does not reply.
    Read {
        token: u64,
        position: u64,
        wanted: ReadRequest,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// `shards` is the number of shards that the directory has, or 0. Only the leader of the directory says whether this
    /// front `archives` the chat.
    Probed {
        round: u64,
        rank: usize,
        position: u64,
        shards: usize,
        archives: Option<bool>,
    },
    /// The log has not taken the record with this number, and never will.
    Busy {
        number: u64,
    },
    Records {
        after: u64,
        records: Vec<(Bytes, Receipt)>,
    },
    /// The member does not have the records behind this position any more.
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
    }
}

encoded! {
    struct ReadRequest { reader, conversation, from, upto, since_ms, until_ms, backwards, messages_max, bytes_max }
}
encoded! { struct Messages { messages, next } }
encoded! { struct Stored { sequence, sender, sender_name, time_ms, timestamp, payload, there } }

impl ShardMessage {
    pub(in crate::messenger) fn kind(&self) -> &'static str {
        match self {
            Self::Hello { .. } => "front",
            Self::Request { request, .. } => request.kind_name(),
            Self::Reply { reply, .. } => reply.kind_name(),
        }
    }
}

impl fmt::Debug for ShardMessage {
    /// Leaves out the contents: summaries have the key of the chat.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind())
    }
}
