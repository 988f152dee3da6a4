//! The connection to one NATS server. If it breaks or goes silent, or if the server announces its shutdown,
//! the client dials the next server. Subscriptions and requests do not survive a reconnect.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::BytesMut;
use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_agent::{Conn, Framing, NetworkEvent, NetworkRequest, Opening, Stream};
use serde_json::{Value, json};

use super::protocol::{self, NatsMessage, Operation};
use super::{Login, PAYLOAD_BYTES_MIN, api, can_sync};
use crate::jetstream::{Problem, Server, Settings};

#[derive(Debug)]
pub(in crate::jetstream) struct Connection {
    servers: Vec<Server>,
    /// The index of the current server in `servers`.
    current: usize,
    name: String,
    login: Login,
    needs_sync: bool,
    stage: Stage,
    /// The time at which the current stage times out unless the server sends something.
    until: Time,
    ping_at: Time,
    /// The token that identifies the latest dial. The service that runs on the log also uses dial tokens, so
    /// this one starts at a random value to avoid collisions.
    token: u64,
    /// The tokens of the dials whose result has not been reported yet, including abandoned dials. Likewise,
    /// `conns` holds the connections whose closing has not been reported yet.
    dials: BTreeSet<u64>,
    conns: BTreeSet<Conn>,
    /// The prefix of this client's private inbox subjects.
    inbox: String,
    /// The last ID assigned to a request or subscription.
    number: u64,
    payload_bytes_max: usize,
    /// The ID of the current server, if it runs JetStream.
    server_id: Option<String>,
    received: BytesMut,
    requests: VecDeque<NetworkRequest>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Closed,
    Dialling,
    AwaitingInfo(Conn),
    LoggingIn(Conn),
    Open(Conn),
}

#[derive(Debug)]
pub(in crate::jetstream) enum ConnectionEvent {
    /// `server_id` is `None` if the server does not run JetStream itself, but only forwards requests.
    Opened {
        server_id: Option<String>,
    },
    /// The connection was closed or could not be established.
    Closed(Problem),
    /// The reply to the request with this ID.
    Reply(u64, NatsMessage),
    Message(NatsMessage),
    /// The user lacks the permission to purge or update the stream. The log works without these permissions.
    PurgeDenied(String),
    UpdateDenied(String),
}

impl Connection {
    pub(in crate::jetstream) fn new(settings: &Settings, member: &str, rng: &mut Rng) -> Self {
        assert!(!settings.servers.is_empty(), "a log on JetStream needs a server");
        Self {
            servers: settings.servers.clone(),
            current: rng.index(settings.servers.len()),
            name: format!("ovid {member}"),
            login: settings.login.clone(),
            needs_sync: settings.needs_sync,
            stage: Stage::Closed,
            until: Time::ZERO,
            ping_at: Time::ZERO,
            token: rng.number(),
            dials: BTreeSet::new(),
            conns: BTreeSet::new(),
            inbox: format!("_INBOX.{:016x}", rng.number()),
            number: REPLIES,
            payload_bytes_max: PAYLOAD_BYTES_MIN,
            server_id: None,
            received: BytesMut::new(),
            requests: VecDeque::new(),
        }
    }

    pub(in crate::jetstream) fn is_open(&self) -> bool {
        matches!(self.stage, Stage::Open(_))
    }

    pub(in crate::jetstream) fn payload_bytes_max(&self) -> usize {
        self.payload_bytes_max
    }

    pub(in crate::jetstream) fn next_request(&mut self) -> Option<NetworkRequest> {
        self.requests.pop_front()
    }

    pub(in crate::jetstream) fn publish(&mut self, subject: &str, payload: &[u8]) {
        self.send([format!("PUB {subject} {}\r\n", payload.len()).as_bytes(), payload, b"\r\n"].concat());
    }

    /// Publishes a request and returns its ID. IDs are increasing.
    pub(in crate::jetstream) fn request(&mut self, subject: &str, payload: &[u8]) -> u64 {
        self.number += 1;
        self.publish(&format!("{subject} {}.reply.{}", self.inbox, self.number), payload);
        self.number
    }

    /// Subscribes to `subject` and returns the subscription ID.
    pub(in crate::jetstream) fn subscribe(&mut self, subject: &str) -> u64 {
        self.number += 1;
        self.send(format!("SUB {subject} {}\r\n", self.number));
        self.number
    }

