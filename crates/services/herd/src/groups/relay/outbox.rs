//! The mail that a node has accepted for delivery. It is stored on disk, and outlives the groups that it
//! belongs to.
//!
//! **Invariants.**
//! - An entry is [retired](Outbox::retire) only because its recipients have confirmed it, because another
//!   entry replaces it, or because those who lack it are over their [budget](Outbox::recipient_budget) and
//!   can get it from a member who has confirmed it. Only retired entries are deleted at a relay. An item that
//!   the outbox does not know may come from a later state or a copy of this folder, so it stays at the relay
//!   until it expires there.
//! - A message enters only if there is [room](Outbox::has_room).
//! - An entry that has expired by the local clock is forgotten but not retired, since the clock may be wrong.

use std::collections::BTreeMap;

use bytes::Bytes;
use ovid_agent::codec::{Encoded as _, encoded};
use ovid_agent::health::Vitals;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_log::values::under;

use super::mailbox::{AGE_MS_MAX, ITEM_OVERHEAD, KEY_BYTES_MAX};
use super::{Slot, Topic};
use crate::groups::keys::KeyId;
use crate::groups::message::MessageId;
use crate::groups::person::to_base32;
use crate::groups::stored::{Stored, read};

#[derive(Debug, Default)]
pub(in crate::groups) struct Outbox {
    entries: SortedMap<(Topic, Slot), Entry>,
    /// The bytes of relay quota that each topic's entries use, and their sum.
    used: SortedMap<Topic, usize>,
    bytes: usize,
    /// The entries that must be written to disk or deleted from it.
    changed: SortedSet<(Topic, Slot)>,
}

#[derive(Clone, Debug)]
pub(in crate::groups) struct Entry {
    pub purpose: Purpose,
    /// Whether the entry can only expire, because the node no longer knows who has to confirm it.
    is_pinned: bool,
    /// The Unix time from which the entry's age is counted.
    pub time_ms: u64,
    /// The encrypted item.
    pub body: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::groups) enum Purpose {
    /// `key` is the group key that must stay in the outbox for as long as the message does.
    Message {
        id: MessageId,
        key: Option<KeyId>,
    },
    Settings,
    Key(KeyId),
    Knock,
    /// A tombstone, which stays until no relay holds the item.
    Retired,
}

encoded! { struct Entry { purpose, is_pinned, time_ms, body } }
encoded! {
    enum Purpose { 0 => Message { id, key }, 1 => Settings, 2 => Key(key), 3 => Knock, 4 => Retired }
}

/// The part of a node's quota at a relay that the outbox uses. The rest is for receipts, key requests and
/// settings that are made while the outbox is full.
const BYTES_MAX: usize = KEY_BYTES_MAX / 8 * 7;
const BACKLOG_DIVISOR: usize = 4;
/// The maximum number of tombstones, which pile up while a relay is unreachable.
const RETIRED_MAX: usize = 10_000;

impl Entry {
    /// The bytes of relay quota that the entry uses.
    pub(in crate::groups) fn size(&self) -> usize {
        if self.purpose == Purpose::Retired { 0 } else { ITEM_OVERHEAD + self.body.len() }
    }
}

impl Outbox {
    pub(in crate::groups) fn restore(former: &BTreeMap<String, Bytes>) -> Self {
        let mut outbox = Self::default();
        for (key, entry) in under(former, "outbox/").filter_map(|(_, value)| read(Some(value))) {
            outbox.set(key, Some(entry));
        }
        outbox.changed.clear();
        outbox
    }

    pub(in crate::groups) fn store(&mut self, stored: &mut Stored) {
        for key in std::mem::take(&mut self.changed) {
            let value = self.entries.get(&key).map(|entry| (key, entry.clone()).encoded().into());
            stored.set(format!("outbox/{}", to_base32(&key.encoded())), value);
        }
    }

    /// A topic's entries, except the retired ones.
    pub(in crate::groups) fn pending(&self, topic: Topic) -> impl Iterator<Item = (Slot, &Entry)> {
        self.all_of(topic).filter(|(_, entry)| entry.purpose != Purpose::Retired)
    }

    /// The pending entries that a recipient needs in order to find and read a topic's messages.
    pub(super) fn prerequisites(&self, topic: Topic) -> impl Iterator<Item = Slot> {
        let first = self.all_of(topic).take_while(|(slot, _)| slot.is_prerequisite());
        first.filter(|(_, entry)| entry.purpose != Purpose::Retired).map(|(slot, _)| slot)
    }

    pub(super) fn retired(&self, topic: Topic) -> impl Iterator<Item = Slot> {
        self.all_of(topic).filter(|(_, entry)| entry.purpose == Purpose::Retired).map(|(slot, _)| slot)
    }

