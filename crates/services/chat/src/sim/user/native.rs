//! A simulated user with ovid's own (*native*) client. The user executes the client's outputs, and records
//! the client's network traffic and the events that the client reports.

mod group_setup;
mod pending;

use bytes::Bytes;
use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::wire::LengthFrames;
use ovid_agent::{Conn, NetworkEvent, NetworkRequest, NoMessage, Opening, Outbox};
use prost::Message as _;

use self::group_setup::GroupSetup;
use self::pending::PendingRequest;
use super::super::journal::Observation;
use super::{FRAME_BYTES_MAX, Observer, Timers, requests, text_of};
use crate::proto::{ErrorCode, Message, Route, message, route};
use crate::service::ConversationId;
use crate::service::client::{Client, ClientEvent, ClientOptions, ClientOutput, MessageLocation, Recipient};

#[derive(Debug)]
pub(in crate::sim) struct Native {
    pub(super) observer: Observer,
    rng: Rng,
    client: Client,
    /// The dial number of each connection. `conns` is the inverse.
    dials: SortedMap<Conn, u64>,
    conns: SortedMap<u64, Conn>,
    /// The unique identifier of each pending message, by the ticket that the client issued for it.
    texts: SortedMap<u64, String>,
    /// Whether the client acknowledges shown messages automatically. If not, this user acknowledges them
    /// later.
    acknowledges: bool,
    shown: SortedMap<(Bytes, ConversationId), MessageLocation>,
    group_setup: Option<GroupSetup>,
    pending_requests: SortedMap<u64, PendingRequest>,
    timers: Timers<Timer>,
    /// Whether the client instance is being replaced, in which case its pending messages are expected to be
    /// reported as refused.
    is_moving: bool,
    /// Whether the user may have been deleted. If so, it is no error if a log-in fails or the servers forget
    /// the client instance.
    deletes: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    Connect,
    Acknowledge,
    /// Continues the group setup.
    Make,
    /// Moves to the next cluster in which the user has yet to log in.
    Tour,
    /// Requests the presence of the user's contacts.
    Who,
    Recreate,
    Away,
    Back,
}

impl Native {
    pub(super) fn new(observer: Observer, mut rng: Rng) -> Self {
        let who = &observer.who;
        let password = requests::password(&who.name);
        let options = ClientOptions {
            register: observer.registers(),
            echo: rng.index(2) == 0,
            acknowledges: rng.index(2) == 0,
            window: [1, 4, 1024][rng.index(3)],
            ..ClientOptions::new(who.name.clone(), password, observer.servers(&mut rng))
        };
        let group_setup =
            who.makes.as_ref().map(|(group, members)| GroupSetup::new(group, members, &observer.journal));
        let acknowledges = options.acknowledges;
        let is_own =
            |seen: &Observation| matches!(seen, Observation::Deleting { user, .. } if *user == who.name);
        let deletes = observer.journal.borrow().iter().any(is_own);
        Self {
            client: Client::new(options, rng.fork()),
            observer,
            rng,
            dials: SortedMap::new(),
            conns: SortedMap::new(),
            texts: SortedMap::new(),
            acknowledges,
            shown: SortedMap::new(),
            group_setup,
            pending_requests: SortedMap::new(),
            timers: Timers::new(),
            is_moving: false,
            deletes,
        }
    }

    pub(super) fn start(&mut self, now: Time, out: &mut Outbox<NoMessage>) {
        self.client.connect(now, &[]);
        self.carry_out(now, out);
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        [self.timers.next(), self.client.deadline()].into_iter().flatten().min()
    }

    pub(super) fn about(&self) -> String {
        let on = if self.client.is_logged_in() { "online" } else { "not online" };
        format!(
            "{} {on} in cluster {}, {} messages not answered",
            self.observer.who.name,
            self.observer.cluster,
            self.client.waiting()
        )
    }

    fn set(&mut self, now: Time, timer: Timer, range_ms: (u64, u64)) {
        self.timers.set(now, &mut self.rng, timer, range_ms);
    }
}

/// Commands.
impl Native {
    pub(super) fn write(&mut self, now: Time, to: &str, bytes: usize, out: &mut Outbox<NoMessage>) {
        let (text, payload) = self.observer.new_message(to, bytes);
        let name = to.to_owned();
        let to = if requests::is_group(to) { Recipient::Group(name) } else { Recipient::User(name) };
        let ticket = self.client.send(now, to, payload);
        self.texts.insert(ticket, text);
        self.carry_out(now, out);
    }

