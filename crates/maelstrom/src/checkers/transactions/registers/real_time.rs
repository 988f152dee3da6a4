//! The order of a key's values that follows from real time, if transactions are strictly serializable.
//!
//! A transaction that read or wrote a value shows that the value was there at some moment between its beginning and its
//! end. So a value was written before the earliest of these ends, and was still there after the latest of these
//! beginnings. If the first of these moments of one value is before the second one of another value, the one is older.
//! Source: Gibbons and Korach, "Testing Shared Memories" (1997), whose zones these are.

use super::Register;
use crate::checkers::OVERLOOKED;
use crate::checkers::transactions::graph::{Dependency, Why};
use crate::checkers::transactions::reads::Writers;
use crate::checkers::transactions::{Anomaly, Check};

/// To how many next values of the same key a value is compared. There are more only if more transactions than this write
/// to one key at a time; then some circles may stay unnoticed.
const NEXT_MAX: usize = 64;

/// When a value was there.
#[derive(Clone, Copy, Debug)]
struct Zone {
    /// `None`: no value yet.
    value: Option<u64>,
    /// It was written before this moment, at the end of this transaction.
    written: (u64, usize),
    /// It was still there after this moment, at the beginning of this transaction.
    there: (u64, usize),
}

impl Zone {
    fn is_before(&self, other: &Self) -> bool {
        self.value.is_none() || self.written.0 < other.there.0
    }
}

/// Adds the order of the values, or finds a value that was there before and after another one.
pub(super) fn add_order(check: &mut Check<Option<u64>>, writers: &Writers, key: u64, register: &Register) {
    let mut zones = zones(check, key, register);
    zones.sort_by_key(|zone| zone.there);
    if let Some((one, other)) = find_return(&zones) {
        report_return(check, key, one, other);
        return;
    }
    // From each place on, the values that were written first. Two of them may be those that are compared.
    let mut earliest = vec![Vec::new(); zones.len() + 1];
    for place in (0..zones.len()).rev() {
        let mut first: Vec<usize> = earliest[place + 1].clone();
        first.insert(first.partition_point(|other| zones[*other].written < zones[place].written), place);
        first.truncate(3);
        earliest[place] = first;
    }
    let nobody = Vec::new();
    for (number, zone) in zones.iter().enumerate() {
        let later = zones.partition_point(|other| other.there.0 <= zone.written.0);
        // A later value needs no edge if a third one is between the two.
        let is_next = |place: &usize| {
            let mut between =
                earliest[later].iter().filter(|between| **between != number && *between != place);
            between.next().is_none_or(|between| !zones[*between].is_before(&zones[*place]))
        };
        let first = earliest[later].iter().copied().find(|first| *first != number);
        let limit = first.map_or(0, |first| zones[first].written.0);
        let near = (later..zones.len()).take_while(|place| zones[*place].there.0 <= limit).take(NEXT_MAX);
        let mut next: Vec<usize> = near.chain(first).filter(is_next).collect();
        next.sort_unstable();
        next.dedup();
        let next = next
            .into_iter()
            .filter_map(|place| zones[place].value)
            .filter(|value| Some(*value) != zone.value);
        let next: Vec<(usize, u64)> =
            next.filter_map(|value| Some((writers.of(key, value)?.transaction, value))).collect();
        if let Some(writer) = zone.value.and_then(|value| writers.of(key, value)) {
            for (to, value) in &next {
                let why = Why { key, old: zone.value, new: Some(*value) };
                check.order.add(Dependency::WriteWrite, (writer.transaction, *to), why);
            }
        }
        let mut next: Vec<usize> = next.into_iter().map(|(writer, _)| writer).collect();
        next.sort_unstable();
        check.order.replaced(key, zone.value, register.readers.get(&zone.value).unwrap_or(&nobody), &next);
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
            numbers().map(|number| (transactions[number].over_ns, number)).min().unwrap_or_default();
        let there = numbers().map(|number| (transactions[number].begun_ns, number)).max().unwrap_or_default();
        // Having no value is older than everything.
        Zone { value, written: if value.is_some() { written } else { (0, written.1) }, there }
    });
    zones.collect()
}

/// Two values, each of which is older than the other. `zones` are in the order of [`Zone::there`].
fn find_return(zones: &[Zone]) -> Option<(Zone, Zone)> {
    let mut by_written: Vec<usize> = (0..zones.len()).collect();
    by_written.sort_by_key(|place| zones[*place].written);
    // Among those written until a moment, the two that were there last.
    let mut latest = [None::<usize>; 2];
    let mut next = 0;
    for (place, zone) in zones.iter().enumerate() {
        while let Some(other) = by_written.get(next).copied().filter(|other| zones[*other].is_before(zone)) {
            latest = match latest {
                [first, _] if first.is_none_or(|first| other > first) => [Some(other), first],
                [first, second] if second.is_none_or(|second| other > second) => [first, Some(other)],
                same => same,
            };
            next += 1;
        }
        let other = latest.into_iter().flatten().find(|other| *other != place).map(|other| zones[other]);
        if let Some(other) = other.filter(|other| zone.is_before(other)) {
            return Some((*zone, other));
        }
    }
    None
}

fn report_return(check: &mut Check<Option<u64>>, key: u64, one: Zone, other: Zone) {
    let transactions = check.transactions;
    // The later sight is the stale one.
    let (stale, new) = if one.there.0 > other.there.0 { (one, other) } else { (other, one) };
    let (reader, shown_by) = (stale.there.1, new.written.1);
    check.anomaly(Anomaly::CyclicVersions, &[reader, shown_by], || {
        let text = |value: Option<u64>| value.map_or("nothing".to_owned(), |value| value.to_string());
        let overlooked = if stale.value.is_some() { format!(" {OVERLOOKED}") } else { String::new() };
        format!(
            "{} found {} in key {key}, although {} had been there since, as {} shows.{overlooked}",
            transactions[reader].told(),
            text(stale.value),
            text(new.value),
            transactions[shown_by].told(),
        )
    });
}
