//! Gives each container its addresses, its names and its published ports.

use std::cmp::Reverse;
use std::net::Ipv4Addr;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_engine::Attachment;

use super::Service;
use super::fields::Fields;

#[derive(Default)]
pub(super) struct Networks {
    /// By their keys in the file.
    networks: SortedMap<String, Network>,
    /// By the names of the services.
    members: SortedMap<String, Member>,
    /// The further names that `links` gives to services.
    links: Vec<(String, String)>,
    used_addresses: SortedSet<Ipv4Addr>,
}

struct Network {
    name: String,
    /// The addresses that it hands out. It is empty until one is chosen.
    pool: Range<u32>,
    /// The gateway and the length of the prefix, if the file has a subnet.
    subnet: Option<(Ipv4Addr, u8)>,
    is_internal: bool,
}

#[derive(Default)]
struct Member {
    endpoints: Vec<Endpoint>,
    /// The service whose network namespace it has.
    owner: Option<String>,
    /// The tests' ports of which each replica takes one, and its own port.
    ports: Vec<(RangeInclusive<u16>, u16)>,
}

#[derive(Default)]
struct Endpoint {
    network: String,
    priority: i64,
    address: Option<Ipv4Addr>,
    aliases: Vec<String>,
}

impl Networks {
    pub(super) fn read(top: &mut Fields<'_>, project: &str) -> anyhow::Result<Self> {
        let mut all = Self::default();
        for (key, mut fields) in top.entries("networks")? {
            let network = all.read_network(&mut fields, format!("{project}_{key}"));
            all.networks.insert(key.clone(), network.with_context(|| format!("the network {key}"))?);
        }
        for (key, name) in [("default", format!("{project}_default")), (BRIDGE, "bridge".to_owned())] {
            all.networks.entry(key.to_owned()).or_insert(Network {
                name,
                pool: 0..0,
                subnet: None,
                is_internal: false,
            });
        }
        let chosen: Vec<_> = all.networks.values().map(|it| it.pool.clone()).collect();
        let mut free = default_pools()
            .filter(|pool| chosen.iter().all(|it| it.end <= pool.start || pool.end <= it.start));
        for network in all.networks.values_mut().filter(|it| it.pool.is_empty()) {
            network.pool = free.next().context("the project has too many networks")?;
            all.used_addresses.insert(network.pool.start.into());
        }
        Ok(all)
    }

    pub(super) fn pools(&self) -> Vec<(String, Range<u32>)> {
        self.networks.values().map(|it| (it.name.clone(), it.pool.clone())).collect()
    }

    pub(super) fn join(&mut self, service: &str, fields: &mut Fields<'_>) -> anyhow::Result<()> {
        let (mut member, mut unused) = (Member::default(), Vec::new());
        for (network, mut fields) in fields.entries("networks")? {
            ensure!(self.networks.contains_key(&network), "the project has no network {network}");
            let address: Option<Ipv4Addr> = fields.take("ipv4_address")?;
            if let Some(address) = address {
                ensure!(is_usable(address), "{address} is not a unicast address");
                ensure!(self.used_addresses.insert(address), "the address {address} is in use");
            }
            let (priority, aliases) = (fields.or_default("priority")?, fields.or_default("aliases")?);
            member.endpoints.push(Endpoint { network, priority, address, aliases });
            for key in ["ipv6_address", "mac_address"] {
                unused.extend(fields.word(key)?.map(|value| (key, value)));
            }
        }
        let mode = fields.word("network_mode")?.unwrap_or_default();
        member.owner = mode.strip_prefix("service:").map(str::to_owned);
        if member.endpoints.is_empty() && mode != "none" && member.owner.is_none() {
            let network = if mode == "bridge" { BRIDGE } else { "default" }.to_owned();
            member.endpoints.push(Endpoint { network, ..Endpoint::default() });
            unused.extend((mode != "bridge").then_some(("network_mode", mode)));
        }
        for (key, value) in unused {
            fields.leave(key, value);
        }
        member.endpoints.sort_by_key(|it| Reverse(it.priority));
        for link in fields.or_default::<Vec<String>>("links")? {
            self.links
                .extend(link.split_once(':').map(|(other, alias)| (other.to_owned(), alias.to_owned())));
        }
        member.ports = ports(service, fields)?;
        ensure!(
            member.owner.is_none() || member.ports.is_empty() && member.endpoints.is_empty(),
            "with `network_mode: service:`, `ports` and `networks` belong to the other service"
        );
        if !member.ports.is_empty()
            && member.endpoints.iter().all(|it| self.networks[&it.network].is_internal)
        {
            super::note(&format!("{service} is only on internal networks, so its ports are not published."));
            member.ports.clear();
        }
        self.members.insert(service.to_owned(), member);
        Ok(())
    }

