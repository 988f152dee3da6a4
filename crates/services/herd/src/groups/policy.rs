//! A group's policy: who may do what. It consists of signed settings, which every node keeps for as long as
//! it follows the group.
//!
//! **Merging.** Each setting writes one register, such as the topic or whether a given user is muted. For
//! each author and register, only the latest setting is kept, ordered by time and then by hash. The group's
//! nodes (its followers) therefore converge even if settings arrive in any order or more than once.
//!
//! **Permissions.** Only the founder appoints moderators. The founder and the moderators may set all other
//! registers. A setting is valid only while its author is *currently* the founder or a moderator. Dismissing
//! a moderator therefore undoes their settings, even ones that they backdate. Settings that removed a user or
//! closed an invitation must stay in effect, so the founder re-signs them along with the dismissal. Among
//! valid settings, the latest wins. The founder and the moderators cannot be muted or removed.
//!
//! **Private groups** have members. A user becomes a member by being added by a moderator or by using an open
//! invitation. Once any moderator closes an invitation, it stays closed. Closing an invitation or dismissing
//! a moderator also invalidates the memberships that depend on it, so the author of such a change adds those
//! members again explicitly. A user who joined concurrently with the change is missed and needs a new
//! invitation. Removing a user closes all invitations, since that user may have copies of them. Members can
//! also [leave](farewell).
//!
//! **Limits.** For each author and kind of register, only a limited number of the most recent settings are
//! kept. A similar limit applies to the users who joined through one invitation. The retained settings do not
//! depend on the order of arrival, and an author who reaches a limit loses only their own settings. An
//! unauthorized setting is kept in a small pool, because the setting that authorizes its author may arrive
//! later. If the pool evicts it too early, anti-entropy detects the difference and the followers exchange
//! their settings again.

mod admission;
mod changes;
mod farewell;
mod setting;
#[cfg(test)]
mod tests;
mod view;

use std::collections::BTreeMap;

use ovid_agent::codec::encoded;
use ovid_agent::sorted::SortedMap;
use thiserror::Error;

pub(super) use self::admission::Revocations;
pub(crate) use self::changes::{MEMBERS_MAX, PolicyError};
use self::setting::Register;
#[cfg(test)]
pub(crate) use self::setting::Ticket;
pub(crate) use self::setting::{FOR_GOOD, NICK_BYTES_MAX, PolicyChange, Setting, TOPIC_BYTES_MAX};
use self::view::View;
use super::group::{Access, GroupRef};
use super::message::{GroupId, Place};
use super::person::{BoxKey, Identity, PersonId};

/// The policy of one group: its settings and the state derived from them.
#[derive(Clone, Debug)]
pub(crate) struct GroupPolicy {
    group: GroupRef,
    id: GroupId,
    settings: SortedMap<(Register, PersonId), Stored>,
    /// The latest encrypted topic that each member has set. It is valid only while that member is the founder
    /// or a moderator.
    topics: SortedMap<PersonId, SealedTopic>,
    view: View,
}

/// A topic of a private group, with the position of the message that set it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SealedTopic {
    pub place: Place,
    pub text: String,
}

#[derive(Clone, Debug)]
struct Stored {
    setting: Setting,
    hash: [u8; 32],
}

/// A setting's time and hash. Of two conflicting settings, the one with the greater version wins.
type Version = (u64, [u8; 32]);

/// A user's role in a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Role {
    Founder,
    Moderator,
    /// In a public group, every user who has not been removed is a member.
    Member,
    Outsider,
}

/// A member of a private group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    pub box_key: BoxKey,
    pub nick: String,
}

/// The result of accepting settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    /// Whether a setting was both new and valid, so that other followers should receive it too.
    pub is_news: bool,
    pub list: Vec<Change>,
}

/// An effect of a setting that is visible to users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Topic(String),
    Moderator { person: PersonId, yes: bool },
    Removed { person: PersonId, yes: bool },
    Muted { person: PersonId, until_ms: u64 },
    Member { person: PersonId, yes: bool },
}

/// Why a setting was rejected. The policy is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum Refused {
    #[error("this group is unmoderated and has no settings")]
    Unmoderated,
    /// Either the author's clock or the local clock is wrong.
    #[error("the timestamp is {} minutes in the future", .ahead_ms / 60_000)]
    Future { ahead_ms: u64 },
    #[error("the signature is invalid for this group, or the text is too long")]
    Forged,
}

