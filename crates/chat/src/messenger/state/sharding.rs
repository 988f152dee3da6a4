//! The state of one shard of a chat, and the commands that only shards have. [`shards`](super::super::shards) has the
//! design.
//!
//! The first shard is the *directory*: it has all users and conversations, and a [`Roster`] for each conversation whose
//! messages are in another shard. That shard has a *copy* of the conversation, and knows users only by their ids.
//!
//! **Invariants.**
//! - A conversation stays in the shard in which it began.
//! - The version of a copy only grows, and is kept after its conversation has ended. So a late copy changes nothing.
//! - A closed conversation uses up no numbers of clients: its name may stand for one in another shard by now.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use ovid_agent::WireError;
use ovid_agent::codec::{Encoded, Reader, encoded};

use super::clients::NumberStatus;
use super::posts::NewMessage;
use super::view::View;
use super::{ClientInstance, Command, Conversation, ConversationId, Effect, Kind, Refused, State, UserId};
use crate::messenger::file_import::Part;

/// A command in the log of a shard. Shards are counted from 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShardCommand {
    /// In the directory: new conversations are spread over so many shards. The number never falls.
    Divide {
        shards: usize,
    },
    /// In the directory: begins the conversation of two users, unless they have one.
    Begin {
        from: UserId,
        to: UserId,
    },
    /// In the directory: fronts apply so many records of `shard` before the next record of this log. So the last
    /// messages of a group arrive before its end.
    After {
        shard: usize,
        position: u64,
    },
    /// In the directory: uses up the number of a message without a receiver. It fails if the sender has a conversation
    /// behind `newest`, where another front may have posted the same message.
    Refuse {
        from: UserId,
        number: MessageNumber,
        why: Refused,
        newest: ConversationId,
    },
    /// Updates the copy of a conversation. Without a `kind` it has ended. `joined` has the version in which each member
    /// joined.
    Copy {
        conversation: ConversationId,
        version: u64,
        kind: Option<Kind>,
        joined: BTreeMap<UserId, u64>,
    },
    Post(ShardPost),
    /// In the directory: a part of an import from a file. Its conversations stay there, so one record adds members and messages.
    Import(Part),
}

/// A message for a conversation of this shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardPost {
    pub from: UserId,
    /// The sender's name.
    pub name: Arc<str>,
    pub conversation: ConversationId,
    pub number: Option<MessageNumber>,
    pub timestamp: String,
    pub payload: Bytes,
}

/// A client's number for a message. A shard gets only some of the numbers of a client instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageNumber {
    pub instance: ClientInstance,
    pub number: u64,
    /// Whether the front knows that all lower numbers are used up. Otherwise the one before was sent to this shard.
    pub is_next: bool,
    /// A Lamport time, by which the uses of client instances in different shards are compared.
    pub stamp: u64,
}

encoded! {
    enum ShardCommand {
        1 => Divide { shards },
        2 => Begin { from, to },
        3 => After { shard, position },
        4 => Refuse { from, number, why, newest },
        5 => Copy { conversation, version, kind, joined },
        6 => Post(post),
        7 => Import(part),
    }
}
encoded! { struct ShardPost { from, name, conversation, number, timestamp, payload } }
encoded! { struct MessageNumber { instance, number, is_next, stamp } }

/// The part of the state that is empty in a chat without shards.
#[derive(Clone, Debug, Default)]
pub(super) struct Sharding {
    /// In the directory: the number of shards.
    pub(super) shards: usize,
    /// In the directory: the number of changes of rosters.
    pub(super) version: u64,
    pub(super) rosters: BTreeMap<ConversationId, Roster>,
    /// The version of each copy.
    pub(super) copies: BTreeMap<ConversationId, u64>,
    pub(super) view: Option<View>,
    is_dirty: bool,
    dirty: BTreeSet<ConversationId>,
}

/// What the directory knows about a conversation of another shard.
#[derive(Clone, Debug, Default)]
pub(super) struct Roster {
    pub(super) shard: usize,
    /// The version of the directory at its last change.
    pub(super) version: u64,
    /// The version from which on it takes no messages.
    pub(super) closed: Option<u64>,
    /// The version in which each member joined.
    pub(super) joined: BTreeMap<UserId, u64>,
}

encoded! { struct Roster { shard, version, closed, joined } }

impl State {
    /// The number of shards, if this is the first shard of a chat that has several.
    pub fn shards(&self) -> Option<usize> {
        Some(self.sharding.shards).filter(|shards| *shards > 0)
    }

    /// The shard with the messages of a conversation, counted from 0.
    pub fn shard_of(&self, conversation: ConversationId) -> usize {
        self.sharding.rosters.get(&conversation).map_or(0, |roster| roster.shard)
    }

