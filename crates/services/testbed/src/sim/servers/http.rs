//! Simulated HTTP between clients and agents. The simulated world takes the place of a real server's HTTP
//! layer: it validates requests, enforces limits, and sends the agents' responses.
//!
//! Each request has its own connection over the simulated streams, subject to all their faults. Requests and
//! responses are not in HTTP syntax. They are length-prefixed frames: a JSON head followed by the body.

use std::net::SocketAddr;
use std::rc::Rc;

use bytes::{BufMut, Bytes, BytesMut};
use ovid_agent::time::Time;
use ovid_agent::wire::LengthCutter;
use ovid_agent::{Exchange, HttpRequest, HttpResponse, HttpSettings};
use ovid_server::server::{ConnId, ListenerId};

use super::ends::{EndId, Phase, Purpose};
use super::event::{Event, TURN};
use super::happening::Seen;
use super::pipe::ReadResult;
use super::{ServerWorld, Visitor};

/// An open HTTP port.
#[derive(Debug)]
pub(super) struct HttpPort {
    pub(super) at: SocketAddr,
    pub(super) settings: Rc<HttpSettings>,
}

/// A connection at an HTTP port.
#[derive(Debug)]
pub(super) struct HttpConnection {
    listener: ListenerId,
    at: SocketAddr,
    settings: Rc<HttpSettings>,
    cutter: LengthCutter,
    /// The request's head, while its body has not yet arrived.
    head: Option<HttpRequest>,
    /// The request's id. It is cleared once the response is complete.
    exchange: Option<Exchange>,
    /// The deadline for starting the response.
    deadline: Option<Time>,
    /// Whether the response is complete. If so, the connection closes once the response has been sent.
    is_answered: bool,
}

/// The part of a response that a client has received so far.
#[derive(Debug)]
pub(super) struct Reply {
    cutter: LengthCutter,
    response: Option<HttpResponse>,
    body: BytesMut,
}

impl Default for Reply {
    fn default() -> Self {
        Self { cutter: LengthCutter::new(usize::MAX), response: None, body: BytesMut::new() }
    }
}

/// The client side of HTTP.
impl ServerWorld {
    /// Sends an HTTP request from a client on `machine` to an agent's port. Cancel it with
    /// [`ServerWorld::hang_up`].
    pub fn request(&mut self, machine: u16, to: SocketAddr, request: &HttpRequest) -> Visitor {
        let visitor = self.dial(machine, to);
        self.replies.insert(visitor, Reply::default());
        let mut headers = request.headers.clone();
        if request.header("host").is_none() {
            headers.push(("host".to_owned(), to.to_string()));
        }
        let head = serde_json::json!([request.method, request.path, request.query, headers]);
        let mut bytes = BytesMut::new();
        put_frame(&mut bytes, &[head.to_string().as_bytes()]);
        put_frame(&mut bytes, &[&request.body]);
        self.send(visitor, &bytes);
        visitor
    }

    /// The response received so far, or `None` if it has not started. The response is
    /// [open](HttpResponse::open) while more of the body may follow.
    pub fn response(&mut self, visitor: Visitor) -> Option<HttpResponse> {
        if !self.replies.contains_key(&visitor) {
            return None;
        }
        let bytes = self.take(visitor);
        let reply = self.replies.get_mut(&visitor)?;
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            for frame in reply.cutter.cut(&mut rest).ok()? {
                match &mut reply.response {
                    None => reply.response = response_of(frame),
                    Some(response) => {
                        let (last, part) = frame.split_first()?;
                        response.open = *last == 0;
                        reply.body.extend_from_slice(part);
                    }
                }
            }
        }
        let response = reply.response.clone()?;
        Some(HttpResponse { body: reply.body.clone().freeze(), ..response })
    }
}

