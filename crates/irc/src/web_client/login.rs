//! Starts web sessions, with a password or with the credential of an earlier login.

use std::net::{Ipv4Addr, SocketAddr};

use ovid_agent::{Conn, Exchange, HttpRequest, HttpResponse};

use super::jobs::{self, Answer, Job};
use super::routes::{self, NewSession};
use super::session::Session;
use super::views::ServiceView;
use super::{HEARTBEAT_INTERVAL, SESSIONS_MAX, WebFrontEnd, tokens};
use crate::{Accounts, Action, Moment, Service};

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
        let peer = request.peer.unwrap_or_else(|| SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)));
        let form: NewSession = routes::body(request)?;
        let no_login = || HttpResponse::error(403, "Your login has ended. Log in again");
        let resumed = form.resume.then(|| tokens::credential_of(request).ok_or_else(no_login)).transpose()?;
        let answer = |tokens: &tokens::Tokens, conn| Answer::Session {
            token: tokens.token(conn).into(),
            cookie: tokens.cookie(request),
            resumed: resumed.clone(),
        };
        // All tabs of a browser resume at the same moment. They must share one session, so that logging out
        // in one tab ends it for all.
        let login = resumed.as_ref().map(|credential| self.tokens.digest(credential));
        if let Some(session) = self.sessions.values().find(|it| login.is_some() && it.login == login) {
            let conn = session.conn;
            let job = Job::new(exchange, [], answer(&self.tokens, conn));
            return self.add(at, conn, job, service).map(|()| None);
        }
        let requests = if resumed.is_some() { [].into() } else { form.requests(peer.ip(), service)? };
        if let Some(conn) = former {
            self.end(at, conn, "Replaced by a new session", service);
        }
        if self.sessions.len() >= SESSIONS_MAX {
            return Err(
                HttpResponse::error(503, "the server has too many sessions").with_header("retry-after", "60")
            );
        }
        let conn = self.next;
        service.opened(at, conn, peer).map_err(|why| HttpResponse::error(503, why))?;
        self.next = Conn(conn.0 + 1);
        let mut session = Session::new(conn, at.now);
        session.login = login;
        self.sessions.insert(conn, session);
        self.tick_at.get_or_insert(at.now + HEARTBEAT_INTERVAL);
        let job = Job::new(exchange, requests, answer(&self.tokens, conn));
        let action = resumed.map(|credential| Action::Resume { credential });
        self.add(at, conn, Job { action, ..job }, service).map(|()| None)
    }
}
