//! Creates the signed settings for a change to a group's policy. Checks the author's permission, and adds any
//! further settings that the change implies.

use thiserror::Error;

use super::setting::{PolicyChange, Register, Setting, Ticket};
use super::{GroupPolicy, Role, Version};
use crate::groups::group::{Access, Invitation};
use crate::groups::person::{Identity, PersonId};

/// Why a policy change is not allowed. The messages are shown to users.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum PolicyError {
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
    #[error("a private group is limited to {MEMBERS_MAX} members")]
    Crowded,
    #[error("the text must be a single line of at most {0} bytes")]
    Text(usize),
    #[error("a group keeps at most {0} settings of this kind per user, and all of yours are still in effect")]
    Full(usize),
}

/// The maximum number of members of a private group.
pub(crate) const MEMBERS_MAX: usize = 500;

impl GroupPolicy {
    /// Returns the settings that `me` must send, in order, to make a change. Does not apply them.
    pub(crate) fn set(
        &self,
        me: &Identity,
        now_ms: u64,
        change: PolicyChange,
    ) -> Result<Vec<Setting>, PolicyError> {
        self.check(me.id(), &change)?;
        self.set_exactly(me, now_ms, self.with_implied_changes(change))
    }

    /// Like [`set`](Self::set), but adds no implied changes, except those that preserve other users'
    /// memberships. The caller must have [checked](Self::check) the changes.
    pub(in crate::groups) fn set_exactly(
        &self,
        me: &Identity,
        now_ms: u64,
        policy_changes: Vec<PolicyChange>,
    ) -> Result<Vec<Setting>, PolicyError> {
        let mut draft = Draft { policy: self.clone(), me, now_ms, settings: Vec::new() };
        draft.policy.learn_founder(me.id());
        for change in self.explicit_memberships(me, now_ms, &policy_changes).into_iter().chain(policy_changes)
        {
            draft.write(change)?;
        }
        Ok(draft.settings)
    }

    /// Creates the membership setting by which users introduce themselves to a private group: the founder
    /// when creating it, a newcomer with an invitation, or a member with a new nickname.
    pub(crate) fn introduce(
        &self,
        me: &Identity,
        now_ms: u64,
        nick: &str,
        invitation: Option<&Invitation>,
    ) -> Result<Setting, PolicyError> {
        if !matches!(self.group.access(), Access::Private { .. }) {
            return Err(PolicyError::Public);
        }
        let ticket = match invitation {
            Some(invitation) => Some(Ticket::new(self.id, invitation.seed, me.id())),
            None => self.own_ticket(me.id()),
        };
        if self.is_removed(me.id()) {
            return Err(PolicyError::Removed);
        }
        let needs_ticket = match self.listed_role(me.id()) {
            Role::Founder | Role::Moderator => false,
            Role::Member => self.resigned_at_ms(me.id()).is_some(),
            Role::Outsider => true,
        };
        if needs_ticket && ticket.is_none_or(|ticket| self.view.closed.contains(&ticket.invitation)) {
            return Err(if ticket.is_some() { PolicyError::Closed } else { PolicyError::Outsider });
        }
        let (person, box_key, nick) = (me.id(), me.box_key(), nick.to_owned());
        let change = PolicyChange::Member { person, box_key, nick, ticket };
        check_text(&change)?;
        Ok(self.sign(me, now_ms, change))
    }

    pub(super) fn own_ticket(&self, person: PersonId) -> Option<Ticket> {
        match self.settings.get(&(Register::Member(person), person))?.setting.ruling {
            PolicyChange::Member { ticket, .. } => ticket,
            _ => None,
        }
    }

