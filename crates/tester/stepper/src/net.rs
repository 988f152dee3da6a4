//! The network as one server sees it. The engine implements it, and the stepper translates system calls into
//! it. No method blocks: one that would have to fails with `EAGAIN` or `EINPROGRESS`.
//!
//! Addresses are canonical, so an IPv4 address is never mapped into IPv6. Error numbers and events have the
//! values of Linux.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

pub use crate::errno::Errno;

/// The TCP and UDP sockets of one host.
pub trait Network {
    /// Creates a socket, which exists until [`Network::close`].
    fn open(&self, protocol: Protocol, is_v6: bool) -> Result<SocketId, Errno>;
    /// Called when the last descriptor of a socket is closed.
    fn close(&self, socket: SocketId);
    /// As `bind(2)`.
    fn bind(&self, socket: SocketId, address: SocketAddr) -> Result<(), Errno>;
    /// As `listen(2)`.
    fn listen(&self, socket: SocketId, backlog: u32) -> Result<(), Errno>;
    /// As `accept(2)`.
    fn accept(&self, socket: SocketId) -> Result<SocketId, Errno>;
    /// As `connect(2)` on a non-blocking socket. `None` dissolves the association.
    fn connect(&self, socket: SocketId, address: Option<SocketAddr>) -> Result<(), Errno>;
    /// As `shutdown(2)`.
    fn shut_down(&self, socket: SocketId, reads: bool, writes: bool) -> Result<(), Errno>;
    /// Returns how many of the bytes were taken.
    fn send(&self, socket: SocketId, bytes: &[u8], to: Option<SocketAddr>) -> Result<usize, Errno>;
    /// The same on a TCP socket with `MSG_OOB`. The last byte that is taken is urgent.
    fn send_urgent(&self, socket: SocketId, bytes: &[u8]) -> Result<usize, Errno>;
    /// As `recv(2)` on a TCP socket with `MSG_OOB`.
    fn receive_urgent(&self, socket: SocketId, peeks: bool) -> Result<u8, Errno>;
    /// Sends on a UDP socket, with more choices than [`Network::send`] has.
    fn send_datagram(&self, socket: SocketId, bytes: &[u8], dispatch: Dispatch) -> Result<usize, Errno>;
    /// Takes the oldest entry of the error queue: the beginning of a datagram that a closed port has refused.
    fn receive_refused(&self, socket: SocketId) -> Result<Received, Errno>;
    /// The size of the largest packet to the socket's peer, if it is connected.
    fn path_mtu(&self, socket: SocketId) -> Option<usize>;
    /// Returns at most `capacity` bytes of a stream, or one whole datagram.
    fn receive(&self, socket: SocketId, capacity: usize, peeks: bool) -> Result<Received, Errno>;
    /// Queues a datagram that the host itself has produced.
    fn push(&self, socket: SocketId, bytes: Vec<u8>);
    /// Applies a socket option.
    fn set(&self, socket: SocketId, setting: Setting);
    /// Returns and clears the pending error, as `SO_ERROR` does.
    fn take_error(&self, socket: SocketId) -> Option<Errno>;
    /// The events of `poll(2)` that hold now.
    fn events(&self, socket: SocketId) -> i16;
    /// The state of a socket.
    fn status(&self, socket: SocketId) -> Status;
    /// `None` unless it is an open TCP connection or a UDP socket that is writable and has no error, and
    /// whose reads wake no thread on this host.
    fn loan(&self, socket: SocketId) -> Option<Loan>;
    /// Shows the datagrams of a socket that has a loan, each with its sender.
    fn peek_datagrams(&self, socket: SocketId, visit: &mut dyn FnMut(&[u8], Option<SocketAddr>));
    /// Whether a socket that has a loan can send datagrams to `to`, or else to its peer, without a change in
    /// any socket on its host.
    fn sends_unnoticed(&self, socket: SocketId, to: Option<SocketAddr>) -> bool;
    /// Whether a new TCP socket that dials this address is refused during the call.
    fn refuses_at_once(&self, address: SocketAddr) -> bool;
    /// While this number stays the same, so do the answers to the previous two questions.
    fn routes_version(&self) -> u64;
    /// Whether it is a TCP socket whose close would neither wait nor change another of the program's sockets.
    fn closes_unnoticed(&self, socket: SocketId) -> bool;
    /// At least this many further sockets can be opened, and get a port.
    fn spare_sockets(&self) -> usize;
    /// The sockets that have an address, including closed ones whose connection still exists.
    fn sockets(&self) -> Vec<SocketId>;
    /// The sockets whose waiters Linux would have woken since the last call, each with the events concerned.
    fn take_wakes(&self) -> Vec<(SocketId, i16)>;
}

/// What a program can do with a socket until its next wake.
#[derive(Clone, Copy, Debug)]
pub struct Loan {
    /// What it can read.
    pub unread_bytes: usize,
    /// How many datagrams have those bytes.
    pub datagrams: usize,
    /// What it can send without a change in the events of any socket on its host. For UDP, this is the size
    /// of each datagram.
    pub room_bytes: usize,
}

impl Loan {
    /// The socket's events.
    pub fn events(self) -> i16 {
        if self.unread_bytes + self.datagrams == 0 { WRITABLE } else { WRITABLE | READABLE }
    }
}

