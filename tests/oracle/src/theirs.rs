//! One member of raft-rs, with an in-memory disk.

use bytes::Bytes;
use raft::eraftpb::{ConfState, Entry, HardState, Message, MessageType};
use raft::storage::MemStorage;
use raft::{Config, RawNode, StateRole};

use crate::Line;

/// The member.
pub struct Theirs {
    config: Config,
    voters: Vec<u64>,
    node: RawNode<MemStorage>,
    /// All writes; shared with the node.
    written: MemStorage,
    /// The durable writes.
    durable: (HardState, Vec<Entry>),
    /// Messages that have to wait until the writes are durable.
    deferred: Vec<Message>,
    /// The number of the last batch of writes.
    batch: u64,
    /// The messages that it has sent.
    pub sent: Vec<Message>,
}

/// An election timeout that never expires: the schedule begins elections.
const NEVER: usize = usize::MAX / 2;
const ELECTION_TICKS: usize = 10;

impl Theirs {
    /// Creates a member with an empty disk. `voters` includes the member. If `is_bound` is set, the member
    /// refuses votes after recent contact with a leader.
    pub fn new(id: u64, voters: &[u64], is_bound: bool) -> Self {
        let config = Config {
            id,
            election_tick: ELECTION_TICKS,
            heartbeat_tick: 1,
            max_election_tick: NEVER + 1,
            max_size_per_msg: u64::MAX,
            max_uncommitted_size: u64::MAX,
            check_quorum: is_bound,
            pre_vote: true,
            ..Config::default()
        };
        let durable = (HardState::default(), Vec::new());
        let (node, written) = begin(&config, voters, &durable);
        let voters = voters.to_vec();
        Self { config, voters, node, written, durable, deferred: Vec::new(), batch: 0, sent: Vec::new() }
    }

    /// Restarts the member. Writes that are not durable are lost.
    pub fn restart(&mut self) {
        (self.node, self.written) = begin(&self.config, &self.voters, &self.durable);
        self.deferred.clear();
        self.sent.clear();
        self.batch = 0;
        self.pump();
    }

    /// Passes a message to the member.
    pub fn input(&mut self, message: Message) {
        self.act(|node| node.step(message).expect("a valid message"));
    }

    /// Runs an action on the node and processes all consequences, without syncing the disk.
    fn act(&mut self, act: impl FnOnce(&mut RawNode<MemStorage>)) {
        act(&mut self.node);
        self.node.raft.set_randomized_election_timeout(NEVER);
        self.pump();
    }

    fn pump(&mut self) {
        while self.node.has_ready() {
            let mut ready = self.node.ready();
            self.sent.extend(ready.take_messages());
            for message in ready.take_persisted_messages() {
                // Pre-votes do not depend on the disk, and our implementation answers them immediately.
                match message.get_msg_type() {
                    MessageType::MsgRequestPreVote | MessageType::MsgRequestPreVoteResponse => {
                        self.sent.push(message);
                    }
                    _ => self.deferred.push(message),
                }
            }
            let mut written = self.written.wl();
            written.append(ready.entries()).expect("entries follow one another");
            if let Some(state) = ready.hs() {
                // Our implementation does not persist the commit index.
                written.set_hardstate(HardState { commit: 0, ..state.clone() });
            }
            drop(written);
            self.batch = ready.number();
            self.node.advance_append_async(ready);
            self.node.advance_apply();
        }
    }

    /// Makes all writes durable.
    pub fn sync(&mut self) {
        loop {
            let state = self.written.rl().hard_state().clone();
            self.durable = (state, self.node.raft.raft_log.all_entries());
            self.node.on_persist_ready(self.batch);
            self.sent.append(&mut self.deferred);
            if !self.node.has_ready() {
                return;
            }
            self.pump();
        }
    }

    /// Begins an election.
    pub fn campaign(&mut self) {
        self.act(|node| node.campaign().expect("it is a voter"));
    }

    /// Proposes a record. The member has to be the leader.
    pub fn propose(&mut self, record: &Bytes) {
        self.act(|node| node.propose(Vec::new(), record.to_vec()).expect("it is the leader"));
    }

    /// Sends heartbeats to all members.
    pub fn beat(&mut self) {
        self.act(RawNode::ping);
    }

    /// Makes a leader step down without a new term.
    pub fn step_down(&mut self) {
        self.act(|node| {
            let term = node.raft.term;
            node.raft.become_follower(term, 0);
        });
    }

    /// Advances time until contact with a leader no longer prevents the member from voting.
    pub fn pass(&mut self) {
        self.act(|node| {
            for _ in 0..ELECTION_TICKS {
                node.raft.set_randomized_election_timeout(NEVER);
                node.tick();
            }
        });
    }

    /// Whether the member is the leader.
    pub fn leads(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    /// The current term.
    pub fn term(&self) -> u64 {
        self.node.raft.term
    }

    /// The candidate that the member voted for in the current term, or 0.
    pub fn voted(&self) -> u64 {
        self.node.raft.vote
    }

    /// The leader, if known; 0 for none.
    pub fn leader(&self) -> u64 {
        self.node.raft.leader_id
    }

    /// The commit index.
    pub fn committed(&self) -> u64 {
        self.node.raft.raft_log.committed
    }

    /// The log.
    pub fn log(&self) -> Vec<Line> {
        let entries = self.node.raft.raft_log.all_entries();
        entries
            .into_iter()
            .map(|entry| Line { term: entry.term, record: Bytes::copy_from_slice(&entry.data) })
            .collect()
    }
}

fn begin(
    config: &Config,
    voters: &[u64],
    durable: &(HardState, Vec<Entry>),
) -> (RawNode<MemStorage>, MemStorage) {
    let store = MemStorage::new_with_conf_state(ConfState::from((voters.to_vec(), Vec::new())));
    store.wl().append(&durable.1).expect("entries follow one another");
    store.wl().set_hardstate(durable.0.clone());
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let mut node = RawNode::new(config, store.clone(), &logger).expect("valid settings");
    node.raft.set_randomized_election_timeout(NEVER);
    (node, store)
}
