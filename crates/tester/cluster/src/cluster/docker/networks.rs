//! Docker's networks, and the addresses and published ports that a container holds while it runs.
//!
//! In the engine, a container that has stopped stays attached, so that its last packets arrive. It no longer
//! answers there, and another can take its address.

use std::net::Ipv4Addr;
use std::ops::Range;

use ovid_engine::Attachment;
use ovid_images::compose::{self, Service};

use super::daemon::{Daemon, Endpoint, Entry, Network, Reaper, SHORT_ID, id_of, is_name};
use super::request::NetworkVerb;
use super::{Refusal, Status};
use crate::blueprint::Blueprint;
use crate::cluster::Cluster;
use crate::cluster::mailbox::Reply;
use crate::hosts;

impl Network {
    pub(super) fn initial(blueprint: &Blueprint) -> Vec<Self> {
        let own = blueprint.compose.iter().flat_map(|project| project.pools.clone());
        let mut all: Vec<_> = own.map(|(name, pool)| Self { name, pool, labels: Vec::new() }).collect();
        if all.is_empty() {
            let pool = compose::parse_subnet("172.17.0.0/16").expect("it is a subnet");
            all.push(Self { name: BRIDGE.to_owned(), pool, labels: Vec::new() });
        }
        all
    }

    pub(super) fn id(&self) -> String {
        id_of(&format!("network {}", self.name))
    }
}

impl Endpoint {
    pub(super) fn of_service(service: &Service) -> Vec<Self> {
        let is_fixed = |it: &Attachment| service.fixed_addresses.contains(&it.address);
        service.networks.iter().map(|it| Self { attachment: it.clone(), is_fixed: is_fixed(it) }).collect()
    }
}

impl Daemon {
    pub(super) fn network(&self, name: &str) -> Result<&Network, Refusal> {
        if name == "host" || name.contains([':', '=']) {
            return Err(Refusal::Unsupported(format!("`{name}` is not the name of a bridge network")));
        }
        let is_meant = |it: &&Network| it.name == name || name.len() >= SHORT_ID && it.id().starts_with(name);
        self.networks
            .iter()
            .find(is_meant)
            .ok_or_else(|| Refusal::Daemon(Status::NotFound, format!("network {name} not found")))
    }

    pub(super) fn endpoint(
        &self,
        entry: &Entry,
        network: &str,
        fixed: Option<Ipv4Addr>,
        aliases: &[String],
    ) -> Result<Endpoint, Refusal> {
        let (Network { name: network, pool, .. }, name) = (self.network(network)?, &entry.name);
        if entry.endpoints.iter().any(|it| it.attachment.network == *network) {
            return Err(Refusal::Daemon(
                Status::Forbidden,
                format!("endpoint with name {name} already exists in network {network}"),
            ));
        } else if let Some(address) = fixed.filter(|it| !pool.contains(&it.to_bits())) {
            return Err(Refusal::Daemon(
                Status::BadRequest,
                format!("Invalid address {address}: It does not belong to any of this network's subnets"),
            ));
        }
        let mut names = Vec::new();
        if network != BRIDGE {
            names.extend([format!("{name}.{network}"), name.clone(), entry.id[..SHORT_ID].to_owned()]);
            names.extend_from_slice(aliases);
        }
        // Without an image, a container has no /etc/hosts of its own in which to find its name.
        let recipe = entry.recipe.iter().filter(|it| network != BRIDGE || it.container.is_none());
        names.extend(recipe.map(|it| it.hostname.clone()));
        let address = fixed.unwrap_or(Ipv4Addr::UNSPECIFIED);
        Ok(Endpoint {
            attachment: Attachment { network: network.clone(), address, names },
            is_fixed: fixed.is_some(),
        })
    }

    fn held_attachments(&self) -> impl Iterator<Item = &Attachment> {
        self.containers
            .iter()
            .filter(|it| it.is_plugged)
            .flat_map(|it| &it.endpoints)
            .map(|it| &it.attachment)
    }

