//! The hosts of one run in the engine. What their programs do becomes [`News`] for the workload, and goes to
//! their logs and to the record.

pub(crate) mod controls;
mod events;
pub(crate) mod exec;
mod export;
mod limits;
pub(crate) mod services;
mod start;

use std::collections::VecDeque;
use std::fs::{self, File};
use std::hash::Hash;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_engine::{Attachment, Files, Journal, Record, links};
use ovid_maelstrom::results::sanitizers::{Reports, Scanner};
use ovid_maelstrom::session::debugging::Visit;
use serde_json::{Value, json};

use self::controls::{Cause, Orders};
pub(crate) use self::events::{News, describe_exit};
use self::exec::Execution;
use self::services::Status;
use crate::aim::Aim;
use crate::crash_points::Survey;
use crate::damage::{Damage, Inventory};
use crate::docker::daemon::Daemon;
use crate::evidence::Observations;
use crate::file::{Command, Kind, System};
use crate::hosts::{self, CHECKER, CLIENTS, CONTROL, OPERATORS};
use crate::machine::{Machine, Surroundings};
use crate::properties::Reader;
use crate::recovery::Recovery;
use crate::saved::Trail;

pub(crate) struct Cluster<'a> {
    pub(crate) system: &'a System,
    /// Whatever reads or changes a host's files must do so in a call of this journal.
    pub(crate) engine: Journal,
    surroundings: Surroundings,
    pub(crate) folder: PathBuf,
    cancel: Arc<AtomicBool>,
    pub(crate) visit: Option<Arc<Visit>>,
    nodes: SortedMap<u32, Node>,
    /// How often each command has been started, by host and text.
    starts: SortedMap<(u32, String), u32>,
    /// The commands inside servers for which a task waits, by their numbers.
    executions: SortedMap<u64, Execution>,
    pub(crate) news: Vec<News>,
    pub(crate) seen: Observations,
    /// Whether a task may be able to continue.
    pub(crate) has_changed: bool,
    /// Whether the time for faults is over.
    pub(crate) is_healed: bool,
    is_abandoned: bool,
    /// No fault begins or lasts before this time.
    pub(crate) calm_until: Time,
    /// The faults that are due and whose effects have not ended, with their numbers.
    pub(crate) active_faults: Vec<(u64, Kind)>,
    /// The links that each partition cuts.
    pub(crate) cuts: SortedMap<Cause, (Vec<(u32, u32)>, links::Cut)>,
    /// The host and the number of each request of `ovid-control` that waits for its turn.
    pub(crate) control_requests: VecDeque<(u32, u64)>,
    /// For each fault that waits, by its number: a host, the steps left to it, and which steps count.
    pub(crate) countdowns: SortedMap<u64, (u32, u64, Trigger)>,
    /// Set during the time for faults, if the run has any.
    pub(crate) aim: Option<Aim>,
    /// Set from the start of the load, if the run's crash points matter.
    pub(crate) survey: Option<Survey>,
    /// Set from the start of the load, if the run may be saved or is steered by a saved failure.
    pub(crate) trail: Option<Trail>,
    pub(crate) recovery: Recovery,
    pub(crate) docker: Daemon,
}

/// The hosts of a cluster before anything has run on them.
#[derive(Clone)]
pub(crate) struct Hosts {
    surroundings: Surroundings,
    machines: SortedMap<u32, Machine>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trigger {
    /// Sending messages or using the disk.
    Activity,
    Disk,
    /// Renaming or deleting a file.
    Replacement,
}

/// A host, which runs one process at a time.
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) machine: Machine,
    pub(crate) process: Option<Process>,
    pub(crate) starts: u32,
    pub(crate) conditions: Conditions,
    orders: Orders,
    pub(crate) status: Status,
    /// With `None`, it is on all networks.
    pub(crate) networks: Option<Vec<Attachment>>,
    /// Whether a server's disk has been given its `files` and its `setup`.
    pub(crate) is_installed: bool,
    /// Whether it had an open port when the system became ready.
    pub(crate) had_port: bool,
    /// Whether it passed its health check then.
    pub(crate) was_healthy: bool,
    /// When it last renamed or deleted a file.
    pub(crate) last_replacement: Option<Time>,
    /// The shape of the messages of its latest step that was watched.
    last_shape: u64,
    /// What all its processes have printed.
    output_bytes: u64,
    /// Its files when the system became ready, if a fault may damage one.
    pub(crate) inventory: Inventory,
    /// What a client was sent before the load, which it needs again after a restart.
    introduction: Vec<u8>,
}

/// What faults have done to a host.
#[derive(Default)]
pub(crate) struct Conditions {
    /// The number of faults during which the server may exit, and is not restarted.
    pub(crate) holds: u32,
    /// Until when it may exit after those.
    pub(crate) excused_until: Option<Time>,
    /// A server may also exit until this is repaired.
    pub(crate) damage: Option<Damage>,
    pub(crate) paused_at: Option<Time>,
    pub(crate) is_disk_full: bool,
    pub(crate) are_syncs_failing: bool,
    pub(crate) calendar_offset_ms: i64,
}

