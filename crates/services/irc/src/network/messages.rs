//! Message delivery and history in the in-memory IRC server.

use std::collections::VecDeque;
use std::sync::Arc;

use ovid_agent::Conn;
use ovid_agent::sorted::SortedSet;

use super::{Channel, Network};
use crate::service::{Event, Events, HistoryRequest, Kind, Moment, Part, Person, Place, Said, Stamp, Tags};
use crate::wire::fold;

/// The most recent messages of a conversation.
#[derive(Debug, Default)]
pub(super) struct History(VecDeque<Item>);

#[derive(Clone, Debug)]
pub(super) struct Item {
    pub(super) stamp: Stamp,
    pub(super) event: Event,
}

/// The number of messages kept per conversation. They fit into one `CHATHISTORY` response. The number is
/// small to limit memory use, because a single client can fill the histories of many channels.
const HISTORY_MAX: usize = 100;
/// The maximum number of private conversations whose history is kept.
const PRIVATE_MAX: usize = 1000;

impl Network {
    pub(super) fn say(
        &mut self,
        at: Moment,
        client: Conn,
        to: &str,
        (kind, text, tags): (Kind, String, Tags),
        events: &mut Events,
    ) {
        let Some(from) = self.person(client) else { return };
        let stamp = self.stamp(at);
        let name = to.trim_start_matches(['@', '+']);
        let is_ctcp = text.starts_with('\u{1}') && !text.starts_with("\u{1}ACTION");
        let said = |to: Arc<str>| Arc::new(Said { from: Arc::clone(&from), to, kind, text, tags, stamp });
        if name.starts_with('#') {
            let Some(channel) = self.channels.get_mut(&fold(name)) else {
                return events.numeric(403, &[to], "No such channel");
            };
            if channel.is_mute(client, &from, is_ctcp) {
                return events.numeric(404, &[name], "Cannot send to channel");
            }
            let signs = &to[..to.len() - name.len()];
            let said = said(format!("{signs}{}", channel.name).into());
            if signs.is_empty() {
                channel
                    .history
                    .add(Item { stamp: said.stamp.clone(), event: Event::Said(Arc::clone(&said)) });
            }
            // `@#channel` reaches only operators, and `+#channel` also reaches voiced members.
            let reaches = |status: &super::Status| match signs.chars().next() {
                None => true,
                Some('@') => status.operator,
                Some(_) => status.operator || status.voice,
            };
            let others = channel.members.iter().filter(|(conn, status)| **conn != client && reaches(status));
            let others: Vec<Conn> = others.map(|(conn, _)| *conn).collect();
            events.reply(Event::Said(Arc::clone(&said)));
            return events.send(others, Event::Said(said));
        }
        let Some(target) = self.conn_of(to) else { return events.numeric(401, &[to], "No such nick") };
        let Some(other) = self.person(target) else { return };
        let said = said(Arc::clone(&other.nick));
        self.keep_private((client, target), &said);
        events.reply(Event::Said(Arc::clone(&said)));
        if let Some(why) = other.away.as_deref().filter(|_| said.kind == Kind::Message) {
            events.numeric(301, &[&other.nick], why);
        }
        events.send([target], Event::Said(said));
    }

    /// Identifies a user in a history: by account, or by connection if the user has no account.
    fn identity(&self, client: Conn) -> String {
        self.logged_in.get(&client).map_or_else(|| format!("={client}"), |account| fold(account))
    }

    fn keep_private(&mut self, (client, target): (Conn, Conn), said: &Arc<Said>) {
        let (one, other) = (self.identity(client), self.identity(target));
        let pair = if one < other { (one, other) } else { (other, one) };
        if self.private.len() >= PRIVATE_MAX && !self.private.contains_key(&pair) {
            self.private.pop_first();
        }
        let item = Item { stamp: said.stamp.clone(), event: Event::Said(Arc::clone(said)) };
        self.private.entry(pair).or_default().add(item);
    }

    /// The history of a channel that the client has joined, or of its private conversation with a user.
    pub(super) fn history(&self, client: Conn, target: &str) -> Option<&History> {
        if target.starts_with('#') {
            let channel = self.channels.get(&fold(target))?;
            return channel.members.contains_key(&client).then_some(&channel.history);
        }
        let other = match self.conn_of(target) {
            Some(other) => self.identity(other),
            None => fold(target),
        };
        let one = self.identity(client);
        let pair = if one < other { (one, other) } else { (other, one) };
        Some(self.private.get(&pair).unwrap_or(const { &History(VecDeque::new()) }))
    }

    pub(super) fn show_history(&self, client: Conn, wanted: &HistoryRequest, events: &mut Events) {
        let HistoryRequest { target, part, limit, events: with_events } = wanted;
        let Some(history) = self.history(client, target) else {
            let about = vec![subcommand(part).to_owned(), target.clone()];
            let text = "There is no such conversation, or you are not in it".to_owned();
            return events.reply(Event::Fail { command: "CHATHISTORY", code: "INVALID_TARGET", about, text });
        };
        let is_wanted = |item: &&Item| {
            *with_events || matches!(&item.event, Event::Said(said) if said.kind != Kind::Tags)
        };
        let items: Vec<&Item> = history.0.iter().filter(is_wanted).collect();
        let items = select(&items, part, *limit).iter().map(|item| item.event.clone()).collect();
        events.reply(Event::History { target: target.clone(), items });
    }

