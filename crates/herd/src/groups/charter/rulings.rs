//! Creates settings: checks the author's permission, and adds the other settings that a change implies.

use thiserror::Error;

use super::setting::{Register, Ruling, Setting, Ticket};
use super::{Charter, Member, Place, Role};
use crate::groups::group::{Access, Invitation};
use crate::groups::person::{Identity, PersonId};

/// Why a policy change is not allowed. The messages are shown to users.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RulingError {
    #[error("nobody moderates an open group; create your own with `found`")]
    Open,
    #[error("nobody moderates a direct conversation")]
    Direct,
    #[error("only the founder can appoint or dismiss moderators")]
    Founder,
    #[error("only the founder and the moderators can do this")]
    Moderator,
    #[error("nobody can mute or remove the founder")]
    AgainstFounder,
    #[error("only the founder can remove a moderator")]
    AgainstModerator,
    #[error("a moderator cannot be muted; the founder can dismiss them first")]
    MuteModerator,
    #[error("you were removed from this group; a moderator can let you in again")]
    Removed,
    #[error("this group is public, so it has no invitations and no member list")]
    Public,
    #[error("this user is not a member of the group")]
    Outsider,
    #[error("this invitation is closed: ask for a new one")]
    Closed,
    #[error("a private group has at most {MEMBERS_MAX} members")]
    Crowded,
    #[error("the text must be a single line of at most {0} bytes")]
    Text(usize),
    #[error(
        "a group keeps at most {0} settings of this kind per user, and all of yours are still in effect"
    )]
    Full(usize),
}

/// The maximum number of members of a private group.
pub const MEMBERS_MAX: usize = 500;

impl Charter {
    /// Returns the settings that `me` must send, in order, to make a change. Does not apply them.
    pub fn set(&self, me: &Identity, now_ms: u64, ruling: Ruling) -> Result<Vec<Setting>, RulingError> {
        self.check(me.id(), &ruling)?;
        let rulings = self.with_consequences(ruling);
        let mut draft = Draft { charter: self.clone(), me, now_ms, settings: Vec::new() };
        draft.charter.learn_founder(me.id());
        for ruling in self.namings(me, now_ms, &rulings).into_iter().chain(rulings) {
            draft.write(ruling)?;
        }
        Ok(draft.settings)
    }

    /// Creates the membership setting by which users introduce themselves to a private group: the founder
    /// when creating it, a newcomer with an invitation, or a member with a new nickname.
    pub fn introduce(
        &self,
        me: &Identity,
        now_ms: u64,
        nick: &str,
        invitation: Option<&Invitation>,
    ) -> Result<Setting, RulingError> {
        if !matches!(self.group.access(), Access::Private { .. }) {
            return Err(RulingError::Public);
        }
        let ticket = match invitation {
            Some(invitation) => Some(Ticket::new(self.id, invitation.seed, me.id())),
            None => self.own_ticket(me.id()),
        };
        if self.is_removed(me.id()) {
            return Err(RulingError::Removed);
        }
        let is_member = self.role(me.id()) != Role::Outsider;
        if !is_member && ticket.is_none_or(|ticket| self.view.closed.contains(&ticket.invitation)) {
            return Err(if ticket.is_some() { RulingError::Closed } else { RulingError::Outsider });
        }
        let (person, box_key, nick) = (me.id(), me.box_key(), nick.to_owned());
        let ruling = Ruling::Member { person, box_key, nick, ticket };
        check_text(&ruling)?;
        Ok(self.sign(me, now_ms, ruling))
    }

    fn own_ticket(&self, person: PersonId) -> Option<Ticket> {
        match self.settings.get(&(Register::Member(person), person))?.setting.ruling {
            Ruling::Member { ticket, .. } => ticket,
            _ => None,
        }
    }

    fn check(&self, me: PersonId, ruling: &Ruling) -> Result<(), RulingError> {
        let role = self.role(me);
        let is_private = match self.group.access() {
            Access::Open => return Err(RulingError::Open),
            Access::Direct { .. } => return Err(RulingError::Direct),
            access => matches!(access, Access::Private { .. }),
        };
        if !matches!(role, Role::Founder | Role::Moderator) {
            return Err(RulingError::Moderator);
        }
        check_text(ruling)?;
        match *ruling {
            Ruling::Moderator { .. } if role != Role::Founder => Err(RulingError::Founder),
            Ruling::Moderator { person, yes: true } if self.role(person) == Role::Outsider && is_private => {
                Err(RulingError::Outsider)
            }
            Ruling::Removed { person, yes: true } | Ruling::Muted { person, .. }
                if self.role(person) == Role::Founder =>
            {
                Err(RulingError::AgainstFounder)
            }
            Ruling::Removed { person, yes: true }
                if self.role(person) == Role::Moderator && role != Role::Founder =>
            {
                Err(RulingError::AgainstModerator)
            }
            Ruling::Muted { person, .. } if self.role(person) == Role::Moderator => {
                Err(RulingError::MuteModerator)
            }
            Ruling::Invitation { .. } | Ruling::Member { .. } if !is_private => Err(RulingError::Public),
            Ruling::Invitation { is_open: true, .. } if self.view.members.len() >= MEMBERS_MAX => {
                Err(RulingError::Crowded)
            }
            Ruling::Member { person, .. }
                if self.view.members.len() >= MEMBERS_MAX && !self.view.members.contains_key(&person) =>
            {
                Err(RulingError::Crowded)
            }
            _ => Ok(()),
        }
    }