/// A key epoch. The epoch changes with every setting that can revoke access. New messages are encrypted only
/// with a group key that was created in the current epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Epoch {
    pub tag: [u8; 16],
    /// The users who were most recently removed or have left. The list travels with the epoch's keys, so that
    /// even a follower that has not yet heard of this withholds those keys from them.
    pub removed: Vec<Mark>,
}

/// The first 8 bytes of a user's public key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Mark(pub [u8; 8]);

encoded! { struct Epoch { tag, removed } }
encoded! { struct Mark(mark) }
encoded! { struct SealedTopic { place, text } }

/// How far a setting's timestamp may be ahead of the local clock.
pub(crate) const AHEAD_MS_MAX: u64 = 5 * 60 * 1000;
/// The maximum number of settings that wait for their author to be authorized.
const POOL_MAX: usize = 100;
/// The maximum number of users who can join through one open invitation.
const NEWCOMERS_MAX: usize = 100;
/// The maximum number of removals that an epoch lists. Older removals are assumed to have reached every
/// follower.
pub(super) const EPOCH_REMOVED_MAX: usize = 100;

/// A class of settings whose number is capped by one shared limit.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Quota {
    Leader(PersonId, u8),
    Newcomers(PersonId),
    Pool,
}

impl GroupPolicy {
    pub(crate) fn new(group: GroupRef) -> Self {
        let founder = match group.access() {
            Access::Private { founder, .. } => Some(*founder),
            _ => None,
        };
        let settings = SortedMap::new();
        Self { id: group.id(), group, view: View::of(founder, &settings), settings, topics: SortedMap::new() }
    }

    pub(crate) fn group(&self) -> &GroupRef {
        &self.group
    }

    #[cfg(test)]
    pub(crate) fn accept(&mut self, setting: Setting, now_ms: u64) -> Result<Changes, Refused> {
        let (register, author) = (setting.ruling.register(), setting.author);
        if !self.store(setting, now_ms)? {
            return Ok(Changes::default());
        }
        let list = self.refresh();
        let is_news = self.settings.contains_key(&(register, author)) && self.counts(register, author);
        Ok(Changes { is_news, list })
    }

    /// Accepts a batch of settings, which is faster than accepting them one by one. Skips rejected settings.
    pub(crate) fn merge(&mut self, settings: impl IntoIterator<Item = Setting>, now_ms: u64) -> Changes {
        let before = self.fingerprint();
        for setting in settings {
            let _ = self.store(setting, now_ms);
        }
        let list = self.refresh();
        Changes { is_news: self.fingerprint() != before, list }
    }

    /// Removes the settings that `me` created while the local clock was ahead, and returns copies signed with
    /// the current time. Other followers reject the originals.
    pub(crate) fn set_again(&mut self, me: &Identity, now_ms: u64) -> Vec<Setting> {
        let is_ahead =
            |author, stored: &Stored| author == me.id() && stored.setting.time_ms > now_ms + AHEAD_MS_MAX;
        let ahead = self.settings.iter().filter(|((_, author), stored)| is_ahead(*author, stored));
        let policy_changes: Vec<PolicyChange> =
            ahead.map(|(_, stored)| stored.setting.ruling.clone()).collect();
        self.settings.retain(|(_, author), stored| !is_ahead(*author, stored));
        policy_changes.into_iter().map(|change| self.sign(me, now_ms, change)).collect()
    }

    /// The valid settings, in an order in which another follower can accept them one by one.
    pub(crate) fn settings(&self) -> impl Iterator<Item = &Setting> {
        self.effective_settings().map(|stored| &stored.setting)
    }

    /// All settings, including those that are not valid, for storage and anti-entropy.
    ///
    /// Some become valid later: a newcomer's membership setting, for example, is invalid until the founder's
    /// settings arrive. An invalid setting can also replace a valid one by the same author, as when an
    /// existing member joins again with a closed invitation. The followers converge only if they exchange
    /// invalid settings too.
    pub(crate) fn all_settings(&self) -> impl Iterator<Item = &Setting> {
        self.settings.values().map(|stored| &stored.setting)
    }

    /// Whether the policy has this setting, or one by the same author that overwrites it. A setting that is
    /// dated in the future is overwritten by any other, as [`Self::set_again`] does.
    pub(super) fn includes(&self, setting: &Setting, now_ms: u64) -> bool {
        self.settings.get(&(setting.ruling.register(), setting.author)).is_some_and(|stored| {
            stored.version() >= (setting.time_ms, setting.hash()) || setting.time_ms > now_ms + AHEAD_MS_MAX
        })
    }

