//! An in-memory IRC network with a single server. Nicknames are first come, first served. A channel exists
//! while it has members, and its first member is its operator.

mod accounts;
mod channels;
mod messages;
mod modes;

use std::collections::VecDeque;
use std::sync::Arc;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::{Conn, PasswordCost, Secret, Work};

use self::accounts::{Account, Check};
use self::messages::History;
use super::request::Request;
use super::service::{
    Accounts, Admission, Channel as ChannelInfo, Entry, Event, Events, Member, Moment, Person, Progress,
    Rules, Service, Stamp, Topic,
};
use crate::wire::{fold, matches_mask};

/// The server's state.
#[derive(Debug)]
pub(super) struct Network {
    rules: Rules,
    /// The server password, which clients must send with `PASS`.
    password: Option<Secret>,
    cost: PasswordCost,
    rng: Rng,
    users: SortedMap<Conn, User>,
    nicks: SortedMap<String, Conn>,
    channels: SortedMap<String, Channel>,
    accounts: SortedMap<String, Account>,
    /// The account of each logged-in connection.
    logged_in: SortedMap<Conn, Arc<str>>,
    /// The pending password hashing and verification jobs, keyed by the token of their background
    /// computation.
    checks: SortedMap<u64, Check>,
    tokens: u64,
    works: Vec<(u64, Work)>,
    /// The private message history of each pair of users. A user is identified by account, or by connection
    /// if they have no account.
    private: SortedMap<(String, String), History>,
    /// The users who have disconnected, most recent first, for `WHOWAS`.
    former: VecDeque<Arc<Person>>,
    /// A random prefix that keeps message ids unique across restarts.
    life: u64,
    ids: u64,
}

#[derive(Debug)]
struct User {
    person: Arc<Person>,
    is_invisible: bool,
    /// The channels to which the user is invited.
    invited: SortedSet<String>,
    /// How far the user has read each conversation. Used only if the user has no account.
    read: SortedMap<String, u64>,
}

#[derive(Debug)]
struct Channel {
    name: Arc<str>,
    members: SortedMap<Conn, Status>,
    topic: Option<Topic>,
    created_ms: u64,
    /// The modes that take no parameter.
    flags: SortedSet<char>,
    key: Option<String>,
    limit: Option<usize>,
    /// The masks of the list modes `b` (bans), `e` (ban exceptions) and `I` (invite exceptions), each with
    /// who set it and when.
    lists: SortedMap<char, Vec<(String, Arc<str>, u64)>>,
    history: History,
}

/// A member's channel privileges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Status {
    operator: bool,
    voice: bool,
}

impl Status {
    fn prefixes(self) -> String {
        [('@', self.operator), ('+', self.voice)]
            .iter()
            .filter(|(_, has)| *has)
            .map(|(sign, _)| *sign)
            .collect()
    }
}

const FORMER_MAX: usize = 1000;
const CHANNELS_MAX: usize = 100;
/// The maximum length of a message from a web client. A long message reaches IRC clients as several lines.
const TEXT_BYTES_MAX: usize = 4000;

impl Network {
    pub(super) fn new(rules: Rules, password: Option<Secret>, cost: PasswordCost, mut rng: Rng) -> Self {
        Self {
            rules,
            password,
            cost,
            life: rng.number(),
            rng,
            users: SortedMap::new(),
            nicks: SortedMap::new(),
            channels: SortedMap::new(),
            accounts: SortedMap::new(),
            logged_in: SortedMap::new(),
            checks: SortedMap::new(),
            tokens: 0,
            works: Vec::new(),
            private: SortedMap::new(),
            former: VecDeque::new(),
            ids: 0,
        }
    }

    pub(super) fn users(&self) -> usize {
        self.users.len()
    }

    fn stamp(&mut self, at: Moment) -> Stamp {
        self.ids += 1;
        Stamp { id: Some(format!("{:x}-{}", self.life, self.ids).into()), time_ms: at.unix_ms }
    }

    fn person(&self, client: Conn) -> Option<Arc<Person>> {
        self.users.get(&client).map(|user| Arc::clone(&user.person))
    }

    fn conn_of(&self, nick: &str) -> Option<Conn> {
        self.nicks.get(&fold(nick)).copied()
    }

    /// The clients that share a channel with `client`, including `client` itself.
    fn neighbours(&self, client: Conn) -> SortedSet<Conn> {
        let channels = self.channels.values().filter(|channel| channel.members.contains_key(&client));
        let mut all: SortedSet<Conn> = channels.flat_map(|channel| channel.members.keys().copied()).collect();
        all.insert(client);
        all
    }

    /// Updates a user and returns the new state.
    fn change(&mut self, client: Conn, change: impl FnOnce(&mut Person)) -> Option<Arc<Person>> {
        let user = self.users.get_mut(&client)?;
        change(Arc::make_mut(&mut user.person));
        Some(Arc::clone(&user.person))
    }

