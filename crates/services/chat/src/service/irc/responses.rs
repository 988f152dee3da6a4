//! Translates the chat's responses and pushes into events for IRC and web clients.
//!
//! A `Route` is the protobuf envelope for every request and response of the chat's protocol.

use std::sync::Arc;

use ovid_agent::{Conn, Secret};
use ovid_irc::{
    Event, Events, Kind, OUTCOME_UNKNOWN, POSTED_BEFORE, Person, Said, Stamp, Tags, WEB_CLIENTS_FROM,
};

use super::super::front::REQUEST_TIMEOUT;
use super::super::{ConversationId, DOT_SEGMENT, Place, Refused};
use super::Chat;
use super::login::LOGIN_ENDED;
use super::names::Names;
use super::requests::{KINDS, id_of, message_route};
use super::session::Pending;
use crate::proto::user::Action;
use crate::proto::{
    ErrorCode, Group, GroupNews, Message, MessagesResponse, Presence, REPEATED, Response, Route, message,
    route,
};

/// The maximum number of groups that a client joins automatically. It can join the others explicitly.
const GROUPS_MAX: usize = 500;
const NO_MAJORITY: &str = "The servers have no majority at the moment, so your message has to wait";

impl Chat<'_, '_> {
    /// Handles a `Route` from the chat. Returns `true` if it completes the client's pending request.
    pub(super) fn on_route(&mut self, client: Conn, route: Route, events: &mut Events) -> bool {
        let Some(session) = self.sessions.get_mut(&client) else { return false };
        match session.pending.take() {
            Some((id, pending)) if id == route.id => return self.answered(client, pending, route, events),
            pending => session.pending = pending,
        }
        if route.id != 0 {
            return false;
        }
        if session.is_greeted {
            self.pushed(client, route, events);
        } else {
            session.held.push(route);
        }
        false
    }

    /// Handles the response to a pending request. Returns `false` if a follow-up request was needed, or if
    /// the greeting continues in a later turn.
    fn answered(&mut self, client: Conn, mut pending: Pending, route: Route, events: &mut Events) -> bool {
        let mut error = match &route.payload {
            Some(route::Payload::Response(response)) => error(response),
            _ => None,
        };
        if let (Pending::Say { retry: Some(retry), .. }, Some((code, _))) = (&mut pending, &mut error) {
            retry.is_in_doubt |= *code == ErrorCode::Unknown;
            // "Busy" speaks only of the last attempt, while an earlier one may still take effect.
            if retry.is_in_doubt && *code == ErrorCode::Busy {
                *code = ErrorCode::Unknown;
            }
        }
        if let Some(message) =
            self.retransmission(client, &mut pending, error.as_ref().map(|(code, _)| *code), &route)
        {
            if let Some((ErrorCode::Unknown, _)) = error {
                events.send([client], Event::Remark(NO_MAJORITY.to_owned()));
            }
            self.ask(client, message_route(message), pending);
            return false;
        }
        match (pending, error) {
            (Pending::EnterNew { name, password }, Some((ErrorCode::NameTaken, _))) => {
                // The name is taken, probably by this user: a reconnecting client sends `register:` again.
                // Try to log in instead.
                self.log_in(client, name, &password, None, Action::Access, Pending::Enter);
                return false;
            }
            (Pending::History { target, items, limit, then }, None) => {
                return self.read(client, (target, items, limit, then), route, events);
            }
            (pending, None) => self.succeeded(client, pending, &route, events),
            (pending, Some(error)) => failed(client, pending, error, events),
        }
        !self.greetings.is_waiting(client)
    }

    /// The message to retransmit after this response, if any.
    fn retransmission(
        &mut self,
        client: Conn,
        pending: &mut Pending,
        error: Option<ErrorCode>,
        route: &Route,
    ) -> Option<Message> {
        let Pending::Say { retry: Some(retry), since, .. } = pending else { return None };
        let numbers = self.sessions.get_mut(&client)?.numbers.as_mut()?;
        let expected = route.posted.as_ref().and_then(|posted| posted.expected);
        // A client with an idempotency key can retry by itself. It is told early that the outcome is unknown,
        // because its session's other requests wait behind this one.
        let is_early = self.turn.now < *since + REQUEST_TIMEOUT;
        numbers.answered(retry, error, expected).filter(|message| message.number.is_some() || is_early)
    }

