//! Detects peers that disappeared while data was in flight, for example after a power loss or a pulled cable.
//! The kernel alone would retransmit for 13 to 30 minutes before reporting an error, and it sends no
//! keepalive probes during that time.
//!
//! `TCP_USER_TIMEOUT` would shorten the wait, but it also closes connections to live processes that do not
//! read (tcp(7): "or buffered data may remain untransmitted (due to zero window size)"). A suspended process
//! must still get its data. Unlike a dead peer, it has a kernel that still sends acknowledgements. So this
//! module queries the connection's TCP state instead: when the peer last responded, and how many
//! retransmissions have happened since. Linux provides this through `sock_diag(7)`. On other systems, only
//! the kernel's own timeout applies.

use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::time::Time;
#[cfg(target_os = "linux")]
use rustix::fd::OwnedFd;

use super::Reactor;
use super::owner::SocketEntry;
use super::pacing::SendWindow;
use crate::server::{ConnId, Server};

/// A peer is dead if its kernel has not responded for this long, despite several retransmissions.
const DEAD_PEER_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of unanswered retransmissions or window probes before a peer counts as dead. One is not enough:
/// if the peer's buffer is full, probes are up to two minutes apart, so a single lost probe would make a live
/// peer look dead.
#[cfg(target_os = "linux")]
const PROBES_MIN: u8 = 3;
/// How often connections are checked.
const CHECK_EVERY: Duration = Duration::from_secs(10);

/// The health of a connection's peer, according to the local kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only Linux provides it"))]
enum PeerHealth {
    /// The peer has acknowledged all data.
    CaughtUp,
    /// Some data is unacknowledged, but the peer's kernel seems to be alive.
    IsBehind,
    /// The peer's kernel has not responded for too long.
    Dead,
}

/// Queries the kernel for the TCP state of connections.
#[derive(Debug, Default)]
pub(super) struct PeerProbe {
    check_at: Time,
    #[cfg(target_os = "linux")]
    netlink_socket: Option<OwnedFd>,
}

impl Reactor {
    /// Closes connections whose peer is dead. Call this in every iteration of the event loop; heartbeats
    /// ensure that the loop iterates often enough.
    pub(super) fn close_dead_connections(&mut self, server: &mut Server) {
        let now = self.now();
        if now < self.peer_probe.check_at {
            return;
        }
        self.peer_probe.check_at = now + CHECK_EVERY;
        let mut dead: Vec<ConnId> = Vec::new();
        for (conn, socket) in &mut self.sockets {
            if socket.unanswered_since().is_none_or(|since| now.since(since) < DEAD_PEER_TIMEOUT) {
                continue;
            }
            match socket.ends().and_then(|(own, peer)| self.peer_probe.query(own, peer)) {
                Some(PeerHealth::CaughtUp) => socket.record_response(),
                Some(PeerHealth::Dead) => dead.push(*conn),
                Some(PeerHealth::IsBehind) | None => {}
            }
        }
        for conn in dead {
            self.fail(conn, &rustix::io::Errno::TIMEDOUT.into(), server);
            self.settle(server);
        }
    }
}

#[cfg(not(target_os = "linux"))]
#[expect(clippy::unused_self, reason = "the same signature on all systems")]
impl PeerProbe {
    fn query(&mut self, _own: SocketAddr, _peer: SocketAddr) -> Option<PeerHealth> {
        None
    }

    pub(super) fn send_window(&mut self, _own: SocketAddr, _peer: SocketAddr) -> Option<SendWindow> {
        None
    }

    pub(super) fn entry(&mut self, _local: SocketAddr, _remote: SocketAddr) -> Option<SocketEntry> {
        None
    }
}

#[cfg(target_os = "linux")]
impl PeerProbe {
    /// The health of the peer on the connection from `own` to `peer`, or `None` if the kernel does not report
    /// it.
    fn query(&mut self, own: SocketAddr, peer: SocketAddr) -> Option<PeerHealth> {
        self.ask(own, peer, health_in)
    }

    /// The send window of the connection from `own` to `peer`, or `None` if the kernel does not report it.
    /// Linux has reported it since 5.4.
    pub(super) fn send_window(&mut self, own: SocketAddr, peer: SocketAddr) -> Option<SendWindow> {
        self.ask(own, peer, |response| {
            let (unacknowledged_bytes, info) = state_in(response)?;
            let bytes = number(info, 228)? as usize;
            Some(SendWindow { bytes, unacknowledged_bytes: unacknowledged_bytes as usize })
        })
    }

