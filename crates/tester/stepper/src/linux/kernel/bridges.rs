//! Bridges from a host's Unix sockets to those in [`Program::machine_sockets`](crate::Program).
//!
//! The program talks to an emulated socket as usual. The stepper holds its other end, and copies between that
//! and a real socket. A process of the machine answers in real time, so while a connection is open, the
//! host's idle time takes as long in real time. Otherwise its timeouts would expire at once. Datagrams only
//! leave the host.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::Shutdown;
use std::os::fd::AsRawFd as _;
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::path::Path;

use libc::{POLLHUP, POLLIN, POLLOUT, SOCK_DGRAM, SOCK_STREAM, pollfd};

use super::Kernel;
use crate::channels::envelopes::Envelope;
use crate::channels::sockets::Identity;
use crate::channels::{Channels, Id, Name};
use crate::errno::Errno;
use crate::sys;

#[derive(Default)]
pub(crate) struct Bridges {
    connections: Vec<Connection>,
    /// Each emulated proxy of one of the machine's sockets, with a real one that is connected to that.
    datagram_sockets: Vec<(Id, UnixDatagram)>,
}

struct Connection {
    end: Id,
    real: UnixStream,
    /// What the machine has sent, and the program has no room for yet.
    input: Vec<u8>,
    is_input_over: bool,
    is_output_over: bool,
}

impl Bridges {
    pub(crate) fn has_connections(&self) -> bool {
        !self.connections.is_empty()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.connections.is_empty() && self.datagram_sockets.is_empty()
    }

    /// When the stepper must look for input again.
    pub(crate) fn next_deadline(&self, now_ns: u64) -> Option<u64> {
        (!self.connections.is_empty()).then_some(now_ns + POLL_NS)
    }

    /// Connects the stream socket `id` to the machine's socket at `path`.
    pub(crate) fn connect(
        &mut self,
        table: &mut Channels,
        id: Id,
        path: &Path,
        identity: &Identity,
    ) -> Result<(), Errno> {
        let real = UnixStream::connect(path)?;
        real.set_nonblocking(true)?;
        let name = proxy_name(u64::MAX, SOCK_STREAM, path);
        let listener = bind_proxy(table, SOCK_STREAM, &name, path)?;
        let connected = table
            .listen(listener, 1, identity.clone())
            .and_then(|()| table.connect(id, &name, identity.clone()));
        if connected.is_ok() {
            let end = table.accept(listener);
            hold(table, end);
            let input = Vec::new();
            self.connections.push(Connection {
                end,
                real,
                input,
                is_input_over: false,
                is_output_over: false,
            });
        }
        table.release(listener);
        connected
    }

    /// The name under which the datagrams of `program` reach the machine's socket at `path`.
    pub(crate) fn bridge_datagrams(
        &mut self,
        table: &mut Channels,
        program: u64,
        path: &Path,
    ) -> Result<Name, Errno> {
        let name = proxy_name(program, SOCK_DGRAM, path);
        if !self.datagram_sockets.iter().any(|(id, _)| *table.socket(*id).address == *address(path)) {
            let real = UnixDatagram::unbound()?;
            real.connect(path)?;
            real.set_write_timeout(Some(std::time::Duration::from_millis(FLUSH_MS)))?;
            self.datagram_sockets.push((bind_proxy(table, SOCK_DGRAM, &name, path)?, real));
        }
        Ok(name)
    }

    /// Copies what can be copied without waiting. Returns whether anything has changed.
    fn copy(&mut self, table: &mut Channels) -> bool {
        let mut has_changed = false;
        for (id, real) in &self.datagram_sockets {
            while let Ok(bytes) = table.read_bytes(*id, DATAGRAM_BYTES_MAX) {
                has_changed = true;
                if let Err(error) = real.send(&bytes) {
                    log::debug!("stepper: a datagram to the machine is lost: {error}");
                }
            }
        }
        self.connections.retain_mut(|connection| {
            has_changed |= connection.copy_output(table) | connection.copy_input(table);
            let is_over = connection.is_output_over && table.events(connection.end) & POLLHUP != 0;
            if is_over {
                table.release(connection.end);
            }
            !is_over
        });
        has_changed
    }

