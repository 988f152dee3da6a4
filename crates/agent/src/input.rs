//! The inputs of an agent.

use std::fmt;

use thiserror::Error;

use super::{Commands, Done, Found, Lsn, NetworkEvent, Peer, Port, RangeRows, Recovered, Row};
use crate::wire::Messages;

/// One input. Borrowed data goes back to the host when [`super::Agent::handle`] returns.
#[derive(Debug)]
pub enum Input<'a, M> {
    /// The agent begins. Only inputs that bring back its log come earlier: [`Input::Restore`], [`Input::Committed`],
    /// [`Input::Recovered`], or [`Input::StoreFailed`] if the log cannot be read.
    Start,
    /// The deadline has passed. This input may also come early, or more than once.
    Timeout,
    /// The configuration has changed. These are the virtual destinations from now on.
    Rerouted {
        /// Their names, ascending.
        routes: &'a [String],
    },
    /// Messages can reach the peer from now on.
    LinkUp {
        /// The other end of the link.
        peer: Peer,
        /// The number of this link to the peer. It is greater than that of every earlier link; it counts from 1 where
        /// the configuration defines the links.
        epoch: Epoch,
    },
    /// A link is down. Messages to the peer that have not arrived by now are lost.
    LinkDown {
        /// The other end of the link.
        peer: Peer,
        /// The link that went down. A link that never came up also has a number of its own.
        epoch: Epoch,
        /// The reason, as far as it is known.
        why: Why,
    },
    /// A message from another agent.
    Message {
        /// The sender; messages can be sent back to it.
        from: Peer,
        /// The port of this agent that the message is addressed to.
        port: Port,
        /// The decoded message.
        message: M,
    },
    /// The messages that one read from a chatroom server yielded, borrowed. This is the chatroom's hot path.
    Lines {
        /// The server that sent them.
        from: Peer,
        /// The contents of the messages, in order.
        lines: Messages<'a>,
    },
    /// Command lines for this agent, which takes them for as long as it understands them.
    Commands {
        /// The lines and their session.
        commands: Commands<'a>,
    },
    /// A record is committed to the agent's log.
    Committed {
        /// Its index in the log, counted from 1 without gaps.
        index: Index,
        /// The record that this agent, or its replica on another server, proposed.
        record: &'a [u8],
    },
    /// A record that this agent proposed was refused. The [`Refusal`] says whether it may be in the log all the same.
    NotCommitted {
        /// The proposed record.
        record: &'a [u8],
        /// The reason. Only after [`Refusal::Failed`] the record may be in the log.
        why: &'a Refusal,
    },
    /// The answer to [`super::Outbox::barrier`]. The agent has received every record that was committed before it
    /// asked, so its own state is not stale. There is no answer if the log cannot be read: see
    /// [`Input::StoreFailed`].
    Barrier {
        /// The token of the request.
        token: u64,
    },
    /// Whether this server leads the agent's log from now on. In a log with several members, at most one server leads
    /// in each term. It learns this only after it has received every record of earlier terms. An agent with a log of
    /// one server always leads and gets no such input.
    Leads {
        /// True if this server leads, false if it no longer does.
        leads: bool,
    },
    /// The result of a range scan ([`super::Outbox::look`]).
    Looked {
        /// The rows found.
        looked: RangeRows,
    },
    /// An event from a client, a foreign service or a socket outside of the grid.
    Outside(NetworkEvent<'a>),
    /// A computation has finished ([`super::Outbox::compute`]).
    Computed {
        /// The token of the computation.
        token: u64,
        /// The output of the computation, or why it failed.
        done: Done,
    },
    /// A snapshot replaces the agent's whole state. Its rows come from this agent or from its replica on another
    /// server. The agent drops its state with the first part and continues after the last one.
    ///
    /// A snapshot comes before [`Input::Start`], or later if this server has fallen too far behind. In the second
    /// case the snapshot may already cover records that the agent proposed and has not received yet; these do not
    /// come back as [`Input::Committed`]. Open barriers are answered after the last part.
    ///
    /// Between the parts come no messages, commands or timeouts, which the agent could not handle without its state.
    /// Events of links, of the network and of computations, and refused proposals, may come at any time.
    Restore {
        /// Rows, all with values. Their keys ascend, also from part to part.
        rows: &'a [Row],
        /// Whether this is the first part.
        first: bool,
        /// In the last part: the index of the last record that the snapshot covers.
        last: Option<Index>,
    },
    /// What the disk of an agent that implements a log holds. This is its first input.
    Recovered {
        /// The recovered state.
        recovered: &'a Recovered,
    },
    /// All writes up to this one are durable.
    Stored {
        /// The number of the last durable write.
        upto: Lsn,
    },
    /// The disk can no longer be written. Writes that were not confirmed by [`Input::Stored`] may or may not survive
    /// a restart. An agent also gets this input if its log could not be read before [`Input::Start`]. In both cases
    /// it does not know what its log holds, and should answer with an error instead of from its own state.
    StoreFailed {
        /// The reason, as text.
        why: &'a str,
    },
    /// The result of a read ([`super::Outbox::read`]).
    Found {
        /// What was read.
        found: Found,
    },
    /// The host ends in order, by a signal or a command. What the agent sends now still leaves, as far as its connections
    /// take it at once. There is no such input before a crash.
    Stopping,
}

