//! Raft, a replicated log (Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm",
//! USENIX ATC 2014). The details follow Ongaro, "Consensus: Bridging Theory and Practice", 2014, cited as
//! "thesis".
//!
//! **Problem.** Several servers keep the same log. Servers may crash and restart. The log stays available
//! while a majority is up, and an acknowledged record is never lost.
//!
//! **State.** Each member persists its term, its vote, its log and the membership. In memory it keeps the
//! commit index, the last applied index and the current leader. A leader also tracks the replication progress
//! of every other member.
//!
//! **Differences from the papers.**
//! - Services may propose at any member, and followers forward proposals to the leader. Client sessions
//!   ensure that each record is applied once (thesis, section 6.3). A session's ID is the index of the entry
//!   that opened it, so IDs are unique.
//! - Heartbeats are separate messages, which followers answer without waiting for the disk. Heartbeats carry
//!   the round numbers with which a leader confirms its leadership before it answers a read.
//! - A member with a damaged disk asks the leader to repair its log. The leader appends a no-op and commits
//!   it without counting members under repair. The damaged member votes again only when it has the log up to
//!   that no-op. By then it has every entry that it may have acknowledged, and no candidate that it may have
//!   voted for can still win (based on Alagappan et al., "Protocol-Aware Recovery for Consensus-Based
//!   Storage", FAST 2018). A member that has lost entries which it acknowledged is repaired in the same way.
//! - Terms are partly random, and a follower checks that a leader has the entries that it has committed. So a
//!   disk that was rolled back cannot make two histories pass for one (see the module `forks`).
//! - A leader steps down if it cannot commit, even while a majority answers its heartbeats.
//! - A follower whose link to the leader breaks starts an election without waiting for the full election
//!   timeout.
//! - The election timeout grows after each failed election, so a leader is elected even if persisting a
//!   vote takes longer than the initial timeout.
//! - The membership is stored with the term and vote, so that a restart does not have to read the whole log.
//!
//! **How the host drives it.** The host is the code that passes in inputs and executes outputs. Outgoing
//! messages are batched. While a batch is pending, [`deadline`](ReplicatedLog::deadline) is no later than the
//! time of the last input, so a timeout is due immediately. The host passes in all inputs of one event loop
//! iteration, followed by [`Timeout`](LogInput::Timeout). Together these inputs produce one message per
//! member and one batch of writes.
//!
//! A service's snapshot is incremental and consists of key-value pairs, called rows. The log requests the
//! changed rows with [`WantsRows`](LogOutput::WantsRows). The host first executes all other outputs that came
//! with the request, then passes in [`StoreRows`](LogInput::StoreRows) before any other input. If there is a
//! snapshot on disk, a `Restore` follows [`Start`](LogInput::Start) and precedes the first `Committed`.

mod apply;
mod batching;
mod bootstrap;
mod change;
mod disk;
mod election;
mod entry;
mod follower;
mod forks;
mod goal;
mod health;
mod leadership;
mod lineage;
mod log;
mod losses;
mod membership;
mod message;
mod offline;
mod options;
mod progress;
mod proposals;
mod reads;
mod recovery;
mod repair;
mod replication;
mod restore;
mod rows;
mod rules;
mod sessions;
#[cfg(feature = "full")]
pub mod sim;
mod snapshot;
mod space;
mod stall;
mod status;

use std::collections::{BTreeMap, BTreeSet};

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_agent::{DiskSpace, Entry, Found, Index, LogStatus, Lsn, Read, Refusal, Term, codec};

