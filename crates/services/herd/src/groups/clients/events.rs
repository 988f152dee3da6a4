//! Translates a Herd node's events into events for its IRC and web clients.

use std::sync::Arc;

use ovid_agent::Conn;
use ovid_agent::sorted::SortedSet;
use ovid_irc::{Event, Events, Kind, Said, Stamp, Tags, WEB_CLIENTS_FROM};

use super::invitations::with_short_invitations;
use super::people::{Known, mask_of};
use super::read_state::ReadState;
use super::{Chat, Writer, message_ids, stored_name};
use crate::groups::group::{Access, INVITATION_PREFIX};
use crate::groups::message::{Content, GroupId, Kind as HerdKind, Message, Place};
use crate::groups::node::NodeEvent;
use crate::groups::person::PersonId;
use crate::groups::policy::{Change, Role};
use crate::groups::presence;

/// The maximum number of missed messages sent to a client in one batch.
const MISSED_BATCH: usize = 100;

impl Chat<'_> {
    /// Translates one event. Returns the client whose request it completes, if any.
    pub(super) fn on_event(&mut self, event: &NodeEvent, events: &mut Events) -> Option<Conn> {
        match event {
            NodeEvent::Followed(id) => self.followed(*id, events),
            NodeEvent::Unfollowed { group, label } => self.unfollowed(*group, label, events),
            NodeEvent::Message { group, message, content, writer } => {
                return self.message(*group, message, content, *writer, events);
            }
            NodeEvent::NotWritten { writer, why, .. } => {
                let Writer { conn, .. } = self.state.writers.remove(writer)?;
                events.reply(Event::Remark(format!(
                    "Your message could not be stored, and was not sent: {why}"
                )));
                return Some(conn);
            }
            NodeEvent::People { group, change } => match change {
                presence::Change::Came(person) => self.user_joined(*group, *person, events),
                presence::Change::Left(person) => self.left_group(*group, *person, events),
                presence::Change::Changed(person) => {
                    self.refresh(*person, self.away_of(*group, *person), events);
                }
            },
            NodeEvent::Charter { group, change } => self.policy_changed(*group, change, events),
            NodeEvent::Listed { list, names } => return self.listed(*list, names, events),
            NodeEvent::ClockCorrected { ms } => {
                let text = format!("This machine's clock is off by {} seconds", ms.unsigned_abs() / 1000);
                events.send(self.state.all(), Event::Remark(text));
            }
        }
        None
    }

    fn followed(&mut self, id: GroupId, events: &mut Events) {
        let Some(group) = self.node.group(id) else { return };
        // Most of a group's backlog (its history from before the user followed it) is skipped. In a direct
        // conversation, no message counts as backlog, because the other user may have been writing for a
        // while before this node joined.
        let is_direct = matches!(group.follower().group().access(), Access::Direct { .. });
        let since_ms = if is_direct { 0 } else { self.unix_ms() };
        self.state.read_states.insert(id, ReadState::new(since_ms));
        self.state.touched.insert(id);
        for conn in self.state.all() {
            self.show_group(conn, id, events);
        }
    }

    /// Joins a client to a group's channel. An IRC client also gets a notice that says who can read the
    /// group.
    pub(super) fn show_group(&mut self, conn: Conn, id: GroupId, events: &mut Events) {
        let Some(channel) = self.channel_name(id) else { return };
        let stamp = Stamp { id: None, time_ms: self.unix_ms() };
        events.send([conn], Event::Joined { who: self.own(), channel: Arc::clone(&channel), stamp });
        if conn < WEB_CLIENTS_FROM {
            self.notice_in(conn, channel, &self.node.about(id), events);
        }
    }

    fn unfollowed(&mut self, id: GroupId, label: &str, events: &mut Events) {
        if !label.is_empty() {
            let stamp = Stamp { id: None, time_ms: self.unix_ms() };
            let channel = format!("#{label}").into();
            events.send(self.state.viewers(id), Event::Parted { who: self.own(), channel, why: None, stamp });
        }
        for session in self.state.sessions.values_mut() {
            session.hidden.remove(&id);
            session.unshown.remove(&id);
            session.missed.retain(|(_, group)| *group != id);
            session.listed.retain(|(_, group)| *group != id);
            session.sent.remove(&id);
        }
        self.state.read_states.remove(&id);
        self.state.arriving.remove(&id);
        self.state.status.forget(id);
        self.forget_exclusion(id);
        self.node.stored.set(stored_name(id), None);
        for person in self.state.present.remove(&id).unwrap_or_default() {
            if !self.is_present_anywhere(person) {
                self.state.people.remove(&person);
            }
        }
    }
}