    /// The socket of this machine that is connected from `local` to `remote`, whichever process has it. If
    /// there is none, the kernel may answer with a listener at `local`.
    pub(super) fn entry(&mut self, local: SocketAddr, remote: SocketAddr) -> Option<SocketEntry> {
        // A lookup on `lo` also finds the sockets that are bound to no device.
        let device = if local.ip().is_loopback() { LOOPBACK_DEVICE } else { device_of(local) };
        self.send(&request(local, remote, device), |response| {
            let message = message_in(response)?;
            let (user, inode) = (number(message, 64)?, number(message, 68)?);
            Some(SocketEntry { state: *message.get(1)?, user, inode: inode.into() })
        })
    }

    fn ask<T>(&mut self, own: SocketAddr, peer: SocketAddr, decode: fn(&[u8]) -> Option<T>) -> Option<T> {
        self.send(&request(own, peer, device_of(own)), decode)
    }

    fn send<T>(&mut self, request: &[u8], decode: fn(&[u8]) -> Option<T>) -> Option<T> {
        use rustix::net::{
            AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with,
        };

        if self.netlink_socket.is_none() {
            let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
            self.netlink_socket =
                socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, Some(netlink::SOCK_DIAG)).ok();
        }
        let netlink_socket = self.netlink_socket.as_ref()?;
        send(netlink_socket, request, SendFlags::empty()).ok()?;
        let mut response = [0; 1024];
        // The kernel queues its response before `send` returns.
        let (_, length) = recv(netlink_socket, &mut response[..], RecvFlags::empty()).ok()?;
        decode(response.get(..length)?)
    }
}

/// Encodes Linux's `struct nlmsghdr` and `struct inet_diag_req_v2`.
#[cfg(target_os = "linux")]
fn request(own: SocketAddr, peer: SocketAddr, device: u32) -> Vec<u8> {
    const LENGTH: u32 = 72;
    const REQUEST: u16 = 1;
    const TCP: u8 = 6;
    let mut bytes = Vec::with_capacity(LENGTH as usize);
    bytes.extend(LENGTH.to_ne_bytes());
    bytes.extend(BY_FAMILY.to_ne_bytes());
    bytes.extend(REQUEST.to_ne_bytes());
    bytes.extend([0; 8]);
    let family = if own.is_ipv4() { 2 } else { 10 };
    // Request `TCP_INFO` for connections in any state.
    bytes.extend([family, TCP, 1 << (INFO - 1), 0, 0xff, 0xff, 0xff, 0xff]);
    bytes.extend(own.port().to_be_bytes());
    bytes.extend(peer.port().to_be_bytes());
    for end in [own, peer] {
        let mut address = [0; 16];
        match end {
            SocketAddr::V4(end) => address[..4].copy_from_slice(&end.ip().octets()),
            SocketAddr::V6(end) => address = end.ip().octets(),
        }
        bytes.extend(address);
    }
    bytes.extend(device.to_ne_bytes());
    // No cookie is needed, because the addresses identify the socket.
    bytes.extend([0xff; 8]);
    bytes
}

#[cfg(target_os = "linux")]
fn device_of(address: SocketAddr) -> u32 {
    if let SocketAddr::V6(address) = address { address.scope_id() } else { 0 }
}

/// The index of `lo` in every network namespace.
#[cfg(target_os = "linux")]
const LOOPBACK_DEVICE: u32 = 1;

/// `SOCK_DIAG_BY_FAMILY`: the message type of the request and of a successful response.
#[cfg(target_os = "linux")]
const BY_FAMILY: u16 = 20;

/// The attribute that holds a `struct tcp_info`.
#[cfg(target_os = "linux")]
const INFO: u8 = 2;

#[cfg(target_os = "linux")]
fn health_in(response: &[u8]) -> Option<PeerHealth> {
    let (unacknowledged_bytes, info) = state_in(response)?;
    if unacknowledged_bytes == 0 {
        return Some(PeerHealth::CaughtUp);
    }
    let probes = (*info.get(2)?).max(*info.get(3)?);
    let silent_ms = number(info, 52)?.min(number(info, 56)?);
    let dead = probes >= PROBES_MIN && u128::from(silent_ms) >= DEAD_PEER_TIMEOUT.as_millis();
    Some(if dead { PeerHealth::Dead } else { PeerHealth::IsBehind })
}

