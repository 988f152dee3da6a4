//! The messages between clients and the store. The requests also serve as the store's log records, so
//! an unknown field is an error: ignoring it would apply a later version's record differently.

use std::fmt;

use ovid_agent::JsonMessage;
use serde::{Deserialize, Serialize};

/// The maximum key length, in bytes.
pub(crate) const KEY_BYTES_MAX: usize = 256;
/// The maximum value length, in bytes.
pub(crate) const VALUE_BYTES_MAX: usize = 64 * 1024;
/// The error for a text `get` of a value that cannot be returned as one line. Only the HTTP client port can
/// write such values.
pub(crate) const NOT_TEXT: &str =
    "the value is binary, too long or has several lines; read it through the client port";

/// A protocol message. The store proposes writes to its log unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum KvsMessage {
    /// A request to open a session. The response is `Opened`.
    Open {
        /// A random number that lets the client recognise the response.
        nonce: u64,
    },
    /// A request to perform an operation. The response is `Answer`.
    Ask(Ask),
    /// The session is open.
    Opened { session: ClientSession },
    /// The response to a request.
    Answer {
        /// The session of the request.
        session: ClientSession,
        /// The request's sequence number.
        number: u64,
        answer: Answer,
    },
    /// A record that appears only in logs written by older versions. It sets the store's initial number of
    /// shards, provided that the store has no keys and its log has no earlier `Divide` record.
    Divide { shards: u32 },
}

/// Identifies a client session. `index` is unique within one store's log. `nonce` distinguishes the session
/// from a session with the same index in another log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientSession {
    /// The index of the record that opened the session.
    pub index: u64,
    /// The random number that the client chose.
    pub nonce: u64,
}

/// A client request. It may be sent any number of times, but is applied at most once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Ask {
    pub session: ClientSession,
    /// The sequence number, which increases with each new request in the session.
    pub number: u64,
    pub operation: Operation,
}

/// An operation on the store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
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

    /// Whether the operation is read-only, and therefore safe to execute again.
    pub fn only_reads(&self) -> bool {
        matches!(self, Self::Get { .. })
    }

    /// Validates the key and value. The error is a user-facing message.
    pub(crate) fn check(&self) -> Result<(), String> {
        let key = self.key();
        if key.is_empty() || key.contains(char::is_whitespace) {
            return Err("a key must be one word".to_owned());
        }
        if key.len() > KEY_BYTES_MAX {
            return Err(format!("a key must have at most {KEY_BYTES_MAX} bytes, not {}", key.len()));
        }
        match self {
            Self::Put { value, .. } if value.is_empty() || value.contains('\n') => {
                Err("a value must be a single, non-empty line".to_owned())
            }
            Self::Put { value, .. } if value.len() > VALUE_BYTES_MAX => {
                Err(format!("a value must have at most {VALUE_BYTES_MAX} bytes, not {}", value.len()))
            }
            _ => Ok(()),
        }
    }
}

/// The result of a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// The key was set or deleted.
    Done,
    Value(String),
    /// The key has no value.
    Nothing,
    /// The request was not applied, and retrying will not help.
    Refused(String),
    /// The operation may or may not have been applied.
    Unknown(String),
    /// The client's session was evicted, so the store cannot tell whether the request is a duplicate. The
    /// store did not apply the request this time, but may have applied it earlier.
    Forgotten,
}

impl Answer {
    /// Whether this is a refusal that every replica would give, so that there is no point in asking another.
    pub(crate) fn is_final_refusal(&self) -> bool {
        matches!(self, Self::Refused(why) if why.starts_with(crate::quota::FULL) || why == NOT_TEXT)
    }
}

impl KvsMessage {
    /// Whether this is a write request.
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
