//! The throughput benchmark. The load generator connects to every server as its *master* (the client that
//! sends commands), and pipelines broadcasts until every server has every message.
//!
//! A *delivery* is one message entering one server's message log. The measured time runs from the first byte
//! written to a master port until the last server is known to have all messages. Afterwards, every log is
//! read and verified.

use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context;
use serde::Serialize;
use serde_json::json;

use super::feed::{feed, own_cpu};
use super::fleet::Fleet;
use super::groups::start_quietly;
use super::master::{ANSWER_LIMIT, Master};
use super::report::{Progress, Report, spread};
use super::sample::{Cell, Run};
use super::stats::{as_f64, median};
use super::system::{Ports, System};
use super::usage::Usage;
use super::verify::{Expected, MESSAGE_BYTES_MIN, MESSAGES_MAX, push_message};
use super::{Setup, nats, require};

/// The target duration of a run. A run is shorter if the message logs would otherwise exceed their size
/// limit.
const RUN_SECONDS: f64 = 1.0;
const STATUS_INTERVAL: Duration = Duration::from_millis(2);
const FIRST_DELIVERIES: u64 = 30_000;
/// If the load generator's headroom is below this factor, the generator may be the bottleneck. The headroom
/// is its rate when writing to a sink, divided by its rate when writing to the servers.
const HEADROOM_MIN: f64 = 2.0;

/// The benchmark's options.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Options {
    /// The message sizes to measure.
    pub bytes: Vec<usize>,
    /// How many messages each sender sends. Calibrated automatically if `None`.
    pub messages: Option<u64>,
    /// Whether only server 0's master sends.
    pub one_sender: bool,
    /// The maximum total size of all servers' message logs.
    pub log_bytes_max: u64,
}

/// Measures the systems in `setup` side by side.
pub(crate) fn run(setup: &Setup, options: &Options) -> (Report, anyhow::Result<()>) {
    let head = [
        "bytes",
        "servers",
        "system",
        "messages",
        "million deliveries/s",
        "ratio",
        "CPU ns/delivery",
        "generator CPU",
        "generator headroom",
    ];
    let mut report = Report::new("broadcast", setup, json!(options), &head);
    let outcome = check_options(setup, options).and_then(|()| measure_all(setup, options, &mut report));
    (report, outcome)
}

fn measure_all(setup: &Setup, options: &Options, report: &mut Report) -> anyhow::Result<()> {
    let cells: Vec<Cell> = options
        .bytes
        .iter()
        .flat_map(|&bytes| setup.servers.iter().map(move |&n| (bytes, n)))
        .map(|(bytes, n)| {
            let senders = if options.one_sender { 1 } else { n };
            Cell { bytes, n, senders, log_bytes_max: options.log_bytes_max }
        })
        .collect();
    let progress = Progress::new(cells.len() * setup.systems.len() * (setup.repeats + 1));
    for cell in cells {
        measure_cell(setup, options, cell, &progress, report)?;
    }
    Ok(())
}

fn check_options(setup: &Setup, options: &Options) -> anyhow::Result<()> {
    require(
        options.bytes.iter().all(|&bytes| bytes >= MESSAGE_BYTES_MIN),
        format!(
            "messages of fewer than {MESSAGE_BYTES_MIN} bytes cannot be distinguished; choose a larger \
             --bytes"
        ),
    )?;
    require(
        (1..=MESSAGES_MAX).contains(&options.messages.unwrap_or(1)),
        format!("--messages must be between 1 and {MESSAGES_MAX}"),
    )?;
    require(
        setup.servers.iter().all(|&n| n >= 1),
        "a grid has at least one server; --servers must be at least 1",
    )
}

