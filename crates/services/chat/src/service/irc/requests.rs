//! Translates the requests of IRC and web clients into the chat's protocol.

use std::sync::Arc;

use ovid_agent::Conn;
use ovid_irc::{
    Event, Events, HistoryRequest, Kind, Part, Place, Progress, Request, Stamp, WEB_CLIENTS_FROM,
};

use super::super::{
    Conversation, ConversationId, Kind as ChatKind, MessageKey, Place as Position, ReadRequest, Sequence,
};
use super::Chat;
use super::former::FORMER_MARK;
use super::names::Names;
use super::session::{Pending, Retry};
use crate::proto::{Group, Message, Route, group, message, route, user};

/// The error for a nickname such as `ann[west]` if the local user `ann` is not a guest from `west`.
const OTHER_USER: &str = "This name belongs to another user here";
/// The text prefixes that mark IRC actions and notices. They are needed because the chat's protocol has only
/// one kind of message.
pub(super) const KINDS: [(Kind, &str); 2] = [(Kind::Action, "/me "), (Kind::Notice, "/notice ")];

impl Chat<'_, '_> {
    /// Executes a request. `id` is the idempotency key that an HTTP client has given to its message.
    pub(super) fn carry_out(
        &mut self,
        client: Conn,
        request: Request,
        id: Option<&str>,
        events: &mut Events,
    ) -> Progress {
        match request {
            Request::LogIn { account, password } => {
                let name = self.account(client, &account);
                self.log_in(client, name, &password, None, user::Action::Access, Pending::LogIn);
                return Progress::Later;
            }
            Request::Register { account, nick, email: code, password } => {
                return self.register(client, &account.or(nick).unwrap_or_default(), &password, code, events);
            }
            Request::Enter(entry) => return self.enter(client, &entry, events),
            Request::Nick(_) => {
                events.numeric(484, &[], "Your nickname is your account name and cannot be changed");
            }
            Request::Join { channel, .. } => return self.join(client, channel, events),
            Request::Part { channel, .. } if self.is_invited(self.user(client), client, &channel) => {
                return self.answer_invitation(client, channel, false);
            }
            // `PART` from a web client removes the user from the group. From an IRC client, it only hides the
            // group.
            Request::Part { channel, .. } if client >= WEB_CLIENTS_FROM => {
                let own = self.user(client).and_then(|user| self.person(client, user));
                let nick = own.map_or_default(|own| own.nick.to_string());
                return self.change(client, group::Action::Removeuser, &channel, &nick, None, events);
            }
            Request::Part { channel, .. } => self.part(client, &channel, events),
            Request::Say { to, kind, text, .. } => return self.say(client, &to, (kind, text), id, events),
            Request::Topic { channel, .. } => {
                events.numeric(482, &[&channel], "Groups of this chat have no topic");
            }
            Request::Modes { channel, changes } => {
                if changes.iter().all(|change| change.letter == 'b' && change.value.is_none()) {
                    events.numeric(368, &[&channel], "End of the list");
                    return Progress::Done;
                }
                events.numeric(
                    482,
                    &[&channel],
                    "Group modes cannot be changed; use /invite and /kick to manage members",
                );
            }
            Request::Kick { channel, nick, .. } => {
                return self.change(client, group::Action::Removeuser, &channel, &nick, None, events);
            }
            Request::Invite { nick, channel } => {
                let about = vec![nick.clone(), channel.clone()];
                let answer = Some(Event::Numeric { code: 341, about, text: String::new() });
                return self.change(client, group::Action::Adduser, &channel, &nick, answer, events);
            }
            Request::Away(why) => {
                let text = "Away status is not shown: others see only whether you are connected";
                events.numeric(if why.is_some() { 306 } else { 305 }, &[], text);
            }
            Request::History(wanted) => return self.history(client, wanted, events),
            Request::Search { words, only, limit, cursor } => {
                return self.search(client, words, only.as_deref(), limit, cursor);
            }
            Request::Targets { after_ms, before_ms, limit } => {
                events.reply(Event::Targets(self.targets(client, (after_ms, before_ms), limit)));
            }
            Request::Arrived { ids } => self.arrived(client, &ids, events),
            Request::Channels { .. }
            | Request::UserModes { .. }
            | Request::Realname(_)
            | Request::Read { .. }
            | Request::Redact { .. } => {}
            request => return self.perform(client, request, events),
        }
        Progress::Done
    }

