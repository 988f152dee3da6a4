//! Starts web sessions, with a password or with the credential of an earlier login, and logs them out.

use std::net::{Ipv4Addr, SocketAddr};

use ovid_agent::{Conn, Exchange, HttpRequest, HttpResponse, Secret};

use super::jobs::{self, Answer, Job};
use super::routes::{self, NewSession};
use super::session::Session;
use super::views::ServiceView;
use super::{HEARTBEAT_INTERVAL, SESSIONS_MAX, WebFrontEnd, tokens};
use crate::{Accounts, Moment, Request, Service};

impl WebFrontEnd {
    /// The response to `GET /v1/service`, which a client needs before logging in.
    pub(super) fn about(
        &self,
        request: &HttpRequest,
        client: Option<Conn>,
        service: &dyn Service,
    ) -> HttpResponse {
        let (rules, admission) = (service.rules(), service.admission());
        let nick = client.and_then(|conn| self.sessions.get(&conn)?.nick.as_deref().map(|nick| (conn, nick)));
        let accounts = match admission.accounts {
            Accounts::None => "none",
            Accounts::Optional => "optional",
            Accounts::Required => "required",
        };
        HttpResponse::json(&ServiceView {
            name: rules.network.to_string(),
            server: rules.server.to_string(),
            version: env!("CARGO_PKG_VERSION"),
            greeting: rules.greeting.clone(),
            accounts,
            registration: (admission.accounts != Accounts::None).then(|| service.registration()),
            password: admission.password,
            resumable: tokens::credential_of(request).is_some(),
            nick: admission.nick.as_deref().map(str::to_owned),
            text_bytes_max: service.text_bytes_max(),
            // The mode `t` controls who can set topics, so a service that has this mode supports topics.
            topics: rules.channel_modes[3].contains('t'),
            own: nick.and_then(|(conn, nick)| jobs::own(conn, nick, service)),
        })
    }

    /// Starts a new session, and ends the client's previous session if there is one.
    pub(super) fn enter(
        &mut self,
        at: Moment,
        exchange: Exchange,
        request: &HttpRequest,
        former: Option<Conn>,
        service: &mut dyn Service,
    ) -> Result<Option<HttpResponse>, HttpResponse> {
        let form: NewSession = routes::body(request)?;
        let no_login = || unauthorized(HttpResponse::error(401, "Your login has ended. Log in again"));
        let resumed = form.resume.then(|| tokens::credential_of(request).ok_or_else(no_login)).transpose()?;
        let is_resumed = resumed.is_some();
        // All tabs of a browser resume at the same moment. They must share one session, so that logging out
        // in one tab ends it for all.
        let shared = resumed.as_ref().and_then(|credential| self.sessions_of(credential).next());
        let (conn, requests) = if let Some(conn) = shared {
            (conn, [].into())
        } else {
            let requests = match &resumed {
                Some(credential) => [Request::Resume { credential: credential.clone() }].into(),
                None => form.requests(peer_of(request).ip(), service)?,
            };
            if let Some(conn) = former {
                self.end(at, conn, "Replaced by a new session", service);
            }
            (self.open_session(at, request, resumed.as_ref(), service)?, requests)
        };
        let (token, cookie) = (self.tokens.token(conn).into(), self.tokens.cookie(request));
        let job = Job::new(exchange, requests, Answer::Session { token, cookie, is_resumed });
        self.add(at, conn, job, service).map(|()| None)
    }

