//! Leaving a private group. Members sign their own departure, so it takes effect without a moderator: a node
//! that knows of it starts a new key epoch, and gives the leaver no more keys.
//!
//! A departure consists of two settings about the leaver. Both are of kinds that earlier versions store and
//! pass on.
//! - The *farewell* unmutes the leaver. It holds until the leaver's own membership setting is newer.
//! - The *resignation* closes an invitation whose key is the leaver's. It makes the farewell final: the
//!   leaver also needs a new admission, by an open invitation or by a moderator. Version 0.7 and earlier
//!   write no resignations, and promise that a user's other machines stay in the group.
//!
//! **Leavers stay listed**, as they do in earlier versions, so that their messages and settings remain valid.
//! Moderators therefore re-sign their memberships, for example when closing an invitation. Only a setting
//! that repeats the leaver's ticket is a new admission.
//!
//! **The founder and the moderators keep their office**, because a dismissal would undo their removals. They
//! get no keys, but can admit themselves again.

use ovid_agent::sorted::SortedMap;

use super::setting::{PolicyChange, Register, Setting};
use super::view::View;
use super::{GroupPolicy, Stored, Version};
use crate::groups::person::{Identity, PersonId};

/// A departure that is in effect.
#[derive(Clone, Copy, Debug)]
pub(super) struct Departure {
    pub version: Version,
    /// Whether the leaver needs a new admission.
    pub is_final: bool,
}

impl GroupPolicy {
    /// The settings with which `me` leaves. They are not dated before `earliest_ms`.
    pub(in crate::groups) fn departure(&self, me: &Identity, earliest_ms: u64) -> Vec<Setting> {
        let person = me.id();
        let memberships = settings_of(&self.settings, Register::Member(person));
        let valid = memberships.filter(|it| it.author == person || self.can_moderate(it.author));
        let times = valid.map(|it| it.time_ms).chain([self.after_departure_ms(person)]);
        let time_ms = times.fold(earliest_ms, u64::max);
        // The resignation comes first, or the user's other machines would take back the farewell.
        [
            PolicyChange::Invitation { key: person, is_open: false },
            PolicyChange::Muted { person, until_ms: 0 },
        ]
        .map(|change| Setting::new(self.id, me, time_ms, change))
        .into()
    }

    /// Whether a user has left, and has not returned.
    pub(crate) fn has_left(&self, person: PersonId) -> bool {
        self.view.left.contains_key(&person)
    }

    /// The founder and the moderators who have left.
    pub(in crate::groups) fn absent_leaders(&self) -> impl Iterator<Item = PersonId> {
        self.view.left.keys().copied().filter(|person| self.can_moderate(*person))
    }

    /// The time at which a user has left, if they need a new admission.
    pub(in crate::groups) fn resigned_at_ms(&self, person: PersonId) -> Option<u64> {
        self.view.left.get(&person).filter(|it| it.is_final).map(|it| it.version.0)
    }

    /// The earliest time of a setting that comes after a user's last departure, or zero if there is none.
    pub(super) fn after_departure_ms(&self, person: PersonId) -> u64 {
        last_departure(&self.settings, person).map_or(0, |(time_ms, _)| time_ms + 1)
    }
}

impl View {
    /// The departure of a listed user, unless they have returned.
    pub(super) fn departure(&self, settings: &Settings, person: PersonId) -> Option<Departure> {
        let version = last_departure(settings, person)?;
        let own = |register| settings.get(&(register, person)).map(|stored| &stored.setting);
        let request = own(Register::Member(person)).filter(|request| request.time_ms > version.0);
        let is_admitted = |resignation: &Setting| {
            let memberships = settings_of(settings, Register::Member(person));
            memberships.filter(|it| it.time_ms > resignation.time_ms).any(|it| self.admits_again(person, it))
        };
        let is_final = own(Register::Invitation(person)).is_some_and(|it| !is_admitted(it));
        (is_final || request.is_none()).then_some(Departure { version, is_final })
    }

    fn admits_again(&self, person: PersonId, membership: &Setting) -> bool {
        let PolicyChange::Member { ticket, .. } = &membership.ruling else { return false };
        if membership.author == person {
            self.can_moderate(person) || ticket.is_some_and(|ticket| self.is_open(ticket.invitation))
        } else {
            self.can_moderate(membership.author) && ticket.is_some()
        }
    }
}

type Settings = SortedMap<(Register, PersonId), Stored>;

fn last_departure(settings: &Settings, person: PersonId) -> Option<Version> {
    let registers = [Register::Invitation(person), Register::Muted(person)];
    registers.into_iter().filter_map(|register| settings.get(&(register, person))).map(Stored::version).max()
}

/// The settings of all authors for one register.
fn settings_of(settings: &Settings, register: Register) -> impl Iterator<Item = &Setting> {
    let all = settings.range((register, PersonId([0; 32]))..=(register, PersonId([255; 32])));
    all.map(|(_, stored)| &stored.setting)
}
