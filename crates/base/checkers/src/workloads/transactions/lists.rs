//! Infers the version order for the `txn-list-append` workload. The version order of a key is the order in
//! which its values were written. In this workload, a read reveals the order of all earlier appends.

use ovid_agent::sorted::{SortedMap, SortedSet};

use super::graph::{Dependency, Evidence};
use super::reads::Writers;
use super::steps::{Access, ReadResult, Status};
use super::{Anomaly, Check};
use crate::history::Model;
use crate::workloads::list;

/// The operations on one list.
#[derive(Default)]
struct List<'a> {
    /// Each reader, with the prefix of its result whose order is final.
    reads: Vec<(usize, &'a [u64])>,
    /// Each reader, with its full result.
    whole_reads: Vec<(usize, &'a Vec<u64>)>,
    /// The values appended by transactions that took effect.
    appended: Vec<(usize, u64)>,
}

/// Infers the order of appends and adds the resulting dependencies to the graph.
pub(super) fn check(check: &mut Check<Vec<u64>>, writers: &Writers) {
    let mut lists: SortedMap<u64, List> = SortedMap::new();
    // At the weakest isolation levels, another transaction's append may still be ordered before the reader's
    // own uncommitted appends. The position of the reader's own appends is therefore not final.
    let may_move =
        matches!(check.model, Model::ReadUncommitted | Model::ReadCommitted | Model::MonotonicAtomicView);
    for (number, transaction) in check.transactions.iter().enumerate() {
        if transaction.status == Status::Committed {
            for step in &transaction.steps {
                if let Access::Read { key, found } = step {
                    let is_own = |value: &u64| {
                        writers.of(*key, *value).is_some_and(|writer| writer.transaction == number)
                    };
                    let others = found
                        .iter()
                        .rposition(|value| !may_move || !is_own(value))
                        .map_or(0, |last| last + 1);
                    let list = lists.entry(*key).or_default();
                    list.reads.push((number, &found[..others]));
                    list.whole_reads.push((number, found));
                }
            }
        }
        if transaction.took_effect(check.model) {
            for (key, value) in transaction.writes() {
                lists.entry(key).or_default().appended.push((number, value));
            }
        }
    }
    for (key, list) in &lists {
        find_duplicates(check, writers, *key, &list.whole_reads);
        let longest = list.reads.iter().max_by_key(|(_, values)| values.len()).copied().unwrap_or_default();
        for read in &list.reads {
            check_against_longest(check, writers, *key, *read, longest);
        }
        add_order(check, writers, *key, list, longest.1);
    }
}

/// Reports reads that contain a value more than once.
fn find_duplicates(check: &mut Check<Vec<u64>>, writers: &Writers, key: u64, reads: &[(usize, &Vec<u64>)]) {
    let Some(written) = writers.of_key(key) else { return };
    // For each value, the index of the last read that contained it.
    let mut seen_by = vec![usize::MAX; written.len()];
    for (index, (number, values)) in reads.iter().enumerate() {
        let mut is_twice = |value: &&u64| {
            written.index(**value).is_some_and(|value| std::mem::replace(&mut seen_by[value], index) == index)
        };
        if let Some(twice) = values.iter().find(&mut is_twice) {
            let reader = &check.transactions[*number];
            check.anomaly(Anomaly::DuplicateElements, &[*number], || {
                format!("{} read {} from key {key}, with {twice} twice.", reader.describe(), values.text())
            });
        }
    }
}

/// Checks that a read is a prefix of the longest read.
fn check_against_longest(
    check: &mut Check<Vec<u64>>,
    writers: &Writers,
    key: u64,
    (number, values): (usize, &[u64]),
    (other, longest): (usize, &[u64]),
) {
    if longest.starts_with(values) {
        return;
    }
    // A value may disappear from later reads if its transaction was rolled back. So if the two reads agree on
    // all committed values, the anomaly is an aborted read rather than an incompatible order.
    let transactions = check.transactions;
    let is_sure = |value: &&u64| {
        let writer = writers.of(key, **value);
        writer.is_some_and(|writer| transactions[writer.transaction].status == Status::Committed)
    };
    let is_rolled_back =
        longest.iter().filter(is_sure).zip(values.iter().filter(is_sure)).all(|(one, other)| one == other);
    let anomaly = if is_rolled_back { Anomaly::AbortedRead } else { Anomaly::IncompatibleOrder };
    check.anomaly(anomaly, &[number, other], || {
        let describe = |number: usize, values: &[u64]| {
            format!("{} read {}", transactions[number].describe(), list(values))
        };
        format!("{} from key {key}, but {}.", describe(number, values), describe(other, longest))
    });
}

/// Adds the dependencies implied by the version order of one list.
fn add_order(check: &mut Check<Vec<u64>>, writers: &Writers, key: u64, list: &List, longest: &[u64]) {
    let (transactions, model) = (check.transactions, check.model);
    let counted = |value: &u64| {
        let writer = writers.of(key, *value)?.transaction;
        transactions[writer].took_effect(model).then_some((writer, *value))
    };
    // Group the readers by the version that they read. A version is identified by the last value in the list,
    // ignoring values whose transactions do not count as committed.
    let mut readers: SortedMap<Option<u64>, Vec<usize>> = SortedMap::new();
    for (number, values) in &list.reads {
        let state = values.iter().rev().find_map(counted);
        readers.entry(state.map(|(_, value)| value)).or_default().push(*number);
        if let Some((writer, value)) = state {
            check.order.add(
                Dependency::WriteRead,
                (writer, *number),
                Evidence { key, old: Some(value), new: None },
            );
        }
    }
    for readers in readers.values_mut() {
        readers.sort_unstable();
        readers.dedup();
    }
    let mut seen = SortedSet::new();
    let mut order = vec![None];
    order.extend(longest.iter().filter(|value| seen.insert(**value)).filter_map(counted).map(Some));
    let no_readers = Vec::new();
    for pair in order.windows(2) {
        let (before, Some((writer, value))) = (pair[0], pair[1]) else { continue };
        let old = before.map(|(_, value)| value);
        check.order.add_anti_dependencies(key, old, readers.get(&old).unwrap_or(&no_readers), &[writer]);
        if let Some((before, _)) = before {
            check.order.add(
                Dependency::WriteWrite,
                (before, writer),
                Evidence { key, old, new: Some(value) },
            );
        }
    }
    // Committed appends that are missing from the longest read are ordered after it.
    let end = order[order.len() - 1];
    let mut unseen: Vec<(usize, u64)> =
        list.appended.iter().filter(|(_, value)| !seen.contains(value)).copied().collect();
    unseen.sort_unstable();
    unseen.dedup_by_key(|(writer, _)| *writer);
    let old = end.map(|(_, value)| value);
    if let Some((before, _)) = end {
        for (writer, value) in &unseen {
            check.order.add(
                Dependency::WriteWrite,
                (before, *writer),
                Evidence { key, old, new: Some(*value) },
            );
        }
    }
    let unseen: Vec<usize> = unseen.iter().map(|(writer, _)| *writer).collect();
    check.order.add_anti_dependencies(key, old, readers.get(&old).unwrap_or(&no_readers), &unseen);
}
