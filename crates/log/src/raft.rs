//! Raft, a replicated log (Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", USENIX ATC
//! 2014). The details follow Ongaro, "Consensus: Bridging Theory and Practice", 2014, here called "the thesis".
//!
//! **The problem.** Several servers keep the same log. Servers may crash and restart; the log stays available while a
//! majority is up. An acknowledged record is never lost.
//!
//! **The state.** Each member keeps its term, its vote, its log and the membership of the log on disk. In memory it
//! keeps the commit index, the last applied entry and the current leader. A leader also tracks the progress of every
//! other member.
//!
//! **What differs from the papers.**
//! - Services propose at any member, and followers forward proposals to the leader. Sessions make sure that each record
//!   is applied once (thesis, section 6.3). A session is named by the log entry that opened it, so no two sessions
//!   share a name.
//! - Heartbeats are separate messages, answered without waiting for the disk. They carry the round numbers that confirm
//!   reads.
//! - A member with a damaged disk asks the leader for repair. The leader appends an entry of its own, which is
//!   committed without counting members under repair. The damaged member votes again only once it has everything up to
//!   that entry. Every entry that it may have acknowledged lies before that entry, and no candidate that it may have
//!   voted for can still win (after Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage", FAST
//!   2018).
//! - A follower whose link to the leader breaks does not wait for the full election timeout.
//! - The election timeout grows after each failed election. So a leader is elected even where storing a vote takes
//!   longer than the initial timeout.
//! - The membership is stored beside term and vote, so that a restart does not have to read the whole log.
//!
//! **How to drive it.** Outgoing messages are batched. While a batch is pending, [`deadline`](ReplicatedLog::deadline)
//! is not later than the time of the last input. The host passes all inputs of one turn and then
//! [`Timeout`](LogInput::Timeout). This produces one message for each member and one batch of writes for all of these
//! inputs.
//!
//! The log requests the rows of the service's state with [`WantsRows`](LogOutput::WantsRows). The host first carries
//! out all outputs of that input, then answers with [`StoreRows`](LogInput::StoreRows) before any other input. If the
//! disk holds rows, a `Restore` follows [`Start`](LogInput::Start) and precedes the first `Committed`.

mod apply;
mod batching;
mod change;
mod disk;
mod election;
mod entry;
mod following;
mod founding;
mod goal;
mod leadership;
mod log;
mod membership;
mod message;
mod options;
mod progress;
mod proposals;
mod reads;
mod recovery;
mod repair;
mod replication;
mod restored;
mod rows;
mod rules;
mod sessions;
#[cfg(feature = "full")]
pub mod sim;
mod snapshot;
mod status;
mod stopped;

use std::collections::{BTreeMap, BTreeSet};

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_agent::{Entry, Found, Index, Lsn, Read, Refusal, Term, codec};

use self::change::Changes;
use self::disk::{Deferred, Disk};
use self::election::Ballot;
use self::founding::LogIdentity;
use self::goal::Pursuit;
use self::leadership::Leadership;
use self::log::Log;
pub use self::membership::Membership;
use self::membership::Memberships;
pub use self::message::{Append, Candidacy, Founding, Message, Rejection, Snapshot};
pub use self::options::{Options, OptionsError, Reads};
use self::proposals::Proposals;
use self::reads::PendingReads;
use self::repair::Repair;
pub use self::restored::{FromLocal, found_restored, log_number};
use self::rows::Rows;
pub use self::rules::RuleSwitches;
use self::sessions::Sessions;
use self::snapshot::Incoming;
use self::status::Counters;
pub use self::stopped::{LaterRecords, RecordReader, later_records};
use crate::replicated::{ChangeError, Goal, LogInput, LogOutbox, LogOutput, MemberId, ReplicatedLog, Status};

/// One member of a Raft.
#[derive(Debug)]
pub struct Raft {
    options: Options,
    rules: RuleSwitches,
    id: MemberId,
    rng: Rng,
    /// The time of the current input, or of the last one.
    now: Time,
    /// Holds the caller's outbox while an input is being handled.
    out: LogOutbox<Message>,
    phase: Phase,

    term: Term,
    voted_for: Option<MemberId>,
    repair: Option<Repair>,
    identity: LogIdentity,
    members: Memberships,
    /// The last write of the hard state: the fields above.
    state_lsn: Lsn,
    log: Log,
    disk: Disk,

