//! The namespace that users and groups share.

use std::sync::Arc;

use ovid_agent::sorted::{SortedMap, SortedSet};

use super::NameOwner;

/// The names of all users and groups. Lookups are case-sensitive. A new name must differ from every existing
/// name by more than case, but names that predate this rule may differ only by case.
#[derive(Clone, Debug, Default)]
pub(super) struct Names {
    owners: SortedMap<Arc<str>, NameOwner>,
    /// Pairs of (lowercase name, name), for case-insensitive lookups.
    folded: SortedSet<(String, Arc<str>)>,
}

impl Names {
    pub(super) fn get(&self, name: &str) -> Option<&NameOwner> {
        self.owners.get(name)
    }

    pub(super) fn contains_key(&self, name: &str) -> bool {
        self.owners.contains_key(name)
    }

    pub(super) fn insert(&mut self, name: Arc<str>, owner: NameOwner) {
        self.folded.insert((name.to_ascii_lowercase(), Arc::clone(&name)));
        self.owners.insert(name, owner);
    }

    pub(super) fn remove(&mut self, name: &Arc<str>) {
        self.folded.remove(&(name.to_ascii_lowercase(), Arc::clone(name)));
        self.owners.remove(name);
    }

    /// If `name` is free, an existing name that differs from it only by case.
    pub(super) fn in_other_case(&self, name: &str) -> Option<&str> {
        let first = (name.to_ascii_lowercase(), Arc::from(""));
        let (folded, other) = self.folded.range(&first..).next()?;
        (*folded == first.0 && !self.contains_key(name)).then_some(&**other)
    }
}
