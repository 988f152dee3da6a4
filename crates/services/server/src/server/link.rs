//! One connection between two servers. It splits received bytes into lines or frames, and has a send queue.
//!
//! A link starts out unidentified, until the peer's first line says which server it is. A link knows nothing
//! about other links. The link manager decides which of two links to the same peer to keep.

use memchr::memchr;
use ovid_agent::Why;
use ovid_agent::grid::ServerId;
use ovid_agent::time::Time;
use ovid_agent::wire::{
    self, Cut, Frame, FrameCutter, FrameError, LineCutter, LineError, Messages, note_bad_line,
};

use super::queue::OutQueue;

/// The size limit of the first line, so that unidentified connections use little memory.
const FIRST_LINE_BYTES_MAX: usize = 64 * 1024;

/// Which side opened the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    /// This server dialled the given peer.
    Dialled(ServerId),
    /// The other side dialled.
    Accepted,
}

/// The state of a link.
#[derive(Debug)]
pub(super) enum Stage {
    /// Dialled, not connected yet.
    Connecting,
    /// Connected, but the peer's first line is not complete.
    Unidentified {
        /// Everything that was received so far.
        received: Vec<u8>,
    },
    /// The peer is identified, but this link cannot come up until the previous link to that peer has been
    /// drained, that is, until all data that has arrived on it has been read.
    Waiting {
        peer: ServerId,
        /// Everything that was received so far.
        received: Vec<u8>,
    },
    /// The link is the peer's current link.
    Up { peer: ServerId },
}

/// One connection to another server, whose identity may not be known yet.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) direction: Direction,
    pub(super) stage: Stage,
    pub(super) queue: OutQueue,
    pub(super) last_received: Time,
    /// Set when the queue grows past its high-water mark, and cleared when it falls to the low-water mark.
    pub(super) congested: bool,
    /// Set when the link is closing: nothing more is sent, and it is closed once it has been drained.
    pub(super) closing: Option<(Why, &'static str)>,
    /// The time at which the send queue last made progress.
    pub(super) last_progress: Time,
    pub(super) up_since: Option<Time>,
    /// The deadline for reaching the next stage. The link is closed if it misses the deadline.
    pub(super) deadline: Option<Time>,
    /// The connection's name in traces, the same at both ends. Empty if tracing is off.
    pub(super) label: String,
    pings: Pings,
    /// Lent out while the received data is being handled.
    reader: Option<Reader>,
}

/// What a link has sent at the last heartbeat tick and since then. Decides whether the next ping can be
/// skipped.
#[derive(Debug, Default)]
struct Pings {
    sent_since_tick: bool,
    pinged_last_tick: bool,
}

/// The receiving half of a link. It is a separate value so that the server can be mutated while a received
/// `Piece` borrows from the reader's buffer.
#[derive(Debug)]
pub(super) enum Reader {
    /// The lab's line protocol.
    Lines {
        cutter: LineCutter,
        /// The peer, once identified. `msg_prefix` is the expected prefix of its messages.
        peer: ServerId,
        msg_prefix: Vec<u8>,
        bad_lines: u64,
    },
    /// Frames between agents.
    Frames(FrameCutter),
}

/// A self-contained part of the received stream.
#[derive(Debug)]
pub(super) enum Piece<'a> {
    /// The messages in a sequence of complete lines.
    Lines(Messages<'a>),
    /// An agent's frame.
    Frame(Frame<'a>),
    /// A line that was skipped because it is too long.
    Skipped,
}

impl Reader {
    pub(super) fn new(speaks_lines: bool, bytes_max: usize) -> Self {
        if speaks_lines {
            let cutter = LineCutter::new(bytes_max);
            Self::Lines { cutter, peer: ServerId(0), msg_prefix: Vec::new(), bad_lines: 0 }
        } else {
            Self::Frames(FrameCutter::new(bytes_max))
        }
    }

    /// Takes the next piece from the front of `bytes`, or returns `None` when `bytes` is used up. An error is
    /// fatal to the stream.
    pub(super) fn cut<'s, 'b: 's>(
        &'s mut self,
        bytes: &mut &'b [u8],
    ) -> Result<Option<Piece<'s>>, FrameError> {
        match self {
            Self::Lines { cutter, peer, msg_prefix, bad_lines } => Ok(match cutter.cut(bytes) {
                None => None,
                Some(Cut::TooLong) => {
                    note_bad_line(bad_lines, *peer, "too long");
                    Some(Piece::Skipped)
                }
                Some(Cut::Lines(region)) => {
                    Some(Piece::Lines(Messages::new(region, *peer, msg_prefix, bad_lines)))
                }
            }),
            Self::Frames(cutter) => Ok(cutter.cut(bytes)?.map(Piece::Frame)),
        }
    }

    fn identify(&mut self, sender: ServerId) {
        if let Self::Lines { peer, msg_prefix, .. } = self {
            *peer = sender;
            *msg_prefix = wire::msg_prefix(sender);
        }
    }
}

