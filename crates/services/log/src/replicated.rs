//! State machine replication: runs any service on a replicated log.
//!
//! **Problem.** A service proposes records and receives the committed records in a total order. To replicate
//! the service, each server runs a copy of it next to a member of the log. The service itself needs no
//! changes.
//!
//! **State.** [`Replicated`] owns a log and a service. It turns the outputs of each into inputs for the
//! other, or into outputs for the host (the server that runs it). The log implements [`ReplicatedLog`], and
//! is either the built-in [`Raft`](super::raft) or another engine.
//!
//! **Messages.** The log's messages arrive on [`Port::LOG`], and all other messages belong to the service. A
//! member's name is its agent ID. Members learn which [`Peer`] is which member from a handshake,
//! [`ReplicatedMessage::Hello`], which they send over [`LOG_ROUTE`] when a link comes up. On connectionless
//! transports, they repeat it periodically until all members are known.
//!
//! **Invariants.**
//! - When the log or the service handles an input, all resulting outputs are executed in order before it gets
//!   its next input. Only the outputs for a service that is busy wait, in the `backlog`.
//! - The log sees a member as up only while that member's agent is running and its messages arrive. A restart
//!   is always reported as the member going down and then coming up.
//! - The service starts after its rows have been restored from the snapshot. If a snapshot from another
//!   server later replaces its state, the service gets no input that depends on that state until the restore
//!   is complete.
//! - The rows that the service gives to the log reflect exactly the records applied so far.
//! - Once the service or the log has [halted](Agent::halted), neither gets any further input.
//! - While the replica differs from its leader or the log has lost data, the service gets no request and
//!   sends nothing.
//! - Commands whose first word is `log` go to the log, even if the service has a command of that name.

mod audit;
mod backlog;
mod commands;
mod contact;
mod exclusion;
mod goal;
mod level;
mod log;
mod members;
mod message;
mod outputs;
mod preference;
mod row_buffer;
mod space;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::health::{ProblemKind, Vitals};
use ovid_agent::time::Time;
use ovid_agent::{
    Agent, Commands, Epoch, Input, LogStatus, Outbox, Peer, Port, RangeScan, Recovered, Refusal, Request,
    Row, Taken, Why,
};

use self::audit::Audits;
use self::backlog::Backlog;
pub use self::contact::LeaderContact;
pub use self::exclusion::refuse_request;
pub use self::goal::Goal;
use self::level::Level;
pub use self::log::{Change, LogInput, LogOutbox, LogOutput, MemberId, MemberRole, ReplicatedLog, Status};
pub(crate) use self::log::{ChangeError, HostEvent, HostRequest};
use self::members::{Greeting, Members};
pub use self::message::ReplicatedMessage;
use self::preference::Preference;
use self::space::Space;

/// The route from each member of a log to the others.
pub const LOG_ROUTE: &str = "log";

/// The marker that a JetStream log stores in place of Raft's term and vote. It tells Raft that the data
/// folder belongs to another engine.
pub(crate) const JETSTREAM_STATE: &[u8] = b"jetstream 1";

/// The identity of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The member's agent ID.
    pub name: String,
    /// The incarnation: a number that differs on every start of this member.
    pub life: u64,
    /// For connectionless transports: the interval between `Hello` messages, and the number of other members.
    /// `Hello` is repeated until that many members have sent theirs.
    pub greets: Option<(Duration, usize)>,
}

