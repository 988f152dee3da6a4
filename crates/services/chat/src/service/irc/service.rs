//! Answers the queries of IRC and web clients from the chat's state. A client sees only what its user is
//! allowed to see.

use std::net::SocketAddr;
use std::sync::Arc;

use ovid_agent::{Conn, Secret};
use ovid_irc::{
    Accounts, Admission, Channel, Events, ExportPart, Member, Moment, Overview, Person, Progress,
    Registration, Request, Rules, Service,
};

use super::super::{Conversation, ConversationId, Kind, Registration as Mode, UserId};
use super::Chat;
use super::former::FORMER_MARK;
use super::names::{self, Names};
use super::session::Session;

/// The maximum number of users that a user search considers.
const PEOPLE_MAX: usize = 2000;

impl Chat<'_, '_> {
    pub(super) fn user(&self, client: Conn) -> Option<UserId> {
        Some(self.sessions.get(&client)?.user.as_ref()?.0)
    }

    /// A user of this cluster, as seen by the client's user.
    pub(super) fn person(&self, client: Conn, user: UserId) -> Option<Arc<Person>> {
        let own = self.user(client);
        self.seen(
            client,
            user,
            own.is_some_and(|own| own == user || self.turn.state.share_conversation(own, user)),
        )
    }

    /// Like [`Self::person`]. `is_known` says whether `user` is the client's user or shares a conversation
    /// with that user.
    fn seen(&self, client: Conn, user: UserId, is_known: bool) -> Option<Arc<Person>> {
        let own = self.user(client);
        let name = Arc::clone(&self.turn.state.user(user)?.name);
        let is_online = own == Some(user) || (is_known && self.front.is_online(user));
        let away = (is_known && !is_online).then(|| Arc::from("offline: messages will be delivered later"));
        Some(Arc::new(Person { away, is_online, ..self.named(client, &name, None) }))
    }

    /// Builds a `Person` from a name alone.
    pub(super) fn named(&self, client: Conn, name: &str, cluster: Option<&str>) -> Person {
        let nick: Arc<str> = Names::of(client).nick_of(name, cluster).into();
        Person {
            username: Arc::clone(&nick),
            nick,
            host: cluster.map_or_else(|| Arc::clone(&self.rules.network), |tag| names::short_tag(tag).into()),
            realname: name.into(),
            account: cluster.is_none().then(|| name.into()),
            away: None,
            is_bot: false,
            is_online: false,
            since_ms: 0,
            active_ms: 0,
        }
    }

    /// The group for a channel name, if the client's user is a member.
    pub(super) fn own_group(&self, client: Conn, channel: &str) -> Option<(ConversationId, &Conversation)> {
        let (state, user) = (self.turn.state, self.user(client)?);
        let found = Names::of(client).find_group(state, channel).or_else(|| {
            let is_match = |name: String| name.eq_ignore_ascii_case(channel);
            self.candidates(user, channel).find(|id| self.channel_name(client, *id).is_some_and(is_match))
        })?;
        let conversation = state.conversation(found)?;
        conversation.is_member(user).then_some((found, conversation))
    }

    /// The conversation for a nickname or a channel name.
    pub(super) fn find_conversation(&self, client: Conn, target: &str) -> Option<ConversationId> {
        if target.starts_with('#') {
            return self.own_group(client, target).map(|(id, _)| id);
        }
        let (state, user) = (self.turn.state, self.user(client)?);
        let other = Names::of(client).find_user(state, target);
        let direct = match other {
            Some(other) => state.direct(user, other),
            None => self.latest_former(client, target),
        };
        direct.or_else(|| {
            let is_match = |name: String| name.eq_ignore_ascii_case(target);
            self.candidates(user, target).find(|id| self.place_name(client, *id).is_some_and(is_match))
        })
    }

    /// The conversations of `user`, after the one that `target` names if it is a deleted or remote partner.
    fn candidates(&self, user: UserId, target: &str) -> impl Iterator<Item = ConversationId> {
        let state = self.turn.state;
        let former = target.rsplit_once(FORMER_MARK).and_then(|(_, id)| id.parse().ok()).map(ConversationId);
        let remote = target.trim_start_matches('#').split_once('@');
        let remote = remote.and_then(|(name, tag)| state.foreign(user, tag, name, target.starts_with('#')));
        let named = former.or(remote).filter(|id| state.mark(user, *id).is_some());
        named.into_iter().chain(state.conversations_of(user))
    }

    /// The IRC target of a conversation: its channel name, or the other user's nickname.
    pub(super) fn place_name(&self, client: Conn, id: ConversationId) -> Option<String> {
        let state = self.turn.state;
        self.channel_name(client, id).or_else(|| match state.conversation(id)?.kind() {
            Kind::Foreign { cluster, name, .. } => Some(Names::of(client).nick_of(name, Some(cluster))),
            Kind::Former { .. } => self.former_nick(client, id),
            _ => Some(Names::of(client).nick_of(&state.name_of(id, self.user(client)?)?, None)),
        })
    }

    /// The channel of a conversation, if it is a group.
    pub(super) fn channel_name(&self, client: Conn, id: ConversationId) -> Option<String> {
        let names = Names::of(client);
        match self.turn.state.conversation(id)?.kind() {
            Kind::Group { name, .. } => Some(names.channel_of(name, None)),
            Kind::Foreign { cluster, name, is_group: true, .. } => {
                Some(names.channel_of(name, Some(cluster)))
            }
            _ => None,
        }
    }

