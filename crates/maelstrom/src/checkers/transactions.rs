//! txn-rw-register and txn-list-append: transactions that promise a level of isolation.
//!
//! Sources: Adya, "Weak Consistency" (1999), for the anomalies G0 to G2 and what forbids them; Kingsbury and Alvaro,
//! "Elle: Inferring Isolation Anomalies from Experimental Observations" (VLDB 2020), for finding them in what clients see.
//!
//! Each value is written once a key, so a read names the transaction that it depends on. [`lists`] and [`registers`] work
//! out in which order the values of a key were written. From that follows which transaction came before which
//! ([`graph`]). A level forbids certain circles there ([`circles`]), and anomalies that one read shows by itself
//! ([`reads`]).
//!
//! A transaction without an answer counts if somebody read what it wrote. At `read-uncommitted` it may still have been
//! undone, so there it proves nothing.

mod anomaly;
mod circles;
mod graph;
mod lists;
mod reads;
mod registers;
mod steps;

use std::collections::BTreeMap;

use self::anomaly::Anomaly;
use self::graph::Builder;
use self::reads::Writers;
use self::steps::{Found, Status, Transaction};
use super::Report;
use crate::history::{Finding, Model, Operation, Step, TransactionKind, Verdict};

type TransactionOperation = Operation<Vec<Step>, Vec<Step>>;

/// Checks that the transactions keep what `model` promises.
pub fn transactions(history: &[TransactionOperation], model: Model, kind: TransactionKind) -> Verdict {
    match kind {
        TransactionKind::Register => run::<Option<u64>>(history, model, registers::check),
        TransactionKind::ListAppend => run::<Vec<u64>>(history, model, lists::check),
    }
}

fn run<F: Found>(
    history: &[TransactionOperation],
    model: Model,
    find_order: fn(&mut Check<F>, &Writers),
) -> Verdict {
    let mut report = Report::default();
    let mut transactions = steps::parse(&mut report, history);
    let writers = Writers::new(&mut transactions);
    let order = Builder::new(transactions.len());
    let mut check = Check { report, model, transactions: &transactions, order, allowed: BTreeMap::new() };
    reads::check(&mut check, &writers);
    find_order(&mut check, &writers);
    if model == Model::StrictSerializable {
        let counted = transactions.iter().enumerate().filter(|(_, transaction)| transaction.counts(model));
        let times: Vec<_> = counted.map(|(number, one)| (number, one.begun_ns, one.over_ns)).collect();
        check.order.real_time(&times);
    }
    let Check { mut report, order, allowed, .. } = check;
    circles::check(&mut report, &order.build(), &transactions, model);
    let answered = transactions.iter().filter(|transaction| transaction.status == Status::Committed).count();
    if answered == 0 {
        report.gap("No transaction was answered.", Vec::new());
    }
    report.figure("transactions", transactions.len());
    report.figure("answered", answered);
    if !allowed.is_empty() {
        report.figure("allowed_anomalies", serde_json::json!(allowed));
    }
    report.verdict()
}

/// A history while it is checked. `F` is what a read finds.
struct Check<'a, F> {
    report: Report,
    model: Model,
    transactions: &'a [Transaction<F>],
    /// Which comes before which.
    order: Builder,
    /// How many anomalies the model allows, by name.
    allowed: BTreeMap<&'static str, u64>,
}

impl<F: Found> Check<'_, F> {
    /// Counts an anomaly, and describes it if the model forbids it. `shown_by`: the transaction with the wrong reply, and
    /// those that show it.
    fn anomaly(&mut self, anomaly: Anomaly, shown_by: &[usize], describe: impl FnOnce() -> String) {
        if !anomaly.is_forbidden_by(self.model) {
            *self.allowed.entry(anomaly.name()).or_default() += 1;
            return;
        }
        self.report.mistake(anomaly.name(), || Finding {
            what: format!("{} This is {}.", sentence(&describe()), anomaly.meaning()),
            operations: shown_by.iter().map(|number| self.transactions[*number].place).collect(),
        });
    }
}

/// With a capital letter.
fn sentence(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
}

#[cfg(test)]
mod tests;