/// An agent that runs a service together with one member of a replicated log.
#[derive(Debug)]
pub struct Replicated<L: ReplicatedLog, A: Agent> {
    log: L,
    service: A,
    members: Members,
    phase: Phase,
    /// The current links, which are reported to the service when it starts. `routes` holds any new routes
    /// that arrive before then, and is reported at the same time.
    links: BTreeMap<Peer, Epoch>,
    routes: Option<Vec<String>>,
    /// The service's requests that have not been passed to the log yet.
    log_requests: VecDeque<LogRequest>,
    /// Whether the log has requested the service's rows.
    rows_wanted: bool,
    backlog: Backlog<L::Msg>,
    /// Maps an internal scan ID to the service's token, for each pending range scan. Pending scans are
    /// dropped when a snapshot replaces the state.
    scans: BTreeMap<u64, u64>,
    last_scan_id: u64,
    /// Whether this member is the leader. `leads_reported` is the value last reported to the service.
    leads: bool,
    leads_reported: bool,
    /// The commands that are waiting for the result of a membership change or leadership transfer.
    changes: BTreeMap<u64, Request>,
    last_change_id: u64,
    /// Set if this member is the preferred leader.
    preference: Option<Preference>,
    space: Space,
    goal: Option<Goal>,
    /// The feature level. `level_reported` is the value last reported to the service.
    level: Level,
    level_reported: Option<u8>,
    /// `None` unless both the log and the service support audits.
    audits: Option<Audits>,
    /// Why this member has halted, if the log's feature level is the cause.
    halted: Option<String>,
    log_out: LogOutbox<L::Msg>,
    service_out: Outbox<A::Msg>,
    counts: Counts,
}

/// The phase of the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The host has not started this agent yet. `restoring` is set if a snapshot has to be restored first.
    New { restoring: bool },
    /// The agent is a standby: it has no records, and the configuration does not make it a voter. The service
    /// starts only when the agent stops being a standby.
    Standby,
    /// The agent has started, and the service's snapshot is being restored.
    Restoring,
    /// The service is running.
    Running,
    /// The service is running, but a snapshot from another server is replacing its state.
    Replacing,
}

/// A request from the service to the log.
#[derive(Debug)]
enum LogRequest {
    Propose(Bytes),
    /// A proposal that must not reach the log.
    Refuse(Vec<u8>, Refusal),
    Barrier(u64),
    Scan(RangeScan),
}

#[derive(Debug, Default)]
struct Counts {
    /// The number of messages and commands that arrived before the service was restored.
    early: u64,
    /// The number of snapshots from other servers that replaced the state.
    replaced: u64,
    /// The number of outputs that were dropped because a replicated service may not use them.
    refused: u64,
}

impl<L: ReplicatedLog, A: Agent> Replicated<L, A> {
    /// Creates the member `identity`, which runs `service` on `log`.
    pub fn new(mut log: L, mut service: A, mut identity: Identity) -> Self {
        let can_pause = log.pause_applying(false);
        if can_pause {
            service.allow_slices();
        }
        let mut level = Level::new(service.feature_level());
        level.awaits_schemas = service.feature_level() > 1 && service.schema().is_some();
        let is_audited = service.state_digest(&[]).is_some() && log.enable_audits();
        let audits = is_audited.then(|| Audits::new(service.feature_level()));
        identity.life = level.announce_in(identity.life);
        Self {
            log,
            service,
            members: Members::new(identity),
            phase: Phase::New { restoring: false },
            links: BTreeMap::new(),
            routes: None,
            log_requests: VecDeque::new(),
            rows_wanted: false,
            backlog: Backlog::new(can_pause),
            scans: BTreeMap::new(),
            last_scan_id: 0,
            leads: false,
            leads_reported: false,
            changes: BTreeMap::new(),
            last_change_id: 0,
            preference: None,
            space: Space::default(),
            goal: None,
            level,
            level_reported: None,
            audits,
            halted: None,
            log_out: LogOutbox::new(false),
            service_out: Outbox::new(false),
            counts: Counts::default(),
        }
    }

    /// Sets the voters and the preferred leader that the log should converge to.
    #[must_use]
    pub fn with_goal(mut self, goal: Goal) -> Self {
        self.set_goal(goal);
        self
    }

    fn set_goal(&mut self, goal: Goal) {
        self.log.set_goal(&goal);
        self.preference = goal.leads.then(Preference::default);
        self.goal = Some(goal);
    }

    fn should_stand_by(&self) -> bool {
        self.goal.as_ref().is_some_and(|goal| !goal.is_voter(&self.members.own().name))
    }

