//! The client-facing part of a chat server: connections, sessions, pending requests and outgoing
//! notifications.
//!
//! A `Route` is the protobuf envelope for every request and response of the chat's protocol. A *barrier*
//! completes once this server has applied everything committed to the log so far. *Class clients* and *class
//! servers* are the legacy programs that a university class wrote in 2017; see "The 2017 chat" in
//! `docs/compatibility.md`.
//!
//! **How it works.** Depending on the request, a client's `Route` is answered immediately, or once its
//! proposal is committed, or after other work such as hashing a password or scanning rows. For each session,
//! a conversation is either *live* or *behind*. In a live conversation, each message is pushed as it is
//! applied. In a conversation that is behind, messages are read from memory and disk, as fast as the client
//! consumes them, until the session has caught up.
//!
//! **Invariants.**
//! - Each request gets exactly one response in bounded time. If the log does not respond within
//!   [`REQUEST_TIMEOUT`], the response is "unknown".
//! - A client's requests take effect in the order in which it sent them.
//! - Output is batched per *turn* (the handling of one input), so a client with many new messages gets them
//!   in few frames.
//! - If the state is replaced while the server runs, all connections are closed, because their clients may be
//!   ahead of or behind the new state.

mod admission;
mod class;
mod connection;
mod connections;
mod consent;
mod contacts;
mod delivery;
mod guests;
mod history;
mod internal;
mod log_in;
mod marks;
mod outcomes;
mod passwords;
mod presence;
mod proposals;
mod quirks;
mod remote;
mod requests;
mod revocation;
mod searches;
mod slow_readers;
mod steps;
mod throttle;
mod token;
mod wire;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use log::warn;
use ovid_agent::budget::Budget;
use ovid_agent::health::{Refusals, Vitals};
use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{Carries, Conn, NetworkRequest, Outbox, PortId, log_throttle};

use self::connection::Client;
use self::history::PendingScan;
pub(super) use self::internal::InternalOutput;
use self::marks::Marks;
use self::presence::OtherServers;
use self::proposals::Proposals;
pub(super) use self::proposals::{REQUEST_TIMEOUT, Waiter};
pub(super) use self::remote::TOO_FEW_SHARDS;
pub(super) use self::searches::INDEX_TOKENS;
use self::searches::Searches;
use self::slow_readers::SlowReaders;
use self::steps::Step;
use self::throttle::Throttle;
use super::message::MessengerMessage;
use super::settings::Settings;
use super::{AccountQuery, Command, Refused, State, UserId};
use crate::proto::{ErrorCode, NetworkDiscoveryPacket, Route};

/// The port on which clients connect.
pub(super) const CLIENTS: PortId = PortId(1);

/// The context in which one input is handled.
#[derive(Debug)]
pub(super) struct Turn<'a> {
    pub now: Time,
    /// The current time in milliseconds since 1970 (UTC).
    pub unix_ms: u64,
    /// The replicated state.
    pub state: &'a State,
    /// Collects the outputs.
    pub out: &'a mut Outbox<MessengerMessage>,
}

/// The clients of one server.
#[derive(Debug)]
pub(super) struct Front {
    settings: Arc<Settings>,
    rng: Rng,
    clients: SortedMap<Conn, Client>,
    /// The connections of each user's sessions.
    sessions: SortedMap<UserId, Vec<Conn>>,
    session_count: u64,
    proposals: Proposals,
    marks: Marks,
    slow_readers: SlowReaders,
    /// The active steps (barriers and computations that block a client's later requests), by token.
    steps: SortedMap<u64, Step>,
    delayed_steps: SortedMap<(Time, u64), Step>,
    computing: usize,
    failures_by_name: Throttle<String>,
    failures_by_address: Throttle<IpAddr>,
    /// Outstanding range scans, by token.
    scans: SortedMap<u64, PendingScan>,
    remote: remote::Remote,
    searches: Searches,
    /// Paces the clients' backlogs, queries and searches.
    budget: Budget<Conn>,
    /// Paces the notifications about each user's presence.
    presence_budget: Budget<UserId>,
    tokens: u64,
    other_servers: OtherServers,
    leads: bool,
    /// Whether the state is being replaced. Clients are refused meanwhile.
    restoring: bool,
    readiness: Readiness,
    /// The address that is announced to clients.
    advertise: String,
    listen_retry_at: Option<Time>,
    /// The time at which the leader proposes its settings again.
    settings_retry_at: Option<Time>,
    /// The feature level of the log. Commands of a higher level are refused.
    pub(super) feature_level: u8,
    /// The number of the latest proposal that was refused because of a full disk. A "busy" refusal of this or
    /// an earlier proposal is reported to the client as a full disk.
    pub(super) refused_for_space: Option<u64>,
    /// The clients with output to flush at the end of this turn.
    touched: Vec<Conn>,
    flush_at: Option<Time>,
    /// Queued presence changes, as (id, name, online). A change is the start of a user's first session or the
    /// end of the last one.
    presence_changes: Vec<(UserId, Arc<str>, bool)>,
    /// Handshakes from other clusters' servers. Each waits here until its connection is taken over by
    /// `Clusters`, the part of the server that talks to other clusters.
    cluster_handshakes: Vec<(Conn, i64, NetworkDiscoveryPacket)>,
    /// Requests for a user's messages on connections without a log-in, as sent by class servers.
    pulls: Vec<(Conn, Route)>,
    /// Queued account queries for other clusters.
    account_queries: Vec<AccountQuery>,
    /// Queued output for internal clients, which act for IRC and HTTP users.
    internal_output: Vec<InternalOutput>,
    /// Names recently looked up in other clusters, each with the time until which it is not looked up again.
    unknown_names: SortedMap<String, Time>,
    guest_checks: revocation::GuestChecks,
    counts: Counts,
    refusals: Refusals,
}

