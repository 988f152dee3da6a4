//! The agents' open TCP and UDP ports.

mod datagrams;

use std::io;
use std::net::SocketAddr;

use mio::net::TcpStream;
use mio::{Registry, Token};
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::{Carries, Stream};

pub(super) use self::datagrams::DATAGRAMS_PER_TURN;
use self::datagrams::{Datagrams, Group};
use super::listener::Listener;
use crate::server::ListenerId;

/// All ports of agents.
#[derive(Debug, Default)]
pub(super) struct Ports {
    connections: SortedMap<ListenerId, Listener<ListenerId>>,
    /// The ports whose connections use TLS.
    encrypted: SortedSet<ListenerId>,
    /// The ports that several overlays can share. Their clients are other members.
    shared: SortedSet<ListenerId>,
    datagrams: SortedMap<ListenerId, Datagrams>,
}

impl Ports {
    /// Opens a port. Returns its address.
    pub(super) fn open(
        &mut self,
        listener: ListenerId,
        at: SocketAddr,
        carries: Carries,
        registry: &Registry,
    ) -> io::Result<SocketAddr> {
        let token = Token(listener.0);
        let group = match carries {
            Carries::Frames { tls, .. }
            | Carries::Stream(Stream { tls, .. })
            | Carries::Shared { stream: Stream { tls, .. }, .. } => {
                let port = Listener::open(at, listener, token, registry)?;
                let at = port.address()?;
                self.connections.insert(listener, port);
                if tls {
                    self.encrypted.insert(listener);
                }
                if matches!(carries, Carries::Shared { .. }) {
                    self.shared.insert(listener);
                }
                return Ok(at);
            }
            Carries::Datagrams => None,
            Carries::Multicast { group, interface, ttl } => Some(Group { address: group, interface, ttl }),
        };
        let port = Datagrams::open(at, group, token, registry)?;
        let at = port.address()?;
        self.datagrams.insert(listener, port);
        Ok(at)
    }

    /// Closes a port. Its pending connections are refused.
    pub(super) fn shut(&mut self, listener: ListenerId) {
        self.connections.remove(&listener);
        self.encrypted.remove(&listener);
        self.shared.remove(&listener);
        self.datagrams.remove(&listener);
    }

    /// Whether connections to this port use TLS.
    pub(super) fn is_encrypted(&self, listener: ListenerId) -> bool {
        self.encrypted.contains(&listener)
    }

    /// Whether this is a port of overlays.
    pub(super) fn is_shared(&self, listener: ListenerId) -> bool {
        self.shared.contains(&listener)
    }

    /// Notes that a port is readable. Returns `false` if `listener` is not one of these ports.
    pub(super) fn mark_ready(&mut self, listener: ListenerId) -> bool {
        if let Some(port) = self.connections.get_mut(&listener) {
            port.mark_ready();
            return true;
        }
        let port = self.datagrams.get_mut(&listener);
        port.map(Datagrams::mark_ready).is_some()
    }

    /// The time at which to read again, or `None` if no connections or datagrams are pending.
    pub(super) fn retry_at(&self) -> Option<Time> {
        let connections = self.connections.values().filter_map(Listener::retry_at);
        let datagrams = self.datagrams.values().filter(|port| port.is_ready()).map(|_| Time::ZERO);
        connections.chain(datagrams).min()
    }

    /// The ports that may have pending connections.
    pub(super) fn ready_listeners(&self) -> Vec<ListenerId> {
        let waits = |(_, port): &(&ListenerId, &Listener<ListenerId>)| port.retry_at().is_some();
        self.connections.iter().filter(waits).map(|(listener, _)| *listener).collect()
    }

    /// Accepts the next connection of a port.
    pub(super) fn accept(&mut self, listener: ListenerId, now: Time) -> Option<(TcpStream, SocketAddr)> {
        self.connections.get_mut(&listener)?.accept(now)
    }

    /// The ports that may have pending datagrams.
    pub(super) fn ready_datagram_ports(&self) -> Vec<ListenerId> {
        self.datagrams.iter().filter(|(_, port)| port.is_ready()).map(|(listener, _)| *listener).collect()
    }

    /// Reads the next datagram into `buffer`. Returns its length and its sender.
    pub(super) fn receive(&mut self, listener: ListenerId, buffer: &mut [u8]) -> Option<(usize, SocketAddr)> {
        self.datagrams.get_mut(&listener)?.receive(buffer)
    }

    /// Sends a datagram, or drops it if it cannot be sent immediately.
    pub(super) fn send(&mut self, listener: ListenerId, to: SocketAddr, bytes: &[u8]) {
        if let Some(port) = self.datagrams.get_mut(&listener) {
            port.send(to, bytes);
        }
    }
}
