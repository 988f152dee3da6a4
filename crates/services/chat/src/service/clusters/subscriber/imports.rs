//! Handles the `Route`s received on an outgoing connection to another cluster, and proposes the chat messages
//! in them to this cluster's replicated log.
//!
//! A `Route` is the protobuf envelope for every request and response of the chat's protocol.

use std::time::Duration;

use log::{info, warn};
use ovid_agent::time::Time;
use ovid_agent::{NetworkRequest, Outbox};

use super::super::known_clusters::KnownClusters;
use super::super::wire::frame;
use super::super::{ClusterSettings, ProposalResult};
use super::connection::{ClusterConnection, receipt, receipt_of, unsubscription};
use super::{BACKOFF_MIN, Cluster, Link, PendingProposal, Subscriber};
use crate::proto::network_discovery_packet::Mode;
use crate::proto::route::Payload;
use crate::proto::{MessagesResponse, NetworkDiscoveryPacket, Response, Route};
use crate::service::{
    ClusterIdentity, ClusterKey, Command, Effect, Origin, Outcome, Place, Refused, State, UserId,
};

impl Subscriber {
    /// Handles one `Route`. Returns `None` if it is malformed or unexpected.
    pub(super) fn route<M>(
        &mut self,
        now: Time,
        tag: &str,
        route: Route,
        known: &mut KnownClusters,
        state: &State,
        out: &mut Outbox<M>,
    ) -> Option<()> {
        let cluster = self.clusters.get_mut(tag)?;
        match (&mut cluster.link, route.payload) {
            (Link::Handshake { conn, at, .. }, Some(Payload::NetworkDiscoveryPacket(packet))) => {
                let (conn, at) = (*conn, *at);
                if !is_from(&self.settings, tag, &packet) {
                    return None;
                }
                let announced = route.welcome.as_ref().and_then(|welcome| welcome.cluster.as_ref());
                let identity = match announced {
                    Some(announced) => Some(ClusterIdentity::of(announced)?),
                    None => None,
                };
                if is_copy(tag, identity, state) {
                    return None;
                }
                self.counts.connected += 1;
                info!("messenger: connected to another cluster cluster={tag} at={at}");
                known.add_server(now, tag, at);
                for server in route.welcome.iter().flat_map(|welcome| &welcome.servers) {
                    if let Ok(server) = server.parse() {
                        known.add_server(now, tag, server);
                    }
                }
                let mut up = ClusterConnection::new(conn, at, Origin { tag: tag.to_owned(), identity }, now);
                for (user, name) in &self.users {
                    up.subscribe(*user, name, state, out);
                }
                up.idle_since = self.users.is_empty().then_some(now);
                (cluster.link, cluster.backoff) = (Link::Up(up), BACKOFF_MIN);
                for request in self.queries.waiting_for(tag) {
                    out.outside(NetworkRequest::Frames { conn, bytes: frame(&request.route()) });
                }
            }
            (Link::Up(up), payload) => {
                (up.last_heard, up.is_pinged) = (now, false);
                if route.id < 0 {
                    self.queries.answered(&up.from, route.id, route.account);
                    return Some(());
                }
                match payload {
                    Some(Payload::MessagesResponse(MessagesResponse { id, messages, .. })) => {
                        let id = id?;
                        let Some(user) = self.names.get(id.as_str()) else { return Some(()) };
                        // Drop late messages of an ended subscription, because they could overtake earlier
                        // messages. They will be resent on the next subscription.
                        if let Some(pull) = up.pulls.get_mut(user)
                            && pull.id == route.id
                            && !pull.is_paused()
                        {
                            self.counts.messages += messages.len() as u64;
                            let known = pull.take(messages, state.imported(*user, &up.from)).ok()?;
                            if !known.is_empty() {
                                let bytes = receipt_of(pull.id, &id, known.into_iter());
                                out.outside(NetworkRequest::Frames { conn: up.conn, bytes });
                            }
                            up.ready.insert(*user);
                        }
                    }
                    Some(Payload::Response(Response { success: Some(true), .. })) => {
                        up.subscription_answered(route.id, true, now);
                    }
                    Some(Payload::Response(Response { success: Some(false), .. })) => {
                        let pause = self.rng.duration(RESUBSCRIBE_DELAY, RESUBSCRIBE_DELAY * 2);
                        up.subscription_answered(route.id, false, now + pause);
                    }
                    _ => {}
                }
            }
            _ => return None,
        }
        Some(())
    }

    /// Proposes the next batch of each user who has messages ready from the cluster `tag`.
    pub(super) fn propose(&mut self, now: Time, tag: &str) {
        let Some(Cluster { link: Link::Up(up), .. }) = self.clusters.get_mut(tag) else { return };
        while let Some(user) = up.ready.pop_first() {
            let pull = up.pulls.get_mut(&user);
            if let Some(command) = pull.and_then(|pull| pull.next(now, self.tokens + 1, &up.from, user)) {
                self.tokens += 1;
                self.waiting.insert(self.tokens, PendingProposal { tag: tag.to_owned(), user, since: now });
                self.proposals.push((self.tokens, command));
            }
        }
    }

