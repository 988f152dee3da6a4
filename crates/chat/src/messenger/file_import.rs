//! Imports from a file: what `ovid chat import` and the servers say to each other.
//!
//! The operator's program cuts an export into [`Part`]s, and gives them to the control port of one server. Each part
//! becomes one record. The port for clients has no such request, so users cannot write under the names of others.
//!
//! In a chat with shards a front takes the parts, and all of them go to the first shard.
//!
//! Every user and conversation of a file has a [`SourceKey`]. The state remembers how far each one is imported, so a
//! part that is applied again changes nothing.

mod operator;

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use ovid_agent::codec::{Encoded, Reader, encoded};
use serde::{Deserialize, Serialize};

pub(super) use self::operator::Operator;

/// Identifies a user or a conversation of the chat that was exported. It is a hash, and so reveals no name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SourceKey(pub [u8; 16]);

/// Steps that are applied in order, up to the first one that is refused.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Part(pub Vec<Step>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    User(Account),
    /// Begins the conversation unless it is known, adds the new members, and then the new messages.
    Conversation(Header, Vec<Text>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    pub key: SourceKey,
    pub name: String,
    pub email: Option<String>,
    /// The hash of the first password. `None` if the user with this name is there already, and is the same person.
    pub hash: Option<String>,
}

/// A conversation without its messages. All numbers of messages are those of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    pub key: SourceKey,
    pub form: Form,
    /// A hash of all members. Messages of a later export must not reach those who have left meanwhile.
    pub membership: [u8; 16],
    /// The number before that of the first message.
    pub start: u64,
    /// The members in the order in which they joined, each with the last message that it has read. A step has only
    /// those who may see its messages.
    pub members: Vec<(SourceKey, u64)>,
}

/// The [`Kind`](super::Kind) that a conversation gets.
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

/// What the state knows of the user or the conversation of a step. `import check` answers with one for each step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Finding {
    New,
    /// It was imported before; a conversation up to the message `upto`, and with so many of its members.
    Known {
        upto: u64,
        joined: usize,
    },
    /// The user who is said to be there already has so many `conversations`. Those with one other person, or in another
    /// cluster, have these `messages`, by their names.
    Present {
        conversations: usize,
        messages: BTreeMap<String, u64>,
    },
    NameTaken,
    /// The user who is said to be there already is not.
    NoUser,
    /// It was imported before, with other members.
    OtherMembers,
}

/// The answer to `import status`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Destination {
    /// The identity of the cluster.
    pub cluster: [u8; 16],
    /// Whether this server has the log to itself.
    pub is_alone: bool,
    /// The servers that have confirmed that they can apply parts. Earlier versions would skip them.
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

    fn of_word(word: &str) -> Option<Self> {
        Reader::copying(&BASE64_STANDARD.decode(word).ok()?).read_all().ok()
    }
}

impl Step {
    /// The size of its encoding in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.encoded().len()
    }
}

pub(crate) const EMAIL_BYTES_MAX: usize = super::EMAIL_BYTES_MAX;
pub(crate) const TIMESTAMP_BYTES_MAX: usize = super::TIMESTAMP_BYTES_MAX;
/// The greatest number of a message. Programs that read JSON count exactly up to here.
pub(crate) const NUMBER_MAX: u64 = 1 << 53;
