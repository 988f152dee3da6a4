//! Detects the transactional anomalies that are visible in a single read.

use ovid_agent::sorted::SortedMap;

use super::steps::{Access, Expected, ReadResult, Status, Transaction};
use super::{Anomaly, Check};
use crate::history::Model;
use crate::workloads::MAELSTROM_ACCEPTS;

/// The writer of each value of each key.
pub(super) struct Writers(SortedMap<u64, Written>);

/// The values of a key and their writers, sorted by value.
#[derive(Default)]
pub(super) struct Written(Vec<(u64, Writer)>);

#[derive(Clone, Copy, Debug)]
pub(super) struct Writer {
    pub(super) transaction: usize,
    /// Whether this is the transaction's final write to the key.
    pub(super) is_last: bool,
}

impl Writers {
    /// Indexes the writers. Also marks each indeterminate transaction as `Seen` if one of its writes was
    /// read.
    pub(super) fn new<F: ReadResult>(transactions: &mut [Transaction<F>]) -> Self {
        let mut writers: SortedMap<u64, Written> = SortedMap::new();
        for (number, transaction) in transactions.iter().enumerate() {
            for (key, value) in transaction.writes() {
                let is_last = transaction.written(key) == Some(value);
                writers.entry(key).or_default().0.push((value, Writer { transaction: number, is_last }));
            }
        }
        for written in writers.values_mut() {
            written.0.sort_by_key(|(value, _)| *value);
        }
        let mut seen = Vec::new();
        for transaction in transactions.iter() {
            for step in &transaction.steps {
                let Access::Read { key, found } = step else { continue };
                let Some(written) = writers.get(key) else { continue };
                let writers = found.values().iter().filter_map(|value| written.by(*value));
                seen.extend(
                    writers
                        .map(|writer| writer.transaction)
                        .filter(|writer| transactions[*writer].status == Status::Unsure),
                );
            }
        }
        for number in seen {
            transactions[number].status = Status::Seen;
        }
        Self(writers)
    }

    pub(super) fn of(&self, key: u64, value: u64) -> Option<Writer> {
        self.of_key(key)?.by(value)
    }

    pub(super) fn of_key(&self, key: u64) -> Option<&Written> {
        self.0.get(&key)
    }
}

impl Written {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// The writer of `value`.
    pub(super) fn by(&self, value: u64) -> Option<Writer> {
        Some(self.0[self.index(value)?].1)
    }

    /// The index of `value` among the values of the key. Workloads write consecutive numbers, so the index
    /// can usually be computed without a search.
    pub(super) fn index(&self, value: u64) -> Option<usize> {
        let guess = usize::try_from(value.checked_sub(self.0.first()?.0)?).ok()?;
        if self.0.get(guess).is_some_and(|(other, _)| *other == value) {
            return Some(guess);
        }
        self.0.binary_search_by_key(&value, |(value, _)| *value).ok()
    }
}

/// Checks every read of every committed transaction.
pub(super) fn check<F: ReadResult>(check: &mut Check<F>, writers: &Writers) {
    let transactions = check.transactions;
    let answered =
        transactions.iter().enumerate().filter(|(_, transaction)| transaction.status == Status::Committed);
    let mut updates = Vec::new();
    for (number, transaction) in answered {
        let mut expected: Vec<(u64, Expected<F>)> = Vec::new();
        for (step, access) in transaction.steps.iter().enumerate() {
            let (Access::Read { key, .. } | Access::Write { key, .. }) = access;
            let index = expected.iter().position(|(other, _)| other == key);
            let before = index.map(|index| expected.swap_remove(index).1);
            let after = match access {
                Access::Write { value, .. } => F::after_write(before, *value),
                Access::Read { found, .. } => {
                    check_values(check, writers, (number, step), (*key, found));
                    check_internal(check, writers, (number, step), (*key, found), before.as_ref());
                    Expected { found: found.clone(), is_suffix: false }
                }
            };
            expected.push((*key, after));
        }
        for (key, _) in expected {
            if let (Some(read), Some(_)) = (transaction.first_read(key), transaction.written(key)) {
                updates.push((key, read.last(), number));
            }
        }
        if check.model == Model::MonotonicAtomicView {
            check_atomic_view(check, writers, number);
        }
    }
    updates.sort_unstable();
    for lost in
        updates.chunk_by(|one, other| (one.0, one.1) == (other.0, other.1)).filter(|same| same.len() > 1)
    {
        let numbers: Vec<usize> = lost.iter().map(|(_, _, number)| *number).collect();
        check.anomaly(Anomaly::LostUpdate, &numbers, || {
            let (one, other) = (&transactions[numbers[0]], &transactions[numbers[1]]);
            let found = one.first_read(lost[0].0).map_or_else(String::new, ReadResult::text);
            format!(
                "{} and {} both read {found} from key {} and then wrote to it.",
                one.describe(),
                other.describe(),
                lost[0].0
            )
        });
    }
}

