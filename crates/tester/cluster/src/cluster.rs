//! The hosts of one run in the engine. What their programs do becomes [`News`] for the caller,
//! and goes to their logs and to the record.
//!
//! Whatever takes virtual time is one of the [`tasks`]. They [`boot`] the servers and their [`services`], and
//! carry out the [`injection`] of faults with their [`effects`]. A test's own requests come through the
//! [`mailbox`], from [`control`] or [`docker`]. All of these end in the same [`controls`]. A Compose project
//! also has a [`startup`] at varying paces, and the [`probing`] of its ports.

mod boot;
mod commands;
mod control;
mod controls;
mod docker;
mod effects;
mod events;
mod exec;
mod export;
mod injection;
mod limits;
mod machines;
mod mailbox;
mod probing;
mod services;
mod start;
mod startup;
mod tasks;
mod watching;
mod withholding;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fs::File;
use std::hash::Hash;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_checkers::sanitizers::{Reports, Scanner};
use ovid_engine::{Attachment, Engine, Files, Journal, Record, links};
use ovid_shell::Command;
use serde_json::{Value, json};

pub use self::commands::Finished;
use self::controls::{Cause, Orders};
use self::docker::api::Clients;
use self::docker::daemon::Daemon;
pub use self::events::News;
use self::exec::Execution;
pub use self::machines::Hosts;
use self::probing::Probe;
use self::services::Status;
pub use self::startup::Pace;
use self::startup::Startup;
pub use self::tasks::{Context, Executor};
pub use self::withholding::Withheld;
use crate::blueprint::{Blueprint, Kind};
use crate::damage::{Damage, Inventory};
use crate::hosts::{self, CHECKER, CLIENTS};
use crate::machine::{Machine, Surroundings};
use crate::observations::Observations;
use crate::properties::Reader;
use crate::recovery::Recovery;
use crate::signs::Sign;
use crate::steps::Watcher;

#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Cluster<'a> {
    blueprint: &'a Blueprint,
    /// Whatever reads or changes a host's files must do so in a call of this journal.
    pub engine: Journal,
    surroundings: Surroundings,
    folder: PathBuf,
    cancel: Arc<AtomicBool>,
    on_stop: Option<Rc<OnStop>>,
    nodes: SortedMap<u32, Node>,
    /// How often each command has been started, by host and text.
    starts: SortedMap<(u32, String), u32>,
    /// The commands inside servers for which a task waits, by their numbers.
    executions: SortedMap<u64, Execution>,
    news: Vec<News>,
    pub seen: Observations,
    /// The sanitizers' reports in redirected error output. A program may relay them to its own.
    redirected_reports: Reports,
    /// Whether a task may be able to continue.
    has_changed: bool,
    /// Whether the time for faults is over.
    is_healed: bool,
    is_abandoned: bool,
    /// See [`Self::track_all_writes`].
    tracks_all_writes: bool,
    /// No fault begins or lasts before this time.
    calm_until: Time,
    /// The faults that are due and whose effects have not ended, with their numbers.
    active_faults: Vec<(u64, Kind)>,
    /// The kinds of those that have begun. No two are equal.
    faults_in_effect: Vec<Kind>,
    /// The long ones among them, with their ends.
    long_faults: Vec<(Kind, Time)>,
    /// The time, the host and the receivers of the last watched step.
    last_messages: (Time, u32, Vec<u32>),
    /// The links that each partition cuts.
    cuts: SortedMap<Cause, (Vec<(u32, u32)>, links::Cut)>,
    /// The host and the number of each request of `ovid-control` that waits for its turn.
    control_requests: VecDeque<(u32, u64)>,
    /// Describes the first of those that was wrong.
    misuse: Option<String>,
    watcher: Option<Rc<RefCell<dyn Watcher>>>,
    quorum: Option<injection::quorum::Awaiting>,
    recovery: Recovery,
    docker: Daemon,
    clients: Clients,
    startup: Startup,
    probes: Vec<Probe>,
}

/// Lets a person look at an engine that has stopped. Returns whether the run continues.
type OnStop = dyn Fn(&mut Engine) -> anyhow::Result<bool>;

/// A host, which runs one process at a time.
struct Node {
    name: String,
    machine: Machine,
    process: Option<Process>,
    starts: u32,
    conditions: Conditions,
    orders: Orders,
    status: Status,
    /// With `None`, it is on all networks.
    networks: Option<Vec<Attachment>>,
    /// Whether a server's disk has been given its `files` and its `setup`.
    is_installed: bool,
    /// Whether it had an open port when the system became ready.
    had_port: bool,
    /// Whether it passed its health check then.
    was_healthy: bool,
    /// When it last renamed or deleted a file.
    last_replacement: Option<Time>,
    /// The shape of the messages of its latest step that was watched.
    last_shape: u64,
    /// What all its processes have printed.
    output_bytes: u64,
    /// How often they have printed, and the count for which a task waits.
    writes: u64,
    awaited_writes: u64,
    /// How many lines of standard output its latest command had completed at each time.
    line_times: Vec<(usize, Time)>,
    /// What a container's processes have printed, in order.
    pieces: Vec<Piece>,
    /// Its files when the system became ready, if a fault may damage one.
    inventory: Inventory,
    /// What a client was sent before the load, which it needs again after a restart.
    introduction: Vec<u8>,
}

