//! The journal of everything that the users of the simulated chat do and observe, in order. The checkers read
//! it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use ovid_agent::Peer;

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

/// Identifies a client: its device, and a number that counts the clients of that device. A device gets a new
/// client when it crashes, and when it moves to another cluster, which does not know the old client.
pub(super) type ClientId = (Peer, u64);

/// The number of the current client of each device.
pub(super) type CurrentClients = Rc<RefCell<BTreeMap<Peer, u64>>>;

/// An action or an observation of a user's client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Observation {
    /// A user has written a message that will be sent.
    Wrote {
        /// The unique text with which the message begins.
        text: String,
        by: Writer,
        /// The name of a user or a group.
        to: String,
    },
    /// A server has accepted a message, and has reported its position if it knew that.
    Acknowledged { text: String, cluster: usize, place: Option<Place> },
    /// A server has refused a message for good, or the client will never learn the result.
    Abandoned { text: String },
    /// A message arrived on a connection, possibly not for the first time.
    Received(Received),
    /// A client of ours shows a message to its user, who knows the conversation by the name `of`.
    Shown { client: ClientId, user: String, of: String, text: String, place: Place },
    /// A client has acknowledged the messages of a conversation up to here.
    AcknowledgementSent { user: String, upto: Place },
    /// A client was notified that a user has read up to here.
    ReadMark { client: ClientId, connection: u64, user: String, upto: Place },
    /// A client of ours requests to log in. From now on its server may consider it online, which the client
    /// does not know yet.
    LogInSent { user: String, cluster: usize },
    /// A user's client has logged in.
    LoggedIn { client: ClientId, user: String, cluster: usize },
    /// A client is no longer logged in.
    LoggedOut { client: ClientId },
    /// A client with the right password could not log in.
    LogInRefused { user: String, why: String },
    /// A client has moved to another cluster. It sends its pending messages there.
    Moved { user: String, from: ClientId, to: ClientId },
    /// A user begins to create a group in a cluster.
    GroupBegun { cluster: usize, group: String },
    /// A group in a cluster has all its members.
    GroupComplete {
        cluster: usize,
        group: String,
        /// Whether no request for it can still be carried out a second time.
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
    /// From now on the calendars of all servers are right. They show this time, in milliseconds since 1970
    /// (UTC).
    Calendars { unix_ms: u64 },
    /// All faults have ended, and the following messages are the last. One cluster may be unreachable for
    /// good.
    Closing { lost: Option<usize> },
    /// A client of the class is asked to check twice which messages it receives.
    VisitRequested { client: ClientId },
    /// A server has forgotten a client.
    Forgotten { client: ClientId },
    /// A client of the class begins to check which messages it receives, for the first or the second time.
    /// These clients send no acknowledgements.
    VisitBegun { client: ClientId, again: bool },
    /// It sends a request, so all messages that it has received count as read.
    RequestSent { client: ClientId },
    /// It has finished the second check.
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
    /// The length of the journal when the client began.
    pub(super) begun: usize,
    /// The messages, the oldest first: position, sender and text of each.
    pub(super) messages: Vec<(Place, String, String)>,
}

/// The author of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Writer {
    pub(super) user: String,
    pub(super) client: ClientId,
    /// The cluster in which its client is.
    pub(super) cluster: usize,
    /// The number of the message among those of this device since its last crash.
    pub(super) number: u64,
    /// Whether the client numbers its messages, so that servers accept them once and in order under all
    /// faults.
    pub(super) is_ours: bool,
}

/// A message that arrived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Received {
    pub(super) user: String,
    pub(super) client: ClientId,
    pub(super) connection: u64,
    pub(super) sender: String,
    /// The name of the cluster from which it was fetched, if it was.
    pub(super) from: Option<String>,
    pub(super) text: String,
    pub(super) place: Place,
    /// The time at which it was accepted, according to the message.
    pub(super) time_ms: i64,
}