    fn succeeded(&mut self, client: Conn, pending: Pending, route: &Route, events: &mut Events) {
        match pending {
            Pending::LogIn => self.logged_in(client, route, events),
            Pending::Register => {
                if let Some((_, name)) = self.front.internal_user(client) {
                    events.reply(Event::Registered { account: name });
                }
                self.logged_in(client, route, events);
            }
            Pending::Enter | Pending::EnterNew { .. } | Pending::Resume => {
                self.logged_in(client, route, events);
                self.greet(client, events);
            }
            Pending::Say { to, is_channel, kind, text, retry, .. } => {
                // The response to a retransmission may repeat the client's first attempt.
                let is_first_try = retry.is_some_and(|retry| retry.tries == 1);
                if is_first_try
                    && matches!(&route.payload, Some(route::Payload::Response(it)) if it.message() == REPEATED)
                {
                    events.numeric(POSTED_BEFORE, &[&to], "This message was posted before");
                }
                self.accepted(client, (to, is_channel, kind, text), route, events);
            }
            Pending::Create { channel } => {
                if let Some((id, _)) = self.own_group(client, &channel) {
                    self.show_group(client, id, events);
                }
            }
            Pending::ChangePassword => events.reply(Event::Remark("Your password is changed".to_owned())),
            Pending::Search => self.found(client, route, events),
            Pending::Change { answer: Some(answer), .. } => events.reply(answer),
            Pending::Export => self.add_to_export(client, route),
            Pending::Change { .. } | Pending::History { .. } | Pending::LogOut => {}
        }
    }

    fn logged_in(&mut self, client: Conn, route: &Route, events: &mut Events) {
        let Some((user, name)) = self.front.internal_user(client) else { return };
        if let Some(session) = self.sessions.get_mut(&client) {
            session.log_in(self.turn.state, user, Arc::clone(&name));
            session.token = route.welcome.as_ref().and_then(|welcome| welcome.token.clone()).map(Secret);
        }
        let source = self.named(client, &name, None).source();
        events.reply(Event::LoggedIn { account: name, source });
    }

    /// Sends the IRC welcome to a logged-in client, and delivers the `Route`s that were held back until then.
    pub(super) fn greet(&mut self, client: Conn, events: &mut Events) {
        let Some(own) = self.user(client).and_then(|user| self.person(client, user)) else {
            return events.reply(Event::Rejected("The user was deleted".to_owned()));
        };
        events.reply(Event::Entered(own));
        let groups = self.own_groups(client);
        let Some(session) = self.sessions.get_mut(&client) else { return };
        session.hidden.extend(groups.iter().skip(GROUPS_MAX).map(|(id, _)| *id));
        session.unshown = groups.iter().take(GROUPS_MAX).rev().map(|(id, _)| *id).collect();
        self.continue_greeting(client, events);
    }

    /// Joins a client to as many of its groups as this turn allows, and ends the greeting after the last.
    pub(super) fn continue_greeting(&mut self, client: Conn, events: &mut Events) {
        let (is_irc, Some(user)) = (client < WEB_CLIENTS_FROM, self.user(client)) else { return };
        while let Some(session) = self.sessions.get_mut(&client)
            && let Some(id) = session.unshown.pop()
        {
            if is_irc && self.greetings.defers(client) {
                return session.unshown.push(id);
            }
            let group = self.turn.state.conversation(id).filter(|group| group.is_member(user));
            if let Some(group) = group.filter(|_| !session.hidden.contains(&id)) {
                self.greetings.spend(self.turn.now, usize::from(is_irc) * group.members().len());
                self.show_group(client, id, events);
            }
        }
        let Some(session) = self.sessions.get_mut(&client) else { return };
        session.is_greeted = true;
        for route in std::mem::take(&mut session.held) {
            self.pushed(client, route, events);
        }
    }

