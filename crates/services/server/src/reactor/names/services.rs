//! Resolves SRV records (RFC 2782).

#[cfg_attr(not(feature = "full"), path = "services/absent.rs")]
mod dns;

use std::io;
use std::net::SocketAddr;

use super::LookUp;

/// Resolves an SRV name to addresses and ports, in the order in which they should be tried. Returns `None` if
/// `name` is not an SRV name.
pub(super) fn look_up(name: &str, look_up: LookUp) -> Option<io::Result<Vec<SocketAddr>>> {
    let (service, domain) = split(name)?;
    Some(dns::find(service, domain).map(|hosts| {
        let at = |(host, port): (String, u16)| {
            let ips = look_up(&host).unwrap_or_default();
            ips.into_iter().map(move |ip| SocketAddr::new(ip, port))
        };
        hosts.into_iter().flat_map(at).collect()
    }))
}

/// Splits `_gossip._tcp.example.org` into `_gossip._tcp` and `example.org`.
fn split(name: &str) -> Option<(&str, &str)> {
    let rest = name.strip_prefix('_')?;
    let (at, _) = rest.match_indices('.').nth(1)?;
    rest[..at].contains("._").then(|| name.split_at(at + 1)).map(|(service, domain)| (service, &domain[1..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn srv_names_have_two_labels_before_the_domain() {
        assert_eq!(split("_gossip._tcp.example.org"), Some(("_gossip._tcp", "example.org")));
        assert_eq!(split("_a._udp.b"), Some(("_a._udp", "b")));
        for host in ["example.org", "_a.example.org", "_a._tcp", "a._tcp.example.org", "_"] {
            assert_eq!(split(host), None, "{host}");
        }
    }
}
