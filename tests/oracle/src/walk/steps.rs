//! The random steps of a walk.

use std::collections::BTreeSet;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_log::raft::RuleSwitches;
use ovid_log::replicated::MemberRole;

use super::others::Others;
use super::pair::{Pair, PeerMessage};
use crate::Line;

/// Coverage counters, which let a test verify that the walks reach interesting states.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// Steps.
    pub steps: u64,
    /// Messages to the member.
    pub messages: u64,
    /// Elections that the member won.
    pub leaderships: u64,
    /// Entries that the member committed as a leader.
    pub committed: u64,
    /// Entries that the member learnt to be committed as a follower.
    pub learnt: u64,
    /// Truncations of the member's log.
    pub cuts: u64,
    /// Restarts of the member.
    pub restarts: u64,
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.steps += other.steps;
        self.messages += other.messages;
        self.leaderships += other.leaderships;
        self.committed += other.committed;
        self.learnt += other.learnt;
        self.cuts += other.cuts;
        self.restarts += other.restarts;
    }
}

pub(super) struct Walk {
    rng: Rng,
    pair: Pair,
    others: Others,
    counts: Counts,
    /// A description of each step, for the report of a difference.
    steps: Vec<String>,
    /// The last contact of our member with a leader since its restart.
    leader_contact: Option<Time>,
    /// The peers that have answered the current election.
    answered: BTreeSet<u64>,
    /// Whether some writes may not be durable.
    is_unsynced: bool,
    /// A term, and the number of entries matched against that term's leader since the last restart.
    /// `acknowledged` likewise holds a term and the number of entries acknowledged in it.
    matched: (u64, usize),
    acknowledged: (u64, usize),
    records: u64,
    /// The log after the last step.
    log: Vec<Line>,
}

impl Walk {
    pub(super) fn new(seed: u64, rules: RuleSwitches, is_bound: bool) -> Self {
        let mut rng = Rng::new(seed);
        let members = if rng.below(2) == 0 { 3 } else { 5 };
        let pair = Pair::new(members, rules, is_bound, seed);
        Self {
            rng,
            pair,
            others: Others::default(),
            counts: Counts::default(),
            steps: vec![format!("seed {seed}, {members} members")],
            leader_contact: None,
            answered: BTreeSet::new(),
            is_unsynced: false,
            matched: (0, 0),
            acknowledged: (0, 0),
            records: 0,
            log: Vec::new(),
        }
    }

    pub(super) fn counts(&self) -> Counts {
        self.counts
    }

    pub(super) fn step(&mut self) -> Result<(), String> {
        self.counts.steps += 1;
        self.draw()
            .and_then(|()| self.compare())
            .map_err(|what| format!("{what}\n  after: {}", self.steps.join("\n         ")))
    }

    fn draw(&mut self) -> Result<(), String> {
        let role = self.pair.role();
        let is_candidate = matches!(role, MemberRole::PreCandidate | MemberRole::Candidate);
        match self.rng.below(100) {
            0..60 if is_candidate => self.answer_ballot(role),
            0..30 if role == MemberRole::Leader => self.acknowledge(),
            30..50 if role == MemberRole::Leader => self.propose(),
            0..35 | 50..55 => self.append(),
            35..42 => self.heartbeat(),
            55..64 => self.ask_for_vote(),
            64..70 => return self.time_out(),
            70..72 => self.timeout_now(),
            72..74 => return self.restart(),
            74..76 => self.pass(),
            76..100 => return self.sync(),
            _ => {}
        }
        Ok(())
    }

    /// Compares both members, and updates the simulated peers.
    fn compare(&mut self) -> Result<(), String> {
        self.pair.compare()?;
        let (term, log) = (self.pair.term(), self.pair.ours.log());
        if !log.starts_with(&self.log) {
            self.counts.cuts += 1;
        }
        if self.pair.role() == MemberRole::Leader {
            if !self.others.leaders.contains_key(&term) {
                self.counts.leaderships += 1;
                self.others.elected(term, 1, log.clone());
            }
            let committed = usize::try_from(self.pair.committed()).expect("a short log");
            self.others.leads(term, log.clone(), committed);
        }
        self.log = log;
        Ok(())
    }