/// The server side of HTTP.
impl ServerWorld {
    /// Accepts a connection at an HTTP port, or puts it in the backlog if the port is at its connection
    /// limit.
    pub(super) fn accept_http(&mut self, id: u16, end: EndId, listener: ListenerId) {
        let (Some(host), Some(state)) = (self.hosts.get_mut(&id), self.network.end_mut(end)) else { return };
        let Some(port) = host.http_ports.get(&listener) else { return self.network.close(end, self.now) };
        let open = host.http.values().filter(|connection| connection.listener == listener).count();
        if open >= port.settings.connections_max {
            host.backlog.insert(end);
            return;
        }
        state.phase = Phase::Open;
        let connection = HttpConnection {
            listener,
            at: port.at,
            settings: Rc::clone(&port.settings),
            cutter: LengthCutter::new(usize::MAX),
            head: None,
            exchange: None,
            deadline: None,
            is_answered: false,
        };
        host.http.insert(end, connection);
    }

    /// Reads once from a connection at an HTTP port.
    pub(super) fn read_http(&mut self, id: u16, end: EndId) {
        let now = self.now;
        match self.network.read(end, false, now) {
            ReadResult::Bytes(bytes) => {
                self.digest_input(id, 'h', ConnId(0), &bytes);
                let connection = self.hosts.get_mut(&id).and_then(|host| host.http.get_mut(&end));
                match connection.map(|connection| connection.read(&bytes)) {
                    Some(Ok(Some(request))) => self.handle_request(id, end, &request),
                    Some(Err(response)) => self.send_response(end, &response),
                    Some(Ok(None)) | None => {}
                }
            }
            ReadResult::End | ReadResult::Reset => self.end_http(id, end),
            ReadResult::Nothing => {}
        }
        if self.network.end(end).is_some_and(|state| state.incoming.is_readable()) {
            self.network.schedule_read(end, now + TURN);
        }
        self.flush_http(id, end);
    }

    /// Passes a request to its agent, unless the port's settings reject it.
    fn handle_request(&mut self, id: u16, end: EndId, request: &HttpRequest) {
        let now = self.now;
        self.record(id, || {
            let line = Bytes::from(format!("{} {}", request.method, request.path));
            Seen::Read { from: None, connection: end.connection, line }
        });
        let Some(host) = self.hosts.get_mut(&id) else { return };
        let Some(connection) = host.http.get_mut(&end) else { return };
        let refusal = match connection.settings.accept(request, connection.at) {
            Err(response) => response,
            Ok(request) => {
                if let Some(exchange) = host.server.http_request(connection.listener, &request, now) {
                    let deadline = now + connection.settings.time_max;
                    (connection.exchange, connection.deadline) = (Some(exchange), Some(deadline));
                    self.network.schedule.push(deadline, Event::HttpTimeout(end));
                    return self.input(id, |_, _| {});
                }
                HttpResponse::error(503, "the port is closed")
            }
        };
        self.send_response(end, &refusal);
    }

    /// Sends an agent's response, or the start of a streamed response.
    pub(super) fn respond(&mut self, id: u16, to: Exchange, response: &HttpResponse) {
        let Some((end, connection)) = self.hosts.get_mut(&id).and_then(|host| host.exchange(to)) else {
            return;
        };
        connection.deadline = None;
        if !response.open {
            connection.exchange = None;
        }
        self.send_response(end, response);
        self.flush_http(id, end);
    }

    /// Sends the next chunk of an agent's streamed response.
    pub(super) fn continue_response(&mut self, id: u16, to: Exchange, part: &[u8], last: bool) {
        let Some((end, connection)) = self.hosts.get_mut(&id).and_then(|host| host.exchange(to)) else {
            return;
        };
        if last {
            connection.exchange = None;
            connection.is_answered = true;
        }
        if let Some(state) = self.network.end_mut(end) {
            put_frame(&mut state.outbox, &[&[u8::from(last)], part]);
        }
        self.flush_http(id, end);
    }

    fn send_response(&mut self, end: EndId, response: &HttpResponse) {
        let Some(id) = self.network.end(end).and_then(|state| state.holder.server()) else { return };
        self.record(id, || {
            let line = Bytes::from(response.status.to_string());
            Seen::Wrote { to: None, connection: end.connection, line }
        });
        if let Some(connection) = self.host_mut(id).http.get_mut(&end) {
            connection.is_answered = !response.open;
        }
        if let Some(state) = self.network.end_mut(end) {
            let head = serde_json::json!([response.status, response.headers]);
            put_frame(&mut state.outbox, &[head.to_string().as_bytes()]);
            put_frame(&mut state.outbox, &[&[u8::from(!response.open)], &response.body]);
        }
    }