/// Decodes `struct nlmsghdr`. Returns the `struct inet_diag_msg` with the attributes that follow it.
#[cfg(target_os = "linux")]
fn message_in(response: &[u8]) -> Option<&[u8]> {
    const HEADER_BYTES: usize = 16;
    response
        .get(HEADER_BYTES..number(response, 0)? as usize)
        .filter(|_| short(response, 4) == Some(BY_FAMILY))
}

/// Returns the number of unacknowledged bytes, and the `struct tcp_info`.
#[cfg(target_os = "linux")]
fn state_in(response: &[u8]) -> Option<(u32, &[u8])> {
    const MESSAGE_BYTES: usize = 72;
    let message = message_in(response)?;
    let mut attributes = message.get(MESSAGE_BYTES..)?;
    loop {
        let length = usize::from(short(attributes, 0)?);
        if short(attributes, 2)? == u16::from(INFO) {
            return Some((number(message, 60)?, attributes.get(4..length)?));
        }
        attributes = attributes.get(length.max(4).next_multiple_of(4)..)?;
    }
}

#[cfg(target_os = "linux")]
fn short(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(bytes.get(at..at + 2)?.try_into().ok()?))
}

#[cfg(target_os = "linux")]
fn number(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{Ipv6Addr, TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_peer_that_does_not_read_is_behind_and_not_dead() {
        for address in ["127.0.0.1:0".parse().expect("valid"), SocketAddr::from((Ipv6Addr::LOCALHOST, 0))] {
            let Ok(listener) = TcpListener::bind(address) else { continue };
            let mut client = TcpStream::connect(listener.local_addr().expect("bound")).expect("connected");
            let (mut other, _) = listener.accept().expect("accepted");
            let mut peer_probe = PeerProbe::default();
            let (own, peer) = (client.local_addr().expect("open"), client.peer_addr().expect("open"));
            let Some(health) = peer_probe.query(own, peer) else {
                // This kernel has no sock_diag.
                return;
            };
            assert_eq!(health, PeerHealth::CaughtUp);
            client.set_nonblocking(true).expect("a socket");
            let mut sent = 0;
            while let Ok(count) = client.write(&[0; 10_000]) {
                sent += count;
            }
            assert_eq!(peer_probe.query(own, peer), Some(PeerHealth::IsBehind));
            other.read_exact(&mut vec![0; sent]).expect("all data arrives");
            while peer_probe.query(own, peer) != Some(PeerHealth::CaughtUp) {}
        }
    }

    /// Builds a kernel response from the unacknowledged bytes, the counts of unanswered retransmissions and
    /// window probes, and the time since the peer last responded.
    fn response(waiting_bytes: u32, probes: [u8; 2], silent_ms: u32) -> Vec<u8> {
        let mut info = vec![0; 232];
        info[2..4].copy_from_slice(&probes);
        for at in [52, 56] {
            info[at..at + 4].copy_from_slice(&silent_ms.to_ne_bytes());
        }
        let mut message = vec![0; 72];
        message[60..64].copy_from_slice(&waiting_bytes.to_ne_bytes());
        // An unrelated attribute whose length is not a multiple of 4.
        message.extend([5, 0, 8, 0, 1, 0, 0, 0]);
        message.extend([236, 0, INFO, 0]);
        message.extend(info);
        let length = u32::try_from(message.len() + 16).expect("short");
        [&length.to_ne_bytes()[..], &BY_FAMILY.to_ne_bytes(), &[0; 10], &message].concat()
    }

    #[test]
    fn a_peer_is_dead_after_several_probes_and_a_long_silence() {
        let expected = [
            (response(0, [0, 0], 900_000), PeerHealth::CaughtUp),
            (response(10, [9, 0], 59_000), PeerHealth::IsBehind),
            (response(10, [9, 0], 60_000), PeerHealth::Dead),
            // For a peer with a full buffer, it is normal that only a few probes are sent over a long time.
            (response(10, [0, 1], 110_000), PeerHealth::IsBehind),
            (response(10, [0, 3], 360_000), PeerHealth::Dead),
        ];
        for (bytes, expected_health) in expected {
            assert_eq!(health_in(&bytes), Some(expected_health));
            for length in 0..bytes.len() {
                assert_eq!(health_in(&bytes[..length]), None, "cut at {length}");
            }
        }
    }
}
