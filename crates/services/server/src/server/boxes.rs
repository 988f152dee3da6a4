//! The server role *box*: a server that hosts the agents that a configuration assigns to it. The agents send
//! framed messages (frames) to agents on other boxes, keep logs on disk and serve clients.
//!
//! This file has the role's state and its implementation of `Role`. The main submodules are `configuration`
//! (applying a configuration), `messages` (frames between agents), `network` (clients and other servers),
//! `stores` (logs), `control` (commands), `health` and `status_port` (the status page).

mod anonymous;
pub(super) mod backups;
mod configuration;
mod control;
mod directory;
mod encryption;
mod factory;
mod faults;
mod halt;
mod health;
mod http;
#[cfg(feature = "service")]
mod jetstream;
mod lab;
mod local_log;
mod logs;
mod loss;
mod messages;
mod metrics;
mod network;
#[cfg_attr(not(feature = "full"), path = "boxes/openapi/absent.rs")]
mod openapi;
mod space;
mod status_port;
mod stores;
#[cfg_attr(not(feature = "service"), expect(dead_code, reason = "a lab server checks no vitals"))]
mod vitals;

use std::time::Duration;

use bytes::Bytes;
use log::{debug, info, warn};
use ovid_agent::grid::{BoxAddress, ServerId};
use ovid_agent::rng::{Probability, Rng};
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::{Calendar, Time};
use ovid_agent::{
    AgentBytes, Epoch, ErasedAgent, Guard, Input, Output, Peer, PortId, Registry, Secret, Why, log_throttle,
};
use ovid_trace::What;

use self::backups::{BackedUp, BackupStatus};
use self::directory::{Directory, Home};
use self::faults::FaultInjector;
use self::health::Digests;
use self::lab::LabMasters;
use self::logs::Logs;
use self::status_port::StatusPort;
use self::vitals::Checks;
use super::agents::QueuedInput;
use super::core::{Core, Role, SessionOutput};
use super::link::Piece;
use super::master::{Batch, session};
use super::outputs::{Action, ConnId};
use super::settings::Settings;
use crate::config::{AgentId, BoxSettings, Configuration};

/// Everything needed to create a box. The type parameter `R` lets the `ovid` crate pass its own wrapper
/// around the registry of agent types.
#[derive(Debug)]
pub struct BoxSetup<R = Registry> {
    /// The address of the box in the configuration.
    pub address: BoxAddress,
    /// All boxes and agents. Must have been validated with `registry`.
    pub configuration: Configuration,
    /// The agent types.
    pub registry: R,
    /// The seed of all random choices of this box, except for cryptographic keys.
    pub seed: u64,
    /// The secret from which the agents' keys are derived: 32 random bytes from the operating system. `None`
    /// for deterministic runs, in which everything must depend on the seed.
    pub secret: Option<Secret>,
    /// The wall-clock time at [`Time::ZERO`], in milliseconds since the Unix epoch.
    pub unix_ms_at_start: u64,
    /// Fault injection settings that override the configuration.
    pub experiment: ExperimentSetup,
}

/// Fault injection for frames: loss, duplication and delay. A field that is `None` takes its value from the
/// configuration.
#[derive(Clone, Copy, Debug, Default)]
pub struct ExperimentSetup {
    /// The probability that a frame is lost.
    pub loss: Option<Probability>,
    /// The probability that a frame is sent twice.
    pub duplicate: Option<Probability>,
    /// The maximum delay of a frame.
    pub delay: Option<Duration>,
}