    /// Joins the client to the channel of one of its user's groups.
    pub(super) fn show_group(&mut self, client: Conn, id: ConversationId, events: &mut Events) {
        let mark = self.user(client).and_then(|user| self.turn.state.mark(user, id));
        if let (Some(mark), Some(session)) = (mark, self.sessions.get_mut(&client)) {
            session.joined(id, mark);
        }
        let own = self.user(client).and_then(|user| self.person(client, user));
        if let (Some(who), Some(channel)) = (own, self.channel_name(client, id)) {
            let stamp = Stamp { id: None, time_ms: self.turn.unix_ms };
            events.send([client], Event::Joined { who, channel: channel.into(), stamp });
        }
    }

    /// Handles the acceptance of the client's message.
    fn accepted(
        &mut self,
        client: Conn,
        (to, is_channel, kind, text): (Arc<str>, bool, Kind, String),
        route: &Route,
        events: &mut Events,
    ) {
        let posted = route.posted.as_ref();
        let place = posted.and_then(|posted| posted.position).map(Place::from);
        let time_ms = posted.and_then(|posted| posted.time_ms).and_then(|ms| u64::try_from(ms).ok());
        if let (Some(place), Some(session)) = (place, self.sessions.get_mut(&client)) {
            session.posted(place);
            let has_all = session.has_all_upto(place);
            // The chat marks a user's own message as read only if they have read everything before it. If the
            // client's previous acknowledgement was still in flight, the message was left unread, so
            // acknowledge it now.
            let mark = self.user(client).and_then(|user| self.turn.state.mark(user, place.conversation));
            if has_all && mark < Some(place.sequence) {
                self.acknowledge(client, vec![place]);
            }
        }
        if let Some(place) = place {
            self.report_new_owner(client, place, events);
        }
        let is_echo = |echo: &mut Message| echo.payload.ends_with(&text);
        let echo = self.sessions.get_mut(&client).and_then(|session| session.echo.take_if(is_echo));
        let place = place.or_else(|| echo.as_ref()?.position.map(Place::from));
        let time_ms = time_ms.or_else(|| u64::try_from(echo?.time_ms?).ok());
        let Some(from) = self.user(client).and_then(|user| self.person(client, user)) else { return };
        let stamp = Stamp { id: place.map(id_of), time_ms: time_ms.unwrap_or(self.turn.unix_ms) };
        let other = if is_channel { None } else { Names::of(client).find_user(self.turn.state, &to) };
        if let Some(why) = other.and_then(|user| self.person(client, user)?.away.clone()) {
            events.numeric(301, &[&to], &why);
        }
        events.reply(Event::Said(Arc::new(Said { from, to, kind, text, tags: Tags::new(), stamp })));
    }

    /// Handles a page of history. Returns `false` if a second read was started.
    fn read(
        &mut self,
        client: Conn,
        (target, mut items, limit, then): (String, Vec<Event>, usize, Option<super::super::ReadRequest>),
        route: Route,
        events: &mut Events,
    ) -> bool {
        if let Some(route::Payload::MessagesResponse(MessagesResponse { messages, .. })) = route.payload {
            items.extend(messages.iter().filter_map(|message| self.said(client, message)).map(Event::Said));
        }
        if let Some(then) = then {
            let then = super::super::ReadRequest { messages_max: limit.saturating_sub(items.len()), ..then };
            self.ask_history(client, then, Pending::History { target, items, limit, then: None });
            return false;
        }
        events.reply(Event::History { target, items });
        true
    }