    pub(in crate::groups) fn check(&self, me: PersonId, change: &PolicyChange) -> Result<(), PolicyError> {
        let role = self.role(me);
        let is_private = match self.group.access() {
            Access::Open => return Err(PolicyError::Open),
            Access::Direct { .. } => return Err(PolicyError::Direct),
            access => matches!(access, Access::Private { .. }),
        };
        if !matches!(role, Role::Founder | Role::Moderator) {
            return Err(PolicyError::Moderator);
        }
        check_text(change)?;
        match *change {
            PolicyChange::Moderator { .. } if role != Role::Founder => Err(PolicyError::Founder),
            PolicyChange::Moderator { person, yes: true }
                if self.role(person) == Role::Outsider && is_private =>
            {
                Err(PolicyError::Outsider)
            }
            PolicyChange::Removed { person, yes: false }
                if self.role(person) == Role::Outsider && !self.view.was_removed(person) =>
            {
                Err(PolicyError::Outsider)
            }
            PolicyChange::Removed { person, yes: true } | PolicyChange::Muted { person, .. }
                if self.listed_role(person) == Role::Founder =>
            {
                Err(PolicyError::AgainstFounder)
            }
            PolicyChange::Removed { person, yes: true }
                if self.listed_role(person) == Role::Moderator && role != Role::Founder =>
            {
                Err(PolicyError::AgainstModerator)
            }
            PolicyChange::Muted { person, .. } if self.listed_role(person) == Role::Moderator => {
                Err(PolicyError::MuteModerator)
            }
            PolicyChange::Invitation { .. } | PolicyChange::Member { .. } if !is_private => {
                Err(PolicyError::Public)
            }
            PolicyChange::Invitation { is_open: true, .. } if self.view.members.len() >= MEMBERS_MAX => {
                Err(PolicyError::Crowded)
            }
            PolicyChange::Member { person, .. } | PolicyChange::Removed { person, yes: false }
                if self.view.members.len() >= MEMBERS_MAX && !self.view.members.contains_key(&person) =>
            {
                Err(PolicyError::Crowded)
            }
            _ => Ok(()),
        }
    }

    /// Returns the change together with the other changes that it requires.
    fn with_implied_changes(&self, change: PolicyChange) -> Vec<PolicyChange> {
        match change {
            PolicyChange::Removed { person, yes: true } => {
                let is_moderator = self.listed_role(person) == Role::Moderator;
                let mut changes = if is_moderator { self.dismissal(person, true) } else { Vec::new() };
                // Close all invitations, because the removed user may know them and could rejoin under a new
                // identity.
                let invitations = self.view.open_invitations();
                let closings = invitations.map(|key| PolicyChange::Invitation { key, is_open: false });
                let closings: Vec<_> = closings.filter(|closing| !changes.contains(closing)).collect();
                changes.push(change);
                changes.extend(closings);
                changes
            }
            PolicyChange::Moderator { person, yes: false } if self.listed_role(person) == Role::Moderator => {
                self.dismissal(person, true)
            }
            // The removal has closed the invitation on which the user's membership depended.
            PolicyChange::Removed { person, yes: false } if self.role(person) == Role::Outsider => [change]
                .into_iter()
                .chain(self.admission(person).filter(|_| self.group.is_private()))
                .collect(),
            PolicyChange::Moderator { person, yes: true } | PolicyChange::Member { person, .. }
                if self.is_removed(person) =>
            {
                vec![PolicyChange::Removed { person, yes: false }, change]
            }
            _ => vec![change],
        }
    }

    /// The changes that dismiss a moderator. With `keeps_removals`, the moderator's removals stay in effect,
    /// and every invitation that the moderator opened or closed is closed, so that reappointing them cannot
    /// reopen it. Without `keeps_removals`, the removals are undone, and such an invitation is closed only if
    /// another user opened it, since the dismissal would otherwise reopen it.
    pub(in crate::groups) fn dismissal(
        &self,
        moderator: PersonId,
        keeps_removals: bool,
    ) -> Vec<PolicyChange> {
        let is_opened_by_other = |key: PersonId| {
            let opening = PolicyChange::Invitation { key, is_open: true };
            self.settings().any(|setting| setting.author != moderator && setting.ruling == opening)
        };
        let is_removed_by_other = |person: PersonId| {
            let others = self.settings().filter(|it| it.author != moderator);
            let latest = others
                .filter(|it| it.ruling.register() == Register::Removed(person))
                .max_by_key(|it| it.time_ms);
            latest.is_some_and(|it| it.ruling == PolicyChange::Removed { person, yes: true })
        };
        let theirs = self.settings().filter(|setting| setting.author == moderator);
        let kept = theirs.filter_map(|setting| match setting.ruling {
            PolicyChange::Removed { person, yes: true } if keeps_removals && self.is_removed(person) => {
                Some(setting.ruling.clone())
            }
            // The dismissal undoes this readmission. Remove the user again, so that reappointing the
            // moderator does not restore the readmission.
            PolicyChange::Removed { person, yes: false } if is_removed_by_other(person) => {
                Some(PolicyChange::Removed { person, yes: true })
            }
            PolicyChange::Invitation { key, .. } if keeps_removals || is_opened_by_other(key) => {
                Some(PolicyChange::Invitation { key, is_open: false })
            }
            _ => None,
        });
        kept.chain([PolicyChange::Moderator { person: moderator, yes: false }]).collect()
    }

