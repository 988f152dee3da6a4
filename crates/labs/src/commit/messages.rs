//! What servers of the lab tell each other, what they keep, and the lines of a master.

use std::collections::{BTreeMap, BTreeSet};

use ovid_agent::JsonMessage;
use serde::{Deserialize, Serialize};

/// A change of the playlist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The song.
    pub song: String,
    /// Its new URL; `None` deletes the song.
    pub url: Option<String>,
}

/// The change on which a server has voted yes, and whose outcome it does not know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Open {
    /// The change.
    pub change: Change,
    /// Whether the server knows that all have voted yes.
    pub committable: bool,
}

/// What a server must not forget. Each record of its log is one of these; the last one counts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// The term in which the group was formed.
    pub term: u64,
    /// How many decisions there were, and how many groups.
    pub number: u64,
    /// The servers that take part, as far as this one knows.
    pub group: BTreeSet<u16>,
    /// The songs with their URLs.
    pub playlist: BTreeMap<String, String>,
    /// The change that is not decided yet.
    pub open: Option<Open>,
}

impl State {
    /// The later of two states has all decisions of the other one.
    pub(super) fn age(&self) -> (u64, u64) {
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
    /// What it says.
    pub body: Body,
}

/// What a message says.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// Who and in which term the sender is. The first message on each link.
    Hello,
    /// Phase 1: is this change all right?
    VoteRequest(Change),
    /// Yes or no.
    Vote(bool),
    /// Phase 2: all have voted yes.
    PreCommit,
    /// The sender knows that all have voted yes.
    Ack,
    /// Phase 3: commit, or abort.
    Decide(bool),
    /// The sender has taken over, and needs the receiver's state.
    StateRequest,
    /// The sender's state, and whether it has taken part since the last group was formed.
    State(Box<State>, bool),
    /// The coordinator has formed a new group, which begins with this state.
    Group(Box<State>),
    /// The sender has the state of the new group.
    Joined,
}

impl JsonMessage for Message {
    fn kind(&self) -> &'static str {
        self.body.name()
    }
}

impl Body {
    /// The name in traces.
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

/// A deliberate mistake: the attribute `mistake`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Flaw {
    /// The coordinator commits although somebody has voted no.
    IgnoresNo,
    /// It leaves out the second phase.
    TwoPhases,
    /// Nobody takes over from a coordinator that has crashed.
    NoTakeover,
    /// After a total failure it does not wait for the servers that failed last.
    RecoversAlone,
    /// It writes no log.
    NoLog,
}

/// A line of a master.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Line {
    Get(String),
    Change(Change),
    /// Vote no next time.
    VoteNo,
    Crash(Crash),
    Unknown(String),
}

/// The server is to crash while it sends a certain message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Crash {
    /// The name of the message.
    pub(super) during: &'static str,
    /// Who still gets it; `None` for all.
    pub(super) reaches: Option<BTreeSet<u16>>,
}

/// The verbs that make a server crash, the message during which it does, and whether that still reaches all.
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
            // Some of the course's scripts repeat the URL, which has no effect on the vote.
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

    /// Whether the master gets an answer.
    pub(super) fn is_answered(&self) -> bool {
        !matches!(self, Self::VoteNo | Self::Crash(_))
    }
}
