//! A page: one row that holds consecutive messages of a conversation. [`Pages`](super::pages::Pages) manages
//! the life cycle of pages.

use bytes::Bytes;
use ovid_agent::WireError;
use ovid_agent::codec::{Encoded, Reader};

use super::{Sequence, Stored, UserId};

/// The sequence number and time of a page's first message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PageStart {
    pub(super) first: Sequence,
    pub(super) time_ms: u64,
}

/// A page to which messages can be added.
#[derive(Clone, Debug)]
pub(super) struct OpenPage {
    /// A counter value that orders pages by when they were opened.
    pub(super) stamp: u64,
    pub(super) messages: usize,
    pub(super) bytes: Vec<u8>,
    /// Whether the page has changed since the last snapshot.
    pub(super) dirty: bool,
}

impl OpenPage {
    /// The number of bytes that the page counts against `open_bytes_max`.
    pub(super) fn accounted_bytes(&self) -> usize {
        self.bytes.len() + OPEN_BYTES
    }
}

/// Adds a message to the bytes of its page.
pub(super) fn put_message(bytes: &mut Vec<u8>, message: &Stored) {
    let Stored { sequence: _, sender, sender_name, time_ms, timestamp, payload, there } = message;
    time_ms.put(bytes);
    sender.put(bytes);
    sender_name.put(bytes);
    timestamp.put(bytes);
    payload.put(bytes);
    // Only imported messages have sender 0, and only they store a remote place.
    if *sender == UserId(0) {
        there.put(bytes);
    }
}

fn read_message(reader: &mut Reader<'_>, sequence: Sequence) -> Result<Stored, WireError> {
    let (time_ms, sender, sender_name) = reader.read()?;
    let (timestamp, payload) = reader.read()?;
    let there = if sender == UserId(0) { reader.read()? } else { None };
    Ok(Stored { sequence, sender, sender_name, time_ms, timestamp, payload, there })
}

/// Decodes the messages of a page.
pub(super) fn read_page(first: Sequence, bytes: &Bytes) -> Result<Vec<Stored>, WireError> {
    let (mut reader, mut messages) = (Reader::new(bytes), Vec::new());
    let mut sequence = first;
    while !reader.is_empty() {
        messages.push(read_message(&mut reader, sequence)?);
        sequence.0 += 1;
    }
    Ok(messages)
}

/// The time at which the first message of a page was accepted.
pub(super) fn page_time(bytes: &[u8]) -> Result<u64, WireError> {
    Reader::copying(bytes).number()
}

/// The approximate memory overhead of an open page.
const OPEN_BYTES: usize = 96;
