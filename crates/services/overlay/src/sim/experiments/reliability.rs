//! Reliability after a mass failure: the fraction of surviving nodes that a broadcast reaches (`HyParView`,
//! Section 5.2).

use std::time::Duration;

use ovid_agent::Peer;
use ovid_trace::plot::{Axis, Plot, Series};

use super::network::{BROADCAST_UNITS, CYCLES, Network, flooding};
use super::samples::{duration, float, percent, shown};
use super::{Experiment, Goal, Graph, ReferenceModel, Report, Sample, Samples, Setup, Table, Unit, paper};
use crate::{Flood, Nothing};

pub(super) struct Reliability;

/// The percentages of nodes that fail.
const LEVELS: [u64; 10] = [10, 20, 30, 40, 50, 60, 70, 80, 90, 95];
/// The times, in milliseconds after the failure, at which one broadcast is sent to measure the progress of
/// the repair.
const RAMP_MS: [u64; 7] = [0, 10, 20, 30, 50, 70, 90];
/// How long the repair runs before the main measurement. This is a hundredth of a cycle (the period in which
/// every node shuffles once), so only 1% of the nodes have shuffled by then.
const SETTLE: Duration = Duration::from_millis(100);
/// The number of cycles allowed for rejoining, and the number of broadcasts measured afterwards.
const REJOIN_CYCLES: u32 = 3;
const REJOINED_BROADCASTS: u32 = 100;
/// The length of the window in which membership messages are counted, in seconds.
const QUIET_SECONDS: u64 = 20;

impl Experiment for Reliability {
    fn name(&self) -> &'static str {
        "reliability"
    }

    fn levels(&self) -> Vec<u64> {
        LEVELS.to_vec()
    }

    fn run(&self, setup: &Setup, unit: Unit) -> Vec<Sample> {
        let mut network = flooding(setup, unit.seed);
        let mut samples = Vec::new();
        let mut note = |what: &str, value| samples.push(Sample::new(what, unit.level, value));
        note("before", mean(&mut network, 3).0);
        note("rate before", rate(&mut network));
        network.crash_percent(unit.level);
        let failed_at = network.now();
        for after_ms in RAMP_MS {
            let due = failed_at + Duration::from_millis(after_ms);
            network.advance(due.since(network.now()));
            if let Some(source) = network.any() {
                note(&format!("after {after_ms} ms"), network.broadcast(source).percent());
            }
        }
        network.advance((failed_at + SETTLE).since(network.now()));
        note("islands", islands(&network));
        note("moment", by_component(&network.graph()));
        let (mean_of_all, least, whole) = mean(&mut network, setup.broadcasts);
        note("mean", mean_of_all);
        note("least", least);
        note("whole", whole);
        network.cycles(REJOIN_CYCLES);
        note("rejoined", mean(&mut network, REJOINED_BROADCASTS).0);
        note("islands rejoined", islands(&network));
        note("rate after", rate(&mut network));
        note("mean by rules", by_rules(setup, unit));
        samples
    }

    fn report(&self, setup: &Setup, samples: &Samples) -> Report {
        let mut table = Table::new([
            "failed %",
            "HyParView (paper)",
            "CyclonAcked (paper)",
            "reference model",
            "ovid: after repair",
            "range over seeds",
            "mean of the broadcasts",
            "worst broadcast",
            "broadcasts that reached all, %",
            "islands",
            "after rejoining",
        ]);
        let mut ramp = Table::new(["failed %", "0 ms", "10 ms", "20 ms", "30 ms", "50 ms", "70 ms", "90 ms"]);
        for level in samples.places("mean") {
            table.row([
                level.to_string(),
                shown(paper::at(&paper::RELIABILITY, level), 2),
                shown(paper::at(&paper::CYCLON_ACKED, level), 1),
                shown(samples.mean("mean by rules", level), 2),
                shown(samples.mean("moment", level), 3),
                format!(
                    "{} .. {}",
                    shown(samples.min("moment", level), 2),
                    shown(samples.max("moment", level), 2)
                ),
                shown(samples.mean("mean", level), 3),
                shown(samples.min("least", level), 2),
                shown(samples.mean("whole", level), 1),
                shown(samples.mean("islands", level), 1),
                shown(samples.mean("rejoined", level), 3),
            ]);
            let mut cells =
                RAMP_MS.map(|ms| shown(samples.mean(&format!("after {ms} ms"), level), 1)).to_vec();
            cells.insert(0, level.to_string());
            ramp.rows.push(cells);
        }
        Report {
            method: method(setup),
            tables: vec![table, ramp],
            goals: goals(samples),
            plots: vec![plot(samples)],
        }
    }
}

/// Sends `count` broadcasts from random nodes. Returns the mean reliability, the minimum reliability, and the
/// percentage of broadcasts that reached all nodes.
fn mean(network: &mut Network<'_, Flood<Peer, Nothing>>, count: u32) -> (f64, f64, f64) {
    let (mut sum, mut least, mut whole) = (0.0, 100.0f64, 0);
    for _ in 0..count {
        let Some(source) = network.any() else { break };
        let reached = network.broadcast(source);
        sum += reached.percent();
        least = least.min(reached.percent());
        whole += u64::from(reached.nodes == reached.live);
    }
    (sum / f64::from(count.max(1)), least, percent(whole, u64::from(count)))
}

