//! Reverse lookups: the PTR records of members' and services' addresses (RFC 1035, 3.5; RFC 3596, 2.5).

use std::net::{IpAddr, Ipv6Addr};

use domain::rdata::Ptr;

use super::super::directory::{Directory, Host, ip};
use super::{Data, Dns};

impl Dns {
    /// The PTR record for a name such as `1.0.0.10.in-addr.arpa`. A member takes precedence over a service.
    pub(super) fn pointer(&self, overlays: &[&Directory], name: &str) -> Option<Data> {
        let wanted = address_of(&name.to_ascii_lowercase())?;
        let of_member = |directory: &&Directory| {
            // Prefer a live member, because a failed member's address may have been reassigned.
            let members = directory.nodes().filter(|member| ip(member) == wanted);
            let member = members.min_by_key(|member| !member.state.is_alive())?;
            self.member_name(directory, &member.name)
        };
        let of_service = |directory: &&Directory| {
            let mut instances = directory.all_instances();
            let found =
                instances.find(|it| !it.service.address.is_empty() && it.host() == Host::Ip(wanted))?;
            self.in_overlay(directory, &found.service.name.split('.').chain(["service"]).collect::<Vec<_>>())
        };
        let target = overlays.iter().find_map(of_member).or_else(|| overlays.iter().find_map(of_service))?;
        Some(Ptr::new(target).into())
    }
}

fn address_of(name: &str) -> Option<IpAddr> {
    if let Some(octets) = name.strip_suffix(".in-addr.arpa") {
        return octets.rsplit('.').collect::<Vec<_>>().join(".").parse().ok().map(IpAddr::V4);
    }
    let nibbles: Vec<&str> = name.strip_suffix(".ip6.arpa")?.rsplit('.').collect();
    let is_nibble = |label: &&str| matches!(label.as_bytes(), [digit] if digit.is_ascii_hexdigit());
    if nibbles.len() != 32 || !nibbles.iter().all(is_nibble) {
        return None;
    }
    Some(Ipv6Addr::from_bits(u128::from_str_radix(&nibbles.concat(), 16).ok()?).into())
}
