//! The simulated HTTP clients, which the test controls.

use std::collections::VecDeque;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::{Agent, Exchange, HttpRequest, HttpResponse, Peer};
use ovid_trace::What;

use super::{Call, HTTP, Stage};
use crate::Digest;
use crate::world::outside::OUTSIDE;
use crate::world::{Event, World, mark};

/// Identifies an HTTP request that a client has sent ([`World::request`]). Ids are unique within a world.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u32);

impl RequestId {
    /// The exchange id under which the agent sees the request.
    pub(super) fn exchange(self) -> Exchange {
        Exchange(u64::from(self.0))
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "request {}", self.0)
    }
}

/// An HTTP request that a client has sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SentRequest {
    /// The request's id.
    pub id: RequestId,
    /// The destination agent.
    pub to: Peer,
    /// The destination port.
    pub port: u16,
    /// The request itself.
    pub request: HttpRequest,
}

/// A response, a part of a response, or a connection failure observed by an HTTP client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpReply {
    /// The request that this replies to.
    pub to: Arc<SentRequest>,
    /// What the client received.
    pub outcome: HttpOutcome,
}

impl HttpReply {
    /// The response, if this is one.
    pub fn response(&self) -> Option<&HttpResponse> {
        match &self.outcome {
            HttpOutcome::Response(response) => Some(response),
            _ => None,
        }
    }
}

/// What an HTTP client observes. A request has several outcomes only if its response is
/// [open](HttpResponse::open), that is, streamed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HttpOutcome {
    /// The response, or its first part if it is open.
    Response(HttpResponse),
    /// The next part of the body of an open response.
    Body {
        /// The contents.
        bytes: Bytes,
        /// Whether this is the end of the body.
        last: bool,
    },
    /// The agent is down or is not serving HTTP on this port. It has not received the request.
    Refused,
    /// The agent's machine does not respond ([`FailureModel::Send`](crate::FailureModel::Send)). The agent
    /// has not received the request.
    NoAnswer,
    /// The connection broke before the response was complete. The agent may have executed the request.
    CutOff,
}

impl HttpOutcome {
    /// Whether this is the request's final outcome.
    pub fn is_last(&self) -> bool {
        match self {
            Self::Response(response) => !response.open,
            Self::Body { last, .. } => *last,
            Self::Refused | Self::NoAnswer | Self::CutOff => true,
        }
    }

    pub(super) fn bytes_len(&self) -> usize {
        match self {
            Self::Response(HttpResponse { body: bytes, .. }) | Self::Body { bytes, .. } => bytes.len(),
            Self::Refused | Self::NoAnswer | Self::CutOff => 0,
        }
    }

    pub(super) fn add_to(&self, digest: &mut Digest) {
        match self {
            Self::Response(response) => {
                digest.word(u64::from(response.status));
                digest_headers(&response.headers, digest);
                digest.bytes(&response.body);
            }
            Self::Body { bytes, last } => {
                digest.word(u64::from(*last));
                digest.bytes(bytes);
            }
            Self::Refused | Self::NoAnswer | Self::CutOff => {}
        }
    }
}

/// Formats the outcome for traces.
impl fmt::Display for HttpOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Response(response) => {
                f.write_str(format!("{} {}", response.status, shortened(&response.body)).trim_end())
            }
            Self::Body { bytes, last } => {
                write!(f, "{}{}", shortened(bytes), if *last { " (the end)" } else { "" })
            }
            Self::Refused => f.write_str("connection refused"),
            Self::NoAnswer => f.write_str("nobody answers"),
            Self::CutOff => f.write_str("cut off"),
        }
    }
}

