//! The messages between servers, their durable state, and the commands of the master (the test driver).

use std::collections::{BTreeMap, BTreeSet};

use ovid_agent::JsonMessage;
use serde::{Deserialize, Serialize};

/// A change to the playlist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    pub song: String,
    /// The new URL, or `None` to delete the song.
    pub url: Option<String>,
}

/// A change on which a server has voted yes without yet knowing the outcome.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Open {
    pub change: Change,
    /// Whether the server knows that all have voted yes.
    pub committable: bool,
}

/// A server's durable state. Each log record holds a complete `State`, so only the last record matters after
/// a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// The term in which the group was formed.
    pub term: u64,
    /// A sequence number that increases with each decision and each new group.
    pub number: u64,
    /// The participating servers, as far as this server knows.
    pub group: BTreeSet<u16>,
    /// The songs with their URLs.
    pub playlist: BTreeMap<String, String>,
    /// The undecided change, if any.
    pub open: Option<Open>,
}

impl State {
    /// The key that orders states. A later state includes all decisions of an earlier one.
    pub(super) fn version(&self) -> (u64, u64) {
        (self.term, self.number)
    }

    /// Whether the server knows that all have voted yes.
    pub(super) fn is_committable(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.committable)
    }
}

/// A message between two servers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// The sender.
    pub from: u16,
    /// The sender's term.
    pub term: u64,
    /// The payload.
    pub body: Body,
}

/// The payload of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// Announces the sender's id and term. The first message on each link.
    Hello,
    /// Phase 1: requests a vote on this change.
    VoteRequest(Change),
    /// The sender's vote; `true` is yes.
    Vote(bool),
    /// Phase 2: all have voted yes.
    PreCommit,
    /// Acknowledges `PreCommit`.
    Ack,
    /// Phase 3: commit (`true`) or abort.
    Decide(bool),
    /// The sender has taken over, and needs the receiver's state.
    StateRequest,
    /// The sender's state, and whether the sender is operational, which means that it has joined a group
    /// since it last started.
    State(Box<State>, bool),
    /// The coordinator has formed a new group, which begins with this state.
    Group(Box<State>),
    /// Acknowledges `Group`.
    Joined,
}

impl JsonMessage for Message {
    fn kind(&self) -> &'static str {
        self.body.name()
    }
}

impl Body {
    /// The message's name in traces.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Hello => "hello",
            Self::VoteRequest(_) => "vote-request",
            Self::Vote(_) => "vote",
            Self::PreCommit => "pre-commit",
            Self::Ack => "ack",
            Self::Decide(true) => "commit",
            Self::Decide(false) => "abort",
            Self::StateRequest => "state-request",
            Self::State(..) => "state",
            Self::Group(_) => "group",
            Self::Joined => "joined",
        }
    }
}

/// An injected bug, selected by the attribute `mistake`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Flaw {
    /// The coordinator commits although a server voted no.
    IgnoresNo,
    /// The coordinator skips the pre-commit phase.
    TwoPhases,
    /// No server takes over from a crashed coordinator.
    NoTakeover,
    /// After a total failure, a server does not wait for the servers that failed last.
    RecoversAlone,
    /// A server writes no log.
    NoLog,
}

/// A command from a master.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Line {
    Get(String),
    Change(Change),
    /// Vote no next time.
    VoteNo,
    Crash(Crash),
    Unknown(String),
}

/// A command to crash while sending a certain kind of message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Crash {
    /// The name of the message.
    pub(super) during: &'static str,
    /// The servers that still receive the message; `None` for all.
    pub(super) reaches: Option<BTreeSet<u16>>,
}

/// The crash commands. Each row has the command's verb, the message during which the server crashes, and
/// whether that message still reaches all recipients.
const CRASHES: [(&str, &str, bool); 6] = [
    ("crashVoteREQ", "vote-request", false),
    ("crashPartialPreCommit", "pre-commit", false),
    ("crashPartialCommit", "commit", false),
    ("crashBeforeVote", "vote", false),
    ("crashAfterVote", "vote", true),
    ("crashAfterAck", "ack", true),
];

impl Line {
    pub(super) fn parse(line: &str) -> Self {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["get", song] => Self::Get(song.to_owned()),
            ["add", song, url] => Self::Change(Change { song: song.to_owned(), url: Some(url.to_owned()) }),
            // Some scripts from the original course also give a URL, which has no effect on the vote.
            ["delete", song] | ["delete", song, _] => {
                Self::Change(Change { song: song.to_owned(), url: None })
            }
            ["vote", "NO"] => Self::VoteNo,
            [verb, ref ids @ ..] => match CRASHES.iter().find(|crash| crash.0 == verb) {
                Some((_, during, reaches_all)) => {
                    let ids = ids.iter().filter_map(|id| id.parse().ok()).collect();
                    Self::Crash(Crash { during, reaches: (!reaches_all).then_some(ids) })
                }
                None => Self::Unknown(line.to_owned()),
            },
            [] => Self::Unknown(line.to_owned()),
        }
    }

    /// Whether the master expects a reply.
    pub(super) fn is_answered(&self) -> bool {
        !matches!(self, Self::VoteNo | Self::Crash(_))
    }
}
