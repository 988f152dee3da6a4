//! The directory of all chat groups, spread over many keys to avoid a hot spot.
//!
//! **Structure.** The directory is a prefix hash tree (Ramabhadran, Ratnasamy, Hellerstein and Shenker,
//! 2004). Each tree node is a DHT key that covers the names whose hashes start with a given prefix, and the
//! root covers all names. Names are stored in the *leaves*. When a leaf reaches [`SPLIT_THRESHOLD`] names,
//! they move to its two children. The tree therefore grows with the number of groups, and no key holds many
//! records.
//!
//! **Inner nodes.** A reader needs to know whether a key has children. For that purpose, the first
//! [`PROMOTED_NAMES`] names of each key, in hash order, are also published at its parent, together with the
//! depth of their leaf. These are ordinary records that expire, so inner nodes need no maintenance.
//!
//! **Load.** The root and the other inner nodes get few writes, because they hold only promoted names. A new
//! publisher finds its leaf by starting at a guessed depth and halving that depth while the key there is
//! empty. Reading the whole directory reads each key once. A group's name is published by only about
//! [`PUBLISHERS`] of its followers.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;

use super::id::Id;
use super::keys::PublicKey;
use super::{Dht, DhtError, DhtEvent, Found, GROUP_NAME_BYTES_MAX, LISTING_LIFETIME, SLOTS, Search};

#[derive(Debug, Default)]
pub(super) struct Groups {
    /// The groups that this node has added to the directory, by name.
    listings: SortedMap<String, Listing>,
    lists: SortedMap<Search, List>,
    /// The searches in progress and their results so far.
    searches: SortedMap<Search, (Reader, Vec<Found>)>,
}

#[derive(Clone, Debug)]
enum Reader {
    Listing(String),
    List(Search, Prefix),
}

/// A group that this node lists in the directory.
#[derive(Debug)]
struct Listing {
    /// The hash of the name.
    place: u64,
    /// The current estimate of the depth of the name's leaf.
    leaf: u8,
    step: Step,
    due: Time,
    /// Whether this node has published the name, or has found that enough other nodes publish it.
    is_placed: bool,
    /// The key and slot of each published record, by depth.
    records: SortedMap<u8, (Id, u8)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Searching for the leaf, which may be above or below the current depth.
    Guess,
    /// The parent is known to be split, so the leaf is at this depth or below.
    Descend,
    /// The name is published at its leaf, and may also need publishing at the ancestor at this depth.
    Climb(u8),
}

/// The state of an ongoing read of the whole directory.
#[derive(Debug, Default)]
struct List {
    waiting: VecDeque<Prefix>,
    reading: usize,
    read: usize,
    names: SortedSet<String>,
}

/// A tree node. It covers the names whose hashes start with the first `depth` bits of `bits`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Prefix {
    bits: u64,
    depth: u8,
}

/// The number of names at which a leaf splits.
const SPLIT_THRESHOLD: usize = 32;
/// How many of a key's names are also published at its parent.
const PROMOTED_NAMES: usize = 8;
/// The target number of followers that publish a group's name.
const PUBLISHERS: usize = 3;
/// The starting depth for a node that knows nothing about the tree.
const FIRST_GUESS: u8 = 4;
const DEPTH_MAX: u8 = 24;
/// How often a node checks that each of its names is still published at the correct leaf.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
const LISTINGS_MAX: usize = 16_384;
const LISTS_MAX: usize = 16;
/// Limits the queued directory reads, to leave room in the queue for searches that the application starts.
const WAITING_MAX: usize = 256;
/// The limits for one directory read: the number of concurrent searches, and the total number of keys.
const READING_MAX: usize = 8;
const KEYS_MAX: usize = 16_384;

