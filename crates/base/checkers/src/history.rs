//! The history of client requests and replies, and the verdict of a checker.
//!
//! A workload records the history, which is all that a checker sees of a run. Operations are ordered by start
//! time, and a finding refers to an operation by its index. If one operation starts exactly when another
//! ends, the two count as concurrent, so a recorded history gives every request and reply a distinct
//! timestamp. Each checker is one function in [`workloads`](crate::workloads):
//!
//! ```text
//! echo(&[Operation<Value, Value>])
//! unique_ids(&[Operation<(), Value>])
//! set(&[Operation<SetCall, Vec<Value>>], present: &[u32])     broadcast and g-set
//! counter(&[Operation<CounterCall, i64>], present: &[u32])    g-counter and pn-counter
//! kafka(&[Operation<KafkaCall, KafkaAnswer>])
//! transactions(&[Operation<Vec<Step>, Vec<Step>>], Model, TransactionKind)
//! registers(&[Operation<RegisterCall, RegisterAnswer>])       lin-kv
//! ```
//!
//! `present` lists the nodes that are running at the end.

use std::collections::BTreeMap;

use clap::ValueEnum;
use serde::{Serialize, Serializer};
use serde_json::{Map, Value};

/// One client request and its result. `C` is the request type and `R` the reply type.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Operation<C, R> {
    /// The number in the client's name: 3 is `c3`. A client has at most one request in flight.
    pub client: u32,
    /// The number in the node's name: 3 is `n3`.
    pub node: u32,
    pub call: C,
    /// The start time, measured from the start of the run.
    pub begun_ns: u64,
    /// The end time, or `None` if the request was still pending when the run ended.
    pub ended_ns: Option<u64>,
    pub outcome: Outcome<R>,
}

impl<C, R> Operation<C, R> {
    /// Converts the operation's request and reply to other types.
    #[doc(hidden)]
    pub fn convert<D, S, E>(
        &self,
        call: D,
        answer: impl FnOnce(&R) -> Result<S, E>,
    ) -> Result<Operation<D, S>, E> {
        let outcome = match &self.outcome {
            Outcome::Ok(reply) => Outcome::Ok(answer(reply)?),
            Outcome::Failed(why) => Outcome::Failed(why.clone()),
            Outcome::Unsure(why) => Outcome::Unsure(why.clone()),
        };
        let Self { client, node, begun_ns, ended_ns, .. } = *self;
        Ok(Operation { client, node, call, begun_ns, ended_ns, outcome })
    }

    /// The start and end times, the client and the node, such as `0.412007 to 0.412318 s  c3 at n1`.
    pub fn heading(&self) -> String {
        let seconds = |ns: u64| format!("{}.{:06}", ns / 1_000_000_000, ns / 1000 % 1_000_000);
        let ended = self.ended_ns.map_or("the end".to_owned(), |ns| format!("{} s", seconds(ns)));
        format!("{} to {ended}  c{} at n{}", seconds(self.begun_ns), self.client, self.node)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome<R> {
    Ok(R),
    /// The operation definitely had no effect (Jepsen's `:fail`).
    Failed(String),
    /// The operation is indeterminate and may take effect at any later time (Jepsen's `:info`). The cause is
    /// a timeout, a crash or an indefinite error code.
    Unsure(String),
}

/// A request of any workload, as a Jepsen history shows it.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct JepsenCall {
    /// The function, such as `read`.
    pub f: String,
    pub value: Value,
    /// Whether this is a final read.
    pub is_final: bool,
}

/// An operation of any workload. Its reply is the `value` of Jepsen's `:ok` event.
pub type JepsenOperation = Operation<JepsenCall, Value>;

impl JepsenCall {
    pub fn new(f: &str, value: Value) -> Self {
        Self { f: f.to_owned(), value, is_final: false }
    }

    #[doc(hidden)]
    pub fn read(value: Value, is_final: bool) -> Self {
        Self { is_final, ..Self::new("read", value) }
    }
}

impl Serialize for JepsenCall {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map([(&self.f, &self.value)])
    }
}

/// The result of a check. The variants map to exit statuses 0, 1 and 2.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Validity {
    Valid,
    Invalid,
    /// The history is inconclusive, for example because it contains no final read.
    Unknown,
}

/// One violation, described for the user.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Finding {
    pub what: String,
    /// Indexes into the history: first the incorrect reply, then the operations that prove it incorrect.
    pub operations: Vec<usize>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Verdict {
    pub validity: Validity,
    pub findings: Vec<Finding>,
    /// Whether a node has left the final reads unanswered. An unknown result is then the node's doing, and
    /// otherwise that of the run's size or of the checker's limits.
    pub lacks_final_reads: bool,
    /// The checker's statistics, by name.
    pub figures: Map<String, Value>,
}

