//! Measures how replication and sharding affect the store's throughput on one machine, and how fast shards
//! migrate.

#![expect(clippy::disallowed_methods, reason = "real processes need real time")]

pub(crate) mod keys;
mod store;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use ovid_testbed::bench::Setup;
use ovid_testbed::bench::report::{Progress, Report, milliseconds, spread};
use ovid_testbed::bench::stats::as_f64;
use ovid_testbed::bench::system::Ports;
use serde_json::json;

use self::store::{Shape, Store};

#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// The shard counts to measure. Every shard has three replicas, and all shards use the same three boxes.
    pub shards: Vec<u32>,
    /// The number of clients, each with one request in flight.
    pub clients: usize,
    pub duration: Duration,
    pub repeats: usize,
    /// The size of the shard to migrate, in MiB. 0 skips the migration.
    pub move_mib: u64,
    pub data: PathBuf,
}

pub(crate) fn run(options: &Options, ports: Ports) -> (Report, anyhow::Result<()>) {
    let setup = Setup { systems: Vec::new(), servers: vec![3], repeats: options.repeats, ports };
    let described = json!({"clients": options.clients, "seconds": options.duration.as_secs(), "move_mib": options.move_mib});
    let mut report =
        Report::new("shards", &setup, described, &["store", "puts/s", "ratio to one unsharded Raft group"]);
    let outcome = measure(options, ports, &mut report);
    (report, outcome)
}

fn measure(options: &Options, ports: Ports, report: &mut Report) -> anyhow::Result<()> {
    let shapes: Vec<Shape> = [Shape::Group, Shape::Single]
        .into_iter()
        .chain(options.shards.iter().copied().map(Shape::Shards))
        .collect();
    let progress = Progress::new(shapes.len() * options.repeats + 1);
    let mut rates = vec![Vec::new(); shapes.len()];
    for _ in 0..options.repeats {
        for (shape, rates) in shapes.iter().zip(&mut rates) {
            progress.say(shape.to_string());
            rates.push(rate(&mut Store::start(*shape, options, ports)?, options.duration)?);
            progress.step();
        }
    }
    for (shape, own) in shapes.iter().zip(&rates) {
        let ratios: Vec<f64> = own.iter().zip(&rates[0]).map(|(own, group)| own / group).collect();
        report.table.push(vec![shape.to_string(), spread(own, 0), spread(&ratios, 2)]);
        report.samples.push(json!({"store": shape.to_string(), "puts_per_second": own}));
    }
    if options.move_mib > 0 {
        progress.say("moving a shard");
        moves(&mut Store::start(Shape::Shards(1), options, ports)?, options.move_mib, report)?;
    }
    Ok(())
}

/// Measures puts per second, after one warm-up round.
fn rate(store: &mut Store, duration: Duration) -> anyhow::Result<f64> {
    store.put(0..PUTS_PER_ROUND, VALUE_BYTES)?;
    let (begun, mut puts) = (Instant::now(), 0);
    while puts == 0 || begun.elapsed() < duration {
        puts += store.put(0..PUTS_PER_ROUND, VALUE_BYTES)?;
    }
    Ok(as_f64(puts) / begun.elapsed().as_secs_f64())
}

/// Fills one shard, then times two migrations. First one of the shard's replicas moves to another box, and
/// then half of the shard's keys move to a new shard.
fn moves(store: &mut Store, mib: u64, report: &mut Report) -> anyhow::Result<()> {
    let (begun, mut keys, mut bytes) = (Instant::now(), 0, 0);
    while bytes < mib << 20 {
        bytes += store.put(keys..keys + 4, MOVED_VALUE_BYTES)? * MOVED_VALUE_BYTES as u64;
        keys += 4;
    }
    report.note(format!("clients filled a shard with {mib} MiB in {:.1} s", begun.elapsed().as_secs_f64()));
    for (what, shards) in
        [("its leader's replica moves to another box", 1), ("half of its keys move to a new shard", 2)]
    {
        let configuration = store.moved(shards)?;
        let (begun, is_over) = (Instant::now(), AtomicBool::new(false));
        let (took, longest) = thread::scope(|scope| {
            let reader = scope.spawn(|| store.longest_read(keys, MOVED_VALUE_BYTES, &is_over));
            let took = super::reload::settle(&configuration, MOVE_TIMEOUT).map(|()| begun.elapsed());
            is_over.store(true, Ordering::Relaxed);
            (took, reader.join().unwrap_or_else(|_| Err(anyhow!("the reader has panicked"))))
        });
        let (seconds, longest_ms) = (took?.as_secs_f64(), milliseconds(longest?));
        report.note(format!(
            "{what} in {seconds:.1} s; the slowest read during the move takes {longest_ms:.0} ms"
        ));
        report.samples.push(json!({"move": what, "seconds": seconds, "longest_read_ms": longest_ms}));
    }
    Ok(())
}

const PUTS_PER_ROUND: u64 = 200;
const VALUE_BYTES: usize = 100;
const MOVED_VALUE_BYTES: usize = 4096;
const MOVE_TIMEOUT: Duration = Duration::from_mins(15);
