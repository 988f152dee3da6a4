//! The archive: a copy of the chat in Postgres, which the leader of its log writes. With [shards](super::shards) one
//! front writes it, from its view of the whole chat.
//!
//! **Problem.** The database may be down, slow, emptied or set back to a backup. Leaders change, and a deposed one may
//! not know it. The chat must never wait for the database.
//!
//! **How it works.** The archive copies the state, not the records, so nothing is kept for a database that is down.
//! The log's row in the database has a random *token*. Each transaction names the token that its writer saw last,
//! fails if there is another one, and sets a new one. A writer begins in three steps: it reads the token, passes a
//! barrier of the log, and compares the database with its state ([`copier`]). After any failure it begins again.
//!
//! **Invariants.**
//! - A transaction commits only on top of the one that its writer knows. So each message is inserted once.
//! - The barrier comes after the token was read, so a writer's state is at least as new as the database. Rows never
//!   go back, and a deposed leader stops at its successor's first transaction.
//! - If the database is ahead all the same, the chat was set back to a backup. The rows are then *retired*: they stay,
//!   and the chat is copied anew.

mod batch;
mod copier;
mod fresh;
pub(super) mod index;
mod sql;
mod sweep;

use std::time::Duration;

use log::{info, warn};
use ovid_agent::text::printable;
use ovid_agent::time::{Calendar, Time};
use ovid_agent::{Database, Done, Input, Mistake, Outbox, Setup, SqlStatement, SqlTransaction, Work, seldom};

use self::copier::{Copier, Next};
use self::sql::{Lease, Reply};
use super::{CLUSTER_TOKENS_FROM, Effect, Messages, Outcome, ReadRequest, State};

/// The part of a leader's status line before the state of the archive, which ends the line.
pub const ARCHIVE_STATUS: &str = ", archive ";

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
    /// The token of the last transaction, barrier or range scan. Answers with other tokens are late.
    token: u64,
    /// When the answer with that token is given up, if one is awaited.
    awaited_until: Option<Time>,
    /// A read with that token, until the front has passed it to its shard.
    read: Option<ReadRequest>,
    next_step_at: Time,
    /// The time of the last input.
    now: Time,
    /// The time of the first record that the copier has not seen.
    changed_at: Option<Time>,
    /// The time of the oldest change that the database may lack.
    behind_since: Option<Time>,
    /// Why the last attempt has failed, until the archive has caught up or copied messages.
    trouble: Option<String>,
    failures_in_a_row: u64,
    failures: u64,
    messages: u64,
}

