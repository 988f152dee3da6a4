//! The *view* of a front (a client-facing agent of a sharded chat): one [`State`] for the whole chat, merged
//! from all shards, without the messages.
//!
//! The module `service::shards` explains the terms *front*, *view*, *directory* and *copy*.
//!
//! A view starts from a summary of each shard, and then follows their logs. Directory records are applied
//! exactly as in the directory. Only the shard that stores a message can decide whether the message is
//! accepted, so each record comes with a [`Receipt`] that gives the shard's decision.
//!
//! **Invariants.**
//! - The view applies each directory change before the copy update that results from it
//!   ([`State::lacks_directory`]).
//! - A new group member sees no message that was accepted before the group's copy included that member.

use std::sync::Arc;

use ovid_agent::codec::encoded;
use ovid_agent::sorted::{SortedMap, SortedSet};

use super::clients::{Clients, NumberStatus};
use super::page::PageStart;
use super::posts::{NewMessage, next_message_time};
use super::sharding::{MessageNumber, ShardCommand, ShardPost, Sharding};
use super::{
    ClientInstance, Command, Conversation, ConversationId, Effect, MessageKey, Original, Outcome, Place,
    ReadRequest, Refused, Sequence, State, Stored, UserId,
};
use crate::service::Change;

/// The state that a view holds in addition to the directory's state.
#[derive(Clone, Debug, Default)]
pub(super) struct View {
    /// The client instances known to each shard other than the directory.
    clients: SortedMap<usize, Clients>,
    /// The conversations whose copies lag behind the directory, by shard.
    stale: SortedSet<(usize, ConversationId)>,
    /// The directory versions in which conversations were closed. Covers only conversations whose copies are
    /// still open.
    closing: SortedSet<u64>,
}

/// The outcome of a record in its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Receipt {
    Done,
    Refused(Refused),
    /// A message was appended. `first` is the oldest message that its conversation still stores.
    Posted {
        sequence: Sequence,
        time_ms: u64,
        first: Sequence,
    },
    /// The message has the idempotency key of this earlier one.
    Repeated {
        sender: UserId,
        place: Place,
        time_ms: u64,
    },
}

encoded! {
    enum Receipt {
        1 => Done,
        2 => Refused(why),
        3 => Posted { sequence, time_ms, first },
        4 => Repeated { sender, place, time_ms },
    }
}

impl State {
    /// Turns the directory's state into a view. [`merge`](Self::merge) adds the other shards.
    #[must_use]
    pub(crate) fn into_view(mut self) -> Self {
        self.sharding.view = Some(View::default());
        for id in self.sharding.rosters.keys().copied().collect::<Vec<_>>() {
            self.sharding.compare_copy(id);
        }
        self
    }

    /// Adds the state of another shard to a view.
    pub(crate) fn merge(&mut self, shard: usize, other: &Self) {
        for (&id, &version) in &other.sharding.copies {
            self.note_copy(id, version);
            let Some(copy) = other.conversation(id) else { continue };
            self.move_end(id, copy.last, copy.time_ms, copy.first());
            let (Some(own), Some(roster)) = (self.conversations.get_mut(&id), self.sharding.rosters.get(&id))
            else {
                continue;
            };
            for member in &mut own.members {
                let known =
                    copy.member(member.user).filter(|_| roster.joined.get(&member.user) <= Some(&version));
                (member.mark, member.since) = known.map_or((copy.last, copy.last), |it| (it.mark, it.since));
            }
        }
        *self.clients_in(shard) = other.clients.clone();
        self.numbers.records += other.numbers.records;
    }

    pub(in crate::service) fn is_view(&self) -> bool {
        self.sharding.view.is_some()
    }

    /// The directory's version and its newest conversation.
    pub(in crate::service) fn directory(&self) -> (u64, ConversationId) {
        (self.sharding.version, ConversationId(self.numbers.conversations))
    }

