//! Invitations in messages. Their letters fill several lines of a window. So clients see `#tea@bob` instead, the group `tea` to which bob invites,
//! and can join that. No group and no person has a name with `@`.

use std::ops::Bound::Unbounded;

use super::Chat;
use crate::groups::group::Invitation;

/// A text of somebody in which invitations are short.
pub(super) fn with_short_invitations(text: &str, nick: &str) -> String {
    let words = text.split(' ').map(|word| match word.parse::<Invitation>() {
        Ok(invitation) => format!("#{}@{nick}", invitation.group().name()),
        Err(_) => word.to_owned(),
    });
    words.collect::<Vec<String>>().join(" ")
}

impl Chat<'_> {
    /// The last invitation that a name such as `tea@bob` stands for.
    pub(super) fn find_invitation(&self, short: &str) -> Option<String> {
        let (name, nick) = short.split_once('@')?;
        let person = self.find_person(nick)?;
        let conversation = self.node.group(self.node.find_direct(person)?)?;
        let is_it = |word: &&str| {
            word.parse::<Invitation>()
                .is_ok_and(|invitation| invitation.group().name().eq_ignore_ascii_case(name))
        };
        let messages = conversation.messages(Unbounded, Unbounded).rev();
        let mut theirs = messages.filter(|(message, _)| message.id.stream.author == person);
        theirs.find_map(|(_, content)| content.text.split(' ').find(is_it).map(str::to_owned))
    }
}
