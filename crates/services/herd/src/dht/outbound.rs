//! Sends DHT requests and handles their responses.

use std::net::SocketAddr;

use bytes::Bytes;
use ovid_agent::codec::Encoded;
use ovid_agent::grid::hosts;
use ovid_agent::time::Time;

use super::id::{Id, Node, ShortId};
use super::packet::{
    AMPLIFICATION_MAX, NODE_BYTES, PACKET_BYTES_MAX, PROOF_BYTES, Packet, RESPONSE_BYTES, Reply, Request,
    Rpc, signed_part,
};
use super::ranges::may_name;
use super::requests::{Overdue, Pending, Purpose};
use super::table::Admission;
use super::{Dht, DhtEvent, Transmission, Work};

impl Dht {
    pub(super) fn send_request(&mut self, now: Time, node: Node, rpc: Rpc, purpose: Purpose) {
        let prove = !self.table.has_proved(node);
        let work = purpose.work();
        let response_bytes = match purpose {
            // Allow a full packet, since the next record may be large.
            Purpose::More { .. } => PACKET_BYTES_MAX,
            _ => self.response_bytes(&rpc) + if prove { PROOF_BYTES } else { 0 },
        };
        let nonce = self.requests.add(now, node, purpose, prove, &self.key);
        let to = u64::try_from(node.short_id.0 >> 64).expect("64 bits");
        let request =
            Request { nonce, to, from: self.key.id().short_id(), prove, rpc, padding: Bytes::new() };
        let mut bytes = Packet::Request(request).encoded();
        // Pad the request, because the peer limits its response to a multiple of the request's size.
        let wanted = response_bytes.min(PACKET_BYTES_MAX).div_ceil(AMPLIFICATION_MAX);
        bytes.resize(bytes.len().max(wanted).max(REQUEST_BYTES_MIN), 0);
        self.transmit(node.address, bytes, work);
    }

    /// The expected size of the response, which determines the request's padding.
    fn response_bytes(&self, rpc: &Rpc) -> usize {
        match rpc {
            Rpc::Ping | Rpc::Store { .. } => RESPONSE_BYTES,
            // Most keys have at most one short value. A follow-up request fetches any others.
            Rpc::FindNode { .. } | Rpc::FindValue { .. } => {
                RESPONSE_BYTES + self.settings.copies * NODE_BYTES
            }
        }
    }

    pub(super) fn transmit(&mut self, to: SocketAddr, bytes: Vec<u8>, work: Work) {
        assert!(bytes.len() <= PACKET_BYTES_MAX, "{} bytes in a packet", bytes.len());
        self.traffic.sent(work, bytes.len());
        self.transmissions.push_back(Transmission { to, bytes: bytes.into() });
    }

    pub(super) fn received(&mut self, now: Time, from: SocketAddr, datagram: &[u8]) {
        if datagram.len() > PACKET_BYTES_MAX {
            self.traffic.refused += 1;
            return;
        }
        let from = SocketAddr::new(from.ip().to_canonical(), from.port());
        let (nonce, reply, proved) = match Packet::decode(datagram) {
            Ok(Packet::Request(request)) => return self.handle_request(now, from, request, datagram.len()),
            Ok(Packet::Response { nonce, reply }) => (nonce, reply, None),
            Ok(Packet::SignedResponse { nonce, proof, reply, signature }) => {
                (nonce, reply, Some((proof, signature)))
            }
            Err(_) => {
                self.traffic.refused += 1;
                return;
            }
        };
        // Only the queried node knows the nonce, and its response must come from the queried address. For a
        // bootstrap node that is given by name, only the server knows that address.
        let is_named = |pending: &Pending| {
            pending.purpose == Purpose::Bootstrap && hosts::name_of(pending.node.address.ip()).is_some()
        };
        if self.requests.of(nonce).is_none_or(|pending| pending.node.address != from && !is_named(pending)) {
            self.traffic.refused += 1;
            return;
        }
        let Some(mut pending) = self.requests.answered(now, nonce) else { return };
        pending.node.address = from;
        let Some((proof, signature)) = proved else {
            if pending.prove {
                self.traffic.refused += 1;
                return self.request_failed(now, &pending);
            }
            return match self.table.id_at(pending.node) {
                Some(id) => self.answered(now, id, pending, reply),
                // The node has been dropped from the routing table in the meantime.
                None => self.request_failed(now, &pending),
            };
        };
        let id = self.checker.id_of(proof.key).filter(|id| *id != self.key.id());
        let is_signed = |_: &Id| self.checker.is_signed(proof.key, signed_part(datagram), &signature);
        let Some(id) = id.filter(is_signed) else {
            self.traffic.refused += 1;
            return self.request_failed(now, &pending);
        };
        let expected = pending.node;
        if expected.short_id != ShortId::default() && expected.short_id != id.short_id() {
            // A different node now has this address.
            self.request_failed(now, &pending);
            self.admit(now, id, from);
            return;
        }
        // Trust the reported time and address only after the id check. Otherwise an attacker could get many
        // of its reports counted, by making this node query invented ids.
        if self.clock.learn(now, from, proof.unix_s) {
            self.publish_again(now);
        }
        self.seen_at(from, proof.observed_address);
        self.answered(now, id, pending, reply);
    }

