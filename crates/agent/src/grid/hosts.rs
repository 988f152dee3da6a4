//! Host names where an IP address is expected.
//!
//! Each name has a placeholder address below `100::/64`, a range that no machine uses (RFC 6666). It is a hash of the
//! name, so it is the same in every process. The name is resolved for each connection (`reactor/names.rs`). So a name
//! can be used before it is resolved, and its address may change at any time.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, RwLock};

use crate::hash::fnv;

/// The longest name of a host, in bytes.
const NAME_BYTES_MAX: usize = 253;
/// The most names of a process: none is ever removed.
const NAMES_MAX: usize = 65_536;
/// The first half of all placeholder addresses.
const PREFIX: u64 = 0x0100 << 48;

/// All names in use, by the second half of their placeholder address.
static NAMES: RwLock<BTreeMap<u64, Arc<str>>> = RwLock::new(BTreeMap::new());

/// The placeholder address of the host `name`, or the address itself if `name` is one. `None` if it is not a valid
/// host name.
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
    // If two names have the same hash, which is very unlikely, the later one gets the next number.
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

/// The name behind a placeholder address; `None` for any other address.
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

/// The address for display: with the name instead of a placeholder.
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

/// Whether `name` consists of letters, digits, `-` and `_`, in parts between dots. The last part must not be a
/// number, since the name would look like an incomplete address.
fn is_name(name: &str) -> bool {
    let parts = || name.strip_suffix('.').unwrap_or(name).split('.');
    let fits = |part: &str| {
        (1..=63).contains(&part.len())
            && part.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_".contains(letter))
    };
    let is_number = |part: &str| part.chars().all(|letter| letter.is_ascii_digit());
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
        assert_eq!(name_of("100::1".parse().expect("an address")), None, "nobody has named it");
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
