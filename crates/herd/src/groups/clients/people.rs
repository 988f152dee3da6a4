//! People, as the clients know them.

use std::sync::Arc;

use ovid_irc::{Event, Events, Person};

use super::{Chat, FOUNDER};
use crate::groups::charter::{Role, Ruling};
use crate::groups::message::GroupId;
use crate::groups::person::PersonId;

/// Somebody who is there.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Known {
    pub(super) nick: Arc<str>,
    pub(super) away: Option<Arc<str>>,
}

/// The nickname that answers commands. Nobody else is shown with it.
pub(super) const SERVICE: &str = "herd";

impl Chat<'_> {
    pub(super) fn me(&self) -> PersonId {
        self.node.me().identity.id()
    }

    /// The person of this node.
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
            // Clients would show the whole key whenever somebody comes.
            account: None,
            away,
            is_bot: false,
            is_online: id == me || known.is_some(),
            since_ms: 0,
            active_ms: 0,
        })
    }

    /// The nickname that stands for this module.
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

    /// How somebody is called now. The clients may still know another name.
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
        // A nickname that has changed belongs to nobody.
        let is_key = nick.parse() == Ok(person);
        (is_key || nick.contains('^') || self.name_of(person).eq_ignore_ascii_case(nick)).then_some(person)
    }

    /// Shows another nickname, if somebody has one.
    pub(super) fn show_name(&mut self, id: PersonId, events: &mut Events) {
        if let Some(known) = self.state.people.get(&id) {
            let away = known.away.clone();
            self.refresh(id, away, events);
        }
    }

    /// Shows another nickname, and whether somebody is away or back.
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

    /// The prefixes of somebody in a group.
    pub(super) fn prefixes(&self, group: GroupId, person: PersonId) -> &'static str {
        match self.node.group(group).map(|group| group.role(person)) {
            Some(Role::Founder) => "~",
            Some(Role::Moderator) => "@",
            _ => "",
        }
    }

    /// The letter of somebody's mode in a group.
    pub(super) fn mode(&self, group: GroupId, person: PersonId) -> Option<char> {
        match self.prefixes(group, person) {
            "~" => Some(FOUNDER),
            "@" => Some('o'),
            _ => None,
        }
    }

    /// Who has set something in a group last.
    pub(super) fn setter(&self, group: GroupId, is_it: impl Fn(&Ruling) -> bool) -> Option<(PersonId, u64)> {
        let settings = self.node.group(group)?.follower().charter().settings();
        let setting =
            settings.filter(|setting| is_it(&setting.ruling)).max_by_key(|setting| setting.time_ms)?;
        Some((setting.author, setting.time_ms))
    }

    /// The same as somebody whom clients can show.
    pub(super) fn setter_or_service(&self, group: GroupId, is_it: impl Fn(&Ruling) -> bool) -> Arc<Person> {
        self.setter(group, is_it).map_or_else(|| self.service(), |(author, _)| self.person(author))
    }
}

/// A mask that fits one person, whatever their nickname is.
pub(super) fn mask_of(person: PersonId) -> String {
    format!("*!*@{}", person.mark())
}

/// The nickname without the part of a key.
fn username(nick: &str) -> Arc<str> {
    nick.split('^').next().unwrap_or_default().into()
}
