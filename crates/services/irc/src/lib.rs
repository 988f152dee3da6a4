//! An IRC front end for chat services: RFC 1459 and 2812, plus the IRCv3 extensions that current clients
//! expect.
//!
//! **What it does.** The front end consumes bytes from clients and produces bytes for them. Commands become
//! [`Request`]s to a [`Service`], which owns the users, channels and messages, and the service's [`Event`]s
//! become lines. The front end knows nothing else about the service. [`IrcServer`] runs an in-memory service,
//! while `ovid chat` and `ovid herd` provide their own.
//!
//! **Invariants.**
//! - A client's commands take effect, and are answered, in the order in which it sent them. The reply to a
//!   `PING` therefore confirms that all earlier commands are done.
//! - User-supplied text and names cannot inject another line or parameter ([`Reply`](self::wire::Reply)).
//! - All state that a client can create on the server is bounded. At a limit, the client gets an error or is
//!   disconnected.
//!
//! **Sources.** RFC 2812, modern.ircdocs.horse and ircv3.net. Where they differ, the test suite
//! `progval/irctest` is authoritative.

mod caps;
mod client;
mod commands;
mod events;
mod extensions;
mod history;
mod limits;
mod negotiation;
mod network;
mod page;
mod people;
mod queries;
mod registration;
mod request;
mod server;
mod service;
#[cfg(test)]
mod tests;
pub mod web_client;
mod websocket;
pub mod wire;

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::budget::Budget;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::wire::Cut;
use ovid_agent::{Conn, DRAINED_BYTES};

pub use self::caps::Cap;
use self::client::Client;
pub(crate) use self::commands::is_channel;
pub use self::extensions::{Delivery, ExportPart, OUTCOME_UNKNOWN, Overview, POSTED_BEFORE, Registration};
pub use self::page::PAGE_BYTES_MAX;
use self::queries::Counts;
pub use self::registration::is_nick;
pub use self::request::Request;
pub use self::server::IrcServer;
pub use self::service::{
    Accounts, Admission, Channel, Entry, Event, Events, HistoryRequest, Kind, Member, ModeChange, Moment,
    Part, Person, Place, Progress, Rules, Said, Service, Stamp, Tags, Topic, WEB_CLIENTS_FROM,
};
pub(crate) use self::service::{Forwarded, Receivers};
use self::websocket::{WebSocket, WebSocketEvent};
use self::wire::{Line, LineError, fold};

/// The IRC connections of one server.
#[derive(Debug, Default)]
pub struct Irc {
    clients: SortedMap<Conn, Client>,
    /// The clients that may have output to flush.
    touched: SortedSet<Conn>,
    /// The current number of registered users. `most` is the peak.
    users: usize,
    most: usize,
    check_at: Option<Time>,
    /// Events and results to forward to web clients.
    forwarded: Vec<Forwarded>,
    /// Paces the [`QUERIES`] of all clients.
    queries: Budget<Conn>,
}

/// Bytes to send to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Output {
    pub conn: Conn,
    pub bytes: Bytes,
    /// Whether to close the connection afterwards.
    pub hang_up: bool,
}

impl Irc {
    /// Handles a new connection.
    pub fn opened(&mut self, at: Moment, conn: Conn, peer: SocketAddr) {
        self.clients.insert(conn, Client::new(conn, peer, at.now));
        self.check_at.get_or_insert(at.now + CHECK_INTERVAL);
    }

    /// Handles bytes received from a client.
    pub fn received(&mut self, at: Moment, conn: Conn, mut bytes: &[u8], service: &mut dyn Service) {
        let Some(client) = self.clients.get_mut(&conn) else { return };
        client.heard_at = at.now;
        client.pinged_at = None;
        self.touched.insert(conn);
        if let Some(web) = client.web.as_mut().filter(|web| web.is_open()) {
            for event in web.read(bytes, &mut client.out) {
                match event {
                    WebSocketEvent::Line(line) => client.hold(line),
                    WebSocketEvent::Closed => client.close("The connection is closed"),
                }
            }
            return self.advance(at, conn, service);
        }
        let any_page = service.rules().any_page;
        let mut cutter = std::mem::replace(&mut client.cutter, ovid_agent::wire::LineCutter::strict(0));
        while let Some(cut) = cutter.cut(&mut bytes) {
            match cut {
                Cut::Lines(lines) => {
                    for line in lines.split_inclusive(|byte| *byte == b'\n') {
                        let line = line.strip_suffix(b"\n").unwrap_or(line);
                        client.take_line(line.strip_suffix(b"\r").unwrap_or(line), any_page);
                    }
                }
                // Queue an overlong placeholder line instead of reporting the error now, so that the error
                // follows the replies to earlier lines.
                Cut::TooLong => client.hold(vec![b'x'; wire::LINE_BYTES_MAX + 1]),
            }
        }
        client.cutter = cutter;
        self.advance(at, conn, service);
    }

