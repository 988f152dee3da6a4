//! The directory: the local catalog of one cluster. It holds the members, their services and checks, and
//! recent events.
//!
//! The daemon applies every change here, and the client interfaces read from here: [`super::consul`],
//! [`super::dns`] and [`super::prometheus`].
//!
//! **Indexes.** Every client-visible change increments the directory's index. [`Directory::index_of`] returns
//! the index of the last change to a [`Topic`] (a part of the directory), so that a client can block until
//! the next change. An index never decreases, even when a service disappears and comes back.
//!
//! **Members that have left** stay in the member list, but are not in the catalog: clients see neither them
//! as nodes, nor their services and checks. A failed member stays in the catalog, as critical.
//!
//! **ACLs.** [`Directory::seen_with`] returns a copy in which all lookups skip what a client may not read. So
//! the interfaces need no filters of their own.
//!
//! **Limits.** The last [`EVENTS_MAX`] events are kept. Members and their data need no limit here, because
//! the membership layer has already limited them.

mod external;
mod names;
#[cfg(test)]
mod properties;
#[cfg(test)]
pub(super) mod sample;
#[cfg(test)]
mod tests;
mod views;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::Arc;

use ovid_agent::sorted::{SortedMap, SortedSet};
use regex_lite::Regex;
use serde::Serialize;

use self::names::Names;
pub(crate) use self::views::{Host, Instance, ip, liveness, metadata};
use super::acl::Rights;
use super::model::{Check, Event, Member, MemberState, Problem, Service};

/// This member's view of one cluster's members, services, checks and events.
#[derive(Clone, Debug)]
pub struct Directory {
    own: String,
    overlay: String,
    index: u64,
    changed: Changed,
    /// An entry is copied if it changes while an [excerpt](Self::excerpt) shares it.
    entries: Arc<SortedMap<String, Arc<Entry>>>,
    names: Arc<Names>,
    events: Arc<VecDeque<KnownEvent>>,
    problems: Vec<Problem>,
    rights: Rights,
}

/// A part of the directory that a blocking query can watch.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Topic {
    /// The members, without their services.
    Members,
    /// One member with its services and checks.
    Member(String),
    /// The names and tags of all services.
    Services,
    /// The instances of a service with their checks and members.
    Service(String),
    /// All checks.
    Checks,
    Events,
}

/// The id of every member's built-in liveness check. Consul clients expect this id.
pub(crate) const LIVENESS: &str = "serfHealth";
/// How many events are kept.
pub(crate) const EVENTS_MAX: usize = 256;

/// The index of the last change to each cluster-wide topic.
#[derive(Clone, Debug)]
struct Changed {
    members: u64,
    services: u64,
    checks: u64,
    events: u64,
}

/// A member with its services and checks. Services and checks can arrive before the member's own record, and
/// stay hidden from clients until that record arrives.
#[derive(Clone, Debug, Default)]
struct Entry {
    member: Option<Member>,
    /// The address of an external node, as it was registered.
    external: Option<String>,
    node_indexes: Indexes,
    liveness_indexes: Indexes,
    services: SortedMap<String, Indexed<Service>>,
    checks: SortedMap<String, Indexed<Check>>,
    /// How often each check has been announced as critical, if it has been.
    failures: SortedMap<String, u64>,
    /// Check ids by service id. Member-level checks are under the empty id.
    checks_of: SortedMap<String, SortedSet<String>>,
    index: u64,
}

/// The directory's index when a node, service or check appeared, and when it last changed.
#[derive(Clone, Copy, Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Indexes {
    create_index: u64,
    modify_index: u64,
}

#[derive(Clone, Debug)]
struct Indexed<T> {
    value: T,
    indexes: Indexes,
}

#[derive(Clone, Debug)]
struct KnownEvent {
    event: Event,
    /// Whether the event's filters match the local member, and the event was published during this run.
    matches_own: bool,
}

impl Directory {
    /// Creates an empty directory for the local member `own`. `overlay` is the cluster's name, which Consul
    /// clients see as the datacenter.
    pub fn new(own: &str, overlay: &str) -> Self {
        Self::starting_at(1, own, overlay)
    }

