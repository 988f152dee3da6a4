//! Limits the rate of messages to the legacy client that logs in without a password (see "The 2017 chat" in
//! `docs/compatibility.md`).
//!
//! That client reads up to 4 MiB at a time, and fails if a read ends inside a frame. TCP flow control does
//! not keep the unread data below 4 MiB, because the client's kernel enlarges the receive buffer as the reads
//! grow. The server therefore assumes that the client reads 256 KiB per second, and pauses while its estimate
//! of the unread data is too high.

use std::time::Duration;

use ovid_agent::Conn;
use ovid_agent::sorted::SortedSet;
use ovid_agent::time::Time;

use super::{Front, Turn};

/// Pushing pauses while a client is assumed to have this many unread bytes.
pub(super) const UNREAD_BYTES_MAX: usize = 128 * 1024;
const TICK: Duration = Duration::from_millis(125);
const BYTES_PER_TICK: usize = 32 * 1024;

/// The clients that are assumed to have unread bytes.
#[derive(Debug, Default)]
pub(super) struct SlowReaders {
    conns: SortedSet<Conn>,
    tick_at: Time,
}

impl SlowReaders {
    pub(super) fn insert(&mut self, conn: Conn) {
        self.conns.insert(conn);
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        (!self.conns.is_empty()).then_some(self.tick_at)
    }
}

impl Front {
    /// If a tick is due, reduces each slow reader's estimate of unread bytes by `BYTES_PER_TICK`, and resumes
    /// sending its backlog.
    pub(super) fn slow_readers_due(&mut self, turn: &mut Turn<'_>) {
        if self.slow_readers.deadline().is_none_or(|at| turn.now < at) {
            return;
        }
        self.slow_readers.tick_at = turn.now + TICK;
        for conn in std::mem::take(&mut self.slow_readers.conns) {
            let Some(client) = self.clients.get_mut(&conn) else { continue };
            client.unread_bytes = client.unread_bytes.saturating_sub(BYTES_PER_TICK);
            if client.unread_bytes > 0 {
                self.slow_readers.insert(conn);
            }
            self.pump(turn, conn);
        }
    }
}