/// Messages.
impl Chat<'_> {
    fn message(
        &mut self,
        id: GroupId,
        message: &Arc<Message>,
        content: &Content,
        writer: Option<u64>,
        events: &mut Events,
    ) -> Option<Conn> {
        let (author, place) = (message.id.stream.author, message.place());
        self.show_name(author, events);
        self.greet_early(id, events);
        if message.id.stream == self.node.me().stream() {
            return self.own_message(id, message, content, writer, events);
        }
        let said = self.said(id, message, content)?;
        self.state.touched.insert(id);
        let read_state = self.state.read_states.get_mut(&id)?;
        let is_shown = read_state.add(self.now, place);
        if !is_shown {
            self.state.arriving.insert(id);
        }
        if let Some(group) =
            self.node.group(id).filter(|group| read_state.len() > group.follower().history().len())
        {
            let history = group.follower().history();
            read_state.retain(|place| history.get(place.id).is_some());
        }
        if is_shown {
            self.show_new(id, place, &said, events);
        }
        None
    }

    /// Prepares the clients that are still being greeted for a new message in a group. The message cannot
    /// wait, because it is skipped once the user has seen it in another client.
    fn greet_early(&mut self, id: GroupId, events: &mut Events) {
        let greeted = self.state.sessions.iter().filter(|(_, session)| !session.unshown.is_empty());
        for conn in greeted.map(|(conn, _)| *conn).collect::<Vec<_>>() {
            self.greet_in(conn, id, events);
            self.send_few_missed(conn, events);
        }
    }

    /// Sends a client its missed messages if they fit into one batch. A client that is further behind catches
    /// up in batches, as fast as it reads.
    fn send_few_missed(&mut self, conn: Conn, events: &mut Events) {
        if self.state.sessions.get(&conn).is_some_and(|session| session.missed.len() <= MISSED_BATCH) {
            self.send_missed(conn, events);
        }
    }

    /// Handles a message that the local user wrote, once it is on disk and has been broadcast. The client
    /// that sent it receives it as the response to its request.
    fn own_message(
        &mut self,
        id: GroupId,
        message: &Message,
        content: &Content,
        writer: Option<u64>,
        events: &mut Events,
    ) -> Option<Conn> {
        self.show_answerable(id, events);
        self.watch(id, message.id);
        if let Some(read_state) = self.state.read_states.get_mut(&id) {
            read_state.mark_seen(message.place());
            self.state.touched.insert(id);
        }
        let writer = writer.and_then(|writer| self.state.writers.remove(&writer));
        let conn = writer.as_ref().map(|writer| writer.conn);
        let said = self.said(id, message, content).map(Event::Said);
        let mut viewers = self.state.viewers(id);
        if let Some(Writer { group: Some(_), answer, .. }) = writer {
            viewers.retain(|viewer| Some(*viewer) != conn);
            said.iter().cloned().chain(answer).for_each(|event| events.reply(event));
        }
        if let Some(said) = said {
            events.send(viewers, said);
        }
        conn
    }

    /// Sends each client the group's messages that it has not received yet. This is called before showing a
    /// message of the local user, since that message may reply to them.
    fn show_answerable(&mut self, id: GroupId, events: &mut Events) {
        let is_arriving = self.state.read_states.get_mut(&id).is_some_and(ReadState::end_arrival);
        for conn in self.state.viewers(id) {
            if is_arriving {
                self.catch_up(conn, id);
            }
            self.send_few_missed(conn, events);
        }
    }

    /// Sends a new message to each client. If a client still has missed messages queued, the new one is
    /// queued behind them.
    fn show_new(&mut self, id: GroupId, place: Place, said: &Arc<Said>, events: &mut Events) {
        let mut at_once = Vec::new();
        for conn in self.state.viewers(id) {
            let Some(session) = self.state.sessions.get_mut(&conn) else { continue };
            if session.missed.is_empty() {
                session.expect(id, place);
                at_once.push(conn);
            } else {
                session.missed.insert((place, id));
            }
        }
        events.send(at_once, Event::Said(Arc::clone(said)));
    }

    /// Converts a message to the form that clients display.
    pub(super) fn said(&self, id: GroupId, message: &Message, content: &Content) -> Option<Arc<Said>> {
        let (author, group) = (message.id.stream.author, self.node.group(id)?);
        let to = match group.other(self.me()) {
            None => self.channel_name(id)?,
            Some(other) if author == self.me() => Arc::clone(&self.person(other).nick),
            Some(_) => Arc::clone(&self.state.own.0),
        };
        let kind = match content.kind {
            HerdKind::Text => Kind::Message,
            HerdKind::Notice => Kind::Notice,
            HerdKind::Action => Kind::Action,
        };
        // Strip the delimiter of CTCP, IRC's client-to-client protocol. Clients would execute the text
        // between two delimiters as a command.
        let mut text = content.text.replace('\u{1}', "");
        if group.other(self.me()).is_some() && text.contains(INVITATION_PREFIX) {
            text = with_short_invitations(&text, &self.person(author).nick);
        }
        let stamp = Stamp { id: Some(message_ids::format(id, message.id)), time_ms: message.time_ms };
        Some(Arc::new(Said { from: self.person(author), to, kind, text, tags: Tags::new(), stamp }))
    }

    /// Sends a client the next batch of missed messages.
    pub(super) fn send_missed(&mut self, conn: Conn, events: &mut Events) {
        for _ in 0..MISSED_BATCH {
            let Some(session) = self.state.sessions.get_mut(&conn) else { return };
            let Some((place, id)) = session.missed.pop_first() else { return };
            // Another client may have shown the message in the meantime, or it may have expired.
            let is_unseen =
                self.state.read_states.get(&id).is_some_and(|read_state| read_state.is_unseen(place));
            let group = self.node.group(id).filter(|_| is_unseen);
            let message = group.and_then(|group| group.follower().history().get(place.id)).map(Arc::clone);
            let Some(message) = message else { continue };
            let content = group.and_then(|group| group.follower().read(&message));
            let Some(said) = content.and_then(|content| self.said(id, &message, &content)) else { continue };
            if let Some(session) = self.state.sessions.get_mut(&conn) {
                session.expect(id, place);
            }
            events.send([conn], Event::Said(said));
        }
    }

    /// Queues the unseen messages of a group that have not been sent to this client yet.
    pub(super) fn catch_up(&mut self, conn: Conn, id: GroupId) {
        let read_state = self.state.read_states.get(&id).filter(|read_state| read_state.deadline().is_none());
        if let (Some(read_state), Some(session)) = (read_state, self.state.sessions.get_mut(&conn)) {
            let sent: SortedSet<Place> = session.sent.get(&id).into_iter().flatten().copied().collect();
            let missed = read_state.unseen().filter(|place| !sent.contains(place));
            session.missed.extend(missed.map(|place| (place, id)).filter(|it| !session.listed.contains(it)));
        }
    }

    /// Queues the unseen messages of each group whose backlog has finished arriving.
    pub(super) fn show_backlog(&mut self) {
        for id in self.state.arriving.clone() {
            let read_state = self.state.read_states.get_mut(&id);
            if read_state.is_none_or(|read_state| read_state.has_arrived(self.now)) {
                self.state.arriving.remove(&id);
                self.state.touched.insert(id);
                for conn in self.state.viewers(id) {
                    self.catch_up(conn, id);
                }
            }
        }
    }
}