    /// Returns its id.
    pub(super) fn create_network(
        &mut self,
        name: String,
        subnet: Option<Range<u32>>,
        labels: Vec<(String, String)>,
    ) -> Result<String, Refusal> {
        if !is_name(&name) || self.networks.len() >= NETWORKS_MAX {
            return Err(Refusal::Unsupported(format!(
                "there can be {NETWORKS_MAX} networks, with plain names"
            )));
        } else if self.networks.iter().any(|it| it.name == name) {
            return Err(Refusal::Daemon(
                Status::Conflict,
                format!("network with name {name} already exists"),
            ));
        }
        let is_free = |pool: &Range<u32>| {
            self.networks.iter().all(|it| it.pool.end <= pool.start || pool.end <= it.pool.start)
        };
        let Some(pool) = subnet.or_else(|| compose::default_pools().find(is_free)).filter(is_free) else {
            return Err(Refusal::Daemon(
                Status::ServerError,
                "Pool overlaps with other one on this address space".to_owned(),
            ));
        };
        let network = Network { name, pool, labels };
        let id = network.id();
        self.networks.push(network);
        Ok(id)
    }

    pub(super) fn remove_network(&mut self, given: &str) -> Result<Reply, Refusal> {
        let network = self.network(given)?.clone();
        let (name, id) = (&network.name, network.id());
        let is_member =
            |it: &Entry| it.is_plugged && it.endpoints.iter().any(|it| it.attachment.network == *name);
        if name == BRIDGE {
            return Err(Refusal::Daemon(
                Status::Forbidden,
                format!("{name} is a pre-defined network and cannot be removed"),
            ));
        } else if self.present().any(|(_, entry)| is_member(entry)) {
            return Err(Refusal::Daemon(
                Status::Forbidden,
                format!("error while removing network: network {name} id {id} has active endpoints"),
            ));
        }
        self.networks.retain(|it| it.name != *name);
        Ok(Reply::lines([given]))
    }
}