    /// Subscribes to a fresh inbox subject. Returns the subject and the subscription ID.
    pub(in crate::jetstream) fn subscribe_to_new_inbox(&mut self) -> (String, u64) {
        let subject = format!("{}.{}", self.inbox, self.number);
        let subscription = self.subscribe(&subject);
        (subject, subscription)
    }

    pub(in crate::jetstream) fn unsubscribe(&mut self, subscription: u64) {
        self.send(format!("UNSUB {subscription}\r\n"));
    }

    /// Closes the connection. A later tick dials the next server.
    pub(in crate::jetstream) fn close(&mut self, clock: Time) {
        if let Some(conn) = self.conn().filter(|conn| self.conns.contains(conn)) {
            self.requests.push_back(NetworkRequest::HangUp { conn });
        }
        (self.stage, self.until, self.received) = (Stage::Closed, clock + DIAL_BACKOFF, BytesMut::new());
    }

    pub(in crate::jetstream) fn tick(&mut self, clock: Time) -> Option<ConnectionEvent> {
        if self.is_open() && self.ping_at <= clock {
            self.ping_at = clock + IDLE_TIMEOUT / 4;
            self.send("PING\r\n");
        }
        if clock < self.until {
            return None;
        }
        if self.stage != Stage::Closed {
            return Some(self.give_up(self.transient_error("it does not answer"), clock));
        }
        (self.current, self.token) = ((self.current + 1) % self.servers.len(), self.token.wrapping_add(1));
        let Server { address, tls } = self.servers[self.current];
        let stream = Stream { framing: Framing::Raw, tls };
        self.requests.push_back(NetworkRequest::Connect { token: self.token, to: address, stream });
        self.dials.insert(self.token);
        (self.stage, self.until) = (Stage::Dialling, clock + IDLE_TIMEOUT);
        None
    }

    /// Handles a network event. Returns `None` if the event is meant for the service that runs on the log.
    pub(in crate::jetstream) fn on_event(
        &mut self,
        event: &NetworkEvent<'_>,
        clock: Time,
    ) -> Option<Vec<ConnectionEvent>> {
        let (mut events, mut result) = (Vec::new(), Ok(()));
        let dial = (self.stage == Stage::Dialling).then_some(self.token);
        match *event {
            NetworkEvent::Opened { conn, by: Opening::Dialled(token), .. } => {
                self.dials.take(&token)?;
                self.conns.insert(conn);
                if dial == Some(token) {
                    self.stage = Stage::AwaitingInfo(conn);
                } else {
                    self.requests.push_back(NetworkRequest::HangUp { conn });
                }
            }
            NetworkEvent::Unreachable { token, why } => {
                if dial == Some(self.dials.take(&token)?) {
                    let hint = if why.contains("not TLS") {
                        " Use nats://, or give the server a `tls` block"
                    } else if why.contains("trusted authority") {
                        "; set \"authority\" in \"jetstream\""
                    } else {
                        ""
                    };
                    result = Err(self.transient_error(&format!("{why}{hint}")));
                }
            }
            NetworkEvent::Closed { conn, why } => {
                if Some(self.conns.take(&conn)?) == self.conn() {
                    result = Err(self.transient_error(&format!("the connection has ended ({why})")));
                }
            }
            NetworkEvent::Bytes { conn, bytes } if self.conn() == Some(conn) => {
                self.until = clock + IDLE_TIMEOUT;
                self.received.extend_from_slice(bytes);
                result = self.receive(&mut events);
            }
            NetworkEvent::Bytes { conn, .. } | NetworkEvent::Drained { conn }
                if self.conns.contains(&conn) => {}
            _ => return None,
        }
        events.extend(result.err().map(|problem| self.give_up(problem, clock)));
        Some(events)
    }