/// Presence.
impl Chat<'_> {
    fn is_present_anywhere(&self, person: PersonId) -> bool {
        self.state.present.values().any(|people| people.contains(&person))
    }

    fn away_of(&self, group: GroupId, person: PersonId) -> Option<Arc<str>> {
        let known = self.node.group(group)?.follower().people().get(person)?;
        known.away.as_deref().map(Arc::from)
    }

    pub(super) fn user_joined(&mut self, id: GroupId, person: PersonId, events: &mut Events) {
        let is_outsider = self.node.group(id).is_none_or(|group| group.role(person) == Role::Outsider);
        if person == self.me() || is_outsider || !self.state.present.entry(id).or_default().insert(person) {
            return;
        }
        let away = self.away_of(id, person);
        if self.state.people.contains_key(&person) {
            self.refresh(person, away, events);
        } else {
            self.state.people.insert(person, Known { nick: self.name_of(person), away });
            events.send(self.state.all(), Event::Presence { who: self.person(person), online: true });
        }
        let Some(channel) = self.channel_name(id) else { return };
        let (who, viewers) = (self.person(person), self.state.viewers(id));
        let stamp = Stamp { id: None, time_ms: self.unix_ms() };
        let joined = Event::Joined { who: Arc::clone(&who), channel: Arc::clone(&channel), stamp };
        events.send(viewers.iter().copied(), joined);
        if let Some(mode) = self.mode(id, person) {
            let changes = vec![format!("+{mode}"), who.nick.to_string()];
            events.send(viewers, Event::Modes { by: self.service(), target: channel, changes });
        }
    }

    fn left_group(&mut self, id: GroupId, person: PersonId, events: &mut Events) {
        let present = self.state.present.get_mut(&id);
        if !present.is_some_and(|people| people.remove(&person)) {
            return;
        }
        let who = self.person(person);
        if !self.is_present_anywhere(person) {
            self.state.people.remove(&person);
            let all = self.state.all();
            events.send(all.iter().copied(), Event::Quit { who: Arc::clone(&who), why: "Left".into() });
            events.send(all, Event::Presence { who, online: false });
        } else if let Some(channel) = self.channel_name(id) {
            let stamp = Stamp { id: None, time_ms: self.unix_ms() };
            events.send(self.state.viewers(id), Event::Parted { who, channel, why: None, stamp });
        }
    }

    /// Tells all clients about changes to the local user's nickname or away status, no matter which client
    /// made the change.
    pub(super) fn follow_own_changes(&mut self, events: &mut Events) {
        let me = self.node.me();
        if *self.state.own.0 == *me.nick && self.state.own.1 == me.away {
            return;
        }
        let new = (Arc::from(&*me.nick), me.away.clone());
        let (who, all) = (self.own(), self.state.all());
        let (nick, away) = std::mem::replace(&mut self.state.own, new);
        if nick != self.state.own.0 {
            events.send(all.iter().copied(), Event::Nick { who, nick: Arc::clone(&self.state.own.0) });
            // Another user may have been displayed under this nickname, so update the display names.
            let people: SortedSet<PersonId> = self.state.people.keys().copied().collect();
            for person in people {
                self.show_name(person, events);
            }
        }
        if away != self.state.own.1 {
            events.send(all, Event::Away(self.own()));
        }
    }
}

