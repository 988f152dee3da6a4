//! The simulated HTTP clients, and the check of their responses against the model.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ovid_agent::rng::{Probability, Rng};
use ovid_agent::{HttpRequest, Peer};
use ovid_sim::{HttpReply, RequestId, World};
use serde_json::Value;

use super::Workload;
use super::model::{Failure, Model};
use super::node::Node;
use super::upgrade::is_same_reply;
use crate::machine::{StateMachine, key_of};
use crate::message::OTHER_VERSION;
use crate::state::Execution;

pub(super) const LINEARIZABLE: &str = "linearizable";
pub(super) const ANSWERED: &str = "answered";
pub(super) const PORT: u16 = 80;

pub(super) struct Clients {
    fronts: Vec<Peer>,
    /// Whether the previous version may answer.
    pub(super) is_upgrade: bool,
    tamper: fn(HttpRequest) -> HttpRequest,
    calls: Vec<Call>,
    /// The calls that need a response. A client without an idempotency key gives up after one attempt.
    unanswered: BTreeSet<usize>,
    attempts: BTreeMap<RequestId, usize>,
    /// The calls that are commands, by body.
    by_body: BTreeMap<String, usize>,
    /// The last command for each key.
    last_commands: BTreeMap<Arc<str>, String>,
}

struct Call {
    key: Arc<str>,
    body: String,
    request: HttpRequest,
    is_query: bool,
    retries: bool,
    /// The acceptable replies. For a command, this is the reply from its execution. For a query, it is every
    /// answer that the model has had since the call began.
    replies: Vec<Value>,
}

impl Clients {
    pub(super) fn new(fronts: Vec<Peer>, tamper: fn(HttpRequest) -> HttpRequest) -> Self {
        let (calls, unanswered, attempts, by_body, last_commands) = Default::default();
        Self { fronts, is_upgrade: false, tamper, calls, unanswered, attempts, by_body, last_commands }
    }

    /// Sends up to three requests at once, and may retry one that is still in flight.
    pub(super) fn act<S: StateMachine>(
        &mut self,
        workload: &Workload<S>,
        model: &Model<S>,
        world: &mut World<Node>,
        rng: &mut Rng,
    ) {
        for _ in 0..[1, 1, 1, 3][rng.index(4)] {
            let mut rng = rng.fork();
            if self.unanswered.len() >= UNANSWERED_MAX {
                return;
            }
            let command = json_of(&(workload.commands)(&mut rng));
            let query = match &workload.queries {
                Some(queries) => Some(json_of(&queries(&mut rng))),
                None => serde_json::from_str::<S::Query>("null").ok().map(|_| "null".to_owned()),
            };
            let key = key_of::<S>(&command).unwrap_or_default();
            match query.filter(|_| rng.chance(Probability::percent(30))) {
                Some(query) => self.add_query(model, key, query, &mut rng),
                None => self.add_command(key, command, rng.chance(Probability::percent(50))),
            }
            self.send(self.calls.len() - 1, world, &mut rng);
        }
        let retrying: Vec<usize> =
            self.unanswered.iter().copied().filter(|call| self.calls[*call].retries).collect();
        if let Some(&call) = rng.pick(&retrying).filter(|_| rng.chance(Probability::percent(10))) {
            self.send(call, world, rng);
        }
    }

    /// Repeats the last command for every key, which reveals a state that has been lost.
    pub(super) fn probe(&mut self, world: &mut World<Node>, rng: &mut Rng) {
        for (key, command) in self.last_commands.clone() {
            self.add_command(key, command, true);
            self.send(self.calls.len() - 1, world, rng);
        }
    }

    /// Retries a call that still needs a response after `reply`, unless another attempt is in flight.
    pub(super) fn retry(&mut self, reply: &HttpReply, world: &mut World<Node>, rng: &mut Rng) {
        let Some(call) = self.attempts.remove(&reply.to.id) else { return };
        if !self.calls[call].retries {
            self.unanswered.remove(&call);
        } else if self.unanswered.contains(&call) && !self.attempts.values().any(|other| *other == call) {
            self.send(call, world, rng);
        }
    }