impl Dht {
    /// Adds a group that this node follows to the directory.
    pub(crate) fn list_group(&mut self, now: Time, name: &str) -> Result<(), DhtError> {
        if name.is_empty() || name.len() > GROUP_NAME_BYTES_MAX {
            return Err(DhtError::GroupName);
        }
        if self.groups.listings.len() >= LISTINGS_MAX {
            return Err(DhtError::TooManyValues);
        }
        // Start at the greatest leaf depth among this node's other listings.
        let leaf = self.groups.listings.values().map(|listing| listing.leaf).max().unwrap_or(FIRST_GUESS);
        let new = || Listing {
            place: hash_of(name),
            leaf,
            step: Step::Guess,
            due: now,
            is_placed: false,
            records: SortedMap::new(),
        };
        self.groups.listings.entry(name.to_owned()).or_insert_with(new);
        self.maintenance.next_at = self.maintenance.next_at.min(now);
        Ok(())
    }

    /// Withdraws this node's directory records for a group. Other followers may still list the group.
    pub(crate) fn unlist_group(&mut self, now: Time, name: &str) {
        if let Some(listing) = self.groups.listings.remove(name) {
            for (key, slot) in listing.records.into_values() {
                self.withdraw(now, key, slot);
            }
        }
    }

    /// Whether a group that this node lists is now visible in the directory.
    pub(crate) fn is_listed(&self, name: &str) -> bool {
        let listing = self.groups.listings.get(name);
        listing.is_some_and(|listing| {
            listing.is_placed && listing.records.values().all(|place| self.is_published(place))
        })
    }

    /// Reads the names of all groups.
    pub(crate) fn groups(&mut self, now: Time) -> Result<Search, DhtError> {
        if self.groups.lists.len() >= LISTS_MAX {
            return Err(DhtError::Busy);
        }
        self.last_search += 1;
        let list = Search(self.last_search);
        let waiting = [Prefix { bits: 0, depth: 0 }].into();
        self.groups.lists.insert(list, List { waiting, ..List::default() });
        self.continue_read(now, list);
        Ok(list)
    }

    /// Starts a search for each listing that is due.
    pub(super) fn list_due(&mut self, now: Time) {
        if !self.has_joined() {
            return;
        }
        let due = self.groups.listings.iter_mut().filter(|(_, listing)| listing.due <= now);
        let due: Vec<(String, Prefix)> = due
            .map(|(name, listing)| {
                // Retry later in case the search never completes.
                listing.due = now + CHECK_INTERVAL;
                (name.clone(), listing.prefix())
            })
            .collect();
        for (name, prefix) in due {
            if self.read(now, prefix, Reader::Listing(name.clone())).is_err()
                && let Some(listing) = self.groups.listings.get_mut(&name)
            {
                listing.due = now;
            }
        }
    }

    fn read(&mut self, now: Time, prefix: Prefix, reader: Reader) -> Result<(), DhtError> {
        let search = self.new_search(WAITING_MAX)?;
        self.groups.searches.insert(search, (reader, Vec::new()));
        self.search(now, prefix.key(), search, true);
        Ok(())
    }

    /// Handles the end of a search for one directory key.
    pub(super) fn listed(&mut self, now: Time, search: Search) {
        let Some((reader, found)) = self.groups.searches.remove(&search) else { return };
        match reader {
            Reader::Listing(name) => self.listing_read(now, &name, &found),
            Reader::List(list, prefix) => {
                if let Some(state) = self.groups.lists.get_mut(&list) {
                    state.reading -= 1;
                    let new = state.add(prefix, &found);
                    if !new.is_empty() {
                        self.events.push_back(DhtEvent::Groups { search: list, names: new });
                    }
                    self.continue_read(now, list);
                }
            }
        }
    }

    fn continue_read(&mut self, now: Time, list: Search) {
        while let Some(state) = self.groups.lists.get_mut(&list)
            && state.reading < READING_MAX
            && let Some(prefix) = state.waiting.pop_front()
        {
            state.read += 1;
            // If this node is too busy to search, the result omits this key's names.
            state.reading += 1;
            if self.read(now, prefix, Reader::List(list, prefix)).is_err()
                && let Some(state) = self.groups.lists.get_mut(&list)
            {
                state.reading -= 1;
            }
        }
        if self.groups.lists.get(&list).is_some_and(|state| state.reading == 0) {
            self.groups.lists.remove(&list);
            self.events.push_back(DhtEvent::Done { search: list });
        }
    }