/// Policy changes.
impl Chat<'_> {
    fn policy_changed(&mut self, id: GroupId, change: &Change, events: &mut Events) {
        use crate::groups::policy::PolicyChange;
        let Some(channel) = self.channel_name(id) else { return };
        let viewers = self.state.viewers(id);
        let mut modes = |by, changes: [String; 2]| {
            let (target, changes) = (Arc::clone(&channel), changes.to_vec());
            events.send(viewers.iter().copied(), Event::Modes { by, target, changes });
        };
        match change {
            Change::Topic(text) => {
                let setter = self.node.group(id).and_then(|group| group.follower().policy().topic_setter());
                let by = setter.map_or_else(|| self.service(), |(author, _)| self.person(author));
                let (text, stamp) = (text.as_str().into(), Stamp { id: None, time_ms: self.unix_ms() });
                events.send(viewers, Event::Topic { by, channel, text, stamp });
            }
            Change::Moderator { person, yes } => {
                let matches = |change: &PolicyChange| matches!(change, PolicyChange::Moderator { person: other, .. } if other == person);
                if self.is_present(id, *person) {
                    let sign = if *yes { "+o" } else { "-o" };
                    modes(
                        self.setter_or_service(id, matches),
                        [sign.to_owned(), self.person(*person).nick.to_string()],
                    );
                }
            }
            Change::Muted { person, until_ms } => {
                let matches = |change: &PolicyChange| matches!(change, PolicyChange::Muted { person: other, .. } if other == person);
                let sign = if *until_ms > self.unix_ms() { "+q" } else { "-q" };
                modes(self.setter_or_service(id, matches), [sign.to_owned(), mask_of(*person)]);
            }
            Change::Removed { person, yes } => {
                let matches = |change: &PolicyChange| matches!(change, PolicyChange::Removed { person: other, .. } if other == person);
                let (by, sign) = (self.setter_or_service(id, matches), if *yes { "+b" } else { "-b" });
                modes(Arc::clone(&by), [sign.to_owned(), mask_of(*person)]);
                if *person == self.me() {
                    self.update_exclusion(id, events);
                } else if *yes {
                    self.removed(id, *person, by, events);
                } else {
                    self.admitted(id, *person, events);
                }
            }
            Change::Member { person, .. } if *person == self.me() => {}
            Change::Member { person, yes: true } => self.admitted(id, *person, events),
            Change::Member { person, yes: false } if self.is_present(id, *person) => {
                self.left_group(id, *person, events);
            }
            Change::Member { person, yes: false } => {
                let (who, stamp) = (self.person(*person), Stamp { id: None, time_ms: self.unix_ms() });
                events.send(self.listers(id, *person), Event::Parted { who, channel, why: None, stamp });
            }
        }
    }

    pub(super) fn is_present(&self, id: GroupId, person: PersonId) -> bool {
        person == self.me() || self.state.present.get(&id).is_some_and(|people| people.contains(&person))
    }

    /// The clients that list another user among a group's members. Only web clients list offline members.
    fn listers(&self, id: GroupId, person: PersonId) -> Vec<Conn> {
        let mut viewers = self.state.viewers(id);
        viewers.retain(|conn| *conn >= WEB_CLIENTS_FROM || self.is_present(id, person));
        viewers
    }

    fn removed(&mut self, id: GroupId, person: PersonId, by: Arc<ovid_irc::Person>, events: &mut Events) {
        let Some(channel) = self.channel_name(id) else { return };
        let (nick, why) = (Arc::clone(&self.person(person).nick), "removed from the group".into());
        events.send(self.listers(id, person), Event::Kicked { by, nick, channel, why });
        if self.state.present.get_mut(&id).is_some_and(|people| people.remove(&person))
            && !self.is_present_anywhere(person)
        {
            self.state.people.remove(&person);
        }
    }

    fn admitted(&mut self, id: GroupId, person: PersonId, events: &mut Events) {
        let known = self.node.group(id).and_then(|group| group.follower().people().get(person));
        if known.is_some_and(|known| known.is_online) {
            self.user_joined(id, person, events);
        }
    }

    /// Makes a hidden group visible in a client again.
    pub(super) fn unhide(&mut self, conn: Conn, id: GroupId, events: &mut Events) {
        let session = self.state.sessions.get_mut(&conn);
        if session.is_some_and(|session| session.hidden.remove(&id)) {
            self.show_group(conn, id, events);
            self.catch_up(conn, id);
        }
    }
}
