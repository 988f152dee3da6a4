//! Malicious nodes for simulations. They collude, and their responses are well-formed but useless. They refer
//! a requester only to other malicious nodes, never return values, and store no records.

use std::net::SocketAddr;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

use super::Dht;
use super::id::{Id, Node, ShortId};
use super::inbound::HEAD_BYTES;
use super::packet::{AMPLIFICATION_MAX, NODE_BYTES, Outcome, PROOF_BYTES, Packet, Proof, Reply, Rpc};

/// The malicious nodes that are online.
#[derive(Debug, Default)]
pub(crate) struct Adversary(SortedMap<ShortId, SocketAddr>);

impl Adversary {
    pub(crate) fn joins(&mut self, node: &Dht, address: SocketAddr) {
        self.0.insert(node.key.id().short_id(), address);
    }

    pub(crate) fn leaves(&mut self, node: &Dht) {
        self.0.remove(&node.key.id().short_id());
    }

    /// The malicious nodes closest to `to`.
    fn closest(&self, to: Id, count: usize) -> Vec<Node> {
        for bits in (0..24).rev() {
            // The range of ids that share a prefix of `bits` bits with the target.
            let others = u128::MAX >> bits;
            let (low, high) = (to.short_id().0 & !others, to.short_id().0 | others);
            let near = self
                .0
                .range(ShortId(low)..=ShortId(high))
                .map(|(short_id, address)| Node { short_id: *short_id, address: *address });
            let mut near: Vec<Node> = near.collect();
            if near.len() >= count || bits == 0 {
                near.sort_by_key(|node| node.short_id.to_id().distance(to));
                near.truncate(count);
                return near;
            }
        }
        Vec::new()
    }
}

impl Dht {
    /// Handles a datagram as a malicious node: processes responses normally, but lies in reply to requests.
    pub(crate) fn mislead(&mut self, now: Time, from: SocketAddr, datagram: &[u8], others: &Adversary) {
        let Ok(Packet::Request(request)) = Packet::decode(datagram) else {
            return self.received(now, from, datagram);
        };
        let room = (datagram.len() * AMPLIFICATION_MAX).saturating_sub(PROOF_BYTES + HEAD_BYTES) / NODE_BYTES;
        let reply = match request.rpc {
            Rpc::Ping => Reply::Pong,
            Rpc::FindNode { target } | Rpc::FindValue { key: target, .. } => {
                let nodes = others.closest(target, room.min(self.settings.copies));
                Reply::Found { held: 0, records: Vec::new(), nodes }
            }
            Rpc::Store { records } => Reply::Stored { outcomes: vec![Outcome::Kept; records.len()] },
        };
        let proof =
            Proof { key: self.key.public(), observed_address: from, unix_s: self.clock.unix_ms(now) / 1_000 };
        let bytes = Packet::signed_response(request.nonce, proof, reply, &self.key);
        self.transmit(from, bytes, super::Work::Lookups);
    }
}