use self::bootstrap::LogIdentity;
use self::change::Changes;
use self::disk::{Deferred, Disk};
use self::election::Ballot;
use self::entry::{AUDIT_SESSION, Payload};
use self::forks::{Forks, PROBE, PROBE_MASK, PROBE_REPLY};
use self::goal::GoalState;
use self::health::{BEHIND_REPORT, DAMAGE_REPORT, DIVERGENCE_REPORT, FORK_REPORT, Health};
use self::leadership::Leadership;
use self::lineage::Lineage;
use self::log::Log;
use self::losses::Losses;
pub(crate) use self::membership::Membership;
use self::membership::Memberships;
pub use self::message::{Append, Candidacy, Message};
#[cfg(test)]
pub(crate) use self::message::{Founding, Rejection};
pub use self::offline::{RecordReader, later_records};
pub use self::options::{Options, Reads};
use self::proposals::Proposals;
use self::reads::PendingReads;
use self::repair::Repair;
pub use self::restore::{FromLocal, entries_for, found_restored, log_number};
use self::rows::Rows;
pub use self::rules::RuleSwitches;
use self::sessions::Sessions;
use self::snapshot::Incoming;
use self::space::{SPACE_REPORT, Space};
use self::stall::Stall;
use self::status::Counters;
use crate::replicated::{ChangeError, Goal, LogInput, LogOutbox, LogOutput, MemberId, ReplicatedLog, Status};

/// One member of a Raft group.
#[derive(Debug)]
pub struct Raft {
    options: Options,
    rules: RuleSwitches,
    id: MemberId,
    rng: Rng,
    /// The time of the most recent input.
    now: Time,
    /// Holds the caller's outbox while an input is being handled.
    out: LogOutbox<Message>,
    phase: Phase,

    term: Term,
    voted_for: Option<MemberId>,
    repair: Option<Repair>,
    identity: LogIdentity,
    members: Memberships,
    /// The log sequence number (LSN) of the last write of the hard state. The hard state is the persistent
    /// state apart from the entries: the fields from `term` to `members`.
    state_lsn: Lsn,
    log: Log,
    disk: Disk,
    space: Space,

    committed: Index,
    applying: ApplyState,
    election: Election,
    follower: FollowerState,
    leadership: Option<Box<Leadership>>,
    stall: Stall,
    health: Health,
    forks: Forks,
    losses: Losses,
    up: BTreeSet<MemberId>,

    proposals: Proposals,
    pending_reads: PendingReads,
    changes: Changes,
    goal: Option<GoalState>,
    batch: Batch,

    heartbeat_at: Option<Time>,
    /// The time at which to retransmit the requests that the leader has not answered.
    retry_at: Option<Time>,
    counters: Counters,
}

/// The progress of applying committed entries to the service.
#[derive(Debug, Default)]
struct ApplyState {
    applied: Index,
    /// The number of service records applied since the start of the log.
    records: Index,
    sessions: Sessions,
    lineage: Lineage,
    delivers_audits: bool,
    /// Whether the service is still working on the entries up to `applied`.
    is_paused: bool,
    /// The last entry that the log had when this member started.
    recovered: Index,
    rows: Rows,
    /// The snapshot that is being received from the leader.
    incoming: Option<Incoming>,
    /// The disk reads in flight, keyed by their first index.
    disk_reads: BTreeMap<Index, Readers>,
}

/// This member's state as a candidate.
#[derive(Debug, Default)]
struct Election {
    /// The election in progress.
    ballot: Option<Ballot>,
    /// The number of failed elections since this member last knew a leader.
    failures: u32,
    deadline: Option<Time>,
}

/// This member's state as a follower.
#[derive(Debug, Default)]
struct FollowerState {
    leader: Option<MemberId>,
    /// The time at which the last message from this term's leader arrived.
    last_contact: Option<Time>,
    /// The last entry that is known to match the leader's log.
    agreed: Index,
    /// The last entry that this member has reported to the leader as durable.
    acknowledged: Index,
    /// The last entry that this term's leader has confirmed as durable on this member.
    confirmed: Index,
}

