//! Measures Plumtree's message counts and hop counts, as in Section 5 of the paper "Epidemic Broadcast Trees"
//! (SRDS 2007).

use std::time::Duration;

use ovid_agent::Peer;
use ovid_trace::plot::{Axis, Plot, Series};

use super::network::{MeasuredLayer, Network, SOURCES_MAX};
use super::paper::plumtree as paper;
use super::samples::{duration, float, percent, shown};
use super::{Experiment, Goal, Report, Sample, Samples, Setup, Table, Unit};
use crate::{BroadcastOptions, Flood, Nothing, Plumtree, PlumtreeOptions};

pub(super) struct Trees;

/// The variants under comparison. The `level` of a `Unit` (one run) is an index into `VARIANTS`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Variant {
    Eager,
    OneSender,
    OneSenderOptimised,
    ManySenders,
    ManySendersOptimised,
    Patient,
    Shipped,
    Failures,
}

const VARIANTS: [Variant; 8] = [
    Variant::Eager,
    Variant::OneSender,
    Variant::OneSenderOptimised,
    Variant::ManySenders,
    Variant::ManySendersOptimised,
    Variant::Patient,
    Variant::Shipped,
    Variant::Failures,
];

/// The number of warm-up broadcasts and of measured steady-state broadcasts. There is one broadcast per cycle
/// (shuffle period).
const WARM_UP: u64 = 50;
const STEADY: u64 = 50;
/// The number of cycles with failures, and how many nodes per thousand fail in each such cycle.
const FAILING_CYCLES: u64 = 40;
const FAILING_PER_MILLE: usize = 5;
/// The timeout for a broadcast. It leaves a node ample time to request a missing message.
const BROADCAST_TIMEOUT: Duration = Duration::from_secs(8);

impl Variant {
    fn name(self) -> &'static str {
        match self {
            Self::Eager => "eager push (flood)",
            Self::OneSender => "tree, one sender",
            Self::OneSenderOptimised => "tree, one sender, threshold 3",
            Self::ManySenders => "tree, many senders",
            Self::ManySendersOptimised => "tree, many senders, threshold 7",
            Self::Patient => "tree, many senders, threshold 7, patience 2",
            Self::Shipped => "tree, many senders, server defaults",
            Self::Failures => "server defaults, 0.5 % of the nodes fail each cycle",
        }
    }

    fn one_sender(self) -> bool {
        matches!(self, Self::OneSender | Self::OneSenderOptimised)
    }

    fn threshold(self) -> Option<u16> {
        match self {
            Self::Eager | Self::OneSender | Self::ManySenders => None,
            Self::OneSenderOptimised => Some(3),
            Self::ManySendersOptimised | Self::Patient | Self::Shipped | Self::Failures => Some(7),
        }
    }

    /// The paper's results for the last delivery hop, payload messages and control messages.
    fn paper(self) -> [Option<f64>; 3] {
        let of_a_tree = |hops| [Some(hops), Some(paper::TREE_PAYLOADS), Some(paper::TREE_CONTROLS)];
        match self {
            Self::Eager => [Some(paper::EAGER_HOPS), Some(paper::EAGER_PAYLOADS), Some(0.0)],
            Self::OneSender => of_a_tree(paper::ONE_SENDER_HOPS),
            Self::OneSenderOptimised => of_a_tree(paper::ONE_SENDER_OPTIMISED_HOPS),
            Self::ManySenders => of_a_tree(paper::MANY_SENDERS_HOPS),
            Self::ManySendersOptimised => of_a_tree(paper::MANY_SENDERS_OPTIMISED_HOPS),
            Self::Patient | Self::Shipped | Self::Failures => [None; 3],
        }
    }

    fn options(self) -> PlumtreeOptions {
        let options = match self {
            Self::Shipped | Self::Failures => BroadcastOptions::default().tree,
            Self::Patient => PlumtreeOptions::default(),
            // As in the paper.
            _ => PlumtreeOptions { optimisation_patience: 1, ..PlumtreeOptions::default() },
        };
        PlumtreeOptions {
            optimisation_threshold: self.threshold(),
            // Broadcasts do not overlap, so small caches are enough.
            cache_count: 16,
            missing_max: 64,
            sources_max: SOURCES_MAX,
            ..options
        }
    }
}

