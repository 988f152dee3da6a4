//! File imports: the protocol between `ovid chat import` and the servers.
//!
//! The command splits an export into [`Part`]s and sends them to one server's control port. Each part becomes
//! one log record. Imports are not accepted on the client port, because users could use them to impersonate
//! each other.
//!
//! In a sharded chat a front (a client-facing agent) receives the parts and sends them all to the first
//! shard.
//!
//! Every user and conversation in a file has a [`SourceKey`]. The state records the import progress for each
//! key, so applying a part is idempotent.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use ovid_agent::codec::{Encoded, encoded};
use ovid_agent::sorted::SortedMap;
use serde::{Deserialize, Serialize};

/// Identifies a user or conversation of the exported chat. It is a hash, so it reveals no names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SourceKey(pub [u8; 16]);

/// A list of steps, applied in order until one is rejected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Part(pub Vec<Step>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    User(Account),
    /// Creates the conversation if it is new, then adds the new members and the new messages.
    Conversation(Header, Vec<Text>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    pub key: SourceKey,
    pub name: String,
    pub email: Option<String>,
    /// The hash of the initial password. If it is `None`, the user is merged into the existing account with
    /// this name.
    pub hash: Option<String>,
}

/// A conversation without its messages. All message numbers are those used in the export file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    pub key: SourceKey,
    pub form: Form,
    /// A hash of the member list. A later export with a different list is rejected, so that its messages
    /// cannot reach members who have since left.
    pub membership: [u8; 16],
    /// The number of the first message, minus one.
    pub start: u64,
    /// The members in join order, each with their read mark. A step lists only the members who may see its
    /// messages.
    pub members: Vec<(SourceKey, u64)>,
}

/// The [`Kind`](super::Kind) of an imported conversation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Form {
    Direct,
    Former { name: String },
    Group { name: String, maker: SourceKey },
    Foreign { cluster: String, name: String, is_group: bool },
}

/// A message of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Text {
    pub number: u64,
    /// `None` if the author has no account here.
    pub author: Option<SourceKey>,
    pub author_name: String,
    pub time_ms: u64,
    pub timestamp: String,
    pub payload: Bytes,
}

/// The import status of a step's user or conversation. `import check` returns one for each step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Finding {
    New,
    /// Already imported. For a conversation, `upto` is the last imported message and `joined` the number of
    /// imported members.
    Known {
        upto: u64,
        joined: usize,
    },
    /// The step is a merge, and its target user exists. `conversations` counts all of that user's
    /// conversations. `messages` gives the number of messages in each of the user's direct conversations and
    /// conversations with other clusters, by name.
    Present {
        conversations: usize,
        messages: SortedMap<String, u64>,
    },
    NameTaken,
    /// The name is free, but this existing name differs from it only by case.
    OtherCase {
        name: String,
    },
    /// The step is a merge, but its target user does not exist.
    NoUser,
    /// The conversation was already imported with different members.
    OtherMembers,
}

/// The response to `import status`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Destination {
    /// The identity of the cluster.
    pub cluster: [u8; 16],
    /// Whether the chat has a single server with an unreplicated log.
    pub is_alone: bool,
    /// The servers that have confirmed that they support imports. Servers of earlier versions would skip the
    /// import's log records.
    pub capable: Vec<String>,
    pub users_left: usize,
    pub conversations_max: usize,
    pub members_max: usize,
    pub history_max: u64,
    pub payload_bytes_max: usize,
    pub password_memory_kib: u32,
    pub password_passes: u32,
}

encoded! { struct SourceKey(bytes) }
encoded! { struct Part(steps) }
encoded! { struct Account { key, name, email, hash } }
encoded! { struct Header { key, form, membership, start, members } }
encoded! { struct Text { number, author, author_name, time_ms, timestamp, payload } }

encoded! {
    enum Step {
        1 => User(account),
        2 => Conversation(header, texts),
    }
}

encoded! {
    enum Form {
        1 => Direct,
        2 => Former { name },
        3 => Group { name, maker },
        4 => Foreign { cluster, name, is_group },
    }
}

impl Part {
    /// The part as the argument of `import check` and `import apply`.
    pub(crate) fn to_word(&self) -> String {
        BASE64_STANDARD.encode(self.encoded())
    }
}

impl Step {
    /// The step's encoded size in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.encoded().len()
    }
}

pub(crate) const EMAIL_BYTES_MAX: usize = super::EMAIL_BYTES_MAX;
pub(crate) const TIMESTAMP_BYTES_MAX: usize = super::TIMESTAMP_BYTES_MAX;
/// The largest message number. Many JSON parsers cannot represent larger integers exactly.
pub(crate) const NUMBER_MAX: u64 = 1 << 53;
