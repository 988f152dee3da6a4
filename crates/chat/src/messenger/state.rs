//! The replicated state of the chat.
//!
//! **Problem.** The state is a function of the records of the log and of nothing else: users, conversations, read
//! marks, and which messages of each client instance were accepted. The messages may be far more than fit into
//! memory.
//!
//! **Storage.** Everything but the messages is in memory, and also in rows of its own. Messages are stored in pages, each
//! message once: a group's members have read marks instead of copies.
//! The last page of each conversation in use is in memory, the others are only on the disk. Memory holds the
//! begin of each page (the number and the time of its first message, 16 bytes a page). So a place or a time is found
//! without searching the disk.
//!
//! **Invariants.**
//! - The same records give the same outcomes and, in the end, the same rows. This holds whenever rows are taken, and
//!   also after a restore. Therefore every order that matters is stored in the rows: which page is closed next, which
//!   client instance is forgotten next, which row is removed next.
//! - Ids are never reused. A user who takes a name that has become free gets nothing of the former owner.
//! - A conversation's messages are numbered without gaps, and read marks never go back. Times go back only after a
//!   message that was accepted with a clock far ahead, so that it does not spoil the times of the next messages.
//! - A message that was imported from another cluster counts as read there only once it is read here.
//! - A member of a group sees the messages from its joining on. A conversation lives as long as it has a member:
//!   messages to a user stay when their sender unregisters.
//! - Large removals (the pages of a deleted conversation) are spread over the following records.

mod changes;
mod clients;
mod conversation;
mod file_import;
mod guests;
mod imports;
mod limits;
mod outcome;
mod page;
mod pages;
mod people;
mod posts;
mod reading;
mod rows;
mod sharding;
#[cfg(test)]
mod tests;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use ovid_agent::codec::encoded;

pub(super) use self::changes::Changes;
use self::clients::Clients;
pub use self::conversation::Conversation;
pub use self::guests::Home;
use self::imports::Imports;
pub use self::imports::Progress;
pub use self::limits::Limits;
pub(super) use self::limits::{EMAIL_BYTES_MAX, TIMESTAMP_BYTES_MAX};
pub use self::outcome::{Effect, GroupChange, Outcome, Refused};
use self::pages::Pages;
pub use self::reading::{Messages, ReadRequest, ReadResult};
pub use self::sharding::{MessageNumber, ShardCommand, ShardPost};
pub(super) use self::view::Receipt;
use super::file_import::SourceKey;
use super::{ClientInstance, ClusterIdentity, ClusterKey, Command};
use crate::proto::Position;

/// The id of a user. It is never reused, so a new user with an old name gets nothing of the former one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UserId(pub u64);

/// The id of a conversation: of two users, of a group, or of a user with a user or group of another cluster. It is
/// never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConversationId(pub u64);

/// The number of a message in its conversation, counted from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sequence(pub u64);

/// A message's place.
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
    /// The sender, who may have unregistered since; 0 if it was imported and its author has no account here.
    pub sender: UserId,
    /// The sender's name when the message was written.
    pub sender_name: Arc<str>,
    /// When it was accepted, in milliseconds since 1970 (UTC).
    pub time_ms: u64,
    /// The time as the client gave it.
    pub timestamp: String,
    pub payload: Bytes,
    /// Its place in the cluster that it was imported from, if it was.
    pub there: Option<RemotePlace>,
}

/// A message's place in another cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemotePlace {
    /// The identity of that cluster; `None` if the cluster sends none.
    pub cluster: Option<ClusterIdentity>,
    pub place: Place,
}

encoded! { struct RemotePlace { cluster, place } }

/// The kind of a conversation. Its members are given by [`Conversation::members`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Two users, the lower id first. Both are the same for a user who writes to itself.
    Direct(UserId, UserId),
    /// A user, with what was written with a user who has unregistered. It gets no new messages.
    Former {
        /// The remaining user.
        user: UserId,
        /// The name of the other user.
        name: Arc<str>,
    },
    /// A group.
    Group {
        name: Arc<str>,
        /// The user who created it; if that one has left, the member with the lowest id.
        maker: UserId,
    },
    /// A user, with a user or a group of another cluster.
    Foreign {
        /// The user.
        user: UserId,
        /// The tag of the other cluster.
        cluster: Arc<str>,
        /// The name of that user or group.
        name: Arc<str>,
        /// Whether it is a group.
        is_group: bool,
    },
}

/// A registered user, or a guest.
#[derive(Clone, PartialEq, Eq)]
pub struct User {
    pub name: Arc<str>,
    /// The address for e-mail, if the user gave one.
    pub email: Option<String>,
    /// The password's hash, in PHC's form.
    pub hash: String,
    conversations: BTreeSet<ConversationId>,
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
    /// The number of conversations ever begun.
    conversations: u64,
}

/// A user or a group of another cluster, as a user of this one sees it.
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
    users: BTreeMap<UserId, User>,
    /// The home clusters of guests.
    homes: BTreeMap<UserId, Home>,
    names: BTreeMap<Arc<str>, NameOwner>,
    conversations: BTreeMap<ConversationId, Conversation>,
    direct: BTreeMap<(UserId, UserId), ConversationId>,
    foreign: BTreeMap<ForeignName, ConversationId>,
    clients: Clients,
    imports: Imports,
    from_files: BTreeMap<SourceKey, file_import::FromFile>,
    pages: Pages,
    sharding: sharding::Sharding,
    dirty: rows::Dirty,
}

