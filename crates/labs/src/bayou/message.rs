//! The messages between servers, and between clients and servers.

use ovid_agent::JsonMessage;
use serde::{Deserialize, Serialize};

use super::writes::{Missing, Progress, Stamp, Version};

/// A message of the lab.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// What a server has. A connected server answers with what is missing.
    Have { server: u32, connection: Connection, progress: Progress },
    /// Writes that the receiver lacked when it said what it had.
    Missing(Missing),
    /// A client's request. It asks again until it gets an answer.
    Request(Request),
    /// The answer: the last write to the song.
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

/// Whether two servers are connected. There is a number for each end, the one with the smaller id first. `createConn`
/// raises the number of its end to the next odd one, and `breakConn` raises odd numbers at both ends to even ones. So
/// two reports can always be merged: the greater number is the later one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Connection([u64; 2]);

impl Connection {
    /// Whether the servers are connected.
    pub fn is_up(self) -> bool {
        self.0.iter().any(|number| number % 2 == 1)
    }

    /// The connection after a command at one of the ends.
    #[must_use]
    pub fn switch(mut self, up: bool, at_greater_id: bool) -> Self {
        if up {
            let number = &mut self.0[usize::from(at_greater_id)];
            *number = number.saturating_add(1) | 1;
        } else {
            self.0 = self.0.map(|number| number.saturating_add(number % 2));
        }
        self
    }

    /// The latest of two reports.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        Self([self.0[0].max(other.0[0]), self.0[1].max(other.0[1])])
    }
}

/// What a client wants to know or to change.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Request {
    /// The session of the client. No other client, and no later start of this one, has the same number.
    pub session: u64,
    /// The number of the request in its session.
    pub number: u64,
    /// For a read the writes to this song that the client has seen, for a write all that it has made or seen.
    pub seen: Version,
    pub song: String,
    pub operation: Operation,
}

/// What a client does with a song.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Operation {
    Get,
    /// Sets the song's URL, or deletes it.
    Set(Option<String>),
}
