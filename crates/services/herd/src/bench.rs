//! Benchmarks Herd, the serverless group chat: message latency, the catch-up time of a new node, and the cost
//! of following many groups. The latency can be compared with an IRC server's.
//!
//! All nodes run on this machine in a dedicated network namespace, each with its own address. The users are
//! IRC clients, so the same workload can run against an IRC server.

#![expect(clippy::disallowed_methods, reason = "real processes need real time")]

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use bytes::Bytes;
use ovid_grid::http::request;
use ovid_testbed::bench::groups::{Folder, Group, start_quietly};
use ovid_testbed::bench::namespace::{bytes_sent, ip_of};
use ovid_testbed::bench::report::{Progress, Report, milliseconds, spread};
use ovid_testbed::bench::stats::{as_f64, median, percentile, sorted};
use ovid_testbed::bench::usage::Usage;
use ovid_testbed::bench::{Setup, require, wait_for};
use serde_json::json;

use self::people::Person;
use crate::groups::console::Answer;

mod people;

/// The parameters of the benchmark.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub nodes: Vec<usize>,
    /// The number of messages that one user sends to the others. `rate` is in messages per second.
    pub messages: usize,
    pub rate: u32,
    /// How many messages a new node has to fetch.
    pub history: usize,
    /// How many groups one node follows.
    pub groups: usize,
    /// How long the traffic of idle nodes is measured.
    pub idle: Duration,
    /// The ngIRCd executable to compare with.
    pub ngircd: Option<PathBuf>,
}

/// The running nodes and their data directory.
struct Nodes {
    program: PathBuf,
    folder: Folder,
    groups: Vec<Group>,
}

/// The chat group that the measurements use.
const GROUP: &str = "bench";
/// The timeout whenever the benchmark waits for a node.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(10);
/// How long nodes need to become idle. They are busy right after they start, because they look for peers more
/// often and publish their groups.
const SETTLE: Duration = Duration::from_secs(60);
/// The number of groups per JOIN command, since an IRC line is limited to 512 bytes.
const GROUPS_PER_JOIN: usize = 40;
/// The number of users who write the history that a new node fetches. One user is not enough, because a node
/// limits how much of the history one author can fill.
const AUTHORS: usize = 4;

/// Runs all measurements, one after the other.
pub(crate) fn run(options: &Options, setup: &Setup) -> (Report, anyhow::Result<()>) {
    let head = ["", "people", "first message ms", "median ms", "p99 ms", "slowest ms", "idle B/s per node"];
    let facts = json!({
        "nodes": options.nodes, "messages": options.messages, "rate": options.rate, "history": options.history, "groups": options.groups,
    });
    let mut report = Report::new("herd", setup, facts, &head);
    let outcome = measure_all(options, &mut report);
    (report, outcome)
}

fn measure_all(options: &Options, report: &mut Report) -> anyhow::Result<()> {
    let sizes = options.nodes.len();
    let progress = Progress::new(sizes * (1 + usize::from(options.ngircd.is_some())) + 2);
    for &count in &options.nodes {
        require((2..=100).contains(&count), "the number of nodes must be between 2 and 100")?;
        progress.say(format!("{count} nodes"));
        let mut nodes = Nodes::new()?;
        for node in 0..count {
            nodes.start(node)?;
        }
        let addresses: Vec<String> = (0..count).map(|node| format!("{}:6667", ip_of(node))).collect();
        let delays = talk(&addresses, options)?;
        thread::sleep(SETTLE);
        let (bytes, begun) = (bytes_sent()?, Instant::now());
        thread::sleep(options.idle);
        let bytes = as_f64(bytes_sent()? - bytes) / begun.elapsed().as_secs_f64() / as_f64(count as u64);
        delays.add_to(report, "ovid herd", count, Some(bytes));
        progress.step();
        if let Some(program) = &options.ngircd {
            progress.say(format!("{count} users on one ngIRCd"));
            let folder = Folder::create_in(&std::env::temp_dir(), "ovid-bench-ngircd")?;
            let _server = start_ngircd(program, folder.path())?;
            let addresses = vec![format!("{}:6667", ip_of(0)); count];
            talk(&addresses, options)?.add_to(report, "ngIRCd", count, None);
            progress.step();
        }
    }
    progress.say(format!("a new node fetches {} messages", options.history));
    report.note(catch_up(options.history)?);
    progress.step();
    progress.say(format!("a node follows {} groups", options.groups));
    report.note(follow_many(options)?);
    progress.step();
    Ok(())
}