pub(crate) struct Process {
    commands: Vec<Command>,
    /// Whether it is a server or a client, rather than a command that is meant to end.
    is_service: bool,
    /// The server in which it runs, if that is another host, and the number of its command there.
    inside: Option<(u32, u64)>,
    /// The status of the shell.
    pub(crate) exit: Option<ExitStatus>,
    /// Whether a fault has killed it, or it has died with its service.
    pub(crate) is_killed: bool,
    /// The exit of that service, unless a fault excuses it.
    pub(crate) service_exit: Option<ExitStatus>,
    /// Whether its children have exited too.
    pub(crate) has_ended: bool,
    /// The log and the last bytes of standard output and of standard error.
    outputs: [(File, Vec<u8>); 2],
    scanners: [Scanner; 2],
    /// For a client, its incomplete last line.
    line: Option<Vec<u8>>,
    /// By process id.
    reports: SortedMap<i32, Reader>,
}

impl Hosts {
    pub(crate) fn numbers(system: &System) -> Vec<u32> {
        let mut all: Vec<_> = system.servers.iter().map(|it| it.id).chain([CONTROL]).collect();
        all.extend(system.servers.iter().filter(|it| it.client.is_some()).map(|it| CLIENTS + it.id));
        all.extend((OPERATORS..).take(system.custom_faults().len()));
        all.extend((CHECKER..).take(system.test.drivers_max() + usize::from(system.has_test())));
        all
    }

    /// `home` gets the hosts' files.
    pub(crate) fn new(system: &System, home: &Path) -> anyhow::Result<Self> {
        fs::create_dir_all(home)?;
        let all = Self::numbers(system);
        let surroundings = Surroundings::new(system, home, &all)?;
        let mut machines = SortedMap::<_, Machine>::new();
        for host in all {
            let (name, address) = (system.name(host), system.address(host));
            let mut machine = if host >= OPERATORS {
                machines[&system.test.service.filter(|_| host >= CHECKER).unwrap_or(CONTROL)]
                    .sibling(&name, address)
            } else if hosts::is_server(host)
                && let Some(container) = &system.server(host).container
            {
                let others = networks(system, host).into_iter().flatten().skip(1).map(|it| it.address);
                let addresses: Vec<_> = [address].into_iter().chain(others).collect();
                let binds = system.binds.get().expect("the session has begun");
                Machine::of_container(&name, &addresses, &surroundings, container, binds)?
            } else {
                let own = system.server_folder.get().filter(|_| hosts::is_server(host));
                Machine::new(&name, address, &surroundings, own)?
            };
            if let Some(template) = system.test.folder.as_ref().filter(|_| host == CONTROL) {
                machine.show_template(template, &surroundings)?;
            }
            if system.test.service == Some(host) && system.test.suite.is_some() {
                machine.add_volume(crate::suite::FOLDER);
            }
            machines.insert(host, machine);
        }
        Ok(Self { surroundings, machines })
    }
}

