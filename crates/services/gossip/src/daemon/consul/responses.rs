//! The JSON objects in Consul's responses.
//!
//! They implement `Default`, so that the field names in a request's `filter` parameter can be checked against
//! a sample object even if the response is empty.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ovid_agent::sorted::SortedMap;
use serde::Serialize;
use sha2::{Digest, Sha256};

use super::super::directory::{Directory, Host, Indexes, Instance, ip, metadata};
use super::super::model::{self, Member, MemberState, Status};
use super::description::BUILD;

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Node<'a> {
    #[serde(rename = "ID")]
    id: String,
    node: &'a str,
    address: String,
    datacenter: &'a str,
    tagged_addresses: BTreeMap<&'static str, String>,
    meta: SortedMap<&'a str, &'a str>,
    #[serde(flatten)]
    indexes: Indexes,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Service<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    service: &'a str,
    tags: &'a [String],
    meta: Cow<'a, BTreeMap<String, String>>,
    port: u16,
    address: &'a str,
    #[serde(skip_serializing_if = "SortedMap::is_empty")]
    tagged_addresses: SortedMap<&'a str, ServiceAddress<'a>>,
    weights: Weights,
    enable_tag_override: bool,
    datacenter: &'a str,
    #[serde(flatten)]
    indexes: Indexes,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ServiceAddress<'a> {
    address: &'a str,
    port: u16,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Weights {
    passing: u16,
    warning: u16,
}

/// An entry of a `catalog/service` response: the fields of a node and of its service in one flat object.
#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct FlatService<'a> {
    #[serde(rename = "ID")]
    id: String,
    node: &'a str,
    address: String,
    datacenter: &'a str,
    tagged_addresses: BTreeMap<&'static str, String>,
    node_meta: SortedMap<&'a str, &'a str>,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: &'a [String],
    service_address: &'a str,
    service_port: u16,
    service_meta: Cow<'a, BTreeMap<String, String>>,
    service_weights: Weights,
    service_enable_tag_override: bool,
    service_kind: &'a str,
    #[serde(skip_serializing_if = "SortedMap::is_empty")]
    service_tagged_addresses: SortedMap<&'a str, ServiceAddress<'a>>,
    #[serde(flatten)]
    indexes: Indexes,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Check<'a> {
    node: &'a str,
    #[serde(rename = "CheckID")]
    check_id: &'a str,
    name: &'a str,
    status: Status,
    notes: &'a str,
    output: &'a str,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: &'a [String],
    #[serde(rename = "Type")]
    kind: &'a str,
    #[serde(flatten)]
    indexes: Indexes,
}

/// An entry of `health/service`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct HealthEntry<'a> {
    node: Node<'a>,
    service: Service<'a>,
    checks: Vec<Check<'a>>,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct AgentMember<'a> {
    name: &'a str,
    addr: String,
    port: u16,
    tags: SortedMap<&'a str, &'a str>,
    status: u8,
    protocol_min: u8,
    protocol_max: u8,
    protocol_cur: u8,
    delegate_min: u8,
    delegate_max: u8,
    delegate_cur: u8,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Event<'a> {
    #[serde(rename = "ID")]
    id: String,
    name: &'a str,
    /// Base64, or null for an empty payload.
    payload: Option<String>,
    node_filter: &'a str,
    service_filter: &'a str,
    tag_filter: &'a str,
    version: u8,
    #[serde(rename = "LTime")]
    number: u64,
}

impl<'a> Node<'a> {
    pub(super) fn of(directory: &'a Directory, member: &'a Member) -> Self {
        Self {
            id: node_id(directory, &member.name),
            node: &member.name,
            address: directory.host_of(member).to_string(),
            datacenter: directory.overlay(),
            tagged_addresses: tagged_addresses(directory, member),
            meta: metadata(member).collect(),
            indexes: directory.node_indexes(&member.name),
        }
    }
}

impl<'a> Service<'a> {
    pub(super) fn of(directory: &'a Directory, instance: Instance<'a>) -> Self {
        let service = instance.service;
        Self {
            id: &service.id,
            service: &service.name,
            tags: &service.tags,
            meta: Cow::Borrowed(&service.meta),
            port: service.port,
            address: &service.address,
            weights: service.weights.into(),
            enable_tag_override: service.enable_tag_override,
            datacenter: directory.overlay(),
            tagged_addresses: service_addresses(instance),
            indexes: instance.indexes(),
        }
    }
}

impl<'a> FlatService<'a> {
    pub(super) fn of(directory: &'a Directory, instance: Instance<'a>) -> Self {
        let Instance { member, service, .. } = instance;
        Self {
            id: node_id(directory, &member.name),
            node: &member.name,
            address: directory.host_of(member).to_string(),
            datacenter: directory.overlay(),
            tagged_addresses: tagged_addresses(directory, member),
            node_meta: metadata(member).collect(),
            service_id: &service.id,
            service_name: &service.name,
            service_tags: &service.tags,
            service_address: &service.address,
            service_port: service.port,
            service_meta: Cow::Borrowed(&service.meta),
            service_weights: service.weights.into(),
            service_enable_tag_override: service.enable_tag_override,
            // Only the proxies and gateways of a service mesh have a kind.
            service_kind: "",
            service_tagged_addresses: service_addresses(instance),
            indexes: instance.indexes(),
        }
    }
}

