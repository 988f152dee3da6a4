//! Connects a Herd node to its IRC and web clients.
//!
//! - All clients of a node belong to the same user. A message sent from one client also appears in the
//!   others, as a message from that user.
//! - A new client immediately joins the channels of all groups that the node follows. It then receives each
//!   message that the user has not seen in any client, exactly once ([`read_state`]). A message counts as
//!   seen once a client has confirmed receiving it.
//! - Closing a client does not unfollow any group. `PART` unfollows a group. An IRC client only hides a
//!   private group, because closing a window sends `PART`, and rejoining would need a new invitation.
//! - Clients receive changes in the order in which the node reports them, so they can lag behind the node's
//!   state, for example on a nickname. [`State::people`] holds the nicknames that the clients have been told
//!   so far.

mod events;
mod exclusions;
mod history;
mod invitations;
mod login;
mod message_ids;
mod people;
mod read_state;
mod replies;
mod requests;
mod service;
mod status;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::ops::Bound::Unbounded;
use std::sync::Arc;
use std::time::Duration;

use log::{info, warn};
use ovid_agent::budget::Budget;
use ovid_agent::codec::{Encoded as _, Reader};
use ovid_agent::health::Vitals;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::{
    Carries, Conn, Exchange, Framing, Guard, HttpRequest, Mistake, NetworkEvent, NetworkRequest, NoMessage,
    Opening, Outbox, PortId, Secret, SecretText, Setup, Stream,
};
use ovid_irc::web_client::WebFrontEnd;
use ovid_irc::{Cap, Events, Irc, Moment, Rules};

use self::people::Known;
pub(super) use self::read_state::ReadMarker;
use self::read_state::ReadState;
use self::status::Status;
use super::message::{GroupId, Place};
use super::node::{Node, NodeEvent};
use super::person::{PersonId, to_base32};
use crate::dht::Search;

const PORT: PortId = PortId(17);
const LISTEN_RETRY: Duration = Duration::from_secs(1);
/// The key prefix under which read markers are stored. A read marker records which messages of a group the
/// user has seen.
const STORED: &str = "seen/";

pub(super) struct Clients {
    /// The address to listen on for IRC clients.
    at: Option<SocketAddr>,
    irc: Irc,
    web: WebFrontEnd,
    state: State,
    listen_at: Option<Time>,
}

/// The state that all clients share.
struct State {
    rules: Rules,
    password: Option<Secret>,
    /// The web clients' credentials that expire at this time or earlier are revoked.
    revoked_until_ms: u64,
    /// Whether the configuration sets the user's nickname.
    has_nick: bool,
    sessions: SortedMap<Conn, Session>,
    read_states: SortedMap<GroupId, ReadState>,
    /// The groups whose read marker may have to be written to disk.
    touched: SortedSet<GroupId>,
    /// The groups whose backlog is still arriving. The backlog is the history from before the user followed
    /// the group.
    arriving: SortedSet<GroupId>,
    /// The groups that the user is shut out of, each with whether the user has had the notice.
    excluded: SortedMap<GroupId, bool>,
    people: SortedMap<PersonId, Known>,
    /// The online users of each group, as last reported to the clients.
    present: SortedMap<GroupId, SortedSet<PersonId>>,
    /// The local user's nickname and away message, as last reported to the clients.
    own: (Arc<str>, Option<String>),
    /// The clients whose request has been executed, but whose resulting events have not been reported yet.
    waiting: VecDeque<Conn>,
    /// The clients that are waiting for their message to be written to disk. The key is the writer token, a
    /// number that identifies the write in the node's events.
    writers: SortedMap<u64, Writer>,
    lists: SortedMap<Search, Listing>,
    /// The group names from the last directory read.
    listed: Vec<String>,
    next_writer: u64,
    status: Status,
    /// Paces the joins that IRC clients get when they connect. A waiting client's registration stays pending.
    greetings: Budget<Conn>,
}

struct Writer {
    conn: Conn,
    /// The target group, or `None` if the message came from a console command.
    group: Option<GroupId>,
    /// An extra reply to send once the message is on disk.
    answer: Option<ovid_irc::Event>,
}

/// A client's pending request for the list of all groups, which is read from the DHT.
struct Listing {
    conn: Conn,
    /// The conditions of an IRC `LIST`, or `None` for a console command.
    conditions: Option<Vec<String>>,
}

