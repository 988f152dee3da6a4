//! The archive: a copy of the chat in Postgres, written by the leader of the replicated log. In a [sharded
//! chat](super::shards), the writer is one of the client-facing agents (*fronts*), which copies its *view*,
//! the merged state of all shards.
//!
//! **Problem.** The database may be down, slow, wiped or restored from a backup. Leaders change, and a
//! deposed leader may not know it. The chat must never wait for the database.
//!
//! **How it works.** The archive copies the chat's state, not the log records, so nothing is queued while the
//! database is down. Each chat has a row in the table `logs` that holds a random fencing *token*. Each
//! transaction does a compare-and-swap on it: the transaction fails unless the token is the one that the
//! writer last saw, and it sets a new one. A writer starts in three steps. It reads the token, waits on a log
//! barrier until it has applied everything committed so far, and compares the database with its state
//! ([`copier`]). After any failure it starts over.
//!
//! **Invariants.**
//! - A transaction commits only if its writer knows of all previously committed transactions, so each message
//!   is inserted once.
//! - The barrier follows the token read, so a writer's state is at least as new as anything that earlier
//!   writers copied. Database rows therefore never revert to older values. A deposed leader is fenced off by
//!   its successor's first transaction. If it froze during a transaction, its successor waits until Postgres
//!   aborts that idle transaction, after 5 s.
//! - The exception is a chat that was restored from a backup. The writer detects this case because the
//!   database is ahead of the state even after the barrier. The existing database rows are then *retired*:
//!   they are kept, and the chat is copied again from scratch.

mod batch;
mod cache;
mod copier;
pub(super) mod index;
mod sql;
mod sweep;

use std::time::Duration;

use log::{info, warn};
use ovid_agent::text::printable;
use ovid_agent::time::{Calendar, Time};
use ovid_agent::{
    Database, Done, Input, Mistake, Outbox, Setup, SqlStatement, SqlTransaction, Work, log_throttle,
};

use self::copier::{Copier, Next};
use self::sql::{Lease, Reply};
use super::{CLUSTER_TOKENS_FROM, Effect, Messages, Outcome, ReadRequest, State};

/// Precedes the archive's status, which is the last part of a leader's status line.
pub(crate) const ARCHIVE_STATUS: &str = ", archive ";

/// Where a chat is archived.
#[derive(Clone, Debug)]
pub(super) struct ArchiveSettings {
    pub database: Database,
    /// The tag of the cluster.
    pub tag: String,
}

/// The writer of the archive.
#[derive(Debug)]
pub(super) struct Archive {
    settings: ArchiveSettings,
    calendar: Calendar,
    phase: Phase,
    /// Identifies the latest transaction, barrier or range scan (unrelated to the fencing token). Responses
    /// with other tokens are stale.
    token: u64,
    /// The deadline of the outstanding request, if there is one.
    awaited_until: Option<Time>,
    /// A read of messages that the front has yet to forward to the shard that stores them.
    read: Option<ReadRequest>,
    next_step_at: Time,
    /// The time of the last input.
    now: Time,
    /// The time of the oldest state change that the copier has not yet seen.
    changed_at: Option<Time>,
    /// The time of the oldest change that the database may lack.
    behind_since: Option<Time>,
    /// The error of the last attempt. Cleared once the archive has caught up or copied messages.
    last_error: Option<String>,
    failures_in_a_row: u64,
    failures: u64,
    messages: u64,
}

#[derive(Debug)]
enum Phase {
    /// Another server is the writer.
    Following,
    /// Reading the fencing token.
    Opening,
    /// Waiting for the barrier.
    Confirming(Lease),
    Copying(Lease, Box<Copier>),
    Retiring,
}

impl ArchiveSettings {
    /// Reads the attribute `archive`.
    pub(super) fn configure(setup: &mut Setup<'_>, tag: &str) -> Result<Option<Self>, Mistake> {
        let Some(url) = setup.attr::<String>("archive")? else { return Ok(None) };
        let database =
            ovid_server::config::database::check(&url).map_err(|what| Mistake::in_attr("archive", what))?;
        Ok(Some(Self { database, tag: tag.to_owned() }))
    }
}

impl Archive {
    pub(super) fn new(settings: ArchiveSettings, calendar: Calendar) -> Self {
        Self {
            settings,
            calendar,
            phase: Phase::Following,
            token: TOKENS.start,
            awaited_until: None,
            read: None,
            next_step_at: Time::from_nanos(0),
            now: Time::from_nanos(0),
            changed_at: None,
            behind_since: None,
            last_error: None,
            failures_in_a_row: 0,
            failures: 0,
            messages: 0,
        }
    }

    /// Called when this server gains or loses leadership of the log.
    pub(super) fn leads(&mut self, now: Time, leads: bool, state: &mut State) {
        (self.now, self.behind_since, self.last_error, self.failures_in_a_row) = (now, None, None, 0);
        self.restart(Duration::ZERO, state);
        if !leads {
            self.phase = Phase::Following;
        }
    }

