//! Agents' listening ports, and the routing of connections and datagrams to them.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ovid_agent::{Agent, Carries, HttpSettings, Peer, PortId, Stream};

use super::{OUTSIDE, PendingEvent};
use crate::world::{World, mark};

/// The ports of one agent, and the events that are queued for the agent. A crash removes both.
#[derive(Debug, Default)]
pub(super) struct Endpoint {
    /// In the order in which they were opened.
    ports: Vec<Port>,
    /// The last ephemeral port number assigned to a listener or a dial.
    chosen: u16,
    pub(super) events: VecDeque<PendingEvent>,
}

#[derive(Clone, Debug)]
pub(super) struct Port {
    pub(super) id: PortId,
    /// The bound address: the agent's own address, or a loopback address that only the agent itself can
    /// reach.
    pub(super) at: SocketAddr,
    pub(super) traffic: Traffic,
}

/// The kind of traffic that a port accepts.
#[derive(Clone, Debug)]
pub(super) enum Traffic {
    Connections {
        stream: Stream,
        /// The name that selects this port, if several ports share its address. A client sends the name as
        /// its first bytes.
        name: Option<u64>,
    },
    Http(Arc<HttpSettings>),
    Datagrams,
    Multicast {
        group: IpAddr,
        ttl: u8,
    },
}

/// The listener that a dial reaches.
#[derive(Clone, Copy, Debug)]
pub(super) enum Entrance {
    Port(PortId, Stream),
    /// Several ports share the address, and the connection's first bytes select one.
    Shared {
        tls: bool,
    },
}

/// The protocol of a port. As with TCP and UDP, connections and datagrams have separate sets of port numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Connections,
    Datagrams,
}

impl From<Carries> for Traffic {
    fn from(carries: Carries) -> Self {
        match (carries, carries.stream()) {
            (Carries::Shared { name, stream }, _) => Self::Connections { stream, name: Some(name) },
            (_, Some(stream)) => Self::Connections { stream, name: None },
            (Carries::Multicast { group, ttl, .. }, None) => Self::Multicast { group, ttl },
            (_, None) => Self::Datagrams,
        }
    }
}

impl Traffic {
    fn kind(&self) -> Kind {
        match self {
            Self::Connections { .. } | Self::Http(_) => Kind::Connections,
            Self::Datagrams | Self::Multicast { .. } => Kind::Datagrams,
        }
    }

    /// Whether two ports may be bound to the same address, by the same rules as on a real host.
    fn shares_with(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Multicast { .. }, Self::Multicast { .. }) => true,
            (
                Self::Connections { stream, name: Some(name) },
                Self::Connections { stream: others, name: Some(other) },
            ) => name != other && stream.tls == others.tls,
            _ => false,
        }
    }
}

impl Port {
    /// Whether traffic sent to this agent at address `to` reaches this port.
    fn is_reached_at(&self, to: SocketAddr) -> bool {
        let is_local = to.ip().to_canonical().is_loopback() || to.ip().is_unspecified();
        self.at.port() == to.port() && (is_local || !self.at.ip().is_loopback())
    }
}

impl<A: Agent> World<A> {
    pub(super) fn listen(&mut self, peer: Peer, port: PortId, at: SocketAddr, traffic: Traffic) {
        self.digest(mark::OUTSIDE, peer, u64::from(at.port()));
        let own = self.address(peer);
        let ip = if at.ip().is_loopback() { at.ip() } else { own };
        let opened = if at.ip() != ip && !at.ip().is_unspecified() {
            Err(format!("{} is not this server's address, which is {own}", at.ip()))
        } else if peer == OUTSIDE && matches!(traffic, Traffic::Http(_)) {
            Err("the simulated external program cannot serve HTTP; only agents can".to_owned())
        } else {
            self.endpoint(peer).open(port, SocketAddr::new(ip, at.port()), traffic)
        };
        let event = match opened {
            Ok(at) => PendingEvent::Listening { port, at },
            Err(why) => PendingEvent::NotListening { port, why },
        };
        self.queue_event(peer, event);
    }
}