/// Whether this server has applied everything that was committed when it started. Until it has, its address
/// is not advertised to clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Readiness {
    /// The server has not started.
    New,
    Behind,
    UpToDate,
}

#[derive(Debug, Default)]
struct Counts {
    not_understood: u64,
    wrong_passwords: u64,
    busy: u64,
    unknown: u64,
    pushed: u64,
    posted: u64,
    not_listening: u64,
}

impl Front {
    pub(super) fn new(settings: Arc<Settings>, mut rng: Rng) -> Self {
        let life = rng.number();
        let advertise = settings.advertise.clone().unwrap_or_else(|| settings.clients.to_string());
        Self {
            settings,
            advertise,
            rng,
            clients: SortedMap::new(),
            sessions: SortedMap::new(),
            session_count: 0,
            proposals: Proposals::new(life),
            marks: Marks::default(),
            slow_readers: SlowReaders::default(),
            steps: SortedMap::new(),
            delayed_steps: SortedMap::new(),
            computing: 0,
            failures_by_name: Throttle::new(FAILURES_FREE),
            failures_by_address: Throttle::new(FAILURES_FREE_PER_ADDRESS),
            scans: SortedMap::new(),
            remote: remote::Remote::default(),
            searches: Searches::default(),
            budget: Budget::default(),
            presence_budget: Budget::default(),
            tokens: 0,
            other_servers: OtherServers::default(),
            leads: false,
            restoring: false,
            readiness: Readiness::New,
            listen_retry_at: None,
            settings_retry_at: None,
            feature_level: u8::MAX,
            refused_for_space: None,
            touched: Vec::new(),
            flush_at: None,
            presence_changes: Vec::new(),
            cluster_handshakes: Vec::new(),
            pulls: Vec::new(),
            account_queries: Vec::new(),
            internal_output: Vec::new(),
            unknown_names: SortedMap::new(),
            guest_checks: revocation::GuestChecks::default(),
            counts: Counts::default(),
            refusals: Refusals::default(),
        }
    }

    /// Starts listening for clients.
    pub(super) fn start(&mut self, turn: &mut Turn<'_>) {
        self.listen_retry_at = None;
        if self.readiness == Readiness::New {
            self.readiness = Readiness::Behind;
        }
        self.catch_up(turn.out);
        let Settings { tls, frame_bytes_max, .. } = *self.settings;
        let carries = Carries::Frames { frame_bytes_max, tls };
        turn.out.outside(NetworkRequest::Listen { port: CLIENTS, at: self.settings.clients, carries });
    }

    /// Requests the barrier whose completion shows that the state is up to date.
    fn catch_up(&mut self, out: &mut Outbox<MessengerMessage>) {
        if self.readiness == Readiness::Behind {
            out.barrier(UP_TO_DATE);
        }
    }

    /// Starts advertising this server to clients, now that its state is up to date.
    fn confirm_up_to_date(&mut self, out: &mut Outbox<MessengerMessage>) {
        if self.readiness == Readiness::Behind {
            self.readiness = Readiness::UpToDate;
            self.other_servers.announce(&self.announcement(false), out);
        }
    }

    /// Called when the client port has been opened.
    pub(super) fn listening(&mut self, at: SocketAddr, out: &mut Outbox<MessengerMessage>) {
        if self.settings.advertise.is_none() && self.advertise != at.to_string() {
            self.advertise = at.to_string();
            self.other_servers.announce(&self.announcement(false), out);
        }
    }

