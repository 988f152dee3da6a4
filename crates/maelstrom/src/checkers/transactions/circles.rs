//! Circles of transactions, each of which comes before the next one.

use super::Anomaly;
use super::graph::{Dependency, Edge, Graph, ReadWrite, View};
use super::steps::{Found, Transaction};
use crate::checkers::Report;
use crate::history::{Finding, Model};

/// How many steps of a circle are written out.
const STEPS_MAX: usize = 8;

/// What must have no circles at a level, from the worst circles to the mildest.
fn views(model: Model) -> Vec<View> {
    let view = |write_read, read_write| View { write_read, read_write, real_time: false };
    let mut views = vec![view(false, ReadWrite::Ignored)];
    if model != Model::ReadUncommitted {
        views.push(view(true, ReadWrite::Ignored));
    }
    // Snapshot isolation allows a circle if two transactions that follow each other there each missed a write of the next.
    if !matches!(model, Model::ReadUncommitted | Model::ReadCommitted | Model::MonotonicAtomicView) {
        views.push(view(true, ReadWrite::Apart));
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

/// Finds the worst kind of circles that the model forbids. Milder kinds are not reported beside them: most contain the
/// same transactions.
pub(super) fn check<F: Found>(
    report: &mut Report,
    graph: &Graph,
    transactions: &[Transaction<F>],
    model: Model,
) {
    for view in views(model) {
        let mut components = graph.components(view);
        components.sort_by_key(Vec::len);
        for component in &components {
            let circle = from_wrong_reply(graph.circle(view, component));
            let kind = anomaly(&circle);
            report.mistake(name(kind, view), || describe(transactions, &circle, kind, view));
        }
        if !components.is_empty() {
            return;
        }
    }
}

/// Turns a circle so that it begins with a transaction whose reply is wrong: one that missed something, or else one that
/// read something.
fn from_wrong_reply(mut circle: Vec<Edge>) -> Vec<Edge> {
    let position = |dependency| circle.iter().position(|edge| edge.dependency == dependency);
    let missed = position(Dependency::ReadWrite);
    let read = || position(Dependency::WriteRead).map(|read| (read + 1) % circle.len());
    let first = missed.or_else(read).unwrap_or_default();
    circle.rotate_left(first);
    circle
}

/// What a circle is called, by its dependencies.
fn anomaly(circle: &[Edge]) -> Anomaly {
    let dependencies: Vec<Dependency> = circle
        .iter()
        .map(|edge| edge.dependency)
        .filter(|dependency| *dependency != Dependency::Onward)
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

fn describe<F: Found>(
    transactions: &[Transaction<F>],
    circle: &[Edge],
    kind: Anomaly,
    view: View,
) -> Finding {
    // Each dependency goes on through relays to the transaction where the next one begins.
    let steps: Vec<&Edge> = circle.iter().filter(|edge| edge.dependency != Dependency::Onward).collect();
    let mut numbers: Vec<usize> = Vec::new();
    let mut sentences = Vec::new();
    for (place, step) in steps.iter().enumerate() {
        let to = steps[(place + 1) % steps.len()].from;
        let mut called = |number: usize| {
            if let Some(known) = numbers.iter().position(|known| *known == number) {
                return format!("T{}", known + 1);
            }
            numbers.push(number);
            format!("T{} ({})", numbers.len(), transactions[number].told())
        };
        let (from, other) = (called(step.from), called(to));
        let (key, old) = (step.why.key, step.why.old.map_or("nothing".to_owned(), |old| old.to_string()));
        let new = step.why.new.or_else(|| transactions[to].written(key)).unwrap_or_default();
        sentences.push(match step.dependency {
            Dependency::WriteWrite => {
                format!("{from} wrote {old} to key {key}, and {other} wrote {new} after it")
            }
            Dependency::WriteRead => format!("{from} wrote {old} to key {key}, and {other} read it"),
            Dependency::ReadWrite => {
                format!("{from} found {old} in key {key}, and not yet the {new} that {other} wrote")
            }
            Dependency::RealTime | Dependency::Onward => format!("{from} was over before {other} began"),
        });
    }
    if sentences.len() > STEPS_MAX {
        let left_out = sentences.len() - STEPS_MAX;
        sentences.splice(STEPS_MAX - 1..STEPS_MAX - 1 + left_out, [format!("{left_out} more steps follow")]);
    }
    let meaning = if view.real_time {
        format!("{}: only the order in real time contradicts it", name(kind, view))
    } else {
        kind.meaning().to_owned()
    };
    let what = format!("{}. So each of them comes before itself. This is {meaning}.", sentences.join("; "));
    Finding { what, operations: numbers.iter().map(|number| transactions[*number].place).collect() }
}
