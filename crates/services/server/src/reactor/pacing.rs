//! Writes to [paced](ovid_agent::NetworkRequest::pace) connections, whose peers need whole frames in each
//! read.
//!
//! A read returns whichever TCP segments have arrived, so no segment may end inside a frame. There are two
//! cases in which the kernel ends a segment at an arbitrary byte. First, it merges writes that are waiting
//! for the congestion window; `MSG_EOR` prevents this. Second, when the receive window is nearly closed, it
//! sends a probe with as many bytes as still fit. To prevent this, a write is held back until the receive
//! window has room for it. No event reports that the window has opened, so the window is polled with
//! exponential backoff.

use std::time::Duration;

use ovid_agent::time::Time;

use super::Reactor;
use crate::server::{ConnId, Server};

/// The sender's view of a TCP connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct SendWindow {
    /// The receive window that the peer has last advertised.
    pub(super) bytes: usize,
    /// The bytes that were written to the socket and that the peer has not acknowledged.
    pub(super) unacknowledged_bytes: usize,
}

/// The state of one paced connection.
#[derive(Debug, Default)]
pub(super) struct Pacer {
    /// The largest window so far; 0 if the kernel has never reported one.
    window_bytes_max: usize,
    backoff: Duration,
}

impl Pacer {
    /// Whether a part of `part_bytes` may be written while the window has `room_bytes` left. A peer
    /// advertises a larger window only once the window has at least doubled (RFC 9293, section 3.8.6.2.2), so
    /// waiting for more than half of the largest window could take forever.
    fn fits(&self, part_bytes: usize, room_bytes: usize) -> bool {
        room_bytes >= part_bytes.min(self.window_bytes_max / 2).min(PART_BYTES_MAX)
    }

    /// Whether some of the bytes written may not have reached the peer's program. Even acknowledged bytes may
    /// never be read: a window that has shrunk shows that they are piling up in the peer's kernel.
    fn is_peer_behind(&self, window: Option<SendWindow>) -> bool {
        match window {
            Some(window) => window.unacknowledged_bytes > 0 || window.bytes < self.window_bytes_max / 2,
            // If the kernel used to report a window and no longer does, the connection has been reset.
            None => self.window_bytes_max > 0,
        }
    }
}

impl Reactor {
    /// Writes the parts of the send queue for which the peer has room, and schedules a retry for the rest.
    pub(super) fn flush_paced(&mut self, conn: ConnId, server: &mut Server) {
        let window = self.send_window(conn);
        let mut room_bytes =
            window.map_or(usize::MAX, |window| window.bytes.saturating_sub(window.unacknowledged_bytes));
        self.paced_retries.remove(&conn);
        loop {
            let now = self.now();
            let (Some(socket), Some(queue)) = (self.sockets.get_mut(&conn), server.outgoing(conn)) else {
                return;
            };
            let Some(part) = queue.front() else { return self.handle_broken(conn, server) };
            if !socket.pacer.fits(part.len(), room_bytes) {
                socket.pacer.backoff = (socket.pacer.backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
                self.paced_retries.insert(conn, now + socket.pacer.backoff);
                return server.write_blocked(conn);
            }
            let written = socket.write_record(&part);
            if written == 0 {
                server.write_blocked(conn);
                return self.handle_broken(conn, server);
            }
            room_bytes = room_bytes.saturating_sub(written);
            socket.pacer.backoff = Duration::ZERO;
            socket.record_send(now);
            server.wrote(conn, written, now);
        }
    }

    /// Flushes the paced connections whose retry is due.
    pub(super) fn retry_paced(&mut self, server: &mut Server) {
        let now = self.now();
        let due = self.paced_retries.iter().filter(|(_, at)| **at <= now);
        for conn in due.map(|(conn, _)| *conn).collect::<Vec<_>>() {
            self.flush_paced(conn, server);
            self.settle(server);
        }
    }

    /// The time at which [`Self::retry_paced`] must be called.
    pub(super) fn paced_retry_at(&self) -> Option<Time> {
        self.paced_retries.values().copied().min()
    }

    /// Tells the server whether the peer of `conn` is behind, if the connection is paced. Call this before
    /// each read.
    pub(super) fn report_paced_peer(&mut self, conn: ConnId, server: &mut Server) {
        if server.is_paced(conn) {
            let window = self.send_window(conn);
            if let Some(socket) = self.sockets.get(&conn) {
                server.report_peer(conn, socket.pacer.is_peer_behind(window));
            }
        }
    }

    fn send_window(&mut self, conn: ConnId) -> Option<SendWindow> {
        let socket = self.sockets.get_mut(&conn)?;
        let (own, peer) = socket.ends()?;
        let window = self.peer_probe.send_window(own, peer)?;
        socket.pacer.window_bytes_max = socket.pacer.window_bytes_max.max(window.bytes);
        Some(window)
    }
}

/// The most room in the receive window that a write waits for. A longer write needs several segments anyway.
const PART_BYTES_MAX: usize = 2560;
const BACKOFF_MIN: Duration = Duration::from_millis(1);
const BACKOFF_MAX: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use super::*;

    fn pacer(window_bytes_max: usize) -> Pacer {
        Pacer { window_bytes_max, ..Pacer::default() }
    }

    #[test]
    fn a_part_waits_for_room_but_never_for_more_than_the_peer_will_offer() {
        assert!(pacer(65_536).fits(1000, 1000) && !pacer(65_536).fits(1000, 999));
        assert!(pacer(65_536).fits(1 << 20, PART_BYTES_MAX));
        assert!(pacer(1200).fits(2052, 1200));
    }

    #[test]
    fn a_peer_is_behind_unless_it_has_acknowledged_everything_and_reads() {
        let window = |bytes, unacknowledged_bytes| Some(SendWindow { bytes, unacknowledged_bytes });
        assert!(!pacer(65_536).is_peer_behind(window(60_000, 0)));
        assert!(pacer(65_536).is_peer_behind(window(65_536, 1)));
        assert!(pacer(65_536).is_peer_behind(window(30_000, 0)));
        assert!(pacer(65_536).is_peer_behind(None), "the connection was reset");
        assert!(!pacer(0).is_peer_behind(None), "this kernel reports no windows");
    }
}
