//! The clients of a node: what its person sees in IRC, and does there.
//!
//! - All clients of a node are one person. What one of them writes the others show as their own message.
//! - A client that connects is in all groups at once, and gets the messages that the person has not seen in any client, each once ([`reading`]).
//!   A message counts as seen when the client has confirmed it.
//! - Closing a client changes nothing. `PART` ends following a group. A private group, into which nobody comes back without a new invitation, is only
//!   hidden in this client.
//! - Clients get changes in the order in which the node reports them. So they know people by the nicknames of [`State::people`], which follow
//!   the node's names event by event.

mod answers;
mod events;
mod history;
mod invitations;
mod people;
mod reading;
mod requests;
mod service;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::ops::Bound::Unbounded;
use std::sync::Arc;
use std::time::Duration;

use log::{info, warn};
use ovid_agent::codec::{Encoded as _, Reader};
use ovid_agent::time::Time;
use ovid_agent::{
    Carries, Conn, Exchange, Framing, HttpRequest, Mistake, NetworkEvent, NetworkRequest, NoMessage, Opening,
    Outbox, PortId, Secret, Setup, Stream,
};
use ovid_irc::web_chat::WebChat;
use ovid_irc::{Cap, Events, Irc, Moment, Rules};

use self::people::Known;
use self::reading::Reading;
use super::message::{GroupId, Place};
use super::node::{Node, NodeEvent};
use super::person::{PersonId, letters_of};
use crate::dht::Search;

const PORT: PortId = PortId(17);
const LISTEN_RETRY: Duration = Duration::from_secs(1);
/// Where it is stored what was seen.
const STORED: &str = "seen/";

pub(super) struct Clients {
    /// The address for clients of IRC.
    at: Option<SocketAddr>,
    irc: Irc,
    web: WebChat,
    state: State,
    listen_at: Option<Time>,
}

/// What the clients have in common.
struct State {
    rules: Rules,
    password: Option<Secret>,
    /// Whether the configuration says how the person is called.
    has_nick: bool,
    sessions: BTreeMap<Conn, Session>,
    readings: BTreeMap<GroupId, Reading>,
    /// Groups of which something may have to be stored, and those whose old history is arriving.
    touched: BTreeSet<GroupId>,
    arriving: BTreeSet<GroupId>,
    people: BTreeMap<PersonId, Known>,
    /// Who is there, as the clients know it.
    present: BTreeMap<GroupId, BTreeSet<PersonId>>,
    /// The person of this node, as the clients know them.
    own: (Arc<str>, Option<String>),
    /// Clients whose request is carried out, but what has changed is not reported yet.
    waiting: VecDeque<Conn>,
    /// Clients that wait until their message is stored, by its number.
    writers: BTreeMap<u64, Writer>,
    lists: BTreeMap<Search, Listing>,
    /// The names of groups that the last list has found.
    listed: Vec<String>,
    next_writer: u64,
}

struct Writer {
    conn: Conn,
    /// The group to which the client writes; `None` if it has sent a command that writes.
    group: Option<GroupId>,
    /// What the client gets afterwards, besides the message.
    answer: Option<ovid_irc::Event>,
}

/// A list of groups that is being read.
struct Listing {
    conn: Conn,
    /// What a client of IRC wants to see of it; `None` if it was asked for by a command.
    conditions: Option<Vec<String>>,
}

#[derive(Debug, Default)]
struct Session {
    /// Whether the client has been greeted.
    is_in: bool,
    /// Groups that this client does not show.
    hidden: BTreeSet<GroupId>,
    /// Unseen messages that the client will be sent.
    missed: BTreeSet<(Place, GroupId)>,
    /// Messages that were sent and are not confirmed.
    sent: BTreeMap<GroupId, VecDeque<Place>>,
    /// Of a page: what was unseen when it came. It reads that by itself, and is never sent it.
    listed: BTreeSet<(Place, GroupId)>,
}

