//! The web front end: an HTTP API with JSON and server-sent events, and a browser client.
//!
//! **What it does.** It answers HTTP requests. It shares a [`Service`] with the IRC front end, [`Irc`],
//! so every service that supports IRC also has a web client, and both kinds of client see each other's
//! messages. Logging in creates a session, which the service sees as a client with a connection number from a
//! separate range.
//!
//! **Embedding.** An agent that already has an [`Irc`] and a service creates the front end with
//! `WebFrontEnd::new(setup.secret(), tls)`, and then calls:
//! - at startup: `out.serve(PORT, at, WebFrontEnd::settings(tls))`
//! - on `NetworkEvent::HttpRequest`: `web.request(at, exchange, request, &mut service)`
//! - on `NetworkEvent::HttpClosed`: `web.closed(exchange)`
//! - on a timeout: `web.timeout(at, &mut service)`; the agent's deadline is the earlier of `irc.deadline()`
//!   and `web.deadline()`
//! - after each input: `web.take_output(at, &mut irc, &mut service)`, passing each result to `out.outside`
//!
//! The agent does not call [`Irc::take_output`] itself, since `web.take_output` returns the output of both
//! front ends. The agent uses [`Irc::deliver`], [`Irc::finish`] and [`Irc::hang_up`] for both kinds of
//! client: `irc` forwards the calls that concern web sessions. [`Service::admission`] determines whether
//! users must log in.
//!
//! **Invariants.**
//! - A session's state-changing requests take effect, and are answered, in the order of their arrival.
//! - An event stream that reconnects receives the events that it missed, or is told to reload everything.
//! - Posting is idempotent: a message that is resent with the same id is posted once per session, or once
//!   in all if the service [remembers ids](Service::post).
//! - All state that a client can create on the server is bounded. The HTTP server closes streams that are not
//!   being read.
//! - Only the holder of a token can use its session. [`HttpSettings::admit`] rejects requests from other
//!   sites.
//! - Sessions are not persisted. Besides the token, the cookie holds the service's
//!   [credential](Service::credential), with which the browser starts a new session if the server has lost
//!   the old one. Logging out revokes the credential.

mod export;
mod jobs;
mod login;
mod openapi;
mod routes;
mod search;
mod session;
#[cfg(test)]
mod tests;
mod tokens;
mod views;

use std::time::Duration;

use bytes::Bytes;
use ovid_agent::budget::Budget;
use ovid_agent::health::Vitals;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::{Conn, Exchange, HttpRequest, HttpResponse, HttpSettings, NetworkRequest, web};

use self::jobs::{Answer, Job, Step};
use self::routes::Plan;
pub use self::session::EVENTS_MAX;
use self::session::Session;
use self::tokens::Tokens;
use crate::{
    Delivery, Event, Events, Forwarded, Irc, Moment, Progress, Receivers, Service, WEB_CLIENTS_FROM,
};

/// The web sessions of one server.
#[derive(Debug)]
pub struct WebFrontEnd {
    tokens: Tokens,
    sessions: SortedMap<Conn, Session>,
    next: Conn,
    /// The session of each pending request and open stream.
    open: SortedMap<Exchange, Conn>,
    output: Vec<NetworkRequest>,
    /// Events to forward to IRC clients.
    forwarded: Events,
    tick_at: Option<Time>,
    searches: Budget<Conn>,
    /// The exports whose response has begun, and the times at which their next parts are due.
    downloads: SortedSet<Exchange>,
    exports_due: SortedSet<(Time, Exchange)>,
}

const SESSIONS_MAX: usize = 1000;
/// The maximum number of queued requests per session. `STREAMS_MAX` limits its open event streams.
const JOBS_MAX: usize = 32;
const STREAMS_MAX: usize = 16;
/// A session expires after this long without a request or an open stream.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
/// The same for a browser, whose user would otherwise stay online after closing the page.
const PAGE_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The heartbeat interval of event streams, which lets a browser detect a dead server.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum size of a request body. It is large enough for a message of the maximum length with every
/// character escaped.
const BODY_BYTES_MAX: usize = 512 * 1024;

