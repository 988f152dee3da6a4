//! A blocking chat client for ovid's own tools. It reconnects when servers fail.
//!
//! The protocol logic is in the sans-io [`Client`]. [`BlockingClient`] adds the socket: it connects, reads
//! and writes when the `Client` asks it to, and returns the `Client`'s events. [`Line`] is a plain connection
//! that only handles framing, for load generators that implement the protocol themselves.
//!
//! This module may use sockets and a clock, but must not depend on the tools that are built on it.

#![expect(clippy::disallowed_methods, reason = "a client of real servers needs the real time")]

mod line;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use log::debug;
use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_server::reactor::Trust;

pub use self::line::{Line, user_route};
use crate::proto::Route;
pub(crate) use crate::service::client::{
    Answer, Client, ClientEvent, ClientOptions, ClientOutput, MessageLocation, Recipient,
};

/// A client for one user of the chat. It looks for a server whenever it loses its connection.
#[derive(Debug)]
pub(crate) struct BlockingClient {
    client: Client,
    begun: Instant,
    /// The timeout for a new connection.
    dial: Duration,
    /// The open connection, with the number that the `Client` gave to the connection attempt.
    line: Option<(u64, Line)>,
    events: VecDeque<ClientEvent>,
    trust: Option<Trust>,
}

impl BlockingClient {
    /// Creates a client, which does not connect until the caller asks for an event. `rng` must have a
    /// different seed for each client, because the ID of the client instance is drawn from it.
    pub(crate) fn new(options: ClientOptions, rng: Rng) -> Self {
        let dial = options.dial;
        let mut client = Client::new(options, rng);
        client.connect(Time::ZERO, &[]);
        Self { client, begun: Instant::now(), dial, line: None, events: VecDeque::new(), trust: None }
    }

    /// Enables TLS, accepting only servers that `trust` verifies. Must be called before any other method.
    #[must_use]
    pub(crate) fn trusting(mut self, trust: Trust) -> Self {
        self.trust = Some(trust);
        self
    }

    /// Reconnects to one of `servers`, or to any known server if the list is empty.
    pub(crate) fn connect(&mut self, servers: &[SocketAddr]) {
        let now = self.now();
        self.client.connect(now, servers);
        self.carry_out();
    }

    /// Disconnects, and stays disconnected until [`BlockingClient::connect`].
    pub(crate) fn disconnect(&mut self) {
        let now = self.now();
        self.client.disconnect(now);
        self.carry_out();
    }

    /// Sends a message, or queues it until the client is connected. Returns a ticket, the number by which
    /// later events refer to the message.
    pub(crate) fn send(&mut self, to: Recipient, text: impl Into<String>) -> u64 {
        let now = self.now();
        let ticket = self.client.send(now, to, text);
        self.carry_out();
        ticket
    }

    /// Marks everything up to `location` as read. Only needed if the client does not acknowledge messages
    /// automatically.
    pub(crate) fn acknowledge(&mut self, location: &MessageLocation) {
        let now = self.now();
        self.client.acknowledge(now, location);
        self.carry_out();
    }

    /// Sends a request other than a chat message. Returns the request number, which the response will carry.
    /// If the client is not connected, the response is an error.
    pub(crate) fn ask(&mut self, route: Route) -> u64 {
        let now = self.now();
        let request = self.client.ask(now, route);
        self.carry_out();
        request
    }

    /// The current state of the client.
    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// The next queued event, without waiting.
    pub(crate) fn next_queued(&mut self) -> Option<ClientEvent> {
        self.events.pop_front()
    }

    /// Waits for the next event. Returns `None` after `timeout`.
    pub(crate) fn next(&mut self, timeout: Duration) -> Option<ClientEvent> {
        let until = Instant::now() + timeout;
        loop {
            self.carry_out();
            if let Some(event) = self.next_queued() {
                return Some(event);
            }
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return None;
            }
            self.turn(left);
        }
    }

    /// Waits up to `timeout` for one input, and passes it to the client.
    fn turn(&mut self, timeout: Duration) {
        let now = self.now();
        let due = self.client.deadline().map(|deadline| deadline.since(now));
        if due.is_some_and(|due| due.is_zero()) {
            return self.client.timeout(now);
        }
        let timeout = due.map_or(timeout, |due| due.min(timeout));
        let Some((dial, line)) = &mut self.line else { return thread::sleep(timeout) };
        let (dial, received) = (*dial, line.receive_frame(timeout));
        let now = self.now();
        match received {
            Ok(Some(frame)) => self.client.frames(now, dial, [frame.as_slice()].into_iter()),
            Ok(None) => {}
            Err(error) => self.on_connection_lost(dial, &error),
        }
    }

    /// Carries out the outputs of the client until there are none left.
    fn carry_out(&mut self) {
        loop {
            let outputs: Vec<ClientOutput> = self.client.take_outputs().collect();
            if outputs.is_empty() {
                return;
            }
            for output in outputs {
                match output {
                    ClientOutput::Dial { dial, to } => self.dial(dial, to),
                    ClientOutput::Frames { dial, bytes } => self.write(dial, &bytes),
                    ClientOutput::HangUp { dial } => drop(self.line.take_if(|(held, _)| *held == dial)),
                    ClientOutput::Event(event) => self.events.push_back(event),
                }
            }
        }
    }

    fn dial(&mut self, dial: u64, to: SocketAddr) {
        self.line = None;
        match Line::connect(to, self.dial, self.trust.as_ref()) {
            Ok(line) => {
                if self.client.opened(self.now(), dial) {
                    self.line = Some((dial, line));
                }
            }
            Err(error) => {
                debug!("chat client: no connection to={to} why={error:#}");
                self.client.unreachable(self.now(), dial);
            }
        }
    }

    fn write(&mut self, dial: u64, frames: &[u8]) {
        let Some((held, line)) = &mut self.line else { return };
        if *held == dial
            && let Err(error) = line.write(frames)
        {
            self.on_connection_lost(dial, &error);
        }
    }

    fn on_connection_lost(&mut self, dial: u64, why: &anyhow::Error) {
        debug!("chat client: the connection is lost why={why:#}");
        self.line = None;
        self.client.closed(self.now(), dial);
    }

    fn now(&self) -> Time {
        Time::since_start(self.begun.elapsed())
    }
}
