//! The checker for the `txn-rw-register` and `txn-list-append` workloads: transactions must satisfy an
//! isolation level.
//!
//! Each value is written at most once per key, so the value that a read returns identifies its writer.
//! [`lists`] and [`registers`] infer the version order of each key, which yields the dependency [`graph`] of
//! the transactions. An isolation level forbids certain [`cycles`] in that graph, as well as anomalies that
//! are visible in a single read ([`reads`]). Reads of registers reveal only part of the version order, so an
//! acyclic graph proves nothing for them, and [`serial`] searches for a valid order.
//!
//! A transaction is indeterminate if the client never learned its outcome. It counts as committed if another
//! transaction read one of its writes, except under `read-uncommitted`, where it may still have been rolled
//! back.
//!
//! Sources: Adya, "Weak Consistency" (1999), defines the anomalies G0 to G2 and the levels that forbid them.
//! Kingsbury and Alvaro, "Elle: Inferring Isolation Anomalies from Experimental Observations" (VLDB 2020),
//! show how to find them in a client history.

mod anomaly;
mod cycles;
mod graph;
mod lists;
mod reads;
mod registers;
mod serial;
mod steps;

use ovid_agent::sorted::SortedMap;

use self::anomaly::Anomaly;
use self::graph::Builder;
use self::reads::Writers;
use self::steps::{ReadResult, Status, Transaction};
use super::{Report, SEARCH_LIMIT};
use crate::history::{Finding, Model, Operation, Step, TransactionKind, Verdict};

type TransactionOperation = Operation<Vec<Step>, Vec<Step>>;

/// Checks that the transactions satisfy the consistency model `model`.
pub fn transactions(history: &[TransactionOperation], model: Model, kind: TransactionKind) -> Verdict {
    transactions_within(history, model, kind, SEARCH_LIMIT)
}

/// Like [`transactions`], with a limit on the steps of the search for a serial order.
pub fn transactions_within(
    history: &[TransactionOperation],
    model: Model,
    kind: TransactionKind,
    search_limit: u64,
) -> Verdict {
    match kind {
        TransactionKind::Register => run(history, model, registers::check, |report, transactions| {
            serial::check(report, transactions, model, search_limit);
        }),
        TransactionKind::ListAppend => run(history, model, lists::check, |_, _| {}),
    }
}

/// `search` runs only if the history has no anomaly.
fn run<F: ReadResult>(
    history: &[TransactionOperation],
    model: Model,
    find_order: fn(&mut Check<F>, &Writers),
    search: impl FnOnce(&mut Report, &[Transaction<F>]),
) -> Verdict {
    let mut report = Report::default();
    let mut transactions = steps::parse(&mut report, history);
    let writers = Writers::new(&mut transactions);
    let order = Builder::new(transactions.len());
    let mut check = Check { report, model, transactions: &transactions, order, allowed: SortedMap::new() };
    reads::check(&mut check, &writers);
    find_order(&mut check, &writers);
    if model == Model::StrictSerializable {
        let counted =
            transactions.iter().enumerate().filter(|(_, transaction)| transaction.took_effect(model));
        let times: Vec<_> = counted.map(|(number, one)| (number, one.begun_ns, one.completed_ns)).collect();
        check.order.real_time(&times);
    }
    let Check { mut report, order, allowed, .. } = check;
    cycles::check(&mut report, &order.build(), &transactions, model);
    if report.violations.is_empty() {
        search(&mut report, &transactions);
    }
    let answered = transactions.iter().filter(|transaction| transaction.status == Status::Committed).count();
    if answered == 0 {
        report.inconclusive("No transaction was answered.", Vec::new());
    }
    report.figure("transactions", transactions.len());
    report.figure("answered", answered);
    if !allowed.is_empty() {
        report.figure("allowed_anomalies", serde_json::json!(allowed));
    }
    report.verdict()
}

/// The state of a check in progress. `F` is the result type of a read.
struct Check<'a, F> {
    report: Report,
    model: Model,
    transactions: &'a [Transaction<F>],
    /// The dependency graph under construction.
    order: Builder,
    /// The number of occurrences of each anomaly that the model allows, by name.
    allowed: SortedMap<&'static str, u64>,
}

impl<F: ReadResult> Check<'_, F> {
    /// Counts an anomaly, and describes it if the model forbids it. `shown_by` lists the transaction with the
    /// incorrect reply, followed by the transactions that prove it incorrect.
    fn anomaly(&mut self, anomaly: Anomaly, shown_by: &[usize], describe: impl FnOnce() -> String) {
        if !anomaly.is_forbidden_by(self.model) {
            *self.allowed.entry(anomaly.name()).or_default() += 1;
            return;
        }
        self.report.violation(anomaly.name(), || Finding {
            what: format!("{} This is {}.", capitalize(&describe()), anomaly.meaning()),
            operations: shown_by.iter().map(|number| self.transactions[*number].index).collect(),
        });
    }
}

/// Capitalizes the first letter.
fn capitalize(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
}

#[cfg(test)]
mod tests;