    /// The groups of the client's user.
    pub(super) fn own_groups(&self, client: Conn) -> Vec<(ConversationId, Arc<str>)> {
        let conversations =
            self.user(client).into_iter().flat_map(|user| self.turn.state.conversations_of(user));
        conversations.filter_map(|id| Some((id, self.channel_name(client, id)?.into()))).collect()
    }

    fn info(&self, client: Conn, (id, conversation): (ConversationId, &Conversation)) -> Option<Channel> {
        Some(Channel {
            name: self.channel_name(client, id)?.into(),
            topic: None,
            modes: vec!["+ins".to_owned()],
            created_ms: 0,
            members: conversation.members().len(),
            is_secret: true,
            joined: !self.sessions.get(&client)?.hidden.contains(&id),
        })
    }
}

impl Service for Chat<'_, '_> {
    fn rules(&self) -> &Rules {
        self.rules
    }

    fn find(&self, client: Conn, nick: &str) -> Option<Arc<Person>> {
        let names = Names::of(client);
        if let (name, Some(cluster)) = names.split(nick) {
            return Some(Arc::new(self.named(client, &names.name_of(name), Some(cluster))));
        }
        self.person(client, names.find_user(self.turn.state, nick)?)
    }

    fn people(&self, client: Conn) -> Vec<Arc<Person>> {
        let own = self.user(client);
        let known = own.map_or_default(|user| self.turn.state.acquaintances(user));
        known.into_iter().take(PEOPLE_MAX).filter_map(|user| self.seen(client, user, true)).collect()
    }

    fn channel(&self, client: Conn, name: &str) -> Option<Channel> {
        self.info(client, self.own_group(client, name)?)
    }

    fn members(&self, client: Conn, channel: &str) -> Vec<Member> {
        let Some((_, conversation)) = self.own_group(client, channel) else { return Vec::new() };
        let maker = match conversation.kind() {
            Kind::Group { maker, .. } => Some(*maker),
            _ => None,
        };
        let members = conversation.members().filter_map(|user| {
            let prefixes = if maker == Some(user) { "@".to_owned() } else { String::new() };
            Some(Member { person: self.seen(client, user, true)?, prefixes })
        });
        members.collect()
    }

    fn channels(&self, client: Conn) -> Vec<Channel> {
        let groups = self.own_groups(client).into_iter();
        groups.filter_map(|(id, _)| self.info(client, (id, self.turn.state.conversation(id)?))).collect()
    }

    fn channels_of(&self, client: Conn, person: &Person) -> Vec<(String, Arc<str>)> {
        let Some(user) = Names::of(client).find_user(self.turn.state, &person.nick) else {
            return Vec::new();
        };
        let shared = self.own_groups(client).into_iter().filter_map(|(id, name)| {
            let conversation = self.turn.state.conversation(id).filter(|it| it.is_member(user))?;
            let is_maker = matches!(conversation.kind(), Kind::Group { maker, .. } if *maker == user);
            Some((if is_maker { "@".to_owned() } else { String::new() }, name))
        });
        shared.collect()
    }

    fn user_modes(&self, _: Conn) -> String {
        "i".to_owned()
    }

    fn has_index(&self) -> bool {
        true
    }

    fn search_cursor(&self, client: Conn) -> Option<String> {
        self.sessions.get(&client)?.search_cursor.clone()
    }

    fn take_export(&mut self, client: Conn) -> Option<ExportPart> {
        Some(self.sessions.get_mut(&client)?.export.as_mut()?.take_part())
    }

    fn admission(&self) -> Admission {
        Admission { accounts: Accounts::Required, ..Admission::default() }
    }

    fn registration(&self) -> Registration {
        match self.front.registration(self.turn.state) {
            Mode::Open => Registration::Open,
            Mode::Invitation => Registration::Invitation,
            Mode::Closed => Registration::Closed,
        }
    }

    fn credential(&self, client: Conn) -> Option<Secret> {
        self.credential_of(client)
    }

    fn overview(&self, client: Conn) -> Overview {
        self.overview_of(client)
    }

    fn invitations(&self, client: Conn) -> Vec<Arc<str>> {
        self.overview_of(client).invitations.into_iter().map(|(channel, _)| channel).collect()
    }

    fn unread(&self, client: Conn, target: &str) -> Option<u64> {
        let (state, user) = (self.turn.state, self.user(client)?);
        let id = self.find_conversation(client, target)?;
        Some(state.conversation(id)?.last().0.saturating_sub(state.mark(user, id)?.0))
    }

    fn opened(&mut self, _: Moment, client: Conn, peer: SocketAddr) -> Result<(), String> {
        self.front.open_internal(self.turn, client, peer)?;
        self.sessions.insert(client, Session::default());
        Ok(())
    }

    fn request(&mut self, _: Moment, client: Conn, request: Request, events: &mut Events) -> Progress {
        self.carry_out(client, request, None, events)
    }

    fn post(&mut self, _: Moment, client: Conn, say: Request, key: &str, events: &mut Events) -> Progress {
        self.carry_out(client, say, Some(key), events)
    }

    fn left(&mut self, _: Moment, client: Conn, _: &str, _: &mut Events) {
        self.sessions.remove(&client);
        self.front.client_left(self.turn, client);
    }
}
