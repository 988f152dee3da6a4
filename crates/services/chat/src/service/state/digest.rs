//! The digest with which the log compares replicas. It covers the accounts, and each conversation's members,
//! read marks and last message number. It leaves out the messages, which are on disk.

use ovid_agent::StateDigest;
use ovid_agent::codec::{Encoded as _, Reader, encoded};
use ovid_agent::hash::{chain, fnv};

use super::{ConversationId, State, UserId};

/// The first user and the first conversation of a part.
#[derive(Default)]
struct Cursor {
    user: u64,
    conversation: u64,
}

encoded! { struct Cursor { user, conversation } }

impl State {
    /// See [`Agent::state_digest`](ovid_agent::Agent::state_digest).
    pub(in crate::service) fn digest(&self, from: &[u8]) -> StateDigest {
        let mut next: Cursor = Reader::copying(from).read_all().unwrap_or_default();
        let (mut hash, mut items) = (0, 0);
        for (id, user) in self.users.range(UserId(next.user)..).take(ITEMS_MAX) {
            hash = [id.0, fnv(&user.name), fnv(&user.hash)].into_iter().fold(hash, chain);
            (next.user, items) = (id.0 + 1, items + 1);
        }
        for (id, conversation) in self.conversations.range(ConversationId(next.conversation)..) {
            if items >= ITEMS_MAX {
                break;
            }
            let members = conversation.members.iter().flat_map(|it| [it.user.0, it.mark.0, it.since.0]);
            hash = [id.0, conversation.last.0].into_iter().chain(members).fold(hash, chain);
            (next.conversation, items) = (id.0 + 1, items + 1 + conversation.members.len());
        }
        StateDigest::new(hash, (items >= ITEMS_MAX).then(|| next.encoded()))
    }
}

/// A part ends after about this many users, conversations and members.
const ITEMS_MAX: usize = 4096;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::Command;

    #[test]
    fn a_difference_shows_in_the_part_that_contains_it() {
        let parts = |last_hash: &str, group: bool| {
            let mut state = State::new();
            for number in 0..=ITEMS_MAX {
                let hash = if number == ITEMS_MAX { last_hash } else { "hash" }.to_owned();
                state.apply(0, Command::Register { name: format!("user{number}"), email: None, hash });
            }
            if group {
                state.apply(0, Command::CreateGroup { by: UserId(1), name: "group".to_owned() });
            }
            let first = state.digest(&[]);
            let second = state.digest(first.next.as_ref().expect("a second part"));
            assert_eq!(second.next, None);
            [first.hash, second.hash]
        };
        let [first, second] = parts("hash", false);
        for other in [parts("another", false), parts("hash", true)] {
            assert!(other[0] == first && other[1] != second);
        }
    }
}
