//! Transactions as the checkers need them: what each step found or wrote, and what became of them.

use serde_json::Value;

use super::TransactionOperation;
use crate::checkers::{Report, list, seconds};
use crate::history::{Finding, Model, Outcome, Step};

/// What a read of a key finds: one value or none, or a list.
pub(super) trait Found: Clone + Ord + Sized {
    /// `None` if a node answered something else.
    fn parse(found: &Value) -> Option<Self>;
    /// The value that was written last.
    fn last(&self) -> Option<u64>;
    /// All values that it shows.
    fn values(&self) -> &[u64];
    /// What a transaction has to find after a write, if it had to find `before` until then.
    fn after_write(before: Option<Expected<Self>>, value: u64) -> Expected<Self>;
    fn ends_with(&self, end: &Self) -> bool;
    /// Whether this is an older state of the key than the one with `value`, which `writer` wrote there.
    fn misses(&self, writer: &Transaction<Self>, key: u64, value: u64) -> bool;
    /// For sentences.
    fn text(&self) -> String;
}

/// What a transaction has to find in a key, after what it did before.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Expected<F> {
    pub(super) found: F,
    /// Whether that is only the end of a list.
    pub(super) is_end: bool,
}

impl Found for Option<u64> {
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
        Expected { found: Some(value), is_end: false }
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

impl Found for Vec<u64> {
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
        let mut after = before.unwrap_or(Expected { found: Self::new(), is_end: true });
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
    /// To a register or to the end of a list.
    Write {
        key: u64,
        value: u64,
    },
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Status {
    Committed,
    /// There was no answer, and nobody read what it wrote.
    Unsure,
    /// There was no answer, but somebody read what it wrote.
    Seen,
    Aborted,
}

pub(super) struct Transaction<F> {
    /// In the history.
    pub(super) place: usize,
    pub(super) status: Status,
    pub(super) begun_ns: u64,
    pub(super) over_ns: u64,
    /// Without an answer, only writes.
    pub(super) steps: Vec<Access<F>>,
    client: u32,
    node: u32,
}

impl<F> Transaction<F> {
    /// Whether it surely took effect, if the service keeps what `model` promises.
    pub(super) fn counts(&self, model: Model) -> bool {
        match self.status {
            Status::Committed => true,
            Status::Seen => model != Model::ReadUncommitted,
            Status::Unsure | Status::Aborted => false,
        }
    }

    /// Such as `client 3 on n1 at 4.2 s`.
    pub(super) fn told(&self) -> String {
        format!("client {} on n{} at {}", self.client, self.node, seconds(self.begun_ns))
    }

    /// The last value that it wrote to a key.
    pub(super) fn written(&self, key: u64) -> Option<u64> {
        self.writes().filter(|(other, _)| *other == key).last().map(|(_, value)| value)
    }

    /// The keys and values that it wrote.
    pub(super) fn writes(&self) -> impl Iterator<Item = (u64, u64)> {
        self.steps.iter().filter_map(|step| match step {
            Access::Write { key, value } => Some((*key, *value)),
            Access::Read { .. } => None,
        })
    }

    /// What it read from a key before it wrote there.
    pub(super) fn first_read(&self, key: u64) -> Option<&F> {
        self.steps.iter().find_map(|step| match step {
            Access::Read { key: other, found } if *other == key => Some(Some(found)),
            Access::Write { key: other, .. } if *other == key => Some(None),
            _ => None,
        })?
    }
}

/// Takes the transactions from a history. An answer that does not fit its request is a mistake; then only the writes count.
pub(super) fn parse<F: Found>(report: &mut Report, history: &[TransactionOperation]) -> Vec<Transaction<F>> {
    let mut transactions = Vec::with_capacity(history.len());
    for (place, operation) in history.iter().enumerate() {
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
            report.mistake("wrong reply", || Finding {
                what: format!(
                    "n{} answered client {} at {} with other steps than it was asked for, or with a value of the \
                     wrong type.",
                    operation.node,
                    operation.client,
                    operation.answered(),
                ),
                operations: vec![place],
            });
        }
        transactions.push(Transaction {
            place,
            status,
            begun_ns: operation.begun_ns,
            over_ns: if status == Status::Unsure { u64::MAX } else { operation.over_ns() },
            steps: answered.flatten().unwrap_or_else(|| writes().collect()),
            client: operation.client,
            node: operation.node,
        });
    }
    transactions
}

fn parse_answer<F: Found>(call: &[Step], answer: &[Step]) -> Option<Vec<Access<F>>> {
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
