//! The list of recent changes in the simulated world. Checkers inspect it after each event.

use std::sync::Arc;

use ovid_agent::{Index, Peer, Request, Session, Write};

use super::{HttpReply, OutsideEvent, SentRequest};

/// A command that an agent received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivedCommand {
    /// The agent that received it.
    pub to: Peer,
    /// The session (client) that sent it.
    pub session: Session,
    /// The command line, without its newline.
    pub line: String,
    /// The request id that the answer will carry, or `None` if the agent will not answer.
    pub request: Option<Request>,
}

/// An agent's answer to a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The agent that answered.
    pub from: Peer,
    /// The command being answered.
    pub to: Request,
    /// The text, without a newline.
    pub line: String,
}

/// A line that an agent sent to all its sessions ([`Output::Say`](ovid_agent::Output::Say)).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Announcement {
    /// The agent that sent it.
    pub from: Peer,
    /// The text, without a newline.
    pub line: String,
}

/// The changes made by recent events and by the caller's own actions.
#[derive(Clone, Debug, Default)]
pub struct Happened {
    /// The agents that handled an input, crashed or started, in order. An agent may occur several times.
    pub touched: Vec<Peer>,
    /// The commands that agents received.
    pub told: Vec<ReceivedCommand>,
    /// The answers of agents to commands.
    pub answers: Vec<Answer>,
    /// The lines that agents sent to all their sessions.
    pub said: Vec<Announcement>,
    /// The committed records, each given as the proposing agent and the record's index in that agent's log.
    pub committed: Vec<(Peer, Index)>,
    /// The disk writes of agents that run a log protocol such as Raft themselves.
    pub written: Vec<(Peer, Write)>,
    /// The agents that crashed.
    pub crashed: Vec<Peer>,
    /// The agents that started or restarted.
    pub started: Vec<Peer>,
    /// The HTTP requests that clients sent ([`World::request`](super::World::request)).
    pub requests: Vec<Arc<SentRequest>>,
    /// The replies that those clients received.
    pub replies: Vec<HttpReply>,
    /// The network events of the external program ([`World::outside`](super::World::outside)).
    pub outside: Vec<OutsideEvent>,
}

impl Happened {
    /// Clears everything but keeps the allocated memory.
    pub(super) fn clear(&mut self) {
        self.touched.clear();
        self.told.clear();
        self.answers.clear();
        self.said.clear();
        self.committed.clear();
        self.written.clear();
        self.crashed.clear();
        self.started.clear();
        self.requests.clear();
        self.replies.clear();
        self.outside.clear();
    }
}