impl<'a, M> Input<'a, M> {
    /// The same input with another type of message, which `message_of` may fail to make. For agents that contain
    /// another agent.
    pub fn try_map<N, E>(self, message_of: impl FnOnce(Port, M) -> Result<N, E>) -> Result<Input<'a, N>, E> {
        Ok(match self {
            Self::Message { from, port, message } => {
                Input::Message { from, port, message: message_of(port, message)? }
            }
            Self::Start => Input::Start,
            Self::Timeout => Input::Timeout,
            Self::Rerouted { routes } => Input::Rerouted { routes },
            Self::LinkUp { peer, epoch } => Input::LinkUp { peer, epoch },
            Self::LinkDown { peer, epoch, why } => Input::LinkDown { peer, epoch, why },
            Self::Lines { from, lines } => Input::Lines { from, lines },
            Self::Commands { commands } => Input::Commands { commands },
            Self::Committed { index, record } => Input::Committed { index, record },
            Self::NotCommitted { record, why } => Input::NotCommitted { record, why },
            Self::Barrier { token } => Input::Barrier { token },
            Self::Leads { leads } => Input::Leads { leads },
            Self::Looked { looked } => Input::Looked { looked },
            Self::Outside(event) => Input::Outside(event),
            Self::Computed { token, done } => Input::Computed { token, done },
            Self::Restore { rows, first, last } => Input::Restore { rows, first, last },
            Self::Recovered { recovered } => Input::Recovered { recovered },
            Self::Stored { upto } => Input::Stored { upto },
            Self::StoreFailed { why } => Input::StoreFailed { why },
            Self::Found { found } => Input::Found { found },
            Self::Stopping => Input::Stopping,
        })
    }
}

/// The number of a link to a peer. Each new link to the same peer gets a new number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch(pub u32);

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// An index in a log, counted from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Index(pub u64);

impl fmt::Display for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Why a link went down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Why {
    /// One of the two ends closed it.
    Closed,
    /// The connection broke, or the peer has stopped.
    Broken,
    /// Too much data was waiting to be sent.
    QueueFull,
    /// The peer is no longer in the configuration.
    Removed,
    /// The link never came up: the peer does not answer or cannot be reached.
    Unreachable,
}

impl fmt::Display for Why {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Closed => "closed",
            Self::Broken => "broken",
            Self::QueueFull => "queue full",
            Self::Removed => "removed",
            Self::Unreachable => "unreachable",
        })
    }
}

/// Why a proposal was not committed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Refusal {
    /// Too many records are waiting to become durable. This one was not written; a later attempt may succeed.
    #[error("the log is busy")]
    Busy,
    /// The agent's configuration names no log. Nothing was written.
    #[error("this agent has no log")]
    NoLog,
    /// The record is longer than any log accepts. Nothing was written.
    #[error("a record has at most {bytes_max} bytes, this one {bytes}")]
    TooLong {
        /// The length of the record.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The log can no longer be written. It is unknown whether this record survives a restart.
    #[error("the log has failed: {0}")]
    Failed(String),
}