    /// The highest directory version among this shard's copies.
    pub(in crate::service) fn newest_copy(&self) -> u64 {
        self.sharding.copies.values().copied().max().unwrap_or_default()
    }

    /// Whether this state has not yet reached the directory version `version`. A copy with that version must
    /// then wait for more directory records.
    pub(in crate::service) fn lacks_directory(&self, version: u64) -> bool {
        version > self.sharding.version
    }

    /// The receipt for the record that a shard has just applied. `key` is the record's idempotency key.
    pub(in crate::service) fn receipt(&self, key: Option<MessageKey>, outcome: &Outcome) -> Receipt {
        match outcome {
            Outcome::Refused(why) => Receipt::Refused(*why),
            Outcome::Done(effects) => match effects.first() {
                Some(Effect::Posted { conversation, message }) => {
                    let first =
                        self.conversation(*conversation).map_or(message.sequence, Conversation::first);
                    Receipt::Posted { sequence: message.sequence, time_ms: message.time_ms, first }
                }
                _ => match key.and_then(|key| self.original(key)) {
                    Some(Original { sender, place, time_ms }) => Receipt::Repeated { sender, place, time_ms },
                    None => Receipt::Done,
                },
            },
        }
    }

    /// Applies the next record of a shard to a view.
    pub(in crate::service) fn follow(
        &mut self,
        shard: usize,
        at_ms: u64,
        change: Change,
        receipt: Receipt,
    ) -> Outcome {
        // A view's record count is the total over all shards. Set it here, so that a record counts once
        // whether or not it goes through `apply`.
        let records = self.numbers.records + 1;
        // Only the shard knows all keys. The view learns those that a response needs.
        if let (Some(key), Receipt::Repeated { sender, place, time_ms }) = (change.key(), receipt) {
            self.remember_key(key, Original { sender, place, time_ms });
        }
        let outcome = match change {
            Change::Chat(command) | Change::Keyed(_, command) => {
                self.follow_command(shard, at_ms, command, receipt)
            }
            change @ Change::Access(_) => self.apply_change(at_ms, change),
        };
        self.numbers.records = records;
        outcome
    }

    fn follow_command(&mut self, shard: usize, at_ms: u64, command: Command, receipt: Receipt) -> Outcome {
        match command {
            Command::Shard(ShardCommand::Post(post)) => {
                let outcome = self.follow_number(shard, post.from, post.number, receipt);
                let Receipt::Posted { sequence, time_ms, first } = receipt else { return outcome };
                self.move_end(post.conversation, sequence, time_ms, first);
                let conversation = post.conversation;
                Outcome::Done(vec![Effect::Posted {
                    conversation,
                    message: self.follow_post(post, sequence, time_ms),
                }])
            }
            Command::Shard(ShardCommand::Refuse { from, number, .. }) => {
                self.follow_number(shard, from, Some(number), receipt)
            }
            Command::Shard(ShardCommand::Copy { conversation, version, .. }) => {
                self.note_copy(conversation, version);
                Outcome::Done(Vec::new())
            }
            Command::Limits { .. } if shard > 0 => Outcome::Done(Vec::new()),
            command => self.apply(at_ms, command),
        }
    }

    /// Discards the dirty rows, because a view is never stored.
    pub(in crate::service) fn discard_rows(&mut self) {
        self.take_rows();
        for clients in self.sharding.view.iter_mut().flat_map(|view| view.clients.values_mut()) {
            clients.take_dirty(|_, _| {});
        }
    }

    /// The conversations of a shard whose copies lag behind the directory.
    pub(in crate::service) fn stale_copies(&self, shard: usize) -> impl Iterator<Item = ConversationId> {
        let range = (shard, ConversationId(0))..(shard + 1, ConversationId(0));
        self.sharding.view.iter().flat_map(move |view| view.stale.range(range.clone())).map(|(_, id)| *id)
    }

