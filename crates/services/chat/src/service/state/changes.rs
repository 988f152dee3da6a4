//! Change tracking and id iteration for the archive, the chat's copy in Postgres. Changes are recorded by the
//! same code that marks rows as dirty, so no change can be missed. The recorded changes are not part of the
//! replicated state.
//!
//! *Rows* are the key-value pairs in which the state is stored on disk.

use std::collections::{BTreeMap, BTreeSet};

use super::{Conversation, ConversationId, Sequence, State, UserId};

/// The users and conversations that were added, changed or removed.
#[derive(Debug)]
pub(in crate::service) struct Changes {
    pub users: BTreeSet<UserId>,
    /// The changed conversations, each with the members who joined, left or advanced their read mark.
    pub conversations: BTreeMap<ConversationId, BTreeSet<UserId>>,
}

/// The users who have changed.
#[derive(Clone, Debug, Default)]
pub(super) struct DirtyUsers {
    /// Changed since the last snapshot.
    pub(super) rows: BTreeSet<UserId>,
    /// Changed since the archive last took the changes. `None` while tracking is off.
    watched: Option<BTreeSet<UserId>>,
}

impl DirtyUsers {
    pub(super) fn insert(&mut self, user: UserId) {
        self.rows.insert(user);
        if let Some(watched) = &mut self.watched {
            watched.insert(user);
        }
    }
}

impl UserId {
    /// A pseudo-user who may read all stored messages. No real user has this id.
    pub(in crate::service) const ARCHIVE: Self = Self(u64::MAX);
}

impl State {
    /// Takes the changes since the last call. The first call turns tracking on.
    pub(in crate::service) fn take_changes(&mut self) -> Changes {
        Changes {
            users: self.dirty.users.watched.replace(BTreeSet::new()).unwrap_or_default(),
            conversations: self.dirty.watched.replace(BTreeMap::new()).unwrap_or_default(),
        }
    }

    /// Turns tracking off until changes are taken again.
    pub(in crate::service) fn ignore_changes(&mut self) {
        (self.dirty.users.watched, self.dirty.watched) = (None, None);
    }

    pub(in crate::service) fn records_applied(&self) -> u64 {
        self.numbers.records
    }

    pub(in crate::service) fn users_from(&self, first: UserId) -> impl Iterator<Item = UserId> {
        self.users.range(first..).map(|(id, _)| *id)
    }

    pub(in crate::service) fn conversations_from(
        &self,
        first: ConversationId,
    ) -> impl Iterator<Item = ConversationId> {
        self.conversations.range(first..).map(|(id, _)| *id)
    }
}

impl Conversation {
    /// The last message that a member has read. Unlike [`State::mark`], it does not skip messages that have
    /// become too old to count as unread.
    pub(in crate::service) fn read_upto(&self, user: UserId) -> Option<Sequence> {
        self.member(user).map(|member| member.mark)
    }
}
