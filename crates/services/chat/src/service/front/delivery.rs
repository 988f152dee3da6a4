//! Delivery of messages and notifications to sessions.
//!
//! A *read mark* is the last message that a user has read in a conversation.

use std::collections::BTreeSet;
use std::sync::Arc;

use ovid_agent::{Conn, RangeRows};

use super::connection::{Client, Identity};
use super::history::{PendingScan, receiver};
use super::remote::Reading;
use super::{Front, Turn, touch};
use crate::service::{
    Conversation, ConversationId, Effect, GroupChange, Kind, Messages, Place, ReadRequest, Sequence, State,
    Stored, UserId,
};

impl Front {
    /// Notifies the sessions affected by an applied change. `from` is the connection that requested it.
    pub(super) fn effect(&mut self, turn: &mut Turn<'_>, from: Option<Conn>, effect: &Effect) {
        match effect {
            Effect::Posted { conversation, message } => {
                if message.sequence == Sequence(1) {
                    self.introduce(turn, *conversation);
                }
                self.deliver(turn, from, *conversation, message);
            }
            Effect::Group { group, change: GroupChange::Joined(user) } => self.joined(turn, *group, *user),
            Effect::Group { group, change: GroupChange::Left(user) } => self.left(turn, *group, *user),
            Effect::Read { user, upto } => self.notify_read(turn, *user, *upto),
            Effect::Unregistered { user, name, acquaintances } => {
                // The state has already dropped the user's acquaintances, so the effect lists them.
                if self.is_online(*user) || self.presence_budget.is_waiting(*user) {
                    self.notify(acquaintances, |session| session.notify_presence(name, false));
                    self.flush_soon(turn.now);
                }
                for conn in self.sessions.get(user).cloned().unwrap_or_default() {
                    self.hang_up(turn, conn);
                }
            }
            // End the sessions that logged in with the old password, or before a ban.
            Effect::PasswordChanged(user) => {
                for conn in self.sessions.get(user).cloned().unwrap_or_default() {
                    if Some(conn) != from {
                        self.hang_up(turn, conn);
                    }
                }
            }
            Effect::Registered(_)
            | Effect::Repeated
            | Effect::StepRefused(_)
            | Effect::Group { .. }
            | Effect::Imported { .. }
            | Effect::ImportsRead { .. } => {}
        }
    }

    /// Pushes a new message to the sessions that have no backlog in its conversation.
    fn deliver(&mut self, turn: &mut Turn<'_>, from: Option<Conn>, id: ConversationId, message: &Stored) {
        let Some(conversation) = turn.state.conversation(id) else { return };
        let Self { clients, sessions, touched, counts, .. } = self;
        // Look up the recipient's name lazily. It is often not needed, because most members are connected to
        // other servers.
        let (mut to, mut pushed) = (None, 0);
        for member in conversation.members() {
            for conn in sessions.get(&member).into_iter().flatten() {
                let Some(client) = clients.get_mut(conn) else { continue };
                let is_congested = client.is_congested();
                let Some(session) = client.session_mut() else { continue };
                let is_own = message.sender == member && !is_with_itself(conversation.kind());
                if Some(*conn) == from || (is_own && !session.echo) || session.behind.contains_key(&id) {
                    continue;
                }
                // Skip messages from before the member joined. In a sharded chat, a shard may accept such
                // messages before it learns of the new member.
                if turn.state.is_view() && conversation.since(member) >= Some(message.sequence) {
                    continue;
                }
                if is_congested {
                    session.behind.insert(id, Sequence(message.sequence.0 - 1));
                    continue;
                }
                let Some(to) = to.get_or_insert_with(|| receiver(turn.state, conversation, message)) else {
                    return;
                };
                client.push(conversation.kind(), to, id, message, self.settings.quirks);
                touch(touched, *conn, client);
                pushed += 1;
            }
        }
        counts.pushed += pushed;
        self.flush_soon(turn.now);
    }

    /// Announces an advanced read mark to the user's other sessions and, unless the conversation is large, to
    /// its other members.
    fn notify_read(&mut self, turn: &mut Turn<'_>, user: UserId, upto: Place) {
        let Some(conversation) = turn.state.conversation(upto.conversation) else { return };
        let Some(name) = turn.state.user(user).map(|user| Arc::clone(&user.name)) else { return };
        let is_large = conversation.members().len() > READ_NOTIFIED_MAX;
        let notified = if is_large { [user].into() } else { conversation.members().collect() };
        self.notify(&notified, |session| session.notify_read(&name, upto));
        self.flush_soon(turn.now);
    }

    /// Queues a notification for all sessions of these users.
    pub(super) fn notify(
        &mut self,
        users: &BTreeSet<UserId>,
        mut notification: impl FnMut(&mut super::connection::Session),
    ) {
        let Self { clients, sessions, touched, .. } = self;
        for conn in users.iter().filter_map(|user| sessions.get(user)).flatten() {
            if let Some(client) = clients.get_mut(conn)
                && let Some(session) = client.session_mut()
                && session.has_extensions
            {
                notification(session);
                touch(touched, *conn, client);
            }
        }
    }

