//! The ports that agents have requested, and the listening sockets that the host (the event loop) opens for
//! them.
//!
//! Usually each port has its own listener. Overlay ports that request the same address share one
//! ([`Carries::Shared`]), and each incoming connection then starts with the name of its port.

use std::net::SocketAddr;

use ovid_agent::sorted::SortedMap;
use ovid_agent::{Carries, Peer, PortId, Stream};

use crate::server::outputs::{ListenerId, Outputs};

/// A port of an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) struct Port {
    pub(in crate::server) agent: Peer,
    pub(in crate::server) id: PortId,
    pub(in crate::server) carries: Traffic,
    /// The bound address, once the host has opened the listener.
    pub(in crate::server) at: Option<SocketAddr>,
    listener: ListenerId,
}

/// The kind of traffic on a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum Traffic {
    Connections(Stream),
    Datagrams,
    Http {
        /// Whether connections use TLS.
        tls: bool,
    },
}

/// All ports and their listeners.
#[derive(Debug, Default)]
pub(in crate::server) struct Ports {
    ports: SortedMap<(Peer, PortId), Port>,
    listeners: SortedMap<ListenerId, Listener>,
    /// The address, the traffic and the error of each port whose last attempt to open has failed.
    failures: SortedMap<(Peer, PortId), (SocketAddr, Traffic, String)>,
}

#[derive(Debug)]
struct Listener {
    /// `requested` is the address that the agent asked for. `at` is the bound address, once the listener is
    /// open.
    requested: SocketAddr,
    at: Option<SocketAddr>,
    target: Target,
}

#[derive(Debug)]
enum Target {
    Port(Peer, PortId),
    /// The listener is shared by several named ports.
    Shared {
        tls: bool,
        names: SortedMap<u64, (Peer, PortId)>,
    },
}

/// The outcome of an agent's request to listen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum ListenOutcome {
    /// The host must open this listener.
    New(ListenerId),
    /// The host is already opening the listener.
    Pending,
    /// The listener is already open at this address.
    Open(SocketAddr),
    /// The port cannot be opened, for this reason.
    Refused(&'static str),
}

/// The destination of an incoming connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum Destination {
    /// This port.
    At(Port),
    /// One of several ports that share the listener.
    AtShared {
        /// Whether connections use TLS.
        tls: bool,
    },
}

impl Ports {
    /// Adds a port for connections or datagrams.
    pub(in crate::server) fn add(
        &mut self,
        (agent, id): (Peer, PortId),
        at: SocketAddr,
        carries: Carries,
        out: &mut Outputs,
    ) -> ListenOutcome {
        let traffic = carries.stream().map_or(Traffic::Datagrams, Traffic::Connections);
        match carries {
            Carries::Shared { name, stream } => self.add_shared((agent, id), at, (name, stream), out),
            _ => self.add_alone((agent, id), at, traffic, out),
        }
    }

    /// Adds a port with its own listener.
    pub(in crate::server) fn add_alone(
        &mut self,
        (agent, id): (Peer, PortId),
        at: SocketAddr,
        carries: Traffic,
        out: &mut Outputs,
    ) -> ListenOutcome {
        if self.ports.contains_key(&(agent, id)) {
            return ListenOutcome::Refused(TAKEN);
        }
        let listener = out.new_listener();
        let target = Target::Port(agent, id);
        self.listeners.insert(listener, Listener { requested: at, at: None, target });
        self.ports.insert((agent, id), Port { agent, id, carries, at: None, listener });
        ListenOutcome::New(listener)
    }

