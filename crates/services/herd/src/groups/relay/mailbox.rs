//! The mail that a relay holds, and its limits.
//!
//! Keys cost nothing to create, so there is a quota per network address as well as per key. Topics have no
//! quota, because anyone who knows a topic could then fill it and lock its members out.

use std::net::IpAddr;
use std::ops::Bound::{Excluded, Included};

use bytes::Bytes;
use ovid_agent::codec::{Encoded as _, encoded};
use ovid_agent::sorted::{SortedMap, SortedSet};

use super::{Refusal, Slot, Topic};
use crate::groups::person::{PersonId, to_base32};

#[derive(Debug, Default)]
pub(super) struct Mailbox {
    items: SortedMap<ItemKey, Item>,
    by_writer: SortedSet<(PersonId, ItemKey)>,
    used: SortedMap<Account, usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::groups) struct ItemKey {
    pub topic: Topic,
    pub slot: Slot,
    pub writer: PersonId,
}

#[derive(Clone, Debug)]
pub(in crate::groups) struct Item {
    pub(super) key: ItemKey,
    pub(super) source: Source,
    /// The relay's Unix time when the item arrived.
    pub(super) time_ms: u64,
    pub(super) body: Bytes,
}

/// An IPv4 address or an IPv6 /64 prefix, which is what one customer of an ISP typically has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Source([u8; 16]);

/// Something that has a quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Account {
    Key(PersonId),
    Source(Source),
    All,
}

encoded! { struct ItemKey { topic, slot, writer } }
encoded! { struct Item { key, source, time_ms, body } }
encoded! { struct Source(prefix) }

pub(super) const ITEM_BYTES_MAX: usize = 64 << 10;
pub(super) const KEY_BYTES_MAX: usize = 4 << 20;
pub(super) const SOURCE_BYTES_MAX: usize = 16 << 20;
pub(super) const ALL_BYTES_MAX: usize = 128 << 20;
pub(super) const AGE_MS_MAX: u64 = 30 * 86_400_000;
/// The bytes charged for an item in addition to its body. This also bounds the number of items.
pub(super) const ITEM_OVERHEAD: usize = 512;
/// The most items that expire in one turn.
pub(super) const EXPIRED_MAX: usize = 2_000;
const PAGE_BYTES_MAX: usize = 256 << 10;

impl Mailbox {
    pub(super) fn contains(&self, key: ItemKey) -> bool {
        self.items.contains_key(&key)
    }

    pub(super) fn len(&self) -> usize {
        self.items.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.used.get(&Account::All).copied().unwrap_or(0)
    }

    /// Adds an item, unless its slot is in use or a quota would be exceeded.
    pub(super) fn insert(&mut self, item: Item) -> Result<(), Refusal> {
        let fits = |account: Account| {
            self.used.get(&account).copied().unwrap_or(0) + item.size() <= account.bytes_max()
        };
        if item.body.len() > ITEM_BYTES_MAX
            || self.contains(item.key)
            || !item.accounts().into_iter().all(fits)
        {
            return Err(Refusal::Full);
        }
        for account in item.accounts() {
            *self.used.entry(account).or_default() += item.size();
        }
        self.by_writer.insert((item.key.writer, item.key));
        self.items.insert(item.key, item);
        Ok(())
    }

    /// Removes an item, and returns whether it existed.
    pub(super) fn remove(&mut self, key: ItemKey) -> bool {
        let Some(item) = self.items.remove(&key) else { return false };
        self.by_writer.remove(&(key.writer, key));
        for account in item.accounts() {
            let rest = self.used.remove(&account).unwrap_or(0) - item.size();
            self.used.extend((rest > 0).then_some((account, rest)));
        }
        true
    }

    pub(super) fn written_by(&self, writer: PersonId) -> impl Iterator<Item = ItemKey> {
        let all = self.by_writer.range((writer, ItemKey::first(Topic(PersonId([0; 32]))))..);
        all.take_while(move |(of, _)| *of == writer).map(|(_, key)| *key)
    }

    /// The items of a topic that follow the item `after`.
    pub(super) fn after(&self, topic: Topic, after: Option<ItemKey>) -> impl Iterator<Item = &Item> {
        let last = ItemKey { topic, slot: Slot([255; 16]), writer: PersonId([255; 32]) };
        let first = after.map_or(Included(ItemKey::first(topic)), Excluded);
        self.items.range((first, Included(last))).map(|(_, item)| item)
    }

    /// The next items of a topic, except the reader's own.
    pub(super) fn page(&self, topic: Topic, after: Option<ItemKey>, reader: PersonId) -> Vec<&Item> {
        let mut bytes = 0;
        let others = self.after(topic, after).filter(|item| item.key.writer != reader);
        let fitting = others.take_while(|item| {
            bytes += item.size();
            bytes <= PAGE_BYTES_MAX
        });
        fitting.collect()
    }

    /// Up to [`EXPIRED_MAX`] of the items that are too old.
    pub(super) fn expired(&self, unix_ms: u64) -> Vec<ItemKey> {
        let old = self.items.values().filter(|item| item.time_ms.saturating_add(AGE_MS_MAX) <= unix_ms);
        old.take(EXPIRED_MAX).map(|item| item.key).collect()
    }
}

impl ItemKey {
    fn first(topic: Topic) -> Self {
        Self { topic, slot: Slot([0; 16]), writer: PersonId([0; 32]) }
    }

    /// The item's storage key.
    pub(super) fn name(self) -> String {
        format!("mail/{}", to_base32(&self.encoded()))
    }
}

impl Item {
    fn size(&self) -> usize {
        ITEM_OVERHEAD + self.body.len()
    }

    fn accounts(&self) -> [Account; 3] {
        [Account::Key(self.key.writer), Account::Source(self.source), Account::All]
    }
}

impl Account {
    fn bytes_max(self) -> usize {
        match self {
            Self::Key(_) => KEY_BYTES_MAX,
            Self::Source(_) => SOURCE_BYTES_MAX,
            Self::All => ALL_BYTES_MAX,
        }
    }
}

impl Source {
    pub(super) fn of(ip: IpAddr) -> Self {
        Self(match ip.to_canonical() {
            IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
            IpAddr::V6(ip) => (ip.to_bits() >> 64 << 64).to_be_bytes(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_mail_expires_in_parts() {
        let (mut mailbox, first) = (Mailbox::default(), ItemKey::first(Topic(PersonId([1; 32]))));
        for number in (0_u128..).take(EXPIRED_MAX + 1) {
            let key = ItemKey { slot: Slot(number.to_be_bytes()), ..first };
            assert!(
                mailbox.insert(Item { key, source: Source([0; 16]), time_ms: 0, body: "".into() }).is_ok()
            );
        }
        for count in [EXPIRED_MAX, 1, 0] {
            assert_eq!(
                mailbox.expired(AGE_MS_MAX).into_iter().filter(|key| mailbox.remove(*key)).count(),
                count
            );
        }
    }
}