#[derive(Debug)]
enum Phase {
    /// Another server writes.
    Following,
    /// Reads the token.
    Opening,
    /// Waits for the barrier.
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
            trouble: None,
            failures_in_a_row: 0,
            failures: 0,
            messages: 0,
        }
    }

    /// This server became the leader of the log, or lost the leadership.
    pub(super) fn leads(&mut self, now: Time, leads: bool, state: &mut State) {
        (self.now, self.behind_since, self.trouble, self.failures_in_a_row) = (now, None, None, 0);
        self.begin_again(Duration::ZERO, state);
        if !leads {
            self.phase = Phase::Following;
        }
    }

    pub(super) fn is_leading(&self) -> bool {
        !matches!(self.phase, Phase::Following)
    }

    /// Sees each input of the log's agent before the agent does. Returns whether it was for the archive alone.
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
            Input::Restore { .. } => self.begin_again(Duration::ZERO, state),
            Input::Timeout if self.next_step_at <= now => self.timeout(state, out),
            _ if self.awaits(token) => {
                self.awaited_until = None;
                self.on_answer(input, state, out);
            }
            _ => {}
        }
        TOKENS.contains(&token)
    }

    /// Whether the answer with this token is still needed.
    pub(super) fn awaits(&self, token: u64) -> bool {
        token == self.token && self.awaited_until.is_some()
    }

    /// A view has applied a record of one of its shards.
    pub(super) fn followed(&mut self, now: Time, outcome: &Outcome) {
        self.changed(now);
        if let (Phase::Copying(_, copier), Outcome::Done(effects)) = (&mut self.phase, outcome)
            && let Some(Effect::Posted { conversation, message }) = effects.first()
        {
            copier.fresh.add(*conversation, message);
        }
    }

    /// The messages that a view lacks, with the token for [`Self::on_read`].
    pub(super) fn take_read(&mut self) -> Option<(u64, ReadRequest)> {
        self.read.take().map(|wanted| (self.token, wanted))
    }

    /// A shard has answered the read that is awaited.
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
            ("archive_failing", u64::from(self.trouble.is_some())),
            ("archive_failures", self.failures),
            ("archive_messages", self.messages),
        ]
    }

    /// The end of the status line.
    pub(super) fn about(&self) -> String {
        let lag_ms = self.lag_ms();
        let state = match (&self.phase, &self.trouble) {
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
        // This also keeps the lag in the status current while an answer is awaited.
        self.next_step_at = self.now + HEARTBEAT;
        match (self.awaited_until, &self.phase, state.key()) {
            (Some(until), ..) if self.now < until => {}
            (Some(_), Phase::Confirming(_), _) => self.fail("the servers of the chat do not agree", state),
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
                None => self.fail("the tables in the database are not those of an archive", state),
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
            _ => self.fail("the host has given an unexpected answer", state),
        }
    }

    /// A transaction has committed.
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
                if (messages > 0 || copier.has_caught_up()) && self.trouble.take().is_some() {
                    info!("messenger: the archive is written again");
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
                self.begin_again(Duration::ZERO, state);
            }
        }
    }

    fn take_changes(&mut self, state: &mut State) {
        if let Phase::Copying(_, copier) = &mut self.phase {
            copier.add_changes(state.take_changes(), self.changed_at.take().unwrap_or(self.now));
        }
    }

    /// Goes on with the next transaction.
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
            Next::Overloaded => self.fail("the database does not keep up", state),
        }
    }

    fn retire<M>(&mut self, lease: &Lease, out: &mut Outbox<M>) {
        self.phase = Phase::Retiring;
        self.send(sql::retire(lease), out);
    }

    fn send<M>(&mut self, statements: Vec<SqlStatement>, out: &mut Outbox<M>) {
        let database = self.settings.database.clone();
        let transaction = SqlTransaction { database, statements, read_only: false, time_max: PATIENCE };
        out.compute(self.await_answer(), Work::Sql(Box::new(transaction)));
    }

    /// Returns the token for a new request.
    fn await_answer(&mut self) -> u64 {
        self.awaited_until = Some(self.now + PATIENCE);
        self.token += 1;
        self.token
    }

    fn fail(&mut self, why: &str, state: &mut State) {
        let why = printable(why, "").to_string();
        if seldom::should_log(&mut self.failures_in_a_row) {
            warn!("messenger: cannot write the archive, will retry: {why}");
        }
        self.failures += 1;
        self.trouble = Some(why);
        self.begin_again(RETRY_DELAY * (1 << (self.failures_in_a_row - 1).min(DOUBLINGS_MAX)), state);
    }

    fn begin_again(&mut self, delay: Duration, state: &mut State) {
        state.ignore_changes();
        (self.phase, self.awaited_until, self.next_step_at) = (Phase::Opening, None, self.now + delay);
        (self.changed_at, self.read) = (Some(self.now), None);
        self.behind_since.get_or_insert(self.now);
    }
}

const TOKENS: std::ops::Range<u64> = CLUSTER_TOKENS_FROM - (1 << 56)..CLUSTER_TOKENS_FROM;
/// How long a change waits for others to share its transaction.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// An idle writer sends an empty transaction this often, and so notices a database that was emptied.
const HEARTBEAT: Duration = Duration::from_secs(1);
const PATIENCE: Duration = Duration::from_secs(20);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const DOUBLINGS_MAX: u64 = 4;
