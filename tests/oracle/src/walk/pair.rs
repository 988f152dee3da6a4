//! One member of each implementation. Both get the same inputs.

use std::collections::BTreeSet;

use bytes::Bytes;
use ovid_agent::{Entry, Index, Term};
use ovid_log::raft::{Append, Candidacy, Message, RuleSwitches};
use ovid_log::replicated::{LogInput, MemberRole};
use raft::eraftpb::{self, MessageType};

use crate::{Line, Ours, Theirs, differences, follow_proposals, id, name, names, number, numbers};

/// A message of a simulated peer.
#[derive(Clone, Debug)]
pub(super) enum PeerMessage {
    PreVote { term: u64, last: u64, last_term: u64 },
    PreVoteReply { term: u64, granted: bool },
    Vote { term: u64, last: u64, last_term: u64, transfer: bool },
    VoteReply { term: u64, granted: bool },
    Append { term: u64, prev: u64, prev_term: u64, committed: u64, lines: Vec<Line> },
    Heartbeat { term: u64, committed: u64 },
    Appended { term: u64, stored: u64 },
    TimeoutNow { term: u64 },
}

/// The member under test in both implementations. Its number is 1.
pub(super) struct Pair {
    pub(super) members: u64,
    pub(super) ours: Ours,
    pub(super) theirs: Theirs,
    elections: u64,
    /// The `prev` indexes of appends in the member's current term. `stale_prevs` has those of older terms.
    current_prevs: BTreeSet<u64>,
    stale_prevs: BTreeSet<u64>,
    /// A term, and the highest index that each implementation has acknowledged in that term since the last
    /// restart.
    acknowledged: (u64, u64, u64),
    /// The term in which the member last timed out on its leader.
    gave_up: Option<u64>,
}

/// The replies that a member has sent in the current term.
#[derive(Debug, Default, PartialEq, Eq)]
struct Answers {
    /// The recipients of votes. `pre_votes` holds the recipients of pre-votes.
    votes: BTreeSet<u64>,
    pre_votes: BTreeSet<(u64, u64)>,
    acknowledged: u64,
    rejected: BTreeSet<u64>,
}

impl Pair {
    pub(super) fn new(members: u64, rules: RuleSwitches, is_bound: bool, seed: u64) -> Self {
        let ours = Ours::new(&name(1), &names(members), rules, seed);
        let theirs = Theirs::new(1, &numbers(members), is_bound);
        let (current_prevs, stale_prevs) = (BTreeSet::new(), BTreeSet::new());
        Self {
            members,
            ours,
            theirs,
            elections: 0,
            current_prevs,
            stale_prevs,
            acknowledged: (0, 0, 0),
            gave_up: None,
        }
    }

    pub(super) fn term(&self) -> u64 {
        self.ours.status().term.0
    }

    pub(super) fn committed(&self) -> u64 {
        self.ours.status().committed.0
    }

    pub(super) fn role(&self) -> MemberRole {
        self.ours.status().role
    }

    /// The leader, if known; 0 for none.
    pub(super) fn leader(&self) -> u64 {
        number(self.members, self.ours.status().leader)
    }

    pub(super) fn input(&mut self, from: u64, peer_message: &PeerMessage) {
        let own = self.term();
        match peer_message {
            PeerMessage::Append { term, prev, .. } if *term >= own => self.current_prevs.insert(*prev),
            PeerMessage::Append { prev, .. } => self.stale_prevs.insert(*prev),
            // Our implementation treats a stale heartbeat like an append at the start of the log.
            PeerMessage::Heartbeat { term, .. } if *term < own => self.stale_prevs.insert(0),
            _ => false,
        };
        let committed = self.committed();
        self.ours.input(LogInput::Message { from: id(from), message: to_ours(peer_message) });
        self.theirs.input(to_theirs(from, peer_message, own, committed));
        self.follow();
    }

    /// Replays on raft-rs the actions that our member took spontaneously.
    fn follow(&mut self) {
        let elections = self.ours.elections();
        if elections > self.elections && self.role() == MemberRole::PreCandidate {
            self.gave_up = Some(self.term());
            self.theirs.campaign();
        }
        self.elections = elections;
        follow_proposals(&self.ours, &mut self.theirs);
    }

    pub(super) fn run_until_election(&mut self) {
        self.ours.run_until_election();
        self.follow();
    }