    /// Handles a client's confirmation that it has received these messages.
    fn arrived(&mut self, client: Conn, ids: &[Arc<str>], events: &mut Events) {
        let Some(session) = self.sessions.get_mut(&client) else { return };
        let Some(places) = ids.iter().map(|id| position(id).map(|place| session.confirmed(place))).collect()
        else {
            return events.numeric(461, &["MARKREAD"], "This is not the id of a message");
        };
        self.acknowledge(client, places);
    }

    /// Sends a request to the chat, and returns its id.
    fn send(&mut self, client: Conn, route: Route) -> i64 {
        let Some(session) = self.sessions.get_mut(&client) else { return 0 };
        let id = session.next_id();
        self.front.request_internal(self.turn, client, Route { id, ..route });
        id
    }

    /// Marks the messages up to these positions as read.
    pub(super) fn acknowledge(&mut self, client: Conn, places: Vec<Position>) {
        let acknowledged = places.into_iter().map(Into::into).collect();
        self.send(client, Route { path: route::Path::Header.into(), acknowledged, ..Route::default() });
    }

    pub(super) fn ask(&mut self, client: Conn, route: Route, pending: Pending) -> Progress {
        // It is safe to set `pending` after sending, because even an immediate response is handled only after
        // this function returns.
        let id = self.send(client, route);
        if let Some(session) = self.sessions.get_mut(&client) {
            session.pending = Some((id, pending));
        }
        Progress::Later
    }

    pub(super) fn join(&mut self, client: Conn, channel: String, events: &mut Events) -> Progress {
        if let Some((id, _)) = self.own_group(client, &channel) {
            if self.sessions.get_mut(&client).is_some_and(|session| session.hidden.remove(&id)) {
                self.show_group(client, id, events);
                // The messages that arrived while the group was hidden are still unread. A request for them
                // could be held, and a new message would then overtake them.
                self.front.resend_unread_of(self.turn, client, id);
            }
            return Progress::Done;
        }
        if self.is_invited(self.user(client), client, &channel) {
            return self.answer_invitation(client, channel, true);
        }
        let names = Names::of(client);
        if names.find_group(self.turn.state, &channel).is_some() {
            events.numeric(473, &[&channel], "Ask a member of the group to /invite you");
            return Progress::Done;
        }
        let Some(name) = names.new_group(&channel) else {
            events.numeric(403, &[&channel], "No such channel");
            return Progress::Done;
        };
        let route = group_route(group::Action::Create, name, None);
        self.ask(client, route, Pending::Create { channel })
    }

    /// The name of a group in the chat's protocol.
    pub(super) fn conversation_name(&self, id: ConversationId) -> Option<String> {
        match self.turn.state.conversation(id)?.kind() {
            ChatKind::Group { name, .. } => Some(name.to_string()),
            ChatKind::Foreign { cluster, name, .. } => Some(format!("{name}@{cluster}")),
            _ => None,
        }
    }

    fn part(&mut self, client: Conn, channel: &str, events: &mut Events) {
        let found = self.own_group(client, channel).map(|(id, _)| id);
        let own = self.user(client).and_then(|user| self.person(client, user));
        let (Some(id), Some(who), Some(session)) = (found, own, self.sessions.get_mut(&client)) else {
            return events.numeric(442, &[channel], "You're not on that channel");
        };
        if !session.hidden.insert(id) {
            return events.numeric(442, &[channel], "You're not on that channel");
        }
        let channel = self.channel_name(client, id).unwrap_or_default().into();
        let stamp = Stamp { id: None, time_ms: self.turn.unix_ms };
        events.send([client], Event::Parted { who, channel, why: Some("The group is hidden".into()), stamp });
    }