    /// Revokes the client's login, ends its session and deletes its cookie. If the session is gone, the
    /// cookie could still resume the login, so the login is resumed in order to revoke it.
    pub(super) fn log_out(
        &mut self,
        at: Moment,
        exchange: Exchange,
        request: &HttpRequest,
        client: Option<Conn>,
        service: &mut dyn Service,
    ) -> Result<Option<HttpResponse>, HttpResponse> {
        let cookie = self.tokens.cookie(request);
        let mut requests = Vec::new();
        let conn = match (client, tokens::credential_of(request)) {
            (Some(conn), _) => conn,
            (None, Some(credential)) => {
                let opened = self.open_session(at, request, Some(&credential), service);
                requests.push(Request::Resume { credential });
                opened.map_err(|error| cookie.delete(not_revoked(&error)))?
            }
            (None, None) => return Err(cookie.delete(no_session())),
        };
        let login = self.sessions.get(&conn).and_then(|session| session.login.clone());
        requests.extend(login.map(|(credential, _)| Request::LogOut { credential }));
        self.add(at, conn, Job::new(exchange, requests, Answer::LoggedOut(cookie)), service).map(|()| None)
    }

    /// Ends a session that has logged out, and the others that share its login.
    pub(super) fn end_login(&mut self, at: Moment, conn: Conn, service: &mut dyn Service) {
        let login = self.sessions.get(&conn).and_then(|session| session.login.as_ref());
        let others: Vec<Conn> = login.into_iter().flat_map(|(login, _)| self.sessions_of(login)).collect();
        for conn in [conn].into_iter().chain(others) {
            self.end(at, conn, "The session has ended", service);
        }
    }

    /// The credential for the cookie of a session that has logged in. A resumed login keeps its credential,
    /// since a new one would extend the login's lifetime.
    pub(super) fn credential(&mut self, conn: Conn, service: &dyn Service) -> Option<Secret> {
        let session = self.sessions.get_mut(&conn)?;
        if session.login.is_none() {
            session.login = service.credential(conn).map(|new| (new.clone(), self.tokens.digest(&new)));
        }
        session.login.clone().map(|(credential, _)| credential)
    }

    fn sessions_of(&self, credential: &Secret) -> impl Iterator<Item = Conn> {
        let digest = self.tokens.digest(credential);
        let has_it = move |session: &&Session| session.login.as_ref().is_some_and(|(_, own)| *own == digest);
        self.sessions.values().filter(has_it).map(|session| session.conn)
    }

    fn open_session(
        &mut self,
        at: Moment,
        request: &HttpRequest,
        resumed: Option<&Secret>,
        service: &mut dyn Service,
    ) -> Result<Conn, HttpResponse> {
        if self.sessions.len() >= SESSIONS_MAX {
            return Err(
                HttpResponse::error(503, "the server has too many sessions").with_header("retry-after", "60")
            );
        }
        let conn = self.next;
        service.opened(at, conn, peer_of(request)).map_err(|why| HttpResponse::error(503, why))?;
        self.next = Conn(conn.0 + 1);
        let mut session = Session::new(conn, at.now);
        session.login = resumed.map(|credential| (credential.clone(), self.tokens.digest(credential)));
        self.sessions.insert(conn, session);
        self.tick_at.get_or_insert(at.now + HEARTBEAT_INTERVAL);
        Ok(conn)
    }
}

fn peer_of(request: &HttpRequest) -> SocketAddr {
    request.peer.unwrap_or_else(|| SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)))
}

/// Turns an error into the response for a client without a valid login.
pub(super) fn unauthorized(error: HttpResponse) -> HttpResponse {
    error.with_status(401).with_header("www-authenticate", "Bearer")
}

pub(super) fn no_session() -> HttpResponse {
    let why = "this needs a session: POST /v1/session, then send its bearer token or its cookie";
    unauthorized(HttpResponse::error(401, why))
}

/// The response to a logout that has ended the session, but that the service could not record.
pub(super) fn not_revoked(error: &HttpResponse) -> HttpResponse {
    let body: serde_json::Value = error.read().unwrap_or_default();
    let why = body["error"].as_str().unwrap_or_default();
    let text = format!(
        "You are logged out here, but a copy of your cookie may still work: {why}. A new password ends all logins"
    );
    HttpResponse::error(503, text)
}
