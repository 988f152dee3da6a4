//! txn-rw-register: reads do not show which value came before which, so that has to be worked out.
//!
//! - Each key begins without a value.
//! - A transaction that reads a key and then writes there replaces what it read.
//! - With real-time order, a value that was there when one transaction was over is older than another value that was there
//!   when a later one began. Maelstrom does not use this, and so misses stale reads.

mod real_time;

use std::collections::BTreeMap;

use super::graph::{Dependency, Why};
use super::reads::Writers;
use super::steps::{Access, Status, Transaction};
use super::{Anomaly, Check};
use crate::checkers::OVERLOOKED;
use crate::history::Model;

/// What was done with one key.
#[derive(Default)]
struct Register {
    /// The transactions that wrote there and took effect, in ascending order.
    writers: Vec<usize>,
    /// For each value, or none, the transactions that read it before they wrote there, in ascending order.
    readers: BTreeMap<Option<u64>, Vec<usize>>,
}

/// Finds out which value replaced which, and so which transaction came before which.
pub(super) fn check(check: &mut Check<Option<u64>>, writers: &Writers) {
    let mut registers: BTreeMap<u64, Register> = BTreeMap::new();
    for (number, transaction) in check.transactions.iter().enumerate() {
        if transaction.counts(check.model) {
            for (key, _) in transaction.writes() {
                let register = registers.entry(key).or_default();
                if register.writers.last() != Some(&number) {
                    register.writers.push(number);
                }
            }
        }
        if transaction.status == Status::Committed {
            add_reads(check, writers, number, &mut registers);
            find_mixed_writes(check, writers, number);
        }
    }
    for (key, register) in &registers {
        let nobody = Vec::new();
        let first_readers = register.readers.get(&None).unwrap_or(&nobody);
        check.order.replaced(*key, None, first_readers, &register.writers);
        for (value, readers) in register.readers.iter().filter(|(value, _)| value.is_some()) {
            let replacing: Vec<usize> = readers
                .iter()
                .filter(|reader| register.writers.binary_search(reader).is_ok())
                .copied()
                .collect();
            check.order.replaced(*key, *value, readers, &replacing);
        }
        if check.model == Model::StrictSerializable {
            real_time::add_order(check, writers, *key, register);
        }
    }
}

/// Notes what a transaction read, and which transactions it depends on for that.
fn add_reads(
    check: &mut Check<Option<u64>>,
    writers: &Writers,
    number: usize,
    registers: &mut BTreeMap<u64, Register>,
) {
    let transaction = &check.transactions[number];
    for (step, access) in transaction.steps.iter().enumerate() {
        let Access::Read { key, found } = access else { continue };
        let is_first = !transaction.steps[..step].iter().any(|before| {
            let (Access::Read { key: other, .. } | Access::Write { key: other, .. }) = before;
            other == key
        });
        if is_first {
            registers.entry(*key).or_default().readers.entry(*found).or_default().push(number);
        }
        let Some((value, writer)) = found.and_then(|value| Some((value, writers.of(*key, value)?))) else {
            continue;
        };
        if !check.transactions[writer.transaction].counts(check.model) {
            continue;
        }
        let edge = (writer.transaction, number);
        if writer.is_last {
            check.order.add(Dependency::WriteRead, edge, Why { key: *key, old: *found, new: None });
        }
        if let Some(new) = transaction.written(*key).filter(|_| is_first) {
            check.order.add(
                Dependency::WriteWrite,
                edge,
                Why { key: *key, old: Some(value), new: Some(new) },
            );
        }
    }
}

/// Finds writes of other transactions between two writes of this one. They are there if it wrote a value, found the value
/// of another transaction, and wrote again. That the found value is the newer one shows if this transaction had found its
/// own value before, or if the other one had.
fn find_mixed_writes(check: &mut Check<Option<u64>>, writers: &Writers, number: usize) {
    let transactions = check.transactions;
    let transaction = &transactions[number];
    let mut written: BTreeMap<u64, Own> = BTreeMap::new();
    for access in &transaction.steps {
        match access {
            Access::Read { key, found: Some(found) } => {
                let (Some(own), Some(writer)) = (written.get_mut(key), writers.of(*key, *found)) else {
                    continue;
                };
                let other = &transactions[writer.transaction];
                if writer.transaction == number {
                    own.was_found = true;
                } else if other.counts(check.model)
                    && other.over_ns >= transaction.begun_ns
                    && (own.was_found || has_replaced(other, *found, (*key, own.value)))
                {
                    own.replaced_by = Some((*found, writer.transaction));
                }
            }
            Access::Read { found: None, .. } => {}
            Access::Write { key, value } => {
                let own = Own { value: *value, was_found: false, replaced_by: None };
                let Some(Own { value: before, replaced_by: Some((found, other)), .. }) =
                    written.insert(*key, own)
                else {
                    continue;
                };
                check.anomaly(Anomaly::WriteCycle, &[number, other], || {
                    format!(
                        "{} wrote {before} to key {key}, then found {found} of {} there, and then wrote {value}. \
                         {OVERLOOKED}",
                        transaction.told(),
                        transactions[other].told(),
                    )
                });
            }
        }
    }
}

/// The last write of a transaction to a key.
struct Own {
    value: u64,
    /// Whether the transaction read it.
    was_found: bool,
    /// A value that another transaction wrote over it.
    replaced_by: Option<(u64, usize)>,
}

/// Whether a transaction read `old` from a key before it wrote `new` there.
fn has_replaced(transaction: &Transaction<Option<u64>>, new: u64, (key, old): (u64, u64)) -> bool {
    let steps = transaction.steps.iter();
    let mut before = steps.take_while(|step| **step != Access::Write { key, value: new });
    before.any(|step| *step == Access::Read { key, found: Some(old) })
}