    fn level(&self) -> u8 {
        self.level.current(self.log.predates_ids())
    }

    pub fn log(&self) -> &L {
        &self.log
    }

    pub fn service(&self) -> &A {
        &self.service
    }

    /// Whether the service has its state and handles messages.
    #[doc(hidden)]
    pub fn is_running(&self) -> bool {
        self.phase == Phase::Running
    }

    /// Starts a membership change or a leadership transfer. The result is the reply to `request`.
    #[doc(hidden)]
    pub fn change(
        &mut self,
        now: Time,
        request: Request,
        change: Change,
        out: &mut Outbox<<Self as Agent>::Msg>,
    ) {
        self.last_change_id += 1;
        self.changes.insert(self.last_change_id, request);
        self.pass_to_log(now, LogInput::Change { token: self.last_change_id, change }, out);
    }
}

impl<L: ReplicatedLog, A: Agent> Agent for Replicated<L, A> {
    type Msg = ReplicatedMessage<L::Msg, A::Msg>;

    fn handle(&mut self, now: Time, input: Input<'_, Self::Msg>, out: &mut Outbox<Self::Msg>) {
        if out.tracing() != self.service_out.tracing() {
            self.log_out = LogOutbox::new(out.tracing());
            self.service_out = Outbox::new(out.tracing());
        }
        if self.halted().is_some() {
            return;
        }
        self.pass_space_to_log(now, out);
        self.dispatch(now, input, out);
        self.report_space();
        if self.leads
            && let Some(record) =
                self.level.raise(now, self.members.own_id(), self.service.wanted_feature_level(), || {
                    self.log.status()
                })
        {
            self.log_requests.push_back(LogRequest::Propose(record));
        }
        self.flush_log_requests(now, out);
        if let Some(audits) = self.audits.as_mut().filter(|_| self.leads && self.phase == Phase::Running) {
            audits.append_if_due(now, |audit| self.log.append_audit(now, audit));
        }
    }

    fn set_disk_space(&mut self, space: ovid_agent::DiskSpace) {
        self.space.update(space);
    }

    fn halted(&self) -> Option<&str> {
        self.halted.as_deref().or_else(|| self.service.halted()).or_else(|| self.log.halted())
    }

    fn deadline(&self) -> Option<Time> {
        if self.halted().is_some() {
            return None;
        }
        let service = if self.phase == Phase::Running { self.service.deadline() } else { None };
        let preference = self.preference.as_ref().filter(|_| self.phase == Phase::Running);
        let preference = preference.map(|preference| preference.at);
        let audits = self.audits.as_ref().filter(|_| self.leads && self.phase == Phase::Running);
        let audit = audits.and_then(Audits::deadline);
        [self.log.deadline(), service, self.members.greet_at(), preference, audit, self.backlog.resume_at]
            .into_iter()
            .flatten()
            .min()
    }

    fn keeps_rows(&self) -> bool {
        self.service.keeps_rows()
    }

    fn take_rows(&mut self) -> Vec<Row> {
        self.service.take_rows()
    }

    fn vitals(&self, vitals: &mut Vitals) {
        self.service.vitals(vitals);
        // The log's own report covers its trouble and its forks.
        if let Some(why) = self.log.loss()
            && self.log.status().trouble.is_none()
            && self.log.forked_members().is_empty()
        {
            vitals.problem(ProblemKind::Agent, format!("serves nothing: {why}"));
        }
    }

    fn set_process_vitals(&mut self, vitals: &Vitals) {
        self.service.set_process_vitals(vitals);
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        let mut counters = self.service.counters();
        counters.extend(self.log.counters());
        counters.push(("log_early", self.counts.early));
        counters.push(("log_refused", self.counts.refused));
        counters.push(("log_replaced", self.counts.replaced));
        counters.extend(self.audits.iter().map(|audits| ("log_audits_failed", audits.failures)));
        counters
    }

