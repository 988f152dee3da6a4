//! Federation: discovers other clusters, fetches the messages that wait there for users who are online here,
//! and lets other clusters fetch messages in the same way.
//!
//! **Problem.** A user may be online in one cluster while others write to them in another. Wherever the
//! user is online, they must receive the messages waiting in every cluster, exactly once. A cluster that
//! is down must not delay anyone.
//!
//! **State.** Clusters and their addresses come from the configuration, from discovery, and from the clusters
//! themselves (`known_clusters.rs`). While it has any user online, a server keeps one connection to each
//! other cluster, with one subscription per online user (`subscriber.rs`, `pull.rs`). It also serves the
//! connections and subscriptions of other clusters (`publisher.rs`, `feed.rs`).
//!
//! **Messages.** Clusters connect to the client port. The connecting side sends a `NetworkDiscoveryPacket`
//! with the secret and its tag (the name of its cluster). The other side replies with its own packet and a
//! `Welcome` that lists its servers, or stays silent if it rejects the peer.
//! - `MessagesRequest` subscribes to a user's messages. For each conversation with fetched but unread
//!   messages, it gives the last message that has `arrived` and the last that was read (`acknowledged`).
//!   Messages are returned in `MessagesResponse`s that carry the subscription's id: first the unread ones,
//!   then new ones.
//! - A `MessagesResponse` without messages is a receipt. It reports which messages have `arrived` at the
//!   subscriber, and which the user has read there (`acknowledged`).
//! - A `MessagesRequest` with a history limit of 0 ends the subscription.
//! - An empty `Route` (the envelope of every request and response) is a ping, and is answered with an empty
//!   `Route`.
//! - A `Route` with an `Account` asks whether the other cluster holds a user's account, and whether a
//!   password is correct (`accounts.rs`).
//!
//! **Invariants.**
//! - Fetched messages are reported as arrived once they are committed here, and as acknowledged once the user
//!   has read them here. Only the acknowledgement advances the read mark in the source cluster. A user who
//!   moves to a third cluster before reading therefore still gets the messages, and the messages survive the
//!   loss of the cluster that fetched them. A client that gets a message from two clusters deduplicates it by
//!   its origin.
//! - Importing fetched messages into the state is idempotent: the state skips messages at or before the last
//!   one imported from the same conversation, whichever server fetched them.
//! - For each user and source cluster, one batch of messages is proposed at a time and retried until it is
//!   committed. Otherwise a batch could overtake an earlier one, and the earlier batch would be skipped as a
//!   duplicate.
//! - A re-created cluster counts as a different cluster, even with the same tag, because import progress is
//!   tracked by cluster identity.
//! - A message is fetched only for the account that it was written to, never for another account with the
//!   same name (`owner.rs`).
//! - Messages from another cluster are never forwarded, neither back nor to a third cluster.
//! - Each subscription has a limit on messages in flight.
//!
//! **Difference** from the 2017 chat, on which this one is modelled: the 2017 chat deleted a message as soon
//! as it was pulled, whether or not it arrived.

mod accounts;
mod feed;
mod known_clusters;
mod owner;
mod publisher;
mod pull;
mod settings;
mod subscriber;
pub(super) mod wire;

use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_agent::{Conn, NetworkEvent, Opening, Outbox, RangeRows};

pub(crate) use self::accounts::{AccountAnswer, AccountQuery};
use self::known_clusters::KnownClusters;
use self::publisher::Publisher;
pub(super) use self::settings::check_tag;
pub(crate) use self::settings::{ClusterSettings, SharedSecret};
use self::subscriber::Subscriber;
use super::{
    Command, ConversationId, DISCOVERY_PORT, Discovery, DiscoveryEvent, Origin, Outcome, Place, ServerLoad,
    State, Stored, UserId,
};
use crate::proto::{NetworkDiscoveryPacket, Route, Welcome};

/// The result of a proposal.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ProposalResult<'a> {
    /// The proposal was committed and applied with this outcome.
    Applied(&'a Outcome),
    /// The proposal was not committed, and never will be.
    Busy,
    /// The proposal may or may not have been committed.
    Unknown,
}

