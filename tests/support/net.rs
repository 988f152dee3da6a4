//! Ports and connections on the loopback interface.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use rustix::net::{AddressFamily, SocketType, bind, socket, sockopt};
use serde_json::Value;

use super::{LIMIT, skip, wait_for};

/// The lower port range of [`free_ports`]. Neither range overlaps with the ephemeral ports, multicast DNS,
/// the lab's defaults (from 3000 and from 10000), the chat's port 8888, or the Python tests' ports (from
/// 20000).
const PORTS: Range<u16> = 5400..8800;
/// The distance between the port of a box and its default control port.
const UPPER: u16 = 10_000;
/// The number of ports that a test program claims at a time.
const BLOCK: u16 = 100;

/// Reserves two ranges of `count` ports, for TCP and UDP, and returns their first ports. The first range is
/// below 10000, as link ports have to be, and the second one is 10000 above it.
///
/// No port is returned twice. A test program claims a block of ports by listening on the first one until it
/// exits, so several test programs can run at the same time.
pub(crate) fn free_ports(count: u16) -> (u16, u16) {
    static CLAIMED: Mutex<(Range<u16>, Vec<TcpListener>)> = Mutex::new((0..0, Vec::new()));
    let (unused, claims) = &mut *CLAIMED.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        if unused.len() < count.into() {
            let claim = |port| Some((port, TcpListener::bind(localhost(port)).ok()?));
            let (port, claim) = PORTS.step_by(BLOCK.into()).find_map(claim).expect("a free block of ports");
            *unused = port + 1..port + BLOCK;
            claims.push(claim);
        }
        let first = unused.start;
        unused.start += count;
        if (first..unused.start).all(|port| is_free(port) && is_free(port + UPPER)) {
            return (first, first + UPPER);
        }
    }
}

/// The probe does not listen: a child process that inherits a listening socket would keep the port in use.
fn is_free(port: u16) -> bool {
    let probe = socket(AddressFamily::INET, SocketType::STREAM, None).expect("a socket");
    rustix::io::fcntl_setfd(&probe, rustix::io::FdFlags::CLOEXEC).expect("a socket");
    sockopt::set_socket_reuseaddr(&probe, true).expect("a socket");
    bind(&probe, &localhost(port)).is_ok()
}

/// The first three bytes of loopback addresses that no other test uses, for protocols with fixed ports.
pub(crate) fn loopback_network() -> [u8; 3] {
    let [high, low] = free_ports(1).0.to_be_bytes();
    [127, high, low]
}

/// Whether IPv6 is available. If not, the test is skipped.
pub(crate) fn has_ipv6() -> bool {
    UdpSocket::bind("[::1]:0").inspect_err(|error| skip(&format!("no IPv6 loopback: {error}"))).is_ok()
}

pub(crate) fn localhost(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Waits until an address accepts a connection. Reads and writes on the connection have a timeout.
#[track_caller]
pub(crate) fn connect(address: SocketAddr) -> TcpStream {
    let stream = wait_for(&format!("{address} listens"), || TcpStream::connect(address).ok());
    stream.set_nodelay(true).expect("a socket");
    stream.set_read_timeout(Some(LIMIT)).expect("a socket");
    stream.set_write_timeout(Some(LIMIT)).expect("a socket");
    stream
}

/// Sends an HTTP request on a new connection, and returns the connection. `rest` has further headers, the
/// empty line and the body.
pub(crate) fn http(address: SocketAddr, method_and_path: &str, rest: &str) -> TcpStream {
    let mut stream = connect(address);
    let request = format!("{method_and_path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{rest}");
    stream.write_all(request.as_bytes()).expect("written");
    stream
}

/// A connection that carries lines of text: to a master port or a control port.
pub(crate) struct Master(BufReader<TcpStream>);

impl Master {
    /// Connects to a port of this machine as soon as it listens.
    #[track_caller]
    pub(crate) fn connect(port: u16) -> Self {
        Self(BufReader::new(connect(localhost(port))))
    }

    /// Attaches to an agent of a box.
    pub(crate) fn attach(mut self, agent: &str) -> Self {
        assert_eq!(self.ask(&format!("attach {agent}")), format!("attached {agent}"));
        self
    }

    pub(crate) fn send(&mut self, line: &str) {
        self.stream().write_all(format!("{line}\n").as_bytes()).expect("written");
    }

    #[track_caller]
    pub(crate) fn ask(&mut self, command: &str) -> String {
        self.send(command);
        self.answer()
    }

    #[track_caller]
    pub(crate) fn answer(&mut self) -> String {
        let mut answer = String::new();
        self.0.read_line(&mut answer).expect("an answer in time");
        assert_eq!(answer.pop(), Some('\n'), "the connection ended");
        answer
    }

    /// Reads until the server closes the connection.
    pub(crate) fn rest(&mut self) -> String {
        let mut rest = String::new();
        self.0.read_to_string(&mut rest).expect("an end before the timeout");
        rest
    }

    pub(crate) fn stream(&self) -> &TcpStream {
        self.0.get_ref()
    }

    pub(crate) fn status(&mut self) -> Value {
        serde_json::from_str(&self.ask("status")).expect("JSON")
    }

    /// The number of messages in the log of a chatroom server.
    pub(crate) fn message_count(&mut self) -> u64 {
        self.status()["messages"].as_u64().expect("a number")
    }
}