impl Cluster<'_> {
    pub(super) fn network_verb(&mut self, verb: NetworkVerb) -> Result<Reply, Refusal> {
        let mut reply = Reply::default();
        match verb {
            NetworkVerb::Ls(listing) => return self.list_networks(&listing),
            NetworkVerb::Prune(_) => self.prune_networks(),
            NetworkVerb::Create { subnet, name, .. } => {
                reply = Reply::lines([self.docker.create_network(name, subnet, Vec::new())?]);
            }
            NetworkVerb::Rm { names, .. } if names.is_empty() => return Err(Refusal::no_arguments()),
            NetworkVerb::Rm { force, mut names } => {
                names.retain(|name| !force || self.docker.network(name).is_ok());
                for name in names {
                    reply.append(self.docker.remove_network(&name).or_else(Refusal::into_reply)?);
                }
            }
            NetworkVerb::Connect { ip, alias, network, container } => {
                let place = self.docker.find(&container)?;
                let entry = &self.docker.containers[place];
                let mut endpoint = self.docker.endpoint(entry, &network, ip, &alias)?;
                if entry.is_plugged {
                    self.choose_address(&mut endpoint)?;
                }
                self.docker.containers[place].endpoints.push(endpoint);
                self.note_action("network connect", &format!(" {network}"), place);
                self.apply_endpoints(place);
            }
            NetworkVerb::Disconnect { network, container, .. } => {
                let (place, network) =
                    (self.docker.find(&container)?, self.docker.network(&network)?.name.clone());
                let Entry { id, endpoints, .. } = &mut self.docker.containers[place];
                let Some(index) = endpoints.iter().position(|it| it.attachment.network == network) else {
                    return Err(Refusal::Daemon(
                        Status::ServerError,
                        format!("container {id} is not connected to network {network}"),
                    ));
                };
                endpoints.remove(index);
                self.note_action("network disconnect", &format!(" {network}"), place);
                self.apply_endpoints(place);
            }
        }
        Ok(reply)
    }

    /// Removes the test's own networks that no container is using.
    pub(super) fn prune_networks(&mut self) {
        let initial = Network::initial(self.blueprint);
        for Network { name, .. } in self.docker.networks.clone() {
            if initial.iter().all(|it| it.name != name) {
                // One that is in use stays.
                let _ = self.docker.remove_network(&name);
            }
        }
    }

    /// Gives a container its addresses and its ports, or none of them.
    pub(super) fn plug(&mut self, place: usize) -> Result<(), Refusal> {
        let mut entry = self.docker.containers[place].clone();
        if entry.is_plugged {
            return Ok(());
        }
        for endpoint in &mut entry.endpoints {
            if !endpoint.is_fixed && !self.blueprint.keeps_addresses {
                endpoint.attachment.address = Ipv4Addr::UNSPECIFIED;
            }
            self.choose_address(endpoint)?;
        }
        let others = self.docker.containers.iter().filter(|it| it.is_plugged).flat_map(|it| &it.ports);
        let mut used: Vec<_> =
            others.map(|it| it.0).chain(self.blueprint.layout.published.keys().copied()).collect();
        for (outer, _) in &mut entry.ports {
            if *outer == 0 {
                let is_kept =
                    |port| self.docker.present().flat_map(|(_, it)| &it.ports).any(|it| it.0 == port);
                let free = (32768..u16::MAX).find(|&port| !used.contains(&port) && !is_kept(port));
                *outer = free.unwrap_or(u16::MAX);
            }
            if used.contains(outer) {
                return Err(Refusal::Daemon(
                    Status::ServerError,
                    format!("Bind for 0.0.0.0:{outer} failed: port is already allocated"),
                ));
            }
            used.push(*outer);
        }
        entry.is_plugged = true;
        self.docker.containers[place] = entry;
        self.apply_endpoints(place);
        Ok(())
    }

    pub(super) fn unplug(&mut self, place: usize) {
        let entry = &mut self.docker.containers[place];
        if entry.recipe.is_some() && std::mem::take(&mut entry.is_plugged) {
            entry.stopped_at = Some(self.engine.now());
            self.publish(place, false);
        }
    }

    /// Tells the engine about the networks of a container. Without any, it has no published ports.
    pub(super) fn apply_endpoints(&mut self, place: usize) {
        let Entry { host, ref endpoints, is_plugged: true, .. } = self.docker.containers[place] else {
            return;
        };
        let attachments: Vec<_> = endpoints.iter().map(|it| it.attachment.clone()).collect();
        let is_reachable = !attachments.is_empty();
        self.node(host).networks = Some(attachments);
        self.apply_networks(host);
        self.publish(place, is_reachable);
    }

    /// Keeps the endpoint's address if that is free, and otherwise takes the lowest free one.
    pub(super) fn choose_address(&self, endpoint: &mut Endpoint) -> Result<(), Refusal> {
        let Attachment { network, address, .. } = &mut endpoint.attachment;
        let pool = &self.docker.network(network)?.pool;
        let mut used: Vec<_> = self.docker.held_attachments().map(|it| it.address).collect();
        used.push(pool.start.into());
        if used.contains(address) || !pool.contains(&address.to_bits()) {
            let free = pool.clone().map(Ipv4Addr::from).find(|it| !used.contains(it));
            let free = free.filter(|_| !endpoint.is_fixed);
            *address = free
                .ok_or_else(|| Refusal::Daemon(Status::ServerError, "Address already in use".to_owned()))?;
        }
        let is_rival = |&host: &u32| !self.has_networks(host) && self.blueprint.address(host) == *address;
        match self.hosts().into_iter().find(is_rival).map(|host| self.blueprint.name(host)) {
            Some(name) => {
                Err(Refusal::Unsupported(format!("{name} has {address}; choose another `network`")))
            }
            None => Ok(()),
        }
    }

    fn publish(&self, place: usize, is_open: bool) {
        let (target, ports) =
            (self.docker.containers[place].host, self.docker.containers[place].ports.clone());
        let (all, is_reaper) = (self.hosts(), self.docker.containers[place].reaper.is_some());
        self.engine.call((target, ports.clone(), is_reaper, is_open), move |engine| {
            if is_reaper && !is_open {
                engine.stop_listening(target, Reaper::PORT);
            }
            for &host in all.iter().filter(|&&host| !hosts::is_server(host)) {
                for &(outer, inner) in &ports {
                    match (is_reaper, is_open) {
                        (false, true) => engine.network().forward_port((host, outer), (target, inner)),
                        (false, false) => engine.network().close_forwarded_port(host, outer),
                        (true, true) => engine.listen(host, outer),
                        (true, false) => engine.stop_listening(host, outer),
                    }
                }
            }
        });
    }
}

/// The default network, on which containers do not find each other by name.
pub(super) const BRIDGE: &str = "bridge";
const NETWORKS_MAX: usize = 256;