impl Verdict {
    /// Adds the result of a further check of the final reads. It is unknown if they were not answered, and a
    /// violation outranks that.
    #[doc(hidden)]
    pub fn add(&mut self, validity: Validity, finding: Finding) {
        self.lacks_final_reads |= validity == Validity::Unknown;
        if validity == Validity::Invalid && self.validity != Validity::Invalid {
            self.findings.insert(0, finding);
        } else {
            self.findings.push(finding);
        }
        if self.validity != Validity::Invalid {
            self.validity = validity;
        }
    }

    /// Whether the checker has found no violation, except of the kinds in `late`, which later requests can
    /// withdraw.
    #[doc(hidden)]
    pub fn allows_waiting(&self, late: &[&str]) -> bool {
        let kinds = self.figures.get("mistakes").and_then(Value::as_object);
        kinds.is_none_or(|kinds| kinds.keys().all(|kind| late.contains(&kind.as_str())))
    }
}

/// A request of the `broadcast` or `g-set` workload. The values are the integers 0, 1, 2, ..., and each is
/// added once.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum SetCall {
    Add(Value),
    /// `last` marks a final read, which is sent after the faults have ended and the recovery time has passed.
    /// Final reads are retried until each node has answered one.
    Read {
        last: bool,
    },
}

/// A request of the `g-counter` or `pn-counter` workload. The reply to `Add` is recorded as 0.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum CounterCall {
    Add(i64),
    /// `last` marks a final read, as in [`SetCall::Read`].
    Read {
        last: bool,
    },
}

/// A request of the `kafka` workload. The maps hold one offset per key.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum KafkaCall {
    /// Appends a message. Each message is sent only once per key.
    Send { key: String, message: Value },
    /// Reads messages starting at `offsets`. `last` marks a final poll. The final polls start at offset 0 and
    /// continue until the client has seen every acknowledged message or made no progress for ten seconds.
    Poll { offsets: BTreeMap<String, u64>, last: bool },
    /// Records that the client has read all messages up to and including `offsets`.
    Commit { offsets: BTreeMap<String, u64> },
    /// Fetches the committed offsets, from which a new consumer starts polling.
    ListCommitted { keys: Vec<String> },
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum KafkaAnswer {
    Sent { offset: u64 },
    Polled { messages: BTreeMap<String, Vec<(u64, Value)>> },
    Committed,
    Offsets(BTreeMap<String, u64>),
}

/// One step (micro-operation) of a transaction. In a request, the result of a read is `Value::Null`. In a
/// reply, `Value::Null` means that the key is unset.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Step {
    /// `found` is an integer for a register and an array of integers for a list. The checker reports any
    /// other type as a violation.
    Read { key: u64, found: Value },
    /// For registers only. Each value is written once per key.
    Write { key: u64, value: u64 },
    /// For lists only. Each value is appended once per key.
    Append { key: u64, value: u64 },
}

#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum TransactionKind {
    /// The `txn-rw-register` workload.
    Register,
    /// The `txn-list-append` workload.
    ListAppend,
}

/// A consistency model for transactions. The variants are ordered from weakest to strongest.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Model {
    ReadUncommitted,
    ReadCommitted,
    MonotonicAtomicView,
    RepeatableRead,
    SnapshotIsolation,
    Serializable,
    StrictSerializable,
}

/// A request of the `lin-kv` workload.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum RegisterCall {
    Read { key: u64 },
    Write { key: u64, value: i64 },
    Cas { key: u64, from: i64, to: i64 },
}

#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum RegisterAnswer {
    /// `None` if the node replied that the key does not exist.
    Read(Option<i64>),
    Written,
    /// A successful compare-and-swap. If the key is unset or has a different value, the outcome is
    /// `Outcome::Failed` instead.
    Swapped,
}

/// One line about an operation, for the user.
pub fn describe<C: Serialize, R: Serialize>(operation: &Operation<C, R>) -> String {
    let text = |value: serde_json::Result<String>| shorten(&value.unwrap_or_default());
    let call = text(serde_json::to_string(&operation.call));
    let outcome = match &operation.outcome {
        Outcome::Ok(answer) => text(serde_json::to_string(answer)),
        Outcome::Failed(why) => format!("failed: {why}"),
        Outcome::Unsure(why) => format!("unsure: {why}"),
    };
    format!("{}: {call} → {outcome}", operation.heading())
}

/// Shortens a long text by omitting its middle.
pub fn shorten(text: &str) -> String {
    let letters = text.chars().count();
    if letters <= TEXT_CHARS_MAX {
        return text.to_owned();
    }
    let half = TEXT_CHARS_MAX / 2;
    let start: String = text.chars().take(half).collect();
    let end: String = text.chars().skip(letters - half).collect();
    format!("{start} … {end}")
}

const TEXT_CHARS_MAX: usize = 160;
