//! The client port of a service. The gateway runs inside the service's front, which routes its messages to
//! the shards. It holds only soft state, and resends each request until a response arrives or time runs out.
//!
//! **Invariant.** A command that is answered with a status from 400 to 499 has not been applied and never
//! will be. After any other error, its outcome is unknown.

mod batches;
mod http;
mod openapi;
mod queries;
mod settings;
#[cfg(test)]
mod tests;

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::time::Time;
use ovid_agent::{
    Agent, Commands, Configure, Exchange, HttpRequest, Input, Mistake, NetworkEvent, Outbox, PortId, Request,
    Setup,
};

use self::batches::Batches;
use self::http::Operation;
use self::queries::Queries;
use self::settings::Settings;
use crate::machine::{StateMachine, key_of};
use crate::message::{Command, Message, REQUEST_BYTES_MAX, Response};

pub(crate) struct Gateway<S> {
    settings: Settings,
    batches: Batches,
    queries: Queries,
    /// When to look for requests that have to be resent or have timed out.
    sweep_at: Option<Time>,
    machine: PhantomData<fn() -> S>,
}

/// The sender of a command.
#[derive(Clone, Copy)]
enum Client {
    Http(Exchange),
    /// A session on the control port, which sends one command per line.
    Line(Request),
}

/// The timers of a request that is waiting for a shard.
#[derive(Clone, Copy)]
struct Retry {
    at: Time,
    backoff: Duration,
    give_up_at: Time,
}

impl<S: StateMachine> Configure for Gateway<S> {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        let (settings, mut rng) = (Settings::read(setup)?, ovid_agent::Gateway::unique_ids(setup));
        Ok(Self {
            batches: Batches::new(rng.number(), settings.timeout, settings.idempotency),
            queries: Queries::new(rng.number(), settings.timeout),
            settings,
            sweep_at: None,
            machine: PhantomData,
        })
    }
}

impl<S: StateMachine> Gateway<S> {
    fn on_http(&mut self, now: Time, exchange: Exchange, request: &HttpRequest, out: &mut Outbox<Message>) {
        let accepted = http::parse::<S>(request).and_then(|operation| match operation {
            Operation::Command(command) => self.on_command(now, Client::Http(exchange), command),
            Operation::Query(query, wait) => {
                self.admit(&query.key, query.json.len())?;
                self.queries.add(now, exchange, query, wait, out);
                Ok(())
            }
            Operation::OpenApi => {
                out.respond(exchange, openapi::document::<S>(self.settings.http.access.is_limited()));
                Ok(())
            }
        });
        if let Err(error) = accepted {
            Client::Http(exchange).respond(error, out);
        }
    }

    fn on_line(&mut self, now: Time, mut commands: Commands<'_>, out: &mut Outbox<Message>) {
        let Some(line) = commands.take() else { return };
        let client = Client::Line(commands.will_answer());
        let command = http::text_of(line).map(|json| Command { json, idempotency_key: None });
        if let Err(error) = command.and_then(|command| self.on_command(now, client, command)) {
            client.respond(error, out);
        }
    }

    fn on_command(&mut self, now: Time, client: Client, command: Command) -> Result<(), Response> {
        let key: Arc<str> = key_of::<S>(&command.json)
            .map_err(|why| Response::error(400, format!("the command is invalid: {why}")))?;
        self.admit(&key, command.json.len())?;
        self.batches.add(now, key, command, client);
        Ok(())
    }

    /// Checks the limits for a new request with a body of `bytes`.
    fn admit(&self, key: &str, bytes: usize) -> Result<(), Response> {
        if key.len() > KEY_BYTES_MAX {
            return Err(Response::error(400, format!("the key is longer than {KEY_BYTES_MAX} bytes")));
        }
        if bytes > REQUEST_BYTES_MAX {
            return Err(Response::error(
                413,
                format!("the request is longer than {REQUEST_BYTES_MAX} bytes"),
            ));
        }
        if self.batches.len() + self.queries.len() >= PENDING_MAX
            || self.batches.bytes() + self.queries.bytes() >= PENDING_BYTES_MAX
        {
            return Err(Response::error(429, "too many requests are in flight: try again later"));
        }
        Ok(())
    }
}

impl<S: StateMachine> Agent for Gateway<S> {
    type Msg = Message;

    fn handle(&mut self, now: Time, input: Input<'_, Message>, out: &mut Outbox<Message>) {
        match input {
            Input::Start => {
                if let Some(at) = self.settings.at {
                    out.serve(PortId(1), at, self.settings.http.clone());
                }
            }
            Input::Outside(NetworkEvent::HttpRequest { exchange, request, .. }) => {
                self.on_http(now, exchange, request, out);
            }
            Input::Outside(NetworkEvent::HttpClosed { exchange }) => self.queries.cancel(exchange),
            Input::Commands { commands } => self.on_line(now, commands, out),
            Input::Message { message: Message::Replies { call, responses }, .. } => {
                self.batches.finish(call, responses, out);
            }
            Input::Message { message: Message::Answer { call, response, .. }, .. } => {
                self.queries.on_answer(now, call, response, out);
            }
            Input::Timeout => {
                self.batches.flush(out);
                if self.sweep_at.take_if(|at| *at <= now).is_some() {
                    self.batches.sweep(now, out);
                    self.queries.sweep(now, out);
                }
            }
            _ => {}
        }
        if self.batches.len() + self.queries.len() > 0 {
            self.sweep_at.get_or_insert(now + SWEEP_INTERVAL);
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.batches.flush_at().or(self.sweep_at)
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        vec![("timeouts", self.batches.timeouts + self.queries.timeouts)]
    }
}

impl Client {
    fn respond(self, response: Response, out: &mut Outbox<Message>) {
        match self {
            Self::Http(exchange) => out.respond(exchange, http::response(response)),
            Self::Line(request) if response.is_ok() => {
                out.reply_parts(request, vec![Bytes::from_static(b"ok "), response.body]);
            }
            Self::Line(request) => {
                let word = if response.status < 500 { "refused" } else { "unknown" };
                out.reply(
                    request,
                    format!("error {word} {}", response.text().replace(char::is_control, " ")),
                );
            }
        }
    }
}

impl Retry {
    /// Starts the timers for a request that a replica may hold for `wait`.
    fn new(now: Time, wait: Duration, timeout: Duration) -> Self {
        Self { at: now + wait + BACKOFF_FIRST, backoff: BACKOFF_FIRST, give_up_at: now + wait + timeout }
    }

    /// Whether to resend the request now. If so, schedules the next attempt.
    fn take_due(&mut self, now: Time, wait: Duration) -> bool {
        let is_due = self.at <= now;
        if is_due {
            self.backoff = (self.backoff * 3 / 2).min(BACKOFF_MAX);
            self.at = now + wait + self.backoff;
        }
        is_due
    }
}

/// The front forwards every message by its key, so the route's name does not matter.
const SHARDS: &str = "shards";
const KEY_BYTES_MAX: usize = 1024;
/// The limits for batches and queries in flight. They are below the front's, which would drop requests.
const PENDING_MAX: usize = 8192;
const PENDING_BYTES_MAX: usize = 32 * 1024 * 1024;
const SWEEP_INTERVAL: Duration = Duration::from_millis(50);
const BACKOFF_FIRST: Duration = Duration::from_millis(400);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
