//! A sans-io chat client: sends and receives messages as one user, and fails over between servers.
//!
//! **Problem.** A user's messages must be accepted exactly once and in order, and other users' messages must
//! be delivered the same way, even though servers crash, connections break and responses are lost.
//!
//! **State.** The client holds its unanswered messages, numbered without gaps within this *client instance*;
//! its progress in each conversation of each cluster; the known servers; and a connection to one of them.
//!
//! **How it works.** The client first logs in with the password, and later with the token that it received.
//! It keeps a window of messages in flight. After a reconnect, or when the server asks for it, the client
//! retransmits from the first unanswered message. Servers deduplicate by message number. The client drops
//! incoming messages that it has already received, even if it first received them from another cluster. It
//! pings a silent server, and fails over to the next one immediately if there is still no response. Once all
//! servers have failed, it backs off exponentially between rounds.
//!
//! **How to drive it.** The client performs no I/O. Its *host* (the code that owns the socket) reports each
//! event (`opened`, `frames`, `closed`, `unreachable`, `timeout`, or a call from the application) and then
//! carries out the outputs ([`Client::take_outputs`]). A connection is identified by its *dial* number, which
//! counts connection attempts. At most one connection is in use at a time, and events from the others are
//! ignored.
//!
//! **Invariants.**
//! - Each sent message is reported exactly once, as accepted or refused, unless it is still in flight when
//!   the client stops.
//! - A conversation's messages are reported in order and exactly once, whichever clusters deliver them.
//! - A message is acknowledged to a server only after it has been reported to the application.

mod link;
mod places;
mod responses;
mod send_queue;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::Secret;
use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

use self::link::Link;
pub(crate) use self::places::MessageLocation;
use self::places::Places;
pub(crate) use self::responses::error;
use self::send_queue::SendQueue;
use super::settings::PAYLOAD_BYTES_LIMIT;
use super::{ClientInstance, Place, Sequence};
use crate::proto::{ErrorCode, Message, Route, conversations, put_frame};

/// Options of a client.
#[derive(Clone, Debug)]
pub(crate) struct ClientOptions {
    /// The user's name.
    pub name: String,
    /// The user's password.
    pub password: Secret,
    /// Whether to register the user if the name is free.
    pub register: bool,
    /// The first servers to try.
    pub servers: Vec<SocketAddr>,
    /// Whether to receive messages that the same user sends from other clients.
    pub echo: bool,
    /// Whether a message is marked as read as soon as it is reported to the program. Otherwise the program
    /// must call [`Client::acknowledge`].
    pub acknowledges: bool,
    /// The maximum number of messages in flight. Servers also enforce their own limit.
    pub window: usize,
    /// How long a server may be silent before it is pinged. If the ping goes unanswered for the same time,
    /// the client fails over.
    pub silence: Duration,
    /// The timeout for a connection attempt.
    pub dial: Duration,
    /// The timeout for a log-in by password. For a log-in by token, the timeout is a third of this.
    pub log_in: Duration,
}

impl ClientOptions {
    /// The default options, with which the client detects a dead server within 1.2 s.
    pub(crate) fn new(name: impl Into<String>, password: impl Into<Bytes>, servers: Vec<SocketAddr>) -> Self {
        Self {
            name: name.into(),
            password: Secret(password.into()),
            register: false,
            servers,
            echo: false,
            acknowledges: true,
            window: 1024,
            silence: Duration::from_millis(600),
            dial: Duration::from_millis(500),
            log_in: Duration::from_secs(5),
        }
    }
}

/// An output for the client's host to carry out.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ClientOutput {
    /// Connect to a server. `dial` identifies the connection from then on.
    Dial { dial: u64, to: SocketAddr },
    /// Send frames. `bytes` includes the length prefixes.
    Frames { dial: u64, bytes: Bytes },
    /// Close a connection. Its later events are ignored.
    HangUp { dial: u64 },
    /// An event for the program that uses the client.
    Event(ClientEvent),
}

