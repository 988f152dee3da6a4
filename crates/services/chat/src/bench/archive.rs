//! Benchmarks the chat's archive in Postgres. It measures the lag from a message's acknowledgement until the
//! message is visible in the database, the throughput of archiving a backlog, and the latency of searches.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use std::{env, process, thread};

use anyhow::{anyhow, bail, ensure};
use ovid_agent::{Database, SqlStatement, SqlTransaction, SqlValue};
use ovid_server::reactor::SqlConnection;
use ovid_testbed::bench::log::Engine;
use ovid_testbed::bench::log::cluster::Cluster;
use ovid_testbed::bench::report::{Progress, Report};
use ovid_testbed::bench::stats::{as_f64, median, percentile, sorted};
use ovid_testbed::bench::system::Ports;
use ovid_testbed::bench::{Setup, require};
use serde::Serialize;
use serde_json::json;

use super::log::{Chat, post};
use super::pool::{ClientPool, Received, accepted};
use crate::proto::{Route, SearchRequest, route};

/// The options of the benchmark.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Options {
    /// Messages per second while the lag is measured.
    pub rate: u32,
    /// How long the lag is measured, in seconds.
    pub seconds: u32,
    /// How many messages are sent at full speed after the lag has been measured.
    pub burst: u32,
}

/// Measures a three-server chat cluster that archives to the database at `url`. Afterwards, deletes the rows
/// that the run added to the database.
pub(crate) fn run(url: &str, options: &Options, ports: Ports) -> (Report, anyhow::Result<()>) {
    let setup = Setup { systems: Vec::new(), servers: vec![SERVERS], repeats: 1, ports };
    let mut report = Report::new("archive", &setup, json!(options), &["figure", "value"]);
    let outcome = Observer::connect(url).and_then(|mut observer| {
        require(
            options.rate.min(options.seconds).min(options.burst) > 0,
            "--rate, --seconds and --burst must be at least 1",
        )?;
        let engine = Engine::from(Chat { tag: observer.tag.clone(), others: BTreeMap::new() });
        let cluster = Cluster::start_with(&engine, SERVERS, ports, &env::temp_dir(), &[("archive", url)])?;
        let figures = measure(&cluster, &mut observer, options).map_err(|error| cluster.explain(error));
        drop(cluster);
        let deleted = observer.query("DELETE FROM ovid_chat.logs WHERE tag = $1");
        for (name, value) in figures? {
            report.samples.push(json!({"figure": name, "values": [value]}));
            report.table.push(vec![name, format!("{value:.0}")]);
        }
        deleted.map(drop)
    });
    report.note(format!(
        "{SERVERS} servers; messages of 12 words in {RECEIVERS} conversations; the database is polled every {POLL:?}"
    ));
    (report, outcome)
}

fn measure(
    cluster: &Cluster,
    observer: &mut Observer,
    options: &Options,
) -> anyhow::Result<Vec<(String, f64)>> {
    let Options { rate, seconds, burst } = *options;
    let progress = Progress::new(3);
    for user in 0..RECEIVERS {
        ClientPool::new()?.add_client(cluster, 0, &format!("absent-{user}"))?;
    }
    let mut sender = Sender { pool: ClientPool::new()?, posted: 0 };
    sender.pool.add_client(cluster, 0, "writer")?;
    sender.send(RECEIVERS, f64::MAX)?;
    observer.watch(sender.posted)?;

    progress.say("a steady load".to_owned());
    let (before, count) = (sender.posted, u64::from(rate) * u64::from(seconds));
    let (acknowledged, seen) = thread::scope(|scope| {
        let seen = scope.spawn(|| observer.watch(before + count));
        (sender.send(count, rate.into()), seen.join().expect("the observer does not panic"))
    });
    let (acknowledged, seen) = (acknowledged?, seen?);
    let lag_ms = |(number, at): (u64, Instant)| {
        let (_, seen_at) = seen[seen.partition_point(|(upto, _)| *upto < number)];
        seen_at.saturating_duration_since(at).as_secs_f64() * 1e3
    };
    let lags = sorted(&(before + 1..).zip(acknowledged).map(lag_ms).collect::<Vec<_>>());
    let lag = |(name, percent)| (format!("lag at {rate} messages/s: {name} ms"), percentile(&lags, percent));
    let mut figures = Vec::from([("p50", 50.0), ("p99", 99.0), ("largest", 100.0)].map(lag));
    progress.step();

    progress.say("a burst".to_owned());
    let begin = Instant::now();
    let speed = |what| {
        (format!("{burst} messages at once: {what}/s"), f64::from(burst) / begin.elapsed().as_secs_f64())
    };
    sender.send(burst.into(), f64::MAX)?;
    figures.push(speed("acknowledged"));
    observer.watch(sender.posted)?;
    figures.push(speed("archived"));
    progress.step();

    progress.say("searches".to_owned());
    for (name, words) in [("the oldest", "number1x"), ("each", "writer")] {
        let times = (0..5).map(|_| sender.search_ms(words)).collect::<anyhow::Result<Vec<_>>>()?;
        figures
            .push((format!("search for a word in {name} of {} messages: ms", sender.posted), median(&times)));
    }
    progress.step();
    Ok(figures)
}

