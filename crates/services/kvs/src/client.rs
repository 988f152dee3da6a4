//! The store's client. It accepts text commands from terminal agents and from sessions on the server's
//! control port. It turns each command into a request, which it retries until it gets a response or times
//! out.

mod pool;

use std::collections::VecDeque;
use std::time::Duration;

use ovid_agent::grid::Port;
use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_agent::{Agent, Configure, Input, Mistake, Outbox, Peer, Request, Setup, Text, Wire, WireError};

pub(super) use self::pool::ClientPool;
use super::command::{Refused, parse};
use super::message::{Answer, Ask, ClientSession, KvsMessage, Operation};

/// A message to or from a client. Store messages arrive on the agent's port 0, and terminal lines on its
/// other ports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientMessage {
    /// From or to a store.
    Kvs(KvsMessage),
    /// From or to a terminal.
    Text(Text),
}

impl Wire for ClientMessage {
    fn encode(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Kvs(message) => message.encode(bytes),
            Self::Text(text) => text.encode(bytes),
        }
    }

    fn decode(port: Port, bytes: &[u8]) -> Result<Self, WireError> {
        if port == Port::ANSWERS {
            KvsMessage::decode(port, bytes).map(Self::Kvs)
        } else {
            Text::decode(port, bytes).map(Self::Text)
        }
    }

    fn kind(&self) -> &'static str {
        match self {
            Self::Kvs(message) => Wire::kind(message),
            Self::Text(text) => text.kind(),
        }
    }
}

/// The `client` agent.
///
/// The client has one request in flight at a time, and retries with exponential backoff. If the client has
/// routes to several stores, each retry goes to the next store. If a store rejects a request, for instance
/// because its disk has failed, the client tries the next store immediately. When the client gives up, it
/// reports whether the request may have been applied.
#[derive(Debug)]
pub struct Client {
    rng: Rng,
    retry_policy: RetryPolicy,
    stores: Vec<String>,
    /// The index of the current store.
    store: usize,
    has_tty: bool,
    session: Option<ClientSession>,
    /// The sequence number of the session's last request.
    number: u64,
    jobs: VecDeque<Job>,
    /// The first job's request, if it is in flight.
    attempt: Option<Attempt>,
    counts: Counts,
}

/// A client's retry intervals and timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetryPolicy {
    /// The delay before the first retry.
    pub first: Duration,
    /// The maximum delay between retries.
    pub longest: Duration,
    /// The total time after which the client gives up on a request.
    pub give_up: Duration,
}

#[derive(Debug, Default)]
struct Counts {
    answered: u64,
    retries: u64,
    given_up: u64,
}

/// A queued command.
#[derive(Debug)]
struct Job {
    requester: Requester,
    /// The operation to send, or a locally generated reply (help or a parse error). Such a reply is queued
    /// too, so that replies stay in the order of the commands.
    work: Result<Operation, Refused>,
}

#[derive(Clone, Copy, Debug)]
enum Requester {
    Session(Request),
    Terminal(Peer),
}

/// A request in flight.
#[derive(Debug)]
struct Attempt {
    /// Either the request to open a session or the operation itself.
    message: KvsMessage,
    backoff: Duration,
    retry_at: Time,
    give_up_at: Time,
    /// The number of stores that have rejected the request.
    refusals: usize,
    /// The result to report if all stores reject the request. `Unknown` takes precedence over `Refused`,
    /// because a store that answered `Unknown` may have applied the request.
    refusal: Option<Answer>,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self {
            first: Duration::from_millis(300),
            longest: Duration::from_secs(2),
            give_up: Duration::from_secs(30),
        }
    }
}

impl Configure for Client {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        let defaults = RetryPolicy::default();
        let retry_policy = RetryPolicy {
            first: setup.ms_or("retry_ms", defaults.first)?,
            longest: setup.ms_or("retry_ms_max", defaults.longest)?,
            give_up: setup.ms_or("give_up_ms", defaults.give_up)?,
        };
        let client = Self::new(setup.rng(), retry_policy, setup.all_routes());
        if let Some(stray) = setup.all_routes().iter().find(|name| !is_store(name) && *name != TTY) {
            return Err(Mistake::in_route(stray, "unknown route; expected kvs, kvs-<anything> or tty"));
        }
        if client.stores.is_empty() {
            return Err(Mistake::in_route(STORE, "is required but missing"));
        }
        Ok(client)
    }
}

