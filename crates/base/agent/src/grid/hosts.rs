//! Support for host names in places that expect an IP address.
//!
//! Each name maps to a placeholder address in `100::/64`, the discard-only prefix (RFC 6666). The placeholder
//! is a hash of the name, so it is the same in every process. The name's real address is looked up anew for
//! each connection (`reactor/names.rs`). So a name can be configured before it exists in DNS, and its real
//! address may change at any time.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, RwLock};

use crate::hash::fnv;

/// The maximum length of a host name, in bytes.
const NAME_BYTES_MAX: usize = 253;
/// The maximum number of names in one process. Names are never removed.
const NAMES_MAX: usize = 65_536;
/// The upper 64 bits of every placeholder address.
const PREFIX: u64 = 0x0100 << 48;

/// All names in use, keyed by the lower 64 bits of their placeholder address.
static NAMES: RwLock<BTreeMap<u64, Arc<str>>> = RwLock::new(BTreeMap::new());

/// Returns the placeholder address for the host `name`, or the address itself if `name` is an IP address.
/// Returns `None` if `name` is not a valid host name.
pub fn address_of(name: &str) -> Option<IpAddr> {
    if let Ok(ip) = name.parse::<IpAddr>() {
        return Some(ip.to_canonical());
    }
    let name = name.to_ascii_lowercase();
    if !is_name(&name) {
        return None;
    }
    let mut names = NAMES.write().unwrap_or_else(std::sync::PoisonError::into_inner);
    let mut number = fnv(&name);
    // Resolve the very unlikely hash collision by linear probing.
    while let Some(taken) = names.get(&number) {
        if **taken == *name {
            return Some(ip_of(number));
        }
        number = number.wrapping_add(1);
    }
    if names.len() >= NAMES_MAX {
        return None;
    }
    names.insert(number, name.into());
    Some(ip_of(number))
}

/// Returns the name that a placeholder address stands for, or `None` for any other address.
pub fn name_of(ip: IpAddr) -> Option<Arc<str>> {
    let IpAddr::V6(ip) = ip else { return None };
    let [prefix, number] = [ip.to_bits() >> 64, ip.to_bits() & u128::from(u64::MAX)];
    if prefix != u128::from(PREFIX) {
        return None;
    }
    let names = NAMES.read().unwrap_or_else(std::sync::PoisonError::into_inner);
    names.get(&u64::try_from(number).ok()?).cloned()
}

/// Parses `host:port`, where the host is a name or an address; an IPv6 address needs brackets.
pub fn socket_of(text: &str) -> Option<SocketAddr> {
    if let Ok(address) = text.parse::<SocketAddr>() {
        return Some(address);
    }
    let (host, port) = text.rsplit_once(':')?;
    let ip = address_of(host).filter(|_| !host.contains(':'))?;
    Some(SocketAddr::new(ip, port.parse().ok()?))
}

/// Formats an address for display, replacing a placeholder with its name.
pub fn shown(address: SocketAddr) -> String {
    match name_of(address.ip()) {
        Some(name) => format!("{name}:{}", address.port()),
        None => address.to_string(),
    }
}

/// Whether every resolver maps the name to this machine (RFC 6761, section 6.3).
pub fn is_localhost(name: &str) -> bool {
    name == "localhost" || name.ends_with(".localhost")
}

fn ip_of(number: u64) -> IpAddr {
    Ipv6Addr::from_bits(u128::from(PREFIX) << 64 | u128::from(number)).into()
}

/// Whether `name` consists of dot-separated labels of letters, digits, `-` and `_`. The last label must not
/// be numeric, or the name would look like an incomplete IP address.
fn is_name(name: &str) -> bool {
    let parts = || name.strip_suffix('.').unwrap_or(name).split('.');
    let fits = |part: &str| {
        (1..=63).contains(&part.len())
            && part.chars().all(|character| character.is_ascii_alphanumeric() || "-_".contains(character))
    };
    let is_number = |part: &str| part.chars().all(|character| character.is_ascii_digit());
    name.len() <= NAME_BYTES_MAX && parts().all(fits) && !parts().next_back().is_none_or(is_number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_one_address_and_an_address_stands_for_itself() {
        let ip = address_of("Chat-1.example").expect("a name");
        assert_eq!(address_of("chat-1.EXAMPLE"), Some(ip));
        assert_eq!(name_of(ip).as_deref(), Some("chat-1.example"));
        assert_ne!(address_of("chat-2.example"), Some(ip));
        assert!(ip.to_string().starts_with("100::"), "{ip}");
        let plain: IpAddr = [10, 0, 0, 1].into();
        assert_eq!((address_of("10.0.0.1"), name_of(plain)), (Some(plain), None));
        assert_eq!(name_of("100::1".parse().expect("an address")), None, "no name maps to this address");
    }

    #[test]
    fn an_invalid_host_name_is_refused() {
        for wrong in ["", ".", "a..b", "10.0.0", "a b", "a/b", "ä", "a:1", &"a".repeat(64)] {
            assert_eq!(address_of(wrong), None, "{wrong:?}");
        }
        for wrong in ["a", "a:", "a:x", "a:70000", "::1:1", ":1", "10.0.0:1"] {
            assert_eq!(socket_of(wrong), None, "{wrong:?}");
        }
        let written = |text| socket_of(text).map(shown);
        assert_eq!(written("b.example:4001").as_deref(), Some("b.example:4001"));
        assert_eq!(written("[::1]:4001").as_deref(), Some("[::1]:4001"));
    }
}
