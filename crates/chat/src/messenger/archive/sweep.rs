//! One pass over all ids, a part at a time. The ids of the state show what the database may lack, and those of the
//! database show what was deleted meanwhile.

use super::super::{ConversationId, State, UserId};

/// Something to copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Item {
    User(UserId),
    Conversation(ConversationId),
}

/// The next id of each list; `None` at its end.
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

    /// The next items, given the next ids of the database.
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

/// The next ids of a list. The one behind them becomes `next`.
fn part<T, I: Iterator<Item = T>>(next: &mut Option<T>, from: impl FnOnce(T) -> I) -> std::vec::IntoIter<T> {
    let mut ids = next.take().map(from).into_iter().flatten();
    let part: Vec<T> = ids.by_ref().take(PART_IDS.into()).collect();
    *next = ids.next();
    part.into_iter()
}

pub(super) const PART_IDS: u16 = 500;