/// A part of one of the logs of a start.
struct Piece {
    start: u32,
    at: Time,
    stream: usize,
    length: usize,
}

/// What faults have done to a host.
#[derive(Default)]
struct Conditions {
    /// The number of faults during which the server may exit, and is not restarted.
    holds: u32,
    /// Until when it may exit after those.
    excused_until: Option<Time>,
    /// A server may also exit until this is repaired.
    damage: Option<Damage>,
    paused_at: Option<Time>,
    is_disk_full: bool,
    are_syncs_failing: bool,
    calendar_offset_ms: i64,
    /// Of its messages, by a fault and by the test.
    delay_ms: u64,
    ordered_delay_ms: u64,
}

struct Process {
    commands: Vec<Command>,
    /// Whether it is a server or a client, rather than a command that is meant to end.
    is_service: bool,
    /// The server in which it runs, if that is another host, and the number of its command there.
    inside: Option<(u32, u64)>,
    /// The status of the shell.
    exit: Option<ExitStatus>,
    /// Whether a fault has killed it, or it has died with its service.
    is_killed: bool,
    /// The exit of that service, unless a fault excuses it.
    service_exit: Option<ExitStatus>,
    /// Whether its children have exited too.
    has_ended: bool,
    /// The log and the last bytes of standard output and of standard error.
    outputs: [(File, Vec<u8>); 2],
    scanners: [Scanner; 2],
    /// For the error output that is redirected, by process id.
    error_scanners: SortedMap<i32, Scanner>,
    /// For a client, its incomplete last line.
    line: Option<Vec<u8>>,
    /// By process id.
    reports: SortedMap<i32, Reader>,
}

impl<'a> Cluster<'a> {
    /// `folder` gets the run's files.
    pub fn new(
        blueprint: &'a Blueprint,
        engine: Journal,
        Hosts { surroundings, machines }: Hosts,
        folder: PathBuf,
        cancel: &Arc<AtomicBool>,
    ) -> Self {
        let names: SortedMap<_, _> =
            machines.keys().map(|&host| (host, blueprint.layout.name_in_trace(host))).collect();
        let node = |(host, machine)| {
            let name = blueprint.name(host);
            join_network(&engine, blueprint, host);
            let (process, starts, conditions, last_replacement, inventory, introduction) = Default::default();
            (
                host,
                Node {
                    name,
                    machine,
                    process,
                    starts,
                    conditions,
                    last_replacement,
                    orders: Orders::at_boot(blueprint, host),
                    status: Status::default(),
                    networks: networks(blueprint, host),
                    line_times: Vec::new(),
                    pieces: Vec::new(),
                    is_installed: false,
                    had_port: false,
                    was_healthy: false,
                    last_shape: 0,
                    output_bytes: 0,
                    writes: 0,
                    awaited_writes: 0,
                    inventory,
                    introduction,
                },
            )
        };
        let mut cluster = Self {
            nodes: machines.into_iter().map(node).collect(),
            blueprint,
            engine,
            surroundings,
            folder,
            cancel: Arc::clone(cancel),
            on_stop: None,
            starts: SortedMap::new(),
            executions: SortedMap::new(),
            news: Vec::new(),
            seen: Observations { sanitizers: Reports::new(blueprint.sanitizers), ..Observations::default() },
            redirected_reports: Reports::new(blueprint.sanitizers),
            has_changed: false,
            is_healed: false,
            is_abandoned: false,
            tracks_all_writes: false,
            calm_until: Time::ZERO,
            active_faults: Vec::new(),
            faults_in_effect: Vec::new(),
            long_faults: Vec::new(),
            last_messages: Default::default(),
            cuts: SortedMap::new(),
            control_requests: VecDeque::new(),
            misuse: None,
            watcher: None,
            quorum: None,
            recovery: Recovery::default(),
            docker: Daemon::new(blueprint),
            clients: Clients::default(),
            startup: Startup::default(),
            probes: Vec::new(),
        };
        cluster.record("origin", &json!({"unix_ns": blueprint.layout.epoch_ns}));
        cluster.record("names", &json!({"names": names}));
        cluster.publish_names_and_ports();
        cluster
    }