    fn say(
        &mut self,
        client: Conn,
        to: &str,
        (kind, text): (Kind, String),
        id: Option<&str>,
        events: &mut Events,
    ) -> Progress {
        let (kind, text) = match text.strip_prefix('\u{1}').map(|text| text.trim_end_matches('\u{1}')) {
            None => (kind, text),
            Some(command) => {
                if let Some(action) = command.strip_prefix("ACTION ") {
                    (Kind::Action, action.to_owned())
                } else {
                    events.numeric(404, &[to], "The chat does not relay CTCP");
                    return Progress::Done;
                }
            }
        };
        let (state, names) = (self.turn.state, Names::of(client));
        let is_channel = to.starts_with('#');
        let (name, shown) = if is_channel {
            let Some((id, _)) = self.own_group(client, to) else {
                events.numeric(403, &[to], "No such channel, or you are not on it");
                return Progress::Done;
            };
            let Some(name) = names.find_group(state, to).and_then(|_| state.name_of(id, self.user(client)?))
            else {
                events.numeric(404, &[to], "Only members in the group's own cluster can write to it");
                return Progress::Done;
            };
            (name.to_string(), self.channel_name(client, id).unwrap_or_default())
        } else if to.contains(FORMER_MARK) {
            events.numeric(401, &[to], "This user was deleted");
            return Progress::Done;
        } else {
            // Send the message even if the recipient is unknown here, because they may exist in another
            // cluster.
            let user = names.find_user(state, to).and_then(|user| state.user(user));
            let name = user.map_or_else(|| names.new_name(to), |user| user.name.to_string());
            if user.is_none() && state.find_user(&name).is_some() {
                events.numeric(401, &[to], OTHER_USER);
                return Progress::Done;
            }
            let nick = names.nick_of(&name, None);
            if state.find_user(&name).is_some_and(|other| self.refuse_new_owner(client, other, &nick, events))
            {
                return Progress::Done;
            }
            (if user.is_some() { name } else { names.address(&name, to) }, nick)
        };
        let prefix = KINDS.iter().find(|(other, _)| *other == kind).map_or("", |(_, prefix)| prefix);
        let payload = format!("{prefix}{text}");
        let message = Message {
            r#type: if is_channel { message::Type::Group } else { message::Type::Single }.into(),
            payload,
            receiver_id: name,
            action: message::Action::Post.into(),
            ..Message::default()
        };
        let (message, retry) = self.deduplicated(client, message, id);
        let say = Pending::Say { to: shown.into(), is_channel, kind, text, retry, since: self.turn.now };
        self.ask(client, message_route(message), say)
    }

    /// Makes it safe to retransmit a web client's message: by the client's idempotency key, which all servers
    /// recognise, or else by a number, which holds within the session.
    fn deduplicated(
        &mut self,
        client: Conn,
        mut message: Message,
        id: Option<&str>,
    ) -> (Message, Option<Box<Retry>>) {
        let key = self.user(client).zip(id);
        // Only the first attempt may have a cluster tag: it makes the recipient a guest here.
        let (to, _) = Names::Plain.split(&message.receiver_id);
        let key = key.map(|(user, id)| MessageKey::new(user, id, to, &message.payload));
        let retry = if self.front.set_message_key(client, key) {
            Some(Retry::of(&message))
        } else {
            let numbers = self.sessions.get(&client).and_then(|session| session.numbers.as_ref());
            numbers.and_then(|numbers| numbers.number(&mut message))
        };
        (message, retry)
    }

