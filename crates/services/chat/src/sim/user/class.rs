//! A simulated *class client*, the legacy client that a university class wrote in 2017. It does not number,
//! acknowledge or retransmit messages.

mod visits;

use std::net::SocketAddr;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_agent::{Conn, NetworkEvent, NetworkRequest, NoMessage, Opening, Outbox};
use prost::Message as _;

use self::visits::Visit;
use super::{FRAME_BYTES_MAX, Observation, Observer, Timers, requests};
use crate::proto::{ErrorCode, Response, Route, User, put_frame, route};

#[derive(Debug)]
pub(in crate::sim) struct Class {
    pub(super) observer: Observer,
    rng: Rng,
    stage: Stage,
    /// The known servers. `server` is the index of the current one.
    servers: Vec<SocketAddr>,
    server: usize,
    dials: u64,
    requests: i64,
    /// Whether the name is registered in this cluster, presumably by this user.
    registered: bool,
    /// The unanswered messages, with their request ids.
    unanswered: Vec<(i64, String)>,
    ping: Option<i64>,
    timers: Timers<Timer>,
    visit: Visit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// There is no connection; a timer will dial again.
    Disconnected,
    Dialling,
    LoggingIn {
        conn: Conn,
        request: i64,
    },
    Online {
        conn: Conn,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    Dial,
    /// The server has not responded, so the client fails over.
    Silence,
    Ping,
    /// The client moves to the next cluster in which the user has yet to log in.
    Tour,
    /// The client takes the next step of the redelivery check.
    Visit,
}

impl Class {
    pub(super) fn new(observer: Observer, mut rng: Rng) -> Self {
        let (servers, registered) = (observer.servers(&mut rng), !observer.registers());
        Self {
            observer,
            rng,
            stage: Stage::Disconnected,
            servers,
            server: 0,
            dials: 0,
            requests: 0,
            registered,
            unanswered: Vec::new(),
            ping: None,
            timers: Timers::new(),
            visit: Visit::None,
        }
    }

    pub(super) fn start(&mut self, out: &mut Outbox<NoMessage>) {
        self.dial(out);
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.timers.next()
    }

    pub(super) fn about(&self) -> String {
        let (name, stage, waiting) = (&self.observer.who.name, self.stage, self.unanswered.len());
        format!("{name} {stage:?}, {waiting} messages not answered")
    }

    fn set(&mut self, now: Time, timer: Timer, range_ms: (u64, u64)) {
        self.timers.set(now, &mut self.rng, timer, range_ms);
    }

    fn request(&mut self) -> i64 {
        self.requests += 1;
        self.requests
    }

    /// Sends a message, or does nothing if the client is not logged in.
    pub(super) fn write(&mut self, to: &str, bytes: usize, out: &mut Outbox<NoMessage>) {
        let Stage::Online { conn } = self.stage else { return };
        let (text, payload) = self.observer.new_message(to, bytes);
        let id = self.request();
        let message = requests::message(&self.observer.who.name, to, payload);
        let payload = Some(route::Payload::Message(message));
        send(&Route { id, path: 3, payload, ..Route::default() }, conn, out);
        self.unanswered.push((id, text));
    }
}

/// Connections.
impl Class {
    fn dial(&mut self, out: &mut Outbox<NoMessage>) {
        self.stage = Stage::Dialling;
        self.dials += 1;
        self.server = (self.server + 1) % self.servers.len();
        let (token, to) = (self.dials, self.servers[self.server]);
        out.outside(NetworkRequest::Dial { token, to, frame_bytes_max: FRAME_BYTES_MAX, tls: false });
    }

    pub(super) fn outside(&mut self, now: Time, event: NetworkEvent<'_>, out: &mut Outbox<NoMessage>) {
        match event {
            NetworkEvent::Opened { conn, by: Opening::Dialled(token), .. } => {
                if token == self.dials && self.stage == Stage::Dialling {
                    self.log_in(now, conn, out);
                } else {
                    out.outside(NetworkRequest::HangUp { conn });
                }
            }
            NetworkEvent::Unreachable { token, .. } if token == self.dials => {
                self.disconnected(now, (20, 300));
            }
            NetworkEvent::Frames { conn, frames } => {
                for frame in frames {
                    if self.conn() != Some(conn) {
                        return;
                    }
                    let route = Route::decode(frame).expect("servers send valid messages");
                    self.observer.on_route(conn.0, &route);
                    if let Some(route::Payload::Response(response)) = &route.payload {
                        let place = route.posted.as_ref().and_then(|posted| posted.position.as_ref());
                        let place = place.map(|position| self.observer.place(position));
                        self.answered(now, (conn, route.id), response, place, out);
                    }
                }
            }
            NetworkEvent::Closed { conn, .. } if self.conn() == Some(conn) => {
                self.disconnected(now, (0, 100));
            }
            _ => {}
        }
    }

    fn conn(&self) -> Option<Conn> {
        match self.stage {
            Stage::LoggingIn { conn, .. } | Stage::Online { conn } => Some(conn),
            Stage::Disconnected | Stage::Dialling => None,
        }
    }