    fn about(&self) -> Option<String> {
        let log = commands::status_line(&self.log.status(), self.log.number(), self.level());
        Some(self.service.about().map_or(log.clone(), |service| format!("{log} {service}")))
    }

    fn log_status(&self) -> Option<LogStatus> {
        let status = self.log.status();
        let mut shown = commands::log_status(&status, &self.members);
        shown.feature_level = Some(self.level());
        commands::add_outsiders(&mut shown, &self.log.forked_members(), &self.members);
        self.log.add_health(&mut shown);
        (status.role != MemberRole::Standby).then_some(shown)
    }

    fn visible_state(&self) -> Vec<(&'static str, String)> {
        let status = commands::log_status(&self.log.status(), &self.members);
        let mut state = vec![
            ("role", status.role),
            ("term", status.term.to_string()),
            ("leader", status.leader.unwrap_or_else(|| "unknown".to_owned())),
            ("last entry", format!("{}, on its disk {}", status.last, status.stored)),
            ("commit index", status.committed.to_string()),
            ("last applied", status.applied.to_string()),
        ];
        state.extend(self.service.visible_state());
        state
    }
}

impl<L: ReplicatedLog, A: Agent> Replicated<L, A> {
    /// Dispatches an input to the log or the service.
    fn dispatch(
        &mut self,
        now: Time,
        input: Input<'_, <Self as Agent>::Msg>,
        out: &mut Outbox<<Self as Agent>::Msg>,
    ) {
        match input {
            Input::Recovered { recovered } => self.recovered(now, recovered, out),
            Input::Start => self.start(now, out),
            Input::Timeout => self.timeout(now, out),
            Input::Rerouted { routes } => self.rerouted(now, routes, out),
            Input::LinkUp { peer, epoch } => {
                self.links.insert(peer, epoch);
                let greeting = self.members.link_up(peer);
                self.greet(greeting, false, out);
                self.pass_to_service(now, Input::LinkUp { peer, epoch }, out);
            }
            Input::LinkDown { peer, epoch, why } => {
                self.links.remove(&peer);
                if let Some(member) = self.members.link_down(peer) {
                    self.level.on_member_down(member);
                    self.pass_to_log(now, LogInput::MemberDown(member, why), out);
                }
                self.pass_to_service(now, Input::LinkDown { peer, epoch, why }, out);
            }
            Input::Message { from, port, message } => self.on_message(now, from, port, message, out),
            Input::Commands { commands } => self.commands(now, commands, out),
            Input::Stored { upto } => self.pass_to_log(now, LogInput::Stored(upto), out),
            Input::StoreFailed { why } => {
                self.pass_to_log(now, LogInput::StoreFailed(why), out);
                self.pass_to_service(now, Input::StoreFailed { why }, out);
            }
            Input::Found { found } => self.pass_to_log(now, LogInput::Found(found), out),
            Input::Lines { from, lines } => self.pass_to_service(now, Input::Lines { from, lines }, out),
            Input::Outside(event) if self.offer_to_log(now, HostEvent::Network(&event), out) => {}
            Input::Computed { token, done }
                if self.offer_to_log(now, HostEvent::Computed { token, done: &done }, out) => {}
            Input::Outside(event) => self.pass_to_service(now, Input::Outside(event), out),
            Input::Stopping => {
                self.finish_backlog(now, out);
                self.rows_wanted |= self.phase == Phase::Running && self.log.wants_rows_before_stop();
                self.pass_to_service(now, Input::Stopping, out);
                self.flush_log_requests(now, out);
                self.finish_backlog(now, out);
            }
            Input::Computed { token, done } => {
                self.pass_to_service(now, Input::Computed { token, done }, out);
            }
            // A host sends these inputs only to agents whose log it manages. This agent manages its log
            // itself.
            Input::Leads { .. }
            | Input::Looked { .. }
            | Input::Committed { .. }
            | Input::NotCommitted { .. }
            | Input::Barrier { .. }
            | Input::Restore { .. } => {}
        }
    }

