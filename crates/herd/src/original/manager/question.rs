//! A question of a client that the table answers: the names of all groups, or the followers of some.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ovid_agent::time::Time;
use serde_json::Value;

use super::followers::{Followers, Named, merged};
use super::request;
use crate::dht::keys::PublicKey;
use crate::dht::{Dht, DhtEvent, Found, Search};

#[derive(Debug)]
pub(super) struct Question {
    /// The groups whose followers the client wants to know; `None` if it wants to know the names of all groups.
    groups: Option<Vec<String>>,
    /// When the client gets what is found so far.
    pub(super) due: Time,
    is_started: bool,
    open: BTreeMap<Search, Subject>,
    /// The names of groups that are found, with the records of their followers.
    found: BTreeMap<String, BTreeMap<(PublicKey, u8), Followers>>,
    /// How many groups were searched.
    searched: usize,
}

#[derive(Clone, Debug)]
enum Subject {
    Names,
    Followers(String),
}

/// When groups were named first, as far as this manager has found out.
pub(super) type FirstPings = BTreeMap<String, u64>;

/// How long a client waits for followers at most. They arrive one by one, so most are known by then. Only dead nodes take longer.
const FOLLOWERS_TIME: Duration = Duration::from_millis(1_500);
/// How long a client waits for the names of groups at most. The original's client gives up after 10 s.
const NAMES_TIME: Duration = Duration::from_secs(5);
/// For how many groups one question searches the table.
const SEARCHED_MAX: usize = 128;
const FOLLOWERS_MAX: usize = 1_024;

impl Question {
    pub(super) fn new(now: Time, groups: Option<Vec<String>>) -> Self {
        let due = now + if groups.is_some() { FOLLOWERS_TIME } else { NAMES_TIME };
        let (open, found) = (BTreeMap::new(), BTreeMap::new());
        Self { groups, due, is_started: false, open, found, searched: 0 }
    }

    pub(super) fn start(&mut self, now: Time, table: &mut Dht, named: &Named, known: &FirstPings) {
        if std::mem::replace(&mut self.is_started, true) {
            return;
        }
        if let Some(groups) = self.groups.clone() {
            for group in BTreeSet::from_iter(groups) {
                self.search(now, group, table);
            }
            return;
        }
        // If the table is too busy, the client gets the names that this manager knows.
        self.open.extend(table.groups(now).ok().map(|search| (search, Subject::Names)));
        self.add_names(now, named.names().cloned().collect(), table, known);
    }

    fn add_names(&mut self, now: Time, names: Vec<String>, table: &mut Dht, known: &FirstPings) {
        for name in names {
            let is_new = !self.found.contains_key(&name);
            self.found.entry(name.clone()).or_default();
            // The records say when the group was named first.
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

    /// Returns whether the event is about this question.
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

    /// Ends the searches that are still open.
    pub(super) fn stop(&self, now: Time, table: &mut Dht) {
        for search in self.open.keys() {
            table.stop(now, *search);
        }
    }

    /// The answer, from what is found so far.
    pub(super) fn answer(&self, named: &Named, known: &mut FirstPings) -> Value {
        let followers = |group: &String| {
            let records = self.found.get(group).into_iter().flat_map(BTreeMap::values);
            merged(records.cloned().chain(named.followers(group)))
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
        // Groups of which only the name is known come last.
        groups.sort_by_key(|(first_ms, name)| (first_ms.unwrap_or(u64::MAX), *name));
        if self.is_done() {
            let found = groups.iter().filter_map(|(first_ms, name)| Some(((*name).clone(), (*first_ms)?)));
            *known = found.collect();
        }
        request::groups(groups.into_iter().map(|(_, name)| name))
    }
}