    fn add_shared(
        &mut self,
        (agent, id): (Peer, PortId),
        requested: SocketAddr,
        (name, stream): (u64, Stream),
        out: &mut Outputs,
    ) -> ListenOutcome {
        if self.ports.contains_key(&(agent, id)) {
            return ListenOutcome::Refused(TAKEN);
        }
        let carries = Traffic::Connections(stream);
        let shared = self.listeners.iter_mut().find_map(|(listener, known)| match &mut known.target {
            // Port number 0 is never shared: each request gets its own ephemeral port.
            Target::Shared { tls, names } if known.requested == requested && requested.port() != 0 => {
                Some((*listener, known.at, *tls, names))
            }
            _ => None,
        });
        let Some((listener, at, tls, names)) = shared else {
            let names = SortedMap::from([(name, (agent, id))]);
            let target = Target::Shared { tls: stream.tls, names };
            let listener = out.new_listener();
            self.listeners.insert(listener, Listener { requested, at: None, target });
            self.ports.insert((agent, id), Port { agent, id, carries, at: None, listener });
            return ListenOutcome::New(listener);
        };
        if tls != stream.tls {
            return ListenOutcome::Refused("another port at this address has a different TLS setting");
        }
        if names.contains_key(&name) {
            return ListenOutcome::Refused("a port with that name already exists at this address");
        }
        names.insert(name, (agent, id));
        self.ports.insert((agent, id), Port { agent, id, carries, at, listener });
        self.failures.remove(&(agent, id));
        at.map_or(ListenOutcome::Pending, ListenOutcome::Open)
    }

    /// Removes a port. Returns its listener if no other port uses it.
    pub(in crate::server) fn remove(&mut self, agent: Peer, id: PortId) -> Option<ListenerId> {
        self.failures.remove(&(agent, id));
        let port = self.ports.remove(&(agent, id))?;
        let listener = self.listeners.get_mut(&port.listener)?;
        if let Target::Shared { names, .. } = &mut listener.target {
            names.retain(|_, owner| *owner != (agent, id));
            if !names.is_empty() {
                return None;
            }
        }
        self.listeners.remove(&port.listener);
        Some(port.listener)
    }

    /// Records that the host has opened a listener. Returns the listener's ports.
    pub(in crate::server) fn opened(&mut self, listener: ListenerId, at: SocketAddr) -> Vec<Port> {
        if let Some(known) = self.listeners.get_mut(&listener) {
            known.at = Some(at);
        }
        let theirs = self.ports.values_mut().filter(|port| port.listener == listener);
        theirs
            .map(|port| {
                port.at = Some(at);
                self.failures.remove(&(port.agent, port.id));
                *port
            })
            .collect()
    }

    /// Removes a listener that the host could not open, and returns its ports.
    pub(in crate::server) fn not_opened(&mut self, listener: ListenerId, why: &str) -> Vec<Port> {
        let Some(Listener { requested, .. }) = self.listeners.remove(&listener) else { return Vec::new() };
        let theirs: Vec<Port> =
            self.ports.values().filter(|port| port.listener == listener).copied().collect();
        for port in &theirs {
            self.ports.remove(&(port.agent, port.id));
            self.failures.insert((port.agent, port.id), (requested, port.carries, why.to_owned()));
        }
        theirs
    }

    /// The agent, the address, the traffic and the error of each port that could not be opened.
    pub(in crate::server) fn failures(&self) -> impl Iterator<Item = (Peer, SocketAddr, Traffic, &str)> {
        self.failures.iter().map(|((agent, _), (at, carries, why))| (*agent, *at, *carries, why.as_str()))
    }

    pub(in crate::server) fn forget_failures(&mut self, agent: Peer) {
        self.failures.retain(|(owner, _), _| *owner != agent);
    }

    /// The destination of connections accepted on a listener.
    pub(in crate::server) fn destination(&self, listener: ListenerId) -> Option<Destination> {
        match &self.listeners.get(&listener)?.target {
            Target::Port(agent, id) => self.ports.get(&(*agent, *id)).copied().map(Destination::At),
            Target::Shared { tls, .. } => Some(Destination::AtShared { tls: *tls }),
        }
    }

    /// The port of a listener, or the first of those that share it.
    pub(in crate::server) fn first_at(&self, listener: ListenerId) -> Option<(Peer, PortId)> {
        match &self.listeners.get(&listener)?.target {
            Target::Port(agent, id) => Some((*agent, *id)),
            Target::Shared { names, .. } => names.values().next().copied(),
        }
    }

