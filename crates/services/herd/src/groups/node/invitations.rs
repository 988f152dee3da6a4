//! Invitations to private groups: those that the user issues, and those that the user has received.
//!
//! An ordinary invitation is recorded as open in the group's policy, so any member's node admits its holders.
//! A *limited* invitation, which has an expiry time or a maximum number of uses, cannot work that way: a
//! holder could backdate the request to join, and nodes cannot agree on a use count. Instead, the inviter's
//! node enforces the limits and adds each holder as a member. If that node later learns that the invitation
//! had already been revoked, it removes the holder again.

use std::time::Duration;

use bytes::Bytes;
use ovid_agent::codec::{Encoded as _, encoded};
use ovid_agent::time::Time;

use super::{CommandError, Node};
use crate::groups::group::{GroupRef, GroupSecret, INVITATION_PREFIX, Invitation};
use crate::groups::message::GroupId;
use crate::groups::person::{Identity, PersonId, to_base32};
use crate::groups::policy::{PolicyChange, PolicyError, Revocations, Role};
use crate::groups::stored::read;

/// The limits of an invitation. The default has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct InvitationLimits {
    /// How many users can join with the invitation.
    pub uses: Option<u32>,
    pub lasts: Option<Duration>,
}

/// A limited invitation, as the inviter's node stores it.
#[derive(Clone, Debug)]
pub(in crate::groups) struct Limited {
    key: PersonId,
    uses: u32,
    until_ms: u64,
    /// The revocations that were known when the invitation was issued. Any further revocation closes the
    /// invitation.
    after: Revocations,
    /// The users who were admitted recently, and when.
    admitted: Vec<(PersonId, u64)>,
}

encoded! { struct Limited { key, uses, until_ms, after, admitted } }

impl Limited {
    /// Decodes a group's stored invitations. Also accepts the older format, which lacks `admitted`.
    pub(in crate::groups) fn read_list(value: &Bytes) -> Option<Vec<Self>> {
        read(Some(value)).or_else(|| {
            let first: Vec<((PersonId, u32), (u64, Revocations))> = read(Some(value))?;
            let upgrade =
                |((key, uses), (until_ms, after))| Self { key, uses, until_ms, after, admitted: Vec::new() };
            Some(first.into_iter().map(upgrade).collect())
        })
    }
}

/// The maximum number of limited invitations per group that are open or were used recently.
const LIMITED_MAX: usize = 1_000;
/// How long an admission can be undone by a revocation that arrives late.
const ADMITTED_MS_MAX: u64 = 7 * 86_400_000;
/// How many invitations are remembered per sender, and from how many senders.
const RECEIVED_MAX: usize = 32;
const SENDERS_MAX: usize = 10_000;

impl Node {
    /// Creates an invitation to a private group, and records it as open in the group's policy.
    pub(crate) fn invite(&mut self, now: Time, id: GroupId) -> Result<Invitation, CommandError> {
        self.invite_limited(now, id, InvitationLimits::default())
    }

    /// Creates an invitation. If it has limits, a holder becomes a member only once this node receives their
    /// request to join.
    pub(crate) fn invite_limited(
        &mut self,
        now: Time,
        id: GroupId,
        limits: InvitationLimits,
    ) -> Result<Invitation, CommandError> {
        let (unix_ms, nodes) = (self.at(now).unix_ms, vec![self.address()]);
        let group = self.groups.get_mut(&id).ok_or(CommandError::NotFollowed)?;
        let seed = GroupSecret(self.secrets.fresh());
        let key = Identity::of_seed(seed.0).id();
        let (policy, opening) = (group.follower.policy(), PolicyChange::Invitation { key, is_open: true });
        policy.check(self.me.identity.id(), &opening)?;
        let invitation = Invitation::new(policy.group(), seed, nodes).ok_or(PolicyError::Public)?;
        if limits == InvitationLimits::default() {
            self.change_policy(now, id, opening)?;
        } else if group.limited.len() < LIMITED_MAX {
            let lasts_ms = limits.lasts.and_then(|lasts| u64::try_from(lasts.as_millis()).ok());
            let until_ms = unix_ms.saturating_add(lasts_ms.unwrap_or(u64::MAX));
            let uses = limits.uses.unwrap_or(u32::MAX);
            group.limited.push(Limited {
                key,
                uses,
                until_ms,
                after: policy.revocations(),
                admitted: Vec::new(),
            });
            self.stored.set(limited_name(id), Some(group.limited.encoded().into()));
        } else {
            return Err(PolicyError::Full(LIMITED_MAX).into());
        }
        Ok(invitation)
    }

