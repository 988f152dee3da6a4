//! Executes the requests of a Herd node's IRC and web clients.

use ovid_agent::Conn;
use ovid_irc::web_client::EVENTS_MAX;
use ovid_irc::wire::{beginning, matches_mask};
use ovid_irc::{Entry, Event, Events, Kind, ModeChange, Progress, Request, WEB_CLIENTS_FROM};

use super::people::{SERVICE, mask_of};
use super::replies::refuse;
use super::{Chat, Session, Writer};
use crate::groups::group::INVITATION_PREFIX;
use crate::groups::message::{GroupId, Kind as HerdKind};
use crate::groups::names;
use crate::groups::node::{CommandError, Exclusion};
use crate::groups::person::PersonId;
use crate::groups::policy::{FOR_GOOD, PolicyChange, PolicyError};
use crate::groups::presence::AWAY_BYTES_MAX;

const NO_ACCOUNTS: &str = "This node belongs to one person, and has no accounts";

impl Chat<'_> {
    pub(super) fn execute(&mut self, client: Conn, request: Request, events: &mut Events) -> Progress {
        if let Request::Say { to: nick, .. } | Request::Invite { nick, .. } = &request
            && !nick.eq_ignore_ascii_case(SERVICE)
            && let Err(why) = self.node.check_recipient(nick)
        {
            events.numeric(401, &[nick], &why);
            return Progress::Done;
        }
        let result = match request {
            Request::Enter(entry) => {
                self.enter(client, &entry, events);
                if self.state.greetings.is_waiting(client) {
                    return Progress::Later;
                }
                Ok(())
            }
            Request::Say { to, kind, text, .. } => return self.say(client, &to, kind, &text, events),
            Request::Channels { conditions } => return self.look_for_groups(client, conditions, events),
            Request::Invite { nick, channel } => return self.invite(client, &nick, &channel, events),
            Request::Join { channel, key } => self.join(client, &channel, key.as_deref(), events),
            Request::Part { channel, .. } => self.part(client, &channel, events),
            Request::Topic { channel, text } => self.moderate(&channel, PolicyChange::Topic(text), events),
            Request::Modes { channel, changes } => {
                for change in changes {
                    self.change_mode(&channel, &change, events);
                }
                Ok(())
            }
            Request::Kick { channel, nick, .. } => match self.find_person(&nick) {
                Some(person) => self.moderate(&channel, PolicyChange::Removed { person, yes: true }, events),
                None => Err((nick, CommandError::NobodyKnown)),
            },
            Request::Resume { credential } => {
                self.resume(client, &credential, events);
                Ok(())
            }
            Request::LogOut { credential } => {
                self.log_out(&credential);
                Ok(())
            }
            Request::Found { channel } => {
                let founded = self.node.found(self.now, channel.trim_start_matches('#'), true);
                founded.map(drop).map_err(|error| (channel, error))
            }
            Request::NewInvitation { channel } => {
                let id = self.find_channel(&channel).ok_or(CommandError::NotFollowed);
                let invitation = id.and_then(|id| self.node.invite(self.now, id));
                let reply = invitation.map(|it| events.numeric(341, &[&it.to_string(), &channel], ""));
                reply.map_err(|error| (channel, error))
            }
            Request::Block { .. } | Request::ChangePassword { .. } | Request::Export { .. } => {
                events.numeric(421, &["*"], "Herd does not support that; see /msg herd help");
                Ok(())
            }
            request => {
                self.settle(client, request, events);
                return Progress::Done;
            }
        };
        self.conclude(client, result, events)
    }

    fn conclude(
        &mut self,
        client: Conn,
        result: Result<(), (String, CommandError)>,
        events: &mut Events,
    ) -> Progress {
        if let Err((about, error)) = result {
            refuse(&about, &error, events);
        }
        // The request stays pending, because its response includes the node events that it causes, and those
        // arrive later.
        self.state.waiting.push_back(client);
        Progress::Later
    }

    /// Handles the requests that can be answered immediately.
    fn settle(&mut self, client: Conn, request: Request, events: &mut Events) {
        match request {
            Request::LogIn { .. } => events.reply(Event::NotLoggedIn(NO_ACCOUNTS.to_owned())),
            Request::Register { .. } => {
                let (about, text) = (vec!["*".to_owned()], NO_ACCOUNTS.to_owned());
                events.reply(Event::Fail {
                    command: "REGISTER",
                    code: "TEMPORARILY_UNAVAILABLE",
                    about,
                    text,
                });
            }
            Request::Nick(nick) => self.rename(&nick, events),
            Request::Away(why) => {
                let (code, text) = match why {
                    Some(_) => (306, "You have been marked as being away"),
                    None => (305, "You are no longer marked as being away"),
                };
                self.node.set_away(self.now, why.map(|why| beginning(&why, AWAY_BYTES_MAX).to_owned()));
                events.numeric(code, &[], text);
                self.follow_own_changes(events);
            }
            Request::History(wanted) => self.history(wanted, events),
            Request::Targets { after_ms, before_ms, limit } => {
                self.tell_exclusions(client, events);
                events.reply(Event::Targets(self.targets((after_ms, before_ms), limit)));
            }
            Request::Read { target, upto_ms } => self.read_until(&target, upto_ms),
            Request::Arrived { ids } => self.confirmed(client, &ids),
            _ => {}
        }
    }

    pub(super) fn enter(&mut self, client: Conn, entry: &Entry, events: &mut Events) {
        let password = entry.password.as_ref().map(|password| &password.0);
        if self.state.password.as_ref().is_some_and(|wanted| Some(&wanted.0) != password) {
            return events.reply(Event::Rejected("Incorrect password for this node".to_owned()));
        }
        if client < WEB_CLIENTS_FROM && !self.state.has_nick && !self.node.has_chosen_nick() {
            let is_free = self.nick_error(&entry.nick).is_none();
            // If the requested nickname is unavailable, use `herd_`. Keeping the default is not an option,
            // because it may be the service bot's nickname.
            let nick = if is_free { entry.nick.clone() } else { format!("{SERVICE}_") };
            let _ = self.node.rename(self.now, &nick);
            self.follow_own_changes(events);
        }
        let own = self.own();
        let is_other = *own.nick != *entry.nick;
        events.reply(Event::Entered(own));
        if is_other {
            let text =
                format!("You are {} on this node. /nick changes it in all your clients", self.state.own.0);
            events.reply(Event::Remark(text));
        }
        let mut session = Session { is_registered: true, ..Session::default() };
        session.hidden = self.state.excluded.keys().copied().collect();
        let groups = self.node.groups().map(|(id, _)| id).filter(|id| !session.hidden.contains(id));
        let groups: Vec<GroupId> = groups.collect();
        if client >= WEB_CLIENTS_FROM {
            for (id, read_state) in &self.state.read_states {
                session.listed.extend(read_state.unseen().map(|place| (place, *id)));
            }
            // Web clients fetch the groups and their history themselves, and keep only the latest events.
            for id in &groups[groups.len().saturating_sub(EVENTS_MAX)..] {
                self.show_group(client, *id, events);
            }
        } else {
            self.greet_with_status(client, events);
            self.tell_exclusions(client, events);
            session.unshown = groups.into_iter().collect();
        }
        self.state.sessions.insert(client, session);
        self.continue_greeting(client, events);
    }

    /// Joins an IRC client to as many groups as this turn allows, and queues their unseen messages.
    pub(super) fn continue_greeting(&mut self, client: Conn, events: &mut Events) {
        while let Some(&id) = self.state.sessions.get(&client).and_then(|session| session.unshown.first())
            && !self.state.greetings.defers(client)
        {
            self.greet_in(client, id, events);
        }
    }

    /// Joins a client to a group, if its greeting has yet to do so.
    pub(super) fn greet_in(&mut self, client: Conn, id: GroupId, events: &mut Events) {
        if let Some(session) = self.state.sessions.get_mut(&client)
            && session.unshown.remove(&id)
            && !session.hidden.contains(&id)
            && let Some(group) = self.node.group(id)
        {
            let cost =
                30 + 2 * group.follower().people().online().count() + group.follower().history().len() / 4;
            self.state.greetings.spend(self.now, cost);
            self.show_group(client, id, events);
            self.catch_up(client, id);
        }
    }

    /// The numeric and text of the error, if the user cannot take this nickname.
    fn nick_error(&self, nick: &str) -> Option<(u16, &'static str)> {
        let owner = self.node.find_person(nick);
        if nick.eq_ignore_ascii_case(SERVICE) || owner.is_some_and(|owner| owner != self.me()) {
            Some((433, "Nickname is already in use"))
        } else if names::is_nick(nick) {
            None
        } else {
            Some((432, "A nickname must start with a letter and may contain letters, digits, - and _"))
        }
    }

    fn rename(&mut self, nick: &str, events: &mut Events) {
        if let Some((code, text)) = self.nick_error(nick) {
            return events.numeric(code, &[nick], text);
        }
        match self.node.rename(self.now, nick) {
            Ok(()) => self.follow_own_changes(events),
            Err(error) => refuse(nick, &error, events),
        }
    }
}