/// The node as a service for its clients, during one input.
struct Chat<'a> {
    node: &'a mut Node,
    state: &'a mut State,
    now: Time,
}

/// The numbers by which this module's messages come back. Smaller ones belong to other clients of the node.
const WRITERS_FROM: u64 = 1 << 63;

impl Clients {
    pub(super) fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        let at: Option<SocketAddr> = setup.attr("irc")?;
        let http: Option<SocketAddr> = setup.attr("http")?;
        let password: Option<String> = setup.attr("password")?;
        if [at, http].into_iter().flatten().any(|at| !at.ip().is_loopback()) && password.is_none() {
            let what = "is needed, since everyone who reaches the ports for clients could speak for you";
            return Err(Mistake::in_attr("password", what));
        }
        let password = password.map(|password| Secret(password.into()));
        let has_nick = setup.attr::<String>("nick")?.is_some();
        let web = WebChat::new(setup.secret(), false);
        Ok(Self { at, irc: Irc::default(), web, state: State::new(password, has_nick), listen_at: None })
    }

    /// Opens the port. The node has started.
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

    pub(super) fn deadline(&self) -> Option<Time> {
        let arriving = self.state.arriving.iter().filter_map(|id| self.state.readings.get(id)?.deadline());
        [self.listen_at, self.irc.deadline(), self.web.deadline(), arriving.min()].into_iter().flatten().min()
    }

    pub(super) fn timeout(&mut self, now: Time, node: &mut Node, out: &mut Outbox<NoMessage>) {
        if self.listen_at.is_some_and(|at| at <= now) {
            self.listen(out);
        }
        self.irc.timeout(moment(node, now), &self.state.rules);
        let mut chat = Chat { node, state: &mut self.state, now };
        self.web.timeout(moment(chat.node, now), &mut chat);
        chat.show_old_history();
    }

    /// Answers a request of a page or a program, at once or later.
    pub(super) fn http(&mut self, now: Time, node: &mut Node, exchange: Exchange, request: &HttpRequest) {
        let at = moment(node, now);
        self.web.request(at, exchange, request, &mut Chat { node, state: &mut self.state, now });
    }

    /// Handles an event of the network. False if it does not concern these clients.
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
            NetworkEvent::Listening { port: PORT, at } => info!("herd: clients of IRC connect to {at}"),
            NetworkEvent::NotListening { port: PORT, why } => {
                warn!("herd: cannot listen for clients of IRC, will retry: {why}");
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
            NetworkEvent::Closed { conn, .. } if irc.serves(conn) => irc.closed(at, conn, &mut chat),
            _ => return false,
        }
        true
    }

    /// Shows clients what has changed.
    pub(super) fn on_node_event(&mut self, now: Time, node: &mut Node, event: &NodeEvent) {
        let at = moment(node, now);
        let mut chat = Chat { node, state: &mut self.state, now };
        let mut events = Events::default();
        let writer = chat.on_event(event, &mut events);
        // What a request has changed belongs to its answer.
        let asker =
            if events.is_empty() { writer } else { writer.or_else(|| chat.state.waiting.pop_front()) };
        match asker {
            Some(conn) => self.irc.finish(at, conn, events, &mut chat),
            None => self.irc.deliver(at, events, &mut chat),
        }
    }

    /// Sends what there is to send, when all events of the node were shown. True if there may be new ones.
    pub(super) fn relay(&mut self, now: Time, node: &mut Node, out: &mut Outbox<NoMessage>) -> bool {
        let at = moment(node, now);
        let Self { irc, web, state, .. } = self;
        let mut chat = Chat { node, state, now };
        let mut events = Events::default();
        chat.follow_own_changes(&mut events);
        irc.deliver(at, events, &mut chat);
        let waiting = std::mem::take(&mut chat.state.waiting);
        let mut is_busy = !waiting.is_empty();
        for conn in waiting {
            irc.finish(at, conn, Events::default(), &mut chat);
        }
        let lacking = chat.state.sessions.iter().filter(|(_, session)| !session.missed.is_empty());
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
        // Requests of clients may have followed.
        is_busy || node.has_events() || !state.waiting.is_empty()
    }
}

