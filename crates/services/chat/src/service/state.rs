//! The replicated state of the chat.
//!
//! **Problem.** The state must be a deterministic function of the log's records. It holds users,
//! conversations, read marks, and the accepted message numbers of each client instance. The messages may far
//! exceed memory.
//!
//! **Storage.** The state is persisted as *rows*, the key-value pairs of an incremental snapshot. Everything
//! except the messages is also kept in memory. Messages are stored in pages. A group message is stored only
//! once: each member has a read mark in the group instead of a copy of the message. Only the last page of
//! each active conversation stays in memory. An in-memory index holds the number and time of each page's
//! first message (16 bytes per page), so a message can be located by number or by time without searching the
//! disk.
//!
//! **Invariants.**
//! - The same records produce the same outcomes and eventually the same rows, regardless of when snapshots
//!   are taken or restored. Every order that matters is therefore stored in the rows: which page is closed
//!   next, which client instance is forgotten next, and which row is removed next.
//! - Ids are never reused. A user who registers a freed name inherits nothing from its previous owner.
//! - A conversation's messages are numbered without gaps, and read marks never decrease. Message times do not
//!   decrease either, except after a message whose time is far in the future. This exception keeps one wrong
//!   clock from affecting all later messages.
//! - A message imported from another cluster counts as read there only once it is read here.
//! - A group member sees only the messages sent after joining. A conversation exists as long as it has a
//!   member, so users keep the messages that they received when the sender unregisters.
//! - Large removals, such as the pages of a deleted conversation, are done piecemeal as later records are
//!   applied.

mod access;
mod changes;
mod clients;
mod consent;
mod conversation;
mod digest;
mod file_import;
mod guests;
mod imports;
mod keys;
mod limits;
mod logouts;
mod lookups;
mod membership;
mod names;
mod outcome;
mod page;
mod pages;
mod posts;
mod reads;
mod rows;
mod sharding;
#[cfg(test)]
mod tests;
mod view;

use std::sync::Arc;

use bytes::Bytes;
use ovid_agent::codec::encoded;
use ovid_agent::sorted::{SortedMap, SortedSet};

pub(super) use self::changes::Changes;
use self::clients::Clients;
pub(crate) use self::consent::BLOCKED_MAX;
pub(crate) use self::conversation::Conversation;
pub(super) use self::guests::HASH_UNKNOWN;
pub(crate) use self::guests::Home;
use self::imports::Imports;
pub(crate) use self::imports::Progress;
pub(crate) use self::keys::MessageKey;
pub(super) use self::keys::Original;
pub(crate) use self::limits::Limits;
pub(super) use self::limits::{EMAIL_BYTES_MAX, TIMESTAMP_BYTES_MAX};
pub use self::outcome::{Effect, Outcome};
pub(crate) use self::outcome::{GroupChange, Refused};
use self::pages::Pages;
pub(crate) use self::reads::{Messages, ReadRequest, ReadResult};
pub(crate) use self::sharding::{MessageNumber, ShardCommand, ShardPost};
pub(super) use self::view::Receipt;
use super::file_import::SourceKey;
use super::{ClientInstance, ClusterIdentity, ClusterKey, Command};
use crate::proto::Position;

/// The id of a user. Ids are never reused, so a new user with an old name inherits nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UserId(pub u64);

/// The id of a direct conversation, a group, or a conversation with a user or group of another cluster. Ids
/// are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConversationId(pub u64);

/// The number of a message in its conversation, counted from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sequence(pub u64);

/// A message's position: its conversation and its sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    pub conversation: ConversationId,
    pub sequence: Sequence,
}

encoded! { struct UserId(number) }
encoded! { struct ConversationId(number) }
encoded! { struct Sequence(number) }
encoded! { struct Place { conversation, sequence } }

impl From<Position> for Place {
    fn from(Position { conversation, sequence }: Position) -> Self {
        Self { conversation: ConversationId(conversation), sequence: Sequence(sequence) }
    }
}

impl From<Place> for Position {
    fn from(Place { conversation, sequence }: Place) -> Self {
        Self { conversation: conversation.0, sequence: sequence.0 }
    }
}

/// A stored message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    pub sequence: Sequence,
    /// The sender, who may have since unregistered. 0 for an imported message whose author has no account
    /// here.
    pub sender: UserId,
    /// The sender's name when the message was written.
    pub sender_name: Arc<str>,
    /// The time at which the message was accepted, in milliseconds since 1970 (UTC).
    pub time_ms: u64,
    /// The timestamp supplied by the client.
    pub timestamp: String,
    pub payload: Bytes,
    /// For a message imported from another cluster, its place in that cluster.
    pub there: Option<RemotePlace>,
}

/// A message's place in another cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemotePlace {
    /// The identity of that cluster; `None` if the cluster does not report one.
    pub cluster: Option<ClusterIdentity>,
    pub place: Place,
}

encoded! { struct RemotePlace { cluster, place } }