    fn publish_names_and_ports(&self) {
        self.hosts().into_iter().for_each(|host| self.apply_networks(host));
        let (all, names) = (self.hosts(), self.surroundings.names.clone());
        let (published, sidecars) = (self.blueprint.layout.published.clone(), self.blueprint.sidecars());
        self.engine.call((), move |engine| {
            for &(host, owner) in &sidecars {
                engine.network().add_sidecar(host, owner);
            }
            engine.network().set_names(names.clone());
            for &host in all.iter().filter(|&&host| !hosts::is_server(host)) {
                for (&port, &target) in &published {
                    engine.network().forward_port((host, port), target);
                }
            }
        });
    }

    /// Reads or changes the files of a host. See [`Journal::try_call`] for `key`.
    #[track_caller]
    pub fn on_disk<T: Clone + Default + 'static, E: From<io::Error>>(
        &self,
        host: u32,
        key: impl Hash,
        action: impl Fn(&Machine, &Files) -> Result<T, E> + 'static,
    ) -> Result<T, E> {
        let machine = self.nodes[&host].machine.clone();
        self.engine.try_call((host, key), move |engine| action(&machine, &machine.files(engine)?))
    }

    fn node(&mut self, host: u32) -> &mut Node {
        self.nodes.get_mut(&host).expect("faults and requests name only the system's hosts")
    }

    fn conditions(&mut self, host: u32) -> &mut Conditions {
        &mut self.node(host).conditions
    }

    pub fn hosts(&self) -> Vec<u32> {
        self.nodes.keys().copied().collect()
    }

    pub fn tell(&mut self, news: News) {
        if self.is_abandoned && matches!(news, News::Failed(_) | News::Refuted { .. }) {
            return;
        }
        self.news.push(news);
        self.has_changed = true;
    }

    pub fn take_news(&mut self) -> Vec<News> {
        std::mem::take(&mut self.news)
    }

    /// Call this after changing something for which a task may wait.
    pub fn wake(&mut self) {
        self.has_changed = true;
    }

    /// The folder for the run's files.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    pub fn record(&mut self, event: &'static str, fields: &Value) {
        let (now, copy) = (self.engine.now(), fields.clone());
        self.engine.call((event, fields), move |engine| {
            engine.network().record().into_iter().for_each(|record| record.write(now, event, &copy));
        });
    }

    pub fn recovery(&self) -> &Recovery {
        &self.recovery
    }

    pub(crate) fn begin_recovery(&mut self) {
        self.recovery.begin(self.engine.now());
    }

    /// Call this when a request has succeeded.
    pub fn note_service(&mut self) {
        self.has_changed |= self.recovery.note_service(self.engine.now());
    }

    /// Whether the process on a host is its server or client, even if that has exited.
    pub fn is_serving(&self, host: u32) -> bool {
        self.nodes[&host].process.as_ref().is_some_and(|process| process.is_service)
    }

    pub fn is_running(&self, host: u32) -> bool {
        self.nodes[&host].process.as_ref().is_some_and(|process| process.exit.is_none() && !process.is_killed)
    }

    pub(crate) fn has_open_ports(&self, host: u32) -> bool {
        self.engine.call(host, move |engine| engine.network().has_open_ports(host))
    }

    /// The end of what a host's process has printed to standard output and to standard error.
    pub fn tails(&self, host: u32) -> Vec<String> {
        let outputs = self.nodes[&host].process.iter().flat_map(|process| &process.outputs);
        outputs.map(|(_, tail)| String::from_utf8_lossy(tail).into_owned()).collect()
    }

    /// The last lines of those, to append to a message.
    pub(crate) fn last_output(&self, host: u32) -> String {
        // A test's output is all that explains its failure.
        let (mut text, count) = (String::new(), if host >= CHECKER { 25 } else { 10 });
        for tail in self.tails(host) {
            let lines: Vec<_> = tail.trim().lines().collect();
            // Go and Rust print the cause above a long stack trace.
            let cause = lines.iter().rposition(|line| PANICS.iter().any(|it| line.starts_with(it)));
            let shown = lines.iter().skip(cause.unwrap_or(lines.len().saturating_sub(count)));
            text.extend(shown.take(count).flat_map(|line| ["\n    | ", line]));
        }
        text
    }

    /// Keeps the last failed system calls of the first host whose program fails, if the run logs its calls.
    pub(crate) fn keep_failed_calls(&mut self, host: u32) {
        let calls = self.engine.call(host, move |engine| engine.failed_calls(host));
        if self.seen.failed_calls.is_none() && !calls.is_empty() {
            let (name, calls) = (self.blueprint.name(host), calls.join("\n  "));
            self.seen.failed_calls = Some(format!("The last failed system calls of {name}:\n  {calls}"));
        }
    }

    /// Tells a host's server about its clock and its disk.
    pub(crate) fn apply_conditions(&mut self, host: u32) {
        let Conditions { calendar_offset_ms, is_disk_full, are_syncs_failing, .. } = *self.conditions(host);
        if self.is_serving(host) {
            self.engine.call((host, calendar_offset_ms, is_disk_full, are_syncs_failing), move |engine| {
                if let Some(stepper) = engine.stepper(host) {
                    stepper.set_calendar_offset(calendar_offset_ms * 1_000_000);
                    stepper.set_disk_full(is_disk_full);
                    stepper.set_failing_syncs(are_syncs_failing);
                }
            });
        }
    }

    /// Notes that a failure shows on a host right now.
    pub(crate) fn note_sign(&mut self, host: u32, what: &'static str) {
        self.seen.signs.failures.push(Sign::At(host, self.engine.now(), what));
    }

    /// Sends a line to the client of a server.
    pub fn write(&mut self, id: u32, mut line: Vec<u8>, is_introduction: bool) {
        self.record("sent", &json!({"server": CLIENTS + id, "text": String::from_utf8_lossy(&line)}));
        line.push(b'\n');
        if is_introduction {
            self.node(CLIENTS + id).introduction.extend(&line);
        }
        self.send(CLIENTS + id, line);
    }

    fn send(&self, host: u32, bytes: Vec<u8>) {
        self.engine.call((host, bytes.clone()), move |engine| engine.write(host, &bytes));
    }

    /// Runs the engine until `end`, or until something has changed.
    pub(crate) fn run_until(&mut self, end: Time) -> anyhow::Result<()> {
        while !self.has_changed {
            let events = self.engine.advance(end, self.needs_activity())?;
            if !self.visit_stop()? && events.is_empty() {
                break;
            }
            events.into_iter().try_for_each(|(at, host, event)| self.handle(at, host, event))?;
        }
        Ok(())
    }

    /// Ends the run.
    pub fn finish(&mut self) -> anyhow::Result<()> {
        self.engine.leave()?;
        self.tell(News::Observed(format!("traffic {}", self.engine.call((), |engine| engine.fingerprint()))));
        if self.blueprint.has_clients() && self.is_obstructed() {
            self.seen.obstruction = Some(OBSTRUCTION.to_owned());
        }
        if let Some(text) = self.misuse.take() {
            self.tell(News::Abandoned(Some(text)));
        }
        self.seen.sanitizers.merge(std::mem::take(&mut self.redirected_reports));
        self.record("finish", &json!({}));
        for host in self.hosts() {
            // The end of the run is no crash.
            let process = self.node(host).process.take();
            self.engine.call(host, move |engine| engine.kill(host));
            self.retire(host, process);
        }
        self.engine.try_call((), |engine| engine.network().record().map_or(Ok(()), Record::flush))?;
        Ok(())
    }
}

