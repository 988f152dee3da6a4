//! One client's connection, and the session of the user who is logged in on it.
//!
//! A *turn* is the handling of one input. A *class client* is a legacy client that a university class wrote
//! in 2017; see "The 2017 chat" in `docs/compatibility.md`.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{Conn, NetworkRequest, Outbox};

use super::super::{
    ClientInstance, ConversationId, Kind, MessageKey, MessengerMessage, Place, Sequence, Stored, UserId,
};
use super::slow_readers::UNREAD_BYTES_MAX;
use super::{quirks, wire};
use crate::proto::{
    GroupNews, Numbering, Position, Presence, ReadBy, Route, messages_request, presence, route,
    swap_numbering,
};

#[derive(Debug)]
pub(super) struct Client {
    pub(super) peer: SocketAddr,
    pub(super) identity: Identity,
    /// Whether a step (an asynchronous operation such as a password check) is in progress. Meanwhile the
    /// client's further requests are queued in `held`.
    pub(super) is_on_hold: bool,
    pub(super) held: HeldRequests,
    /// The current step, if the client is waiting for a timer, the log or a computation.
    pub(super) step: Option<StepKey>,
    /// The time of the current request's first retry.
    pub(super) retrying_since: Option<Time>,
    /// The number of requests that have no response yet.
    pub(super) unanswered: usize,
    /// Frames to send at the end of this turn.
    pub(super) outgoing: Vec<u8>,
    /// Bytes sent since the send buffer was last reported empty.
    pub(super) sent_bytes: usize,
    /// Whether the client is in `Front::touched`.
    pub(super) is_touched: bool,
    /// How the client's program numbers the fields of a `Route`.
    pub(super) numbering: Numbering,
    /// The user's name, set only for a class client that logs in without a password and displays only
    /// messages.
    pub(super) shows_messages_only: Option<String>,
    /// Whether this is an internal client, acting for an IRC or HTTP user.
    pub(super) is_internal: bool,
    pub(super) pacing: Pacing,
    /// An estimate of the bytes that the client has yet to read. Used only if `shows_messages_only` is set.
    pub(super) unread_bytes: usize,
}

/// Whether a connection is [paced](NetworkRequest::pace), as the connections of class clients are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pacing {
    Off,
    On,
    /// Some messages may still have been in transit when the client sent its next frames, so those frames do
    /// not count as an acknowledgement.
    Backlogged,
}

/// Where a client's current step is stored.
#[derive(Clone, Copy, Debug)]
pub(super) enum StepKey {
    /// In `Front::steps`.
    Active(u64),
    /// In `Front::delayed_steps`.
    Delayed(Time, u64),
    /// In `Front::proposals`.
    Proposal,
}

/// Requests waiting for an earlier request to finish, in order, with their sizes in bytes.
#[derive(Debug, Default)]
pub(super) struct HeldRequests {
    routes: VecDeque<(Route, usize)>,
    bytes: usize,
}

/// The peer's identity.
#[derive(Debug)]
pub(super) enum Identity {
    /// Not logged in.
    Unknown,
    User(Box<Session>),
    /// A server of another cluster. `Clusters` handles the connection.
    OtherCluster,
}

