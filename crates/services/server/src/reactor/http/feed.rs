//! The body of a streaming response. The event loop appends to it, and the HTTP thread sends it.
//!
//! The two share a queue behind a lock. Each holds the lock for only a few instructions, so the loop never
//! waits for the network. A channel is not used, because it would limit the number of parts instead of their
//! total size.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use ovid_agent::QUEUE_BYTES_MAX;

use crate::server::OutQueue;

/// Creates an empty body and returns its two ends.
pub(super) fn open() -> (FeedWriter, FeedReader) {
    let feed = Arc::new(Feed::default());
    (FeedWriter(Arc::clone(&feed)), FeedReader(feed))
}

/// The event loop's end. Dropping it before the body is complete aborts the connection, so that the client
/// does not mistake a truncated body for a complete one.
#[derive(Debug)]
pub(super) struct FeedWriter(Arc<Feed>);

/// The HTTP thread's end.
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
    Aborted,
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
    /// Appends a part. Returns the queue's new memory usage, or `None` if the part would exceed the limit.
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

    /// The queue's memory usage.
    pub(super) fn held_bytes(&self) -> usize {
        self.0.lock().queue.footprint_bytes()
    }

    /// Marks the body as complete.
    pub(super) fn finish(self) {
        self.0.end(End::Complete);
    }
}

impl Drop for FeedWriter {
    fn drop(&mut self) {
        self.0.end(End::Aborted);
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
            Some(End::Aborted) => Poll::Ready(Some(Err(io::Error::other("the agent aborted the response")))),
            None => {
                state.reader = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

/// Parts below this length are copied into one buffer.
const SHORT_BYTES: usize = 1024;
