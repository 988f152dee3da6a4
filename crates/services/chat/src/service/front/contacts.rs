//! Presence notifications, group membership notifications, and the list of a user's conversations. A user's
//! *acquaintances* are the users who share a conversation with them.

use std::collections::BTreeSet;
use std::sync::Arc;

use ovid_agent::time::Time;
use ovid_agent::{Conn, Outbox, Peer};

use super::presence::Affected;
use super::{Front, Readiness, Turn, wire};
use crate::proto::{
    self, Conversations, ErrorCode, Presence, Route, WhoRequest, conversations, message, presence, route,
};
use crate::service::state::ACQUAINTANCES_MAX;
use crate::service::{Conversation, ConversationId, Kind, MessengerMessage, Sequence, State, UserId};

impl Front {
    /// Answers a request for presence, for the user's conversations, or for both.
    pub(super) fn directory_request(&mut self, turn: &mut Turn<'_>, conn: Conn, request: &Route) {
        let Some(user) = self.session(conn).map(|session| session.user) else { return };
        let presence = request.who.as_ref().map(|who| self.presence(turn, user, who));
        let conversations = request.conversations_request.map(|_| conversations(turn.state, user));
        let entries = conversations.iter().flat_map(|all| &all.entries);
        self.budget.spend(turn.now, entries.map(|entry| entry.members.len()).sum());
        let payload =
            conversations.as_ref().and_then(|_| profile(turn.state, user)).map(route::Payload::User);
        let answer = if presence.is_none() && conversations.is_none() {
            wire::failed(request.id, ErrorCode::Invalid, "the request is empty")
        } else {
            Route {
                id: request.id,
                path: route::Path::Response.into(),
                payload,
                presence,
                conversations,
                ..Route::default()
            }
        };
        self.answer(turn.now, conn, &answer);
    }

    /// Tells the acquaintances of each of `users` whether that user is online.
    pub(super) fn notify_presence_of(&mut self, now: Time, state: &State, users: Affected) {
        for user in users {
            if self.sessions.is_empty() || self.presence_budget.defers(user) {
                continue;
            }
            let Some(name) = state.user(user).map(|user| Arc::clone(&user.name)) else { continue };
            let online = self.is_online(user);
            let (acquaintances, cost) = state.acquaintances_with_cost(user);
            self.presence_budget.spend(now, cost);
            self.notify(&acquaintances, |session| session.notify_presence(&name, online));
        }
        self.flush_soon(now);
    }

    /// Tells each of the two users of a new direct conversation whether the other is online. They may not
    /// have been acquaintances before, in which case they have not been sent each other's presence.
    pub(super) fn introduce(&mut self, turn: &Turn<'_>, id: ConversationId) {
        let Some(Kind::Direct(one, other)) = turn.state.conversation(id).map(Conversation::kind) else {
            return;
        };
        for (user, of) in [(*one, *other), (*other, *one)] {
            let Some(known) = turn.state.user(of).filter(|_| user != of) else { continue };
            let online = self.is_online(of);
            self.notify(&[user].into(), |session| session.notify_presence(&known.name, online));
        }
        self.flush_soon(turn.now);
    }

    /// Announces a new group member to the members connected to this server, and tells the new member which
    /// members are online. The cost depends only on the group's members, not on their acquaintances.
    pub(super) fn joined(&mut self, turn: &Turn<'_>, group: ConversationId, user: UserId) {
        let Some((name, joined)) = names(turn.state, group, user) else { return };
        let online = self.is_online(user);
        let mut here = self.connected_members(turn.state, group);
        here.insert(user);
        self.notify(&here, |session| {
            session.notify_member(&name, &joined, true);
            if session.user != user {
                session.notify_presence(&joined, online);
            }
        });
        if self.sessions.contains_key(&user)
            && let Some(conversation) = turn.state.conversation(group)
        {
            let others = conversation.members().filter(|other| *other != user).take(ACQUAINTANCES_MAX);
            let others =
                others.filter_map(|other| Some((&turn.state.user(other)?.name, self.is_online(other))));
            let others: Vec<_> = others.collect();
            self.notify(&[user].into(), |session| {
                for (name, online) in &others {
                    session.notify_presence(name, *online);
                }
            });
        }
        self.flush_soon(turn.now);
    }

    /// Announces that a member has left a group, possibly because their account was deleted. A deleted user's
    /// acquaintances are told separately that the user is offline.
    pub(super) fn left(&mut self, turn: &Turn<'_>, group: ConversationId, user: UserId) {
        let Some((name, left)) = names(turn.state, group, user) else { return };
        let mut notified = self.connected_members(turn.state, group);
        notified.insert(user);
        self.notify(&notified, |session| session.notify_member(&name, &left, false));
        self.flush_soon(turn.now);
    }

