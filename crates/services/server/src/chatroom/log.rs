//! The chat room's message log, stored in the format of the reply to the `get` command.
//!
//! Messages are joined with commas and stored in fixed-size chunks. A full chunk is frozen and shared with
//! replies by reference, so a reply copies at most the one chunk that is still growing.
//!
//! With eviction enabled, a full log drops its oldest chunk, along with the remainder of any message that
//! continues into the next chunk.

use std::collections::VecDeque;

use bytes::{Buf, Bytes};
use memmap2::{MmapMut, MmapOptions};
use thiserror::Error;

const CHUNK_BYTES: usize = 256 * 1024;
/// The first chunk is smaller, because most lab runs never fill it.
const FIRST_CHUNK_BYTES: usize = 16 * 1024;

/// The log has reached its limit; nothing was appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("the message log has reached its limit")]
pub(crate) struct LogFull;

/// An append-only list of messages with a limit in bytes.
#[derive(Debug)]
pub(crate) struct MessageLog {
    frozen: VecDeque<FrozenChunk>,
    growing: Chunk,
    /// The first message that begins in the growing chunk.
    growing_first: FirstMessage,
    /// The number of evicted bytes at the start of the growing chunk.
    growing_skipped: usize,
    frozen_bytes: usize,
    /// The total number of messages appended, including evicted ones.
    appended: u64,
    forgotten: u64,
    bytes_max: usize,
    chunk_bytes: usize,
    evicts: bool,
}

/// A full chunk.
#[derive(Debug)]
struct FrozenChunk {
    bytes: Bytes,
    first: FirstMessage,
}

/// The offset of the first message that begins in a chunk, and the number of messages before it.
#[derive(Clone, Copy, Debug, Default)]
struct FirstMessage {
    at: usize,
    before: u64,
}

impl MessageLog {
    /// Creates an empty log that is limited to `bytes_max` bytes. Each message counts one extra byte for its
    /// comma.
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            frozen: VecDeque::new(),
            growing: Chunk::new(FIRST_CHUNK_BYTES),
            growing_first: FirstMessage::default(),
            growing_skipped: 0,
            frozen_bytes: 0,
            appended: 0,
            forgotten: 0,
            bytes_max,
            chunk_bytes: CHUNK_BYTES,
            evicts: false,
        }
    }

    /// As [`MessageLog::new`], but a full log drops its oldest messages, at most an eighth of the log at a
    /// time.
    pub(crate) fn dropping_oldest(bytes_max: usize) -> Self {
        let chunk_bytes = (bytes_max / 8).clamp(1, CHUNK_BYTES);
        let growing = Chunk::new(chunk_bytes.min(FIRST_CHUNK_BYTES));
        Self { growing, chunk_bytes, evicts: true, ..Self::new(bytes_max) }
    }

    /// Appends one message. Inlined, because a function call per message would cost 10 % of all instructions.
    #[inline]
    pub(crate) fn append(&mut self, contents: &[u8]) -> Result<(), LogFull> {
        if self.bytes() + contents.len() + 1 > self.bytes_max {
            self.make_room(contents.len() + 1)?;
        }
        // Every message is stored with a trailing comma. The reply omits the last comma.
        if contents.len() < self.growing.room() {
            self.growing.put(contents);
            self.growing.put(b",");
        } else {
            let chunks = self.frozen.len();
            self.put_spanning(contents);
            self.put_spanning(b",");
            if self.frozen.len() > chunks {
                self.growing_first = FirstMessage { at: self.growing.used, before: self.appended + 1 };
            }
        }
        self.appended += 1;
        Ok(())
    }

    /// All messages joined with commas, as a sequence of buffers.
    pub(crate) fn joined(&self) -> impl Iterator<Item = Bytes> {
        let growing = Bytes::copy_from_slice(&self.growing.as_ref()[self.growing_skipped..]);
        let parts = self.frozen.len() + usize::from(!growing.is_empty());
        let tail = (!growing.is_empty()).then_some(growing);
        let frozen = self.frozen.iter().map(|part| part.bytes.clone());
        frozen.chain(tail).enumerate().map(move |(index, mut part)| {
            if index + 1 == parts {
                part.truncate(part.len() - 1);
            }
            part
        })
    }

    /// The number of messages in the log.
    pub(crate) fn count(&self) -> u64 {
        self.appended - self.forgotten
    }

    /// The number of messages that were dropped to make room.
    pub(crate) fn forgotten(&self) -> u64 {
        self.forgotten
    }

    /// The bytes in the log, including a comma for each message.
    pub(crate) fn bytes(&self) -> usize {
        self.frozen_bytes + self.growing.used - self.growing_skipped
    }

    /// Evicts the oldest messages until `bytes` more bytes fit. Fails if eviction is disabled.
    #[cold]
    fn make_room(&mut self, bytes: usize) -> Result<(), LogFull> {
        if !self.evicts || bytes > self.bytes_max {
            return Err(LogFull);
        }
        while self.bytes() + bytes > self.bytes_max {
            self.evict_oldest();
        }
        Ok(())
    }

    fn evict_oldest(&mut self) {
        let Some(oldest) = self.frozen.pop_front() else {
            self.growing = Chunk::new(self.chunk_bytes);
            self.growing_first = FirstMessage { at: 0, before: self.appended };
            self.growing_skipped = 0;
            self.forgotten = self.appended;
            return;
        };
        self.frozen_bytes -= oldest.bytes.len();
        while let Some(next) = self.frozen.front_mut() {
            let rest_bytes = next.first.at.min(next.bytes.len());
            next.bytes.advance(rest_bytes);
            next.first.at = 0;
            self.frozen_bytes -= rest_bytes;
            if !next.bytes.is_empty() {
                self.forgotten = next.first.before;
                return;
            }
            self.frozen.pop_front();
        }
        self.growing_skipped = self.growing_first.at;
        self.forgotten = self.growing_first.before;
    }

    /// Appends bytes that may span several chunks.
    #[cold]
    fn put_spanning(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if self.growing.room() == 0 {
                let full = std::mem::replace(&mut self.growing, Chunk::new(self.chunk_bytes));
                let mut part = FrozenChunk { bytes: Bytes::from_owner(full), first: self.growing_first };
                let skipped = std::mem::take(&mut self.growing_skipped);
                part.bytes.advance(skipped);
                part.first.at = (part.first.at - skipped).min(part.bytes.len());
                self.frozen_bytes += part.bytes.len();
                self.frozen.push_back(part);
                // The new chunk's first message begins where the current message ends, and that offset is not
                // known yet.
                self.growing_first = FirstMessage { at: usize::MAX, before: self.appended + 1 };
            }
            let (fitting, rest) = bytes.split_at(bytes.len().min(self.growing.room()));
            self.growing.put(fitting);
            bytes = rest;
        }
    }
}