    /// Creates a directory whose indexes start at `index`. Passing the Unix time in milliseconds keeps
    /// indexes increasing across restarts, so that a client with an index from the previous run misses no
    /// change.
    pub(crate) fn starting_at(index: u64, own: &str, overlay: &str) -> Self {
        let index = index.max(1);
        Self {
            own: own.to_owned(),
            overlay: overlay.to_owned(),
            index,
            changed: Changed { members: index, services: index, checks: index, events: index },
            entries: Arc::default(),
            names: Arc::new(Names::new(index)),
            events: Arc::default(),
            problems: Vec::new(),
            rights: Rights::default(),
        }
    }

    /// A cheap copy of the nodes with their services and checks. It has no index of service names.
    pub(super) fn excerpt(&self) -> Self {
        let (entries, rights) = (Arc::clone(&self.entries), self.rights.clone());
        Self { entries, rights, ..Self::starting_at(self.index, &self.own, &self.overlay) }
    }

    /// The directory as a client with these rights sees it. The copy shares all tables.
    pub(super) fn seen_with(&self, rights: &Rights) -> Cow<'_, Self> {
        if rights.are_unlimited() && self.rights.are_unlimited() {
            return Cow::Borrowed(self);
        }
        Cow::Owned(Self { rights: rights.clone(), ..self.clone() })
    }

    /// The whole directory, for an endpoint that applies [`Self::rights`] in a way of its own.
    pub(super) fn unfiltered(&self) -> Cow<'_, Self> {
        self.seen_with(&self.rights.without_rules())
    }

    pub(super) fn rights(&self) -> &Rights {
        &self.rights
    }

    /// Adds or replaces a member.
    pub(crate) fn set_member(&mut self, member: Member) {
        let entry = Arc::make_mut(Arc::make_mut(&mut self.entries).entry(member.name.clone()).or_default());
        let name = member.name.clone();
        let was_listed = entry.listed().is_some();
        let former = entry.member.replace(member);
        let member = entry.member.as_ref().expect("it was just set");
        if former.as_ref().is_some_and(|former| is_same_to_clients(former, member)) {
            return;
        }
        self.index += 1;
        entry.index = self.index;
        self.changed.members = self.index;
        self.changed.checks = self.index;
        let is_listed = entry.listed().is_some();
        // Clients can filter the list of services by the properties of their members.
        let is_same_node = former.as_ref().is_some_and(|former| is_same_node(former, member));
        let is_as_alive = former.is_some_and(|former| former.state.is_alive() == member.state.is_alive());
        for (indexes, is_same) in
            [(&mut entry.node_indexes, is_same_node), (&mut entry.liveness_indexes, is_as_alive)]
        {
            if !was_listed || !is_same {
                *indexes = Indexes::after(was_listed.then_some(*indexes), self.index);
            }
        }
        if !entry.services.is_empty() && (was_listed != is_listed || !is_same_node) {
            self.changed.services = self.index;
        }
        for service in entry.services.values() {
            match (was_listed, is_listed) {
                (true, true) => Arc::make_mut(&mut self.names).touch(&service.name, self.index),
                (false, true) => Arc::make_mut(&mut self.names).add(&name, service, self.index),
                (true, false) => Arc::make_mut(&mut self.names).remove(&name, service, self.index),
                (false, false) => {}
            }
        }
    }

    /// Removes a member with its services and checks.
    pub(crate) fn forget(&mut self, member: &str) {
        let Some(entry) = Arc::make_mut(&mut self.entries).remove(member) else {
            return;
        };
        if entry.member.is_none() {
            return;
        }
        self.index += 1;
        self.changed.members = self.index;
        self.changed.checks = self.index;
        for service in entry.services.values().filter(|_| entry.listed().is_some()) {
            self.changed.services = self.index;
            Arc::make_mut(&mut self.names).remove(member, service, self.index);
        }
    }

    /// Adds, replaces or removes a service of a member.
    pub(super) fn set_service(&mut self, member: &str, id: &str, mut service: Option<Service>) {
        let Some(entry) = entry_for(&mut self.entries, member, service.is_some()) else {
            return;
        };
        if let Some(service) = &mut service {
            id.clone_into(&mut service.id);
        }
        if entry.services.get(id).map(Deref::deref) == service.as_ref() {
            return;
        }
        let index = self.index + u64::from(entry.listed().is_some());
        let former = replace(&mut entry.services, id, service.clone(), index);
        if entry.listed().is_none() {
            return self.drop_if_empty(member);
        }
        self.index += 1;
        entry.index = self.index;
        self.changed.services = self.index;
        // Add before removing, so that the service name does not disappear in between.
        if let Some(service) = &service {
            Arc::make_mut(&mut self.names).add(member, service, self.index);
        }
        if let Some(former) = former {
            Arc::make_mut(&mut self.names).replace(member, &former, service.as_ref(), self.index);
        }
    }

    /// Adds, replaces or removes a member's check result.
    pub(crate) fn set_check(&mut self, member: &str, id: &str, check: Option<Check>) {
        let Some(entry) = entry_for(&mut self.entries, member, check.is_some()) else {
            return;
        };
        let check = check.map(|check| Check { id: id.to_owned(), ..check });
        if entry.checks.get(id).map(Deref::deref) == check.as_ref() {
            return;
        }
        let new = check.as_ref().map(|check| check.service.clone());
        let index = self.index + u64::from(entry.listed().is_some());
        let former = replace(&mut entry.checks, id, check, index).map(|check| check.service);
        entry.assign_check(id, former.as_deref(), new.as_deref());
        if entry.listed().is_none() {
            return self.drop_if_empty(member);
        }
        self.index += 1;
        entry.index = self.index;
        self.changed.checks = self.index;
        for service in former.iter().chain(&new) {
            let of_one = entry.services.get(service).filter(|_| !service.is_empty());
            let of_all = entry.services.values().filter(|_| service.is_empty());
            for service in of_one.into_iter().chain(of_all) {
                Arc::make_mut(&mut self.names).touch(&service.name, self.index);
            }
        }
    }

    /// Notes how often a member's check has been announced as critical. Clients do not see this number.
    pub(super) fn set_failures(&mut self, member: &str, id: &str, failures: u64) {
        let Some(entry) = entry_for(&mut self.entries, member, false) else { return };
        if failures == 0 {
            entry.failures.remove(id);
        } else {
            entry.failures.insert(id.to_owned(), failures);
        }
    }

    pub(super) fn failures(&self, member: &str, id: &str) -> u64 {
        self.entries.get(member).and_then(|entry| entry.failures.get(id)).copied().unwrap_or(0)
    }

    /// Stores an event. Returns true if the event is new and its filters match this member.
    pub(crate) fn add_event(&mut self, event: Event) -> bool {
        let matches_own = self.matches_own(&event);
        self.store_event(event, matches_own)
    }

    /// Stores an event that was published before this daemon started. It is not listed for clients, because
    /// a watcher that outlived a restart of the daemon would handle it a second time.
    pub(super) fn add_old_event(&mut self, event: Event) {
        self.store_event(event, false);
    }

    pub(super) fn set_problems(&mut self, problems: Vec<Problem>) {
        self.problems = problems;
    }

    fn store_event(&mut self, event: Event, matches_own: bool) -> bool {
        if self.events.iter().any(|known| known.event.id == event.id) {
            return false;
        }
        self.index += 1;
        if matches_own {
            self.changed.events = self.index;
        }
        let events = Arc::make_mut(&mut self.events);
        if events.len() == EVENTS_MAX {
            events.pop_front();
        }
        events.push_back(KnownEvent { event, matches_own });
        matches_own
    }

    /// The index of the last change. Always greater than 0.
    pub(crate) fn index(&self) -> u64 {
        self.index
    }

    /// The index of the last change to a topic.
    pub(crate) fn index_of(&self, topic: &Topic) -> u64 {
        match topic {
            Topic::Members => self.changed.members,
            Topic::Member(name) => {
                let known = self.entries.get(name).filter(|entry| entry.member.is_some());
                known.map_or(self.changed.members, |entry| entry.index)
            }
            Topic::Services => self.changed.services,
            Topic::Service(name) => self.names.index_of(name),
            Topic::Checks => self.changed.checks,
            Topic::Events => self.changed.events,
        }
    }

    fn drop_if_empty(&mut self, member: &str) {
        let is_empty = |entry: &Entry| entry.services.is_empty() && entry.checks.is_empty();
        if self.entries.get(member).is_some_and(|entry| entry.member.is_none() && is_empty(entry)) {
            Arc::make_mut(&mut self.entries).remove(member);
        }
    }

    /// Whether an event's filters match this member. An invalid regular expression matches nothing.
    fn matches_own(&self, event: &Event) -> bool {
        let matches = |filter: &str, text: &str| Regex::new(filter).is_ok_and(|filter| filter.is_match(text));
        if !event.node_filter.is_empty() && !matches(&event.node_filter, &self.own) {
            return false;
        }
        if event.service_filter.is_empty() && event.tag_filter.is_empty() {
            return true;
        }
        let mut services = self.entries.get(&self.own).into_iter().flat_map(|entry| entry.services.values());
        let tagged = |service: &Service| {
            event.tag_filter.is_empty() || service.tags.iter().any(|tag| matches(&event.tag_filter, tag))
        };
        services.any(|service| matches(&event.service_filter, &service.name) && tagged(service))
    }
}

