//! A replicated log on a stream of NATS JetStream.
//!
//! **The problem.** The servers of NATS order messages and keep them. But a message that is published may be lost, and
//! one that is published again may be stored twice or late. They have no barriers, and elect none of their clients.
//!
//! **The state.** Each member reads the whole stream, and computes the same [`state`] from it: which records count, and
//! which member leads. It copies the messages to its own [`disk`], under their sequence numbers, beside the rows of its
//! service. No answer waits for that copy.
//!
//! **Messages.** Members publish their [`proposals`] and their claims to the [`leadership`] to the stream. They need each
//! other only to begin a log, and for messages that the stream no longer has ([`peers`]).
//!
//! **Invariants.**
//! - A record is applied only after it was read from the stream. The acknowledgement of a publication proves nothing here.
//! - Messages are applied in the order of their sequence numbers, and none is left out.
//! - A member publishes only to a stream that continues what it has applied ([`reading`]).
//! - A barrier is answered when bytes are applied that were first published after its request. No clock takes part.
//!
//! **Time.** Time limits are counted in ticks. So a member that was frozen reads its connection before it gives up on it.

mod disk;
mod leadership;
mod nats;
mod peers;
mod proposals;
mod reading;
mod settings;
mod state;

use std::time::Duration;

use bytes::Bytes;
use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_agent::{Read, Refusal, have_same_records};

use self::disk::Disk;
pub(crate) use self::disk::later_records;
use self::leadership::Leadership;
use self::nats::{Connection, Monitors};
pub use self::nats::{Login, can_sync, protocol};
pub use self::peers::Message;
use self::peers::Peers;
use self::proposals::Proposals;
use self::reading::Reading;
pub use self::settings::{Server, Settings};
use self::state::State;
use super::replicated::{
    Goal, HostEvent, HostRequest, LogInput, LogOutbox, LogOutput, MemberId, MemberRole, ReplicatedLog, Status,
};

/// One member of a log on JetStream.
#[derive(Debug)]
pub struct JetStream {
    settings: Settings,
    name: String,
    /// Identifies this start of the member. Never 0.
    session: u64,
    rng: Rng,
    /// The time of the current input, and that of the next tick.
    now: Time,
    tick_at: Time,
    /// The sum of all ticks. All time limits refer to it.
    clock: Time,
    /// Holds the caller's outbox while an input is being handled.
    out: LogOutbox<Message>,
    phase: Phase,
    /// The latest obstacle, and since when there has been one.
    obstacle: Option<(Obstacle, Time)>,
    /// Since when all obstacles have been defects.
    defect_since: Time,
    /// The earliest time of the next warning about an obstacle.
    warn_at: Time,

    state: State,
    disk: Disk,
    connection: Connection,
    monitors: Monitors,
    reading: Reading,
    proposals: Proposals,
    leadership: Leadership,
    peers: Peers,
    counters: Counters,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    New,
    /// The service is restored from the rows on the disk.
    Restoring,
    /// The messages behind the rows are read from the disk.
    Replaying,
    Running,
    /// The member has stopped until it is created again.
    Failed(String),
}

/// Why the stream cannot be used now. The member keeps trying.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Obstacle {
    /// It may end by itself, so proposals wait.
    Outage(String),
    /// An operator has to act, so new proposals are refused.
    Defect(String),
}

impl Obstacle {
    fn text(&self) -> &str {
        let (Self::Outage(text) | Self::Defect(text)) = self;
        text
    }
}

#[derive(Debug, Default)]
struct Counters {
    published: u64,
    resent: u64,
    consumers: u64,
    /// Messages in the stream that no member has published.
    foreign: u64,
    /// Messages and parts of rows that came from other members.
    fetched: u64,
}

