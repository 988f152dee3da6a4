//! Measures the cost of an idle grid: CPU time, memory and wake-ups.

use std::thread;
use std::time::{Duration, Instant};

use serde_json::json;

use super::fleet::Fleet;
use super::report::{Progress, Report, spread};
use super::stats::as_f64;
use super::system::{Ports, System};
use super::{Setup, require};

/// How long to let a new grid settle (first heartbeats, late page faults, freed memory) before measuring.
const SETTLE: Duration = Duration::from_secs(1);
const KIB_PER_MIB: f64 = 1024.0;

struct Sample {
    cpu_percent: f64,
    wakeups_per_second: f64,
    resident_mib: f64,
    anonymous_mib: f64,
    file_mib: f64,
}

/// Measures all systems. Each repeat runs them one after the other.
pub(crate) fn run(setup: &Setup, seconds: f64) -> (Report, anyhow::Result<()>) {
    let head = [
        "servers",
        "system",
        "CPU % of one core, whole grid",
        "wake-ups/s, whole grid",
        "resident MiB per server",
        "anonymous MiB",
        "file-backed MiB",
    ];
    let mut report = Report::new("idle", setup, json!({"seconds": seconds}), &head);
    let outcome = measure_all(setup, seconds, &mut report);
    (report, outcome)
}

fn measure_all(setup: &Setup, seconds: f64, report: &mut Report) -> anyhow::Result<()> {
    require((0.01..=86_400.0).contains(&seconds), "--seconds must be between 0.01 and 86400")?;
    let progress = Progress::new(setup.servers.len() * setup.systems.len() * setup.repeats);
    for &n in &setup.servers {
        let mut samples: Vec<Vec<Sample>> = setup.systems.iter().map(|_| Vec::new()).collect();
        for repeat in 0..setup.repeats {
            for (index, system) in setup.turn(repeat) {
                progress.say(format!("{n} servers, {}", system.name()));
                let sample = measure(system, n, seconds, setup.ports)?;
                report.samples.push(json!({
                    "servers": n, "system": system.name(), "repeat": repeat, "cpu_percent": sample.cpu_percent,
                    "wakeups_per_second": sample.wakeups_per_second, "resident_mib_per_server": sample.resident_mib,
                    "anonymous_mib_per_server": sample.anonymous_mib, "file_mib_per_server": sample.file_mib,
                }));
                samples[index].push(sample);
                progress.step();
            }
        }
        for (system, samples) in setup.systems.iter().zip(&samples) {
            let column = |pick: fn(&Sample) -> f64, decimals| {
                spread(&samples.iter().map(pick).collect::<Vec<_>>(), decimals)
            };
            report.table.push(vec![
                n.to_string(),
                system.name().to_owned(),
                column(|sample| sample.cpu_percent, 2),
                column(|sample| sample.wakeups_per_second, 0),
                column(|sample| sample.resident_mib, 2),
                column(|sample| sample.anonymous_mib, 2),
                column(|sample| sample.file_mib, 2),
            ]);
        }
    }
    report.note(format!(
        "median (smallest..largest) of {} runs of {seconds} s; CPU time is read from schedstat; wake-ups \
         are voluntary context switches; resident memory is the servers' mean VmRSS, which consists of \
         anonymous (RssAnon) and file-backed (RssFile) memory; the servers share the executable's pages",
        setup.repeats
    ));
    Ok(())
}

fn measure(system: &System, n: usize, seconds: f64, ports: Ports) -> anyhow::Result<Sample> {
    // Keep the test driver's connections (`_masters`) open without sending commands, as an idle driver would.
    let (fleet, _masters) = Fleet::launch(system, n, ports)?;
    thread::sleep(SETTLE);
    let before = fleet.usage()?;
    let start = Instant::now();
    thread::sleep(Duration::from_secs_f64(seconds));
    let elapsed = start.elapsed().as_secs_f64();
    let after = fleet.usage()?;
    let servers = as_f64(n as u64);
    Ok(Sample {
        cpu_percent: as_f64(after.cpu_ns.saturating_sub(before.cpu_ns)) / 1e9 / elapsed * 100.0,
        wakeups_per_second: as_f64(after.voluntary_switches.saturating_sub(before.voluntary_switches))
            / elapsed,
        resident_mib: as_f64(after.resident_kib) / KIB_PER_MIB / servers,
        anonymous_mib: as_f64(after.anonymous_kib) / KIB_PER_MIB / servers,
        file_mib: as_f64(after.file_kib) / KIB_PER_MIB / servers,
    })
}