    pub(super) fn show_targets(
        &self,
        client: Conn,
        (after, before): (u64, u64),
        limit: usize,
        events: &mut Events,
    ) {
        let mut targets = Vec::new();
        for channel in self.channels.values().filter(|channel| channel.members.contains_key(&client)) {
            targets
                .extend(channel.history.0.back().map(|item| (item.stamp.time_ms, Arc::clone(&channel.name))));
        }
        let own = self.identity(client);
        for ((one, other), history) in &self.private {
            let Some(Item { stamp, event: Event::Said(said) }) = history.0.back() else { continue };
            if *one != own && *other != own {
                continue;
            }
            let is_own = self.person(client).is_some_and(|person| person.nick == said.from.nick);
            let name = if is_own { &said.to } else { &said.from.nick };
            targets.push((stamp.time_ms, Arc::clone(name)));
        }
        targets.retain(|(at, _)| after < *at && *at < before);
        targets.sort();
        targets.truncate(limit);
        events.reply(Event::Targets(targets.into_iter().map(|(at, name)| (name, at)).collect()));
    }

    pub(super) fn remove_message(
        &mut self,
        client: Conn,
        target: &str,
        id: String,
        why: Option<String>,
        events: &mut Events,
    ) {
        let mut fail = |code, about: &[&str], text: &str| {
            let about = about.iter().map(|word| (*word).to_owned()).collect();
            events.reply(Event::Fail { command: "REDACT", code, about, text: text.to_owned() });
        };
        let Some(by) = self.person(client) else { return };
        let Some(history) = self.history(client, target) else {
            return fail("INVALID_TARGET", &[target], "There is no such conversation, or you are not in it");
        };
        let found = history.0.iter().find(|item| item.stamp.id.as_deref() == Some(&id));
        let Some(Item { event: Event::Said(said), .. }) = found else {
            return fail("UNKNOWN_MSGID", &[target, &id], "There is no such message");
        };
        let channel = self.channels.get(&fold(target));
        let is_operator =
            channel.and_then(|channel| channel.members.get(&client)).is_some_and(|status| status.operator);
        let is_own = match (&said.from.account, &by.account) {
            (Some(one), Some(other)) => one == other,
            // Also compare when each user connected, since another user may have taken the nickname in the
            // meantime.
            _ => said.from.nick == by.nick && said.from.since_ms == by.since_ms,
        };
        if !is_own && !is_operator {
            return fail("REDACT_FORBIDDEN", &[target, &id], "You can remove only your own messages");
        }
        let notified: SortedSet<Conn> = match channel {
            Some(channel) => channel.members.keys().copied().collect(),
            None => [Some(client), self.conn_of(target)].into_iter().flatten().collect(),
        };
        let said = Arc::clone(said);
        for history in
            self.channels.values_mut().map(|channel| &mut channel.history).chain(self.private.values_mut())
        {
            history.0.retain(|item| item.stamp.id != said.stamp.id);
        }
        events.send(notified, Event::Redacted { by, target: Arc::clone(&said.to), id, why });
    }
}

impl Channel {
    /// Whether the channel's modes forbid this client to send the message.
    fn is_mute(&self, client: Conn, from: &Person, is_ctcp: bool) -> bool {
        let member = self.members.get(&client);
        let has_voice = member.is_some_and(|status| status.operator || status.voice);
        (member.is_none() && self.flags.contains(&'n'))
            || (!has_voice && self.flags.contains(&'m'))
            || (is_ctcp && self.flags.contains(&'C'))
            || (!has_voice && self.is_listed('b', from, Some(())) && !self.is_listed('e', from, Some(())))
    }
}

impl History {
    /// Counts the messages after `upto_ms` that were not sent by the user with the nickname `own`.
    pub(super) fn after(&self, upto_ms: u64, own: &str) -> u64 {
        let is_new = |item: &&Item| {
            item.stamp.time_ms > upto_ms
                && matches!(&item.event, Event::Said(said) if said.kind != Kind::Tags && &*said.from.nick != own)
        };
        self.0.iter().filter(is_new).count() as u64
    }

    pub(super) fn add(&mut self, item: Item) {
        if self.0.len() >= HISTORY_MAX {
            self.0.pop_front();
        }
        self.0.push_back(item);
    }
}

fn subcommand(part: &Part) -> &'static str {
    match part {
        Part::Latest(_) => "LATEST",
        Part::Before(_) => "BEFORE",
        Part::After(_) => "AFTER",
        Part::Around(_) => "AROUND",
        Part::Between(..) => "BETWEEN",
    }
}

/// Selects the requested part of a history.
fn select<'a, 'i>(items: &'a [&'i Item], part: &Part, limit: usize) -> &'a [&'i Item] {
    // `first` finds the first item at or after the referenced message or time, and `behind` finds the first
    // item after it.
    let first = |place: &Place| match place {
        Place::Id(id) => {
            items.iter().position(|item| item.stamp.id.as_deref() == Some(id)).unwrap_or(items.len())
        }
        Place::Time(at) => items.partition_point(|item| item.stamp.time_ms < *at),
    };
    let behind = |place: &Place| match place {
        Place::Id(_) => (first(place) + 1).min(items.len()),
        Place::Time(at) => items.partition_point(|item| item.stamp.time_ms <= *at),
    };
    let last_of = |start: usize, end: usize| &items[end.saturating_sub(limit).max(start).min(end)..end];
    let first_of = |start: usize, end: usize| &items[start..(start + limit).min(end).max(start)];
    match part {
        Part::Latest(None) => last_of(0, items.len()),
        Part::Latest(Some(place)) => last_of(behind(place), items.len()),
        Part::Before(place) => last_of(0, first(place)),
        Part::After(place) => first_of(behind(place), items.len()),
        Part::Around(place) => {
            let start = first(place).saturating_sub(limit / 2);
            first_of(start, items.len())
        }
        Part::Between(one, other) if first(one) <= first(other) => {
            first_of(behind(one), first(other).max(behind(one)))
        }
        Part::Between(one, other) => last_of(behind(other), first(one).max(behind(other))),
    }
}