    /// Advances time until contact with a leader no longer prevents either member from voting.
    pub(super) fn pass(&mut self) {
        self.ours.pass(self.ours.election_timeout());
        self.theirs.pass();
        self.follow();
    }

    pub(super) fn propose(&mut self, record: String) {
        self.ours.input(LogInput::Propose { record: Bytes::from(record) });
        self.follow();
    }

    /// Makes all writes durable, and checks that both have given the same answers.
    pub(super) fn sync(&mut self) -> Result<(), String> {
        self.ours.sync();
        self.theirs.sync();
        self.follow();
        // The steps above may have caused more writes.
        self.ours.sync();
        self.theirs.sync();
        let (mut ours, mut theirs) = (self.our_answers(), self.their_answers());
        let before = self.acknowledged;
        if before.0 == self.term() {
            ours.acknowledged = ours.acknowledged.max(before.1);
            theirs.acknowledged = theirs.acknowledged.max(before.2);
        }
        if self.gave_up == Some(self.term()) && ours.acknowledged < theirs.acknowledged {
            // Our member does not acknowledge entries that were still unsynced when it timed out on its
            // leader.
            ours.acknowledged = theirs.acknowledged;
        }
        self.acknowledged = (self.term(), ours.acknowledged, theirs.acknowledged);
        self.current_prevs.clear();
        self.stale_prevs.clear();
        self.ours.sent.clear();
        self.theirs.sent.clear();
        if ours == theirs { Ok(()) } else { Err(format!("answers: {ours:?}, but raft-rs gave {theirs:?}")) }
    }

    /// Restarts both members, and checks that no vote is forgotten.
    pub(super) fn restart(&mut self) -> Result<(), String> {
        let given = self.ours.sent.iter().filter_map(|(to, message)| match message {
            Message::VoteReply { term, granted: true } => Some((*term, *to)),
            _ => None,
        });
        let given: Vec<_> = given.collect();
        self.current_prevs.clear();
        self.stale_prevs.clear();
        self.ours.restart();
        self.theirs.restart();
        self.elections = 0;
        self.acknowledged = (0, 0, 0);
        self.gave_up = None;
        let forgotten = given.into_iter().find(|(term, to)| {
            let own = self.ours.status().term;
            own < *term || own == *term && self.ours.voted() != Some(*to)
        });
        match forgotten {
            Some((term, _)) => Err(format!("a vote in term {term} was given and is forgotten")),
            None => Ok(()),
        }
    }

    pub(super) fn compare(&self) -> Result<(), String> {
        let found = differences(self.members, &self.ours, &self.theirs);
        if found.is_empty() { Ok(()) } else { Err(found.join("; ")) }
    }

    fn is_rejection(&self, prev: u64) -> bool {
        self.current_prevs.contains(&prev) && !self.stale_prevs.contains(&prev)
    }

    fn our_answers(&self) -> Answers {
        let own = self.ours.status().term;
        let mut answers = Answers { acknowledged: self.committed(), ..Answers::default() };
        for (to, message) in &self.ours.sent {
            let to = number(self.members, Some(*to));
            match message {
                Message::VoteReply { term, granted: true } if *term == own => {
                    answers.votes.insert(to);
                }
                Message::PreVoteReply { term, granted: true } => {
                    answers.pre_votes.insert((to, term.0));
                }
                Message::Appended { term, stored, .. } if *term == own => {
                    answers.acknowledged = answers.acknowledged.max(stored.0);
                }
                Message::Rejected(rejection)
                    if rejection.term == own && self.is_rejection(rejection.prev.0) =>
                {
                    answers.rejected.insert(rejection.prev.0);
                }
                _ => {}
            }
        }
        answers
    }

    fn their_answers(&self) -> Answers {
        let own = self.theirs.term();
        let mut answers = Answers { acknowledged: self.theirs.committed(), ..Answers::default() };
        for message in &self.theirs.sent {
            let is_own = message.term == own;
            match message.get_msg_type() {
                MessageType::MsgRequestVoteResponse if is_own && !message.reject => {
                    answers.votes.insert(message.to);
                }
                MessageType::MsgRequestPreVoteResponse if !message.reject => {
                    answers.pre_votes.insert((message.to, message.term));
                }
                MessageType::MsgAppendResponse if is_own && !message.reject => {
                    answers.acknowledged = answers.acknowledged.max(message.index);
                }
                MessageType::MsgAppendResponse if is_own && self.is_rejection(message.index) => {
                    answers.rejected.insert(message.index);
                }
                _ => {}
            }
        }
        answers
    }
}

