//! Benchmarks the gossip daemon against Serf: join time, failure detection time, event latency and bandwidth.
//!
//! All members run on this machine in a dedicated network namespace, where member `i` has the address
//! `127.0.0.(i + 1)`. Nothing else uses that namespace's loopback interface, so it counts exactly the bytes
//! that members send each other. Each member's view is read from its log output, which both ovid and Serf
//! write unbuffered.

#![expect(clippy::disallowed_methods, reason = "real processes need real time")]

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use ovid_testbed::bench::groups::{Folder, Group};
use ovid_testbed::bench::namespace::{bytes_sent, ip_of};
use ovid_testbed::bench::report::{Progress, Report, spread};
use ovid_testbed::bench::{Setup, require, wait_for};
use serde_json::json;

/// Benchmark parameters.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub members: Vec<usize>,
    /// How many members to kill, one at a time.
    pub kills: usize,
    /// How many events to publish.
    pub events: usize,
    /// How long to measure the idle cluster's bandwidth and false positives.
    pub idle: Duration,
    /// The Serf executable, if Serf is to be measured too.
    pub serf: Option<PathBuf>,
}

/// The implementation under test.
#[derive(Clone, Debug)]
enum Program {
    Ovid(PathBuf),
    Serf(PathBuf),
}

/// The member processes of one cluster, with their log files.
struct TestCluster {
    program: Program,
    folder: Folder,
    members: Vec<Option<Member>>,
}

struct Member {
    _group: Group,
    log: File,
    text: String,
}

/// The measurements of one run.
#[derive(Debug, Default)]
struct Sample {
    /// The time until all members had joined, in seconds.
    joined: f64,
    bytes_per_second: f64,
    /// For each kill, the time until all members had detected it, in seconds.
    detected: Vec<f64>,
    /// For each event, the time until all members had received it, in milliseconds.
    spread: Vec<f64>,
    false_deaths: usize,
}

/// How long members may take to notice a join, an event or a failure.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The delay between starting one member and the next.
const START_INTERVAL: Duration = Duration::from_millis(10);
/// Serf's first push/pull state sync happens after 30 s. The benchmark waits this long before it measures the
/// idle bandwidth, so that this sync is not counted.
const WARM_UP: Duration = Duration::from_secs(35);
/// The cluster's encryption key, in base64.
const KEY: &str = "b3ZpZCBiZW5jaCBnb3NzaXAga2V5IG9mIDMyIGJ5dGU=";

/// Measures each cluster size, first with ovid and then with Serf.
pub(crate) fn run(options: &Options, setup: &Setup) -> (Report, anyhow::Result<()>) {
    let head = [
        "members",
        "program",
        "time to join (s)",
        "bytes/s per member",
        "failure detection (s)",
        "event delivery (ms)",
        "false positives",
    ];
    let facts = json!({"members": options.members, "kills": options.kills, "events": options.events});
    let mut report = Report::new("gossip", setup, facts, &head);
    let outcome = measure_all(options, &mut report);
    (report, outcome)
}

fn measure_all(options: &Options, report: &mut Report) -> anyhow::Result<()> {
    let mut programs = vec![Program::Ovid(std::env::current_exe()?)];
    programs.extend(options.serf.clone().map(Program::Serf));
    let progress = Progress::new(options.members.len() * programs.len());
    for &members in &options.members {
        require(members >= options.kills + 2, "at least two members must survive the last kill")?;
        require(members < 250, "the benchmark supports at most 249 members")?;
        for program in &programs {
            progress.say(format!("{members} members, {}", program.name()));
            let sample = measure(program, members, options)?;
            report.table.push(vec![
                members.to_string(),
                program.name().to_owned(),
                format!("{:.2}", sample.joined),
                format!("{:.0}", sample.bytes_per_second),
                spread(&sample.detected, 1),
                spread(&sample.spread, 0),
                sample.false_deaths.to_string(),
            ]);
            report.samples.push(json!({
                "members": members, "program": program.name(), "joined_s": sample.joined,
                "bytes_a_second": sample.bytes_per_second, "detected_s": sample.detected,
                "spread_ms": sample.spread, "false_deaths": sample.false_deaths,
            }));
            progress.step();
        }
    }
    let idle = options.idle.as_secs();
    report.note(format!(
        "The time to join runs from the start of the second member until the first lists all members. \
         Bandwidth (IP bytes sent) and false positives are measured while the cluster is idle for {idle} s. \
         Detection and delivery are timed until all members are informed. Delivery is timed from the start \
         of the command that publishes the event."
    ));
    Ok(())
}

