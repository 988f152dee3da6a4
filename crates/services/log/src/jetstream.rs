//! A replicated log on a NATS JetStream stream.
//!
//! **Problem.** The NATS servers order and persist messages. But a published message may be lost, and a
//! republished one may be stored twice or late. JetStream also offers no read barriers and no leader election
//! among its clients.
//!
//! **State.** Each member reads the whole stream and derives the same [`state`] from it: which records are
//! committed, and which member is the leader. Each member also copies the messages to its own [`disk`],
//! indexed by sequence number, and stores the service's rows (the key-value pairs of an incremental snapshot)
//! there. The service's responses never wait for these disk writes.
//!
//! **Messages.** Members publish their [`proposals`] and [`leadership`] claims to the stream. A member needs
//! the other members only to bootstrap a log and to fetch messages that the stream has dropped ([`peers`]).
//! The leader also publishes [`snapshots`], and purges the messages that they cover ([`trimming`]).
//!
//! **Invariants.**
//! - A record is applied only after it has been read back from the stream. A publish acknowledgement is not
//!   enough.
//! - Messages are applied in sequence order, without gaps.
//! - A member publishes only to a stream whose history matches the messages that the member has applied
//!   ([`consumer`]).
//! - To complete a read barrier, a member must read back and apply something that it first published after
//!   the barrier was requested. This does not depend on clocks.
//!
//! **Time.** Timeouts are measured in ticks, and the ticks that a frozen process misses are not counted. So
//! when a frozen member resumes, it gets to read from its connection before the connection can time out.

mod consumer;
mod disk;
mod leadership;
mod nats;
mod peers;
mod proposals;
mod settings;
mod snapshots;
mod state;
mod trimming;
mod watch;

use std::time::Duration;

use bytes::Bytes;
use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_agent::{Index, Read, Refusal, have_same_records};

use self::consumer::Reading;
use self::disk::Disk;
pub(crate) use self::disk::later_records;
use self::leadership::Leadership;
use self::nats::{Connection, Monitors};
pub use self::nats::{Login, can_sync, protocol};
pub(crate) use self::peers::Message;
use self::peers::Peers;
use self::proposals::Proposals;
pub use self::settings::{Server, Settings};
use self::state::State;
use self::trimming::Trimming;
use self::watch::Watch;
use super::replicated::{
    Goal, HostEvent, HostRequest, LogInput, LogOutbox, LogOutput, MemberId, MemberRole, ReplicatedLog, Status,
};

/// One member of a log on JetStream.
#[derive(Debug)]
pub struct JetStream {
    settings: Settings,
    name: String,
    /// The session ID, which is different each time the member starts. Never 0.
    session: u64,
    rng: Rng,
    /// The time of the current input.
    now: Time,
    tick_at: Time,
    /// A logical clock that advances by one `TICK` per tick. All timeouts use it.
    clock: Time,
    /// Holds the caller's outbox while an input is being handled.
    out: LogOutbox<Message>,
    phase: Phase,
    /// The latest problem, and the time at which the current unbroken series of problems began.
    problem: Option<(Problem, Time)>,
    /// The time at which the current unbroken series of `Problem::Permanent` reports began.
    permanent_since: Time,
    /// Set while the servers reject this member's messages for lack of space. Holds the error and the time of
    /// the first rejection. Unlike `problem`, it is not cleared by a reconnect.
    full: Option<(Problem, Time)>,
    /// The earliest time for the next warning about a problem.
    warn_at: Time,

    state: State,
    disk: Disk,
    connection: Connection,
    monitors: Monitors,
    reading: Reading,
    proposals: Proposals,
    leadership: Leadership,
    peers: Peers,
    trimming: Trimming,
    watch: Watch,
    counters: Counters,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    New,
    /// The service is being restored from its snapshot on disk.
    Restoring,
    /// The messages after the snapshot are being replayed from disk.
    Replaying,
    Running,
    /// The member has stopped and must be restarted.
    Failed(String),
}

