//! The ports that agents have requested, and the listeners that the host opens for them.
//!
//! Usually each port has its own listener. Overlay ports that request the same address share one
//! ([`Carries::Shared`]), and each incoming connection then starts with the name of its port.

use std::collections::BTreeMap;
use std::net::SocketAddr;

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
    entrance: ListenerId,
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
    ports: BTreeMap<(Peer, PortId), Port>,
    entrances: BTreeMap<ListenerId, Entrance>,
}

#[derive(Debug)]
struct Entrance {
    /// The requested address. `at` is the bound address, once the listener is open.
    asked: SocketAddr,
    at: Option<SocketAddr>,
    leads_to: LeadsTo,
}

#[derive(Debug)]
enum LeadsTo {
    Port(Peer, PortId),
    /// The listener is shared by several named ports.
    Shared {
        tls: bool,
        names: BTreeMap<u64, (Peer, PortId)>,
    },
}

/// The outcome of an agent's request to listen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum Asked {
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
pub(in crate::server) enum Arriving {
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
    ) -> Asked {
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
    ) -> Asked {
        if self.ports.contains_key(&(agent, id)) {
            return Asked::Refused(TAKEN);
        }
        let entrance = out.new_listener();
        let leads_to = LeadsTo::Port(agent, id);
        self.entrances.insert(entrance, Entrance { asked: at, at: None, leads_to });
        self.ports.insert((agent, id), Port { agent, id, carries, at: None, entrance });
        Asked::New(entrance)
    }

    fn add_shared(
        &mut self,
        (agent, id): (Peer, PortId),
        asked: SocketAddr,
        (name, stream): (u64, Stream),
        out: &mut Outputs,
    ) -> Asked {
        if self.ports.contains_key(&(agent, id)) {
            return Asked::Refused(TAKEN);
        }
        let carries = Traffic::Connections(stream);
        let shared = self.entrances.iter_mut().find_map(|(entrance, known)| match &mut known.leads_to {
            // Port number 0 is never shared: each request gets its own ephemeral port.
            LeadsTo::Shared { tls, names } if known.asked == asked && asked.port() != 0 => {
                Some((*entrance, known.at, *tls, names))
            }
            _ => None,
        });
        let Some((entrance, at, tls, names)) = shared else {
            let names = BTreeMap::from([(name, (agent, id))]);
            let leads_to = LeadsTo::Shared { tls: stream.tls, names };
            let entrance = out.new_listener();
            self.entrances.insert(entrance, Entrance { asked, at: None, leads_to });
            self.ports.insert((agent, id), Port { agent, id, carries, at: None, entrance });
            return Asked::New(entrance);
        };
        if tls != stream.tls {
            return Asked::Refused("another port at this address has a different TLS setting");
        }
        if names.contains_key(&name) {
            return Asked::Refused("a port with that name already exists at this address");
        }
        names.insert(name, (agent, id));
        self.ports.insert((agent, id), Port { agent, id, carries, at, entrance });
        at.map_or(Asked::Pending, Asked::Open)
    }

    /// Removes a port. Returns its listener if no other port uses it.
    pub(in crate::server) fn remove(&mut self, agent: Peer, id: PortId) -> Option<ListenerId> {
        let port = self.ports.remove(&(agent, id))?;
        let entrance = self.entrances.get_mut(&port.entrance)?;
        if let LeadsTo::Shared { names, .. } = &mut entrance.leads_to {
            names.retain(|_, owner| *owner != (agent, id));
            if !names.is_empty() {
                return None;
            }
        }
        self.entrances.remove(&port.entrance);
        Some(port.entrance)
    }

    /// Records that the host has opened a listener. Returns the listener's ports.
    pub(in crate::server) fn opened(&mut self, entrance: ListenerId, at: SocketAddr) -> Vec<Port> {
        if let Some(known) = self.entrances.get_mut(&entrance) {
            known.at = Some(at);
        }
        let theirs = self.ports.values_mut().filter(|port| port.entrance == entrance);
        theirs
            .map(|port| {
                port.at = Some(at);
                *port
            })
            .collect()
    }

    /// Removes a listener that the host could not open, and returns its ports.
    pub(in crate::server) fn not_opened(&mut self, entrance: ListenerId) -> Vec<Port> {
        self.entrances.remove(&entrance);
        let theirs: Vec<Port> =
            self.ports.values().filter(|port| port.entrance == entrance).copied().collect();
        for port in &theirs {
            self.ports.remove(&(port.agent, port.id));
        }
        theirs
    }

    /// The destination of connections accepted on a listener.
    pub(in crate::server) fn arriving(&self, entrance: ListenerId) -> Option<Arriving> {
        match &self.entrances.get(&entrance)?.leads_to {
            LeadsTo::Port(agent, id) => self.ports.get(&(*agent, *id)).copied().map(Arriving::At),
            LeadsTo::Shared { tls, .. } => Some(Arriving::AtShared { tls: *tls }),
        }
    }

    /// The port with this name on a shared listener.
    pub(in crate::server) fn named(&self, entrance: ListenerId, name: u64) -> Option<Port> {
        let LeadsTo::Shared { names, .. } = &self.entrances.get(&entrance)?.leads_to else { return None };
        self.ports.get(names.get(&name)?).copied()
    }

    /// The listener of an open port.
    pub(in crate::server) fn entrance(&self, agent: Peer, id: PortId) -> Option<ListenerId> {
        self.ports.get(&(agent, id)).filter(|port| port.at.is_some()).map(|port| port.entrance)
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
    fn ports_of_several_agents_share_an_entrance_until_the_last_is_gone() {
        let (mut ports, mut out) = (Ports::default(), Outputs::default());
        let Asked::New(entrance) = ports.add(A, at(7), shared(1, false), &mut out) else {
            panic!("expected a new listener")
        };
        assert_eq!(ports.add(B, at(7), shared(2, false), &mut out), Asked::Pending);
        assert_eq!(ports.opened(entrance, at(7)).len(), 2);
        let third = (Peer(2), PortId(10));
        assert_eq!(ports.add(third, at(7), shared(3, false), &mut out), Asked::Open(at(7)));
        assert_eq!(ports.named(entrance, 2).map(|port| port.agent), Some(Peer(2)));
        assert_eq!(ports.named(entrance, 4), None);
        assert_eq!([B, third].map(|(agent, id)| ports.remove(agent, id)), [None, None]);
        assert_eq!(ports.remove(A.0, A.1), Some(entrance));
    }

    #[test]
    fn a_port_that_does_not_fit_its_address_is_refused() {
        let (mut ports, mut out) = (Ports::default(), Outputs::default());
        ports.add(A, at(7), shared(1, false), &mut out);
        for carries in [shared(1, false), shared(2, true)] {
            assert!(matches!(ports.add(B, at(7), carries, &mut out), Asked::Refused(_)), "{carries:?}");
        }
        assert!(matches!(ports.add(A, at(8), shared(1, false), &mut out), Asked::Refused(_)));
        assert!(matches!(ports.add(B, at(0), shared(1, false), &mut out), Asked::New(_)));
        let second = (Peer(2), PortId(10));
        assert!(matches!(ports.add(second, at(0), shared(2, false), &mut out), Asked::New(_)));
    }

    #[test]
    fn all_ports_of_an_entrance_that_cannot_be_opened_are_free_again() {
        let (mut ports, mut out) = (Ports::default(), Outputs::default());
        let Asked::New(entrance) = ports.add(A, at(7), shared(1, false), &mut out) else {
            panic!("expected a new listener")
        };
        ports.add(B, at(7), shared(2, false), &mut out);
        assert_eq!(ports.not_opened(entrance).len(), 2);
        assert!(matches!(ports.add(B, at(7), shared(2, false), &mut out), Asked::New(_)));
    }
}
