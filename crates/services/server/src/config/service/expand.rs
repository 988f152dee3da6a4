//! Replaces each service entry of a configuration with entries for the service's agents: the members of its
//! shards, and the fronts (proxies that forward requests to the shards).

use std::collections::{BTreeMap, BTreeSet};

use ovid_agent::grid::BoxAddress;
use ovid_agent::{Port, Registry};
use ovid_log::front::{FRONT, route};

use super::own_fronts::MEMBER_ONLY_ATTRS;
use super::{PART_ATTR, Part, SERVICE_FIELDS, Service, member_name, read_all, text};
use crate::config::LOG_ATTR;
use crate::config::errors::ErrorList;
use crate::config::finding::Finding;
use crate::config::log::JETSTREAM;
use crate::config::tree::{Member, Node, Value};

/// The results of expansion that validation needs.
#[derive(Debug, Default)]
pub(in crate::config) struct Expanded {
    /// The invalid services. Their entries are not expanded and must not be validated further.
    pub(in crate::config) invalid: BTreeSet<String>,
    /// The service that each generated agent came from.
    origins: BTreeMap<String, String>,
}

impl Expanded {
    /// Reassigns each error in a generated agent to that agent's service, and removes the resulting
    /// duplicates.
    pub(in crate::config) fn merge_into_services(&self, findings: &mut Vec<Finding>) {
        if self.origins.is_empty() {
            return;
        }
        for name in findings.iter_mut().flat_map(|finding| finding.field.iter_mut()) {
            if let Some(service) = self.origins.get(name) {
                name.clone_from(service);
            }
        }
        findings.sort();
        findings.dedup();
    }
}

/// Expands all service entries in `root`.
pub(in crate::config) fn expand(
    errors: &mut ErrorList<'_>,
    registry: &Registry,
    root: &mut Node,
) -> Expanded {
    let (services, invalid) = read_all(errors, registry, root);
    let mut expanded = Expanded { invalid, origins: BTreeMap::new() };
    if services.is_empty() {
        return expanded;
    }
    let mut entries = Vec::new();
    for member in root.members().unwrap_or_default() {
        match services.get(member.name.as_str()) {
            Some(service) => entries.extend(service.with_own_fronts(service.members())),
            None => entries.push(member.clone()),
        }
    }
    let mut fronts: BTreeMap<&str, Fronts> = BTreeMap::new();
    for (id, service) in services.iter().filter(|(_, service)| service.has_fronts) {
        fronts.insert(id, Fronts::on(&service.boxes));
    }
    for entry in &mut entries {
        redirect_to_fronts(errors, entry, &services, &mut fronts);
    }
    for (id, fronts) in &fronts {
        entries.extend(
            fronts
                .boxes
                .iter()
                .enumerate()
                .filter_map(|(position, on)| Some(services[id].front(position, (*on)?, &fronts.ports))),
        );
    }
    let mut names: BTreeMap<String, usize> = BTreeMap::new();
    for entry in &entries {
        *names.entry(entry.name.clone()).or_default() += 1;
    }
    for entry in &entries {
        let Some(part) = part_of(entry) else { continue };
        if names[&entry.name] > 1 {
            let what =
                format!("needs the name {:?} for one of its agents; rename the other entry", entry.name);
            errors.report(services[part.as_str()].entry.at, &[&part], what);
        }
        expanded.origins.insert(entry.name.clone(), part);
    }
    let at = root.at;
    *root = Node::new(at, Value::Table(entries));
    expanded
}

/// The service that a generated entry belongs to.
fn part_of(entry: &Member) -> Option<String> {
    let part = entry.node.member("attrs")?.node.member(PART_ATTR)?;
    Some(text(&part.node.member("service")?.node)?.to_owned())
}

/// The boxes that have a front for one service, and the service's ports to which agents send.
struct Fronts {
    boxes: Vec<Option<BoxAddress>>,
    ports: BTreeSet<Port>,
}

impl Fronts {
    fn on(boxes: &[Option<BoxAddress>]) -> Self {
        Self { boxes: boxes.to_vec(), ports: BTreeSet::new() }
    }