    /// Decides where to publish a name, given the records of the key that was just read.
    fn listing_read(&mut self, now: Time, name: &str, found: &[Found]) {
        let own = self.key.public();
        let Some(listing) = self.groups.listings.get_mut(name) else { return };
        let names = names_of(found, listing.prefix(), own);
        let deeper = names.values().filter(|entry| entry.leaf > listing.prefix().depth).count();
        let is_split = names.len() >= SPLIT_THRESHOLD || deeper >= PROMOTED_NAMES;
        match listing.step {
            Step::Guess | Step::Descend if is_split && listing.leaf < DEPTH_MAX => {
                listing.leaf += 1;
                listing.step = Step::Descend;
                listing.due = now;
                self.maintenance.next_at = now;
            }
            Step::Guess if names.is_empty() && listing.leaf > 0 => {
                listing.leaf /= 2;
                listing.due = now;
                self.maintenance.next_at = now;
            }
            _ => self.publish_at(now, name, &names),
        }
    }

    /// Publishes a name at the key that was just read. Continues with the parent if the name is among the
    /// first `PROMOTED_NAMES` at this key, in hash order.
    fn publish_at(&mut self, now: Time, name: &str, names: &SortedMap<u64, Entry>) {
        let Some(listing) = self.groups.listings.get(name) else { return };
        let (prefix, place, leaf) = (listing.prefix(), listing.place, listing.leaf);
        let others = names.get(&place).map_or(0, |entry| entry.others);
        let rank = names.range(..place).count();
        let record = listing.records.get(&prefix.depth).copied();
        let value: Bytes = [&[leaf], name.as_bytes()].concat().into();
        // At a leaf, this node keeps one of its slots free. If the other slots fill up, further names go to
        // deeper keys. Readers descend to those keys only if one of these names is also promoted to this key,
        // and the promoted record needs the free slot.
        let slots = if prefix.depth == leaf { SLOTS - 1 } else { SLOTS };
        let place = record.or_else(|| {
            let is_needed = others < PUBLISHERS;
            is_needed.then(|| self.free_slot(prefix.key(), slots)).flatten().map(|slot| (prefix.key(), slot))
        });
        let has_slot = place.is_some() || others >= PUBLISHERS;
        let climbs = prefix.depth > 0 && rank < PROMOTED_NAMES;
        // Records at other depths are stale if the leaf has moved or the name is no longer promoted.
        let is_old = |depth: &u8| *depth > leaf || has_slot && !climbs && *depth < prefix.depth;
        let old: Vec<u8> = listing.records.keys().copied().filter(is_old).collect();
        if let Some((key, slot)) = place {
            // A valid name is a valid value, so this fails only if the node has too many publications. In
            // that case, listing the group is left to other followers.
            let _ = self.publish(now, key, slot, value, LISTING_LIFETIME);
        }
        for depth in &old {
            self.withdraw_at(now, name, *depth);
        }
        let Some(listing) = self.groups.listings.get_mut(name) else { return };
        listing.records.extend(place.map(|place| (prefix.depth, place)));
        listing.is_placed = true;
        (listing.step, listing.due) = match prefix.depth.checked_sub(1) {
            // This node lists so many groups that it has no free slot at this key. Move to a deeper leaf.
            _ if !has_slot && prefix.depth == leaf && leaf < DEPTH_MAX => {
                listing.leaf += 1;
                (Step::Descend, now)
            }
            Some(parent) if climbs => (Step::Climb(parent), now),
            _ => (Step::Guess, now + CHECK_INTERVAL),
        };
    }

    fn withdraw_at(&mut self, now: Time, name: &str, depth: u8) {
        let listing = self.groups.listings.get_mut(name);
        if let Some((key, slot)) = listing.and_then(|listing| listing.records.remove(&depth)) {
            self.withdraw(now, key, slot);
        }
    }
}

impl Groups {
    pub(super) fn found(&mut self, search: Search, values: Vec<Found>) {
        let Some((_, found)) = self.searches.get_mut(&search) else { return };
        for value in values {
            found.retain(|former| (former.publisher, former.slot) != (value.publisher, value.slot));
            found.push(value);
        }
    }

