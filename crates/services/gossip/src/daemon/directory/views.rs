//! Read access to the directory, which is the local catalog of a cluster's members, services, checks and
//! events.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::ops::Deref;
use std::sync::LazyLock;

use super::super::acl::Resource;
use super::super::model::{Check, Event, Member, MemberState, Problem, Service, Status};
use super::names::Named;
use super::{Directory, Entry, Indexes, LIVENESS};

/// A service instance with the member that runs it.
#[derive(Clone, Copy, Debug)]
pub struct Instance<'a> {
    pub member: &'a Member,
    pub service: &'a Service,
    indexes: Indexes,
    entry: &'a Entry,
}

/// A service name, shared by one or more instances.
#[derive(Clone, Copy, Debug)]
pub struct Name<'a>(&'a Named);

/// The host of a service instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Host<'a> {
    Ip(IpAddr),
    /// The service was registered with a host name instead of an IP address.
    Name(&'a str),
}

impl Directory {
    /// The name of this member.
    pub(crate) fn own(&self) -> &str {
        &self.own
    }

    pub(crate) fn overlay(&self) -> &str {
        &self.overlay
    }

    /// All members, including those that have left.
    pub(crate) fn members(&self) -> impl Iterator<Item = &Member> {
        self.visible_entries()
            .filter(|entry| entry.external.is_none())
            .filter_map(|entry| entry.member.as_ref())
    }

    pub(crate) fn member(&self, name: &str) -> Option<&Member> {
        self.visible_entry(name).filter(|entry| entry.external.is_none())?.member.as_ref()
    }

    /// The nodes in the catalog: the members that have not left, and the external nodes.
    pub(in crate::daemon) fn nodes(&self) -> impl Iterator<Item = &Member> {
        self.visible_entries().filter_map(Entry::listed)
    }

    pub(in crate::daemon) fn node(&self, name: &str) -> Option<&Member> {
        self.visible_entry(name)?.listed()
    }

    /// Looks up a member in the catalog by name, ignoring case.
    pub(crate) fn member_in_any_case(&self, name: &str) -> Option<&Member> {
        self.node(name).or_else(|| self.nodes().find(|member| member.name.eq_ignore_ascii_case(name)))
    }

    /// The reasons why this directory may not show the whole cluster.
    pub(crate) fn problems(&self) -> &[Problem] {
        &self.problems
    }

    /// All service names, sorted.
    pub fn names(&self) -> impl Iterator<Item = Name<'_>> {
        self.names.iter().filter(|named| self.rights.reads(Resource::Service, &named.shown)).map(Name)
    }

    /// The instances of the service `name`, ignoring case.
    pub(crate) fn instances(&self, name: &str) -> impl Iterator<Item = Instance<'_>> {
        self.instances_of(self.names.get(name))
    }

    /// The instances of a name returned by [`Self::names`].
    pub(crate) fn instances_of_name<'a>(&'a self, name: Name<'a>) -> impl Iterator<Item = Instance<'a>> {
        self.instances_of(Some(name.0))
    }

    fn instances_of<'a>(&'a self, named: Option<&'a Named>) -> impl Iterator<Item = Instance<'a>> {
        let ids = named.into_iter().flat_map(|named| &named.instances);
        ids.filter_map(|(member, id)| self.service(member, id))
    }

    /// The services of a member.
    pub(crate) fn services_of(&self, member: &str) -> impl Iterator<Item = Instance<'_>> {
        self.visible_entry(member).into_iter().flat_map(Instance::all_of).filter(|it| self.shows(it))
    }

    /// All service instances, grouped by member.
    pub(crate) fn all_instances(&self) -> impl Iterator<Item = Instance<'_>> {
        self.visible_entries().flat_map(Instance::all_of).filter(|it| self.shows(it))
    }

    pub fn service(&self, member: &str, id: &str) -> Option<Instance<'_>> {
        Instance::of(self.visible_entry(member)?, id).filter(|it| self.shows(it))
    }

    /// The checks of a member and its services, excluding the built-in [`liveness`] check.
    pub(crate) fn checks_of(&self, member: &str) -> impl Iterator<Item = &Check> {
        let entry = self.visible_entry(member).filter(|entry| entry.listed().is_some());
        entry.into_iter().flat_map(move |entry| {
            entry.checks.values().map(Deref::deref).filter(move |check| self.shows_check(entry, check))
        })
    }

    pub fn check(&self, member: &str, id: &str) -> Option<&Check> {
        let entry = self.visible_entry(member)?;
        entry.checks.get(id).map(Deref::deref).filter(|check| self.shows_check(entry, check))
    }

    pub(in crate::daemon) fn node_indexes(&self, member: &str) -> Indexes {
        self.entries.get(member).map_or_default(|entry| entry.node_indexes)
    }

    /// The indexes of a check, which may be the built-in [`liveness`] check.
    pub(in crate::daemon) fn check_indexes(&self, member: &str, id: &str) -> Indexes {
        let Some(entry) = self.entries.get(member) else { return Indexes::default() };
        entry.checks.get(id).map_or(entry.liveness_indexes, |check| check.indexes)
    }

    /// The stored events, in arrival order.
    pub fn events(&self) -> impl Iterator<Item = &Event> {
        self.events.iter().map(|known| &known.event).filter(|event| self.shows_event(event))
    }

    /// The events whose filters match this member.
    pub(crate) fn own_events(&self) -> impl Iterator<Item = &Event> {
        let own = self.events.iter().filter(|known| known.matches_own);
        own.map(|known| &known.event).filter(|event| self.shows_event(event))
    }

    fn visible_entries(&self) -> impl Iterator<Item = &Entry> {
        let visible = self.entries.iter().filter(|(name, _)| self.rights.reads(Resource::Node, name));
        visible.map(|(_, entry)| &**entry)
    }

    fn visible_entry(&self, name: &str) -> Option<&Entry> {
        self.entries.get(name).filter(|_| self.rights.reads(Resource::Node, name)).map(Deref::deref)
    }

    fn shows(&self, instance: &Instance<'_>) -> bool {
        self.rights.reads(Resource::Service, &instance.service.name)
    }

    fn shows_check(&self, entry: &Entry, check: &Check) -> bool {
        self.rights.reads_check(check, || Some(&entry.services.get(&check.service)?.name))
    }

    fn shows_event(&self, event: &Event) -> bool {
        self.rights.reads(Resource::Event, &event.name)
    }
}