/// The state of a box.
#[derive(Debug)]
pub(super) struct BoxRole {
    address: BoxAddress,
    /// The resolved address, if `address` contains a host name.
    place: BoxAddress,
    /// The folder of the agents' logs. It does not change while the box runs.
    folder: String,
    /// The settings with which the box has started. A reload does not change `tls` or `plain`.
    at_start: BoxSettings,
    requires_encryption: bool,
    registry: Registry,
    configuration: Configuration,
    digests: Digests,
    checks: Checks,
    directory: Directory,
    /// The other boxes, each with the id by which this box refers to it.
    boxes: SortedMap<BoxAddress, ServerId>,
    /// The agent to which each session (a connection that sends commands) is attached.
    attached: SortedMap<ConnId, Peer>,
    /// If this box runs a lab, the agent to which all masters are attached.
    lab: Option<LabMasters>,
    /// The ports that each agent wants guarded.
    guards: SortedMap<String, Vec<(PortId, Guard)>>,
    /// Whether each agent has asked for TLS that authenticates no peer.
    anonymous_tls: SortedMap<String, bool>,
    logs: Logs,
    /// The logs that are backed up, each with its progress if this box uploads it.
    backups: SortedMap<Peer, (BackedUp, Option<BackupStatus>)>,
    status_port: StatusPort,
    experiment: FaultInjector,
    /// Fault injection settings that override the configuration.
    experiment_setup: ExperimentSetup,
    /// The source of the agents' seeds.
    seeds: Rng,
    secret: Option<Secret>,
    calendar: Calendar,
    frames_dropped: u64,
    /// Frames dropped for one of the expected reasons, `NOT_STARTED` and `NOT_REACHED`. Not included in
    /// `frames_dropped`.
    frames_early: u64,
    /// The number of range scans requested by agents whose log stores no rows.
    scans_without_rows: u64,
}

impl<R: Into<Registry>> BoxSetup<R> {
    pub(super) fn with_plain_registry(self) -> BoxSetup {
        let Self { address, configuration, registry, seed, secret, unix_ms_at_start, experiment } = self;
        let registry = registry.into();
        BoxSetup { address, configuration, registry, seed, secret, unix_ms_at_start, experiment }
    }
}

impl BoxSetup {
    /// A box without a configuration.
    pub(super) fn empty(address: BoxAddress) -> Self {
        Self {
            address,
            configuration: Configuration::default(),
            registry: Registry::empty(),
            seed: 0,
            secret: None,
            unix_ms_at_start: 0,
            experiment: ExperimentSetup::default(),
        }
    }

    fn into_role(self, place: BoxAddress) -> (BoxRole, Configuration) {
        let Self { address, configuration, registry, seed, secret, unix_ms_at_start, experiment } = self;
        let mut seeds = Rng::new(seed);
        let role = BoxRole {
            address,
            place,
            folder: configuration.settings_of(address).folder_of(address),
            at_start: configuration.settings_of(address),
            requires_encryption: false,
            registry,
            configuration: Configuration::default(),
            digests: Digests::default(),
            checks: Checks::default(),
            directory: Directory::default(),
            boxes: SortedMap::new(),
            attached: SortedMap::new(),
            lab: None,
            guards: SortedMap::new(),
            anonymous_tls: SortedMap::new(),
            logs: Logs::default(),
            backups: SortedMap::new(),
            status_port: StatusPort::default(),
            experiment: FaultInjector::new(seeds.number()),
            experiment_setup: experiment,
            seeds,
            secret,
            calendar: Calendar::new(unix_ms_at_start),
            frames_dropped: 0,
            frames_early: 0,
            scans_without_rows: 0,
        };
        (role, configuration)
    }
}

impl BoxRole {
    /// The wall clock that the box's agents use.
    pub(super) fn calendar(&self) -> &Calendar {
        &self.calendar
    }

    /// Whether the box runs a lab.
    pub(super) fn is_lab(&self) -> bool {
        self.lab.is_some()
    }

    pub(super) fn guard_of(&self, agent: &str, port: PortId) -> Option<Guard> {
        self.guards.get(agent)?.iter().find(|(guarded, _)| *guarded == port).map(|(_, guard)| *guard)
    }

    /// Drops an output that this box does not support, and logs why.
    fn refuse(&mut self, from: Peer, why: &str) {
        let from = self.directory.name(from).to_owned();
        self.drop_frame(why, &from, "");
    }

    fn drop_frame(&mut self, why: &str, from: &str, to: &str) {
        if [NOT_STARTED, NOT_REACHED].contains(&why) {
            // This is normal during startup: boxes start one after another, and an agent reads its log before
            // it starts. Members of a replicated log retransmit such messages.
            self.frames_early += 1;
            debug!("server: message dropped from={from} to={to} why=\"{why}\"");
        } else if log_throttle::should_log(&mut self.frames_dropped) {
            let so_far = self.frames_dropped;
            warn!("server: message dropped from={from} to={to} why=\"{why}\" so_far={so_far}");
        }
    }
}

/// The reasons for which a message is dropped without a warning, because they are normal during startup.
/// After startup, `NOT_REACHED` is still used for messages between members of a replicated log, because
/// members retransmit them.
const NOT_STARTED: &str = "the agent has not started yet";
const NOT_REACHED: &str = "there is currently no link to the destination box";

