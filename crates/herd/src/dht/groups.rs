//! The list of all groups, without a key that all of them share.
//!
//! **Shape.** The list is a tree of keys. Each stands for the names whose hashes begin with certain bits, the root for all. A name stands at a *leaf*.
//! When a leaf has [`SPLIT`] names, they move on to its two children, so the tree grows with the number of groups, and no key has many records. That
//! is a prefix hash tree (Ramabhadran, Ratnasamy, Hellerstein and Shenker, 2004).
//!
//! **Marks.** A reader has to know that a key has children. So the first [`CLIMBERS`] names of a leaf stand at its parent, too, and the first ones
//! there at the next one, each with the depth of its leaf. These are ordinary records: they expire, and nobody has to maintain inner keys.
//!
//! **Load.** Few publishers write to inner keys, the root included. A new publisher begins at a key in the middle of the tree and halves the way.
//! A reader of the whole list reads each key once. Of a group with many followers only about [`PUBLISHERS`] list it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::time::Time;

use super::id::Id;
use super::keys::PublicKey;
use super::{Dht, DhtError, DhtEvent, Found, GROUP_NAME_BYTES_MAX, LISTED, SLOTS, Search};

#[derive(Debug, Default)]
pub(super) struct Groups {
    /// The groups that this node lists, by name.
    listings: BTreeMap<String, Listing>,
    lists: BTreeMap<Search, List>,
    /// Searches in progress, and what they have found.
    searches: BTreeMap<Search, (Reader, Vec<Found>)>,
}

#[derive(Clone, Debug)]
enum Reader {
    Listing(String),
    List(Search, Prefix),
}

/// A group that this node lists.
#[derive(Debug)]
struct Listing {
    /// The hash of the name.
    place: u64,
    /// The depth of its leaf, as far as it is known.
    leaf: u8,
    step: Step,
    due: Time,
    /// Whether it has its records, or needs none because others list it.
    is_placed: bool,
    /// Its records, by depth.
    records: BTreeMap<u8, (Id, u8)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The leaf is searched, and may be above this depth or below.
    Guess,
    /// The key above this one is split.
    Descend,
    /// The name stands at its leaf, and perhaps at the key of this depth.
    Climb(u8),
}

/// A list of all groups that is being read.
#[derive(Debug, Default)]
struct List {
    waiting: VecDeque<Prefix>,
    reading: usize,
    read: usize,
    names: BTreeSet<String>,
}

/// The names whose hashes begin with these bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Prefix {
    bits: u64,
    depth: u8,
}

/// How many names a leaf has before it is split.
const SPLIT: usize = 32;
/// How many names of a key stand at its parent, too.
const CLIMBERS: usize = 8;
/// How many followers list a group.
const PUBLISHERS: usize = 3;
/// Where a node begins that does not know the tree.
const FIRST_GUESS: u8 = 4;
const DEPTH_MAX: u8 = 24;
/// How often a listing looks whether its leaf is still the right one.
const CHECK: Duration = Duration::from_secs(600);
const LISTINGS_MAX: usize = 16_384;
const LISTS_MAX: usize = 16;
/// More reads than this do not wait at once, so that the owner's searches find room.
const WAITING_MAX: usize = 256;
/// The limits of one list.
const READING_MAX: usize = 8;
const KEYS_MAX: usize = 16_384;

impl Dht {
    /// Lists a group, as one of its followers.
    pub fn list_group(&mut self, now: Time, name: &str) -> Result<(), DhtError> {
        if name.is_empty() || name.len() > GROUP_NAME_BYTES_MAX {
            return Err(DhtError::GroupName);
        }
        if self.groups.listings.len() >= LISTINGS_MAX {
            return Err(DhtError::TooManyValues);
        }
        // Other listings of this node know how deep the tree is.
        let leaf = self.groups.listings.values().map(|listing| listing.leaf).max().unwrap_or(FIRST_GUESS);
        let new = || Listing {
            place: place_of(name),
            leaf,
            step: Step::Guess,
            due: now,
            is_placed: false,
            records: BTreeMap::new(),
        };
        self.groups.listings.entry(name.to_owned()).or_insert_with(new);
        self.upkeep.next_at = self.upkeep.next_at.min(now);
        Ok(())
    }