/// Groups.
impl Chat<'_> {
    fn join(
        &mut self,
        client: Conn,
        channel: &str,
        key: Option<&str>,
        events: &mut Events,
    ) -> Result<(), (String, CommandError)> {
        let name = channel.trim_start_matches('#');
        let key = key.filter(|key| key.starts_with(INVITATION_PREFIX)).map(str::to_owned);
        let invitation = key.or_else(|| self.find_invitation(name));
        let id = self.node.follow(self.now, invitation.as_deref().unwrap_or(name));
        let id = id.map_err(|error| (channel.to_owned(), error))?;
        match self.node.exclusion(id) {
            Some(Exclusion::Removed) => {
                let text = "You were removed from this group; a moderator can let you in again";
                events.numeric(474, &[channel], text);
            }
            Some(_) => refuse(channel, &PolicyError::Closed.into(), events),
            None => self.unhide(client, id, events),
        }
        Ok(())
    }

    fn part(
        &mut self,
        client: Conn,
        channel: &str,
        events: &mut Events,
    ) -> Result<(), (String, CommandError)> {
        let refused = |error| (channel.to_owned(), error);
        let id = self.find_channel(channel).ok_or_else(|| refused(CommandError::NotFollowed))?;
        let is_private = self.node.group(id).is_some_and(|group| group.follower().group().is_sealed());
        if !is_private || client >= WEB_CLIENTS_FROM {
            if let Err(why) = self.node.check_leave(self.now, id) {
                events.numeric(263, &[channel], &why);
                return Ok(());
            }
            return self.node.leave(self.now, id).map(|warning| warn(warning, events)).map_err(refused);
        }
        let is_new = self.state.sessions.get_mut(&client).is_some_and(|session| {
            session.missed.retain(|(_, group)| *group != id);
            session.sent.remove(&id);
            session.hidden.insert(id)
        });
        if is_new && let Some(name) = self.channel_name(id) {
            let stamp = ovid_irc::Stamp { id: None, time_ms: self.unix_ms() };
            let text = format!(
                "{name} is private, so it is only hidden: /join {name} shows it. To leave it permanently: \
                 /msg herd leave {name}"
            );
            let why = Some("hidden".into());
            events.reply(Event::Parted { who: self.own(), channel: name, why, stamp });
            events.reply(Event::Remark(text));
        }
        Ok(())
    }

    /// Changes the policy of a channel's group.
    fn moderate(
        &mut self,
        channel: &str,
        change: PolicyChange,
        events: &mut Events,
    ) -> Result<(), (String, CommandError)> {
        let refused = |error| (channel.to_owned(), error);
        let id = self.find_channel(channel).ok_or_else(|| refused(CommandError::NotFollowed))?;
        self.node.moderate(self.now, id, change).map(|warning| warn(warning, events)).map_err(refused)
    }

    fn change_mode(&mut self, channel: &str, change: &ModeChange, events: &mut Events) {
        let ModeChange { set, letter, value } = change;
        let Some(value) = value else { return self.list_mode(channel, *letter, events) };
        let Some(id) = self.find_channel(channel) else {
            return refuse(channel, &CommandError::NotFollowed, events);
        };
        let person = match letter {
            'o' => self.find_person(value),
            _ => self.find_masked(id, value),
        };
        let Some(person) = person else {
            return events.numeric(401, &[value], "This must match exactly one known user of this group");
        };
        let change = match letter {
            'o' => PolicyChange::Moderator { person, yes: *set },
            'b' => PolicyChange::Removed { person, yes: *set },
            'q' => PolicyChange::Muted { person, until_ms: if *set { FOR_GOOD } else { 0 } },
            _ => {
                return events.numeric(
                    482,
                    &[channel],
                    "The founder and the modes of a group cannot be changed",
                );
            }
        };
        if let Err((about, error)) = self.moderate(channel, change, events) {
            refuse(&about, &error, events);
        }
    }

    /// Lists a group's removed users (mode `b`) or muted users (mode `q`).
    fn list_mode(&self, channel: &str, letter: char, events: &mut Events) {
        let id = self.find_channel(channel);
        for (person, by, at_ms) in id.map_or_default(|id| self.restricted(id, letter)) {
            let (mask, by, at) = (mask_of(person), self.person(by).nick.clone(), (at_ms / 1000).to_string());
            match letter {
                'b' => events.numeric(367, &[channel, &mask, &by, &at], ""),
                _ => events.numeric(728, &[channel, "q", &mask, &by, &at], ""),
            }
        }
        match letter {
            'b' => events.numeric(368, &[channel], "End of the list of removed people"),
            'q' => events.numeric(729, &[channel, "q"], "End of the list of muted people"),
            _ => events.numeric(482, &[channel], "This mode cannot be changed"),
        }
    }

    /// The removed users (`letter` is `b`) or the muted users (`q`), each with who restricted them and when.
    fn restricted(&self, id: GroupId, letter: char) -> Vec<(PersonId, PersonId, u64)> {
        let (Some(group), now_ms) = (self.node.group(id), self.unix_ms()) else { return Vec::new() };
        let policy = group.follower().policy();
        let mut found = Vec::new();
        for setting in policy.settings() {
            let person = match setting.ruling {
                PolicyChange::Removed { person, yes: true } if letter == 'b' && policy.is_removed(person) => {
                    person
                }
                PolicyChange::Muted { person, until_ms }
                    if letter == 'q' && until_ms > now_ms && !policy.may_write(person, now_ms) =>
                {
                    person
                }
                _ => continue,
            };
            if found.iter().all(|(other, _, _)| *other != person) {
                found.push((person, setting.author, setting.time_ms));
            }
        }
        found
    }

    /// Resolves a nickname or a mask such as `*!*@k3f5w2m7`, if it matches exactly one user.
    fn find_masked(&self, id: GroupId, mask: &str) -> Option<PersonId> {
        if !mask.contains(['!', '@', '*']) {
            return self.find_person(mask);
        }
        let restricted = ['b', 'q'].into_iter().flat_map(|letter| self.restricted(id, letter));
        let present = self.state.present.get(&id).into_iter().flatten().copied();
        let mut people: Vec<PersonId> = restricted.map(|(person, _, _)| person).chain(present).collect();
        people.retain(|person| matches_mask(mask, &self.person(*person).source()));
        people.sort_unstable();
        people.dedup();
        if let [person] = people[..] { Some(person) } else { None }
    }
}

