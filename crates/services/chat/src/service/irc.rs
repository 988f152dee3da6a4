//! The gateway for IRC clients, the web page and the HTTP API. Users appear as nicknames, and groups as
//! channels.
//!
//! Each IRC or web client is backed by an internal chat client ([`InternalOutput`]). Commands are
//! translated to ordinary requests, so the chat's limits, log-in and message ordering apply.
//!
//! - On log-in, an IRC client joins all of its user's groups, and receives the unread messages with their
//!   original times.
//! - A message counts as read once the client has answered a `PING` sent after it.
//! - Leaving a channel only hides the group in that client. Its messages stay unread, and are delivered when
//!   the client rejoins.
//!
//! Web clients differ in three ways. They see names unescaped ([`names`]). They fetch the messages that they
//! display, so unread messages are not pushed to them. And leaving a channel removes the user from the group.

mod access;
mod export;
mod former;
mod login;
mod names;
mod requests;
mod responses;
mod search;
mod service;
mod session;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use log::warn;
use ovid_agent::budget::Budget;
use ovid_agent::health::Vitals;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::wire::LengthFrames;
use ovid_agent::{
    Carries, Conn, Framing, NetworkEvent, NetworkRequest, Opening, Outbox, PortId, Stream, log_throttle,
};
use ovid_irc::web_client::WebFrontEnd;
use ovid_irc::wire::Reply;
use ovid_irc::{Cap, Events, Irc, Moment, Rules, Service};

pub(crate) use self::names::short_tag;
use self::session::Session;
use super::front::{Front, InternalOutput, Turn};
use super::settings::Settings;
use super::{IRC_SERVED, PAGE_SERVED};
use crate::proto::{Route, read_route};

/// The port for IRC clients.
const PORT: PortId = PortId(7);
/// The port for the web page and the HTTP API.
const WEB_PORT: PortId = PortId(8);
const LISTEN_RETRY_DELAY: Duration = Duration::from_secs(1);

/// One server's interfaces for clients that do not speak the chat's native protocol.
#[derive(Debug)]
pub(super) struct Interfaces {
    settings: Arc<Settings>,
    rules: Rules,
    /// Paces the lists of members that IRC clients get when they log in. A waiting client's registration
    /// stays pending.
    greetings: Budget<Conn>,
    irc: Irc,
    web: WebFrontEnd,
    sessions: SortedMap<Conn, Session>,
    /// The clients that have been sent data since their send buffer was last reported empty.
    filled: SortedSet<Conn>,
    is_listening: bool,
    /// The web page's address, once the port is open.
    serving: Option<SocketAddr>,
    listen_retry_at: Option<Time>,
    not_listening: u64,
}

/// Presents the chat as a backend to the IRC and web interfaces. It exists only while one input is handled.
struct Chat<'a, 't> {
    turn: &'a mut Turn<'t>,
    front: &'a mut Front,
    sessions: &'a mut SortedMap<Conn, Session>,
    rules: &'a Rules,
    greetings: &'a mut Budget<Conn>,
}

impl Interfaces {
    /// Creates the interfaces. `secret` is the key that protects the web sessions.
    pub(super) fn new(settings: Arc<Settings>, secret: [u8; 32]) -> Self {
        let rules = rules(&settings.clusters.group_tag);
        Self {
            web: WebFrontEnd::new(secret, settings.tls),
            settings,
            rules,
            greetings: Budget::default(),
            irc: Irc::default(),
            sessions: SortedMap::new(),
            filled: SortedSet::new(),
            is_listening: false,
            serving: None,
            listen_retry_at: None,
            not_listening: 0,
        }
    }

    /// Opens the configured ports that are not open yet.
    pub(super) fn start<M>(&mut self, out: &mut Outbox<M>) {
        self.listen_retry_at = None;
        let Settings { irc, http, tls, .. } = *self.settings;
        if let Some(at) = irc.filter(|_| !self.is_listening) {
            let carries = Carries::Stream(Stream { framing: Framing::Raw, tls });
            out.outside(NetworkRequest::Listen { port: PORT, at, carries });
        }
        if let Some(at) = http.filter(|_| self.serving.is_none()) {
            out.serve(WEB_PORT, at, WebFrontEnd::settings(tls));
        }
    }