    /// Handles a push: messages, invitations, presence changes and group membership changes.
    fn pushed(&mut self, client: Conn, route: Route, events: &mut Events) {
        match route.payload {
            Some(route::Payload::MessagesResponse(MessagesResponse { messages, .. })) => {
                for message in messages {
                    let Some(place) = message.position.map(Place::from) else { continue };
                    let Some(session) = self.sessions.get_mut(&client) else { return };
                    session.note_echo(&message);
                    if session.receives(place)
                        && let Some(said) = self.said(client, &message)
                    {
                        self.report_new_owner(client, place, events);
                        events.send([client], Event::Said(said));
                    }
                }
            }
            Some(route::Payload::Group(Group { gname, username: Some(by), .. })) => {
                if let Some(own) = self.user(client).and_then(|user| self.person(client, user)) {
                    let (by, channel) =
                        (self.by_name(client, &by), Names::of(client).channel_of(&gname, None).into());
                    events.send([client], Event::Invited { by, nick: Arc::clone(&own.nick), channel });
                }
            }
            Some(route::Payload::Response(response)) => {
                if let Some((_, why)) = error(&response) {
                    events.send([client], Event::Remark(why));
                }
            }
            _ => {}
        }
        for GroupNews { group, joined, left } in route.group_news {
            self.group_news(client, &group, (&joined, &left), events);
        }
        if let Some(Presence { entries }) = route.presence {
            for entry in entries {
                let Some(user) = self.turn.state.find_user(&entry.user) else { continue };
                let Some(who) = self.person(client, user) else { continue };
                events.send([client], Event::Away(Arc::clone(&who)));
                events.send([client], Event::Presence { who, online: entry.online });
            }
        }
    }

    fn group_news(
        &mut self,
        client: Conn,
        group: &str,
        (joined, left): (&[String], &[String]),
        events: &mut Events,
    ) {
        let own = self
            .sessions
            .get(&client)
            .and_then(|session| session.user.as_ref())
            .map(|(_, name)| Arc::clone(name));
        let channel: Arc<str> = Names::of(client).channel_of(group, None).into();
        let id = self.turn.state.find_group(group);
        let mark = id.zip(self.user(client)).and_then(|(id, user)| self.turn.state.mark(user, id));
        let is_hidden = id.zip(self.sessions.get_mut(&client)).is_some_and(|(id, session)| {
            // Being re-added to a group unhides it.
            let is_own = own.as_deref().is_some_and(|own| joined.iter().any(|name| name == own));
            if is_own {
                session.hidden.remove(&id);
                session.joined(id, mark.unwrap_or_default());
            }
            session.hidden.contains(&id)
        });
        if is_hidden {
            return;
        }
        let stamp = Stamp { id: None, time_ms: self.turn.unix_ms };
        for name in joined {
            let who = self.by_name(client, name);
            events.send([client], Event::Joined { who, channel: Arc::clone(&channel), stamp: stamp.clone() });
        }
        for name in left {
            let who = self.by_name(client, name);
            events.send(
                [client],
                Event::Parted { who, channel: Arc::clone(&channel), why: None, stamp: stamp.clone() },
            );
        }
    }

    /// Looks up a user by name, with a placeholder if the user has been deleted.
    fn by_name(&self, client: Conn, name: &str) -> Arc<Person> {
        let found = self.turn.state.find_user(name).and_then(|user| self.person(client, user));
        found.unwrap_or_else(|| Arc::new(self.named(client, name, None)))
    }

    pub(super) fn said(&self, client: Conn, message: &Message) -> Option<Arc<Said>> {
        let cluster = message.cluster.as_deref();
        let own = &self.sessions.get(&client)?.user.as_ref()?.1;
        let former = message.position.and_then(|at| self.former_nick(client, Place::from(at).conversation));
        let is_own = message.sender_id == **own;
        let from = match (cluster, &former) {
            (Some(_), _) => Arc::new(self.named(client, &message.sender_id, cluster)),
            (None, Some(nick)) if !is_own => {
                let person = self.named(client, &message.sender_id, None);
                Arc::new(Person { nick: nick.as_str().into(), account: None, ..person })
            }
            (None, _) => self.by_name(client, &message.sender_id),
        };
        let names = Names::of(client);
        let to = match message.r#type() {
            message::Type::Group => names.channel_of(&message.receiver_id, cluster),
            // A direct message from another cluster is always addressed to the client's own user.
            message::Type::Single if cluster.is_some() => names.nick_of(own, None),
            message::Type::Single => {
                former.filter(|_| is_own).unwrap_or_else(|| names.nick_of(&message.receiver_id, None))
            }
        };
        // Replace the CTCP delimiter, so that another user's text cannot be interpreted as a CTCP command.
        let text = message.payload.replace('\u{1}', " ");
        let marked =
            KINDS.iter().find_map(|(kind, prefix)| Some((*kind, text.strip_prefix(prefix)?.to_owned())));
        let (kind, text) = marked.unwrap_or((Kind::Message, text));
        let time_ms = message.time_ms.and_then(|ms| u64::try_from(ms).ok()).unwrap_or_default();
        let stamp = Stamp { id: message.position.map(|at| id_of(at.into())), time_ms };
        Some(Arc::new(Said { from, to: to.into(), kind, text, tags: Tags::new(), stamp }))
    }
}