/// The number of components among the live nodes.
fn islands(network: &Network<'_, Flood<Peer, Nothing>>) -> f64 {
    float(network.graph().component_sizes().len() as u64)
}

/// The reliability of a flood in the reference model, averaged over all live senders. It is measured after
/// the repairs that follow the crash, and before the next cycle.
fn by_rules(setup: &Setup, unit: Unit) -> f64 {
    let mut rules = ReferenceModel::build(setup.nodes, &setup.options, unit.seed);
    (0..CYCLES).for_each(|_| rules.cycle());
    rules.crash(u32::try_from(unit.level).unwrap_or(100));
    by_component(&rules.graph())
}

/// The mean reliability of a flood in a static graph, where it reaches exactly the connected component of its
/// sender.
fn by_component(graph: &Graph) -> f64 {
    let reach = graph.reach();
    let reached: usize = reach.iter().sum();
    percent(reached as u64, (reach.len() * reach.len()) as u64)
}

/// The membership messages per live node per second, measured without broadcasts.
fn rate(network: &mut Network<'_, Flood<Peer, Nothing>>) -> f64 {
    let before = network.world.figures().messages;
    network.advance(Duration::from_secs(QUIET_SECONDS));
    let messages = network.world.figures().messages - before;
    float(messages) / float((network.live().len() as u64 * QUIET_SECONDS).max(1))
}

fn method(setup: &Setup) -> Vec<String> {
    vec![
        format!(
            "A fraction of the nodes fails simultaneously. 'After repair' is measured {} later, after \
             reactive repair, when 1 % of the nodes have shuffled. It is the reach of a flood, computed \
             from the components of the active views and averaged over all live senders. Then random live \
             nodes flood {} broadcasts in sequence, each scored by the fraction of live nodes that receive \
             it. A broadcast that reaches every node takes about a millisecond, and any other takes {}, so \
             if there are islands, nodes shuffle in the meantime. The goals use the 'after repair' \
             column.",
            duration(SETTLE),
            setup.broadcasts,
            duration(setup.latency * BROADCAST_UNITS),
        ),
        format!(
            "'After rejoining' is the mean of {REJOINED_BROADCASTS} broadcasts {REJOIN_CYCLES} cycles \
             later. The second table shows single broadcasts during the repair, by time since the failure. \
             The reference model has only the rules of the HyParView paper, without links, latency or \
             timeouts."
        ),
    ]
}

/// The lowest percentage that the `HyParView` paper, which rounds to two decimal places, would report as
/// 100%.
const ROUNDED: f64 = 99.995;

fn goals(samples: &Samples) -> Vec<Goal> {
    let least = |what: &str, levels: &[u64]| {
        let values = levels.iter().filter_map(|&level| samples.mean(what, level));
        values.reduce(f64::min)
    };
    let before = least("before", &LEVELS);
    let growth = LEVELS
        .iter()
        .filter_map(|&level| Some(samples.mean("rate after", level)? / samples.mean("rate before", level)?))
        .reduce(f64::max);
    vec![
        Goal::at_least("every live node reached before the failure", 100.0, " %", before),
        Goal::at_least(
            "mean reliability with up to 80 % of the nodes failed (100.00 when rounded)",
            ROUNDED,
            " %",
            least("moment", &LEVELS[..8]),
        ),
        Goal::at_least("mean reliability with 90 % failed", 99.5, " %", samples.mean("moment", 90)),
        Goal::at_least("mean reliability with 95 % failed", 91.0, " %", samples.mean("moment", 95)),
        Goal::at_least(
            "reliability after rejoining, at every failure percentage",
            100.0,
            " %",
            least("rejoined", &LEVELS),
        ),
        Goal::at_most(
            "membership message rate per node after rejoining, relative to before the failure",
            1.5,
            " times",
            growth,
        ),
    ]
}

fn plot(samples: &Samples) -> Plot {
    Plot {
        name: "overlay-reliability",
        title: "Reliability right after a mass failure".to_owned(),
        x: Axis::linear("failed nodes, %"),
        y: Axis::linear("mean reliability, %").holding(100.0),
        series: vec![
            Series::ours("ovid", samples.series("moment")),
            Series::ours("ovid, after rejoining", samples.series("rejoined")),
            Series::others("HyParView (paper)", paper::points(&paper::RELIABILITY)),
            Series::others("CyclonAcked (paper)", paper::points(&paper::CYCLON_ACKED)),
        ],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reach_of_a_flood_is_the_mean_over_all_senders() {
        // The components have three and two nodes. Three senders thus reach 3/5 of the nodes, and two senders
        // reach 2/5.
        let graph = Graph::new([vec![1], vec![2], vec![0], vec![4], vec![3]]);
        assert!((by_component(&graph) - 52.0).abs() < 1e-9, "{}", by_component(&graph));
    }
}
