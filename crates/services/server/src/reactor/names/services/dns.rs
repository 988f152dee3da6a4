//! Queries the DNS for SRV records.

use std::io;
use std::str::FromStr as _;

use bytes::Bytes;
use domain::base::{Name, RelativeName};
use domain::resolv::StubResolver;

/// The hosts and ports of a service.
pub(super) fn find(service: &str, domain: &str) -> io::Result<Vec<(String, u16)>> {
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
