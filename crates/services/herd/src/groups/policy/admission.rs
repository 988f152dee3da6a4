//! Queries about invitations, and about the users who ask to join a private group.

use ovid_agent::codec::encoded;

use super::setting::{PolicyChange, Register, Setting};
use super::{GroupPolicy, Mark, Role};
use crate::groups::person::{BoxKey, PersonId};

/// A summary of the settings that close all invitations.
#[derive(Clone, Debug)]
pub(in crate::groups) struct Revocations {
    pub latest_ms: u64,
    /// The removed users. `latest_ms` alone would miss a removal that arrives late with an older timestamp.
    removed: Vec<Mark>,
}

encoded! { struct Revocations { latest_ms, removed } }

/// A reserved invitation key. Closing it closes all limited invitations, which cannot be listed individually
/// because only their inviters know their keys.
const ALL_LIMITED: PersonId = PersonId([0; 32]);

impl Revocations {
    pub(in crate::groups) fn exceed(&self, earlier: &Self) -> bool {
        self.latest_ms > earlier.latest_ms || self.removed.iter().any(|mark| !earlier.removed.contains(mark))
    }
}

impl GroupPolicy {
    pub(in crate::groups) fn revocations(&self) -> Revocations {
        let revocations = self.settings().filter(|setting| {
            matches!(
                setting.ruling,
                PolicyChange::Removed { yes: true, .. } | PolicyChange::Invitation { key: ALL_LIMITED, .. }
            )
        });
        let latest_ms = revocations.map(|setting| setting.time_ms).max().unwrap_or(0);
        Revocations { latest_ms, removed: Mark::of_latest(self.view.removals()) }
    }

    /// For each revocation, the invitation that it closes (`None` for all invitations) and its time.
    pub(in crate::groups) fn revocation_times(&self) -> Vec<(Option<PersonId>, u64)> {
        let times = self.settings().filter_map(|setting| match setting.ruling {
            PolicyChange::Removed { yes: true, .. } => Some((None, setting.time_ms)),
            PolicyChange::Invitation { key, is_open: false } => {
                Some(((key != ALL_LIMITED).then_some(key), setting.time_ms))
            }
            _ => None,
        });
        times.collect()
    }

    /// The changes that close all invitations.
    pub(in crate::groups) fn closings(&self) -> Vec<PolicyChange> {
        let keys = self.view.open_invitations().chain([ALL_LIMITED]);
        keys.map(|key| PolicyChange::Invitation { key, is_open: false }).collect()
    }

    pub(in crate::groups) fn is_closed(&self, invitation: PersonId) -> bool {
        self.view.closed.contains(&invitation)
    }

    /// The setting with which an outsider has asked to join, unless the request has failed.
    pub(in crate::groups) fn application(&self, person: PersonId) -> Option<&Setting> {
        let is_pending = self.role(person) == Role::Outsider
            && !self.is_removed(person)
            && !self.is_closed(self.own_ticket(person)?.invitation);
        let request = &self.settings.get(&(Register::Member(person), person))?.setting;
        (is_pending && request.time_ms >= self.after_departure_ms(person)).then_some(request)
    }

    /// Whether an outsider has asked to join with an invitation that is closed.
    pub(in crate::groups) fn is_turned_away(&self, person: PersonId) -> bool {
        let request = self.settings.get(&(Register::Member(person), person));
        self.role(person) == Role::Outsider
            && request.is_some_and(|it| it.setting.time_ms >= self.after_departure_ms(person))
            && self.own_ticket(person).is_some_and(|ticket| self.is_closed(ticket.invitation))
    }

    /// The settings by others on which a user's permission to write depends.
    pub(in crate::groups) fn credentials(&self, person: PersonId) -> Vec<Setting> {
        let invitation = self.own_ticket(person).map(|ticket| Register::Invitation(ticket.invitation));
        let own = [Register::Member(person), Register::Removed(person), Register::Muted(person)];
        let needed = self.settings().filter(|it| {
            let register = it.ruling.register();
            own.contains(&register)
                || Some(register) == invitation
                || matches!(register, Register::Moderator(_))
        });
        needed.filter(|it| it.author != person).cloned().collect()
    }

    /// The changes that admit the outsiders who hold this invitation, earliest first.
    pub(in crate::groups) fn applicants(&self, invitation: PersonId) -> Vec<PolicyChange> {
        let holders = self.all_settings().filter(|setting| {
            matches!(setting.ruling, PolicyChange::Member { person, ticket: Some(ticket), .. }
                if person == setting.author && ticket.invitation == invitation)
        });
        let mut holders: Vec<&Setting> =
            holders.filter_map(|setting| self.application(setting.author)).collect();
        holders.sort_by_key(|setting| setting.time_ms);
        holders.into_iter().filter_map(|setting| self.admission(setting.author)).collect()
    }

    /// The change that makes a user a member. Returns `None` unless a setting by that user or by a moderator
    /// provides the user's encryption key.
    pub(super) fn admission(&self, person: PersonId) -> Option<PolicyChange> {
        let register = Register::Member(person);
        let own = self.settings.get(&(register, person)).map(|stored| &stored.setting);
        match &own.or_else(|| self.settings().find(|setting| setting.ruling.register() == register))?.ruling {
            PolicyChange::Member { box_key, nick, .. } => {
                // The ticket shows that the admission also holds for a user who has left.
                let ticket = self.own_ticket(person);
                Some(PolicyChange::Member { person, box_key: *box_key, nick: nick.clone(), ticket })
            }
            _ => None,
        }
    }

    /// The keys and nicknames from the settings that members signed for themselves. Settings that a moderator
    /// signed for a member are skipped, because the moderator could supply a false key.
    pub(in crate::groups) fn introductions(&self) -> impl Iterator<Item = (PersonId, BoxKey, &str)> {
        self.settings().filter_map(|setting| match &setting.ruling {
            PolicyChange::Member { person, box_key, nick, .. } if *person == setting.author => {
                Some((*person, *box_key, nick.as_str()))
            }
            _ => None,
        })
    }
}
