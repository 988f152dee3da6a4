//! Measures `/v1/kv` side by side on three servers each of Consul, the gossip daemon and the store.

mod cluster;
mod load;

use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use anyhow::Context;
use ovid_testbed::bench::Setup;
use ovid_testbed::bench::report::{Progress, Report, spread};
use ovid_testbed::bench::stats::{as_f64, median};
use ovid_testbed::bench::system::Ports;
use ovid_testbed::bench::usage::{Memory, Usage};
use serde_json::json;

use self::cluster::Cluster;
pub(crate) use self::cluster::System;
use self::load::{Load, Phase};

#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// The systems to measure. Ratios are relative to the first system.
    pub(crate) systems: Vec<System>,
    pub(crate) consul: PathBuf,
    pub(crate) clients: usize,
    pub(crate) keys: usize,
    pub(crate) duration: Duration,
    pub(crate) repeats: usize,
    pub(crate) data: PathBuf,
}

/// The figures of one measurement.
#[derive(Clone, Copy)]
struct Sample {
    per_second: f64,
    p99_ms: f64,
    /// The total CPU time of the three servers per request.
    servers_us: f64,
    /// The share of one core that the load generator has used.
    generator_percent: f64,
}

pub(crate) fn run(options: &Options, ports: Ports) -> (Report, anyhow::Result<()>) {
    let setup = Setup { systems: Vec::new(), servers: vec![3], repeats: options.repeats, ports };
    let described =
        json!({"clients": options.clients, "keys": options.keys, "seconds": options.duration.as_secs()});
    let head = ["measure", "system", "result", "ratio", "p99 ms", "server CPU us", "generator CPU %"];
    let mut report = Report::new("keys", &setup, described, &head);
    let outcome = measure(options, ports, &mut report);
    (report, outcome)
}

fn measure(options: &Options, ports: Ports, report: &mut Report) -> anyhow::Result<()> {
    let progress = Progress::new(options.systems.len() * (1 + 2 * options.repeats));
    let (mut clusters, mut memories) = (Vec::new(), Vec::new());
    for system in &options.systems {
        progress.say(format!("filling {system}"));
        let cluster =
            Cluster::start(*system, options, ports).with_context(|| format!("cannot start {system}"))?;
        let mut load = Load::new(&cluster.http, options.clients, options.keys);
        load.run(Phase::Fill, Duration::MAX).with_context(|| format!("cannot fill {system}"))?;
        thread::sleep(SETTLING);
        let memory = Memory::of_each_group(&cluster.groups())?;
        memories.push(memory.iter().map(|memory| as_f64(memory.resident_kib) / 1024.0).collect::<Vec<_>>());
        clusters.push((cluster, load));
        progress.step();
    }
    for (name, phase) in [("puts/s", Phase::Put), ("linearizable reads/s", Phase::Get)] {
        let mut samples = vec![Vec::new(); clusters.len()];
        for _ in 0..options.repeats {
            for (((cluster, load), samples), system) in
                clusters.iter_mut().zip(&mut samples).zip(&options.systems)
            {
                progress.say(format!("{name} of {system}"));
                let sample = sample(cluster, load, phase, options.duration);
                samples.push(sample.with_context(|| format!("cannot measure {name} of {system}"))?);
                progress.step();
            }
        }
        for (system, own) in options.systems.iter().zip(&samples) {
            let all = |figure: fn(&Sample) -> f64| own.iter().map(figure).collect::<Vec<_>>();
            let rates = all(|sample| sample.per_second);
            let ratios: Vec<f64> =
                rates.iter().zip(&samples[0]).map(|(own, base)| own / base.per_second).collect();
            let others = [all(|it| it.p99_ms), all(|it| it.servers_us), all(|it| it.generator_percent)];
            let row = [name.to_owned(), system.to_string(), spread(&rates, 0), spread(&ratios, 2)];
            let medians = others.iter().map(|figures| format!("{:.1}", median(figures)));
            report.table.push(row.into_iter().chain(medians).collect());
            let [p99_ms, servers_us, generator_percent] = others;
            report.samples.push(json!({
                "measure": name, "system": system.to_string(), "per_second": rates, "p99_ms": p99_ms,
                "servers_cpu_us": servers_us, "generator_cpu_percent": generator_percent,
            }));
        }
    }
    for (system, mib) in options.systems.iter().zip(&memories) {
        let ratio = format!("{:.2}", median(mib) / median(&memories[0]));
        report.table.push(vec![MEMORY.to_owned(), system.to_string(), spread(mib, 0), ratio]);
        report.samples.push(json!({"measure": MEMORY, "system": system.to_string(), "resident_mib": mib}));
    }
    Ok(())
}

fn sample(cluster: &Cluster, load: &mut Load, phase: Phase, duration: Duration) -> anyhow::Result<Sample> {
    let before = Usage::of_groups(&cluster.groups())?.cpu_ns;
    let round = load.run(phase, duration)?;
    let servers_ns = Usage::of_groups(&cluster.groups())?.cpu_ns.saturating_sub(before);
    let (requests, seconds) = (as_f64(round.requests), round.elapsed.as_secs_f64());
    Ok(Sample {
        per_second: requests / seconds,
        p99_ms: round.p99_ms,
        servers_us: as_f64(servers_ns) / 1e3 / requests,
        generator_percent: round.cpu.as_secs_f64() / seconds * 100.0,
    })
}

const MEMORY: &str = "resident MiB per server";
/// The time for followers to apply the last keys before their memory is measured.
const SETTLING: Duration = Duration::from_secs(2);
