//! The workloads, which generate client requests and check the resulting history.
//!
//! Each [`Workload`] has its own request and reply types. A [`Recorder`] records the history and erases these
//! types, so that a run can drive any workload through the [`Load`] trait.
//!
//! `ovid maelstrom` sends Maelstrom's requests. Those leave some losses and races unseen, so `ovid test` uses
//! each workload's *thorough* variant, which the hidden methods of the two traits serve.

mod broadcast;
mod counter;
mod kafka;
mod lin_kv;
mod rereads;
mod simple;
mod transactions;
mod visibility;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::{self, Write};
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_checkers::history::{JepsenCall, JepsenOperation, Operation, Outcome, Verdict, describe};
use serde::Serialize;
use serde_json::{Value, json};

pub use self::broadcast::{Sets, Topology};
pub use self::counter::Counter;
pub use self::kafka::Kafka;
pub use self::lin_kv::LinKv;
pub use self::simple::{Echo, UniqueIds};
pub use self::transactions::{Limits, Transactions};
use super::codes::{self, Code};
use super::message::Body;

/// A client of one node. It has at most one request in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Client {
    /// The number in the client's name: 3 stands for `c3`. After a request whose outcome is unknown, this
    /// client is replaced by one with a new name.
    pub name: u32,
    /// The client's slot among the concurrent clients, starting at 0.
    pub place: u32,
    /// The number of the node that the client talks to: 3 stands for `n3`.
    pub node: u32,
}

pub trait Workload {
    type Call: Clone + Serialize;
    type Answer: Clone + Serialize;

    /// The setup message to send to a node after `init`, if any. `present` lists the members of the cluster.
    fn introduction(&self, present: &[u32]) -> Option<Body> {
        let _ = present;
        None
    }

    /// Generates the next request of an idle client, or `None` if the client should wait.
    fn call(&mut self, client: Client, rng: &mut Rng) -> Option<Self::Call>;

    /// Returns a follow-up request, if any, to send immediately after the reply to `call`. The tallies count
    /// both requests as one operation.
    fn follow(
        &mut self,
        client: Client,
        call: &Self::Call,
        outcome: &Outcome<Self::Answer>,
    ) -> Option<Self::Call> {
        let _ = (client, call, outcome);
        None
    }

    /// Whether the workload sends final requests after the faults have ended.
    fn has_last_calls(&self) -> bool {
        false
    }

    /// Generates the client's next final request, or `None` if the client has finished.
    fn last_call(&mut self, client: Client) -> Option<Self::Call> {
        let _ = client;
        None
    }

    /// A number that grows whenever a final request brings a client closer to finishing. The final requests
    /// go on for as long as it grows, so it must have an upper bound.
    fn progress(&self) -> u64 {
        0
    }

    /// A fault has begun or ended.
    #[doc(hidden)]
    fn note_fault(&mut self, _has_ended: bool) {}

    /// The next requests are a burst, all of which should use the key that this random number selects.
    #[doc(hidden)]
    fn note_burst(&mut self, _number: Option<u64>) {}

    /// Prepares another round of final requests, if the last one has not passed but a later one could.
    #[doc(hidden)]
    fn repeat_last_calls(&mut self, _: &mut [Operation<Self::Call, Self::Answer>], _present: &[u32]) -> bool {
        false
    }

    /// An optional type of request that the nodes have declared unsupported.
    #[doc(hidden)]
    fn unsupported(&self) -> Option<&'static str> {
        None
    }

    /// The request's body without `msg_id`.
    fn body(&self, call: &Self::Call) -> Body;

    /// Parses a successful reply. The error explains why the reply is invalid.
    fn answer(&self, call: &Self::Call, reply: &Answered<'_>) -> Result<Self::Answer, String>;

    /// Returns the answer that an error code stands for, if the workload treats that code as a success.
    fn answer_of_code(&self, call: &Self::Call, code: u64) -> Option<Self::Answer> {
        let _ = (call, code);
        None
    }

    /// Whether the request is read-only. If such a request times out, it counts as failed rather than
    /// indeterminate, because it cannot take effect later.
    fn is_read(&self, call: &Self::Call) -> bool;

    /// The client's request timeout.
    fn patience(&self) -> Duration {
        Duration::from_secs(5)
    }

    /// Converts the operation to a Jepsen event: its completion if `answer` is given, and otherwise its
    /// invocation.
    fn to_jepsen(&self, call: &Self::Call, answer: Option<&Self::Answer>) -> JepsenCall {
        let f = self.body(call).remove("type").unwrap_or_default();
        JepsenCall::new(
            f.as_str().unwrap_or_default(),
            answer.map_or_else(|| json!(call), |answer| json!(answer)),
        )
    }

    /// Checks the history. `present` lists the nodes that are running at the end.
    fn check(&self, history: &[Operation<Self::Call, Self::Answer>], present: &[u32]) -> Verdict;
}

/// A successful reply.
pub struct Answered<'a> {
    pub body: &'a Body,
    /// The raw line, for numbers that are too large for `body` to represent exactly.
    pub line: &'a [u8],
}