impl Entry {
    /// The member, if it is in the catalog.
    fn listed(&self) -> Option<&Member> {
        self.member.as_ref().filter(|member| member.state != MemberState::Left)
    }

    /// Reassigns the check `id` from the service `former` to the service `new`.
    fn assign_check(&mut self, id: &str, former: Option<&str>, new: Option<&str>) {
        if former == new {
            return;
        }
        if let Some(former) = former
            && let Some(ids) = self.checks_of.get_mut(former)
        {
            ids.remove(id);
            if ids.is_empty() {
                self.checks_of.remove(former);
            }
        }
        if let Some(new) = new {
            self.checks_of.entry(new.to_owned()).or_default().insert(id.to_owned());
        }
    }
}

impl Indexes {
    /// The indexes after a change at `index`. `former` is `None` for a new object.
    fn after(former: Option<Self>, index: u64) -> Self {
        Self { create_index: former.map_or(index, |former| former.create_index), modify_index: index }
    }
}

impl<T> Deref for Indexed<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

/// Sets or removes a value at the directory's index `index`. Returns the former value.
fn replace<T>(map: &mut SortedMap<String, Indexed<T>>, id: &str, value: Option<T>, index: u64) -> Option<T> {
    let former = map.remove(id);
    if let Some(value) = value {
        let indexes = Indexes::after(former.as_ref().map(|former| former.indexes), index);
        map.insert(id.to_owned(), Indexed { value, indexes });
    }
    former.map(|former| former.value)
}

/// Returns a member's entry. If `adds` is true, a missing entry is created.
fn entry_for<'a>(
    entries: &'a mut Arc<SortedMap<String, Arc<Entry>>>,
    member: &str,
    adds: bool,
) -> Option<&'a mut Entry> {
    let entries = Arc::make_mut(entries);
    let entry =
        if adds { Some(entries.entry(member.to_owned()).or_default()) } else { entries.get_mut(member) };
    entry.map(Arc::make_mut)
}

/// Whether two versions of a member look the same to clients. Coordinates are ignored because they change
/// constantly and affect only the order of results. A suspected member counts as alive.
fn is_same_to_clients(one: &Member, other: &Member) -> bool {
    let state = |member: &Member| match member.state {
        MemberState::Suspected => MemberState::Alive,
        state => state,
    };
    one.id == other.id && is_same_node(one, other) && state(one) == state(other)
}

fn is_same_node(one: &Member, other: &Member) -> bool {
    one.address == other.address && one.rack == other.rack && one.tags == other.tags
}