    fn enter(&mut self, at: Moment, client: Conn, entry: Entry, events: &mut Events) {
        let Entry { nick, username, realname, host, password } = entry;
        if self.password.is_some() && self.password != password {
            return events.reply(Event::Rejected("The password is wrong".to_owned()));
        }
        if self.conn_of(&nick).is_some() {
            return events.numeric(433, &[&nick], "Nickname is already in use");
        }
        let person = Arc::new(Person {
            nick: nick.as_str().into(),
            username: username.into(),
            host: host.into(),
            realname: realname.into(),
            account: self.logged_in.get(&client).cloned(),
            away: None,
            is_bot: false,
            is_online: true,
            since_ms: at.unix_ms,
            active_ms: at.unix_ms,
        });
        self.nicks.insert(fold(&nick), client);
        let user = User {
            person: Arc::clone(&person),
            is_invisible: false,
            invited: SortedSet::new(),
            read: SortedMap::new(),
        };
        self.users.insert(client, user);
        events.reply(Event::Entered(Arc::clone(&person)));
        events.send(self.users.keys().copied(), Event::Presence { who: person, online: true });
    }

    fn nick(&mut self, client: Conn, nick: &str, events: &mut Events) {
        let Some(who) = self.person(client) else { return };
        if self.conn_of(nick).is_some_and(|other| other != client) {
            return events.numeric(433, &[nick], "Nickname is already in use");
        }
        self.nicks.remove(&fold(&who.nick));
        self.nicks.insert(fold(nick), client);
        let Some(now) = self.change(client, |person| person.nick = nick.into()) else { return };
        events.send(self.neighbours(client), Event::Nick { who: Arc::clone(&who), nick: nick.into() });
        if fold(&who.nick) != fold(nick) {
            events.send(self.users.keys().copied(), Event::Presence { who, online: false });
            events.send(self.users.keys().copied(), Event::Presence { who: now, online: true });
        }
    }

    fn away(&mut self, client: Conn, why: Option<String>, events: &mut Events) {
        let is_away = why.is_some();
        let Some(who) = self.change(client, |person| person.away = why.map(Into::into)) else { return };
        if is_away {
            events.numeric(306, &[], "You have been marked as being away");
        } else {
            events.numeric(305, &[], "You are no longer marked as being away");
        }
        let mut others = self.neighbours(client);
        others.remove(&client);
        events.send(others, Event::Away(who));
    }

    /// The channel, unless it is secret and the client is not a member.
    fn visible(&self, client: Conn, name: &str) -> Option<&Channel> {
        let is_visible = |channel: &&Channel| !channel.is_hidden() || channel.members.contains_key(&client);
        self.channels.get(&fold(name)).filter(is_visible)
    }
}

impl Channel {
    fn is_hidden(&self) -> bool {
        self.flags.contains(&'s')
    }

    fn info(&self, client: Conn) -> ChannelInfo {
        let joined = self.members.contains_key(&client);
        let mut letters: String = std::iter::once('+').chain(self.flags.iter().copied()).collect();
        let mut values = Vec::new();
        if let Some(key) = &self.key {
            letters.push('k');
            values.push(if joined { key.clone() } else { "*".to_owned() });
        }
        if let Some(limit) = self.limit {
            letters.push('l');
            values.push(limit.to_string());
        }
        ChannelInfo {
            name: Arc::clone(&self.name),
            topic: self.topic.clone(),
            modes: std::iter::once(letters).chain(values).collect(),
            created_ms: self.created_ms,
            members: self.members.len(),
            is_secret: self.is_hidden(),
            joined,
        }
    }
}

impl Service for Network {
    fn rules(&self) -> &Rules {
        &self.rules
    }

    fn find(&self, _: Conn, nick: &str) -> Option<Arc<Person>> {
        self.person(self.conn_of(nick)?)
    }

    fn people(&self, client: Conn) -> Vec<Arc<Person>> {
        let near = self.neighbours(client);
        let seen = self.users.iter().filter(|(conn, user)| !user.is_invisible || near.contains(conn));
        seen.map(|(_, user)| Arc::clone(&user.person)).collect()
    }

    fn channel(&self, client: Conn, name: &str) -> Option<ChannelInfo> {
        // A secret channel can be queried by name, since an attempt to join would reveal it anyway.
        self.channels.get(&fold(name)).map(|channel| channel.info(client))
    }

    fn members(&self, client: Conn, channel: &str) -> Vec<Member> {
        let Some(channel) = self.visible(client, channel) else { return Vec::new() };
        let members = channel.members.iter().filter_map(|(conn, status)| {
            Some(Member { person: self.person(*conn)?, prefixes: status.prefixes() })
        });
        members.collect()
    }