impl Client {
    /// Creates a client with the given routes. `rng` must be seeded differently on every start, so that new
    /// sessions differ from earlier sessions.
    pub fn new(rng: Rng, retry_policy: RetryPolicy, routes: &[String]) -> Self {
        let mut client = Self {
            rng,
            retry_policy,
            stores: Vec::new(),
            store: 0,
            has_tty: false,
            session: None,
            number: 0,
            jobs: VecDeque::new(),
            attempt: None,
            counts: Counts::default(),
        };
        client.reroute(routes);
        client
    }

    fn reroute(&mut self, routes: &[String]) {
        self.stores = routes.iter().filter(|name| is_store(name)).cloned().collect();
        self.has_tty = routes.iter().any(|name| name == TTY);
        self.store = 0;
    }

    /// Queues a command.
    fn enqueue(&mut self, requester: Requester, line: &[u8], out: &mut Outbox<ClientMessage>) {
        if self.jobs.len() >= JOBS_MAX {
            self.reply(requester, "error too many commands are pending", out);
            return;
        }
        let work = match std::str::from_utf8(line) {
            Ok(line) => parse(line),
            Err(_) => Err(Refused("error the command is not UTF-8".to_owned())),
        };
        self.jobs.push_back(Job { requester, work });
    }

    /// Starts the next job, unless a request is in flight.
    fn start_next(&mut self, now: Time, out: &mut Outbox<ClientMessage>) {
        while self.attempt.is_none()
            && let Some(job) = self.jobs.front()
        {
            match &job.work {
                Err(Refused(line)) => {
                    let (requester, line) = (job.requester, line.clone());
                    self.jobs.pop_front();
                    self.reply(requester, &line, out);
                }
                Ok(operation) => {
                    let message = match self.session {
                        // A read needs no session, so it works even if the first shard, which opens sessions,
                        // is down.
                        None if operation.only_reads() => {
                            let session = ClientSession { index: 0, nonce: self.rng.number() };
                            KvsMessage::Ask(Ask { session, number: 1, operation: operation.clone() })
                        }
                        None => KvsMessage::Open { nonce: self.rng.number() },
                        Some(session) => {
                            self.number += 1;
                            let operation = operation.clone();
                            KvsMessage::Ask(Ask { session, number: self.number, operation })
                        }
                    };
                    let give_up_at = now + self.retry_policy.give_up;
                    self.send_request(now, message, give_up_at, out);
                }
            }
        }
    }

    fn send_request(
        &mut self,
        now: Time,
        message: KvsMessage,
        give_up_at: Time,
        out: &mut Outbox<ClientMessage>,
    ) {
        self.send(&message, out);
        let backoff = self.retry_policy.first;
        let retry_at = now + backoff;
        self.attempt = Some(Attempt { message, backoff, retry_at, give_up_at, refusals: 0, refusal: None });
    }

    fn send(&self, message: &KvsMessage, out: &mut Outbox<ClientMessage>) {
        if let Some(store) = self.stores.get(self.store) {
            out.send(store.clone(), ClientMessage::Kvs(message.clone()));
        }
    }

    /// Retries the request or gives up, if either deadline has passed.
    fn timeout(&mut self, now: Time, out: &mut Outbox<ClientMessage>) {
        let Some(attempt) = &mut self.attempt else { return };
        if now >= attempt.give_up_at {
            let result = match &attempt.message {
                message if message.changes_keys() => {
                    Answer::Unknown(format!("no answer within {} ms", self.retry_policy.give_up.as_millis()))
                }
                _ => Answer::Refused(format!(
                    "no answer within {} ms; nothing was changed",
                    self.retry_policy.give_up.as_millis()
                )),
            };
            self.counts.given_up += 1;
            self.finish(&result, out);
            return;
        }
        if now < attempt.retry_at {
            return;
        }
        // Back off by up to a factor of two, with jitter so that clients do not retry in lockstep.
        let longest = (attempt.backoff * 2).min(self.retry_policy.longest).max(self.retry_policy.first);
        attempt.backoff = self.rng.duration(attempt.backoff.min(longest), longest);
        attempt.retry_at = now + attempt.backoff;
        let message = attempt.message.clone();
        self.counts.retries += 1;
        self.next_store();
        self.send(&message, out);
    }

