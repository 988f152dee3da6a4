//! The state derived from a group's settings. The view depends only on the settings, so nodes with the same
//! settings have the same view.

use std::collections::{BTreeMap, BTreeSet};

use ovid_agent::sorted::{SortedMap, SortedSet};
use sha2::{Digest, Sha256};

use super::farewell::Departure;
use super::setting::{PolicyChange, Register};
use super::{Change, Epoch, Member, Stored, Version};
use crate::groups::person::PersonId;

#[derive(Clone, Debug, Default)]
pub(super) struct View {
    pub founder: Option<PersonId>,
    pub moderators: BTreeSet<PersonId>,
    pub topic: Option<(Version, String)>,
    pub topic_author: Option<PersonId>,
    pub members: BTreeMap<PersonId, Member>,
    /// The users who would be members if they had not left. They and the members are *listed*.
    pub left: BTreeMap<PersonId, Departure>,
    /// Maps each member who was admitted only by an invitation to that invitation's key.
    pub newcomers: BTreeMap<PersonId, PersonId>,
    pub epoch: Epoch,
    pub opened: BTreeSet<PersonId>,
    pub closed: BTreeSet<PersonId>,
    removed: SortedMap<PersonId, (Version, bool)>,
    muted: SortedMap<PersonId, (Version, u64)>,
}

/// The membership settings about one user.
#[derive(Default)]
struct Candidate<'s> {
    /// The latest setting by a moderator or the founder.
    named: Option<&'s Stored>,
    /// The membership setting that the user signed for themselves.
    own: Option<&'s Stored>,
}

impl View {
    pub(super) fn of(founder: Option<PersonId>, settings: &SortedMap<(Register, PersonId), Stored>) -> Self {
        let mut view = Self { founder, ..Self::default() };
        let mut candidates = SortedMap::<PersonId, Candidate<'_>>::new();
        let mut narrowing = Sha256::new();
        // Iterate in register order, because each register depends only on earlier ones.
        for ((register, author), stored) in settings {
            let may_set = view.may_set(*author, *register);
            if let Register::Member(person) = register {
                let candidate = candidates.entry(*person).or_default();
                if author == person {
                    candidate.own = Some(stored);
                }
                if may_set && candidate.named.is_none_or(|named| named.version() < stored.version()) {
                    candidate.named = Some(stored);
                }
            } else if may_set {
                view.add(stored);
                if stored.can_revoke_access() {
                    narrowing.update(stored.hash);
                }
            }
        }
        for (person, candidate) in candidates {
            view.add_candidate(person, &candidate);
            if let Some(departure) = view.departure(settings, person)
                && view.members.remove(&person).is_some()
            {
                view.left.insert(person, departure);
                narrowing.update(departure.version.1);
            }
        }
        let departures = view.left.iter().map(|(person, departure)| (departure.version, *person));
        view.epoch = Epoch::new(narrowing.finalize().into(), view.removals().chain(departures));
        view
    }

    pub(super) fn is_listed(&self, person: PersonId) -> bool {
        self.members.contains_key(&person) || self.left.contains_key(&person)
    }

    pub(super) fn is_open(&self, invitation: PersonId) -> bool {
        self.opened.contains(&invitation) && !self.closed.contains(&invitation)
    }

    pub(super) fn can_moderate(&self, person: PersonId) -> bool {
        self.founder == Some(person) || self.moderators.contains(&person)
    }

    /// Whether the author's role permits writing this register (one piece of state, such as the topic).
    pub(super) fn may_set(&self, author: PersonId, register: Register) -> bool {
        match register {
            Register::Moderator(_) => self.founder == Some(author),
            _ => self.can_moderate(author),
        }
    }

    pub(super) fn is_removed(&self, person: PersonId) -> bool {
        !self.can_moderate(person) && self.removed.get(&person).is_some_and(|(_, yes)| *yes)
    }

    /// Whether a user has been removed at some point, even if they were readmitted.
    pub(super) fn was_removed(&self, person: PersonId) -> bool {
        self.removed.contains_key(&person)
    }

    /// The time at which a user's mute ends, or zero if the user is not muted.
    pub(super) fn muted_until(&self, person: PersonId) -> u64 {
        if self.can_moderate(person) {
            0
        } else {
            self.muted.get(&person).map_or(0, |(_, until_ms)| *until_ms)
        }
    }

