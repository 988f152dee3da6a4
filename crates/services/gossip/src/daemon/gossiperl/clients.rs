//! Serves the local client programs that speak gossiperl's protocol. gossiperl calls a cluster an
//! overlay.
//!
//! **Messages.** A client sends a digest (gossiperl's heartbeat message) every two seconds, and considers
//! itself connected while it gets acks. Its first digest binds its name to its secret. A client subscribes to
//! message types and to membership events. A published message goes to all other subscribers, local or
//! remote, and each of them acknowledges it.
//!
//! **Invariants.**
//! - A subscriber receives each published message once, however many copies reach this daemon. The message is
//!   retransmitted only until the client acknowledges it.
//! - A client's subscriptions are removed with the client, and survive a restart of the daemon. A client
//!   subscribes again only after five seconds without an ack, so it does not notice a quicker restart.
//! - No client learns the overlay's secret or another client's secret.

mod replies;
mod subscriptions;

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;

pub(in crate::daemon) use self::subscriptions::Subscriber;
use super::channel::{Channel, Datagram, Host, Received, hash_of};
use super::cipher::{KeyId, Opened};
use super::delivery::Deliveries;
use super::liveness::{Change, Checks, Liveness, State};
use super::message::{Digest, DigestExit, Message, Published};
use super::settings::Settings;
use crate::daemon::model::{Event, Member, MemberState};

/// A notification for the daemon that hosts the overlay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Happened {
    /// A client or another gossiperl-protocol daemon published a message. `by` is the publisher's name, or
    /// its address if the name is unknown.
    Published { by: String, message: Published },
    /// The state of a client or of another gossiperl-protocol daemon changed.
    Member { name: String, change: Change },
}

/// An entry of the membership list that clients see.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub name: String,
    pub state: State,
    pub address: SocketAddr,
    /// The time at which the member was last heard from, in Unix seconds.
    pub heartbeat: i64,
}

/// The local clients of one overlay.
#[derive(Debug)]
pub(crate) struct LocalClients {
    pub(super) channel: Channel,
    clients: SortedMap<String, Client>,
    /// The other members, if the overlay uses ovid's native protocol.
    members: SortedMap<String, Row>,
    happened: VecDeque<Happened>,
    /// For each address, the time at which the last error was sent to it.
    errors: SortedMap<SocketAddr, Time>,
    checks: Checks,
    /// Whether the result of `subscribers` may have changed since it was last persisted.
    has_unsaved_subscribers: bool,
}

#[derive(Debug)]
struct Client {
    secret: String,
    address: SocketAddr,
    /// The key that the client uses.
    key: KeyId,
    liveness: Liveness,
    subscriptions: SortedSet<String>,
    deliveries: Deliveries,
    /// Whether the client is known only from before a restart, and has sent nothing since.
    is_restored: bool,
}

pub(crate) const CLIENTS_MAX: usize = 1_000;
const HAPPENED_MAX: usize = 16_384;
const MEMBERS_MAX: usize = 20_000;
/// The maximum length of a name, secret, id or message type.
pub(super) const TEXT_BYTES_MAX: usize = 255;

/// Whether a sender is a client, judging by its address. Clients send from `127.0.0.1` or `::1`. Any other
/// address belongs to a daemon, even on the same host.
pub(crate) fn is_client(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    ip == Ipv4Addr::LOCALHOST || ip == Ipv6Addr::LOCALHOST
}

impl LocalClients {
    pub(crate) fn new(settings: Settings, host: Host) -> Self {
        Self {
            channel: Channel::new(settings, host),
            clients: SortedMap::new(),
            members: SortedMap::new(),
            happened: VecDeque::new(),
            errors: SortedMap::new(),
            checks: Checks::default(),
            has_unsaved_subscribers: false,
        }
    }

    /// Handles a datagram. Returns whether it came from a client.
    pub(crate) fn datagram(&mut self, now: Time, from: SocketAddr, bytes: &[u8]) -> bool {
        let opened = is_client(from.ip()).then(|| self.channel.open(now, bytes)).flatten();
        let is_of_client = opened.is_some();
        if let Some(opened) = opened {
            self.receive(now, from, opened);
        }
        is_of_client
    }

    pub(crate) fn timeout(&mut self, now: Time) {
        let Some(pause) = self.checks.due(now) else {
            return;
        };
        let mut changes = Vec::new();
        for (name, client) in &mut self.clients {
            client.liveness.excuse(pause);
            if let Some(change) = client.liveness.check(now, &self.channel.settings) {
                changes.push((name.clone(), change));
            }
        }
        for (name, change) in changes {
            self.changed(now, &name, change);
            if change == Change::Drop {
                self.remove(now, &name);
            }
        }
        self.redeliver(now);
        self.errors.retain(|_, at| now.since(*at) < ERROR_INTERVAL);
        if self.clients.is_empty() && self.errors.is_empty() {
            self.checks.stop();
        }
    }