    pub(in crate::service::clusters) fn take_proposals(&mut self) -> Vec<(u64, Command)> {
        std::mem::take(&mut self.proposals)
    }

    /// Handles the result of a proposal.
    pub(in crate::service::clusters) fn on_proposal_result<M>(
        &mut self,
        now: Time,
        token: u64,
        result: ProposalResult<'_>,
        out: &mut Outbox<M>,
    ) {
        let Some(PendingProposal { tag, user, .. }) = self.waiting.remove(&token) else { return };
        let Some(Cluster { link: Link::Up(up), .. }) = self.clusters.get_mut(&tag) else { return };
        let Some(pull) = up.pulls.get_mut(&user).filter(|pull| pull.waits_for(token)) else { return };
        match result {
            ProposalResult::Applied(Outcome::Done(effects)) => {
                let whole = pull.committed(effects);
                if let Some(name) = self.users.get(&user) {
                    let imported = effects.iter().filter_map(|effect| match effect {
                        Effect::Imported { conversation, progress } => Some((*conversation, *progress)),
                        _ => None,
                    });
                    let bytes = receipt_of(pull.id, name, imported);
                    out.outside(NetworkRequest::Frames { conn: up.conn, bytes });
                }
                if whole {
                    up.ready.insert(user);
                    return self.propose(now, &tag);
                }
                self.pause(now, &tag, user, out);
            }
            ProposalResult::Applied(Outcome::Refused(why)) => {
                if !matches!(why, Refused::InboxFull | Refused::TooMany) {
                    let user = user.0;
                    warn!(
                        "messenger: cannot import messages of another cluster cluster={tag} user={user}: {why}"
                    );
                }
                self.pause(now, &tag, user, out);
            }
            ProposalResult::Busy | ProposalResult::Unknown => {
                let pause = self.rng.duration(RETRY_DELAY, RETRY_DELAY * 4);
                pull.retry_at(now + pause);
                up.timers.insert((now + pause, user));
            }
        }
    }

    /// Notifies the cluster `from` that a user here has read that cluster's messages up to `upto`.
    pub(in crate::service::clusters) fn read<M>(
        &self,
        user: UserId,
        from: &Origin,
        upto: Place,
        out: &mut Outbox<M>,
    ) {
        let Some(Cluster { link: Link::Up(up), .. }) = self.clusters.get(&from.tag) else { return };
        if up.from == *from
            && let (Some(name), Some(pull)) = (self.users.get(&user), up.pulls.get(&user))
            && !pull.is_paused()
        {
            let bytes = receipt(pull.id, name, Vec::new(), vec![upto.into()]);
            out.outside(NetworkRequest::Frames { conn: up.conn, bytes });
        }
    }

    /// Suspends a user's subscription for a while because their messages cannot be imported, usually due to a
    /// full inbox.
    fn pause<M>(&mut self, now: Time, tag: &str, user: UserId, out: &mut Outbox<M>) {
        let Some(Cluster { link: Link::Up(up), .. }) = self.clusters.get_mut(tag) else { return };
        if let (Some(name), Some(pull)) = (self.users.get(&user), up.pulls.get(&user)) {
            out.outside(NetworkRequest::Frames {
                conn: up.conn,
                bytes: frame(&unsubscription(pull.id, name)),
            });
        }
        let pause = self.rng.duration(RESUBSCRIBE_DELAY, RESUBSCRIBE_DELAY * 2);
        up.pause(user, now + pause);
    }
}

/// Whether a packet is a valid handshake response from the cluster `tag`.
fn is_from(settings: &ClusterSettings, tag: &str, packet: &NetworkDiscoveryPacket) -> bool {
    let knows = settings.between.as_ref().is_some_and(|secret| secret.is(&packet.secret));
    if knows && packet.group_tag.as_deref() != Some(tag) {
        let other = packet.group_tag.as_deref().unwrap_or_default().escape_debug();
        warn!("messenger: an unexpected cluster answered cluster={tag} answered={other}");
    }
    knows && packet.mode() == Mode::Response && packet.group_tag.as_deref() == Some(tag)
}

/// Whether the cluster `tag` is a copy of this one. Copies give the same ids to their later users, so
/// different accounts would look equal.
fn is_copy(tag: &str, identity: Option<ClusterIdentity>, state: &State) -> bool {
    let is_copy = identity.is_some() && identity == state.key().map(ClusterKey::identity);
    if is_copy {
        warn!(
            "messenger: another cluster is a copy of this one cluster={tag}: \
             to get a separate chat, use `ovid chat export` and `import` instead of a backup"
        );
    }
    is_copy
}

/// The delay before resubscribing if the other cluster does not know the user, or if the user's inbox in this
/// cluster is full. Jitter makes it up to twice as long.
const RESUBSCRIBE_DELAY: Duration = Duration::from_secs(5);
/// The delay before an uncommitted batch is proposed again. Jitter makes it up to four times as long.
const RETRY_DELAY: Duration = Duration::from_millis(250);
