//! Handles socket events: reading, writing and accepting.

use std::io;
use std::net::SocketAddr;

use log::{trace, warn};
use mio::Token;
use mio::event::Event;
use mio::net::TcpStream;
use ovid_agent::log_throttle;
use ovid_agent::time::Time;

use super::console::Console;
use super::descriptors::Tier;
use super::socket::{Progress, Read, Socket};
use super::{ACCEPTS_PER_TURN, Reactor, owner};
use crate::server::{Caller, ConnId, PortKind, Server};

impl Reactor {
    /// Handles an event on a connection: a dial has completed, or the socket is readable or writable.
    pub(super) fn on_event(&mut self, conn: ConnId, event: &Event, server: &mut Server) {
        let Some(socket) = self.sockets.get_mut(&conn) else { return };
        let mut may_have_buffered = false;
        if socket.is_connecting() {
            let remote = socket.tls_remote();
            let step = socket.finish_connecting(event.is_writable());
            if let (Some(peers), Some(remote)) = (&mut self.anonymous, remote) {
                peers.note(remote, &step, Time::since_start(self.started.elapsed()));
            }
            let step = match step {
                Ok(Progress::Dialled) => self.check_dialled(conn, server).map(|()| Progress::Dialled),
                step => step,
            };
            let Some(socket) = self.sockets.get_mut(&conn) else { return };
            match step {
                Ok(Progress::NotYet) => return,
                Ok(progress) => {
                    may_have_buffered = socket.is_encrypted();
                    if progress == Progress::Dialled {
                        if self.trace.is_some() {
                            server.label(conn, socket.label(true));
                        }
                        server.connected(conn, self.now());
                    } else {
                        server.agreed(conn, self.now());
                    }
                    // Flush the bytes that were queued while connecting, since no further event would trigger
                    // a flush.
                    self.flush(conn, server);
                }
                Err(error) => self.fail(conn, &error, server),
            }
            self.settle(server);
        }
        let Some(socket) = self.sockets.get_mut(&conn) else { return };
        // The last read of a TLS handshake may include the first request. Events are edge-triggered, so no
        // further event would report those bytes. After a handshake, therefore, mark the connection as ready
        // even if this event does not say that it is readable.
        if socket.note(event) || (may_have_buffered && socket.mark_ready()) {
            self.ready.push_back(conn);
        }
        if event.is_writable() {
            self.flush(conn, server);
        }
    }

    /// Reads from a ready connection, up to its budget.
    pub(super) fn read(&mut self, conn: ConnId, server: &mut Server) {
        if self.console.as_ref().is_some_and(|console| console.conn() == conn) {
            return self.serve_console(server);
        }
        for _ in 0..READS_PER_TURN {
            let now = self.now();
            self.report_paced_peer(conn, server);
            let Some(socket) = self.sockets.get_mut(&conn) else { return };
            if !server.may_read(conn, now) {
                self.waiting.push(conn);
                return;
            }
            match socket.read(&mut self.buffer) {
                Read::Bytes { count, more } => {
                    socket.record_response();
                    trace!("reactor: read conn={} bytes={count}", conn.0);
                    server.received(conn, &self.buffer[..count], now);
                    self.settle(server);
                    if !more {
                        return self.mark_read_drained(conn);
                    }
                }
                Read::Nothing => return self.mark_read_drained(conn),
                Read::End => {
                    socket.mark_eof();
                    server.ended(conn, now);
                    return self.settle(server);
                }
                Read::Failed(error) => {
                    self.fail(conn, &error, server);
                    return self.settle(server);
                }
            }
        }
        self.ready.push_back(conn);
    }

    /// Removes a connection that broke or could not be established, and notifies the server.
    pub(super) fn fail(&mut self, conn: ConnId, error: &io::Error, server: &mut Server) {
        let socket = self.sockets.remove(&conn);
        let failed_by_tls = |socket: &Socket| socket.is_encrypted() && error.raw_os_error().is_none();
        if let Some(socket) = socket.filter(failed_by_tls)
            && log_throttle::should_log(&mut self.tls_failures)
        {
            let peer = socket.peer();
            warn!("reactor: encryption failed peer={peer} why=\"{error}\" so_far={}", self.tls_failures);
        }
        if error.kind() == io::ErrorKind::ConnectionRefused {
            server.refused(conn, &error.to_string(), self.now());
        } else {
            server.failed(conn, &error.to_string(), self.now());
        }
    }

    /// Takes a drained connection off the ready list.
    fn mark_read_drained(&mut self, conn: ConnId) {
        if let Some(socket) = self.sockets.get_mut(&conn) {
            socket.mark_drained();
        }
    }