    /// The zero-based position of the box at `on` among the boxes with a front. Adds the box if it has no
    /// front yet.
    fn position(&mut self, on: BoxAddress) -> usize {
        self.boxes.iter().position(|other| *other == Some(on)).unwrap_or_else(|| {
            self.boxes.push(Some(on));
            self.boxes.len() - 1
        })
    }
}

/// Rewrites each of an entry's routes that leads to a service, so that it targets the service's front on the
/// entry's own box.
fn redirect_to_fronts(
    errors: &mut ErrorList<'_>,
    entry: &mut Member,
    services: &BTreeMap<&str, Service<'_>>,
    fronts: &mut BTreeMap<&str, Fronts>,
) {
    let on = entry.node.member("box").and_then(|on| BoxAddress::read(text(&on.node)?).ok());
    let id = entry.name.clone();
    for route in members_of(&mut entry.node, "routes") {
        let name = route.name.clone();
        let Value::Table(targets) = &mut route.node.value else { continue };
        for target in targets {
            let Some(service) = services.get(target.name.as_str()) else { continue };
            let Some(fronts) = fronts.get_mut(target.name.as_str()) else {
                let what = format!(
                    "{0:?} is a service with several agents, and messages of type {1:?} have no key to \
                     route by; name one agent, such as {2:?}",
                    target.name,
                    service.kind,
                    service.name(0, service.shards[0][0])
                );
                errors.report(target.at, &[&id, "routes", &name, &target.name], what);
                continue;
            };
            if let Value::Number(port) = &target.node.value
                && let Ok(port) = port.parse()
            {
                fronts.ports.insert(Port(port));
            }
            // A missing or invalid box is reported later.
            let position = on.map_or(0, |on| fronts.position(on));
            target.name = front_name(&service.entry.name, position);
        }
        // Rebuild the node: the keys have changed, and large tables are indexed by key.
        route.node = Node::new(route.node.at, std::mem::replace(&mut route.node.value, Value::Null));
    }
}

/// The fields of the table `name` in `node`; none if there is no such table.
fn members_of<'n>(node: &'n mut Node, name: &str) -> impl Iterator<Item = &'n mut Member> {
    let table = match &mut node.value {
        Value::Table(members) => members.iter_mut().find(|member| member.name == name),
        _ => None,
    };
    let members = table.and_then(|table| match &mut table.node.value {
        Value::Table(members) => Some(members.iter_mut()),
        _ => None,
    });
    members.into_iter().flatten()
}

pub(super) fn front_name(service: &str, position: usize) -> String {
    format!("{service}@{}", position + 1)
}

