//! The gossip daemon. The members of a cluster discover and health-check each other's services and exchange
//! events, without a central server.
//!
//! **Components.** Each is a separate state machine that shares only the types in [`model`] with the others.
//! - [`cluster`]: exchanges membership, and the key-value items that each member publishes, in encrypted
//!   packets.
//! - [`directory`]: the catalog of members, services and checks, which [`consul`] (HTTP), [`dns`],
//!   [`prometheus`] and [`page`] serve.
//! - [`checks`] and [`handlers`]: this host's health checks and event handlers.
//! - [`gossiperl`]: compatibility with the clients and daemons of gossiperl, an older gossip daemon that this
//!   one replaces.
//! - [`quorum`]: keys, sessions and locks, which a few members replicate with Raft.
//! - [`overlay`] connects these components for one cluster. A daemon can belong to several clusters (called
//!   overlays in flags and settings), each with its own port and key.
//!
//! **This module** manages the state that survives a restart ([`storage`]). A service registration or a
//! TTL report is acknowledged only after it is on disk. [`requests`] serves the clients that
//! [`access`] admits, and queues expensive requests in [`reads`]. [`reload`] applies changes to the
//! configuration [`files`].

mod access;
mod acl;
mod api;
mod bridge;
mod checks;
pub(crate) mod cluster;
mod consul;
pub mod coordinate;
pub mod directory;
mod dns;
mod events;
pub(crate) mod files;
mod gossiperl;
mod handlers;
mod known_members;
mod long_responses;
pub mod model;
mod overlay;
pub mod page;
mod problems;
mod prometheus;
pub(crate) mod quorum;
mod reads;
mod registrations;
pub(crate) mod reload;
mod requests;
mod settings;
mod storage;
mod streams;
mod tags;
#[cfg(test)]
mod tests;

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use log::{error, warn};
use ovid_agent::health::Vitals;
use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::{Calendar, Time};
use ovid_agent::{
    Agent, Carries, Configure, Conn, Exchange, Framing, Guard, HttpAccess, HttpRequest, HttpResponse,
    HttpSettings, Input, LogKeeper, Mistake, NetworkRequest, Outbox, PortId, Refusal, Row, Setup, Stream,
};
use ovid_log::values::{Change, ReplayCheck};

pub(crate) use self::access::Restrictions;
pub(crate) use self::acl::DENIED;
use self::acl::{Rights, Tokens};
use self::bridge::GossiperlBridge;
pub(crate) use self::cluster::keys::Key;
pub(crate) use self::consul::paths::resolve as resolve_path;
use self::directory::Directory;
use self::dns::{Dns, Questions};
use self::gossiperl::Protocol;
use self::long_responses::LongResponses;
use self::model::{Command, Problem, ProblemKind};
use self::overlay::{Overlay, OverlayContext, Ports};
use self::quorum::Quorum;
use self::quorum::packet::Local;
use self::reads::Reads;
use self::registrations::Registered;
use self::reload::Reloads;
use self::settings::Settings;
pub(crate) use self::settings::check_overlay_name;
use self::storage::Storage;

/// The gossip daemon as an agent. Its type in configuration files is `gossip`.
pub struct Gossip {
    settings: Settings,
    tokens: Tokens,
    rng: Rng,
    secret: [u8; 32],
    calendar: Calendar,
    has_log: bool,
    has_voter: bool,
    storage: Storage,
    replay: ReplayCheck,
    /// Why the daemon has stopped its process, which then exits with a failure status.
    failure: Option<String>,
    overlays: Vec<Overlay>,
    dns: Option<Dns>,
    /// Open DNS-over-TCP connections.
    dns_connections: SortedMap<Conn, Questions>,
    bridge: Option<GossiperlBridge>,
    /// The client requests that are waiting for their change to be persisted, keyed by the change's token.
    waiting: SortedMap<u64, Pending>,
    changes: u64,
    /// The number of proposed changes that are neither committed nor refused yet.
    changes_in_flight: usize,
    reads: Reads,
    long_responses: LongResponses,
    reloads: Reloads,
    quorum: Quorum,
    /// The next time at which member addresses are persisted.
    persist_members_at: Time,
    /// An injected bug for testing the simulation: only live members are stored.
    #[cfg(test)]
    pub(crate) forgets_absent_members: bool,
}

