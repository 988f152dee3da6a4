//! Benchmarks the chat. It measures message delivery between two clients, across clusters and among many
//! concurrent clients. It also measures the chat's overhead over the *bare log*, which is the replicated log
//! without the chat on top.
//!
//! Each run starts a fresh cluster and goes through these phases:
//! 1. One client sends messages to another ([`transfer`]).
//! 2. Many clients each send one message per second ([`crowd`]).
//! 3. Many messages are stored, and the servers' memory use is measured ([`stored`]).
//! 4. One client sends messages to users in several other clusters ([`clusters`]).
//! 5. The load generator of the log benchmark measures the throughput of the chat and of the bare log.

#![expect(clippy::disallowed_methods, reason = "real processes need real time")]

pub(crate) mod archive;
mod clusters;
mod crowd;
pub mod log;
mod pool;
mod stored;
mod transfer;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use ovid_testbed::bench::figures::Figures;
use ovid_testbed::bench::log::cluster::Cluster;
use ovid_testbed::bench::log::{Engine, phase};
use ovid_testbed::bench::report::{Progress, Report, spread};
use ovid_testbed::bench::stats::median;
use ovid_testbed::bench::system::Ports;
use ovid_testbed::bench::verify::MESSAGE_BYTES_MIN;
use ovid_testbed::bench::{Setup, require};
use serde::Serialize;
use serde_json::json;

use self::log::Chat;

/// The options of the benchmark.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Options {
    /// How many servers the cluster has.
    pub servers: usize,
    /// How many times each measurement is repeated.
    pub repeats: usize,
    /// The length of each message, in bytes.
    pub bytes: usize,
    /// The message counts for the client-to-client phase, which runs once with each count.
    pub messages: Vec<u64>,
    /// How many messages a sending client has in flight.
    pub in_flight: usize,
    /// The number of remote clusters in the cross-cluster phase; 0 skips this phase.
    pub clusters: usize,
    /// The number of servers in each remote cluster.
    pub cluster_servers: usize,
    /// The number of messages sent to each remote cluster. Each such cluster has one receiving client.
    pub cluster_messages: u64,
    /// How many clients each send one message per second; 0 skips this phase.
    pub crowd: usize,
    /// How long the `crowd` clients keep sending, in seconds.
    pub crowd_seconds: f64,
    /// How many messages are stored before memory is measured; 0 skips this phase.
    pub stored: u64,
    /// The duration of the comparison between the chat and the bare log, in seconds; 0 skips this phase.
    pub seconds: f64,
    /// The folder for the servers' data.
    pub data: PathBuf,
}

/// Measures the chat.
pub(crate) fn run(options: &Options, ports: Ports) -> (Report, anyhow::Result<()>) {
    let setup =
        Setup { systems: Vec::new(), servers: vec![options.servers], repeats: options.repeats, ports };
    let mut report = Report::new("chat", &setup, json!(options), &["figure", "median (smallest..largest)"]);
    let mut figures = Figures::default();
    let outcome = check(options).and_then(|()| {
        let progress = Progress::new(options.repeats);
        (0..options.repeats).try_for_each(|repeat| {
            let say = |phase: &str| progress.say(phase.to_owned());
            Run { options, ports, repeat }.measure(&mut figures, &say)?;
            progress.step();
            anyhow::Ok(())
        })
    });
    // After an error, still report the results measured so far.
    for figure in &figures.0 {
        report.table.push(vec![figure.name.clone(), spread(&figure.values, figure.decimals)]);
        // Programs select samples by `figure.name`, so a name must not change once it has been released.
        report.samples.push(json!({"figure": figure.name, "values": figure.values}));
    }
    if let (Some(bare), Some(chat)) = (figures.values(BARE), figures.values(SENDING)) {
        let ratio = median(chat) / median(bare);
        report.table.push(vec![
            "a sending client to the bare log: ratio of the medians".into(),
            format!("{ratio:.2}"),
        ]);
    }
    report.note(format!(
        "{} runs; {}-byte messages; {} servers; the servers and the load generator run on this machine; \
         a message is acknowledged only after a majority of servers have synced it to disk (fdatasync)",
        options.repeats, options.bytes, options.servers
    ));
    (report, outcome)
}

fn check(options: &Options) -> anyhow::Result<()> {
    require(options.repeats > 0, "--repeats must be at least 1")?;
    require(
        (1..=9).contains(&options.servers) && (1..=9).contains(&options.cluster_servers),
        "--servers and --cluster-servers must be between 1 and 9",
    )?;
    require(
        (MESSAGE_BYTES_MIN.max(crowd::STAMP_BYTES)..=32 * 1024).contains(&options.bytes),
        format!("--bytes must be between {} and 32768", MESSAGE_BYTES_MIN.max(crowd::STAMP_BYTES)),
    )?;
    require((1..=1024).contains(&options.in_flight), "--in-flight must be between 1 and 1024")?;
    require(options.clusters <= 9, "--clusters must be at most 9")?;
    require(options.crowd <= 5_000, "--crowd must be at most 5000")?;
    require(
        options.data.is_dir(),
        format!("--data must be a folder, but {} is not one", options.data.display()),
    )
}