    /// Handles a closed connection. Dials another server after a random delay in `range_ms`.
    fn disconnected(&mut self, now: Time, range_ms: (u64, u64)) {
        if matches!(self.stage, Stage::Online { .. }) {
            self.observer.record(Observation::LoggedOut { client: self.observer.client });
        }
        self.stage = Stage::Disconnected;
        self.timers.at.retain(|timer, _| *timer == Timer::Visit);
        self.ping = None;
        for (_, text) in std::mem::take(&mut self.unanswered) {
            self.observer.record(Observation::Abandoned { text });
        }
        self.set(now, Timer::Dial, range_ms);
    }

    pub(super) fn leave(&mut self, now: Time, out: &mut Outbox<NoMessage>) {
        if let Some(conn) = self.conn() {
            out.outside(NetworkRequest::HangUp { conn });
            self.disconnected(now, (0, 100));
        }
    }

    /// Moves to another cluster.
    pub(super) fn switch_cluster(&mut self, now: Time, cluster: usize, out: &mut Outbox<NoMessage>) {
        if cluster == self.observer.cluster || !self.observer.is_known() {
            return;
        }
        if let Some(conn) = self.conn() {
            out.outside(NetworkRequest::HangUp { conn });
        }
        self.disconnected(now, (0, 100));
        self.observer.move_to(cluster);
        (self.registered, self.visit) = (!self.observer.registers(), Visit::None);
        self.servers = self.observer.servers(&mut self.rng);
    }

    fn log_in(&mut self, now: Time, conn: Conn, out: &mut Outbox<NoMessage>) {
        let request = self.request();
        self.stage = Stage::LoggingIn { conn, request };
        self.set(now, Timer::Silence, (3_000, 4_000));
        let name = &self.observer.who.name;
        let user: User = if self.registered { requests::access(name) } else { requests::register(name) };
        let payload = Some(route::Payload::User(user));
        send(&Route { id: request, path: 2, payload, ..Route::default() }, conn, out);
    }
}

/// Responses and timers.
impl Class {
    fn answered(
        &mut self,
        now: Time,
        (conn, id): (Conn, i64),
        response: &Response,
        place: Option<super::Place>,
        out: &mut Outbox<NoMessage>,
    ) {
        let code = ErrorCode::try_from(response.error_code.unwrap_or(0)).unwrap_or(ErrorCode::Invalid);
        let done = response.success == Some(true);
        if matches!(self.stage, Stage::LoggingIn { request, .. } if request == id) {
            self.log_in_answered(now, conn, done, code, out);
        } else if self.ping == Some(id) {
            self.ping = None;
            self.timers.at.remove(&Timer::Silence);
            self.set(now, Timer::Ping, (200, 500));
        } else if let Some(which) = self.unanswered.iter().position(|(request, _)| *request == id) {
            let (_, text) = self.unanswered.remove(which);
            if done {
                if self.visit == Visit::Writing {
                    self.visit = Visit::Written;
                }
                self.observer.acknowledged(text, place);
            } else {
                self.observer.record(Observation::Abandoned { text });
            }
        }
    }

    fn log_in_answered(
        &mut self,
        now: Time,
        conn: Conn,
        done: bool,
        code: ErrorCode,
        out: &mut Outbox<NoMessage>,
    ) {
        if done {
            self.registered = true;
            self.stage = Stage::Online { conn };
            self.observer.logged_in();
            self.timers.at.remove(&Timer::Silence);
            self.set(now, Timer::Ping, (200, 500));
            self.set(now, Timer::Tour, (0, 300));
            return self.visit_online(now);
        }
        if code == ErrorCode::NameTaken {
            self.registered = true;
            return self.log_in(now, conn, out);
        }
        if code == ErrorCode::WrongPassword {
            let (user, why) = (self.observer.who.name.clone(), format!("{code:?}"));
            self.observer.record(Observation::LogInRefused { user, why });
        }
        out.outside(NetworkRequest::HangUp { conn });
        self.disconnected(now, (100, 500));
    }

    pub(super) fn timeout(&mut self, now: Time, out: &mut Outbox<NoMessage>) {
        while let Some(timer) = self.timers.take_due(now) {
            match (timer, self.stage) {
                (Timer::Dial, _) => self.dial(out),
                (Timer::Silence, _) => self.leave(now, out),
                (Timer::Ping, Stage::Online { conn }) => {
                    let id = self.request();
                    self.ping = Some(id);
                    self.set(now, Timer::Silence, (1_500, 2_000));
                    send(&Route { id, ..Route::default() }, conn, out);
                }
                (Timer::Tour, Stage::Online { .. }) => {
                    if let Some(cluster) = self.observer.tour.first().copied() {
                        self.switch_cluster(now, cluster, out);
                    }
                }
                (Timer::Visit, _) => self.continue_visit(now, out),
                _ => {}
            }
        }
    }
}

/// Sends one frame.
fn send(route: &Route, conn: Conn, out: &mut Outbox<NoMessage>) {
    let mut bytes = Vec::new();
    put_frame(route, &mut bytes);
    out.outside(NetworkRequest::Frames { conn, bytes: bytes.into() });
}
