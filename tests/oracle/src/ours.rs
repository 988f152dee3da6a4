//! One member of our Raft, with an in-memory disk and a clock that the test moves.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::time::Time;
use ovid_agent::{Entry, Found, Index, Lsn, Read, Recovered, Write};
use ovid_log::raft::{Message, Options, Raft, RuleSwitches};
use ovid_log::replicated::{LogInput, LogOutbox, LogOutput, MemberId, MemberRole, ReplicatedLog, Status};

use crate::Line;

/// The contents of a disk: the hard state and the log.
#[derive(Clone, Debug, Default)]
struct Image {
    state: Option<Bytes>,
    entries: BTreeMap<Index, Entry>,
}

impl Image {
    fn take(&mut self, write: Write) {
        match write {
            Write::State { state } => self.state = Some(state),
            Write::Append { entry } => {
                assert_eq!(entry.index.0, self.last().0 + 1, "entries follow one another");
                self.entries.insert(entry.index, entry);
            }
            Write::Truncate { from } => {
                self.entries.split_off(&from);
            }
            other => panic!("rows are not used here: {other:?}"),
        }
    }

    fn last(&self) -> Index {
        self.entries.keys().next_back().copied().unwrap_or_default()
    }

    fn recovered(&self) -> Recovered {
        let mut terms = Vec::new();
        for entry in self.entries.values() {
            if terms.last().is_none_or(|(_, term)| *term != entry.term) {
                terms.push((entry.index, entry.term));
            }
        }
        let (state, first, last) = (self.state.clone(), Index(1), self.last());
        Recovered { state, first, last, terms, ..Recovered::default() }
    }
}

/// The member.
#[derive(Debug)]
pub struct Ours {
    name: String,
    voters: Vec<String>,
    options: Options,
    rules: RuleSwitches,
    seed: u64,
    raft: Raft,
    now: Time,
    /// Two images of the disk: one with all writes, and one with only the durable writes.
    seen: Image,
    durable: Image,
    unsynced: Vec<Write>,
    synced: Lsn,
    reads: VecDeque<Read>,
    /// The messages that it has sent.
    pub sent: Vec<(MemberId, Message)>,
    /// The records that it has applied since its last restart.
    pub records: Vec<Bytes>,
}

impl Ours {
    /// A member with an empty disk; `voters` includes it.
    pub fn new(name: &str, voters: &[String], rules: RuleSwitches, seed: u64) -> Self {
        let options = Options::default();
        let raft = Raft::new(options.clone(), name, voters, seed).with_rules(rules);
        let mut ours = Self {
            name: name.to_owned(),
            voters: voters.to_vec(),
            options,
            rules,
            seed,
            raft,
            now: Time::since_start(Duration::from_secs(1)),
            seen: Image::default(),
            durable: Image::default(),
            unsynced: Vec::new(),
            synced: Lsn(0),
            reads: VecDeque::new(),
            sent: Vec::new(),
            records: Vec::new(),
        };
        ours.restart();
        ours
    }

    /// Restarts the member. Writes that are not durable are lost.
    pub fn restart(&mut self) {
        self.seed += 1;
        self.raft =
            Raft::new(self.options.clone(), &self.name, &self.voters, self.seed).with_rules(self.rules);
        self.seen = self.durable.clone();
        self.unsynced.clear();
        self.synced = Lsn(0);
        self.reads.clear();
        self.sent.clear();
        self.records.clear();
        let recovered = self.durable.recovered();
        self.input(LogInput::Recovered(&recovered));
        self.input(LogInput::Start);
        for name in self.voters.clone() {
            if name != self.name {
                self.input(LogInput::MemberUp(MemberId::of(&name)));
            }
        }
    }

    /// Passes an input to the member and processes all consequences, without advancing time or syncing the
    /// disk.
    pub fn input(&mut self, input: LogInput<'_, Message>) {
        self.step(input);
        for _ in 0..1000 {
            if let Some(read) = self.reads.pop_front() {
                let Read::Entries { from, upto, .. } = read else { panic!("rows are not used here") };
                let entries = self.seen.entries.range(from..=upto).map(|(_, entry)| entry.clone());
                let found = Found::Entries { from, entries: entries.collect() };
                self.step(LogInput::Found(found));
            } else if self.raft.deadline().is_some_and(|at| at <= self.now) {
                self.step(LogInput::Timeout);
            } else {
                return;
            }
        }
        panic!("the member never settles");
    }

    fn step(&mut self, input: LogInput<'_, Message>) {
        let mut out = LogOutbox::new(false);
        self.raft.handle(self.now, input, &mut out);
        for output in out.drain() {
            match output {
                LogOutput::Send(to, message) => self.sent.push((to, message)),
                LogOutput::Write(write) => {
                    self.seen.take(write.clone());
                    self.unsynced.push(write);
                }
                LogOutput::Read(read) => self.reads.push_back(read),
                LogOutput::Committed { record, .. } => self.records.push(record),
                _ => {}
            }
        }
    }

    /// Makes all writes durable.
    pub fn sync(&mut self) {
        while !self.unsynced.is_empty() {
            for write in std::mem::take(&mut self.unsynced) {
                self.durable.take(write);
                self.synced = self.synced.next();
            }
            self.input(LogInput::Stored(self.synced));
        }
    }

    /// The member's clock.
    pub fn now(&self) -> Time {
        self.now
    }

    /// Moves the clock forward.
    pub fn pass(&mut self, by: Duration) {
        self.now = self.now + by;
        self.input(LogInput::Timeout);
    }

    /// The minimum election timeout, which is also how long a follower refuses votes after hearing from its
    /// leader.
    pub fn election_timeout(&self) -> Duration {
        self.options.election
    }

    /// The heartbeat interval.
    pub fn heartbeat(&self) -> Duration {
        self.options.heartbeat
    }

    /// Moves the clock until the member begins an election.
    pub fn run_until_election(&mut self) {
        let before = self.elections();
        for _ in 0..100 {
            if self.elections() > before {
                return;
            }
            let Some(at) = self.raft.deadline() else { return };
            self.now = self.now.max(at);
            self.input(LogInput::Timeout);
        }
        panic!("no election began: {:?}", self.status());
    }

    /// The number of elections that it has begun since its last restart.
    pub fn elections(&self) -> u64 {
        let counters = self.raft.counters();
        counters.iter().find(|(name, _)| *name == "elections").expect("it is counted").1
    }

    /// The status of the member.
    pub fn status(&self) -> Status {
        self.raft.status()
    }

    /// Whether the member is the leader.
    pub fn leads(&self) -> bool {
        self.status().role == MemberRole::Leader
    }

    /// The candidate that the member voted for in the current term.
    pub fn voted(&self) -> Option<MemberId> {
        self.raft.voted()
    }

    /// The log as it was written to the disk.
    pub fn log(&self) -> Vec<Line> {
        let lines = self.seen.entries.values();
        lines.map(|entry| Line { term: entry.term.0, record: entry.record.clone() }).collect()
    }
}
