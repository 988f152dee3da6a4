//! One TCP connection of the reactor (the event loop), and its readiness state.
//!
//! Events are edge-triggered, so each socket remembers whether it is readable, whether it is writable, and
//! whether the peer has closed.
//!
//! A TLS connection counts as open only after the handshake, and its bytes pass through a [`Session`].

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr};
use std::time::Duration;

use mio::event::Event;
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use ovid_agent::time::Time;
use socket2::{SockRef, TcpKeepalive};

use super::anonymous::Remote;
use super::pacing::Pacer;
use super::tls::Session;
use crate::server::OutQueue;

/// The result of one read.
#[derive(Debug)]
pub(super) enum Read {
    /// `count` bytes were read.
    Bytes {
        count: usize,
        /// Whether the connection may have more to read.
        more: bool,
    },
    /// The read would block.
    Nothing,
    /// The peer has closed its sending half.
    End,
    /// The connection is broken.
    Failed(io::Error),
}

/// The result of trying to open a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// The connection is not open yet.
    NotYet,
    /// An outgoing connection is now open.
    Dialled,
    /// An incoming connection is now open.
    Accepted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Connecting,
    /// Connected, but the TLS handshake is not finished.
    Handshaking {
        /// Whether the connection is outgoing.
        dialled: bool,
    },
    Open,
    /// The peer has closed its sending half. This side may still write.
    Ended,
}

/// One connection.
#[derive(Debug)]
pub(super) struct Socket {
    stream: TcpStream,
    peer: SocketAddr,
    phase: Phase,
    tls: Option<Box<Session>>,
    /// Whether the connection is in the ready list, the reactor's list of connections to read from.
    ready: bool,
    /// Whether the peer has closed. If so, reading must continue after a short read to reach the end of the
    /// stream.
    read_closed: bool,
    /// Whether the socket was writable when last observed.
    writable: bool,
    broken: Option<io::Error>,
    /// The time of the first write since the peer last sent anything.
    unanswered_since: Option<Time>,
    pub(super) pacer: Pacer,
}

impl Socket {
    /// Starts to connect to `address`, with TLS if there is a session.
    pub(super) fn dial(
        address: SocketAddr,
        tls: Option<Session>,
        token: Token,
        registry: &Registry,
    ) -> io::Result<Self> {
        Self::register(TcpStream::connect(address)?, address, Phase::Connecting, tls, token, registry)
    }

    /// Takes over an accepted stream.
    pub(super) fn accepted(
        stream: TcpStream,
        tls: Option<Session>,
        token: Token,
        registry: &Registry,
    ) -> io::Result<Self> {
        let peer = stream.peer_addr()?;
        configure(&stream, peer)?;
        let phase = if tls.is_some() { Phase::Handshaking { dialled: false } } else { Phase::Open };
        Self::register(stream, peer, phase, tls, token, registry)
    }

    fn register(
        mut stream: TcpStream,
        peer: SocketAddr,
        phase: Phase,
        tls: Option<Session>,
        token: Token,
        registry: &Registry,
    ) -> io::Result<Self> {
        // Register both interests up front. With edge triggering, a writable socket causes no spurious
        // wake-ups. Registering for writes only when the buffer is full would cost a system call each time.
        registry.register(&mut stream, token, Interest::READABLE | Interest::WRITABLE)?;
        let writable = phase != Phase::Connecting;
        Ok(Self {
            peer,
            stream,
            phase,
            tls: tls.map(Box::new),
            ready: false,
            read_closed: false,
            writable,
            broken: None,
            unanswered_since: None,
            pacer: Pacer::default(),
        })
    }

    /// The local and peer addresses.
    pub(super) fn ends(&self) -> Option<(SocketAddr, SocketAddr)> {
        Some((self.stream.local_addr().ok()?, self.peer))
    }

    pub(super) fn stream(&self) -> &TcpStream {
        &self.stream
    }