/// Messages.
impl Chat<'_> {
    fn say(&mut self, client: Conn, to: &str, kind: Kind, text: &str, events: &mut Events) -> Progress {
        if to.eq_ignore_ascii_case(SERVICE) {
            return self.command(client, text, events);
        }
        let Some((kind, text)) = content_of(kind, text) else {
            events.numeric(404, &[to], "This network does not relay CTCP");
            return Progress::Done;
        };
        let id = if to.starts_with('#') {
            self.find_channel(to).ok_or(CommandError::NotFollowed)
        } else {
            self.conversation(to, events)
        };
        self.write(client, to, id, kind, text, None, events)
    }

    /// Opens the direct conversation with a user, and tells the client if that user is away.
    fn conversation(&mut self, nick: &str, events: &mut Events) -> Result<GroupId, CommandError> {
        let person = self.find_person(nick).filter(|person| *person != self.me());
        let person = person.ok_or(CommandError::NobodyKnown)?;
        let id = self.node.follow_person(self.now, person)?;
        let known = self.person(person);
        let why = if known.is_online {
            known.away.as_deref()
        } else {
            Some("offline: messages will be delivered later")
        };
        if let Some(why) = why {
            events.numeric(301, &[&known.nick], why);
        }
        Ok(id)
    }

    #[expect(clippy::too_many_arguments, reason = "a message, its destination and the reply")]
    fn write(
        &mut self,
        client: Conn,
        to: &str,
        id: Result<GroupId, CommandError>,
        kind: HerdKind,
        text: &str,
        answer: Option<Event>,
        events: &mut Events,
    ) -> Progress {
        self.state.next_writer += 1;
        let writer = self.state.next_writer;
        let written = id.and_then(|id| {
            // Register the client first, because the message's event can be emitted before `write` returns.
            self.state.writers.insert(writer, Writer { conn: client, group: Some(id), answer });
            self.node.write(self.now, id, kind, text, writer)
        });
        let Err(error) = written else { return Progress::Later };
        self.state.writers.remove(&writer);
        refuse(to, &error, events);
        Progress::Done
    }

    /// Sends a user a direct message that explains how to join a group. A removed user is readmitted, since
    /// the invitation would not admit them.
    fn invite(&mut self, client: Conn, nick: &str, channel: &str, events: &mut Events) -> Progress {
        let invitation = self.find_channel(channel).ok_or(CommandError::NotFollowed).and_then(|id| {
            let is_private = self.node.group(id).is_some_and(|group| group.follower().group().is_sealed());
            let name = self.channel_name(id).unwrap_or_default();
            let is_removed =
                |person| self.node.group(id).is_some_and(|it| it.follower().policy().is_removed(person));
            if let Some(person) = self.find_person(nick).filter(|person| is_removed(*person)) {
                self.node.moderate(self.now, id, PolicyChange::Removed { person, yes: false })?;
            }
            let word =
                if is_private { self.node.invite(self.now, id)?.to_string() } else { name.to_string() };
            Ok((name, word))
        });
        let (name, word) = match invitation {
            Ok(invitation) => invitation,
            Err(error) => {
                refuse(channel, &error, events);
                return Progress::Done;
            }
        };
        let id = self.conversation(nick, events);
        let text = format!("Come to {name}: /join {word}");
        let about = vec![nick.to_owned(), name.to_string()];
        let answer = Event::Numeric { code: 341, about, text: String::new() };
        self.write(client, nick, id, HerdKind::Text, &text, Some(answer), events)
    }

    /// Handles a message to the service bot.
    fn command(&mut self, client: Conn, line: &str, events: &mut Events) -> Progress {
        self.state.next_writer += 1;
        let writer = self.state.next_writer;
        self.state.writers.insert(writer, Writer { conn: client, group: None, answer: None });
        let progress = self.console(client, line, writer, events);
        if progress == Progress::Done {
            self.state.writers.remove(&writer);
        }
        progress
    }
}

fn warn(warning: String, events: &mut Events) {
    if !warning.is_empty() {
        events.reply(Event::Remark(warning));
    }
}

/// The kind and text of a client's message. Returns `None` for CTCP commands other than `ACTION`.
fn content_of(kind: Kind, text: &str) -> Option<(HerdKind, &str)> {
    if let Some(command) = text.strip_prefix('\u{1}') {
        return Some((HerdKind::Action, command.trim_end_matches('\u{1}').strip_prefix("ACTION ")?));
    }
    let kind = match kind {
        Kind::Notice => HerdKind::Notice,
        Kind::Action => HerdKind::Action,
        Kind::Message | Kind::Tags => HerdKind::Text,
    };
    Some((kind, text))
}
