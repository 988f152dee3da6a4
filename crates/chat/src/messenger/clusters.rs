//! Other clusters: finding them, fetching the messages that wait there for users of this cluster, and serving theirs.
//!
//! **Problem.** A user may be online in one cluster while others write to the same name in another one. Wherever the
//! user is online, it gets the messages that wait in any cluster, each once, and none is lost on the way. A cluster
//! that is down delays nobody.
//!
//! **State.** Clusters and their addresses are known from the configuration, from discovery, and from what the
//! clusters themselves send (`known.rs`). While a user is online on this server, the server has one connection to
//! each other cluster, with a subscription for each such user (`pulling.rs`, `pull.rs`). It also serves the
//! connections of other clusters and their subscriptions (`serving.rs`, `feed.rs`).
//!
//! **Messages.** The connections are like those of clients. The side that connects identifies itself with a
//! `NetworkDiscoveryPacket` that has the secret and its tag. The other side answers with such a packet, and with its
//! servers in `Welcome`, or not at all.
//! - `MessagesRequest` subscribes to a user. For each conversation with messages that were fetched before and are still
//!   unread, it lists up to which message it has `arrived`, and up to which it is read (`acknowledged`). The messages
//!   come as `MessagesResponse` with the subscription's number: first those that the user has not read, then new ones.
//! - A `MessagesResponse` without messages reports which messages have `arrived`, and which the user has read over
//!   there (`acknowledged`).
//! - A `MessagesRequest` with a history of 0 messages ends the subscription.
//! - An empty Route is a ping, and is answered by another one.
//! - A Route with an `Account` asks whether a user is at home in the other cluster, and whether its password is right
//!   (`accounts.rs`).
//!
//! **Invariants.**
//! - Fetched messages are reported as arrived once they are committed here, and as acknowledged once the user has
//!   read them here. Only then the user's read mark moves in the other cluster. So a user who goes to a third cluster
//!   before reading finds the messages there, and they survive the loss of a cluster that has fetched them. A client
//!   that gets a message from two clusters recognises it by its origin.
//! - The state skips messages that are not after the last one imported from the same conversation. So a message that
//!   is fetched twice, by any servers, is stored once.
//! - For each user and each other cluster one batch at a time is proposed, and repeated until it is committed. So no
//!   batch can overtake another one and make it look like a duplicate.
//! - A cluster that is set up anew is a different one, even under the same tag. It sends its identity, and imports
//!   are counted by that.
//! - Messages from another cluster are never forwarded, neither back nor to a third one.
//! - Messages that were sent and have not arrived are limited for each subscription.
//!
//! **Differences** to the class of 2017: there a message was removed when it was pulled, whether it arrived or not.

mod accounts;
mod feed;
mod known;
mod pull;
mod pulling;
mod serving;
mod settings;
pub(super) mod wire;

use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_agent::{Conn, NetworkEvent, Opening, Outbox, RangeRows};

pub use self::accounts::{AccountAnswer, AccountQuery};
use self::known::Known;
use self::pulling::Pulling;
use self::serving::Serving;
pub(super) use self::settings::check_tag;
pub use self::settings::{ClusterSettings, SharedSecret};
use super::{
    Command, ConversationId, DISCOVERY_PORT, Discovery, DiscoveryEvent, Origin, Outcome, Place, ServerLoad,
    State, Stored, UserId,
};
use crate::proto::{NetworkDiscoveryPacket, Route, Welcome};

/// The result of a proposal.
#[derive(Clone, Copy, Debug)]
pub enum ProposalResult<'a> {
    /// It was committed, with this outcome.
    Applied(&'a Outcome),
    /// It was not committed, and will not be.
    Busy,
    /// It may have been committed or not.
    Unknown,
}

/// The part of a server that deals with other clusters.
#[derive(Debug)]
pub struct Clusters {
    discovery: Discovery,
    known: Known,
    pulling: Pulling,
    serving: Serving,
    leads: bool,
    /// When the leader next sends the known clusters to the other servers of this cluster.
    announce_at: Time,
    forget_at: Time,
}

impl Clusters {
    pub fn new(settings: ClusterSettings, rng: Rng) -> Self {
        Self {
            discovery: Discovery::new(settings.clone()),
            known: Known::new(&settings),
            pulling: Pulling::new(settings.clone(), rng),
            serving: Serving::new(settings),
            leads: false,
            announce_at: Time::ZERO,
            forget_at: Time::ZERO,
        }
    }

    /// Sets the address at which clients reach this server, `host:port`, once it is known.
    pub fn set_own_address(&mut self, own: &str) {
        self.discovery.set_own_address(own);
        self.pulling.set_own_address(own);
        self.serving.set_own_address(own);
    }