/// The part of a chat server that communicates with other clusters.
#[derive(Debug)]
pub(crate) struct Clusters {
    discovery: Discovery,
    known: KnownClusters,
    subscriber: Subscriber,
    publisher: Publisher,
    leads: bool,
    /// The time at which the leader next sends the known clusters to the other servers of this cluster.
    announce_at: Time,
    forget_at: Time,
}

impl Clusters {
    pub(crate) fn new(settings: ClusterSettings, rng: Rng) -> Self {
        Self {
            discovery: Discovery::new(settings.clone()),
            known: KnownClusters::new(&settings),
            subscriber: Subscriber::new(settings.clone(), rng),
            publisher: Publisher::new(settings),
            leads: false,
            announce_at: Time::ZERO,
            forget_at: Time::ZERO,
        }
    }

    /// Sets the address at which clients reach this server, `host:port`, once it is known.
    pub(crate) fn set_own_address(&mut self, own: &str) {
        self.discovery.set_own_address(own);
        self.subscriber.set_own_address(own);
        self.publisher.set_own_address(own);
    }

    /// Sets whether this server is the leader of the replicated log. Only the leader answers discovery
    /// requests.
    pub(crate) fn leads<M>(&mut self, now: Time, leads: bool, out: &mut Outbox<M>) {
        self.leads = leads;
        self.discovery.leads(now, leads, out);
    }

    /// Handles a network event. Returns `false` if the event is meant for another part of the server.
    /// `servers` lists this cluster's live servers in a stable order.
    pub(crate) fn on_network_event<M>(
        &mut self,
        now: Time,
        event: &NetworkEvent<'_>,
        state: &State,
        servers: impl FnOnce() -> Vec<ServerLoad>,
        out: &mut Outbox<M>,
    ) -> bool {
        match event {
            NetworkEvent::Listening { port: DISCOVERY_PORT, .. }
            | NetworkEvent::NotListening { port: DISCOVERY_PORT, .. } => {
                self.discovery.outside(now, event, &[], out);
                true
            }
            NetworkEvent::Datagram { .. } => {
                if let Some(heard) = self.discovery.outside(now, event, &servers(), out)
                    && self.known.on_discovered(now, &heard)
                {
                    self.subscriber.connect_all(now, &self.known, out);
                }
                true
            }
            NetworkEvent::Opened { conn, by: Opening::Dialled(token), .. } => {
                self.subscriber.opened(now, *token, *conn, out);
                true
            }
            NetworkEvent::Unreachable { token, .. } => {
                self.subscriber.unreachable(now, *token, out);
                true
            }
            NetworkEvent::Frames { conn, frames } if self.subscriber.owns(*conn) => {
                self.subscriber.frames(now, *conn, frames.clone(), &mut self.known, state, out);
                true
            }
            NetworkEvent::Frames { conn, frames } if self.publisher.owns(*conn) => {
                self.publisher.frames(*conn, frames.clone(), state, out);
                true
            }
            NetworkEvent::Closed { conn, why } => {
                let mine = self.owns(*conn);
                self.subscriber.closed(now, *conn, out);
                self.publisher.closed(*conn, *why);
                mine
            }
            NetworkEvent::Drained { conn } => self.owns(*conn),
            _ => false,
        }
    }

    fn owns(&self, conn: Conn) -> bool {
        self.subscriber.owns(conn) || self.publisher.owns(conn)
    }

    /// Takes over a client-port connection whose peer has identified itself as another cluster in request
    /// `id`, and responds with `welcome`. If the peer is rejected, sends nothing and returns `false`, and the
    /// caller must close the connection.
    #[expect(clippy::too_many_arguments, reason = "the peer, its request, and the answer")]
    pub(crate) fn adopt<M>(
        &mut self,
        now: Time,
        conn: Conn,
        peer: SocketAddr,
        id: i64,
        packet: &NetworkDiscoveryPacket,
        welcome: Welcome,
        out: &mut Outbox<M>,
    ) -> bool {
        if !self.publisher.adopt(conn, peer, id, packet, welcome, out) {
            return false;
        }
        if let (Some(tag), Some(server)) = (&packet.group_tag, wire::server_of(packet, peer.ip()))
            && self.known.add_server(now, tag, server)
        {
            self.subscriber.connect_all(now, &self.known, out);
        }
        true
    }