    /// Call this with all containers, in the order in which Compose starts them.
    pub(super) fn attach(&mut self, services: &mut [&mut Service]) -> anyhow::Result<()> {
        let mut used_names = SortedSet::new();
        for service in &mut *services {
            let (member, name) = (&self.members[&service.name], &service.container_name);
            ensure!(used_names.insert(name.clone()), "two containers are named {name}");
            for endpoint in &member.endpoints {
                let network = &self.networks[&endpoint.network];
                ensure!(
                    endpoint.address.is_none() || service.replicas == 1,
                    "the replicas of {} cannot share an `ipv4_address`",
                    service.name
                );
                let free =
                    || network.pool.clone().map(Ipv4Addr::from).find(|&it| self.used_addresses.insert(it));
                let address = endpoint.address.or_else(free);
                let address =
                    address.with_context(|| format!("{} has no address left for {name}", network.name))?;
                let mut names = Vec::new();
                if endpoint.network != BRIDGE {
                    names.push(format!("{name}.{}", network.name));
                    names.extend([name, &service.name, &service.container.hostname].map(String::clone));
                    names.push(format!("{}.{}", service.name, network.name));
                    names.extend_from_slice(&endpoint.aliases);
                    names.extend(self.links.iter().filter(|it| it.0 == service.name).map(|it| it.1.clone()));
                }
                service.networks.push(Attachment { network: network.name.clone(), address, names });
                service.fixed_addresses.extend(endpoint.address);
            }
            let first = member.endpoints.first().map(|it| &self.networks[&it.network]);
            Arc::make_mut(&mut service.container).root.subnet =
                first.map(|it| it.subnet.unwrap_or(subnet_of(&it.pool)));
        }
        self.attach_sidecars(services)
    }

    /// A sidecar has the addresses of its owner's first replica, and no names. The two never change them.
    fn attach_sidecars(&self, services: &mut [&mut Service]) -> anyhow::Result<()> {
        for place in 0..services.len() {
            let Some(name) = &self.members[&services[place].name].owner else { continue };
            let is_owner = |it: &Service| it.name == *name && self.members[name].owner.is_none();
            let Some(owner) = services.iter_mut().find(|it| is_owner(it)) else {
                bail!(
                    "{} needs the network of {name}, which is not active or has none",
                    services[place].name
                );
            };
            owner.fixed_addresses = owner.networks.iter().map(|it| it.address).collect();
            let (owner, sidecar) = (Service::clone(owner), &mut *services[place]);
            sidecar.networks =
                owner.networks.into_iter().map(|it| Attachment { names: Vec::new(), ..it }).collect();
            (sidecar.fixed_addresses, sidecar.network_owner) =
                (owner.fixed_addresses, Some(owner.container_name));
            let container = Arc::make_mut(&mut sidecar.container);
            container.hostname.clone_from(&owner.container.hostname);
            container.extra_hosts.clone_from(&owner.container.extra_hosts);
            container.root.subnet = owner.container.root.subnet;
        }
        Ok(())
    }

    /// Call this when all fixed ports are known.
    pub(super) fn publish(&self, services: &mut [Service]) -> anyhow::Result<()> {
        let ranges = self.members.values().flat_map(|it| &it.ports).map(|(range, _)| range);
        let fixed: SortedSet<_> = ranges.filter(|it| it.len() == 1).map(|it| *it.start()).collect();
        let mut used_ports = SortedSet::new();
        for service in services {
            let name = &service.container_name;
            for (range, inner) in &self.members[&service.name].ports {
                let mut allowed = range.clone().filter(|port| range.len() == 1 || !fixed.contains(port));
                let outer = allowed.find(|&port| used_ports.insert(port));
                let outer = outer.with_context(|| {
                    format!("{name} publishes port {}, which is in use (all are on `localhost`)", range.end())
                })?;
                service.ports.push((outer, *inner));
            }
        }
        Ok(())
    }