fn measure(program: &Program, count: usize, options: &Options) -> anyhow::Result<Sample> {
    let mut cluster = TestCluster::new(program, count)?;
    let mut sample = Sample::default();
    cluster.start(0)?;
    thread::sleep(Duration::from_secs(1));
    let begun = Instant::now();
    for member in 1..count {
        cluster.start(member)?;
        thread::sleep(START_INTERVAL);
    }
    cluster.wait("members", |cluster| {
        let (pattern, own) = cluster.program.joined();
        Ok(cluster.count(0, pattern)? + own >= count)
    })?;
    sample.joined = begun.elapsed().as_secs_f64();
    thread::sleep(WARM_UP);
    let (bytes, begun) = (bytes_sent()?, Instant::now());
    thread::sleep(options.idle);
    let members = u32::try_from(count).expect("few");
    sample.bytes_per_second =
        f64::from(u32::try_from(bytes_sent()? - bytes)?) / begun.elapsed().as_secs_f64() / f64::from(members);
    for member in 0..count {
        sample.false_deaths += cluster.count(member, cluster.program.failed())?;
    }
    for event in 0..options.events {
        let name = format!("event{event}");
        let begun = Instant::now();
        cluster.publish(&name)?;
        let pattern = cluster.program.event(&name);
        cluster.wait("event", |cluster| cluster.all(&pattern))?;
        sample.spread.push(begun.elapsed().as_secs_f64() * 1e3);
    }
    for victim in (count - options.kills..count).rev() {
        let begun = Instant::now();
        cluster.members[victim] = None;
        let pattern = format!("{}m{victim}", cluster.program.failed());
        cluster.wait("death", |cluster| cluster.all(&pattern))?;
        sample.detected.push(begun.elapsed().as_secs_f64());
        thread::sleep(Duration::from_secs(2));
    }
    Ok(sample)
}

impl Program {
    fn name(&self) -> &'static str {
        match self {
            Self::Ovid(_) => "ovid",
            Self::Serf(_) => "serf",
        }
    }

    /// The command that starts a member. Every member except member 0 joins through member 0.
    fn member(&self, member: usize, folder: &Path) -> Command {
        let (ip, name) = (ip_of(member), format!("m{member}"));
        let join = (member > 0).then(|| ["--join".to_owned(), ip_of(0)]);
        let mut command;
        match self {
            Self::Ovid(program) => {
                command = Command::new(program);
                command.args(["gossip", "serve", "-v", "--key", KEY, "--name", &name, "--bind", &ip]);
                command.args(["--http", &format!("{ip}:8080"), "--dns", &format!("{ip}:8600")]);
                command.arg("--data").arg(folder.join(&name)).args(join.into_iter().flatten());
            }
            Self::Serf(program) => {
                command = Command::new(program);
                command.args([
                    "agent",
                    "-node",
                    &name,
                    "-bind",
                    &format!("{ip}:7946"),
                    "-rpc-addr",
                    &format!("{ip}:7373"),
                ]);
                command.args(join.into_iter().flatten().map(|word| word.replace("--", "-")));
            }
        }
        command
    }

    fn publish(&self, name: &str) -> Command {
        match self {
            Self::Ovid(program) => {
                let mut command = Command::new(program);
                command.args(["gossip", "event", "--http", &format!("{}:8080", ip_of(0)), name, "x"]);
                command
            }
            Self::Serf(program) => {
                let mut command = Command::new(program);
                command.args([
                    "event",
                    "-rpc-addr",
                    &format!("{}:7373", ip_of(0)),
                    "-coalesce=false",
                    name,
                    "x",
                ]);
                command
            }
        }
    }

    /// Returns the log text that marks a join, and the number of members whose join is not logged. That
    /// number is 1 for ovid, because an ovid member does not log its own join.
    fn joined(&self) -> (&'static str, usize) {
        match self {
            Self::Ovid(_) => ("member joined name=m", 1),
            Self::Serf(_) => ("EventMemberJoin: m", 0),
        }
    }

    /// The log text that precedes the name of a failed member.
    fn failed(&self) -> &'static str {
        match self {
            Self::Ovid(_) => "member failed name=",
            Self::Serf(_) => "EventMemberFailed: ",
        }
    }

    fn event(&self, name: &str) -> String {
        match self {
            Self::Ovid(_) => format!("gossip: event name={name}"),
            Self::Serf(_) => format!("user-event: {name}"),
        }
    }
}

impl TestCluster {
    fn new(program: &Program, count: usize) -> anyhow::Result<Self> {
        let folder = Folder::create_in(&std::env::temp_dir(), "ovid-bench-gossip")?;
        Ok(Self { program: program.clone(), folder, members: (0..count).map(|_| None).collect() })
    }

    fn start(&mut self, member: usize) -> anyhow::Result<()> {
        let path = self.folder.path().join(format!("m{member}.log"));
        let output = File::create(&path)?;
        let mut command = self.program.member(member, self.folder.path());
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        let group = Group::start(&mut command)?;
        self.members[member] = Some(Member { _group: group, log: File::open(path)?, text: String::new() });
        Ok(())
    }

    fn publish(&self, name: &str) -> anyhow::Result<()> {
        let output = self.program.publish(name).output()?;
        require(
            output.status.success(),
            format!("cannot publish the event: {}", String::from_utf8_lossy(&output.stderr)),
        )
    }

    /// How many times `pattern` appears in a member's log.
    fn count(&mut self, member: usize, pattern: &str) -> anyhow::Result<usize> {
        let Some(member) = &mut self.members[member] else { return Ok(0) };
        let mut new = Vec::new();
        member.log.read_to_end(&mut new)?;
        member.text.push_str(&String::from_utf8_lossy(&new));
        Ok(member.text.matches(pattern).count())
    }

    /// Whether `pattern` appears in the log of every running member.
    fn all(&mut self, pattern: &str) -> anyhow::Result<bool> {
        for member in 0..self.members.len() {
            if self.members[member].is_some() && self.count(member, pattern)? == 0 {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn wait(
        &mut self,
        what: &str,
        mut holds: impl FnMut(&mut Self) -> anyhow::Result<bool>,
    ) -> anyhow::Result<()> {
        let what = format!("all members of {} to notice the {what}", self.program.name());
        wait_for(&what, WAIT_TIMEOUT, POLL_INTERVAL, || holds(self))
    }
}
