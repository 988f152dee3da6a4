//! Anomalies that a single read shows.

use std::collections::BTreeMap;

use super::steps::{Access, Expected, Found, Status, Transaction};
use super::{Anomaly, Check};
use crate::checkers::OVERLOOKED;
use crate::history::Model;

/// Who wrote each value of each key.
pub(super) struct Writers(BTreeMap<u64, Written>);

/// The values of a key with their writers, in ascending order of the values.
#[derive(Default)]
pub(super) struct Written(Vec<(u64, Writer)>);

#[derive(Clone, Copy, Debug)]
pub(super) struct Writer {
    pub(super) transaction: usize,
    /// Whether it is the last write of its transaction to this key.
    pub(super) is_last: bool,
}

impl Writers {
    /// Finds the writers, and notes which of the transactions without an answer took effect: those whose writes were read.
    pub(super) fn new<F: Found>(transactions: &mut [Transaction<F>]) -> Self {
        let mut writers: BTreeMap<u64, Written> = BTreeMap::new();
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
    /// How many values were written.
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Who wrote a value.
    pub(super) fn by(&self, value: u64) -> Option<Writer> {
        Some(self.0[self.place(value)?].1)
    }

    /// The place of a value among all of the key. Workloads write one number after the other, so it mostly is where it
    /// would be without gaps.
    pub(super) fn place(&self, value: u64) -> Option<usize> {
        let guess = usize::try_from(value.checked_sub(self.0.first()?.0)?).ok()?;
        if self.0.get(guess).is_some_and(|(other, _)| *other == value) {
            return Some(guess);
        }
        self.0.binary_search_by_key(&value, |(value, _)| *value).ok()
    }
}

/// Checks each read of each transaction that was answered.
pub(super) fn check<F: Found>(check: &mut Check<F>, writers: &Writers) {
    let transactions = check.transactions;
    let answered =
        transactions.iter().enumerate().filter(|(_, transaction)| transaction.status == Status::Committed);
    let mut updates = Vec::new();
    for (number, transaction) in answered {
        let mut expected: Vec<(u64, Expected<F>)> = Vec::new();
        for (step, access) in transaction.steps.iter().enumerate() {
            let (Access::Read { key, .. } | Access::Write { key, .. }) = access;
            let place = expected.iter().position(|(other, _)| other == key);
            let before = place.map(|place| expected.swap_remove(place).1);
            let after = match access {
                Access::Write { value, .. } => F::after_write(before, *value),
                Access::Read { found, .. } => {
                    check_values(check, writers, (number, step), (*key, found));
                    check_internal(check, number, (*key, found), before.as_ref());
                    Expected { found: found.clone(), is_end: false }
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
            check_view(check, writers, number);
        }
    }
    updates.sort_unstable();
    for lost in
        updates.chunk_by(|one, other| (one.0, one.1) == (other.0, other.1)).filter(|same| same.len() > 1)
    {
        let numbers: Vec<usize> = lost.iter().map(|(_, _, number)| *number).collect();
        check.anomaly(Anomaly::LostUpdate, &numbers, || {
            let (one, other) = (&transactions[numbers[0]], &transactions[numbers[1]]);
            let found = one.first_read(lost[0].0).map_or_else(String::new, Found::text);
            format!(
                "{} and {} both read {found} from key {} and then wrote there.",
                one.told(),
                other.told(),
                lost[0].0
            )
        });
    }
}

/// Checks who wrote the values that a read found.
fn check_values<F: Found>(
    check: &mut Check<F>,
    writers: &Writers,
    (number, step): (usize, usize),
    (key, found): (u64, &F),
) {
    let transactions = check.transactions;
    let reader = &transactions[number];
    let told = |value: u64| format!("{} read {value} from key {key}", reader.told());
    let written = writers.of_key(key);
    for value in found.values() {
        let Some(writer) = written.and_then(|written| written.by(*value)) else {
            let what = || format!("{}, which nobody wrote. {OVERLOOKED}", told(*value));
            check.anomaly(Anomaly::Invented, &[number], what);
            continue;
        };
        let by = &transactions[writer.transaction];
        let shown_by = [number, writer.transaction];
        if by.begun_ns > reader.over_ns {
            let what = || format!("{}, before {} wrote it.", told(*value), by.told());
            check.anomaly(Anomaly::Invented, &shown_by, what);
        } else if by.status == Status::Aborted {
            let what =
                || format!("{}, which {} wrote, but that transaction failed.", told(*value), by.told());
            check.anomaly(Anomaly::AbortedRead, &shown_by, what);
        } else if writer.transaction == number {
            let is_written = |access: &Access<F>| *access == Access::Write { key, value: *value };
            if !reader.steps[..step].iter().any(is_written) {
                let what = || format!("{}, which it wrote itself only later.", told(*value));
                check.anomaly(Anomaly::FutureRead, &[number], what);
            }
        } else if !writer.is_last && found.last() == Some(*value) {
            let what = || {
                let last = by.written(key).unwrap_or_default();
                format!("{}, but {} went on and wrote {last} there.", told(*value), by.told())
            };
            check.anomaly(Anomaly::IntermediateRead, &shown_by, what);
        }
    }
}

/// Checks that a transaction finds what it read or wrote before.
fn check_internal<F: Found>(
    check: &mut Check<F>,
    number: usize,
    (key, found): (u64, &F),
    before: Option<&Expected<F>>,
) {
    let is_right = |before: &Expected<F>| {
        if before.is_end { found.ends_with(&before.found) } else { *found == before.found }
    };
    if let Some(before) = before.filter(|before| !is_right(before)) {
        let reader = &check.transactions[number];
        check.anomaly(Anomaly::Internal, &[number], || {
            let end = if before.is_end { "a list that ends with " } else { "" };
            format!(
                "{} found {} in key {key}, but after its own steps before, it had to find {end}{}.",
                reader.told(),
                found.text(),
                before.found.text(),
            )
        });
    }
}

/// Checks that a transaction that saw one effect of another one misses none of the others from then on.
fn check_view<F: Found>(check: &mut Check<F>, writers: &Writers, number: usize) {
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
                    "{} read a value of {}, and then {} from key {key}, without the later write of that transaction. \
                     {OVERLOOKED}",
                    reader.told(),
                    transactions[*writer].told(),
                    found.text(),
                )
            });
        }
        let writer = found.last().and_then(|value| writers.of(*key, value));
        seen.extend(writer.map(|writer| writer.transaction).filter(|writer| *writer != number));
    }
}