    /// Closes one or all of a group's invitations. Users who have already joined stay members.
    pub(crate) fn close_invitations(
        &mut self,
        now: Time,
        id: GroupId,
        only: Option<&Invitation>,
    ) -> Result<(), CommandError> {
        let policy = self.groups.get(&id).ok_or(CommandError::NotFollowed)?.follower.policy();
        let changes = match only {
            Some(invitation) if invitation.group() != policy.group() => {
                return Err(CommandError::NotFollowed);
            }
            Some(invitation) => vec![closing(Identity::of_seed(invitation.seed.0).id())],
            None => policy.closings(),
        };
        self.change_policy_exactly(now, id, changes)
    }

    /// Admits the holders of this node's limited invitations, and closes the invitations that are expired,
    /// used up or revoked.
    pub(super) fn admit(&mut self, now: Time, id: GroupId) {
        let at = self.at(now);
        let Some(group) = self.groups.get_mut(&id).filter(|group| !group.limited.is_empty()) else { return };
        let (follower, mut has_changed) = (&mut group.follower, false);
        let (revocations, me) = (follower.policy().revocations(), self.me.identity.id());
        let revoked = follower.policy().revocation_times();
        group.limited.retain_mut(|limited| {
            let before = (limited.uses, limited.admitted.len());
            limited.admitted.retain(|&(person, admitted_ms)| {
                let was_revoked = revoked.iter().any(|(key, time_ms)| {
                    key.is_none_or(|key| key == limited.key)
                        && (limited.after.latest_ms + 1..admitted_ms).contains(time_ms)
                });
                if was_revoked && follower.policy().role(person) == Role::Member {
                    let _ = follower.change_policy(at, &self.me, PolicyChange::Removed { person, yes: true });
                }
                !was_revoked && at.unix_ms < admitted_ms + ADMITTED_MS_MAX
            });
            if limited.uses > 0 {
                let policy = follower.policy();
                if at.unix_ms >= limited.until_ms
                    || !policy.can_moderate(me)
                    || policy.is_closed(limited.key)
                    || revocations.exceed(&limited.after)
                {
                    limited.uses = 0;
                }
                for member in policy.applicants(limited.key) {
                    if let PolicyChange::Member { person, .. } = member
                        && limited.uses > 0
                        && follower.change_policy(at, &self.me, member).is_ok()
                    {
                        limited.uses -= 1;
                        limited.admitted.push((person, at.unix_ms));
                    }
                }
                if limited.uses == 0 {
                    // Ignore errors. This setting only tells later holders that the invitation is closed, and
                    // no node would admit them anyway.
                    let _ = follower.change_policy(at, &self.me, closing(limited.key));
                }
            }
            has_changed |= before != (limited.uses, limited.admitted.len());
            limited.uses > 0 || !limited.admitted.is_empty()
        });
        if has_changed {
            self.stored.set(limited_name(id), Some(group.limited.encoded().into()));
        }
    }

    /// Remembers the invitations in a private message, so that the user can follow their groups by name.
    pub(super) fn note_invitations(&mut self, from: PersonId, time_ms: u64, text: &str) {
        let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '-');
        let invitations = words.filter(|word| word.starts_with(INVITATION_PREFIX));
        for invitation in invitations.filter_map(|word| word.parse::<Invitation>().ok()) {
            if self.invitations.len() >= SENDERS_MAX && !self.invitations.contains_key(&from) {
                return;
            }
            let received = self.invitations.entry(from).or_default();
            received.retain(|(_, other)| other.group() != invitation.group());
            received.truncate(RECEIVED_MAX - 1);
            received.push_front((time_ms, invitation));
        }
    }

    /// The invitations that other users have sent, each with its sender.
    pub(crate) fn invitations(&self) -> impl Iterator<Item = (PersonId, &Invitation)> {
        let senders = self.invitations.iter().filter(|(from, _)| !self.is_ignored(**from));
        let others = senders.filter(|(from, _)| **from != self.me.identity.id());
        others.flat_map(|(from, received)| received.iter().map(|(_, invitation)| (*from, invitation)))
    }

    /// The most recent invitation to this group that the user has received.
    pub(super) fn newest_invitation(&self, group: &GroupRef) -> Option<Invitation> {
        let all =
            self.invitations.iter().filter(|(from, _)| !self.is_ignored(**from)).flat_map(|(_, all)| all);
        let newest = all.filter(|(_, it)| it.group() == group).max_by_key(|(time_ms, _)| *time_ms);
        newest.map(|(_, invitation)| invitation.clone())
    }

    pub(in crate::groups) fn invitations_named(
        &self,
        name: &str,
    ) -> impl Iterator<Item = (PersonId, &Invitation)> {
        self.invitations().filter(move |(_, invitation)| invitation.group().name() == name)
    }
}

fn closing(key: PersonId) -> PolicyChange {
    PolicyChange::Invitation { key, is_open: false }
}

/// The storage key of a group's limited invitations.
pub(super) fn limited_name(group: GroupId) -> String {
    format!("limited/{}", to_base32(&group.0))
}