/// Delivery latencies in milliseconds, from the sending of a message to its arrival at a reader. `first` is
/// the first message's latency to its slowest reader. `later` has one value per reader for every later
/// message.
struct Delays {
    first: f64,
    later: Vec<f64>,
}

impl Delays {
    fn add_to(&self, report: &mut Report, program: &str, people: usize, bytes: Option<f64>) {
        let later = sorted(&self.later);
        let last = later.last().copied().unwrap_or(f64::NAN);
        report.table.push(vec![
            program.to_owned(),
            people.to_string(),
            format!("{:.0}", self.first),
            format!("{:.1}", median(&later)),
            format!("{:.1}", percentile(&later, 99.0)),
            format!("{last:.0}"),
            bytes.map_or_else(String::new, |bytes| format!("{bytes:.0}")),
        ]);
        report.samples.push(json!({
            "program": program, "people": people, "first_ms": self.first, "delays_ms": self.later, "bytes_a_second": bytes,
        }));
    }
}

/// Connects one user to each address. The first user starts sending as soon as all have joined.
fn talk(addresses: &[String], options: &Options) -> anyhow::Result<Delays> {
    let mut people = Vec::new();
    for (number, address) in addresses.iter().enumerate() {
        people.push(Person::join(address, &format!("p{number}"), GROUP)?);
    }
    let (writer, readers) = people.split_first_mut().context("no user is connected")?;
    writer.wait_for_people(GROUP, addresses.len(), WAIT_TIMEOUT)?;
    let pause = Duration::from_secs(1) / options.rate.max(1);
    let mut delays = Vec::new();
    for number in 0..=options.messages {
        let text = format!("message {number}");
        let sent = Instant::now();
        writer.say(GROUP, &text)?;
        for reader in &mut *readers {
            let arrived_at = reader.wait_for(&text, WAIT_TIMEOUT)?;
            delays.push(milliseconds(arrived_at.saturating_duration_since(sent)));
        }
        thread::sleep(pause.saturating_sub(sent.elapsed()));
    }
    let later = delays.split_off(readers.len());
    Ok(Delays { first: delays.into_iter().fold(0.0, f64::max), later })
}

/// Has several users write a history, then measures how long a new node takes to fetch all of it.
fn catch_up(history: usize) -> anyhow::Result<String> {
    let mut times = Vec::new();
    for _ in 0..3 {
        let mut nodes = Nodes::new()?;
        for node in 0..AUTHORS {
            nodes.start(node)?;
            command(node, &format!("follow {GROUP}"))?;
        }
        for number in 0..history {
            command(number % AUTHORS, &format!("say {GROUP} message {number}"))?;
        }
        wait("all nodes to receive all messages", || {
            Ok((0..AUTHORS).all(|node| messages(node).is_ok_and(|count| count >= history)))
        })?;
        let begun = Instant::now();
        nodes.start(AUTHORS)?;
        command(AUTHORS, &format!("follow {GROUP}"))?;
        wait("the new node to have all messages", || Ok(messages(AUTHORS)? >= history))?;
        times.push(begun.elapsed().as_secs_f64());
    }
    Ok(format!("a new node fetches a history of {history} messages in {} s", spread(&times, 1)))
}