    pub(super) fn is_leading(&self) -> bool {
        !matches!(self.phase, Phase::Following)
    }

    /// Sees each input before the rest of the agent does. Returns `true` if the archive consumed it.
    pub(super) fn handle<M>(
        &mut self,
        now: Time,
        input: &Input<'_, M>,
        state: &mut State,
        out: &mut Outbox<M>,
    ) -> bool {
        self.now = now;
        let token = match input {
            Input::Computed { token, .. } | Input::Barrier { token } => *token,
            Input::Looked { looked } => looked.token,
            _ => 0,
        };
        match input {
            _ if !self.is_leading() => {}
            Input::Committed { .. } => self.changed(now),
            Input::Restore { .. } => self.restart(Duration::ZERO, state),
            Input::Timeout if self.next_step_at <= now => self.timeout(state, out),
            _ if self.awaits(token) => {
                self.awaited_until = None;
                self.on_answer(input, state, out);
            }
            _ => {}
        }
        TOKENS.contains(&token)
    }

    /// Whether `token` belongs to the outstanding request.
    pub(super) fn awaits(&self, token: u64) -> bool {
        token == self.token && self.awaited_until.is_some()
    }

    /// Called when a front's view has applied a record from one of the shards.
    pub(super) fn followed(&mut self, now: Time, outcome: &Outcome) {
        self.changed(now);
        if let (Phase::Copying(_, copier), Outcome::Done(effects)) = (&mut self.phase, outcome)
            && let Some(Effect::Posted { conversation, message }) = effects.first()
        {
            copier.cache.add(*conversation, message);
        }
    }

    /// Takes the pending read, which the caller must forward to a shard because a view holds no messages.
    /// Also returns the token that identifies the read, whose result goes to [`Self::on_read`].
    pub(super) fn take_read(&mut self) -> Option<(u64, ReadRequest)> {
        self.read.take().map(|wanted| (self.token, wanted))
    }

