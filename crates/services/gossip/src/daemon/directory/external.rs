//! External nodes: catalog entries for hosts that run no daemon. They come from the Raft store instead of
//! from gossip, so they are not members and have no liveness check. A member takes precedence over an
//! external node of the same name.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use ovid_agent::hash::fnv;

use super::{Directory, Entry, Host, ip, liveness};
use crate::daemon::coordinate::Coordinate;
use crate::daemon::model::{Check, Member, MemberState};
use crate::daemon::quorum::store::Node;

impl Directory {
    pub(in crate::daemon) fn external_nodes(&self) -> impl Iterator<Item = &String> {
        self.entries.iter().filter(|(_, entry)| entry.external.is_some()).map(|(name, _)| name)
    }

    /// Removes the external node `name`, if there is one, so that a member can use the name.
    pub(in crate::daemon) fn forget_external_node(&mut self, name: &str) {
        if self.entries.get(name).is_some_and(|entry| entry.external.is_some()) {
            self.forget(name);
        }
    }

    /// A node's built-in liveness check, unless the node is external.
    pub(in crate::daemon) fn liveness_of(&self, node: &Member) -> Option<&'static Check> {
        self.member(&node.name).map(liveness)
    }

    /// A node's address. Only an external node can have a host name.
    pub(in crate::daemon) fn host_of<'a>(&'a self, node: &Member) -> Host<'a> {
        self.entries.get(&node.name).map_or(Host::Ip(ip(node)), |entry| entry.host_of(node))
    }

    pub(in crate::daemon) fn set_external_node(
        &mut self,
        name: &str,
        Node { address, meta, services, checks }: Node,
    ) {
        if self.entries.get(name).is_some_and(|entry| entry.external.is_none()) {
            return;
        }
        let ip = address.parse().unwrap_or(IpAddr::from(Ipv4Addr::UNSPECIFIED));
        let member = Member {
            name: name.to_owned(),
            // Hash the address into the id, so that a new host name is detected as a change.
            id: fnv(&address),
            address: SocketAddr::new(ip, 0),
            state: MemberState::Alive,
            rack: String::new(),
            tags: meta,
            coordinate: Coordinate::ORIGIN,
        };
        let entry = Arc::make_mut(Arc::make_mut(&mut self.entries).entry(name.to_owned()).or_default());
        entry.external = Some(address);
        let old_checks: Vec<String> =
            entry.checks.keys().filter(|id| !checks.contains_key(*id)).cloned().collect();
        let old_services: Vec<String> =
            entry.services.keys().filter(|id| !services.contains_key(*id)).cloned().collect();
        self.set_member(member);
        for (id, service) in old_services
            .into_iter()
            .map(|id| (id, None))
            .chain(services.into_iter().map(|(id, service)| (id, Some(service))))
        {
            self.set_service(name, &id, service);
        }
        for (id, check) in old_checks
            .into_iter()
            .map(|id| (id, None))
            .chain(checks.into_iter().map(|(id, check)| (id, Some(check))))
        {
            self.set_check(name, &id, check);
        }
    }
}

impl Entry {
    pub(super) fn host_of(&self, node: &Member) -> Host<'_> {
        let name = self.external.as_deref().filter(|_| node.address.ip().is_unspecified());
        name.map_or(Host::Ip(ip(node)), Host::Name)
    }
}