    /// Takes over a client-port connection whose peer requests a user's messages without identifying itself,
    /// as the servers of the 2017 chat do. The peer is accepted if its IP address belongs to a known cluster.
    pub(crate) fn adopt_class(&mut self, conn: Conn, peer: SocketAddr) -> bool {
        let ip = peer.ip().to_canonical();
        let is_there =
            |tag: &&String| self.known.addresses(tag).iter().any(|at| at.ip().to_canonical() == ip);
        let tag = self.known.tags().find(is_there).cloned();
        tag.is_some_and(|tag| self.publisher.adopt_class(conn, tag))
    }

    /// Handles a `Route` that arrived before its connection was taken over.
    pub(crate) fn on_route<M>(&mut self, conn: Conn, route: &Route, state: &State, out: &mut Outbox<M>) {
        self.publisher.on_route(conn, route, state, out);
    }

    /// Called when a user opens their first session on this server.
    pub(crate) fn online<M>(
        &mut self,
        now: Time,
        user: UserId,
        name: &str,
        state: &State,
        out: &mut Outbox<M>,
    ) {
        self.subscriber.online(now, user, name, &self.known, state, out);
    }

    /// Called when a user's last session on this server ends.
    pub(crate) fn offline<M>(&mut self, now: Time, user: UserId, state: &State, out: &mut Outbox<M>) {
        self.subscriber.offline(now, user, state, out);
    }

    /// Called when a message was appended to a conversation.
    pub(crate) fn posted<M>(
        &mut self,
        conversation: ConversationId,
        message: &Stored,
        state: &State,
        out: &mut Outbox<M>,
    ) {
        self.publisher.posted(conversation, message, state, out);
    }

    /// Called when a user has read messages that were fetched from the cluster `from`. `upto` is the last one
    /// read, as numbered in that cluster.
    pub(crate) fn read<M>(&mut self, user: UserId, from: &Origin, upto: Place, out: &mut Outbox<M>) {
        self.subscriber.read(user, from, upto, out);
    }

    /// Called when a user was deleted or banned.
    pub(crate) fn unregistered<M>(&mut self, user: UserId, out: &mut Outbox<M>) {
        self.publisher.unregistered(user, out);
    }

    /// Called when a user or a guest was registered.
    pub(crate) fn registered<M>(&mut self, user: UserId, state: &State, out: &mut Outbox<M>) {
        self.publisher.registered(user, state, out);
    }

    /// Asks other clusters about an account.
    pub(crate) fn ask<M>(&mut self, now: Time, request: AccountQuery, out: &mut Outbox<M>) {
        self.subscriber.ask(now, request, &self.known, out);
    }

    /// Takes the responses from other clusters, each with the token of its query.
    pub(crate) fn take_answers(&mut self) -> Vec<(u64, AccountAnswer)> {
        self.subscriber.take_answers()
    }

    /// Handles a completed barrier whose token is at least [`CLUSTER_TOKENS_FROM`].
    pub(crate) fn barrier<M>(&mut self, token: u64, state: &State, out: &mut Outbox<M>) {
        self.publisher.barrier(token, state, out);
    }

    /// Handles the result of a range scan whose token is at least [`CLUSTER_TOKENS_FROM`].
    pub(crate) fn on_rows<M>(&mut self, result: &RangeRows, state: &State, out: &mut Outbox<M>) {
        self.publisher.on_rows(result, state, out);
    }