/// The kind of a conversation. Its members are given by [`Conversation::members`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Two users, the lower id first. The ids are equal for a user's conversation with themselves.
    Direct(UserId, UserId),
    /// A direct conversation whose other user has unregistered. It gets no new messages.
    Former {
        /// The remaining user.
        user: UserId,
        /// The name of the other user.
        name: Arc<str>,
    },
    /// A group.
    Group {
        name: Arc<str>,
        /// The group's creator or, if the creator has left, the member with the lowest id.
        maker: UserId,
    },
    /// A local user's conversation with a user or group of another cluster.
    Foreign {
        /// The local user.
        user: UserId,
        /// The tag of the other cluster.
        cluster: Arc<str>,
        /// The name of the remote user or group.
        name: Arc<str>,
        /// Whether it is a group.
        is_group: bool,
    },
}

/// A registered user, or a guest (a user whose account is in another cluster).
#[derive(Clone, PartialEq, Eq)]
pub struct User {
    pub name: Arc<str>,
    /// The email address, if the user gave one.
    pub email: Option<String>,
    /// The password hash, in PHC format.
    pub hash: String,
    conversations: SortedSet<ConversationId>,
}

/// The owner of a name. Users and groups share one namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NameOwner {
    User(UserId),
    Group(ConversationId),
}

/// The counters from which ids are assigned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct IdCounters {
    /// The number of applied records.
    records: u64,
    /// The number of users ever registered.
    users: u64,
    /// The number of conversations ever created.
    conversations: u64,
}

/// Identifies a local user's conversation with a user or group of another cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ForeignName {
    user: UserId,
    cluster: Arc<str>,
    name: Arc<str>,
    is_group: bool,
}

#[derive(Clone, Debug, Default)]
pub struct State {
    limits: Limits,
    key: Option<ClusterKey>,
    numbers: IdCounters,
    users: SortedMap<UserId, User>,
    /// The home clusters of guests.
    homes: SortedMap<UserId, Home>,
    names: names::Names,
    access: access::Access,
    conversations: SortedMap<ConversationId, Conversation>,
    direct: SortedMap<(UserId, UserId), ConversationId>,
    foreign: SortedMap<ForeignName, ConversationId>,
    /// The conversations with deleted users, by the remaining user and the letters of the other's name.
    former: SortedSet<(UserId, String, ConversationId)>,
    /// During a restore, the conversations of the users whose rows are still to come.
    memberships: SortedMap<UserId, SortedSet<ConversationId>>,
    clients: Clients,
    keys: keys::Keys,
    imports: Imports,
    from_files: SortedMap<SourceKey, file_import::FromFile>,
    pages: Pages,
    sharding: sharding::Sharding,
    dirty: rows::Dirty,
}

impl State {
    /// The state before the first record.
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies a record. `at_ms` is the time of its proposal, in milliseconds since 1970 (UTC).
    pub fn apply(&mut self, at_ms: u64, command: Command) -> Outcome {
        self.count_record();
        let done = match command {
            _ if self.bypasses_shards(&command) => Err(Refused::Changed),
            _ if self.is_barred(&command) => Err(Refused::Forbidden),
            Command::Shard(command) => self.apply_in_shard(at_ms, command),
            Command::Key { key } => {
                self.set_key(key);
                Ok(Vec::new())
            }
            Command::Limits { limits } => {
                self.set_limits(limits);
                Ok(Vec::new())
            }
            Command::Register { name, email, hash } => self.register(&name, email, hash),
            Command::ChangePassword { user, was, hash } => self.change_password(user, &was, hash),
            Command::Unregister { user } => self.unregister(user),
            Command::Post { from, to, client, timestamp, payload } => {
                self.post(from, to, client, posts::NewMessage { at_ms, timestamp, payload, there: None })
            }
            Command::Refuse { from, client, number, why } => self.refuse(from, client, number, why),
            Command::Read { marks } => Ok(self.read_marks(&marks)),
            Command::CreateGroup { by, name } => self.create_group(by, &name),
            Command::AddMember { group, by, user } => self.add_member(group, by, user),
            Command::RemoveMember { group, by, user } => self.remove_member(group, by, user),
            Command::DeleteGroup { group, by } => self.delete_group(group, by),
            Command::Import { from, user, messages } => self.import(at_ms, &from, user, messages),
            Command::ImportPart { part } => Ok(self.import_part(part)),
            Command::Vouch { name, home, hash } => self.vouch(&name, home, hash),
        };
        match done {
            Ok(effects) => Outcome::Done(effects),
            Err(refused) => Outcome::Refused(refused),
        }
    }

    fn count_record(&mut self) {
        self.numbers.records += 1;
        self.pages.remove_some();
    }

    pub(crate) fn limits(&self) -> &Limits {
        &self.limits
    }

    /// The key of the cluster, once there is one.
    pub fn key(&self) -> Option<&ClusterKey> {
        self.key.as_ref()
    }

    /// The id of the user with this name.
    pub(crate) fn find_user(&self, name: &str) -> Option<UserId> {
        match self.names.get(name)? {
            NameOwner::User(user) => Some(*user),
            NameOwner::Group(_) => None,
        }
    }