impl Link {
    pub(super) fn new(direction: Direction, reader: Reader, now: Time) -> Self {
        let stage = match direction {
            Direction::Dialled(_) => Stage::Connecting,
            Direction::Accepted => Stage::Unidentified { received: Vec::new() },
        };
        Self {
            direction,
            stage,
            queue: OutQueue::default(),
            last_received: now,
            congested: false,
            closing: None,
            last_progress: now,
            up_since: None,
            deadline: None,
            pings: Pings::default(),
            label: String::new(),
            reader: Some(reader),
        }
    }

    /// The peer, once it is known.
    pub(super) fn peer(&self) -> Option<ServerId> {
        match self.stage {
            Stage::Waiting { peer, .. } | Stage::Up { peer } => Some(peer),
            Stage::Connecting | Stage::Unidentified { .. } => None,
        }
    }

    /// Buffers the bytes of an unidentified link. Returns the first line, without its newline, once it is
    /// complete. Fails if the bytes are a TLS handshake, or if the line is too long.
    pub(super) fn receive_first_line(&mut self, bytes: &[u8]) -> Result<Option<&[u8]>, LineError> {
        let Stage::Unidentified { received } = &mut self.stage else { return Ok(None) };
        received.extend_from_slice(bytes);
        match memchr(b'\n', received) {
            _ if wire::is_tls(received) => Err(LineError::Encrypted),
            Some(end) => Ok(Some(&received[..end])),
            None if received.len() > FIRST_LINE_BYTES_MAX => Err(LineError::UnknownVerb),
            None => Ok(None),
        }
    }

    /// Buffers `bytes` until the link comes up.
    pub(super) fn hold(&mut self, bytes: &[u8]) {
        if let Stage::Waiting { received, .. } = &mut self.stage {
            received.extend_from_slice(bytes);
        }
    }

    /// Moves to [`Stage::Waiting`], with the bytes received so far.
    pub(super) fn wait_as(&mut self, peer: ServerId) {
        if let Stage::Unidentified { received } = &mut self.stage {
            let received = std::mem::take(received);
            self.stage = Stage::Waiting { peer, received };
        }
    }

    /// Moves to [`Stage::Up`], and returns the buffered bytes for the caller to process.
    pub(super) fn come_up(&mut self, peer: ServerId, now: Time) -> Vec<u8> {
        self.up_since = Some(now);
        if let Some(reader) = &mut self.reader {
            reader.identify(peer);
        }
        self.deadline = None;
        match std::mem::replace(&mut self.stage, Stage::Up { peer }) {
            Stage::Unidentified { received } | Stage::Waiting { received, .. } => received,
            Stage::Connecting | Stage::Up { .. } => Vec::new(),
        }
    }

    /// Lends out the reader of an identified link. Give it back with [`Link::return_reader`].
    pub(super) fn lend_reader(&mut self) -> Option<(ServerId, Reader)> {
        Some((self.peer()?, self.reader.take()?))
    }

    pub(super) fn return_reader(&mut self, reader: Reader) {
        self.reader = Some(reader);
    }

    /// Notes that something other than a ping was queued.
    pub(super) fn note_sent(&mut self) {
        self.pings.sent_since_tick = true;
    }

    /// Whether this tick must send a ping. Other traffic can replace one ping but never two in a row, because
    /// other implementations of the lab may accept only pings as heartbeats.
    pub(super) fn owes_ping(&mut self) -> bool {
        let Pings { sent_since_tick, pinged_last_tick } = self.pings;
        let owes = !(sent_since_tick && pinged_last_tick);
        self.pings = Pings { sent_since_tick: false, pinged_last_tick: owes };
        owes
    }
}