/// The reason why the stream is currently unusable. The member keeps retrying.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Problem {
    /// The problem may clear by itself, so proposals wait.
    Transient(String),
    /// An operator must intervene, so new proposals are refused.
    Permanent(String),
}

impl Problem {
    fn text(&self) -> &str {
        let (Self::Transient(text) | Self::Permanent(text)) = self;
        text
    }
}

#[derive(Debug, Default)]
struct Counters {
    published: u64,
    resent: u64,
    consumers: u64,
    /// Messages in the stream that were not published by a member.
    foreign: u64,
    /// Messages and snapshot chunks fetched from other members.
    fetched: u64,
    /// Snapshots that this member has written to the stream.
    snapshots: u64,
}

impl JetStream {
    /// Creates the member `name`, which is one of `members`. `seed` must differ on every start.
    pub fn new(settings: Settings, name: &str, members: Vec<String>, seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ MemberId::of(name).0);
        Self {
            name: name.to_owned(),
            session: rng.number().max(1),
            now: Time::ZERO,
            tick_at: Time::ZERO,
            clock: Time::ZERO,
            out: LogOutbox::new(false),
            phase: Phase::New,
            problem: None,
            permanent_since: Time::ZERO,
            full: None,
            warn_at: Time::ZERO,
            state: State::default(),
            disk: Disk::default(),
            connection: Connection::new(&settings, name, &mut rng),
            monitors: Monitors::new(&settings.monitors, &mut rng),
            reading: Reading::default(),
            proposals: Proposals::default(),
            leadership: Leadership::default(),
            peers: Peers::new(members),
            trimming: Trimming::default(),
            watch: Watch::default(),
            counters: Counters::default(),
            settings,
            rng,
        }
    }

    /// Puts the member into the failed state, in which it only reports the error `why`.
    #[must_use]
    pub fn failed(self, why: String) -> Self {
        Self { phase: Phase::Failed(why), ..self }
    }

    /// Runs `handle` for one input, then does any work that has become possible as a result.
    fn step<T>(&mut self, now: Time, out: &mut LogOutbox<Message>, handle: impl FnOnce(&mut Self) -> T) -> T {
        self.now = self.now.max(now);
        std::mem::swap(&mut self.out, out);
        let result = handle(self);
        if self.phase == Phase::Running {
            self.settle_proposals();
        }
        self.settle_leadership();
        self.settle_watch();
        self.settle_trimming();
        if !self.proposals.is_waiting() && !self.trimming.is_publishing() {
            // Only a successful publish can show that the stream has room again. Nothing is left to publish,
            // so clear the error instead of refusing proposals for ever.
            self.full = None;
        }
        self.request_rows();
        std::mem::swap(&mut self.out, out);
        result
    }

    fn on_input(&mut self, input: LogInput<'_, Message>) {
        match input {
            LogInput::Start => self.start(),
            LogInput::Propose { record } => self.propose(record),
            LogInput::Change { token, change } => self.request_change(token, change),
            _ if matches!(self.phase, Phase::Failed(_)) => {}
            LogInput::Recovered(recovered) => {
                if let Err(why) = self.recover(recovered) {
                    self.phase = Phase::Failed(why);
                }
            }
            LogInput::Timeout => self.on_timeout(),
            LogInput::MemberUp(id) => self.member_up(id),
            LogInput::MemberDown(id, _) => {
                self.member_down(id);
                self.suspect_leader(id);
            }
            LogInput::Message { from, message } => self.on_message(from, message),
            LogInput::Barrier { token } => self.proposals.add_barrier(token),
            LogInput::StoreRows { .. } | LogInput::Scan(_) if self.phase == Phase::Restoring => {}
            LogInput::StoreRows { rows } => self.store_rows(rows),
            LogInput::Scan(scan) => self.out.push(LogOutput::Read(Read::Look(scan))),
            LogInput::Stored(upto) => {
                self.disk.on_stored(upto);
                self.allow_deliveries();
                self.continue_fetching();
            }
            LogInput::StoreFailed(why) => self.fail(why.to_owned()),
            LogInput::Found(found) => self.on_found(found),
        }
    }

    fn start(&mut self) {
        if let Phase::Failed(why) = &self.phase {
            return self.out.push(LogOutput::Warning(why.clone()));
        }
        if self.settings.needs_sync && self.settings.monitors.is_empty() {
            self.out.push(LogOutput::Warning(SYNC_UNCHECKED_WARNING.to_owned()));
        }
        self.load();
    }

    fn on_timeout(&mut self) {
        if self.tick_at <= self.now {
            (self.tick_at, self.clock) = (self.now + TICK, self.clock + TICK);
            self.monitors.tick(self.clock);
            if let Some(event) = self.connection.tick(self.clock) {
                self.on_connection_event(event);
            }
            if self.phase == Phase::Running {
                self.tick_peers();
                self.tick_reading();
                self.tick_proposals();
                self.tick_leadership();
            }
            if let Some(problem) = self.lasting_problem().filter(|_| self.warn_at <= self.clock) {
                self.out.push(LogOutput::Warning(problem.text().to_owned()));
                self.warn_at = self.clock + WARNING_INTERVAL;
            }
        }
        self.publish_proposals();
    }

    /// Applies the next message of the stream.
    fn apply(&mut self, message: &Bytes) {
        let out = &mut self.out;
        self.state.apply(message, |index, record| out.push(LogOutput::Committed { index, record }));
        self.disk.count_applied(message.len(), self.clock + self.settings.keep_after);
        self.check_service();
    }

    fn check_service(&mut self) {
        if self.state.log != 0 && !have_same_records(&self.state.service, &self.settings.service) {
            let (stream, service) = (&self.settings.stream, &self.state.service);
            self.fail(format!(
                "the stream {stream} is the log of another service, {service:?}: choose another \"stream\""
            ));
        }
    }

    /// Whether this member has caught up and has an open session, so that its proposals take effect.
    fn is_ready(&self) -> bool {
        self.is_current() && self.proposals.has_session()
    }

    fn report(&mut self, problem: Problem) {
        self.out.note(|| format!("jetstream: {}", problem.text()));
        if !matches!(self.problem, Some((Problem::Permanent(_), _))) {
            self.permanent_since = self.clock;
        }
        self.problem = Some((problem, self.problem.take().map_or(self.clock, |(_, since)| since)));
    }

    /// Returns the current problem, but only after the grace period. NATS servers that have just started may
    /// briefly report wrong information about a stream.
    fn lasting_problem(&self) -> Option<&Problem> {
        let lasting = self.problem.as_ref().filter(|(problem, since)| {
            let since = if matches!(problem, Problem::Permanent(_)) { &self.permanent_since } else { since };
            self.clock.since(*since) >= GRACE_PERIOD
        });
        lasting.or(self.full.as_ref().filter(|_| self.is_full_for(GRACE_PERIOD))).map(|(problem, _)| problem)
    }

    fn is_full_for(&self, duration: Duration) -> bool {
        self.full.as_ref().is_some_and(|(_, since)| self.clock.since(*since) >= duration)
    }

    /// Returns the reason for refusing new proposals, if there is one.
    fn refusal(&self) -> Option<&String> {
        match (&self.phase, self.lasting_problem()) {
            (Phase::Failed(why), _) | (_, Some(Problem::Permanent(why))) => Some(why),
            _ => None,
        }
    }

    fn fail_as_outdated(&mut self, sequence: Index) {
        self.fail(format!(
            "a later version of ovid wrote message {sequence} of the stream: upgrade this server"
        ));
    }

    fn fail(&mut self, why: String) {
        for record in self.proposals.take_all() {
            self.out.push(LogOutput::Refused { record, why: Refusal::Failed(why.clone()) });
        }
        self.abandon_snapshot();
        self.connection.close(self.clock);
        self.out.push(LogOutput::Warning(why.clone()));
        self.phase = Phase::Failed(why);
    }
}