impl Service<'_> {
    /// The name of a shard's member on the box at `position`. Both numbers are zero-based.
    fn name(&self, shard: usize, position: usize) -> String {
        member_name(&self.entry.name, shard + 1, position + 1)
    }

    /// The agents of a shard and their boxes: first the preferred leader, then the other voters, then the
    /// standbys (members that do not vote and hold no data).
    fn agents(&self, shard: usize) -> Vec<(String, BoxAddress)> {
        let voters = &self.shards[shard];
        // A JetStream log needs no standbys, because new members get the data from the stream instead of from
        // old members.
        let log = self.entry.node.member("attrs").and_then(|attrs| attrs.node.member(LOG_ATTR));
        let has_standbys = self.is_replicated && log.is_none_or(|log| log.node.member(JETSTREAM).is_none());
        let standbys = (0..self.boxes.len()).filter(|position| has_standbys && !voters.contains(position));
        let positions = voters.iter().copied().chain(standbys);
        positions.filter_map(|position| Some((self.name(shard, position), self.boxes[position]?))).collect()
    }

    /// The entries of all members of all shards.
    fn members(&self) -> Vec<Member> {
        let mut entries = Vec::new();
        for shard in 0..self.shards.len() {
            let (names, boxes): (Vec<String>, Vec<BoxAddress>) = self.agents(shard).into_iter().unzip();
            for (member, (name, on)) in names.iter().zip(boxes).enumerate() {
                let number = u32::try_from(shard + 1).ok();
                let part = Part { service: self.entry.name.clone(), shard: number, leads: member == 0 };
                entries.push(self.member(name, on, &part, &names));
            }
        }
        entries
    }

    /// The entry of the member `name`. `names` lists all members of its log.
    fn member(&self, name: &str, on: BoxAddress, part: &Part, names: &[String]) -> Member {
        let mut entry = Member { name: name.to_owned(), ..self.entry.clone() };
        let Value::Table(fields) = &mut entry.node.value else { return entry };
        fields.retain(|field| field.name != "box" && !SERVICE_FIELDS.contains(&field.name.as_str()));
        fields.push(self.new_member("box", Value::Text(on.to_string())));
        if !fields.iter().any(|field| field.name == "attrs") {
            fields.push(self.new_member("attrs", Value::Table(Vec::new())));
        }
        for attrs in fields.iter_mut().filter(|field| field.name == "attrs") {
            let Value::Table(attrs) = &mut attrs.node.value else { continue };
            let is_of_gateway = |name: &str| self.gateway.is_some_and(|gateway| gateway.takes(name));
            attrs
                .retain(|attr| !is_of_gateway(&attr.name) || MEMBER_ONLY_ATTRS.contains(&attr.name.as_str()));
            attrs.push(self.part(part));
            if !self.is_replicated {
                continue;
            }
            if !attrs.iter().any(|attr| attr.name == LOG_ATTR) {
                attrs.push(self.new_member(LOG_ATTR, Value::Table(Vec::new())));
            }
            for log in attrs.iter_mut().filter(|attr| attr.name == LOG_ATTR) {
                let Value::Table(options) = &mut log.node.value else { continue };
                let names = names.iter().map(|name| self.new_node(Value::Text(name.clone())));
                let voters = self.shards[part.index() as usize].len();
                if voters < names.len() {
                    options
                        .push(self.new_member("voters", Value::List(names.clone().take(voters).collect())));
                }
                options.push(self.new_member("members", Value::List(names.collect())));
            }
        }
        entry
    }

    /// The entry of a front.
    fn front(&self, position: usize, on: BoxAddress, ports: &BTreeSet<Port>) -> Member {
        let only = BTreeSet::from([Port(1)]);
        let mut routes = Vec::new();
        for port in if ports.is_empty() { &only } else { ports } {
            for shard in 0..self.shards.len() {
                for (member, (name, _)) in (0..).zip(self.agents(shard)) {
                    let target = self.new_member(&name, Value::Number(port.to_string()));
                    routes.push(self.new_member(&route(*port, shard, member), Value::Table(vec![target])));
                }
            }
        }
        let part = self.part(&Part { service: self.entry.name.clone(), shard: None, leads: false });
        let attrs = match self.gateway.filter(|_| position < self.boxes.len()) {
            Some(gateway) => self.front_attrs(gateway.addresses, position, part),
            None => vec![part],
        };
        let fields = vec![
            self.new_member("type", Value::Text(format!("{}{FRONT}", self.kind))),
            self.new_member("box", Value::Text(on.to_string())),
            self.new_member("attrs", Value::Table(attrs)),
            self.new_member("routes", Value::Table(routes)),
        ];
        self.new_member(&front_name(&self.entry.name, position), Value::Table(fields))
    }

    pub(super) fn part(&self, part: &Part) -> Member {
        let mut fields = vec![self.new_member("service", Value::Text(part.service.clone()))];
        if let Some(shard) = part.shard {
            fields.push(self.new_member("shard", Value::Number(shard.to_string())));
        }
        if part.leads {
            fields.push(self.new_member("leads", Value::Bool(true)));
        }
        self.new_member(PART_ATTR, Value::Table(fields))
    }

    /// Creates a generated node, which takes the source position of the service's entry.
    fn new_node(&self, value: Value) -> Node {
        Node::new(self.entry.at, value)
    }

    pub(super) fn new_member(&self, name: &str, value: Value) -> Member {
        Member { at: self.entry.at, name: name.to_owned(), node: self.new_node(value) }
    }
}
