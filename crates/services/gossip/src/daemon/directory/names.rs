//! A case-insensitive lookup table of services by name.

use ovid_agent::sorted::{SortedMap, SortedSet};

use super::super::model::Service;

#[derive(Clone, Debug)]
pub(super) struct Names {
    /// Keyed by lowercase name.
    named: SortedMap<String, Named>,
    /// The directory's index (its change counter) when a name last disappeared from the table. `index_of`
    /// returns it for unknown names, so that a name's index does not decrease when the name disappears.
    vanished: u64,
}

/// The instances that share a service name.
#[derive(Clone, Debug)]
pub(super) struct Named {
    /// The name in the spelling with which its first instance was registered.
    pub(super) shown: String,
    /// The member name and service id of each instance.
    pub(super) instances: SortedSet<(String, String)>,
    /// How many instances have each tag.
    pub(super) tags: SortedMap<String, usize>,
    index: u64,
}

impl Names {
    pub(super) fn new(index: u64) -> Self {
        Self { named: SortedMap::new(), vanished: index }
    }

    pub(super) fn index_of(&self, name: &str) -> u64 {
        self.get(name).map_or(self.vanished, |named| named.index)
    }

    pub(super) fn get(&self, name: &str) -> Option<&Named> {
        self.named.get(&name.to_ascii_lowercase())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Named> {
        self.named.values()
    }

    /// Notes that an instance of `name` changed at `index`.
    pub(super) fn touch(&mut self, name: &str, index: u64) {
        if let Some(named) = self.named.get_mut(&name.to_ascii_lowercase()) {
            named.index = index;
        }
    }

    pub(super) fn add(&mut self, member: &str, service: &Service, index: u64) {
        let named = self.named.entry(service.name.to_ascii_lowercase()).or_insert_with(|| Named {
            shown: service.name.clone(),
            instances: SortedSet::new(),
            tags: SortedMap::new(),
            index,
        });
        named.index = index;
        named.instances.insert((member.to_owned(), service.id.clone()));
        for tag in &service.tags {
            *named.tags.entry(tag.clone()).or_default() += 1;
        }
    }

    pub(super) fn remove(&mut self, member: &str, service: &Service, index: u64) {
        self.replace(member, service, None, index);
    }

    /// Removes `former`. Its replacement `new`, if any, has already been added and may have the same name.
    pub(super) fn replace(&mut self, member: &str, former: &Service, new: Option<&Service>, index: u64) {
        let key = former.name.to_ascii_lowercase();
        let Some(named) = self.named.get_mut(&key) else {
            return;
        };
        named.index = index;
        for tag in &former.tags {
            if let Some(count) = named.tags.get_mut(tag) {
                *count -= 1;
                if *count == 0 {
                    named.tags.remove(tag);
                }
            }
        }
        if !new.is_some_and(|new| new.name.eq_ignore_ascii_case(&former.name)) {
            named.instances.remove(&(member.to_owned(), former.id.clone()));
        }
        if named.instances.is_empty() {
            self.named.remove(&key);
            self.vanished = index;
        }
    }
}
