//! The simulated peers. Their logs are modelled so that they send only messages that a correct Raft cluster
//! could send.

use std::collections::BTreeMap;

use bytes::Bytes;
use ovid_agent::rng::Rng;

use crate::Line;

/// The leader of some term.
#[derive(Clone, Debug)]
pub(super) struct Leader {
    /// The leader's member number.
    pub(super) who: u64,
    /// Its log, which only grows while it leads.
    pub(super) log: Vec<Line>,
    /// Its commit index.
    pub(super) committed: usize,
}

/// All leaders, by term.
#[derive(Clone, Debug, Default)]
pub(super) struct Others {
    pub(super) leaders: BTreeMap<u64, Leader>,
    /// The committed entries, which every later leader has.
    floor: Vec<Line>,
}

impl Others {
    pub(super) fn newest(&self) -> u64 {
        self.leaders.keys().next_back().copied().unwrap_or(0)
    }

    /// Whether a log holds all committed entries, so that its member could win an election.
    pub(super) fn could_lead(&self, log: &[Line]) -> bool {
        log.starts_with(&self.floor)
    }

    /// Records that the member under test was elected.
    pub(super) fn elected(&mut self, term: u64, who: u64, log: Vec<Line>) {
        self.leaders.entry(term).or_insert(Leader { who, log, committed: 0 });
    }

    /// Updates the log and the commit index of the member under test, which leads.
    pub(super) fn leads(&mut self, term: u64, log: Vec<Line>, committed: usize) {
        if committed > self.floor.len() {
            self.floor = log[..committed].to_vec();
        }
        if let Some(leader) = self.leaders.get_mut(&term) {
            leader.committed = leader.committed.max(committed);
            leader.log = log;
        }
    }

    /// Elects a simulated peer in a new term. Its log is a prefix of an existing log that has all committed
    /// entries, followed by entries of its own.
    pub(super) fn elect(&mut self, rng: &mut Rng, who: u64, own: u64, own_log: &[Line]) {
        let later = if rng.below(3) > 0 { self.newest().max(own) } else { self.newest() };
        let term = later + rng.between(1..=2);
        let mut logs: Vec<&[Line]> = self.leaders.values().map(|leader| leader.log.as_slice()).collect();
        logs.push(own_log);
        logs.retain(|log| log.starts_with(&self.floor));
        let source = rng.pick(&logs).copied().unwrap_or(&self.floor);
        let len = source.len().max(self.floor.len());
        let cut = self.floor.len() + rng.index(len - self.floor.len() + 1);
        let log = source[..cut].to_vec();
        self.leaders.insert(term, Leader { who, log, committed: 0 });
        self.grow(rng, term, 3);
    }

    /// Lets the newest leader append entries, and possibly commit some of them.
    pub(super) fn grow(&mut self, rng: &mut Rng, term: u64, most: u64) {
        if term != self.newest() {
            return;
        }
        let Some(leader) = self.leaders.get_mut(&term) else { return };
        for _ in 0..rng.between(0..=most) {
            // Our Raft halts at an entry that it cannot decode, so this is record 1 of session 0.
            let record = Bytes::from(format!("\x01\x00\x01{}/{term}", leader.log.len() + 1));
            leader.log.push(Line { term, record });
        }
        let own = leader.log.iter().filter(|line| line.term == term).count();
        let first = leader.log.len() - own;
        if own > 0 && rng.below(6) == 0 {
            let committed = first + 1 + rng.index(own);
            leader.committed = leader.committed.max(committed);
            if leader.committed > self.floor.len() {
                self.floor = leader.log[..leader.committed].to_vec();
            }
        }
    }
}
