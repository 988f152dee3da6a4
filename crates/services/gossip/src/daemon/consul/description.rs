//! `/v1/agent/self`, from which clients learn which features they can use.

use ovid_agent::sorted::SortedMap;
use serde_json::{Value, json};

use super::super::directory::{Directory, metadata};
use super::super::model::MemberState;
use super::responses::{AgentMember, node_id};
use super::{Local, coordinates};

/// The version of Consul's API that the daemon reports. Clients disable features if it is too low.
pub(in crate::daemon) const API_VERSION: &str = "1.20.0";
/// The member tag `build`. A client that finds no colon in it takes the member for an outdated Consul.
pub(super) const BUILD: &str = concat!("1.20.0:ovid-", env!("CARGO_PKG_VERSION"));
pub(super) const REVISION: &str = concat!("ovid-", env!("CARGO_PKG_VERSION"));

pub(super) fn of(directory: &Directory, local: Local<'_>) -> Value {
    let member = directory.member(directory.own());
    let dns = local.dns.iter().flat_map(|(at, _)| [format!("tcp://{at}"), format!("udp://{at}")]);
    let mut description = json!({
        "Config": {
            "Datacenter": directory.overlay(),
            "NodeName": directory.own(),
            "NodeID": member.map_or_default(|member| node_id(directory, &member.name)),
            "Server": false,
            "Revision": REVISION,
            "Version": API_VERSION,
        },
        "Coord": member.map(|member| coordinates::of(member, local)),
        "Member": member.map(|member| AgentMember::of(directory, member)),
        "Meta": member.into_iter().flat_map(metadata).collect::<SortedMap<_, _>>(),
    });
    if !directory.rights().hides_details() {
        description["DebugConfig"] = json!({
            "Datacenter": directory.overlay(),
            "NodeName": directory.own(),
            "DNSAddrs": dns.collect::<Vec<_>>(),
            "DNSPort": local.dns.map_or(-1, |(at, _)| i32::from(at.port())),
            "DNSDomain": local.dns.map(|(_, domain)| format!("{}.", domain.trim_end_matches('.'))),
        });
        description["Stats"] = stats(directory, local.has_acls);
    }
    description
}

/// The statistics that `consul info` prints. All values must be strings.
fn stats(directory: &Directory, has_acls: bool) -> Value {
    let own = directory.own();
    let checks = |kind| directory.checks_of(own).filter(|check| check.kind == kind).count().to_string();
    let members = |state| directory.members().filter(|member| member.state == state).count().to_string();
    let acl = if has_acls { "enabled" } else { "disabled" };
    json!({
        "agent": {
            "check_monitors": checks("script"),
            "check_ttls": checks("ttl"),
            "checks": directory.checks_of(own).count().to_string(),
            "services": directory.services_of(own).count().to_string(),
        },
        "build": { "prerelease": "", "revision": REVISION, "version": API_VERSION },
        "consul": { "acl": acl, "known_servers": "0", "server": "false" },
        "serf_lan": {
            "encrypted": "true",
            "failed": members(MemberState::Failed),
            "left": members(MemberState::Left),
            "members": directory.members().count().to_string(),
        },
    })
}