    fn on_answer(&mut self, now: Time, message: KvsMessage, out: &mut Outbox<ClientMessage>) {
        let Some(attempt) = &self.attempt else { return };
        let give_up_at = attempt.give_up_at;
        match (&attempt.message, message) {
            (KvsMessage::Open { nonce }, KvsMessage::Opened { session }) if *nonce == session.nonce => {
                self.session = Some(session);
                self.number = 1;
                let Some(Job { work: Ok(operation), .. }) = self.jobs.front() else {
                    unreachable!("a session is opened only for the first job");
                };
                let ask = Ask { session, number: self.number, operation: operation.clone() };
                self.send_request(now, KvsMessage::Ask(ask), give_up_at, out);
            }
            (KvsMessage::Open { nonce }, KvsMessage::Answer { session, number: 0, answer })
                if (ClientSession { index: 0, nonce: *nonce }) == session =>
            {
                self.accept_or_try_next(now, answer, out);
            }
            (KvsMessage::Ask(ask), KvsMessage::Answer { session, number, answer })
                if (ask.session, ask.number) == (session, number) =>
            {
                if answer == Answer::Forgotten {
                    self.session = None;
                }
                // A store of version 0.1 answers a refused put with `Nothing` (see `quota`), so convert that
                // answer into a refusal here.
                let answer = super::Quota::response(&attempt.message, answer, None);
                self.accept_or_try_next(now, answer, out);
            }
            // Ignore a response to an earlier request.
            _ => {}
        }
    }

    /// Handles the response to the in-flight request. After a rejection, tries the next store, unless all
    /// stores have rejected the request.
    fn accept_or_try_next(&mut self, now: Time, answer: Answer, out: &mut Outbox<ClientMessage>) {
        let Some(attempt) = &mut self.attempt else { return };
        if !matches!(answer, Answer::Refused(_) | Answer::Unknown(_)) || answer.is_final_refusal() {
            self.finish(&answer, out);
            return;
        }
        attempt.refusals += 1;
        let result = match attempt.refusal.take() {
            Some(unknown @ Answer::Unknown(_)) => unknown,
            _ => answer,
        };
        if attempt.refusals >= self.stores.len() {
            self.next_store();
            self.finish(&result, out);
            return;
        }
        attempt.refusal = Some(result);
        attempt.retry_at = now + attempt.backoff;
        // Keep the sequence number, so that the request is applied only once even if several stores receive
        // it.
        let message = attempt.message.clone();
        self.counts.retries += 1;
        self.next_store();
        self.send(&message, out);
    }

    fn next_store(&mut self) {
        self.store = (self.store + 1) % self.stores.len().max(1);
    }

    /// Completes the first job with `answer`.
    fn finish(&mut self, answer: &Answer, out: &mut Outbox<ClientMessage>) {
        self.attempt = None;
        if let Some(job) = self.jobs.pop_front() {
            self.reply(job.requester, &answer.to_string(), out);
        }
    }

    fn reply(&mut self, requester: Requester, line: &str, out: &mut Outbox<ClientMessage>) {
        self.counts.answered += 1;
        let text = || ClientMessage::Text(Text(line.to_owned()));
        match requester {
            Requester::Session(request) => out.reply(request, line.to_owned()),
            Requester::Terminal(_) if self.has_tty => out.send(TTY, text()),
            Requester::Terminal(peer) => out.send(peer, text()),
        }
    }
}

impl Agent for Client {
    type Msg = ClientMessage;

    fn handle(&mut self, now: Time, input: Input<'_, ClientMessage>, out: &mut Outbox<ClientMessage>) {
        match input {
            Input::Timeout => self.timeout(now, out),
            Input::Rerouted { routes } => self.reroute(routes),
            Input::Message { message: ClientMessage::Kvs(message), .. } => self.on_answer(now, message, out),
            Input::Message { from, message: ClientMessage::Text(text), .. } => {
                self.enqueue(Requester::Terminal(from), text.0.as_bytes(), out);
            }
            Input::Commands { mut commands } => {
                if let Some(line) = commands.take() {
                    let request = commands.will_answer();
                    self.enqueue(Requester::Session(request), line, out);
                }
            }
            _ => {}
        }
        self.start_next(now, out);
    }

    fn deadline(&self) -> Option<Time> {
        self.attempt.as_ref().map(|attempt| attempt.retry_at.min(attempt.give_up_at))
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        vec![
            ("answered", self.counts.answered),
            ("waiting", self.jobs.len() as u64),
            ("retries", self.counts.retries),
            ("given_up", self.counts.given_up),
        ]
    }
}

fn is_store(name: &str) -> bool {
    name.strip_prefix(STORE).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
}

/// The route to the store. With several routes (`kvs-1`, `kvs-2` and so on), the client tries them in turn.
const STORE: &str = "kvs";
/// The route for replies to terminals.
const TTY: &str = "tty";
/// The maximum number of queued commands.
const JOBS_MAX: usize = 10_000;

#[cfg(test)]
mod tests;
