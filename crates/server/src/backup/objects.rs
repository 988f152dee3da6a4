//! The format of a backup object: a magic string with the format version, a CRC-32 of the object's name and
//! body, and a protobuf body.
//!
//! Existing backups must stay readable, so never change the meaning of a field tag.

use std::fmt;

use bytes::Bytes;
use ovid_agent::have_same_records;
use prost::Message;
use thiserror::Error;

/// Consecutive entries. Their indexes are in the object name.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Entries {
    #[prost(message, repeated, tag = "1")]
    pub(super) entries: Vec<TimedEntry>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct TimedEntry {
    #[prost(uint64, tag = "1")]
    pub(super) term: u64,
    #[prost(uint64, tag = "2")]
    pub(super) unix_ms: u64,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) record: Bytes,
}

/// One part of a snapshot. `values[i]` is the value of `keys[i]`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Rows {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(super) keys: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub(super) values: Vec<Bytes>,
}

/// The metadata of a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Manifest {
    #[prost(uint64, tag = "1")]
    pub(super) term: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) meta: Bytes,
    #[prost(message, required, tag = "3")]
    pub(super) log_type: LogType,
}

/// The type of a log, which determines how its entries and snapshot rows are interpreted.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LogType {
    /// The agent type.
    #[prost(string, tag = "1")]
    pub agent: String,
    #[prost(bool, tag = "2")]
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
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Head {
    #[prost(uint64, tag = "1")]
    pub(super) index: u64,
    #[prost(uint64, tag = "2")]
    pub(super) unix_ms: u64,
}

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
    let body = body.encode_to_vec();
    [&header(name, &body)[..], &body].concat()
}

pub(super) fn decode<T: Message + Default>(name: &str, object: Option<Bytes>) -> Result<T, Unusable> {
    let mut body = object.ok_or_else(|| Unusable::Missing(name.to_owned()))?;
    let found = body.split_to(body.len().min(MAGIC.len() + 4));
    let decoded = (found == header(name, &body)).then(|| T::decode(body).ok());
    decoded.flatten().ok_or_else(|| Unusable::Damaged(name.to_owned()))
}

fn header(name: &str, body: &[u8]) -> Vec<u8> {
    let mut checksum = crc32fast::Hasher::new_with_initial(crc32fast::hash(name.as_bytes()));
    checksum.update(body);
    [MAGIC, &checksum.finalize().to_le_bytes()].concat()
}

const MAGIC: &[u8] = b"ovidbak1";