    /// Reads all remaining bytes from a connection that is being closed.
    pub(super) fn drain(&mut self, conn: ConnId, server: &mut Server) {
        let mut drained = 0;
        while let Some(socket) = self.sockets.get_mut(&conn)
            && drained < DRAIN_BYTES_MAX
            && let Read::Bytes { count, .. } = socket.read(&mut self.buffer)
        {
            drained += count;
            server.received(conn, &self.buffer[..count], self.now());
        }
        server.drained(conn, self.now());
    }

    /// Writes as much of the send queue of `conn` as the socket accepts.
    pub(super) fn flush(&mut self, conn: ConnId, server: &mut Server) {
        if let Some(console) = self.console.as_mut().filter(|console| console.conn() == conn) {
            let now = Time::since_start(self.started.elapsed());
            while let Some(written) = server.outgoing(conn).and_then(|queue| console.write(queue)) {
                server.wrote(conn, written, now);
            }
            return;
        }
        if server.is_paced(conn) && self.sockets.get(&conn).is_some_and(|socket| !socket.is_encrypted()) {
            return self.flush_paced(conn, server);
        }
        loop {
            let (Some(socket), Some(queue)) = (self.sockets.get_mut(&conn), server.outgoing(conn)) else {
                return;
            };
            let written = socket.write(queue);
            if written == 0 {
                if !queue.is_empty() {
                    server.write_blocked(conn);
                }
                self.handle_broken(conn, server);
                return;
            }
            trace!("reactor: wrote conn={} bytes={written}", conn.0);
            let now = Time::since_start(self.started.elapsed());
            socket.record_send(now);
            server.wrote(conn, written, now);
        }
    }

    /// After a write error, keeps reading the connection to its end before closing it.
    pub(super) fn handle_broken(&mut self, conn: ConnId, server: &mut Server) {
        let Some(socket) = self.sockets.get_mut(&conn).filter(|socket| socket.is_broken()) else { return };
        // Close the connection now if it has ended or is paused. A paused one would never be read again: a
        // master stays paused until its replies are sent, and a broken connection cannot send them.
        let now = Time::since_start(self.started.elapsed());
        if socket.has_ended() || !server.may_read(conn, now) {
            self.sockets.remove(&conn);
            server.failed(conn, "the peer closed the connection before reading its replies", now);
        } else if socket.mark_ready() {
            self.ready.push_back(conn);
        }
    }

    /// Accepts connections of masters and other servers.
    pub(super) fn accept(&mut self, server: &mut Server) {
        let now = self.now();
        for index in 0..self.listeners.len() {
            for _ in 0..ACCEPTS_PER_TURN {
                let Some((stream, peer)) = self.listeners[index].accept(now) else { break };
                let kind = self.listeners[index].kind();
                let is_session = kind == PortKind::Masters && server.is_box();
                if is_session && !Tier::Status.admits(&stream) {
                    server.lacks_descriptors(peer);
                    continue;
                }
                if !self.guards.admit(kind, &stream, peer) {
                    continue;
                }
                let conn = if is_session && server.has_control_port() {
                    server.accepted_for_control(caller(self.listeners[index].address(), &stream), now)
                } else {
                    server.accepted(kind, now)
                };
                let socket = self
                    .session_for_server_port(&self.listeners[index], server)
                    .and_then(|tls| Socket::accepted(stream, tls, Token(conn.0), self.poll.registry()));
                match socket {
                    Ok(socket) => {
                        if self.trace.is_some() {
                            server.label(conn, socket.label(false));
                        }
                        self.sockets.insert(conn, socket);
                    }
                    Err(error) => server.failed(conn, &error.to_string(), now),
                }
                self.settle(server);
            }
        }
    }

    /// Reads commands from standard input, and writes replies to standard output.
    pub(super) fn serve_console(&mut self, server: &mut Server) {
        let Some(conn) = self.console.as_ref().map(Console::conn) else { return };
        loop {
            let now = self.now();
            let Some(console) = &mut self.console else { return };
            if !server.may_read(conn, now) {
                // The console is checked again after every iteration of the event loop, like any other paused
                // master.
                if !self.waiting.contains(&conn) {
                    self.waiting.push(conn);
                }
                break;
            }
            let Some(bytes) = console.read() else { break };
            server.received(conn, &bytes, now);
            self.settle(server);
        }
        self.flush(conn, server);
    }
}

/// Who has connected to the control port that listens at `port`.
fn caller(port: io::Result<SocketAddr>, stream: &TcpStream) -> Caller {
    if !owner::is_loopback(port) {
        return Caller::Stranger("the control port is outside loopback".to_owned());
    }
    owner::check(stream).map_or_else(|why| Caller::Stranger(why.to_string()), |()| Caller::Owner)
}

/// The maximum number of reads from one connection in one iteration of the event loop.
const READS_PER_TURN: usize = 4;
/// The maximum number of bytes read from a connection that is being closed. The socket's buffers cannot hold
/// more than this.
const DRAIN_BYTES_MAX: usize = 64 * 1024 * 1024;
