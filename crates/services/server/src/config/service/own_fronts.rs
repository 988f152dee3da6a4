//! Expands a service that implements its own fronts ([`OwnFronts`]) instead of using the generic ones. A
//! front is the proxy between the clients and the service's shards.
//!
//! In such a service, an attribute that gives the address for clients may be a list, with one address per
//! box. With several shards, the shards' members only keep the log, and clients connect to the front that
//! runs on each box.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use ovid_agent::grid::BoxAddress;
use ovid_agent::{FRONT, OwnFronts, Port, SHARD};
use ovid_log::front::route;

use super::expand::front_name;
use super::{PART_ATTR, Part, Service, text};
use crate::config::errors::ErrorList;
use crate::config::tree::{Member, Node, Value};
use crate::config::{BACKUP_ATTR, LOG_ATTR};

impl Service<'_> {
    /// Validates the client addresses.
    pub(super) fn check_addresses(&self, errors: &mut ErrorList<'_>) {
        let (addresses, advertised, is_on_each_box) = match (self.own_fronts, self.gateway) {
            (Some(sharding), _) => (sharding.addresses, sharding.advertised, self.shards.len() > 1),
            (None, Some(gateway)) => (gateway.addresses, "", true),
            (None, None) => return,
        };
        let boxes = self.boxes.len();
        let hosts: BTreeSet<_> = self.boxes.iter().flatten().map(|on| on.ip()).collect();
        for attr in attrs(self.entry).filter(|attr| addresses.contains(&attr.name.as_str())) {
            let has_port = |text: &str| text.parse::<SocketAddr>().is_ok_and(|at| at.port() != 0);
            let what = match &attr.node.value {
                Value::List(all) if all.len() != boxes => {
                    format!("expected one address for each of the {boxes} boxes, found {}", all.len())
                }
                Value::Text(one)
                    if is_on_each_box
                        && hosts.len() < self.boxes.iter().flatten().count()
                        && attr.name != advertised
                        && has_port(one) =>
                {
                    "boxes on one machine cannot share a port; give a list with one address for each box"
                        .to_owned()
                }
                _ => continue,
            };
            errors.report(attr.node.at, &[&self.entry.name, "attrs", &attr.name], what);
        }
    }

    /// Adapts the entries of the shards' members to a service with its own fronts, and adds the fronts'
    /// entries. For any other service, returns `members` unchanged.
    pub(super) fn with_own_fronts(&self, members: Vec<Member>) -> Vec<Member> {
        let Some(sharding) = &self.own_fronts else { return members };
        let is_sharded = self.shards.len() > 1;
        let fronts = (0..self.boxes.len())
            .filter(|_| is_sharded)
            .filter_map(|position| Some(self.own_front(sharding, position, self.boxes[position]?, &members)));
        let member = |member: &Member| {
            let position = self.position_of(member).unwrap_or_default();
            let is_kept = |name: &str| {
                !is_sharded || sharding.shared.contains(&name) || MEMBER_ONLY_ATTRS.contains(&name)
            };
            let own: Vec<Member> = attrs(member)
                .filter(|attr| is_kept(&attr.name))
                .map(|attr| on_box(sharding.addresses, attr, position))
                .collect();
            let fields =
                member.node.members().unwrap_or_default().iter().map(|field| match field.name.as_str() {
                    "type" if is_sharded => with_value(field, Value::Text(format!("{}{SHARD}", self.kind))),
                    "attrs" if field.node.members().is_some() => with_value(field, Value::Table(own.clone())),
                    _ => field.clone(),
                });
            with_value(member, Value::Table(fields.collect()))
        };
        members.iter().map(member).chain(fronts).collect()
    }

    fn own_front(&self, sharding: &OwnFronts, position: usize, on: BoxAddress, members: &[Member]) -> Member {
        let target = |name: &str| self.new_member(name, Value::Number(PORT.to_string()));
        let others = (0..self.boxes.len()).filter(|other| *other != position && self.boxes[*other].is_some());
        let others: Vec<Member> = others.map(|other| target(&front_name(&self.entry.name, other))).collect();
        let mut routes = Vec::new();
        if !others.is_empty() {
            routes.push(self.new_member("fronts", Value::Table(others)));
        }
        for shard in 0..self.shards.len() {
            let mut of_shard: Vec<&Member> =
                members.iter().filter(|it| shard_of(it) == Some(shard + 1)).collect();
            // Prefer a voter on the front's own box: as long as the front is running, so is that voter.
            of_shard.sort_by_key(|member| {
                self.position_of(member) != Some(position) || !self.shards[shard].contains(&position)
            });
            for (rank, member) in (0..).zip(of_shard) {
                routes.push(
                    self.new_member(&route(PORT, shard, rank), Value::Table(vec![target(&member.name)])),
                );
            }
        }
        let part = self.part(&Part { service: self.entry.name.clone(), shard: None, leads: false });
        let fields = vec![
            self.new_member("type", Value::Text(format!("{}{FRONT}", self.kind))),
            self.new_member("box", Value::Text(on.to_string())),
            self.new_member("attrs", Value::Table(self.front_attrs(sharding.addresses, position, part))),
            self.new_member("routes", Value::Table(routes)),
        ];
        self.new_member(&front_name(&self.entry.name, position), Value::Table(fields))
    }

    /// The attributes of a front that serves clients on the box at `position`.
    pub(super) fn front_attrs(&self, addresses: &[&str], position: usize, part: Member) -> Vec<Member> {
        let own = attrs(self.entry).filter(|attr| !MEMBER_ONLY_ATTRS.contains(&attr.name.as_str()));
        let own = own.filter(|attr| self.gateway.is_none_or(|gateway| gateway.takes(&attr.name)));
        own.map(|attr| on_box(addresses, attr, position)).chain([part]).collect()
    }

    /// The position of a member's box in `boxes`.
    fn position_of(&self, member: &Member) -> Option<usize> {
        let on = text(&member.node.member("box")?.node)?;
        self.boxes.iter().position(|other| other.is_some_and(|other| other.to_string() == on))
    }
}

fn attrs(entry: &Member) -> impl Iterator<Item = &Member> {
    entry.node.member("attrs").and_then(|attrs| attrs.node.members()).into_iter().flatten()
}

/// The shard of a member, starting at 1.
fn shard_of(member: &Member) -> Option<usize> {
    attrs(member).find(|attr| attr.name == PART_ATTR)?.node.member("shard")?.node.scalar()?.parse().ok()
}

/// The value of an attribute for the box at `position`. Picks that box's address from a list.
fn on_box(addresses: &[&str], attr: &Member, position: usize) -> Member {
    match &attr.node.value {
        Value::List(all) if addresses.contains(&attr.name.as_str()) => {
            Member { node: all[position].clone(), ..attr.clone() }
        }
        _ => attr.clone(),
    }
}

fn with_value(member: &Member, value: Value) -> Member {
    Member { at: member.at, name: member.name.clone(), node: Node::new(member.node.at, value) }
}

/// The attributes that the shards' members get, but the fronts do not.
pub(super) const MEMBER_ONLY_ATTRS: [&str; 3] = [BACKUP_ATTR, LOG_ATTR, PART_ATTR];
const PORT: Port = Port(1);
