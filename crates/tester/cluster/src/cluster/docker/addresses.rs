//! Gives a service that starts again the address that Docker would give it: the lowest free one.
//!
//! A service that is down holds an address too, so the two exchange theirs. One that has ended by itself
//! keeps its own, because under Docker the others might have taken it at their first start.
//!
//! The test's hosts know each service by its first address, so their connections to that take a *detour*.

use std::io;
use std::net::Ipv4Addr;

use ovid_agent::sorted::SortedMap;

use super::daemon::{Endpoint, Entry};
use crate::cluster::Cluster;

impl Cluster<'_> {
    /// Call this before a server starts.
    pub(crate) fn renew_addresses(&mut self, id: u32) -> io::Result<()> {
        let is_own = |it: &Entry| it.host == id && it.recipe.is_none();
        let Some(place) = self.docker.containers.iter().position(is_own) else { return Ok(()) };
        if self.nodes[&id].starts == 0 || self.blueprint.keeps_addresses {
            return Ok(());
        }
        for index in 0..self.docker.containers[place].endpoints.len() {
            let own = self.docker.containers[place].endpoints[index].clone();
            let Some((address, other, slot)) = self.lower_address(&own) else { continue };
            self.docker.containers[other].endpoints[slot].attachment.address = own.attachment.address;
            self.docker.containers[place].endpoints[index].attachment.address = address;
            self.apply_endpoints(other);
            self.apply_endpoints(place);
            self.apply_detours();
            self.docker.moved.extend([id, self.docker.containers[other].host]);
            let [name, former] = [id, self.docker.containers[other].host].map(|it| self.blueprint.name(it));
            self.annotate(
                None,
                &format!("{name} gets the address {address}, which is free while {former} is down"),
            );
        }
        self.write_addresses(id)
    }

    /// Tells the machine of a server which addresses it has.
    pub(crate) fn write_addresses(&mut self, id: u32) -> io::Result<()> {
        let addresses: Vec<_> = self.nodes[&id].networks.iter().flatten().map(|it| it.address).collect();
        if let Some(text) = self.node(id).machine.set_addresses(&addresses) {
            self.on_disk(id, addresses, move |_, files| files.write("/etc/hosts".as_ref(), &text, 0o644))?;
        }
        Ok(())
    }

    /// Puts a container on these networks, with the addresses that it has there or else with free ones.
    pub(super) fn reconnect(&mut self, place: usize, mut endpoints: Vec<Endpoint>) {
        let Entry { endpoints: present, recipe, .. } = &self.docker.containers[place];
        for endpoint in endpoints.iter_mut().filter(|it| !it.is_fixed && recipe.is_none()) {
            match present.iter().find(|it| it.attachment.network == endpoint.attachment.network) {
                Some(it) => endpoint.attachment.address = it.attachment.address,
                // Without a free address, it shares its former one.
                None => drop(self.choose_address(endpoint)),
            }
        }
        self.docker.containers[place].endpoints = endpoints;
        self.apply_endpoints(place);
    }

    /// Call this when the test learns the present address of a container. It must then lead there.
    pub(super) fn reveal_address(&mut self, host: u32, address: Ipv4Addr) {
        if address != self.blueprint.address(host) && self.docker.revealed.insert(address) {
            self.apply_detours();
        }
    }

    /// The lowest address that a service has given up, with the places of that service and of its endpoint.
    fn lower_address(&self, own: &Endpoint) -> Option<(Ipv4Addr, usize, usize)> {
        let is_down = |entry: &Entry| {
            let node = &self.nodes[&entry.host];
            entry.recipe.is_none()
                && node.starts > 0
                && !node.status.is_finished
                && !self.is_running(entry.host)
        };
        let down = self.docker.containers.iter().enumerate().filter(|(_, entry)| is_down(entry));
        let endpoints =
            down.flat_map(|(place, entry)| entry.endpoints.iter().enumerate().map(move |it| (place, it)));
        let free =
            endpoints.filter(|(_, (_, it))| !it.is_fixed && it.attachment.network == own.attachment.network);
        let lowest = free.map(|(place, (slot, it))| (it.attachment.address, place, slot)).min()?;
        (!own.is_fixed && lowest.0 < own.attachment.address).then_some(lowest)
    }

    fn apply_detours(&self) {
        let services = self.docker.containers.iter().filter(|it| it.recipe.is_none());
        let moved = services.filter_map(|entry| {
            let (first, present) =
                (self.blueprint.address(entry.host), entry.endpoints.first()?.attachment.address);
            (first != present && !self.docker.revealed.contains(&first)).then_some((first, entry.host))
        });
        let detours: SortedMap<_, _> = moved.collect();
        self.engine.call(detours.clone(), move |engine| engine.network().set_detours(detours.clone()));
    }
}
