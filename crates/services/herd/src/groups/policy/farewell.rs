//! Members who have left a private group. Nobody waits for their receipts, but they keep their access until a
//! moderator removes them, because they have the keys anyway.
//!
//! A *farewell* is a setting in which members unmute themselves. That has no effect in earlier versions,
//! which store it and pass it on. It holds until the member's own membership setting is newer.

use super::GroupPolicy;
use super::setting::{PolicyChange, Register, Setting};
use crate::groups::person::{Identity, PersonId};

impl GroupPolicy {
    /// The setting that announces that `me` leaves, or `None` if the group does not list `me` as a member.
    pub(in crate::groups) fn farewell(&self, me: &Identity, now_ms: u64) -> Option<Setting> {
        let person = me.id();
        let time_ms = now_ms.max(self.own_time_ms(Register::Member(person), person).unwrap_or(0));
        let change = PolicyChange::Muted { person, until_ms: 0 };
        self.members().contains_key(&person).then(|| Setting::new(self.id, me, time_ms, change))
    }

    /// The time at which a member has left, unless they have returned.
    pub(in crate::groups) fn left_at_ms(&self, person: PersonId) -> Option<u64> {
        let left_ms = self.own_time_ms(Register::Muted(person), person)?;
        let has_returned = self.own_time_ms(Register::Member(person), person) > Some(left_ms);
        (!has_returned && self.members().contains_key(&person)).then_some(left_ms)
    }

    /// The members who have not left.
    pub(in crate::groups) fn recipients(&self) -> impl Iterator<Item = PersonId> {
        self.members().keys().copied().filter(|person| self.left_at_ms(*person).is_none())
    }

    fn own_time_ms(&self, register: Register, person: PersonId) -> Option<u64> {
        self.settings.get(&(register, person)).map(|stored| stored.setting.time_ms)
    }
}
