//! Simulated datagrams between agents and clients. Each one may be lost, duplicated or reordered
//! independently.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::Carries;
use ovid_agent::rng::Probability;
use ovid_agent::sorted::SortedMap;
use ovid_server::server::{ConnId, ListenerId};
use ovid_sim::Delay;

use super::ServerWorld;
use super::event::Event;
use super::ports::{Accepts, Owner, Port};

/// The settings of the simulated datagrams.
#[derive(Clone, Copy, Debug)]
pub struct Datagrams {
    /// The distribution from which each datagram's delay is drawn. A variable delay causes reordering.
    pub delay: Delay,
    /// The probability that a datagram is lost.
    pub loss: Probability,
    /// The probability that a datagram arrives twice.
    pub duplicate: Probability,
}

impl Default for Datagrams {
    /// No loss or duplication, and delays of up to 0.4 ms.
    fn default() -> Self {
        let (shortest, longest) = (Duration::from_micros(20), Duration::from_micros(400));
        let delay = Delay::Uniform { shortest, longest };
        Self { delay, loss: Probability::NEVER, duplicate: Probability::NEVER }
    }
}

/// Identifies the datagram port of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientSocket(u64);

/// The state of all datagrams.
#[derive(Debug, Default)]
pub(super) struct DatagramNetwork {
    settings: Datagrams,
    in_flight: SortedMap<u64, Flight>,
    sent: u64,
    /// The receive buffers of clients.
    inboxes: SortedMap<ClientSocket, Inbox>,
    sockets_used: u64,
}

/// One copy of a datagram in flight to one port.
#[derive(Debug)]
struct Flight {
    sender: u16,
    from: SocketAddr,
    to: Port,
    bytes: Bytes,
}

/// A socket's receive buffer.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    waiting: VecDeque<(SocketAddr, Bytes)>,
    bytes: usize,
}

impl Inbox {
    /// Adds a datagram, or drops it if the buffer is full.
    fn push(&mut self, from: SocketAddr, bytes: Bytes) {
        let held_bytes = self.bytes + bytes.len() + DATAGRAM_OVERHEAD_BYTES;
        if held_bytes <= INBOX_BYTES_MAX {
            self.bytes = held_bytes;
            self.waiting.push_back((from, bytes));
        }
    }
}

/// Methods that simulated clients use.
impl ServerWorld {
    /// Changes the settings for datagrams sent from now on.
    pub fn set_datagrams(&mut self, settings: Datagrams) {
        self.datagrams.settings = settings;
    }

    /// Opens a datagram port for a client on `machine`, or returns the reason why it cannot be opened. Port 0
    /// selects a free port. `carries` must be [`Carries::Datagrams`] or [`Carries::Multicast`].
    pub fn open_socket(
        &mut self,
        machine: u16,
        at: SocketAddr,
        carries: Carries,
    ) -> Result<ClientSocket, String> {
        if carries.stream().is_some() {
            return Err("`open_socket` opens only datagram ports; use `dial` for a connection".to_owned());
        }
        let socket = ClientSocket(self.datagrams.sockets_used + 1);
        self.ports.open(machine, at, Accepts::of(carries), Owner::Client(socket))?;
        self.datagrams.sockets_used += 1;
        self.datagrams.inboxes.insert(socket, Inbox::default());
        Ok(socket)
    }

    /// The address of a client's port; `None` if it is closed.
    pub fn socket_address(&self, socket: ClientSocket) -> Option<SocketAddr> {
        self.ports.port(Owner::Client(socket)).map(|port| port.at)
    }

    /// Sends a datagram from a client's port.
    pub fn send_datagram(&mut self, socket: ClientSocket, to: SocketAddr, bytes: &[u8]) {
        self.send_from(Owner::Client(socket), to, &Bytes::copy_from_slice(bytes));
    }

    /// Takes the datagrams that a client's port has received, each with its sender.
    pub fn take_datagrams(&mut self, socket: ClientSocket) -> Vec<(SocketAddr, Bytes)> {
        self.datagrams.inboxes.get_mut(&socket).map_or_default(std::mem::take).waiting.into()
    }

    /// Closes a client's port.
    pub fn close_socket(&mut self, socket: ClientSocket) {
        self.ports.close(Owner::Client(socket));
        self.datagrams.inboxes.remove(&socket);
    }
}

impl ServerWorld {
    /// Sends a datagram from the port of `owner`.
    pub(super) fn send_from(&mut self, owner: Owner, to: SocketAddr, bytes: &Bytes) {
        let Some(port) = self.ports.port(owner).copied() else { return };
        let Accepts::Datagrams { ttl, .. } = port.accepts else { return };
        if bytes.len() > DATAGRAM_BYTES_MAX {
            return;
        }
        let from = SocketAddr::new(self.ports.source_ip(port.machine, to.ip()), port.at.port());
        let Datagrams { delay, loss, duplicate } = self.datagrams.settings;
        for receiver in self.ports.receivers(port.machine, to, ttl) {
            let rng = &mut self.network.rng;
            let copies = if rng.chance(duplicate) { 2 } else { 1 };
            for _ in 0..copies {
                let (lost, at) = (rng.chance(loss), self.now + delay.draw(rng));
                if lost {
                    continue;
                }
                self.datagrams.sent += 1;
                let datagram = self.datagrams.sent;
                let flight = Flight { sender: port.machine, from, to: receiver, bytes: bytes.clone() };
                self.datagrams.in_flight.insert(datagram, flight);
                self.network.schedule.push(at, Event::Datagram { datagram });
            }
        }
    }

    /// Delivers a datagram, unless a partition blocks it or its port is closed.
    pub(super) fn datagram_due(&mut self, datagram: u64) {
        let Some(Flight { sender, from, to, bytes }) = self.datagrams.in_flight.remove(&datagram) else {
            return;
        };
        if self.network.is_partitioned(sender, to.machine) || self.ports.port(to.owner).is_none() {
            return;
        }
        match to.owner {
            Owner::Client(socket) => {
                if let Some(inbox) = self.datagrams.inboxes.get_mut(&socket) {
                    inbox.push(from, bytes);
                }
            }
            Owner::Agent { server, listener, .. } => {
                let host = self.host_mut(server);
                if host.frozen {
                    host.datagrams.entry(listener).or_default().push(from, bytes);
                } else {
                    self.deliver_datagram(server, listener, from, &bytes);
                    self.finish_turn(server);
                }
            }
        }
    }

    /// Delivers the datagrams that arrived while a server was frozen.
    pub(super) fn deliver_late_datagrams(&mut self, id: u16) {
        for (listener, inbox) in std::mem::take(&mut self.host_mut(id).datagrams) {
            for (from, bytes) in inbox.waiting {
                self.deliver_datagram(id, listener, from, &bytes);
            }
        }
    }

    fn deliver_datagram(&mut self, id: u16, listener: ListenerId, from: SocketAddr, bytes: &[u8]) {
        self.digest_input(id, 'u', ConnId(listener.0), bytes);
        self.input(id, |server, now| server.datagram(listener, from, bytes, now));
    }
}

/// The maximum UDP payload over IPv4.
const DATAGRAM_BYTES_MAX: usize = 65_507;
/// The size of a receive buffer and the per-datagram overhead in it, as on Linux.
const INBOX_BYTES_MAX: usize = 212_992;
const DATAGRAM_OVERHEAD_BYTES: usize = 768;