impl Endpoint {
    /// Opens a port. Port number 0 selects an ephemeral port. An error is the reason to report to the agent.
    fn open(&mut self, id: PortId, mut at: SocketAddr, traffic: Traffic) -> Result<SocketAddr, String> {
        if let Traffic::Multicast { group, .. } = traffic
            && !group.is_multicast()
        {
            return Err(format!("{group} is not a multicast address"));
        }
        if at.port() == 0 {
            at.set_port(self.choose_port(traffic.kind()));
        }
        if self.ports.iter().any(|open| open.id == id) {
            return Err("this agent already has a port with that id".to_owned());
        }
        let excludes = |open: &Port| {
            open.at.port() == at.port()
                && open.traffic.kind() == traffic.kind()
                && !open.traffic.shares_with(&traffic)
        };
        if self.ports.iter().any(excludes) {
            return Err("the address is in use".to_owned());
        }
        self.ports.push(Port { id, at, traffic });
        Ok(at)
    }

    pub(super) fn shut(&mut self, id: PortId) {
        self.ports.retain(|open| open.id != id);
    }

    /// Chooses an unused ephemeral port number.
    pub(super) fn choose_port(&mut self, kind: Kind) -> u16 {
        loop {
            self.chosen = if self.chosen < EPHEMERAL_PORT_MIN {
                EPHEMERAL_PORT_MIN
            } else {
                self.chosen.wrapping_add(1)
            };
            let is_used =
                self.ports.iter().any(|open| open.traffic.kind() == kind && open.at.port() == self.chosen);
            if self.chosen >= EPHEMERAL_PORT_MIN && !is_used {
                return self.chosen;
            }
        }
    }

    /// The listener that a dial reaches when it arrives at this agent with the destination address `to`.
    pub(super) fn entrance(&self, to: SocketAddr) -> Option<Entrance> {
        self.ports.iter().filter(|open| open.is_reached_at(to)).find_map(|open| match open.traffic {
            Traffic::Connections { stream, name: None } => Some(Entrance::Port(open.id, stream)),
            Traffic::Connections { stream, name: Some(_) } => Some(Entrance::Shared { tls: stream.tls }),
            _ => None,
        })
    }

    /// The port with this name at a shared address of this agent.
    pub(super) fn named_port(&self, to: SocketAddr, wanted: u64) -> Option<(PortId, Stream)> {
        self.ports.iter().filter(|open| open.is_reached_at(to)).find_map(|open| match open.traffic {
            Traffic::Connections { stream, name: Some(name) } if name == wanted => Some((open.id, stream)),
            _ => None,
        })
    }

    /// The HTTP port with this number. Ports on loopback addresses are included, because the client may be on
    /// the same machine.
    pub(super) fn http_port(&self, number: u16) -> Option<(&Port, &Arc<HttpSettings>)> {
        self.ports.iter().find_map(|open| match &open.traffic {
            Traffic::Http(settings) if open.at.port() == number => Some((open, settings)),
            _ => None,
        })
    }

    /// Looks up a datagram port by id.
    pub(super) fn datagram_port(&self, id: PortId) -> Option<&Port> {
        self.ports.iter().find(|open| open.id == id && open.traffic.kind() == Kind::Datagrams)
    }

    /// The ports that a datagram reaches: all ports in the multicast group, or the one port bound to a
    /// unicast address.
    pub(super) fn receivers(&self, to: SocketAddr) -> Vec<PortId> {
        if to.ip().is_multicast() {
            let in_group = |open: &&Port| {
                matches!(open.traffic, Traffic::Multicast { group, .. } if group == to.ip())
                    && open.at.port() == to.port()
            };
            return self.ports.iter().filter(in_group).map(|open| open.id).collect();
        }
        let takes = |open: &&Port| open.traffic.kind() == Kind::Datagrams && open.is_reached_at(to);
        self.ports.iter().find(takes).map(|open| open.id).into_iter().collect()
    }
}

/// The lowest ephemeral port number.
const EPHEMERAL_PORT_MIN: u16 = 49_152;