/// The client that sends to all recipients in round-robin order.
struct Sender {
    pool: ClientPool,
    posted: u64,
}

impl Sender {
    /// Sends `count` messages at `rate` per second, and returns the time of each acknowledgement.
    fn send(&mut self, count: u64, rate: f64) -> anyhow::Result<Vec<Instant>> {
        let (begin, mut sent, mut acknowledged) = (Instant::now(), 0, Vec::new());
        while (acknowledged.len() as u64) < count {
            let allowed = count.min(acknowledged.len() as u64 + IN_FLIGHT);
            while sent < allowed && as_f64(sent) / rate <= begin.elapsed().as_secs_f64() {
                let to = format!("absent-{}", self.posted % RECEIVERS);
                sent += 1;
                self.posted += 1;
                let words: Vec<_> =
                    (1..12).map(|word| format!("w{}", self.posted * word * 7919 % 20_011)).collect();
                let text = format!("number{}x {}", self.posted, words.join(" "));
                post(&mut self.pool.clients[0].out, self.posted, "writer", &to, &text);
            }
            self.pool.turn(Duration::from_millis(1), &mut |Received { route, .. }| {
                acknowledged.extend(accepted(route)?.map(|_| Instant::now()));
                Ok(())
            })?;
        }
        Ok(acknowledged)
    }

    fn search_ms(&mut self, words: &str) -> anyhow::Result<f64> {
        let search = Some(SearchRequest { words: words.to_owned(), ..SearchRequest::default() });
        let (begin, mut has_found) = (Instant::now(), false);
        self.pool.ask_until(0, &Route { id: -1, search, ..Route::default() }, &mut |answer| {
            has_found = matches!(&answer.payload, Some(route::Payload::MessagesResponse(found)) if !found.messages.is_empty());
            true
        })?;
        ensure!(has_found, "the search for {words} found nothing");
        Ok(begin.elapsed().as_secs_f64() * 1e3)
    }
}

/// Polls the database as an external program would.
struct Observer {
    database: Database,
    connection: SqlConnection,
    tag: String,
}

impl Observer {
    fn connect(url: &str) -> anyhow::Result<Self> {
        let database =
            ovid_server::config::database::check(url).map_err(|what| anyhow!("--database: {what}"))?;
        let tag = format!("bench-{}-{}", process::id(), jiff::Timestamp::now().as_millisecond());
        let mut observer = Self { database, connection: SqlConnection::default(), tag };
        observer.query("SELECT $1::text")?;
        Ok(observer)
    }

    fn query(&mut self, text: &'static str) -> anyhow::Result<Vec<SqlValue>> {
        let statements = vec![SqlStatement::new(text, [SqlValue::Text(self.tag.clone())])];
        let transaction = SqlTransaction {
            database: self.database.clone(),
            statements,
            read_only: false,
            time_max: DATABASE_TIMEOUT,
        };
        Ok(self.connection.run(&transaction)?.concat())
    }

    /// Waits until the first `count` messages are archived. Returns the progress as pairs `(n, time)`, where
    /// `time` is when the first `n` messages were seen in the database.
    fn watch(&mut self, count: u64) -> anyhow::Result<Vec<(u64, Instant)>> {
        let mut seen = vec![(0, Instant::now())];
        while let Some(&(before, at)) = seen.last().filter(|(upto, _)| *upto < count) {
            thread::sleep(POLL);
            // The tables may not exist yet.
            let ends = self.query(ENDS);
            let end = |receiver: usize| match ends.as_ref().ok().and_then(|ends| ends.get(receiver)) {
                Some(SqlValue::Number(end)) => end.cast_unsigned(),
                _ => 0,
            };
            let upto =
                (0..RECEIVERS).enumerate().map(|(index, receiver)| end(index) * RECEIVERS + receiver).min();
            if let Some(upto) = upto.filter(|upto| *upto > before) {
                seen.push((upto, Instant::now()));
            } else if at.elapsed() > DATABASE_TIMEOUT {
                ends?;
                bail!("the archive is stuck at {before} of {count} messages");
            }
        }
        Ok(seen)
    }
}

/// Selects the number of the last archived message in each of the sender's conversations.
const ENDS: &str = "
    SELECT (SELECT coalesce(max(number), 0) FROM ovid_chat.messages WHERE log = m.log AND conversation = m.conversation)
    FROM ovid_chat.logs l JOIN ovid_chat.users u ON u.log = l.id
    JOIN ovid_chat.members m ON (m.log, m.user_id) = (u.log, u.id)
    WHERE tag = $1 AND name = 'writer' ORDER BY m.conversation";
const SERVERS: usize = 3;
const RECEIVERS: u64 = 100;
const IN_FLIGHT: u64 = 1000;
const POLL: Duration = Duration::from_millis(10);
const DATABASE_TIMEOUT: Duration = Duration::from_secs(60);