/// An event for the program that uses a client.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ClientEvent {
    /// The client is logged in.
    LoggedIn { server: SocketAddr },
    /// The connection is lost. The client looks for another server.
    Disconnected,
    /// The servers rejected the name or the password. The client does not retry automatically.
    LogInFailed { why: String },
    /// A message was accepted.
    Accepted {
        /// The ticket that [`Client::send`] returned.
        ticket: u64,
        /// The message's position, or `None` if the response that carried it was lost.
        place: Option<Place>,
    },
    /// A message was refused, and is not sent again.
    Refused {
        ticket: u64,
        /// The reason. With [`ErrorCode::ClientForgotten`] it is unknown whether the message was accepted.
        code: ErrorCode,
        /// The reason as text.
        why: String,
    },
    /// A message has arrived.
    Message {
        /// The message's position.
        location: MessageLocation,
        message: Box<Message>,
    },
    /// Another user has read up to a message.
    ReadBy {
        user: String,
        /// The last message read.
        upto: Place,
    },
    /// A user came online or went offline.
    Presence { user: String, online: bool },
    /// The response to a request.
    Answer {
        /// The number that [`Client::ask`] returned.
        request: u64,
        answer: Answer,
    },
}

/// The response to a request.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Answer {
    /// The request succeeded.
    Done,
    /// The request failed. With [`ErrorCode::Unknown`] it may have succeeded.
    Failed {
        code: ErrorCode,
        /// The reason as text.
        why: String,
    },
    /// A part of a conversation's history.
    History {
        /// The messages, oldest first. Fetching them does not advance the client's progress in the
        /// conversation.
        messages: Vec<Message>,
        /// Set if there are older messages. To fetch them, request the history before this sequence number.
        before: Option<Sequence>,
    },
    /// Users, and whether each is online.
    Presence(Vec<(String, bool)>),
    /// The user's conversations.
    Conversations(Vec<conversations::Entry>),
}

/// The recipient of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Recipient {
    /// A user, by name.
    User(String),
    /// A group, by name.
    Group(String),
}

#[derive(Debug)]
pub(crate) struct Client {
    options: ClientOptions,
    rng: Rng,
    now: Time,
    link: Link,
    /// The number of the latest dial.
    dials: u64,
    servers: Vec<SocketAddr>,
    /// The index of the server that is tried next.
    next_server: usize,
    /// The number of servers tried in this round. `rounds` counts the completed rounds since the last log-in.
    tries: usize,
    rounds: u32,
    /// The token from the last log-in.
    token: Option<Bytes>,
    /// Whether the next log-in registers the user.
    must_register: bool,
    /// The start of the last token, which identifies the account.
    account: Option<[u8; 8]>,
    instance: ClientInstance,
    send_queue: SendQueue,
    /// The messages received and read so far.
    places: Places,
    /// The time at which the next acknowledgements are due.
    acknowledge_at: Option<Time>,
    /// Maps the `Route::id` of each pending request to its request number. Chat messages are tracked in
    /// `send_queue` instead.
    pending_requests: SortedMap<i64, u64>,
    requests: u64,
    /// Frames to send once the current input has been handled.
    frames: Vec<u8>,
    outputs: VecDeque<ClientOutput>,
}

impl Client {
    /// Creates a disconnected client; call [`Client::connect`] next. `rng` must have a different seed for
    /// each client, because the id of the client instance is drawn from it.
    pub(crate) fn new(options: ClientOptions, mut rng: Rng) -> Self {
        let instance = ClientInstance(rng.bytes());
        let (servers, must_register) = (options.servers.clone(), options.register);
        let send_queue = SendQueue::new(options.window);
        Self {
            options,
            rng,
            now: Time::ZERO,
            link: Link::Disconnected,
            dials: 0,
            servers,
            next_server: 0,
            tries: 0,
            rounds: 0,
            token: None,
            must_register,
            account: None,
            instance,
            send_queue,
            places: Places::default(),
            acknowledge_at: None,
            pending_requests: SortedMap::new(),
            requests: 0,
            frames: Vec::new(),
            outputs: VecDeque::new(),
        }
    }