    /// Whether a user was neither removed nor muted at `time_ms`.
    pub(super) fn could_write(&self, person: PersonId, time_ms: u64) -> bool {
        let was_removed =
            self.removed.get(&person).is_some_and(|((since_ms, _), yes)| *yes && *since_ms <= time_ms);
        let was_muted = self
            .muted
            .get(&person)
            .is_some_and(|((since_ms, _), until_ms)| *since_ms <= time_ms && time_ms < *until_ms);
        self.can_moderate(person) || (!was_removed && !was_muted)
    }

    pub(super) fn open_invitations(&self) -> impl Iterator<Item = PersonId> {
        self.opened.difference(&self.closed).copied()
    }

    /// The user-visible differences between `before` and this view.
    pub(super) fn changes_since(&self, before: &Self) -> Vec<Change> {
        let mut changes = Vec::new();
        let topic = |view: &Self| view.topic.as_ref().map_or_default(|(_, topic)| topic.clone());
        if topic(self) != topic(before) {
            changes.push(Change::Topic(topic(self)));
        }
        for &person in self.moderators.symmetric_difference(&before.moderators) {
            changes.push(Change::Moderator { person, yes: self.moderators.contains(&person) });
        }
        let people =
            |view: &Self| view.removed.keys().chain(view.muted.keys()).copied().collect::<SortedSet<_>>();
        for person in people(self).into_iter().chain(people(before)).collect::<SortedSet<_>>() {
            if self.is_removed(person) != before.is_removed(person) {
                changes.push(Change::Removed { person, yes: self.is_removed(person) });
            }
            if self.muted_until(person) != before.muted_until(person) {
                changes.push(Change::Muted { person, until_ms: self.muted_until(person) });
            }
        }
        let is_same = |person: &PersonId| {
            self.members.contains_key(person) == before.members.contains_key(person)
                || self.is_removed(*person)
        };
        let members: SortedSet<_> = self.members.keys().chain(before.members.keys()).collect();
        for &person in members.into_iter().filter(|person| !is_same(person)) {
            changes.push(Change::Member { person, yes: self.members.contains_key(&person) });
        }
        changes
    }

    fn add(&mut self, stored: &Stored) {
        let version = stored.version();
        match &stored.setting.ruling {
            PolicyChange::Moderator { person, yes: true } => {
                self.moderators.insert(*person);
            }
            PolicyChange::Invitation { key, is_open } => {
                // Closing an invitation wins regardless of timestamps, so a false timestamp cannot reopen it.
                if *is_open { &mut self.opened } else { &mut self.closed }.insert(*key);
            }
            PolicyChange::Removed { person, yes } => keep_latest(&mut self.removed, *person, version, *yes),
            PolicyChange::Muted { person, until_ms } => {
                keep_latest(&mut self.muted, *person, version, *until_ms);
            }
            PolicyChange::Topic(topic) => self.add_topic(stored.setting.author, version, topic),
            PolicyChange::Moderator { .. } | PolicyChange::Member { .. } => {}
        }
    }

    pub(super) fn add_topic(&mut self, author: PersonId, version: Version, topic: &str) {
        if self.can_moderate(author) && self.topic.as_ref().is_none_or(|(latest, _)| *latest < version) {
            (self.topic, self.topic_author) = (Some((version, topic.to_owned())), Some(author));
        }
    }

    fn add_candidate(&mut self, person: PersonId, candidate: &Candidate<'_>) {
        // For the key and nickname, the user's own setting takes precedence over a moderator's.
        let Some(Stored { setting, .. }) = candidate.own.or(candidate.named) else { return };
        let PolicyChange::Member { box_key, nick, ticket, .. } = &setting.ruling else { return };
        if self.is_removed(person) {
            return;
        }
        if candidate.named.is_none() {
            let Some(invitation) = ticket.map(|ticket| ticket.invitation) else { return };
            if !self.is_open(invitation) {
                return;
            }
            self.newcomers.insert(person, invitation);
        }
        self.members.insert(person, Member { box_key: *box_key, nick: nick.clone() });
    }

    pub(super) fn removals(&self) -> impl Iterator<Item = (Version, PersonId)> {
        let all = self.removed.iter().map(|(person, (version, _))| (*version, *person));
        all.filter(|(_, person)| self.is_removed(*person))
    }
}

fn keep_latest<T>(map: &mut SortedMap<PersonId, (Version, T)>, person: PersonId, version: Version, value: T) {
    if map.get(&person).is_none_or(|(latest, _)| *latest < version) {
        map.insert(person, (version, value));
    }
}