    fn channels(&self, client: Conn) -> Vec<ChannelInfo> {
        let visible = self.channels.keys().filter_map(|name| self.visible(client, name));
        visible.map(|channel| channel.info(client)).collect()
    }

    fn channels_of(&self, client: Conn, person: &Person) -> Vec<(String, Arc<str>)> {
        let Some(conn) = self.conn_of(&person.nick) else { return Vec::new() };
        let visible = self.channels.keys().filter_map(|name| self.visible(client, name));
        let of = visible
            .filter_map(|channel| Some((channel.members.get(&conn)?.prefixes(), Arc::clone(&channel.name))));
        of.collect()
    }

    fn user_modes(&self, client: Conn) -> String {
        let Some(user) = self.users.get(&client) else { return String::new() };
        [('B', user.person.is_bot), ('i', user.is_invisible)]
            .iter()
            .filter(|(_, on)| *on)
            .map(|(mode, _)| *mode)
            .collect()
    }

    fn invitations(&self, client: Conn) -> Vec<Arc<str>> {
        let invited = self.users.get(&client).into_iter().flat_map(|user| &user.invited);
        invited.filter_map(|name| Some(Arc::clone(&self.channels.get(name)?.name))).collect()
    }

    fn former(&self, nick: &str) -> Vec<Arc<Person>> {
        self.former.iter().filter(|person| matches_mask(nick, &person.nick)).cloned().collect()
    }

    fn read_upto(&self, client: Conn, target: &str) -> Option<u64> {
        self.marks(client)?.get(&fold(target)).copied()
    }

    fn admission(&self) -> Admission {
        Admission { nick: None, accounts: Accounts::Optional, password: self.password.is_some() }
    }

    fn text_bytes_max(&self) -> usize {
        TEXT_BYTES_MAX
    }

    fn unread(&self, client: Conn, target: &str) -> Option<u64> {
        let upto = self.read_upto(client, target).unwrap_or_default();
        Some(self.history(client, target)?.after(upto, &self.person(client)?.nick))
    }

    fn request(&mut self, at: Moment, client: Conn, request: Request, events: &mut Events) -> Progress {
        match request {
            Request::LogIn { account, password } => return self.log_in(client, &account, password, events),
            Request::Register { account, nick, password, .. } => {
                return self.register(client, account.or(nick), password, events);
            }
            Request::Enter(entry) => self.enter(at, client, *entry, events),
            Request::Nick(nick) => self.nick(client, &nick, events),
            Request::Join { channel, key } => self.join(at, client, &channel, key.as_deref(), events),
            Request::Part { channel, why } => self.part(at, client, &channel, why, events),
            Request::Say { to, kind, text, tags } => {
                self.change(client, |person| person.active_ms = at.unix_ms);
                self.say(at, client, &to, (kind, text, tags), events);
            }
            Request::Topic { channel, text } => self.set_topic(at, client, &channel, &text, events),
            Request::Modes { channel, changes } => self.change_modes(at, client, &channel, changes, events),
            Request::UserModes { changes } => self.change_user_modes(client, &changes, events),
            Request::Kick { channel, nick, why } => self.kick(client, &channel, &nick, why, events),
            Request::Invite { nick, channel } => self.invite(client, &nick, &channel, events),
            Request::Away(why) => self.away(client, why, events),
            Request::Realname(name) => {
                if let Some(who) = self.change(client, |person| person.realname = name.into()) {
                    events.send(self.neighbours(client), Event::Realname(who));
                }
            }
            Request::History(wanted) => self.show_history(client, &wanted, events),
            Request::Targets { after_ms, before_ms, limit } => {
                self.show_targets(client, (after_ms, before_ms), limit, events);
            }
            Request::Read { target, upto_ms } => self.read(client, &target, upto_ms, events),
            Request::Redact { target, id, why } => self.remove_message(client, &target, id, why, events),
            Request::Arrived { .. } | Request::Search { .. } | Request::Channels { .. } => {}
            _ => events.numeric(421, &["*"], "This server does not support that"),
        }
        Progress::Done
    }

    fn left(&mut self, _: Moment, client: Conn, why: &str, events: &mut Events) {
        let mut others = self.neighbours(client);
        others.remove(&client);
        self.logged_in.remove(&client);
        let Some(user) = self.users.remove(&client) else { return };
        self.nicks.remove(&fold(&user.person.nick));
        self.channels.retain(|_, channel| {
            channel.members.remove(&client);
            !channel.members.is_empty()
        });
        self.former.push_front(Arc::clone(&user.person));
        self.former.truncate(FORMER_MAX);
        events.send(others, Event::Quit { who: Arc::clone(&user.person), why: why.into() });
        events.send(self.users.keys().copied(), Event::Presence { who: user.person, online: false });
    }
}