/// The records and messages to send together at the end of the event loop iteration.
#[derive(Debug, Default)]
struct Batch {
    is_due: bool,
    /// The total size of the batched records.
    bytes: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    /// Nothing has been recovered from the disk yet.
    New,
    /// Recovery has examined the disk. The plan is executed on `Start`.
    Recovered(recovery::RecoveryPlan),
    Running,
    /// The disk has failed, or its contents are inconsistent.
    Failed(String),
}

/// The consumers of a disk read that is in flight.
#[derive(Clone, Debug, Default)]
struct Readers {
    /// Whether this member needs the entries in order to apply them.
    apply: bool,
    /// The followers to which the entries are sent.
    members: BTreeSet<MemberId>,
}

/// The maximum size of a record that a service may propose.
pub const RECORD_BYTES_MAX: usize = 1024 * 1024;

impl Raft {
    /// Creates the member `name`. `voters` is the initial membership. It is used only if the disk is empty,
    /// and must be the same on every member. `seed` must differ on every start.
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
            space: Space::default(),
            committed: Index(0),
            applying: ApplyState::default(),
            election: Election::default(),
            follower: FollowerState::default(),
            leadership: None,
            stall: Stall::default(),
            health: Health::default(),
            forks: Forks::default(),
            losses: Losses::default(),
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

    /// Disables some safety rules, to test that the checkers detect the resulting violations.
    #[must_use]
    pub fn with_rules(mut self, rules: RuleSwitches) -> Self {
        self.rules = rules;
        self
    }

    pub fn id(&self) -> MemberId {
        self.id
    }

