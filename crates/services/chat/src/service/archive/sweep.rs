//! An incremental pass over all user and conversation ids, which reconciles the archive with the chat.
//! Walking the ids in the chat's state finds rows that the database may lack. Walking the ids in the database
//! finds rows that must be deleted.

use super::super::{ConversationId, State, UserId};

/// A user or conversation to copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Item {
    User(UserId),
    Conversation(ConversationId),
}

/// A cursor for each of the four id lists: users and conversations, in the state and in the database. A
/// cursor is `None` once its list is exhausted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sweep {
    users: Option<UserId>,
    conversations: Option<ConversationId>,
    pub archived_users: Option<i64>,
    pub archived_conversations: Option<i64>,
}

impl Sweep {
    pub(super) fn begin() -> Self {
        Self {
            users: Some(UserId(0)),
            conversations: Some(ConversationId(0)),
            archived_users: Some(i64::MIN),
            archived_conversations: Some(i64::MIN),
        }
    }

    pub(super) fn is_done(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the next items to copy, given the next page of ids from the database.
    pub(super) fn advance(&mut self, state: &State, users: &[i64], conversations: &[i64]) -> Vec<Item> {
        let users = part(&mut self.archived_users, |_| users.iter().copied())
            .map(|id| UserId(id.cast_unsigned()))
            .filter(|id| state.user(*id).is_none())
            .chain(part(&mut self.users, |first| state.users_from(first)));
        let conversations = part(&mut self.archived_conversations, |_| conversations.iter().copied())
            .map(|id| ConversationId(id.cast_unsigned()))
            .filter(|id| state.conversation(*id).is_none())
            .chain(part(&mut self.conversations, |first| state.conversations_from(first)));
        users.map(Item::User).chain(conversations.map(Item::Conversation)).collect()
    }
}

/// Returns the next page of ids, and advances the cursor `next` past it.
fn part<T, I: Iterator<Item = T>>(next: &mut Option<T>, from: impl FnOnce(T) -> I) -> std::vec::IntoIter<T> {
    let mut ids = next.take().map(from).into_iter().flatten();
    let part: Vec<T> = ids.by_ref().take(PART_IDS.into()).collect();
    *next = ids.next();
    part.into_iter()
}

pub(super) const PART_IDS: u16 = 500;
