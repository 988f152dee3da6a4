//! Who may do what in a group: signed settings, which all followers keep for as long as they follow it.
//!
//! **Merging.** A setting belongs to a register, such as the topic, or whether some person is muted. Of each author the latest setting of a register is
//! kept, by its time and then by its hash. So followers may get settings in any order and several times, and end up with the same ones.
//!
//! **Rights.** The founder names moderators, and both set everything else. A setting counts as long as its author is the founder or a moderator *now*.
//! So dismissing a moderator undoes what they have set, and nobody gains anything by a wrong time. Of several settings that count the latest holds.
//! Nobody can mute or remove the founder and the moderators.
//!
//! **Private groups** have members. A moderator names them, or they come in by an invitation that is open. An invitation that one moderator has closed
//! stays closed. Whoever closes it names those who came in by it, and so does a founder who dismisses a moderator: they stay. Only somebody who came
//! in at the same moment needs a new invitation. Removing a person closes all invitations, since that person may have them.
//!
//! **Limits.** Of each author a limited number of registers of a kind is kept, the ones set last; of the newcomers by one invitation as well. Which
//! ones these are does not depend on the order of arrival. Who meets a limit gives up only their own settings. A setting whose author has no right to it waits
//! in a small pool, since the setting that gives the right can arrive later. If the pool forgets it, the followers' fingerprints differ, and they
//! exchange their settings again.

mod rulings;
mod setting;
#[cfg(test)]
mod tests;
mod view;

use std::collections::BTreeMap;

use ovid_agent::codec::encoded;
use thiserror::Error;

pub use self::rulings::{MEMBERS_MAX, RulingError};
use self::setting::Register;
pub use self::setting::{FOR_GOOD, NICK_BYTES_MAX, Ruling, Setting, TOPIC_BYTES_MAX, Ticket};
use self::view::View;
use super::group::{Access, GroupRef};
use super::message::GroupId;
use super::person::{BoxKey, Identity, PersonId};

/// The settings of one group.
#[derive(Clone, Debug)]
pub struct Charter {
    group: GroupRef,
    id: GroupId,
    settings: BTreeMap<(Register, PersonId), Stored>,
    view: View,
}

#[derive(Clone, Debug)]
struct Stored {
    setting: Setting,
    hash: [u8; 32],
}

/// When something was set, and the hash of the setting. Of two settings the one with the greater place holds.
type Place = (u64, [u8; 32]);

/// What somebody is in a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    Founder,
    Moderator,
    /// In groups that are not private: everybody who was not removed.
    Member,
    Outsider,
}

/// Somebody who belongs to a private group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub box_key: BoxKey,
    pub nick: String,
}

/// What a setting has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// It was not known, and it counts: other followers should get it, too.
    pub is_news: bool,
    pub list: Vec<Change>,
}

/// Something that people notice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Topic(String),
    Moderator { person: PersonId, yes: bool },
    Removed { person: PersonId, yes: bool },
    Muted { person: PersonId, until_ms: u64 },
    Member { person: PersonId, yes: bool },
}

/// Why a setting was not accepted. Nothing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Refused {
    #[error("nobody can set anything in this group")]
    Unmoderated,
    /// The author's clock is wrong, or ours.
    #[error("set at a time that is {} minutes ahead", .ahead_ms / 60_000)]
    Future { ahead_ms: u64 },
    #[error("not signed by its author for this group, or with too long a text")]
    Forged,
}

/// It changes with every setting that can shut somebody out. So a key that was made in an epoch is not used after it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Epoch {
    pub tag: [u8; 16],
    /// Whom a follower must not give the key, even if their removal has not reached it yet: the last ones.
    pub removed: Vec<Mark>,
}

/// The beginning of a person's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Mark(pub [u8; 8]);

encoded! { struct Epoch { tag, removed } }
encoded! { struct Mark(mark) }

/// How far the time of a setting may be ahead of ours.
pub const AHEAD_MS_MAX: u64 = 5 * 60 * 1000;
/// How many settings wait for the one that gives their author the right.
const POOL_MAX: usize = 100;
/// How many people can come in by one invitation before a moderator closes it.
const NEWCOMERS_MAX: usize = 100;
/// How many removals an epoch names. Earlier ones have reached everybody.
pub(super) const EPOCH_REMOVED_MAX: usize = 100;

