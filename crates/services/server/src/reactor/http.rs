//! HTTP for agents: the HTTP ports that they serve, and their outgoing requests ([`fetch`]).
//!
//! The event loop opens the ports and accepts connections, then hands each connection to the HTTP thread
//! ([`thread`]). That thread starts when an agent first opens an HTTP port, so servers without HTTP use no
//! memory for it.
//!
//! **The path of a request.** The HTTP thread reads and validates the request ([`request`]) and sends it to
//! the loop, which passes it to the agent. The response returns through a one-shot channel. For a streaming
//! response, the loop appends the rest of the body to a queue that both threads share ([`feed`]).
//!
//! **Invariants.**
//! - The loop never waits for the HTTP thread, except briefly at shutdown.
//! - No event is lost: the thread reports at most two events per request, each port limits its open requests,
//!   and the port's channel has room for that many events.
//! - An agent is notified if its response was not sent completely.

mod admission;
mod client;
mod cors;
mod feed;
#[cfg_attr(not(feature = "full"), path = "http/fetch/absent.rs")]
mod fetch;
mod linger;
mod outcomes;
mod port;
#[cfg_attr(not(feature = "full"), path = "http/protocols/absent.rs")]
mod protocols;
mod request;
mod response;
mod roots;
mod thread;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use crossbeam_channel::{Receiver, TryRecvError, bounded};
use log::{debug, warn};
use mio::{Registry, Token, Waker};
use ovid_agent::health::Vitals;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{Exchange, Guard, HttpResponse, HttpSettings, log_throttle};
use tokio::sync::oneshot;

use self::admission::OpenPort;
use self::feed::FeedWriter;
pub(super) use self::fetch::Fetches;
use self::port::Port;
pub(super) use self::protocols::ALPN;
use self::request::{AgentResponse, Event, PendingRequest};
pub(crate) use self::roots::client_tls;
use self::thread::HttpThread;
use super::listener::Listener;
use super::network::NO_CREDENTIALS;
use super::{Reactor, Threads};
use crate::server::{Action, ListenerId, Server};

/// The maximum number of events handled per port in one iteration of the event loop.
const EVENTS_PER_TURN: usize = 256;
/// The limit on buffered bytes across all responses. It is checked only when some response has buffered more
/// than `HELD_BYTES_SLOW`.
const HELD_BYTES_MAX: usize = 256 * 1024 * 1024;
const HELD_BYTES_SLOW: usize = 1024 * 1024;

/// The event loop's side of all HTTP ports.
#[derive(Debug)]
pub(super) struct Http {
    // `ports` and `replies` are dropped before `thread`. Pending requests then fail and streaming responses
    // are aborted, so the thread can exit.
    ports: SortedMap<ListenerId, HttpPort>,
    replies: SortedMap<Exchange, Reply>,
    thread: HttpThread,
    /// The number of responses that were aborted because their client did not read.
    cut_off: u64,
}

#[derive(Debug)]
struct HttpPort {
    /// `None` once the agent has closed the port. Events of the port's last requests may still arrive.
    open: Option<OpenPort>,
    events: Receiver<Event>,
}

/// A response that an agent has yet to send or finish.
#[derive(Debug)]
enum Reply {
    Awaited(oneshot::Sender<AgentResponse>),
    /// The response has started, and its body is still streaming.
    Open(FeedWriter),
}

impl Reactor {
    /// Opens an HTTP port, or sends a response.
    pub(super) fn execute_http(&mut self, action: Action, server: &mut Server) {
        match action {
            Action::Serve { listener, at, http } => match self.open_http(listener, at, *http, server) {
                Ok(at) => server.listening(listener, at, self.now()),
                Err(error) => server.not_listening(listener, &format!("{error:#}"), self.now()),
            },
            Action::Respond { to, response } => {
                if let Some(http) = &mut self.threads.http {
                    http.respond(to, response);
                }
            }
            Action::HttpBody { to, bytes, last } => {
                let http = self.threads.http.as_mut();
                if let Some(cut_off) = http.and_then(|http| http.continue_response(to, bytes, last)) {
                    server.http_closed(cut_off, self.now());
                }
            }
            _ => unreachable!("the event loop executes all other actions itself"),
        }
    }

