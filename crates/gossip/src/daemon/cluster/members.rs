//! The table of all members, with the items that each of them owns.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ovid_agent::time::Time;

use super::MemberId;
use super::cow_map::CowMap;
use super::digest::Digests;
use super::packet::{Item, Line, Record};
use crate::daemon::model::MemberState;

/// A member as this one knows it.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) record: Arc<Record>,
    pub(super) incarnation: u64,
    pub(super) state: MemberState,
    /// When it came into this state, as this member has noticed.
    pub(super) since: Time,
    /// When it is forgotten, if it has failed or left. All members forget it at about the same time.
    pub(super) forget_at: Time,
    /// Shared by the tables of simulated members.
    pub(super) items: Arc<Items>,
}

/// The items of one member, up to a version.
#[derive(Clone, Debug, Default)]
pub(super) struct Items {
    /// The version of the last change that is known.
    pub(super) version: u64,
    items: BTreeMap<Arc<str>, Item>,
    /// Removed items up to this version are forgotten. Copies that are older have to be replaced as a whole.
    floor: u64,
    removed: usize,
}

/// All members, this one included. The upper bits of an id stand for the rack, so members of one rack are neighbours here.
#[derive(Clone, Debug, Default)]
pub(super) struct Members {
    entries: CowMap<MemberId, Entry>,
    pub(super) digests: Digests,
    alive: usize,
}

/// How many removed items of a member are remembered, so that copies can catch up by changes alone.
const REMOVED_MAX: usize = 256;

impl Entry {
    pub(super) fn line(&self, member: MemberId) -> Line {
        let state = match self.state {
            MemberState::Alive | MemberState::Suspected => 0,
            MemberState::Failed => 1,
            MemberState::Left => 2,
        };
        Line { member, incarnation: self.incarnation, state, version: self.items.version }
    }
}

impl Items {
    pub(super) fn get(&self, key: &str) -> Option<&Bytes> {
        self.items.get(key)?.value.as_ref()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Bytes)> {
        self.items.iter().filter_map(|(key, item)| Some((key, item.value.as_ref()?)))
    }

    /// The bytes of all keys and values.
    pub(super) fn bytes(&self) -> usize {
        self.iter().map(|(key, value)| key.len() + value.len()).sum()
    }

    /// The owner changes an item.
    pub(super) fn set(&mut self, key: &str, value: Option<Bytes>) {
        self.version += 1;
        self.put(key.into(), Item { version: self.version, value });
    }

    /// What has changed after the version `from`: the version from which the changes go on, and the items.
    pub(super) fn since(&self, from: u64) -> (u64, Vec<(Arc<str>, Item)>) {
        let from = if from < self.floor { 0 } else { from };
        let is_new = |item: &Item| item.version > from && (from > 0 || item.value.is_some());
        let items = self.items.iter().filter(|(_, item)| is_new(item));
        (from, items.map(|(key, item)| (key.clone(), item.clone())).collect())
    }

    /// Takes changes that the owner has made. Returns the keys that have changed, in the order of their changes; `None` if there is a gap
    /// before them.
    pub(super) fn apply(
        &mut self,
        from: u64,
        to: u64,
        items: Vec<(Arc<str>, Item)>,
    ) -> Option<Vec<Arc<str>>> {
        if to <= self.version {
            return Some(Vec::new());
        }
        if from > self.version {
            return None;
        }
        let mut changed = Vec::new();
        if from == 0 {
            let stays = |key: &Arc<str>| items.iter().any(|(other, _)| other == key);
            let gone = self.items.iter().filter(|(key, item)| item.value.is_some() && !stays(key));
            let gone: Vec<(Arc<str>, u64)> = gone.map(|(key, item)| (key.clone(), item.version)).collect();
            for (key, version) in gone {
                self.put(key.clone(), Item { version, value: None });
                changed.push((version, key));
            }
        }
        for (key, item) in items {
            if item.version > self.version {
                if self.get(&key) != item.value.as_ref() {
                    changed.push((item.version, key.clone()));
                }
                self.put(key, item);
            }
        }
        if from == 0 {
            // Which items were removed before is not known here.
            self.floor = self.floor.max(to);
        }
        self.version = to;
        changed.sort();
        Some(changed.into_iter().map(|(_, key)| key).collect())
    }