    fn receive(&mut self, events: &mut Vec<ConnectionEvent>) -> Result<(), Problem> {
        while let Some(operation) =
            protocol::take(&mut self.received).map_err(|error| self.transient_error(&error.0))?
        {
            match (operation, self.stage) {
                (Operation::Info(info), Stage::AwaitingInfo(conn)) => {
                    self.log_in(&info)?;
                    self.stage = Stage::LoggingIn(conn);
                }
                (Operation::Pong, Stage::LoggingIn(conn)) => {
                    self.stage = Stage::Open(conn);
                    events.push(ConnectionEvent::Opened { server_id: self.server_id.take() });
                }
                // In lame duck mode, a server has already stopped its JetStream but keeps its clients for a
                // while.
                (Operation::Info(info), _) if info["ldm"] == true => {
                    return Err(self.transient_error("it is shutting down"));
                }
                (Operation::Error(text), _) if text.contains(api::PURGE) => {
                    events.push(ConnectionEvent::PurgeDenied(text));
                }
                (Operation::Error(text), _) if text.contains(api::UPDATE) => {
                    events.push(ConnectionEvent::UpdateDenied(text));
                }
                (Operation::Ping, _) => self.send("PONG\r\n"),
                // An authorization or permissions violation does not clear by itself.
                (Operation::Error(text), _) if text.contains("Violation") => {
                    return Err(self.permanent_error(&text));
                }
                (Operation::Error(text), _) => return Err(self.transient_error(&text)),
                (Operation::Message(message), Stage::Open(_)) if message.subscription == REPLIES => {
                    let request = message.subject.rsplit('.').next().and_then(|number| number.parse().ok());
                    events.extend(request.map(|request| ConnectionEvent::Reply(request, message)));
                }
                (Operation::Message(message), Stage::Open(_)) => {
                    events.push(ConnectionEvent::Message(message));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn log_in(&mut self, info: &Value) -> Result<(), Problem> {
        let (tls, version) = (self.servers[self.current].tls, info["version"].as_str().unwrap_or_default());
        if info["tls_required"] == true && !tls {
            return Err(self.permanent_error("it requires TLS: use tls://"));
        }
        if self.needs_sync && !can_sync(version) {
            return Err(self.permanent_error(&format!(
                "version {} acknowledges messages before they are on disk: use 2.10.23 or later, or accept the risk with \"sync\": false",
                version.escape_debug()
            )));
        }
        let payload_bytes_max = info["max_payload"].as_u64().and_then(|bytes| usize::try_from(bytes).ok());
        self.payload_bytes_max =
            payload_bytes_max.filter(|bytes| *bytes >= PAYLOAD_BYTES_MIN).ok_or_else(|| {
                self.permanent_error(&format!("its `max_payload` is below {PAYLOAD_BYTES_MIN}"))
            })?;
        self.server_id = info["server_id"].as_str().filter(|_| info["jetstream"] == true).map(str::to_owned);
        // Request protocol version 1. Otherwise the server sends no further `INFO` messages, such as the
        // notice that it is shutting down (lame duck mode).
        let mut options = json!({
            "name": self.name, "lang": "rust", "version": env!("CARGO_PKG_VERSION"), "protocol": 1,
            "verbose": false, "pedantic": false, "tls_required": tls, "headers": true, "no_responders": true,
        });
        self.login.add_to(&mut options, info["nonce"].as_str().unwrap_or_default());
        self.send(format!("CONNECT {options}\r\nSUB {}.reply.* {REPLIES}\r\nPING\r\n", self.inbox));
        Ok(())
    }

    fn give_up(&mut self, problem: Problem, clock: Time) -> ConnectionEvent {
        self.close(clock);
        if matches!(problem, Problem::Permanent(_)) {
            self.until = clock + 5 * DIAL_BACKOFF;
        }
        ConnectionEvent::Closed(problem)
    }

    fn transient_error(&self, why: &str) -> Problem {
        Problem::Transient(format!("cannot reach {}: {why}", self.servers[self.current]))
    }

    fn permanent_error(&self, why: &str) -> Problem {
        Problem::Permanent(format!("cannot use {}: {why}", self.servers[self.current]))
    }

    fn conn(&self) -> Option<Conn> {
        match self.stage {
            Stage::Closed | Stage::Dialling => None,
            Stage::AwaitingInfo(conn) | Stage::LoggingIn(conn) | Stage::Open(conn) => Some(conn),
        }
    }

    fn send(&mut self, bytes: impl Into<bytes::Bytes>) {
        if let Some(conn) = self.conn() {
            self.requests.push_back(NetworkRequest::Frames { conn, bytes: bytes.into() });
        }
    }
}

/// The ID of the subscription that receives all replies.
const REPLIES: u64 = 1;
const DIAL_BACKOFF: Duration = Duration::from_millis(200);
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);