    /// Returns `Member` changes that keep the members who would otherwise lose their membership as a side
    /// effect of `policy_changes`.
    fn explicit_memberships(
        &self,
        me: &Identity,
        now_ms: u64,
        policy_changes: &[PolicyChange],
    ) -> Vec<PolicyChange> {
        let mut after = self.clone();
        after.learn_founder(me.id());
        for change in policy_changes {
            let setting = after.sign(me, now_ms, change.clone());
            after.keep(setting);
        }
        after.refresh();
        let members = self.view.members.keys().filter(|person| !after.view.members.contains_key(*person));
        let leavers = self.view.left.keys().filter(|person| !after.view.is_listed(**person));
        let lost = members.chain(leavers).filter(|person| !after.is_removed(**person));
        lost.filter_map(|&person| {
            let mut change = self.admission(person)?;
            // With a ticket, this would bring back a user who has left, even without this node's knowledge.
            let has_returned = self.after_departure_ms(person) > 0 && !self.has_left(person);
            if let PolicyChange::Member { ticket, .. } = &mut change {
                ticket.take_if(|_| !has_returned);
            }
            Some(change)
        })
        .collect()
    }

    /// Signs a change with a timestamp later than that of every valid setting for the same register (the
    /// piece of state that the change writes). A membership is also later than the user's last departure.
    pub(super) fn sign(&self, me: &Identity, now_ms: u64, change: PolicyChange) -> Setting {
        let register = change.register();
        let before = self.settings.range((register, PersonId([0; 32]))..=(register, PersonId([255; 32])));
        let counting = before.filter(|((register, author), _)| self.counts(*register, *author));
        let latest = counting.map(|(_, stored)| stored.setting.time_ms + 1).max();
        let returns_ms =
            if let Register::Member(person) = register { self.after_departure_ms(person) } else { 0 };
        Setting::new(self.id, me, now_ms.max(latest.unwrap_or(0)).max(returns_ms), change)
    }
}

/// A batch of settings under construction.
struct Draft<'a> {
    policy: GroupPolicy,
    me: &'a Identity,
    now_ms: u64,
    settings: Vec<Setting>,
}

impl Draft<'_> {
    fn write(&mut self, change: PolicyChange) -> Result<(), PolicyError> {
        if !self.policy.settings.contains_key(&(change.register(), self.me.id())) {
            self.make_room(change.register())?;
        }
        self.sign(change);
        Ok(())
    }

    /// Makes room for a new setting. If the author is at the limit, adding a setting evicts their oldest
    /// setting of the same kind, even if that one is still in effect. To prevent this, the oldest settings
    /// are re-signed with a new timestamp, until the oldest is one that is no longer in effect and can safely
    /// be evicted.
    fn make_room(&mut self, register: Register) -> Result<(), PolicyError> {
        let is_mine = |other: Register, author| author == self.me.id() && other.kind() == register.kind();
        let mine = self.policy.settings.iter().filter(|((other, author), _)| is_mine(*other, *author));
        let mut mine: Vec<(Version, PolicyChange)> =
            mine.map(|(_, stored)| (stored.version(), stored.setting.ruling.clone())).collect();
        if mine.len() < register.limit() {
            return Ok(());
        }
        mine.sort_unstable_by_key(|(version, _)| *version);
        let idle = mine.iter().position(|(_, change)| !self.is_in_effect(change));
        let idle = idle.ok_or(PolicyError::Full(register.limit()))?;
        for (_, change) in mine.drain(..idle) {
            self.sign(change);
        }
        Ok(())
    }

    fn is_in_effect(&self, change: &PolicyChange) -> bool {
        let view = &self.policy.view;
        match change {
            PolicyChange::Moderator { yes, .. } => *yes,
            PolicyChange::Invitation { key, is_open: true } => !view.closed.contains(key),
            // A setting that closes an invitation matters only if another moderator opened that invitation.
            PolicyChange::Invitation { key, is_open: false } => view.opened.contains(key),
            PolicyChange::Removed { person, yes } => *yes && view.is_removed(*person),
            PolicyChange::Muted { person, until_ms } => {
                *until_ms > self.now_ms && view.muted_until(*person) == *until_ms
            }
            PolicyChange::Topic(_) => true,
            PolicyChange::Member { person, .. } => view.is_listed(*person),
        }
    }

    fn sign(&mut self, change: PolicyChange) {
        let setting = self.policy.sign(self.me, self.now_ms, change);
        self.policy.keep(setting.clone());
        self.settings.push(setting);
    }
}

fn check_text(change: &PolicyChange) -> Result<(), PolicyError> {
    match change {
        _ if change.has_valid_text() => Ok(()),
        PolicyChange::Topic(_) => Err(PolicyError::Text(super::TOPIC_BYTES_MAX)),
        _ => Err(PolicyError::Text(super::NICK_BYTES_MAX)),
    }
}