impl State {
    /// The state before the first record.
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies a record. `at_ms` is when it was proposed, in milliseconds since 1970 (UTC).
    pub fn apply(&mut self, at_ms: u64, command: Command) -> Outcome {
        self.numbers.records += 1;
        self.pages.remove_some();
        let done = match command {
            _ if self.bypasses_shards(&command) => Err(Refused::Changed),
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

    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// The key of the cluster, once there is one.
    pub fn key(&self) -> Option<&ClusterKey> {
        self.key.as_ref()
    }

    /// The id of the user with this name.
    pub fn find_user(&self, name: &str) -> Option<UserId> {
        match self.names.get(name)? {
            NameOwner::User(user) => Some(*user),
            NameOwner::Group(_) => None,
        }
    }

    pub fn user(&self, user: UserId) -> Option<&User> {
        self.users.get(&user)
    }

    /// The number of users.
    pub fn users(&self) -> usize {
        self.users.len()
    }

    /// All users, ascending.
    pub fn all_users(&self) -> impl Iterator<Item = (UserId, &User)> {
        self.users.iter().map(|(id, user)| (*id, user))
    }

    /// The id of the group with this name.
    pub fn find_group(&self, name: &str) -> Option<ConversationId> {
        match self.names.get(name)? {
            NameOwner::User(_) => None,
            NameOwner::Group(group) => Some(*group),
        }
    }

    pub fn conversation(&self, conversation: ConversationId) -> Option<&Conversation> {
        self.conversations.get(&conversation)
    }

    /// All conversations, ascending.
    pub fn all_conversations(&self) -> impl Iterator<Item = ConversationId> {
        self.conversations.keys().copied()
    }

    /// The conversation of two users, once one of them has written to the other.
    pub fn direct(&self, one: UserId, other: UserId) -> Option<ConversationId> {
        self.direct.get(&(one.min(other), one.max(other))).copied()
    }

    /// The conversation of `user` with a user or a group of another cluster.
    pub fn foreign(&self, user: UserId, cluster: &str, name: &str, is_group: bool) -> Option<ConversationId> {
        let (cluster, name) = (Arc::from(cluster), Arc::from(name));
        self.foreign.get(&ForeignName { user, cluster, name, is_group }).copied()
    }

    /// The conversations of a user, ascending.
    pub fn conversations_of(&self, user: UserId) -> impl Iterator<Item = ConversationId> {
        self.users.get(&user).into_iter().flat_map(|user| user.conversations.iter().copied())
    }

    /// The users who share a conversation with `user`. The search ends after [`ACQUAINTANCES_MAX`] of them.
    pub fn acquaintances(&self, user: UserId) -> BTreeSet<UserId> {
        let mut known = BTreeSet::new();
        for id in self.conversations_of(user) {
            let Some(conversation) = self.conversation(id) else { continue };
            known.extend(conversation.members().take(ACQUAINTANCES_MAX));
            if known.len() >= ACQUAINTANCES_MAX {
                break;
            }
        }
        known.remove(&user);
        known
    }

    /// The name of a conversation as `user` sees it: the group's, or the other user's; its own if it writes to
    /// itself.
    pub fn name_of(&self, conversation: ConversationId, user: UserId) -> Option<Arc<str>> {
        let name = |user| self.users.get(&user).map(|user| Arc::clone(&user.name));
        self.conversations.get(&conversation)?.name(user, name)
    }

    /// The last message of a conversation that `user` has read or need not read any more: later ones are unread.
    /// `None` if the user is no member.
    pub fn mark(&self, user: UserId, conversation: ConversationId) -> Option<Sequence> {
        let conversation = self.conversations.get(&conversation)?;
        let member = conversation.member(user)?;
        let mut mark = member.mark.max(Sequence(conversation.first().0 - 1));
        if let Kind::Group { .. } = conversation.kind {
            mark = mark.max(Sequence(conversation.last.0.saturating_sub(self.limits.unread_max)));
        }
        Some(mark)
    }

    /// The conversations in which `user` has unread messages, ascending, each with the first unread one.
    pub fn unread(&self, user: UserId) -> impl Iterator<Item = (ConversationId, Sequence)> {
        self.conversations_of(user).filter_map(move |id| {
            let mark = self.mark(user, id)?;
            (mark < self.conversations.get(&id)?.last).then_some((id, Sequence(mark.0 + 1)))
        })
    }

    /// The number that the next message of a client instance must have; `None` if the instance is not known, then it
    /// is 1.
    pub fn expected(&self, user: UserId, instance: ClientInstance) -> Option<u64> {
        if self.is_view() {
            self.expected_in_shards(user, instance)
        } else {
            self.clients.expected(user, instance)
        }
    }

    /// Counters for operators. Bytes are those of pages in memory.
    pub fn counters(&self) -> [(&'static str, u64); 7] {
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

impl std::fmt::Debug for User {
    /// Leaves out the hash.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("User").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Whether `name` is a valid name of a user or a group: 1 to 64 ASCII letters, digits, '.', '_' and '-'.
///
/// Other scripts have letters that look alike, and several ways to write the same letter. What counts as a letter
/// also changes between editions of Unicode, and all servers have to agree on it.
pub fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

/// How many users of one conversation are considered as acquaintances, and after how many the search ends.
pub(super) const ACQUAINTANCES_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 64;