    /// Schedules a retry after the client port could not be opened.
    pub(super) fn not_listening(&mut self, now: Time, why: &str) {
        if log_throttle::should_log(&mut self.counts.not_listening) {
            warn!("messenger: cannot listen on the client port, will retry: {why}");
        }
        self.listen_retry_at = Some(now + LISTEN_RETRY_DELAY);
    }

    /// Called when this server gains or loses leadership. A new leader proposes the cluster key if the state
    /// has none, and its configured limits if they differ from the state's.
    pub(super) fn leads(&mut self, turn: &mut Turn<'_>, leads: bool) {
        self.leads = leads;
        self.settings_retry_at = None;
        if !leads {
            return;
        }
        if turn.state.key().is_none() {
            let key = self.settings.key.clone();
            self.propose(turn, Command::Key { key }, Waiter::Settings);
        }
        if *turn.state.limits() != self.settings.limits {
            self.propose(turn, Command::Limits { limits: self.settings.limits }, Waiter::Settings);
        }
    }

    /// Called before the state is replaced. Closes all connections, so that clients log in again.
    pub(super) fn begin_restore(&mut self, out: &mut Outbox<MessengerMessage>, now: Time) {
        self.restoring = true;
        if self.readiness == Readiness::UpToDate {
            self.readiness = Readiness::Behind;
        }
        for (conn, client) in std::mem::take(&mut self.clients) {
            if client.is_internal {
                self.internal_output.push(InternalOutput::Closed(conn));
            } else {
                out.outside(NetworkRequest::HangUp { conn });
            }
        }
        for user in std::mem::take(&mut self.sessions).into_keys() {
            self.other_servers.presence_changed(now, user, false);
            self.presence_changes.push((user, Arc::from(""), false));
        }
        self.session_count = 0;
        self.proposals.forget();
        self.marks.forget();
        self.steps.clear();
        self.delayed_steps.clear();
        self.scans.clear();
        self.touched.clear();
        self.cluster_handshakes.clear();
        self.pulls.clear();
        self.account_queries.clear();
        self.flush_at = None;
    }

    /// Called after the state was replaced. Presence messages were dropped during the restore, so this asks
    /// the other servers which users they have online.
    pub(super) fn finish_restore(&mut self, out: &mut Outbox<MessengerMessage>) {
        self.restoring = false;
        self.other_servers.announce(&self.announcement(false), out);
        self.catch_up(out);
    }

    /// Sends what this turn has buffered for clients.
    pub(super) fn flush(&mut self, out: &mut Outbox<MessengerMessage>) {
        self.flush_at = None;
        for conn in std::mem::take(&mut self.touched) {
            let Some(client) = self.clients.get_mut(&conn) else { continue };
            client.is_touched = false;
            if client.is_internal {
                let bytes = client.take_outgoing(self.settings.quirks);
                self.internal_output.push(InternalOutput::Frames(conn, bytes));
            } else {
                client.send_outgoing(conn, self.settings.quirks, out);
                if client.unread_bytes > 0 {
                    self.slow_readers.insert(conn);
                }
            }
        }
    }