    /// Expands a change into itself and the changes that it requires.
    fn with_consequences(&self, ruling: Ruling) -> Vec<Ruling> {
        match ruling {
            Ruling::Removed { person, yes: true } => {
                let dismissal = Ruling::Moderator { person, yes: false };
                let dismissal = (self.role(person) == Role::Moderator).then_some(dismissal);
                // The removed user may have the invitations, and could rejoin under a new identity.
                let invitations = self.view.open_invitations();
                let closings = invitations.map(|key| Ruling::Invitation { key, is_open: false });
                dismissal.into_iter().chain([ruling]).chain(closings).collect()
            }
            Ruling::Moderator { person, yes: true } | Ruling::Member { person, .. }
                if self.is_removed(person) =>
            {
                vec![Ruling::Removed { person, yes: false }, ruling]
            }
            _ => vec![ruling],
        }
    }

    /// Explicitly adds the members who would otherwise lose their membership as a side effect of these
    /// changes.
    fn namings(&self, me: &Identity, now_ms: u64, rulings: &[Ruling]) -> Vec<Ruling> {
        let mut after = self.clone();
        after.learn_founder(me.id());
        for ruling in rulings {
            let setting = after.sign(me, now_ms, ruling.clone());
            after.keep(setting);
        }
        after.refresh();
        let is_lost = |person| !after.view.members.contains_key(&person) && !after.is_removed(person);
        let lost = self.view.members.iter().filter(|(person, _)| is_lost(**person));
        lost.map(|(person, Member { box_key, nick })| Ruling::Member {
            person: *person,
            box_key: *box_key,
            nick: nick.clone(),
            ticket: None,
        })
        .collect()
    }

    /// Signs a change with a timestamp later than that of every valid setting for its register.
    pub(super) fn sign(&self, me: &Identity, now_ms: u64, ruling: Ruling) -> Setting {
        let register = ruling.register();
        let before = self.settings.range((register, PersonId([0; 32]))..=(register, PersonId([255; 32])));
        let counting = before.filter(|((register, author), _)| self.counts(*register, *author));
        let latest = counting.map(|(_, stored)| stored.setting.time_ms + 1).max();
        Setting::new(self.id, me, now_ms.max(latest.unwrap_or(0)), ruling)
    }
}

/// A batch of settings under construction.
struct Draft<'a> {
    charter: Charter,
    me: &'a Identity,
    now_ms: u64,
    settings: Vec<Setting>,
}

impl Draft<'_> {
    fn write(&mut self, ruling: Ruling) -> Result<(), RulingError> {
        if !self.charter.settings.contains_key(&(ruling.register(), self.me.id())) {
            self.make_room(ruling.register())?;
        }
        self.sign(ruling);
        Ok(())
    }

    /// Prepares for the limit to evict the author's oldest setting of this kind: renews the oldest settings
    /// that are still in effect, until the oldest one has no effect.
    fn make_room(&mut self, register: Register) -> Result<(), RulingError> {
        let is_mine = |other: Register, author| author == self.me.id() && other.kind() == register.kind();
        let mine = self.charter.settings.iter().filter(|((other, author), _)| is_mine(*other, *author));
        let mut mine: Vec<(Place, Ruling)> =
            mine.map(|(_, stored)| (stored.place(), stored.setting.ruling.clone())).collect();
        if mine.len() < register.limit() {
            return Ok(());
        }
        mine.sort_unstable_by_key(|(place, _)| *place);
        let idle = mine.iter().position(|(_, ruling)| !self.is_in_effect(ruling));
        let idle = idle.ok_or(RulingError::Full(register.limit()))?;
        for (_, ruling) in mine.drain(..idle) {
            self.sign(ruling);
        }
        Ok(())
    }

    fn is_in_effect(&self, ruling: &Ruling) -> bool {
        let view = &self.charter.view;
        match ruling {
            Ruling::Moderator { yes, .. } => *yes,
            Ruling::Invitation { key, is_open: true } => !view.closed.contains(key),
            // A closing matters only if another moderator opened the invitation.
            Ruling::Invitation { key, is_open: false } => view.opened.contains(key),
            Ruling::Removed { person, yes } => *yes && view.is_removed(*person),
            Ruling::Muted { person, until_ms } => {
                *until_ms > self.now_ms && view.muted_until(*person) == *until_ms
            }
            Ruling::Topic(_) => true,
            Ruling::Member { person, .. } => view.members.contains_key(person),
        }
    }

    fn sign(&mut self, ruling: Ruling) {
        let setting = self.charter.sign(self.me, self.now_ms, ruling);
        self.charter.keep(setting.clone());
        self.settings.push(setting);
    }
}

fn check_text(ruling: &Ruling) -> Result<(), RulingError> {
    match ruling {
        _ if ruling.has_proper_text() => Ok(()),
        Ruling::Topic(_) => Err(RulingError::Text(super::TOPIC_BYTES_MAX)),
        _ => Err(RulingError::Text(super::NICK_BYTES_MAX)),
    }
}