impl JetStream {
    /// Makes the member `name`, one of `members`. `seed` has to differ at each start.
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
            obstacle: None,
            defect_since: Time::ZERO,
            warn_at: Time::ZERO,
            state: State::default(),
            disk: Disk::default(),
            connection: Connection::new(&settings, name, &mut rng),
            monitors: Monitors::new(&settings.monitors, &mut rng),
            reading: Reading::default(),
            proposals: Proposals::default(),
            leadership: Leadership::default(),
            peers: Peers::new(members),
            counters: Counters::default(),
            settings,
            rng,
        }
    }

    /// The same member, which does nothing but report this error.
    #[must_use]
    pub fn failed(self, why: String) -> Self {
        Self { phase: Phase::Failed(why), ..self }
    }

    /// Handles one input by `handle`, and then does what has become possible.
    fn step<T>(&mut self, now: Time, out: &mut LogOutbox<Message>, handle: impl FnOnce(&mut Self) -> T) -> T {
        self.now = self.now.max(now);
        std::mem::swap(&mut self.out, out);
        let result = handle(self);
        if self.phase == Phase::Running {
            self.settle_proposals();
        }
        self.settle_leadership();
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
            self.out.push(LogOutput::Warning(UNCHECKED.to_owned()));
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
            if let Some(obstacle) = self.lasting_obstacle().filter(|_| self.warn_at <= self.clock) {
                self.out.push(LogOutput::Warning(obstacle.text().to_owned()));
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
        if self.state.log != 0 && !have_same_records(&self.state.service, &self.settings.service) {
            let (stream, service) = (&self.settings.stream, &self.state.service);
            self.fail(format!(
                "the stream {stream} is the log of another service, {service:?}: choose another \"stream\""
            ));
        }
    }

    /// Whether this member is up to date, and what it publishes counts.
    fn is_ready(&self) -> bool {
        self.is_current() && self.proposals.has_session()
    }

    fn report(&mut self, obstacle: Obstacle) {
        self.out.note(|| format!("jetstream: {}", obstacle.text()));
        if !matches!(self.obstacle, Some((Obstacle::Defect(_), _))) {
            self.defect_since = self.clock;
        }
        self.obstacle = Some((obstacle, self.obstacle.take().map_or(self.clock, |(_, since)| since)));
    }

    /// Servers that have just started may give wrong answers about a stream, so an obstacle counts only after a while.
    fn lasting_obstacle(&self) -> Option<&Obstacle> {
        let (obstacle, since) = self.obstacle.as_ref()?;
        let since = if matches!(obstacle, Obstacle::Defect(_)) { &self.defect_since } else { since };
        (self.clock.since(*since) >= GRACE).then_some(obstacle)
    }

    /// Why new proposals are refused, if they are.
    fn refusal(&self) -> Option<&String> {
        match (&self.phase, &self.obstacle) {
            (Phase::Failed(why), _) => Some(why),
            (_, Some((Obstacle::Defect(why), _))) if self.clock.since(self.defect_since) >= GRACE => {
                Some(why)
            }
            _ => None,
        }
    }

    fn fail(&mut self, why: String) {
        for record in self.proposals.take_all() {
            self.out.push(LogOutput::Refused { record, why: Refusal::Failed(why.clone()) });
        }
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
            HostEvent::Computed { token, done } => self.monitors.on_answer(token, done, self.clock),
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

    fn next_host_request(&mut self) -> Option<HostRequest> {
        self.connection.next_request().map(HostRequest::Network).or_else(|| self.monitors.next_request())
    }

    fn deadline(&self) -> Option<Time> {
        match self.phase {
            Phase::New | Phase::Failed(_) => None,
            // The proposals of one turn of the host become one message.
            _ if self.is_ready() && self.proposals.can_publish() => Some(self.now),
            _ => Some(self.tick_at),
        }
    }

    fn status(&self) -> Status {
        let (role, failure) = match &self.phase {
            Phase::Failed(why) => (MemberRole::Failed, Some(why.as_str())),
            _ if self.leads() => (MemberRole::Leader, None),
            _ if self.is_ready() => (MemberRole::Follower, None),
            _ if self.peers.is_fetching() => (MemberRole::Repairing, None),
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
            trouble: failure.or(self.lasting_obstacle().map(Obstacle::text)).map(str::to_owned),
            ..Status::default()
        }
    }

    fn set_goal(&mut self, goal: &Goal) {
        self.peers.members.clone_from(&goal.voters);
    }

    fn number(&self) -> Option<u64> {
        (self.state.log != 0).then_some(self.state.log)
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        let Counters { published, resent, consumers, foreign, fetched } = self.counters;
        vec![
            ("jetstream_published", published),
            ("jetstream_resent", resent),
            ("jetstream_consumers", consumers),
            ("jetstream_foreign", foreign),
            ("jetstream_fetched", fetched),
        ]
    }
}

const TICK: Duration = Duration::from_millis(100);
const GRACE: Duration = Duration::from_secs(2);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
const UNCHECKED: &str = "cannot check that the servers of NATS have `sync_interval: always`, without which a power failure \
     loses acknowledged records: name their monitoring ports in \"monitors\"";

#[cfg(test)]
mod tests;