impl Session {
    /// A message is on its way to the client.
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
            has_nick,
            sessions: BTreeMap::new(),
            readings: BTreeMap::new(),
            touched: BTreeSet::new(),
            arriving: BTreeSet::new(),
            people: BTreeMap::new(),
            present: BTreeMap::new(),
            own: ("".into(), None),
            waiting: VecDeque::new(),
            writers: BTreeMap::new(),
            lists: BTreeMap::new(),
            listed: Vec::new(),
            next_writer: WRITERS_FROM,
        }
    }

    /// The clients that show a group.
    fn viewers(&self, group: GroupId) -> Vec<Conn> {
        let sessions =
            self.sessions.iter().filter(|(_, session)| session.is_in && !session.hidden.contains(&group));
        sessions.map(|(conn, _)| *conn).collect()
    }

    /// All clients that were greeted.
    fn all(&self) -> Vec<Conn> {
        self.sessions.iter().filter(|(_, session)| session.is_in).map(|(conn, _)| *conn).collect()
    }
}

impl Chat<'_> {
    fn unix_ms(&self) -> u64 {
        self.node.at(self.now).unix_ms
    }

    /// Finds out what the person had not seen at the last start.
    fn restore(&mut self, former: &BTreeMap<String, bytes::Bytes>) {
        let (me, unix_ms) = (self.node.me().identity.id(), self.unix_ms());
        for (id, group) in self.node.groups() {
            let mark = former.get(&stored_name(id)).and_then(|mark| Reader::new(mark).read_all().ok());
            // Nobody had a client yet: there is only old history.
            let mark = mark.unwrap_or_else(|| reading::Mark::new(unix_ms));
            let messages = group.follower().history().range(Unbounded, Unbounded);
            let others = messages.filter(|message| message.id.stream.author != me);
            self.state.readings.insert(id, Reading::restore(&mark, others.map(|message| message.place())));
        }
        self.state.own = (self.node.me().nick.as_str().into(), self.node.me().away.clone());
    }

    /// Stores what was seen, where it has changed.
    fn store(&mut self) {
        for id in std::mem::take(&mut self.state.touched) {
            if let Some(mark) = self.state.readings.get_mut(&id).and_then(Reading::take_mark) {
                self.node.stored.set(stored_name(id), Some(mark.encoded().into()));
            }
        }
    }
}

/// What this node offers to its clients.
fn rules() -> Rules {
    let greeting = [
        "You are in all groups that this node follows, and get what you have not seen.",
        "/join #name follows a group, /part ends that. Closing the client changes nothing.",
        "/msg herd help has the rest: private groups, invitations, moderators.",
    ];
    Rules {
        server: "herd.node".into(),
        network: "herd".into(),
        greeting: greeting.map(str::to_owned).to_vec(),
        channel_modes: ["bq", "", "", "nst"],
        prefixes: &[(FOUNDER, '~'), ('o', '@')],
        user_modes: "i",
        supports: vec!["CLIENTTAGDENY=*".to_owned()],
        nick_bytes_max: super::presence::NICK_BYTES_MAX,
        // An invitation can stand in the place of a name.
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

/// The mode of a group's founder. Nobody can set it.
const FOUNDER: char = 'f';
const CLIENTS_MAX: usize = 100;
/// How many messages of a group a client can leave unconfirmed. Earlier ones are shown again.
const SENT_MAX: usize = 20_000;

fn stored_name(group: GroupId) -> String {
    format!("{STORED}{}", letters_of(&group.0))
}

fn moment(node: &Node, now: Time) -> Moment {
    Moment { now, unix_ms: node.at(now).unix_ms }
}
