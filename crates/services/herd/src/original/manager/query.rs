//! A query from a client of the original Herd, which a manager answers from the DHT. The query asks either
//! for the names of all groups or for the followers of given groups (the nodes that follow them).

use std::time::Duration;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use serde_json::Value;

use super::followers::{Followers, Registry, merged};
use super::request;
use crate::dht::keys::PublicKey;
use crate::dht::{Dht, DhtEvent, Found, Search};

#[derive(Debug)]
pub(super) struct Query {
    /// The groups whose followers are requested, or `None` for the names of all groups.
    groups: Option<Vec<String>>,
    /// The deadline, at which the client gets whatever results have arrived.
    pub(super) due: Time,
    is_started: bool,
    open: SortedMap<Search, Subject>,
    /// The group names found so far, each with the records of its followers.
    found: SortedMap<String, SortedMap<(PublicKey, u8), Followers>>,
    /// The number of groups whose followers this query has searched for.
    searched: usize,
}

#[derive(Clone, Debug)]
enum Subject {
    Names,
    Followers(String),
}

/// The time of each group's first registration, as far as this manager knows.
pub(super) type FirstPings = SortedMap<String, u64>;

/// The timeout of a query for followers. Results arrive one by one, and most arrive within this time. Only
/// DHT requests to dead nodes take longer.
const FOLLOWERS_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The timeout of a query for group names. The original client gives up after 10 s.
const NAMES_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of groups that one query searches for.
const SEARCHED_MAX: usize = 128;
const FOLLOWERS_MAX: usize = 1_024;

impl Query {
    pub(super) fn new(now: Time, groups: Option<Vec<String>>) -> Self {
        let due = now + if groups.is_some() { FOLLOWERS_TIMEOUT } else { NAMES_TIMEOUT };
        let (open, found) = (SortedMap::new(), SortedMap::new());
        Self { groups, due, is_started: false, open, found, searched: 0 }
    }

    pub(super) fn start(&mut self, now: Time, table: &mut Dht, registry: &Registry, known: &FirstPings) {
        if std::mem::replace(&mut self.is_started, true) {
            return;
        }
        if let Some(groups) = self.groups.clone() {
            for group in SortedSet::from_iter(groups) {
                self.search(now, group, table);
            }
            return;
        }
        // If the DHT is too busy, the client gets only the names that this manager knows.
        self.open.extend(table.groups(now).ok().map(|search| (search, Subject::Names)));
        self.add_names(now, registry.names().cloned().collect(), table, known);
    }

    fn add_names(&mut self, now: Time, names: Vec<String>, table: &mut Dht, known: &FirstPings) {
        for name in names {
            let is_new = !self.found.contains_key(&name);
            self.found.entry(name.clone()).or_default();
            // Fetch the group's records to learn when it was first registered.
            if is_new && !known.contains_key(&name) {
                self.search(now, name, table);
            }
        }
    }

    fn search(&mut self, now: Time, group: String, table: &mut Dht) {
        if self.searched < SEARCHED_MAX
            && let Ok(search) = table.find(now, Followers::key(&group))
        {
            self.searched += 1;
            self.open.insert(search, Subject::Followers(group));
        }
    }

    /// Handles an event of the DHT, and returns whether it belongs to this query.
    pub(super) fn table_event(
        &mut self,
        now: Time,
        event: &DhtEvent,
        table: &mut Dht,
        known: &FirstPings,
    ) -> bool {
        let (DhtEvent::Found { search, .. } | DhtEvent::Groups { search, .. } | DhtEvent::Done { search }) =
            event
        else {
            return false;
        };
        let Some(subject) = self.open.get(search).cloned() else { return false };
        match (event, subject) {
            (DhtEvent::Found { values, .. }, Subject::Followers(group)) => {
                let records = self.found.entry(group).or_default();
                for Found { publisher, slot, value, .. } in values {
                    match Followers::read(value) {
                        Some(followers) => records.insert((*publisher, *slot), followers),
                        None => records.remove(&(*publisher, *slot)),
                    };
                }
            }
            (DhtEvent::Groups { names, .. }, _) => self.add_names(now, names.clone(), table, known),
            (DhtEvent::Done { .. }, _) => {
                self.open.remove(search);
            }
            _ => {}
        }
        true
    }

    pub(super) fn is_done(&self) -> bool {
        self.is_started && self.open.is_empty()
    }

    /// Cancels the searches that are still running.
    pub(super) fn stop(&self, now: Time, table: &mut Dht) {
        for search in self.open.keys() {
            table.stop(now, *search);
        }
    }

    /// Builds the response from the results so far.
    pub(super) fn answer(&self, registry: &Registry, known: &mut FirstPings) -> Value {
        let followers = |group: &String| {
            let records = self.found.get(group).into_iter().flat_map(SortedMap::values);
            merged(records.cloned().chain(registry.followers(group)))
        };
        if let Some(groups) = &self.groups {
            let groups = groups.iter().filter_map(|group| {
                let addresses = followers(group)?.addresses.into_iter().take(FOLLOWERS_MAX);
                Some((group.clone(), addresses.map(|(_, address)| address).collect()))
            });
            return request::init(groups.collect());
        }
        let first_ms = |name: &String| {
            let found = followers(name).map(|followers| followers.first_ms);
            known.get(name).copied().into_iter().chain(found).min()
        };
        let mut groups: Vec<(Option<u64>, &String)> =
            self.found.keys().map(|name| (first_ms(name), name)).collect();
        // Groups without a known registration time come last.
        groups.sort_by_key(|(first_ms, name)| (first_ms.unwrap_or(u64::MAX), *name));
        if self.is_done() {
            let found = groups.iter().filter_map(|(first_ms, name)| Some(((*name).clone(), (*first_ms)?)));
            *known = found.collect();
        }
        request::groups(groups.into_iter().map(|(_, name)| name))
    }
}
