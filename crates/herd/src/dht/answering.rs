//! The requests of others.

use std::net::SocketAddr;

use ovid_agent::codec::Encoded;
use ovid_agent::time::Time;

use super::id::{Half, Id, Node};
use super::packet::{
    AMPLIFICATION_MAX, Outcome, PACKET_BYTES_MAX, PROOF_BYTES, Packet, Proof, Question, Reply, Request,
};
use super::record::Record;
use super::requests::Purpose;
use super::{Dht, Work};

/// How many signatures a node makes and checks for others in a second. A flood of requests can not take up the processor.
pub(super) const SIGNATURES_A_SECOND: u32 = 2_000;
/// The most spares and newcomers that are asked at once who they are. Their addresses may be forged.
const CHECKS_MAX: usize = 256;
/// What an answer for IPv6 is longer by.
const IPV6_BYTES: usize = 12;

impl Dht {
    pub(super) fn requested(&mut self, now: Time, from: SocketAddr, request: Request, request_bytes: usize) {
        let Request { number, to, from: half, prove, question, .. } = request;
        let work = question.work();
        let own = u64::try_from(self.key.id().half().0 >> 64).expect("64 bits");
        let asker = Node { half, address: from };
        // A node that expects another one here has to learn that it is gone, and one that has moved has to learn its address.
        let prove = prove || to != 0 && to != own || self.table.has_moved(asker);
        if prove && !self.spend_signatures(1) {
            return;
        }
        let proof_bytes = if prove { PROOF_BYTES + if from.is_ipv6() { IPV6_BYTES } else { 0 } } else { 0 };
        let bytes_max = (request_bytes * AMPLIFICATION_MAX).min(PACKET_BYTES_MAX).saturating_sub(proof_bytes);
        let has_started = matches!(question, Question::Nodes { place } if place.half() == half);
        let reply = match question {
            Question::Ping => Reply::Pong,
            Question::Nodes { place } => self.nodes_close_to(place, half, bytes_max),
            Question::Values { key, skip } => self.values_of(now, key, skip, half, bytes_max),
            Question::Store { records } => self.keep(now, half, records),
        };
        let bytes = if prove {
            let unix_s = self.clock.own_ms(now) / 1_000;
            let proof = Proof { key: self.key.public(), you_are_at: from, unix_s };
            Packet::proved(number, proof, reply, &self.key)
        } else {
            Packet::Answer { number, reply }.encoded()
        };
        if bytes.len() <= request_bytes * AMPLIFICATION_MAX {
            self.transmit(from, bytes, work);
        }
        if half == Half::default() {
            return;
        }
        if has_started
            && self.table.has_proved(asker)
            && self.requests.len() < CHECKS_MAX
            && let Some(key) = self.store.copied_to(now, half)
        {
            // It looks for its own place, so it has just started, and has none of its records any more. Or the request is forged.
            self.ask(now, asker, Question::Values { key, skip: 0 }, Purpose::Recheck);
        }
        if self.table.wants(asker) && self.requests.len() < CHECKS_MAX {
            self.ask(now, asker, Question::Ping, Purpose::Check);
        }
    }

    fn nodes_close_to(&self, place: Id, asker: Half, bytes_max: usize) -> Reply {
        let reply = |nodes| Reply::Found { held: 0, records: Vec::new(), nodes };
        let mut room = bytes_max.saturating_sub(HEAD_BYTES);
        let copies = self.settings.copies;
        let mut closest = self.table.closest(place, copies);
        if closest.iter().any(|node| node.half == asker) {
            closest = self.table.closest(place, copies + 1);
            closest.retain(|node| node.half != asker);
        }
        let others = closest.into_iter();
        reply(others.take_while(|node| take_room(&mut room, node.encoded().len())).collect())
    }

    fn values_of(&self, now: Time, key: Id, skip: usize, asker: Half, bytes_max: usize) -> Reply {
        let held = self.store.records(now, key).count();
        if held == 0 {
            return self.nodes_close_to(key, asker, bytes_max);
        }
        let mut room = bytes_max.saturating_sub(HEAD_BYTES);
        let fits = |record: &&Record| take_room(&mut room, record.encoded().len());
        let records: Vec<Record> =
            self.store.records(now, key).skip(skip).take_while(fits).cloned().collect();
        let left = if skip == 0 { room + HEAD_BYTES } else { 0 };
        let Reply::Found { nodes, .. } = self.nodes_close_to(key, asker, left) else {
            unreachable!("it finds nodes")
        };
        Reply::Found { held, records, nodes }
    }

    /// Keeps records for others. `by` has them.
    fn keep(&mut self, now: Time, by: Half, records: Vec<(Id, Record)>) -> Reply {
        let keep = |(key, record)| self.keep_one(now, by, key, record);
        Reply::Stored { outcomes: records.into_iter().map(keep).collect() }
    }

    fn keep_one(&mut self, now: Time, by: Half, key: Id, record: Record) -> Outcome {
        // The nodes that are closer would keep it instead. This is twice as many as needed, since nodes know different ones.
        let copies = self.settings.copies;
        let own = self.key.id().distance(key);
        let closest = self.table.closest(key, 2 * copies);
        if closest.get(2 * copies - 1).is_some_and(|node| node.half.place().distance(key) < own) {
            return Outcome::NotClose;
        }
        if !self.spend_signatures(1) {
            return Outcome::Busy;
        }
        let Some(remaining) = record.remaining(key, self.clock.unix_ms(now), self.checker) else {
            return Outcome::Invalid;
        };
        // Who sends a record sends it to all of the closest.
        let others = closest.iter().take(copies).map(|node| node.half).filter(|half| *half != by);
        let holders = others.chain([by]).collect();
        self.store.insert(key, record, now + remaining, holders)
    }

    fn spend_signatures(&mut self, count: u32) -> bool {
        let left = self.upkeep.signatures_left.checked_sub(count);
        self.upkeep.signatures_left = left.unwrap_or(0);
        left.is_some()
    }
}

/// The tag, the number, and the lengths of an answer.
const HEAD_BYTES: usize = 14;

/// Whether so many bytes still fit. If not, the room stays for something shorter.
fn take_room(room: &mut usize, bytes: usize) -> bool {
    let left = room.checked_sub(bytes);
    *room = left.unwrap_or(*room);
    left.is_some()
}

impl Question {
    fn work(&self) -> Work {
        match self {
            Self::Ping => Work::Contacts,
            Self::Nodes { .. } | Self::Values { .. } => Work::Lookups,
            Self::Store { .. } => Work::Records,
        }
    }
}

impl Purpose {
    pub(super) fn work(&self) -> Work {
        match self {
            Self::Greet | Self::Check | Self::Fill => Work::Contacts,
            Self::Lookup { .. } | Self::More { .. } => Work::Lookups,
            Self::Publish { .. } | Self::Replicate { .. } | Self::Repair | Self::Recheck => Work::Records,
        }
    }
}