    /// The time of the first write since the peer last sent anything.
    pub(super) fn unanswered_since(&self) -> Option<Time> {
        self.unanswered_since
    }

    /// Records a write.
    pub(super) fn record_send(&mut self, now: Time) {
        self.unanswered_since.get_or_insert(now);
    }

    /// Notes that the peer has sent data or acknowledged everything.
    pub(super) fn record_response(&mut self) {
        self.unanswered_since = None;
    }

    /// The connection's name in traces, which is the same at both ends:
    /// `<dialling address>><dialled address>`.
    pub(super) fn label(&self, dialled: bool) -> String {
        let name = |address: io::Result<SocketAddr>| address.map_or_else(|_| "?".into(), |at| at.to_string());
        let (own, other) = (name(self.stream.local_addr()), name(self.stream.peer_addr()));
        if dialled { format!("{own}>{other}") } else { format!("{other}>{own}") }
    }

    pub(super) fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }

    /// The peer's address. It is cached because the kernel forgets it when the connection breaks.
    pub(super) fn peer(&self) -> SocketAddr {
        self.peer
    }

    /// Whether the TCP or TLS handshake is still in progress.
    pub(super) fn is_connecting(&self) -> bool {
        matches!(self.phase, Phase::Connecting | Phase::Handshaking { .. })
    }

    /// The other end, while an encrypted connection is being opened.
    pub(super) fn tls_remote(&self) -> Option<Remote> {
        let is_dialled = self.phase != Phase::Handshaking { dialled: false };
        self.is_encrypted().then_some(Remote { address: self.peer, is_dialled })
    }

    /// Advances the TCP and TLS handshakes. `has_room` says whether the socket is writable.
    pub(super) fn finish_connecting(&mut self, has_room: bool) -> io::Result<Progress> {
        // An earlier TLS handshake step may have filled the send buffer and cleared `writable`.
        self.writable |= has_room && self.phase != Phase::Connecting;
        if self.phase == Phase::Connecting {
            if let Some(error) = self.stream.take_error()? {
                return Err(error);
            }
            match self.stream.peer_addr() {
                Ok(peer) => configure(&self.stream, peer)?,
                Err(error) if error.kind() == ErrorKind::NotConnected => return Ok(Progress::NotYet),
                Err(error) => return Err(error),
            }
            self.writable = true;
            self.phase = Phase::Handshaking { dialled: true };
        }
        if self.tls.is_some() && !self.continue_handshake()? {
            return Ok(Progress::NotYet);
        }
        let before = std::mem::replace(&mut self.phase, Phase::Open);
        let dialled = before == Phase::Handshaking { dialled: true };
        Ok(if dialled { Progress::Dialled } else { Progress::Accepted })
    }

    /// Continues the TLS handshake with the bytes that have arrived. Returns `true` once it is complete.
    fn continue_handshake(&mut self) -> io::Result<bool> {
        let mut buffer = [0; HANDSHAKE_READ_BYTES];
        loop {
            self.push();
            if let Some(error) = self.broken.take() {
                return Err(error);
            }
            let Some(session) = self.tls.as_mut().filter(|session| session.is_handshaking()) else {
                return Ok(true);
            };
            let dialled = self.phase == Phase::Handshaking { dialled: true };
            match self.stream.read(&mut buffer) {
                Ok(0) => return Err(handshake_ended(dialled)),
                Ok(count) => {
                    if let Err(error) = session.feed(&buffer[..count]) {
                        // Try to send the TLS alert to the peer.
                        self.push();
                        return Err(error);
                    }
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::ConnectionReset => {
                    return Err(handshake_ended(dialled));
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Records a readiness event. Returns `true` if the caller must add the connection to the ready list.
    pub(super) fn note(&mut self, event: &Event) -> bool {
        self.read_closed |= event.is_read_closed() || event.is_error();
        self.writable |= event.is_writable();
        (event.is_readable() || self.read_closed) && self.mark_ready()
    }

    /// Marks the connection as readable. Returns `true` if the caller must add it to the ready list.
    pub(super) fn mark_ready(&mut self) -> bool {
        self.phase == Phase::Open && !std::mem::replace(&mut self.ready, true)
    }

    /// Notes that the socket has no more bytes to read.
    pub(super) fn mark_drained(&mut self) {
        self.ready = false;
    }

    /// Records the end of the peer's stream.
    pub(super) fn mark_eof(&mut self) {
        self.ready = false;
        self.phase = Phase::Ended;
    }

    /// Reads once.
    pub(super) fn read(&mut self, buffer: &mut [u8]) -> Read {
        loop {
            if let Some(session) = &mut self.tls {
                let count = session.take(buffer);
                if count > 0 {
                    return Read::Bytes { count, more: true };
                }
                if session.has_ended() {
                    return Read::End;
                }
            }
            match self.stream.read(buffer) {
                // If a failed write consumed the socket's error, the read looks like a clean close. Report
                // the error instead.
                Ok(0) => return self.broken.take().map_or(Read::End, Read::Failed),
                Ok(count) if self.tls.is_some() => {
                    if let Err(error) = self.decrypt(&buffer[..count]) {
                        return Read::Failed(error);
                    }
                }
                // A short read has drained the socket. Any later bytes trigger a new event.
                Ok(count) => return Read::Bytes { count, more: count == buffer.len() || self.read_closed },
                Err(error) => match error.kind() {
                    ErrorKind::Interrupted => {}
                    ErrorKind::WouldBlock => {
                        return self.broken.take().map_or(Read::Nothing, Read::Failed);
                    }
                    _ => return Read::Failed(error),
                },
            }
        }
    }

    /// Decrypts received bytes, and sends any TLS records that result, such as an alert.
    fn decrypt(&mut self, bytes: &[u8]) -> io::Result<()> {
        let fed = self.tls.as_mut().map_or(Ok(()), |session| session.feed(bytes));
        self.push();
        fed
    }

    /// Sends as many pending encrypted bytes as the socket accepts.
    fn push(&mut self) {
        let Some(session) = self.tls.as_mut().filter(|_| self.writable) else { return };
        match session.push(&mut self.stream) {
            Ok(()) => {
                if session.is_finished() {
                    let _ = self.stream.shutdown(Shutdown::Write);
                    self.writable = false;
                }
            }
            Err(error) => {
                self.writable = false;
                if error.kind() != ErrorKind::WouldBlock {
                    self.broken = Some(error);
                }
            }
        }
    }

    /// Like [`Socket::write`], but with TLS. Encrypted bytes that cannot be sent immediately are buffered in
    /// the session (less than 100 KiB).
    fn write_encrypted(&mut self, queue: &OutQueue) -> usize {
        self.push();
        let open = self.writable && !self.is_connecting();
        let Some(session) = self.tls.as_mut().filter(|session| open && !session.wants_write()) else {
            return 0;
        };
        let count = session.encrypt(queue);
        self.push();
        count
    }

    /// Writes once from the front of `queue`. Returns the number of bytes written, which is 0 if the queue is
    /// empty or the socket accepts none.
    pub(super) fn write(&mut self, queue: &OutQueue) -> usize {
        if self.tls.is_some() {
            return self.write_encrypted(queue);
        }
        if queue.is_empty() {
            return 0;
        }
        self.write_with(|stream| match queue.only_part() {
            Some(part) => stream.write(part),
            None => stream.write_vectored(&queue.slices()),
        })
    }

    /// Like [`Socket::write`], but on Linux later bytes do not share a segment with `record`. Not for TLS.
    pub(super) fn write_record(&mut self, record: &[u8]) -> usize {
        #[cfg(target_os = "linux")]
        let write = |stream: &mut TcpStream| {
            use rustix::net::{SendFlags, send};
            send(&*stream, record, SendFlags::EOR | SendFlags::NOSIGNAL).map_err(io::Error::from)
        };
        #[cfg(not(target_os = "linux"))]
        let write = |stream: &mut TcpStream| stream.write(record);
        self.write_with(write)
    }

    fn write_with(&mut self, write: impl Fn(&mut TcpStream) -> io::Result<usize>) -> usize {
        while self.writable {
            match write(&mut self.stream) {
                Ok(count) => return count,
                Err(error) => match error.kind() {
                    ErrorKind::Interrupted => {}
                    ErrorKind::WouldBlock => self.writable = false,
                    _ => {
                        self.writable = false;
                        self.broken = Some(error);
                    }
                },
            }
        }
        0
    }

    /// Shuts down the sending half. Errors are ignored: the next read reports them.
    pub(super) fn finish(&mut self) {
        if let Some(session) = &mut self.tls {
            session.finish();
            return self.push();
        }
        let _ = self.stream.shutdown(Shutdown::Write);
        self.writable = false;
    }

    /// Whether the peer has closed its sending half.
    pub(super) fn has_ended(&self) -> bool {
        self.phase == Phase::Ended
    }

    /// Whether a write has failed permanently.
    pub(super) fn is_broken(&self) -> bool {
        self.broken.is_some()
    }
}

/// The idle time before the first TCP keepalive probe, and the interval between further probes. The kernel
/// closes the connection after its default number of unanswered probes (nine on Linux).
const KEEPALIVE_AFTER: Duration = Duration::from_secs(30);
const KEEPALIVE_EVERY: Duration = Duration::from_secs(10);
/// The size of the read buffer during the TLS handshake.
const HANDSHAKE_READ_BYTES: usize = 4096;

/// Enables TCP keepalive, so that the kernel detects a peer that disappeared without closing, for example
/// after a power loss or when a router drops its connection state. An idle connection would otherwise stay
/// open forever. Probes are sent only while no data is in flight. The module `dead_peers` handles connections
/// with data in flight.
pub(super) fn enable_keepalive(stream: &TcpStream) -> io::Result<()> {
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_AFTER).with_interval(KEEPALIVE_EVERY);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

/// The error for a peer that closes the connection during the TLS handshake.
fn handshake_ended(dialled: bool) -> io::Error {
    let guess = if dialled { "does it use TLS?" } else { "does it trust this certificate?" };
    let why = format!("the peer closed the connection during the TLS handshake; {guess}");
    io::Error::new(ErrorKind::UnexpectedEof, why)
}

/// Sets the options of an established connection. The frequent dials to an absent server do without them.
fn configure(stream: &TcpStream, peer: SocketAddr) -> io::Result<()> {
    // This can result from dialling a local port on which nothing listens.
    if stream.local_addr()? == peer {
        return Err(io::Error::new(ErrorKind::ConnectionRefused, "connected to itself"));
    }
    stream.set_nodelay(true)?;
    enable_keepalive(stream)
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};

    use super::*;

    #[test]
    fn keepalive_is_enabled_for_accepted_and_dialled_connections() {
        let poll = mio::Poll::new().expect("a poll");
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("some port is free");
        let client = std::net::TcpStream::connect(listener.local_addr().expect("bound")).expect("connected");
        let (stream, _) = listener.accept().expect("accepted");
        stream.set_nonblocking(true).expect("a socket");
        let stream = TcpStream::from_std(stream);
        let accepted = Socket::accepted(stream, None, Token(1), poll.registry()).expect("a socket");
        let address = listener.local_addr().expect("bound");
        let mut dialled = Socket::dial(address, None, Token(2), poll.registry()).expect("a socket");
        let _other_end = listener.accept().expect("accepted");
        dialled.finish_connecting(true).expect("connected");
        for socket in [accepted, dialled] {
            assert!(SockRef::from(&socket.stream).keepalive().expect("a socket"));
        }
        drop(client);
    }
}
