//! Asks the kernel which user is at the other end of a local TCP connection. A server [checks](check) whether
//! a client is its *owner*: the user who runs it, or root. A command [checks](check_server) whether it can
//! trust the user who listens.
//!
//! If both ends are on this machine, the other end is a socket too, and the kernel knows who created it.
//! `sock_diag(7)` finds that socket by its addresses in constant time. Kernels without it, such as gVisor and
//! virtual time, list their sockets in `/proc/net/tcp`.
//!
//! **Invariant.** A client that the kernel does not clearly attribute to the owner is a stranger. That
//! includes a closed socket whose user the kernel has forgotten, and which it then attributes to root.

mod servers;
mod tables;

use std::fs;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd;

use socket2::SockRef;
use thiserror::Error;

pub(super) use self::servers::check_peer;
pub use self::servers::{check_server, connect_to_server};
use super::dead_peers::PeerProbe;

/// Why a client does not count as the owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum Stranger {
    #[error("the connection comes from user {user}, and the server belongs to user {owner}")]
    OtherUser { user: u32, owner: u32 },
    #[error("the connection comes from another machine or container")]
    Elsewhere,
    #[error("the client closed its connection before its user could be checked")]
    Closed,
    #[error("the connection comes from another machine or container, or its user is unknown")]
    Unknown,
}

/// The kernel's description of a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SocketEntry {
    pub(super) state: u8,
    pub(super) user: u32,
    pub(super) inode: u64,
}

impl SocketEntry {
    /// Whether a process has the socket. No process has it before `accept` or after `close`.
    fn is_open(self) -> bool {
        self.inode != 0
    }
}

/// Checks who is at the other end of an accepted connection.
pub(crate) fn check(stream: &impl AsFd) -> Result<(), Stranger> {
    let user = user_of_client(stream)?;
    if !is_one_user(user) {
        return Err(Stranger::Unknown);
    }
    if is_owner(user) { Ok(()) } else { Err(Stranger::OtherUser { user, owner: own_user() }) }
}

/// Whether the kernel describes `listener`, and so can tell who connects to it. It does not on other systems
/// than Linux, in virtual time, and where the grader's supervisor translates addresses. Nor can it tell a
/// user namespace's `nobody` from other users.
///
/// Ask when the port opens. Later, a stranger could make the query fail by using up file descriptors.
pub(crate) fn can_check(listener: &impl AsFd) -> bool {
    let Some(at) = SockRef::from(listener).local_addr().ok().and_then(|at| at.as_socket()) else {
        return false;
    };
    let at = canonical(at);
    let entry = PeerProbe::default().entry(at, no_peer(at));
    let is_own =
        |entry: SocketEntry| rustix::fs::fstat(listener).is_ok_and(|file| file.st_ino == entry.inode);
    entry.is_some_and(is_own) && is_one_user(own_user())
}

/// Whether a client has reached the server at a loopback address.
pub(super) fn is_loopback(at: io::Result<SocketAddr>) -> bool {
    at.is_ok_and(|at| at.ip().to_canonical().is_loopback())
}

fn user_of_client(stream: &impl AsFd) -> Result<u32, Stranger> {
    let (own, peer) = ends(stream).map_err(|_| Stranger::Closed)?;
    let mut probe = PeerProbe::default();
    let entry = match probe.entry(peer, own) {
        Some(entry) => Ok(entry),
        // Only a kernel that does not even know this end lacks `sock_diag`. No client can force the slow way.
        None if probe.entry(own, peer).is_some() || ends(stream).is_err() => Err(Stranger::Elsewhere),
        None if is_virtual_host(peer) => return Ok(own_user()),
        None => tables::entry(peer, own).ok_or(Stranger::Unknown),
    };
    // After a reset, the entry could be that of a newer connection with the same addresses.
    ends(stream).map_err(|_| Stranger::Closed)?;
    let entry = entry?;
    match (entry.state, entry.is_open()) {
        (ESTABLISHED | FIN_WAIT1 | FIN_WAIT2, true) => Ok(entry.user),
        // This state lasts until this end's delayed acknowledgement, which is about 40 ms.
        (FIN_WAIT1, false) if remembers_users(&rustix::system::uname().release().to_string_lossy()) => {
            Ok(entry.user)
        }
        (LISTEN, _) => Err(Stranger::Unknown),
        _ => Err(Stranger::Closed),
    }
}

/// Whether this release of Linux reports the true user of a socket that is closed but still sending. It does
/// since commit c51da3f7a161 ("net: remove `sock_i_uid()`"), and earlier ones report root.
fn remembers_users(release: &str) -> bool {
    let mut numbers = release.split(['.', '-']).map(str::parse::<u32>);
    matches!((numbers.next(), numbers.next()), (Some(Ok(major)), Some(Ok(minor))) if (major, minor) >= (6, 17))
}

