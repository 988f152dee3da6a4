//! Handles incoming DHT requests.

use std::net::SocketAddr;

use ovid_agent::codec::Encoded;
use ovid_agent::time::Time;

use super::id::{Id, Node, ShortId};
use super::packet::{
    AMPLIFICATION_MAX, Outcome, PACKET_BYTES_MAX, PROOF_BYTES, Packet, Proof, Reply, Request, Rpc,
};
use super::record::Record;
use super::requests::Purpose;
use super::{Dht, Work};

/// The rate limit on creating and verifying signatures for other nodes, so that a request flood cannot
/// saturate the CPU.
pub(super) const SIGNATURES_PER_SECOND: u32 = 2_000;
/// An unknown sender is pinged only if this node has fewer than this many pending requests. The limit is
/// needed because senders' addresses can be spoofed.
const CHECKS_MAX: usize = 256;
/// The extra bytes that an IPv6 address takes in a proof.
const IPV6_BYTES: usize = 12;

impl Dht {
    pub(super) fn handle_request(
        &mut self,
        now: Time,
        from: SocketAddr,
        request: Request,
        request_bytes: usize,
    ) {
        let Request { nonce, to, from: short_id, prove, rpc, .. } = request;
        let work = rpc.work();
        let own = u64::try_from(self.key.id().short_id().0 >> 64).expect("64 bits");
        let requester = Node { short_id, address: from };
        // In two cases, send a proof (a signed response) even if the sender did not ask for one. If the
        // sender expected a different node at this address, the proof shows that the expected node is gone.
        // If the sender's address has changed, the proof tells the sender its new address.
        let prove = prove || to != 0 && to != own || self.table.has_moved(requester);
        if prove && !self.spend_signatures(1) {
            return;
        }
        let proof_bytes = if prove { PROOF_BYTES + if from.is_ipv6() { IPV6_BYTES } else { 0 } } else { 0 };
        let bytes_max = (request_bytes * AMPLIFICATION_MAX).min(PACKET_BYTES_MAX).saturating_sub(proof_bytes);
        let has_started = matches!(rpc, Rpc::FindNode { target } if target.short_id() == short_id);
        let reply = match rpc {
            Rpc::Ping => Reply::Pong,
            Rpc::FindNode { target } => self.nodes_close_to(target, short_id, bytes_max),
            Rpc::FindValue { key, skip } => self.values_of(now, key, skip, short_id, bytes_max),
            Rpc::Store { records } => self.store_records(now, short_id, records),
        };
        let bytes = if prove {
            let unix_s = self.clock.own_ms(now) / 1_000;
            let proof = Proof { key: self.key.public(), observed_address: from, unix_s };
            Packet::signed_response(nonce, proof, reply, &self.key)
        } else {
            Packet::Response { nonce, reply }.encoded()
        };
        if bytes.len() <= request_bytes * AMPLIFICATION_MAX {
            self.transmit(from, bytes, work);
        }
        if short_id == ShortId::default() {
            return;
        }
        if has_started
            && self.table.has_proved(requester)
            && self.requests.len() < CHECKS_MAX
            && let Some(key) = self.store.copied_to(now, short_id)
        {
            // A node that looks up its own id has just started and has lost its records. The lookup may be
            // spoofed, though, so ask the node for one of those records before sending them all again.
            self.send_request(now, requester, Rpc::FindValue { key, skip: 0 }, Purpose::Recheck);
        }
        if self.table.wants(requester) && self.requests.len() < CHECKS_MAX {
            self.send_request(now, requester, Rpc::Ping, Purpose::Check);
        }
    }

    fn nodes_close_to(&self, target: Id, requester: ShortId, bytes_max: usize) -> Reply {
        let reply = |nodes| Reply::Found { held: 0, records: Vec::new(), nodes };
        let mut room = bytes_max.saturating_sub(HEAD_BYTES);
        let copies = self.settings.copies;
        let mut closest = self.table.closest(target, copies);
        if closest.iter().any(|node| node.short_id == requester) {
            closest = self.table.closest(target, copies + 1);
            closest.retain(|node| node.short_id != requester);
        }
        let others = closest.into_iter();
        reply(others.take_while(|node| take_room(&mut room, node.encoded().len())).collect())
    }

    fn values_of(&self, now: Time, key: Id, skip: usize, requester: ShortId, bytes_max: usize) -> Reply {
        let held = self.store.records(now, key).count();
        if held == 0 {
            return self.nodes_close_to(key, requester, bytes_max);
        }
        let mut room = bytes_max.saturating_sub(HEAD_BYTES);
        let fits = |record: &&Record| take_room(&mut room, record.encoded().len());
        let records: Vec<Record> =
            self.store.records(now, key).skip(skip).take_while(fits).cloned().collect();
        let left = if skip == 0 { room + HEAD_BYTES } else { 0 };
        let Reply::Found { nodes, .. } = self.nodes_close_to(key, requester, left) else {
            unreachable!("`nodes_close_to` always returns `Found`")
        };
        Reply::Found { held, records, nodes }
    }

    /// Handles a `Store` request from the node `by`.
    fn store_records(&mut self, now: Time, by: ShortId, records: Vec<(Id, Record)>) -> Reply {
        let store = |(key, record)| self.store_record(now, by, key, record);
        Reply::Stored { outcomes: records.into_iter().map(store).collect() }
    }

    fn store_record(&mut self, now: Time, by: ShortId, key: Id, record: Record) -> Outcome {
        // Reject the record if this node knows enough nodes that are closer to the key. The threshold is
        // twice the replication factor, because the sender's routing table may differ from this node's.
        let copies = self.settings.copies;
        let own = self.key.id().distance(key);
        let closest = self.table.closest(key, 2 * copies);
        if closest.get(2 * copies - 1).is_some_and(|node| node.short_id.to_id().distance(key) < own) {
            return Outcome::NotClose;
        }
        if !self.spend_signatures(1) {
            return Outcome::Busy;
        }
        let Some(remaining) = record.remaining(key, self.clock.unix_ms(now), self.checker) else {
            return Outcome::Invalid;
        };
        // The sender also stores the record on the other closest nodes, so assume that they have it.
        let others = closest.iter().take(copies).map(|node| node.short_id).filter(|short_id| *short_id != by);
        let holders = others.chain([by]).collect();
        self.store.insert(key, record, now + remaining, holders)
    }

    fn spend_signatures(&mut self, count: u32) -> bool {
        let left = self.maintenance.signatures_left.checked_sub(count);
        self.maintenance.signatures_left = left.unwrap_or(0);
        left.is_some()
    }
}

/// The size of a response's tag, nonce and length fields.
pub(super) const HEAD_BYTES: usize = 14;

/// If `bytes` fits in `room`, subtracts it and returns true. Otherwise leaves `room` unchanged, so that a
/// smaller item can still fit.
fn take_room(room: &mut usize, bytes: usize) -> bool {
    let left = room.checked_sub(bytes);
    *room = left.unwrap_or(*room);
    left.is_some()
}

impl Rpc {
    fn work(&self) -> Work {
        match self {
            Self::Ping => Work::Contacts,
            Self::FindNode { .. } | Self::FindValue { .. } => Work::Lookups,
            Self::Store { .. } => Work::Records,
        }
    }
}

impl Purpose {
    pub(super) fn work(&self) -> Work {
        match self {
            Self::Bootstrap | Self::Check | Self::Fill => Work::Contacts,
            Self::Lookup { .. } | Self::More { .. } => Work::Lookups,
            Self::Publish { .. } | Self::Replicate { .. } | Self::Repair | Self::Recheck => Work::Records,
        }
    }
}
