//! The state and commands specific to a sharded chat. See [`shards`](super::super::shards) for the design.
//!
//! The first shard is the *directory*. It has all users and conversations, and a [`Roster`] for each
//! conversation whose messages are in another shard. That other shard has a *copy* of the conversation, and
//! knows users only by id.
//!
//! **Invariants.**
//! - A conversation stays in the shard in which it was created.
//! - A copy's version only increases, and is kept after the conversation is deleted, so a late update changes
//!   nothing.
//! - A message to a closed conversation (one that accepts no more messages) does not consume its number. The
//!   recipient's name may now lead to a conversation in another shard, where the message can be retried.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ovid_agent::WireError;
use ovid_agent::codec::{Encoded, Reader, encoded};
use ovid_agent::sorted::{SortedMap, SortedSet};

use super::clients::NumberStatus;
use super::posts::NewMessage;
use super::view::View;
use super::{ClientInstance, Command, Conversation, ConversationId, Effect, Kind, Refused, State, UserId};
use crate::service::Change;
use crate::service::file_import::Part;

/// A command in the log of a shard. Shards are counted from 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShardCommand {
    /// In the directory: spreads new conversations over this many shards. The number never decreases.
    Divide {
        shards: usize,
    },
    /// In the directory: creates the direct conversation of two users, unless it exists.
    Begin {
        from: UserId,
        to: UserId,
    },
    /// In the directory: makes fronts (the client-facing agents) apply the records of `shard` up to
    /// `position` before the directory's next record. This ensures that a group's last messages are delivered
    /// before its deletion.
    After {
        shard: usize,
        position: u64,
    },
    /// Consumes the number of a refused message. If the message has no conversation, this command goes to the
    /// directory. The directory rejects the command if the sender has a conversation newer than `newest`,
    /// because another front may have posted a retransmission of the message to that conversation.
    Refuse {
        from: UserId,
        number: MessageNumber,
        why: Refused,
        newest: ConversationId,
    },
    /// Updates the copy of a conversation, or deletes it if `kind` is `None`. `joined` holds the directory
    /// version in which each member joined.
    Copy {
        conversation: ConversationId,
        version: u64,
        kind: Option<Kind>,
        joined: BTreeMap<UserId, u64>,
    },
    Post(ShardPost),
    /// In the directory: a part of a file import. Imported conversations stay in the directory, so that one
    /// record can add both members and messages.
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

/// A client's number for a message. Each shard sees only some of a client instance's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageNumber {
    pub instance: ClientInstance,
    pub number: u64,
    /// Whether the front knows that all lower numbers are consumed. If `false`, the previous message is still
    /// in flight to this same shard, which must check the order itself.
    pub is_next: bool,
    /// A Lamport timestamp, which orders the uses of client instances across shards.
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

/// The sharding state. Empty in an unsharded chat.
#[derive(Clone, Debug, Default)]
pub(super) struct Sharding {
    /// In the directory: the number of shards.
    pub(super) shards: usize,
    /// In the directory: the version, which counts roster changes.
    pub(super) version: u64,
    pub(super) rosters: SortedMap<ConversationId, Roster>,
    /// The version of each copy.
    pub(super) copies: SortedMap<ConversationId, u64>,
    pub(super) view: Option<View>,
    is_dirty: bool,
    dirty: SortedSet<ConversationId>,
}

/// The directory's entry for a conversation stored in another shard.
#[derive(Clone, Debug, Default)]
pub(super) struct Roster {
    pub(super) shard: usize,
    /// The directory version of the roster's last change.
    pub(super) version: u64,
    /// The version in which the conversation stopped accepting messages.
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

    /// The zero-based index of the shard that stores a conversation's messages.
    pub(crate) fn shard_of(&self, conversation: ConversationId) -> usize {
        self.sharding.rosters.get(&conversation).map_or(0, |roster| roster.shard)
    }

    /// Whether this directory lacks a change that `shard` has already copied, as can happen after a restore
    /// from backups. In that case no front (client-facing agent) could apply both logs consistently.
    pub(crate) fn is_behind(&self, shard: &Self) -> bool {
        self.lacks_directory(shard.newest_copy())
    }

    /// Applies a record only if [`Self::is_behind`] depends on it. Messages and read marks are skipped, so
    /// that memory use stays small.
    pub(crate) fn apply_without_messages(&mut self, at_ms: u64, change: Change) {
        if !matches!(change.command(), Some(Command::Shard(ShardCommand::Post(_)) | Command::Read { .. })) {
            self.apply_change(at_ms, change);
            if self.position().is_multiple_of(1024) {
                self.take_rows();
            }
        }
    }

    /// The number of applied records. It is the same on all members of a log.
    pub(in crate::service) fn position(&self) -> u64 {
        self.numbers.records
    }

    /// Whether this chat is sharded but the command is only valid in an unsharded chat. Such a command is
    /// rejected, because fronts could not apply it to their views.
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
                return self.decide_once(from, number, |_| Err(why));
            }
            ShardCommand::Copy { conversation, version, kind, joined } => {
                self.update_copy(conversation, version, kind, &joined);
            }
            ShardCommand::Import(part) => {
                // Temporarily clear the shard count, so that new conversations stay in the directory.
                let shards = std::mem::take(&mut self.sharding.shards);
                let effects = self.import_part(part);
                self.sharding.shards = shards;
                return Ok(effects);
            }
            ShardCommand::Post(post) => {
                return match (post.number, self.is_open(post.conversation)) {
                    (_, false) => Err(Refused::Changed),
                    (Some(number), true) => {
                        self.decide_once(post.from, number, |state| state.accept_post(at_ms, post))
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

    /// Records in a conversation's roster that `user` joined or left or, if `user` is `None`, that the
    /// conversation was deleted.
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

    /// Whether a conversation accepts messages.
    fn is_open(&self, id: ConversationId) -> bool {
        matches!(self.conversation(id).map(Conversation::kind), Some(Kind::Direct(..) | Kind::Group { .. }))
    }

    /// Runs `decide` for a numbered message if its number is the next one, and remembers the result.
    fn decide_once(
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
        self.clients.consume_number(from, number, result.as_ref().err().copied(), self.limits.clients_max);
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
        // Treat a member who has rejoined since the last update as having left, so that they are added anew
        // and do not see the messages sent while they were away.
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

    /// Restores a row. `key` is the part after [`ROW`].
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

/// The key prefix of the sharding rows.
pub(super) const ROW: u8 = b'S';