impl WebFrontEnd {
    /// Session tokens are derived from `secret`, so pass a new secret each time the agent starts
    /// ([`Setup::secret`](ovid_agent::Setup::secret)).
    pub fn new(secret: [u8; 32], tls: bool) -> Self {
        let tokens = Tokens::new(secret, tls);
        Self {
            next: tokens.first_session(),
            tokens,
            sessions: SortedMap::new(),
            open: SortedMap::new(),
            output: Vec::new(),
            forwarded: Events::default(),
            tick_at: None,
            searches: Budget::default(),
            downloads: SortedSet::new(),
            exports_due: SortedSet::new(),
        }
    }

    /// The settings for the HTTP port. It admits everyone, because the service authenticates each session.
    pub fn settings(tls: bool) -> HttpSettings {
        let connections_max = 2 * SESSIONS_MAX;
        let mut settings =
            HttpSettings { tls, body_bytes_max: BODY_BYTES_MAX, connections_max, ..HttpSettings::default() };
        settings.access.admit_all = true;
        settings
    }

    /// The number of sessions.
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    pub fn add_vitals(&self, vitals: &mut Vitals) {
        vitals.limit("web sessions", self.sessions.len(), SESSIONS_MAX);
    }

    pub fn deadline(&self) -> Option<Time> {
        let export = self.exports_due.first().map(|(due_at, _)| *due_at);
        [self.searches.deadline(), export, self.tick_at].into_iter().flatten().min()
    }

    /// Handles an HTTP request.
    pub fn request(
        &mut self,
        at: Moment,
        exchange: Exchange,
        request: &HttpRequest,
        service: &mut dyn Service,
    ) {
        let response = match &*request.path {
            "/" | "/style.css" | "/script.js" | "/v1/openapi.json" if request.method != "GET" => {
                HttpResponse::error(405, "this resource is read-only").with_header("allow", "GET, HEAD")
            }
            "/" => web::page(include_str!("web_client/page/chat.html")),
            "/style.css" => web::style(include_str!("web_client/page/chat.css")),
            "/script.js" => web::script(PAGE_SCRIPTS),
            "/v1/openapi.json" => openapi::document(),
            _ => match self.call(at, exchange, request, service) {
                Ok(None) => return,
                Ok(Some(response)) | Err(response) => response.with_header("cache-control", "no-store"),
            },
        };
        self.output.push(NetworkRequest::Respond { to: exchange, response });
    }

    /// Handles a client that has abandoned a request or closed a stream.
    pub fn closed(&mut self, exchange: Exchange) {
        self.downloads.remove(&exchange);
        let Some(conn) = self.open.remove(&exchange) else { return };
        if let Some(session) = self.sessions.get_mut(&conn) {
            session.streams.remove(&exchange);
        }
    }

    /// Continues searches and exports, sends heartbeats on open streams, and expires idle sessions.
    pub fn timeout(&mut self, at: Moment, service: &mut dyn Service) {
        self.searches.renew();
        while let Some(conn) = self.searches.resume() {
            self.advance(at, conn, service);
        }
        self.continue_exports(at, service);
        if self.tick_at.is_none_or(|tick_at| at.now < tick_at) {
            return;
        }
        let mut unused = Vec::new();
        for (conn, session) in &mut self.sessions {
            let idle_max = if session.is_page { PAGE_IDLE_TIMEOUT } else { IDLE_TIMEOUT };
            if !session.streams.is_empty() {
                session.used_at = at.now;
            } else if at.now.since(session.used_at) >= idle_max && !session.waits {
                unused.push(*conn);
            }
            for to in &session.streams {
                let bytes = HttpResponse::event("beat", "{}");
                self.output.push(NetworkRequest::HttpBody { to: *to, bytes, last: false });
            }
        }
        for conn in unused {
            self.end(at, conn, "The session expired", service);
        }
        self.tick_at = (!self.sessions.is_empty()).then_some(at.now + HEARTBEAT_INTERVAL);
    }