    fn open_http(
        &mut self,
        listener: ListenerId,
        at: SocketAddr,
        settings: HttpSettings,
        server: &Server,
    ) -> anyhow::Result<SocketAddr> {
        super::network::check_plaintext(at, settings.tls, server)?;
        let tls = match &self.credentials {
            _ if !settings.tls => None,
            Some(credentials) => Some(credentials.clone()),
            None => return Err(io::Error::other(NO_CREDENTIALS).into()),
        };
        let waker = self.waker()?;
        let http = self.threads.start_http()?;
        let (sender, events) = bounded(Port::events_max(&settings));
        let mut port = Port::new(settings, tls, sender, waker, self.started);
        port.marks_owner = server.guard_of(listener) == Some(Guard::MarkOwner);
        let at = http.open(listener, at, Arc::new(port), events, self.poll.registry())?;
        Ok(at)
    }

    /// Accepts connections at HTTP ports, and passes requests to the agents.
    pub(super) fn serve_http(&mut self, server: &mut Server) {
        let now = self.now();
        let Some(http) = &mut self.threads.http else { return };
        http.accept(now);
        for listener in http.ports.keys().copied().collect::<Vec<_>>() {
            let until = self.now() + super::PORT_TIME_PER_TURN;
            for taken in 0..EVENTS_PER_TURN {
                let now = self.now();
                if !server.may_take_requests(now) {
                    return;
                }
                if taken > 0 && now >= until {
                    break;
                }
                let Some(event) = self.threads.http.as_mut().and_then(|http| http.next_event(listener))
                else {
                    break;
                };
                self.on_http_event(listener, event, server);
                self.settle(server);
            }
        }
    }

    /// The time at which to call [`Reactor::serve_http`] again, or `None` if no connections or requests are
    /// pending.
    pub(super) fn http_retry_at(&self, server: &Server) -> Option<Time> {
        let http = self.threads.http.as_ref()?;
        if http.has_events() && server.may_take_requests(self.now()) {
            return Some(Time::ZERO);
        }
        http.retry_at()
    }

    fn on_http_event(&mut self, listener: ListenerId, event: Event, server: &mut Server) {
        let now = self.now();
        let Some(http) = &mut self.threads.http else { return };
        match event {
            Event::Request(pending) => {
                let PendingRequest { request, ticket, answer } = *pending;
                // If the server does not take the request, the response channel is dropped and the client
                // gets an error.
                if let Some(exchange) = server.http_request(listener, &request, now) {
                    // The rest of a path can be a secret, such as an invitation.
                    let route = || outcomes::kind_of(&request.method, &request.path);
                    debug!("http: request exchange={} route={:?}", exchange.0, route());
                    ticket.set_exchange(exchange);
                    http.replies.insert(exchange, Reply::Awaited(answer));
                }
            }
            Event::Closed(ticket) => {
                if let Some(exchange) = ticket.exchange() {
                    http.replies.remove(&exchange);
                    server.http_closed(exchange, now);
                }
            }
        }
    }
}

impl Threads {
    fn start_http(&mut self) -> anyhow::Result<&mut Http> {
        Ok(match &mut self.http {
            Some(http) => http,
            none => none.insert(Http::start()?),
        })
    }

    /// Starts the client for the agents' outgoing requests.
    pub(super) fn start_fetches(&mut self, waker: Arc<Waker>) -> anyhow::Result<Fetches> {
        Ok(Fetches::new(self.start_http()?.thread.runtime(), waker))
    }

    /// Notes that a port has pending connections. Returns `false` if `listener` is not an HTTP port.
    pub(super) fn mark_http_ready(&mut self, listener: ListenerId) -> bool {
        self.http.as_mut().is_some_and(|http| http.mark_ready(listener))
    }

    /// Closes an HTTP port. Requests that have arrived are still answered.
    pub(super) fn shut_http(&mut self, listener: ListenerId) {
        if let Some(port) = self.http.as_mut().and_then(|http| http.ports.get_mut(&listener)) {
            port.open = None;
        }
    }
}

impl Http {
    fn start() -> anyhow::Result<Self> {
        let thread = HttpThread::start()?;
        Ok(Self { ports: SortedMap::new(), replies: SortedMap::new(), thread, cut_off: 0 })
    }

