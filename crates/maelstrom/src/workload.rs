//! What clients ask, and how their history is judged: one workload a file.
//!
//! A [`Workload`] has types of its own for requests and answers. A [`Recorder`] keeps its history and hides these types,
//! so that a run can have any workload as a [`Load`].

mod broadcast;
mod counter;
mod kafka;
mod lin_kv;
mod simple;
mod transactions;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use serde::Serialize;
use serde_json::Value;

pub use self::broadcast::{Sets, Topology};
pub use self::counter::Counter;
pub use self::kafka::Kafka;
pub use self::lin_kv::LinKv;
pub use self::simple::{Echo, UniqueIds};
pub use self::transactions::{Limits, Transactions};
use super::codes::{self, Code};
use super::history::{Operation, Outcome, Verdict};
use super::message::Body;

/// A client of one node. It has one request at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Client {
    /// The number in its name. After a request with an unsure outcome a new client takes its place.
    pub name: u32,
    /// Its place among the clients that run at a time, from 0.
    pub place: u32,
    /// The number in its node's name.
    pub node: u32,
}

pub trait Workload {
    type Call: Clone + Serialize;
    type Answer: Clone + Serialize;

    /// What a node is told after its `init`, if anything. `present`: the nodes that run.
    fn introduction(&self, present: &[u32]) -> Option<Body> {
        let _ = present;
        None
    }

    /// The next request of a client that has none. `None`: this client waits.
    fn call(&mut self, client: Client, rng: &mut Rng) -> Option<Self::Call>;

    /// What the client asks directly after an answer, as a part of the same operation.
    fn follow(
        &mut self,
        client: Client,
        call: &Self::Call,
        outcome: &Outcome<Self::Answer>,
    ) -> Option<Self::Call> {
        let _ = (client, call, outcome);
        None
    }

    /// Whether there is something to ask after the faults have ended.
    fn has_last_calls(&self) -> bool {
        false
    }

    /// The next request of a client after the faults have ended. `None`: this client has finished.
    fn last_call(&mut self, client: Client) -> Option<Self::Call> {
        let _ = client;
        None
    }

    /// The request's body without `msg_id`.
    fn body(&self, call: &Self::Call) -> Body;

    /// Reads the body of an answer that is no error. The error says what is wrong with it.
    fn answer(&self, call: &Self::Call, reply: &Answered<'_>) -> Result<Self::Answer, String>;

    /// What an error with this code means, if it is as good as an answer.
    fn answer_of_code(&self, call: &Self::Call, code: u64) -> Option<Self::Answer> {
        let _ = (call, code);
        None
    }

    /// Whether the request changes nothing: then it cannot have an effect later.
    fn is_read(&self, call: &Self::Call) -> bool;

    /// How long clients wait.
    fn patience(&self) -> Duration {
        Duration::from_secs(5)
    }

    /// `present`: the nodes that run at the end.
    fn check(&self, history: &[Operation<Self::Call, Self::Answer>], present: &[u32]) -> Verdict;
}

/// A reply that is no error.
pub struct Answered<'a> {
    pub body: &'a Body,
    /// The whole line, for numbers that do not fit into the body's.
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
    /// The node did not run when the client asked.
    Down,
}

/// A request to send.
#[derive(Debug)]
pub struct Request {
    /// Its index in the history.
    pub operation: usize,
    pub body: Body,
}