    /// Notes whether this server leads the log. The leader answers discovery.
    pub fn leads<M>(&mut self, now: Time, leads: bool, out: &mut Outbox<M>) {
        self.leads = leads;
        self.discovery.leads(now, leads, out);
    }

    /// Handles a network event. False if it is not for this part. `servers` are the live ones of this cluster, always
    /// in the same order.
    pub fn on_network_event<M>(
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
                    self.pulling.reach_all(now, &self.known, out);
                }
                true
            }
            NetworkEvent::Opened { conn, by: Opening::Dialled(token), .. } => {
                self.pulling.opened(now, *token, *conn, out);
                true
            }
            NetworkEvent::Unreachable { token, .. } => {
                self.pulling.unreachable(now, *token, out);
                true
            }
            NetworkEvent::Frames { conn, frames } if self.pulling.owns(*conn) => {
                self.pulling.frames(now, *conn, frames.clone(), &mut self.known, state, out);
                true
            }
            NetworkEvent::Frames { conn, frames } if self.serving.owns(*conn) => {
                self.serving.frames(*conn, frames.clone(), state, out);
                true
            }
            NetworkEvent::Closed { conn, why } => {
                let mine = self.owns(*conn);
                self.pulling.closed(now, *conn, out);
                self.serving.closed(*conn, *why);
                mine
            }
            NetworkEvent::Drained { conn } => self.owns(*conn),
            _ => false,
        }
    }

    fn owns(&self, conn: Conn) -> bool {
        self.pulling.owns(conn) || self.serving.owns(conn)
    }

    /// Takes over a connection on which nobody has logged in, and on which the peer has identified itself as another
    /// cluster with the request `id`. The answer has `welcome`. False if the peer is refused: then nothing was
    /// answered, and the connection has to be closed.
    #[expect(clippy::too_many_arguments, reason = "the peer, its request, and the answer")]
    pub fn adopt<M>(
        &mut self,
        now: Time,
        conn: Conn,
        peer: SocketAddr,
        id: i64,
        packet: &NetworkDiscoveryPacket,
        welcome: Welcome,
        out: &mut Outbox<M>,
    ) -> bool {
        if !self.serving.adopt(conn, peer, id, packet, welcome, out) {
            return false;
        }
        if let (Some(tag), Some(server)) = (&packet.group_tag, wire::server_of(packet, peer.ip()))
            && self.known.add_server(now, tag, server)
        {
            self.pulling.reach_all(now, &self.known, out);
        }
        true
    }

    /// Takes over a connection on which nobody has logged in, and on which the peer asks for a user's messages.
    /// Servers of the class of 2017 do so without identifying themselves. The peer is accepted if a server of another
    /// cluster is known at its address.
    pub fn adopt_class(&mut self, conn: Conn, peer: SocketAddr) -> bool {
        let ip = peer.ip().to_canonical();
        let is_there =
            |tag: &&String| self.known.addresses(tag).iter().any(|at| at.ip().to_canonical() == ip);
        let tag = self.known.tags().find(is_there).cloned();
        tag.is_some_and(|tag| self.serving.adopt_class(conn, tag))
    }

    /// Handles a Route that came before its connection was taken over.
    pub fn on_route<M>(&mut self, conn: Conn, route: &Route, state: &State, out: &mut Outbox<M>) {
        self.serving.on_route(conn, route, state, out);
    }

    /// A user has its first session on this server.
    pub fn online<M>(&mut self, now: Time, user: UserId, name: &str, state: &State, out: &mut Outbox<M>) {
        self.pulling.online(now, user, name, &self.known, state, out);
    }

    /// A user has no session on this server any more.
    pub fn offline<M>(&mut self, now: Time, user: UserId, state: &State, out: &mut Outbox<M>) {
        self.pulling.offline(now, user, state, out);
    }

    /// A message was added to a conversation.
    pub fn posted<M>(
        &mut self,
        conversation: ConversationId,
        message: &Stored,
        state: &State,
        out: &mut Outbox<M>,
    ) {
        self.serving.posted(conversation, message, state, out);
    }

    /// A user has read imported messages, up to this place in the other cluster.
    pub fn read<M>(&mut self, user: UserId, from: &Origin, upto: Place, out: &mut Outbox<M>) {
        self.pulling.read(user, from, upto, out);
    }

    /// A user was removed.
    pub fn unregistered<M>(&mut self, user: UserId, out: &mut Outbox<M>) {
        self.serving.unregistered(user, out);
    }

    /// A user or a guest was registered.
    pub fn registered<M>(&mut self, user: UserId, state: &State, out: &mut Outbox<M>) {
        self.serving.registered(user, state, out);
    }

    /// Asks other clusters about an account.
    pub fn ask<M>(&mut self, now: Time, inquiry: AccountQuery, out: &mut Outbox<M>) {
        self.pulling.ask(now, inquiry, &self.known, out);
    }

    /// The answers of other clusters, each with the token of its query.
    pub fn take_answers(&mut self) -> Vec<(u64, AccountAnswer)> {
        self.pulling.take_answers()
    }

    /// The state is up to date, as was asked for under a token from [`CLUSTER_TOKENS_FROM`] on.
    pub fn barrier<M>(&mut self, token: u64, state: &State, out: &mut Outbox<M>) {
        self.serving.barrier(token, state, out);
    }

    /// The result of a range scan under a token from [`CLUSTER_TOKENS_FROM`] on.
    pub fn on_rows<M>(&mut self, result: &RangeRows, state: &State, out: &mut Outbox<M>) {
        self.serving.on_rows(result, state, out);
    }

    /// The commands to propose, each with a token for [`Clusters::on_proposal_result`].
    pub fn take_proposals(&mut self) -> Vec<(u64, Command)> {
        self.pulling.take_proposals()
    }

    /// Handles the result of a proposal.
    pub fn on_proposal_result<M>(
        &mut self,
        now: Time,
        token: u64,
        result: ProposalResult<'_>,
        out: &mut Outbox<M>,
    ) {
        self.pulling.on_proposal_result(now, token, result, out);
    }

    /// Read marks to move, because the users have read the messages in another cluster.
    pub fn take_marks(&mut self) -> Vec<(UserId, Place)> {
        self.serving.take_marks()
    }

    /// The known servers of other clusters, if it is time to send them to the other servers of this cluster. Only the
    /// leader gets answers from discovery, so the others need its knowledge in case it fails.
    pub fn take_servers_to_announce(&mut self, now: Time) -> Option<Vec<(String, Vec<SocketAddr>)>> {
        let due = self.known.take_changed() || self.announce_at <= now;
        if !self.leads || !due {
            return None;
        }
        self.announce_at = now + ANNOUNCE_EVERY;
        let servers = self.known.learned_servers();
        (!servers.is_empty()).then_some(servers)
    }

    /// Adds the servers of other clusters that another server of this cluster has sent.
    pub fn add_servers<M>(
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
        // The servers came from the leader, so it need not be notified of them.
        self.known.take_changed();
        self.pulling.reach_all(now, &self.known, out);
    }

    /// The state is being replaced, and nobody is online. Closes the connections to other clusters, and forgets those
    /// from other clusters, which are being closed anyway.
    pub fn reset<M>(&mut self, out: &mut Outbox<M>) {
        self.pulling.reset(out);
        self.serving.reset();
    }

    /// When [`Clusters::timeout`] is wanted.
    pub fn deadline(&self) -> Option<Time> {
        let announcement = (self.leads && self.known.tags().next().is_some()).then_some(self.announce_at);
        [self.discovery.deadline(), self.pulling.deadline(), announcement].into_iter().flatten().min()
    }

    /// Handles the deadline.
    pub fn timeout<M>(&mut self, now: Time, state: &State, out: &mut Outbox<M>) {
        self.discovery.timeout(now, out);
        if self.forget_at <= now {
            self.forget_at = now + FORGET_EVERY;
            self.known.forget(now);
        }
        self.pulling.timeout(now, &self.known, state, out);
    }

    /// The counters, each with its name.
    pub fn counters(&self) -> Vec<(&'static str, u64)> {
        let mut counters = self.discovery.counters();
        counters.push(("clusters_known", self.known.tags().count() as u64));
        counters.extend(self.pulling.counters());
        counters.extend(self.serving.counters());
        counters
    }
}

/// The tokens of this part, for range scans and barriers, begin here. Those of other parts are lower.
pub const CLUSTER_TOKENS_FROM: u64 = 1 << 63;

/// The most messages of a subscription that were sent and have not arrived, and the most bytes of them.
const IN_FLIGHT_MAX: usize = 1024;
const IN_FLIGHT_BYTES_MAX: usize = 1024 * 1024;
/// The longest frame that is accepted from another cluster, in bytes.
const FRAME_BYTES_MAX: usize = 4 * 1024 * 1024;
/// How often the leader sends the known clusters even if none is new: a server may have missed them.
const ANNOUNCE_EVERY: Duration = Duration::from_secs(30);
const FORGET_EVERY: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests;
