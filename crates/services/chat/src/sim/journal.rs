//! The ordered journal of everything that the simulated chat's users do and observe. The checkers read it.
//!
//! A *native client* is ovid's own client. A *class client* is the legacy client from 2017, which never
//! acknowledges messages.

use std::cell::RefCell;
use std::rc::Rc;

use ovid_agent::Peer;
use ovid_agent::sorted::SortedMap;

/// All observations since the run began.
pub(super) type Journal = Rc<RefCell<Vec<Observation>>>;

/// A conversation in a cluster. Clusters have the numbers 0 and 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Room {
    pub(super) cluster: usize,
    pub(super) conversation: u64,
}

/// The position of a message: its conversation, and its sequence number there.
pub(super) type Place = (Room, u64);

/// Identifies a client by its device and a per-device counter. A device gets a new client when it crashes. It
/// also gets one when it moves to another cluster, which does not know the old client.
pub(super) type ClientId = (Peer, u64);

/// The number of the current client of each device.
pub(super) type CurrentClients = Rc<RefCell<SortedMap<Peer, u64>>>;

/// An action or an observation of a user's client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Observation {
    /// A user has handed a message to their client for sending.
    Wrote {
        /// The message's unique identifier, with which its payload begins.
        text: String,
        by: Writer,
        /// The name of a user or a group.
        to: String,
    },
    /// A server accepted a message. `place` is the message's position, if the server reported it.
    Acknowledged { text: String, cluster: usize, place: Option<Place> },
    /// A server permanently rejected a message, or the client will never learn the outcome.
    Abandoned { text: String },
    /// A message arrived on a connection, possibly not for the first time.
    Received(Received),
    /// A native client showed a message to its user, who knows the conversation by the name `of`.
    Shown { client: ClientId, user: String, of: String, text: String, place: Place },
    /// A client acknowledged a conversation's messages up to `upto`.
    AcknowledgementSent { user: String, upto: Place },
    /// A client was notified that a user has read up to `upto`.
    ReadMark { client: ClientId, connection: u64, user: String, upto: Place },
    /// A native client sent a log-in request. From now on the server may consider the user online, even
    /// before the client gets the reply.
    LogInSent { user: String, cluster: usize },
    /// A server has accepted a log-in, which need not be the first on its connection.
    Welcomed { client: ClientId, connection: u64 },
    /// A user's client has logged in.
    LoggedIn { client: ClientId, user: String, cluster: usize },
    /// A client is no longer logged in.
    LoggedOut { client: ClientId },
    /// A client with the right password could not log in.
    LogInRefused { user: String, why: String },
    /// A client has moved to another cluster. It sends its pending messages there.
    Moved { user: String, from: ClientId, to: ClientId },
    /// A user has started to create a group in a cluster.
    GroupBegun { cluster: usize, group: String },
    /// All members have been added to a group in a cluster.
    GroupComplete {
        cluster: usize,
        group: String,
        /// Whether it is certain that no duplicate of a setup request will take effect later.
        is_clean: bool,
    },
    /// A user requests to leave a group.
    LeavingGroup { user: String, cluster: usize, group: String },
    /// A user has left a group.
    LeftGroup { user: String, cluster: usize, group: String },
    /// A client has read the whole history of a conversation, from the newest page to the oldest.
    HistoryRead(HistoryRead),
    /// A client was notified that a user is online or offline.
    PresenceChange { client: ClientId, user: String, online: bool },
    /// A client received the list of which of its user's contacts are online.
    PresenceList { client: ClientId, presence: Vec<(String, bool)> },
    /// A user requests the deletion of their account.
    Deleting { user: String, cluster: usize },
    /// An account was deleted. A later user of that name is a different user.
    Deleted { user: String, cluster: usize },
    /// From now on all servers' wall clocks are correct. `unix_ms` is the time that they currently show, in
    /// milliseconds since 1970 (UTC).
    Calendars { unix_ms: u64 },
    /// All faults have ended, and only the final messages follow. One cluster may be permanently unreachable.
    Closing { lost: Option<usize> },
    /// A class client was told to run the redelivery check: it logs in twice, to verify that messages that
    /// count as read are not delivered again.
    VisitRequested { client: ClientId },
    /// A server has forgotten a client.
    Forgotten { client: ClientId },
    /// A class client began the first or, with `again`, the second log-in of the redelivery check.
    VisitBegun { client: ClientId, again: bool },
    /// The class client sent a request, so all messages that it has received count as read.
    RequestSent { client: ClientId },
    /// The class client finished the redelivery check.
    VisitDone { client: ClientId },
}

/// The history of a conversation as a client has read it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HistoryRead {
    pub(super) client: ClientId,
    pub(super) user: String,
    pub(super) cluster: usize,
    /// The user's name for the conversation.
    pub(super) of: String,
    /// The length of the journal when the client started reading.
    pub(super) begun: usize,
    /// The messages, oldest first, as (position, sender, text).
    pub(super) messages: Vec<(Place, String, String)>,
}

/// The author of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Writer {
    pub(super) user: String,
    pub(super) client: ClientId,
    /// The cluster to which the client is connected.
    pub(super) cluster: usize,
    /// The message's number among those sent by this device since its last crash.
    pub(super) number: u64,
    /// Whether the client numbers its messages, so that servers accept them exactly once and in order despite
    /// faults.
    pub(super) is_native: bool,
}

/// A message that arrived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Received {
    pub(super) user: String,
    pub(super) client: ClientId,
    pub(super) connection: u64,
    pub(super) sender: String,
    /// For a fetched message, the tag of its source cluster.
    pub(super) from: Option<String>,
    pub(super) text: String,
    pub(super) place: Place,
    /// The message's timestamp: the time at which a server accepted it.
    pub(super) time_ms: i64,
}
