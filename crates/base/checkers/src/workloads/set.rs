//! The checker for the `broadcast` and `g-set` workloads: the final read of each node must return every added
//! value exactly once.
//!
//! A value is *known* once a node has acknowledged it or a read has returned it. A known value is *lost* if
//! it is missing from a node's final read, which is sent after the faults have ended. A value that is missing
//! only temporarily is *stale*, which both workloads allow.

use ovid_agent::sorted::SortedMap;
use serde_json::Value;

use super::{MAELSTROM_ACCEPTS, OrderedValue, Report, list, quantiles, seconds};
use crate::history::{Finding, Operation, Outcome, SetCall, Verdict};

type SetOperation = Operation<SetCall, Vec<Value>>;

/// Checks the values that the nodes returned. `present` lists the nodes that are running at the end. If one
/// of them never answered a final read, the result is unknown.
pub fn set(history: &[SetOperation], present: &[u32]) -> Verdict {
    let mut report = Report::default();
    let mut elements = Elements::added(history);
    let reads: Vec<Read> = history.iter().enumerate().filter_map(Read::of).collect();
    for read in &reads {
        elements.note(&mut report, read);
    }
    let latencies = elements.stable_latencies(&reads);
    let mut answered = 0;
    for node in present {
        let last = reads.iter().rfind(|read| read.is_last && read.operation.node == *node);
        match last {
            Some(read) => elements.find_lost(&mut report, read),
            None => report.unanswered(format!("n{node} never answered the final read."), Vec::new()),
        }
        answered += usize::from(last.is_some());
    }
    let known = elements.all.iter().filter(|element| element.known.is_some()).count();
    if known == 0 || (answered == 0 && present.is_empty()) {
        report.inconclusive("No value was acknowledged or read, or there is no final read.", Vec::new());
    }
    report.figure("added", elements.all.len());
    report.figure("known", known);
    report.figure("lost", elements.all.iter().filter(|element| element.is_lost).count());
    report.figure("stale", latencies.iter().filter(|latency| **latency > 0).count());
    report.figure("stable_latencies_ms", quantiles(latencies, |ns| (ns / 1_000_000).into()));
    report.verdict()
}

/// A successful read.
struct Read<'a> {
    index: usize,
    operation: &'a SetOperation,
    values: &'a [Value],
    is_last: bool,
}

impl<'a> Read<'a> {
    fn of((index, operation): (usize, &'a SetOperation)) -> Option<Self> {
        let SetCall::Read { last } = operation.call else { return None };
        Some(Self { index, operation, values: operation.answer()?, is_last: last })
    }

    /// Describes the read, as the first clause of a finding.
    fn describe(&self) -> String {
        let Operation { client, node, begun_ns, .. } = self.operation;
        format!("Client {client} read {} from n{node} at {}", list(self.values), seconds(*begun_ns))
    }
}

/// A value that a client asked to add. `add` is the history index of that request.
struct Element {
    add: usize,
    /// The time at which the value became known, and the operation that made it known.
    known: Option<(u64, usize)>,
    /// The history index of the last read that returned the value.
    seen_by: Option<usize>,
    is_lost: bool,
}

impl Element {
    /// Returns the time at which the value became known, and the last read that returned it.
    fn times(&self) -> (u64, usize) {
        (self.known.map_or(u64::MAX, |known| known.0), self.seen_by.unwrap_or_default())
    }
}

struct Elements<'a> {
    history: &'a [SetOperation],
    all: Vec<Element>,
    /// For each value that is a small integer, its position in `all`. This is a vector because there are many
    /// long reads, and map lookups would dominate the running time.
    small: Vec<Option<usize>>,
    others: SortedMap<OrderedValue, usize>,
}

impl<'a> Elements<'a> {
    fn added(history: &'a [SetOperation]) -> Self {
        let small = vec![None; history.len()];
        let mut elements = Self { history, all: Vec::new(), small, others: SortedMap::new() };
        for (add, operation) in history.iter().enumerate() {
            let SetCall::Add(value) = &operation.call else { continue };
            let known = operation.answer().map(|_| (operation.completed_ns(), add));
            let number = elements.all.len();
            elements.all.push(Element { add, known, seen_by: None, is_lost: false });
            match small_number(value).and_then(|value| elements.small.get_mut(value)) {
                Some(index) => *index = Some(number),
                None => drop(elements.others.insert(value.into(), number)),
            }
        }
        elements
    }

    fn find(&self, value: &Value) -> Option<usize> {
        match small_number(value).and_then(|value| self.small.get(value)) {
            Some(number) => *number,
            None => self.others.get(&value.into()).copied(),
        }
    }

