//! Uses real time to infer the order in which a key's values were written (its version order). This is needed
//! for strict serializability.
//!
//! If a transaction read or wrote a value, the key held that value at some point between the transaction's
//! start and its completion. Among all transactions that read or wrote a value, take the *earliest
//! completion* and the *latest start*. The value was written before the earliest completion, and was still
//! current after the latest start. So value A is older than value B if A's earliest completion precedes B's
//! latest start.
//!
//! The interval between a value's earliest completion and its latest start is its *zone*, in the terms of
//! Gibbons and Korach, "Testing Shared Memories" (1997).

use super::Register;
use crate::workloads::MAELSTROM_ACCEPTS;
use crate::workloads::transactions::graph::{Dependency, Evidence};
use crate::workloads::transactions::reads::Writers;
use crate::workloads::transactions::{Anomaly, Check};

/// The maximum number of later values that a value is compared with. The limit is reached only if more than
/// this many transactions write one key concurrently, in which case some cycles may be missed.
const NEXT_MAX: usize = 64;

/// Bounds on the time during which the key held a value.
#[derive(Clone, Copy, Debug)]
struct Zone {
    /// `None` stands for the unset key.
    value: Option<u64>,
    /// The earliest completion time of a transaction that read or wrote the value, and that transaction. The
    /// value was written before this time.
    written: (u64, usize),
    /// The latest start time of a transaction that read or wrote the value, and that transaction. The value
    /// was still current after this time.
    current: (u64, usize),
}

impl Zone {
    fn is_before(&self, other: &Self) -> bool {
        self.value.is_none() || self.written.0 < other.current.0
    }
}

/// Adds the dependencies implied by the version order, or reports a value that was current both before and
/// after another value.
pub(super) fn add_order(check: &mut Check<Option<u64>>, writers: &Writers, key: u64, register: &Register) {
    let mut zones = zones(check, key, register);
    zones.sort_by_key(|zone| zone.current);
    if let Some((one, other)) = find_version_cycle(&zones) {
        report_version_cycle(check, writers, key, one, other);
        return;
    }
    // For each suffix of `zones`, keep the three values that were written earliest. Two of them may be the
    // pair being compared, and a third is needed to see whether a value lies between them.
    let mut earliest = vec![Vec::new(); zones.len() + 1];
    for index in (0..zones.len()).rev() {
        let mut first: Vec<usize> = earliest[index + 1].clone();
        first.insert(first.partition_point(|other| zones[*other].written < zones[index].written), index);
        first.truncate(3);
        earliest[index] = first;
    }
    let no_readers = Vec::new();
    for (number, zone) in zones.iter().enumerate() {
        let later = zones.partition_point(|other| other.current.0 <= zone.written.0);
        // A later value needs no edge from this one if a third value lies between them.
        let is_next = |index: &usize| {
            let mut between =
                earliest[later].iter().filter(|between| **between != number && *between != index);
            between.next().is_none_or(|between| !zones[*between].is_before(&zones[*index]))
        };
        let first = earliest[later].iter().copied().find(|first| *first != number);
        let limit = first.map_or(0, |first| zones[first].written.0);
        let near = (later..zones.len()).take_while(|index| zones[*index].current.0 <= limit).take(NEXT_MAX);
        let mut next: Vec<usize> = near.chain(first).filter(is_next).collect();
        next.sort_unstable();
        next.dedup();
        let next = next
            .into_iter()
            .filter_map(|index| zones[index].value)
            .filter(|value| Some(*value) != zone.value);
        let next: Vec<(usize, u64)> =
            next.filter_map(|value| Some((writers.of(key, value)?.transaction, value))).collect();
        if let Some(writer) = zone.value.and_then(|value| writers.of(key, value)) {
            for (to, value) in &next {
                let evidence = Evidence { key, old: zone.value, new: Some(*value) };
                check.order.add(Dependency::WriteWrite, (writer.transaction, *to), evidence);
            }
        }
        let mut next: Vec<usize> = next.into_iter().map(|(writer, _)| writer).collect();
        next.sort_unstable();
        check.order.add_anti_dependencies(
            key,
            zone.value,
            register.readers.get(&zone.value).unwrap_or(&no_readers),
            &next,
        );
    }
}

fn zones(check: &Check<Option<u64>>, key: u64, register: &Register) -> Vec<Zone> {
    let transactions = check.transactions;
    let mut shown: Vec<(Option<u64>, usize)> = Vec::new();
    for writer in &register.writers {
        shown.push((transactions[*writer].written(key), *writer));
    }
    for (value, readers) in &register.readers {
        shown.extend(readers.iter().map(|reader| (*value, *reader)));
    }
    shown.sort_unstable();
    let zones = shown.chunk_by(|one, other| one.0 == other.0).map(|shown| {
        let numbers = || shown.iter().map(|(_, number)| *number);
        let value = shown[0].0;
        let written =
            numbers().map(|number| (transactions[number].completed_ns, number)).min().unwrap_or_default();
        let current =
            numbers().map(|number| (transactions[number].begun_ns, number)).max().unwrap_or_default();
        // The unset state is older than every value.
        Zone { value, written: if value.is_some() { written } else { (0, written.1) }, current }
    });
    zones.collect()
}

/// Finds two values that are each older than the other. `zones` must be sorted by [`Zone::current`].
fn find_version_cycle(zones: &[Zone]) -> Option<(Zone, Zone)> {
    let mut by_written: Vec<usize> = (0..zones.len()).collect();
    by_written.sort_by_key(|index| zones[*index].written);
    // The two values with the latest `current` time, among those that are older than `zone`.
    let mut latest = [None::<usize>; 2];
    let mut next = 0;
    for (index, zone) in zones.iter().enumerate() {
        while let Some(other) = by_written.get(next).copied().filter(|other| zones[*other].is_before(zone)) {
            latest = match latest {
                [first, _] if first.is_none_or(|first| other > first) => [Some(other), first],
                [first, second] if second.is_none_or(|second| other > second) => [first, Some(other)],
                same => same,
            };
            next += 1;
        }
        let other = latest.into_iter().flatten().find(|other| *other != index).map(|other| zones[other]);
        if let Some(other) = other.filter(|other| zone.is_before(other)) {
            return Some((*zone, other));
        }
    }
    None
}

fn report_version_cycle(check: &mut Check<Option<u64>>, writers: &Writers, key: u64, one: Zone, other: Zone) {
    let transactions = check.transactions;
    // The value that was written first is the stale one. Reads of the newer value are correct no matter how
    // late they occur.
    let (stale, new) =
        if one.value.is_none() || one.written.0 < other.written.0 { (one, other) } else { (other, one) };
    let (reader, shown_by) = (stale.current.1, new.written.1);
    let writer = |zone: Zone| Some(writers.of(key, zone.value?)?.transaction);
    let mut involved = vec![reader];
    for number in [writer(new), Some(shown_by), writer(stale)].into_iter().flatten() {
        if !involved.contains(&number) {
            involved.push(number);
        }
    }
    check.anomaly(Anomaly::CyclicVersions, &involved, || {
        let text = |value: Option<u64>| value.map_or("nothing".to_owned(), |value| value.to_string());
        let overlooked = if stale.value.is_some() { format!(" {MAELSTROM_ACCEPTS}") } else { String::new() };
        format!(
            "{} found {} in key {key}, although {} had already replaced it, as {} shows.{overlooked}",
            transactions[reader].describe(),
            text(stale.value),
            text(new.value),
            transactions[shown_by].describe(),
        )
    });
}
