//! Searches for a serial order of register transactions, to find the violations that have no cycle in the
//! inferred dependency graph.
//!
//! The search extends an order one transaction at a time. A transaction can be placed next if it reads only
//! current values, and overwrites no value that an unplaced transaction still has to read. Under this rule
//! the set of placed transactions determines how the order can continue, so each set is explored once.
//!
//! For snapshot isolation, each transaction is split into its reads and its writes. The first part takes a
//! lock on each key that the second part writes, so that conflicting transactions cannot overlap.
//!
//! The problem is NP-complete. A small history is always searched exhaustively. If the search of a larger one
//! reaches its limit, the verdict is unknown. Real time leaves few orders to try, and most stores respect it
//! without promising to. So the search first looks for such an order, which also satisfies the weaker model.
//!
//! Source: Biswas and Enea, "On the Complexity of Checking Transactional Consistency" (OOPSLA 2019), section
//! 4.

use ovid_agent::rng::Rng;
use ovid_agent::sorted::{SortedMap, SortedSet};

use super::steps::{Access, ReadResult, Transaction};
use crate::history::{Finding, Model};
use crate::workloads::{Report, search_budget};

type RegisterTransaction = Transaction<Option<u64>>;

/// A history with at most this many transactions is searched without a limit.
const SMALL: usize = 12;
/// A finding shows this many transactions at the end of the longest valid order.
const SHOWN_MAX: usize = 5;