impl<A: Agent> World<A> {
    /// Sends an HTTP request to a port of an agent, as an external client. The replies appear in
    /// [`Happened::replies`](crate::Happened::replies) as simulated time advances. Use [`World::fetch`] to
    /// wait for the response.
    ///
    /// ```
    /// # mod ovid { pub use ovid_agent::{self as agent, time}; pub use ovid_sim as sim; }
    /// use ovid::agent::{
    ///     Agent, HttpRequest, HttpResponse, HttpSettings, Input, NetworkEvent, NoMessage, Outbox, PortId,
    /// };
    /// use ovid::sim::{Carrier, Settings, World};
    /// use ovid::time::Time;
    ///
    /// /// Answers every request with a greeting.
    /// struct Greeter;
    ///
    /// impl Agent for Greeter {
    ///     type Msg = NoMessage;
    ///
    ///     fn handle(&mut self, _: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
    ///         match input {
    ///             Input::Start => {
    ///                 let at = "0.0.0.0:80".parse().expect("an address");
    ///                 out.serve(PortId(1), at, HttpSettings::default());
    ///             }
    ///             Input::Outside(NetworkEvent::HttpRequest { exchange, request, .. }) => {
    ///                 out.respond(exchange, HttpResponse::text(format!("hello from {}", request.path)));
    ///             }
    ///             _ => {}
    ///         }
    ///     }
    /// }
    ///
    /// let mut world = World::new(Settings::new(1, Carrier::Stream));
    /// let greeter = world.add(Greeter);
    /// let request = world.request(greeter, 80, HttpRequest::new("GET", "/earth"));
    /// world.run_until(Time::from_nanos(1_000_000_000));
    /// let reply = &world.happened().replies[0];
    /// assert_eq!(reply.to.id, request);
    /// assert_eq!(reply.response().map(|response| &*response.body), Some(&b"hello from /earth"[..]));
    /// ```
    pub fn request(&mut self, to: Peer, port: u16, mut request: HttpRequest) -> RequestId {
        let calls = &mut self.outside.calls;
        let id = RequestId(calls.made);
        calls.made = calls.made.checked_add(1).expect("fewer than 2^32 requests");
        if request.header("host").is_none() {
            request = request.with_header("host", SocketAddr::new(self.address(to), port).to_string());
        }
        self.digest(mark::HTTP_SEND, to, u64::from(id.0));
        for part in [&request.method, &request.path, &request.query] {
            self.digest.bytes(part.as_bytes());
        }
        digest_headers(&request.headers, &mut self.digest);
        self.digest.bytes(&request.body);
        self.trace_event(OUTSIDE, |world| What::Send {
            to: world.name_of(to),
            link: id.to_string(),
            kind: HTTP.to_owned(),
            text: text_of(&request),
            id: None,
        });
        let rng = &mut self.outside.rng;
        let arrives = self.now + self.settings.connecting.draw(rng) + self.settings.delay.draw(rng);
        let sent = Arc::new(SentRequest { id, to, port, request });
        self.happened.requests.push(sent.clone());
        let (stage, late_at, parts) = (Stage::Travelling, None, VecDeque::new());
        self.outside.calls.open.insert(id, Call { sent, stage, arrives, late_at, given_up: false, parts });
        self.push(arrives, Event::HttpRequest { request: id });
        id
    }

    /// Sends an HTTP request and runs the world until the response arrives. For an [open](HttpResponse::open)
    /// response, returns only the first part. Returns `None` if there is no response within two minutes.
    ///
    /// Use this to test single requests. Do not use it in a [`Service`](crate::Service), whose checkers would
    /// not run on the events during the wait.
    pub fn fetch(&mut self, to: Peer, port: u16, request: HttpRequest) -> Option<HttpResponse> {
        let (limit, mut seen) = (self.now + FETCH_TIMEOUT, self.happened.replies.len());
        let id = self.request(to, port, request);
        loop {
            if let Some(reply) = self.happened.replies[seen..].iter().find(|reply| reply.to.id == id) {
                return reply.response().cloned();
            }
            seen = self.happened.replies.len();
            if !self.step(limit) {
                return None;
            }
        }
    }

    /// Makes a request's client close its connection, so that the client receives nothing more. The agent may
    /// still receive the request, and is notified of the close if it has not finished responding. Returns
    /// whether the client was still waiting.
    pub fn give_up(&mut self, request: RequestId) -> bool {
        let now = self.now;
        let Some(call) = self.outside.calls.get(request).filter(|call| !call.given_up) else { return false };
        call.given_up = true;
        let (to, earliest) = (call.sent.to, call.arrives.max(now));
        self.digest(mark::HTTP_GIVE_UP, to, u64::from(request.0));
        self.trace_event(OUTSIDE, |_| What::Note { text: format!("gives up {request}") });
        let gone = earliest.max(now + self.settings.delay.draw(&mut self.outside.rng));
        self.push(gone, Event::HttpGone { request });
        true
    }

    /// The requests whose clients are still waiting for all or part of a response, in order of id.
    pub fn open_requests(&self) -> impl Iterator<Item = &SentRequest> {
        self.outside.calls.open.values().filter(|call| !call.given_up).map(|call| &*call.sent)
    }
}

/// Formats a request for traces. Headers are omitted because they may contain passwords.
pub(super) fn text_of(request: &HttpRequest) -> String {
    let HttpRequest { method, path, query, body, .. } = request;
    let mark = if query.is_empty() { "" } else { "?" };
    format!("{method} {path}{mark}{query} {}", shortened(body)).trim_end().to_owned()
}

/// The beginning of a body, as text.
fn shortened(body: &Bytes) -> String {
    let shown = &body[..body.len().min(SHOWN_BYTES)];
    let more = if shown.len() < body.len() { "..." } else { "" };
    format!("{}{more}", String::from_utf8_lossy(shown))
}

fn digest_headers(headers: &[(String, String)], digest: &mut Digest) {
    for (name, value) in headers {
        digest.bytes(name.as_bytes());
        digest.bytes(value.as_bytes());
    }
}

/// How many bytes of a body a trace shows.
const SHOWN_BYTES: usize = 1_000;
/// How long [`World::fetch`] waits.
const FETCH_TIMEOUT: Duration = Duration::from_secs(120);
