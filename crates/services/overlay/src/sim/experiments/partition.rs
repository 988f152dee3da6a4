//! Partitions the overlay into two halves for a minute, and measures how long it takes to reconnect after the
//! partition heals.

use std::time::Duration;

use ovid_agent::Peer;
use ovid_agent::time::Time;
use ovid_trace::plot::{Axis, Plot, Series};

use super::network::{Network, flooding};
use super::samples::{duration, float, percent, shown};
use super::{Experiment, Goal, Report, Sample, Samples, Setup, Table, Unit};
use crate::{Flood, Nothing};

pub(super) struct Partition;

const CUT_SECONDS: u64 = 60;
/// How long the overlay is observed after healing.
const WATCHED_SECONDS: u64 = 60;
/// How often the overlay is checked for islands (disconnected components).
const CHECKS_PER_SECOND: u64 = 5;

impl Experiment for Partition {
    fn name(&self) -> &'static str {
        "partition"
    }

    fn needs_keep_alive(&self) -> bool {
        true
    }

    fn run(&self, setup: &Setup, unit: Unit) -> Vec<Sample> {
        let mut network = flooding(setup, unit.seed);
        let mut nodes = network.live().to_vec();
        network.rng.shuffle(&mut nodes);
        let (one, other) = nodes.split_at(nodes.len() / 2);
        let mut samples = vec![Sample::new("islands", 0, islands(&network).0)];
        let cut_at = network.now();
        let cuts = network.world.partition(one, other);
        for second in 1..=CUT_SECONDS {
            network.advance((cut_at + Duration::from_secs(second)).since(network.now()));
            samples.push(Sample::new("islands", second, islands(&network).0));
        }
        for cut in cuts {
            network.world.heal(cut);
        }
        let healed_at = network.now();
        let mut together: Option<Time> = None;
        for check in 1..=WATCHED_SECONDS * CHECKS_PER_SECOND {
            network.advance(
                (healed_at + Duration::from_millis(check * 1_000 / CHECKS_PER_SECOND)).since(network.now()),
            );
            let (count, largest) = islands(&network);
            if count <= 1.0 {
                together.get_or_insert(network.now());
            } else {
                // The overlay counts as reconnected only if it stays connected.
                together = None;
            }
            if check % CHECKS_PER_SECOND == 0 {
                let second = CUT_SECONDS + check / CHECKS_PER_SECOND;
                samples.push(Sample::new("islands", second, count));
                samples.push(Sample::new("largest", second, largest));
            }
        }
        if let Some(at) = together {
            samples.push(Sample::new("together", 0, at.since(healed_at).as_secs_f64()));
        }
        if let Some(source) = network.any() {
            samples.push(Sample::new("reached", 0, network.broadcast(source).percent()));
        }
        samples.push(Sample::new("between", 0, between(&network, one)));
        samples
    }

    fn report(&self, setup: &Setup, samples: &Samples) -> Report {
        let runs = samples.all("reached", 0).len();
        let together = samples.all("together", 0).len();
        let mut table =
            Table::new(["half of the nodes cut off for 60 s", "target", "ovid: mean", "range over seeds"]);
        let mut row = |name: &str, wanted: &str, what: &str, at: u64, digits: usize| {
            let spread = format!(
                "{} .. {}",
                shown(samples.min(what, at), digits),
                shown(samples.max(what, at), digits)
            );
            table.row([name.to_owned(), wanted.to_owned(), shown(samples.mean(what, at), digits), spread]);
        };
        row("islands at the end of the partition", "-", "islands", CUT_SECONDS, 1);
        row("seconds from healing until reconnected", "30", "together", 0, 1);
        row("islands 60 s after healing", "1", "islands", CUT_SECONDS + WATCHED_SECONDS, 1);
        row("flood reliability afterwards, %", "100", "reached", 0, 2);
        row("links between the halves afterwards, %", "-", "between", 0, 2);
        // A run that never reconnected has no sample. Count it as infinitely slow, so that the goal is
        // reported as missed.
        let slowest =
            if together == runs { samples.max("together", 0) } else { (runs > 0).then_some(f64::INFINITY) };
        let plot = Plot {
            name: "overlay-partition",
            title: "Half of the nodes cut off from second 0 to 60".to_owned(),
            x: Axis::linear("seconds since the partition began"),
            y: Axis::linear("islands"),
            series: vec![Series::ours("ovid", samples.series("islands"))],
        };
        let keep_alive = if setup.options.keep_alive.is_zero() {
            "off, so no node searches for other islands".to_owned()
        } else {
            format!(
                "every {}, probes every {}",
                duration(setup.options.keep_alive),
                duration(setup.options.probe_period)
            )
        };
        let method = format!(
            "The nodes are partitioned into two random halves for {CUT_SECONDS} s; keep-alive {keep_alive}. \
             Islands are the connected components of the active views, sampled {CHECKS_PER_SECOND} times \
             per second."
        );
        let goal = Goal::at_most("time to reconnect after healing, slowest seed", 30.0, " s", slowest);
        Report { method: vec![method], tables: vec![table], goals: vec![goal], plots: vec![plot] }
    }
}

/// The number of islands, and the percentage of nodes in the largest.
fn islands(network: &Network<'_, Flood<Peer, Nothing>>) -> (f64, f64) {
    let sizes = network.graph().component_sizes();
    let largest = sizes.first().copied().unwrap_or(0) as u64;
    (float(sizes.len() as u64), percent(largest, network.live().len() as u64))
}

/// The percentage of links that connect the two halves. In a well-mixed graph, this is about 50%.
fn between(network: &Network<'_, Flood<Peer, Nothing>>, one: &[Peer]) -> f64 {
    let mut first = vec![false; network.live().len()];
    for peer in one {
        first[peer.index()] = true;
    }
    let (mut all, mut between) = (0, 0);
    for &peer in network.live() {
        for other in network.world.agent(peer).into_iter().flat_map(|node| node.membership().active()) {
            all += 1;
            between += u64::from(first[peer.index()] != first[other.index()]);
        }
    }
    percent(between, all)
}
