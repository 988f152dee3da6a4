//! Finds and describes cycles in the dependency graph of transactions.

use super::Anomaly;
use super::graph::{Dependency, Edge, Graph, ReadWrite, View};
use super::steps::{ReadResult, Transaction};
use crate::history::{Finding, Model};
use crate::workloads::Report;

/// The maximum number of steps of a cycle that a finding prints.
const STEPS_MAX: usize = 8;

/// The views of the graph that must be acyclic under `model`. A view is a subset of the edges. The views that
/// reveal the most severe anomalies come first.
fn views(model: Model) -> Vec<View> {
    let view = |write_read, read_write| View { write_read, read_write, real_time: false };
    let mut views = vec![view(false, ReadWrite::Ignored)];
    if model != Model::ReadUncommitted {
        views.push(view(true, ReadWrite::Ignored));
    }
    // Snapshot isolation allows a cycle that contains two adjacent anti-dependencies (read-write edges), so
    // this view covers only the cycles without such a pair.
    if !matches!(model, Model::ReadUncommitted | Model::ReadCommitted | Model::MonotonicAtomicView) {
        views.push(view(true, ReadWrite::Nonadjacent));
    }
    if matches!(model, Model::RepeatableRead | Model::Serializable | Model::StrictSerializable) {
        views.push(view(true, ReadWrite::Any));
    }
    if model == Model::StrictSerializable {
        let with_time: Vec<View> = views.iter().map(|view| View { real_time: true, ..*view }).collect();
        views.extend(with_time);
    }
    views
}

/// Reports the most severe kind of cycle that the model forbids. Less severe kinds are omitted, because most
/// of them involve the same transactions.
pub(super) fn check<F: ReadResult>(
    report: &mut Report,
    graph: &Graph,
    transactions: &[Transaction<F>],
    model: Model,
) {
    for view in views(model) {
        let mut components = graph.components(view);
        components.sort_by_key(Vec::len);
        for component in &components {
            let cycle = rotate_to_wrong_reply(graph.cycle(view, component));
            let kind = anomaly(&cycle);
            report.violation(name(kind, view), || describe(transactions, &cycle, kind, view));
        }
        if !components.is_empty() {
            return;
        }
    }
}

/// Rotates a cycle so that it starts with a transaction whose reply is incorrect: one that missed a write or,
/// failing that, one that read a write.
fn rotate_to_wrong_reply(mut cycle: Vec<Edge>) -> Vec<Edge> {
    let position = |dependency| cycle.iter().position(|edge| edge.dependency == dependency);
    let missed = position(Dependency::ReadWrite);
    let read = || position(Dependency::WriteRead).map(|read| (read + 1) % cycle.len());
    let first = missed.or_else(read).unwrap_or_default();
    cycle.rotate_left(first);
    cycle
}

/// Classifies a cycle by its dependencies.
fn anomaly(cycle: &[Edge]) -> Anomaly {
    let dependencies: Vec<Dependency> = cycle
        .iter()
        .map(|edge| edge.dependency)
        .filter(|dependency| *dependency != Dependency::FromRelay)
        .collect();
    let is_missed = |dependency: &&Dependency| **dependency == Dependency::ReadWrite;
    let missed = dependencies.iter().filter(is_missed).count();
    let next = dependencies.iter().cycle().skip(1);
    let is_adjacent =
        dependencies.iter().zip(next).any(|pair| pair == (&Dependency::ReadWrite, &Dependency::ReadWrite));
    match missed {
        0 if dependencies.contains(&Dependency::WriteRead) => Anomaly::CircularInformation,
        0 => Anomaly::WriteCycle,
        1 => Anomaly::SingleAntiDependency,
        _ if is_adjacent => Anomaly::AntiDependencies,
        _ => Anomaly::NonadjacentAntiDependencies,
    }
}

fn name(kind: Anomaly, view: View) -> &'static str {
    if !view.real_time {
        return kind.name();
    }
    match kind {
        Anomaly::WriteCycle => "G0-realtime",
        Anomaly::CircularInformation => "G1c-realtime",
        Anomaly::SingleAntiDependency => "G-single-realtime",
        Anomaly::NonadjacentAntiDependencies => "G-nonadjacent-realtime",
        _ => "G2-item-realtime",
    }
}

fn describe<F: ReadResult>(
    transactions: &[Transaction<F>],
    cycle: &[Edge],
    kind: Anomaly,
    view: View,
) -> Finding {
    // A dependency may pass through relay nodes, so its first edge need not point at a transaction. Its real
    // target is the transaction where the next dependency starts.
    let steps: Vec<&Edge> = cycle.iter().filter(|edge| edge.dependency != Dependency::FromRelay).collect();
    let mut numbers: Vec<usize> = Vec::new();
    let mut sentences = Vec::new();
    for (index, step) in steps.iter().enumerate() {
        let to = steps[(index + 1) % steps.len()].from;
        let mut called = |number: usize| {
            if let Some(known) = numbers.iter().position(|known| *known == number) {
                return format!("T{}", known + 1);
            }
            numbers.push(number);
            format!("T{} ({})", numbers.len(), transactions[number].describe())
        };
        let (from, other) = (called(step.from), called(to));
        let (key, old) =
            (step.evidence.key, step.evidence.old.map_or("nothing".to_owned(), |old| old.to_string()));
        let new = step.evidence.new.or_else(|| transactions[to].written(key)).unwrap_or_default();
        sentences.push(match step.dependency {
            Dependency::WriteWrite => {
                format!("{from} wrote {old} to key {key}, and {other} wrote {new} after it")
            }
            Dependency::WriteRead => format!("{from} wrote {old} to key {key}, and {other} read it"),
            Dependency::ReadWrite => {
                format!("{from} found {old} in key {key}, and so missed the {new} that {other} wrote")
            }
            Dependency::RealTime | Dependency::FromRelay => format!("{from} completed before {other} began"),
        });
    }
    if sentences.len() > STEPS_MAX {
        let left_out = sentences.len() - STEPS_MAX;
        sentences.splice(STEPS_MAX - 1..STEPS_MAX - 1 + left_out, [format!("{left_out} more steps follow")]);
    }
    let meaning = if view.real_time {
        format!("{}: the cycle includes a real-time dependency", name(kind, view))
    } else {
        kind.meaning().to_owned()
    };
    let what = format!("{}. These dependencies form a cycle. This is {meaning}.", sentences.join("; "));
    Finding { what, operations: numbers.iter().map(|number| transactions[*number].index).collect() }
}