/// Settings that are limited together.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Drawer {
    Leader(PersonId, u8),
    Newcomers(PersonId),
    Pool,
}

impl Charter {
    pub fn new(group: GroupRef) -> Self {
        let founder = match group.access() {
            Access::Private { founder, .. } => Some(*founder),
            _ => None,
        };
        let settings = BTreeMap::new();
        Self { id: group.id(), group, view: View::of(founder, &settings), settings }
    }

    pub fn group(&self) -> &GroupRef {
        &self.group
    }

    pub fn accept(&mut self, setting: Setting, now_ms: u64) -> Result<Changes, Refused> {
        let (register, author) = (setting.ruling.register(), setting.author);
        if !self.store(setting, now_ms)? {
            return Ok(Changes::default());
        }
        let list = self.refresh();
        let is_news = self.settings.contains_key(&(register, author)) && self.counts(register, author);
        Ok(Changes { is_news, list })
    }

    /// Accepts many settings at once, which takes less time. Those that are refused are left out.
    pub fn merge(&mut self, settings: impl IntoIterator<Item = Setting>, now_ms: u64) -> Changes {
        let before = self.fingerprint();
        for setting in settings {
            let _ = self.store(setting, now_ms);
        }
        let list = self.refresh();
        Changes { is_news: self.fingerprint() != before, list }
    }

    /// Sets again what `me` has set while their clock was ahead. Others have refused it.
    pub fn set_again(&mut self, me: &Identity, now_ms: u64) -> Vec<Setting> {
        let is_ahead =
            |author, stored: &Stored| author == me.id() && stored.setting.time_ms > now_ms + AHEAD_MS_MAX;
        let ahead = self.settings.iter().filter(|((_, author), stored)| is_ahead(*author, stored));
        let rulings: Vec<Ruling> = ahead.map(|(_, stored)| stored.setting.ruling.clone()).collect();
        self.settings.retain(|(_, author), stored| !is_ahead(*author, stored));
        rulings.into_iter().map(|ruling| self.sign(me, now_ms, ruling)).collect()
    }

    /// All settings that count, in an order in which another follower can accept them one by one.
    pub fn settings(&self) -> impl Iterator<Item = &Setting> {
        self.counting().map(|stored| &stored.setting)
    }

    /// All settings, to be stored and exchanged. Some wait for others before they count: what a newcomer says waits for the founder's settings.
    /// One without effect can be later than a setting of the same author that counts elsewhere: a member has used a closed invitation, for example.
    /// Without it the followers would never agree.
    pub fn all_settings(&self) -> impl Iterator<Item = &Setting> {
        self.settings.values().map(|stored| &stored.setting)
    }

    /// Equal for followers who have the same settings.
    pub fn fingerprint(&self) -> u64 {
        self.counting().fold(0, |sum, stored| {
            let part = stored.hash.first_chunk().expect("a hash is longer");
            sum.wrapping_add(u64::from_be_bytes(*part))
        })
    }

    /// Empty if there is none.
    pub fn topic(&self) -> &str {
        self.view.topic.as_ref().map_or("", |(_, topic)| topic)
    }

