//! The users of the simulated chat. Each has a client and logs in to every cluster. On command, a user sends
//! messages, reads a history or moves between clusters.
//!
//! There are two kinds of clients. A *native* client is ovid's
//! [`client::Client`](crate::service::client::Client). A *class* client imitates the legacy client that a
//! university class wrote in 2017, which neither numbers nor acknowledges messages. Because its messages have
//! no numbers, it cannot retransmit them safely, and abandons those that get no response. Because it never
//! acknowledges, the server treats each of its requests as an acknowledgement of all messages sent to it so
//! far.

mod class;
mod native;
mod requests;

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{Agent, Commands, Input, NoMessage, Outbox, Peer};

use self::class::Class;
use self::native::Native;
pub(super) use self::requests::is_group;
use super::journal::{ClientId, CurrentClients, Journal, Observation, Place, Received, Room, Writer};
use crate::proto::{Message, Position, Route, route};

/// The kind of client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Native,
    Class,
}

/// The settings of a user.
#[derive(Clone, Debug)]
pub(super) struct Identity {
    pub(super) device: Peer,
    pub(super) name: String,
    pub(super) kind: Kind,
    /// The addresses of the servers in each cluster.
    pub(super) servers: Vec<Vec<SocketAddr>>,
    /// The cluster in which the user registers. In the other one, the user is a guest.
    pub(super) home: usize,
    /// A group that the user creates in each cluster, and the members to add.
    pub(super) makes: Option<(String, Vec<String>)>,
}

#[derive(Debug)]
pub(super) enum User {
    Native(Box<Native>),
    Class(Box<Class>),
}

impl User {
    /// Creates a new client for a device.
    pub(super) fn new(who: Identity, seed: u64, journal: &Journal, current_clients: &CurrentClients) -> Self {
        let mut rng = Rng::new(seed);
        let kind = who.kind;
        let observer = Observer::new(who, &mut rng, journal, current_clients);
        match kind {
            Kind::Native => Self::Native(Box::new(Native::new(observer, rng))),
            Kind::Class => Self::Class(Box::new(Class::new(observer, rng))),
        }
    }

    /// Carries out a command:
    /// - `write <user or group> <bytes>` sends a message.
    /// - `leave` reconnects to another server.
    /// - `move <cluster>` moves to another cluster.
    /// - `part <group>` leaves a group.
    /// - `back <name>` reads the history of a conversation.
    /// - `delete` deletes the user and registers a new one with the same name.
    /// - `settle` stays in the current cluster from now on.
    /// - `round` waits for a long time, moves to the other cluster, and later moves back.
    /// - `visit` makes a class client log in twice, to check that messages which count as read are not
    ///   delivered again.
    fn obey(&mut self, now: Time, mut commands: Commands<'_>, out: &mut Outbox<NoMessage>) {
        let Some(line) = commands.take() else { return };
        let line = String::from_utf8_lossy(line).into_owned();
        let words: Vec<&str> = line.split(' ').collect();
        let number = |word: &str| word.parse().expect("a number");
        match (words.as_slice(), self) {
            (["write", to, bytes], Self::Native(native)) => native.write(now, to, number(bytes), out),
            (["write", to, bytes], Self::Class(class)) => class.write(to, number(bytes), out),
            (["leave"], Self::Native(native)) => native.leave(now, out),
            (["leave"], Self::Class(class)) => class.leave(now, out),
            (["move", cluster], Self::Native(native)) => native.switch_cluster(now, number(cluster), out),
            (["move", cluster], Self::Class(class)) => class.switch_cluster(now, number(cluster), out),
            (["round"], Self::Native(native)) => native.visit_clusters(now),
            (["part", group], Self::Native(native)) => native.part(now, group, out),
            (["back", name], Self::Native(native)) => native.read_history(now, name, out),
            (["delete"], Self::Native(native)) => native.delete(now, out),
            (["part" | "back", _] | ["delete" | "round"], Self::Class(_)) => {}
            (["settle"], Self::Native(native)) => native.settle(now),
            (["settle"], Self::Class(class)) => class.observer.tour.clear(),
            (["visit"], Self::Class(class)) => class.visit(now, out),
            (other, _) => unreachable!("unknown command: {other:?}"),
        }
    }
}

impl Agent for User {
    type Msg = NoMessage;

    fn handle(&mut self, now: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        match (input, self) {
            (Input::Commands { commands }, user) => user.obey(now, commands, out),
            (Input::Start, Self::Native(native)) => native.start(now, out),
            (Input::Start, Self::Class(class)) => class.start(out),
            (Input::Timeout, Self::Native(native)) => native.timeout(now, out),
            (Input::Timeout, Self::Class(class)) => class.timeout(now, out),
            (Input::Outside(event), Self::Native(native)) => native.outside(now, &event, out),
            (Input::Outside(event), Self::Class(class)) => class.outside(now, event, out),
            _ => {}
        }
    }

    fn deadline(&self) -> Option<Time> {
        match self {
            Self::Native(native) => native.deadline(),
            Self::Class(class) => class.deadline(),
        }
    }

    fn about(&self) -> Option<String> {
        Some(match self {
            Self::Native(native) => native.about(),
            Self::Class(class) => class.about(),
        })
    }
}

/// Records a client's observations, and tracks its identity and current cluster.
#[derive(Debug)]
struct Observer {
    who: Identity,
    client: ClientId,
    cluster: usize,
    /// The clusters in which the user has yet to log in.
    tour: Vec<usize>,
    written: u64,
    journal: Journal,
    current_clients: CurrentClients,
}

