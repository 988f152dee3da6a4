//! Broadcast reliability under continuous churn.

use std::time::Duration;

use ovid_agent::Peer;
use ovid_agent::time::Time;
use ovid_trace::plot::{Axis, Plot, Series};

use super::network::{Network, flooding};
use super::samples::{float, percent, shown};
use super::{Experiment, Goal, Report, Sample, Samples, Setup, Table, Unit};
use crate::{Flood, Nothing};

pub(super) struct Churn;

/// The percentage of nodes replaced per second.
const PERCENT: u64 = 1;
const SECONDS: u64 = 100;
/// The number of churn steps per second.
const STEPS: u64 = 10;
/// A node is expected to receive broadcasts only once it has been running for this long.
const AGE_MIN: Duration = Duration::from_secs(1);

impl Experiment for Churn {
    fn name(&self) -> &'static str {
        "churn"
    }

    fn run(&self, setup: &Setup, unit: Unit) -> Vec<Sample> {
        let mut network = flooding(setup, unit.seed);
        let mut started_at = vec![Time::ZERO; setup.nodes as usize];
        let begin = network.now();
        let mut samples = Vec::new();
        let (mut reached_total, mut eligible_total, mut replaced) = (0, 0, 0);
        for step in 0..SECONDS * STEPS {
            // Round the running total of replacements, not each step's count, so that the rate is correct
            // even with few nodes.
            let wanted = u64::from(setup.nodes) * PERCENT * (step + 1) / (100 * STEPS);
            let count = usize::try_from(wanted - replaced).expect("the count is at most the number of nodes");
            replaced = wanted;
            let gone = network.crash(count);
            network.restart(&gone);
            for peer in gone {
                started_at[peer.index()] = network.now();
            }
            let (got, eligible) = one_broadcast(&mut network, &started_at);
            reached_total += got;
            eligible_total += eligible;
            if step % STEPS == STEPS - 1 {
                samples.push(Sample::new("second", step / STEPS + 1, percent(reached_total, eligible_total)));
                samples.push(Sample::new("reached", 0, float(reached_total)));
                samples.push(Sample::new("grown", 0, float(eligible_total)));
                (reached_total, eligible_total) = (0, 0);
            }
            let due = begin + Duration::from_millis((step + 1) * 1_000 / STEPS);
            network.advance(due.since(network.now()));
        }
        let sizes = network.graph().component_sizes();
        samples.push(Sample::new(
            "largest",
            0,
            percent(sizes.first().copied().unwrap_or(0) as u64, network.live().len() as u64),
        ));
        samples
    }

    fn report(&self, _: &Setup, samples: &Samples) -> Report {
        let seconds = samples.places("second");
        let least = seconds.iter().filter_map(|&second| samples.min("second", second)).reduce(f64::min);
        let sum = |what: &str| samples.all(what, 0).iter().sum::<f64>();
        let mean = (sum("grown") > 0.0).then(|| 100.0 * sum("reached") / sum("grown"));
        let mut table = Table::new(["1 % churn per second", "target", "ovid"]);
        table.row(["mean reliability, %".to_owned(), "99.9".to_owned(), shown(mean, 4)]);
        table.row([
            "reliability in the worst second of any run, %".to_owned(),
            "-".to_owned(),
            shown(least, 3),
        ]);
        table.row([
            "largest component at the end, % of live nodes".to_owned(),
            "-".to_owned(),
            shown(samples.mean("largest", 0), 3),
        ]);
        let plot = Plot {
            name: "overlay-churn",
            title: "Reliability under 1 % churn per second".to_owned(),
            x: Axis::linear("seconds"),
            y: Axis { holds: vec![99.5, 100.0], ..Axis::linear("reliability, %") },
            series: vec![Series::ours("ovid", samples.series("second"))],
        };
        let method = format!(
            "For {SECONDS} s, {STEPS} times per second, random nodes crash and restart with a random live \
             node as their contact. This replaces {PERCENT} % of all nodes per second. After each step, a \
             random node floods a broadcast, which should reach all nodes that have been running for {} s.",
            AGE_MIN.as_secs()
        );
        let goal = Goal::at_least("mean reliability under 1 % churn per second", 99.9, " %", mean);
        Report { method: vec![method], tables: vec![table], goals: vec![goal], plots: vec![plot] }
    }
}

/// Sends one broadcast from a node that has been running for at least `AGE_MIN`. Returns how many such nodes
/// received it, and how many exist.
fn one_broadcast(network: &mut Network<'_, Flood<Peer, Nothing>>, started_at: &[Time]) -> (u64, u64) {
    let now = network.now();
    let is_old_enough = |peer: &Peer| now.since(started_at[peer.index()]) >= AGE_MIN;
    let eligible: Vec<Peer> = network.live().iter().copied().filter(is_old_enough).collect();
    let Some(source) = network.rng.pick(&eligible).copied() else { return (0, 0) };
    let reached = network.broadcast_among(source, &eligible);
    (reached.nodes, reached.live)
}