/// A fixed-size buffer that is filled from the front.
///
/// Its pages are pre-faulted when it is mapped, so the kernel zeroes them all at once. Otherwise each page
/// would cause a page fault, and with 200-byte messages those faults would be about 15 % of all work.
#[derive(Debug)]
struct Chunk {
    memory: MmapMut,
    used: usize,
}

impl Chunk {
    fn new(bytes: usize) -> Self {
        // Panicking is acceptable: any other failed allocation would abort the process too.
        let memory = MmapOptions::new().len(bytes).populate().map_anon().expect("memory for the message log");
        Self { memory, used: 0 }
    }

    #[inline]
    fn room(&self) -> usize {
        self.memory.len() - self.used
    }

    #[inline]
    fn put(&mut self, bytes: &[u8]) {
        let end = self.used + bytes.len();
        self.memory[self.used..end].copy_from_slice(bytes);
        self.used = end;
    }
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.memory[..self.used]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_parts_are_the_messages_joined_with_commas(
            lengths in proptest::collection::vec(prop_oneof![0usize..20, 0usize..200_000], 0..20),
        ) {
            let mut log = MessageLog::new(usize::MAX);
            let messages: Vec<Vec<u8>> =
                lengths.iter().zip(b'a'..).map(|(length, letter)| vec![letter; *length]).collect();
            for message in &messages {
                log.append(message).expect("no limit");
            }
            let joined: Vec<Bytes> = log.joined().collect();
            prop_assert!(joined.concat() == messages.join(&b','));
            prop_assert_eq!(log.count(), messages.len() as u64);
        }
    }

    proptest! {
        #[test]
        fn an_evicting_log_holds_the_latest_messages(
            lengths in proptest::collection::vec(prop_oneof![9 => 0usize..12, 1 => 0usize..110], 0..200),
            bytes_max in 1usize..100,
        ) {
            let mut log = MessageLog::dropping_oldest(bytes_max);
            let mut messages: Vec<Vec<u8>> = Vec::new();
            for (length, letter) in lengths.into_iter().zip((b'a'..=b'z').cycle()) {
                let message = vec![letter; length];
                prop_assert_eq!(log.append(&message).is_ok(), length < bytes_max);
                if length < bytes_max {
                    messages.push(message);
                }
                prop_assert!(log.bytes() <= bytes_max);
                prop_assert_eq!(log.forgotten() + log.count(), messages.len() as u64);
                let kept = &messages[usize::try_from(log.forgotten()).expect("few")..];
                prop_assert_eq!(log.joined().collect::<Vec<_>>().concat(), kept.join(&b','));
                prop_assert_eq!(log.bytes(), kept.iter().map(|message| message.len() + 1).sum::<usize>());
                prop_assert!(!kept.is_empty() || messages.is_empty());
            }
        }
    }

    #[test]
    fn an_answer_does_not_change_while_the_log_grows() {
        let mut log = MessageLog::new(usize::MAX);
        let message = [b'm'; 1000];
        for _ in 0..1000 {
            log.append(&message).expect("no limit");
        }
        let before: Vec<Bytes> = log.joined().collect();
        log.append(b"later").expect("no limit");
        assert_eq!(before.iter().map(Bytes::len).sum::<usize>(), 1000 * 1001 - 1);
    }

    #[test]
    fn the_limit_counts_every_byte() {
        let mut log = MessageLog::new(10);
        assert_eq!(log.append(b"123456789"), Ok(()));
        assert_eq!(log.append(b""), Err(LogFull));
        assert_eq!((log.count(), log.bytes()), (1, 10));
    }
}