    /// Adds a user to a group, or removes one.
    fn change(
        &mut self,
        client: Conn,
        action: group::Action,
        channel: &str,
        nick: &str,
        answer: Option<Event>,
        events: &mut Events,
    ) -> Progress {
        if channel.contains('@') {
            events.numeric(482, &[channel], "Only members in the group's own cluster can change it");
            return Progress::Done;
        }
        let (state, names) = (self.turn.state, Names::of(client));
        let found = self.own_group(client, channel).and_then(|(id, _)| state.name_of(id, self.user(client)?));
        let Some(group) = found else {
            events.numeric(442, &[channel], "You're not on that channel");
            return Progress::Done;
        };
        let user = names.find_user(state, nick);
        let is_member = user.zip(names.find_group(state, channel)).is_some_and(|(user, group)| {
            state.conversation(group).is_some_and(|conversation| conversation.is_member(user))
        });
        match action {
            group::Action::Adduser if is_member => {
                events.numeric(443, &[nick, channel], "is already on channel");
                return Progress::Done;
            }
            // Removing a user who is only invited withdraws the invitation.
            group::Action::Removeuser if !is_member && !self.is_invited(user, client, channel) => {
                events.numeric(441, &[nick, channel], "They aren't on that channel");
                return Progress::Done;
            }
            _ => {}
        }
        let user = user.and_then(|user| state.user(user));
        let name = user.map_or_else(|| names.name_of(nick), |user| user.name.to_string());
        if user.is_none() && state.find_user(&name).is_some() {
            events.numeric(401, &[nick], OTHER_USER);
            return Progress::Done;
        }
        let name = if user.is_some() { name } else { names.address(&name, nick) };
        let (nick, channel) = (nick.to_owned(), channel.to_owned());
        let route = group_route(action, group.to_string(), Some(name));
        self.ask(client, route, Pending::Change { nick, channel, answer })
    }

    fn history(&mut self, client: Conn, wanted: HistoryRequest, events: &mut Events) -> Progress {
        let HistoryRequest { target, part, limit, .. } = wanted;
        let Some(user) = self.user(client) else { return Progress::Done };
        let Some(id) = self.find_conversation(client, &target) else {
            let (about, text) = (vec![target], "There is no such conversation".to_owned());
            events.reply(Event::Fail { command: "CHATHISTORY", code: "INVALID_TARGET", about, text });
            return Progress::Done;
        };
        // A result that is cut by size must exceed a page, so that the front end sees that there is more.
        let (messages_max, bytes_max) = (limit.max(1), 2 * ovid_irc::PAGE_BYTES_MAX);
        let request = ReadRequest { messages_max, bytes_max, ..ReadRequest::all(user, id) };
        let (wanted, then) = reads(request, &part, limit);
        self.ask_history(client, wanted, Pending::History { target, items: Vec::new(), limit, then })
    }

    pub(super) fn ask_history(&mut self, client: Conn, wanted: ReadRequest, pending: Pending) -> Progress {
        let Some(session) = self.sessions.get_mut(&client) else { return Progress::Done };
        let id = session.expect(pending);
        self.front.read_internal(self.turn, client, id, wanted);
        Progress::Later
    }

    /// The conversations whose last message falls between two times.
    fn targets(&self, client: Conn, (after, before): (u64, u64), limit: usize) -> Vec<(Arc<str>, u64)> {
        let Some(user) = self.user(client) else { return Vec::new() };
        let state = self.turn.state;
        let all = state.conversations_of(user).filter_map(|id| {
            let at =
                state.conversation(id).filter(|it| it.last() > Sequence(0)).map(Conversation::time_ms)?;
            let name = self.place_name(client, id)?;
            (after < at && at < before).then(|| (at, Arc::from(name)))
        });
        let mut all: Vec<(u64, Arc<str>)> = all.collect();
        all.sort();
        all.into_iter().take(limit).map(|(at, name)| (name, at)).collect()
    }
}

pub(super) fn message_route(message: Message) -> Route {
    let payload = Some(route::Payload::Message(message));
    Route { path: route::Path::Message.into(), payload, ..Route::default() }
}

