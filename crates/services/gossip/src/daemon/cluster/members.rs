//! The membership table, including each member's items: the versioned key-value pairs that it publishes.

use std::sync::Arc;

use bytes::Bytes;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

use super::MemberId;
use super::cow_map::CowMap;
use super::digest::Digests;
use super::packet::{Item, Record, SummaryEntry};
use crate::daemon::model::MemberState;

/// The local view of one member.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) record: Arc<Record>,
    pub(super) incarnation: u64,
    pub(super) state: MemberState,
    /// The time at which the local member saw this member enter its current state.
    pub(super) since: Time,
    /// The time at which the entry is removed, if the member has failed or left. All members remove it at
    /// about the same time.
    pub(super) forget_at: Time,
    /// In simulations, the tables of all members share this allocation.
    pub(super) items: Arc<Items>,
}

/// The items of one member, up to a version.
#[derive(Clone, Debug, Default)]
pub(super) struct Items {
    /// The version of the latest known change.
    pub(super) version: u64,
    items: SortedMap<Arc<str>, Item>,
    /// Tombstones up to this version have been discarded, so a replica at an older version needs a full copy.
    floor: u64,
    removed: usize,
}

/// All members, including the local member. Ids start with the rack's bits, so the members of a rack are
/// adjacent.
#[derive(Clone, Debug, Default)]
pub(super) struct Members {
    entries: CowMap<MemberId, Entry>,
    pub(super) digests: Digests,
    alive: usize,
}

/// The maximum number of tombstones per member. Tombstones let replicas catch up with a delta instead of a
/// full copy.
const TOMBSTONES_MAX: usize = 256;

impl Entry {
    pub(super) fn summary_entry(&self, member: MemberId) -> SummaryEntry {
        let state = match self.state {
            MemberState::Alive | MemberState::Suspected => 0,
            MemberState::Failed => 1,
            MemberState::Left => 2,
        };
        SummaryEntry { member, incarnation: self.incarnation, state, version: self.items.version }
    }
}

impl Items {
    pub(super) fn get(&self, key: &str) -> Option<&Bytes> {
        self.items.get(key)?.value.as_ref()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Bytes)> {
        self.items.iter().filter_map(|(key, item)| Some((key, item.value.as_ref()?)))
    }

    /// The total size of all keys and values.
    pub(super) fn bytes(&self) -> usize {
        self.iter().map(|(key, value)| key.len() + value.len()).sum()
    }

    /// Sets or removes an item. Only the owner calls this.
    pub(super) fn set(&mut self, key: &str, value: Option<Bytes>) {
        self.version += 1;
        self.put(key.into(), Item { version: self.version, value });
    }

    /// The changes after version `from`. Returns the version on which they are based, which is 0 for a full
    /// copy, and the changed items.
    pub(super) fn since(&self, from: u64) -> (u64, Vec<(Arc<str>, Item)>) {
        let from = if from < self.floor { 0 } else { from };
        let is_new = |item: &Item| item.version > from && (from > 0 || item.value.is_some());
        let items = self.items.iter().filter(|(_, item)| is_new(item));
        (from, items.map(|(key, item)| (key.clone(), item.clone())).collect())
    }

    /// Applies a delta of the owner's changes. Returns the changed keys in version order, or `None` if
    /// changes before the delta are still missing.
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
            // A full copy contains no tombstones, so this replica cannot tell others about earlier removals.
            self.floor = self.floor.max(to);
        }
        self.version = to;
        changed.sort();
        Some(changed.into_iter().map(|(_, key)| key).collect())
    }

    /// The items to carry over when a member restarts, so that clients see the old values until the new ones
    /// arrive.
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
        let previous = self.items.insert(key, item);
        self.removed -= usize::from(previous.is_some_and(|previous| previous.value.is_none()));
        if self.removed > TOMBSTONES_MAX {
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

    /// The number of alive or suspected members, including the local member.
    pub(super) fn alive(&self) -> usize {
        self.alive
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn insert(&mut self, id: MemberId, entry: Entry) {
        self.remove(id);
        self.digests.toggle(entry.summary_entry(id));
        self.alive += usize::from(entry.state.is_alive());
        self.entries.insert(id, entry);
    }

    pub(super) fn remove(&mut self, id: MemberId) -> Option<Entry> {
        let entry = self.entries.remove(id)?;
        self.digests.toggle(entry.summary_entry(id));
        self.alive -= usize::from(entry.state.is_alive());
        Some(entry)
    }

    /// Modifies a member's entry and keeps the digests up to date.
    pub(super) fn change<T>(&mut self, id: MemberId, act: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        let entry = self.entries.get_mut(id)?;
        self.digests.toggle(entry.summary_entry(id));
        self.alive -= usize::from(entry.state.is_alive());
        let result = act(entry);
        self.alive += usize::from(entry.state.is_alive());
        self.digests.toggle(entry.summary_entry(id));
        Some(result)
    }

    /// All other members in ring order, starting after `id`.
    pub(super) fn after(&self, id: MemberId) -> impl Iterator<Item = (MemberId, &Entry)> {
        self.entries.ring_after(id)
    }

    /// The failed or departed members that are due to be reaped.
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
        assert!(own.items.len() < 1700, "old tombstones are discarded");
    }

    #[test]
    fn a_delta_after_a_gap_is_rejected_and_a_stale_delta_is_ignored() {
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