    fn read_network(&mut self, fields: &mut Fields<'_>, name: String) -> anyhow::Result<Network> {
        for key in ["ipam.driver", "driver"] {
            if let Some(driver) =
                fields.find(key).filter(|it| matches!(it.as_str(), Some("bridge" | "default" | "overlay")))
            {
                driver.take();
            }
        }
        let (mut pool, mut whole) = (0..0, None);
        for mut config in fields.list("ipam.config")? {
            let Some(subnet) = config.word("subnet")?.filter(|it| !it.contains(':')) else {
                config.clear();
                continue;
            };
            let prefix_bits = subnet_of(&parse_subnet(&subnet)?).1;
            pool = parse_subnet(&config.word("ip_range")?.unwrap_or(subnet))?;
            let gateway = config.take("gateway")?.unwrap_or(pool.start.into());
            whole = Some((gateway, prefix_bits));
            self.used_addresses.insert(gateway);
            self.used_addresses
                .extend(config.or_default::<SortedMap<String, Ipv4Addr>>("aux_addresses")?.values());
        }
        Ok(Network {
            name: fields.word("name")?.unwrap_or(name),
            pool,
            subnet: whole,
            is_internal: fields.or_default("internal")?,
        })
    }
}

fn ports(service: &str, fields: &mut Fields<'_>) -> anyhow::Result<Vec<(RangeInclusive<u16>, u16)>> {
    let mut ports = Vec::new();
    for mut port in fields.list("ports")? {
        let inner = port.require("target")?;
        let outer = port.word("published")?.filter(|it| it != "0").unwrap_or(EPHEMERAL_PORTS.to_owned());
        let (first, last) = outer.split_once('-').unwrap_or((&outer, &outer));
        let number = |text: &str| text.parse::<u16>().with_context(|| format!("`{outer}` is not a port"));
        let entry = (number(first)?..=number(last)?, inner);
        if let Some(protocol) = port.word("protocol")?.filter(|it| !it.eq_ignore_ascii_case("tcp")) {
            super::note(&format!(
                "Only TCP ports are published. Tests reach {inner}/{protocol} at {service}:{inner}."
            ));
        } else if !ports.contains(&entry) {
            ports.push(entry);
        }
    }
    Ok(ports)
}

/// Docker's default pools, with more of the small ones.
pub fn default_pools() -> impl Iterator<Item = Range<u32>> {
    let large = (18..32).map(|it| hosts(Ipv4Addr::new(172, it, 0, 0), 16));
    let small = (0..=255).map(|it| hosts(Ipv4Addr::new(192, 168, it, 0), 24));
    large.chain(small)
}

pub fn parse_subnet(text: &str) -> anyhow::Result<Range<u32>> {
    let parts =
        text.split_once('/').and_then(|(first, bits)| Some((first.parse().ok()?, bits.parse().ok()?)));
    let parts = parts.filter(|&(first, bits)| is_usable(first) && (8..=30).contains(&bits));
    let (first, bits) = parts.with_context(|| format!("`{text}` is not a unicast subnet of 8 to 30 bits"))?;
    Ok(hosts(first, bits))
}

/// The gateway and the length of the prefix of a network that hands out all its addresses.
pub fn subnet_of(pool: &Range<u32>) -> (Ipv4Addr, u8) {
    (pool.start.into(), u8::try_from((pool.end - pool.start).leading_zeros()).expect("it is at most 32"))
}

/// The addresses of a subnet without its first and its last.
fn hosts(address: Ipv4Addr, bits: u32) -> Range<u32> {
    let rest = u32::MAX >> bits;
    (address.to_bits() & !rest) + 1..address.to_bits() | rest
}

fn is_usable(address: Ipv4Addr) -> bool {
    !matches!(address.octets(), [0 | 127 | 224.., ..])
}

/// The key of Docker's default network, which has no names. No network of a file can have this key.
const BRIDGE: &str = "~bridge";
const EPHEMERAL_PORTS: &str = "32768-60999";