fn to_ours(peer_message: &PeerMessage) -> Message {
    match peer_message {
        PeerMessage::PreVote { term, last, last_term } => {
            Message::PreVote(candidacy(*term, *last, *last_term, false))
        }
        PeerMessage::Vote { term, last, last_term, transfer } => {
            Message::Vote(candidacy(*term, *last, *last_term, *transfer))
        }
        PeerMessage::PreVoteReply { term, granted } => {
            Message::PreVoteReply { term: Term(*term), granted: *granted }
        }
        PeerMessage::VoteReply { term, granted } => {
            Message::VoteReply { term: Term(*term), granted: *granted }
        }
        PeerMessage::Append { term, prev, prev_term, committed, lines } => {
            let entries = (prev + 1..).zip(lines).map(|(index, line)| Entry {
                index: Index(index),
                term: Term(line.term),
                record: line.record.clone(),
            });
            Message::Append(Append {
                term: Term(*term),
                prev: Index(*prev),
                prev_term: Term(*prev_term),
                committed: Index(*committed),
                entries: entries.collect(),
            })
        }
        PeerMessage::Heartbeat { term, committed } => {
            Message::Heartbeat { term: Term(*term), committed: Index(*committed), round: 1 }
        }
        PeerMessage::Appended { term, stored } => {
            Message::Appended { term: Term(*term), stored: Index(*stored), repairing: false }
        }
        PeerMessage::TimeoutNow { term } => Message::TimeoutNow { term: Term(*term) },
    }
}

fn candidacy(term: u64, last: u64, last_term: u64, transfer: bool) -> Candidacy {
    Candidacy { term: Term(term), last: Index(last), last_term: Term(last_term), transfer }
}

/// `own` is the receiver's term, and `known` its commit index.
fn to_theirs(from: u64, peer_message: &PeerMessage, own: u64, known: u64) -> eraftpb::Message {
    let mut message = eraftpb::Message { from, to: 1, ..eraftpb::Message::default() };
    let (kind, term) = match peer_message {
        PeerMessage::PreVote { term, last, last_term } => {
            (message.index, message.log_term) = (*last, *last_term);
            (MessageType::MsgRequestPreVote, term)
        }
        PeerMessage::Vote { term, last, last_term, transfer } => {
            (message.index, message.log_term) = (*last, *last_term);
            if *transfer {
                message.context = b"CampaignTransfer".as_slice().into();
            }
            (MessageType::MsgRequestVote, term)
        }
        PeerMessage::PreVoteReply { term, granted } => {
            message.reject = !granted;
            (MessageType::MsgRequestPreVoteResponse, term)
        }
        PeerMessage::VoteReply { term, granted } => {
            message.reject = !granted;
            (MessageType::MsgRequestVoteResponse, term)
        }
        PeerMessage::Append { term, prev, prev_term, committed, lines } => {
            let end = prev + lines.len() as u64;
            let is_cut = *term >= own && *prev < known && known < end;
            let skip = if is_cut { usize::try_from(known - prev).expect("a short log") } else { 0 };
            let before = if skip > 0 { lines[skip - 1].term } else { *prev_term };
            (message.index, message.log_term) = (prev + skip as u64, before);
            message.commit = *committed;
            let entries = (message.index + 1..).zip(&lines[skip..]).map(|(index, line)| eraftpb::Entry {
                index,
                term: line.term,
                data: line.record.to_vec().into(),
                ..eraftpb::Entry::default()
            });
            message.entries = entries.collect::<Vec<_>>().into();
            (MessageType::MsgAppend, term)
        }
        PeerMessage::Heartbeat { term, committed } => {
            message.commit = *committed;
            (MessageType::MsgHeartbeat, term)
        }
        PeerMessage::Appended { term, stored } => {
            message.index = *stored;
            (MessageType::MsgAppendResponse, term)
        }
        PeerMessage::TimeoutNow { term } => (MessageType::MsgTimeoutNow, term),
    };
    message.set_msg_type(kind);
    message.term = *term;
    message
}