impl ReplicatedLog for JetStream {
    type Msg = Message;

    fn handle(&mut self, now: Time, input: LogInput<'_, Message>, out: &mut LogOutbox<Message>) {
        self.step(now, out, |log| log.on_input(input));
    }

    fn handle_host_event(&mut self, now: Time, event: HostEvent<'_>, out: &mut LogOutbox<Message>) -> bool {
        match event {
            HostEvent::Computed { token, done } => self.monitors.on_response(token, done, self.clock),
            HostEvent::Network(event) => {
                let Some(events) = self.connection.on_event(event, self.clock) else { return false };
                self.step(now, out, |log| {
                    for event in events {
                        log.on_connection_event(event);
                    }
                });
                true
            }
        }
    }

    fn handle_space(&mut self, now: Time, space: ovid_agent::DiskSpace, out: &mut LogOutbox<Message>) {
        self.step(now, out, |log| log.compact_for_space(space.compact_upto));
    }

    fn next_host_request(&mut self) -> Option<HostRequest> {
        self.connection.next_request().map(HostRequest::Network).or_else(|| self.monitors.next_request())
    }

    fn leader_contact_at(&self) -> Option<Time> {
        self.leadership.contact_at
    }

    fn deadline(&self) -> Option<Time> {
        match self.phase {
            Phase::New | Phase::Failed(_) => None,
            // Request an immediate timeout, whose handler publishes all proposals of this event loop
            // iteration as one message.
            _ if self.is_ready() && self.proposals.can_publish() => Some(self.now),
            _ => Some(self.tick_at),
        }
    }

