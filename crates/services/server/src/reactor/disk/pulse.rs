//! Lets the event loop see that a disk thread is stuck in a system call. The thread cannot say so itself.

#![expect(clippy::disallowed_methods, reason = "a disk hangs in real time")]

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// When the thread began its current work, or `None` while it waits for requests.
#[derive(Debug, Default)]
pub(super) struct Pulse(Mutex<Option<Instant>>);

impl Pulse {
    pub(super) fn begin_work(&self) {
        *self.lock() = Some(Instant::now());
    }

    pub(super) fn end_work(&self) {
        *self.lock() = None;
    }

    pub(super) fn hangs(&self) -> bool {
        self.lock().is_some_and(|since| since.elapsed() >= WORK_TIME_MAX)
    }

    fn lock(&self) -> MutexGuard<'_, Option<Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The same as the time for which a replicated log's writes may wait.
const WORK_TIME_MAX: Duration = Duration::from_secs(3);