/// One repetition of all measurements.
struct Run<'a> {
    options: &'a Options,
    ports: Ports,
    repeat: usize,
}

impl Run<'_> {
    fn measure(&self, figures: &mut Figures, say: &dyn Fn(&str)) -> anyhow::Result<()> {
        say("starting the cluster");
        let cluster = self.start(&Engine::from(Chat::default()), self.options.servers, 0)?;
        for &count in &self.options.messages {
            say(&format!("{count} messages from one client to another"));
            let took =
                transfer::measure(&cluster, count, self.options).map_err(|error| cluster.explain(error))?;
            figures.add(
                format!("{count} messages from one client to another, s until all are sent"),
                3,
                took.sent,
            );
            figures.add(format!("{count} messages: s until all are received, too"), 3, took.received);
            figures.add(format!("{count} messages: s until all are acknowledged, too"), 3, took.acknowledged);
        }
        if self.options.crowd > 0 {
            say("many clients, one message per second each");
            let crowd = crowd::measure(&cluster, self.options).map_err(|error| cluster.explain(error))?;
            let name =
                |what: &str| format!("{} clients, a message a second each: {what}", self.options.crowd);
            figures.add(name("p50 ms from send to push"), 2, crowd.p50_ms);
            figures.add(name("p99 ms from send to push"), 2, crowd.p99_ms);
            figures.add(name("messages/s"), 0, crowd.messages_per_s);
            figures.add(name("servers' processor time, % of a core"), 0, crowd.servers_percent);
        }
        if self.options.stored > 0 {
            say("storing many messages");
            stored::fill(&cluster, self.options).map_err(|error| cluster.explain(error))?;
        }
        let what =
            format!("most resident MiB of a server after all these, {} messages stored", self.options.stored);
        figures.add(what, 0, cluster.resident_mib_max());
        drop(cluster);
        if self.options.clusters > 0 {
            self.several_clusters(figures, say)?;
        }
        if self.options.seconds > 0.0 { self.compare_with_bare_log(figures, say) } else { Ok(()) }
    }

    /// Starts a cluster. `place` is the cluster's index, which selects its port range.
    fn start(&self, engine: &Engine, servers: usize, place: usize) -> anyhow::Result<Cluster> {
        let shift = u16::try_from(place * CLUSTER_PORTS)?;
        let ports =
            Ports { master_base: self.ports.master_base + shift, link_base: self.ports.link_base + shift };
        Cluster::start(engine, servers, ports, &self.options.data)
    }

    fn several_clusters(&self, figures: &mut Figures, say: &dyn Fn(&str)) -> anyhow::Result<()> {
        say("several clusters");
        let count = self.options.clusters;
        let servers =
            |place: usize| if place == 0 { self.options.servers } else { self.options.cluster_servers };
        let addresses = |place: usize| -> Vec<String> {
            let base = usize::from(self.ports.master_base) + place * CLUSTER_PORTS;
            (0..servers(place)).map(|id| format!("127.0.0.1:{}", base + id)).collect()
        };
        let clusters = (0..=count).map(|place| {
            let others: BTreeMap<String, Vec<String>> = (0..=count)
                .filter(|&other| other != place)
                .map(|other| (tag(other), addresses(other)))
                .collect();
            self.start(&Engine::from(Chat { tag: tag(place), others }), servers(place), place)
        });
        let clusters = clusters.collect::<anyhow::Result<Vec<Cluster>>>()?;
        let took = clusters::measure(&clusters, self.options).map_err(|error| clusters[0].explain(error))?;
        let name = |what: &str| {
            format!(
                "{} messages to one client on each of {count} other clusters: {what}",
                self.options.cluster_messages
            )
        };
        figures.add(name("s until all are received"), 3, took.received);
        figures.add(name("s until all are acknowledged where they were sent"), 3, took.acknowledged);
        Ok(())
    }

    fn compare_with_bare_log(&self, figures: &mut Figures, say: &dyn Fn(&str)) -> anyhow::Result<()> {
        let mut both = [(BARE, Engine::Ours), (SENDING, Engine::from(Chat::default()))];
        if self.repeat % 2 == 1 {
            both.reverse();
        }
        for (name, engine) in both {
            say(name);
            let cluster = self.start(&engine, self.options.servers, 0)?;
            let leader = cluster.await_leader(Duration::from_secs(30))?;
            let load = (self.options.in_flight, self.options.bytes);
            let phase = phase::measure(&cluster, &[leader], load, self.options.seconds)?;
            figures.add(name, 0, phase.records_per_s);
            phase.add_cost(figures, name);
        }
        Ok(())
    }
}

/// A message text that consists of `number`, padded with zeros to a length of `bytes`.
fn numbered(number: u64, bytes: usize) -> String {
    let digits = number.to_string();
    let mut text = "0".repeat(bytes.saturating_sub(digits.len()));
    text.push_str(&digits);
    text
}

/// The tag (name) of the cluster with index `place`.
fn tag(place: usize) -> String {
    format!("cluster-{place}")
}

/// The distance between the first ports of two clusters.
const CLUSTER_PORTS: usize = 10;
const BARE: &str = "one client of the bare log, records/s";
const SENDING: &str = "one client that sends, messages/s";