    /// The items of a member that has started again: clients see the former ones until the new ones arrive.
    pub(super) fn of_next_life(&self) -> Self {
        let mut items = self.items.clone();
        items.retain(|_, item| item.value.is_some());
        for item in items.values_mut() {
            item.version = 0;
        }
        Self { version: 0, items, floor: 0, removed: 0 }
    }

    fn put(&mut self, key: Arc<str>, item: Item) {
        self.removed += usize::from(item.value.is_none());
        let former = self.items.insert(key, item);
        self.removed -= usize::from(former.is_some_and(|former| former.value.is_none()));
        if self.removed > REMOVED_MAX {
            let removed = self.items.iter().filter(|(_, item)| item.value.is_none());
            let oldest =
                removed.min_by_key(|(_, item)| item.version).map(|(key, item)| (key.clone(), item.version));
            if let Some((key, version)) = oldest {
                self.items.remove(&key);
                self.floor = self.floor.max(version);
                self.removed -= 1;
            }
        }
    }
}

impl Members {
    pub(super) fn get(&self, id: MemberId) -> Option<&Entry> {
        self.entries.get(id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (MemberId, &Entry)> {
        self.entries.iter()
    }

    /// How many members are alive or suspected, this one included.
    pub(super) fn alive(&self) -> usize {
        self.alive
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn insert(&mut self, id: MemberId, entry: Entry) {
        self.remove(id);
        self.digests.toggle(entry.line(id));
        self.alive += usize::from(entry.state.is_alive());
        self.entries.insert(id, entry);
    }

    pub(super) fn remove(&mut self, id: MemberId) -> Option<Entry> {
        let entry = self.entries.remove(id)?;
        self.digests.toggle(entry.line(id));
        self.alive -= usize::from(entry.state.is_alive());
        Some(entry)
    }

    /// Changes a member, and keeps the digests true.
    pub(super) fn change<T>(&mut self, id: MemberId, act: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        let entry = self.entries.get_mut(id)?;
        self.digests.toggle(entry.line(id));
        self.alive -= usize::from(entry.state.is_alive());
        let result = act(entry);
        self.alive += usize::from(entry.state.is_alive());
        self.digests.toggle(entry.line(id));
        Some(result)
    }

    /// The members behind `id`, in a ring, up to `id` itself.
    pub(super) fn after(&self, id: MemberId) -> impl Iterator<Item = (MemberId, &Entry)> {
        self.entries.ring_after(id)
    }

    /// Those that have failed or left long enough ago to be forgotten.
    pub(super) fn outdated(&self, now: Time) -> Vec<MemberId> {
        if self.alive == self.len() {
            return Vec::new();
        }
        let is_old = |entry: &Entry| !entry.state.is_alive() && entry.forget_at <= now;
        self.iter().filter(|(_, entry)| is_old(entry)).map(|(id, _)| id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    #[test]
    fn a_copy_catches_up_from_any_version() {
        let mut own = Items::default();
        let mut copies = vec![own.clone()];
        for step in 0..3000 {
            let key = format!("{}", step * 7 % 2000);
            own.set(&key, (step % 3 != 0).then(|| value("x")));
            if step % 150 == 0 {
                copies.push(own.clone());
            }
        }
        for mut copy in copies {
            let (from, items) = own.since(copy.version);
            assert!(copy.apply(from, own.version, items).is_some(), "no gap");
            assert_eq!(copy.version, own.version);
            assert!(copy.iter().eq(own.iter()));
        }
        assert!(own.items.len() < 1700, "removed items are forgotten after a while");
    }

    #[test]
    fn changes_after_a_gap_are_refused_and_old_ones_change_nothing() {
        let mut own = Items::default();
        own.set("a", Some(value("1")));
        own.set("a", Some(value("2")));
        let mut copy = Items::default();
        assert_eq!(copy.apply(1, 2, own.since(1).1), None);
        assert_eq!(copy.apply(0, 2, own.since(0).1), Some(vec!["a".into()]));
        assert_eq!(
            copy.apply(0, 1, vec![("a".into(), Item { version: 1, value: Some(value("1")) })]),
            Some(vec![])
        );
        assert_eq!(copy.get("a"), Some(&Bytes::from_static(b"2")));
    }
}
