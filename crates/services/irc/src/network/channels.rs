//! The channel commands of the in-memory IRC server: `JOIN`, `PART`, `TOPIC`, `KICK` and `INVITE`.

use std::sync::Arc;

use ovid_agent::Conn;
use ovid_agent::sorted::{SortedMap, SortedSet};

use super::messages::{History, Item};
use super::{CHANNELS_MAX, Channel, Network, Status};
use crate::service::{Event, Events, Moment, Person, Topic};
use crate::wire::{fold, matches_mask};

impl Network {
    pub(super) fn join(
        &mut self,
        at: Moment,
        client: Conn,
        name: &str,
        key: Option<&str>,
        events: &mut Events,
    ) {
        let Some(who) = self.person(client) else { return };
        let joined = self.channels.values().filter(|channel| channel.members.contains_key(&client)).count();
        if joined >= CHANNELS_MAX {
            return events.numeric(405, &[name], "You have joined too many channels");
        }
        let invited = self.users.get(&client).is_some_and(|user| user.invited.contains(&fold(name)));
        let channel = self.channels.entry(fold(name)).or_insert_with(|| Channel::new(name, at.unix_ms));
        if channel.members.contains_key(&client) {
            return;
        }
        if let Some((code, text)) = channel.join_error(&who, key, invited) {
            return events.numeric(code, &[name], text);
        }
        let status = Status { operator: channel.members.is_empty(), voice: false };
        channel.members.insert(client, status);
        let (members, channel) =
            (channel.members.keys().copied().collect::<Vec<_>>(), Arc::clone(&channel.name));
        if let Some(user) = self.users.get_mut(&client) {
            user.invited.remove(&fold(name));
        }
        let stamp = self.stamp(at);
        events.send(members, Event::Joined { who, channel, stamp });
    }

    /// The channel, if the client is a member. Otherwise replies with an error.
    fn own_channel(&mut self, client: Conn, name: &str, events: &mut Events) -> Option<&mut Channel> {
        match self.channels.get_mut(&fold(name)) {
            None => events.numeric(403, &[name], "No such channel"),
            Some(channel) if !channel.members.contains_key(&client) => {
                events.numeric(442, &[name], "You're not on that channel");
            }
            found => return found,
        }
        None
    }

    pub(super) fn part(
        &mut self,
        at: Moment,
        client: Conn,
        name: &str,
        why: Option<String>,
        events: &mut Events,
    ) {
        let Some(who) = self.person(client) else { return };
        let stamp = self.stamp(at);
        let Some(channel) = self.own_channel(client, name, events) else { return };
        let (members, channel) =
            (channel.members.keys().copied().collect::<Vec<_>>(), Arc::clone(&channel.name));
        events.send(members, Event::Parted { who, channel, why: why.map(Into::into), stamp });
        self.remove_member(name, client);
    }

    fn remove_member(&mut self, name: &str, client: Conn) {
        if let Some(channel) = self.channels.get_mut(&fold(name)) {
            channel.members.remove(&client);
            if channel.members.is_empty() {
                self.channels.remove(&fold(name));
            }
        }
    }

    /// The channel, if the client is one of its operators. Otherwise replies with an error.
    pub(super) fn channel_if_operator(
        &mut self,
        client: Conn,
        name: &str,
        events: &mut Events,
    ) -> Option<&mut Channel> {
        let channel = self.own_channel(client, name, events)?;
        if channel.members.get(&client).is_some_and(|status| status.operator) {
            return Some(channel);
        }
        events.numeric(482, &[name], "You're not channel operator");
        None
    }

    pub(super) fn set_topic(
        &mut self,
        at: Moment,
        client: Conn,
        name: &str,
        text: &str,
        events: &mut Events,
    ) {
        let Some(by) = self.person(client) else { return };
        let stamp = self.stamp(at);
        let Some(channel) = self.own_channel(client, name, events) else { return };
        let is_operator = channel.members.get(&client).is_some_and(|status| status.operator);
        if channel.flags.contains(&'t') && !is_operator {
            return events.numeric(482, &[name], "You're not channel operator");
        }
        let topic = Topic { text: text.into(), by: by.source().into(), at_ms: at.unix_ms };
        channel.topic = Some(topic).filter(|topic| !topic.text.is_empty());
        let event =
            Event::Topic { by, channel: Arc::clone(&channel.name), text: text.into(), stamp: stamp.clone() };
        channel.history.add(Item { stamp, event: event.clone() });
        events.send(channel.members.keys().copied().collect::<Vec<_>>(), event);
    }

