//! The messages between servers, and between clients and servers.

use ovid_agent::JsonMessage;
use serde::{Deserialize, Serialize};

use super::writes::{Missing, Progress, Stamp, Version};

/// A Bayou message.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// Anti-entropy: summarizes the sender's write log. A connected server replies with `Missing`.
    Have { server: u32, connection: Connection, progress: Progress },
    /// The reply to `Have`: the writes that the sender of the `Have` lacks.
    Missing(Missing),
    /// A client request. The client retries until it gets a response.
    Request(Request),
    /// The response to a request: the last write to the song.
    Answer { number: u64, last: Option<(Stamp, Option<String>)> },
}

impl JsonMessage for Message {
    fn kind(&self) -> &'static str {
        match self {
            Self::Have { .. } => "have",
            Self::Missing(_) => "missing",
            Self::Request(_) => "request",
            Self::Answer { .. } => "answer",
        }
    }
}

/// The connection state between two servers: one counter per server, ordered by server id. The servers are
/// connected while either counter is odd. When a server executes the command `createConn`, it advances its
/// own counter to the next odd number. When it executes `breakConn`, it rounds both counters up to even
/// numbers. Counters only grow, so two states merge by taking the maximum of each counter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Connection([u64; 2]);

impl Connection {
    /// Whether the servers are connected.
    pub(crate) fn is_up(self) -> bool {
        self.0.iter().any(|number| number % 2 == 1)
    }

    /// Returns the state after a `createConn` (`up`) or `breakConn` at one end.
    #[must_use]
    pub(crate) fn switch(mut self, up: bool, at_greater_id: bool) -> Self {
        if up {
            let number = &mut self.0[usize::from(at_greater_id)];
            *number = number.saturating_add(1) | 1;
        } else {
            self.0 = self.0.map(|number| number.saturating_add(number % 2));
        }
        self
    }

    /// Merges two states, keeping the newer counter for each end.
    #[must_use]
    pub(crate) fn merge(self, other: Self) -> Self {
        Self([self.0[0].max(other.0[0]), self.0[1].max(other.0[1])])
    }
}

/// A client's read or write.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Request {
    /// The client's session id, unique across clients and across restarts of one client.
    pub session: u64,
    /// The request's sequence number within the session.
    pub number: u64,
    /// The request's dependencies. For a read, the writes to this song that the client has seen. For a write,
    /// all writes that the client has issued or read.
    pub seen: Version,
    pub song: String,
    pub operation: Operation,
}

/// An operation on a song.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Operation {
    Get,
    /// Sets the song's URL, or deletes the song if the URL is `None`.
    Set(Option<String>),
}