    /// A hash of the valid settings, which followers compare to detect differences.
    pub(crate) fn fingerprint(&self) -> u64 {
        self.effective_settings().fold(0, |sum, stored| {
            let part = stored.hash.first_chunk().expect("a hash has 32 bytes");
            sum.wrapping_add(u64::from_be_bytes(*part))
        })
    }

    /// The topic, or an empty string if there is none.
    pub(crate) fn topic(&self) -> &str {
        self.view.topic.as_ref().map_or("", |(_, topic)| topic)
    }

    /// The user who set the topic, and when.
    pub(crate) fn topic_setter(&self) -> Option<(PersonId, u64)> {
        let ((time_ms, _), _) = self.view.topic.as_ref()?;
        Some((self.view.topic_author?, *time_ms))
    }

    /// The current topic, if it was set by an encrypted message.
    pub(super) fn sealed_topic(&self) -> Option<&SealedTopic> {
        let (author, time_ms) = self.topic_setter()?;
        self.topics.get(&author).filter(|topic| topic.place.time_ms == time_ms)
    }

    pub(super) fn sealed_topics(&self) -> Vec<SealedTopic> {
        self.topics.values().cloned().collect()
    }

    /// Keeps an encrypted topic, unless it is invalid or its author has set a later one.
    pub(super) fn offer_topic(&mut self, topic: SealedTopic) -> Option<Vec<Change>> {
        let author = topic.place.id.stream.author;
        let has_room = self.topics.len() < MEMBERS_MAX || self.can_moderate(author);
        let is_new = self.topics.get(&author).map_or(has_room, |known| known.place < topic.place);
        if !is_new || !PolicyChange::Topic(topic.text.clone()).has_valid_text() {
            return None;
        }
        self.topics.insert(author, topic);
        Some(self.refresh())
    }

    /// Whether a user is the founder or a moderator.
    pub(super) fn can_moderate(&self, person: PersonId) -> bool {
        self.view.can_moderate(person)
    }

    pub(crate) fn role(&self, person: PersonId) -> Role {
        if self.has_left(person) { Role::Outsider } else { self.listed_role(person) }
    }

    /// A user's role, regardless of whether they have left.
    pub(crate) fn listed_role(&self, person: PersonId) -> Role {
        let is_member = match self.group.access() {
            Access::Open => true,
            Access::Founded => !self.view.is_removed(person),
            Access::Private { .. } => self.view.is_listed(person),
            Access::Direct { people, .. } => person == people.0 || person == people.1,
        };
        if self.group.is_founder(person) {
            Role::Founder
        } else if self.view.moderators.contains(&person) {
            Role::Moderator
        } else if is_member {
            Role::Member
        } else {
            Role::Outsider
        }
    }

    pub(crate) fn may_write(&self, person: PersonId, now_ms: u64) -> bool {
        !self.has_left(person) && self.is_unrestricted(person, now_ms)
    }

    /// Whether a user may write, or might if they had not left.
    pub(crate) fn is_unrestricted(&self, person: PersonId, now_ms: u64) -> bool {
        match self.listed_role(person) {
            Role::Founder | Role::Moderator => true,
            Role::Member => self.view.muted_until(person) <= now_ms,
            Role::Outsider => false,
        }
    }

    /// Whether a user was allowed to write at `time_ms`. In a private group, a later removal does not change
    /// the result.
    pub(crate) fn could_write(&self, person: PersonId, time_ms: u64) -> bool {
        let is_public = !matches!(self.group.access(), Access::Private { .. });
        self.view.could_write(person, time_ms)
            && !(is_public && self.is_removed(person))
            && self.resigned_at_ms(person).is_none_or(|resigned_ms| time_ms <= resigned_ms)
    }

    pub(crate) fn is_removed(&self, person: PersonId) -> bool {
        self.view.is_removed(person)
    }

    /// The members of a private group whose encryption keys are known.
    pub(crate) fn members(&self) -> &BTreeMap<PersonId, Member> {
        &self.view.members
    }

    pub(super) fn epoch(&self) -> &Epoch {
        &self.view.epoch
    }

    /// Stores a setting unless its author has a later one for the same register. Returns whether it was
    /// stored.
    fn store(&mut self, setting: Setting, now_ms: u64) -> Result<bool, Refused> {
        if !self.is_moderated() {
            return Err(Refused::Unmoderated);
        }
        let ahead_ms = setting.time_ms.saturating_sub(now_ms);
        if ahead_ms > AHEAD_MS_MAX {
            return Err(Refused::Future { ahead_ms });
        }
        let present = self.settings.get(&(setting.ruling.register(), setting.author));
        if present.is_some_and(|present| present.version() >= (setting.time_ms, setting.hash())) {
            return Ok(false);
        }
        if !setting.ruling.has_valid_text() || !setting.is_genuine(self.id) {
            return Err(Refused::Forged);
        }
        self.learn_founder(setting.author);
        self.keep(setting);
        Ok(true)
    }

