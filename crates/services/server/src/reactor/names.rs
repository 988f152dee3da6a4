//! Resolves host names. Each lookup runs on its own thread, so the event loop never blocks on DNS.
//!
//! **Invariants.** A name that cannot be resolved is logged once, and retried with exponential backoff for as
//! long as the server wants to connect to it. A resolved name is looked up again for each new connection,
//! since addresses change. Until the result arrives, the cached addresses are tried in turn, IPv4 first.
//!
//! A name such as `_gossip._tcp.example.org` is resolved through SRV records (RFC 2782). The ports in those
//! records override the port that was given with the name.

#[cfg(feature = "service")]
mod services;

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use crossbeam_channel::{Receiver, Sender, bounded};
use log::{info, warn};
use mio::Waker;
use ovid_agent::grid::hosts;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

use super::Reactor;
use crate::server::{ConnId, Server};

/// A function that looks up the addresses of a host. It may block.
pub(crate) type LookUp = fn(&str) -> io::Result<Vec<IpAddr>>;

/// The maximum number of concurrent lookups. Each name has at most one.
const LOOKUPS_MAX: usize = 256;
/// The initial and maximum backoff between two lookups of the same name.
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// Resolves a host name with the system resolver. Returns distinct addresses, IPv4 first.
pub(crate) fn look_up(name: &str) -> io::Result<Vec<IpAddr>> {
    let found = (name, 0).to_socket_addrs()?;
    let mut addresses: Vec<IpAddr> = Vec::new();
    for ip in found.map(|address| address.ip().to_canonical()) {
        if !addresses.contains(&ip) {
            addresses.push(ip);
        }
    }
    addresses.sort_by_key(IpAddr::is_ipv6);
    Ok(addresses)
}

/// Resolves a host name or an SRV name.
fn find(name: &str, look_up: LookUp) -> io::Result<Vec<SocketAddr>> {
    #[cfg(feature = "service")]
    if let Some(found) = services::look_up(name, look_up) {
        return found;
    }
    Ok(look_up(name)?.into_iter().map(|ip| SocketAddr::new(ip, 0)).collect())
}

fn shown(at: &SocketAddr) -> String {
    if at.port() == 0 { at.ip().to_string() } else { at.to_string() }
}

/// The lookup state and cached addresses of every host name that the server has used.
#[derive(Debug)]
pub(super) struct Resolver {
    look_up: LookUp,
    hosts: SortedMap<IpAddr, Host>,
    results: (Sender<LookupResult>, Receiver<LookupResult>),
    running: usize,
}

/// The result of a lookup.
type LookupResult = (IpAddr, io::Result<Vec<SocketAddr>>);

#[derive(Debug)]
struct Host {
    name: Arc<str>,
    /// The cached addresses. Their port is 0 unless they come from SRV records.
    at: Vec<SocketAddr>,
    /// The index of the address to try next.
    next: usize,
    is_lookup_running: bool,
    looked_up_at: Option<Time>,
    backoff: Duration,
    /// The error of the last lookup.
    why: Option<String>,
    waiting: Vec<PendingDial>,
}

/// A dial that is waiting for a lookup.
#[derive(Clone, Copy, Debug)]
struct PendingDial {
    conn: ConnId,
    port: u16,
    encrypted: bool,
}

impl Default for Resolver {
    fn default() -> Self {
        Self { look_up, hosts: SortedMap::new(), results: bounded(LOOKUPS_MAX), running: 0 }
    }
}

impl Host {
    fn new(name: Arc<str>) -> Self {
        let (at, next, waiting) = (Vec::new(), 0, Vec::new());
        let (is_lookup_running, looked_up_at, backoff, why) = (false, None, Duration::ZERO, None);
        Self { name, at, next, is_lookup_running, looked_up_at, backoff, why, waiting }
    }

    /// The next address to try.
    fn take(&mut self, port: u16) -> Option<SocketAddr> {
        let at = self.at.get(self.next % self.at.len().max(1)).copied();
        self.next = self.next.wrapping_add(1);
        at.map(|at| if at.port() == 0 { SocketAddr::new(at.ip(), port) } else { at })
    }

    fn ips(&self) -> Vec<IpAddr> {
        self.at.iter().map(SocketAddr::ip).collect()
    }

    /// Whether a lookup is due. If so, starts the backoff for the next one.
    fn is_due(&mut self, now: Time) -> bool {
        let elapsed = self.looked_up_at.map(|at| now.since(at));
        if self.is_lookup_running || elapsed.is_some_and(|elapsed| elapsed < self.backoff) {
            return false;
        }
        let long_ago = elapsed.is_none_or(|elapsed| elapsed > BACKOFF_MAX * 2);
        self.backoff =
            if long_ago { BACKOFF_MIN } else { (self.backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX) };
        self.looked_up_at = Some(now);
        true
    }

