//! Unicast and multicast datagrams on the simulated external network, where agents are reached by IP address.
//! Each copy of a multicast travels separately, and faults affect it independently. All agents are on the
//! same LAN.

use std::net::SocketAddr;

use bytes::Bytes;
use ovid_agent::sorted::SortedMap;
use ovid_agent::{Agent, NetworkEvent, Peer, PortId};
use ovid_trace::What;

use super::ports::Traffic;
use crate::world::{Event, World, mark};

/// The datagrams in flight.
#[derive(Debug, Default)]
pub(in crate::world) struct Datagrams {
    travelling: SortedMap<u32, Datagram>,
    sent: u32,
}

#[derive(Clone, Debug)]
struct Datagram {
    from: Peer,
    from_address: SocketAddr,
    to: Peer,
    /// The address of the receiver or of a multicast group.
    to_address: SocketAddr,
    bytes: Bytes,
    /// The message id in traces.
    id: u64,
}

impl<A: Agent> World<A> {
    pub(super) fn send_network_datagram(&mut self, from: Peer, port: PortId, to: SocketAddr, bytes: &Bytes) {
        self.digest(mark::SEND_DATAGRAM, from, u64::from(to.port()));
        self.digest.bytes(bytes);
        let sender = self.outside.endpoints.get(&from).and_then(|endpoint| endpoint.datagram_port(port));
        let Some(sender) = sender else {
            self.next_message += 1;
            return self
                .trace_event(from, |_| What::Note { text: format!("has no port {} for datagrams", port.0) });
        };
        let from_address = SocketAddr::new(self.address(from), sender.at.port());
        let stays_here = matches!(sender.traffic, Traffic::Multicast { ttl: 0, .. });
        let receivers: Vec<Option<Peer>> = if to.ip().is_multicast() {
            let members =
                self.outside.endpoints.iter().filter(|(_, endpoint)| !endpoint.receivers(to).is_empty());
            members
                .map(|(&member, _)| Some(member))
                .filter(|&member| !stays_here || member == Some(from))
                .collect()
        } else {
            vec![self.agent_at(from, to.ip())]
        };
        let nobody = if receivers.is_empty() { [None].as_slice() } else { &[] };
        for &receiver in receivers.iter().chain(nobody) {
            self.send_copy(from, from_address, receiver, to, bytes);
        }
    }

    /// Sends a datagram to one receiver. `receiver` is `None` if nothing exists at the address.
    fn send_copy(
        &mut self,
        from: Peer,
        from_address: SocketAddr,
        receiver: Option<Peer>,
        to_address: SocketAddr,
        bytes: &Bytes,
    ) {
        let id = self.next_message;
        self.next_message += 1;
        self.trace_event(from, |world| What::Send {
            to: receiver.map_or_else(|| to_address.to_string(), |to| world.name_of(to)),
            link: String::new(),
            kind: DATAGRAM.to_owned(),
            text: format!("{} bytes to {to_address}", bytes.len()),
            id: Some(id),
        });
        let Some(to) = receiver else {
            return self.record_drop(from, from, id, "nothing is listening at that address");
        };
        if bytes.len() > DATAGRAM_BYTES_MAX {
            return self.record_drop(from, to, id, "too long for a datagram");
        }
        if self.partitions.between(from, to) {
            return self.record_drop(from, to, id, "a partition");
        }
        let rng = &mut self.outside.rng;
        if rng.chance(self.settings.loss) {
            return self.record_drop(from, to, id, "lost");
        }
        let copies = if rng.chance(self.settings.duplicate) { 2 } else { 1 };
        for _ in 0..copies {
            let arrives = self.now + self.settings.datagram_travel(&mut self.outside.rng, from, to);
            let datagrams = &mut self.outside.datagrams;
            let datagram = datagrams.sent;
            datagrams.sent = datagram.wrapping_add(1);
            let bytes = bytes.clone();
            datagrams.travelling.insert(datagram, Datagram { from, from_address, to, to_address, bytes, id });
            self.push(arrives, Event::NetworkDatagram { datagram });
        }
    }

    pub(in crate::world) fn network_datagram_due(&mut self, datagram: u32) {
        let Some(found) = self.outside.datagrams.travelling.get(&datagram) else { return };
        let (from, to) = (found.from, found.to);
        let held_up = self.partitions.between(from, to);
        if !held_up && self.hold(to, Event::NetworkDatagram { datagram }) {
            return;
        }
        let Some(Datagram { from_address, to_address, bytes, id, .. }) =
            self.outside.datagrams.travelling.remove(&datagram)
        else {
            return;
        };
        if held_up {
            return self.record_drop(from, to, id, "a partition");
        }
        let endpoint = self.outside.endpoints.get(&to);
        let ports = endpoint.map_or_default(|endpoint| endpoint.receivers(to_address));
        if ports.is_empty() {
            return self.record_drop(from, to, id, "nothing is listening at that address");
        }
        self.trace_event(to, |world| What::Receive {
            from: world.name_of(from),
            link: String::new(),
            kind: DATAGRAM.to_owned(),
            text: format!("{} bytes from {from_address}", bytes.len()),
            id: Some(id),
        });
        for port in ports {
            self.figures.messages += 1;
            self.digest(mark::DATAGRAM, to, u64::from(port.0));
            self.digest.bytes(&bytes);
            self.deliver_event(to, NetworkEvent::Datagram { port, from: from_address, bytes: &bytes });
        }
    }

    /// Drops a datagram that was deferred for an agent that has now crashed.
    pub(in crate::world) fn drop_network_datagram(&mut self, datagram: u32) {
        if let Some(datagram) = self.outside.datagrams.travelling.remove(&datagram) {
            self.record_drop(datagram.from, datagram.to, datagram.id, "the receiver crashed");
        }
    }
}

/// The message kind shown in traces.
const DATAGRAM: &str = "datagram";
/// The maximum UDP payload over IPv4.
const DATAGRAM_BYTES_MAX: usize = 65_507;