    /// Either breaks the connection so that the client fails over, or disconnects gracefully and reconnects.
    pub(super) fn leave(&mut self, now: Time, out: &mut Outbox<NoMessage>) {
        if self.rng.index(2) == 0 {
            self.client.disconnect(now);
            self.set(now, Timer::Connect, (0, 100));
        } else if let Some((dial, conn)) = self.conns.pop_first() {
            self.dials.remove(&conn);
            out.outside(NetworkRequest::HangUp { conn });
            self.client.closed(now, dial);
        }
        self.carry_out(now, out);
    }

    /// Schedules a move to the other cluster and back, to collect the messages that the other cluster fetched
    /// for this user earlier. The move is late enough that the current cluster has delivered every message
    /// that it can.
    pub(super) fn visit_clusters(&mut self, now: Time) {
        self.set(now, Timer::Away, (AWAY_MS, AWAY_MS));
        self.set(now, Timer::Back, (BACK_MS, BACK_MS));
    }

    /// Moves to another cluster, with or without acknowledging the last messages read.
    pub(super) fn switch_cluster(&mut self, now: Time, cluster: usize, out: &mut Outbox<NoMessage>) {
        if cluster != self.observer.cluster && self.observer.is_known() {
            if self.rng.index(2) == 0 {
                self.client.disconnect(now);
            }
            self.restart_in(now, cluster, out);
        }
    }

    /// Restarts as a new client instance in `cluster`.
    fn restart_in(&mut self, now: Time, cluster: usize, out: &mut Outbox<NoMessage>) {
        self.is_moving = true;
        self.client.start_new_instance(now);
        self.carry_out(now, out);
        self.is_moving = false;
        self.observer.move_to(cluster);
        let servers = self.observer.servers(&mut self.rng);
        self.client.register(self.observer.registers());
        self.client.connect(now, &servers);
        self.carry_out(now, out);
    }

    /// Handles the timers that are due.
    pub(super) fn timeout(&mut self, now: Time, out: &mut Outbox<NoMessage>) {
        self.client.timeout(now);
        self.carry_out(now, out);
        while let Some(timer) = self.timers.take_due(now) {
            match timer {
                Timer::Connect if self.conns.is_empty() => self.client.connect(now, &[]),
                Timer::Connect => {}
                Timer::Acknowledge => {
                    for location in std::mem::take(&mut self.shown).into_values() {
                        self.client.acknowledge(now, &location);
                    }
                }
                Timer::Make => self.continue_group_setup(now),
                Timer::Who => self.request_presence(now),
                Timer::Away | Timer::Back => self.switch_cluster(now, 1 - self.observer.cluster, out),
                Timer::Recreate => self.restart_in(now, self.observer.who.home, out),
                Timer::Tour => {
                    if let Some(cluster) = self.observer.tour.first().copied() {
                        self.switch_cluster(now, cluster, out);
                    }
                }
            }
            self.carry_out(now, out);
        }
    }
}

/// The adapter between the client and the simulated world.
impl Native {
    pub(super) fn outside(&mut self, now: Time, event: &NetworkEvent<'_>, out: &mut Outbox<NoMessage>) {
        match event {
            NetworkEvent::Opened { conn, by: Opening::Dialled(dial), .. } => {
                if self.client.opened(now, *dial) {
                    self.dials.insert(*conn, *dial);
                    self.conns.insert(*dial, *conn);
                } else {
                    out.outside(NetworkRequest::HangUp { conn: *conn });
                }
            }
            NetworkEvent::Unreachable { token, .. } => self.client.unreachable(now, *token),
            NetworkEvent::Frames { conn, frames } => {
                if let Some(dial) = self.dials.get(conn) {
                    for frame in frames.clone() {
                        let route = Route::decode(frame).expect("servers send valid messages");
                        self.observer.on_route(conn.0, &route);
                    }
                    self.client.frames(now, *dial, frames.clone());
                }
            }
            NetworkEvent::Closed { conn, .. } => {
                if let Some(dial) = self.dials.remove(conn) {
                    self.conns.remove(&dial);
                    self.client.closed(now, dial);
                }
            }
            _ => {}
        }
        self.carry_out(now, out);
    }

