//! Replicates records to nodes that have become one of the closest to a key.
//!
//! Kademlia replicates each record hourly, but if nodes stay for only minutes, a record's holders are gone by
//! then. Here, a node instead scans its records whenever its neighbours (the nodes with the closest ids)
//! change. It sends each record to any of the key's closest nodes that lack it. Only the two nodes closest to
//! the key do this (Kademlia, section 2.5). One would not be enough, since it may be malicious.

use std::time::Duration;

use ovid_agent::codec::Encoded;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

use super::Dht;
use super::id::{Id, Node, ShortId};
use super::packet::{PACKET_BYTES_MAX, Rpc};
use super::record::Record;
use super::requests::Purpose;

/// The records to send, by recipient.
type Wanted = SortedMap<ShortId, (Node, Vec<(Id, Record)>)>;

#[derive(Debug, Default)]
pub(super) struct Replication {
    /// The time of the first neighbour change since the last scan began.
    changed_at: Option<Time>,
    /// The next key of the scan in progress.
    next: Option<Id>,
}

/// How many of the closest nodes replicate a record.
const REPLICATORS: usize = 2;
/// Neighbour changes within this time are batched into one scan.
const DELAY: Duration = Duration::from_secs(2);
/// The rate limit on scanned keys.
const KEYS_PER_SECOND: usize = 512;
/// The rate limit on replicated records.
pub(super) const COPIES_PER_SECOND: usize = 256;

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
        let (mut wanted, mut room) = (Wanted::new(), COPIES_PER_SECOND);
        for _ in 0..KEYS_PER_SECOND {
            let Some(key) = self.store.key_from(from) else {
                self.replication.next = None;
                break;
            };
            if !self.find_missing(now, key, &mut wanted, &mut room) {
                // Resume with this key in the next second.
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

    /// Adds to `wanted` the records of `key` that one of the closest nodes lacks. Returns `false` if the
    /// budget `room` ran out.
    fn find_missing(&mut self, now: Time, key: Id, wanted: &mut Wanted, room: &mut usize) -> bool {
        let closest = self.table.closest(key, self.settings.copies);
        let own = self.key.id().distance(key);
        let rank = closest.partition_point(|node| node.short_id.to_id().distance(key) < own);
        if rank >= REPLICATORS {
            return true;
        }
        let others = &closest[..closest.len().min(self.settings.copies - 1)];
        for kept in self.store.kept_mut(key).filter(|kept| now < kept.expires_at) {
            // Forget former holders only when the list has grown long. A node can drop out of the closest
            // nodes merely by missing a request, and then still has its copy when it returns.
            if kept.copies.len() > 2 * self.settings.copies {
                kept.copies.retain(|copy| closest.iter().any(|node| node.short_id == *copy));
            }
            for node in others {
                if !kept.copies.contains(&node.short_id) {
                    let Some(left) = room.checked_sub(1) else { return false };
                    *room = left;
                    kept.copies.push(node.short_id);
                    let (_, records) = wanted.entry(node.short_id).or_insert_with(|| (*node, Vec::new()));
                    records.push((key, kept.record.clone()));
                }
            }
        }
        true
    }

    /// Sends records in as many packets as necessary.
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
            self.send_request(now, node, Rpc::Store { records }, purpose);
        }
    }
}

/// An upper bound on the size of a `Store` request without its records.
const REQUEST_BYTES: usize = 48;