impl Experiment for Trees {
    fn name(&self) -> &'static str {
        "plumtree"
    }

    fn levels(&self) -> Vec<u64> {
        (0..).take(VARIANTS.len()).collect()
    }

    fn run(&self, setup: &Setup, unit: Unit) -> Vec<Sample> {
        let variant = VARIANTS[usize::try_from(unit.level).expect("the level is the index of a variant")];
        if variant == Variant::Eager {
            let flood = |me, incarnation| Flood::<Peer, Nothing>::new(me, incarnation, SOURCES_MAX);
            return run(&mut Network::shuffled(setup, unit.seed, flood), variant, unit.level);
        }
        let tree = |me, incarnation| Plumtree::<Peer, Nothing>::new(me, incarnation, variant.options());
        let mut network = Network::shuffled(setup, unit.seed, tree);
        if variant == Variant::Failures {
            fail(&mut network, unit.level)
        } else {
            run(&mut network, variant, unit.level)
        }
    }

    fn report(&self, setup: &Setup, samples: &Samples) -> Report {
        let mut table = Table::new([
            "broadcast",
            "last hop (paper)",
            "ovid",
            "payloads (paper)",
            "ovid",
            "other messages (paper)",
            "ovid",
            "RMR (paper)",
            "ovid",
            "reliability %",
        ]);
        for (level, variant) in (0u64..).zip(VARIANTS) {
            let ours = |what: &str, digits| shown(samples.mean(what, level), digits);
            let [hops, payloads, controls] = variant.paper();
            let redundancy = payloads.map(|payloads| payloads / paper::TREE_PAYLOADS - 1.0);
            table.row([
                variant.name().to_owned(),
                shown(hops, 1),
                ours("hops", 2),
                shown(payloads, 0),
                ours("payloads", 0),
                shown(controls, 0),
                ours("controls", 0),
                shown(redundancy, 2),
                ours("rmr", 5),
                ours("reliability", 4),
            ]);
        }
        Report { method: method(setup), tables: vec![table], goals: goals(samples), plots: plots(samples) }
    }
}

/// Sends one broadcast per cycle. The broadcasts after the warm-up count as the steady state.
fn run<L: MeasuredLayer>(network: &mut Network<'_, L>, variant: Variant, level: u64) -> Vec<Sample> {
    let mut samples = Vec::new();
    let sender = network.any();
    let (mut steady_hops, mut steady_payloads, mut steady_controls, mut steady_reached) = (0, 0, 0, 0.0);
    for number in 1..=WARM_UP + STEADY {
        let begin = network.now();
        let sent = network.sent();
        let source = if variant.one_sender() { sender } else { network.any() };
        let Some(source) = source else { break };
        let live = network.live().to_vec();
        let reached = network.broadcast_for(source, &live, BROADCAST_TIMEOUT);
        network.advance((begin + network.setup.options.shuffle_period).since(network.now()));
        let sent = network.sent().since(sent);
        samples.push(Sample::new(format!("rmr {level}"), number, redundancy(sent.payloads, reached.nodes)));
        samples.push(Sample::new(format!("hops {level}"), number, f64::from(reached.hops)));
        if number > WARM_UP {
            steady_hops += u64::from(reached.hops);
            steady_payloads += sent.payloads;
            steady_controls += sent.controls;
            steady_reached += reached.percent();
        }
    }
    let nodes = network.live().len() as u64;
    for (what, sum) in [("hops", steady_hops), ("payloads", steady_payloads), ("controls", steady_controls)] {
        samples.push(Sample::new(what, level, float(sum) / float(STEADY)));
    }
    samples.push(Sample::new("rmr", level, float(steady_payloads) / float(STEADY * (nodes - 1)) - 1.0));
    samples.push(Sample::new("reliability", level, steady_reached / float(STEADY)));
    samples
}