#[derive(Debug, Default)]
struct Session {
    /// Whether the client has completed registration.
    is_registered: bool,
    /// The groups that are hidden in this client.
    hidden: SortedSet<GroupId>,
    /// The groups that the greeting has yet to join.
    unshown: SortedSet<GroupId>,
    /// Unseen messages that are queued for this client.
    missed: SortedSet<(Place, GroupId)>,
    /// Messages that have been sent but not yet confirmed.
    sent: SortedMap<GroupId, VecDeque<Place>>,
    /// For a web client, the messages that were unseen when it connected. The client fetches them itself, so
    /// they are never pushed to it.
    listed: SortedSet<(Place, GroupId)>,
}

/// A short-lived view of the node and the client state, created for each input to the agent. It implements
/// [`ovid_irc::Service`] for the clients.
struct Chat<'a> {
    node: &'a mut Node,
    state: &'a mut State,
    now: Time,
}

/// The first writer token that this module uses. Smaller tokens belong to commands from the terminal and from
/// `POST /v1/command`.
const WRITERS_FROM: u64 = 1 << 63;

impl Clients {
    pub(super) fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        let at: Option<SocketAddr> = setup.attr("irc")?;
        let http: Option<SocketAddr> = setup.attr("http")?;
        let password: Option<SecretText> = setup.attr("password")?;
        if password.as_ref().is_some_and(|password| password.expose().is_empty()) {
            return Err(Mistake::in_attr("password", "is empty; write a password, or leave it out"));
        }
        if [at, http].into_iter().flatten().any(|at| !at.ip().is_loopback()) && password.is_none() {
            let what = "is required, because anyone who can reach a client port could otherwise write as you";
            return Err(Mistake::in_attr("password", what));
        }
        if password.is_none() {
            let refusal = "ERROR :This Herd node belongs to another user. Start your own node, or have this one \
                           started with --password\r\n";
            setup.guard_port(PORT, Guard::OwnerOnly { refusal });
        }
        let password = password.map(Secret::from);
        let has_nick = setup.attr::<String>("nick")?.is_some();
        let web = WebFrontEnd::new(setup.secret(), false);
        Ok(Self { at, irc: Irc::default(), web, state: State::new(password, has_nick), listen_at: None })
    }

    /// Restores the read state and opens the IRC port. Call this after the node has started.
    pub(super) fn start(&mut self, now: Time, node: &mut Node, out: &mut Outbox<NoMessage>) {
        let former = std::mem::take(&mut node.for_clients);
        Chat { node, state: &mut self.state, now }.restore(&former);
        self.listen(out);
    }

    fn listen(&mut self, out: &mut Outbox<NoMessage>) {
        self.listen_at = None;
        if let Some(at) = self.at {
            let carries = Carries::Stream(Stream { framing: Framing::Raw, tls: false });
            out.outside(NetworkRequest::Listen { port: PORT, at, carries });
        }
    }

    pub(super) fn add_vitals(&self, vitals: &mut Vitals) {
        vitals.limit("IRC clients", self.irc.len(), CLIENTS_MAX);
        self.web.add_vitals(vitals);
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        let arriving = self.state.arriving.iter().filter_map(|id| self.state.read_states.get(id)?.deadline());
        [
            self.listen_at,
            self.irc.deadline(),
            self.web.deadline(),
            arriving.min(),
            self.state.greetings.deadline(),
            self.state.status.deadline(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    pub(super) fn timeout(&mut self, now: Time, node: &mut Node, out: &mut Outbox<NoMessage>) {
        if self.listen_at.is_some_and(|at| at <= now) {
            self.listen(out);
        }
        self.irc.timeout(moment(node, now), &self.state.rules);
        let mut chat = Chat { node, state: &mut self.state, now };
        self.web.timeout(moment(chat.node, now), &mut chat);
        chat.show_backlog();
        chat.state.greetings.renew();
        while let Some(client) = chat.state.greetings.resume() {
            let mut events = Events::default();
            chat.continue_greeting(client, &mut events);
            let at = moment(chat.node, now);
            if chat.state.greetings.is_waiting(client) {
                self.irc.answer_partly(at, client, events, &mut chat);
            } else {
                self.irc.finish(at, client, events, &mut chat);
            }
        }
    }

    /// Handles an HTTP request. The response may be sent later.
    pub(super) fn http(&mut self, now: Time, node: &mut Node, exchange: Exchange, request: &HttpRequest) {
        let at = moment(node, now);
        self.web.request(at, exchange, request, &mut Chat { node, state: &mut self.state, now });
    }

    /// Handles a network event. Returns `false` if the event does not concern these clients.
    pub(super) fn on_network_event(
        &mut self,
        now: Time,
        node: &mut Node,
        event: &NetworkEvent<'_>,
        out: &mut Outbox<NoMessage>,
    ) -> bool {
        let at = moment(node, now);
        let Self { irc, state, .. } = self;
        let mut chat = Chat { node, state, now };
        match *event {
            NetworkEvent::Listening { port: PORT, at } => info!("herd: IRC clients connect to {at}"),
            NetworkEvent::NotListening { port: PORT, why } => {
                warn!("herd: cannot listen for IRC clients, will retry: {why}");
                self.listen_at = Some(now + LISTEN_RETRY);
            }
            NetworkEvent::Opened { conn, by: Opening::Accepted(PORT), peer } => {
                if irc.len() >= CLIENTS_MAX {
                    let bytes = b"ERROR :This node has too many clients\r\n".as_slice().into();
                    out.outside(NetworkRequest::Frames { conn, bytes });
                    out.outside(NetworkRequest::HangUp { conn });
                } else {
                    irc.opened(at, conn, peer);
                }
            }
            NetworkEvent::HttpClosed { exchange } => self.web.closed(exchange),
            NetworkEvent::Bytes { conn, bytes } => irc.received(at, conn, bytes, &mut chat),
            NetworkEvent::Drained { conn } if irc.serves(conn) => irc.drained(at, conn, &mut chat),
            NetworkEvent::Closed { conn, .. } if irc.serves(conn) => {
                // Run the commands that waited only for a later turn.
                irc.skip_queries(at, conn, &mut chat);
                if chat.state.greetings.is_waiting(conn) {
                    irc.finish(at, conn, Events::default(), &mut chat);
                }
                while chat.state.waiting.back() == Some(&conn) {
                    chat.state.waiting.pop_back();
                    irc.finish(at, conn, Events::default(), &mut chat);
                }
                irc.closed(at, conn, &mut chat);
            }
            _ => return false,
        }
        true
    }

    /// Forwards an event of the node to the clients.
    pub(super) fn on_node_event(&mut self, now: Time, node: &mut Node, event: &NodeEvent) {
        let at = moment(node, now);
        let mut chat = Chat { node, state: &mut self.state, now };
        let mut events = Events::default();
        let writer = chat.on_event(event, &mut events);
        // If a client's request caused these changes, they are sent as part of the response to that request.
        let requester =
            if events.is_empty() { writer } else { writer.or_else(|| chat.state.waiting.pop_front()) };
        match requester {
            Some(conn) => self.irc.finish(at, conn, events, &mut chat),
            None => self.irc.deliver(at, events, &mut chat),
        }
    }

    /// Flushes the output to the clients. Call this after forwarding all of the node's events. Returns `true`
    /// if the flush may have caused new events.
    pub(super) fn relay(&mut self, now: Time, node: &mut Node, out: &mut Outbox<NoMessage>) -> bool {
        let at = moment(node, now);
        let Self { irc, web, state, .. } = self;
        let mut chat = Chat { node, state, now };
        let mut events = Events::default();
        chat.follow_own_changes(&mut events);
        chat.report_status(web, &mut events);
        irc.deliver(at, events, &mut chat);
        let waiting = std::mem::take(&mut chat.state.waiting);
        let mut is_busy = !waiting.is_empty();
        for conn in waiting {
            irc.finish(at, conn, Events::default(), &mut chat);
        }
        let lacking = chat
            .state
            .sessions
            .iter()
            .filter(|(_, session)| !session.missed.is_empty() && session.unshown.is_empty());
        let lacking: Vec<Conn> =
            lacking.map(|(conn, _)| *conn).filter(|conn| !irc.is_draining(*conn)).collect();
        for conn in lacking {
            let mut events = Events::default();
            chat.send_missed(conn, &mut events);
            irc.deliver(at, events, &mut chat);
            is_busy = true;
        }
        for request in web.take_output(at, irc, &mut chat) {
            out.outside(request);
        }
        chat.store();
        // Finishing a request may have started the client's next request.
        is_busy || node.has_events() || !state.waiting.is_empty()
    }
}

impl Session {
    /// Notes that a message was sent and awaits confirmation.
    fn expect(&mut self, group: GroupId, place: Place) {
        let sent = self.sent.entry(group).or_default();
        sent.push_back(place);
        if sent.len() > SENT_MAX {
            sent.pop_front();
        }
    }
}

impl State {
    fn new(password: Option<Secret>, has_nick: bool) -> Self {
        Self {
            rules: rules(),
            password,
            revoked_until_ms: 0,
            has_nick,
            sessions: SortedMap::new(),
            read_states: SortedMap::new(),
            touched: SortedSet::new(),
            arriving: SortedSet::new(),
            excluded: SortedMap::new(),
            people: SortedMap::new(),
            present: SortedMap::new(),
            own: ("".into(), None),
            waiting: VecDeque::new(),
            writers: SortedMap::new(),
            lists: SortedMap::new(),
            listed: Vec::new(),
            next_writer: WRITERS_FROM,
            status: Status::default(),
            greetings: Budget::default(),
        }
    }

    /// The clients in which a group is visible.
    fn viewers(&self, group: GroupId) -> Vec<Conn> {
        let sessions = self.sessions.iter().filter(|(_, session)| {
            session.is_registered && !session.hidden.contains(&group) && !session.unshown.contains(&group)
        });
        sessions.map(|(conn, _)| *conn).collect()
    }

    /// All registered clients.
    fn all(&self) -> Vec<Conn> {
        self.sessions.iter().filter(|(_, session)| session.is_registered).map(|(conn, _)| *conn).collect()
    }
}

impl Chat<'_> {
    fn unix_ms(&self) -> u64 {
        self.node.at(self.now).unix_ms
    }

    /// Restores which messages the user had not seen before the restart.
    fn restore(&mut self, former: &BTreeMap<String, bytes::Bytes>) {
        let (me, unix_ms) = (self.node.me().identity.id(), self.unix_ms());
        for (id, group) in self.node.groups() {
            let mark = former.get(&stored_name(id)).and_then(|mark| Reader::new(mark).read_all().ok());
            // A missing marker means that no client has connected yet, so all messages count as backlog.
            let mark = mark.unwrap_or_else(|| ReadMarker::new(unix_ms));
            let messages = group.follower().history().range(Unbounded, Unbounded);
            let others = messages.filter(|message| message.id.stream.author != me);
            self.state
                .read_states
                .insert(id, ReadState::restore(&mark, others.map(|message| message.place())));
        }
        self.state.own = (self.node.me().nick.as_str().into(), self.node.me().away.clone());
        self.restore_status();
        self.restore_exclusions(former);
        self.restore_logins(former);
    }

    /// Stores the read markers that have changed.
    fn store(&mut self) {
        for id in std::mem::take(&mut self.state.touched) {
            if let Some(mark) = self.state.read_states.get_mut(&id).and_then(ReadState::take_mark) {
                self.node.stored.set(stored_name(id), Some(mark.encoded().into()));
            }
        }
    }
}

/// The IRC features and limits of this node.
fn rules() -> Rules {
    let greeting = [
        "You have joined all groups that this node follows, and will get your unread messages.",
        "/join #name follows a group and /part unfollows it. Closing the client changes nothing.",
        "/msg herd help lists more commands: private groups, invitations, moderators.",
    ];
    Rules {
        server: "herd.node".into(),
        network: "herd".into(),
        greeting: greeting.map(str::to_owned).to_vec(),
        channel_modes: ["bq", "", "", "inst"],
        prefixes: &[(FOUNDER, '~'), ('o', '@')],
        user_modes: "i",
        supports: vec!["CLIENTTAGDENY=*".to_owned()],
        nick_bytes_max: super::presence::NICK_BYTES_MAX,
        // Long enough for an invitation to be used as a channel name.
        channel_bytes_max: 400,
        without: &[
            Cap::AccountRegistration,
            Cap::EventPlayback,
            Cap::InviteNotify,
            Cap::MessageRedaction,
            Cap::ReadMarker,
            Cap::Sasl,
            Cap::Setname,
        ],
        any_length: true,
        confirms: true,
        any_page: false,
        changes_account: false,
    }
}

/// The channel mode of a group's founder. It cannot be set.
const FOUNDER: char = 'f';
const CLIENTS_MAX: usize = 100;
/// The maximum number of unconfirmed messages that are tracked per client and group. Older ones remain marked
/// as unseen and are shown again later.
const SENT_MAX: usize = 20_000;

fn stored_name(group: GroupId) -> String {
    format!("{STORED}{}", to_base32(&group.0))
}

fn moment(node: &Node, now: Time) -> Moment {
    Moment { now, unix_ms: node.at(now).unix_ms }
}