    /// Handles an authenticated response from the node `id`.
    fn answered(&mut self, now: Time, id: Id, pending: Pending, reply: Reply) {
        let node = Node { short_id: id.short_id(), address: pending.node.address };
        self.admit(now, id, node.address);
        let named: Vec<Node> = match &reply {
            // Limit the number of nodes taken, since a malicious node could return many of its accomplices.
            Reply::Found { nodes, .. } => nodes.iter().take(NAMED_MAX).copied().collect(),
            _ => Vec::new(),
        };
        let named: Vec<Node> = named.into_iter().filter(|named| self.may_query(node, *named)).collect();
        for other in &named {
            self.table.named(*other);
        }
        match (pending.purpose, reply) {
            (Purpose::Bootstrap, _) => {
                self.maintenance.bootstrap_node_answered(node.address);
                self.bootstrap_ping_ended(now);
            }
            (Purpose::Lookup { lookup, path }, Reply::Found { held, records, .. }) => {
                self.lookup_answered(now, (lookup, path), node, (held, records), &named);
            }
            (Purpose::More { lookup, skip }, Reply::Found { held, records, .. }) => {
                self.page_answered(now, (lookup, skip), node, (held, records));
            }
            (Purpose::More { lookup, .. }, _) => self.page_failed(now, lookup),
            (Purpose::Lookup { lookup, path }, _) => self.lookup_query_failed(now, (lookup, path), node),
            (Purpose::Publish { key, slot }, Reply::Stored { outcomes }) => {
                self.published_at(now, (key, slot), Some(node), outcomes.first().copied());
            }
            (Purpose::Publish { key, slot }, _) => self.published_at(now, (key, slot), None, None),
            (Purpose::Recheck, Reply::Found { held: 0, .. }) => {
                self.store.forget_copies_at(node.short_id);
                self.replication.neighbours_changed(now);
            }
            (
                Purpose::Check
                | Purpose::Fill
                | Purpose::Replicate { .. }
                | Purpose::Repair
                | Purpose::Recheck,
                _,
            ) => {}
        }
    }

    /// Whether this node may query `named`, a node that `by` listed in a response.
    fn may_query(&self, by: Node, named: Node) -> bool {
        named.short_id != self.key.id().short_id()
            && named.short_id != ShortId::default()
            && may_name(by.address, named.address)
    }

    /// Offers a node to the routing table. The node must have proved its id at this address.
    fn admit(&mut self, now: Time, id: Id, address: SocketAddr) {
        if self.table.answered(now, id, address) == Admission::New {
            self.store.forget_copies_at(id.short_id());
            self.replication.neighbours_changed(now);
        }
    }

    pub(super) fn handle_overdue(&mut self, now: Time) {
        for overdue in self.requests.overdue(now) {
            match overdue {
                Overdue::Slow(pending) => match pending.purpose {
                    Purpose::Lookup { lookup, path } => {
                        self.lookup_slow(now, (lookup, path), pending.node);
                    }
                    Purpose::Bootstrap => self.bootstrap_ping_ended(now),
                    _ => {}
                },
                Overdue::Silent(pending) => {
                    let was_known = self.table.has_proved(pending.node);
                    self.table.silent(now, pending.node);
                    self.maintenance.silent(now, pending.node.address);
                    if was_known {
                        self.replication.neighbours_changed(now);
                    }
                    self.request_failed(now, &pending);
                }
            }
        }
    }

    /// Handles a request that timed out or got an invalid response.
    fn request_failed(&mut self, now: Time, pending: &Pending) {
        match &pending.purpose {
            Purpose::Lookup { lookup, path } => self.lookup_query_failed(now, (*lookup, *path), pending.node),
            Purpose::More { lookup, .. } => self.page_failed(now, *lookup),
            Purpose::Publish { key, slot } => self.published_at(now, (*key, *slot), None, None),
            Purpose::Replicate { keys } => {
                for key in keys {
                    self.store.forget_copy(*key, pending.node.short_id);
                }
            }
            Purpose::Bootstrap => self.bootstrap_ping_ended(now),
            Purpose::Check | Purpose::Fill | Purpose::Repair | Purpose::Recheck => {}
        }
    }

    /// Records the address at which a peer sees this node. Emits `DhtEvent::SeenAt` when a majority of the
    /// recent observations agree on a new address.
    fn seen_at(&mut self, by: SocketAddr, address: SocketAddr) {
        if !may_name(by, address) {
            return;
        }
        if let Some(address) = self.maintenance.own_address.seen(by, address) {
            self.events.push_back(DhtEvent::SeenAt { address });
        }
    }
}

/// The minimum request size. It is large enough that the amplification limit always lets the response carry a
/// proof of the responder's id, even for an IPv6 address.
const REQUEST_BYTES_MIN: usize = 44;
/// The maximum number of nodes taken from one response.
const NAMED_MAX: usize = 20;