    /// Resumes a client's commands after its output has drained.
    pub fn drained(&mut self, at: Moment, conn: Conn, service: &mut dyn Service) {
        if let Some(client) = self.clients.get_mut(&conn) {
            client.sent_bytes = 0;
        }
        self.advance(at, conn, service);
    }

    /// Whether the client's pending output is large enough to trigger a `Drained` event, which the server
    /// sends once the output has been written to the socket.
    pub fn is_draining(&self, conn: Conn) -> bool {
        self.clients.get(&conn).is_some_and(|client| client.sent_bytes + client.out.len() >= DRAINED_BYTES)
    }

    /// Discards the queries of a client whose connection has closed, and runs the commands behind them.
    pub fn skip_queries(&mut self, at: Moment, conn: Conn, service: &mut dyn Service) {
        let Some(client) = self.clients.get_mut(&conn) else { return };
        client.lines.retain(|line| !is_query(line));
        client.lines_bytes = client.lines.iter().map(|line| line.len() + LINE_OVERHEAD_BYTES).sum();
        // The earlier output will never drain.
        if self.queries.is_waiting(conn) || client.waits {
            client.sent_bytes = 0;
        }
        self.advance(at, conn, service);
    }

    /// Handles a closed connection.
    pub fn closed(&mut self, at: Moment, conn: Conn, service: &mut dyn Service) {
        self.skip_queries(at, conn, service);
        if let Some(client) = self.clients.get_mut(&conn) {
            client.closing.get_or_insert_with(|| "The connection was closed".to_owned());
            self.remove(at, conn, service);
        }
    }

    /// Sends `why` to a client and closes its connection.
    pub fn hang_up(&mut self, conn: Conn, why: &str) {
        if conn >= WEB_CLIENTS_FROM {
            return self.forwarded.push(Forwarded::HangUp(conn, why.to_owned()));
        }
        if let Some(client) = self.clients.get_mut(&conn) {
            client.close(why);
            self.touched.insert(conn);
        }
    }

    /// Removes a closing client and notifies the service.
    fn remove(&mut self, at: Moment, conn: Conn, service: &mut dyn Service) {
        let Some(client) = self.clients.remove(&conn) else { return };
        self.users -= usize::from(client.entered());
        let why = client.closing.as_deref().unwrap_or_default();
        let mut events = Events::default();
        service.left(at, conn, why, &mut events);
        self.deliver(at, events, service);
    }

    /// Delivers events that are not the result of a request.
    pub fn deliver(&mut self, at: Moment, events: Events, service: &mut dyn Service) {
        self.show(at, None, events, service);
    }

    /// Delivers a part of the response to an IRC client's request, which stays pending.
    pub fn answer_partly(&mut self, at: Moment, conn: Conn, events: Events, service: &mut dyn Service) {
        self.show(at, Some(conn), events, service);
    }

    /// Completes a request for which the service returned [`Progress::Later`].
    pub fn finish(&mut self, at: Moment, conn: Conn, events: Events, service: &mut dyn Service) {
        if conn >= WEB_CLIENTS_FROM {
            return self.forwarded.push(Forwarded::Finished(conn, events));
        }
        self.show(at, Some(conn), events, service);
        if let Some(client) = self.clients.get_mut(&conn) {
            client.waits = false;
        }
        self.advance(at, conn, service);
    }

    /// Takes the events and results that must be forwarded to web clients.
    pub(crate) fn take_forwarded(&mut self) -> Vec<Forwarded> {
        std::mem::take(&mut self.forwarded)
    }

    /// Whether the service is still executing a request of this client.
    pub fn waits(&self, conn: Conn) -> bool {
        self.clients.get(&conn).is_some_and(|client| client.waits)
    }

    /// Whether `conn` is a client whose connection is not closing.
    pub fn serves(&self, conn: Conn) -> bool {
        self.clients.get(&conn).is_some_and(|client| client.closing.is_none())
    }

    pub fn len(&self) -> usize {
        self.clients.len()
    }

    pub fn is_empty(&self) -> bool {
        self.clients.is_empty()
    }

    pub fn deadline(&self) -> Option<Time> {
        self.queries.deadline().or(self.check_at)
    }