    /// The part of the status line that lists these interfaces' addresses.
    pub(super) fn about(&self) -> String {
        let closed = |is_open: bool| if is_open { "" } else { " (the port is closed)" };
        let Settings { irc, http, .. } = *self.settings;
        let irc = irc.map(|at| format!("{IRC_SERVED}{at}{}", closed(self.is_listening)));
        let page = self.page().map(|page| format!("{PAGE_SERVED}{page}"));
        let no_page = http.map(|at| format!("{PAGE_SERVED}{at}{}", closed(false)));
        irc.unwrap_or_default() + &page.or(no_page).unwrap_or_default()
    }

    /// The web page's URL, if the port is open.
    pub(super) fn page(&self) -> Option<String> {
        let scheme = if self.settings.tls { "https" } else { "http" };
        self.serving.map(|at| format!("{scheme}://{at}"))
    }

    pub(super) fn add_vitals(&self, vitals: &mut Vitals) {
        self.web.add_vitals(vitals);
    }

    /// The number of clients on each configured interface.
    pub(super) fn counters(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let irc = self.settings.irc.map(|_| ("irc_connections", self.irc.len() as u64));
        irc.into_iter().chain(self.settings.http.map(|_| ("web_sessions", self.web.len() as u64)))
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        [self.listen_retry_at, self.greetings.deadline(), self.irc.deadline(), self.web.deadline()]
            .into_iter()
            .flatten()
            .min()
    }

    pub(super) fn timeout(&mut self, turn: &mut Turn<'_>, front: &mut Front) {
        if self.listen_retry_at.is_some_and(|at| at <= turn.now) {
            self.start(turn.out);
        }
        let at = moment(turn);
        self.irc.timeout(at, &self.rules);
        let Self { irc, web, sessions, rules, greetings, .. } = self;
        let chat = &mut Chat { turn, front, sessions, rules, greetings };
        web.timeout(at, chat);
        chat.greetings.renew();
        while let Some(client) = chat.greetings.resume() {
            let mut events = Events::default();
            chat.continue_greeting(client, &mut events);
            if chat.greetings.is_waiting(client) {
                irc.answer_partly(at, client, events, chat);
            } else {
                irc.finish(at, client, events, chat);
            }
        }
    }

    /// Handles a network event. Returns `false` if it is meant for another part of the server.
    pub(super) fn on_network_event(
        &mut self,
        turn: &mut Turn<'_>,
        front: &mut Front,
        event: &NetworkEvent<'_>,
    ) -> bool {
        let at = moment(turn);
        let Self { irc, web, sessions, rules, greetings, .. } = self;
        let mut chat = Chat { turn, front, sessions, rules, greetings };
        match *event {
            NetworkEvent::Listening { port: PORT, .. } => self.is_listening = true,
            NetworkEvent::Listening { port: WEB_PORT, at } => self.serving = Some(at),
            NetworkEvent::NotListening { port: port @ (PORT | WEB_PORT), why } => {
                if log_throttle::should_log(&mut self.not_listening) {
                    let whom = if port == PORT { "IRC clients" } else { "browsers" };
                    warn!("messenger: cannot listen for {whom}, will retry: {why}");
                }
                self.listen_retry_at = Some(at.now + LISTEN_RETRY_DELAY);
            }
            NetworkEvent::Opened { conn, by: Opening::Accepted(PORT), peer } => {
                match chat.opened(at, conn, peer) {
                    Ok(()) => irc.opened(at, conn, peer),
                    Err(why) => {
                        let mut bytes = Vec::new();
                        Reply::new("", "ERROR").text(&why).write(&mut bytes);
                        chat.turn.out.outside(NetworkRequest::Frames { conn, bytes: bytes.into() });
                        chat.turn.out.outside(NetworkRequest::HangUp { conn });
                    }
                }
            }
            NetworkEvent::Bytes { conn, bytes } => irc.received(at, conn, bytes, &mut chat),
            NetworkEvent::Drained { conn } if irc.serves(conn) => irc.drained(at, conn, &mut chat),
            NetworkEvent::Closed { conn, .. } if irc.serves(conn) => {
                // Run the commands that waited only for the greeting.
                if chat.greetings.is_waiting(conn) {
                    irc.skip_queries(at, conn, &mut chat);
                    irc.finish(at, conn, Events::default(), &mut chat);
                }
                irc.closed(at, conn, &mut chat);
            }
            NetworkEvent::HttpRequest { exchange, request, .. } => {
                web.request(at, exchange, request, &mut chat);
            }
            NetworkEvent::HttpClosed { exchange } => web.closed(exchange),
            _ => return false,
        }
        true
    }