#[derive(Debug)]
pub(super) struct Session {
    pub(super) user: UserId,
    pub(super) name: Arc<str>,
    /// The client instance, if the client numbers its messages.
    pub(super) instance: Option<ClientInstance>,
    /// For an internal client: the idempotency key of the message that it is sending.
    pub(super) key: Option<MessageKey>,
    /// For an internal client: the time at which its token expires, which identifies the login.
    pub(super) login: Option<u64>,
    /// Whether the client supports the protocol's extensions, such as acknowledgements. Class
    /// clients do not.
    pub(super) has_extensions: bool,
    /// Whether the session receives messages that its own user sends from other clients.
    pub(super) echo: bool,
    /// The conversations with a backlog, each with the last message sent. In all other conversations,
    /// messages are pushed as they are applied.
    pub(super) behind: BTreeMap<ConversationId, Sequence>,
    /// Whether a range scan for the backlog is outstanding.
    pub(super) is_scanning: bool,
    /// The conversation at which backlog delivery resumes.
    pub(super) backlog_from: ConversationId,
    /// For clients that do not acknowledge: the last message sent in each conversation since the client's
    /// latest request. `outgoing_upto` is the same for messages that are not flushed yet.
    pub(super) pushed_upto: BTreeMap<ConversationId, Sequence>,
    outgoing_upto: BTreeMap<ConversationId, Sequence>,
    /// Encoded messages to send at the end of this turn.
    outgoing_messages: Vec<u8>,
    read_by: SortedMap<(Arc<str>, ConversationId), Sequence>,
    presence: SortedMap<Arc<str>, bool>,
    /// Pending notifications of membership changes, by group and user. The value is `true` if the user
    /// joined, and `false` if the user left.
    members: SortedMap<Arc<str>, SortedMap<Arc<str>, bool>>,
}

impl Client {
    pub(super) fn new(peer: SocketAddr) -> Self {
        Self {
            peer,
            identity: Identity::Unknown,
            is_on_hold: false,
            held: HeldRequests::default(),
            step: None,
            retrying_since: None,
            unanswered: 0,
            outgoing: Vec::new(),
            sent_bytes: 0,
            is_touched: false,
            numbering: Numbering::default(),
            shows_messages_only: None,
            is_internal: false,
            pacing: Pacing::Off,
            unread_bytes: 0,
        }
    }

    pub(super) fn session(&self) -> Option<&Session> {
        match &self.identity {
            Identity::User(session) => Some(session),
            Identity::Unknown | Identity::OtherCluster => None,
        }
    }

    pub(super) fn session_mut(&mut self) -> Option<&mut Session> {
        match &mut self.identity {
            Identity::User(session) => Some(session),
            Identity::Unknown | Identity::OtherCluster => None,
        }
    }

    /// Whether another request of this size fits into `held`. The limit is lower before log-in, when the
    /// queue only has to fit the log-in and the requests pipelined after it.
    pub(super) fn may_hold(&self, bytes: usize) -> bool {
        let bytes_max = if self.session().is_some() { HELD_BYTES_MAX } else { HELD_BYTES_ANONYMOUS_MAX };
        self.held.bytes + bytes <= bytes_max
    }

    /// Whether a user is logged in with a class client. Such a client neither waits for responses nor
    /// retries. The server therefore queues its excess requests instead of rejecting them, and never responds
    /// to its messages with "unknown" after a timeout.
    pub(super) fn is_class_client(&self) -> bool {
        self.session().is_some_and(|session| !session.has_extensions)
    }

    /// Whether a class client's further requests must be held until responses are sent or the send buffer
    /// drains.
    pub(super) fn is_full(&self, in_flight_max: usize) -> bool {
        let in_flight = self.unanswered.saturating_sub(self.held.len());
        self.is_class_client() && (in_flight >= in_flight_max || self.is_overloaded())
    }

    /// Queues a response for the end of this turn.
    pub(super) fn put_answer(&mut self, put: impl FnOnce(&mut Vec<u8>)) {
        let start = self.outgoing.len();
        put(&mut self.outgoing);
        if self.numbering == Numbering::HeaderFirst {
            swap_numbering(&mut self.outgoing[start + LENGTH_BYTES..]);
        }
    }

    /// Whether so much output is pending that the client's requests are rejected.
    pub(super) fn is_overloaded(&self) -> bool {
        self.sent_bytes + self.outgoing.len() >= OVERLOADED_BYTES
    }

    /// Whether so much output is pending that pushing messages must pause.
    pub(super) fn is_congested(&self) -> bool {
        let outgoing_messages = self.session().map_or(0, |session| session.outgoing_messages.len());
        let queued = self.outgoing.len() + outgoing_messages;
        self.sent_bytes + queued >= CONGESTED_BYTES
            || (self.shows_messages_only.is_some() && self.unread_bytes + queued >= UNREAD_BYTES_MAX)
    }