    pub(super) fn kick(
        &mut self,
        client: Conn,
        name: &str,
        nick: &str,
        why: Option<String>,
        events: &mut Events,
    ) {
        let (Some(by), target) = (self.person(client), self.conn_of(nick)) else { return };
        let Some(channel) = self.channel_if_operator(client, name, events) else { return };
        let Some(target) = target.filter(|target| channel.members.contains_key(target)) else {
            return events.numeric(441, &[nick, name], "They aren't on that channel");
        };
        let (members, channel) =
            (channel.members.keys().copied().collect::<Vec<_>>(), Arc::clone(&channel.name));
        let nick = self.person(target).map_or_else(|| nick.into(), |person| Arc::clone(&person.nick));
        let why = why.map_or_else(|| Arc::clone(&by.nick), Into::into);
        events.send(members, Event::Kicked { by, nick, channel, why });
        self.remove_member(name, target);
    }

    pub(super) fn invite(&mut self, client: Conn, nick: &str, name: &str, events: &mut Events) {
        let (Some(by), target) = (self.person(client), self.conn_of(nick)) else { return };
        let Some(target) = target else { return events.numeric(401, &[nick], "No such nick") };
        let Some(channel) = self.own_channel(client, name, events) else { return };
        let is_operator = channel.members.get(&client).is_some_and(|status| status.operator);
        if channel.members.contains_key(&target) {
            return events.numeric(443, &[nick, name], "is already on channel");
        }
        if channel.flags.contains(&'i') && !is_operator {
            return events.numeric(482, &[name], "You're not channel operator");
        }
        let (mut notified, channel) =
            (channel.members.keys().copied().collect::<SortedSet<_>>(), Arc::clone(&channel.name));
        notified.remove(&client);
        notified.insert(target);
        let Some(user) = self.users.get_mut(&target) else { return };
        user.invited.insert(fold(name));
        if user.invited.len() > CHANNELS_MAX {
            user.invited.pop_first();
        }
        let (nick, away) = (Arc::clone(&user.person.nick), user.person.away.clone());
        events.reply(Event::Numeric {
            code: 341,
            about: vec![nick.to_string(), channel.to_string()],
            text: String::new(),
        });
        if let Some(why) = away {
            events.numeric(301, &[&nick], &why);
        }
        events.send(notified, Event::Invited { by, nick, channel });
    }
}

impl Channel {
    fn new(name: &str, created_ms: u64) -> Self {
        Self {
            name: name.into(),
            members: SortedMap::new(),
            topic: None,
            created_ms,
            flags: ['n', 't'].into(),
            key: None,
            limit: None,
            lists: SortedMap::new(),
            history: History::default(),
        }
    }

    /// The error numeric if the user may not join.
    fn join_error(&self, who: &Person, key: Option<&str>, invited: bool) -> Option<(u16, &'static str)> {
        if invited || self.members.is_empty() {
            return None;
        }
        if self.is_listed('b', who, None) && !self.is_listed('e', who, None) {
            return Some((474, "Cannot join channel (+b)"));
        }
        if self.flags.contains(&'i') && !self.is_listed('I', who, None) {
            return Some((473, "Cannot join channel (+i)"));
        }
        if self.key.as_deref().is_some_and(|wanted| key != Some(wanted)) {
            return Some((475, "Cannot join channel (+k)"));
        }
        let is_full = self.limit.is_some_and(|limit| self.members.len() >= limit);
        is_full.then_some((471, "Cannot join channel (+l)"))
    }

    /// Whether the user matches a mask of the list mode `list`, such as `b` for bans. A mask with the prefix
    /// `a:` matches an account. A mask with the prefix `m:` mutes the user, so it applies only when the user
    /// is sending a message (`speaks` is set).
    pub(super) fn is_listed(&self, list: char, who: &Person, speaks: Option<()>) -> bool {
        let source = who.source();
        let names = |mask: &str| match mask.split_once(':') {
            Some(("a", account)) => who.account.as_deref().is_some_and(|name| matches_mask(account, name)),
            _ => matches_mask(mask, &source),
        };
        self.lists.get(&list).into_iter().flatten().any(|(mask, ..)| match mask.strip_prefix("m:") {
            Some(mask) => speaks.is_some() && names(mask),
            None => names(mask),
        })
    }
}
