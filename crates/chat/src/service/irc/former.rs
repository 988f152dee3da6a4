//! Names the direct conversations with deleted users. Someone else can register a deleted user's name, so
//! such a conversation is called `bob~7`, with its id.

use ovid_agent::Conn;
use ovid_irc::{Event, Events};

use super::super::{ConversationId, Kind, Place, Sequence};
use super::Chat;
use super::names::Names;

/// No user name has this character.
pub(super) const FORMER_MARK: char = '~';

impl Chat<'_, '_> {
    /// The name of a conversation, if its other user was deleted.
    pub(super) fn former_nick(&self, client: Conn, id: ConversationId) -> Option<String> {
        Some(format!("{}{FORMER_MARK}{}", self.deleted_nick(client, id)?, id.0))
    }

    /// The latest conversation of the client's user with a deleted user who had this nickname.
    pub(super) fn latest_former(&self, client: Conn, nick: &str) -> Option<ConversationId> {
        let is_match =
            |id: &_| self.deleted_nick(client, *id).is_some_and(|it| it.eq_ignore_ascii_case(nick));
        self.turn.state.conversations_of(self.user(client)?).filter(is_match).last()
    }

    /// Warns the client if the message at `place` opens a conversation with the new owner of a name.
    pub(super) fn report_new_owner(&self, client: Conn, place: Place, events: &mut Events) {
        if place.sequence == Sequence(1)
            && let Some(nick) = self.place_name(client, place.conversation)
            && let Some(former) =
                self.latest_former(client, &nick).and_then(|id| self.former_nick(client, id))
        {
            let text = format!("{nick} is a new user. Your conversation with the deleted {nick} is {former}");
            events.send([client], Event::Remark(text));
        }
    }

    fn deleted_nick(&self, client: Conn, id: ConversationId) -> Option<String> {
        let Kind::Former { name, .. } = self.turn.state.conversation(id)?.kind() else { return None };
        Some(Names::of(client).nick_of(name, None))
    }
}