    pub fn user(&self, user: UserId) -> Option<&User> {
        self.users.get(&user)
    }

    /// The number of users.
    pub(crate) fn users(&self) -> usize {
        self.users.len()
    }

    /// All users, in id order.
    pub fn all_users(&self) -> impl Iterator<Item = (UserId, &User)> {
        self.users.iter().map(|(id, user)| (*id, user))
    }

    /// The id of the group with this name.
    pub(crate) fn find_group(&self, name: &str) -> Option<ConversationId> {
        match self.names.get(name)? {
            NameOwner::User(_) => None,
            NameOwner::Group(group) => Some(*group),
        }
    }

    pub fn conversation(&self, conversation: ConversationId) -> Option<&Conversation> {
        self.conversations.get(&conversation)
    }

    /// All conversations, in id order.
    pub fn all_conversations(&self) -> impl Iterator<Item = ConversationId> {
        self.conversations.keys().copied()
    }

    /// The conversation of two users, once one of them has written to the other.
    pub(crate) fn direct(&self, one: UserId, other: UserId) -> Option<ConversationId> {
        self.direct.get(&(one.min(other), one.max(other))).copied()
    }

    /// The conversation of `user` with a user or a group of another cluster.
    pub(crate) fn foreign(
        &self,
        user: UserId,
        cluster: &str,
        name: &str,
        is_group: bool,
    ) -> Option<ConversationId> {
        let (cluster, name) = (Arc::from(cluster), Arc::from(name));
        self.foreign.get(&ForeignName { user, cluster, name, is_group }).copied()
    }

    /// A user's conversations, in id order.
    pub fn conversations_of(&self, user: UserId) -> impl Iterator<Item = ConversationId> {
        self.users.get(&user).into_iter().flat_map(|user| user.conversations.iter().copied())
    }

    /// The conversation's name as `user` sees it: the name of the group or of the other user, which may be
    /// `user` itself.
    pub(crate) fn name_of(&self, conversation: ConversationId, user: UserId) -> Option<Arc<str>> {
        let name = |user| self.users.get(&user).map(|user| Arc::clone(&user.name));
        self.conversations.get(&conversation)?.name(user, name)
    }

    /// The user's effective read mark, or `None` if the user is not a member. It is the later of two
    /// messages: the last one that the user has read, and the last one that is too old to count as unread.
    pub fn mark(&self, user: UserId, conversation: ConversationId) -> Option<Sequence> {
        let conversation = self.conversations.get(&conversation)?;
        let member = conversation.member(user)?;
        let mut mark = member.mark.max(Sequence(conversation.first().0 - 1));
        if let Kind::Group { .. } = conversation.kind {
            mark = mark.max(Sequence(conversation.last.0.saturating_sub(self.limits.unread_max)));
        }
        Some(mark)
    }

    /// The conversations in which `user` has unread messages, in id order, each with its first unread
    /// message.
    pub fn unread(&self, user: UserId) -> impl Iterator<Item = (ConversationId, Sequence)> {
        self.conversations_of(user).filter_map(move |id| {
            let mark = self.mark(user, id)?;
            (mark < self.conversations.get(&id)?.last).then_some((id, Sequence(mark.0 + 1)))
        })
    }

    /// The number that a client instance's next message must have. `None` for an unknown instance, which must
    /// start at 1.
    pub(crate) fn expected(&self, user: UserId, instance: ClientInstance) -> Option<u64> {
        if self.is_view() {
            self.expected_in_shards(user, instance)
        } else {
            self.clients.expected(user, instance)
        }
    }

    /// Counters for operators. The byte counts cover the pages in memory.
    pub(crate) fn counters(&self) -> [(&'static str, u64); 7] {
        [
            ("users", self.users.len() as u64),
            ("conversations", self.conversations.len() as u64),
            ("client_instances", self.clients.len() as u64),
            ("pages", self.pages.kept as u64),
            ("pages_open_bytes", self.pages.open_bytes() as u64),
            ("pages_unwritten_bytes", self.pages.closed_bytes() as u64),
            ("pages_to_remove", self.pages.to_remove() as u64),
        ]
    }
}

impl User {
    /// The algorithm, parameters and salt of the password hash. Empty if there is no password.
    pub(super) fn hash_parameters(&self) -> &str {
        self.hash.rsplit_once('$').map_or("", |(hashing, _)| hashing)
    }
}

impl std::fmt::Debug for User {
    /// Omits the password hash.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("User").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Whether `name` is a valid user or group name: 1 to 64 ASCII letters, digits, '.', '_' and '-'.
///
/// Names are limited to ASCII because Unicode has lookalike letters and several encodings of the same letter.
/// Unicode's definition of a letter also changes between versions, whereas all servers must agree on which
/// names are valid.
pub(crate) fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

/// The search for acquaintances considers at most this many members per conversation, and stops once it has
/// found this many users.
pub(super) const ACQUAINTANCES_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 64;
