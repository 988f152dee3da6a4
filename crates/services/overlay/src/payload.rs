//! Broadcast payloads and message ids.

use std::fmt;

use bytes::Bytes;
use ovid_agent::{Port, Wire, WireError};

use super::Id;
use super::id::take;

/// The contents of a broadcast.
pub trait Payload: Wire {
    /// The payload's size in bytes, for cache accounting.
    fn size_bytes(&self) -> usize;
}

/// An opaque byte payload. Clones share the same buffer.
#[derive(Clone, PartialEq, Eq)]
pub struct Blob(pub Bytes);

impl fmt::Debug for Blob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match std::str::from_utf8(&self.0) {
            Ok(text) if text.len() <= 64 => write!(f, "Blob({text:?})"),
            _ => write!(f, "Blob({} bytes)", self.0.len()),
        }
    }
}

impl Wire for Blob {
    fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&self.0);
    }

    fn decode(_: Port, bytes: &[u8]) -> Result<Self, WireError> {
        Ok(Self(Bytes::copy_from_slice(bytes)))
    }
}

impl Payload for Blob {
    fn size_bytes(&self) -> usize {
        self.0.len()
    }
}

/// An empty payload, for experiments that only measure which nodes a broadcast reaches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Nothing;

impl Wire for Nothing {
    fn encode(&self, _: &mut Vec<u8>) {}

    fn decode(_: Port, bytes: &[u8]) -> Result<Self, WireError> {
        if bytes.is_empty() { Ok(Self) } else { Err(WireError::new("too long")) }
    }
}

impl Payload for Nothing {
    fn size_bytes(&self) -> usize {
        0
    }
}

/// The id of a broadcast.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MessageId<I> {
    /// The node that sent the broadcast.
    pub source: I,
    /// The source's incarnation, which increases with each restart.
    pub incarnation: u64,
    /// The sequence number, starting at 1 in each incarnation.
    pub seq: u64,
}

impl<I: Id> MessageId<I> {
    /// This id with its sequence number increased by `by`.
    pub(super) fn later(self, by: u64) -> Self {
        Self { seq: self.seq + by, ..self }
    }

    pub(super) fn encode(self, bytes: &mut Vec<u8>) {
        self.source.encode(bytes);
        bytes.extend(self.incarnation.to_be_bytes());
        bytes.extend(self.seq.to_be_bytes());
    }

    pub(super) fn decode(bytes: &mut &[u8]) -> Result<Self, WireError> {
        let source = I::decode(bytes)?;
        let (incarnation, seq) = (u64::from_be_bytes(take(bytes)?), u64::from_be_bytes(take(bytes)?));
        if !(1..=SEQ_MAX).contains(&seq) {
            return Err(WireError::new(format!("broadcast sequence number {seq} is out of range")));
        }
        Ok(Self { source, incarnation, seq })
    }
}

/// The highest sequence number accepted. No node ever reaches it, and it is low enough that incrementing an
/// accepted number cannot overflow.
pub(super) const SEQ_MAX: u64 = u64::MAX / 2;

impl<I: Id> fmt::Display for MessageId<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.source, self.incarnation, self.seq)
    }
}