    /// Whether this directory lacks a change that another shard has copied from it. No front could follow both.
    pub(crate) fn is_behind(&self, shard: &Self) -> bool {
        self.lacks_directory(shard.newest_copy())
    }

    /// Applies a record as far as [`Self::is_behind`] needs it, so that memory does not grow with the messages.
    pub(crate) fn apply_without_messages(&mut self, at_ms: u64, command: Command) {
        if !matches!(command, Command::Shard(ShardCommand::Post(_)) | Command::Read { .. }) {
            self.apply(at_ms, command);
            if self.position().is_multiple_of(1024) {
                self.take_rows();
            }
        }
    }

    /// The number of applied records. It is the same on all members of a log.
    pub(in crate::messenger) fn position(&self) -> u64 {
        self.numbers.records
    }

    /// Whether a command is one for a chat without shards, and this one has some. Fronts could not follow it.
    pub(super) fn bypasses_shards(&self, command: &Command) -> bool {
        self.shards().is_some()
            && !matches!(
                command,
                Command::Key { .. }
                    | Command::Limits { .. }
                    | Command::Register { .. }
                    | Command::ChangePassword { .. }
                    | Command::Unregister { .. }
                    | Command::Read { .. }
                    | Command::CreateGroup { .. }
                    | Command::AddMember { .. }
                    | Command::RemoveMember { .. }
                    | Command::DeleteGroup { .. }
                    | Command::Shard(_)
            )
    }

    pub(super) fn apply_in_shard(
        &mut self,
        at_ms: u64,
        command: ShardCommand,
    ) -> Result<Vec<Effect>, Refused> {
        match command {
            ShardCommand::Divide { shards } => {
                self.sharding.shards = shards.max(self.sharding.shards);
                self.sharding.is_dirty = true;
            }
            ShardCommand::Begin { from, to } if self.direct(from, to).is_none() => {
                self.direct_to(from, to)?;
            }
            ShardCommand::Begin { .. } | ShardCommand::After { .. } => {}
            ShardCommand::Refuse { from, number, why, newest } => {
                if self.users.get(&from).and_then(|user| user.conversations.last()) > Some(&newest) {
                    return Err(Refused::Changed);
                }
                return self.once(from, number, |_| Err(why));
            }
            ShardCommand::Copy { conversation, version, kind, joined } => {
                self.update_copy(conversation, version, kind, &joined);
            }
            ShardCommand::Import(part) => {
                // Without a number of shards, no conversation is placed in another one.
                let shards = std::mem::take(&mut self.sharding.shards);
                let effects = self.import_part(part);
                self.sharding.shards = shards;
                return Ok(effects);
            }
            ShardCommand::Post(post) => {
                return match (post.number, self.is_open(post.conversation)) {
                    (_, false) => Err(Refused::Changed),
                    (Some(number), true) => {
                        self.once(post.from, number, |state| state.accept_post(at_ms, post))
                    }
                    (None, true) => self.accept_post(at_ms, post),
                };
            }
        }
        Ok(Vec::new())
    }

    /// Chooses the shard of a new conversation.
    pub(super) fn place_conversation(&mut self, id: ConversationId) {
        let shard =
            id.0.checked_rem(self.sharding.shards as u64).and_then(|shard| usize::try_from(shard).ok());
        if let Some(shard @ 1..) = shard {
            self.sharding.rosters.insert(id, Roster { shard, ..Roster::default() });
        }
    }

    /// Notes in the roster of a conversation that `user` has joined or left it, or without one, that it has ended.
    pub(super) fn update_roster(&mut self, id: ConversationId, user: Option<UserId>) {
        let is_open = self.is_open(id);
        let sharding = &mut self.sharding;
        let Some(roster) = sharding.rosters.get_mut(&id) else { return };
        sharding.version += 1;
        roster.version = sharding.version;
        match self.conversations.get(&id).zip(user) {
            Some((conversation, user)) if conversation.is_member(user) => {
                roster.joined.entry(user).or_insert(roster.version);
            }
            Some((_, user)) => drop(roster.joined.remove(&user)),
            None => roster.joined.clear(),
        }
        if !is_open {
            roster.closed.get_or_insert(roster.version);
        }
        sharding.is_dirty = true;
        sharding.dirty.insert(id);
        sharding.compare_copy(id);
    }

    /// Whether a conversation takes messages.
    fn is_open(&self, id: ConversationId) -> bool {
        matches!(self.conversation(id).map(Conversation::kind), Some(Kind::Direct(..) | Kind::Group { .. }))
    }

