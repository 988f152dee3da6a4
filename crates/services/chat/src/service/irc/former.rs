//! Names the direct conversations with deleted users. Someone else can register a deleted user's name, so
//! such a conversation is called `bob~7`, with its id.

use ovid_agent::Conn;
use ovid_irc::{Event, Events};

use super::super::{ConversationId, Kind, Place, Sequence, UserId};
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
        self.turn.state.former_like(self.user(client)?, nick).filter(is_match).last()
    }

    /// Warns the client if the message at `place` opens a conversation with the new owner of a name.
    pub(super) fn report_new_owner(&self, client: Conn, place: Place, events: &mut Events) {
        if place.sequence == Sequence(1)
            && let Some(nick) = self.place_name(client, place.conversation)
            && let Some((_, text)) = self.new_owner_remark(client, &nick)
        {
            events.send([client], Event::Remark(text));
        }
    }

    /// Refuses, once, a first message to `other` from a client that may still show the conversation with the
    /// name's former owner. Returns whether it has refused.
    pub(super) fn refuse_new_owner(
        &mut self,
        client: Conn,
        other: UserId,
        nick: &str,
        events: &mut Events,
    ) -> bool {
        if self.user(client).is_some_and(|own| self.turn.state.direct(own, other).is_none())
            && let Some((former, text)) = self.new_owner_remark(client, nick)
            && self.sessions.get_mut(&client).is_some_and(|session| session.known_former.insert(former))
        {
            events.numeric(
                404,
                &[nick],
                &format!("{text}. Send the message again if it is for the new user"),
            );
            events.send([client], Event::Remark(text));
            return true;
        }
        false
    }

    fn new_owner_remark(&self, client: Conn, nick: &str) -> Option<(ConversationId, String)> {
        let id = self.latest_former(client, nick)?;
        let former = self.former_nick(client, id)?;
        Some((id, format!("{nick} is a new user. Your conversation with the deleted {nick} is {former}")))
    }

    fn deleted_nick(&self, client: Conn, id: ConversationId) -> Option<String> {
        let Kind::Former { name, .. } = self.turn.state.conversation(id)?.kind() else { return None };
        Some(Names::of(client).nick_of(name, None))
    }
}
