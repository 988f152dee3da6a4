//! What the archive needs of the state: which parts have changed, and all ids in order. Changes are noted where rows
//! become dirty, so no command can forget them. They are no part of the replicated state.

use std::collections::{BTreeMap, BTreeSet};

use super::{Conversation, ConversationId, Sequence, State, UserId};

/// What was added, changed or removed.
#[derive(Debug)]
pub(in crate::messenger) struct Changes {
    pub users: BTreeSet<UserId>,
    /// Each with the members who have joined, left or read.
    pub conversations: BTreeMap<ConversationId, BTreeSet<UserId>>,
}

/// The users who have changed.
#[derive(Clone, Debug, Default)]
pub(super) struct DirtyUsers {
    /// Since rows were taken.
    pub(super) rows: BTreeSet<UserId>,
    /// Since changes were taken, if they are watched.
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
    /// The reader who sees all stored messages. No user has this id.
    pub(in crate::messenger) const ARCHIVE: Self = Self(u64::MAX);
}

impl State {
    /// The changes since the last call. They are noted from the first call on.
    pub(in crate::messenger) fn take_changes(&mut self) -> Changes {
        Changes {
            users: self.dirty.users.watched.replace(BTreeSet::new()).unwrap_or_default(),
            conversations: self.dirty.watched.replace(BTreeMap::new()).unwrap_or_default(),
        }
    }

    /// Notes no more changes until they are taken again.
    pub(in crate::messenger) fn ignore_changes(&mut self) {
        (self.dirty.users.watched, self.dirty.watched) = (None, None);
    }

    pub(in crate::messenger) fn records_applied(&self) -> u64 {
        self.numbers.records
    }

    pub(in crate::messenger) fn users_from(&self, first: UserId) -> impl Iterator<Item = UserId> {
        self.users.range(first..).map(|(id, _)| *id)
    }

    pub(in crate::messenger) fn conversations_from(
        &self,
        first: ConversationId,
    ) -> impl Iterator<Item = ConversationId> {
        self.conversations.range(first..).map(|(id, _)| *id)
    }
}

impl Conversation {
    /// The last message that a member has read. Unlike [`State::mark`] it does not move when messages become too old.
    pub(in crate::messenger) fn read_upto(&self, user: UserId) -> Option<Sequence> {
        self.member(user).map(|member| member.mark)
    }
}
