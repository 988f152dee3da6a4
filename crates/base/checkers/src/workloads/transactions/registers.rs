//! Infers the version order for the `txn-rw-register` workload. The version order of a key is the order in
//! which its values were written. Reads do not reveal it directly, so it is inferred from these rules:
//!
//! - Every key is initially unset.
//! - A transaction that reads a key and then writes it overwrites the value that it read.
//! - Under real-time order, if one transaction completed before another started and the two observed
//!   different values, the first one's value is older. Maelstrom's own checker does not use this rule, so it
//!   misses stale reads.

mod real_time;

use ovid_agent::sorted::SortedMap;

use super::graph::{Dependency, Evidence};
use super::reads::Writers;
use super::steps::{Access, Status, Transaction};
use super::{Anomaly, Check};
use crate::history::Model;
use crate::workloads::MAELSTROM_ACCEPTS;

/// The operations on one key.
#[derive(Default)]
struct Register {
    /// The transactions that wrote the key and took effect, in ascending order.
    writers: Vec<usize>,
    /// For each value, the transactions that read it before they wrote to the key (if they did at all), in
    /// ascending order. `None` stands for the unset key.
    readers: SortedMap<Option<u64>, Vec<usize>>,
}

/// Infers the version order and adds the resulting dependencies to the graph.
pub(super) fn check(check: &mut Check<Option<u64>>, writers: &Writers) {
    let mut registers: SortedMap<u64, Register> = SortedMap::new();
    for (number, transaction) in check.transactions.iter().enumerate() {
        if transaction.took_effect(check.model) {
            for (key, _) in transaction.writes() {
                let register = registers.entry(key).or_default();
                if register.writers.last() != Some(&number) {
                    register.writers.push(number);
                }
            }
        }
        if transaction.status == Status::Committed {
            add_reads(check, writers, number, &mut registers);
            find_dirty_writes(check, writers, number);
        }
    }
    for (key, register) in &registers {
        let no_readers = Vec::new();
        let first_readers = register.readers.get(&None).unwrap_or(&no_readers);
        check.order.add_anti_dependencies(*key, None, first_readers, &register.writers);
        for (value, readers) in register.readers.iter().filter(|(value, _)| value.is_some()) {
            let replacing: Vec<usize> = readers
                .iter()
                .filter(|reader| register.writers.binary_search(reader).is_ok())
                .copied()
                .collect();
            check.order.add_anti_dependencies(*key, *value, readers, &replacing);
        }
        if check.model == Model::StrictSerializable {
            real_time::add_order(check, writers, *key, register);
        }
    }
}

/// Records the reads of a transaction and adds its dependencies on their writers.
fn add_reads(
    check: &mut Check<Option<u64>>,
    writers: &Writers,
    number: usize,
    registers: &mut SortedMap<u64, Register>,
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
        if !check.transactions[writer.transaction].took_effect(check.model) {
            continue;
        }
        let edge = (writer.transaction, number);
        if writer.is_last {
            check.order.add(Dependency::WriteRead, edge, Evidence { key: *key, old: *found, new: None });
        }
        if let Some(new) = transaction.written(*key).filter(|_| is_first) {
            check.order.add(
                Dependency::WriteWrite,
                edge,
                Evidence { key: *key, old: Some(value), new: Some(new) },
            );
        }
    }
}

/// Detects a dirty write (G0): a write of another transaction that falls between two writes of the
/// transaction `number`. That is the case if this transaction wrote a value A, then read a newer value B that
/// another transaction wrote, and then wrote again. B is provably newer than A if this transaction read A
/// back before it read B, or if the other transaction read A before it wrote B.
fn find_dirty_writes(check: &mut Check<Option<u64>>, writers: &Writers, number: usize) {
    let transactions = check.transactions;
    let transaction = &transactions[number];
    let mut written: SortedMap<u64, OwnWrite> = SortedMap::new();
    for access in &transaction.steps {
        match access {
            Access::Read { key, found: Some(found) } => {
                let (Some(own), Some(writer)) = (written.get_mut(key), writers.of(*key, *found)) else {
                    continue;
                };
                let other = &transactions[writer.transaction];
                if writer.transaction == number {
                    own.was_found = true;
                } else if other.took_effect(check.model)
                    && other.completed_ns >= transaction.begun_ns
                    && (own.was_found || has_replaced(other, *found, (*key, own.value)))
                {
                    own.replaced_by = Some((*found, writer.transaction));
                }
            }
            Access::Read { found: None, .. } => {}
            Access::Write { key, value } => {
                let own = OwnWrite { value: *value, was_found: false, replaced_by: None };
                let Some(OwnWrite { value: before, replaced_by: Some((found, other)), .. }) =
                    written.insert(*key, own)
                else {
                    continue;
                };
                check.anomaly(Anomaly::WriteCycle, &[number, other], || {
                    format!(
                        "{} wrote {before} to key {key}, then read {found} (written by {}), and then wrote \
                         {value}. {MAELSTROM_ACCEPTS}",
                        transaction.describe(),
                        transactions[other].describe(),
                    )
                });
            }
        }
    }
}

/// A transaction's latest write to a key.
struct OwnWrite {
    value: u64,
    /// Whether the transaction has read the value back.
    was_found: bool,
    /// The value that overwrote `value`, and the transaction that overwrote it.
    replaced_by: Option<(u64, usize)>,
}

/// Whether `transaction` read `old` from the key before it wrote `new`.
fn has_replaced(transaction: &Transaction<Option<u64>>, new: u64, (key, old): (u64, u64)) -> bool {
    let steps = transaction.steps.iter();
    let mut before = steps.take_while(|step| **step != Access::Write { key, value: new });
    before.any(|step| *step == Access::Read { key, found: Some(old) })
}