    /// Tells all sessions that [`Service::overview`] has changed.
    pub fn overview_changed(&mut self) {
        self.broadcast(&HttpResponse::event("overview", "{}"));
    }

    /// Sends the [`Service::delivery`] of a message to all sessions. Use this only if all sessions belong to
    /// the same user.
    pub fn delivery_changed(&mut self, id: &str, delivery: Option<Delivery>) {
        let data = serde_json::json!({ "id": id, "delivery": delivery });
        self.broadcast(&HttpResponse::event("delivery", &data.to_string()));
    }

    fn broadcast(&mut self, event: &Bytes) {
        for session in self.sessions.values_mut().filter(|session| session.nick.is_some()) {
            let bytes = session.push(event.clone());
            send(session, Some(bytes), &mut self.output);
        }
    }

    /// Exchanges the pending events between the two front ends, and takes the output of both.
    pub fn take_output(
        &mut self,
        at: Moment,
        irc: &mut Irc,
        service: &mut dyn Service,
    ) -> Vec<NetworkRequest> {
        irc.resume(at, service);
        loop {
            let (forwarded, events) = (irc.take_forwarded(), std::mem::take(&mut self.forwarded));
            let is_done = forwarded.is_empty() && events.is_empty();
            irc.deliver(at, events, service);
            for forwarded in forwarded {
                match forwarded {
                    Forwarded::Events(events) => self.show(None, events),
                    Forwarded::Finished(conn, events) => {
                        self.show(Some(conn), events);
                        if let Some(session) = self.sessions.get_mut(&conn) {
                            session.waits = false;
                        }
                        self.advance(at, conn, service);
                    }
                    Forwarded::HangUp(conn, why) => self.end(at, conn, &why, service),
                }
            }
            for output in irc.take_output(at, service) {
                if !output.bytes.is_empty() {
                    self.output.push(NetworkRequest::Frames { conn: output.conn, bytes: output.bytes });
                }
                if output.hang_up {
                    self.output.push(NetworkRequest::HangUp { conn: output.conn });
                }
            }
            if is_done {
                return std::mem::take(&mut self.output);
            }
        }
    }

    /// Handles an API request. Returns `None` if the response will be sent later.
    fn call(
        &mut self,
        at: Moment,
        exchange: Exchange,
        request: &HttpRequest,
        service: &mut dyn Service,
    ) -> Result<Option<HttpResponse>, HttpResponse> {
        if !request.path.starts_with("/v1/") {
            return Err(HttpResponse::error(404, "there is no such page"));
        }
        let client = self.tokens.client_of(request).filter(|conn| self.is_in(*conn));
        match (&*request.method, &*request.path) {
            ("GET", "/v1/service") => return Ok(Some(self.about(request, client, service))),
            ("POST", "/v1/session") => return self.enter(at, exchange, request, client, service),
            ("DELETE", "/v1/session") => return self.log_out(at, exchange, request, client, service),
            _ => {}
        }
        let session = client.and_then(|conn| self.sessions.get_mut(&conn)).ok_or_else(login::no_session)?;
        session.used_at = at.now;
        let conn = session.conn;
        match routes::plan(conn, request, service)? {
            Plan::Now(response) => return Ok(Some(response)),
            Plan::Do(requests, answer) => {
                self.add(at, conn, Job::new(exchange, requests, answer), service)?;
            }
            Plan::Post(say, id) => {
                self.add(at, conn, Job::new(exchange, [say], Answer::Posted(id)), service)?;
            }
            Plan::Listen => {
                if session.streams.len() >= STREAMS_MAX {
                    let why = format!("{STREAMS_MAX} streams are open already");
                    return Err(HttpResponse::error(429, why).not_a_refusal());
                }
                session.streams.insert(exchange);
                session.is_page |= request.header("authorization").is_none();
                let after = request.header("last-event-id").map(str::to_owned);
                let response = session.begin_stream(after.or_else(|| request.param("after")).as_deref());
                self.open.insert(exchange, conn);
                return Ok(Some(response));
            }
            Plan::Export => {
                if session.export.is_some_and(|earlier| self.open.contains_key(&earlier)) {
                    return Err(HttpResponse::error(429, "this session's last export is still running")
                        .not_a_refusal());
                }
                session.export = Some(exchange);
                self.add(at, conn, export::job(exchange, true), service)?;
            }
        }
        Ok(None)
    }