    /// Stores the result of a lookup. Returns whether the addresses have changed.
    fn found(&mut self, found: io::Result<Vec<SocketAddr>>) -> bool {
        self.is_lookup_running = false;
        let why = match found {
            Ok(at) if !at.is_empty() => {
                if self.why.take().is_some() || at != self.at {
                    let all: Vec<String> = at.iter().map(shown).collect();
                    info!("reactor: a host was looked up name={} at={}", self.name, all.join(","));
                }
                let moved = at != self.at;
                if moved {
                    (self.at, self.next) = (at, 0);
                }
                return moved;
            }
            Ok(_) => "it has no address".to_owned(),
            Err(error) => error.to_string(),
        };
        if self.why.is_none() {
            let name = &self.name;
            warn!("reactor: cannot look up a host, retrying with backoff name={name} why=\"{why}\"");
        }
        self.why = Some(why);
        false
    }
}

impl Resolver {
    /// Starts to look up the host `name`, unless that was done recently. `ip` is the placeholder address that
    /// stands for the name.
    fn refresh(&mut self, ip: IpAddr, name: Arc<str>, now: Time, waker: &Arc<Waker>) -> &mut Host {
        let host = self.hosts.entry(ip).or_insert_with(|| Host::new(name));
        if self.running < LOOKUPS_MAX && host.is_due(now) {
            let (look_up, name) = (self.look_up, Arc::clone(&host.name));
            let (results, waker) = (self.results.0.clone(), Arc::clone(waker));
            let thread = thread::Builder::new().name("names".into()).spawn(move || {
                // The channel has room for the results of all threads.
                let _ = results.send((ip, find(&name, look_up)));
                let _ = waker.wake();
            });
            match thread {
                Ok(_) => {
                    host.is_lookup_running = true;
                    self.running += 1;
                }
                Err(error) => drop(host.found(Err(error))),
            }
        }
        host
    }
}

impl Reactor {
    /// Replaces the system resolver with `look_up`.
    #[cfg(test)]
    pub(crate) fn look_up_by(&mut self, look_up: LookUp) {
        self.names.look_up = look_up;
    }

    /// Starts to connect. A host name is looked up first.
    pub(super) fn dial(&mut self, conn: ConnId, address: SocketAddr, encrypted: bool, server: &mut Server) {
        let Some(name) = hosts::name_of(address.ip()) else {
            return self.connect(conn, address, encrypted, server);
        };
        let now = self.now();
        let waker = match self.waker() {
            Ok(waker) => waker,
            Err(error) => return server.failed(conn, &format!("{error:#}"), now),
        };
        let host = self.names.refresh(address.ip(), name, now, &waker);
        if let Some(at) = host.take(address.port()) {
            return self.connect(conn, at, encrypted, server);
        }
        if host.is_lookup_running {
            return host.waiting.push(PendingDial { conn, port: address.port(), encrypted });
        }
        let why = format!(
            "cannot find {}: {}",
            host.name,
            host.why.as_deref().unwrap_or("too many concurrent lookups")
        );
        server.failed(conn, &why, now);
    }

    /// Resolves a host name at the server's request.
    pub(super) fn look_up(&mut self, host: IpAddr, server: &mut Server) {
        let (Some(name), Ok(waker)) = (hosts::name_of(host), self.waker()) else { return };
        let now = self.now();
        let at = self.names.refresh(host, name, now, &waker).ips();
        if !at.is_empty() {
            server.located(host, &at, now);
        }
    }

    /// Resolves the destination of a datagram. Returns `None` until the lookup has succeeded.
    pub(super) fn resolve(&mut self, to: SocketAddr) -> Option<SocketAddr> {
        let Some(name) = hosts::name_of(to.ip()) else { return Some(to) };
        let (now, waker) = (self.now(), self.waker().ok()?);
        let host = self.names.refresh(to.ip(), name, now, &waker);
        host.take(to.port())
    }

    /// Collects finished lookups, and starts the dials that were waiting for them.
    pub(super) fn take_lookup_results(&mut self, server: &mut Server) {
        while let Ok((ip, found)) = self.names.results.1.try_recv() {
            self.names.running -= 1;
            let Some(host) = self.names.hosts.get_mut(&ip) else { continue };
            let moved = host.found(found);
            let (name, at) = (Arc::clone(&host.name), host.ips());
            if moved {
                if let Some(credentials) = &self.credentials {
                    credentials.learn(&name, &at);
                }
                server.located(ip, &at, self.now());
            }
            let Some(host) = self.names.hosts.get_mut(&ip) else { continue };
            for PendingDial { conn, port, encrypted } in std::mem::take(&mut host.waiting) {
                // The server may have abandoned the connection in the meantime.
                if server.outgoing(conn).is_none() {
                    continue;
                }
                match self.names.hosts.get_mut(&ip).and_then(|host| host.take(port)) {
                    Some(at) => self.connect(conn, at, encrypted, server),
                    None => server.failed(conn, &format!("cannot find {name}"), self.now()),
                }
            }
            self.settle(server);
        }
    }
}

#[cfg(test)]
mod tests;
