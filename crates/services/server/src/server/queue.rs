//! The send queue of one connection. It holds reference-counted byte slices (parts), so many queues may share
//! the same buffer.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes, BytesMut};

/// The maximum number of slices in one vectored write. Operating systems allow 1,024.
const SLICES_MAX: usize = 64;

/// The capacity that an empty tail buffer may keep.
const TAIL_BYTES_KEPT: usize = 64 * 1024;

/// The memory overhead of a part: its handle in the queue, and the header and padding of its allocation.
const PART_BYTES: usize = 96;

#[derive(Debug, Default)]
pub struct OutQueue {
    parts: VecDeque<Bytes>,
    /// Short parts at the end of the queue, copied into one buffer, so that the replies to a batch of
    /// commands form one part.
    tail: BytesMut,
    bytes: usize,
}

impl OutQueue {
    /// Appends `part`, without copying it.
    pub fn push(&mut self, part: Bytes) {
        self.bytes += part.len();
        if !part.is_empty() {
            if !self.tail.is_empty() {
                self.parts.push_back(self.tail.split().freeze());
            }
            self.parts.push_back(part);
        }
    }

    /// Appends a copy of `part`. For short parts, this is cheaper than [`OutQueue::push`].
    pub fn push_short(&mut self, part: &[u8]) {
        self.bytes += part.len();
        self.tail.extend_from_slice(part);
    }

    /// How many bytes are queued.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// An upper bound on the queue's memory usage in bytes, including the overhead of each part.
    pub fn footprint_bytes(&self) -> usize {
        self.bytes + (self.parts.len() + usize::from(!self.tail.is_empty())) * PART_BYTES
    }

    /// Whether no bytes are queued.
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// The queue's contents if they consist of exactly one part. This is the usual case, in which no vectored
    /// write is needed.
    pub fn only_part(&self) -> Option<&[u8]> {
        match self.parts.len() {
            0 => (!self.tail.is_empty()).then_some(&self.tail),
            1 if self.tail.is_empty() => self.parts.front().map(AsRef::as_ref),
            _ => None,
        }
    }

    /// The first part. It is copied only if it is the tail buffer.
    pub fn front(&self) -> Option<Bytes> {
        let tail = || (!self.tail.is_empty()).then(|| Bytes::copy_from_slice(&self.tail));
        self.parts.front().cloned().or_else(tail)
    }

    /// The front of the queue as slices for one vectored write.
    pub fn slices(&self) -> Vec<IoSlice<'_>> {
        let tail = (!self.tail.is_empty()).then_some(self.tail.as_ref());
        self.parts.iter().map(AsRef::as_ref).chain(tail).take(SLICES_MAX).map(IoSlice::new).collect()
    }

    /// Removes the first `written` bytes.
    pub fn advance(&mut self, mut written: usize) {
        self.bytes -= written;
        while written > 0 {
            let Some(front) = self.parts.front_mut() else {
                assert!(written <= self.tail.len(), "no more is written than was queued");
                self.tail.advance(written);
                // Free the buffer, so that an idle connection does not keep the memory from a burst.
                if self.tail.is_empty() && self.tail.capacity() > TAIL_BYTES_KEPT {
                    self.tail = BytesMut::new();
                }
                return;
            };
            if written < front.len() {
                front.advance(written);
                return;
            }
            written -= front.len();
            self.parts.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_sequence_of_short_writes_sends_the_same_bytes(
            parts in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..20), 0..100),
            writes in proptest::collection::vec(1usize..50, 1..50),
        ) {
            let mut queue = OutQueue::default();
            for part in &parts {
                if part.len() % 2 == 0 {
                    queue.push(Bytes::copy_from_slice(part));
                } else {
                    queue.push_short(part);
                }
            }
            let mut sent = Vec::new();
            for room in writes.iter().cycle() {
                if queue.is_empty() {
                    break;
                }
                let offered: Vec<u8> = queue.slices().iter().flat_map(|slice| slice.to_vec()).collect();
                let taken = offered.len().min(*room);
                sent.extend_from_slice(&offered[..taken]);
                queue.advance(taken);
            }
            prop_assert_eq!(sent, parts.concat());
            prop_assert_eq!(queue.bytes(), 0);
        }
    }
}
