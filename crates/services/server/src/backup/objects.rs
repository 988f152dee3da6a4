//! The format of a backup object: a magic string with the format version, a CRC-32 of the object's name and
//! body, and a protobuf body.
//!
//! Existing backups must stay readable, so never change the meaning of a field tag.

use std::fmt;

use bytes::Bytes;
use ovid_agent::have_same_records;
use thiserror::Error;

use super::protobuf::{Message, message};

/// Consecutive entries. Their indexes are in the object name.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Entries {
    pub(super) entries: Vec<TimedEntry>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct TimedEntry {
    pub(super) term: u64,
    pub(super) unix_ms: u64,
    pub(super) record: Bytes,
}

/// One part of a snapshot. `values[i]` is the value of `keys[i]`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Rows {
    pub(super) keys: Vec<Bytes>,
    pub(super) values: Vec<Bytes>,
}

/// The metadata of a snapshot.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Manifest {
    pub(super) term: u64,
    pub(super) meta: Bytes,
    pub(super) log_type: LogType,
}

/// The type of a log, which determines how its entries and snapshot rows are interpreted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogType {
    /// The agent type.
    pub agent: String,
    pub is_replicated: bool,
}

impl LogType {
    /// Whether an agent of this type can continue a log of the type `stored`.
    pub(super) fn continues(&self, stored: &Self) -> bool {
        self.is_replicated == stored.is_replicated && have_same_records(&self.agent, &stored.agent)
    }
}

/// The contents of the `head` object. It states that the backup has all entries up to `index`, and that no
/// later entry had been committed at the time `unix_ms`.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Head {
    pub(super) index: u64,
    pub(super) unix_ms: u64,
}

message!(Entries { entries = 1 });
message!(TimedEntry { term = 1, unix_ms = 2, record = 3 });
message!(Rows { keys = 1, values = 2 });
message!(Manifest { term = 1, meta = 2, log_type = 3 });
message!(LogType { agent = 1, is_replicated = 2 });
message!(Head { index = 1, unix_ms = 2 });

/// The store is reachable, but an object is missing or damaged.
#[derive(Debug, Error)]
pub(super) enum Unusable {
    #[error("the object {0} is missing")]
    Missing(String),
    #[error("the object {0} is damaged, or was written by a later version of ovid")]
    Damaged(String),
}

impl fmt::Display for LogType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "a {} log of type {:?}",
            if self.is_replicated { "replicated" } else { "local" },
            self.agent
        )
    }
}

pub(super) fn encode(name: &str, body: &impl Message) -> Vec<u8> {
    let body = body.encode();
    [&header(name, &body)[..], &body].concat()
}

pub(super) fn decode<T: Message>(name: &str, object: Option<Bytes>) -> Result<T, Unusable> {
    let mut body = object.ok_or_else(|| Unusable::Missing(name.to_owned()))?;
    let found = body.split_to(body.len().min(MAGIC.len() + 4));
    let decoded = (found == header(name, &body)).then(|| T::decode(body));
    decoded.flatten().ok_or_else(|| Unusable::Damaged(name.to_owned()))
}

fn header(name: &str, body: &[u8]) -> Vec<u8> {
    let mut checksum = crc32fast::Hasher::new_with_initial(crc32fast::hash(name.as_bytes()));
    checksum.update(body);
    [MAGIC, &checksum.finalize().to_le_bytes()].concat()
}

const MAGIC: &[u8] = b"ovidbak1";