    /// The command that updates the copy of a conversation.
    pub(in crate::service) fn copy_command(&self, conversation: ConversationId) -> Option<ShardCommand> {
        let roster = self.sharding.rosters.get(&conversation)?;
        let kind = self.conversation(conversation).map(|it| it.kind.clone());
        Some(ShardCommand::Copy {
            conversation,
            version: roster.version,
            kind,
            joined: roster.joined.clone(),
        })
    }

    /// Whether the conversation's shard has a copy that includes all changes up to this directory version.
    pub(in crate::service) fn is_copied(&self, id: ConversationId, version: u64) -> bool {
        let roster = self.sharding.rosters.get(&id);
        roster.is_none_or(|roster| self.sharding.copied(id) >= roster.version.min(version).max(1))
    }

    /// Whether some conversation that the directory closed in or before this version still accepts messages
    /// in its shard.
    pub(in crate::service) fn is_closing(&self, version: u64) -> bool {
        self.sharding.view.as_ref().and_then(|view| view.closing.first()).is_some_and(|at| *at <= version)
    }

    /// Narrows a request to the messages that this view knows of and the reader may see. Returns `None` if
    /// there are none.
    pub(in crate::service) fn narrow(&self, wanted: &ReadRequest) -> Option<ReadRequest> {
        let conversation = self.conversation(wanted.conversation)?;
        let from = wanted.from.max(Sequence(conversation.since(wanted.reader)?.0 + 1));
        let upto = wanted.upto.min(conversation.last);
        (from <= upto).then_some(ReadRequest { from, upto, ..*wanted })
    }

    /// The Lamport timestamp for the next numbered message.
    pub(in crate::service) fn stamp(&self) -> u64 {
        self.all_clients().map(Clients::clock).max().unwrap_or_default() + 1
    }

    /// The outcome of a message if its number alone decides it, or `None` if it has the next number.
    pub(in crate::service) fn outcome_by_number(
        &self,
        user: UserId,
        instance: ClientInstance,
        number: u64,
    ) -> Option<Outcome> {
        let knowing = || self.all_clients().filter(|clients| clients.expected(user, instance).is_some());
        let Some(expected) = self.expected(user, instance) else {
            return (number > 1 || knowing().next().is_some())
                .then_some(Outcome::Refused(Refused::Forgotten));
        };
        if number >= expected {
            return (number > expected).then_some(Outcome::Refused(Refused::OutOfOrder { expected }));
        }
        let refused = knowing().find_map(|clients| match clients.check(user, instance, number) {
            Ok(NumberStatus::Refused(why)) | Err(why @ Refused::Forgotten) => Some(why),
            _ => None,
        });
        Some(refused.map_or_else(|| Outcome::Done(vec![Effect::Repeated]), Outcome::Refused))
    }

    /// A client instance's next message number across all shards. `None` if the instance is unknown, or if a
    /// shard may have accepted its latest message and then forgotten the instance.
    pub(super) fn expected_in_shards(&self, user: UserId, instance: ClientInstance) -> Option<u64> {
        let latest = self.all_clients().filter_map(|clients| clients.used(user, instance)).max()?;
        let clients_max = self.limits.clients_max;
        if self.all_clients().any(|clients| clients.may_have_forgotten(user, latest, clients_max)) {
            return None;
        }
        self.all_clients().filter_map(|clients| clients.expected(user, instance)).max()
    }

    fn all_clients(&self) -> impl Iterator<Item = &Clients> {
        std::iter::once(&self.clients).chain(self.sharding.view.iter().flat_map(|view| view.clients.values()))
    }

    fn clients_in(&mut self, shard: usize) -> &mut Clients {
        match &mut self.sharding.view {
            Some(view) if shard > 0 => view.clients.entry(shard).or_default(),
            _ => &mut self.clients,
        }
    }