/// Never reused within a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SocketId(pub u64);

/// The transport protocol of a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "the names say it all")]
pub enum Protocol {
    Tcp,
    Udp,
}

/// The bytes, and their envelope if they are a datagram from a socket.
pub type Received = (Vec<u8>, Option<Envelope>);

/// What a receiver can learn about a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The sender.
    pub source: SocketAddr,
    /// The address to which it was sent.
    pub destination: SocketAddr,
    /// In IPv4, the time to live.
    pub hop_limit: u8,
    /// In IPv4, the type of service.
    pub traffic_class: u8,
    /// In virtual time.
    pub arrived_ns: u64,
    /// How many earlier datagrams found the socket's buffer full.
    pub overflows: u32,
}

/// How a datagram is sent.
#[derive(Clone, Copy, Debug)]
pub struct Dispatch {
    /// By default, the socket's peer.
    pub to: Option<SocketAddr>,
    /// Replaces the socket's address.
    pub source: Option<IpAddr>,
    /// See [`Envelope::hop_limit`].
    pub hop_limit: u8,
    /// See [`Envelope::traffic_class`].
    pub traffic_class: u8,
    /// Whether it may exceed the path MTU.
    pub may_fragment: bool,
    /// Whether the next send continues it, as with `MSG_MORE`.
    pub has_more: bool,
    /// Whether a refusal enters the error queue, as with `IP_RECVERR`.
    pub queues_errors: bool,
    /// The sender's virtual time, which is ahead of the network's during a step.
    pub sent_ns: u64,
}

impl Default for Dispatch {
    fn default() -> Self {
        Self {
            to: None,
            source: None,
            hop_limit: HOP_LIMIT,
            traffic_class: 0,
            may_fragment: true,
            has_more: false,
            queues_errors: false,
            sent_ns: 0,
        }
    }
}

/// The socket options that affect the network.
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "socket(7), tcp(7) and ipv6(7) describe them")]
pub enum Setting {
    ReuseAddress(bool),
    ReusePort(bool),
    V6Only(bool),
    LingerSeconds(Option<u32>),
    SendBuffer(usize),
    ReceiveBuffer(usize),
    ReceiveLowWater(usize),
    UrgentInline(bool),
    KeepAlive(bool),
    KeepAliveIdle(Duration),
    KeepAliveInterval(Duration),
    KeepAliveProbes(u32),
    UserTimeout(Option<Duration>),
    SynRetries(u32),
    /// `UDP_CORK` is turned off.
    Uncork,
    /// `IP_RECVERR` is turned off.
    PurgeErrors,
}

/// The states of RFC 9293, with the numbers of Linux. A UDP socket is `Established` or `Closed`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the RFC describes them")]
pub enum State {
    Established = 1,
    SynSent,
    SynReceived,
    FinWait1,
    FinWait2,
    TimeWait,
    Closed,
    CloseWait,
    LastAck,
    Listen,
    Closing,
}

/// What a program can find out about a socket.
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "the names say it all")]
pub struct Status {
    pub protocol: Protocol,
    pub is_v6: bool,
    pub state: State,
    /// The wildcard with port 0 if the socket is not bound.
    pub local: SocketAddr,
    pub peer: Option<SocketAddr>,
    /// For UDP, the size of the next datagram.
    pub unread_bytes: usize,
    /// How many unread bytes precede the urgent one, until a read has passed that.
    pub mark: Option<usize>,
    pub unacknowledged_bytes: usize,
    /// How many bytes a send would take.
    pub room_bytes: usize,
}

/// `POLLIN` and `POLLRDNORM`.
pub const READABLE: i16 = 0x41;
/// `POLLPRI`.
pub const URGENT: i16 = 0x2;
/// `POLLOUT` and `POLLWRNORM`.
pub const WRITABLE: i16 = 0x104;
/// `POLLERR`.
pub const ERROR: i16 = 0x8;
/// `POLLHUP`.
pub const HANGUP: i16 = 0x10;
/// `POLLRDHUP`.
pub const READ_HANGUP: i16 = 0x2000;
/// Not an event of Linux: a socket with `SO_LINGER` has no unacknowledged data.
pub const DRAINED: i16 = 0x4000;
/// Not an event of Linux: the next call on a UDP socket fails. [`ERROR`] also holds for its error queue.
pub const FAILED: i16 = 0x1000;
/// Not an event of Linux, and only in a wake: an urgent byte has arrived, which raises SIGURG.
pub const MARKED: i16 = 0x800;

/// The default of `TCP_KEEPIDLE`.
pub const KEEPALIVE_IDLE_SECONDS: u32 = 7200;
/// The default of `TCP_KEEPINTVL`.
pub const KEEPALIVE_INTERVAL_SECONDS: u32 = 75;
/// The default of `TCP_KEEPCNT`.
pub const KEEPALIVE_PROBES: u32 = 9;
/// The default of `TCP_SYNCNT`.
pub const SYN_RETRIES: u32 = 6;
/// The default of `IP_TTL` and `IPV6_UNICAST_HOPS`.
pub const HOP_LIMIT: u8 = 64;