impl Node {
    /// Whether it has shown that it is no job, whose work would end with status 0.
    fn has_served(&self) -> bool {
        self.had_port || self.was_healthy
    }

    /// The files with the standard output and the standard error of its latest process.
    pub(crate) fn logs(&self, folder: &Path) -> [PathBuf; 2] {
        self.logs_of_start(folder, self.starts)
    }

    pub(crate) fn logs_of_start(&self, folder: &Path, start: u32) -> [PathBuf; 2] {
        ["out", "err"].map(|ending| folder.join(format!("logs/{}-{start}.{ending}", self.name)))
    }
}

fn networks(blueprint: &Blueprint, host: u32) -> Option<Vec<Attachment>> {
    if blueprint.is_spare(host) {
        return Some(Vec::new());
    }
    Some(blueprint.servers.iter().find(|it| it.id == host)?.service.as_ref()?.networks.clone())
}

fn join_network(engine: &Journal, blueprint: &Blueprint, host: u32) {
    let (address, is_server) = (blueprint.address(host), blueprint.layout.names.contains_key(&host));
    let first_port = if is_server { 0 } else { blueprint.layout.first_allowed_port };
    engine.call(host, move |engine| {
        engine.network().add_host(host, Some(address));
        engine.network().allow_ports_from(host, first_port);
    });
}

pub const CAPTURE: &str = "run.capture";
pub const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub const FOREVER: Time = Time::from_nanos(u64::MAX);
const OBSTRUCTION: &str = "The test has left a server stopped, paused or cut off, which may be the cause. \
    Beside a workload, undo each action of `ovid-control`.";
const PANICS: [&str; 3] = ["panic:", "fatal error:", "thread '"];
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// A check costs much more than looking for a port, so it first waits this long for one.
const PORT_WAIT: Duration = Duration::from_secs(2);