    /// Consumes a message's number in the view if the shard consumed it. Returns the outcome for a refused or
    /// repeated message. The caller builds the outcome for a newly appended message.
    fn follow_number(
        &mut self,
        shard: usize,
        from: UserId,
        number: Option<MessageNumber>,
        receipt: Receipt,
    ) -> Outcome {
        let mut refused = if let Receipt::Refused(why) = receipt { Some(why) } else { None };
        if let Some(number) = number {
            let clients_max = self.limits.clients_max;
            self.clients_in(shard).consume_number(from, number, refused, clients_max);
            if let Some(Refused::OutOfOrder { expected }) = &mut refused {
                *expected = self.expected(from, number.instance).unwrap_or(1);
            }
        }
        refused.map_or_else(|| Outcome::Done(vec![Effect::Repeated]), Outcome::Refused)
    }

    fn follow_post(&mut self, post: ShardPost, sequence: Sequence, time_ms: u64) -> Stored {
        let ShardPost { from, name, conversation: id, timestamp, payload, .. } = post;
        if let Some(conversation) = self.conversations.get_mut(&id) {
            if let Some(sender) = conversation.member_mut(from).filter(|it| it.mark.0 + 1 == sequence.0) {
                sender.mark = sequence;
                self.dirty.notify_archive(id, Some(from));
            }
            let copied = self.sharding.copied(id);
            let stale = self.sharding.rosters.get(&id).filter(|roster| roster.version > copied);
            for (user, _) in stale.iter().flat_map(|roster| &roster.joined).filter(|(_, at)| **at > copied) {
                if let Some(member) = conversation.member_mut(*user) {
                    (member.mark, member.since) = (sequence, sequence);
                    self.dirty.notify_archive(id, Some(*user));
                }
            }
        }
        Stored { sequence, sender: from, sender_name: name, time_ms, timestamp, payload, there: None }
    }

    /// The equivalent of [`State::append`] for a view that is applying a file import. If the directory trims
    /// old messages during the import, the view regards them as stored until the next message is posted.
    pub(super) fn append_to_view(
        &mut self,
        id: ConversationId,
        from: UserId,
        name: Arc<str>,
        written: NewMessage,
    ) -> Stored {
        let NewMessage { at_ms, timestamp, payload, there } = written;
        let conversation = &self.conversations[&id];
        let (sequence, time_ms) =
            (Sequence(conversation.last.0 + 1), next_message_time(conversation.time_ms, at_ms));
        self.move_end(id, sequence, time_ms, conversation.first());
        let post = ShardPost { from, name, conversation: id, number: None, timestamp, payload };
        Stored { there, ..self.follow_post(post, sequence, time_ms) }
    }

    /// Sets a conversation's range of messages. A view stores no messages, so it represents the whole range
    /// as a single storage page.
    fn move_end(&mut self, id: ConversationId, last: Sequence, time_ms: u64, first: Sequence) {
        let Some(conversation) = self.conversations.get_mut(&id) else { return };
        (conversation.last, conversation.time_ms) = (last, time_ms);
        self.dirty.notify_archive(id, None);
        self.pages.kept += usize::from(conversation.pages.pop_front().is_none());
        conversation.pages.push_front(PageStart { first, time_ms });
    }

    fn note_copy(&mut self, id: ConversationId, version: u64) {
        self.sharding.copies.insert(id, version.max(self.sharding.copied(id)));
        self.sharding.compare_copy(id);
    }
}

impl Sharding {
    /// In a view, records whether a conversation's copy lags behind its roster.
    pub(super) fn compare_copy(&mut self, id: ConversationId) {
        let copied = self.copied(id);
        let (Some(view), Some(roster)) = (&mut self.view, self.rosters.get(&id)) else { return };
        if copied < roster.version {
            view.stale.insert((roster.shard, id));
        } else {
            view.stale.remove(&(roster.shard, id));
        }
        match roster.closed {
            Some(at) if copied < at => drop(view.closing.insert(at)),
            Some(at) => drop(view.closing.remove(&at)),
            None => {}
        }
    }
}