/// `ovid test` gives each host a loopback address on `eth0`, so that programs trust each other as they do on
/// one machine. The table of a host lacks the others' sockets, but one user runs them all.
#[cfg(feature = "service")]
fn is_virtual_host(peer: SocketAddr) -> bool {
    peer.ip().is_loopback()
        && if_addrs::get_if_addrs().into_iter().flatten().any(|it| it.name == "eth0" && it.ip().is_loopback())
}

#[cfg(not(feature = "service"))]
fn is_virtual_host(_: SocketAddr) -> bool {
    false
}

fn own_user() -> u32 {
    rustix::process::geteuid().as_raw()
}

fn is_owner(user: u32) -> bool {
    user == ROOT || user == own_user()
}

/// In a user namespace, all users without an id there appear as `nobody`.
fn is_one_user(user: u32) -> bool {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    user == ROOT
        || user != read("/proc/sys/kernel/overflowuid").trim().parse().unwrap_or(NOBODY)
        || read("/proc/self/uid_map").split_whitespace().eq(["0", "0", "4294967295"])
}

/// The own and the peer's address of a connection. Fails if the connection has been reset.
fn ends(stream: &impl AsFd) -> io::Result<(SocketAddr, SocketAddr)> {
    let socket = SockRef::from(stream);
    let ends = socket.local_addr()?.as_socket().zip(socket.peer_addr()?.as_socket());
    let (own, peer) = ends.ok_or(io::ErrorKind::InvalidInput)?;
    Ok((canonical(own), canonical(peer)))
}

/// The remote address of a listener at `at`.
fn no_peer(at: SocketAddr) -> SocketAddr {
    if at.is_ipv4() { (Ipv4Addr::UNSPECIFIED, 0).into() } else { (Ipv6Addr::UNSPECIFIED, 0).into() }
}

fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

const ROOT: u32 = 0;
const NOBODY: u32 = 65_534;
const ESTABLISHED: u8 = 1;
/// A client that has closed its sending half is in one of these two states.
const FIN_WAIT1: u8 = 4;
const FIN_WAIT2: u8 = 5;
const LISTEN: u8 = 10;

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{Shutdown, TcpListener, TcpStream};

    use super::*;

    /// The addresses to listen on and to dial.
    pub(super) fn pairs() -> Vec<(&'static str, &'static str)> {
        let mapped = "::ffff:127.0.0.1";
        let mut pairs = vec![("127.0.0.1", "127.0.0.1"), ("127.0.0.9", "127.0.0.9")];
        if TcpListener::bind("[::1]:0").is_ok() {
            pairs.extend([("::1", "::1"), (mapped, "127.0.0.1"), ("127.0.0.1", mapped), (mapped, mapped)]);
        }
        pairs
    }

    #[test]
    fn both_sources_know_the_user_until_the_client_has_gone() {
        for (listen, dial) in pairs() {
            let listener = TcpListener::bind((listen, 0)).expect("a port");
            assert!(can_check(&listener), "{listen}");
            let client = TcpStream::connect((dial, listener.local_addr().expect("bound").port()));
            let (mut client, mut accepted) = (client.expect("connected"), listener.accept().unwrap().0);
            let (own, peer) = ends(&accepted).expect("connected");
            let users = |accepted: &TcpStream| {
                let listed = tables::entry(peer, own).filter(|it| it.is_open());
                [user_of_client(accepted).ok(), listed.map(|it| it.user)]
            };
            assert_eq!(users(&accepted), [Some(own_user()); 2], "{dial} to {listen}");
            client.shutdown(Shutdown::Write).expect("open");
            assert_eq!(accepted.read(&mut [0]).ok(), Some(0));
            // This byte carries the acknowledgement that ends `FIN_WAIT1`.
            accepted.write_all(b"a").and_then(|()| client.read_exact(&mut [0])).expect("half open");
            assert_eq!(users(&accepted), [Some(own_user()); 2], "{dial} to {listen}");
            assert_eq!(check(&accepted), Ok(()), "{dial} to {listen}");
            drop(client);
            assert_eq!(users(&accepted), [None; 2], "{dial} to {listen}");
            assert_eq!(check(&accepted), Err(Stranger::Closed), "{dial} to {listen}");
        }
    }

    /// If no connection matches, `sock_diag` answers with a listener that has the client's port.
    #[test]
    fn a_listener_is_not_taken_for_the_client() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let (client, server) = (listener.local_addr().expect("bound"), ([127, 0, 0, 1], 1).into());
        let entry = PeerProbe::default().entry(client, server);
        assert!(entry.is_none_or(|entry| entry.state == LISTEN), "{entry:?}");
        assert_eq!(tables::entry(client, server), None);
    }

    #[test]
    fn the_user_of_a_closed_socket_is_believed_only_on_a_kernel_that_keeps_it() {
        assert!(["6.17.0-5-generic", "6.18-rc1", "7.0.1"].into_iter().all(remembers_users));
        assert!(!["6.8.0-45-generic", "6.16.12", "5.19.0", "4.4", ""].into_iter().any(remembers_users));
    }
}