impl<'a> Instance<'a> {
    fn of(entry: &'a Entry, id: &str) -> Option<Self> {
        let stored = entry.services.get(id)?;
        Some(Self { member: entry.listed()?, service: stored, indexes: stored.indexes, entry })
    }

    pub(in crate::daemon) fn indexes(self) -> Indexes {
        self.indexes
    }

    fn all_of(entry: &'a Entry) -> impl Iterator<Item = Self> {
        let member = entry.listed().into_iter();
        member.flat_map(move |member| {
            entry.services.values().map(move |stored| Self {
                member,
                service: stored,
                indexes: stored.indexes,
                entry,
            })
        })
    }

    /// The member-level checks followed by the service's checks, excluding the built-in [`liveness`] check.
    pub(crate) fn checks(self) -> impl Iterator<Item = &'a Check> {
        let ids = ["", &*self.service.id].into_iter().filter_map(|service| self.entry.checks_of.get(service));
        ids.flatten().filter_map(|id| self.entry.checks.get(id).map(Deref::deref))
    }

    /// The worst status among the instance's checks and its member's liveness.
    pub(crate) fn status(self) -> Status {
        let checks = self.checks().map(|check| check.status).max().unwrap_or(Status::Passing);
        checks.max(liveness(self.member).status)
    }

    /// The host at which clients reach the instance.
    pub(crate) fn host(self) -> Host<'a> {
        let address = &*self.service.address;
        if address.is_empty() {
            return self.entry.host_of(self.member);
        }
        address.parse().map_or(Host::Name(address), |ip: IpAddr| Host::Ip(ip.to_canonical()))
    }

    /// The instance's address as `host:port`.
    pub(crate) fn target(self) -> String {
        match self.host() {
            Host::Ip(ip) => SocketAddr::new(ip, self.service.port).to_string(),
            Host::Name(name) => format!("{name}:{}", self.service.port),
        }
    }

    /// Whether the instance has `tag`, ignoring case.
    pub(crate) fn has_tag(self, tag: &str) -> bool {
        self.service.tags.iter().any(|known| known.eq_ignore_ascii_case(tag))
    }
}

impl<'a> Name<'a> {
    /// The name in the spelling with which its first instance was registered.
    pub fn text(self) -> &'a str {
        &self.0.shown
    }

    /// The tags of all instances with this name, sorted.
    pub(crate) fn tags(self) -> impl Iterator<Item = &'a str> {
        self.0.tags.keys().map(String::as_str)
    }
}

impl fmt::Display for Host<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(ip) => ip.fmt(f),
            Self::Name(name) => name.fmt(f),
        }
    }
}

/// A member's IP address, with IPv4-mapped IPv6 addresses converted to IPv4.
pub(crate) fn ip(member: &Member) -> IpAddr {
    member.address.ip().to_canonical()
}

/// A member's built-in liveness check, derived from its membership state.
pub(crate) fn liveness(member: &Member) -> &'static Check {
    static CHECKS: LazyLock<[Check; 3]> = LazyLock::new(|| {
        let texts = [
            (Status::Passing, "The member answers."),
            (Status::Critical, "The member does not answer."),
            (Status::Critical, "The member has left."),
        ];
        texts.map(|(status, output)| Check {
            id: LIVENESS.to_owned(),
            name: "Serf Health Status".to_owned(),
            status,
            output: output.to_owned(),
            ..Check::default()
        })
    });
    match member.state {
        MemberState::Alive | MemberState::Suspected => &CHECKS[0],
        MemberState::Failed => &CHECKS[1],
        MemberState::Left => &CHECKS[2],
    }
}

/// A member's tags. If the member has a rack and no tag named `rack`, the rack is added as the first tag.
pub(crate) fn metadata(member: &Member) -> impl Iterator<Item = (&str, &str)> {
    let shows_rack = !member.rack.is_empty() && !member.tags.contains_key("rack");
    let rack = shows_rack.then_some(("rack", &*member.rack));
    rack.into_iter().chain(member.tags.iter().map(|(name, value)| (&**name, &**value)))
}