    /// Whether this session has completed its login.
    fn is_in(&self, conn: Conn) -> bool {
        self.sessions.get(&conn).is_some_and(|session| session.nick.is_some())
    }

    /// Queues a job (the work for one HTTP request) for a session.
    fn add(
        &mut self,
        at: Moment,
        conn: Conn,
        job: Job,
        service: &mut dyn Service,
    ) -> Result<(), HttpResponse> {
        let Some(session) = self.sessions.get_mut(&conn) else { return Ok(()) };
        if session.jobs.len() >= JOBS_MAX {
            let why = "this session has too many pending requests";
            return Err(HttpResponse::error(429, why).with_header("retry-after", "1").not_a_refusal());
        }
        self.open.insert(job.exchange, conn);
        session.jobs.push_back(job);
        self.advance(at, conn, service);
        Ok(())
    }

    /// Runs a session's jobs until the service defers a request.
    fn advance(&mut self, at: Moment, conn: Conn, service: &mut dyn Service) {
        loop {
            let Some(session) = self.sessions.get_mut(&conn).filter(|session| !session.waits) else { return };
            // Move a search to the back of the queue, so that it does not block other requests.
            let search = session.current.take_if(|job| matches!(job.answer, Answer::Search(_)));
            session.jobs.extend(search);
            let Some(mut job) = session.current.take().or_else(|| session.jobs.pop_front()) else { return };
            if let Answer::Search(_) = job.answer {
                if !self.open.contains_key(&job.exchange) {
                    continue;
                }
                if self.searches.defers(conn) {
                    return session.jobs.push_front(job);
                }
                self.searches.spend(at.now, crate::QUERY_COST);
            }
            let again = match &job.answer {
                Answer::Posted(Some(id)) if job.replies.is_empty() => session.posted(id),
                _ => None,
            };
            let nick = session.nick.clone().unwrap_or_default();
            let mut events = Events::default();
            let progress = match again.map_or_else(|| job.step(conn, &nick, service), Step::Respond) {
                Step::Request(request) => match &job.answer {
                    Answer::Posted(Some(key)) => service.post(at, conn, request, key, &mut events),
                    _ => service.request(at, conn, request, &mut events),
                },
                Step::Respond(response) => {
                    self.answer(at, conn, job, response, service);
                    continue;
                }
            };
            session.current = Some(job);
            session.waits = progress == Progress::Later;
            self.show(Some(conn), events);
        }
    }

    fn answer(
        &mut self,
        at: Moment,
        conn: Conn,
        job: Job,
        mut response: HttpResponse,
        service: &mut dyn Service,
    ) {
        if let Answer::Export = job.answer {
            return self.send_export(at, (conn, job.exchange), response, service);
        }
        let has_left = self.open.remove(&job.exchange).is_none();
        let is_done = response.status < 300;
        match job.answer {
            Answer::Posted(Some(id)) if is_done => {
                if let Some(session) = self.sessions.get_mut(&conn) {
                    session.note_posted(id, response.clone());
                }
            }
            // A stolen cookie names this same session, so the new password must end it too.
            Answer::PasswordChanged if is_done => self.end(at, conn, "The password was changed", service),
            // The login failed or the client has disconnected, so nobody will receive the token. End the
            // unusable session.
            Answer::Session { .. } if has_left || !is_done => {
                self.end(at, conn, "The login was not completed", service);
            }
            Answer::Session { token, cookie, .. } => {
                response = cookie.set(response, token.expose(), self.credential(conn, service).as_ref());
            }
            Answer::LoggedOut(_) => self.end_login(at, conn, service),
            _ => {}
        }
        let response = response.with_header("cache-control", "no-store");
        self.output.push(NetworkRequest::Respond { to: job.exchange, response });
    }

