//! The followers that have registered with this manager, and their DHT records. A follower is a node that
//! follows a group, and a manager is a server that tracks followers.
//!
//! The DHT allows a publisher only a few values (slots) per key, so each value packs the addresses of many
//! followers. An address never moves to another slot, and a value is updated only when its addresses change.

use std::time::Duration;

use bytes::Bytes;
use ovid_agent::codec::{Encoded, Reader, encoded};
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;

use crate::dht::id::Id;
use crate::dht::{Dht, DhtError, SLOTS, VALUE_BYTES_MAX};

/// The followers of a group, as stored in one DHT value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Followers {
    /// The time of the group's first registration, in Unix milliseconds.
    pub(super) first_ms: u64,
    /// The addresses, each with the time of its first registration.
    pub(super) addresses: Vec<(u64, String)>,
}

encoded! { struct Followers { first_ms, addresses } }

impl Followers {
    pub(super) fn key(group: &str) -> Id {
        Id::of("herd manager", group.as_bytes())
    }

    /// Returns `None` for a malformed value, since anyone can publish under the key.
    pub(super) fn read(value: &[u8]) -> Option<Self> {
        Reader::copying(value).read_all().ok()
    }
}

/// The followers that have registered with this manager.
#[derive(Debug, Default)]
pub(super) struct Registry {
    groups: SortedMap<String, Group>,
    /// The timestamp most recently assigned to a new group or address. Timestamps are unique, so that they
    /// define an order.
    last_ms: u64,
    expire_at: Option<Time>,
}

#[derive(Debug)]
struct Group {
    first_ms: u64,
    followers: Vec<Follower>,
}

#[derive(Debug)]
struct Follower {
    address: String,
    since_ms: u64,
    expires_at: Time,
    slot: u8,
}

/// How long a registration lasts. This is much longer than the 5 s between a node's registrations, because
/// each of them goes to a random manager.
pub(super) const FOLLOWER_LIFETIME: Duration = Duration::from_secs(60);
/// How long a manager's registrations remain in the DHT after it crashes.
const RECORD_LIFETIME: Duration = Duration::from_secs(120);
const EXPIRE_INTERVAL: Duration = Duration::from_secs(5);
const GROUPS_MAX: usize = 4_096;
const ADDRESS_BYTES_MAX: usize = 100;

impl Registry {
    /// Registers a follower of a group. Returns the key and slot of the updated value, or `None` if the
    /// follower was already known.
    pub(super) fn add(
        &mut self,
        (now, unix_ms): (Time, u64),
        name: &str,
        address: &str,
        table: &mut Dht,
    ) -> Result<Option<(Id, u8)>, DhtError> {
        if address.is_empty() || address.len() > ADDRESS_BYTES_MAX {
            return Err(DhtError::Length(address.len()));
        }
        if !self.groups.contains_key(name) {
            if self.groups.len() >= GROUPS_MAX {
                return Err(DhtError::TooManyValues);
            }
            table.list_group(now, name)?;
        }
        self.expire_at.get_or_insert(now + EXPIRE_INTERVAL);
        let time_ms = unix_ms.max(self.last_ms + 1);
        let group = self
            .groups
            .entry(name.to_owned())
            .or_insert_with(|| Group { first_ms: time_ms, followers: Vec::new() });
        let expires_at = now + FOLLOWER_LIFETIME;
        if let Some(follower) = group.followers.iter_mut().find(|follower| follower.address == address) {
            follower.expires_at = expires_at;
            return Ok(None);
        }
        self.last_ms = time_ms;
        let slot = group.slot_for(address).ok_or(DhtError::Slot)?;
        let address = address.to_owned();
        group.followers.push(Follower { address, since_ms: time_ms, expires_at, slot });
        group.publish(now, name, slot, table)?;
        Ok(Some((Followers::key(name), slot)))
    }

    /// Removes the followers whose registration has expired.
    pub(super) fn expire(&mut self, now: Time, table: &mut Dht) {
        if self.expire_at.is_none_or(|at| now < at) {
            return;
        }
        self.groups.retain(|name, group| {
            let expired = group.followers.extract_if(.., |follower| follower.expires_at <= now);
            for slot in expired.map(|follower| follower.slot).collect::<SortedSet<_>>() {
                // This cannot fail, because the value was published before and is now shorter.
                let _ = group.publish(now, name, slot, table);
            }
            if group.followers.is_empty() {
                table.unlist_group(now, name);
            }
            !group.followers.is_empty()
        });
        self.expire_at = (!self.groups.is_empty()).then_some(now + EXPIRE_INTERVAL);
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.expire_at
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &String> {
        self.groups.keys()
    }

    pub(super) fn followers(&self, name: &str) -> Option<Followers> {
        self.groups.get(name).map(|group| group.record(None))
    }
}

impl Group {
    /// The followers in one slot, or in all slots.
    fn record(&self, slot: Option<u8>) -> Followers {
        let chosen = self.followers.iter().filter(|follower| slot.is_none_or(|slot| slot == follower.slot));
        let addresses = chosen.map(|follower| (follower.since_ms, follower.address.clone())).collect();
        Followers { first_ms: self.first_ms, addresses }
    }

    /// The first slot that has room for this address.
    fn slot_for(&self, address: &str) -> Option<u8> {
        (0..SLOTS).find(|slot| {
            let mut record = self.record(Some(*slot));
            record.addresses.push((u64::MAX, address.to_owned()));
            record.encoded().len() <= VALUE_BYTES_MAX
        })
    }

    fn publish(&self, now: Time, name: &str, slot: u8, table: &mut Dht) -> Result<(), DhtError> {
        let (key, record) = (Followers::key(name), self.record(Some(slot)));
        if record.addresses.is_empty() {
            table.withdraw(now, key, slot);
            return Ok(());
        }
        table.publish(now, key, slot, Bytes::from(record.encoded()), RECORD_LIFETIME)
    }
}

/// Merges several records. Each address appears once, in order of first registration.
pub(super) fn merged(records: impl IntoIterator<Item = Followers>) -> Option<Followers> {
    let (mut first_ms, mut since) = (None, SortedMap::new());
    for record in records {
        first_ms = Some(first_ms.map_or(record.first_ms, |first: u64| first.min(record.first_ms)));
        for (since_ms, address) in record.addresses {
            let earliest = since.entry(address).or_insert(since_ms);
            *earliest = since_ms.min(*earliest);
        }
    }
    let mut addresses: Vec<(u64, String)> =
        since.into_iter().map(|(address, since)| (since, address)).collect();
    addresses.sort_unstable();
    Some(Followers { first_ms: first_ms?, addresses })
}