    /// Relays the output of the server's client-facing part (`Front`) to the IRC and web clients, until none
    /// is left.
    pub(super) fn relay(&mut self, turn: &mut Turn<'_>, front: &mut Front) {
        let at = moment(turn);
        loop {
            let internal_output = front.take_internal_output();
            let is_done = internal_output.is_empty();
            for item in internal_output {
                match item {
                    InternalOutput::Frames(conn, bytes) => {
                        self.filled.insert(conn);
                        self.on_frames(turn, front, conn, &bytes);
                    }
                    InternalOutput::Closed(conn) => {
                        self.irc.hang_up(conn, "The server has ended your session. You can log in again");
                    }
                }
            }
            let Self { irc, web, sessions, rules, greetings, .. } = self;
            let output = web.take_output(at, irc, &mut Chat { turn, front, sessions, rules, greetings });
            let has_sent = !output.is_empty();
            for request in output {
                turn.out.outside(request);
            }
            self.fetch_more(turn, front);
            front.flush(turn.out);
            if is_done && !has_sent && !front.has_internal_output() {
                return;
            }
        }
    }

    /// For each client that can take more data, tells `Front` that the send buffer has drained, so that
    /// `Front` continues sending.
    fn fetch_more(&mut self, turn: &mut Turn<'_>, front: &mut Front) {
        let Self { irc, sessions, filled, .. } = self;
        let is_free = |conn: &Conn| {
            !irc.is_draining(*conn) && sessions.get(conn).is_none_or(|session| session.is_greeted)
        };
        let free: Vec<Conn> = filled.iter().copied().filter(is_free).collect();
        for conn in free {
            filled.remove(&conn);
            front.drained(turn, conn);
        }
    }

    fn on_frames(&mut self, turn: &mut Turn<'_>, front: &mut Front, conn: Conn, bytes: &[u8]) {
        let at = moment(turn);
        let Ok((frames, _)) = LengthFrames::split(bytes, usize::MAX) else { return };
        let mut routes: Vec<Route> = frames.filter_map(|frame| Some(read_route(frame).ok()?.0)).collect();
        let earlier = self.sessions.get(&conn).and_then(|session| session.take_earlier(&mut routes));
        for route in earlier.into_iter().chain(routes) {
            let Self { irc, sessions, rules, greetings, .. } = self;
            let mut chat = Chat { turn, front, sessions, rules, greetings };
            let mut events = Events::default();
            if chat.on_route(conn, route, &mut events) {
                irc.finish(at, conn, events, &mut chat);
            } else if chat.greetings.is_waiting(conn) {
                irc.answer_partly(at, conn, events, &mut chat);
            } else {
                irc.deliver(at, events, &mut chat);
            }
        }
    }
}

fn moment(turn: &Turn<'_>) -> Moment {
    Moment { now: turn.now, unix_ms: turn.unix_ms }
}

fn rules(group_tag: &str) -> Rules {
    let greeting = [
        "You have joined all your groups and will receive your unread messages.",
        "/join #name creates a private group or accepts an invitation to it, and /invite invites someone.",
        "/list shows your groups. /quote SILENCE +name blocks a user, and -name unblocks them.",
        "/part hides a group until you join it again. To leave it permanently, /kick yourself.",
        "/quote PASSWORD old :new changes your password.",
    ];
    Rules {
        server: format!("{}.chat", short_tag(group_tag)).into(),
        network: short_tag(group_tag).into(),
        greeting: greeting.map(str::to_owned).to_vec(),
        channel_modes: ["b", "k", "l", "ins"],
        prefixes: &[('o', '@')],
        user_modes: "i",
        supports: vec!["CLIENTTAGDENY=*".to_owned(), "SILENCE".to_owned()],
        nick_bytes_max: names::NICK_BYTES_MAX,
        channel_bytes_max: names::NICK_BYTES_MAX,
        without: &[
            Cap::EventPlayback,
            // This capability is disabled because the chat sends presence itself, and only to users who may
            // see it.
            Cap::ExtendedMonitor,
            Cap::InviteNotify,
            Cap::MessageRedaction,
            Cap::ReadMarker,
            Cap::Setname,
        ],
        any_length: true,
        confirms: true,
        // Requests from any origin are allowed, because a web page needs a user's password like any other
        // client.
        any_page: true,
        changes_account: false,
    }
}