    /// The members of a group who are connected to this server, up to [`ACQUAINTANCES_MAX`].
    fn connected_members(&self, state: &State, group: ConversationId) -> BTreeSet<UserId> {
        let Some(conversation) = state.conversation(group) else { return BTreeSet::new() };
        if self.sessions.len() < conversation.members().len() {
            let here = self.sessions.keys().copied().filter(|user| conversation.is_member(*user));
            here.take(ACQUAINTANCES_MAX).collect()
        } else {
            let here = conversation.members().filter(|user| self.sessions.contains_key(user));
            here.take(ACQUAINTANCES_MAX).collect()
        }
    }

    pub(in crate::service) fn is_online(&self, user: UserId) -> bool {
        self.sessions.contains_key(&user) || self.other_servers.is_online(user)
    }

    /// The presence of all acquaintances of `user`, or only of those named in the request.
    fn presence(&mut self, turn: &Turn<'_>, user: UserId, who: &WhoRequest) -> Presence {
        let state = turn.state;
        let named: BTreeSet<UserId> =
            who.users.iter().take(ACQUAINTANCES_MAX).filter_map(|name| state.find_user(name)).collect();
        let (known, cost) = state.acquaintances_with_cost(user);
        self.budget.spend(turn.now, cost);
        let known = known.into_iter().filter(|other| who.users.is_empty() || named.contains(other));
        let entries = known.filter_map(|other| {
            let user = state.user(other)?.name.to_string();
            Some(presence::Entry { user, online: self.is_online(other) })
        });
        Presence { entries: entries.collect() }
    }
}

/// Communication with the other servers of this cluster.
impl Front {
    /// Builds the announcement of this server's address, sessions and online users. Unless `answer` is set,
    /// the recipient responds with its own announcement.
    pub(super) fn announcement(&self, answer: bool) -> MessengerMessage {
        MessengerMessage::Here {
            clients: if self.readiness == Readiness::UpToDate {
                self.advertise.clone()
            } else {
                String::new()
            },
            sessions: self.session_count,
            online: self.sessions.keys().map(|user| user.0).collect(),
            answer,
        }
    }

    pub(in crate::service) fn link_up(&mut self, peer: Peer, out: &mut Outbox<MessengerMessage>) {
        self.other_servers.link_up(peer, self.announcement(false), out);
    }

    /// Treats the users of a disconnected server as offline.
    pub(in crate::service) fn link_down(&mut self, turn: &mut Turn<'_>, peer: Peer) {
        let affected = self.other_servers.link_down(peer);
        self.notify_presence_of(turn.now, turn.state, affected);
    }

    /// Handles a message from another server of this cluster.
    pub(in crate::service) fn on_server_message(
        &mut self,
        turn: &mut Turn<'_>,
        peer: Peer,
        message: MessengerMessage,
    ) {
        if let MessengerMessage::Here { answer: false, .. } = message {
            turn.out.send(peer, self.announcement(true));
        }
        let affected = self.other_servers.on_message(peer, message);
        self.notify_presence_of(turn.now, turn.state, affected);
    }
}

/// A user's profile, without the password.
fn profile(state: &State, user: UserId) -> Option<proto::User> {
    let user = state.user(user)?;
    Some(proto::User {
        uname: user.name.to_string(),
        email: user.email.clone(),
        action: proto::user::Action::Access.into(),
        ..proto::User::default()
    })
}

fn conversations(state: &State, user: UserId) -> Conversations {
    let mut names = 0;
    let entries = state.conversations_of(user).filter_map(|id| {
        let conversation = state.conversation(id)?;
        let is_group =
            matches!(conversation.kind(), Kind::Group { .. } | Kind::Foreign { is_group: true, .. });
        let mut members = Vec::new();
        if let Kind::Group { maker, .. } = conversation.kind()
            && names < NAMES_MAX
        {
            let others = conversation.members().filter(|member| member != maker);
            let all = std::iter::once(*maker).chain(others);
            members = all.filter_map(|user| Some(state.user(user)?.name.to_string())).collect();
            names += members.len();
        }
        let cluster = match conversation.kind() {
            Kind::Foreign { cluster, .. } => Some(cluster.to_string()),
            _ => None,
        };
        let kind = if is_group { message::Type::Group } else { message::Type::Single };
        Some(conversations::Entry {
            conversation: id.0,
            name: state.name_of(id, user)?.to_string(),
            r#type: kind.into(),
            members,
            last: conversation.last().0,
            read: state.mark(user, id).map_or(0, |Sequence(mark)| mark),
            cluster,
        })
    });
    Conversations { entries: entries.collect() }
}

/// The names of a group and of a current or former member.
fn names(state: &State, group: ConversationId, user: UserId) -> Option<(Arc<str>, Arc<str>)> {
    let Kind::Group { name, .. } = state.conversation(group)?.kind() else { return None };
    Some((Arc::clone(name), Arc::clone(&state.user(user)?.name)))
}

/// Once a conversation list has this many member names, further groups are listed without their members.
const NAMES_MAX: usize = 20_000;
