//! broadcast and g-set: in the end, each node returns every value that was added, once.
//!
//! A value is *known* from the moment when a node acknowledged it or a read returned it. A known value that the last
//! read of a node misses is lost. One that is missing for a while is stale, which both workloads allow.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{Name, OVERLOOKED, Report, list, quantiles, seconds};
use crate::history::{Finding, Operation, Outcome, SetCall, Verdict};

type SetOperation = Operation<SetCall, Vec<Value>>;

/// Checks what the nodes returned. `present` are the nodes that run at the end; one that never answered a last read
/// leaves the verdict open.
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
            None => report.gap(format!("n{node} never answered the last read."), Vec::new()),
        }
        answered += usize::from(last.is_some());
    }
    let known = elements.all.iter().filter(|element| element.known.is_some()).count();
    if known == 0 || (answered == 0 && present.is_empty()) {
        report.gap("No value was acknowledged or read, or there is no last read.", Vec::new());
    }
    report.figure("added", elements.all.len());
    report.figure("known", known);
    report.figure("lost", elements.all.iter().filter(|element| element.is_lost).count());
    report.figure("stale", latencies.iter().filter(|latency| **latency > 0).count());
    report.figure("stable_latencies_ms", quantiles(latencies, |ns| (ns / 1_000_000).into()));
    report.verdict()
}

/// A read that was answered.
struct Read<'a> {
    place: usize,
    operation: &'a SetOperation,
    values: &'a [Value],
    is_last: bool,
}

impl<'a> Read<'a> {
    fn of((place, operation): (usize, &'a SetOperation)) -> Option<Self> {
        let SetCall::Read { last } = operation.call else { return None };
        Some(Self { place, operation, values: operation.answer()?, is_last: last })
    }

    /// The subject and the verb of a finding.
    fn told(&self) -> String {
        let Operation { client, node, begun_ns, .. } = self.operation;
        format!("Client {client} read {} from n{node} at {}", list(self.values), seconds(*begun_ns))
    }
}

/// A value that a client asked to add.
struct Element {
    add: usize,
    /// Since when the value is known, and the operation that shows it.
    known: Option<(u64, usize)>,
    /// The last read that returned it.
    seen_by: Option<usize>,
    is_lost: bool,
}

impl Element {
    /// Since when it is known, and the last read that returned it.
    fn times(&self) -> (u64, usize) {
        (self.known.map_or(u64::MAX, |known| known.0), self.seen_by.unwrap_or_default())
    }
}

struct Elements<'a> {
    history: &'a [SetOperation],
    all: Vec<Element>,
    /// The elements of small numbers. Long reads are many, and a map would take most of the time.
    small: Vec<Option<usize>>,
    others: BTreeMap<Name, usize>,
}

impl<'a> Elements<'a> {
    fn added(history: &'a [SetOperation]) -> Self {
        let small = vec![None; history.len()];
        let mut elements = Self { history, all: Vec::new(), small, others: BTreeMap::new() };
        for (add, operation) in history.iter().enumerate() {
            let SetCall::Add(value) = &operation.call else { continue };
            let known = operation.answer().map(|_| (operation.over_ns(), add));
            let number = elements.all.len();
            elements.all.push(Element { add, known, seen_by: None, is_lost: false });
            match small_number(value).and_then(|value| elements.small.get_mut(value)) {
                Some(place) => *place = Some(number),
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

    /// Notes what a read returned, and finds values that it returned twice or that cannot be there.
    fn note(&mut self, report: &mut Report, read: &Read) {
        for value in read.values {
            let found = self.find(value);
            let add = found.map(|found| &self.history[self.all[found].add]);
            let wrong = match add.map(|add| (&add.outcome, add.begun_ns <= read.operation.over_ns())) {
                None | Some((_, false)) => Some("which nobody had sent".to_owned()),
                Some((Outcome::Failed(why), true)) => Some(format!("which a node had refused ({why})")),
                Some(_) => None,
            };
            if let Some(wrong) = wrong {
                report.mistake("invented", || Finding {
                    what: format!("{}, with {value}, {wrong}. {OVERLOOKED}", read.told()),
                    operations: [read.place]
                        .into_iter()
                        .chain(found.map(|found| self.all[found].add))
                        .collect(),
                });
            }
            let Some(found) = found else { continue };
            let element = &mut self.all[found];
            if element.seen_by == Some(read.place) {
                report.mistake("doubled", || Finding {
                    what: format!("{}, with {value} more than once. {OVERLOOKED}", read.told()),
                    operations: vec![read.place, element.add],
                });
            }
            element.seen_by = Some(read.place);
            let seen = (read.operation.over_ns(), read.place);
            element.known = Some(element.known.map_or(seen, |known| known.min(seen)));
        }
    }

    /// For each element that the last of all reads returned, the time from being known to the start of the last read
    /// that missed it. As in Maelstrom, 0 if no read missed it.
    fn stable_latencies(&self, reads: &[Read]) -> Vec<u64> {
        let mut latencies = Vec::new();
        let mut present = vec![usize::MAX; self.all.len()];
        let is_seen = |element: &usize| self.all[*element].seen_by.is_some();
        let mut left: Vec<usize> = (0..self.all.len()).filter(is_seen).collect();
        // From the last read back, the first one that misses an element decides about it. So a read costs no more
        // than its length and the number of elements that are still open.
        for read in reads.iter().rev() {
            for found in read.values.iter().filter_map(|value| self.find(value)) {
                present[found] = read.place;
            }
            let begun_ns = read.operation.begun_ns;
            left.retain(|element| {
                let (known_ns, seen_by) = self.all[*element].times();
                if begun_ns > known_ns && present[*element] == read.place {
                    return true;
                }
                if begun_ns <= known_ns || seen_by > read.place {
                    latencies.push(begun_ns.saturating_sub(known_ns));
                }
                false
            });
        }
        latencies.extend(left.iter().map(|_| 0));
        latencies
    }

    /// Finds the known values that the last read of a node misses.
    fn find_lost(&mut self, report: &mut Report, read: &Read) {
        let mut is_present = vec![false; self.all.len()];
        for found in read.values.iter().filter_map(|value| self.find(value)) {
            is_present[found] = true;
        }
        let begun_ns = read.operation.begun_ns;
        let is_missing = |element: &Element| element.known.is_some_and(|(known_ns, _)| known_ns < begun_ns);
        let missing: Vec<usize> = (0..self.all.len())
            .filter(|place| !is_present[*place] && is_missing(&self.all[*place]))
            .collect();
        for element in &missing {
            self.all[*element].is_lost = true;
        }
        if !missing.is_empty() {
            report.mistake("lost", || self.lost(read, &missing));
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
                format!(" It misses {count} known values; the others are {}.", list(&others))
            }
        };
        // Maelstrom looks only at the read that began last, whichever node answered it.
        let elsewhere = match element.seen_by {
            Some(seen) if seen > read.place => {
                format!(" A later read from another node has it. {OVERLOOKED}")
            }
            Some(_) => " No later read has it.".to_owned(),
            None => " No read has it.".to_owned(),
        };
        let what =
            format!("{}, without {}, which {known}.{elsewhere}{more}", read.told(), self.value(missing[0]));
        Finding { what, operations: vec![read.place, by] }
    }
}

fn small_number(value: &Value) -> Option<usize> {
    usize::try_from(value.as_u64()?).ok()
}

#[cfg(test)]
mod tests;