    /// Runs `decide` for a numbered message if it is its turn, and remembers the result.
    fn once(
        &mut self,
        from: UserId,
        number: MessageNumber,
        decide: impl FnOnce(&mut Self) -> Result<Vec<Effect>, Refused>,
    ) -> Result<Vec<Effect>, Refused> {
        let expected = self.clients.expected(from, number.instance).unwrap_or(1);
        if number.number < expected {
            return match self.clients.check(from, number.instance, number.number)? {
                NumberStatus::Refused(why) => Err(why),
                NumberStatus::Accepted | NumberStatus::Next => Ok(vec![Effect::Repeated]),
            };
        }
        if number.number > expected && !number.is_next {
            return Err(Refused::OutOfOrder { expected });
        }
        let result = decide(self);
        self.clients.use_up(from, number, result.as_ref().err().copied(), self.limits.clients_max);
        result
    }

    fn accept_post(&mut self, at_ms: u64, post: ShardPost) -> Result<Vec<Effect>, Refused> {
        let ShardPost { from, name, conversation: id, timestamp, payload, .. } = post;
        let conversation = self.conversation(id).filter(|it| it.is_member(from)).ok_or(Refused::Forbidden)?;
        if let Kind::Direct(..) = conversation.kind
            && conversation.members().any(|to| to != from && self.is_full(conversation, to, 1))
        {
            return Err(Refused::InboxFull);
        }
        let message = self.append(id, from, name, NewMessage { at_ms, timestamp, payload, there: None });
        Ok(vec![Effect::Posted { conversation: id, message }])
    }

    fn update_copy(
        &mut self,
        id: ConversationId,
        version: u64,
        kind: Option<Kind>,
        joined: &BTreeMap<UserId, u64>,
    ) {
        let before = self.sharding.copied(id);
        if version <= before {
            return;
        }
        self.sharding.copies.insert(id, version);
        self.sharding.dirty.insert(id);
        let Some(kind) = kind else { return self.end_conversation(id) };
        let conversation = self.conversations.entry(id).or_insert_with(|| Conversation::new(kind.clone()));
        conversation.kind = kind;
        // A member who has left and joined again in between must not see what was written meanwhile.
        let has_left = |user: &UserId| joined.get(user).is_none_or(|at| *at > before);
        for user in conversation.members().filter(has_left).collect::<Vec<_>>() {
            conversation.remove_member(user);
            self.dirty.mark(id, user, None);
        }
        for user in joined.keys() {
            if conversation.add_member(*user) {
                self.dirty.mark(id, *user, conversation.member_mut(*user));
            }
        }
        self.dirty.conversation(id, Some(conversation));
    }
}

impl Sharding {
    /// The version of the copy of a conversation; 0 if there is none yet.
    pub(super) fn copied(&self, id: ConversationId) -> u64 {
        self.copies.get(&id).copied().unwrap_or_default()
    }

    /// Passes the rows that have changed to `put`.
    pub(super) fn take_rows(&mut self, put: &mut impl FnMut(Vec<u8>, Option<Vec<u8>>)) {
        let (is_dirty, dirty) = (std::mem::take(&mut self.is_dirty), std::mem::take(&mut self.dirty));
        self.put_rows(is_dirty, dirty.iter(), &mut |key, value| put(key, Some(value)));
    }

    pub(super) fn all_rows(&self, put: &mut impl FnMut(Vec<u8>, Vec<u8>)) {
        self.put_rows(true, self.rosters.keys().chain(self.copies.keys()), put);
    }

    fn put_rows<'a>(
        &self,
        with_counts: bool,
        conversations: impl Iterator<Item = &'a ConversationId>,
        put: &mut impl FnMut(Vec<u8>, Vec<u8>),
    ) {
        if with_counts {
            put(vec![ROW, b'n'], (self.shards, self.version).encoded());
        }
        for id in conversations {
            let key = |tag: u8| [&[ROW, tag][..], &id.0.to_be_bytes()].concat();
            match self.rosters.get(id) {
                Some(roster) => put(key(b'r'), roster.encoded()),
                None => put(key(b'c'), self.copied(*id).encoded()),
            }
        }
    }

    /// Restores a row. `key` is what follows [`ROW`].
    pub(super) fn restore_row(
        &mut self,
        key: &mut Reader<'_>,
        value: &mut Reader<'_>,
    ) -> Result<(), WireError> {
        match key.byte()? {
            b'c' => drop(self.copies.insert(ConversationId(key.word()?), value.read()?)),
            b'n' => (self.shards, self.version) = value.read()?,
            b'r' => drop(self.rosters.insert(ConversationId(key.word()?), value.read()?)),
            other => return Err(WireError::new(format!("shards have no rows with tag {other}"))),
        }
        Ok(())
    }
}

/// The first byte of the keys of these rows.
pub(super) const ROW: u8 = b'S';
