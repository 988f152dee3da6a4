//! Malicious nodes for simulations. They collude, and their responses are well-formed but useless: they
//! return only other malicious nodes, return no values and store no records.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use ovid_agent::time::Time;

use super::Dht;
use super::id::{Half, Id, Node};
use super::packet::{AMPLIFICATION_MAX, NODE_BYTES, Outcome, PROOF_BYTES, Packet, Proof, Question, Reply};

/// The malicious nodes that are online.
#[derive(Debug, Default)]
pub(crate) struct Conspiracy(BTreeMap<Half, SocketAddr>);

impl Conspiracy {
    pub(crate) fn joins(&mut self, node: &Dht, address: SocketAddr) {
        self.0.insert(node.key.id().half(), address);
    }

    pub(crate) fn leaves(&mut self, node: &Dht) {
        self.0.remove(&node.key.id().half());
    }

    /// The malicious nodes closest to `to`.
    fn closest(&self, to: Id, count: usize) -> Vec<Node> {
        for bits in (0..24).rev() {
            // The range of ids that share a prefix of `bits` bits with the target.
            let others = u128::MAX >> bits;
            let (low, high) = (to.half().0 & !others, to.half().0 | others);
            let near = self
                .0
                .range(Half(low)..=Half(high))
                .map(|(half, address)| Node { half: *half, address: *address });
            let mut near: Vec<Node> = near.collect();
            if near.len() >= count || bits == 0 {
                near.sort_by_key(|node| node.half.place().distance(to));
                near.truncate(count);
                return near;
            }
        }
        Vec::new()
    }
}

impl Dht {
    /// Handles a datagram as a malicious node: processes responses normally, but lies in reply to requests.
    pub(crate) fn mislead(&mut self, now: Time, from: SocketAddr, datagram: &[u8], others: &Conspiracy) {
        let Ok(Packet::Request(request)) = Packet::decode(datagram) else {
            return self.received(now, from, datagram);
        };
        let room = (datagram.len() * AMPLIFICATION_MAX).saturating_sub(PROOF_BYTES + 14) / NODE_BYTES;
        let reply = match request.question {
            Question::Ping => Reply::Pong,
            Question::Nodes { place } | Question::Values { key: place, .. } => {
                let nodes = others.closest(place, room.min(self.settings.copies));
                Reply::Found { held: 0, records: Vec::new(), nodes }
            }
            Question::Store { records } => Reply::Stored { outcomes: vec![Outcome::Kept; records.len()] },
        };
        let proof =
            Proof { key: self.key.public(), you_are_at: from, unix_s: self.clock.unix_ms(now) / 1_000 };
        let bytes = Packet::proved(request.number, proof, reply, &self.key);
        self.transmit(from, bytes, super::Work::Lookups);
    }
}