    /// Sends the pending data of an HTTP connection, and closes the connection after a complete response.
    pub(super) fn flush_http(&mut self, id: u16, end: EndId) {
        self.flush_outbox(end);
        let is_sent = self.network.end(end).is_none_or(|state| state.outbox.is_empty());
        let connection = self.hosts.get(&id).and_then(|host| host.http.get(&end));
        if is_sent && connection.is_some_and(|connection| connection.is_answered) {
            self.end_http(id, end);
        }
    }

    /// If the response deadline has passed, sends the client an error and tells the agent that the request is
    /// closed.
    pub(super) fn check_http_timeout(&mut self, id: u16, end: EndId) {
        let now = self.now;
        let Some(connection) = self.host_mut(id).http.get_mut(&end) else { return };
        if connection.deadline.is_none_or(|deadline| deadline > now) {
            return;
        }
        connection.deadline = None;
        let exchange = connection.exchange.take();
        self.send_response(end, &HttpSettings::too_late());
        if let Some(exchange) = exchange {
            self.input(id, |server, now| server.http_closed(exchange, now));
        }
        self.flush_http(id, end);
    }

    /// Closes an HTTP connection, and notifies the agent if its response was still pending.
    fn end_http(&mut self, id: u16, end: EndId) {
        let Some(host) = self.hosts.get_mut(&id) else { return };
        let Some(connection) = host.http.remove(&end) else { return };
        self.network.close(end, self.now);
        if let Some(exchange) = connection.exchange {
            self.input(id, |server, now| server.http_closed(exchange, now));
        }
        // The port is now below its connection limit, so accept a connection from the backlog.
        let waits = |end: &&EndId| {
            let purpose = self.network.end(**end).map(|state| state.purpose);
            purpose == Some(Purpose::Http(connection.listener))
        };
        let next = self.hosts.get(&id).and_then(|host| host.backlog.iter().find(waits).copied());
        if let Some(next) = next {
            self.host_mut(id).backlog.remove(&next);
            self.accept_http(id, next, connection.listener);
            self.network.schedule_read(next, self.now + TURN);
        }
    }
}

impl HttpConnection {
    /// Parses request bytes, and returns the request once it is complete. For an invalid request, the error
    /// is the response to send.
    fn read(&mut self, mut bytes: &[u8]) -> Result<Option<HttpRequest>, HttpResponse> {
        let invalid = || HttpResponse::error(400, "the request is malformed");
        while !bytes.is_empty() {
            for frame in self.cutter.cut(&mut bytes).map_err(|_| invalid())? {
                match self.head.take() {
                    None => self.head = Some(request_of(frame).ok_or_else(invalid)?),
                    Some(head) => return Ok(Some(head.with_body(Bytes::copy_from_slice(frame)))),
                }
            }
        }
        Ok(None)
    }

    pub(super) fn is_for(&self, exchange: Exchange) -> bool {
        self.exchange == Some(exchange)
    }
}

fn request_of(head: &[u8]) -> Option<HttpRequest> {
    let (method, path, query, headers) = serde_json::from_slice(head).ok()?;
    Some(HttpRequest { method, path, query, headers, body: Bytes::new(), user: None, peer: None })
}

fn response_of(head: &[u8]) -> Option<HttpResponse> {
    let (status, headers) = serde_json::from_slice(head).ok()?;
    Some(HttpResponse { status, headers, body: Bytes::new(), open: true })
}

/// Appends a frame that consists of `parts`.
fn put_frame(out: &mut BytesMut, parts: &[&[u8]]) {
    let bytes = parts.iter().map(|part| part.len()).sum::<usize>();
    out.put_u32(u32::try_from(bytes).expect("requests and responses are shorter than 4 GiB"));
    for part in parts {
        out.extend_from_slice(part);
    }
}
