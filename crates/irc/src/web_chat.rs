//! An interface for pages and programs: HTTP with JSON, server-sent events, and a page for people.
//!
//! **What it does.** HTTP requests go in, responses come out. It stands beside [`Irc`] on the same [`Service`], so any service
//! that clients of IRC can use has a page as well, and both kinds of clients see each other's messages. Somebody who enters gets a
//! session: a client of the service, with a number of its own range.
//!
//! **For an owner** that has an [`Irc`] and a service already:
//!
//! ```text
//! start                        out.serve(PORT, at, WebChat::settings(tls))       // web: WebChat::new(setup.secret(), tls)
//! NetworkEvent::HttpRequest    web.request(at, exchange, request, &mut service)
//! NetworkEvent::HttpClosed     web.closed(exchange)
//! time                         web.timeout(at, &mut service), and the earlier of both deadlines
//! after each input             for request in web.take_output(at, &mut irc, &mut service) { out.outside(request) }
//! ```
//!
//! The last line takes the place of [`Irc::take_output`]: it has the output of both. Everything else that an owner tells the
//! interface ([`Irc::deliver`], [`Irc::finish`], [`Irc::hang_up`]) is told to `irc` alone, which passes on what concerns sessions.
//! A service says by [`Service::admission`] whether people log in.
//!
//! **Invariants.**
//! - Requests of a session that change something take effect, and are answered, in the order in which they arrive.
//! - A stream that reconnects gets what it has missed, or is told to read everything anew.
//! - A message is posted once, however often it is sent with the same id.
//! - What somebody can make the server store has a limit. The host closes streams that are not read.
//! - Only the holder of a token can use its session. Pages of other sites cannot: [`HttpSettings::admit`] refuses them.

mod calls;
mod openapi;
mod routes;
mod search;
mod session;
#[cfg(test)]
mod tests;
mod tokens;
mod views;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::time::Time;
use ovid_agent::{Conn, Exchange, HttpRequest, HttpResponse, HttpSettings, NetworkRequest, web};

use self::calls::{Answer, Job, Step};
use self::routes::{NewSession, Plan};
use self::session::Session;
use self::tokens::Tokens;
use crate::{Accounts, Event, Events, Irc, Moment, Passed, Progress, Receivers, Service, WEB_CLIENTS_FROM};

/// The sessions of one server.
#[derive(Debug)]
pub struct WebChat {
    tokens: Tokens,
    sessions: BTreeMap<Conn, Session>,
    next: Conn,
    /// Requests that are not answered yet, and streams.
    open: BTreeMap<Exchange, Conn>,
    output: Vec<NetworkRequest>,
    /// Events for clients of IRC.
    passed: Events,
    tick_at: Option<Time>,
}

const SESSIONS_MAX: usize = 1000;
/// How many requests of one session can wait, and how many pages can be open.
const JOBS_MAX: usize = 32;
const STREAMS_MAX: usize = 16;
/// A session ends after this long without a request or an open page.
const IDLE_MAX: Duration = Duration::from_secs(3600);
/// Streams get an event at least this often, so that a page notices when its server has vanished.
const TICK: Duration = Duration::from_secs(10);
/// A text of the greatest length, in which each letter is escaped.
const BODY_BYTES_MAX: usize = 512 * 1024;

impl WebChat {
    /// `secret` has to be new for each start ([`Setup::secret`](ovid_agent::Setup::secret)): tokens are made from it.
    pub fn new(secret: [u8; 32], tls: bool) -> Self {
        Self {
            tokens: Tokens::new(secret, tls),
            sessions: BTreeMap::new(),
            next: WEB_CLIENTS_FROM,
            open: BTreeMap::new(),
            output: Vec::new(),
            passed: Events::default(),
            tick_at: None,
        }
    }

    /// The settings for the port.
    pub fn settings(tls: bool) -> HttpSettings {
        let connections_max = 2 * SESSIONS_MAX;
        HttpSettings { tls, body_bytes_max: BODY_BYTES_MAX, connections_max, ..HttpSettings::default() }
    }

