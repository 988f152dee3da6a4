//! The servers and clients of one run in the engine. What they do becomes [`News`] for the workload, and goes
//! to their logs and to the record.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::{Context as _, bail};
use ovid_agent::time::Time;
use ovid_engine::{Engine, Event, Notice, Record, Settings, Stream};
use serde_json::{Value, json};

use crate::file::{CLIENT_HOSTS, CONTROL, Command, System};
use crate::machine::{Machine, Surroundings};

pub(crate) struct Cluster<'a> {
    pub(crate) system: &'a System,
    pub(crate) engine: Engine,
    surroundings: Surroundings,
    folder: PathBuf,
    cancel: Arc<AtomicBool>,
    nodes: BTreeMap<u32, Node<'a>>,
    /// How often each command has been started, by host and line.
    starts: BTreeMap<(u32, usize), u32>,
    pub(crate) news: Vec<News>,
    /// Whether a task may be able to continue.
    pub(crate) has_changed: bool,
    /// For each crash that waits, by its number: its server, the steps left to it, and whether only those
    /// that use the disk count.
    pub(crate) countdowns: BTreeMap<u64, (u32, u64, bool)>,
}

/// A host, which runs one process at a time.
pub(crate) struct Node<'a> {
    pub(crate) name: String,
    pub(crate) machine: Machine,
    pub(crate) process: Option<Process<'a>>,
    pub(crate) starts: u32,
    /// Until when the process may exit: a short command, or a server whose disk was full.
    pub(crate) may_exit_until: Option<Time>,
    pub(crate) is_disk_full: bool,
    pub(crate) is_paused: bool,
    pub(crate) calendar_offset_ms: i64,
}

pub(crate) struct Process<'a> {
    commands: &'a [Command],
    /// The status of the shell.
    pub(crate) exit: Option<ExitStatus>,
    /// The log and the last bytes of standard output and of standard error.
    outputs: [(File, Vec<u8>); 2],
    /// For a client, its incomplete last line.
    line: Option<Vec<u8>>,
}

pub(crate) enum News {
    /// All servers are ready, for the first time or after the faults.
    Ready,
    Unready(String),
    /// A line from the client of this server.
    Line(u32, Vec<u8>),
    Observed(String),
    Fault {
        number: u64,
        is_hit: bool,
        text: String,
    },
    FaultEnded,
    Failed(String),
    /// The run cannot continue, for a reason that is not the system's fault, or because the user has stopped
    /// it.
    Abandoned(Option<String>),
    Notice(Notice, String),
}

impl<'a> Cluster<'a> {
    /// `source` is the snapshot of the user's folder, and `folder` gets the run's files.
    pub(crate) fn new(
        system: &'a System,
        seed: u64,
        [source, folder]: [&Path; 2],
        cancel: &Arc<AtomicBool>,
    ) -> anyhow::Result<Self> {
        fs::create_dir_all(folder.join("logs"))?;
        let folder = folder.canonicalize()?;
        let servers = system.servers.iter().map(|it| (it.id, format!("n{}", it.id)));
        let clients = system.servers.iter().filter(|it| it.client.is_some());
        let clients = clients.map(|it| (CLIENT_HOSTS + it.id, format!("n{}-client", it.id)));
        let names: BTreeMap<_, _> = servers.chain(clients).chain([(CONTROL, "control".to_owned())]).collect();
        let addresses: Vec<_> =
            names.iter().map(|(&host, name)| (name.clone(), system.address(host))).collect();
        let surroundings = Surroundings::new(system, source, &folder, &addresses)?;
        // Real systems have no limit on their wake-ups.
        let engine = Engine::new(Settings { seed, shares_cpu: true, steps_max: u64::MAX });
        let mut record = Record::new(File::create(folder.join("run.capture"))?);
        record.write(Time::ZERO, "origin", &json!({"unix_ns": ovid_engine::EPOCH_NS}));
        record.write(Time::ZERO, "names", &json!({"names": names}));
        engine.network().set_record(record);
        let mut nodes = BTreeMap::new();
        for (host, name) in names {
            engine.network().add_host(host, Some(system.address(host)));
            let machine = Machine::new(&name, system.address(host), &surroundings)?;
            let node = Node {
                name,
                machine,
                process: None,
                starts: 0,
                may_exit_until: None,
                is_disk_full: false,
                is_paused: false,
                calendar_offset_ms: 0,
            };
            nodes.insert(host, node);
        }
        let (starts, news, countdowns) = Default::default();
        Ok(Self {
            system,
            engine,
            surroundings,
            folder,
            cancel: Arc::clone(cancel),
            nodes,
            starts,
            news,
            has_changed: false,
            countdowns,
        })
    }