    /// Waits in real time until a connection can make progress. Returns whether one can.
    pub(crate) fn wait(&self, table: &Channels, limit_ns: u64, events: i16) -> bool {
        let entries = self.connections.iter().map(|it| it.poll_entry(table, events));
        let mut entries: Vec<_> = entries.filter(|entry| entry.events != 0).collect();
        // Input that is not wanted yet must not shorten the wait, and a flush has nothing to wait for.
        (events & POLLIN != 0 || !entries.is_empty()) && sys::poll_for(&mut entries, limit_ns)
    }

    /// Sends what the program has written before its end, and closes all bridges.
    pub(crate) fn close(&mut self, table: &mut Channels) {
        while self.copy(table) || self.wait(table, FLUSH_MS * 1_000_000, POLLOUT) {}
        let ends =
            self.connections.drain(..).map(|it| it.end).chain(self.datagram_sockets.drain(..).map(|it| it.0));
        ends.for_each(|id| table.release(id));
    }
}

impl Connection {
    fn copy_output(&mut self, table: &mut Channels) -> bool {
        if self.is_output_over {
            return false;
        }
        let written = match table.peek_bytes(self.end, CHUNK_BYTES) {
            Err(Errno::AGAIN) => return false,
            Ok(bytes) if !bytes.is_empty() => self.real.write(&bytes),
            _ => Ok(0),
        };
        match written {
            Ok(count @ 1..) => drop(table.read_bytes(self.end, count)),
            Err(error) if would_block(&error) => return false,
            _ => {
                self.is_output_over = true;
                drop(self.real.shutdown(Shutdown::Write));
                table.shut_down(self.end, true, false);
            }
        }
        true
    }

    fn copy_input(&mut self, table: &mut Channels) -> bool {
        if self.is_input_over {
            return false;
        } else if self.input.is_empty() {
            let mut bytes = vec![0; CHUNK_BYTES];
            match self.real.read(&mut bytes) {
                Err(error) if would_block(&error) => return false,
                result => self.input.extend(&bytes[..result.unwrap_or(0)]),
            }
        }
        match table.write(self.end, &self.input, Envelope::default()) {
            Ok(count @ 1..) => drop(self.input.drain(..count)),
            Err(Errno::AGAIN) => return false,
            _ => {
                self.is_input_over = true;
                table.shut_down(self.end, false, true);
            }
        }
        true
    }

    fn poll_entry(&self, table: &Channels, events: i16) -> pollfd {
        let wants_input = !self.is_input_over && self.input.is_empty();
        let has_output = !self.is_output_over && table.unread_bytes(self.end).is_ok_and(|count| count > 0);
        let wanted = if wants_input { POLLIN } else { 0 } | if has_output { POLLOUT } else { 0 };
        pollfd { fd: self.real.as_raw_fd(), events: wanted & events, revents: 0 }
    }
}

impl Kernel {
    /// Returns whether a wait on a socket may have ended.
    pub(crate) fn copy_bridges(&mut self) -> bool {
        let has_changed = !self.bridges.is_empty() && self.bridges.copy(&mut self.net.channels());
        if has_changed {
            self.net.note_news();
        }
        has_changed
    }
}

/// No program can bind this name, because its own abstract names begin with a zero.
fn proxy_name(program: u64, kind: libc::c_int, path: &Path) -> Name {
    Name::Abstract { program, kind, bytes: address(path) }
}

fn address(path: &Path) -> Vec<u8> {
    [path.as_os_str().as_encoded_bytes(), b"\0"].concat()
}

fn bind_proxy(table: &mut Channels, kind: libc::c_int, name: &Name, path: &Path) -> Result<Id, Errno> {
    let id = table.create_socket(kind);
    hold(table, id);
    table.bind(id, name.clone(), &address(path)).inspect_err(|_| table.release(id)).map(|()| id)
}

/// Keeps a socket open, for no program that could be woken.
fn hold(table: &mut Channels, id: Id) {
    table.hold(id, u64::MAX);
    table.remove_program(u64::MAX);
}

fn would_block(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
}

const POLL_NS: u64 = 1_000_000;
/// How long a process of the machine may take to make room for the last bytes, or for a datagram.
const FLUSH_MS: u64 = 1000;
const CHUNK_BYTES: usize = 64 << 10;
const DATAGRAM_BYTES_MAX: usize = 512 << 10;