    /// Notes that `model` has applied a command.
    pub(super) fn on_applied<S: StateMachine>(
        &mut self,
        model: &Model<S>,
        execution: &Execution,
    ) -> Result<(), Failure> {
        for &call in &self.unanswered {
            let call = &mut self.calls[call];
            if call.is_query && call.key == execution.key {
                call.replies.push(model.query(&call.key, &call.body));
            }
        }
        if execution.is_scheduled {
            return Ok(());
        }
        match self.by_body.get(&execution.command).map(|call| &mut self.calls[*call]) {
            Some(call) if call.replies.is_empty() => call.replies.push(execution.results["reply"].clone()),
            Some(_) => return Err((LINEARIZABLE, format!("{execution} was applied twice"))),
            None => return Err((LINEARIZABLE, format!("no client sent {execution}"))),
        }
        Ok(())
    }

    pub(super) fn check(&mut self, reply: &HttpReply) -> Result<(), Failure> {
        let (Some(&number), Some(response)) = (self.attempts.get(&reply.to.id), reply.response()) else {
            return Ok(());
        };
        let (call, body) = (&self.calls[number], String::from_utf8_lossy(&response.body));
        let is_correct = |reply: Value| {
            call.replies
                .iter()
                .any(|known| *known == reply || self.is_upgrade && is_same_reply(known, &reply))
        };
        match response.status {
            // Another attempt has already answered this query. Its acceptable replies have not been updated
            // since, so this response cannot be checked.
            200 if call.is_query && !self.unanswered.contains(&number) => Ok(()),
            200 if response.read().is_ok_and(is_correct) => {
                self.unanswered.remove(&number);
                Ok(())
            }
            200 => {
                let correct = Value::from(call.replies.clone());
                Err((
                    LINEARIZABLE,
                    format!("{} got {body}, but the correct replies are {correct}", call.describe()),
                ))
            }
            // A timeout, or a full disk.
            504 | 507 => Ok(()),
            // Even a new log has to wait for its feature level. The call ends, because a retry would be
            // refused at once.
            503 if body.contains(OTHER_VERSION) && (self.is_upgrade || body.contains("needs version")) => {
                self.unanswered.remove(&number);
                Ok(())
            }
            status => Err((ANSWERED, format!("{} got status {status}: {body}", call.describe()))),
        }
    }

    /// Describes a call that still needs a response.
    pub(super) fn unanswered(&self) -> Option<String> {
        self.unanswered.first().map(|call| format!("{} has no response", self.calls[*call].describe()))
    }

    fn add_command(&mut self, key: Arc<str>, command: String, retries: bool) {
        let number = self.calls.len();
        // To tell equal commands apart, append the call's number in binary, encoded as white space.
        let body = format!("{command}{}", format!("{number:b}").replace('0', " ").replace('1', "\t"));
        let mut request = HttpRequest::new("POST", "/command").with_body(body.clone());
        if retries {
            request = request.with_header("idempotency-key", number.to_string());
        }
        self.last_commands.insert(Arc::clone(&key), command);
        self.by_body.insert(body.clone(), number);
        self.unanswered.insert(number);
        self.calls.push(Call { key, body, request, is_query: false, retries, replies: Vec::new() });
    }

    fn add_query<S: StateMachine>(&mut self, model: &Model<S>, key: Arc<str>, body: String, rng: &mut Rng) {
        let mut target = format!("/query?wait={}", [0.0, 0.0, 0.3][rng.index(3)]);
        if S::KEY.is_some() {
            target += "&key=";
            target.extend(form_urlencoded::byte_serialize(key.as_bytes()));
        }
        let request = HttpRequest::new("POST", &target).with_body(body.clone());
        let replies = vec![model.query(&key, &body)];
        self.unanswered.insert(self.calls.len());
        self.calls.push(Call { key, body, request, is_query: true, retries: true, replies });
    }

    fn send(&mut self, call: usize, world: &mut World<Node>, rng: &mut Rng) {
        let front = self.fronts[rng.index(self.fronts.len())];
        self.attempts
            .insert(world.request(front, PORT, (self.tamper)(self.calls[call].request.clone())), call);
    }
}

impl Call {
    fn describe(&self) -> String {
        if self.is_query {
            format!("the query {} for the key {:?}", self.body, self.key)
        } else {
            format!("the command {}", self.body.trim_end())
        }
    }
}

fn json_of(request: &impl serde::Serialize) -> String {
    serde_json::to_string(request).expect("a generated request must be serializable as JSON")
}

const UNANSWERED_MAX: usize = 32;