    /// No longer lists a group. Its other followers still do.
    pub fn unlist_group(&mut self, now: Time, name: &str) {
        if let Some(listing) = self.groups.listings.remove(name) {
            for (key, slot) in listing.records.into_values() {
                self.withdraw(now, key, slot);
            }
        }
    }

    /// Whether others find a group in the list that this node lists.
    pub fn is_listed(&self, name: &str) -> bool {
        let listing = self.groups.listings.get(name);
        listing.is_some_and(|listing| {
            listing.is_placed && listing.records.values().all(|place| self.is_published(place))
        })
    }

    /// Reads the names of all groups.
    pub fn groups(&mut self, now: Time) -> Result<Search, DhtError> {
        if self.groups.lists.len() >= LISTS_MAX {
            return Err(DhtError::Busy);
        }
        self.last_search += 1;
        let list = Search(self.last_search);
        let waiting = [Prefix { bits: 0, depth: 0 }].into();
        self.groups.lists.insert(list, List { waiting, ..List::default() });
        self.read_on(now, list);
        Ok(list)
    }

    /// Starts the searches of listings that are due.
    pub(super) fn list_due(&mut self, now: Time) {
        if !self.has_joined() {
            return;
        }
        let due = self.groups.listings.iter_mut().filter(|(_, listing)| listing.due <= now);
        let due: Vec<(String, Prefix)> = due
            .map(|(name, listing)| {
                // In case that there is never an answer.
                listing.due = now + CHECK;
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

    /// The search for the values of a key has ended.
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
                    self.read_on(now, list);
                }
            }
        }
    }

    fn read_on(&mut self, now: Time, list: Search) {
        while let Some(state) = self.groups.lists.get_mut(&list)
            && state.reading < READING_MAX
            && let Some(prefix) = state.waiting.pop_front()
        {
            state.read += 1;
            // If this node is too busy, the list lacks the names of this key.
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

    /// Decides where a name stands, now that the records of a key are known.
    fn listing_read(&mut self, now: Time, name: &str, found: &[Found]) {
        let own = self.key.public();
        let Some(listing) = self.groups.listings.get_mut(name) else { return };
        let names = names_of(found, listing.prefix(), own);
        let deeper = names.values().filter(|entry| entry.leaf > listing.prefix().depth).count();
        let is_split = names.len() >= SPLIT || deeper >= CLIMBERS;
        match listing.step {
            Step::Guess | Step::Descend if is_split && listing.leaf < DEPTH_MAX => {
                listing.leaf += 1;
                listing.step = Step::Descend;
                listing.due = now;
                self.upkeep.next_at = now;
            }
            Step::Guess if names.is_empty() && listing.leaf > 0 => {
                listing.leaf /= 2;
                listing.due = now;
                self.upkeep.next_at = now;
            }
            _ => self.publish_at(now, name, &names),
        }
    }

    /// Lists a name at the key that was just read, and goes on to its parent if it is one of the first there.
    fn publish_at(&mut self, now: Time, name: &str, names: &BTreeMap<u64, Entry>) {
        let Some(listing) = self.groups.listings.get(name) else { return };
        let (prefix, place, leaf) = (listing.prefix(), listing.place, listing.leaf);
        let others = names.get(&place).map_or(0, |entry| entry.others);
        let rank = names.range(..place).count();
        let record = listing.records.get(&prefix.depth).copied();
        let value: Bytes = [&[leaf], name.as_bytes()].concat().into();
        // Names that find no slot here stand at deeper keys. Readers look there only if one of them has a record here, too.
        let slots = if prefix.depth == leaf { SLOTS - 1 } else { SLOTS };
        let place = record.or_else(|| {
            let is_needed = others < PUBLISHERS;
            is_needed.then(|| self.free_slot(prefix.key(), slots)).flatten().map(|slot| (prefix.key(), slot))
        });
        let has_slot = place.is_some() || others >= PUBLISHERS;
        let climbs = prefix.depth > 0 && rank < CLIMBERS;
        // Records at other depths are of a leaf that has moved, or of a time with fewer names.
        let is_old = |depth: &u8| *depth > leaf || has_slot && !climbs && *depth < prefix.depth;
        let old: Vec<u8> = listing.records.keys().copied().filter(is_old).collect();
        if let Some((key, slot)) = place {
            // The limits of a value are those of a name, so only the number of values can be exceeded. Then others list the group.
            let _ = self.publish(now, key, slot, value, LISTED);
        }
        for depth in &old {
            self.withdraw_at(now, name, *depth);
        }
        let Some(listing) = self.groups.listings.get_mut(name) else { return };
        listing.records.extend(place.map(|place| (prefix.depth, place)));
        listing.is_placed = true;
        (listing.step, listing.due) = match prefix.depth.checked_sub(1) {
            // This node has no slot left at the key, since it lists many groups: they need a deeper leaf.
            _ if !has_slot && prefix.depth == leaf && leaf < DEPTH_MAX => {
                listing.leaf += 1;
                (Step::Descend, now)
            }
            Some(parent) if climbs => (Step::Climb(parent), now),
            _ => (Step::Guess, now + CHECK),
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

    /// The owner wants no more of a list.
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
    /// Adds the names at a key, and its children if it has any. Returns new names.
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

/// A name at a key.
#[derive(Debug, Default)]
struct Entry {
    leaf: u8,
    /// How many other nodes list it.
    others: usize,
}

/// The names at a key, by the hashes that place them.
fn names_of(found: &[Found], at: Prefix, own: PublicKey) -> BTreeMap<u64, Entry> {
    let mut names: BTreeMap<u64, Entry> = BTreeMap::new();
    for found in found {
        let Some((leaf, name)) = entry_of(&found.value, at) else { continue };
        let entry = names.entry(place_of(name)).or_default();
        entry.leaf = entry.leaf.max(leaf);
        entry.others += usize::from(found.publisher != own);
    }
    names
}

/// The depth of the leaf and the name that a value at a key stands for. Anyone can publish any value there, so names that belong elsewhere do not
/// count: eight of them would look like a split.
fn entry_of(value: &[u8], at: Prefix) -> Option<(u8, &str)> {
    let (leaf, name) = value.split_first()?;
    let name = std::str::from_utf8(name).ok().filter(|name| !name.is_empty())?;
    (Prefix::new(place_of(name), at.depth) == at).then_some((*leaf, name))
}

fn place_of(name: &str) -> u64 {
    let bytes = Id::of("ovid group", name.as_bytes()).to_bytes();
    bytes[..8].iter().fold(0, |place, &byte| place << 8 | u64::from(byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_belong_to_another_key_do_not_split_a_leaf() {
        let at = Prefix::new(place_of("mercury"), 4);
        let found = |number: usize| {
            let value = [&[DEPTH_MAX], format!("name {number}").as_bytes()].concat().into();
            Found { publisher: PublicKey([1; 32]), slot: 0, value, published_ms: 1 }
        };
        let is_here =
            |found: &Found| place_of(&String::from_utf8_lossy(&found.value[1..])) >> 60 == at.bits >> 60;
        let (here, elsewhere): (Vec<Found>, Vec<Found>) = (0..200).map(found).partition(is_here);
        let own = PublicKey([2; 32]);
        assert!(!here.is_empty() && names_of(&here, at, own).len() == here.len());
        assert!(names_of(&elsewhere, at, own).is_empty());
        let mut list = List::default();
        assert!(list.add(at, &elsewhere).is_empty() && list.waiting.is_empty());
        assert!(list.add(at, &here).len() == here.len() && list.waiting.len() == 2);
    }
}
