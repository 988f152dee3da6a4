//! One connection between two servers: it cuts received bytes into pieces and keeps a queue of bytes to send.
//!
//! A link starts unidentified: only the peer's first line says which server it is. A link knows nothing of other links. The link manager decides which of two
//! links to the same peer stays.

use memchr::memchr;
use ovid_agent::Why;
use ovid_agent::grid::ServerId;
use ovid_agent::time::Time;
use ovid_agent::wire::{
    self, Cut, Frame, FrameCutter, FrameError, LineCutter, LineError, Messages, note_bad_line,
};

use super::queue::OutQueue;

/// The longest first line. Connections get little memory before they are identified.
const FIRST_LINE_BYTES_MAX: usize = 64 * 1024;

/// Who opened the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    /// This server did, to reach this peer.
    Dialled(ServerId),
    /// The other side did.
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
    /// The peer is known, but its older link has to be read to its end first.
    Waiting {
        peer: ServerId,
        /// Everything that was received so far.
        received: Vec<u8>,
    },
    /// The peer's one link.
    Up { peer: ServerId },
}

/// One connection to another server, or one that is not identified yet.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) direction: Direction,
    pub(super) stage: Stage,
    pub(super) queue: OutQueue,
    pub(super) last_received: Time,
    /// Whether the queue has grown past its high-water mark and not fallen below the low one since.
    pub(super) congested: bool,
    /// Set when the link is being given up: nothing more is sent, and it is closed once it has been read to its end.
    pub(super) leaving: Option<(Why, &'static str)>,
    /// When bytes were last taken from the queue.
    pub(super) last_progress: Time,
    pub(super) up_since: Option<Time>,
    /// When the link is closed unless it has reached its next state.
    pub(super) limit: Option<Time>,
    /// The name of the connection in traces, the same at both ends. Empty without a trace.
    pub(super) label: String,
    pings: Pings,
    /// Lent out while its pieces are handled.
    reader: Option<Reader>,
}

/// What happened since the last ticks of the heartbeat.
#[derive(Debug, Default)]
struct Pings {
    sent_since_tick: bool,
    pinged_last_tick: bool,
}

/// The receiving half. It is separate so that the server can change while a piece is borrowed from it.
#[derive(Debug)]
pub(super) enum Reader {
    /// The lines of a lab.
    Lines {
        cutter: LineCutter,
        /// The sender and the beginning of all its messages, once the peer is known.
        peer: ServerId,
        msg_prefix: Vec<u8>,
        bad_lines: u64,
    },
    /// The frames of agents.
    Frames(FrameCutter),
}

/// A part of a stream that can be handled by itself.
#[derive(Debug)]
pub(super) enum Piece<'a> {
    /// The messages among a region of lines.
    Lines(Messages<'a>),
    /// An agent's frame.
    Frame(Frame<'a>),
    /// A line that is too long.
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

    /// Takes the next piece from the front of `bytes`; `None` when they are used up. After an error the stream cannot be read any further.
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

    /// Sets the peer.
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
            leaving: None,
            last_progress: now,
            up_since: None,
            limit: None,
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

    /// Takes bytes of a link that is not identified. Returns the first line without its newline, once it is complete. An error means that the other side is
    /// no server.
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

    /// Keeps `bytes` until the link comes up.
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

    /// Moves to [`Stage::Up`] and returns the bytes received so far, to be read now.
    pub(super) fn come_up(&mut self, peer: ServerId, now: Time) -> Vec<u8> {
        self.up_since = Some(now);
        if let Some(reader) = &mut self.reader {
            reader.identify(peer);
        }
        self.limit = None;
        match std::mem::replace(&mut self.stage, Stage::Up { peer }) {
            Stage::Unidentified { received } | Stage::Waiting { received, .. } => received,
            Stage::Connecting | Stage::Up { .. } => Vec::new(),
        }
    }

    /// Lends out the reader of a link whose peer is known. [`Link::return_reader`] gives it back.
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

    /// Whether this tick has to send a ping. Other traffic replaces a ping, but never two in a row: other implementations may count only pings.
    pub(super) fn owes_ping(&mut self) -> bool {
        let Pings { sent_since_tick, pinged_last_tick } = self.pings;
        let owes = !(sent_since_tick && pinged_last_tick);
        self.pings = Pings { sent_since_tick: false, pinged_last_tick: owes };
        owes
    }
}
