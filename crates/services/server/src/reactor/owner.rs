//! Asks the kernel whether a TCP connection comes from the server's *owner*: the user who runs it, or root.
//! This is the one check behind control ports, local links and the ports that agents [guard](Guard).
//!
//! If the client is on this machine, the other end of the connection is a socket too, and the kernel knows
//! who created it. `sock_diag(7)` finds that socket by its addresses in constant time. Kernels without it,
//! such as gVisor and virtual time, list their sockets in `/proc/net/tcp`.
//!
//! **Invariant.** Whatever the kernel does not clearly attribute to the owner is a stranger's. That includes
//! a socket that has been closed, which the kernel attributes to root.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{IpAddr, SocketAddr};

use log::warn;
use mio::net::TcpStream;
use ovid_agent::{Guard, log_throttle};
use thiserror::Error;

use super::Reactor;
use super::dead_peers::PeerProbe;
use crate::server::{ListenerId, Server};

/// Why a client does not count as the owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(super) enum Stranger {
    #[error("the connection comes from user {user}, and the server belongs to user {owner}")]
    OtherUser { user: u32, owner: u32 },
    #[error("the connection comes from another machine or container, or its user is unknown")]
    Unknown,
}

/// The kernel's description of one end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SocketEntry {
    pub(super) state: u8,
    pub(super) user: u32,
    /// Whether a process still has the socket.
    pub(super) is_open: bool,
}

/// Checks who is at the other end of an accepted connection.
pub(super) fn check(stream: &TcpStream) -> Result<(), Stranger> {
    let user = user_at_other_end(stream).filter(|user| is_one_user(*user)).ok_or(Stranger::Unknown)?;
    let owner = rustix::process::geteuid().as_raw();
    if user == owner || user == ROOT { Ok(()) } else { Err(Stranger::OtherUser { user, owner }) }
}

/// Whether a client has reached the server at a loopback address.
pub(super) fn is_loopback(at: std::io::Result<SocketAddr>) -> bool {
    at.is_ok_and(|at| at.ip().to_canonical().is_loopback())
}

impl Reactor {
    /// Lets only the owner open links. For a box whose links are on loopback, and not encrypted.
    #[doc(hidden)]
    pub fn reserve_links_for_owner(&mut self) {
        self.links_are_reserved = true;
    }

    /// Whether a connection to the port for links may stay open.
    pub(super) fn admits_link(&mut self, stream: &TcpStream) -> bool {
        if !self.links_are_reserved {
            return true;
        }
        let Err(why) = check(stream) else { return true };
        // A program that only tests whether the port is open has gone by now, and deserves no warning.
        let has_gone = matches!(stream.peek(&mut [0]), Ok(0)) || stream.peer_addr().is_err();
        if !has_gone && log_throttle::should_log(&mut self.strangers_refused) {
            warn!(
                "server: link refused why=\"{why}\" so_far={}: run all boxes as one user, or set \"tls\" with \
                 \"links\": true, or \"plain\": true, in the settings of all boxes",
                self.strangers_refused
            );
        }
        false
    }

    /// Whether a connection to an agent's port may stay open. If not, its client has been told why.
    pub(super) fn admits_client(
        &mut self,
        listener: ListenerId,
        stream: &TcpStream,
        server: &Server,
    ) -> bool {
        let Some(Guard::OwnerOnly { refusal }) = server.guard_of(listener) else { return true };
        let Err(why) = check(stream) else { return true };
        if log_throttle::should_log(&mut self.strangers_refused) {
            warn!("server: client refused why=\"{why}\" so_far={}", self.strangers_refused);
        }
        // A new socket has room for one line, and a client that has gone needs none.
        let _ = (&*stream).write_all(refusal.as_bytes());
        false
    }
}

fn user_at_other_end(stream: &TcpStream) -> Option<u32> {
    let (own, peer) = (canonical(stream.local_addr().ok()?), canonical(stream.peer_addr().ok()?));
    let mut probe = PeerProbe::default();
    let entry = probe.entry(peer, own).or_else(|| {
        // Only a kernel that does not even know this end lacks `sock_diag`. No client can force the slow way.
        let lacks_diag = probe.entry(own, peer).is_none() && stream.peer_addr().is_ok();
        lacks_diag.then(|| entry_in_virtual_time(peer).or_else(|| entry_in_tables(peer, own)))?
    })?;
    // After a reset, the entry could be that of a newer connection with the same addresses.
    (entry.is_open && CONNECTED.contains(&entry.state) && stream.peer_addr().is_ok()).then_some(entry.user)
}

/// `ovid test` gives each host a loopback address on `eth0`, so that programs trust each other as they do on
/// one machine. The table of a host lacks the others' sockets, but one user runs them all.
fn entry_in_virtual_time(peer: SocketAddr) -> Option<SocketEntry> {
    let user = rustix::process::geteuid().as_raw();
    (peer.ip().is_loopback() && has_loopback_address_on_eth0()).then_some(SocketEntry {
        state: ESTABLISHED,
        user,
        is_open: true,
    })
}

