//! The inputs that an agent receives from its host, the server or simulator that runs it.

use std::fmt;

use thiserror::Error;

use super::{Commands, Done, Found, Lsn, NetworkEvent, Peer, Port, RangeRows, Recovered, Row};
use crate::wire::Messages;

/// One input to an agent. Borrowed data is only valid until [`super::Agent::handle`] returns.
#[derive(Debug)]
pub enum Input<'a, M> {
    /// The agent starts. The only earlier inputs are the ones that recover its log: [`Input::Restore`],
    /// [`Input::Committed`], [`Input::Recovered`], or [`Input::StoreFailed`] if the log cannot be read.
    Start,
    /// The agent's deadline has passed. This input may also come early, or more than once.
    Timeout,
    /// The configuration has changed, and so have the agent's routes.
    Rerouted {
        /// The names of the current routes, in ascending order.
        routes: &'a [String],
    },
    /// A link is up, so messages can now reach the peer.
    LinkUp {
        /// The other end of the link.
        peer: Peer,
        /// The link's epoch, which is higher than the epoch of every earlier link to this peer. For links
        /// that the configuration defines, epochs start at 1.
        epoch: Epoch,
    },
    /// A link is down. Messages to the peer that have not arrived by now are lost.
    LinkDown {
        /// The other end of the link.
        peer: Peer,
        /// The epoch of the link that went down. A failed attempt to open a link is also reported, with an
        /// epoch of its own.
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
    /// A batch of chatroom lab messages, which arrived in one read from a link. They are delivered together
    /// because this is the lab's hot path.
    Lines {
        /// The server that sent them.
        from: Peer,
        /// The contents of the messages, in order.
        lines: Messages<'a>,
    },
    /// Command lines for this agent. The agent takes lines from the front until it reaches one that it does
    /// not understand.
    Commands {
        /// The lines and their session.
        commands: Commands<'a>,
    },
    /// A record is committed to the agent's log.
    Committed {
        /// Its index in the log, counted from 1 without gaps.
        index: Index,
        /// The record, proposed by this agent or by its replica on another server.
        record: &'a [u8],
    },
    /// The log has not confirmed a record that this agent proposed. The [`Refusal`] says whether the record
    /// may be in the log anyway.
    NotCommitted {
        /// The proposed record.
        record: &'a [u8],
        /// The reason. The record can be in the log only if this is [`Refusal::Failed`].
        why: &'a Refusal,
    },
    /// The response to [`super::Outbox::barrier`]. The agent has now received every record that was committed
    /// before it requested the barrier, so its state is not stale. There is no response if the log cannot be
    /// read: see [`Input::StoreFailed`].
    Barrier {
        /// The token that the agent passed to `Outbox::barrier`.
        token: u64,
    },
    /// This server has become the leader of the agent's log, or has stopped being the leader. A replicated
    /// log has at most one leader per term. A new leader gets this input only after it has received every
    /// record of earlier terms. An agent with a single-server log is always the leader and never gets this
    /// input.
    Leads {
        /// True if this server leads, false if it no longer does.
        leads: bool,
    },
    /// The result of a range scan ([`super::Outbox::look`]).
    Looked {
        /// The rows found.
        looked: RangeRows,
    },
    /// A network event from outside the grid: from a client, an external service or a socket.
    Outside(NetworkEvent<'a>),
    /// A computation has finished ([`super::Outbox::compute`]).
    Computed {
        /// The token that the agent passed to `Outbox::compute`.
        token: u64,
        /// The output of the computation, or why it failed.
        done: Done,
    },
    /// A chunk of a snapshot that replaces the agent's whole state. The snapshot consists of rows
    /// from this agent or from its replica on another server. The agent discards its state at the
    /// first chunk and resumes after the last one.
    ///
    /// A snapshot arrives before [`Input::Start`], or later if this server has fallen too far behind. In the
    /// latter case, the snapshot may cover records that the agent has proposed but not yet received. Those
    /// records never arrive as [`Input::Committed`]. Pending barriers complete after the last chunk.
    ///
    /// No messages, commands or timeouts arrive between chunks, because the agent could not handle them
    /// without its state. Link events, network events, computation results and refused proposals may arrive
    /// at any time.
    Restore {
        /// The rows, all of which have values. Keys are in ascending order, within and across chunks.
        rows: &'a [Row],
        /// Whether this is the first chunk.
        first: bool,
        /// In the last chunk, the index of the last record that the snapshot covers. `None` in earlier
        /// chunks.
        last: Option<Index>,
    },
    /// The recovered contents of the disk, as the agent's first input. Only an agent that implements a log,
    /// such as Raft, gets this. An agent that merely uses a log does not.
    Recovered {
        /// The recovered state.
        recovered: &'a Recovered,
    },
    /// All writes up to `upto` are durable.
    Stored {
        /// The number of the last durable write.
        upto: Lsn,
    },
    /// The disk can no longer be written. Writes that were not confirmed by [`Input::Stored`] may or may not
    /// survive a restart. An agent also gets this input if its log could not be read before [`Input::Start`].
    /// In both cases the agent does not know what its log contains, so it should return errors instead of
    /// serving its own state.
    StoreFailed {
        /// The reason, as text.
        why: &'a str,
    },
    /// The result of a read ([`super::Outbox::read`]).
    Found {
        /// The data that was read.
        found: Found,
    },
    /// The host is shutting down gracefully because of a signal or a command. Anything that the agent sends
    /// now is still transmitted, as far as its connections accept it without blocking. A crash gives no such
    /// notice.
    Stopping,
}

impl<'a, M> Input<'a, M> {
    /// Converts the input's message with the fallible function `message_of`. For agents that wrap another
    /// agent.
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

/// The generation of a link to a peer. Each new link to the same peer gets a new epoch.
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
    /// The send queue overflowed.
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
    #[error("a record is limited to {bytes_max} bytes, but this one has {bytes}")]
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
