//! A user's block list and open invitations to groups.
//!
//! Blocks are kept by name, so that they also cover senders in other clusters, who have no id here. An
//! invitation counts only while its sender is a member of the group and is not banned.

use ovid_agent::codec::encoded;
use ovid_agent::sorted::SortedMap;

use super::{ConversationId, Refused, State, UserId};
use crate::service::{AccessCommand, Change};

#[derive(Clone, Debug, Default)]
pub(super) struct Consent {
    /// The blocked names, in sorted order.
    blocked: Vec<String>,
    /// The groups to which the user is invited, each with the inviter.
    invitations: SortedMap<ConversationId, UserId>,
}

encoded! { struct Consent { blocked, invitations } }

impl State {
    /// The names that a user has blocked, in sorted order.
    pub(crate) fn blocked(&self, user: UserId) -> impl Iterator<Item = &str> {
        self.consent(user).into_iter().flat_map(|consent| &consent.blocked).map(String::as_str)
    }

    pub(crate) fn has_blocked(&self, user: UserId, name: &str) -> bool {
        self.place_in_block_list(user, name).is_ok()
    }

    /// Fails if `user` has blocked `from`.
    pub(in crate::service) fn may_contact(&self, from: UserId, user: UserId) -> Result<(), Refused> {
        let is_blocked = self.consent(user).is_some()
            && self.user(from).is_some_and(|from| self.has_blocked(user, &from.name));
        if is_blocked { Err(Refused::Forbidden) } else { Ok(()) }
    }

    /// The groups to which a user is invited, each with the inviter.
    pub(crate) fn invitations(&self, user: UserId) -> impl Iterator<Item = (ConversationId, UserId)> {
        let all = self.consent(user).into_iter().flat_map(|consent| &consent.invitations);
        all.map(|(group, by)| (*group, *by)).filter(|(group, by)| {
            self.conversation(*group).is_some_and(|group| group.is_member(*by)) && !self.is_banned(*by)
        })
    }

    pub(in crate::service) fn inviter(&self, group: ConversationId, user: UserId) -> Option<UserId> {
        self.invitations(user).find(|(other, _)| *other == group).map(|(_, by)| by)
    }

    /// The group and the invitee, if `change` is an invitation that does not exist yet.
    pub(in crate::service) fn new_invitation(&self, change: &Change) -> Option<(ConversationId, UserId)> {
        let Change::Access(AccessCommand::Invite { group, user, .. }) = *change else { return None };
        self.inviter(group, user).is_none().then_some((group, user))
    }

    pub(super) fn invite(&mut self, group: ConversationId, by: UserId, user: UserId) -> Result<(), Refused> {
        let (conversation, _) = self.group(group)?;
        if !conversation.is_member(by) || self.is_banned(by) {
            return Err(Refused::Forbidden);
        }
        self.user(user).ok_or(Refused::NoUser)?;
        if conversation.is_member(user) {
            return Ok(());
        }
        self.may_contact(by, user)?;
        let mut invitations: SortedMap<_, _> = self.invitations(user).collect();
        invitations.entry(group).or_insert(by);
        if invitations.len() > INVITATIONS_MAX {
            return Err(Refused::TooMany);
        }
        self.access.of_user_mut(user).consent.invitations = invitations;
        Ok(())
    }

    pub(super) fn end_invitation(&mut self, group: ConversationId, user: UserId) {
        if self.consent(user).is_some_and(|consent| consent.invitations.contains_key(&group)) {
            self.access.of_user_mut(user).consent.invitations.remove(&group);
        }
    }

    /// Blocks a user of this cluster, or the other party of one of `user`'s conversations.
    pub(super) fn block_known(&mut self, user: UserId, name: String) -> Result<(), Refused> {
        let has_name = |id| self.name_of(id, user).is_some_and(|other| *other == name);
        let is_known = self.find_user(&name).is_some()
            || (self.find_group(&name).is_none() && self.conversations_of(user).any(has_name));
        if is_known { self.block(user, name) } else { Err(Refused::NoUser) }
    }

    /// Blocks a name, and drops the invitations from that name.
    pub(super) fn block(&mut self, user: UserId, name: String) -> Result<(), Refused> {
        if *self.user(user).ok_or(Refused::NoUser)?.name == name {
            return Err(Refused::BadName);
        }
        let Err(place) = self.place_in_block_list(user, &name) else { return Ok(()) };
        if self.blocked(user).count() >= BLOCKED_MAX {
            return Err(Refused::TooMany);
        }
        let other = self.find_user(&name);
        let consent = &mut self.access.of_user_mut(user).consent;
        consent.blocked.insert(place, name);
        consent.invitations.retain(|_, by| Some(*by) != other);
        Ok(())
    }

    pub(super) fn unblock(&mut self, user: UserId, name: &str) {
        if let Ok(place) = self.place_in_block_list(user, name) {
            self.access.of_user_mut(user).consent.blocked.remove(place);
        }
    }

    fn place_in_block_list(&self, user: UserId, name: &str) -> Result<usize, usize> {
        self.consent(user).ok_or(0_usize)?.blocked.binary_search_by(|other| other.as_str().cmp(name))
    }

    fn consent(&self, user: UserId) -> Option<&Consent> {
        self.access.of_user(user).map(|access| &access.consent)
    }
}

/// The limits per user. They must never change, because all versions must reach the same outcome when they
/// apply a record.
pub(crate) const BLOCKED_MAX: usize = 1000;
const INVITATIONS_MAX: usize = 100;