/// A command to execute, and the response to send, once the change is persisted. A TTL report is the
/// exception: it has already been executed, so that a slow or full disk cannot make a healthy service expire.
struct Pending {
    exchange: Exchange,
    overlay: usize,
    command: Command,
    response: HttpResponse,
}

/// The route to the voter in this process.
pub(crate) const VOTER: &str = "voter";
/// The storage key for the overlays that gossiperl clients have added.
const GOSSIPERL_KEY: &str = "gossiperl";
const DNS_DATAGRAMS: PortId = PortId(1);
const DNS_STREAMS: PortId = PortId(2);
/// The id of the first HTTP port. Cluster ports have higher ids ([`Ports`]).
const HTTP: PortId = PortId(4);
const HTTP_PORTS_MAX: usize = 12;
/// The HTTP timeout: the maximum duration of a Consul blocking query, plus a margin.
const HTTP_TIME_MAX: Duration = Duration::from_mins(11);
/// The limit is high because each Consul blocking query holds a connection open.
const HTTP_CONNECTIONS_MAX: usize = 4096;
/// How often the stored member addresses are compared with the live members.
const PERSIST_MEMBERS_INTERVAL: Duration = Duration::from_secs(1);

impl fmt::Debug for Gossip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gossip").field("name", &self.settings.name).finish_non_exhaustive()
    }
}

impl Configure for Gossip {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        // The size of the Raft group, if this process also runs a voter (a Raft member).
        let voters = if setup.has_route(VOTER) { Some(setup.need_attr("voters")?) } else { None };
        let settings = Settings::read(setup, voters.is_some())?;
        if settings.http_ports().count() > HTTP_PORTS_MAX {
            return Err(Mistake::in_attr("http", format!("expected at most {HTTP_PORTS_MAX} addresses")));
        }
        for (port, _) in (HTTP.0..).zip(settings.http_ports()) {
            setup.guard_port(PortId(port), Guard::MarkOwner);
        }
        let mut rng = setup.rng();
        let dns = settings.dns.map(|_| Dns::new(&settings.domain, rng.fork()));
        let dns = dns.transpose().map_err(|error| Mistake::in_attr("domain", error.to_string()))?;
        let secret = Key::new(setup.secret()).derived(&setup.rng().number().to_be_bytes());
        let tokens = Tokens::new(settings.restrictions.acl.as_ref(), settings.token.as_ref());
        Ok(Self {
            quorum: Quorum::new(&settings.name, voters, secret, tokens.enforcement),
            tokens,
            settings,
            rng,
            secret: setup.secret(),
            calendar: setup.calendar(),
            has_log: setup.log() != LogKeeper::Nothing,
            has_voter: voters.is_some(),
            storage: Storage::new(setup.log_keeps_rows()),
            replay: ReplayCheck::new(storage::is_readable),
            failure: None,
            overlays: Vec::new(),
            dns,
            dns_connections: SortedMap::new(),
            bridge: None,
            waiting: SortedMap::new(),
            changes: 0,
            changes_in_flight: 0,
            reads: Reads::default(),
            long_responses: LongResponses::default(),
            reloads: Reloads::default(),
            persist_members_at: Time::ZERO,
            #[cfg(test)]
            forgets_absent_members: false,
        })
    }
}

impl Agent for Gossip {
    type Msg = Local;

    fn handle(&mut self, now: Time, input: Input<'_, Local>, out: &mut Outbox<Local>) {
        self.on_input(now, input, out);
        self.announce_default_policy(out);
        if self.has_voter {
            self.quorum.to_voter.drain(..).for_each(|message| out.send(VOTER, message));
            // The voter would keep the process alive, although nobody can reach it without the daemon.
            if self.halted().is_some() {
                out.stop();
            }
        }
    }

