//! Separate networks, like Docker's bridges. A host has an address and names on each of its networks, and
//! exchanges packets only with the hosts that share one.
//!
//! A host that has never been attached is on all networks, as the machine of the containers is.

use std::net::{IpAddr, Ipv4Addr};

use ovid_agent::sorted::SortedMap;

use super::dns::Zone;
use super::{Host, Network};

/// A host's place on one network.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Attachment {
    pub network: String,
    pub address: Ipv4Addr,
    /// The name server knows them while the host runs a program. The first is the canonical one.
    pub names: Vec<String>,
}

impl Network {
    /// Puts a host on exactly these networks. Its published ports lead to the address on the first.
    pub fn attach(&mut self, id: u32, attachments: Vec<Attachment>) {
        let host = self.host(id);
        assert!(host.address.is_some(), "a host that shares the loopback addresses has no networks");
        host.address = attachments.first().map(|it| it.address).or(host.address);
        host.attachments = Some(attachments);
        self.review_connections();
    }

    /// For the hosts that are on all networks, each of these former addresses still leads to its host.
    pub fn set_detours(&mut self, detours: SortedMap<Ipv4Addr, u32>) {
        self.detours = detours;
        self.routes_version += 1;
    }

    /// The host to which a connection from `from` takes a detour, and its present address.
    pub(super) fn detour(&self, from: u32, ip: IpAddr) -> Option<(u32, Ipv4Addr)> {
        let IpAddr::V4(ip) = ip else { return None };
        let &id = self.detours.get(&ip).filter(|_| self.hosts[&from].attachments.is_none())?;
        Some((id, self.hosts[&id].address?))
    }

    pub(crate) fn set_running(&mut self, host: u32, is_running: bool) {
        self.routes_version += 1;
        if let Some(host) = self.hosts.get_mut(&host) {
            host.is_running = is_running;
            host.misses.retain(|_| !is_running);
        }
    }

    /// Whether two hosts have no network in common.
    pub(super) fn are_apart(&self, (from, to): (u32, u32)) -> bool {
        let (Some(one), Some(other)) = (self.hosts.get(&from), self.hosts.get(&to)) else { return false };
        let misses = |one: &Host, other: &Host| {
            one.attachments.as_ref().is_some_and(|all| !all.iter().any(|it| other.is_on(&it.network)))
        };
        from != to && !self.are_mates((from, to)) && (misses(one, other) || misses(other, one))
    }

    /// The host that has an address, and the source address of the packets that `from` sends there.
    pub(super) fn locate(&self, from: u32, ip: IpAddr) -> Option<(u32, Option<Ipv4Addr>)> {
        let sender = &self.hosts[&from];
        let owners = self.hosts.iter().filter(|(_, host)| host.has_address(ip));
        let (&id, owner) = owners.min_by_key(|(_, host)| !host.is_running)?;
        let Some(own) = &sender.attachments else { return Some((id, sender.address)) };
        let network = owner.attachments.iter().flatten().find(|it| it.address == ip).map(|it| &it.network);
        let source = match own.iter().find(|it| Some(&it.network) == network) {
            Some(shared) => shared,
            None if network.is_none() || self.are_apart((from, id)) => own.first()?,
            // The link between the two hosts works, but only for their addresses on a common network.
            None => return None,
        };
        Some((id, Some(source.address)))
    }

    /// What the name server tells a host, if there is a name server.
    pub(super) fn zone_of(&self, asker: u32) -> Option<Zone> {
        let (asker, general) = (&self.hosts[&asker], self.zone.as_ref()?);
        let running = self.hosts.values().filter(|host| host.is_running);
        let mut visible: Vec<_> = running.flat_map(|host| host.attachments.iter().flatten()).collect();
        visible.retain(|it| asker.is_on(&it.network));
        visible
            .sort_by_key(|it| asker.attachments.iter().flatten().position(|own| own.network == it.network));
        let mut entries = Vec::new();
        for attachment in &visible {
            for name in &attachment.names {
                // Docker answers from the first network that has the name.
                let first = visible.iter().find(|it| it.names.contains(name));
                if first.is_some_and(|first| first.network == attachment.network) {
                    entries.push((name.clone(), attachment.address));
                }
            }
        }
        for (&former, id) in self.detours.iter().filter(|_| asker.attachments.is_none()) {
            let present = self.hosts[id].address;
            let own = visible.iter().filter(|it| Some(it.address) == present);
            let names: Vec<_> = own.flat_map(|it| &it.names).collect();
            for entry in entries.iter_mut().filter(|it| Some(it.1) == present && names.contains(&&it.0)) {
                entry.1 = former;
            }
        }
        let is_free = |name| !visible.iter().any(|it| it.names.contains(name));
        entries.extend(general.0.iter().filter(|(name, _)| is_free(name)).cloned());
        Some(Zone(entries))
    }
}

impl Host {
    pub(super) fn has_address(&self, ip: IpAddr) -> bool {
        match &self.attachments {
            Some(all) => all.iter().any(|it| it.address == ip),
            None => self.address.is_some_and(|own| own == ip),
        }
    }

    pub(super) fn is_on(&self, network: &str) -> bool {
        self.attachments.as_ref().is_none_or(|all| all.iter().any(|it| it.network == network))
    }
}