/// Any workload with its history.
pub trait Load {
    fn introduction(&self, present: &[u32]) -> Option<Body>;
    fn patience(&self) -> Duration;
    fn has_last_calls(&self) -> bool;
    /// The next request of a client that has none.
    fn begin(&mut self, now: Time, client: Client, phase: Asking, rng: &mut Rng) -> Option<Request>;
    /// Ends a request. The client may ask something else at once. The error says what is wrong with the reply.
    fn end(&mut self, now: Time, client: Client, operation: usize, reply: &Reply<'_>) -> Result<End, String>;
    fn check(&self, present: &[u32]) -> Verdict;
    /// How many operations of each kind there were, by the `type` of their request.
    fn tallies(&self) -> &BTreeMap<String, Tally>;
    /// When each request was sent, and how long its answer took.
    fn times(&self) -> Vec<Timed>;
    /// One operation a line.
    fn write(&self, out: &mut dyn Write) -> io::Result<()>;
    /// An operation as text for users.
    fn describe(&self, operation: usize) -> String;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asking {
    Usual,
    /// After the faults have ended.
    Last,
}

#[derive(Debug)]
pub struct End {
    pub is_ok: bool,
    /// The client has to be replaced: its request may still be answered.
    pub is_unsure: bool,
    pub next: Option<Request>,
}

/// Operations of one kind. As Maelstrom counts, what a client asks directly after an answer belongs to the operation before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Tally {
    pub asked: u64,
    pub ok: u64,
    /// A node refused them for a good reason: the key had no value, or another one than the client thought.
    pub refused: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timed {
    pub begun: Time,
    /// Of requests that were answered.
    pub took: Option<Duration>,
    pub is_read: bool,
}

pub struct Recorder<W: Workload> {
    workload: W,
    history: Vec<Operation<W::Call, W::Answer>>,
    tallies: BTreeMap<String, Tally>,
    /// The kinds of the operations that have begun and not ended.
    open: BTreeMap<usize, String>,
}

impl<W: Workload> Recorder<W> {
    pub fn new(workload: W) -> Self {
        Self { workload, history: Vec::new(), tallies: BTreeMap::new(), open: BTreeMap::new() }
    }

    fn record(&mut self, now: Time, client: Client, call: W::Call) -> Request {
        let body = self.workload.body(&call);
        self.history.push(Operation {
            client: client.name,
            node: client.node,
            call,
            begun_ns: now.as_nanos(),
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
        let refusals = [Code::KeyDoesNotExist, Code::PreconditionFailed].map(Code::number);
        let is_refusal = matches!(reply, Reply::Error { code, .. } if refusals.contains(code));
        if let Some(tally) = self.open.remove(&operation).and_then(|kind| self.tallies.get_mut(&kind)) {
            tally.ok += u64::from(is_ok);
            tally.refused += u64::from(is_refusal && !is_ok);
        }
        // A read that timed out may be answered later, too.
        let is_unsure = matches!(outcome, Outcome::Unsure(_)) || matches!(reply, Reply::Timeout);
        let ended = &mut self.history[operation];
        ended.ended_ns = Some(now.as_nanos());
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

    fn describe(&self, operation: usize) -> String {
        let Some(operation) = self.history.get(operation) else { return String::new() };
        let text = |value: serde_json::Result<String>| shorten(&value.unwrap_or_default());
        let call = text(serde_json::to_string(&operation.call));
        let outcome = match &operation.outcome {
            Outcome::Ok(answer) => text(serde_json::to_string(answer)),
            Outcome::Failed(why) => format!("failed: {why}"),
            Outcome::Unsure(why) => format!("unsure: {why}"),
        };
        let at = Duration::from_nanos(operation.begun_ns).as_secs_f64();
        format!("{at:8.3} s  c{} at n{}: {call} → {outcome}", operation.client, operation.node)
    }
}

/// Keeps both ends of a long text.
fn shorten(text: &str) -> String {
    let letters = text.chars().count();
    if letters <= TEXT_LETTERS_MAX {
        return text.to_owned();
    }
    let half = TEXT_LETTERS_MAX / 2;
    let start: String = text.chars().take(half).collect();
    let end: String = text.chars().skip(letters - half).collect();
    format!("{start} … {end}")
}

const TEXT_LETTERS_MAX: usize = 160;

/// The field `name` of an answer, if it has the type that `read` wants.
fn field<'a, T>(
    answered: &'a Answered<'_>,
    name: &str,
    wanted: &str,
    read: impl Fn(&'a Value) -> Option<T>,
) -> Result<T, String> {
    let value =
        answered.body.get(name).ok_or_else(|| format!("the field {name:?} is missing: it is {wanted}"))?;
    read(value).ok_or_else(|| format!("the field {name:?} must be {wanted}"))
}