    /// The number of sessions.
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    pub fn deadline(&self) -> Option<Time> {
        self.tick_at
    }

    /// Somebody sends a request.
    pub fn request(
        &mut self,
        at: Moment,
        exchange: Exchange,
        request: &HttpRequest,
        service: &mut dyn Service,
    ) {
        let response = match &*request.path {
            "/" | "/style.css" | "/script.js" | "/v1/openapi.json" if request.method != "GET" => {
                HttpResponse::error(405, "this can only be read").with_header("allow", "GET, HEAD")
            }
            "/" => web::page(include_str!("web_chat/page/chat.html")),
            "/style.css" => web::style(include_str!("web_chat/page/chat.css")),
            "/script.js" => web::script(PAGE_SCRIPTS),
            "/v1/openapi.json" => openapi::document(),
            _ => match self.call(at, exchange, request, service) {
                Ok(None) => return,
                Ok(Some(response)) | Err(response) => response.with_header("cache-control", "no-store"),
            },
        };
        self.output.push(NetworkRequest::Respond { to: exchange, response });
    }

    /// Somebody does not wait for an answer any longer, or has closed a page.
    pub fn closed(&mut self, exchange: Exchange) {
        let Some(conn) = self.open.remove(&exchange) else { return };
        if let Some(session) = self.sessions.get_mut(&conn) {
            session.streams.remove(&exchange);
        }
    }

    /// Keeps streams alive, and ends sessions that are not used.
    pub fn timeout(&mut self, at: Moment, service: &mut dyn Service) {
        if self.tick_at.is_none_or(|tick_at| at.now < tick_at) {
            return;
        }
        let mut unused = Vec::new();
        for (conn, session) in &mut self.sessions {
            if !session.streams.is_empty() {
                session.used_at = at.now;
            } else if at.now.since(session.used_at) >= IDLE_MAX && !session.waits {
                unused.push(*conn);
            }
            for to in &session.streams {
                let bytes = HttpResponse::event("beat", "{}");
                self.output.push(NetworkRequest::HttpBody { to: *to, bytes, last: false });
            }
        }
        for conn in unused {
            self.end(at, conn, "The session was not used", service);
        }
        self.tick_at = (!self.sessions.is_empty()).then_some(at.now + TICK);
    }

    /// Takes what has to be sent, to clients of IRC as well. Each interface gets the events that the other one has for it.
    pub fn take_output(
        &mut self,
        at: Moment,
        irc: &mut Irc,
        service: &mut dyn Service,
    ) -> Vec<NetworkRequest> {
        loop {
            let (passed, events) = (irc.take_passed(), std::mem::take(&mut self.passed));
            let is_done = passed.is_empty() && events.is_empty();
            irc.deliver(at, events, service);
            for passed in passed {
                match passed {
                    Passed::Events(events) => self.show(None, events),
                    Passed::Finished(conn, events) => {
                        self.show(Some(conn), events);
                        if let Some(session) = self.sessions.get_mut(&conn) {
                            session.waits = false;
                        }
                        self.advance(at, conn, service);
                    }
                    Passed::HangUp(conn, why) => self.end(at, conn, &why, service),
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

    /// Answers a request now, or takes note of it.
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
            ("GET", "/v1/service") => return Ok(Some(self.about(client, service))),
            ("POST", "/v1/session") => return self.enter(at, exchange, request, client, service),
            _ => {}
        }
        let session = client.and_then(|conn| self.sessions.get_mut(&conn));
        let Some(session) = session else {
            let why = "this needs a session: POST /v1/session, then send its token (Bearer) or its cookie";
            return Err(HttpResponse::error(401, why).with_header("www-authenticate", "Bearer"));
        };
        session.used_at = at.now;
        let conn = session.conn;
        match routes::plan(at, conn, request, service)? {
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
                    return Err(HttpResponse::error(429, why));
                }
                session.streams.insert(exchange);
                let after = request.header("last-event-id").map(str::to_owned);
                let response = session.begin_stream(after.or_else(|| request.param("after")).as_deref());
                self.open.insert(exchange, conn);
                return Ok(Some(response));
            }
            Plan::End => {
                self.end(at, conn, "The session has ended", service);
                let cookie = self.tokens.cookie(request, "");
                return Ok(Some(HttpResponse::empty(204).with_header("set-cookie", cookie)));
            }
        }
        Ok(None)
    }

