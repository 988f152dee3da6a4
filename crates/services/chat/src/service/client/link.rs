//! The client's connection: choosing a server, logging in, and failing over.

use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::time::Time;

use super::{Client, ClientEvent, ClientInstance, ClientOptions, ClientOutput};
use crate::proto::{ErrorCode, Login, Position, Route, User, Welcome, route, user};

/// The state of the connection.
#[derive(Debug)]
pub(super) enum Link {
    /// No connection is wanted.
    Disconnected,
    /// All servers have failed. The client backs off before the next round.
    Waiting {
        until: Time,
    },
    Dialling {
        dial: u64,
        server: SocketAddr,
        until: Time,
    },
    /// The server is checking the password or the token.
    LoggingIn {
        dial: u64,
        server: SocketAddr,
        until: Time,
        method: LogInMethod,
    },
    /// The client is logged in. `pinged_at` is set while a ping is outstanding.
    LoggedIn {
        dial: u64,
        server: SocketAddr,
        received_at: Time,
        pinged_at: Option<Time>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogInMethod {
    Registering,
    Password,
    Token,
}

impl Link {
    pub(super) fn dial(&self) -> Option<u64> {
        match self {
            Self::Disconnected | Self::Waiting { .. } => None,
            Self::Dialling { dial, .. } | Self::LoggingIn { dial, .. } | Self::LoggedIn { dial, .. } => {
                Some(*dial)
            }
        }
    }

    pub(super) fn deadline(&self, options: &ClientOptions) -> Option<Time> {
        match self {
            Self::Disconnected => None,
            Self::Waiting { until } | Self::Dialling { until, .. } | Self::LoggingIn { until, .. } => {
                Some(*until)
            }
            Self::LoggedIn { received_at, pinged_at, .. } => {
                Some(pinged_at.unwrap_or(*received_at) + options.silence)
            }
        }
    }
}

impl Client {
    /// Connects to the next server. If `servers` is not empty, it replaces the known servers, which is how a
    /// user moves to another cluster.
    pub(crate) fn connect(&mut self, now: Time, servers: &[SocketAddr]) {
        self.now = now;
        self.hang_up();
        if !servers.is_empty() && servers != self.servers {
            self.servers = servers.to_vec();
            self.next_server = 0;
            // The token and this instance's message numbers may be invalid on the new servers.
            self.token = None;
        }
        self.must_register = self.options.register;
        (self.tries, self.rounds) = (0, 0);
        self.dial_next();
        self.flush();
    }

    /// Sets whether the next [`Client::connect`] registers the user if the name is free. A user registered in
    /// one cluster can log in to others as a guest, without registering there.
    pub(crate) fn register(&mut self, register: bool) {
        self.options.register = register;
    }

    /// Starts a new client instance, to prepare for a [`Client::connect`] to another cluster. The client
    /// remembers which messages it has received. Messages that were sent but not answered may or may not have
    /// been accepted, and are reported with [`ErrorCode::ClientForgotten`].
    pub(crate) fn start_new_instance(&mut self, now: Time) {
        self.now = now;
        self.hang_up();
        self.places.leave();
        (self.token, self.acknowledge_at) = (None, None);
        self.renew_instance();
    }

    /// Closes the connection and stays disconnected.
    pub(crate) fn disconnect(&mut self, now: Time) {
        self.now = now;
        if self.is_logged_in() {
            self.acknowledge_all();
        }
        self.flush();
        self.hang_up();
    }

    /// Reports a successful dial. Returns whether the connection is still wanted; if not, the host must close
    /// it.
    pub(crate) fn opened(&mut self, now: Time, dialled: u64) -> bool {
        self.now = now;
        let Link::Dialling { dial, server, .. } = self.link else { return false };
        if dial != dialled {
            return false;
        }
        let method = match (&self.token, self.must_register) {
            (_, true) => LogInMethod::Registering,
            (Some(_), false) => LogInMethod::Token,
            (None, false) => LogInMethod::Password,
        };
        self.log_in(dial, server, method);
        self.flush();
        true
    }

    /// Reports a failed dial.
    pub(crate) fn unreachable(&mut self, now: Time, dial: u64) {
        self.closed(now, dial);
    }

    pub(crate) fn closed(&mut self, now: Time, dial: u64) {
        self.now = now;
        if self.link.dial() == Some(dial) {
            self.connection_lost();
        }
        self.flush();
    }

    pub(super) fn link_timeout(&mut self) {
        let now = self.now;
        if self.link.deadline(&self.options).is_none_or(|deadline| deadline > now) {
            return;
        }
        match &mut self.link {
            Link::Disconnected => {}
            Link::Waiting { .. } => self.dial_next(),
            Link::LoggedIn { pinged_at: pinged_at @ None, .. } => {
                *pinged_at = Some(now);
                // Any frame shows that the server is alive, so the content of the response does not matter.
                self.put(&Route { id: PING, path: route::Path::Ping.into(), ..Route::default() });
            }
            Link::Dialling { .. } | Link::LoggingIn { .. } | Link::LoggedIn { .. } => self.fail_over(),
        }
    }

    pub(super) fn log_in_answered(&mut self, error: Option<(ErrorCode, String)>, welcome: Option<Welcome>) {
        let Link::LoggingIn { dial, server, method, .. } = self.link else { return };
        match error {
            None => self.logged_in(dial, server, welcome.unwrap_or_default()),
            Some((ErrorCode::NameTaken, _)) if method == LogInMethod::Registering => {
                self.must_register = false;
                self.log_in(dial, server, LogInMethod::Password);
            }
            Some((ErrorCode::WrongPassword, _)) if method == LogInMethod::Token => {
                self.token = None;
                self.log_in(dial, server, LogInMethod::Password);
            }
            Some((ErrorCode::WrongPassword | ErrorCode::Invalid | ErrorCode::Forbidden, why)) => {
                self.hang_up();
                self.emit(ClientEvent::LogInFailed { why });
            }
            Some(_) => self.fail_over(),
        }
    }

    /// Logs in as a new client instance on the same connection, because the server does not know the current
    /// instance.
    pub(super) fn restart_instance(&mut self) {
        self.renew_instance();
        if let Link::LoggedIn { dial, server, .. } = self.link {
            let method = if self.token.is_some() { LogInMethod::Token } else { LogInMethod::Password };
            self.log_in(dial, server, method);
        }
    }

    fn renew_instance(&mut self) {
        self.instance = ClientInstance(self.rng.bytes());
        for ticket in self.send_queue.renumber() {
            let why = "it is unknown whether the message was accepted".to_owned();
            self.emit(ClientEvent::Refused { ticket, code: ErrorCode::ClientForgotten, why });
        }
    }

    fn log_in(&mut self, dial: u64, server: SocketAddr, method: LogInMethod) {
        // Checking a token is cheap, so a healthy server responds quickly and a shorter timeout is enough.
        let timeout =
            if method == LogInMethod::Token { self.options.log_in / 3 } else { self.options.log_in };
        self.link = Link::LoggingIn { dial, server, method, until: self.now + timeout };
        let password = || Some(String::from_utf8_lossy(&self.options.password.0).into_owned());
        let action =
            if method == LogInMethod::Registering { user::Action::Register } else { user::Action::Access };
        let user = User {
            uname: self.options.name.clone(),
            password: if method == LogInMethod::Token { None } else { password() },
            action: action.into(),
            ..User::default()
        };
        let login = Login {
            client: Some(self.instance.0.to_vec().into()),
            token: self.token.clone().filter(|_| method == LogInMethod::Token),
            have: self.places.received().map(Position::from).collect(),
            echo: Some(self.options.echo),
            cluster: self.places.current_cluster().filter(|cluster| !cluster.is_empty()).cloned(),
        };
        let route = Route {
            id: LOG_IN,
            path: route::Path::User.into(),
            payload: Some(route::Payload::User(user)),
            login: Some(login),
            ..Route::default()
        };
        self.put(&route);
    }

    fn logged_in(&mut self, dial: u64, server: SocketAddr, welcome: Welcome) {
        self.link = Link::LoggedIn { dial, server, received_at: self.now, pinged_at: None };
        self.must_register = false;
        (self.tries, self.rounds) = (0, 0);
        self.token = welcome.token.or(self.token.take());
        self.add_servers(welcome.servers.iter().filter_map(|server| server.parse().ok()));
        if let Some(in_flight_max) = welcome.in_flight_max {
            self.send_queue.limit_window(usize::try_from(in_flight_max).unwrap_or(usize::MAX));
        }
        // If the server does not name its cluster, assume that the cluster has not changed.
        let cluster = welcome.cluster.or_else(|| self.places.current_cluster().cloned()).unwrap_or_default();
        if self.places.enter(cluster) {
            // This is a different or re-created cluster. It has ignored the progress that the log-in
            // reported, and does not know this client instance.
            return self.restart_instance();
        }
        // A new account expects number 1 even if the deleted one has accepted that message.
        let account = self.token.as_ref().and_then(|token| token.first_chunk().copied());
        let is_new = account.is_some_and(|new| self.account.replace(new).is_some_and(|old| old != new));
        if (is_new && self.send_queue.has_sent())
            || welcome.expected.is_some_and(|expected| expected < self.send_queue.first())
        {
            return self.restart_instance();
        }
        self.emit(ClientEvent::LoggedIn { server });
        self.send_queue.resend_all();
        self.pump();
        // Acknowledgements on the last connection may have been lost.
        self.places.acknowledge_again();
        self.acknowledge_all();
    }

    fn add_servers(&mut self, servers: impl Iterator<Item = SocketAddr>) {
        for server in servers {
            if self.servers.len() < SERVERS_MAX && !self.servers.contains(&server) {
                self.servers.push(server);
            }
        }
    }

    /// Abandons a silent or unusable server, and tries the next one.
    pub(super) fn fail_over(&mut self) {
        if let Some(dial) = self.link.dial() {
            self.frames.clear();
            self.outputs.push_back(ClientOutput::HangUp { dial });
        }
        self.connection_lost();
    }

    fn connection_lost(&mut self) {
        self.drop_connection();
        self.next_server += 1;
        self.dial_next();
    }

    fn hang_up(&mut self) {
        if let Some(dial) = self.link.dial() {
            self.outputs.push_back(ClientOutput::HangUp { dial });
        }
        self.drop_connection();
    }

    /// Forgets the connection and fails its pending requests.
    fn drop_connection(&mut self) {
        self.frames.clear();
        if self.is_logged_in() {
            self.emit(ClientEvent::Disconnected);
        }
        self.link = Link::Disconnected;
        for request in std::mem::take(&mut self.pending_requests).into_values() {
            self.fail_request(request, "the connection is lost");
        }
    }

    /// Dials the next server, or backs off if all servers have failed in this round.
    fn dial_next(&mut self) {
        if self.tries >= self.servers.len() {
            self.tries = 0;
            let longest = (BACKOFF_MIN * 2u32.pow(self.rounds.min(10))).min(BACKOFF_MAX);
            self.rounds = self.rounds.saturating_add(1);
            self.link = Link::Waiting { until: self.now + self.rng.duration(longest / 2, longest) };
            return;
        }
        self.tries += 1;
        self.next_server %= self.servers.len();
        self.dials += 1;
        let (dial, server) = (self.dials, self.servers[self.next_server]);
        self.link = Link::Dialling { dial, server, until: self.now + self.options.dial };
        self.outputs.push_back(ClientOutput::Dial { dial, to: server });
    }
}

/// The `Route::id` values of log-ins and pings. Messages use positive ids, and other requests small negative
/// ones.
pub(super) const LOG_IN: i64 = i64::MIN;
const PING: i64 = i64::MIN + 1;
/// The initial and maximum backoff after a round in which all servers failed.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// The maximum number of servers that are remembered.
const SERVERS_MAX: usize = 64;