/// In each cycle, crashes some nodes and immediately broadcasts from a survivor.
fn fail(network: &mut Network<'_, Plumtree<Peer, Nothing>>, level: u64) -> Vec<Sample> {
    let (mut reached_in_all, mut live_in_all, mut hops) = (0, 0, 0);
    let victims = network.live().len() * FAILING_PER_MILLE / 1_000;
    for number in 1..=WARM_UP + FAILING_CYCLES {
        let begin = network.now();
        // Crash nodes only after the warm-up, when the tree is complete.
        if number > WARM_UP {
            network.crash(victims);
        }
        let Some(source) = network.any() else { break };
        let live = network.live().to_vec();
        let reached = network.broadcast_for(source, &live, BROADCAST_TIMEOUT);
        if number > WARM_UP {
            reached_in_all += reached.nodes;
            live_in_all += reached.live;
            hops += u64::from(reached.hops);
        }
        network.advance((begin + network.setup.options.shuffle_period).since(network.now()));
    }
    vec![
        Sample::new("reliability", level, percent(reached_in_all, live_in_all)),
        Sample::new("hops", level, float(hops) / float(FAILING_CYCLES)),
    ]
}

/// Relative message redundancy (RMR, Section 5.1): the number of redundant payloads per receiver.
fn redundancy(payloads: u64, nodes: u64) -> f64 {
    if nodes < 2 { 0.0 } else { float(payloads) / float(nodes - 1) - 1.0 }
}

fn method(setup: &Setup) -> Vec<String> {
    let options = PlumtreeOptions::default();
    vec![format!(
        "One broadcast per cycle ({}). Results are means over {STEADY} broadcasts, after {WARM_UP} to warm \
         up. RMR: payloads sent / (nodes reached - 1) - 1. Other messages: IHAVE (batched for {}), GRAFT, \
         PRUNE. Patience is the number of consecutive messages with a long path after which a link is \
         replaced; it is 1, as in the paper, unless stated. In the variant with failures, nodes crash just \
         before the broadcast in each of {FAILING_CYCLES} cycles, and a node counts as reached if it \
         receives the broadcast within {}.",
        duration(setup.options.shuffle_period),
        duration(options.announce_period),
        duration(BROADCAST_TIMEOUT),
    )]
}

fn goals(samples: &Samples) -> Vec<Goal> {
    let level = |variant: Variant| {
        VARIANTS.iter().zip(0u64..).find(|(other, _)| **other == variant).map_or(0, |found| found.1)
    };
    let of = |what: &str, variant: Variant| samples.mean(what, level(variant));
    let flood = of("hops", Variant::Eager);
    let above = of("hops", Variant::OneSenderOptimised).zip(flood).map(|(tree, flood)| tree - flood);
    vec![
        Goal::at_most("RMR, one sender", 0.01, "", of("rmr", Variant::OneSenderOptimised)),
        Goal::at_most("RMR, many senders, patience 2", 0.01, "", of("rmr", Variant::Patient)),
        Goal::at_most("RMR, many senders, server defaults", 0.01, "", of("rmr", Variant::Shipped)),
        Goal::at_most("extra hops compared with a flood, one sender", 1.0, "", above),
        Goal::at_most("last hop, many senders, patience 2", 18.0, "", of("hops", Variant::Patient)),
        Goal::at_most("last hop, many senders, server defaults", 18.0, "", of("hops", Variant::Shipped)),
        Goal::at_least(
            "reliability while 0.5 % of the nodes fail each cycle",
            100.0,
            " %",
            of("reliability", Variant::Failures),
        ),
    ]
}

fn plots(samples: &Samples) -> Vec<Plot> {
    let series = |what: &str, variants: &[usize]| {
        let line =
            |&level: &usize| Series::ours(VARIANTS[level].name(), samples.series(&format!("{what} {level}")));
        variants.iter().map(line).collect()
    };
    vec![
        Plot {
            name: "overlay-plumtree-redundancy",
            title: "Redundant payloads per broadcast".to_owned(),
            x: Axis::linear("broadcasts, one per cycle"),
            y: Axis::linear("relative message redundancy"),
            series: series("rmr", &[0, 2, 6]),
        },
        Plot {
            name: "overlay-plumtree-hops",
            title: "Last delivery hop per broadcast".to_owned(),
            x: Axis::linear("broadcasts, one per cycle"),
            y: Axis::linear("hops"),
            series: series("hops", &[0, 2, 3, 4, 5, 6]),
        },
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redundancy_counts_payloads_beyond_one_for_each_node() {
        assert!(redundancy(9_999, 10_000).abs() < 1e-12, "a tree sends one for each node but the sender");
        assert!((redundancy(39_984, 10_000) - 2.998_8).abs() < 1e-4);
        assert!(redundancy(0, 1).abs() < f64::EPSILON, "a single node has no redundancy");
    }
}
