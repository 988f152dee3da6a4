//! One client's connection, and the session of the user who is logged in on it.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use ovid_agent::time::Time;

use super::super::{ClientInstance, ConversationId, Kind, Place, Sequence, Stored, UserId};
use super::wire;
use crate::proto::{
    GroupNews, Numbering, Position, Presence, ReadBy, Route, messages_request, presence, route,
    swap_numbering,
};

#[derive(Debug)]
pub(super) struct Client {
    pub(super) peer: SocketAddr,
    pub(super) identity: Identity,
    /// Whether a step is under way that holds back the client's further requests, and these requests.
    pub(super) is_on_hold: bool,
    pub(super) held: HeldRequests,
    /// The step, if it waits for time, the log or a computation.
    pub(super) step: Option<StepKey>,
    /// Since when the same request has been retried.
    pub(super) retrying_since: Option<Time>,
    /// Requests without an answer.
    pub(super) unanswered: usize,
    /// Frames that are sent at the end of this turn.
    pub(super) outgoing: Vec<u8>,
    /// Bytes sent since the send buffer was last reported empty.
    pub(super) sent_bytes: usize,
    /// Whether the client is in the list of those with data to send.
    pub(super) is_touched: bool,
    /// How the client's program numbers the fields of a `Route`.
    pub(super) numbering: Numbering,
    /// The user's name, if the client is the class's own, which knows no passwords and shows nothing but
    /// messages.
    pub(super) shows_messages_only: Option<String>,
    /// Whether the client is a part of this server, which serves a client of another protocol.
    pub(super) is_inside: bool,
}

/// Where the step of a client is kept.
#[derive(Clone, Copy, Debug)]
pub(super) enum StepKey {
    /// Among the active steps.
    Active(u64),
    /// Among the delayed steps.
    Delayed(Time, u64),
    /// Among the proposals.
    Proposal,
}

/// Requests that are held back, in order, with their sizes in bytes.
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
    /// A server of another cluster. The cluster code handles the connection.
    OtherCluster,
}

#[derive(Debug)]
pub(super) struct Session {
    pub(super) user: UserId,
    pub(super) name: Arc<str>,
    /// The client instance, if the client numbers its messages.
    pub(super) instance: Option<ClientInstance>,
    /// Whether the client supports the protocol's extensions, such as acknowledgements. Clients of the class
    /// of 2017 do not.
    pub(super) has_extensions: bool,
    /// Whether it receives messages that its own user sends from other clients.
    pub(super) echo: bool,
    /// The conversations that are not live, with the last message that was sent of each. In all others each
    /// message is sent as it is applied.
    pub(super) behind: BTreeMap<ConversationId, Sequence>,
    /// Whether a range scan for its backlog is under way.
    pub(super) is_scanning: bool,
    /// The conversation with which the backlog continues.
    pub(super) backlog_from: ConversationId,
    /// For clients that do not acknowledge: the last messages sent since the latest request, and those that
    /// are sent at the end of this turn.
    pub(super) pushed_upto: BTreeMap<ConversationId, Sequence>,
    outgoing_upto: BTreeMap<ConversationId, Sequence>,
    /// Encoded messages that are sent at the end of this turn.
    outgoing_messages: Vec<u8>,
    read_by: BTreeMap<(Arc<str>, ConversationId), Sequence>,
    presence: BTreeMap<Arc<str>, bool>,
    /// Membership changes by group: `true` for members who joined.
    members: BTreeMap<Arc<str>, BTreeMap<Arc<str>, bool>>,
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
            is_inside: false,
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

    /// Whether another request of so many bytes may be held back. Before the log-in the limit is lower: it
    /// has to cover the log-in and the requests right behind it.
    pub(super) fn may_hold(&self, bytes: usize) -> bool {
        let bytes_max = if self.session().is_some() { HELD_BYTES_MAX } else { HELD_BYTES_STRANGER_MAX };
        self.held.bytes + bytes <= bytes_max
    }

    /// Whether a user is logged in with a client of the class of 2017. Such a client neither waits nor
    /// retries. So requests that it sends too fast are held back, and a message is answered only when its
    /// outcome is known.
    pub(super) fn is_class_client(&self) -> bool {
        self.session().is_some_and(|session| !session.has_extensions)
    }

