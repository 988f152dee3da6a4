//! Healing time: how long broadcast reliability takes to recover after a mass failure (`HyParView` paper,
//! Section 5.3). It is measured in *cycles*. In one cycle, every node shuffles (exchanges ids with another
//! node) once.

use ovid_agent::Peer;
use ovid_trace::plot::{Axis, Plot, Series};

use super::network::{Network, flooding};
use super::samples::{float, shown};
use super::{Experiment, Report, Sample, Samples, Setup, Table, Unit, paper};
use crate::{Flood, Nothing};

pub(super) struct Healing;

const LEVELS: [u64; 10] = [10, 20, 30, 40, 50, 60, 70, 80, 90, 95];
const BROADCASTS: u32 = 10;
/// The maximum number of cycles to wait for recovery.
const CYCLES_MAX: u32 = 20;

impl Experiment for Healing {
    fn name(&self) -> &'static str {
        "healing"
    }

    fn levels(&self) -> Vec<u64> {
        LEVELS.to_vec()
    }

    fn run(&self, setup: &Setup, unit: Unit) -> Vec<Sample> {
        let mut network = flooding(setup, unit.seed);
        let before = cycle(&mut network);
        network.crash_percent(unit.level);
        let mut samples = vec![Sample::new("before", unit.level, before)];
        for number in 1..=CYCLES_MAX {
            let mean = cycle(&mut network);
            if number == 1 {
                samples.push(Sample::new("first cycle", unit.level, mean));
            }
            if mean >= before {
                samples.push(Sample::new("cycles", unit.level, f64::from(number)));
                break;
            }
        }
        samples
    }

    fn report(&self, setup: &Setup, samples: &Samples) -> Report {
        let mut table = Table::new([
            "failed %",
            "HyParView (paper): cycles",
            "ovid: cycles",
            "range over seeds",
            "runs that recovered",
            "reliability before, %",
            "reliability in cycle 1, %",
        ]);
        for level in samples.places("before") {
            let cycles = |value| shown(value, 0);
            table.row([
                level.to_string(),
                cycles(paper::at(&paper::HEALING, level)),
                shown(samples.mean("cycles", level), 1),
                format!(
                    "{} .. {}",
                    cycles(samples.min("cycles", level)),
                    cycles(samples.max("cycles", level))
                ),
                format!("{} of {}", samples.all("cycles", level).len(), samples.all("before", level).len()),
                shown(samples.mean("before", level), 2),
                shown(samples.mean("first cycle", level), 2),
            ]);
        }
        let plot = Plot {
            name: "overlay-healing",
            title: "Cycles until reliability recovers after a failure".to_owned(),
            x: Axis::linear("failed nodes, %"),
            y: Axis::linear("cycles"),
            series: vec![
                Series::ours("ovid", samples.series("cycles")),
                Series::others("HyParView (paper)", paper::points(&paper::HEALING)),
            ],
        };
        let method = format!(
            "A fraction of the nodes fails simultaneously. Random live nodes then send {BROADCASTS} evenly \
             spaced broadcasts per cycle. The result is the first cycle in which reliability is back at its \
             level before the failure ({} s per cycle; at most {CYCLES_MAX} cycles).",
            setup.options.shuffle_period.as_secs_f64()
        );
        Report { method: vec![method], tables: vec![table], goals: Vec::new(), plots: vec![plot] }
    }
}

/// Runs one cycle of broadcasts and returns their mean reliability.
fn cycle(network: &mut Network<'_, Flood<Peer, Nothing>>) -> f64 {
    let begin = network.now();
    let pace = network.setup.options.shuffle_period / BROADCASTS;
    let (mut nodes, mut live) = (0, 0);
    for number in 1..=BROADCASTS {
        if let Some(source) = network.any() {
            let reached = network.broadcast(source);
            nodes += reached.nodes;
            live += reached.live;
        }
        network.advance((begin + pace * number).since(network.now()));
    }
    100.0 * float(nodes) / float(live.max(1))
}