    /// When to call [`Self::timeout`] next.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.checks.deadline()
    }

    /// Takes the next datagram to send.
    pub(crate) fn next_datagram(&mut self) -> Option<Datagram> {
        self.channel.next_datagram()
    }

    /// Takes the next notification for the daemon.
    pub(crate) fn next_happened(&mut self) -> Option<Happened> {
        self.happened.pop_front()
    }

    /// Delivers another member's event to local subscribers, unless it is a duplicate. If the event holds a
    /// message from a gossiperl client, that message is delivered unchanged. Any other payload is wrapped as
    /// field 1 of a Thrift struct.
    #[cfg(test)]
    pub(crate) fn publish(&mut self, now: Time, event: &Event) {
        self.publish_message(now, &message_of(event));
    }

    /// Notifies clients if another member's state has changed.
    pub(crate) fn member_changed(&mut self, now: Time, member: &Member) {
        let name = &member.name;
        let known = self.members.get(name).map(|row| row.state);
        let (state, changes): (_, &[Change]) = match (member.state, known) {
            (MemberState::Left, None) => return,
            (MemberState::Left, Some(_)) => {
                self.members.remove(name);
                return self.notify(now, name, Change::Out);
            }
            (MemberState::Alive | MemberState::Suspected, None) => (State::Reachable, &[Change::In]),
            (MemberState::Alive, Some(State::Unreachable)) => (State::Reachable, &[Change::Rejoin]),
            (MemberState::Failed, Some(State::Reachable)) => {
                (State::Unreachable, &[Change::Quarantine, Change::Unreachable])
            }
            (MemberState::Failed, _) => (State::Unreachable, &[]),
            // Clients see a suspected member as alive, unless it had already failed.
            (_, Some(state)) => (state, &[]),
        };
        let heartbeat = self.channel.unix_seconds(now);
        let row = Row { name: name.clone(), state, address: member.address, heartbeat };
        if self.members.len() < MEMBERS_MAX || known.is_some() {
            self.members.insert(name.clone(), row);
        }
        for change in changes {
            self.notify(now, name, *change);
        }
    }

    /// Notifies clients that a failed member has been removed from the member list.
    pub(crate) fn member_forgotten(&mut self, now: Time, name: &str) {
        if self.members.remove(name).is_some() {
            self.notify(now, name, Change::Drop);
            self.notify(now, name, Change::Out);
        }
    }

    /// Lists this daemon, its clients and the other known members.
    pub(crate) fn members(&self, now: Time) -> Vec<Row> {
        let Settings { member_name, ip, port, .. } = &self.channel.settings;
        let heartbeat = self.channel.unix_seconds(now);
        let (name, address) = (member_name.clone(), SocketAddr::new(*ip, *port));
        let own = Row { name, state: State::Reachable, address, heartbeat };
        let clients = self.clients.iter().map(|(name, client)| {
            let Client { address, liveness, .. } = client;
            let heartbeat = self.channel.unix_seconds(liveness.heard);
            Row { name: name.clone(), state: liveness.state, address: *address, heartbeat }
        });
        let members = self.members.values().map(|row| {
            // The membership layer reports only changes, so give live members the current time as their
            // heartbeat.
            let is_alive = row.state == State::Reachable;
            Row { heartbeat: if is_alive { heartbeat } else { row.heartbeat }, ..row.clone() }
        });
        [own].into_iter().chain(clients).chain(members).collect()
    }

    /// Applies new settings.
    pub(crate) fn configure(&mut self, now: Time, settings: Settings) {
        self.channel.configure(now, settings);
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.channel.settings
    }

    /// Delivers a message unless it is a duplicate. Returns whether it was new.
    pub(super) fn publish_message(&mut self, now: Time, message: &Published) -> bool {
        let is_new = !self.channel.is_duplicate(hash_of(&message.envelope));
        if is_new {
            self.deliver(now, message, None);
        }
        is_new
    }

    /// Handles a client's message. Returns the message if it should be published.
    pub(super) fn receive(
        &mut self,
        now: Time,
        from: SocketAddr,
        opened: Opened<Received>,
    ) -> Option<Published> {
        let Opened { content: Received { message, hash }, key, .. } = opened;
        match message {
            Message::Digest(digest) => self.digest(now, from, key, &digest),
            Message::DigestSubscribe(digest) => self.subscribe(now, from, key, digest),
            Message::DigestUnsubscribe(digest) => self.unsubscribe(now, from, key, digest),
            Message::DigestForwardedAck(ack) => {
                let client = self.clients.get_mut(&ack.name).filter(|client| client.secret == ack.secret);
                if let Some(client) = client {
                    client.deliveries.acknowledge(&ack.reply_id);
                }
            }
            Message::DigestExit(exit) => self.exit(now, from, key, &exit),
            Message::Published(message) => return self.published(now, from, key, message, hash),
            // These are replies to requests that this daemon never sends, or messages that only daemons send.
            // An error is never answered with an error.
            Message::DigestAck(_)
            | Message::DigestSubscriptions(_)
            | Message::DigestSubscribeAck(_)
            | Message::DigestUnsubscribeAck(_)
            | Message::DigestEvent(_)
            | Message::DigestError(_) => {
                log::debug!("gossiperl: ignored a {} from the client at {from}", message.kind());
            }
        }
        None
    }

    /// Reports a change to the daemon and to subscribed clients.
    pub(super) fn changed(&mut self, now: Time, name: &str, change: Change) {
        self.push_happened(Happened::Member { name: name.to_owned(), change });
        self.notify(now, name, change);
    }

    pub(super) fn push_happened(&mut self, happened: Happened) {
        if self.happened.len() < HAPPENED_MAX {
            self.happened.push_back(happened);
        }
    }

    fn digest(&mut self, now: Time, from: SocketAddr, key: KeyId, digest: &Digest) {
        let Some(port) = u16::try_from(digest.port).ok().filter(|port| *port > 0) else {
            return self.reject(now, from, key, &Rejection::of(digest, 400, "the port is invalid"));
        };
        let address = SocketAddr::new(from.ip(), port);
        if let Err(rejection) = self.register(now, address, key, &digest.name, &digest.secret) {
            let rejection = Rejection { reply_id: &digest.id, entity: "digest", ..rejection };
            return self.reject(now, address, key, &rejection);
        }
        self.acknowledge(now, address, key, &digest.name, &digest.id);
    }

    /// Registers a new client or authenticates a known client, and records that it is alive.
    fn register<'a>(
        &mut self,
        now: Time,
        address: SocketAddr,
        key: KeyId,
        name: &'a str,
        secret: &str,
    ) -> Result<(), Rejection<'a>> {
        let refused = |code, why| Err(Rejection { entity: "", name, reply_id: "", code, why });
        if name.is_empty() || name.len() > TEXT_BYTES_MAX || secret.len() > TEXT_BYTES_MAX {
            return refused(400, "names and secrets are limited to 255 bytes");
        }
        if *name == self.channel.settings.member_name || self.members.contains_key(name) {
            return refused(409, "a daemon already uses this name");
        }
        // A new client with a different secret may take over the name of an unreachable client that is still
        // listed. The same applies to a client restored from disk, which may have exited while the daemon was
        // down.
        let is_gone = |client: &Client| {
            client.secret != secret && (client.is_restored || client.liveness.state == State::Unreachable)
        };
        if self.clients.get(name).is_some_and(is_gone) {
            self.changed(now, name, Change::Drop);
            self.remove(now, name);
        }
        if let Some(client) = self.clients.get_mut(name) {
            if client.secret != secret {
                return refused(401, "another client uses this name with a different secret");
            }
            self.has_unsaved_subscribers |= client.address != address;
            (client.address, client.key, client.is_restored) = (address, key, false);
            if let Some(change) = client.liveness.hear(now, now, &self.channel.settings) {
                self.changed(now, name, change);
                self.redeliver(now);
            }
            return Ok(());
        }
        if self.clients.len() >= CLIENTS_MAX {
            return refused(429, "this daemon has too many clients");
        }
        let client = Client {
            secret: secret.to_owned(),
            address,
            key,
            liveness: Liveness::new(now),
            subscriptions: SortedSet::new(),
            deliveries: Deliveries::default(),
            is_restored: false,
        };
        self.clients.insert(name.to_owned(), client);
        self.checks.start(now);
        self.changed(now, name, Change::In);
        Ok(())
    }

    fn exit(&mut self, now: Time, from: SocketAddr, key: KeyId, exit: &DigestExit) {
        match self.clients.get(&exit.name) {
            Some(client) if client.secret == exit.secret => self.remove(now, &exit.name),
            Some(_) => {
                let (entity, why) = ("digestExit", "the secret is wrong");
                let rejection = Rejection { entity, name: &exit.name, reply_id: "", code: 401, why };
                self.reject(now, from, key, &rejection);
            }
            None => {}
        }
    }

    fn remove(&mut self, now: Time, name: &str) {
        if self.clients.remove(name).is_some() {
            self.has_unsaved_subscribers = true;
            self.changed(now, name, Change::Out);
        }
    }
}

/// Converts an event to the message that clients receive.
pub(super) fn message_of(event: &Event) -> Published {
    let sent_by_client = Published::of_envelope(&event.payload).filter(|message| message.kind == event.name);
    sent_by_client.unwrap_or_else(|| {
        let id = format!("{:032x}", event.id);
        Published::of_bytes(&event.name, &event.payload, id)
    })
}

/// Why a client's request is rejected.
struct Rejection<'a> {
    /// The type of the rejected message.
    entity: &'static str,
    name: &'a str,
    reply_id: &'a str,
    /// An HTTP-style status code.
    code: i32,
    why: &'static str,
}

impl<'a> Rejection<'a> {
    fn of(digest: &'a Digest, code: i32, why: &'static str) -> Self {
        Self { entity: "digest", name: &digest.name, reply_id: &digest.id, code, why }
    }
}

/// The minimum interval between errors sent to a client. Errors are rate-limited because Erlang clients
/// restart after every error.
const ERROR_INTERVAL: Duration = Duration::from_secs(60);