    /// Pings idle clients, and disconnects clients that do not respond or do not register in time.
    pub fn timeout(&mut self, at: Moment, rules: &Rules) {
        self.queries.renew();
        if self.check_at.is_none_or(|check_at| at.now < check_at) {
            return;
        }
        let mut gone = Vec::new();
        for (conn, client) in &mut self.clients {
            let silent = at.now.since(client.pinged_at.unwrap_or(client.heard_at));
            if !client.entered() && at.now.since(client.opened_at) >= REGISTRATION_TIMEOUT && !client.waits {
                gone.push((*conn, "Registration timed out"));
            } else if client.pinged_at.is_some() && silent >= PING_TIMEOUT {
                gone.push((*conn, "Ping timeout"));
            } else if client.pinged_at.is_none() && client.entered() && silent >= IDLE_BEFORE_PING {
                client.pinged_at = Some(at.now);
                client.write(&wire::Reply::new("", "PING").text(&rules.server));
                self.touched.insert(*conn);
            }
        }
        for (conn, why) in gone {
            self.hang_up(conn, why);
        }
        self.check_at = (!self.clients.is_empty()).then_some(at.now + CHECK_INTERVAL);
    }

    /// Continues with the clients whose queries have waited for this turn.
    fn resume(&mut self, at: Moment, service: &mut dyn Service) {
        while let Some(conn) = self.queries.resume() {
            self.advance(at, conn, service);
        }
    }

    /// Takes the bytes to send.
    pub fn take_output(&mut self, at: Moment, service: &mut dyn Service) -> Vec<Output> {
        self.resume(at, service);
        let mut outputs = Vec::new();
        // Removing a client creates output for other clients, so loop until all output is collected.
        while let Some(conn) = self.touched.pop_first() {
            let Some(client) = self.clients.get_mut(&conn) else { continue };
            if service.rules().confirms {
                client.request_confirmation(service.rules());
            }
            if client.sent_bytes + client.out.len() > OUT_BYTES_MAX {
                client.close("Send queue exceeded");
            }
            let (bytes, hang_up) = (std::mem::take(&mut client.out), client.closing.is_some());
            client.sent_bytes += bytes.len();
            if !bytes.is_empty() || hang_up {
                outputs.push(Output { conn, bytes: bytes.into(), hang_up });
            }
            if hang_up {
                self.remove(at, conn, service);
            }
        }
        outputs
    }

    /// Runs a client's queued commands until the service defers a request.
    fn advance(&mut self, at: Moment, conn: Conn, service: &mut dyn Service) {
        self.touched.insert(conn);
        loop {
            let Some(client) = self.clients.get_mut(&conn).filter(|client| client.closing.is_none()) else {
                return;
            };
            if client.waits {
                return;
            }
            if let Some(request) = client.requests.pop_front() {
                let mut events = Events::default();
                client.waits = service.request(at, conn, request, &mut events) == Progress::Later;
                self.show(at, Some(conn), events, service);
                continue;
            }
            client.end_response(service.rules());
            client.try_to_register(service.rules());
            if !client.requests.is_empty() {
                client.begin_response(None);
                continue;
            }
            // Back-pressure: pause until the client has read the earlier replies.
            if client.sent_bytes + client.out.len() >= DRAINED_BYTES {
                return;
            }
            if self.queries.is_spent()
                && client.lines.front().is_some_and(|line| is_query(line))
                && self.queries.defers(conn)
            {
                return;
            }
            let Some(line) = client.lines.pop_front() else { return };
            client.lines_bytes -= line.len() + LINE_OVERHEAD_BYTES;
            self.line(at, conn, &line, service);
        }
    }

    fn line(&mut self, at: Moment, conn: Conn, line: &[u8], service: &mut dyn Service) {
        let line = match Line::parse(line) {
            Ok(line) => line,
            Err(LineError::Empty) => return,
            Err(error) => {
                let (Some(client), rules) = (self.clients.get_mut(&conn), service.rules()) else { return };
                client.begin_response(None);
                return match error {
                    LineError::NotUtf8 => client.fail(rules, "*", "INVALID_UTF8", &[], &error.to_string()),
                    _ => client.numeric(rules, 417, &[], &error.to_string()),
                };
            }
        };
        if QUERIES.contains(&&*line.command) {
            self.queries.spend(at.now, QUERY_COST);
        }
        let unknown = self.clients.len() - self.users;
        let Some(client) = self.clients.get_mut(&conn) else { return };
        client.begin_response(line.tag("label"));
        match line.command.as_str() {
            "QUIT" => {
                let why = line.params.first().copied().unwrap_or_default();
                let why = if why.is_empty() { "Quit".to_owned() } else { format!("Quit: {why}") };
                client.close(&why);
            }
            "LUSERS" if client.entered() => {
                let channels = service.channels(conn).len();
                let counts = Counts { unknown, users: self.users, most: self.most, channels };
                client.count_users(service.rules(), counts);
            }
            "PONG"
                if client
                    .pending_confirmation
                    .as_ref()
                    .is_some_and(|(token, _)| line.params.contains(&token.as_str())) =>
            {
                if let Some((_, ids)) = client.pending_confirmation.take() {
                    client.requests.push_back(Request::Arrived { ids });
                }
            }
            _ => client.command(at, &line, service),
        }
    }

