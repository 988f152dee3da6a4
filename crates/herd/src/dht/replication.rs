//! Copies of records for nodes that have become one of the closest to a key.
//!
//! Kademlia copies each record every hour. With sessions of minutes the closest nodes are gone by then. So a node looks at its records whenever its
//! neighbours have changed, and sends those that a node among the closest lacks. Only the nodes that are the closest to the key do that
//! (Kademlia, section 2.5): two, since one may be hostile.

use std::collections::BTreeMap;
use std::time::Duration;

use ovid_agent::codec::Encoded;
use ovid_agent::time::Time;

use super::Dht;
use super::id::{Half, Id, Node};
use super::packet::{PACKET_BYTES_MAX, Question};
use super::record::Record;
use super::requests::Purpose;

/// The records that nodes lack.
type Wanted = BTreeMap<Half, (Node, Vec<(Id, Record)>)>;

#[derive(Debug, Default)]
pub(super) struct Replication {
    /// When the neighbours first changed after the last pass.
    changed_at: Option<Time>,
    /// The next key to look at.
    next: Option<Id>,
}

/// How many of the closest nodes copy a record.
const REPLICATORS: usize = 2;
/// Changes within this time are looked at together.
const DELAY: Duration = Duration::from_secs(2);
/// How many keys are looked at in a second.
const KEYS_A_SECOND: usize = 512;
/// How many copies are sent in a second.
pub(super) const COPIES_A_SECOND: usize = 256;

impl Replication {
    pub(super) fn neighbours_changed(&mut self, now: Time) {
        self.changed_at.get_or_insert(now);
    }
}

impl Dht {
    pub(super) fn replicate(&mut self, now: Time) {
        if self.replication.next.is_none() && self.replication.changed_at.is_some_and(|at| at + DELAY <= now)
        {
            self.replication = Replication { changed_at: None, next: Some(Id::ZERO) };
        }
        let Some(mut from) = self.replication.next else { return };
        let (mut wanted, mut room) = (Wanted::new(), COPIES_A_SECOND);
        for _ in 0..KEYS_A_SECOND {
            let Some(key) = self.store.key_from(from) else {
                self.replication.next = None;
                break;
            };
            if !self.find_missing(now, key, &mut wanted, &mut room) {
                // The rest of this key follows in the next second.
                self.replication.next = Some(key);
                break;
            }
            let Some(next) = key.next() else {
                self.replication.next = None;
                break;
            };
            (from, self.replication.next) = (next, Some(next));
        }
        for (node, records) in wanted.into_values() {
            self.send_copies(now, node, records, &Purpose::Replicate { keys: Vec::new() });
        }
    }

    /// Adds the records of a key that one of its closest nodes lacks. Returns whether there was room for all.
    fn find_missing(&mut self, now: Time, key: Id, wanted: &mut Wanted, room: &mut usize) -> bool {
        let closest = self.table.closest(key, self.settings.copies);
        let own = self.key.id().distance(key);
        let rank = closest.partition_point(|node| node.half.place().distance(key) < own);
        if rank >= REPLICATORS {
            return true;
        }
        let others = &closest[..closest.len().min(self.settings.copies - 1)];
        for kept in self.store.kept_mut(key).filter(|kept| now < kept.expires_at) {
            // A node that is no longer close may only have missed a request, and still has its copy when it comes back.
            if kept.copies.len() > 2 * self.settings.copies {
                kept.copies.retain(|copy| closest.iter().any(|node| node.half == *copy));
            }
            for node in others {
                if !kept.copies.contains(&node.half) {
                    let Some(left) = room.checked_sub(1) else { return false };
                    *room = left;
                    kept.copies.push(node.half);
                    let (_, records) = wanted.entry(node.half).or_insert_with(|| (*node, Vec::new()));
                    records.push((key, kept.record.clone()));
                }
            }
        }
        true
    }

    /// Sends records in as many packets as they need.
    pub(super) fn send_copies(
        &mut self,
        now: Time,
        node: Node,
        records: Vec<(Id, Record)>,
        purpose: &Purpose,
    ) {
        let (mut packets, mut room) = (Vec::new(), 0);
        for record in records {
            let bytes = record.encoded().len();
            if bytes > room {
                packets.push(Vec::new());
                room = PACKET_BYTES_MAX - REQUEST_BYTES;
            }
            room -= bytes;
            packets.last_mut().expect("there is one").push(record);
        }
        for records in packets {
            let mut purpose = purpose.clone();
            if let Purpose::Replicate { keys } = &mut purpose {
                keys.extend(records.iter().map(|(key, _)| *key));
            }
            self.ask(now, node, Question::Store { records }, purpose);
        }
    }
}

/// More than a request has beside its records.
const REQUEST_BYTES: usize = 48;
