//! Posts messages and advances read marks.
//!
//! A *read mark* is the last message that a user has read in a conversation. A message's *place* is its
//! conversation and its sequence number in that conversation.

use std::sync::Arc;

use bytes::Bytes;

use super::clients::NumberStatus;
use super::{
    ClientInstance, ConversationId, Effect, Kind, Place, Refused, RemotePlace, Sequence, State, Stored,
    TIMESTAMP_BYTES_MAX, UserId,
};
use crate::service::Target;

/// A new message, without its sender and its place.
pub(super) struct NewMessage {
    pub(super) at_ms: u64,
    pub(super) timestamp: String,
    pub(super) payload: Bytes,
    /// For an imported message, its place in the source cluster.
    pub(super) there: Option<RemotePlace>,
}

impl State {
    pub(super) fn post(
        &mut self,
        from: UserId,
        to: Target,
        client: Option<(ClientInstance, u64)>,
        written: NewMessage,
    ) -> Result<Vec<Effect>, Refused> {
        let name = Arc::clone(&self.users.get(&from).ok_or(Refused::NoUser)?.name);
        let Some((client, number)) = client else {
            return self.accept(from, name, to, written);
        };
        match self.clients.check(from, client, number)? {
            NumberStatus::Accepted => return Ok(vec![Effect::Repeated]),
            NumberStatus::Refused(why) => return Err(why),
            NumberStatus::Next => {}
        }
        let taken = self.accept(from, name, to, written);
        self.count_number(from, client, taken.as_ref().err().copied());
        taken
    }

    /// Consumes the number of a message that the receiving server has rejected, so that the client's later
    /// messages can be accepted.
    pub(super) fn refuse(
        &mut self,
        from: UserId,
        client: ClientInstance,
        number: u64,
        why: Refused,
    ) -> Result<Vec<Effect>, Refused> {
        if !self.users.contains_key(&from) {
            return Err(Refused::NoUser);
        }
        match self.clients.check(from, client, number)? {
            NumberStatus::Accepted => Ok(vec![Effect::Repeated]),
            NumberStatus::Refused(why) => Err(why),
            NumberStatus::Next => {
                self.count_number(from, client, Some(why));
                Err(why)
            }
        }
    }

    /// Advances read marks. Ignores places at or before the current mark, and users who are not members.
    pub(super) fn read_marks(&mut self, marks: &[(UserId, Place)]) -> Vec<Effect> {
        let mut effects = Vec::with_capacity(marks.len());
        for (user, place) in marks {
            let (user, id) = (*user, place.conversation);
            let Some(conversation) = self.conversations.get_mut(&id) else { continue };
            let sequence = place.sequence.min(conversation.last);
            let Some(member) = conversation.member_mut(user).filter(|member| member.mark < sequence) else {
                continue;
            };
            member.mark = sequence;
            self.dirty.mark(id, user, Some(member));
            let upto = Place { conversation: id, sequence };
            effects.push(Effect::Read { user, upto });
            if matches!(conversation.kind, Kind::Foreign { .. }) {
                effects.extend(self.read_imports(user, upto));
            }
        }
        effects
    }

    /// Closes the oldest open pages (the in-memory tails of conversations) until the rest fit the memory
    /// limit.
    pub(super) fn evict(&mut self) {
        let Self { pages, conversations, limits, dirty, .. } = self;
        pages.evict(conversations, limits, |id, conversation| dirty.conversation(id, Some(conversation)));
    }

    fn count_number(&mut self, user: UserId, client: ClientInstance, refused: Option<Refused>) {
        self.clients.note_number(user, client, self.numbers.records, refused, self.limits.clients_max);
    }

    fn accept(
        &mut self,
        from: UserId,
        name: Arc<str>,
        to: Target,
        written: NewMessage,
    ) -> Result<Vec<Effect>, Refused> {
        if written.payload.len() > self.limits.payload_bytes_max
            || written.timestamp.len() > TIMESTAMP_BYTES_MAX
        {
            return Err(Refused::TooLong);
        }
        let conversation = match to {
            Target::User(to) => self.direct_to(from, to)?,
            Target::Group(group) => {
                let conversation = self.conversations.get(&group).ok_or(Refused::NoGroup)?;
                if !matches!(conversation.kind, Kind::Group { .. }) {
                    return Err(Refused::NoGroup);
                }
                if !conversation.is_member(from) {
                    return Err(Refused::Forbidden);
                }
                group
            }
        };
        let message = self.append(conversation, from, name, written);
        Ok(vec![Effect::Posted { conversation, message }])
    }