    /// Whether further requests of such a client are held back until some are answered or sent data has left.
    pub(super) fn is_full(&self, in_flight_max: usize) -> bool {
        let under_way = self.unanswered.saturating_sub(self.held.len());
        self.is_class_client() && (under_way >= in_flight_max || self.is_overloaded())
    }

    /// Adds an answer to the data that is sent at the end of this turn.
    pub(super) fn put_answer(&mut self, put: impl FnOnce(&mut Vec<u8>)) {
        let start = self.outgoing.len();
        put(&mut self.outgoing);
        if self.numbering == Numbering::HeaderFirst {
            swap_numbering(&mut self.outgoing[start + LENGTH_BYTES..]);
        }
    }

    /// Whether so much data is on its way to the client that its requests are refused.
    pub(super) fn is_overloaded(&self) -> bool {
        self.sent_bytes + self.outgoing.len() >= OVERLOADED_BYTES
    }

    /// Whether so much data is on its way to the client that messages have to wait.
    pub(super) fn is_congested(&self) -> bool {
        let outgoing_messages = self.session().map_or(0, |session| session.outgoing_messages.len());
        self.sent_bytes + self.outgoing.len() + outgoing_messages >= CONGESTED_BYTES
    }

    /// Adds a message to the data that is sent at the end of this turn.
    pub(super) fn push(
        &mut self,
        kind: &Kind,
        to: &str,
        conversation: ConversationId,
        message: &Stored,
        quirks: bool,
    ) {
        let Self { identity: Identity::User(session), outgoing, .. } = self else { return };
        wire::put_message(kind, to, conversation, message, &mut session.outgoing_messages);
        if !session.has_extensions {
            let pushed_upto = session.outgoing_upto.entry(conversation).or_default();
            *pushed_upto = message.sequence.max(*pushed_upto);
        }
        let batch_bytes = if quirks { BATCH_BYTES_QUIRKS } else { BATCH_BYTES };
        if session.outgoing_messages.len() >= batch_bytes {
            session.encode_messages(quirks, outgoing);
        }
    }

    /// Takes all data that has to be sent.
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
            has_extensions,
            echo,
            behind: BTreeMap::new(),
            is_scanning: false,
            backlog_from: ConversationId(0),
            pushed_upto: BTreeMap::new(),
            outgoing_upto: BTreeMap::new(),
            outgoing_messages: Vec::new(),
            read_by: BTreeMap::new(),
            presence: BTreeMap::new(),
            members: BTreeMap::new(),
        }
    }

    fn has_notifications(&self) -> bool {
        !self.read_by.is_empty() || !self.presence.is_empty() || !self.members.is_empty()
    }

    /// A user has read up to a message.
    pub(super) fn notify_read(&mut self, name: &Arc<str>, upto: Place) {
        if self.has_extensions {
            let mark = self.read_by.entry((Arc::clone(name), upto.conversation)).or_default();
            *mark = upto.sequence.max(*mark);
        }
    }

    /// A user is online now, or offline.
    pub(super) fn notify_presence(&mut self, name: &Arc<str>, online: bool) {
        if self.has_extensions {
            self.presence.insert(Arc::clone(name), online);
        }
    }

    /// A user, perhaps this session's own, has joined a group or left it.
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

/// The length in front of each frame.
const LENGTH_BYTES: usize = 4;
/// Messages wait while so many bytes are on their way. Not below [`ovid_agent::DRAINED_BYTES`], as an empty
/// buffer is reported only from that size on.
const CONGESTED_BYTES: usize = 256 * 1024;
/// The most bytes of requests that are held back for a user, and for a client that is not logged in.
const HELD_BYTES_MAX: usize = 4 * 1024 * 1024;
const HELD_BYTES_STRANGER_MAX: usize = 64 * 1024;
/// Requests are refused while so many bytes are on their way.
const OVERLOADED_BYTES: usize = 4 * 1024 * 1024;
/// The size at which a frame with messages is complete. It may be a little larger.
const BATCH_BYTES: usize = 32 * 1024;
/// The same for clients that take the result of one `recv` for a whole frame.
const BATCH_BYTES_QUIRKS: usize = 1024;
const BATCH_BYTES_KEPT: usize = 4096;
