//! The followers of groups: those that clients have named to this manager, and their records in the table.
//!
//! A publisher has few values for a key, so each value has the addresses of many followers. They stay in the value in which they are, and a value is
//! published anew only if its addresses change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::codec::{Encoded, Reader, encoded};
use ovid_agent::time::Time;

use crate::dht::id::Id;
use crate::dht::{Dht, DhtError, SLOTS, VALUE_BYTES_MAX};

/// Followers of a group, as a record has them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Followers {
    /// When the group was named first, in milliseconds since 1970.
    pub(super) first_ms: u64,
    /// The addresses, each with the time when it was named first.
    pub(super) addresses: Vec<(u64, String)>,
}

encoded! { struct Followers { first_ms, addresses } }

impl Followers {
    pub(super) fn key(group: &str) -> Id {
        Id::of("herd manager", group.as_bytes())
    }

    /// `None` if a value is not right: anyone can publish under the key.
    pub(super) fn read(value: &[u8]) -> Option<Self> {
        Reader::copying(value).read_all().ok()
    }
}

/// The followers that this manager publishes.
#[derive(Debug, Default)]
pub(super) struct Named {
    groups: BTreeMap<String, Group>,
    /// The time of the last new name or address. Each has a time of its own, so that their order is known.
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

/// How long an address is known after a client has named it. Nodes name themselves every 5 s, each time to any manager.
pub(super) const FOLLOWER_LIFETIME: Duration = Duration::from_secs(60);
/// How long the others know the followers of a manager that has died.
const RECORD_LIFETIME: Duration = Duration::from_secs(120);
const EXPIRE_INTERVAL: Duration = Duration::from_secs(5);
const GROUPS_MAX: usize = 4_096;
const ADDRESS_BYTES_MAX: usize = 100;

impl Named {
    /// A client has named a follower of a group. Returns the place of the value that is published for it, unless the follower is known already.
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

    /// Forgets the followers that no client has named for a while.
    pub(super) fn expire(&mut self, now: Time, table: &mut Dht) {
        if self.expire_at.is_none_or(|at| now < at) {
            return;
        }
        self.groups.retain(|name, group| {
            let expired = group.followers.extract_if(.., |follower| follower.expires_at <= now);
            for slot in expired.map(|follower| follower.slot).collect::<BTreeSet<_>>() {
                // The value was published before, and is shorter now.
                let _ = group.publish(now, name, slot, table);
            }
            if group.followers.is_empty() {
                table.unlist_group(now, name);
            }
            !group.followers.is_empty()
        });
        self.expire_at = Some(now + EXPIRE_INTERVAL).filter(|_| !self.groups.is_empty());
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
    /// The followers of one value, or all.
    fn record(&self, slot: Option<u8>) -> Followers {
        let chosen = self.followers.iter().filter(|follower| slot.is_none_or(|slot| slot == follower.slot));
        let addresses = chosen.map(|follower| (follower.since_ms, follower.address.clone())).collect();
        Followers { first_ms: self.first_ms, addresses }
    }

    /// The first value that has room for another address.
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

/// What several records say together: each address once, in the order in which they were named first.
pub(super) fn merged(records: impl IntoIterator<Item = Followers>) -> Option<Followers> {
    let (mut first_ms, mut since) = (None, BTreeMap::new());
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