    fn carry_out(&mut self, now: Time, out: &mut Outbox<NoMessage>) {
        loop {
            let outputs: Vec<ClientOutput> = self.client.take_outputs().collect();
            if outputs.is_empty() {
                return;
            }
            for output in outputs {
                match output {
                    ClientOutput::Dial { dial: token, to } => {
                        let (frame_bytes_max, tls) = (FRAME_BYTES_MAX, false);
                        out.outside(NetworkRequest::Dial { token, to, frame_bytes_max, tls });
                    }
                    ClientOutput::Frames { dial, bytes } => {
                        self.record_frames(&bytes);
                        if let Some(conn) = self.conns.get(&dial) {
                            out.outside(NetworkRequest::Frames { conn: *conn, bytes });
                        }
                    }
                    ClientOutput::HangUp { dial } => {
                        if let Some(conn) = self.conns.remove(&dial) {
                            self.dials.remove(&conn);
                            out.outside(NetworkRequest::HangUp { conn });
                        }
                    }
                    ClientOutput::Event(event) => self.event(now, event),
                }
            }
        }
    }

    /// Records the login requests and acknowledgements that the client sends.
    fn record_frames(&self, bytes: &[u8]) {
        let (frames, _) = LengthFrames::split(bytes, FRAME_BYTES_MAX).expect("frames of usual lengths");
        for frame in frames {
            let route = Route::decode(frame).expect("the client sends valid messages");
            if matches!(route.payload, Some(route::Payload::User(_))) {
                let (user, cluster) = (self.observer.who.name.clone(), self.observer.cluster);
                self.observer.record(Observation::LogInSent { user, cluster });
            }
            for position in &route.acknowledged {
                let (user, upto) = (self.observer.who.name.clone(), self.observer.place(position));
                self.observer.record(Observation::AcknowledgementSent { user, upto });
            }
        }
    }

    fn event(&mut self, now: Time, event: ClientEvent) {
        match event {
            ClientEvent::LoggedIn { .. } => {
                self.observer.logged_in();
                self.set(now, Timer::Make, (0, 100));
                self.set(now, Timer::Tour, (0, 300));
            }
            ClientEvent::LogInFailed { .. } if self.deletes => {
                self.set(now, Timer::Recreate, (100, 500));
            }
            ClientEvent::LogInFailed { why } => {
                let user = self.observer.who.name.clone();
                self.observer.record(Observation::LogInRefused { user, why });
                self.set(now, Timer::Connect, (100, 500));
            }
            ClientEvent::Accepted { ticket, place } => {
                let text = self.texts.remove(&ticket).expect("each ticket is answered once");
                let place = place.map(|place| self.observer.place(&place.into()));
                self.observer.acknowledged(text, place);
            }
            ClientEvent::Refused { ticket, code, .. } => {
                let text = self.texts.remove(&ticket).expect("each ticket is answered once");
                if code == ErrorCode::ClientForgotten && !self.is_moving && !self.deletes {
                    self.observer.record(Observation::Forgotten { client: self.observer.client });
                }
                self.observer.record(Observation::Abandoned { text });
            }
            ClientEvent::Message { location, message } => {
                let (client, user) = (self.observer.client, self.observer.who.name.clone());
                let (text, at) = (text_of(&message), self.observer.place(&location.place.into()));
                let of = conversation_of(&user, &message);
                self.observer.record(Observation::Shown { client, user, of, text, place: at });
                if !self.acknowledges {
                    self.shown.insert((location.cluster.clone(), location.place.conversation), location);
                    if !self.timers.is_set(Timer::Acknowledge) {
                        let longest = [0, 20, 300][self.rng.index(3)];
                        self.set(now, Timer::Acknowledge, (0, longest));
                    }
                }
            }
            ClientEvent::Answer { request, answer } => {
                if let Some(pending) = self.pending_requests.remove(&request) {
                    self.answered(now, pending, answer);
                }
            }
            ClientEvent::Presence { user, online } => self.presence(user, online),
            ClientEvent::Disconnected => {
                self.observer.record(Observation::LoggedOut { client: self.observer.client });
            }
            ClientEvent::ReadBy { .. } => {}
        }
    }
}

/// The name of a message's conversation, as `user` sees it: the other user or the group, followed by `@tag`
/// if it is in another cluster.
fn conversation_of(user: &str, message: &Message) -> String {
    let other = if message.r#type() == message::Type::Group || message.sender_id == user {
        &message.receiver_id
    } else {
        &message.sender_id
    };
    let at = message.cluster.as_ref().map_or(String::new(), |tag| format!("@{tag}"));
    format!("{other}{at}")
}

/// The delays after which a user moves to the other cluster (`AWAY_MS`) and returns (`BACK_MS`). Both exceed
/// the longest reconnect backoff between clusters.
const AWAY_MS: u64 = 30_000;
const BACK_MS: u64 = 55_000;