    /// Delivers events to their recipients. `requester` is the client whose request caused them.
    fn show(&mut self, at: Moment, requester: Option<Conn>, events: Events, service: &mut dyn Service) {
        let mut forwarded = Events::default();
        for (receivers, event) in events.0 {
            let receivers = match receivers {
                Receivers::Some(receivers) => receivers,
                Receivers::Requester => {
                    let Some(client) = requester.and_then(|conn| self.clients.get_mut(&conn)) else {
                        continue;
                    };
                    client.event(at, &event, true, service);
                    self.touched.insert(client.conn);
                    if let Event::Entered(_) = event {
                        self.users += 1;
                        self.most = self.most.max(self.users);
                    }
                    continue;
                }
            };
            let on_pages = receivers.iter().copied().filter(|conn| *conn >= WEB_CLIENTS_FROM);
            let on_pages: Vec<Conn> = on_pages.collect();
            if !on_pages.is_empty() {
                forwarded.send(on_pages, event.clone());
            }
            for conn in &receivers {
                let Some(client) = self.clients.get_mut(conn) else { continue };
                // A delivered message is never part of the response to a command, even if a client sent the
                // message to itself.
                let belongs = Some(*conn) == requester && !matches!(event, Event::Said(_));
                let answers = std::mem::replace(&mut client.answers, belongs);
                client.event(at, &event, false, service);
                client.answers = answers;
                self.touched.insert(*conn);
            }
            self.show_to_monitors(at, &receivers, &event, service);
        }
        if !forwarded.is_empty() {
            self.forwarded.push(Forwarded::Events(forwarded));
        }
    }

    /// Reports away, account and real name changes to the clients that monitor the user (`extended-monitor`).
    /// Skips the clients in `shown`, which already have the event.
    fn show_to_monitors(&mut self, at: Moment, shown: &[Conn], event: &Event, service: &dyn Service) {
        if service.rules().without.contains(&Cap::ExtendedMonitor) {
            return;
        }
        let (Event::Away(who) | Event::Account(who) | Event::Realname(who)) = event else { return };
        let nick = fold(&who.nick);
        for (conn, client) in &mut self.clients {
            let watches = !client.monitored.is_empty() && client.monitored.contains_key(&nick);
            if watches && client.caps.has(Cap::ExtendedMonitor) && !shown.contains(conn) {
                client.event(at, event, false, service);
                self.touched.insert(*conn);
            }
        }
    }
}

impl Client {
    /// Handles one complete line. On a WebSocket connection, the first lines are the HTTP upgrade request.
    fn take_line(&mut self, line: &[u8], any_page: bool) {
        if self.web.is_none() && self.is_silent() && self.lines.is_empty() && line.starts_with(b"GET /") {
            self.web = Some(WebSocket::new(self.peer.ip().to_canonical().is_loopback()));
            return;
        }
        let Some(web) = &mut self.web else {
            if !line.is_empty() {
                self.hold(line.to_vec());
            }
            return;
        };
        if !web.is_open() && !web.header(line, any_page, &mut self.out) {
            self.web = None;
            self.closing = Some("No WebSocket".to_owned());
        }
    }

    /// Queues a line for execution.
    fn hold(&mut self, line: Vec<u8>) {
        self.lines_bytes += line.len() + LINE_OVERHEAD_BYTES;
        if self.lines_bytes > LINES_BYTES_MAX {
            self.close("Receive queue exceeded");
        } else if self.closing.is_none() {
            self.lines.push_back(line);
        }
    }
}

fn is_query(line: &[u8]) -> bool {
    Line::parse(line).is_ok_and(|line| QUERIES.contains(&&*line.command))
}

/// The commands whose work can grow with the number of channels, users or messages.
const QUERIES: [&str; 6] = ["CHATHISTORY", "LIST", "LUSERS", "NAMES", "WHO", "WHOIS"];
/// The cost of a query, or of a page of a search, in a service at its limits.
const QUERY_COST: usize = 2500;
/// The maximum size of a client's queued lines.
const LINES_BYTES_MAX: usize = 1024 * 1024;
/// The memory overhead of a queued line.
const LINE_OVERHEAD_BYTES: usize = 64;
/// The maximum size of a client's pending output.
const OUT_BYTES_MAX: usize = 8 * 1024 * 1024;
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How long a client may be idle before it is pinged. It then has `PING_TIMEOUT` to respond.
const IDLE_BEFORE_PING: Duration = Duration::from_secs(120);
const PING_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a client may take to register.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(60);
