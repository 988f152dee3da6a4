//! An established connection to another cluster, with its subscriptions.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use bytes::Bytes;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::{Conn, NetworkRequest, Outbox};

use super::super::owner::with_account;
use super::super::pull::Pull;
use super::super::wire::{frame, route, subscription};
use crate::proto::route::{Path, Payload};
use crate::proto::{History, MessagesResponse, Position, Route, messages_request};
use crate::service::{ConversationId, Origin, Place, Progress, Sequence, State, UserId};

/// An established connection to another cluster.
#[derive(Debug)]
pub(super) struct ClusterConnection {
    pub(super) conn: Conn,
    pub(super) at: SocketAddr,
    pub(super) from: Origin,
    pub(super) last_heard: Time,
    /// Whether a ping is outstanding.
    pub(super) is_pinged: bool,
    /// The time since which no user has needed the connection.
    pub(super) idle_since: Option<Time>,
    pub(super) next_id: i64,
    pub(super) pulls: SortedMap<UserId, Pull>,
    /// Users whose next batch of fetched messages may be proposed to the replicated log.
    pub(super) ready: BTreeSet<UserId>,
    /// The times at which a user's batch must be retried or their subscription renewed.
    pub(super) timers: SortedSet<(Time, UserId)>,
}

impl ClusterConnection {
    pub(super) fn new(conn: Conn, at: SocketAddr, from: Origin, now: Time) -> Self {
        let (pulls, ready, timers) = Default::default();
        Self {
            conn,
            at,
            from,
            last_heard: now,
            is_pinged: false,
            idle_since: None,
            next_id: 1,
            pulls,
            ready,
            timers,
        }
    }

    /// Subscribes to a user's messages. The request says how far each conversation with unread messages is
    /// already imported, so that the peer skips those messages. It also carries the read marks of those
    /// conversations, in case they have not been reported yet.
    pub(super) fn subscribe<M>(&mut self, user: UserId, name: &str, state: &State, out: &mut Outbox<M>) {
        self.next_id += 1;
        self.pulls.insert(user, Pull::new(self.next_id));
        let (arrived, acknowledged) = positions(state.unread_imports(user, &self.from));
        let request = with_account(subscription(self.next_id, name), user, state);
        let bytes = frame(&Route { arrived, acknowledged, ..request });
        out.outside(NetworkRequest::Frames { conn: self.conn, bytes });
    }

    pub(super) fn end<M>(&mut self, user: UserId, name: &str, out: &mut Outbox<M>) {
        let Some(pull) = self.pulls.remove(&user) else { return };
        if let Some(due) = pull.due() {
            self.timers.remove(&(due, user));
        }
        let bytes = frame(&unsubscription(pull.id, name));
        out.outside(NetworkRequest::Frames { conn: self.conn, bytes });
    }

    /// Schedules a subscription to be renewed at `at`. Called when the peer rejects the subscription, because
    /// the user does not exist there or the server is busy. Also called, with `is_registered` set, when the
    /// peer reports that the missing user has since registered.
    pub(super) fn subscription_answered(&mut self, id: i64, is_registered: bool, at: Time) {
        let mut pulls = self.pulls.iter().filter(|(_, pull)| pull.id == id);
        let user = pulls.find(|(_, pull)| !is_registered || pull.is_paused()).map(|(user, _)| *user);
        if let Some(user) = user {
            self.pause(user, at);
        }
    }

    /// Suspends a user's subscription until the given time.
    pub(super) fn pause(&mut self, user: UserId, until: Time) {
        if let Some(pull) = self.pulls.get_mut(&user) {
            pull.pause(until);
            self.timers.insert((until, user));
        }
    }
}

/// A request that ends the subscription to a user.
pub(super) fn unsubscription(id: i64, name: &str) -> Route {
    let history = Some(History { limit: Some(0), ..History::default() });
    Route { history, ..subscription(id, name) }
}

/// Builds a receipt, which reports how far a user's messages are committed here (`arrived`) and how far the
/// user has read them (`acknowledged`).
pub(super) fn receipt(id: i64, name: &str, arrived: Vec<Position>, acknowledged: Vec<Position>) -> Bytes {
    let kind = messages_request::Type::User.into();
    let response = MessagesResponse { r#type: kind, id: Some(name.to_owned()), messages: Vec::new() };
    let route = route(id, Path::MessagesResponse, Some(Payload::MessagesResponse(response)));
    frame(&Route { arrived, acknowledged, ..route })
}

/// Builds a receipt from the import progress of conversations.
pub(super) fn receipt_of(
    id: i64,
    name: &str,
    conversations: impl Iterator<Item = (ConversationId, Progress)>,
) -> Bytes {
    let (arrived, acknowledged) = positions(conversations);
    receipt(id, name, arrived, acknowledged)
}

/// Returns the last imported and the last read position of each conversation.
fn positions(
    conversations: impl Iterator<Item = (ConversationId, Progress)>,
) -> (Vec<Position>, Vec<Position>) {
    let (mut arrived, mut acknowledged) = (Vec::new(), Vec::new());
    for (conversation, Progress { upto, read }) in conversations {
        let position = |sequence: Sequence| Position::from(Place { conversation, sequence });
        arrived.push(position(upto));
        if read.0 > 0 {
            acknowledged.push(position(read));
        }
    }
    (arrived, acknowledged)
}