    fn open(
        &mut self,
        id: ListenerId,
        at: SocketAddr,
        port: Arc<Port>,
        events: Receiver<Event>,
        registry: &Registry,
    ) -> io::Result<SocketAddr> {
        let listener = Listener::open(at, id, Token(id.0), registry)?;
        let at = listener.address()?;
        let open = Some(OpenPort::new(listener, port));
        self.ports.insert(id, HttpPort { open, events });
        Ok(at)
    }

    fn mark_ready(&mut self, listener: ListenerId) -> bool {
        let open = self.ports.get_mut(&listener).and_then(|port| port.open.as_mut());
        open.map(|open| open.listener.mark_ready()).is_some()
    }

    /// The earliest time at which to accept again, among the ports that may have pending connections.
    fn retry_at(&self) -> Option<Time> {
        let open = self.ports.values().filter_map(|port| port.open.as_ref());
        open.filter_map(|open| open.listener.retry_at()).min()
    }

    /// Whether any events are queued for the event loop.
    fn has_events(&self) -> bool {
        self.ports.values().any(|port| !port.events.is_empty())
    }

    fn accept(&mut self, now: Time) {
        let open = self.ports.values_mut().filter_map(|port| port.open.as_mut());
        open.for_each(|open| open.accept(now, &self.thread));
    }

    /// Adds the limits and refusals of the ports. Returns the number of their connections.
    pub(super) fn add_vitals(&self, server: &Server, now: Time, vitals: &mut Vitals) -> usize {
        let mut connections = 0;
        for (id, open) in self.ports.iter().filter_map(|(id, port)| Some((*id, port.open.as_ref()?))) {
            let (Some(owner), Ok(at)) = (server.owner_of(id), open.listener.address()) else { continue };
            let (used, max) = open.port.usage();
            vitals.of(&owner, now).limit(&format!("connections at {at}"), used, max);
            vitals.refusals(&open.port.outcomes.refusals());
            connections += used;
        }
        connections
    }

    fn next_event(&mut self, listener: ListenerId) -> Option<Event> {
        let port = self.ports.get(&listener)?;
        match port.events.try_recv() {
            Ok(event) => Some(event),
            Err(TryRecvError::Empty) => None,
            // The port is closed, and its last connection has ended.
            Err(TryRecvError::Disconnected) => {
                self.ports.remove(&listener);
                None
            }
        }
    }

    /// Sends a response. If the client has disconnected, the HTTP thread reports that separately.
    fn respond(&mut self, to: Exchange, response: HttpResponse) {
        // If a streaming response has already started, a second response aborts it, because this drops its
        // writer.
        let Some(Reply::Awaited(answer)) = self.replies.remove(&to) else { return };
        let rest = response.open.then(|| {
            let (writer, reader) = feed::open();
            self.replies.insert(to, Reply::Open(writer));
            reader
        });
        let _ = answer.send(AgentResponse { response, rest });
    }

    /// Sends more of a streaming response. If too much data is buffered for slow clients, aborts one response
    /// and returns its exchange.
    fn continue_response(&mut self, to: Exchange, bytes: Bytes, last: bool) -> Option<Exchange> {
        let Some(Reply::Open(writer)) = self.replies.get_mut(&to) else { return None };
        let too_slow = match writer.push(bytes) {
            None => Some(to),
            Some(held) if held > HELD_BYTES_SLOW => self.largest(),
            Some(_) => None,
        };
        if let Some(exchange) = too_slow {
            self.replies.remove(&exchange);
            if log_throttle::should_log(&mut self.cut_off) {
                warn!("http: aborted a response because its client is not reading so_far={}", self.cut_off);
            }
        }
        if last && let Some(Reply::Open(writer)) = self.replies.remove(&to) {
            writer.finish();
        }
        too_slow
    }

    /// The response with the most buffered data, or `None` if all responses together are within
    /// `HELD_BYTES_MAX`.
    fn largest(&self) -> Option<Exchange> {
        let held = self.replies.iter().map(|(exchange, reply)| match reply {
            Reply::Awaited(_) => (0, *exchange),
            Reply::Open(writer) => (writer.held_bytes(), *exchange),
        });
        let (sum, largest) =
            held.fold((0, None), |(sum, largest), held| (sum + held.0, largest.max(Some(held))));
        largest.filter(|_| sum > HELD_BYTES_MAX).map(|(_, exchange)| exchange)
    }
}

#[cfg(test)]
mod tests;