/// Checks that each value returned by a read has a legitimate writer.
fn check_values<F: ReadResult>(
    check: &mut Check<F>,
    writers: &Writers,
    (number, step): (usize, usize),
    (key, found): (u64, &F),
) {
    let transactions = check.transactions;
    let reader = &transactions[number];
    let describe = |value: u64| format!("{} read {value} from key {key}", reader.describe());
    let written = writers.of_key(key);
    for value in found.values() {
        let Some(writer) = written.and_then(|written| written.by(*value)) else {
            let what = || format!("{}, which no transaction wrote. {MAELSTROM_ACCEPTS}", describe(*value));
            check.anomaly(Anomaly::GarbageRead, &[number], what);
            continue;
        };
        let by = &transactions[writer.transaction];
        let shown_by = [number, writer.transaction];
        if by.begun_ns > reader.completed_ns {
            let what = || format!("{}, before {} wrote it.", describe(*value), by.describe());
            check.anomaly(Anomaly::GarbageRead, &shown_by, what);
        } else if by.status == Status::Aborted {
            let what = || {
                format!("{}, which {} wrote, but that transaction failed.", describe(*value), by.describe())
            };
            check.anomaly(Anomaly::AbortedRead, &shown_by, what);
        } else if writer.transaction == number {
            let is_written = |access: &Access<F>| *access == Access::Write { key, value: *value };
            if !reader.steps[..step].iter().any(is_written) {
                let what = || format!("{}, which it wrote itself only later.", describe(*value));
                check.anomaly(Anomaly::FutureRead, &[number], what);
            }
        } else if !writer.is_last && found.last() == Some(*value) {
            let what = || {
                let last = by.written(key).unwrap_or_default();
                format!("{}, but {} then overwrote it with {last}.", describe(*value), by.describe())
            };
            check.anomaly(Anomaly::IntermediateRead, &shown_by, what);
        }
    }
}

/// Checks that a read is consistent with the earlier reads and writes of its own transaction.
fn check_internal<F: ReadResult>(
    check: &mut Check<F>,
    writers: &Writers,
    (number, step): (usize, usize),
    (key, found): (u64, &F),
    before: Option<&Expected<F>>,
) {
    let is_right = |before: &Expected<F>| {
        if before.is_suffix { found.ends_with(&before.found) } else { *found == before.found }
    };
    if let Some(before) = before.filter(|before| !is_right(before)) {
        let reader = &check.transactions[number];
        let is_missed = misses_own_write(check, writers, (number, step), (key, found));
        check.anomaly(if is_missed { Anomaly::MissedOwnWrite } else { Anomaly::Internal }, &[number], || {
            let end = if before.is_suffix { "a list that ends with " } else { "" };
            format!(
                "{} found {} in key {key}, but its own earlier steps require {end}{}.",
                reader.describe(),
                found.text(),
                before.found.text(),
            )
        });
    }
}

/// Whether a read lacks the latest earlier write of its transaction to the same key.
fn misses_own_write<F: ReadResult>(
    check: &Check<F>,
    writers: &Writers,
    (number, step): (usize, usize),
    (key, found): (u64, &F),
) -> bool {
    let reader = &check.transactions[number];
    let own = reader.steps[..step].iter().rev().find_map(|access| match access {
        Access::Write { key: other, value } if *other == key => Some(*value),
        _ => None,
    });
    if own.is_none_or(|own| found.values().contains(&own)) {
        return false;
    }
    // Read uncommitted allows dirty reads, so a register may show a value that arrived between the write and
    // the read: from a concurrent transaction, or by replication from another node.
    let may_be_newer = |writer: Writer| {
        let by = &check.transactions[writer.transaction];
        writer.transaction != number
            && reader.first_read(key) != Some(found)
            && (by.completed_ns >= reader.begun_ns || by.node != reader.node)
    };
    let writer = found.last().and_then(|value| writers.of(key, value));
    !(F::IS_OVERWRITTEN && check.model == Model::ReadUncommitted && writer.is_some_and(may_be_newer))
}

/// Checks the isolation level *monotonic atomic view*: once a transaction has observed one write of another
/// transaction, it must observe all other writes of that transaction.
fn check_atomic_view<F: ReadResult>(check: &mut Check<F>, writers: &Writers, number: usize) {
    let transactions = check.transactions;
    let reader = &transactions[number];
    let mut seen: Vec<usize> = Vec::new();
    for (step, access) in reader.steps.iter().enumerate() {
        let Access::Read { key, found } = access else { continue };
        let wrote_before = reader.steps[..step]
            .iter()
            .any(|access| matches!(access, Access::Write { key: other, .. } if other == key));
        let missed = seen.iter().find(|writer| {
            let writer = &transactions[**writer];
            !wrote_before && writer.written(*key).is_some_and(|value| found.misses(writer, *key, value))
        });
        if let Some(writer) = missed {
            check.anomaly(Anomaly::ObservedTransactionVanishes, &[number, *writer], || {
                format!(
                    "{} read a value written by {}, and then read {} from key {key}, missing a write of that \
                     transaction. {MAELSTROM_ACCEPTS}",
                    reader.describe(),
                    transactions[*writer].describe(),
                    found.text(),
                )
            });
        }
        let writer = found.last().and_then(|value| writers.of(*key, value));
        seen.extend(writer.map(|writer| writer.transaction).filter(|writer| *writer != number));
    }
}
