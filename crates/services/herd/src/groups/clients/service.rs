//! Implements the IRC front end's [`Service`] trait for a Herd node, to answer the queries of IRC and web
//! clients.

use std::sync::Arc;

use ovid_agent::sorted::SortedSet;
use ovid_agent::{Conn, Secret};
use ovid_irc::{
    Admission, Channel, Delivery, Events, Member, Moment, Overview, Person, Progress, Request, Rules, Said,
    Service, Topic, WEB_CLIENTS_FROM,
};

use super::Chat;
use super::people::SERVICE;
use crate::groups::group::{Access, INVITATION_PREFIX};
use crate::groups::message::{GroupId, TEXT_BYTES_MAX};
use crate::groups::person::PersonId;
use crate::groups::policy::Role;

impl Chat<'_> {
    /// The channel name of a group, or `None` for a direct conversation.
    pub(super) fn channel_name(&self, id: GroupId) -> Option<Arc<str>> {
        let label = self.node.group(id)?.label();
        (!label.is_empty()).then(|| format!("#{label}").into())
    }

    /// The followed group with this channel name.
    pub(super) fn find_channel(&self, channel: &str) -> Option<GroupId> {
        channel.starts_with('#').then(|| self.node.find_group(channel).ok()).flatten()
    }

    fn info(&self, client: Conn, id: GroupId) -> Option<Channel> {
        let (name, group) = (self.channel_name(id)?, self.node.group(id)?);
        let policy = group.follower().policy();
        let topic = (!policy.topic().is_empty()).then(|| {
            let (by, at_ms) = policy.topic_setter().map_or_else(
                || (self.service().nick.clone(), 0),
                |(author, at_ms)| (self.person(author).nick.clone(), at_ms),
            );
            Topic { text: policy.topic().into(), by, at_ms }
        });
        let is_secret = group.follower().group().is_sealed();
        let modes = match group.follower().group().access() {
            Access::Open => "+n",
            Access::Founded => "+nt",
            Access::Private { .. } | Access::Direct { .. } => "+inst",
        };
        Some(Channel {
            name,
            topic,
            modes: vec![modes.to_owned()],
            created_ms: 0,
            members: usize::from(group.role(self.me()) != Role::Outsider)
                + self.state.present.get(&id).map_or(0, SortedSet::len),
            is_secret,
            joined: self.state.sessions.get(&client).is_some_and(|session| !session.hidden.contains(&id)),
        })
    }

    /// The local user, and then the others who are online.
    fn people_in(&self, id: GroupId) -> impl Iterator<Item = PersonId> {
        let present = self.state.present.get(&id).into_iter().flatten().copied();
        std::iter::once(self.me()).chain(present)
    }
}

impl Service for Chat<'_> {
    fn rules(&self) -> &Rules {
        &self.state.rules
    }

    fn find(&self, _: Conn, nick: &str) -> Option<Arc<Person>> {
        if nick.eq_ignore_ascii_case(SERVICE) {
            return Some(self.service());
        }
        let person = self.find_person(nick)?;
        let account = Some(person.to_string().into());
        Some(Arc::new(Person { account, ..Person::clone(&self.person(person)) }))
    }

    fn people(&self, _: Conn) -> Vec<Arc<Person>> {
        std::iter::once(self.me())
            .chain(self.state.people.keys().copied())
            .map(|person| self.person(person))
            .collect()
    }

    fn channel(&self, client: Conn, name: &str) -> Option<Channel> {
        self.info(client, self.find_channel(name)?)
    }

    fn members(&self, client: Conn, channel: &str) -> Vec<Member> {
        let id = self.find_channel(channel).filter(|id| !self.state.excluded.contains_key(id));
        let Some(id) = id else { return Vec::new() };
        let member =
            |person| Member { person: self.person(person), prefixes: self.prefixes(id, person).into() };
        // IRC's `NAMES` lists only online users, so only web clients get the offline members.
        let all = if client >= WEB_CLIENTS_FROM { self.node.members(id) } else { Vec::new() };
        let absent = all.iter().map(|member| member.person).filter(|person| !self.is_present(id, *person));
        // An IRC client expects its own name, even while the user waits to be admitted.
        let is_waiting = self.node.group(id).is_some_and(|group| group.role(self.me()) == Role::Outsider);
        let present = self.people_in(id).skip(usize::from(is_waiting && client >= WEB_CLIENTS_FROM));
        present.chain(absent).map(member).collect()
    }

    fn channels(&self, client: Conn) -> Vec<Channel> {
        let own = self.node.groups().filter(|(id, _)| !self.state.excluded.contains_key(id));
        let own = own.filter_map(|(id, _)| self.info(client, id));
        // This node does not know the members of groups that it does not follow.
        let others = self.state.listed.iter().filter(|name| self.node.find_group(name).is_err());
        let others = others.map(|name| Channel {
            name: format!("#{name}").into(),
            topic: None,
            modes: Vec::new(),
            created_ms: 0,
            members: 0,
            is_secret: false,
            joined: false,
        });
        own.chain(others).collect()
    }

    fn is_invitation(&self, word: &str) -> bool {
        word.starts_with(INVITATION_PREFIX)
    }

    fn looks_for_channels(&self) -> bool {
        true
    }

    fn channels_of(&self, _: Conn, person: &Person) -> Vec<(String, Arc<str>)> {
        let Some(person) = self.find_person(&person.nick) else { return Vec::new() };
        let groups = self
            .node
            .groups()
            .filter(|(id, _)| self.is_present(*id, person) && !self.state.excluded.contains_key(id));
        groups
            .filter_map(|(id, _)| Some((self.prefixes(id, person).to_owned(), self.channel_name(id)?)))
            .collect()
    }

    fn admission(&self) -> Admission {
        Admission {
            nick: Some(self.own().nick.clone()),
            password: self.state.password.is_some(),
            ..Admission::default()
        }
    }

    fn credential(&self, _: Conn) -> Option<Secret> {
        self.new_credential()
    }

    fn overview(&self, _: Conn) -> Overview {
        self.node_overview()
    }

    fn delivery(&self, _: Conn, message: &Said) -> Option<Delivery> {
        self.delivery_of(message)
    }

    fn text_bytes_max(&self) -> usize {
        TEXT_BYTES_MAX
    }

    fn unread(&self, _: Conn, target: &str) -> Option<u64> {
        Some(self.state.read_states.get(&self.find_target(target)?)?.unseen().count() as u64)
    }

    fn user_modes(&self, _: Conn) -> String {
        "i".to_owned()
    }

    fn read_upto(&self, _: Conn, target: &str) -> Option<u64> {
        let read_state = self.state.read_states.get(&self.find_target(target)?)?;
        let first_unseen = read_state.unseen().next().map(|place| place.time_ms.saturating_sub(1));
        first_unseen.or_else(|| read_state.last_seen().map(|place| place.time_ms))
    }

    fn request(&mut self, _: Moment, client: Conn, request: Request, events: &mut Events) -> Progress {
        self.execute(client, request, events)
    }

    fn left(&mut self, _: Moment, client: Conn, _: &str, _: &mut Events) {
        self.state.sessions.remove(&client);
    }
}
