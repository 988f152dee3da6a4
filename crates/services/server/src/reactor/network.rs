//! The agents' ports and connections, and the choice of TLS for each connection.

use std::io;
use std::net::SocketAddr;

use log::warn;
use mio::{Registry, Token};
use ovid_agent::{Carries, log_throttle};

use super::descriptors::Tier;
use super::listener::Listener;
use super::ports::DATAGRAMS_PER_TURN;
use super::socket::Socket;
use super::tls::Session;
use super::{ACCEPTS_PER_TURN, Credentials, PORT_TIME_PER_TURN, Reactor};
use crate::server::{ConnId, ListenerId, PortKind, Server};

impl Reactor {
    /// Accepts connections and receives datagrams at the ports of agents.
    pub(super) fn serve_ports(&mut self, server: &mut Server) {
        for listener in self.ports.ready_listeners() {
            for _ in 0..ACCEPTS_PER_TURN {
                let now = self.now();
                let Some((stream, peer)) = self.ports.accept(listener, now) else { break };
                if server.is_box() && !Tier::Streams.admits(&stream) {
                    server.lacks_descriptors(peer);
                } else if self.guards.admit_client(server.guard_of(listener), &stream)
                    && let Some(conn) = server.accepted_for_agent(listener, peer, now)
                {
                    let tls =
                        self.ports.is_encrypted(listener).then(|| self.session_for_port(listener, server));
                    self.add_socket(conn, tls, server, |session, token, registry| {
                        Socket::accepted(stream, session, token, registry)
                    });
                }
                self.settle(server);
            }
        }
        for listener in self.ports.ready_datagram_ports() {
            let until = self.now() + PORT_TIME_PER_TURN;
            for _ in 0..DATAGRAMS_PER_TURN {
                let Some((count, from)) = self.ports.receive(listener, &mut self.buffer) else { break };
                server.datagram(listener, from, &self.buffer[..count], self.now());
                self.settle(server);
                if self.now() >= until {
                    break;
                }
            }
        }
    }

    /// Flushes the agents' connections once per iteration of the event loop, so that their data is batched.
    /// Data that the server queues during the flush waits for the next iteration.
    pub(super) fn flush_outside(&mut self, server: &mut Server) {
        for _ in 0..server.touched_outside() {
            if let Some(conn) = server.next_touched_outside() {
                self.flush(conn, server);
            }
        }
        self.settle(server);
    }

    /// Closes a port of an agent.
    pub(super) fn shut(&mut self, listener: ListenerId) {
        self.ports.shut(listener);
        self.threads.shut_http(listener);
    }

    /// Opens a port for an agent.
    pub(super) fn listen(
        &mut self,
        listener: ListenerId,
        at: SocketAddr,
        carries: Carries,
        server: &mut Server,
    ) {
        let has_tls = self.credentials.is_some() || server.is_anonymous_port(listener);
        let encrypted = carries.stream().is_some_and(|stream| stream.tls);
        let opened = if encrypted && !has_tls {
            Err(io::Error::other(NO_CREDENTIALS))
        } else {
            check_plaintext(at, encrypted, server)
                .and_then(|()| self.ports.open(listener, at, carries, self.poll.registry()))
        };
        match opened {
            Ok(at) => server.listening(listener, at, self.now()),
            Err(error) => server.not_listening(listener, &error.to_string(), self.now()),
        }
    }

    /// Starts to connect to an address.
    pub(super) fn connect(
        &mut self,
        conn: ConnId,
        address: SocketAddr,
        encrypted: bool,
        server: &mut Server,
    ) {
        if let Err(error) = check_plaintext(address, encrypted, server) {
            if log_throttle::should_log(&mut self.tls_failures) {
                warn!("reactor: cannot connect why=\"{error}\" so_far={}", self.tls_failures);
            }
            return server.failed(conn, &error.to_string(), self.now());
        }
        let tls = encrypted.then(|| self.session_for_dial(conn, address, server));
        self.add_socket(conn, tls, server, |session, token, registry| {
            Socket::dial(address, session, token, registry)
        });
    }

    /// Registers the socket that `open` creates. If that fails, reports the error to the server.
    fn add_socket(
        &mut self,
        conn: ConnId,
        tls: Option<io::Result<Session>>,
        server: &mut Server,
        open: impl FnOnce(Option<Session>, Token, &Registry) -> io::Result<Socket>,
    ) {
        let socket = tls.transpose().and_then(|tls| open(tls, Token(conn.0), self.poll.registry()));
        match socket {
            Ok(socket) => {
                self.sockets.insert(conn, socket);
            }
            Err(error) => server.failed(conn, &error.to_string(), self.now()),
        }
    }

    /// Creates the TLS session for an outgoing connection.
    fn session_for_dial(
        &mut self,
        conn: ConnId,
        address: SocketAddr,
        server: &mut Server,
    ) -> io::Result<Session> {
        #[cfg(feature = "service")]
        if let Some((host, authority)) = server.nats_server_of(conn) {
            return Session::dial_nats(host, address.ip(), authority.as_deref(), self.credentials.as_ref());
        }
        if server.is_anonymous_dial(conn) {
            return self.anonymous_tls()?.dial(address.ip());
        }
        self.credentials.as_ref().ok_or_else(|| io::Error::other(NO_CREDENTIALS))?.dial(address.ip())
    }

    /// Creates the TLS session for an incoming connection from another server or from a master, if that port
    /// is encrypted.
    pub(super) fn session_for_server_port(
        &self,
        port: &Listener<PortKind>,
        server: &Server,
    ) -> io::Result<Option<Session>> {
        let credentials = self.credentials.as_ref();
        if port.kind() == PortKind::Links {
            return credentials.filter(|own| own.for_links()).map(Credentials::accept_link).transpose();
        }
        if check_plaintext(port.address()?, false, server).is_ok() {
            return Ok(None);
        }
        credentials.ok_or_else(|| io::Error::other(NO_CREDENTIALS))?.accept().map(Some)
    }

    /// Creates the TLS session for a connection to an agent's encrypted port. If links are encrypted, the
    /// members of an overlay need a certificate too, unless they are anonymous.
    fn session_for_port(&mut self, listener: ListenerId, server: &Server) -> io::Result<Session> {
        let is_anonymous = server.is_anonymous_port(listener);
        match &self.credentials {
            Some(own) if own.for_links() && self.ports.is_shared(listener) && !is_anonymous => {
                own.accept_link()
            }
            Some(own) => own.accept(),
            None if is_anonymous => self.anonymous_tls()?.accept(),
            None => Err(io::Error::other(NO_CREDENTIALS)),
        }
    }
}

/// Fails if a port at `at`, or a connection to it, would carry plaintext that the server's settings forbid.
pub(super) fn check_plaintext(at: SocketAddr, encrypted: bool, server: &Server) -> io::Result<()> {
    if encrypted || at.ip().to_canonical().is_loopback() || !server.refuses_plaintext() {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "{at} is outside loopback, and is not encrypted: use TLS, or on a trusted network start the box with \
         the setting \"plain\": true, or a chat server with --plain"
    )))
}

/// The error if TLS is requested but the server has no certificate.
pub(super) const NO_CREDENTIALS: &str = "this box has no certificate: add \"tls\" to its settings";