/// Reports a violation if no valid order exists. The history must be free of the anomalies that are visible
/// in a single read.
pub(super) fn check(report: &mut Report, transactions: &[RegisterTransaction], model: Model, limit: u64) {
    let (kind, order) = match model {
        Model::ReadUncommitted | Model::ReadCommitted | Model::MonotonicAtomicView => return,
        Model::SnapshotIsolation => ("no snapshot order", "order of snapshots and commits"),
        // The two levels differ only for predicate reads, which this workload does not have.
        Model::RepeatableRead | Model::Serializable => ("no serial order", "serial order"),
        Model::StrictSerializable => ("no serial order", "serial order that respects real time"),
    };
    let has_timely_order = |model| {
        let mut search = Search::new(transactions, model, true);
        search.run(search_budget(limit, search.parts.len())) == Some(true)
    };
    let is_strict = model == Model::StrictSerializable;
    if !is_strict && has_timely_order(Model::Serializable)
        || model == Model::SnapshotIsolation && has_timely_order(model)
    {
        report.figure("exact", true);
        return;
    }
    let mut search = Search::new(transactions, model, is_strict);
    let is_small = transactions.iter().filter(|one| one.took_effect(model)).count() <= SMALL;
    let found = search.run(if is_small { u64::MAX } else { search_budget(limit, search.parts.len()) });
    report.figure("exact", found.is_some());
    match found {
        Some(true) => {}
        Some(false) => report.violation(kind, || search.describe(transactions, order)),
        None => report.inconclusive(
            format!(
                "The search for a valid {order} reached its limit. A higher --search-limit may decide it."
            ),
            Vec::new(),
        ),
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Register(u64),
    /// The lock on a register. Its value is the number of the transaction that holds it.
    Lock(u64),
}

/// A key with one of its values. `None` stands for the unset key.
type Version = (Key, Option<u64>);

/// The unit that the search orders: a whole transaction, or one half of it under snapshot isolation.
struct Part {
    transaction: usize,
    begun_ns: u64,
    /// `u64::MAX` if later transactions need not follow this one.
    completed_ns: u64,
    /// The versions that the part reads before it writes their keys.
    reads: Vec<Version>,
    /// The final value of each key that the part writes.
    writes: Vec<Version>,
    /// A random number. The XOR of these numbers identifies a set of parts in constant space.
    hash: u128,
}

/// Returns the parts of the transactions that took effect, by start time. An indeterminate transaction whose
/// writes nobody read is left out, because it may have aborted.
fn parts(transactions: &[RegisterTransaction], model: Model, respects_time: bool) -> Vec<Part> {
    let (mut parts, mut rng) = (Vec::new(), Rng::new(0));
    for (number, transaction) in transactions.iter().enumerate().filter(|(_, one)| one.took_effect(model)) {
        let (mut reads, mut writes) = (SortedMap::new(), SortedMap::new());
        for step in &transaction.steps {
            match step {
                Access::Read { key, .. } if writes.contains_key(key) => {}
                Access::Read { key, found } => drop(reads.insert(*key, *found)),
                Access::Write { key, value } => drop(writes.insert(*key, Some(*value))),
            }
        }
        let versions = |values: &SortedMap<u64, Option<u64>>| -> Vec<Version> {
            values.iter().map(|(key, value)| (Key::Register(*key), *value)).collect()
        };
        let mut add = |reads, writes| {
            parts.push(Part {
                transaction: number,
                begun_ns: transaction.begun_ns,
                completed_ns: if respects_time { transaction.completed_ns } else { u64::MAX },
                reads,
                writes,
                hash: u128::from(rng.number()) << 64 | u128::from(rng.number()),
            });
        };
        if model == Model::SnapshotIsolation && !reads.is_empty() && !writes.is_empty() {
            let locks: Vec<Version> =
                writes.keys().map(|key| (Key::Lock(*key), Some(number as u64))).collect();
            add(versions(&reads), locks.clone());
            add(locks, versions(&writes));
        } else {
            // A transaction that only writes needs no snapshot, but the locks must be free when it commits.
            let locks = writes.keys().filter(|_| model == Model::SnapshotIsolation);
            let locks = locks.map(|key| (Key::Lock(*key), Some(number as u64)));
            add(versions(&reads), versions(&writes).into_iter().chain(locks).collect());
        }
    }
    parts.sort_by_key(|part| part.begun_ns);
    parts
}

struct Search {
    parts: Vec<Part>,
    unplaced: SortedSet<usize>,
    /// The completion times of the unplaced parts.
    deadlines: SortedSet<(u64, usize)>,
    /// The unplaced parts that read each version.
    readers: SortedMap<Version, SortedSet<usize>>,
    /// The values that the placed parts wrote to each key, in order.
    values: SortedMap<Key, Vec<Option<u64>>>,
    order: Vec<usize>,
    /// The longest order that was found.
    longest: Vec<usize>,
}

/// Why a part cannot be placed next.
enum Obstacle {
    /// The part reads a version that is not current.
    Unwritten(Version),
    /// The part would overwrite a version that this other part reads.
    StillRead(Version, usize),
}

impl Search {
    fn new(transactions: &[RegisterTransaction], model: Model, respects_time: bool) -> Self {
        let parts = parts(transactions, model, respects_time);
        let mut readers: SortedMap<Version, SortedSet<usize>> = SortedMap::new();
        for (index, part) in parts.iter().enumerate() {
            for version in &part.reads {
                readers.entry(*version).or_default().insert(index);
            }
        }
        Self {
            unplaced: (0..parts.len()).collect(),
            deadlines: parts.iter().map(|part| part.completed_ns).zip(0..).collect(),
            parts,
            readers,
            values: SortedMap::new(),
            order: Vec::new(),
            longest: Vec::new(),
        }
    }

    /// Whether a valid order exists, or `None` if that takes more than `budget` attempts to place a part.
    fn run(&mut self, mut budget: u64) -> Option<bool> {
        let (mut explored, mut hash) = (SortedSet::new(), 0);
        // The lowest index that has not been tried at the current position.
        let mut from = 0;
        // The length of the common prefix of `order` and `longest`.
        let mut shared = 0;
        while let Some(&(deadline, _)) = self.deadlines.first() {
            let next = self.unplaced.range(from..).next().copied();
            if let Some(next) = next.filter(|next| self.parts[*next].begun_ns <= deadline) {
                budget = budget.checked_sub(1)?;
                from = next + 1;
                if self.obstacle(next).is_none() && explored.insert(hash ^ self.parts[next].hash) {
                    hash ^= self.parts[next].hash;
                    self.place(next);
                    from = 0;
                }
                continue;
            }
            if self.order.len() > self.longest.len() {
                self.longest.truncate(shared);
                self.longest.extend(&self.order[shared..]);
                shared = self.order.len();
            }
            let Some(last) = self.backtrack() else { return Some(false) };
            hash ^= self.parts[last].hash;
            shared = shared.min(self.order.len());
            // If nobody reads a part's writes, a valid order of the unplaced parts stays valid when that part
            // is moved to its front. So if placing the part here was a dead end, no other choice at this
            // position can succeed.
            let is_read = self.parts[last].writes.iter().any(|version| self.readers.contains_key(version));
            from = if is_read { last + 1 } else { self.parts.len() };
        }
        Some(true)
    }

    fn current(&self, key: Key) -> Version {
        (key, self.values.get(&key).and_then(|values| *values.last()?))
    }

    fn obstacle(&self, index: usize) -> Option<Obstacle> {
        let Part { reads, writes, .. } = &self.parts[index];
        if let Some(version) = reads.iter().find(|version| self.current(version.0) != **version) {
            return Some(Obstacle::Unwritten(*version));
        }
        writes.iter().find_map(|(key, _)| {
            let version = self.current(*key);
            let reader = self.readers.get(&version)?.iter().find(|reader| **reader != index)?;
            Some(Obstacle::StillRead(version, *reader))
        })
    }

    fn place(&mut self, index: usize) {
        let part = &self.parts[index];
        for version in &part.reads {
            self.readers.entry(*version).or_default().remove(&index);
        }
        for (key, value) in &part.writes {
            self.values.entry(*key).or_default().push(*value);
        }
        self.unplaced.remove(&index);
        self.deadlines.remove(&(part.completed_ns, index));
        self.order.push(index);
    }

    /// Removes the last part from the order.
    fn backtrack(&mut self) -> Option<usize> {
        let index = self.order.pop()?;
        let part = &self.parts[index];
        for version in &part.reads {
            self.readers.entry(*version).or_default().insert(index);
        }
        for (key, _) in &part.writes {
            self.values.entry(*key).or_default().pop();
        }
        self.unplaced.insert(index);
        self.deadlines.insert((part.completed_ns, index));
        Some(index)
    }

    /// Describes the longest valid order, and why the earliest remaining transaction cannot follow it.
    fn describe(&mut self, transactions: &[RegisterTransaction], order: &str) -> Finding {
        for index in std::mem::take(&mut self.longest) {
            self.place(index);
        }
        let of = |index: usize| &transactions[self.parts[index].transaction];
        let mut lines = vec![format!("No {order} explains all reads, although no single cycle shows it.")];
        let mut operations = Vec::new();
        if let Some((blocked, obstacle)) =
            self.unplaced.iter().find_map(|part| Some((*part, self.obstacle(*part)?)))
        {
            let (why, other) = match obstacle {
                Obstacle::Unwritten(version @ (Key::Register(key) | Key::Lock(key), value)) => (
                    format!("it read {} from key {key}, whose writer is not placed yet", value.text()),
                    self.parts.iter().position(|part| part.writes.contains(&version)),
                ),
                Obstacle::StillRead((Key::Register(key), value), reader) => (
                    format!(
                        "it writes key {key}, from which {} must first read {}",
                        of(reader).describe(),
                        value.text()
                    ),
                    Some(reader),
                ),
                Obstacle::StillRead((Key::Lock(key), _), holder) => {
                    (format!("it writes key {key} concurrently with {}", of(holder).describe()), Some(holder))
                }
            };
            lines.push(format!(
                "The transaction of {} cannot follow the longest valid order: {why}.",
                of(blocked).describe()
            ));
            operations.extend([blocked].into_iter().chain(other).map(|part| of(part).index));
        }
        let last = &self.order[self.order.len().saturating_sub(SHOWN_MAX)..];
        let names: Vec<String> = last.iter().map(|part| of(*part).describe()).collect();
        lines.push(if names.is_empty() {
            "That order is empty.".to_owned()
        } else {
            format!("That order ends with {}.", names.join(", then "))
        });
        for part in last {
            if !operations.contains(&of(*part).index) {
                operations.push(of(*part).index);
            }
        }
        Finding { what: lines.join("\n"), operations }
    }
}
