//! Abbreviates invitations in messages, since a full invitation fills several lines. Bob's invitation to the
//! group `tea` appears as `#tea@bob`, which a client can join like a channel. This is unambiguous because
//! names cannot contain `@`.

use std::ops::Bound::Unbounded;

use super::Chat;
use crate::groups::group::Invitation;

/// Abbreviates the invitations in a message from `nick`.
pub(super) fn with_short_invitations(text: &str, nick: &str) -> String {
    let words = text.split(' ').map(|word| match word.parse::<Invitation>() {
        Ok(invitation) => format!("#{}@{nick}", invitation.group().name()),
        Err(_) => word.to_owned(),
    });
    words.collect::<Vec<String>>().join(" ")
}

impl Chat<'_> {
    /// Expands an abbreviation such as `tea@bob` to the most recent matching invitation.
    pub(super) fn find_invitation(&self, short: &str) -> Option<String> {
        let (name, nick) = short.split_once('@')?;
        let person = self.find_person(nick)?;
        let conversation = self.node.group(self.node.find_direct(person)?)?;
        let matches = |word: &&str| {
            word.parse::<Invitation>()
                .is_ok_and(|invitation| invitation.group().name().eq_ignore_ascii_case(name))
        };
        let messages = conversation.messages(Unbounded, Unbounded).rev();
        let mut theirs = messages.filter(|(message, _)| message.id.stream.author == person);
        theirs.find_map(|(_, content)| content.text.split(' ').find(matches).map(str::to_owned))
    }
}