fn measure_cell(
    setup: &Setup,
    options: &Options,
    cell: Cell,
    progress: &Progress,
    report: &mut Report,
) -> anyhow::Result<()> {
    let mut messages = Vec::new();
    for system in &setup.systems {
        progress.say(format!("calibrating {} bytes, {} servers, {}", cell.bytes, cell.n, system.name()));
        messages.push(match options.messages {
            Some(messages) => messages,
            None => calibrate(system, cell, setup.ports)?,
        });
        progress.step();
    }
    let largest = messages.iter().copied().max().unwrap_or(1);
    let sink_rate = feed_sink(&loads(cell, largest), setup.ports)?;
    let mut runs: Vec<Vec<Run>> = vec![Vec::new(); setup.systems.len()];
    for repeat in 0..setup.repeats {
        for (index, system) in setup.turn(repeat) {
            progress.say(format!("{} bytes, {} servers, {}", cell.bytes, cell.n, system.name()));
            let run = measure(system, cell, messages[index], setup.ports)?;
            report.samples.push(json!({
                "bytes": cell.bytes, "servers": cell.n, "system": system.name(), "repeat": repeat,
                "messages_per_sender": messages[index], "deliveries": run.deliveries,
                "seconds": run.elapsed.as_secs_f64(), "deliveries_per_second": run.rate(),
                "grid_cpu_ns": run.grid_cpu_ns, "grid_cpu_ns_per_delivery": run.delivery_ns(),
                "generator_cpu_seconds": run.generator_cpu.as_secs_f64(), "load_bytes": run.load_bytes,
                "sink_bytes_per_second": sink_rate,
            }));
            runs[index].push(run);
            progress.step();
        }
    }
    tabulate(setup, cell, &messages, &runs, sink_rate, report);
    Ok(())
}

fn tabulate(
    setup: &Setup,
    cell: Cell,
    messages: &[u64],
    runs: &[Vec<Run>],
    sink_rate: f64,
    report: &mut Report,
) {
    let rates: Vec<Vec<f64>> = runs.iter().map(|runs| runs.iter().map(Run::rate).collect()).collect();
    for (index, system) in setup.systems.iter().enumerate() {
        let millions: Vec<f64> = rates[index].iter().map(|rate| rate / 1e6).collect();
        let shares: Vec<f64> = runs[index]
            .iter()
            .map(|run| run.generator_cpu.as_secs_f64() / run.elapsed.as_secs_f64())
            .collect();
        let costs: Vec<f64> = runs[index].iter().filter_map(Run::delivery_ns).collect();
        let reserves: Vec<f64> = runs[index].iter().map(|run| sink_rate / run.load_rate()).collect();
        report.table.push(vec![
            cell.bytes.to_string(),
            cell.n.to_string(),
            system.name().to_owned(),
            (messages[index] * cell.senders as u64).to_string(),
            spread(&millions, 2),
            setup.ratio_cell(index, &rates),
            if costs.is_empty() { "-".to_owned() } else { spread(&costs, 1) },
            format!("{:.0} %", 100.0 * median(&shares)),
            format!("{:.1}", median(&reserves)),
        ]);
        if median(&reserves) < HEADROOM_MIN {
            report.note(format!(
                "WARNING: {} at {} bytes and {} servers: the load generator may be the bottleneck; it \
                 writes only {:.1} times as fast to a sink that discards everything",
                system.name(),
                cell.bytes,
                cell.n,
                median(&reserves)
            ));
        }
        if !system.has_status() && matches!(system, System::Process(_)) {
            report.note(format!(
                "{} is polled with `get`, which slows it down; pass --process-status if it supports `status`",
                system.name()
            ));
        }
        if matches!(system, System::Nats(_)) {
            report.note(
                "nats is core publish/subscribe: it stores no messages, and nothing is read back from it"
                    .to_owned(),
            );
        }
    }
    report.note(format!(
        "median (smallest..largest) of {} runs; ratio: {} divided by this row's system, paired by repeat; \
         CPU: the total of all servers, largely unaffected by other load on the machine; generator CPU: the \
         load generator's use of one core; generator headroom: how many times as fast the generator can \
         write to a sink that discards everything",
        setup.repeats,
        setup.systems[0].name()
    ));
}

/// Finds the number of messages per sender that makes a run last [`RUN_SECONDS`], within the log size limit.
fn calibrate(system: &System, cell: Cell, ports: Ports) -> anyhow::Result<u64> {
    let max = cell.messages_max();
    let mut messages = (FIRST_DELIVERIES / (cell.n * cell.senders) as u64).clamp(1, max);
    loop {
        let seconds = measure(system, cell, messages, ports)?.elapsed.as_secs_f64();
        let factor = RUN_SECONDS / seconds;
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "the value is clamped first"
        )]
        let wanted = (as_f64(messages) * factor).clamp(1.0, as_f64(max)) as u64;
        // A short run is a poor predictor of a long one, so scale up in steps.
        if messages == max || factor < 5.0 {
            return Ok(wanted);
        }
        messages = wanted.min(messages * 20);
    }
}