impl<'a> Cluster<'a> {
    /// `folder` gets the run's files.
    pub(crate) fn new(
        system: &'a System,
        engine: Journal,
        Hosts { surroundings, machines }: Hosts,
        folder: PathBuf,
        cancel: &Arc<AtomicBool>,
    ) -> Self {
        let names: SortedMap<_, _> =
            machines.keys().map(|&host| (host, system.layout.name_in_trace(host))).collect();
        let node = |(host, machine)| {
            let (name, address) = (system.name(host), system.address(host));
            engine.call(host, move |engine| engine.network().add_host(host, Some(address)));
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
                    orders: Orders::at_boot(system, host),
                    status: Status::default(),
                    networks: networks(system, host),
                    is_installed: false,
                    had_port: false,
                    was_healthy: false,
                    last_shape: 0,
                    output_bytes: 0,
                    inventory,
                    introduction,
                },
            )
        };
        let mut cluster = Self {
            nodes: machines.into_iter().map(node).collect(),
            system,
            engine,
            surroundings,
            folder,
            cancel: Arc::clone(cancel),
            visit: None,
            starts: SortedMap::new(),
            executions: SortedMap::new(),
            news: Vec::new(),
            seen: Observations { sanitizers: Reports::new(system.sanitizers), ..Observations::default() },
            has_changed: false,
            is_healed: false,
            is_abandoned: false,
            calm_until: Time::ZERO,
            active_faults: Vec::new(),
            cuts: SortedMap::new(),
            control_requests: VecDeque::new(),
            countdowns: SortedMap::new(),
            aim: None,
            survey: None,
            trail: None,
            recovery: Recovery::default(),
            docker: Daemon::new(system),
        };
        cluster.record("origin", &json!({"unix_ns": system.layout.epoch_ns}));
        cluster.record("names", &json!({"names": names}));
        cluster.publish_names_and_ports();
        cluster
    }

    fn publish_names_and_ports(&self) {
        self.hosts().into_iter().for_each(|host| self.apply_networks(host));
        let (all, names) = (self.hosts(), self.surroundings.names.clone());
        let published = self.system.layout.published.clone();
        self.engine.call((), move |engine| {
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
    pub(crate) fn on_disk<T: Clone + Default + 'static, E: From<io::Error>>(
        &self,
        host: u32,
        key: impl Hash,
        action: impl Fn(&Machine, &Files) -> Result<T, E> + 'static,
    ) -> Result<T, E> {
        let machine = self.nodes[&host].machine.clone();
        self.engine.try_call((host, key), move |engine| action(&machine, &machine.files(engine)?))
    }

    pub(crate) fn node(&mut self, host: u32) -> &mut Node {
        self.nodes.get_mut(&host).expect("faults and requests name only the system's hosts")
    }

    pub(crate) fn conditions(&mut self, host: u32) -> &mut Conditions {
        &mut self.node(host).conditions
    }

    pub(crate) fn hosts(&self) -> Vec<u32> {
        self.nodes.keys().copied().collect()
    }

    pub(crate) fn tell(&mut self, news: News) {
        if self.is_abandoned && matches!(news, News::Failed(_) | News::Refuted { .. }) {
            return;
        }
        self.news.push(news);
        self.has_changed = true;
    }

    pub(crate) fn record(&mut self, event: &'static str, fields: &Value) {
        let (now, copy) = (self.engine.now(), fields.clone());
        self.engine.call((event, fields), move |engine| {
            engine.network().record().into_iter().for_each(|record| record.write(now, event, &copy));
        });
    }

    pub(crate) fn begin_recovery(&mut self) {
        self.recovery.begin(self.engine.now());
    }

    /// Call this when a request has succeeded.
    pub(crate) fn note_service(&mut self) {
        self.has_changed |= self.recovery.note_service(self.engine.now());
    }

    pub(crate) fn is_calm(&self) -> bool {
        self.engine.now() < self.calm_until
    }

    /// Whether the process on a host is its server or client, even if that has exited.
    pub(crate) fn is_serving(&self, host: u32) -> bool {
        self.nodes[&host].process.as_ref().is_some_and(|process| process.is_service)
    }

    pub(crate) fn is_running(&self, host: u32) -> bool {
        self.nodes[&host].process.as_ref().is_some_and(|process| process.exit.is_none() && !process.is_killed)
    }

    pub(crate) fn has_open_ports(&self, host: u32) -> bool {
        self.engine.call(host, move |engine| engine.network().has_open_ports(host))
    }

    /// The end of what a host's process has printed to standard output and to standard error.
    pub(crate) fn tails(&self, host: u32) -> Vec<String> {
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
            let (name, calls) = (self.system.name(host), calls.join("\n  "));
            self.seen.failed_calls = Some(format!("The last failed system calls of {name}:\n  {calls}"));
        }
    }

    /// Starts a command that is meant to end, with one more variable if it is given.
    pub(crate) fn start_command(
        &mut self,
        host: u32,
        command: &'a Command,
        variable: Option<(&str, String)>,
    ) -> anyhow::Result<()> {
        self.start(host, std::slice::from_ref(command), false, variable)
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

    /// Sends a line to the client of a server.
    pub(crate) fn write(&mut self, id: u32, mut line: Vec<u8>, is_introduction: bool) {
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
            let events = self.engine.advance(end, self.aim.is_some() || !self.countdowns.is_empty())?;
            if !self.visit_stop()? && events.is_empty() {
                break;
            }
            events.into_iter().try_for_each(|(at, host, event)| self.handle(at, host, event))?;
        }
        Ok(())
    }

    /// Ends the run.
    pub(crate) fn finish(&mut self) -> anyhow::Result<()> {
        self.engine.leave()?;
        self.tell(News::Observed(format!("traffic {}", self.engine.call((), |engine| engine.fingerprint()))));
        self.seen.obstruction =
            (self.system.has_workload() && self.is_obstructed()).then(|| OBSTRUCTION.to_owned());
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

fn networks(system: &System, host: u32) -> Option<Vec<Attachment>> {
    if system.is_spare(host) {
        return Some(Vec::new());
    }
    Some(system.servers.iter().find(|it| it.id == host)?.service.as_ref()?.networks.clone())
}

pub(crate) const CAPTURE: &str = "run.capture";
pub(crate) const FOREVER: Time = Time::from_nanos(u64::MAX);
const OBSTRUCTION: &str = "The test has left a server stopped, paused or cut off, which may be the cause. \
    Beside a workload, undo each action of `ovid-control`.";
const PANICS: [&str; 3] = ["panic:", "fatal error:", "thread '"];