    fn keep(&mut self, setting: Setting) {
        let key = (setting.ruling.register(), setting.author);
        self.settings.insert(key, Stored { hash: setting.hash(), setting });
    }

    fn is_moderated(&self) -> bool {
        matches!(self.group.access(), Access::Founded | Access::Private { .. })
    }

    /// Records `person` as the founder if the group's name confirms it. The name of a founded group contains
    /// only a hash of the founder's key, so each author has to be tested against it.
    fn learn_founder(&mut self, person: PersonId) {
        if self.view.founder.is_none() && self.group.is_founder(person) {
            self.view.founder = Some(person);
        }
    }

    /// Recomputes the view and enforces the limits after settings have been added.
    fn refresh(&mut self) -> Vec<Change> {
        let founder = self.view.founder;
        let before = std::mem::replace(&mut self.view, View::of(founder, &self.settings));
        while self.prune() {
            self.view = View::of(founder, &self.settings);
        }
        for (author, SealedTopic { place, text }) in &self.topics {
            self.view.add_topic(*author, (place.time_ms, author.0), text);
        }
        self.view.changes_since(&before)
    }

    fn prune(&mut self) -> bool {
        let mut quotas = SortedMap::<Quota, Vec<(Version, (Register, PersonId))>>::new();
        for (&(register, author), stored) in &self.settings {
            if let Some(quota) = self.quota(register, author) {
                quotas.entry(quota).or_default().push((stored.version(), (register, author)));
            }
        }
        let before = self.settings.len();
        for (quota, mut settings) in quotas {
            let limit = match quota {
                Quota::Leader(..) => settings.first().map_or(0, |(_, (register, _))| register.limit()),
                Quota::Newcomers(_) => NEWCOMERS_MAX,
                Quota::Pool => POOL_MAX,
            };
            if settings.len() > limit {
                settings.sort_unstable_by(|one, other| other.cmp(one));
                for (_, key) in &settings[limit..] {
                    self.settings.remove(key);
                }
            }
        }
        self.settings.len() < before
    }

    /// The limit that applies to a setting. Members' settings about themselves usually need no limit, since
    /// each member has at most three.
    fn quota(&self, register: Register, author: PersonId) -> Option<Quota> {
        if self.view.may_set(author, register) {
            return Some(Quota::Leader(author, register.kind()));
        }
        if !self.counts(register, author) {
            return Some(Quota::Pool);
        }
        let invitation = self.view.newcomers.get(&author).filter(|_| register == Register::Member(author));
        invitation.map(|invitation| Quota::Newcomers(*invitation))
    }

    fn counts(&self, register: Register, author: PersonId) -> bool {
        self.view.may_set(author, register) || (register.is_about(author) && self.view.is_listed(author))
    }

    fn effective_settings(&self) -> impl Iterator<Item = &Stored> {
        self.settings
            .iter()
            .filter(|((register, author), _)| self.counts(*register, *author))
            .map(|entry| entry.1)
    }
}

impl Stored {
    fn version(&self) -> Version {
        (self.setting.time_ms, self.hash)
    }

    /// Whether this setting, or undoing it, can revoke a user's access.
    fn can_revoke_access(&self) -> bool {
        matches!(
            self.setting.ruling,
            PolicyChange::Moderator { .. }
                | PolicyChange::Removed { .. }
                | PolicyChange::Invitation { is_open: false, .. }
        )
    }
}

impl Epoch {
    fn new(hash: [u8; 32], removed: impl Iterator<Item = (Version, PersonId)>) -> Self {
        let tag = *hash.first_chunk().expect("a hash has 32 bytes");
        Self { tag, removed: Mark::of_latest(removed) }
    }
}

impl Mark {
    /// The marks of the users with the latest versions, most recent first.
    fn of_latest(people: impl Iterator<Item = (Version, PersonId)>) -> Vec<Self> {
        let mut people: Vec<_> = people.collect();
        people.sort_unstable_by(|one, other| other.cmp(one));
        people.into_iter().take(EPOCH_REMOVED_MAX).map(|(_, person)| Self::of(person)).collect()
    }

    pub(super) fn of(person: PersonId) -> Self {
        Self(*person.0.first_chunk().expect("a key has 32 bytes"))
    }
}