impl<'a> Check<'a> {
    pub(super) fn of(directory: &'a Directory, member: &'a Member, check: &'a model::Check) -> Self {
        let is_of_service = !check.service.is_empty();
        let instance = is_of_service.then(|| directory.service(&member.name, &check.service)).flatten();
        Self::with_service(directory, member, check, instance.map(|instance| instance.service))
    }

    /// Builds the entry for a check. `service` is the service that the check belongs to, if any.
    fn with_service(
        directory: &Directory,
        member: &'a Member,
        check: &'a model::Check,
        service: Option<&'a model::Service>,
    ) -> Self {
        // An output can quote a URL with its password, a command or the body of a response.
        let detail = |text: &'a str| if directory.rights().hides_details() { "" } else { text };
        Self {
            node: &member.name,
            check_id: &check.id,
            name: &check.name,
            status: check.status,
            notes: detail(&check.notes),
            output: detail(&check.output),
            service_id: &check.service,
            service_name: service.map_or("", |service| &service.name),
            service_tags: service.map_or(&[], |service| &service.tags),
            kind: &check.kind,
            indexes: directory.check_indexes(&member.name, &check.id),
        }
    }
}

impl<'a> HealthEntry<'a> {
    pub(super) fn of(directory: &'a Directory, instance: Instance<'a>) -> Self {
        let checks =
            directory.liveness_of(instance.member).into_iter().chain(instance.checks()).map(|check| {
                let service = (!check.service.is_empty()).then_some(instance.service);
                Check::with_service(directory, instance.member, check, service)
            });
        Self {
            node: Node::of(directory, instance.member),
            service: Service::of(directory, instance),
            checks: checks.collect(),
        }
    }
}

impl Default for HealthEntry<'_> {
    fn default() -> Self {
        Self { node: Node::default(), service: Service::default(), checks: vec![Check::default()] }
    }
}

impl<'a> AgentMember<'a> {
    pub(super) fn of(directory: &'a Directory, member: &'a Member) -> Self {
        let mut tags: SortedMap<&str, &str> = metadata(member).collect();
        // `consul members` takes its columns from these tags.
        let columns = [("dc", directory.overlay()), ("role", "node"), ("build", BUILD), ("vsn", "2")];
        for (name, value) in columns {
            tags.entry(name).or_insert(value);
        }
        Self {
            name: &member.name,
            addr: ip(member).to_string(),
            port: member.address.port(),
            tags,
            status: match member.state {
                MemberState::Alive | MemberState::Suspected => 1,
                MemberState::Left => 3,
                MemberState::Failed => 4,
            },
            // The versions that Consul agents report. Clients only display them.
            protocol_min: 1,
            protocol_max: 5,
            protocol_cur: 2,
            delegate_min: 2,
            delegate_max: 5,
            delegate_cur: 4,
        }
    }
}

impl<'a> Event<'a> {
    pub(super) fn of(event: &'a model::Event) -> Self {
        Self {
            id: uuid(event.id),
            name: &event.name,
            payload: (!event.payload.is_empty()).then(|| STANDARD.encode(&event.payload)),
            node_filter: &event.node_filter,
            service_filter: &event.service_filter,
            tag_filter: &event.tag_filter,
            version: 1,
            number: event.number,
        }
    }
}

impl From<model::Weights> for Weights {
    fn from(weights: model::Weights) -> Self {
        Self { passing: weights.passing, warning: weights.warning }
    }
}

/// A member's node id. Clients expect a node id to survive restarts, as it does in Consul, so this id is
/// derived from the member's name.
pub(in crate::daemon) fn node_id(directory: &Directory, name: &str) -> String {
    let mut hash = Sha256::new();
    hash.update(directory.overlay());
    hash.update([0]);
    hash.update(name);
    let hash = hash.finalize();
    uuid(hash.iter().take(16).fold(0, |number, &byte| number << 8 | u128::from(byte)))
}

/// Formats a number as a UUID.
pub(in crate::daemon) fn uuid(number: u128) -> String {
    let digits = format!("{number:032x}");
    let mut uuid = String::with_capacity(36);
    for part in [&digits[..8], &digits[8..12], &digits[12..16], &digits[16..20], &digits[20..]] {
        let _ = write!(uuid, "{}{part}", if uuid.is_empty() { "" } else { "-" });
    }
    uuid
}

fn tagged_addresses(directory: &Directory, member: &Member) -> BTreeMap<&'static str, String> {
    if directory.member(&member.name).is_none() {
        return BTreeMap::new();
    }
    let names = ["lan", "wan"].into_iter().chain(family_tags(ip(member)));
    names.map(|name| (name, ip(member).to_string())).collect()
}

/// A service's tagged addresses. As in Consul, they include its own address if that is an IP address.
fn service_addresses(instance: Instance<'_>) -> SortedMap<&str, ServiceAddress<'_>> {
    let model::Service { address, port, .. } = instance.service;
    let mut all = SortedMap::new();
    if !address.is_empty()
        && let Host::Ip(ip) = instance.host()
    {
        all.extend(family_tags(ip).map(|name| (name, ServiceAddress { address, port: *port })));
    }
    for (name, tagged) in &instance.service.tagged_addresses {
        all.insert(name, ServiceAddress { address: &tagged.address, port: tagged.port });
    }
    all
}

fn family_tags(ip: IpAddr) -> [&'static str; 2] {
    if ip.is_ipv4() { ["lan_ipv4", "wan_ipv4"] } else { ["lan_ipv6", "wan_ipv6"] }
}