    /// Resumes backlog delivery and held requests after the client's send buffer has drained.
    pub(in crate::service) fn drained(&mut self, turn: &mut Turn<'_>, conn: Conn) {
        if let Some(client) = self.clients.get_mut(&conn) {
            client.sent_bytes = 0;
        }
        self.pump(turn, conn);
        self.process_held(turn, conn);
    }

    /// Sends a session its backlog, for as long as the client keeps up.
    pub(super) fn pump(&mut self, turn: &mut Turn<'_>, conn: Conn) {
        loop {
            let Some(client) = self.clients.get(&conn) else { return };
            let Some(session) = client.session() else { return };
            if session.is_scanning || client.is_congested() {
                return;
            }
            let next = session.behind.range(session.backlog_from..).next();
            let Some((conversation, &behind)) = next.or(session.behind.first_key_value()) else { return };
            if self.budget.defers(conn) {
                return;
            }
            let wanted = ReadRequest {
                from: Sequence(behind.0 + 1),
                messages_max: BACKLOG_READ_MAX,
                bytes_max: BACKLOG_READ_BYTES_MAX,
                ..ReadRequest::all(session.user, *conversation)
            };
            match self.begin_read(turn, &wanted) {
                Reading::Done(messages) => self.send_backlog(turn, conn, &wanted, &messages),
                Reading::Later(token, wanted) => {
                    if let Some(session) = self.clients.get_mut(&conn).and_then(Client::session_mut) {
                        session.is_scanning = true;
                        // In a sharded chat, a busy conversation may grow during each read and never catch
                        // up. Move on to the next conversation, so that the others are not starved.
                        if turn.state.is_view() {
                            session.backlog_from = ConversationId(wanted.conversation.0 + 1);
                        }
                    }
                    self.scans.insert(token, PendingScan::CatchUp { conn, behind, wanted });
                    return;
                }
            }
        }
    }

    /// Handles the result of a range scan.
    pub(in crate::service) fn on_rows(&mut self, turn: &mut Turn<'_>, found: &RangeRows) {
        self.on_read(turn, found.token, |state, wanted| state.finish_read(wanted, &found.rows));
    }

    /// Handles a completed read. `finish` produces its messages.
    pub(in crate::service) fn on_read(
        &mut self,
        turn: &mut Turn<'_>,
        token: u64,
        finish: impl FnOnce(&State, &ReadRequest) -> Messages,
    ) {
        match self.scans.remove(&token) {
            Some(PendingScan::CatchUp { conn, behind, wanted }) => {
                let Some(session) = self.clients.get_mut(&conn).and_then(Client::session_mut) else { return };
                session.is_scanning = false;
                // In the meantime another user may have logged in on this connection, or the client may have
                // requested all unread messages again.
                if session.user == wanted.reader && session.behind.get(&wanted.conversation) == Some(&behind)
                {
                    let messages = finish(turn.state, &wanted);
                    self.send_backlog(turn, conn, &wanted, &messages);
                }
                self.pump(turn, conn);
            }
            Some(PendingScan::History(query)) => {
                let messages = finish(turn.state, &query.wanted);
                if let Some(incomplete) = self.add_history(turn, query, messages) {
                    self.read_history(turn, incomplete);
                }
            }
            None => self.on_search_read(turn, token, finish),
        }
    }

    /// Sends messages of a session's backlog.
    fn send_backlog(&mut self, turn: &Turn<'_>, conn: Conn, wanted: &ReadRequest, read: &Messages) {
        self.budget.spend(turn.now, read.cost());
        let id = wanted.conversation;
        let Self { clients, touched, counts, .. } = self;
        let Some(client) = clients.get_mut(&conn) else { return };
        if let (Some(conversation), Identity::User(session)) = (turn.state.conversation(id), &client.identity)
        {
            let (user, echo) = (session.user, session.echo);
            for message in &read.messages {
                let is_own = message.sender == user && !is_with_itself(conversation.kind());
                if is_own && !echo {
                    continue;
                }
                if let Some(to) = receiver(turn.state, conversation, message) {
                    client.push(conversation.kind(), &to, id, message, self.settings.quirks);
                    counts.pushed += 1;
                }
            }
            touch(touched, conn, client);
        }
        let last = turn.state.conversation(id).map(Conversation::last);
        if let Some(session) = client.session_mut() {
            match read.next {
                Some(next) => session.behind.insert(id, Sequence(next.0 - 1)),
                // The read is complete, but newer messages have arrived since it started.
                None if last > Some(wanted.upto) => session.behind.insert(id, wanted.upto),
                None => session.behind.remove(&id),
            };
        }
        self.flush_soon(turn.now);
    }
}

fn is_with_itself(kind: &Kind) -> bool {
    matches!(kind, Kind::Direct(one, other) if one == other)
}

/// The limits of one backlog read.
const BACKLOG_READ_MAX: usize = 500;
const BACKLOG_READ_BYTES_MAX: usize = 128 * 1024;
/// In groups larger than this, members are not notified of each other's read marks.
const READ_NOTIFIED_MAX: usize = 64;