    /// Queues a message for the end of this turn.
    pub(super) fn push(
        &mut self,
        kind: &Kind,
        to: &str,
        conversation: ConversationId,
        message: &Stored,
        quirks: bool,
    ) {
        let Self { identity: Identity::User(session), outgoing, .. } = self else { return };
        let before = session.outgoing_messages.len();
        wire::put_message(kind, to, conversation, message, &mut session.outgoing_messages);
        if !session.has_extensions {
            let pushed_upto = session.outgoing_upto.entry(conversation).or_default();
            *pushed_upto = message.sequence.max(*pushed_upto);
        }
        let route_bytes = PUSH_HEAD_BYTES + session.name.len() + session.outgoing_messages.len();
        if quirks && !session.has_extensions && before > 0 && route_bytes > quirks::SHORT_ROUTE_BYTES_MAX {
            let latest = session.outgoing_messages.split_off(before);
            session.encode_messages(quirks, outgoing);
            session.outgoing_messages.extend(latest);
        }
        if session.outgoing_messages.len() >= BATCH_BYTES {
            session.encode_messages(quirks, outgoing);
        }
    }

    /// Sends all queued output on the client's connection.
    pub(super) fn send_outgoing(&mut self, conn: Conn, quirks: bool, out: &mut Outbox<MessengerMessage>) {
        let bytes = self.take_outgoing(quirks);
        if self.shows_messages_only.is_some() {
            self.unread_bytes += bytes.len();
        }
        if self.is_class_client() && self.pacing == Pacing::Off {
            self.pacing = Pacing::On;
            out.outside(NetworkRequest::pace(conn));
        }
        if quirks && self.is_class_client() {
            quirks::segments(bytes.into())
                .for_each(|bytes| out.outside(NetworkRequest::Frames { conn, bytes }));
        } else if !bytes.is_empty() {
            out.outside(NetworkRequest::Frames { conn, bytes: bytes.into() });
        }
    }

    /// Takes all queued output.
    pub(super) fn take_outgoing(&mut self, quirks: bool) -> Vec<u8> {
        self.encode_outgoing(quirks);
        if let Identity::User(session) = &mut self.identity {
            for (conversation, sequence) in std::mem::take(&mut session.outgoing_upto) {
                let pushed_upto = session.pushed_upto.entry(conversation).or_default();
                *pushed_upto = sequence.max(*pushed_upto);
            }
        }
        self.sent_bytes += self.outgoing.len();
        std::mem::take(&mut self.outgoing)
    }

    /// Encodes pending messages and notifications into `outgoing`.
    pub(super) fn encode_outgoing(&mut self, quirks: bool) {
        let Self { identity: Identity::User(session), outgoing, .. } = self else { return };
        if !session.outgoing_messages.is_empty() {
            session.encode_messages(quirks, outgoing);
        }
        if session.has_notifications() {
            session.encode_notifications(quirks, outgoing);
        }
    }
}

impl HeldRequests {
    pub(super) fn len(&self) -> usize {
        self.routes.len()
    }

    pub(super) fn push(&mut self, route: Route, bytes: usize) {
        self.bytes += bytes;
        self.routes.push_back((route, bytes));
    }

    pub(super) fn pop(&mut self) -> Option<Route> {
        let (route, bytes) = self.routes.pop_front()?;
        self.bytes -= bytes;
        Some(route)
    }

    pub(super) fn take(&mut self) -> Vec<Route> {
        std::mem::take(self).routes.into_iter().map(|(route, _)| route).collect()
    }
}

impl Session {
    pub(super) fn new(
        user: UserId,
        name: Arc<str>,
        instance: Option<ClientInstance>,
        has_extensions: bool,
        echo: bool,
    ) -> Self {
        Self {
            user,
            name,
            instance,
            key: None,
            login: None,
            has_extensions,
            echo,
            behind: BTreeMap::new(),
            is_scanning: false,
            backlog_from: ConversationId(0),
            pushed_upto: BTreeMap::new(),
            outgoing_upto: BTreeMap::new(),
            outgoing_messages: Vec::new(),
            read_by: SortedMap::new(),
            presence: SortedMap::new(),
            members: SortedMap::new(),
        }
    }