impl Core<BoxRole> {
    pub(super) fn of_box(settings: Settings, setup: BoxSetup, now: Time) -> Self {
        let place = settings.links.roster.place_of(setup.address);
        // HTTP request ids must differ from those of other replicas and earlier runs, even with the same
        // seed.
        let BoxSetup { address, seed, unix_ms_at_start, .. } = &setup;
        let mut exchanges = Rng::new(!seed ^ unix_ms_at_start.rotate_left(16) ^ u64::from(address.port()));
        let (role, configuration) = setup.into_role(place);
        let mut core = Self::new(settings, role, now);
        core.connections.number_exchanges_from(exchanges.number());
        core.apply_configuration(configuration, now);
        core.work(now);
        core
    }

    /// Hosts an agent that is not in the configuration. It has no routes and no log.
    pub(super) fn host(&mut self, id: &AgentId, agent: Box<dyn ErasedAgent>, now: Time) {
        let peer = self.role.directory.place(id, Home::Here);
        self.role.directory.start(peer);
        self.agents.insert(peer, agent);
        self.agents.post(peer, QueuedInput::Start);
        self.work(now);
    }

    /// Delivers an input to all agents that have started.
    pub(super) fn deliver_to_all(&mut self, input: impl Fn() -> Input<'static, AgentBytes>, now: Time) {
        for agent in self.agents.peers() {
            if self.agents.get(agent).is_some_and(|hosted| hosted.started) {
                self.deliver(agent, input(), now);
            }
        }
    }

    /// Attaches the session on `conn` to the agent called `name`. Returns `false` if this box has no such
    /// agent.
    pub(super) fn attach(&mut self, conn: ConnId, name: &str) -> bool {
        let directory = &self.role.directory;
        let agent = directory.find(name).filter(|peer| directory.home(*peer) == Home::Here);
        if let Some(agent) = agent {
            info!("server: attached conn={} agent={name}", conn.0);
            self.role.attached.insert(conn, agent);
        }
        agent.is_some()
    }

    /// Sends a line to all sessions that are attached to an agent.
    fn say(&mut self, agent: Peer, line: &Bytes) {
        if self.role.attached.is_empty()
            && let Some(lab) = &mut self.role.lab
        {
            return lab.keep(line);
        }
        let theirs = self.role.attached.iter().filter(|(_, attached)| **attached == agent);
        self.session_outputs.extend(theirs.map(|(conn, _)| SessionOutput::Line(*conn, line.clone())));
    }
}

impl Role for BoxRole {
    fn agent_of_session(&self, conn: ConnId) -> Option<Peer> {
        self.attached.get(&conn).copied()
    }

    fn agent_name(&self, agent: Peer) -> &str {
        self.directory.name(agent)
    }

    fn command_text(&self, agent: Peer, line: String) -> String {
        format!("{}: {line}", self.agent_name(agent))
    }