    pub fn role(&self, person: PersonId) -> Role {
        let is_member = match self.group.access() {
            Access::Open => true,
            Access::Founded => !self.view.is_removed(person),
            Access::Private { .. } => self.view.members.contains_key(&person),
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

    pub fn may_write(&self, person: PersonId, now_ms: u64) -> bool {
        match self.role(person) {
            Role::Founder | Role::Moderator => true,
            Role::Member => self.view.muted_until(person) <= now_ms,
            Role::Outsider => false,
        }
    }

    /// Whether somebody could write at an earlier time. Members of a private group who were removed later could.
    pub fn could_write(&self, person: PersonId, time_ms: u64) -> bool {
        let is_public = !matches!(self.group.access(), Access::Private { .. });
        self.view.could_write(person, time_ms) && !(is_public && self.is_removed(person))
    }

    pub fn is_removed(&self, person: PersonId) -> bool {
        self.view.is_removed(person)
    }

    /// The people of a private group, as far as their keys are known.
    pub fn members(&self) -> &BTreeMap<PersonId, Member> {
        &self.view.members
    }

    pub(super) fn epoch(&self) -> &Epoch {
        &self.view.epoch
    }

    /// Keeps a setting, if there is no later one by the same author.
    fn store(&mut self, setting: Setting, now_ms: u64) -> Result<bool, Refused> {
        if !self.is_moderated() {
            return Err(Refused::Unmoderated);
        }
        let ahead_ms = setting.time_ms.saturating_sub(now_ms);
        if ahead_ms > AHEAD_MS_MAX {
            return Err(Refused::Future { ahead_ms });
        }
        let present = self.settings.get(&(setting.ruling.register(), setting.author));
        if present.is_some_and(|present| present.place() >= (setting.time_ms, setting.hash())) {
            return Ok(false);
        }
        if !setting.ruling.has_proper_text() || !setting.is_genuine(self.id) {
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

    /// The name of a founded group says only whether somebody is the founder, not who.
    fn learn_founder(&mut self, person: PersonId) {
        if self.view.founder.is_none() && self.group.is_founder(person) {
            self.view.founder = Some(person);
        }
    }

    /// Computes the view again after settings were added, and keeps the limits.
    fn refresh(&mut self) -> Vec<Change> {
        let founder = self.view.founder;
        let before = std::mem::replace(&mut self.view, View::of(founder, &self.settings));
        while self.prune() {
            self.view = View::of(founder, &self.settings);
        }
        self.view.changes_since(&before)
    }

    fn prune(&mut self) -> bool {
        let mut drawers = BTreeMap::<Drawer, Vec<(Place, (Register, PersonId))>>::new();
        for (&(register, author), stored) in &self.settings {
            if let Some(drawer) = self.drawer(register, author) {
                drawers.entry(drawer).or_default().push((stored.place(), (register, author)));
            }
        }
        let before = self.settings.len();
        for (drawer, mut settings) in drawers {
            let limit = match drawer {
                Drawer::Leader(..) => settings.first().map_or(0, |(_, (register, _))| register.limit()),
                Drawer::Newcomers(_) => NEWCOMERS_MAX,
                Drawer::Pool => POOL_MAX,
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

    /// What a setting is limited with. A member's word about themselves needs no limit: there is one for each member.
    fn drawer(&self, register: Register, author: PersonId) -> Option<Drawer> {
        if self.view.may_set(author, register) {
            return Some(Drawer::Leader(author, register.kind()));
        }
        if !self.counts(register, author) {
            return Some(Drawer::Pool);
        }
        self.view.newcomers.get(&author).map(|invitation| Drawer::Newcomers(*invitation))
    }

    fn counts(&self, register: Register, author: PersonId) -> bool {
        self.view.may_set(author, register)
            || (register == Register::Member(author) && self.view.members.contains_key(&author))
    }

    fn counting(&self) -> impl Iterator<Item = &Stored> {
        self.settings
            .iter()
            .filter(|((register, author), _)| self.counts(*register, *author))
            .map(|entry| entry.1)
    }
}

impl Stored {
    fn place(&self) -> Place {
        (self.setting.time_ms, self.hash)
    }

    /// Whether somebody could lose access by it, or by undoing it.
    fn can_shut_out(&self) -> bool {
        matches!(
            self.setting.ruling,
            Ruling::Moderator { .. } | Ruling::Removed { .. } | Ruling::Invitation { is_open: false, .. }
        )
    }
}

impl Epoch {
    fn new(hash: [u8; 32], removed: Vec<PersonId>) -> Self {
        let tag = *hash.first_chunk().expect("a hash is longer");
        Self { tag, removed: removed.into_iter().take(EPOCH_REMOVED_MAX).map(Mark::of).collect() }
    }
}

impl Mark {
    pub(super) fn of(person: PersonId) -> Self {
        Self(*person.0.first_chunk().expect("a key is longer"))
    }
}