    fn has_notifications(&self) -> bool {
        !self.read_by.is_empty() || !self.presence.is_empty() || !self.members.is_empty()
    }

    /// Queues a notification that a user has read up to a message.
    pub(super) fn notify_read(&mut self, name: &Arc<str>, upto: Place) {
        if self.has_extensions {
            let mark = self.read_by.entry((Arc::clone(name), upto.conversation)).or_default();
            *mark = upto.sequence.max(*mark);
        }
    }

    /// Queues a notification that a user came online or went offline.
    pub(super) fn notify_presence(&mut self, name: &Arc<str>, online: bool) {
        if self.has_extensions {
            self.presence.insert(Arc::clone(name), online);
        }
    }

    /// Queues a notification that a user joined or left a group. It may be this session's own user.
    pub(super) fn notify_member(&mut self, group: &Arc<str>, name: &Arc<str>, belongs: bool) {
        if self.has_extensions {
            self.members.entry(Arc::clone(group)).or_default().insert(Arc::clone(name), belongs);
        }
    }

    fn encode_messages(&mut self, quirks: bool, bytes: &mut Vec<u8>) {
        let of = (messages_request::Type::User, &*self.name);
        wire::put_messages(0, of, &self.outgoing_messages, None, quirks, bytes);
        self.outgoing_messages.clear();
        self.outgoing_messages.shrink_to(BATCH_BYTES_KEPT);
    }

    fn encode_notifications(&mut self, quirks: bool, bytes: &mut Vec<u8>) {
        let read_by =
            std::mem::take(&mut self.read_by).into_iter().map(|((user, conversation), sequence)| {
                let position = Position { conversation: conversation.0, sequence: sequence.0 };
                ReadBy { user: user.to_string(), position }
            });
        let entries = std::mem::take(&mut self.presence)
            .into_iter()
            .map(|(user, online)| presence::Entry { user: user.to_string(), online });
        let entries: Vec<_> = entries.collect();
        let group_news = std::mem::take(&mut self.members).into_iter().map(|(group, members)| {
            let (joined, left): (Vec<_>, Vec<_>) = members.into_iter().partition(|(_, belongs)| *belongs);
            let names =
                |of: Vec<(Arc<str>, bool)>| of.into_iter().map(|(name, _)| name.to_string()).collect();
            GroupNews { group: group.to_string(), joined: names(joined), left: names(left) }
        });
        let news = Route {
            group_news: group_news.collect(),
            path: route::Path::Header.into(),
            read_by: read_by.collect(),
            presence: (!entries.is_empty()).then_some(Presence { entries }),
            ..Route::default()
        };
        wire::put_route(&news, quirks, bytes);
    }
}

/// The size of a frame's length prefix.
const LENGTH_BYTES: usize = 4;
/// Pushing pauses while this many bytes are pending. Must be at least [`ovid_agent::DRAINED_BYTES`], because
/// the network layer reports that a send buffer has drained only if it held at least that much.
const CONGESTED_BYTES: usize = 256 * 1024;
/// The limits on the total size of a client's held requests: the first applies after log-in, the second
/// before.
const HELD_BYTES_MAX: usize = 4 * 1024 * 1024;
const HELD_BYTES_ANONYMOUS_MAX: usize = 64 * 1024;
/// Requests are rejected while this many bytes are pending.
const OVERLOADED_BYTES: usize = 4 * 1024 * 1024;
/// No more messages are added to a frame once it reaches this size, so a frame can exceed it by at most one
/// message.
const BATCH_BYTES: usize = 32 * 1024;
/// The overhead of a short push, in bytes: its size without the messages and the user's name.
const PUSH_HEAD_BYTES: usize = 11;
const BATCH_BYTES_KEPT: usize = 4096;
