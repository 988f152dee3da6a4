//! The gateway serves a service's clients. It runs inside the service's front, the proxy that routes the
//! gateway's messages to the shards. The gateway holds only soft state.
//!
//! **Invariant.** A command that is answered with a status from 400 to 499 has not been applied and never
//! will be. After any other error, its outcome is unknown.

mod http;
mod openapi;
mod settings;
#[cfg(test)]
mod tests;

use std::marker::PhantomData;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::health::Vitals;
use ovid_agent::time::Time;
use ovid_agent::{
    Agent, Commands, Configure, Exchange, HttpRequest, Input, Mistake, NetworkEvent, Outbox, Request, Setup,
};

use self::http::Operation;
use self::settings::Settings;
use crate::client::{Client, Event, Timing};
use crate::machine::{Inspected, StateMachine, inspect};
use crate::message::{Command, Message, REQUEST_BYTES_MAX, Response};
use crate::port::ClientPort;

pub(crate) struct Gateway<S> {
    port: ClientPort,
    client: Client<Caller>,
    machine: PhantomData<fn() -> S>,
}

/// The sender of a request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Caller {
    Http(Exchange),
    /// A session on the control port, which sends one command per line.
    Line(Request),
}

impl<S: StateMachine> Configure for Gateway<S> {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        let (settings, mut rng) = (Settings::read(setup)?, ovid_agent::Gateway::unique_ids(setup));
        let Settings { port, timeout, idempotency } = settings;
        let client = Client::new(&mut rng, Timing { timeout, backoff: BACKOFF, hold: HOLD, idempotency });
        Ok(Self { port, client, machine: PhantomData })
    }
}

impl<S: StateMachine> Gateway<S> {
    fn on_http(&mut self, now: Time, exchange: Exchange, request: &HttpRequest, out: &mut Outbox<Message>) {
        let accepted = http::parse::<S>(request).and_then(|operation| match operation {
            Operation::Command(command) => self.on_command(now, Caller::Http(exchange), command),
            Operation::Query(query, wait) => {
                self.admit(&query.key, query.json.len())?;
                self.client.query(now, Caller::Http(exchange), query, wait);
                Ok(())
            }
            Operation::OpenApi => {
                out.respond(exchange, openapi::document::<S>(self.port.needs_token()));
                Ok(())
            }
        });
        if let Err(error) = accepted {
            Caller::Http(exchange).respond(error, out);
        }
    }

    fn on_line(&mut self, now: Time, mut commands: Commands<'_>, out: &mut Outbox<Message>) {
        let Some(line) = commands.take() else { return };
        let caller = Caller::Line(commands.will_answer());
        let command = http::text_of(line).map(|json| Command { json, idempotency_key: None });
        if let Err(error) = command.and_then(|command| self.on_command(now, caller, command)) {
            caller.respond(error, out);
        }
    }

    fn on_command(&mut self, now: Time, caller: Caller, command: Command) -> Result<(), Response> {
        let Inspected { key, is_private, needs } = inspect::<S>(&command.json)
            .map_err(|why| Response::error(400, format!("the command is invalid: {why}")))?;
        if is_private {
            return Err(Response::error(
                403,
                "this command is private: only the service itself can schedule it",
            ));
        }
        self.admit(&key, command.json.len())?;
        self.client.command(now, caller, key, command, needs);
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
        self.client.admit()
    }
}

impl<S: StateMachine> Agent for Gateway<S> {
    type Msg = Message;

    fn handle(&mut self, now: Time, input: Input<'_, Message>, out: &mut Outbox<Message>) {
        self.port.observe(now, &input, out);
        match input {
            Input::Outside(NetworkEvent::HttpRequest { exchange, request, .. }) => {
                self.on_http(now, exchange, request, out);
            }
            Input::Outside(NetworkEvent::HttpClosed { exchange }) => {
                self.client.cancel(Caller::Http(exchange));
            }
            Input::Commands { commands } => self.on_line(now, commands, out),
            Input::Message { message, .. } => self.client.on_message(now, message),
            Input::Timeout => self.client.on_timeout(now),
            _ => {}
        }
        for event in self.client.take_events() {
            match event {
                Event::Send(message) => out.send(SHARDS, message),
                Event::Answered(Caller::Http(exchange), answer) if answer.is_ok() => {
                    out.respond(exchange, http::answer(answer));
                }
                Event::Replied(caller, response) | Event::Answered(caller, response) => {
                    caller.respond(response, out);
                }
            }
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.client.deadline().into_iter().chain(self.port.deadline()).min()
    }

    fn vitals(&self, vitals: &mut Vitals) {
        self.client.add_vitals(vitals);
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        vec![("timeouts", self.client.timeouts()), self.port.counter()]
    }
}

impl Caller {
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

/// The front forwards every message by its key, so the route's name does not matter.
const SHARDS: &str = "shards";
const KEY_BYTES_MAX: usize = 1024;
const BACKOFF: Duration = Duration::from_millis(400);
const HOLD: Duration = Duration::from_secs(1);
