//! The port for a person's debugger. The protocols have no authentication and people share machines, so it
//! admits only root and the user who has opened it.
//!
//! The kernel's tables of TCP sockets name the owner of each; see `proc_net(5)`. An open table keeps showing
//! the network and the user ids of the process that has opened it, so a sandbox can inherit it together with
//! the listener.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, Seek as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::rc::Rc;
use std::time::Duration;

use crate::wait_for_input;

/// A listener on a loopback address. Its clones share it.
#[derive(Clone)]
pub struct DebugPort(Rc<Listener>);

struct Listener {
    socket: TcpListener,
    address: SocketAddr,
    tables: Vec<File>,
    warn: Box<dyn Fn(&str)>,
    /// Another user must not be able to fill the terminal.
    has_warned: Cell<bool>,
}

/// A row of a table.
struct Socket {
    local: SocketAddr,
    /// `None` for a listener.
    remote: Option<SocketAddr>,
    user: u32,
}

impl DebugPort {
    /// `tables` may be empty, unless the socket comes from outside a sandbox. `warn` gets a line for the
    /// user.
    pub fn new(
        socket: TcpListener,
        mut tables: Vec<File>,
        warn: impl Fn(&str) + 'static,
    ) -> io::Result<Self> {
        if tables.is_empty() {
            let explain = |error| io::Error::other(format!("cannot open /proc/net/tcp: {error}"));
            tables.push(File::open("/proc/net/tcp").map_err(explain)?);
            // Java connects through an IPv6 socket, if the kernel has them.
            tables.extend(File::open("/proc/net/tcp6").ok());
        }
        let (address, warn) = (socket.local_addr()?, Box::new(warn));
        Ok(Self(Rc::new(Listener { socket, address, tables, warn, has_warned: Cell::new(false) })))
    }

    /// Where it listens.
    pub fn address(&self) -> SocketAddr {
        self.0.address
    }

    /// Returns whether anybody has connected, after waiting for that in real time.
    pub fn wait(&self, limit: Duration) -> bool {
        wait_for_input(&self.0.socket, limit)
    }

    /// The next connection, if there is one and it is admitted. This does not wait.
    pub fn accept(&self) -> Option<TcpStream> {
        if !self.wait(Duration::ZERO) {
            return None;
        }
        self.0.admit().unwrap_or_else(|error| {
            if !self.0.has_warned.replace(true) {
                (self.0.warn)(&format!("A connection to the debugger's port was refused: {error}."));
            }
            None
        })
    }
}

impl Listener {
    /// `None` if the peer has already closed its socket.
    fn admit(&self) -> io::Result<Option<TcpStream>> {
        let (stream, peer) = self.socket.accept()?;
        let owner = self.user_of(self.address, None)?;
        let owner = owner.ok_or_else(|| io::Error::other("/proc/net/tcp does not say who owns the port"))?;
        match self.user_of(peer, Some(self.address))? {
            Some(user) if user != owner && user != ROOT => Err(io::Error::other(format!(
                "it came from user {user}, and the run belongs to user {owner}"
            ))),
            // After a reset, the row could be that of a newer socket with the same port.
            Some(_) if stream.peer_addr().is_ok() => stream.set_nodelay(true).map(|()| Some(stream)),
            _ => Ok(None),
        }
    }

    fn user_of(&self, local: SocketAddr, remote: Option<SocketAddr>) -> io::Result<Option<u32>> {
        for mut table in (0..READINGS_MAX).flat_map(|_| &self.tables) {
            table.rewind()?;
            let text = io::read_to_string(table)?;
            let mut sockets = text.lines().filter_map(Socket::parse);
            if let Some(socket) = sockets.find(|it| it.local == local && it.remote == remote) {
                return Ok(Some(socket.user));
            }
        }
        Ok(None)
    }
}

impl Socket {
    /// Leaves out a socket that has been closed. It has no inode, and can appear to be root's.
    fn parse(row: &str) -> Option<Self> {
        let words: Vec<_> = row.split_whitespace().collect();
        let &[_, local, remote, _, _, _, _, user, _, inode] = words.first_chunk::<10>()?;
        let remote = Some(parse_address(remote)?).filter(|it| it.port() != 0);
        (inode != "0").then_some(Self { local: parse_address(local)?, remote, user: user.parse().ok()? })
    }
}

/// The kernel prints an IP address as words of 32 bits in its own byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..words.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(words.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let ip = match bytes.first_chunk::<16>() {
        Some(&v6) => IpAddr::from(v6).to_canonical(),
        None => IpAddr::from(*bytes.first_chunk::<4>()?),
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

const ROOT: u32 = 0;
/// A reader can miss a row while other sockets come and go.
const READINGS_MAX: usize = 3;