    /// Returns the recent entries that are cached in memory. Used by checkers.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.log.cache()
    }

    /// Returns the candidate that this member voted for in the current term. Used by checkers.
    pub fn voted(&self) -> Option<MemberId> {
        self.voted_for
    }

    fn on_input(&mut self, input: LogInput<'_, Message>) {
        if !matches!(self.phase, Phase::Running) {
            return self.on_input_while_stopped(input);
        }
        let before = (self.term, self.committed);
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
            // Drop the scan: a snapshot is replacing the rows, and the service has not seen the new ones yet.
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
        self.track_health();
        self.assert_invariants(before);
    }

    /// Stops the process before a broken state can reach the disk or another member. The arguments are the
    /// term and the commit index before the last input.
    fn assert_invariants(&self, (term, committed): (Term, Index)) {
        assert!(self.term >= term, "the term fell from {term} to {}", self.term);
        assert!(self.committed >= committed, "the commit index fell from {committed} to {}", self.committed);
        let indexes = [self.applying.rows.kept(), self.applying.applied, self.committed, self.log.last()];
        assert!(indexes.is_sorted(), "snapshot, applied, committed and last are out of order: {indexes:?}");
        assert!(!self.leads() || self.repair.is_none(), "a member under repair leads");
    }

    /// Handles an input before `Start` or after a failure.
    fn on_input_while_stopped(&mut self, input: LogInput<'_, Message>) {
        match input {
            LogInput::Recovered(recovered) => self.recover(recovered),
            LogInput::Start => {
                self.start();
                self.update_loss();
            }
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
        if self.identity.is_waiting() || self.identity.is_foreign(from) || self.refuses(from, &message) {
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
            Message::ForwardReply { session: SPACE_REPORT, next } => self.space.set_full(from, next != 0),
            Message::ForwardReply { session: BEHIND_REPORT, next } => {
                self.on_behind_report(from, MemberId(next));
            }
            Message::ForwardReply { session: DIVERGENCE_REPORT, next } => {
                self.on_divergence_report(from, next);
            }
            Message::ForwardReply { session: FORK_REPORT, next } => self.on_fork_report(from, Index(next)),
            Message::ForwardReply { session: DAMAGE_REPORT, .. } => self.on_damage_report(from),
            Message::ForwardReply { session, next }
                if matches!(session & PROBE_MASK, PROBE | PROBE_REPLY) =>
            {
                self.on_probe(from, session, Term(next));
            }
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
            self.reconcile_goal();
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
        // Flush anything that the steps above batched, instead of waiting for the next timeout.
        if self.batch.is_due {
            self.flush();
        }
    }

    fn is_due(&self, at: Option<Time>) -> bool {
        at.is_some_and(|at| at <= self.now)
    }

    fn member_up(&mut self, id: MemberId) {
        self.up.insert(id);
        self.await_fork_report(id);
        self.greet(id);
        self.report_space_to(id);
        self.probe(id);
        if self.follower.leader == Some(id) {
            self.proposals.mark_unsent();
            self.pending_reads.mark_unsent();
            self.batch.is_due = true;
        }
        self.request_repair();
    }

    fn member_down(&mut self, id: MemberId) {
        self.up.remove(&id);
        self.identity.forget(id);
        self.space.set_full(id, false);
        self.end_snapshot(id);
        self.probe(id);
        if self.follower.leader == Some(id) {
            self.on_leader_link_down();
        }
    }

    /// Runs the actions that were waiting for a write, now that all writes up to `upto` are durable.
    fn stored(&mut self, upto: Lsn) {
        self.disk.advance(upto);
        while let Some(what) = self.disk.due() {
            match what {
                Deferred::Send(to, message) => self.send(to, message),
                Deferred::Campaign(term) => self.request_votes(term),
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

    /// Stops this member after a disk failure, and fails its pending requests.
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
        self.follower.leader = None;
        self.disk.drop_deferred_sends();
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

    fn leader_contact_at(&self) -> Option<Time> {
        self.pending_reads.contact_at
    }

    fn status(&self) -> Status {
        self.describe()
    }

    fn add_health(&self, status: &mut LogStatus) {
        self.describe_health(status);
    }

    fn enable_audits(&mut self) -> bool {
        self.applying.delivers_audits = true;
        true
    }

    fn pause_applying(&mut self, is_paused: bool) -> bool {
        self.applying.is_paused = is_paused;
        true
    }

    fn append_audit(&mut self, now: Time, audit: &[u8]) -> bool {
        self.now = self.now.max(now);
        let may_append = self.leads() && !self.is_unready_leader() && !self.is_transferring();
        if may_append {
            let record = bytes::Bytes::copy_from_slice(audit);
            self.append(Payload::Record { session: AUDIT_SESSION, number: 0, record }.to_bytes());
        }
        may_append
    }

    fn set_divergence(&mut self, record: Option<Index>) {
        self.health.own_divergence = record;
    }

    fn is_excluded(&self) -> bool {
        self.differs()
    }

    fn loss(&self) -> Option<&str> {
        self.losses.current.as_deref()
    }

    fn forked_members(&self) -> Vec<MemberId> {
        self.forked().into_keys().collect()
    }

    fn wants_rows_before_stop(&self) -> bool {
        self.phase == Phase::Running && self.applying.rows.deadline().is_some()
    }

    fn set_goal(&mut self, goal: &Goal) {
        self.goal = Some(GoalState::of(goal));
    }

    fn handle_space(&mut self, now: Time, space: DiskSpace, out: &mut LogOutbox<Message>) {
        self.now = self.now.max(now);
        std::mem::swap(&mut self.out, out);
        self.on_space(space);
        std::mem::swap(&mut self.out, out);
    }

    fn lacks_space(&self) -> Option<bool> {
        Some(self.no_quorum_has_room())
    }

    fn number(&self) -> Option<u64> {
        (self.identity.own.log != 0).then_some(self.identity.own.log)
    }

    fn predates_ids(&self) -> bool {
        self.identity.checked && self.identity.own.log == 0
    }

    fn halted(&self) -> Option<&str> {
        match &self.phase {
            Phase::Failed(why) if ovid_agent::unknown_data::is_error(why) => Some(why),
            _ => None,
        }
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        self.counters.named()
    }
}

#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