/// Measures the resource use of a node that follows many groups, in a network of three nodes.
fn follow_many(options: &Options) -> anyhow::Result<String> {
    let mut nodes = Nodes::new()?;
    for node in 0..3 {
        nodes.start(node)?;
    }
    let many = nodes.groups[0].pgid();
    let before = Usage::of_groups(&[many])?;
    let begun = Instant::now();
    let names: Vec<String> = (0..options.groups).map(|number| format!("g{number}")).collect();
    let mut person = Person::connect(&format!("{}:6667", ip_of(0)), "many")?;
    for names in names.chunks(GROUPS_PER_JOIN) {
        person.join_all(names, WAIT_TIMEOUT)?;
    }
    let followed = begun.elapsed().as_secs_f64();
    drop(person);
    thread::sleep(SETTLE);
    let (early, bytes) = (Usage::of_groups(&[many])?, bytes_sent()?);
    thread::sleep(options.idle);
    let (late, bytes) = (Usage::of_groups(&[many])?, bytes_sent()? - bytes);
    let seconds = options.idle.as_secs_f64();
    Ok(format!(
        "a node with {} groups, created in {followed:.1} s, uses {} MiB of memory ({} MiB without \
         groups); while idle, it uses {:.1} % of a core, and all three nodes together send {:.1} KiB/s",
        options.groups,
        late.resident_kib >> 10,
        before.resident_kib >> 10,
        as_f64(late.cpu_ns - early.cpu_ns) / 1e7 / seconds,
        as_f64(bytes) / 1024.0 / seconds,
    ))
}

impl Nodes {
    fn new() -> anyhow::Result<Self> {
        let folder = Folder::create_in(&std::env::temp_dir(), "ovid-bench-herd")?;
        Ok(Self { program: std::env::current_exe()?, folder, groups: Vec::new() })
    }

    /// Starts a node that joins through node 0, and waits until it responds.
    fn start(&mut self, node: usize) -> anyhow::Result<()> {
        let ip = ip_of(node);
        let log = File::create(self.folder.path().join(format!("{node}.log")))?;
        let mut command = Command::new(&self.program);
        command.args([
            "herd",
            "--listen",
            &ip,
            "--irc",
            &format!("{ip}:6667"),
            "--http",
            &format!("{ip}:8080"),
        ]);
        command
            .args(["--nick", &format!("n{node}"), "--data"])
            .arg(self.folder.path().join(node.to_string()));
        if node > 0 {
            command.args(["--join", &ip_of(0)]);
        }
        self.groups.push(start_quietly(&mut command, log)?);
        wait("the node to answer", || Ok(self::command(node, "groups").is_ok()))
    }
}

fn command(node: usize, line: &str) -> anyhow::Result<Answer> {
    let at = format!("{}:8080", ip_of(node)).parse()?;
    let answer = request(at, "POST", "/v1/command", Bytes::copy_from_slice(line.as_bytes()), WAIT_TIMEOUT);
    match serde_json::from_slice(&answer.map_err(|error| anyhow::anyhow!("{error}"))?)? {
        Answer::Error(why) => bail!("{line}: {why}"),
        answer => Ok(answer),
    }
}

/// The number of messages that a node has in the benchmark's group.
fn messages(node: usize) -> anyhow::Result<usize> {
    let Answer::Groups(groups) = command(node, "groups")? else { bail!("expected groups") };
    Ok(groups.iter().find(|group| group.name == GROUP).map_or(0, |group| group.messages))
}

fn start_ngircd(program: &Path, folder: &Path) -> anyhow::Result<Group> {
    let file = folder.join("ngircd.conf");
    let ip = ip_of(0);
    let text = format!(
        "[Global]\nName = irc.example.net\nListen = {ip}\nPorts = 6667\nPidFile = {}\n[Limits]\nMaxConnectionsIP = 0\nMaxPenaltyTime = 0\n\
         [Options]\nDNS = no\nIdent = no\nPAM = no\n",
        folder.join("ngircd.pid").display()
    );
    fs::write(&file, text)?;
    let group =
        start_quietly(Command::new(program).args(["--nodaemon", "--config"]).arg(&file), Stdio::null())?;
    wait("ngIRCd to answer", || Ok(std::net::TcpStream::connect((ip.as_str(), 6667)).is_ok()))?;
    Ok(group)
}

fn wait(what: &str, holds: impl FnMut() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    wait_for(what, WAIT_TIMEOUT, POLL, holds)
}