    /// Sends a message as soon as the window allows. Returns the ticket by which events refer to it.
    pub(crate) fn send(&mut self, now: Time, to: Recipient, payload: impl Into<String>) -> u64 {
        self.now = now;
        let payload = payload.into();
        if payload.len() > PAYLOAD_BYTES_LIMIT {
            // Reject the message locally, since every server would reject it too. A server might do so by
            // closing the connection, which would cause endless retransmission.
            let (ticket, code) = (self.send_queue.ticket(), ErrorCode::TooLong);
            let why = format!("a message is limited to {PAYLOAD_BYTES_LIMIT} bytes");
            self.emit(ClientEvent::Refused { ticket, code, why });
            return ticket;
        }
        let ticket = self.send_queue.add(to, payload);
        self.pump();
        self.flush();
        ticket
    }

    /// Marks everything up to this message as read. If the client has since moved to another cluster, the
    /// original cluster is notified when the client returns to it.
    pub(crate) fn acknowledge(&mut self, now: Time, location: &MessageLocation) {
        self.now = now;
        self.mark_read(location);
        self.flush();
    }

    /// Sends any `Route` as a request, and fills in its id. Returns the request number, which the response
    /// will carry. If there is no connection or it breaks, the response is [`Answer::Failed`].
    pub(crate) fn ask(&mut self, now: Time, mut route: Route) -> u64 {
        self.now = now;
        self.requests += 1;
        let request = self.requests;
        if matches!(self.link, Link::LoggedIn { .. }) {
            // Use a negative id, because positive ids belong to messages.
            route.id = -i64::try_from(request).unwrap_or(i64::MAX);
            self.pending_requests.insert(route.id, request);
            self.put(&route);
        } else {
            self.fail_request(request, "there is no connection");
        }
        self.flush();
        request
    }

    /// The number of messages that have no response yet.
    pub(crate) fn waiting(&self) -> usize {
        self.send_queue.len()
    }

    /// Whether the client is logged in.
    pub(crate) fn is_logged_in(&self) -> bool {
        matches!(self.link, Link::LoggedIn { .. })
    }

    /// Takes the outputs since the last call, in order.
    pub(crate) fn take_outputs(&mut self) -> impl Iterator<Item = ClientOutput> {
        self.outputs.drain(..)
    }

    /// The time at which [`Client::timeout`] has to be called next.
    pub(crate) fn deadline(&self) -> Option<Time> {
        let retry_at = if self.is_logged_in() { self.send_queue.retry_at() } else { None };
        let acknowledge_at = if self.is_logged_in() { self.acknowledge_at } else { None };
        [self.link.deadline(&self.options), retry_at, acknowledge_at].into_iter().flatten().min()
    }

    /// Handles expired timers. Early and repeated calls are harmless.
    pub(crate) fn timeout(&mut self, now: Time) {
        self.now = now;
        self.link_timeout();
        if self.is_logged_in() {
            self.pump();
            if self.acknowledge_at.is_some_and(|at| at <= now) {
                self.acknowledge_all();
            }
        }
        self.flush();
    }

    fn emit(&mut self, event: ClientEvent) {
        self.outputs.push_back(ClientOutput::Event(event));
    }

    fn fail_request(&mut self, request: u64, why: &str) {
        let answer = Answer::Failed { code: ErrorCode::Unknown, why: why.to_owned() };
        self.emit(ClientEvent::Answer { request, answer });
    }

    /// Queues a frame, to be sent once the current input has been handled.
    fn put(&mut self, route: &Route) {
        put_frame(route, &mut self.frames);
    }

    /// Sends as many messages as the window allows.
    fn pump(&mut self) {
        if self.is_logged_in() {
            self.send_queue.pump(self.now, &self.options.name, &mut self.frames);
        }
    }

    /// Outputs the queued frames. Called at the end of every input.
    fn flush(&mut self) {
        if let (Some(dial), false) = (self.link.dial(), self.frames.is_empty()) {
            let bytes = Bytes::from(std::mem::take(&mut self.frames));
            self.outputs.push_back(ClientOutput::Frames { dial, bytes });
        }
        self.frames.clear();
    }
}
