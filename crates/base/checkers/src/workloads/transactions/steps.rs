//! Parses a history into transactions, each with its reads, its writes and its status.

use serde_json::Value;

use super::TransactionOperation;
use crate::history::{Finding, Model, Outcome, Step};
use crate::workloads::{Report, list, seconds};

/// The result of a read: an optional value for a register, or a list.
pub(super) trait ReadResult: Clone + Ord + Sized {
    /// Whether a write replaces the earlier ones.
    const IS_OVERWRITTEN: bool;

    /// Returns `None` if the node replied with a value of the wrong type.
    fn parse(found: &Value) -> Option<Self>;
    /// The value that was written last.
    fn last(&self) -> Option<u64>;
    /// All values in the result.
    fn values(&self) -> &[u64];
    /// The expected result of a read after a write of `value`. `before` is the result that was expected
    /// before that write.
    fn after_write(before: Option<Expected<Self>>, value: u64) -> Expected<Self>;
    fn ends_with(&self, end: &Self) -> bool;
    /// Whether this result shows the key as it was before `writer` wrote `value`.
    fn misses(&self, writer: &Transaction<Self>, key: u64, value: u64) -> bool;
    /// Formats the result for a finding.
    fn text(&self) -> String;
}

/// The result that a read must return, given the earlier steps of its transaction.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Expected<F> {
    pub(super) found: F,
    /// Whether `found` is only a suffix of the list.
    pub(super) is_suffix: bool,
}

impl ReadResult for Option<u64> {
    const IS_OVERWRITTEN: bool = true;

    fn parse(found: &Value) -> Option<Self> {
        if found.is_null() { Some(None) } else { found.as_u64().map(Some) }
    }

    fn last(&self) -> Option<u64> {
        *self
    }

    fn values(&self) -> &[u64] {
        self.as_slice()
    }

    fn after_write(_: Option<Expected<Self>>, value: u64) -> Expected<Self> {
        Expected { found: Some(value), is_suffix: false }
    }

    fn ends_with(&self, end: &Self) -> bool {
        self == end
    }

    fn misses(&self, writer: &Transaction<Self>, key: u64, _: u64) -> bool {
        self.is_none() || writer.first_read(key) == Some(self)
    }

    fn text(&self) -> String {
        self.map_or("nothing".to_owned(), |value| value.to_string())
    }
}

impl ReadResult for Vec<u64> {
    const IS_OVERWRITTEN: bool = false;

    fn parse(found: &Value) -> Option<Self> {
        match found {
            Value::Null => Some(Self::new()),
            Value::Array(values) => values.iter().map(Value::as_u64).collect(),
            _ => None,
        }
    }

    fn last(&self) -> Option<u64> {
        self.as_slice().last().copied()
    }

    fn values(&self) -> &[u64] {
        self
    }

    fn after_write(before: Option<Expected<Self>>, value: u64) -> Expected<Self> {
        let mut after = before.unwrap_or(Expected { found: Self::new(), is_suffix: true });
        after.found.push(value);
        after
    }

    fn ends_with(&self, end: &Self) -> bool {
        self.as_slice().ends_with(end)
    }

    fn misses(&self, _: &Transaction<Self>, _: u64, value: u64) -> bool {
        !self.contains(&value)
    }

    fn text(&self) -> String {
        list(self)
    }
}

/// One step of a transaction.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Access<F> {
    Read {
        key: u64,
        found: F,
    },
    /// A write to a register or an append to a list.
    Write {
        key: u64,
        value: u64,
    },
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Status {
    Committed,
    /// The transaction is indeterminate (the client never learned its outcome), and none of its writes were
    /// read.
    Unsure,
    /// The transaction is indeterminate, but one of its writes was read.
    Seen,
    Aborted,
}