    committed: Index,
    applying: Applying,
    election: Election,
    following: Following,
    leadership: Option<Box<Leadership>>,
    up: BTreeSet<MemberId>,

    proposals: Proposals,
    pending_reads: PendingReads,
    changes: Changes,
    goal: Option<Pursuit>,
    batch: Batch,

    heartbeat_at: Option<Time>,
    /// When requests that the leader has not answered are sent again.
    retry_at: Option<Time>,
    counters: Counters,
}

/// What the service has got of the committed entries.
#[derive(Debug, Default)]
struct Applying {
    applied: Index,
    /// The number of records applied since the log began.
    records: Index,
    sessions: Sessions,
    rows: Rows,
    /// The snapshot that the leader is sending.
    incoming: Option<Incoming>,
    /// Entries being read from the disk: the first index of each read, and who needs them.
    disk_reads: BTreeMap<Index, Readers>,
}

/// This member's own attempts to become leader.
#[derive(Debug, Default)]
struct Election {
    /// The election under way.
    ballot: Option<Ballot>,
    /// Failed elections since this member last knew a leader.
    failures: u32,
    deadline: Option<Time>,
}

/// What this member knows as a follower of its leader.
#[derive(Debug, Default)]
struct Following {
    leader: Option<MemberId>,
    /// When the last message of this term's leader arrived.
    last_contact: Option<Time>,
    /// The last entry that is known to match the leader's log.
    agreed: Index,
    /// The last entry that this member has acknowledged to the leader as stored.
    acknowledged: Index,
}

/// Records and messages that are sent together at the end of a turn.
#[derive(Debug, Default)]
struct Batch {
    is_due: bool,
    /// The bytes of its records.
    bytes: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    /// Nothing has been recovered from the disk yet.
    New,
    /// The disk has been examined; these changes have to be written at the start.
    Recovered(recovery::RecoveryPlan),
    Running,
    /// The disk has failed, or its contents contradict each other.
    Failed(String),
}

/// Who needs the entries that are being read from the disk.
#[derive(Clone, Debug, Default)]
struct Readers {
    /// This member applies them.
    apply: bool,
    /// They are sent to these members.
    members: BTreeSet<MemberId>,
}

/// The longest record that a service may propose.
pub const RECORD_BYTES_MAX: usize = 1024 * 1024;

impl Raft {
    /// Makes the member `name`. `voters` are the first voters of the log and count only on an empty disk; every member
    /// has to be given the same ones. `seed` has to differ at each start.
    pub fn new<S: AsRef<str>>(
        options: Options,
        name: &str,
        voters: impl IntoIterator<Item = S>,
        seed: u64,
    ) -> Self {
        let id = MemberId::of(name);
        let mut rng = Rng::new(seed ^ id.0);
        let proposals = Proposals::new(&mut rng);
        Self {
            log: Log::new(Index(0), Term(0), options.cache_bytes_max),
            options,
            rules: RuleSwitches::ALL,
            id,
            rng,
            now: Time::ZERO,
            out: LogOutbox::new(false),
            phase: Phase::New,
            term: Term(0),
            voted_for: None,
            repair: None,
            identity: LogIdentity::default(),
            members: Memberships::new(Index(0), Membership::of_voters(voters)),
            state_lsn: Lsn(0),
            disk: Disk::default(),
            committed: Index(0),
            applying: Applying::default(),
            election: Election::default(),
            following: Following::default(),
            leadership: None,
            up: BTreeSet::new(),
            proposals,
            pending_reads: PendingReads::default(),
            changes: Changes::default(),
            goal: None,
            batch: Batch::default(),
            heartbeat_at: None,
            retry_at: None,
            counters: Counters::default(),
        }
    }

    /// Switches off some safety rules, to test that checkers detect the damage.
    #[must_use]
    pub fn with_rules(mut self, rules: RuleSwitches) -> Self {
        self.rules = rules;
        self
    }

    pub fn id(&self) -> MemberId {
        self.id
    }

    /// The known terms, each with its first entry; for checkers.
    pub fn terms(&self) -> &[(Index, Term)] {
        self.log.runs()
    }