    fn value(&self, number: usize) -> &'a Value {
        match &self.history[self.all[number].add].call {
            SetCall::Add(value) => value,
            SetCall::Read { .. } => &Value::Null,
        }
    }

    /// Records the values that a read returned, and reports duplicates and values that were never added.
    fn note(&mut self, report: &mut Report, read: &Read) {
        for value in read.values {
            let found = self.find(value);
            let add = found.map(|found| &self.history[self.all[found].add]);
            let wrong = match add.map(|add| (&add.outcome, add.begun_ns <= read.operation.completed_ns())) {
                None | Some((_, false)) => Some("which no client had sent".to_owned()),
                Some((Outcome::Failed(why), true)) => Some(format!("which a node had refused ({why})")),
                Some(_) => None,
            };
            if let Some(wrong) = wrong {
                report.violation("invented", || Finding {
                    what: format!("{}, with {value}, {wrong}. {MAELSTROM_ACCEPTS}", read.describe()),
                    operations: [read.index]
                        .into_iter()
                        .chain(found.map(|found| self.all[found].add))
                        .collect(),
                });
            }
            let Some(found) = found else { continue };
            let element = &mut self.all[found];
            if element.seen_by == Some(read.index) {
                report.violation("doubled", || Finding {
                    what: format!("{}, with {value} more than once. {MAELSTROM_ACCEPTS}", read.describe()),
                    operations: vec![read.index, element.add],
                });
            }
            element.seen_by = Some(read.index);
            let seen = (read.operation.completed_ns(), read.index);
            element.known = Some(element.known.map_or(seen, |known| known.min(seen)));
        }
    }

    /// Computes the stable latency of each element that was not lost: the time from becoming known to the
    /// start of the last read that missed it. As in Maelstrom, the latency is 0 if no read missed the
    /// element.
    fn stable_latencies(&self, reads: &[Read]) -> Vec<u64> {
        let mut latencies = Vec::new();
        let mut present = vec![usize::MAX; self.all.len()];
        let is_seen = |element: &usize| self.all[*element].seen_by.is_some();
        let mut left: Vec<usize> = (0..self.all.len()).filter(is_seen).collect();
        // Scan the reads backwards, so that the first read found to miss an element determines its latency.
        // The element is then dropped from `left`, so each read costs only its length plus the number of
        // elements whose latency is still undetermined.
        for read in reads.iter().rev() {
            for found in read.values.iter().filter_map(|value| self.find(value)) {
                present[found] = read.index;
            }
            let begun_ns = read.operation.begun_ns;
            left.retain(|element| {
                let (known_ns, seen_by) = self.all[*element].times();
                if begun_ns > known_ns && present[*element] == read.index {
                    return true;
                }
                if begun_ns <= known_ns || seen_by > read.index {
                    latencies.push(begun_ns.saturating_sub(known_ns));
                }
                false
            });
        }
        latencies.extend(left.iter().map(|_| 0));
        latencies
    }

    /// Reports the known values that are missing from the final read of a node.
    fn find_lost(&mut self, report: &mut Report, read: &Read) {
        let mut is_present = vec![false; self.all.len()];
        for found in read.values.iter().filter_map(|value| self.find(value)) {
            is_present[found] = true;
        }
        let begun_ns = read.operation.begun_ns;
        let is_missing = |element: &Element| element.known.is_some_and(|(known_ns, _)| known_ns < begun_ns);
        let missing: Vec<usize> = (0..self.all.len())
            .filter(|index| !is_present[*index] && is_missing(&self.all[*index]))
            .collect();
        for element in &missing {
            self.all[*element].is_lost = true;
        }
        if !missing.is_empty() {
            report.violation("lost", || self.lost(read, &missing));
        }
    }

    fn lost(&self, read: &Read, missing: &[usize]) -> Finding {
        let element = &self.all[missing[0]];
        let (known_ns, by) = element.known.unwrap_or_default();
        let shown = &self.history[by];
        let known = match shown.call {
            SetCall::Add(_) => format!("n{} had acknowledged at {}", shown.node, seconds(known_ns)),
            SetCall::Read { .. } => {
                format!("client {} had read from n{} at {}", shown.client, shown.node, seconds(known_ns))
            }
        };
        let more = match missing.len() {
            1 => String::new(),
            count => {
                let others: Vec<_> = missing[1..].iter().map(|element| self.value(*element)).collect();
                format!(" The read lacks {count} known values in total; the others are {}.", list(&others))
            }
        };
        // Maelstrom's own checker looks only at the read that started last, so it misses a loss on any node
        // other than the one that served that read.
        let elsewhere = match element.seen_by {
            Some(seen) if seen > read.index => {
                format!(" A later read from another node has it. {MAELSTROM_ACCEPTS}")
            }
            Some(_) => " No later read has it.".to_owned(),
            None => " No read has it.".to_owned(),
        };
        let what = format!(
            "{}, without {}, which {known}.{elsewhere}{more}",
            read.describe(),
            self.value(missing[0])
        );
        Finding { what, operations: vec![read.index, by] }
    }
}

fn small_number(value: &Value) -> Option<usize> {
    usize::try_from(value.as_u64()?).ok()
}

#[cfg(test)]
mod tests;