#[cfg(feature = "service")]
fn has_loopback_address_on_eth0() -> bool {
    if_addrs::get_if_addrs().into_iter().flatten().any(|it| it.name == "eth0" && it.ip().is_loopback())
}

#[cfg(not(feature = "service"))]
fn has_loopback_address_on_eth0() -> bool {
    false
}

/// In a user namespace, all users without an id there appear as `nobody`.
fn is_one_user(user: u32) -> bool {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    user == ROOT
        || user != read("/proc/sys/kernel/overflowuid").trim().parse().unwrap_or(NOBODY)
        || read("/proc/self/uid_map").split_whitespace().eq(["0", "0", "4294967295"])
}

/// Finds a socket in `/proc/net`. An IPv4 connection may belong to an IPv6 socket, as with Java.
fn entry_in_tables(local: SocketAddr, remote: SocketAddr) -> Option<SocketEntry> {
    let tables = (0..READINGS_MAX).flat_map(|_| ["/proc/net/tcp", "/proc/net/tcp6"]).flat_map(File::open);
    let mut rows = tables.flat_map(|table| BufReader::new(table).lines().map_while(Result::ok));
    rows.find_map(|row| entry_in_row(&row, local, remote))
}

fn entry_in_row(row: &str, local: SocketAddr, remote: SocketAddr) -> Option<SocketEntry> {
    let mut words = row.split_whitespace().skip(1);
    for wanted in [local, remote] {
        parse_address(words.next()?).filter(|it| (it.ip(), it.port()) == (wanted.ip(), wanted.port()))?;
    }
    let state = u8::from_str_radix(words.next()?, 16).ok()?;
    let user = words.nth(3)?.parse().ok()?;
    Some(SocketEntry { state, user, is_open: words.nth(1)? != "0" })
}

/// The kernel prints an IP address as words of 32 bits in its own byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let word = |index: usize| u32::from_str_radix(words.get(8 * index..8 * index + 8)?, 16).ok();
    let ip = if words.len() == 8 {
        IpAddr::from(word(0)?.to_ne_bytes())
    } else {
        let words = [word(0)?, word(1)?, word(2)?, word(3)?].map(u32::to_ne_bytes);
        IpAddr::from(*words.as_flattened().first_chunk::<16>()?)
    };
    Some(SocketAddr::new(ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

const ROOT: u32 = 0;
const NOBODY: u32 = 65_534;
const ESTABLISHED: u8 = 1;
/// A client that has closed its sending half is in `FIN_WAIT1` or `FIN_WAIT2`.
const CONNECTED: [u8; 3] = [ESTABLISHED, 4, 5];
/// A reader can miss a row while other sockets come and go.
const READINGS_MAX: usize = 3;

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::Read as _;
    use std::net::{Shutdown, TcpListener};

    use super::*;

    /// A client, and the server's end of its connection.
    fn connect(listen: &str, dial: &str) -> (std::net::TcpStream, std::net::TcpStream) {
        let listener = TcpListener::bind((listen, 0)).expect("a port");
        let client = std::net::TcpStream::connect((dial, listener.local_addr().expect("bound").port()));
        (client.expect("connected"), listener.accept().expect("accepted").0)
    }

    #[test]
    fn both_sources_know_the_user_until_the_client_closes_its_socket() {
        let own_user = Some(rustix::process::geteuid().as_raw());
        let mapped = "::ffff:127.0.0.1";
        let mut pairs = vec![("127.0.0.1", "127.0.0.1"), ("127.0.0.9", "127.0.0.9")];
        if TcpListener::bind("[::1]:0").is_ok() {
            pairs.extend([("::1", "::1"), (mapped, "127.0.0.1"), ("127.0.0.1", mapped), (mapped, mapped)]);
        }
        for (listen, dial) in pairs {
            let (client, mut accepted) = connect(listen, dial);
            let [own, peer] = [accepted.local_addr(), accepted.peer_addr()].map(|at| canonical(at.unwrap()));
            let stream = TcpStream::from_std(accepted.try_clone().expect("a descriptor"));
            let users = || {
                let listed = entry_in_tables(peer, own).filter(|it| it.is_open);
                [user_at_other_end(&stream), listed.map(|it| it.user)]
            };
            assert_eq!(users(), [own_user; 2], "{dial} to {listen}");
            client.shutdown(Shutdown::Write).expect("open");
            assert_eq!(accepted.read(&mut [0]).ok(), Some(0));
            assert_eq!((users(), check(&stream)), ([own_user; 2], Ok(())), "{dial} to {listen}");
            drop(client);
            assert_eq!((users(), check(&stream)), ([None; 2], Err(Stranger::Unknown)), "{dial} to {listen}");
        }
    }

    /// If no connection matches, `sock_diag` answers with a listener that has the client's port.
    #[test]
    fn a_listener_is_not_taken_for_the_client() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let (client, server) = (listener.local_addr().expect("bound"), ([127, 0, 0, 1], 1).into());
        let entry = PeerProbe::default().entry(client, server);
        assert!(entry.is_none_or(|entry| !CONNECTED.contains(&entry.state)), "{entry:?}");
        assert_eq!(entry_in_tables(client, server), None);
    }
}