pub(super) struct Transaction<F> {
    /// The index in the history.
    pub(super) index: usize,
    pub(super) status: Status,
    pub(super) begun_ns: u64,
    pub(super) completed_ns: u64,
    /// The reads and writes. If there was no reply, only the writes are included.
    pub(super) steps: Vec<Access<F>>,
    client: u32,
    pub(super) node: u32,
}

impl<F> Transaction<F> {
    /// Whether the transaction definitely took effect, assuming that the service satisfies `model`.
    pub(super) fn took_effect(&self, model: Model) -> bool {
        match self.status {
            Status::Committed => true,
            Status::Seen => model != Model::ReadUncommitted,
            Status::Unsure | Status::Aborted => false,
        }
    }

    /// Identifies the transaction in a finding, such as `client 3 on n1 at 4.2 s`.
    pub(super) fn describe(&self) -> String {
        format!("client {} on n{} at {}", self.client, self.node, seconds(self.begun_ns))
    }

    /// The last value that the transaction wrote to `key`.
    pub(super) fn written(&self, key: u64) -> Option<u64> {
        self.writes().filter(|(other, _)| *other == key).last().map(|(_, value)| value)
    }

    /// The keys and values that the transaction wrote.
    pub(super) fn writes(&self) -> impl Iterator<Item = (u64, u64)> {
        self.steps.iter().filter_map(|step| match step {
            Access::Write { key, value } => Some((*key, *value)),
            Access::Read { .. } => None,
        })
    }

    /// The result of the first read of `key`, unless the transaction wrote the key first.
    pub(super) fn first_read(&self, key: u64) -> Option<&F> {
        self.steps.iter().find_map(|step| match step {
            Access::Read { key: other, found } if *other == key => Some(Some(found)),
            Access::Write { key: other, .. } if *other == key => Some(None),
            _ => None,
        })?
    }
}

/// Extracts the transactions from a history. A reply that does not match its request is reported as a
/// violation, and only the writes of that transaction are kept.
pub(super) fn parse<F: ReadResult>(
    report: &mut Report,
    history: &[TransactionOperation],
) -> Vec<Transaction<F>> {
    let mut transactions = Vec::with_capacity(history.len());
    for (index, operation) in history.iter().enumerate() {
        let answered = operation.answer().map(|answer| parse_answer(&operation.call, answer));
        let status = match (&answered, &operation.outcome) {
            (Some(Some(_)), _) => Status::Committed,
            (_, Outcome::Failed(_)) => Status::Aborted,
            _ => Status::Unsure,
        };
        let writes = || {
            operation.call.iter().filter_map(|step| match step {
                Step::Read { .. } => None,
                Step::Write { key, value } | Step::Append { key, value } => {
                    Some(Access::Write { key: *key, value: *value })
                }
            })
        };
        if answered == Some(None) {
            report.violation("wrong reply", || Finding {
                what: format!(
                    "n{} answered client {} at {} with steps that differ from the request, or with a \
                     value of the wrong type.",
                    operation.node,
                    operation.client,
                    operation.answered(),
                ),
                operations: vec![index],
            });
        }
        transactions.push(Transaction {
            index,
            status,
            begun_ns: operation.begun_ns,
            completed_ns: if status == Status::Unsure { u64::MAX } else { operation.completed_ns() },
            steps: answered.flatten().unwrap_or_else(|| writes().collect()),
            client: operation.client,
            node: operation.node,
        });
    }
    transactions
}

fn parse_answer<F: ReadResult>(call: &[Step], answer: &[Step]) -> Option<Vec<Access<F>>> {
    if call.len() != answer.len() {
        return None;
    }
    let steps = call.iter().zip(answer).map(|(asked, answered)| match (asked, answered) {
        (Step::Read { key, .. }, Step::Read { key: other, found }) if key == other => {
            Some(Access::Read { key: *key, found: F::parse(found)? })
        }
        (Step::Write { key, value } | Step::Append { key, value }, _) if asked == answered => {
            Some(Access::Write { key: *key, value: *value })
        }
        _ => None,
    });
    steps.collect()
}