    fn deadline(&self) -> Option<Time> {
        let overlays = self.overlays.iter().filter_map(Overlay::deadline);
        overlays
            .chain(self.bridge.as_ref().and_then(GossiperlBridge::deadline))
            .chain(self.bridge.is_some().then_some(self.persist_members_at))
            .chain(self.reads.deadline())
            .chain(self.long_responses.deadline())
            .chain(self.quorum.deadline())
            .min()
    }

    fn halted(&self) -> Option<&str> {
        self.replay.halted().or(self.failure.as_deref())
    }

    fn keeps_rows(&self) -> bool {
        true
    }

    fn take_rows(&mut self) -> Vec<Row> {
        self.storage.take_rows()
    }

    fn vitals(&self, vitals: &mut Vitals) {
        self.quorum.add_vitals(vitals);
        self.overlays.iter().for_each(|overlay| consul::add_vitals(&overlay.directory, vitals));
        self.overlays.iter().for_each(|overlay| overlay.handlers.add_vitals(vitals));
    }

    fn set_process_vitals(&mut self, vitals: &Vitals) {
        let process = self.quorum.set_process_report(vitals.clone().renamed(&self.settings.name));
        let shown = |text: &str| Problem { kind: ProblemKind::Service, text: text.to_owned() };
        for overlay in &mut self.overlays {
            let texts = process.problems.iter().map(|problem| &problem.text).chain(&self.tokens.lockout);
            overlay.process_problems = texts.map(|text| shown(text)).collect();
        }
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        let Some(overlay) = self.overlays.first() else { return Vec::new() };
        let packets = overlay.cluster.counters();
        vec![
            ("members_alive", overlay.cluster.alive() as u64),
            ("problems", overlay.directory.problems().len() as u64),
            ("packets_sent", packets.sent),
            ("packet_bytes_sent", packets.bytes_sent),
            ("packets_received", packets.received),
            ("packets_refused", packets.refused),
            ("packets_repeated", packets.repeated),
            ("packets_excessive", packets.excessive),
        ]
    }
}

impl Gossip {
    /// The directory of the first cluster, or `None` before the daemon has started.
    pub fn directory(&self) -> Option<&Directory> {
        self.overlays.first().map(|overlay| &overlay.directory)
    }

    /// The number of live members in the first cluster, and the digest of this member's view of that cluster.
    pub(crate) fn view(&self) -> (usize, u32) {
        self.overlays.first().map_or((0, 0), |overlay| (overlay.cluster.alive(), overlay.cluster.digest()))
    }
}

/// Inputs, startup, shutdown and persistence.
impl Gossip {
    fn on_input(&mut self, now: Time, input: Input<'_, Local>, out: &mut Outbox<Local>) {
        if let Input::Message { message, .. } = input {
            if self.has_voter {
                self.quorum.on_local(now, message);
                self.flush(now, out);
            }
            return;
        }
        if !self.replay.admits(&input) {
            return;
        }
        match input {
            Input::Start => self.start(now, out),
            Input::Timeout => self.timeout(now, out),
            Input::Stopping if self.settings.leave_on_terminate => self.leave(now, out),
            Input::Outside(event) => self.network(now, event, out),
            Input::Computed { token, done } => {
                let is_own = self.overlays.iter_mut().any(|overlay| overlay.computed(now, token, &done, out));
                if let Some(bridge) = self.bridge.as_mut().filter(|_| !is_own) {
                    bridge.computed(now, token, &done);
                }
            }
            Input::Restore { rows, first, .. } => self.storage.restore(rows, first),
            Input::Committed { record, .. } => self.committed(now, record, out),
            Input::NotCommitted { record, why } => self.not_committed(record, why, out),
            _ => {}
        }
        self.flush(now, out);
        if let Some(by) = self.overlays.iter_mut().find_map(|overlay| overlay.name_taken.take()) {
            let name = &self.settings.name;
            self.failure =
                Some(format!("the member at {by} already has the name {name:?}: choose another name"));
            out.stop();
        }
    }