    /// Ends a session and notifies the service.
    fn end(&mut self, at: Moment, conn: Conn, why: &str, service: &mut dyn Service) {
        let Some(session) = self.sessions.remove(&conn) else { return };
        let bytes = HttpResponse::event("ended", &serde_json::json!({ "why": why }).to_string());
        for to in session.streams {
            self.open.remove(&to);
            self.output.push(NetworkRequest::HttpBody { to, bytes: bytes.clone(), last: true });
        }
        let pending = session.current.into_iter().chain(session.jobs).map(|job| job.exchange);
        for exchange in pending.chain(session.export) {
            if self.open.contains_key(&exchange) {
                self.fail(exchange, HttpResponse::error(401, format!("the session has ended: {why}")));
            }
        }
        let mut events = Events::default();
        service.left(at, conn, why, &mut events);
        self.show(None, events);
    }

    /// Delivers events to their recipients. `requester` is the session whose request caused them.
    fn show(&mut self, requester: Option<Conn>, events: Events) {
        for (receivers, event) in events.0 {
            let stream_event = views::stream_event(&event);
            let receivers = match receivers {
                Receivers::Some(receivers) => receivers,
                Receivers::Requester => {
                    let Some(session) = requester.and_then(|conn| self.sessions.get_mut(&conn)) else {
                        continue;
                    };
                    if let Event::Entered(person) = &event {
                        session.nick = Some(person.nick.clone());
                    }
                    // The session's other browser tabs need the event too.
                    let bytes = stream_event.map(|event| session.push(event));
                    send(session, bytes, &mut self.output);
                    if let Some(job) = &mut session.current {
                        job.replies.push(event);
                    }
                    continue;
                }
            };
            let (own, others): (Vec<_>, Vec<_>) =
                receivers.into_iter().partition(|conn| *conn >= WEB_CLIENTS_FROM);
            for conn in own {
                let Some(session) = self.sessions.get_mut(&conn) else { continue };
                if let Event::Nick { who, nick } = &event
                    && session.nick.as_ref() == Some(&who.nick)
                {
                    session.nick = Some(nick.clone());
                }
                // Keep this event for the response. If the user joined by invitation, the event is the only
                // source of the channel's name.
                if requester == Some(conn)
                    && let (Event::Joined { .. }, Some(job)) = (&event, &mut session.current)
                    && let Answer::Joined(_) = job.answer
                {
                    job.replies.push(event.clone());
                }
                let bytes = stream_event.clone().map(|event| session.push(event));
                send(session, bytes, &mut self.output);
            }
            // Forward a change of away status, account or real name even if it has no IRC recipient, because
            // IRC clients may monitor the user without sharing a channel.
            if !others.is_empty() || matches!(event, Event::Away(_) | Event::Account(_) | Event::Realname(_))
            {
                self.forwarded.send(others, event);
            }
        }
    }
}

/// Sends an event to all streams of a session.
fn send(session: &Session, event: Option<Bytes>, output: &mut Vec<NetworkRequest>) {
    let Some(bytes) = event else { return };
    output.extend(session.streams.iter().map(|to| NetworkRequest::HttpBody {
        to: *to,
        bytes: bytes.clone(),
        last: false,
    }));
}

/// The browser client's scripts, in execution order.
const PAGE_SCRIPTS: &[&str] = &[
    include_str!("web_client/page/data.js"),
    include_str!("web_client/page/outbox.js"),
    include_str!("web_client/page/navigation.js"),
    include_str!("web_client/page/messages.js"),
    include_str!("web_client/page/overview.js"),
    include_str!("web_client/page/login.js"),
    include_str!("web_client/page/chat.js"),
];