    pub(in crate::groups) fn topics(&self) -> SortedSet<Topic> {
        self.entries.keys().map(|(topic, _)| *topic).collect()
    }

    pub(in crate::groups) fn is_pending(&self, topic: Topic, slot: Slot) -> bool {
        self.entries.get(&(topic, slot)).is_some_and(|entry| entry.purpose != Purpose::Retired)
    }

    /// Whether a topic may add a message of this size. A topic may use as much as is still free, so a few
    /// busy groups cannot lock out the others (the dynamic threshold of shared buffers). For a message that
    /// some member already has, it may use only a part of that.
    pub(in crate::groups) fn has_room(&self, topic: Topic, bytes: usize, is_new: bool) -> bool {
        let divisor = if is_new { 1 } else { BACKLOG_DIVISOR };
        let used = self.used.get(&topic).copied().unwrap_or(0);
        used + ITEM_OVERHEAD + bytes <= BYTES_MAX.saturating_sub(self.bytes) / divisor
    }

    /// How much of a topic's mail is kept for one recipient alone, where `bytes` of it have reached another.
    /// This leaves room for new messages, however many groups have a silent member.
    pub(in crate::groups) fn recipient_budget(&self, bytes: usize) -> usize {
        BYTES_MAX.saturating_sub(self.bytes - bytes) / BACKLOG_DIVISOR
    }

    pub(in crate::groups) fn add_vitals(&self, vitals: &mut Vitals) {
        vitals.limit("bytes in the outbox", self.bytes, BYTES_MAX);
    }

    /// Adds an entry, unless its slot is pending already.
    pub(in crate::groups) fn post(
        &mut self,
        (topic, slot): (Topic, Slot),
        purpose: Purpose,
        time_ms: u64,
        seal: impl FnOnce() -> Bytes,
    ) {
        if !self.is_pending(topic, slot) {
            self.set((topic, slot), Some(Entry { purpose, is_pinned: false, time_ms, body: seal() }));
        }
    }

    /// Retires the entries of a topic that have been confirmed or replaced.
    pub(in crate::groups) fn retire(&mut self, topic: Topic, is_obsolete: impl Fn(Slot, &Entry) -> bool) {
        let obsolete = self.pending(topic).filter(|(slot, it)| !it.is_pinned && is_obsolete(*slot, it));
        for (slot, time_ms) in obsolete.map(|(slot, it)| (slot, it.time_ms)).collect::<Vec<_>>() {
            let tombstone =
                Entry { purpose: Purpose::Retired, is_pinned: false, time_ms, body: Bytes::new() };
            self.set((topic, slot), Some(tombstone));
        }
    }

    /// Keeps a topic's messages and keys until they expire. A node that returns to a private group relearns
    /// its members one by one, and would take the receipts of the first few for those of all.
    pub(in crate::groups) fn pin(&mut self, topic: Topic) {
        let slots = self.pending(topic).filter(|(_, entry)| entry.purpose != Purpose::Settings);
        for key in slots.map(|(slot, _)| (topic, slot)).collect::<Vec<_>>() {
            self.entries.entry(key).and_modify(|entry| entry.is_pinned = true);
            self.changed.insert(key);
        }
    }

    /// Forgets the expired entries, and the tombstones of the items that are gone from all relays.
    pub(super) fn sweep(&mut self, unix_ms: u64, is_gone: impl Fn(&(Topic, Slot)) -> bool) {
        let mut retired = 0;
        let old = self.entries.iter().filter(|(key, entry)| {
            retired += usize::from(entry.purpose == Purpose::Retired);
            entry.time_ms.saturating_add(AGE_MS_MAX) <= unix_ms
                || (entry.purpose == Purpose::Retired && (retired > RETIRED_MAX || is_gone(key)))
        });
        for key in old.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.set(key, None);
        }
    }

    fn all_of(&self, topic: Topic) -> impl Iterator<Item = (Slot, &Entry)> {
        let all = self.entries.range((topic, Slot([0; 16]))..=(topic, Slot([255; 16])));
        all.map(|((_, slot), entry)| (*slot, entry))
    }

    fn set(&mut self, key: (Topic, Slot), entry: Option<Entry>) {
        let size = |entry: Option<&Entry>| entry.map_or(0, Entry::size);
        let (added, removed) = (size(entry.as_ref()), size(self.entries.remove(&key).as_ref()));
        let used = self.used.remove(&key.0).unwrap_or(0) + added - removed;
        self.used.extend((used > 0).then_some((key.0, used)));
        self.bytes = self.bytes + added - removed;
        self.entries.extend(entry.map(|entry| (key, entry)));
        self.changed.insert(key);
    }
}