    /// The commands to propose, each with a token for [`Clusters::on_proposal_result`].
    pub(crate) fn take_proposals(&mut self) -> Vec<(u64, Command)> {
        // Use token 0 so that the results of these proposals are ignored: the subscriber's tokens start at 1.
        let replacements = self.publisher.replacements.drain(..).map(|command| (0, command));
        self.subscriber.take_proposals().into_iter().chain(replacements).collect()
    }

    /// Handles the result of a proposal.
    pub(crate) fn on_proposal_result<M>(
        &mut self,
        now: Time,
        token: u64,
        result: ProposalResult<'_>,
        out: &mut Outbox<M>,
    ) {
        self.subscriber.on_proposal_result(now, token, result, out);
    }

    /// Takes the read marks that must advance here because users have read the messages in another cluster.
    pub(crate) fn take_marks(&mut self) -> Vec<(UserId, Place)> {
        self.publisher.take_marks()
    }

    /// Returns the known servers of other clusters if it is time to announce them within this cluster. Only
    /// the leader receives discovery responses, so the other servers need a copy in case it fails.
    pub(crate) fn take_servers_to_announce(&mut self, now: Time) -> Option<Vec<(String, Vec<SocketAddr>)>> {
        let due = self.known.take_changed() || self.announce_at <= now;
        if !self.leads || !due {
            return None;
        }
        self.announce_at = now + ANNOUNCE_INTERVAL;
        let servers = self.known.learned_servers();
        (!servers.is_empty()).then_some(servers)
    }

    /// Adds the servers of other clusters that this cluster's leader has announced.
    pub(crate) fn add_servers<M>(
        &mut self,
        now: Time,
        clusters: Vec<(String, Vec<SocketAddr>)>,
        out: &mut Outbox<M>,
    ) {
        for (tag, servers) in clusters {
            for server in servers {
                self.known.add_server(now, &tag, server);
            }
        }
        // Clear the change flag: these servers came from the leader, so there is no need to announce them
        // again.
        self.known.take_changed();
        self.subscriber.connect_all(now, &self.known, out);
    }

    /// Called when a restore replaces the state, at which point no user is online. Closes outgoing
    /// connections. Incoming ones are only forgotten, because the client-facing part of the server closes
    /// them.
    pub(crate) fn reset<M>(&mut self, out: &mut Outbox<M>) {
        self.subscriber.reset(out);
        self.publisher.reset();
    }

    /// The time at which [`Clusters::timeout`] must be called next.
    pub(crate) fn deadline(&self) -> Option<Time> {
        let announcement = (self.leads && self.known.tags().next().is_some()).then_some(self.announce_at);
        [self.discovery.deadline(), self.subscriber.deadline(), announcement].into_iter().flatten().min()
    }

    /// Handles expired timers.
    pub(crate) fn timeout<M>(&mut self, now: Time, state: &State, out: &mut Outbox<M>) {
        self.discovery.timeout(now, out);
        if self.forget_at <= now {
            self.forget_at = now + FORGET_INTERVAL;
            self.known.forget(now);
        }
        self.subscriber.timeout(now, &self.known, state, out);
    }

    /// The counters, each with its name.
    pub(crate) fn counters(&self) -> Vec<(&'static str, u64)> {
        let mut counters = self.discovery.counters();
        counters.push(("clusters_known", self.known.tags().count() as u64));
        counters.extend(self.subscriber.counters());
        counters.extend(self.publisher.counters());
        counters
    }
}

/// The lowest token that this module uses for range scans and barriers. Other parts of the server use lower
/// tokens.
pub(crate) const CLUSTER_TOKENS_FROM: u64 = 1 << 63;

/// The limits on a subscription's messages in flight, by count and by bytes.
const IN_FLIGHT_MAX: usize = 1024;
const IN_FLIGHT_BYTES_MAX: usize = 1024 * 1024;
/// The longest frame that is accepted from another cluster, in bytes.
const FRAME_BYTES_MAX: usize = 4 * 1024 * 1024;
/// How often the leader announces the known clusters even without changes, in case a server missed an
/// announcement.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(30);
const FORGET_INTERVAL: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests;