    fn input(&mut self, from: u64, message: &PeerMessage) {
        self.counts.messages += 1;
        self.steps.push(format!("{from} sends {message:?}"));
        self.pair.input(from, message);
        self.is_unsynced = true;
    }

    fn other(&mut self) -> u64 {
        self.rng.between(2..=self.pair.members)
    }

    /// Picks the term of the leader that sends the next message: usually the newest, sometimes an old or a
    /// newly elected one.
    fn leader_of(&mut self) -> Option<u64> {
        if self.rng.below(4) == 0 {
            let who = self.other();
            let own_log = self.pair.ours.log();
            let own = self.pair.term();
            self.others.elect(&mut self.rng, who, own, &own_log);
        }
        let newest = self.others.newest();
        self.others.grow(&mut self.rng, newest, 2);
        let terms: Vec<u64> =
            self.others.leaders.iter().filter(|(_, leader)| leader.who != 1).map(|(term, _)| *term).collect();
        if self.rng.below(4) > 0 { terms.last().copied() } else { self.rng.pick(&terms).copied() }
    }

    /// The number of entries known, since the last restart, to match the log of the leader of `term`.
    fn matched(&self, term: u64) -> usize {
        let committed = usize::try_from(self.pair.committed()).expect("a short log");
        if self.matched.0 == term { self.matched.1.max(committed) } else { committed }
    }

    fn append(&mut self) {
        let Some(term) = self.leader_of() else { return };
        let leader = self.others.leaders[&term].clone();
        let len = leader.log.len();
        // Mostly near the end of the member's log, sometimes anywhere.
        let near = self.log.len().min(len);
        let prev = match self.rng.below(3) {
            0 => self.rng.index(len + 1),
            1 => near,
            _ => near.saturating_sub(self.rng.index(4)),
        };
        let end = (prev + self.rng.index(5)).min(len);
        let known = self.matched(term);
        let limit = if end >= known { leader.committed } else { leader.committed.min(end) };
        let committed = if self.rng.below(2) == 0 { limit } else { self.rng.index(limit + 1) };
        let prev_term = if prev == 0 { 0 } else { leader.log[prev - 1].term };
        let before = self.pair.committed();
        let message = PeerMessage::Append {
            term,
            prev: prev as u64,
            prev_term,
            committed: committed as u64,
            lines: leader.log[prev..end].to_vec(),
        };
        self.input(leader.who, &message);
        if self.pair.term() == term {
            self.leader_contact = Some(self.pair.ours.now());
            let log = self.pair.ours.log();
            if log.len() >= end && log[..end] == leader.log[..end] {
                self.matched = (term, self.matched(term).max(end));
            }
        }
        self.counts.learnt += self.pair.committed() - before;
    }

    fn heartbeat(&mut self) {
        let Some(term) = self.leader_of() else { return };
        let leader = &self.others.leaders[&term];
        let known = if self.acknowledged.0 == term { self.acknowledged.1 } else { 0 };
        let (who, committed) = (leader.who, leader.committed.min(known));
        let before = self.pair.committed();
        self.input(who, &PeerMessage::Heartbeat { term, committed: committed as u64 });
        if self.pair.term() == term {
            self.leader_contact = Some(self.pair.ours.now());
        }
        self.counts.learnt += self.pair.committed() - before;
    }

    fn is_bound(&self) -> bool {
        let (now, election_timeout) = (self.pair.ours.now(), self.pair.ours.election_timeout());
        self.leader_contact.is_some_and(|leader_contact| now.since(leader_contact) < election_timeout)
    }