    fn recovered(&mut self, now: Time, recovered: &Recovered, out: &mut Outbox<<Self as Agent>::Msg>) {
        self.phase = Phase::New { restoring: recovered.applied.index.0 > 0 };
        self.pass_to_log(now, LogInput::Recovered(recovered), out);
    }

    fn start(&mut self, now: Time, out: &mut Outbox<<Self as Agent>::Msg>) {
        let restoring = self.phase == (Phase::New { restoring: true });
        self.phase = Phase::Restoring;
        self.members.start(now);
        self.pass_to_log(now, LogInput::Start, out);
        if self.should_stand_by() && self.log.status().last.0 == 0 {
            self.phase = Phase::Standby;
        } else if !restoring {
            self.start_service(now, out);
        }
    }

    fn end_standby(&mut self, now: Time, out: &mut Outbox<<Self as Agent>::Msg>) {
        if self.phase == Phase::Standby && (self.leads || !self.should_stand_by()) {
            self.start_service(now, out);
        }
    }

    /// Starts the service, and reports the route and link changes that happened before it started.
    fn start_service(&mut self, now: Time, out: &mut Outbox<<Self as Agent>::Msg>) {
        self.phase = Phase::Running;
        self.pass_to_service(now, Input::Start, out);
        if let Some(routes) = self.routes.take() {
            self.pass_to_service(now, Input::Rerouted { routes: &routes }, out);
        }
        for (peer, epoch) in self.links.clone() {
            self.pass_to_service(now, Input::LinkUp { peer, epoch }, out);
        }
        self.report_leadership(now, out);
    }

    /// Reports a change of leadership to the service.
    fn report_leadership(&mut self, now: Time, out: &mut Outbox<<Self as Agent>::Msg>) {
        if self.phase == Phase::Running && self.leads_reported != self.leads {
            self.leads_reported = self.leads;
            self.pass_to_service(now, Input::Leads { leads: self.leads }, out);
        }
    }

    fn timeout(&mut self, now: Time, out: &mut Outbox<<Self as Agent>::Msg>) {
        self.work_off_backlog(now, out);
        if self.log.deadline().is_some_and(|at| at <= now) {
            self.pass_to_log(now, LogInput::Timeout, out);
        }
        if self.service.deadline().is_some_and(|at| at <= now) {
            self.pass_to_service(now, Input::Timeout, out);
        }
        if self.phase == Phase::Running
            && let Some(preference) = &mut self.preference
            && let Some(change) = preference.change(now, &self.members.own().name, &self.log.status())
        {
            // No command is waiting for this change, so its result is discarded.
            self.last_change_id += 1;
            self.pass_to_log(now, LogInput::Change { token: self.last_change_id, change }, out);
        }
        if self.members.take_greeting_due(now) {
            self.greet(Greeting::Everyone, false, out);
        }
    }

    fn rerouted(&mut self, now: Time, routes: &[String], out: &mut Outbox<<Self as Agent>::Msg>) {
        self.greet(Greeting::Everyone, false, out);
        let mut routes: Vec<String> = routes.iter().filter(|name| *name != LOG_ROUTE).cloned().collect();
        if self.goal.is_some()
            && let Some(goal) = Goal::take_from(&mut routes)
        {
            self.set_goal(goal);
            self.end_standby(now, out);
        }
        match self.phase {
            Phase::Running | Phase::Replacing => {
                self.pass_to_service(now, Input::Rerouted { routes: &routes }, out);
            }
            Phase::New { .. } | Phase::Standby | Phase::Restoring => self.routes = Some(routes),
        }
    }