    fn start(&mut self, now: Time, out: &mut Outbox<Local>) {
        for (index, settings) in self.settings.overlays.clone().into_iter().enumerate() {
            if settings.wire == Protocol::Gossiperl {
                continue;
            }
            let contacts = self.known_members(&settings.name);
            let context = OverlayContext {
                settings: &self.settings,
                calendar: self.calendar.clone(),
                rng: &mut self.rng,
                keys: self.storage.get(&settings.keys_key()).cloned(),
                contacts,
            };
            let has_had_log = self.storage.get(&settings.voters_key()).is_some();
            let mut overlay = Overlay::new(now, settings, Ports::of(index), context);
            overlay.has_had_log = has_had_log;
            let Settings { host, remote_scripts, .. } = &self.settings;
            let registered = Registered::of(&self.storage, overlay.name(), host, *remote_scripts);
            registered.warnings().for_each(|warning| warn!("gossip: {warning}"));
            overlay.converge(now, registered).into_iter().map(Err).for_each(report);
            overlay.restore_reports(now, &self.storage);
            overlay.start(now, out);
            self.overlays.push(overlay);
        }
        self.start_bridge(now);
        self.connect_to_loader(out);
        self.persist_members_at = now + PERSIST_MEMBERS_INTERVAL;
        for (port, (at, tls)) in (HTTP.0..).zip(self.settings.http_ports()) {
            let http = HttpSettings {
                tls,
                // The daemon checks each request itself, because the catalog is open to everyone.
                access: HttpAccess {
                    origins: self.settings.origins.clone(),
                    admit_all: true,
                    ..HttpAccess::default()
                },
                time_max: HTTP_TIME_MAX,
                connections_max: HTTP_CONNECTIONS_MAX,
                ..HttpSettings::default()
            };
            out.serve(PortId(port), at, http);
        }
        if let Some(at) = self.settings.dns {
            out.outside(NetworkRequest::Listen { port: DNS_DATAGRAMS, at, carries: Carries::Datagrams });
            let carries = Carries::Stream(Stream { framing: Framing::Raw, tls: false });
            out.outside(NetworkRequest::Listen { port: DNS_STREAMS, at, carries });
        }
    }

    fn timeout(&mut self, now: Time, out: &mut Outbox<Local>) {
        self.each_overlay(|overlay| overlay.timeout(now, out));
        if let Some(bridge) = &mut self.bridge {
            bridge.timeout(now, out);
        }
        if self.bridge.is_some() && self.persist_members_at <= now {
            self.persist_members_at = now + PERSIST_MEMBERS_INTERVAL;
            self.persist_members(out);
        }
        self.quorum.timeout(now);
        self.answer_read(now, out);
    }

    /// Runs the follow-up work after an input: flushes outputs, persists changes and wakes blocking queries.
    fn flush(&mut self, now: Time, out: &mut Outbox<Local>) {
        self.follow_voters(out);
        if let Some(overlay) = self.overlays.first_mut() {
            self.quorum.flush(now, overlay, out);
            self.quorum.to_finish.drain(..).for_each(|response| self.long_responses.push(now, response));
        }
        self.flush_bridge(now, out);
        self.persist_changes(now, out);
        self.wake_blocking_queries(now);
    }

    fn each_overlay(&mut self, act: impl FnMut(&mut Overlay)) {
        self.overlays.iter_mut().for_each(act);
    }

    /// Leaves all clusters gracefully because the daemon is shutting down.
    fn leave(&mut self, now: Time, out: &mut Outbox<Local>) {
        self.each_overlay(|overlay| overlay.leave(now, out));
        if let Some(bridge) = &mut self.bridge {
            bridge.leave(now);
        }
        // Flush now, because the caller may call `out.stop()` next, and nothing is sent after that.
        self.flush_bridge(now, out);
        self.persist_changes(now, out);
    }

    /// Persists the changes that the clusters made without a client request.
    fn persist_changes(&mut self, now: Time, out: &mut Outbox<Local>) {
        let mut values = self.bridge.as_mut().map_or_default(GossiperlBridge::take_subscribers);
        let (host, mut has_new_peers) =
            (&self.settings.host, std::mem::take(&mut self.quorum.has_new_addresses));
        for overlay in &mut self.overlays {
            has_new_peers |= overlay.take_new_peers();
            values.append(&mut overlay.to_persist);
            values.extend(overlay.take_reports(now));
            for command in std::mem::take(&mut overlay.executed) {
                values.extend(registrations::changes(&self.storage, overlay.name(), host, &command));
            }
        }
        self.propose(0, values, out);
        if has_new_peers {
            self.persist_members(out);
        }
    }