    fn ask_for_vote(&mut self) {
        let own = self.pair.term();
        let from = self.other();
        let (pre, transfer) = (self.rng.below(2) == 0, self.rng.below(5) == 0);
        let term = (own + [0, 1, 1, 1, 2, 3][self.rng.index(6)]).saturating_sub(self.rng.below(2)).max(1);
        if pre && term == own {
            return;
        }
        // Raft-rs refuses votes only while it knows a leader.
        if self.is_bound() && self.pair.leader() == 0 {
            self.pass();
        }
        let log = self.pair.ours.log();
        let last = (log.len() as u64 + self.rng.below(4)).saturating_sub(2);
        let last_term = log.last().map_or(0, |line| line.term);
        let last_term =
            (last_term + self.rng.below(4)).saturating_sub(if self.rng.below(2) == 0 { 2 } else { 1 });
        let message = if pre {
            PeerMessage::PreVote { term, last, last_term }
        } else {
            PeerMessage::Vote { term, last, last_term, transfer }
        };
        self.input(from, &message);
    }

    fn time_out(&mut self) -> Result<(), String> {
        // Our member begins no election while its vote is being written. Raft-rs would.
        if self.is_unsynced {
            self.sync()?;
        }
        if self.pair.role() == MemberRole::Leader {
            return Ok(());
        }
        self.steps.push("times out".to_owned());
        self.pair.run_until_election();
        self.begin_ballot();
        // The member has timed out on its leader, so the matching entries are unknown again.
        self.matched = (0, 0);
        self.acknowledged = (0, 0);
        Ok(())
    }

    fn begin_ballot(&mut self) {
        self.answered.clear();
        self.is_unsynced = true;
    }

    fn answer_ballot(&mut self, role: MemberRole) {
        let (own, from) = (self.pair.term(), self.other());
        if self.rng.below(12) == 0 {
            // The peer has a greater term.
            let term = own + self.rng.between(1..=2);
            let message = if role == MemberRole::Candidate {
                PeerMessage::VoteReply { term, granted: false }
            } else {
                PeerMessage::PreVoteReply { term, granted: false }
            };
            return self.input(from, &message);
        }
        if role == MemberRole::Candidate && self.is_unsynced || !self.answered.insert(from) {
            return;
        }
        let granted = self.rng.below(4) > 0;
        if role == MemberRole::PreCandidate {
            let term = if granted { own + 1 } else { own };
            self.input(from, &PeerMessage::PreVoteReply { term, granted });
            if self.pair.role() == MemberRole::Candidate {
                self.begin_ballot();
            }
            return;
        }
        let could_win = self.others.newest() < own && self.others.could_lead(&self.pair.ours.log());
        self.input(from, &PeerMessage::VoteReply { term: own, granted: granted && could_win });
    }

    fn acknowledge(&mut self) {
        let own = self.pair.term();
        if self.others.newest() > own {
            return;
        }
        let from = self.other();
        let last = self.log.len() as u64;
        let stored = if self.rng.below(2) == 0 { last } else { self.rng.between(0..=last) };
        let before = self.pair.committed();
        self.input(from, &PeerMessage::Appended { term: own, stored });
        self.counts.committed += self.pair.committed() - before;
    }

    fn propose(&mut self) {
        self.records += 1;
        self.steps.push(format!("proposes record {}", self.records));
        self.pair.propose(format!("record {}", self.records));
        self.is_unsynced = true;
    }

    fn timeout_now(&mut self) {
        let (term, leader) = (self.pair.term(), self.pair.leader());
        if leader > 1 {
            self.input(leader, &PeerMessage::TimeoutNow { term });
            self.begin_ballot();
        }
    }

    fn restart(&mut self) -> Result<(), String> {
        self.counts.restarts += 1;
        self.steps.push("restarts".to_owned());
        self.pair.restart()?;
        self.begin_ballot();
        self.leader_contact = None;
        self.is_unsynced = false;
        self.matched = (0, 0);
        self.acknowledged = (0, 0);
        self.log = self.pair.ours.log();
        Ok(())
    }

    fn pass(&mut self) {
        if self.pair.role() != MemberRole::Leader {
            self.steps.push("waits".to_owned());
            self.pair.pass();
        }
    }

    fn sync(&mut self) -> Result<(), String> {
        self.steps.push("writes to its disk".to_owned());
        self.pair.sync()?;
        self.is_unsynced = false;
        self.acknowledged = self.matched;
        Ok(())
    }
}
