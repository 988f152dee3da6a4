//! The body of a response that goes on: the loop appends to it, and the thread sends it.
//!
//! Both hold the lock for a few instructions only, so the loop never waits for the network. A channel would limit the number of parts instead of their bytes.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use ovid_agent::QUEUE_BYTES_MAX;

use crate::server::OutQueue;

/// Makes an empty body with its two ends.
pub(super) fn open() -> (FeedWriter, FeedReader) {
    let feed = Arc::new(Feed::default());
    (FeedWriter(Arc::clone(&feed)), FeedReader(feed))
}

/// The end of the loop. If it is dropped before the body is complete, the client's connection breaks off, so that the client does not take a part for the whole.
#[derive(Debug)]
pub(super) struct FeedWriter(Arc<Feed>);

/// The end of the thread.
#[derive(Debug)]
pub(super) struct FeedReader(Arc<Feed>);

#[derive(Debug, Default)]
struct Feed(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    queue: OutQueue,
    end: Option<End>,
    reader: Option<Waker>,
}

#[derive(Clone, Copy, Debug)]
enum End {
    Complete,
    BrokenOff,
}

impl Feed {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn end(&self, end: End) {
        let mut state = self.lock();
        state.end.get_or_insert(end);
        let reader = state.reader.take();
        drop(state);
        if let Some(reader) = reader {
            reader.wake();
        }
    }
}

impl FeedWriter {
    /// Appends a part. Returns how much memory the queue takes then, or `None` if that would be too much.
    pub(super) fn push(&self, part: Bytes) -> Option<usize> {
        let mut state = self.0.lock();
        if state.queue.footprint_bytes() + part.len() > QUEUE_BYTES_MAX {
            return None;
        }
        if part.len() < SHORT_BYTES {
            state.queue.push_short(&part);
        } else {
            state.queue.push(part);
        }
        let (reader, held) = (state.reader.take(), state.queue.footprint_bytes());
        drop(state);
        if let Some(reader) = reader {
            reader.wake();
        }
        Some(held)
    }

    /// How much memory the queue takes.
    pub(super) fn held_bytes(&self) -> usize {
        self.0.lock().queue.footprint_bytes()
    }

    /// The body is complete.
    pub(super) fn finish(self) {
        self.0.end(End::Complete);
    }
}

impl Drop for FeedWriter {
    fn drop(&mut self) {
        self.0.end(End::BrokenOff);
    }
}

impl FeedReader {
    /// The next part; `None` after the last one.
    pub(super) fn poll_next(&mut self, context: &Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        let mut state = self.0.lock();
        if let Some(part) = state.queue.front() {
            state.queue.advance(part.len());
            return Poll::Ready(Some(Ok(part)));
        }
        match state.end {
            Some(End::Complete) => Poll::Ready(None),
            Some(End::BrokenOff) => Poll::Ready(Some(Err(io::Error::other("the agent has given up")))),
            None => {
                state.reader = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

/// Parts below this length are copied into one buffer.
const SHORT_BYTES: usize = 1024;