    /// Schedules a flush through an immediate timeout instead of flushing now, so that the outputs of several
    /// records can share one frame.
    pub(super) fn flush_soon(&mut self, now: Time) {
        if !self.touched.is_empty() {
            self.flush_at.get_or_insert(now);
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        let steps = self.steps.values().next().map(|step| step.since + STEP_TIMEOUT);
        let delayed = self.delayed_steps.keys().next().map(|(at, _)| *at);
        let all = [
            self.flush_at,
            self.budget.deadline(),
            self.presence_budget.deadline(),
            self.proposals.deadline(),
            self.marks.deadline(),
            self.slow_readers.deadline(),
            self.searches.deadline(),
            self.other_servers.deadline(),
            self.listen_retry_at,
            self.settings_retry_at,
            self.guest_checks.due_at,
            steps,
            delayed,
        ];
        all.into_iter().flatten().min()
    }

    pub(super) fn timeout(&mut self, turn: &mut Turn<'_>) {
        self.resume(turn);
        if self.listen_retry_at.is_some_and(|at| at <= turn.now) {
            self.start(turn);
        }
        if self.settings_retry_at.is_some_and(|at| at <= turn.now) {
            self.leads(turn, self.leads);
        }
        while let Some((number, waiter)) = self.proposals.expired(turn.now) {
            if self.may_answer_late(&waiter) {
                self.proposals.keep_waiting(number, waiter);
            } else {
                self.proposal_failed(
                    turn,
                    waiter,
                    ErrorCode::Unknown,
                    "the servers cannot reach consensus at the moment",
                );
            }
        }
        self.steps_expired(turn);
        self.steps_due(turn);
        self.searches_due(turn);
        self.check_guests(turn);
        self.slow_readers_due(turn);
        self.propose_marks(turn);
        self.other_servers.send_changes(turn.now, self.session_count, turn.out);
    }

    /// Continues the work that has waited for this turn.
    fn resume(&mut self, turn: &mut Turn<'_>) {
        self.budget.renew();
        while let Some(conn) = self.budget.resume() {
            self.process_held(turn, conn);
            self.pump(turn, conn);
        }
        self.presence_budget.renew();
        while let Some(user) = self.presence_budget.resume() {
            self.notify_presence_of(turn.now, turn.state, [user].into());
        }
    }

    /// Takes this server's presence changes, as (id, name, online).
    pub(super) fn take_presence_changes(&mut self) -> Vec<(UserId, Arc<str>, bool)> {
        std::mem::take(&mut self.presence_changes)
    }

    /// Adds read marks reported by other clusters to the next batch.
    pub(super) fn add_marks(&mut self, now: Time, marks: Vec<(UserId, super::Place)>) {
        for (user, upto) in marks {
            self.marks.read(now, user, upto);
        }
    }

    /// The client address and session count of each live server, starting with this one.
    pub(super) fn servers(&self) -> impl Iterator<Item = (&str, u64)> {
        let is_up_to_date = self.readiness == Readiness::UpToDate;
        let own = is_up_to_date.then_some((self.advertise.as_str(), self.session_count));
        own.into_iter().chain(self.other_servers.servers())
    }

    /// The address at which clients reach this server.
    pub(super) fn advertised(&self) -> &str {
        &self.advertise
    }

    pub(super) fn add_vitals(&self, vitals: &mut Vitals) {
        vitals.refusals(&self.refusals);
        vitals.limit("clients", self.clients.len(), self.settings.connections_max);
    }

    pub(super) fn counters(&self) -> Vec<(&'static str, u64)> {
        vec![
            ("connections", self.clients.len() as u64),
            ("sessions", self.session_count),
            ("proposed", self.proposals.len() as u64),
            ("posted", self.counts.posted),
            ("pushed", self.counts.pushed),
            ("wrong_passwords", self.counts.wrong_passwords),
            ("answered_busy", self.counts.busy),
            ("answered_unknown", self.counts.unknown),
            ("not_understood", self.counts.not_understood),
        ]
    }
}

/// Marks a client as having data to send at the end of this turn.
fn touch(touched: &mut Vec<Conn>, conn: Conn, client: &mut Client) {
    if !std::mem::replace(&mut client.is_touched, true) {
        touched.push(conn);
    }
}

/// The response to a request that the state rejected.
fn refusal(id: i64, why: Refused) -> Route {
    let code = match why {
        Refused::NameTaken => ErrorCode::NameTaken,
        Refused::BadName => ErrorCode::Invalid,
        Refused::OtherPassword => ErrorCode::WrongPassword,
        Refused::NoUser | Refused::NoGroup => ErrorCode::NotFound,
        Refused::Forbidden | Refused::Crowded => ErrorCode::Forbidden,
        Refused::InboxFull | Refused::TooMany | Refused::Changed => ErrorCode::Busy,
        Refused::TooLong => ErrorCode::TooLong,
        Refused::OutOfOrder { expected } => return wire::out_of_order(id, why.to_string(), expected),
        Refused::Forgotten => ErrorCode::ClientForgotten,
    };
    wire::failed(id, code, why.to_string())
}

/// The kinds of refusals in the health report.
const REQUESTS: &str = "requests";
const CONNECTIONS: &str = "connections";
/// How long a step may take before the client gets an error.
const STEP_TIMEOUT: Duration = REQUEST_TIMEOUT;
/// The token of the barrier that shows that this server has caught up. Barriers for clients use larger
/// tokens.
const UP_TO_DATE: u64 = 0;
const LISTEN_RETRY_DELAY: Duration = Duration::from_secs(1);
const SETTINGS_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The number of wrong passwords for one name before throttling starts.
const FAILURES_FREE: u32 = 3;
/// The number of wrong passwords from one address before throttling starts. Many users may share an address.
const FAILURES_FREE_PER_ADDRESS: u32 = 20;

#[cfg(test)]
mod test_cluster;
#[cfg(test)]
mod tests;
