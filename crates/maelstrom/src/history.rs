//! What clients asked, what they were answered, and what a checker says about it.
//!
//! Workloads write histories; the checkers read them and know nothing else about a run. An operation's index in its
//! history is its name in a finding. Each checker is one function in `checkers`:
//!
//! ```text
//! echo(&[Operation<Value, Value>])                              each answer equals its request
//! unique_ids(&[Operation<(), Value>])
//! set(&[Operation<SetCall, Vec<Value>>], present: &[u32])        broadcast and g-set; `present`: nodes that run at the end
//! counter(&[Operation<CounterCall, i64>], present: &[u32])       g-counter and pn-counter
//! kafka(&[Operation<KafkaCall, KafkaAnswer>])
//! transactions(&[Operation<Vec<Step>, Vec<Step>>], Model, TransactionKind)
//! registers(&[Operation<RegisterCall, RegisterAnswer>])         lin-kv
//! ```
//!
//! Operations stand in the order in which they began.

use std::collections::BTreeMap;

use clap::ValueEnum;
use serde::Serialize;
use serde_json::{Map, Value};

/// One request of a client and its result. `C` is what was asked, `R` what was answered.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Operation<C, R> {
    /// The number in the client's name: 3 is `c3`. A client has one request at a time.
    pub client: u32,
    /// The number in the node's name: 3 is `n3`.
    pub node: u32,
    pub call: C,
    /// Since the start of the run.
    pub begun_ns: u64,
    /// `None`: no answer came until the end of the run.
    pub ended_ns: Option<u64>,
    pub outcome: Outcome<R>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome<R> {
    Ok(R),
    /// It surely had no effect.
    Failed(String),
    /// It may take effect at any later time: timeouts, crashes, indefinite error codes.
    Unsure(String),
}

/// The exit status is 0, 1 or 2.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Validity {
    Valid,
    Invalid,
    /// The history says too little, such as one without a single final read.
    Unknown,
}

/// One mistake, in a sentence for the user.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Finding {
    pub what: String,
    /// Indexes into the history: the reply that is wrong first, then the operations that show it.
    pub operations: Vec<usize>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Verdict {
    pub validity: Validity,
    pub findings: Vec<Finding>,
    /// What the checker measured, by name.
    pub figures: Map<String, Value>,
}

/// Broadcast and g-set. Values are the integers 0, 1, 2, ...; each is added once.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum SetCall {
    Add(Value),
    /// `last`: after the faults have ended and ten seconds of quiet have passed. Each node is asked until it has answered once.
    Read {
        last: bool,
    },
}

/// g-counter and pn-counter. The answer of `Add` is 0.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum CounterCall {
    Add(i64),
    /// `last`: as in [`SetCall::Read`].
    Read {
        last: bool,
    },
}

/// Offsets are by key.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum KafkaCall {
    /// Each message of a key is sent once.
    Send { key: String, message: Value },
    /// From these offsets on. `last`: in the reading of everything at the end, which starts at offset 0 and goes on until
    /// the client has seen all that was acknowledged, or ten seconds have passed.
    Poll { offsets: BTreeMap<String, u64>, last: bool },
    /// The client has read the messages up to these offsets, and these included.
    Commit { offsets: BTreeMap<String, u64> },
    /// A client that starts afresh asks this, and polls from the offsets that it is told.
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

/// One step of a transaction. In a call, what is read is `Value::Null`; in an answer, that means that the key has no value.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Step {
    /// `found`: an integer for registers, an array of integers for lists. A node may answer anything else: that is a finding.
    Read { key: u64, found: Value },
    /// Registers only. Each value is written once a key.
    Write { key: u64, value: u64 },
    /// Lists only. Each value is appended once a key.
    Append { key: u64, value: u64 },
}

#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum TransactionKind {
    /// txn-rw-register
    Register,
    /// txn-list-append
    ListAppend,
}

/// What transactions promise, from the weakest to the strongest.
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

/// lin-kv.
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
    /// `None`: the node said that the key does not exist.
    Read(Option<i64>),
    Written,
    /// A cas that found another value, or none, is `Outcome::Failed`.
    Swapped,
}