pub(super) fn group_route(action: group::Action, name: String, user: Option<String>) -> Route {
    let group = Group { gname: name, gid: None, action: action.into(), username: user };
    Route { path: route::Path::Group.into(), payload: Some(route::Payload::Group(group)), ..Route::default() }
}

/// The IRC message id, made of the conversation id and the sequence number.
pub(super) fn id_of(Position { conversation, sequence }: Position) -> Arc<str> {
    format!("{}-{}", conversation.0, sequence.0).into()
}

fn position(id: &str) -> Option<Position> {
    let (conversation, sequence) = id.split_once('-')?;
    Some(Position {
        conversation: ConversationId(conversation.parse().ok()?),
        sequence: Sequence(sequence.parse().ok()?),
    })
}

/// Converts a `CHATHISTORY` range into one read, or two for `AROUND`.
fn reads(all: ReadRequest, part: &Part, limit: usize) -> (ReadRequest, Option<ReadRequest>) {
    let number = |id: &str| {
        position(id).filter(|at| at.conversation == all.conversation).map_or(u64::MAX - 1, |at| at.sequence.0)
    };
    let after = |wanted: ReadRequest, place: &Place| match place {
        Place::Id(id) => ReadRequest { from: Sequence(number(id).saturating_add(1)), ..wanted },
        Place::Time(at) => ReadRequest { since_ms: at.saturating_add(1), ..wanted },
    };
    let before = |wanted: ReadRequest, place: &Place| match place {
        Place::Id(id) => ReadRequest { upto: Sequence(number(id).saturating_sub(1)), ..wanted },
        Place::Time(at) => ReadRequest { until_ms: *at, ..wanted },
    };
    let backwards = ReadRequest { backwards: true, ..all };
    match part {
        Part::Latest(None) => (backwards, None),
        Part::Latest(Some(place)) => (after(backwards, place), None),
        Part::Before(place) => (before(backwards, place), None),
        Part::After(place) => (after(all, place), None),
        Part::Between(one, other) => {
            let is_forwards = match (one, other) {
                (Place::Id(one), Place::Id(other)) => number(one) <= number(other),
                (Place::Time(one), Place::Time(other)) => one <= other,
                _ => true,
            };
            let (first, last) = if is_forwards { (one, other) } else { (other, one) };
            (before(after(ReadRequest { backwards: !is_forwards, ..all }, first), last), None)
        }
        Part::Around(place) => {
            let from = match place {
                Place::Id(id) => ReadRequest { from: Sequence(number(id)), ..all },
                Place::Time(at) => ReadRequest { since_ms: *at, ..all },
            };
            if limit < 2 {
                return (from, None);
            }
            (before(ReadRequest { messages_max: limit / 2, ..backwards }, place), Some(from))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::UserId;
    use super::*;

    #[test]
    fn parts_of_a_history_are_ranges() {
        let all = ReadRequest::all(UserId(1), ConversationId(4));
        let range = |part: Part| {
            let (wanted, then) = reads(all, &part, 5);
            (wanted.from.0, wanted.upto.0, wanted.backwards, then.map(|then| then.from.0))
        };
        let id = |number: u64| Place::Id(format!("4-{number}"));
        assert_eq!(range(Part::Before(id(9))), (1, 8, true, None));
        assert_eq!(range(Part::After(id(9))), (10, u64::MAX, false, None));
        assert_eq!(range(Part::Between(id(3), id(9))), (4, 8, false, None));
        assert_eq!(range(Part::Between(id(9), id(3))), (4, 8, true, None));
        assert_eq!(range(Part::Around(id(9))), (1, 8, true, Some(9)));
        let (wanted, _) = reads(all, &Part::Between(Place::Time(5), Place::Time(8)), 5);
        assert_eq!((wanted.since_ms, wanted.until_ms), (6, 8));
    }
}