/// How a request ended.
pub enum Reply<'a> {
    Answered(Answered<'a>),
    Error {
        code: u64,
        text: String,
    },
    Timeout,
    /// The node was not running when the client sent the request.
    Down,
}

/// A request to send.
#[derive(Debug)]
pub struct Request {
    /// The index of the operation in the history.
    pub operation: usize,
    pub body: Body,
}

/// A type-erased workload with its history.
pub trait Load {
    fn introduction(&self, present: &[u32]) -> Option<Body>;
    fn patience(&self) -> Duration;
    fn has_last_calls(&self) -> bool;
    /// See [`Workload::progress`].
    fn progress(&self) -> u64 {
        0
    }
    /// See [`Workload::note_fault`].
    #[doc(hidden)]
    fn note_fault(&mut self, _has_ended: bool) {}
    /// See [`Workload::note_burst`].
    #[doc(hidden)]
    fn note_burst(&mut self, _number: Option<u64>) {}
    /// See [`Workload::repeat_last_calls`].
    #[doc(hidden)]
    fn repeat_last_calls(&mut self, _present: &[u32]) -> bool {
        false
    }
    /// See [`Workload::unsupported`].
    #[doc(hidden)]
    fn unsupported(&self) -> Option<&'static str> {
        None
    }
    /// Starts the next request of an idle client.
    fn begin(&mut self, now: Time, client: Client, phase: Asking, rng: &mut Rng) -> Option<Request>;
    /// Completes a request, and may return a follow-up request. Fails with an explanation if the reply is
    /// invalid.
    fn end(&mut self, now: Time, client: Client, operation: usize, reply: &Reply<'_>) -> Result<End, String>;
    fn check(&self, present: &[u32]) -> Verdict;
    /// Operation counts, by the `type` of the request.
    fn tallies(&self) -> &BTreeMap<String, Tally>;
    /// The start time and latency of each request.
    fn times(&self) -> Vec<Timed>;
    /// Writes the history, one operation per line.
    fn write(&self, out: &mut dyn Write) -> io::Result<()>;
    /// An operation as a Jepsen history shows it, or `None` past the end of the history.
    fn to_jepsen(&self, operation: usize) -> Option<JepsenOperation> {
        let _ = operation;
        None
    }
    /// Describes an operation for the user.
    fn describe(&self, operation: usize) -> String;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asking {
    Usual,
    /// The final requests, after the faults have ended.
    Last,
}

#[derive(Debug)]
pub struct End {
    pub is_ok: bool,
    /// Whether the request may still be answered, in which case the client must be replaced.
    pub is_unsure: bool,
    pub next: Option<Request>,
}

/// Counts of the operations of one type. As in Maelstrom, a follow-up request counts as part of the preceding
/// operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Tally {
    pub asked: u64,
    pub ok: u64,
    /// Requests that a node legitimately rejected, because the key was unset or a precondition failed.
    pub refused: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timed {
    pub begun: Time,
    /// The latency, if the request succeeded.
    pub took: Option<Duration>,
    pub is_read: bool,
}

pub struct Recorder<W: Workload> {
    workload: W,
    history: Vec<Operation<W::Call, W::Answer>>,
    tallies: BTreeMap<String, Tally>,
    /// The request types of the pending operations.
    open: BTreeMap<usize, String>,
    /// The earliest timestamp that the next request or reply may get.
    next_ns: u64,
}

impl<W: Workload> Recorder<W> {
    pub fn new(workload: W) -> Self {
        Self { workload, history: Vec::new(), tallies: BTreeMap::new(), open: BTreeMap::new(), next_ns: 0 }
    }

    /// Returns a strictly increasing timestamp. Checkers treat operations with equal timestamps as
    /// concurrent. Without this, they would accept stale data for a request that was sent in the same clock
    /// tick as the previous reply.
    fn timestamp(&mut self, now: Time) -> u64 {
        let at_ns = now.as_nanos().max(self.next_ns);
        self.next_ns = at_ns + 1;
        at_ns
    }

    fn record(&mut self, now: Time, client: Client, call: W::Call) -> Request {
        let body = self.workload.body(&call);
        let begun_ns = self.timestamp(now);
        self.history.push(Operation {
            client: client.name,
            node: client.node,
            call,
            begun_ns,
            ended_ns: None,
            outcome: Outcome::Unsure("no answer until the end of the run".to_owned()),
        });
        Request { operation: self.history.len() - 1, body }
    }

    fn outcome(&self, call: &W::Call, reply: &Reply<'_>) -> Result<Outcome<W::Answer>, String> {
        let (text, is_definite) = match reply {
            Reply::Answered(answered) => return self.workload.answer(call, answered).map(Outcome::Ok),
            Reply::Error { code, text } => {
                if let Some(answer) = self.workload.answer_of_code(call, *code) {
                    return Ok(Outcome::Ok(answer));
                }
                let (name, is_definite) = codes::meaning(*code);
                (format!("{name} ({code}): {text}"), is_definite)
            }
            Reply::Timeout => ("no answer in time".to_owned(), false),
            Reply::Down => ("the node does not run".to_owned(), true),
        };
        let had_no_effect = is_definite || self.workload.is_read(call);
        Ok(if had_no_effect { Outcome::Failed(text) } else { Outcome::Unsure(text) })
    }
}

impl<W: Workload> Load for Recorder<W> {
    fn introduction(&self, present: &[u32]) -> Option<Body> {
        self.workload.introduction(present)
    }

    fn patience(&self) -> Duration {
        self.workload.patience()
    }

    fn has_last_calls(&self) -> bool {
        self.workload.has_last_calls()
    }

    fn progress(&self) -> u64 {
        self.workload.progress()
    }

    fn note_fault(&mut self, has_ended: bool) {
        self.workload.note_fault(has_ended);
    }

    fn note_burst(&mut self, number: Option<u64>) {
        self.workload.note_burst(number);
    }

    fn repeat_last_calls(&mut self, present: &[u32]) -> bool {
        self.workload.repeat_last_calls(&mut self.history, present)
    }

    fn unsupported(&self) -> Option<&'static str> {
        self.workload.unsupported()
    }

    fn begin(&mut self, now: Time, client: Client, phase: Asking, rng: &mut Rng) -> Option<Request> {
        let call = match phase {
            Asking::Usual => self.workload.call(client, rng),
            Asking::Last => self.workload.last_call(client),
        }?;
        let request = self.record(now, client, call);
        let kind = request.body.get("type").and_then(Value::as_str).unwrap_or_default().to_owned();
        self.tallies.entry(kind.clone()).or_default().asked += 1;
        self.open.insert(request.operation, kind);
        Some(request)
    }

    fn end(&mut self, now: Time, client: Client, operation: usize, reply: &Reply<'_>) -> Result<End, String> {
        let call = self.history[operation].call.clone();
        let outcome = self.outcome(&call, reply)?;
        let next = self.workload.follow(client, &call, &outcome);
        let is_ok = matches!(outcome, Outcome::Ok(_));
        let is_refusal = matches!(reply, Reply::Error { code, .. } if Code::is_refusal(*code));
        if let Some(tally) = self.open.remove(&operation).and_then(|kind| self.tallies.get_mut(&kind)) {
            tally.ok += u64::from(is_ok);
            tally.refused += u64::from(is_refusal && !is_ok);
        }
        // A read that timed out has no effect, but its client must be replaced too, because the reply may
        // still arrive.
        let is_unsure = matches!(outcome, Outcome::Unsure(_)) || matches!(reply, Reply::Timeout);
        let ended_ns = self.timestamp(now);
        let ended = &mut self.history[operation];
        ended.ended_ns = Some(ended_ns);
        ended.outcome = outcome;
        let next = next.map(|call| self.record(now, client, call));
        Ok(End { is_ok, is_unsure, next })
    }

    fn check(&self, present: &[u32]) -> Verdict {
        self.workload.check(&self.history, present)
    }

    fn tallies(&self) -> &BTreeMap<String, Tally> {
        &self.tallies
    }

    fn times(&self) -> Vec<Timed> {
        let timed = |operation: &Operation<W::Call, W::Answer>| {
            let begun = Time::from_nanos(operation.begun_ns);
            let ended = operation.ended_ns.filter(|_| matches!(operation.outcome, Outcome::Ok(_)));
            let took = ended.map(|ended| Time::from_nanos(ended).since(begun));
            Timed { begun, took, is_read: self.workload.is_read(&operation.call) }
        };
        self.history.iter().map(timed).collect()
    }

    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        for operation in &self.history {
            serde_json::to_writer(&mut *out, operation)?;
            out.write_all(b"\n")?;
        }
        Ok(())
    }

    fn to_jepsen(&self, operation: usize) -> Option<JepsenOperation> {
        let operation = self.history.get(operation)?;
        let convert = |answer: Option<&W::Answer>| self.workload.to_jepsen(&operation.call, answer);
        operation.convert(convert(None), |answer| Ok::<_, Infallible>(convert(Some(answer)).value)).ok()
    }

    fn describe(&self, operation: usize) -> String {
        self.history.get(operation).map_or_default(|one| format!("op {operation:<5} {}", describe(one)))
    }
}

/// One of `count` places: that of the current burst, or else a random one.
fn place_of(burst: Option<u64>, count: usize, rng: &mut Rng) -> usize {
    burst.map_or_else(|| rng.index(count), |number| Rng::new(number).index(count))
}

/// Extracts the field `name` from a reply, and converts it with the function `read`. `wanted` describes the
/// expected type, for error messages.
fn field<'a, T>(
    answered: &'a Answered<'_>,
    name: &str,
    wanted: &str,
    read: impl Fn(&'a Value) -> Option<T>,
) -> Result<T, String> {
    let value = answered
        .body
        .get(name)
        .ok_or_else(|| format!("the field {name:?} is missing; it must be {wanted}"))?;
    read(value).ok_or_else(|| format!("the field {name:?} must be {wanted}"))
}

/// Reads an array. As in Maelstrom, `null` is an empty one, because Go encodes an empty slice that way.
fn array(value: &Value) -> Option<&[Value]> {
    if value.is_null() { Some(&[]) } else { value.as_array().map(Vec::as_slice) }
}