    fn loss(&self) -> Option<&str> {
        self.known_loss()
    }

    fn status(&self) -> Status {
        let (role, failure) = match &self.phase {
            Phase::Failed(why) => (MemberRole::Failed, Some(why.as_str())),
            _ if self.leads() => (MemberRole::Leader, None),
            _ if self.is_ready() => (MemberRole::Follower, None),
            _ if self.peers.is_fetching() || self.reading.search.is_some() => (MemberRole::Repairing, None),
            _ => (MemberRole::Waiting, None),
        };
        Status {
            role,
            term: self.state.term,
            leader: self.state.leader.as_deref().filter(|_| self.is_ready()).map(MemberId::of),
            voters: self.peers.members.iter().map(|name| (MemberId::of(name), name.clone())).collect(),
            first: self.disk.first,
            last: self.state.position,
            stored: self.disk.stored,
            committed: self.reading.last_known.max(self.state.position),
            applied: self.state.position,
            records: self.state.records,
            kept: self.disk.kept,
            trouble: failure.or(self.lasting_problem().map(Problem::text)).map(str::to_owned),
            ..Status::default()
        }
    }

    fn set_goal(&mut self, goal: &Goal) {
        self.peers.members.clone_from(&goal.voters);
    }

    fn number(&self) -> Option<u64> {
        (self.state.log != 0).then_some(self.state.log)
    }

    fn halted(&self) -> Option<&str> {
        match &self.phase {
            Phase::Failed(why) if ovid_agent::unknown_data::is_error(why) => Some(why),
            _ => None,
        }
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        let Counters { published, resent, consumers, foreign, fetched, snapshots } = self.counters;
        vec![
            ("jetstream_published", published),
            ("jetstream_resent", resent),
            ("jetstream_consumers", consumers),
            ("jetstream_foreign", foreign),
            ("jetstream_fetched", fetched),
            ("jetstream_snapshots", snapshots),
        ]
    }
}

const TICK: Duration = Duration::from_millis(100);
const GRACE_PERIOD: Duration = Duration::from_secs(2);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
const SYNC_UNCHECKED_WARNING: &str = "cannot check that the NATS servers have `sync_interval: always`, without which a power failure \
     loses acknowledged records: list their monitoring ports in \"monitors\"";

#[cfg(test)]
mod tests;