    fn on_message(
        &mut self,
        now: Time,
        from: Peer,
        port: Port,
        message: <Self as Agent>::Msg,
        out: &mut Outbox<<Self as Agent>::Msg>,
    ) {
        match message {
            ReplicatedMessage::Hello { name: schema, life, .. } if message::is_schema(life) => {
                self.service.set_older_schema(life.to_le_bytes()[0], &schema);
            }
            ReplicatedMessage::Hello { name, life, answer } => {
                if self.level.on_hello(MemberId::of(&name), life)
                    && let Some(schema) = self.service.schema()
                {
                    let level = self.service.feature_level();
                    out.send((from, Port::LOG), ReplicatedMessage::schema(level, schema));
                }
                self.update_member(now, from, MemberId::of(&name), Some((name, life)), out);
                if !answer {
                    self.greet(Greeting::One(from), true, out);
                }
            }
            ReplicatedMessage::Log { from: member, message } => {
                self.update_member(now, from, member, None, out);
                self.pass_to_log(now, LogInput::Message { from: member, message }, out);
            }
            ReplicatedMessage::Service(message) if self.phase == Phase::Running => {
                self.pass_to_service(now, Input::Message { from, port, message }, out);
            }
            ReplicatedMessage::Service(_) => self.counts.early += 1,
        }
    }

    /// Updates the peer table after a message from `member` via `peer`, and reports any changes to the log.
    /// `greeting` is the member's name and incarnation if the message was a `Hello`.
    fn update_member(
        &mut self,
        now: Time,
        peer: Peer,
        member: MemberId,
        greeting: Option<(String, u64)>,
        out: &mut Outbox<<Self as Agent>::Msg>,
    ) {
        let change = self.members.on_message(now, peer, member, greeting);
        for down in change.down {
            self.pass_to_log(now, LogInput::MemberDown(down, Why::Closed), out);
        }
        if change.is_up {
            self.audits.iter_mut().for_each(Audits::on_link_up);
            self.pass_to_log(now, LogInput::MemberUp(member), out);
        }
    }

    fn greet(&mut self, greeting: Greeting, answer: bool, out: &mut Outbox<<Self as Agent>::Msg>) {
        let Identity { name, life, .. } = self.members.own();
        let hello = ReplicatedMessage::Hello { name: name.clone(), life: *life, answer };
        match greeting {
            Greeting::Everyone => out.send(LOG_ROUTE, hello),
            Greeting::One(peer) => out.send((peer, Port::LOG), hello),
        }
    }

    /// Handles commands for the log, and passes all others to the service.
    fn commands(&mut self, now: Time, mut commands: Commands<'_>, out: &mut Outbox<<Self as Agent>::Msg>) {
        while let Some(line) = commands.peek() {
            if commands::is_for_log(line) {
                commands.take();
                let request = commands.will_answer();
                return self.command(now, request, line, out);
            }
            if self.is_excluded() {
                commands.take();
                return out.reply(commands.will_answer(), format!("error failed {}", self.exclusion()));
            }
            if self.phase != Phase::Running {
                self.counts.early += 1;
                commands.take();
                let request = commands.will_answer();
                return match self.log.status().trouble {
                    Some(why) => out.reply(request, format!("error failed {}", Refusal::Failed(why))),
                    None if self.phase == Phase::Standby => out.reply(request, STANDBY),
                    None => out.reply(request, RESTORING),
                };
            }
            let taken = Taken::default();
            let part = commands.part(commands::is_for_log, &taken);
            self.pass_to_service(now, Input::Commands { commands: part }, out);
            if !commands.took(&taken) {
                return;
            }
        }
    }

    fn command(&mut self, now: Time, request: Request, line: &[u8], out: &mut Outbox<<Self as Agent>::Msg>) {
        let status = self.log.status();
        let line = String::from_utf8_lossy(line);
        match commands::parse(&line, &status, self.log.number(), self.level(), &self.members) {
            Ok(commands::LogCommand::Change(change)) => self.change(now, request, change, out),
            Ok(commands::LogCommand::Answer(text)) | Err(text) => out.reply(request, text),
        }
    }
}

const STANDBY: &str = "error standby this box has no replica of the service: try another box";
/// The reply to commands while the service is being restored.
const RESTORING: &str = "error restoring the service is being restored from a snapshot: try again";

#[cfg(test)]
mod tests;
