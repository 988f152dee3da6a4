//! Resolves SRV records (RFC 2782).

use std::io;
use std::net::SocketAddr;
use std::str::FromStr as _;

use bytes::Bytes;
use domain::base::{Name, RelativeName};
use domain::resolv::StubResolver;

use super::LookUp;

/// Resolves an SRV name to addresses and ports, in the order in which they should be tried. Returns `None` if
/// `name` is not an SRV name.
pub(super) fn look_up(name: &str, look_up: LookUp) -> Option<io::Result<Vec<SocketAddr>>> {
    let (service, domain) = split(name)?;
    Some(find(service, domain).map(|hosts| {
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

fn find(service: &str, domain: &str) -> io::Result<Vec<(String, u16)>> {
    let service = RelativeName::<Bytes>::from_str(service).map_err(io::Error::other)?;
    let domain = Name::<Bytes>::from_str(domain).map_err(io::Error::other)?;
    StubResolver::run(|resolver| async move {
        let found = resolver.lookup_srv(service, domain, 0).await.map_err(io::Error::other)?;
        let Some(found) = found else { return Ok(Vec::new()) };
        // If there are no records, the resolver returns the domain itself with the fallback port 0.
        let records = found.into_srvs().filter(|record| record.port() > 0);
        Ok(records.map(|record| (record.target().to_string(), record.port())).collect())
    })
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