    pub(crate) fn node(&mut self, host: u32) -> &mut Node<'a> {
        self.nodes.get_mut(&host).expect("faults and requests name only the system's hosts")
    }

    pub(crate) fn hosts(&self) -> Vec<u32> {
        self.nodes.keys().copied().collect()
    }

    pub(crate) fn tell(&mut self, news: News) {
        self.news.push(news);
        self.has_changed = true;
    }

    pub(crate) fn record(&mut self, event: &str, fields: &Value) {
        let now = self.engine.now();
        self.engine.network().record().into_iter().for_each(|record| record.write(now, event, fields));
    }

    /// Whether the process on a host is the server, even if it has exited.
    pub(crate) fn is_serving(&self, host: u32) -> bool {
        let server = self.system.servers.iter().find(|server| server.id == host);
        let process = self.nodes.get(&host).and_then(|node| node.process.as_ref());
        server
            .zip(process)
            .is_some_and(|(server, process)| std::ptr::eq(process.commands, server.run.as_slice()))
    }

    pub(crate) fn is_running(&self, host: u32) -> bool {
        self.nodes[&host].process.as_ref().is_some_and(|process| process.exit.is_none())
    }

    /// The last lines that a host's process has printed, to append to a message.
    pub(crate) fn last_output(&self, host: u32) -> String {
        let mut text = String::new();
        for (_, tail) in self.nodes[&host].process.iter().flat_map(|process| &process.outputs) {
            let tail = String::from_utf8_lossy(tail);
            let lines: Vec<_> = tail.trim().lines().collect();
            // Go and Rust print the cause above a long stack trace.
            let cause = lines.iter().rposition(|line| PANICS.iter().any(|it| line.starts_with(it)));
            let shown = lines.iter().skip(cause.unwrap_or(lines.len().saturating_sub(TAIL_LINES)));
            text.extend(shown.take(TAIL_LINES).flat_map(|line| ["\n    | ", line]));
        }
        text
    }

    /// Starts a server that is not running.
    pub(crate) fn start_server(&mut self, id: u32) -> anyhow::Result<()> {
        self.start(id, &self.system.server(id).run)?;
        let node = self.node(id);
        node.may_exit_until = node.is_disk_full.then_some(FOREVER);
        self.apply_conditions(id);
        Ok(())
    }

    pub(crate) fn start(&mut self, host: u32, commands: &'a [Command]) -> anyhow::Result<()> {
        let mut program = self.nodes[&host].machine.program(commands, &self.surroundings);
        let (is_client, node) =
            (host > CLIENT_HOSTS, self.nodes.get_mut(&host).expect("it has just been read"));
        (node.starts, node.may_exit_until, node.is_paused) = (node.starts + 1, None, false);
        let log =
            |ending| File::create(self.folder.join(format!("logs/{}-{}.{ending}", node.name, node.starts)));
        let outputs = [(log("out")?, Vec::new()), (log("err")?, Vec::new())];
        node.process = Some(Process { commands, exit: None, outputs, line: is_client.then(Vec::new) });
        program.loses_unsynced_writes = self.is_serving(host) && self.system.server(host).can_lose_power();
        (program.is_interactive, program.stall_limit, program.cancel) =
            (is_client, STALL_LIMIT, Arc::clone(&self.cancel));
        for command in commands {
            *self.starts.entry((host, command.line)).or_default() += 1;
        }
        self.engine.start(host, program)?;
        self.record("start", &json!({"server": host}));
        Ok(())
    }

    /// Tells a host's process about its clock and its disk.
    pub(crate) fn apply_conditions(&mut self, host: u32) {
        if let (node, Some(stepper)) = (&self.nodes[&host], self.engine.stepper(host)) {
            stepper.set_calendar_offset(node.calendar_offset_ms * 1_000_000);
            stepper.set_disk_full(node.is_disk_full);
        }
    }

    /// Makes everything that a host has written durable.
    pub(crate) fn sync(&mut self, host: u32) {
        if let Some(stepper) = self.engine.stepper(host) {
            stepper.sync_all();
        }
    }

    /// Kills the process on a host, if there is one, and describes the unsynced changes that are lost.
    pub(crate) fn stop(&mut self, host: u32) -> Vec<String> {
        if self.node(host).process.take().is_none() {
            return Vec::new();
        }
        let losses = self.engine.kill(host);
        self.record("died", &json!({"server": host}));
        self.engine.network().lose_held_data(host);
        self.has_changed = true;
        losses
    }

    /// Replaces the disk of a server that is not running, and reboots its host.
    pub(crate) fn wipe(&mut self, id: u32) -> anyhow::Result<()> {
        self.engine.network().reboot(id);
        self.nodes[&id]
            .machine
            .wipe(&self.surroundings)
            .with_context(|| format!("cannot wipe the disk of n{id}"))
    }

    /// Sends a line to the client of a server.
    pub(crate) fn write(&mut self, id: u32, mut line: Vec<u8>) {
        self.record("sent", &json!({"server": CLIENT_HOSTS + id, "text": String::from_utf8_lossy(&line)}));
        line.push(b'\n');
        self.engine.write(CLIENT_HOSTS + id, &line);
    }

    /// Runs the engine until `end`, or until something has changed.
    pub(crate) fn run_until(&mut self, end: Time) -> anyhow::Result<()> {
        self.engine.set_watching(!self.countdowns.is_empty());
        while !self.has_changed && self.engine.advance(end) {
            while let Some((at, host, event)) = self.engine.take_event() {
                self.handle(at, host, event)?;
            }
        }
        Ok(())
    }

    /// Ends the run, and leaves the servers' files in `files`.
    pub(crate) fn finish(&mut self) -> anyhow::Result<()> {
        self.tell(News::Observed(format!("traffic {}", self.engine.fingerprint())));
        self.record("finish", &json!({}));
        for host in self.hosts() {
            self.sync(host);
            self.stop(host);
        }
        self.engine.network().record().map_or(Ok(()), Record::flush)?;
        fs::create_dir(self.folder.join("files"))?;
        for node in self.system.servers.iter().map(|server| &self.nodes[&server.id]) {
            fs::rename(node.machine.folder(), self.folder.join("files").join(&node.name))?;
        }
        Ok(())
    }

    fn handle(&mut self, at: Time, host: u32, event: Event) -> anyhow::Result<()> {
        let name = &self.nodes[&host].name;
        match event {
            Event::Output(stream, bytes) => self.take_output(at, host, stream, &bytes)?,
            Event::Exited(status) => self.note_exit(host, status)?,
            Event::Notice(notice) => self.tell(News::Notice(notice.clone(), format!("{name} {notice}."))),
            Event::Activity { is_using_disk, .. } => {
                for (server, left, needs_disk) in self.countdowns.values_mut() {
                    *left = left.saturating_sub((*server == host && (is_using_disk || !*needs_disk)).into());
                    self.has_changed |= *left == 0;
                }
            }
            Event::Failed(why) => {
                self.tell(News::Abandoned(Some(format!("{name} cannot continue in virtual time: {why}."))));
            }
            Event::Cancelled => self.tell(News::Abandoned(None)),
            Event::Ended | Event::Flood(_) => {}
        }
        Ok(())
    }

    fn take_output(&mut self, at: Time, host: u32, stream: Stream, bytes: &[u8]) -> anyhow::Result<()> {
        let Some(process) = &mut self.node(host).process else { return Ok(()) };
        let (log, tail) = &mut process.outputs[usize::from(stream == Stream::Error)];
        log.write_all(bytes).context("cannot write a log")?;
        tail.extend(&bytes[bytes.len().saturating_sub(TAIL_BYTES)..]);
        tail.drain(..tail.len().saturating_sub(TAIL_BYTES));
        let Some(partial) = process.line.as_mut().filter(|_| stream == Stream::Out) else {
            let stream = if stream == Stream::Out { "out" } else { "err" };
            let fields = json!({"server": host, "stream": stream, "text": String::from_utf8_lossy(bytes)});
            self.engine.network().record().into_iter().for_each(|record| record.write_output(at, &fields));
            return Ok(());
        };
        let mut lines = Vec::new();
        for piece in bytes.split_inclusive(|&byte| byte == b'\n') {
            partial.extend(piece);
            lines.extend(partial.pop_if(|byte| *byte == b'\n').map(|_| std::mem::take(partial)));
        }
        let (id, is_too_long) = (host - CLIENT_HOSTS, partial.len() > LINE_BYTES_MAX);
        for line in lines {
            self.record("heard", &json!({"server": host, "text": String::from_utf8_lossy(&line)}));
            self.tell(News::Line(id, line));
        }
        if is_too_long {
            self.tell(News::Failed(format!("The client of n{id} wrote more than 64 MiB without a newline.")));
        }
        Ok(())
    }

    fn note_exit(&mut self, host: u32, status: ExitStatus) -> anyhow::Result<()> {
        let (now, output) = (self.engine.now(), self.last_output(host));
        self.has_changed = true;
        let node = self.nodes.get_mut(&host).expect("it has run a program");
        let Some(process) = &mut node.process else { return Ok(()) };
        process.exit = Some(status);
        let first = node.machine.first_exit().map(|(line, code)| (line, ExitStatus::from_raw(code << 8)));
        let (line, status) = first.unwrap_or((process.commands[0].line, status));
        // By these, a shell says that it cannot run a program.
        if matches!(status.code(), Some(126 | 127)) && self.starts.get(&(host, line)) == Some(&1) {
            bail!("the command in line {line} cannot run on {}:{output}", node.name);
        } else if node.may_exit_until.is_none_or(|until| now > until) {
            let who = if host > CLIENT_HOSTS {
                format!("The client of n{}", host - CLIENT_HOSTS)
            } else {
                format!("Server n{host}")
            };
            let how = describe_exit(status);
            self.tell(News::Failed(format!(
                "{who} exited unexpectedly: the command in line {line} gave {how}{output}"
            )));
        }
        Ok(())
    }
}

pub(crate) fn describe_exit(status: ExitStatus) -> String {
    // The text of a signal is "signal: 9 (SIGKILL)".
    let text = status.to_string();
    let signal = text.split_once('(').and_then(|(_, rest)| rest.split(')').next()).unwrap_or(&text);
    status.code().map_or_else(|| format!("killed by {signal}"), |code| format!("exit status {code}"))
}

pub(crate) const FOREVER: Time = Time::from_nanos(u64::MAX);
/// How long a thread may compute before the real clock preempts it.
const STALL_LIMIT: Duration = Duration::from_secs(3);
const LINE_BYTES_MAX: usize = 64 << 20;
const TAIL_BYTES: usize = 8192;
const TAIL_LINES: usize = 5;
const PANICS: [&str; 3] = ["panic:", "fatal error:", "thread '"];