    /// Proposes `values` for persistence. `token` identifies the waiting request, and is 0 if there is none.
    fn propose(&mut self, token: u64, values: Vec<(String, Option<Bytes>)>, out: &mut Outbox<Local>) {
        // A value that is already stored needs no write, unless a change in flight might overwrite it.
        let is_new = |(key, value): &(String, Option<Bytes>)| {
            self.changes_in_flight > 0 || self.storage.get(key) != value.as_ref()
        };
        if self.has_log && (token > 0 || values.iter().any(is_new)) {
            self.changes_in_flight += 1;
            out.propose(Change { token, values }.to_record());
        }
    }

    fn committed(&mut self, now: Time, record: &[u8], out: &mut Outbox<Local>) {
        let Some(change) = self.storage.apply(record) else { return };
        self.changes_in_flight = self.changes_in_flight.saturating_sub(1);
        match self.waiting.remove(&change.token) {
            Some(Pending { command: Command::Report { .. }, exchange, response, .. }) => {
                out.respond(exchange, response);
            }
            Some(pending) => self.execute(now, pending, out),
            None => {}
        }
    }

    fn not_committed(&mut self, record: &[u8], why: &Refusal, out: &mut Outbox<Local>) {
        let token = Change::token_of(record);
        self.changes_in_flight = self.changes_in_flight.saturating_sub(1);
        match token.and_then(|token| self.waiting.remove(&token)) {
            Some(Pending { command: Command::Report { .. }, exchange, .. }) => {
                let why =
                    format!("the status is set, but a restart may lose it, because it was not stored: {why}");
                out.respond(exchange, refused(500, why));
            }
            Some(pending) => out.respond(pending.exchange, why),
            None => error!("gossip: cannot persist a change why=\"{why}\""),
        }
    }

    fn execute(&mut self, now: Time, pending: Pending, out: &mut Outbox<Local>) {
        let Pending { exchange, overlay, command, response } = pending;
        let leaves = command == Command::Leave;
        let overlay = &mut self.overlays[overlay];
        let result = overlay.execute(now, command);
        out.respond(exchange, result.map(|()| response).map_err(|why| consul::refusal(&why)));
        overlay.flush(now, out);
        if leaves {
            self.leave(now, out);
            out.stop();
        }
    }

    /// Executes a command. A command whose effect must survive a restart is persisted first.
    fn command(
        &mut self,
        now: Time,
        pending: Pending,
        (request, rights): (&HttpRequest, &Rights),
        out: &mut Outbox<Local>,
    ) {
        if let Err(response) = self.authorize_scripts(request, &pending.command) {
            return out.respond(pending.exchange, response);
        }
        let overlay = &mut self.overlays[pending.overlay];
        if let Err(response) = access::authorize_registration(rights, &overlay.directory, &pending.command) {
            return out.respond(pending.exchange, response);
        }
        if let Err(why) = overlay.validate(&pending.command) {
            return out.respond(pending.exchange, consul::refusal(&why));
        }
        let values = if self.has_log && matches!(pending.command, Command::Report { .. }) {
            if let Err(why) = overlay.execute(now, pending.command.clone()) {
                return out.respond(pending.exchange, consul::refusal(&why));
            }
            overlay.flush(now, out);
            overlay.take_reports(now)
        } else {
            registrations::changes(&self.storage, overlay.name(), &self.settings.host, &pending.command)
        };
        if values.is_empty() || !self.has_log {
            return self.execute(now, pending, out);
        }
        self.changes += 1;
        let token = self.changes;
        self.waiting.insert(token, pending);
        self.propose(token, values, out);
    }
}

fn refused(status: u16, why: impl Into<String>) -> HttpResponse {
    HttpResponse::text(why.into()).with_status(status)
}

fn report(result: Result<(), String>) {
    if let Err(why) = result {
        error!("gossip: cannot register a service why=\"{why}\"");
    }
}