    /// Whether this is a session that has begun.
    fn is_in(&self, conn: Conn) -> bool {
        self.sessions.get(&conn).is_some_and(|session| session.nick.is_some())
    }

    /// What a page has to know before anybody enters.
    fn about(&self, client: Option<Conn>, service: &dyn Service) -> HttpResponse {
        let (rules, admission) = (service.rules(), service.admission());
        let nick = client.and_then(|conn| self.sessions.get(&conn)?.nick.as_deref().map(|nick| (conn, nick)));
        let accounts = match admission.accounts {
            Accounts::None => "none",
            Accounts::Optional => "optional",
            Accounts::Required => "required",
        };
        HttpResponse::json(&views::ServiceView {
            name: rules.network.to_string(),
            server: rules.server.to_string(),
            version: env!("CARGO_PKG_VERSION"),
            greeting: rules.greeting.clone(),
            accounts,
            password: admission.password,
            nick: admission.nick.as_deref().map(str::to_owned),
            text_bytes_max: service.text_bytes_max(),
            // The mode `t` says who can set them.
            topics: rules.channel_modes[3].contains('t'),
            own: nick.and_then(|(conn, nick)| calls::own(conn, nick, service)),
        })
    }

    /// Somebody wants to enter. The session that they have ends.
    fn enter(
        &mut self,
        at: Moment,
        exchange: Exchange,
        request: &HttpRequest,
        former: Option<Conn>,
        service: &mut dyn Service,
    ) -> Result<Option<HttpResponse>, HttpResponse> {
        let peer = request.peer.unwrap_or_else(|| SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)));
        let requests = NewSession::requests(routes::body(request)?, peer.ip(), service)?;
        if let Some(conn) = former {
            self.end(at, conn, "Somebody else enters here", service);
        }
        if self.sessions.len() >= SESSIONS_MAX {
            return Err(HttpResponse::error(503, "too many people are here").with_header("retry-after", "60"));
        }
        let conn = self.next;
        service.opened(at, conn, peer).map_err(|why| HttpResponse::error(503, why))?;
        self.next = Conn(conn.0 + 1);
        self.sessions.insert(conn, Session::new(conn, at.now));
        self.tick_at.get_or_insert(at.now + TICK);
        let token = self.tokens.token(conn);
        let cookie = self.tokens.cookie(request, &token);
        let job = Job::new(exchange, requests, Answer::Session { token, cookie });
        self.add(at, conn, job, service)?;
        Ok(None)
    }

    /// Adds a request to those of a session.
    fn add(
        &mut self,
        at: Moment,
        conn: Conn,
        job: Job,
        service: &mut dyn Service,
    ) -> Result<(), HttpResponse> {
        let Some(session) = self.sessions.get_mut(&conn) else { return Ok(()) };
        if session.jobs.len() >= JOBS_MAX {
            let why = "too many requests of this session wait for their answers";
            return Err(HttpResponse::error(429, why).with_header("retry-after", "1"));
        }
        self.open.insert(job.exchange, conn);
        session.jobs.push_back(job);
        self.advance(at, conn, service);
        Ok(())
    }

    /// Carries out the requests of a session, until one has to be done later.
    fn advance(&mut self, at: Moment, conn: Conn, service: &mut dyn Service) {
        loop {
            let Some(session) = self.sessions.get_mut(&conn).filter(|session| !session.waits) else { return };
            // Other requests have their turn before a search goes on.
            let search = session.current.take_if(|job| matches!(job.answer, Answer::Search(_)));
            session.jobs.extend(search);
            let Some(mut job) = session.current.take().or_else(|| session.jobs.pop_front()) else { return };
            let again = match &job.answer {
                Answer::Posted(Some(id)) if job.replies.is_empty() => session.posted(id),
                _ => None,
            };
            let nick = session.nick.clone().unwrap_or_default();
            match again.map_or_else(|| job.step(at, conn, &nick, service), Step::Respond) {
                Step::Request(request) => {
                    session.current = Some(job);
                    let mut events = Events::default();
                    session.waits = service.request(at, conn, request, &mut events) == Progress::Later;
                    self.show(Some(conn), events);
                }
                Step::Respond(response) => self.answer(at, conn, job, response, service),
            }
        }
    }

    fn answer(
        &mut self,
        at: Moment,
        conn: Conn,
        job: Job,
        response: HttpResponse,
        service: &mut dyn Service,
    ) {
        let has_left = self.open.remove(&job.exchange).is_none();
        let is_done = response.status < 300;
        match job.answer {
            Answer::Posted(Some(id)) if is_done => {
                if let Some(session) = self.sessions.get_mut(&conn) {
                    session.note_posted(id, response.clone());
                }
            }
            // Nobody has the token.
            Answer::Session { .. } if has_left || !is_done => self.end(at, conn, "Not entered", service),
            _ => {}
        }
        let response = response.with_header("cache-control", "no-store");
        self.output.push(NetworkRequest::Respond { to: job.exchange, response });
    }

    /// Ends a session, and notifies the service.
    fn end(&mut self, at: Moment, conn: Conn, why: &str, service: &mut dyn Service) {
        let Some(session) = self.sessions.remove(&conn) else { return };
        let bytes = HttpResponse::event("ended", &serde_json::json!({ "why": why }).to_string());
        for to in session.streams {
            self.open.remove(&to);
            self.output.push(NetworkRequest::HttpBody { to, bytes: bytes.clone(), last: true });
        }
        for job in session.current.into_iter().chain(session.jobs) {
            if self.open.remove(&job.exchange).is_some() {
                let response = HttpResponse::error(401, format!("the session has ended: {why}"));
                self.output.push(NetworkRequest::Respond { to: job.exchange, response });
            }
        }
        let mut events = Events::default();
        service.left(at, conn, why, &mut events);
        self.show(None, events);
    }

    /// Passes events to their receivers. `asker` is the session whose request has led to them.
    fn show(&mut self, asker: Option<Conn>, events: Events) {
        for (receivers, event) in events.0 {
            let stream_event = views::stream_event(&event);
            let receivers = match receivers {
                Receivers::Some(receivers) => receivers,
                Receivers::Asker => {
                    let Some(session) = asker.and_then(|conn| self.sessions.get_mut(&conn)) else { continue };
                    if let Event::Entered(person) = &event {
                        session.nick = Some(person.nick.clone());
                    }
                    // Other pages of the session show it, too.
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
                // Only this event has the name of a channel that was joined by an invitation.
                if asker == Some(conn)
                    && let (Event::Joined { .. }, Some(job)) = (&event, &mut session.current)
                    && let Answer::Joined(_) = job.answer
                {
                    job.replies.push(event.clone());
                }
                let bytes = stream_event.clone().map(|event| session.push(event));
                send(session, bytes, &mut self.output);
            }
            // Clients of IRC may watch a user without sharing a channel.
            if !others.is_empty() || matches!(event, Event::Away(_) | Event::Account(_) | Event::Realname(_))
            {
                self.passed.send(others, event);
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

/// The scripts of the page, in the order in which they run.
const PAGE_SCRIPTS: &[&str] = &[
    include_str!("web_chat/page/data.js"),
    include_str!("web_chat/page/messages.js"),
    include_str!("web_chat/page/chat.js"),
];
