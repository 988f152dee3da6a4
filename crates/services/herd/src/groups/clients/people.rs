//! Determines how a Herd node presents users to its IRC and web clients.

use std::sync::Arc;

use ovid_irc::{Event, Events, Person};

use super::{Chat, FOUNDER};
use crate::groups::message::GroupId;
use crate::groups::person::PersonId;
use crate::groups::policy::{PolicyChange, Role};

/// An online user, as last reported to the clients.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Known {
    pub(super) nick: Arc<str>,
    pub(super) away: Option<Arc<str>>,
}

/// The nickname of the service bot that answers commands. A user with this nickname is displayed with a
/// suffix.
pub(super) const SERVICE: &str = "herd";

impl Chat<'_> {
    pub(super) fn me(&self) -> PersonId {
        self.node.me().identity.id()
    }

    /// The local user.
    pub(super) fn own(&self) -> Arc<Person> {
        self.person(self.me())
    }

    pub(super) fn person(&self, id: PersonId) -> Arc<Person> {
        let (me, known) = (self.me(), self.state.people.get(&id));
        let (nick, away) = match known {
            _ if id == me => (Arc::clone(&self.state.own.0), self.state.own.1.as_deref().map(Arc::from)),
            Some(known) => (Arc::clone(&known.nick), known.away.clone()),
            None => (self.name_of(id), None),
        };
        Arc::new(Person {
            username: username(&nick),
            realname: Arc::clone(&nick),
            nick,
            host: id.mark().into(),
            // The account would be the user's public key. It is omitted, because clients would print the
            // whole key each time the user joins.
            account: None,
            away,
            is_bot: false,
            is_online: id == me || known.is_some(),
            since_ms: 0,
            active_ms: 0,
        })
    }

    /// The service bot.
    pub(super) fn service(&self) -> Arc<Person> {
        let nick: Arc<str> = SERVICE.into();
        Arc::new(Person {
            username: Arc::clone(&nick),
            realname: "the commands of this node: /msg herd help".into(),
            nick,
            host: Arc::clone(&self.state.rules.server),
            account: None,
            away: None,
            is_bot: true,
            is_online: true,
            since_ms: 0,
            active_ms: 0,
        })
    }

    /// A user's current display name. The clients may still know an older one.
    pub(super) fn name_of(&self, id: PersonId) -> Arc<str> {
        let name = self.node.name_of(id);
        let own = &self.node.me().nick;
        let is_taken = name.eq_ignore_ascii_case(SERVICE) || name.eq_ignore_ascii_case(own);
        if is_taken && id != self.me() { format!("{name}^{}", id.mark()).into() } else { name.into() }
    }

    pub(super) fn find_person(&self, nick: &str) -> Option<PersonId> {
        if nick.eq_ignore_ascii_case(&self.state.own.0) {
            return Some(self.me());
        }
        let person = self.node.find_person(nick)?;
        // A user's former nickname no longer resolves.
        let is_key = nick.parse() == Ok(person);
        (is_key || nick.contains('^') || self.name_of(person).eq_ignore_ascii_case(nick)).then_some(person)
    }

    /// Reports a user's new nickname, if it has changed.
    pub(super) fn show_name(&mut self, id: PersonId, events: &mut Events) {
        if let Some(known) = self.state.people.get(&id) {
            let away = known.away.clone();
            self.refresh(id, away, events);
        }
    }

    /// Reports changes to a user's nickname and away status.
    pub(super) fn refresh(&mut self, id: PersonId, away: Option<Arc<str>>, events: &mut Events) {
        let Some(known) = self.state.people.get(&id) else { return };
        let nick = self.name_of(id);
        let (is_renamed, is_other) = (known.nick != nick, known.away != away);
        if !is_renamed && !is_other {
            return;
        }
        let (who, all) = (self.person(id), self.state.all());
        self.state.people.insert(id, Known { nick: Arc::clone(&nick), away });
        if is_renamed {
            events.send(all.iter().copied(), Event::Nick { who, nick });
        }
        if is_other {
            events.send(all, Event::Away(self.person(id)));
        }
    }

    /// A user's IRC role prefix in a group's channel: `~` for the founder and `@` for a moderator.
    pub(super) fn prefixes(&self, group: GroupId, person: PersonId) -> &'static str {
        match self.node.group(group).map(|group| group.role(person)) {
            Some(Role::Founder) => "~",
            Some(Role::Moderator) => "@",
            _ => "",
        }
    }

    /// A user's channel mode letter in a group.
    pub(super) fn mode(&self, group: GroupId, person: PersonId) -> Option<char> {
        match self.prefixes(group, person) {
            "~" => Some(FOUNDER),
            "@" => Some('o'),
            _ => None,
        }
    }

    /// The author of the latest policy setting for which `matches` returns `true`, or else the service bot.
    pub(super) fn setter_or_service(
        &self,
        group: GroupId,
        matches: impl Fn(&PolicyChange) -> bool,
    ) -> Arc<Person> {
        let settings =
            self.node.group(group).into_iter().flat_map(|group| group.follower().policy().settings());
        let setting =
            settings.filter(|setting| matches(&setting.ruling)).max_by_key(|setting| setting.time_ms);
        setting.map_or_else(|| self.service(), |setting| self.person(setting.author))
    }
}

/// A hostmask that matches one user under any nickname.
pub(super) fn mask_of(person: PersonId) -> String {
    format!("*!*@{}", person.mark())
}

/// The nickname without its suffix, such as `^k3f5w2m7`, which distinguishes users with the same nickname.
fn username(nick: &str) -> Arc<str> {
    nick.split('^').next().unwrap_or_default().into()
}
