//! A TCP port that accepts connections.

use std::fmt::Debug;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener as StdTcpListener};
use std::time::Duration;

use log::warn;
use mio::net::{TcpListener, TcpStream};
use mio::{Interest, Registry, Token};
use ovid_agent::log_throttle;
use ovid_agent::time::Time;
use socket2::{Domain, Protocol, Socket, Type};

/// The backoff after a failed `accept`, which usually means that file descriptors have run out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// The listen backlog. With the usual 128, some connections in a burst of a thousand would be delayed by a
/// second.
const BACKLOG: i32 = 4096;

/// A listening socket, tagged with its purpose.
#[derive(Debug)]
pub(super) struct Listener<D> {
    listener: TcpListener,
    kind: D,
    /// Whether more connections may be pending.
    ready: bool,
    /// After an error, the earliest time at which to accept again.
    pause_until: Time,
    /// The number of times that `accept` has failed.
    failures: u64,
}

impl<D: Copy + Debug> Listener<D> {
    /// Listens on `address`.
    pub(super) fn open(address: SocketAddr, kind: D, token: Token, registry: &Registry) -> io::Result<Self> {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
        // Lets a restarted server bind its port immediately.
        socket.set_reuse_address(true)?;
        socket.set_nonblocking(true)?;
        socket.bind(&address.into())?;
        socket.listen(BACKLOG)?;
        let mut listener = TcpListener::from_std(StdTcpListener::from(socket));
        registry.register(&mut listener, token, Interest::READABLE)?;
        Ok(Self { listener, kind, ready: false, pause_until: Time::ZERO, failures: 0 })
    }

    /// The purpose of the port.
    pub(super) fn kind(&self) -> D {
        self.kind
    }

    pub(super) fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Whether the kernel can tell who connects to this port.
    pub(super) fn can_check_users(&self) -> bool {
        super::owner::can_check(&self.listener)
    }

    /// Notes that connections are pending.
    pub(super) fn mark_ready(&mut self) {
        self.ready = true;
    }

    /// The time at which to accept again, or `None` if no connections are pending.
    pub(super) fn retry_at(&self) -> Option<Time> {
        self.ready.then_some(self.pause_until)
    }

    /// Leaves the pending connections in the backlog for a moment.
    pub(super) fn pause(&mut self, now: Time) {
        self.pause_until = now + ACCEPT_BACKOFF;
    }

    /// Ends a pause.
    #[cfg(feature = "service")]
    pub(super) fn resume(&mut self) {
        self.pause_until = Time::ZERO;
    }

    /// Accepts the next connection. Returns it with the peer's address.
    pub(super) fn accept(&mut self, now: Time) -> Option<(TcpStream, SocketAddr)> {
        while self.ready && now >= self.pause_until {
            match self.listener.accept() {
                Ok(accepted) => return Some(accepted),
                Err(error) => match error.kind() {
                    ErrorKind::WouldBlock => self.ready = false,
                    ErrorKind::Interrupted | ErrorKind::ConnectionAborted => {}
                    _ => {
                        // Rate-limit the warning, since this can happen ten times per second.
                        if log_throttle::should_log(&mut self.failures) {
                            let (kind, so_far) = (self.kind, self.failures);
                            warn!("reactor: cannot accept door={kind:?} why=\"{error}\" so_far={so_far}");
                        }
                        self.pause(now);
                    }
                },
            }
        }
        None
    }
}