    /// Handles a shard's response to the outstanding read.
    pub(super) fn on_read<M>(&mut self, now: Time, read: Messages, state: &mut State, out: &mut Outbox<M>) {
        (self.now, self.awaited_until) = (now, None);
        if let Phase::Copying(_, copier) = &mut self.phase {
            copier.on_read(|_| read);
            self.copy(state, out);
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.is_leading().then_some(self.next_step_at)
    }

    pub(super) fn counters(&self) -> [(&'static str, u64); 4] {
        [
            ("archive_lag_ms", self.lag_ms()),
            ("archive_failing", u64::from(self.last_error.is_some())),
            ("archive_failures", self.failures),
            ("archive_messages", self.messages),
        ]
    }

    /// The archive's part of the status line.
    pub(super) fn about(&self) -> String {
        let lag_ms = self.lag_ms();
        let state = match (&self.phase, &self.last_error) {
            (Phase::Following, _) => return String::new(),
            (_, Some(why)) => format!("is {lag_ms} ms behind and fails: {why}"),
            (Phase::Copying(_, copier), _) if copier.has_caught_up() => format!("is {lag_ms} ms behind"),
            _ => format!("has been catching up for {lag_ms} ms, {} messages written", self.messages),
        };
        format!("{ARCHIVE_STATUS}{state}")
    }

    fn lag_ms(&self) -> u64 {
        let since = self.behind_since.filter(|_| self.is_leading());
        since.map_or(0, |since| self.now.since(since).as_millis().try_into().unwrap_or(u64::MAX))
    }

    fn changed(&mut self, now: Time) {
        if self.changed_at.is_none() {
            self.changed_at = Some(now);
            self.behind_since.get_or_insert(now);
            self.next_step_at = self.next_step_at.min(now + BATCH_DELAY);
        }
    }

    fn timeout<M>(&mut self, state: &mut State, out: &mut Outbox<M>) {
        // The heartbeat also keeps the reported lag current while a request is outstanding.
        self.next_step_at = self.now + HEARTBEAT;
        match (self.awaited_until, &self.phase, state.key()) {
            (Some(until), ..) if self.now < until => {}
            (Some(_), Phase::Confirming(_), _) => self.fail("the chat servers have no quorum", state),
            (Some(_), Phase::Copying(_, copier), _) if copier.is_reading() => {
                self.fail("the messages of a conversation cannot be read", state);
            }
            (Some(_), ..) => self.fail("the database does not answer", state),
            (None, Phase::Opening, Some(key)) => self.send(sql::open(&self.settings, key.identity()), out),
            (None, Phase::Opening, None) => self.next_step_at = self.now + RETRY_DELAY,
            (None, ..) => {
                self.take_changes(state);
                self.copy(state, out);
            }
        }
    }

    fn on_answer<M>(&mut self, input: &Input<'_, M>, state: &mut State, out: &mut Outbox<M>) {
        match (input, &mut self.phase) {
            (Input::Computed { done: Done::Selected(rows), .. }, _) => match Reply::read(rows) {
                Some(reply) => self.on_reply(reply, state, out),
                None => self.fail("the database tables do not match the archive's schema", state),
            },
            (Input::Computed { done: Done::Failed(why), .. }, _) => self.fail(why, state),
            (Input::Barrier { .. }, Phase::Confirming(lease)) => {
                let lease = lease.clone();
                if lease.records > state.records_applied() {
                    return self.retire(&lease, out);
                }
                self.phase =
                    Phase::Copying(lease, Box::new(Copier::new(self.behind_since.unwrap_or(self.now))));
                self.take_changes(state);
                self.copy(state, out);
            }
            (Input::Looked { looked }, Phase::Copying(_, copier)) => {
                copier.on_read(|wanted| state.finish_read(wanted, &looked.rows));
                self.copy(state, out);
            }
            _ => self.fail("the host returned an unexpected result", state),
        }
    }

    /// Handles the result of a committed transaction.
    fn on_reply<M>(&mut self, reply: Reply, state: &mut State, out: &mut Outbox<M>) {
        match &mut self.phase {
            Phase::Opening => {
                self.phase = Phase::Confirming(reply.lease);
                out.barrier(self.await_answer());
            }
            Phase::Copying(lease, copier) => {
                let messages = copier.committed(state, &reply, (self.now, self.calendar.unix_ms(self.now)));
                *lease = reply.lease;
                self.messages += messages;
                if (messages > 0 || copier.has_caught_up()) && self.last_error.take().is_some() {
                    info!("messenger: writing to the archive has resumed");
                    self.failures_in_a_row = 0;
                }
                self.behind_since = copier.behind_since().or(self.changed_at);
                self.next_step_at = match self.changed_at {
                    _ if copier.has_work() => self.now,
                    Some(at) => self.now.max(at + BATCH_DELAY),
                    None => self.now + HEARTBEAT,
                };
            }
            _ => {
                let log = reply.lease.log;
                warn!("messenger: the archive has data that the chat lacks; retired log={log}, copying anew");
                self.restart(Duration::ZERO, state);
            }
        }
    }

    fn take_changes(&mut self, state: &mut State) {
        if let Phase::Copying(_, copier) = &mut self.phase {
            copier.add_changes(state.take_changes(), self.changed_at.take().unwrap_or(self.now));
        }
    }

    /// Continues building the next transaction, and sends it once it is complete.
    fn copy<M>(&mut self, state: &mut State, out: &mut Outbox<M>) {
        let Phase::Copying(lease, copier) = &mut self.phase else { return };
        let lease = lease.clone();
        match copier.fill(state) {
            Next::Scan(mut scan) => {
                scan.token = self.await_answer();
                out.look(scan);
            }
            Next::Read(wanted) => {
                self.await_answer();
                self.read = Some(wanted);
            }
            Next::Write(batch) => self.send(sql::write(&lease, state.records_applied(), *batch), out),
            Next::Diverged => self.retire(&lease, out),
            Next::Overloaded => self.fail("the database cannot keep up with the chat", state),
        }
    }

    fn retire<M>(&mut self, lease: &Lease, out: &mut Outbox<M>) {
        self.phase = Phase::Retiring;
        self.send(sql::retire(lease), out);
    }

    fn send<M>(&mut self, statements: Vec<SqlStatement>, out: &mut Outbox<M>) {
        let database = self.settings.database.clone();
        let transaction =
            SqlTransaction { database, statements, read_only: false, time_max: REQUEST_TIMEOUT };
        out.compute(self.await_answer(), Work::Sql(Box::new(transaction)));
    }

    /// Starts the timeout for a new request, and returns its token.
    fn await_answer(&mut self) -> u64 {
        self.awaited_until = Some(self.now + REQUEST_TIMEOUT);
        self.token += 1;
        self.token
    }

    fn fail(&mut self, why: &str, state: &mut State) {
        let why = printable(why, "").to_string();
        if log_throttle::should_log(&mut self.failures_in_a_row) {
            warn!("messenger: cannot write the archive, will retry: {why}");
        }
        self.failures += 1;
        self.last_error = Some(why);
        self.restart(RETRY_DELAY * (1 << (self.failures_in_a_row - 1).min(DOUBLINGS_MAX)), state);
    }

    fn restart(&mut self, delay: Duration, state: &mut State) {
        state.ignore_changes();
        (self.phase, self.awaited_until, self.next_step_at) = (Phase::Opening, None, self.now + delay);
        (self.changed_at, self.read) = (Some(self.now), None);
        self.behind_since.get_or_insert(self.now);
    }
}

const TOKENS: std::ops::Range<u64> = CLUSTER_TOKENS_FROM - (1 << 56)..CLUSTER_TOKENS_FROM;
/// How long a change is delayed so that it can be batched with others.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// An idle writer sends an empty transaction at this interval, to detect a wiped database.
const HEARTBEAT: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const DOUBLINGS_MAX: u64 = 4;
