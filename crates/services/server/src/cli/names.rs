//! Host names on the command line.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use crossbeam_channel::after;
use log::{info, warn};
use ovid_agent::grid::hosts;

use crate::reactor::look_up;

/// The initial and maximum backoff between lookups of a host name.
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// Parses `host:port`. A host name is not resolved until a connection needs it.
pub(crate) fn parse_address(text: &str) -> Result<SocketAddr, String> {
    hosts::socket_of(text).ok_or_else(|| format!("expected HOST:PORT, not {text:?}"))
}

/// Given the `address` by which peers know this server, returns the IP address and port to listen on. Blocks
/// and retries until the host name resolves.
pub fn resolve_own_address(address: SocketAddr) -> SocketAddr {
    let Some(name) = hosts::name_of(address.ip()) else { return address };
    let mut backoff = BACKOFF_MIN;
    loop {
        let why = match look_up(&name) {
            Ok(found) => match found.iter().find(|ip| is_local_address(**ip)).or(found.first()) {
                Some(ip) => return SocketAddr::new(*ip, address.port()),
                None => "it has no address".to_owned(),
            },
            Err(error) => error.to_string(),
        };
        if backoff == BACKOFF_MIN {
            warn!("server: waiting until this server's host name can be resolved name={name} why=\"{why}\"");
        } else {
            info!("server: this server's host name cannot be resolved yet name={name} why=\"{why}\"");
        }
        let _ = after(backoff).recv();
        backoff = (backoff * 2).min(BACKOFF_MAX);
    }
}

/// Whether the address belongs to this machine, that is, whether a socket can be bound to it.
pub fn is_local_address(ip: IpAddr) -> bool {
    ip.is_loopback() || UdpSocket::bind((ip, 0)).is_ok()
}

/// Whether one of the addresses of `host` belongs to this machine. `host` is an IP address, or the
/// placeholder address that stands for a host name.
#[cfg(feature = "service")]
pub fn is_local_host(host: IpAddr) -> bool {
    resolve_host(host).into_iter().any(is_local_address)
}

/// Resolves a host name to all its addresses, or to none if the lookup fails. An IP address resolves to
/// itself.
pub fn resolve_host(host: IpAddr) -> Vec<IpAddr> {
    match hosts::name_of(host) {
        Some(name) => look_up(&name).unwrap_or_default(),
        None => vec![host],
    }
}