/// Measures one run of one system on a fresh grid.
pub(super) fn measure(system: &System, cell: Cell, messages: u64, ports: Ports) -> anyhow::Result<Run> {
    if let System::Nats(program) = system {
        return nats::measure(program, cell, messages);
    }
    let (fleet, mut masters) = Fleet::launch(system, cell.n, ports)?;
    let loads = loads(cell, messages);
    let expected = cell.expected(messages);
    let usage_before = fleet.usage().ok();
    let cpu_before = own_cpu();
    let start = Instant::now();
    let streams: Vec<&TcpStream> = masters.iter().map(Master::stream).collect();
    feed(&streams, &loads).map_err(|error| fleet.explain(error.connection, error.into()))?;
    for (id, master) in masters.iter_mut().enumerate() {
        master.stream().set_nonblocking(false)?;
        await_messages(master, system, &expected).map_err(|error| fleet.explain(id, error))?;
    }
    let elapsed = start.elapsed();
    let generator_cpu = own_cpu().saturating_sub(cpu_before);
    let grid_cpu_ns = Usage::cpu_between(usage_before, fleet.usage().ok());
    for (id, master) in masters.iter_mut().enumerate() {
        let log = master.log().map_err(|error| fleet.explain(id, error))?;
        expected.check(&log).with_context(|| {
            format!("incorrect message log on server {id} of {} ({})", cell.n, system.name())
        })?;
    }
    let load_bytes = loads.iter().map(|load| load.len() as u64).sum();
    Ok(Run { deliveries: expected.total() * cell.n as u64, elapsed, grid_cpu_ns, generator_cpu, load_bytes })
}

/// Pre-encodes the commands that each master sends.
fn loads(cell: Cell, messages: u64) -> Vec<Vec<u8>> {
    let load = |sender: usize| {
        let count = if sender < cell.senders { messages } else { 0 };
        let mut load = Vec::new();
        for number in 0..count {
            load.extend_from_slice(b"broadcast ");
            push_message(&mut load, sender, number, cell.bytes);
            load.push(b'\n');
        }
        load
    };
    (0..cell.n).map(load).collect()
}

/// Waits until a server has all messages. Polls infrequently, since every request wakes the server and costs
/// it time.
pub(super) fn await_messages(
    master: &mut Master,
    system: &System,
    expected: &Expected,
) -> anyhow::Result<()> {
    let total = expected.total();
    let mut best = 0;
    let mut last_progress = Instant::now();
    loop {
        let asked = Instant::now();
        let count = if system.has_status() {
            master.message_count()?
        } else {
            (master.log()?.len() as u64 + 1) / (expected.bytes as u64 + 1)
        };
        if count >= total {
            return Ok(());
        }
        if count > best {
            best = count;
            last_progress = Instant::now();
        }
        anyhow::ensure!(
            last_progress.elapsed() < ANSWER_LIMIT,
            "{count} of {total} messages arrived, then none for {} s",
            ANSWER_LIMIT.as_secs()
        );
        thread::sleep(if system.has_status() {
            STATUS_INTERVAL
        } else {
            STATUS_INTERVAL.max(2 * asked.elapsed())
        });
    }
}

/// Measures how fast the generator can write to a sink that discards everything, in bytes per second.
fn feed_sink(loads: &[Vec<u8>], ports: Ports) -> anyhow::Result<f64> {
    let mut command = Command::new(std::env::current_exe()?);
    let port = ports.master(0)?;
    command.args(["bench", "node", "sink", "0", "1", &port.to_string()]);
    let group = start_quietly(&mut command, Stdio::null())?;
    let deadline = Instant::now() + ANSWER_LIMIT;
    let connect = |_| loop {
        match Master::connect(port) {
            Ok(master) => return Ok(master),
            Err(error) if Instant::now() > deadline || group.leader_end().is_some() => {
                return Err(error).context("the calibration sink is not listening");
            }
            Err(_) => thread::sleep(Duration::from_millis(1)),
        }
    };
    let masters: Vec<Master> = (0..loads.len()).map(connect).collect::<Result<_, _>>()?;
    let streams: Vec<&TcpStream> = masters.iter().map(Master::stream).collect();
    let start = Instant::now();
    feed(&streams, loads).context("cannot feed the sink")?;
    let bytes: u64 = loads.iter().map(|load| load.len() as u64).sum();
    Ok(as_f64(bytes) / start.elapsed().as_secs_f64())
}