    /// Cancels a read of the directory.
    pub(super) fn stop(&mut self, list: Search) {
        self.lists.remove(&list);
    }
}

impl Listing {
    /// The key to read next.
    fn prefix(&self) -> Prefix {
        let depth = if let Step::Climb(depth) = self.step { depth } else { self.leaf };
        Prefix::new(self.place, depth)
    }
}

impl List {
    /// Adds the names found at a key and queues the key's children, if it has any. Returns the new names.
    fn add(&mut self, at: Prefix, found: &[Found]) -> Vec<String> {
        let entries: Vec<(u8, &str)> = found.iter().filter_map(|found| entry_of(&found.value, at)).collect();
        let has_children = entries.iter().any(|(leaf, _)| *leaf > at.depth);
        if has_children && at.depth < DEPTH_MAX && self.read + self.waiting.len() < KEYS_MAX {
            self.waiting.extend(at.children());
        }
        let names = entries.into_iter().map(|(_, name)| name.to_owned());
        names.filter(|name| self.names.insert(name.clone())).collect()
    }
}

impl Prefix {
    fn new(place: u64, depth: u8) -> Self {
        let bits = place & !u64::MAX.checked_shr(u32::from(depth)).unwrap_or(0);
        Self { bits, depth }
    }

    fn key(self) -> Id {
        let mut name = vec![self.depth];
        name.extend_from_slice(&self.bits.to_be_bytes());
        Id::of("ovid groups", &name)
    }

    fn children(self) -> [Self; 2] {
        let depth = self.depth + 1;
        [self.bits, self.bits | 1 << (64 - u32::from(depth))].map(|bits| Self { bits, depth })
    }
}

/// A name stored at a directory key.
#[derive(Debug, Default)]
struct Entry {
    leaf: u8,
    /// How many other nodes publish the name.
    others: usize,
}

/// The names stored at a key, indexed by their hashes.
fn names_of(found: &[Found], at: Prefix, own: PublicKey) -> SortedMap<u64, Entry> {
    let mut names: SortedMap<u64, Entry> = SortedMap::new();
    for found in found {
        let Some((leaf, name)) = entry_of(&found.value, at) else { continue };
        let entry = names.entry(hash_of(name)).or_default();
        entry.leaf = entry.leaf.max(leaf);
        entry.others += usize::from(found.publisher != own);
    }
    names
}

/// Decodes a value into its leaf depth and name. Ignores a name whose hash lacks the prefix `at`. Otherwise
/// anyone could fake a split by publishing `PROMOTED_NAMES` arbitrary names at the key.
fn entry_of(value: &[u8], at: Prefix) -> Option<(u8, &str)> {
    let (leaf, name) = value.split_first()?;
    let name = std::str::from_utf8(name).ok().filter(|name| !name.is_empty())?;
    (Prefix::new(hash_of(name), at.depth) == at).then_some((*leaf, name))
}

fn hash_of(name: &str) -> u64 {
    let bytes = Id::of("ovid group", name.as_bytes()).to_bytes();
    bytes[..8].iter().fold(0, |place, &byte| place << 8 | u64::from(byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_belong_to_another_key_do_not_split_a_leaf() {
        let at = Prefix::new(hash_of("mercury"), 4);
        let found = |number: usize| {
            let value = [&[DEPTH_MAX], format!("name {number}").as_bytes()].concat().into();
            Found { publisher: PublicKey([1; 32]), slot: 0, value, published_ms: 1 }
        };
        let is_here =
            |found: &Found| hash_of(&String::from_utf8_lossy(&found.value[1..])) >> 60 == at.bits >> 60;
        let (here, elsewhere): (Vec<Found>, Vec<Found>) = (0..200).map(found).partition(is_here);
        let own = PublicKey([2; 32]);
        assert!(!here.is_empty() && names_of(&here, at, own).len() == here.len());
        assert!(names_of(&elsewhere, at, own).is_empty());
        let mut list = List::default();
        assert!(list.add(at, &elsewhere).is_empty() && list.waiting.is_empty());
        assert!(list.add(at, &here).len() == here.len() && list.waiting.len() == 2);
    }
}