    fn own_command(&self) -> Option<&'static [u8]> {
        self.lab.is_some().then_some(lab::CRASH)
    }

    fn command(core: &mut Core<Self>, batch: &mut Batch<'_>, line: &[u8], agent: Option<Peer>, now: Time) {
        match agent {
            Some(_) if core.role.own_command() == Some(line.trim_ascii()) => core.end(Action::Crash, now),
            Some(agent) => core.refuse_command(batch, line, agent),
            None => core.control_command(batch, line, now),
        }
    }

    fn session_opened(core: &mut Core<Self>, conn: ConnId) {
        core.attach_to_lab(conn);
    }

    fn session_closed(core: &mut Core<Self>, conn: ConnId) {
        if let Some(agent) = core.role.attached.remove(&conn) {
            core.agents.clear_replies(agent, session(conn));
        }
    }

    fn is_paused(core: &Core<Self>, conn: ConnId, now: Time) -> bool {
        // Control sessions are never throttled: an operator must always be able to stop a box.
        let is_attached = core.role.agent_of_session(conn).is_some();
        is_attached && (core.links.congested(now) || core.agents.is_backlogged() || core.lab_is_starting())
    }

    fn link_up(core: &mut Core<Self>, other: ServerId, _: Epoch, now: Time) {
        core.send_digest(other, now);
        core.refresh_links(None, now);
    }

    fn link_down(core: &mut Core<Self>, other: ServerId, _: Epoch, why: Why, now: Time) {
        core.role.digests.forget(other);
        core.refresh_links(Some(why), now);
    }

    fn received(core: &mut Core<Self>, conn: ConnId, from: ServerId, piece: Piece<'_>, now: Time) {
        if let Piece::Frame(frame) = piece {
            core.received_frame(conn, from, frame, now);
        }
    }

    fn execute(core: &mut Core<Self>, agent: Peer, output: Output<AgentBytes>, now: Time) {
        match output {
            Output::Send { to, message } => core.send_message(agent, &to, &message, now),
            Output::Say { line } => core.say(agent, &line),
            Output::Propose { record } => core.propose(agent, record),
            Output::Barrier { token } => {
                if !core.role.logs.is_unread(agent) {
                    core.agents.post(agent, QueuedInput::Barrier { token });
                }
            }
            Output::Look(scan) => core.scan_rows(agent, scan),
            Output::Write(write) => core.write_to_store(agent, write),
            Output::Read(read) => core.role.logs.read(agent, read, &mut core.outputs),
            Output::Outside(request) => core.network_request(agent, request, now),
            Output::Compute { token, work } => core.compute(agent, token, work),
            Output::Lines { .. } => core.role.refuse(agent, "only lab servers can send lines"),
            Output::Link { .. } | Output::Unlink { .. } | Output::Post { .. } => {
                core.role.refuse(agent, "agents cannot manage links between boxes");
            }
            Output::Discard => drop(core.agents.post(agent, QueuedInput::Discard)),
            // A lab's agent stops in order to simulate a crash. Its last messages must still be sent, so shut
            // down gracefully but record a crash in the trace.
            Output::Stop if core.role.lab.is_some() => core.end_with_event(Action::Stop, What::Crash, now),
            Output::Stop => core.end(Action::Stop, now),
            Output::Reply { .. } | Output::Note { .. } => unreachable!("the core handles replies and notes"),
        }
    }

    fn deliver_queued(core: &mut Core<Self>, agent: Peer, queued: QueuedInput, now: Time) {
        let Some(hosted) = core.agents.get_mut(agent) else { return };
        match queued {
            QueuedInput::Start => {
                core.start_agent(agent, now);
                core.deliver_space(agent, now);
                // Refreshing the links visits all agents, so do it only once after a series of consecutive
                // starts.
                if !core.agents.starts_next() {
                    core.refresh_links(None, now);
                }
            }
            QueuedInput::Rerouted(routes) if !hosted.started => hosted.rerouted = Some(routes),
            QueuedInput::Rerouted(routes) => core.deliver(agent, Input::Rerouted { routes: &routes }, now),
            QueuedInput::Message { from, .. } if !hosted.started => core.drop_early(from, agent),
            QueuedInput::Message { from, port, bytes } => {
                let message = AgentBytes { kind: "", bytes };
                core.deliver(agent, Input::Message { from, port, message }, now);
            }
            QueuedInput::Committed { index, record } => core.deliver_record(agent, index, &record, now),
            QueuedInput::NotCommitted { record, why } => {
                core.deliver(agent, Input::NotCommitted { record: &record, why: &why }, now);
            }
            // These results were requested while the log was being replayed, before the agent started, so
            // they are dropped. An agent that still needs one asks again.
            QueuedInput::Barrier { .. } | QueuedInput::Rows { .. } if !hosted.started => {}
            QueuedInput::Barrier { token } => core.deliver(agent, Input::Barrier { token }, now),
            QueuedInput::Rows { looked } => core.deliver(agent, Input::Looked { looked }, now),
            QueuedInput::StoreFailed { why } => core.deliver(agent, Input::StoreFailed { why: &why }, now),
            QueuedInput::Discard => core.discard(agent, now),
            QueuedInput::Halt { why } => core.halt(agent, why, now),
            QueuedInput::Network(outcome) => core.deliver_outcome(agent, outcome, now),
        }
    }

    fn may_read(core: &Core<Self>, conn: ConnId, now: Time) -> bool {
        core.may_read_client(conn, now)
    }

    fn timeout(core: &mut Core<Self>, now: Time) {
        core.continue_snapshots(now);
        core.send_delayed(now);
        core.status_port_timeout(now);
    }

    fn deadline(&self) -> Option<Time> {
        let snapshots = (!self.logs.snapshots.is_empty()).then_some(Time::ZERO);
        let all = [self.experiment.deadline(), self.status_port.deadline(), snapshots];
        all.into_iter().flatten().min()
    }
}