/// Reports a request that was rejected, or whose outcome is unknown, to the client.
fn failed(client: Conn, pending: Pending, (code, why): (ErrorCode, String), events: &mut Events) {
    match pending {
        Pending::Say { .. }
        | Pending::Create { .. }
        | Pending::Change { .. }
        | Pending::ChangePassword
        | Pending::Register
            if code == ErrorCode::Unknown && client >= WEB_CLIENTS_FROM =>
        {
            events.reply(Event::Fail { command: "*", code: OUTCOME_UNKNOWN, about: Vec::new(), text: why });
        }
        Pending::LogIn => events.reply(Event::NotLoggedIn(why)),
        Pending::Register => {
            let code = match code {
                ErrorCode::NameTaken => "ACCOUNT_EXISTS",
                ErrorCode::Forbidden => "REGISTRATION_REFUSED",
                ErrorCode::Invalid if why == DOT_SEGMENT || why == Refused::BadName.to_string() => {
                    "BAD_ACCOUNT_NAME"
                }
                ErrorCode::Invalid => "UNACCEPTABLE_PASSWORD",
                _ => "TEMPORARILY_UNAVAILABLE",
            };
            events.reply(Event::Fail { command: "REGISTER", code, about: vec!["*".to_owned()], text: why });
        }
        Pending::Enter | Pending::EnterNew { .. } => events.reply(Event::Rejected(why)),
        Pending::Resume if matches!(code, ErrorCode::WrongPassword | ErrorCode::Forbidden) => {
            events.reply(Event::Rejected(LOGIN_ENDED.to_owned()));
        }
        // Report any other error as temporary. For example, the server may have just started and not found
        // the leader yet.
        Pending::Resume | Pending::LogOut | Pending::Export => events.numeric(437, &["*"], &why),
        Pending::ChangePassword if code == ErrorCode::WrongPassword => {
            events.numeric(464, &[], "The current password is wrong");
        }
        Pending::ChangePassword if code == ErrorCode::Forbidden => events.numeric(484, &[], &why),
        Pending::ChangePassword => {
            let code =
                if code == ErrorCode::Invalid { "UNACCEPTABLE_PASSWORD" } else { "TEMPORARILY_UNAVAILABLE" };
            events.reply(Event::Fail { command: "PASSWORD", code, about: Vec::new(), text: why });
        }
        Pending::Say { to, is_channel, .. } => {
            let number = match code {
                // The numeric reply 437 becomes status 503, after which the message can be sent again.
                ErrorCode::Busy if client >= WEB_CLIENTS_FROM => 437,
                ErrorCode::NotFound if !is_channel => 401,
                ErrorCode::TooLong => 417,
                _ => 404,
            };
            events.numeric(number, &[&to], &why);
        }
        Pending::Create { channel } => {
            events.numeric(if code == ErrorCode::NameTaken { 473 } else { 403 }, &[&channel], &why);
        }
        Pending::Change { nick, .. } if code == ErrorCode::NotFound => events.numeric(401, &[&nick], &why),
        Pending::Change { channel, .. } => events.numeric(482, &[&channel], &why),
        Pending::Search => events.reply(super::search::refusal(code, why)),
        Pending::History { target, .. } => {
            let about = vec![target];
            events.reply(Event::Fail { command: "CHATHISTORY", code: "MESSAGE_ERROR", about, text: why });
        }
    }
}

/// The error in a response, or `None` if the request succeeded.
fn error(response: &Response) -> Option<(ErrorCode, String)> {
    let code = ErrorCode::try_from(response.error_code()).unwrap_or(ErrorCode::Unknown);
    let why = response.message.clone().unwrap_or_default();
    match response.success {
        Some(true) => None,
        Some(false) => Some((code, why)),
        None => Some((ErrorCode::Unknown, format!("{why}: it is not known whether this was done"))),
    }
}