impl Observer {
    fn new(who: Identity, rng: &mut Rng, journal: &Journal, current_clients: &CurrentClients) -> Self {
        let clusters = who.servers.len();
        let drawn = rng.index(clusters);
        let cluster = if is_known(&who, journal) { drawn } else { who.home };
        let tour = (0..clusters).filter(|other| *other != cluster).collect();
        let (journal, current_clients) = (Rc::clone(journal), Rc::clone(current_clients));
        let client = new_client(&current_clients, who.device);
        Self { who, client, cluster, tour, written: 0, journal, current_clients }
    }

    /// Whether the user should register in the current cluster, as opposed to logging in as a guest.
    fn registers(&self) -> bool {
        self.who.home == self.cluster
    }

    /// Whether the user can log in to every cluster. A guest must first register in their home cluster.
    fn is_known(&self) -> bool {
        is_known(&self.who, &self.journal)
    }

    fn record(&self, seen: Observation) {
        self.journal.borrow_mut().push(seen);
    }

    /// Moves to another cluster as a new client.
    fn move_to(&mut self, cluster: usize) {
        let from = self.client;
        self.client = new_client(&self.current_clients, self.who.device);
        self.cluster = cluster;
        self.record(Observation::Moved { user: self.who.name.clone(), from, to: self.client });
    }

    fn logged_in(&mut self) {
        let cluster = self.cluster;
        self.tour.retain(|other| *other != cluster);
        self.record(Observation::LoggedIn { client: self.client, user: self.who.name.clone(), cluster });
    }

    /// The current cluster's servers in random order.
    fn servers(&self, rng: &mut Rng) -> Vec<SocketAddr> {
        let mut servers = self.who.servers[self.cluster].clone();
        rng.shuffle(&mut servers);
        servers
    }

    fn place(&self, position: &Position) -> Place {
        let room = Room { cluster: self.cluster, conversation: position.conversation };
        (room, position.sequence)
    }

    /// Creates a message. Returns its unique identifier (called `text` here) and its payload, which begins
    /// with that identifier.
    fn new_message(&mut self, to: &str, bytes: usize) -> (String, String) {
        self.written += 1;
        let (number, client, user) = (self.written, self.client, self.who.name.clone());
        let text = format!("{user}/{}/{}/{number}", client.0, client.1);
        let is_native = self.who.kind == Kind::Native;
        let by = Writer { user, client, cluster: self.cluster, number, is_native };
        self.record(Observation::Wrote { text: text.clone(), by, to: to.to_owned() });
        let payload = format!("{text} {}", "x".repeat(bytes));
        (text, payload)
    }

    fn acknowledged(&self, text: String, place: Option<Place>) {
        self.record(Observation::Acknowledged { text, cluster: self.cluster, place });
    }

    /// Records the welcome, read marks and messages in a frame that has arrived on a connection.
    fn on_route(&self, connection: u64, route: &Route) {
        if route.welcome.is_some() {
            self.record(Observation::Welcomed { client: self.client, connection });
        }
        for read in &route.read_by {
            let (client, user, upto) = (self.client, read.user.clone(), self.place(&read.position));
            self.record(Observation::ReadMark { client, connection, user, upto });
        }
        // History responses do not count as pushed messages.
        if let (Some(route::Payload::MessagesResponse(response)), None) = (&route.payload, &route.history_end)
        {
            for message in &response.messages {
                self.record_received(connection, message);
            }
        }
    }

    fn record_received(&self, connection: u64, message: &Message) {
        let Some(position) = &message.position else { return };
        self.record(Observation::Received(Received {
            user: self.who.name.clone(),
            client: self.client,
            connection,
            sender: message.sender_id.clone(),
            from: message.cluster.clone(),
            text: text_of(message),
            place: self.place(position),
            time_ms: message.time_ms(),
        }));
    }
}

fn is_known(who: &Identity, journal: &Journal) -> bool {
    let is_home = |seen: &Observation| matches!(seen, Observation::LoggedIn { user, cluster, .. } if *user == who.name && *cluster == who.home);
    journal.borrow().iter().any(is_home)
}

fn new_client(current_clients: &CurrentClients, device: Peer) -> ClientId {
    let mut current_clients = current_clients.borrow_mut();
    let client = current_clients.entry(device).or_default();
    *client += 1;
    (device, *client)
}

/// The unique identifier with which a message's payload begins.
fn text_of(message: &Message) -> String {
    message.payload.split(' ').next().unwrap_or_default().to_owned()
}

#[derive(Debug)]
struct Timers<K> {
    at: SortedMap<K, Time>,
}

impl<K: Copy + Ord> Timers<K> {
    fn new() -> Self {
        Self { at: SortedMap::new() }
    }

    /// Sets `timer` to fire after a random delay between `from_ms` and `to_ms`.
    fn set(&mut self, now: Time, rng: &mut Rng, timer: K, (from_ms, to_ms): (u64, u64)) {
        self.at.insert(timer, now + Duration::from_millis(rng.between(from_ms..=to_ms)));
    }

    fn is_set(&self, timer: K) -> bool {
        self.at.contains_key(&timer)
    }

    fn next(&self) -> Option<Time> {
        self.at.values().min().copied()
    }

    /// Removes and returns a timer that is due.
    fn take_due(&mut self, now: Time) -> Option<K> {
        let due = self.at.iter().find(|(_, at)| **at <= now).map(|(timer, _)| *timer)?;
        self.at.remove(&due);
        Some(due)
    }
}

/// The longest frame that a client accepts, in bytes.
const FRAME_BYTES_MAX: usize = 4 * 1024 * 1024;
