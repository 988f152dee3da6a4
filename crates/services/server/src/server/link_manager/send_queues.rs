//! Sends data on the links to other servers. While a link is congested, back-pressure pauses the masters
//! (clients that send commands).

use std::time::Duration;

use bytes::Bytes;
use log::warn;
use ovid_agent::Why;
use ovid_agent::grid::ServerId;
use ovid_agent::time::Time;

use super::LinkManager;
use crate::server::link::Stage;
use crate::server::outputs::{ConnId, Outputs};

/// A queue of this size is flushed without waiting for more messages.
const BATCH_BYTES_MAX: usize = 64 * 1024;
/// The high-water mark: above this many queued bytes, a link is congested and masters are paused.
const CONGESTED_BYTES: usize = 4 * 1024 * 1024;
/// The low-water mark, at which a link stops being congested.
const DRAINED_BYTES: usize = 1024 * 1024;
/// A congested link that has made no progress for this long no longer pauses masters.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(2);

impl LinkManager {
    /// Reports that the event loop has sent `written` bytes from the connection's queue.
    pub(crate) fn wrote(&mut self, conn: ConnId, written: usize, now: Time) {
        let Some(link) = self.links.get_mut(&conn) else { return };
        link.queue.advance(written);
        if written > 0 {
            link.last_progress = now;
        }
        if link.congested && link.queue.footprint_bytes() <= DRAINED_BYTES {
            link.congested = false;
        }
    }

    /// Sends `bytes`, which must be whole lines, to every peer whose link is up. All queues share the same
    /// buffer.
    pub(crate) fn send_to_all(&mut self, bytes: &Bytes, now: Time, out: &mut Outputs) {
        for index in 0..self.peers.len() {
            if let Some(conn) = self.peers[index].link {
                self.send_on(conn, bytes.clone(), now, out);
            }
        }
    }

    /// Sends `bytes`, which must be whole lines or a whole frame, to one peer. Returns `false` if the peer
    /// has no link or its queue is full.
    pub(crate) fn send_to(&mut self, peer: ServerId, bytes: Bytes, now: Time, out: &mut Outputs) -> bool {
        let conn = self.peers.get(peer.index()).and_then(|slot| slot.link);
        conn.is_some_and(|conn| self.send_on(conn, bytes, now, out))
    }

    /// Adds `bytes` to a link's queue. Returns `false` if the queue is full or the link is closing.
    fn send_on(&mut self, conn: ConnId, bytes: Bytes, now: Time, out: &mut Outputs) -> bool {
        let Some(link) = self.links.get_mut(&conn) else { return false };
        if link.closing.is_some() {
            return false;
        }
        if link.queue.footprint_bytes() + bytes.len() > self.settings.queue_bytes_max {
            self.links_dropped += 1;
            warn!("link: queue full conn={} limit_bytes={}", conn.0, self.settings.queue_bytes_max);
            self.start_closing(conn, Why::QueueFull, "its queue was full", out);
            return false;
        }
        if link.queue.is_empty() {
            link.last_progress = now;
        }
        link.queue.push(bytes);
        link.note_sent();
        link.congested |= link.queue.footprint_bytes() > CONGESTED_BYTES;
        out.touch(conn);
        true
    }

    /// Whether `conn` is a working link whose queue is short enough to wait for more messages.
    pub(crate) fn may_batch(&self, conn: ConnId) -> bool {
        let bytes_max = BATCH_BYTES_MAX.min(self.settings.queue_bytes_max / 4);
        self.links.get(&conn).is_some_and(|link| {
            let is_up = matches!(link.stage, Stage::Up { .. }) && link.closing.is_none();
            is_up && link.queue.footprint_bytes() < bytes_max
        })
    }

    /// Whether masters must be paused: a live peer's link is congested but still making progress.
    pub(crate) fn congested(&self, now: Time) -> bool {
        self.peers.iter().filter(|peer| !peer.suspected).filter_map(|peer| peer.link).any(|conn| {
            self.links
                .get(&conn)
                .is_some_and(|link| link.congested && now.since(link.last_progress) < PROGRESS_TIMEOUT)
        })
    }
}