    /// The newest entries, as far as they are in memory; for checkers.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.log.cache()
    }

    /// The candidate that got this member's vote in the current term; for checkers.
    pub fn voted(&self) -> Option<MemberId> {
        self.voted_for
    }

    fn on_input(&mut self, input: LogInput<'_, Message>) {
        if !matches!(self.phase, Phase::Running) {
            return self.on_input_while_stopped(input);
        }
        match input {
            LogInput::Recovered(_) | LogInput::Start => {}
            LogInput::Timeout => self.on_timeout(),
            LogInput::MemberUp(id) => self.member_up(id),
            LogInput::MemberDown(id, _) => self.member_down(id),
            LogInput::Message { from, message } => {
                self.up.insert(from);
                self.on_message(from, message);
            }
            LogInput::Propose { record } => self.propose(record),
            LogInput::Barrier { token } => self.read_barrier(token),
            LogInput::Change { token, change } => self.request_change(token, change),
            LogInput::StoreRows { rows } => self.on_rows(rows),
            // The current rows are about to be replaced, and the service does not know the new ones yet.
            LogInput::Scan(_) if self.applying.rows.is_restoring() => {}
            LogInput::Scan(scan) => self.out.push(LogOutput::Read(Read::Look(scan))),
            LogInput::Stored(upto) => self.stored(upto),
            LogInput::StoreFailed(why) => self.fail(why.to_owned()),
            LogInput::Found(Found::Looked(rows)) => self.out.push(LogOutput::Scanned(rows)),
            LogInput::Found(Found::Entries { from, entries }) => self.found_entries(from, &entries),
            LogInput::Found(Found::Rows { token, part, applied, rows, last }) => {
                self.found_rows(token, part, applied, rows, last);
            }
        }
        self.apply_committed();
        self.request_rows();
        self.log.shrink();
    }

    /// Handles an input before the start or after a failure.
    fn on_input_while_stopped(&mut self, input: LogInput<'_, Message>) {
        match input {
            LogInput::Recovered(recovered) => self.recover(recovered),
            LogInput::Start => self.start(),
            LogInput::MemberUp(id) => {
                self.up.insert(id);
            }
            LogInput::MemberDown(id, _) => {
                self.up.remove(&id);
            }
            LogInput::Propose { record } => {
                let why = match &self.phase {
                    Phase::Failed(why) => Refusal::Failed(why.clone()),
                    _ => Refusal::Busy,
                };
                self.out.push(LogOutput::Refused { record, why });
            }
            LogInput::Change { token, .. } => {
                self.out.push(LogOutput::Changed { token, result: Err(ChangeError::NoLeader) });
            }
            LogInput::StoreFailed(why) => self.fail(why.to_owned()),
            _ => {}
        }
    }

    fn on_message(&mut self, from: MemberId, message: Message) {
        if let Message::Founding(theirs) = message {
            return self.on_founding(from, &theirs);
        }
        if let Message::Joining { founding, members } = message {
            return self.on_joining(&founding, members);
        }
        if self.identity.is_waiting() || self.identity.is_stranger(from) {
            return;
        }
        match message {
            Message::Founding(_) | Message::Joining { .. } => {}
            Message::Leave => self.on_leave(from),
            Message::LeaveReply { term, committed } => self.on_leave_reply(term, committed),
            Message::PreVote(candidacy) => self.on_pre_vote(from, candidacy),
            Message::PreVoteReply { term, granted } => self.on_pre_vote_reply(from, term, granted),
            Message::Vote(candidacy) => self.on_vote(from, candidacy),
            Message::VoteReply { term, granted } => self.on_vote_reply(from, term, granted),
            Message::Append(append) => self.on_append(from, append),
            Message::Appended { term, stored, repairing } => {
                self.on_appended(from, term, stored, repairing, true);
            }
            Message::Rejected(rejection) => self.on_rejected(from, rejection),
            Message::Heartbeat { term, committed, round } => self.on_heartbeat(from, term, committed, round),
            Message::HeartbeatReply { term, round, agreed, stored, repairing } => {
                self.on_appended(from, term, stored, repairing, false);
                self.on_heartbeat_reply(from, term, round, agreed);
                if !repairing {
                    self.on_round(from, term, round);
                }
            }
            Message::Snapshot(snapshot) => self.on_snapshot(from, snapshot),
            Message::SnapshotReply { term, token, next } => self.on_snapshot_reply(from, term, token, next),
            Message::Forward { session, first, records } => self.on_forward(from, session, first, records),
            Message::ForwardReply { session, next } => self.on_forward_reply(from, session, next),
            Message::Open { nonce } => self.on_open(from, nonce),
            Message::ReadIndex { id } => self.on_read_index(from, id),
            Message::ReadIndexReply { id, index } => self.on_read_index_reply(from, id, index),
            Message::Change { id, change } => self.on_change(from, id, change),
            Message::ChangeReply { id, result } => self.on_change_reply(from, id, result),
            Message::TimeoutNow { term } => self.on_timeout_now(from, term),
            Message::Repair { nonce } => self.on_repair(from, nonce),
            Message::RepairReply { term, nonce, target, members } => {
                self.on_repair_reply(from, term, nonce, target, &members);
            }
        }
    }

    fn on_timeout(&mut self) {
        if self.batch.is_due {
            self.flush();
        }
        if self.is_due(self.heartbeat_at) {
            self.send_heartbeats();
            self.pursue_goal();
        }
        if self.is_due(self.identity.greet_at()) {
            self.greet_all();
        }
        if self.is_due(self.election.deadline) {
            self.ask_to_leave();
            self.election_timeout();
        }
        if self.is_due(self.retry_at) {
            self.retry();
        }
        // Send what the steps above have batched now, not at the next timeout.
        if self.batch.is_due {
            self.flush();
        }
    }

    fn is_due(&self, at: Option<Time>) -> bool {
        at.is_some_and(|at| at <= self.now)
    }

    fn member_up(&mut self, id: MemberId) {
        self.up.insert(id);
        self.greet(id);
        self.probe(id);
        if self.following.leader == Some(id) {
            self.proposals.forget_sent();
            self.pending_reads.forget_sent();
            self.batch.is_due = true;
        }
        self.ask_for_repair();
    }

    fn member_down(&mut self, id: MemberId) {
        self.up.remove(&id);
        self.identity.forget(id);
        self.end_snapshot(id);
        self.probe(id);
        if self.following.leader == Some(id) {
            self.on_leader_link_down();
        }
    }

    /// The writes up to this one are durable: continues what waited for them.
    fn stored(&mut self, upto: Lsn) {
        self.disk.advance(upto);
        while let Some(what) = self.disk.due() {
            match what {
                Deferred::Send(to, message) => self.send(to, message),
                Deferred::Campaign(term) => self.ask_for_votes(term),
                Deferred::RowsStored(index) => self.on_rows_stored(index),
                Deferred::Greet => self.greet_all(),
                Deferred::Elect => self.election.deadline = Some(self.now),
                Deferred::Installed(index, to, message) => {
                    self.disk.installed(index);
                    self.send(to, message);
                }
            }
        }
        self.acknowledge();
        self.advance_commit();
        self.check_repaired();
    }

    /// The disk has failed: this member stops, and pending requests get an error.
    fn fail(&mut self, why: String) {
        if self.leadership.is_some() {
            self.request_takeover();
            self.end_leadership(ChangeError::NoLeader);
        }
        for record in self.proposals.take_all() {
            self.out.push(LogOutput::Refused { record, why: Refusal::Failed(why.clone()) });
        }
        self.fail_changes();
        self.election.ballot = None;
        self.following.leader = None;
        self.disk.forget_sends();
        self.out.note(|| format!("raft: failed: {why}"));
        self.phase = Phase::Failed(why);
    }

    fn leads(&self) -> bool {
        self.leadership.is_some()
    }
}

impl ReplicatedLog for Raft {
    type Msg = Message;

    fn handle(&mut self, now: Time, input: LogInput<'_, Message>, out: &mut LogOutbox<Message>) {
        self.now = self.now.max(now);
        std::mem::swap(&mut self.out, out);
        self.on_input(input);
        std::mem::swap(&mut self.out, out);
    }

    fn deadline(&self) -> Option<Time> {
        if self.phase != Phase::Running {
            return None;
        }
        let flush_at = self.batch.is_due.then_some(self.now);
        let greet_at = self.identity.greet_at();
        [
            flush_at,
            self.election.deadline,
            self.heartbeat_at,
            self.retry_at,
            greet_at,
            self.applying.rows.deadline(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    fn status(&self) -> Status {
        self.describe()
    }

    fn set_goal(&mut self, goal: &Goal) {
        self.goal = Some(Pursuit::of(goal));
    }

    fn number(&self) -> Option<u64> {
        (self.identity.own.log != 0).then_some(self.identity.own.log)
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        self.counters.named()
    }
}

#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