    /// The port with this name on a shared listener.
    pub(in crate::server) fn named(&self, listener: ListenerId, name: u64) -> Option<Port> {
        let Target::Shared { names, .. } = &self.listeners.get(&listener)?.target else { return None };
        self.ports.get(names.get(&name)?).copied()
    }

    /// The listener of an open port.
    pub(in crate::server) fn listener(&self, agent: Peer, id: PortId) -> Option<ListenerId> {
        self.ports.get(&(agent, id)).filter(|port| port.at.is_some()).map(|port| port.listener)
    }

    /// The ports of one agent, in order of port id.
    pub(in crate::server) fn of(&self, agent: Peer) -> impl Iterator<Item = Port> {
        self.ports.range((agent, PortId(0))..=(agent, PortId(u32::MAX))).map(|(_, port)| *port)
    }

    /// Whether any agent has an HTTP port.
    pub(in crate::server) fn has_http(&self) -> bool {
        self.ports.values().any(|port| matches!(port.carries, Traffic::Http { .. }))
    }
}

const TAKEN: &str = "this agent already has a port with that id";

#[cfg(test)]
mod tests {
    use ovid_agent::Framing;

    use super::*;

    const A: (Peer, PortId) = (Peer(1), PortId(9));
    const B: (Peer, PortId) = (Peer(2), PortId(9));

    fn shared(name: u64, tls: bool) -> Carries {
        Carries::Shared { name, stream: Stream { framing: Framing::Raw, tls } }
    }

    fn at(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    #[test]
    fn a_shared_listener_stays_open_until_its_last_port_is_removed() {
        let (mut ports, mut out) = (Ports::default(), Outputs::default());
        let ListenOutcome::New(listener) = ports.add(A, at(7), shared(1, false), &mut out) else {
            panic!("expected a new listener")
        };
        assert_eq!(ports.add(B, at(7), shared(2, false), &mut out), ListenOutcome::Pending);
        assert_eq!(ports.opened(listener, at(7)).len(), 2);
        let third = (Peer(2), PortId(10));
        assert_eq!(ports.add(third, at(7), shared(3, false), &mut out), ListenOutcome::Open(at(7)));
        assert_eq!(ports.named(listener, 2).map(|port| port.agent), Some(Peer(2)));
        assert_eq!(ports.named(listener, 4), None);
        assert_eq!([B, third].map(|(agent, id)| ports.remove(agent, id)), [None, None]);
        assert_eq!(ports.remove(A.0, A.1), Some(listener));
    }

    #[test]
    fn a_conflicting_port_is_refused() {
        let (mut ports, mut out) = (Ports::default(), Outputs::default());
        ports.add(A, at(7), shared(1, false), &mut out);
        for carries in [shared(1, false), shared(2, true)] {
            assert!(
                matches!(ports.add(B, at(7), carries, &mut out), ListenOutcome::Refused(_)),
                "{carries:?}"
            );
        }
        assert!(matches!(ports.add(A, at(8), shared(1, false), &mut out), ListenOutcome::Refused(_)));
        assert!(matches!(ports.add(B, at(0), shared(1, false), &mut out), ListenOutcome::New(_)));
        let second = (Peer(2), PortId(10));
        assert!(matches!(ports.add(second, at(0), shared(2, false), &mut out), ListenOutcome::New(_)));
    }

    #[test]
    fn a_listener_that_fails_to_open_frees_all_its_ports() {
        let (mut ports, mut out) = (Ports::default(), Outputs::default());
        let ListenOutcome::New(listener) = ports.add(A, at(7), shared(1, false), &mut out) else {
            panic!("expected a new listener")
        };
        ports.add(B, at(7), shared(2, false), &mut out);
        assert_eq!((ports.not_opened(listener, "in use").len(), ports.failures().count()), (2, 2));
        assert!(matches!(ports.add(B, at(7), shared(2, false), &mut out), ListenOutcome::New(_)));
    }
}
