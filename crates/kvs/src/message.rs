//! The messages between clients and a key-value store, and the records in the store's log.

use std::fmt;

use ovid_agent::JsonMessage;
use serde::{Deserialize, Serialize};

/// The longest key, in bytes.
pub const KEY_BYTES_MAX: usize = 256;
/// The longest value, in bytes.
pub const VALUE_BYTES_MAX: usize = 64 * 1024;

/// A message. The store proposes requests unchanged as records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KvsMessage {
    /// A client opens a session; answered by `Opened`.
    Open {
        /// A random number by which the client recognises the answer.
        nonce: u64,
    },
    /// A client requests an operation; answered by `Answer`.
    Ask(Ask),
    /// The session is open.
    Opened { session: ClientSession },
    /// The answer to a request.
    Answer {
        /// The session of the request.
        session: ClientSession,
        /// The number of the request.
        number: u64,
        answer: Answer,
    },
    /// Only in older logs: a store that had neither keys nor such a record began with so many shards.
    Divide { shards: u32 },
}

/// Identifies a client. The index is unique within a log. The nonce detects clients of another log, whose sessions have
/// the same indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClientSession {
    /// The index of the record that opened the session.
    pub index: u64,
    /// The random number of the client.
    pub nonce: u64,
}

/// A request. It may be sent any number of times and changes the store at most once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ask {
    pub session: ClientSession,
    /// The number of the request, which increases with each new one.
    pub number: u64,
    pub operation: Operation,
}

/// An operation of the store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operation {
    /// Sets the value of a key.
    Put { key: String, value: String },
    /// Reads the value of a key.
    Get { key: String },
    /// Deletes a key.
    Delete { key: String },
}

impl Operation {
    pub fn key(&self) -> &str {
        match self {
            Self::Put { key, .. } | Self::Get { key } | Self::Delete { key } => key,
        }
    }

    /// Whether the operation only reads, and so can be repeated safely.
    pub fn only_reads(&self) -> bool {
        matches!(self, Self::Get { .. })
    }

    /// Checks the limits of key and value. The error is a sentence for users.
    pub fn check(&self) -> Result<(), String> {
        let key = self.key();
        if key.is_empty() || key.contains(char::is_whitespace) {
            return Err("a key is one word".to_owned());
        }
        if key.len() > KEY_BYTES_MAX {
            return Err(format!("a key has at most {KEY_BYTES_MAX} bytes, not {}", key.len()));
        }
        match self {
            Self::Put { value, .. } if value.is_empty() || value.contains('\n') => {
                Err("a value is the rest of the line and not empty".to_owned())
            }
            Self::Put { value, .. } if value.len() > VALUE_BYTES_MAX => {
                Err(format!("a value has at most {VALUE_BYTES_MAX} bytes, not {}", value.len()))
            }
            _ => Ok(()),
        }
    }
}

/// The answer to a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// The key was set or deleted.
    Done,
    Value(String),
    /// The key has no value.
    Nothing,
    /// Nothing was done, and repeating the request does not help.
    Refused(String),
    /// The operation may or may not have been applied.
    Unknown(String),
    /// The store has forgotten this client, and cannot tell whether the request is a repetition. Nothing was done for
    /// *this* message.
    Forgotten,
}

impl KvsMessage {
    /// Whether this is a request that changes the store.
    pub(super) fn changes_keys(&self) -> bool {
        matches!(self, Self::Ask(ask) if !ask.operation.only_reads())
    }
}

impl JsonMessage for KvsMessage {
    fn kind(&self) -> &'static str {
        match self {
            Self::Open { .. } => "open",
            Self::Ask(Ask { operation: Operation::Put { .. }, .. }) => "put",
            Self::Ask(Ask { operation: Operation::Get { .. }, .. }) => "get",
            Self::Ask(Ask { operation: Operation::Delete { .. }, .. }) => "delete",
            Self::Opened { .. } => "opened",
            Self::Answer { .. } => "answer",
            Self::Divide { .. } => "divide",
        }
    }
}

impl fmt::Display for ClientSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{:x}", self.index, self.nonce)
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Put { key, value } => write!(f, "put {key} {value}"),
            Self::Get { key } => write!(f, "get {key}"),
            Self::Delete { key } => write!(f, "delete {key}"),
        }
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => f.write_str("ok"),
            Self::Value(value) => write!(f, "value {value}"),
            Self::Nothing => f.write_str("nothing"),
            Self::Refused(why) => write!(f, "error {why}"),
            Self::Unknown(why) => write!(f, "unknown {why}; it may have happened or not"),
            Self::Forgotten => Self::Unknown("the store does not remember this client".to_owned()).fmt(f),
        }
    }
}
