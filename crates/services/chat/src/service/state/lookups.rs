//! Finds a user's conversations and acquaintances at a cost that suits a user with 10,000 conversations.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{ACQUAINTANCES_MAX, ConversationId, ForeignName, Kind, NameOwner, State, UserId};

impl State {
    /// The users who share a conversation with `user`. The search ends after [`ACQUAINTANCES_MAX`] of them.
    pub(crate) fn acquaintances(&self, user: UserId) -> BTreeSet<UserId> {
        self.acquaintances_with_cost(user).0
    }

    /// Also returns the cost of the search, for a [`Budget`](ovid_agent::budget::Budget).
    pub(in crate::service) fn acquaintances_with_cost(&self, user: UserId) -> (BTreeSet<UserId>, usize) {
        // Groups often have the same members, so most of them have been seen, which a bit says fastest.
        let word = |id: u64| usize::try_from(id / 64).expect("each user has taken a record");
        let mut seen = vec![0_u64; self.users.last_key_value().map_or(0, |(id, _)| word(id.0) + 1)];
        let (mut known, mut cost) = (Vec::new(), 1);
        for conversation in self.conversations_of(user).filter_map(|id| self.conversation(id)) {
            let members = &conversation.members[..conversation.members.len().min(ACQUAINTANCES_MAX)];
            for member in members {
                let bit = 1 << (member.user.0 % 64);
                if let Some(bits) = seen.get_mut(word(member.user.0)).filter(|bits| **bits & bit == 0) {
                    *bits |= bit;
                    known.push(member.user);
                }
            }
            cost += 1 + members.len() / 200;
            if known.len() >= ACQUAINTANCES_MAX {
                break;
            }
        }
        cost += known.len();
        (known.into_iter().filter(|other| *other != user).collect(), cost)
    }

    pub(in crate::service) fn conversation_count(&self, user: UserId) -> usize {
        self.user(user).map_or(0, |user| user.conversations.len())
    }

    pub(in crate::service) fn share_conversation(&self, one: UserId, other: UserId) -> bool {
        let (Some(first), Some(second)) = (self.user(one), self.user(other)) else { return false };
        let mut sets = [&first.conversations, &second.conversations];
        sets.sort_by_key(|set| set.len());
        self.direct(one, other).is_some() || sets[0].iter().any(|id| sets[1].contains(id))
    }

    /// The conversations of `user` with deleted users whose names have the [`letters`] of `name`, by id.
    pub(in crate::service) fn former_like(
        &self,
        user: UserId,
        name: &str,
    ) -> impl Iterator<Item = ConversationId> {
        let at = |id| (user, letters(name), ConversationId(id));
        self.former.range(at(0)..=at(u64::MAX)).map(|(.., id)| *id)
    }

    /// Enters a conversation into the index for its kind.
    pub(super) fn index_conversation(&mut self, id: ConversationId, kind: &Kind) {
        match kind {
            Kind::Direct(one, other) => drop(self.direct.insert((*one, *other), id)),
            Kind::Group { name, .. } => self.names.insert(Arc::clone(name), NameOwner::Group(id)),
            Kind::Foreign { user, cluster, name, is_group } => {
                let (cluster, name) = (Arc::clone(cluster), Arc::clone(name));
                self.foreign.insert(ForeignName { user: *user, cluster, name, is_group: *is_group }, id);
            }
            Kind::Former { user, name } => drop(self.former.insert((*user, letters(name), id))),
        }
    }
}

/// The first letters and digits of a name in lower case, which all its spellings as a nickname share.
pub(super) fn letters(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphanumeric).take(32).map(|it| it.to_ascii_lowercase()).collect()
}