    /// The direct conversation of two users, if it has room for another message. Creates it if necessary.
    pub(super) fn direct_to(&mut self, from: UserId, to: UserId) -> Result<ConversationId, Refused> {
        let pair = (from.min(to), from.max(to));
        if let Some(id) = self.direct.get(&pair) {
            self.may_contact(from, to)?;
            let conversation = self.conversations.get(id).ok_or(Refused::NoUser)?;
            return if from != to && self.is_full(conversation, to, 1) {
                Err(Refused::InboxFull)
            } else {
                Ok(*id)
            };
        }
        self.may_begin(from, to)?;
        let members = [from, to];
        Ok(self.begin_conversation(Kind::Direct(pair.0, pair.1), &members[..if from == to { 1 } else { 2 }]))
    }

    /// Checks whether two users can start a conversation.
    pub(in crate::service) fn may_begin(&self, from: UserId, to: UserId) -> Result<(), Refused> {
        self.may_contact(from, to)?;
        for user in [from, to] {
            let user = self.users.get(&user).ok_or(Refused::NoUser)?;
            if user.conversations.len() >= self.limits.conversations_max {
                return Err(Refused::Crowded);
            }
        }
        Ok(())
    }

    /// Appends a message to a conversation. If the sender had read everything before it, the new message
    /// counts as read too.
    pub(super) fn append(
        &mut self,
        id: ConversationId,
        sender: UserId,
        sender_name: Arc<str>,
        written: NewMessage,
    ) -> Stored {
        if self.is_view() {
            return self.append_to_view(id, sender, sender_name, written);
        }
        let conversation =
            self.conversations.get_mut(&id).expect("the caller has found or created the conversation");
        let before = conversation.last;
        conversation.last = Sequence(before.0 + 1);
        let time_ms = next_message_time(conversation.time_ms, written.at_ms);
        let catches_up = time_ms > conversation.time_ms + CLOCK_SKEW_MS_MAX && conversation.is_behind();
        if time_ms < conversation.time_ms || catches_up {
            self.pages.close_open(id, conversation);
        }
        conversation.time_ms = time_ms;
        let message = Stored {
            sequence: conversation.last,
            sender,
            sender_name,
            time_ms: conversation.time_ms,
            timestamp: written.timestamp,
            payload: written.payload,
            there: written.there,
        };
        self.pages.write(id, conversation, &message, self.limits.history_max);
        if let Some(member) = conversation.member_mut(sender)
            && member.mark == before
        {
            member.mark = message.sequence;
            self.dirty.mark(id, sender, Some(member));
        }
        self.dirty.conversation(id, Some(conversation));
        self.evict();
        message
    }
}

/// The time to store for a message proposed at `at_ms`, given the previous message's time `last_ms`. This is
/// normally the later of the two, so that small clock skew between servers does not make times decrease. If
/// `last_ms` is far ahead of `at_ms`, it is assumed to come from a wrong clock and `at_ms` is used, unless
/// `at_ms` itself comes from a clock that was never set.
pub(super) fn next_message_time(last_ms: u64, at_ms: u64) -> u64 {
    let is_set = at_ms >= CLOCK_SET_FROM_MS;
    if is_set && last_ms > at_ms + CLOCK_SKEW_MS_MAX { at_ms } else { last_ms.max(at_ms) }
}

/// The largest clock skew between a cluster's servers that counts as normal.
const CLOCK_SKEW_MS_MAX: u64 = 60_000;
/// 9 September 2001. A clock that shows an earlier time is assumed never to have been set, since machines
/// without a clock battery start in 1970.
const CLOCK_SET_FROM_MS: u64 = 1_000_000_000_000;
