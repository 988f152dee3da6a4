//! The routing table: one k-bucket for each length of the prefix that a contact's id shares with this node's
//! id.
//!
//! A node becomes a contact only after it has proved its id at its address. Other known nodes wait in the
//! bucket's *replacement cache* until they can replace an unresponsive contact.
//!
//! **Rules** (Kademlia, sections 2.2 and 2.4).
//! - A full bucket keeps its contacts as long as they respond. Long-lived nodes are likely to stay, and a
//!   flood of new nodes cannot displace them.
//! - A contact is pinged after it has been silent for a quarter of its time in the table. Contacts
//!   are therefore checked often if nodes stay online only briefly, and rarely if they stay long.
//! - An unresponsive contact is evicted if a replacement exists. Otherwise it stays and is retried, because
//!   this node's own network may be down. Meanwhile it is left out of responses to other nodes.
//! - As in discv5, one address range (a /24 or /48 prefix) is limited to two contacts per bucket and ten in
//!   the whole table.

use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::time::Time;

use super::id::{Id, Node, ShortId};
use super::ranges::{Range, RangeCounts};

#[derive(Clone, Copy, Debug)]
pub(super) struct Contact {
    pub(super) id: Id,
    pub(super) address: SocketAddr,
    /// When the contact was added.
    since: Time,
    /// When the contact last responded.
    answered_at: Time,
    /// The time of the next ping to the contact.
    check_at: Time,
    /// The number of consecutive requests that timed out.
    timeouts: u8,
}

#[derive(Debug, Default)]
struct Bucket {
    contacts: Vec<Contact>,
    /// The replacement cache, with the most recent node last.
    replacements: Vec<Node>,
}

#[derive(Debug)]
pub(super) struct RoutingTable {
    own: Id,
    /// Kademlia's k: the maximum number of contacts per bucket.
    bucket_size: usize,
    buckets: Vec<Bucket>,
    ranges: RangeCounts,
}

/// The result of offering a responsive node to the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// The node was already a contact.
    Known,
    /// The node has been added.
    New,
    /// The node's bucket is full, or its address range has too many contacts.
    Refused,
}

/// The bounds on the interval between two pings to a contact.
const CHECK_MIN: Duration = Duration::from_secs(25);
const CHECK_MAX: Duration = Duration::from_mins(15);
/// The base of the exponential backoff. The first retry waits twice this long.
const RETRY_BACKOFF: Duration = Duration::from_secs(4);
/// A contact is dropped after this many consecutive timeouts, even if it has no replacement.
const TIMEOUTS_MAX: u8 = 6;
/// How many of the buckets nearest to this node's id count as *near*. In those buckets, a node aims to know
/// almost all existing nodes.
const NEAR_BUCKETS: usize = 5;
const RANGE_BUCKET_MAX: usize = 2;
const RANGE_TABLE_MAX: usize = 10;

impl RoutingTable {
    pub(super) fn new(own: Id, bucket_size: usize) -> Self {
        Self { own, bucket_size, buckets: Vec::new(), ranges: RangeCounts::default() }
    }

    /// The contacts that responded to their last request.
    pub(super) fn contacts(&self) -> impl Iterator<Item = &Contact> {
        self.buckets.iter().flat_map(|bucket| &bucket.contacts).filter(|contact| contact.timeouts == 0)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.contacts().next().is_none()
    }

    /// Whether a node has proved its id at this address.
    pub(super) fn has_proved(&self, node: Node) -> bool {
        self.id_at(node).is_some()
    }

    /// The id that a node has proved at this address.
    pub(super) fn id_at(&self, node: Node) -> Option<Id> {
        self.find(node.short_id).filter(|contact| contact.address == node.address).map(|contact| contact.id)
    }

    /// Whether the table has a contact with this node's id but a different address.
    pub(super) fn has_moved(&self, node: Node) -> bool {
        self.find(node.short_id).is_some_and(|contact| contact.address != node.address)
    }

    fn find(&self, short_id: ShortId) -> Option<&Contact> {
        let bucket = self.buckets.get(self.bucket_index(short_id))?;
        bucket.contacts.iter().find(|contact| contact.id.short_id() == short_id)
    }

    /// The index of the bucket for this id.
    fn bucket_index(&self, short_id: ShortId) -> usize {
        (short_id.to_id().common_bits(self.own.short_id().to_id()).min(127)) as usize
    }

    fn bucket(&mut self, short_id: ShortId) -> &mut Bucket {
        let index = self.bucket_index(short_id);
        if self.buckets.len() <= index {
            self.buckets.resize_with(index + 1, Bucket::default);
        }
        &mut self.buckets[index]
    }

    /// Adds or refreshes a node that has sent an authenticated response.
    pub(super) fn answered(&mut self, now: Time, id: Id, address: SocketAddr) -> Admission {
        let (size, node) = (self.bucket_size, Node { short_id: id.short_id(), address });
        let range = Range::of(address);
        let is_crowded = self.ranges.of(range) >= RANGE_TABLE_MAX;
        let bucket = self.bucket(node.short_id);
        bucket.replacements.retain(|replacement| replacement.short_id != node.short_id);
        let near = |contact: &&Contact| range.is_some() && Range::of(contact.address) == range;
        let is_crowded = is_crowded || bucket.contacts.iter().filter(near).count() >= RANGE_BUCKET_MAX;
        if let Some(contact) = bucket.contacts.iter_mut().find(|contact| contact.id == id) {
            if contact.address != address {
                // The node has moved. Keep the old address while it still responds, in case the new one is
                // false.
                if contact.timeouts == 0 || is_crowded {
                    return Admission::Refused;
                }
                let former = std::mem::replace(&mut contact.address, address);
                self.ranges.remove(former);
                self.ranges.add(address);
                return self.answered(now, id, address);
            }
            contact.answered(now);
            return Admission::Known;
        }
        if is_crowded {
            return Admission::Refused;
        }
        let contact = Contact::new(now, id, address);
        if bucket.contacts.len() < size {
            bucket.contacts.push(contact);
        } else if let Some(silent) = bucket.contacts.iter_mut().max_by_key(|contact| contact.timeouts)
            && silent.timeouts > 0
        {
            let former = std::mem::replace(silent, contact);
            self.ranges.remove(former.address);
        } else {
            // Ping the least recently seen contact. If it does not respond, the new node replaces it.
            if let Some(stalest) = bucket.contacts.iter_mut().min_by_key(|contact| contact.answered_at)
                && now.since(stalest.answered_at) >= CHECK_MIN
            {
                stalest.check_at = stalest.check_at.min(now);
            }
            bucket.add_replacement(node, size);
            return Admission::Refused;
        }
        self.ranges.add(address);
        Admission::New
    }

    /// Notes that a request to a node timed out.
    pub(super) fn silent(&mut self, now: Time, node: Node) {
        let bucket = self.bucket(node.short_id);
        bucket.replacements.retain(|replacement| *replacement != node);
        let Some(index) = bucket
            .contacts
            .iter()
            .position(|contact| contact.id.short_id() == node.short_id && contact.address == node.address)
        else {
            return;
        };
        let (has_replacement, contact) = (!bucket.replacements.is_empty(), &mut bucket.contacts[index]);
        contact.timeouts += 1;
        contact.check_at = now + RETRY_BACKOFF * (1 << contact.timeouts.min(8));
        if contact.timeouts >= TIMEOUTS_MAX || contact.timeouts > 1 && has_replacement {
            let contact = bucket.contacts.remove(index);
            self.ranges.remove(contact.address);
        }
    }

    /// Puts a node in the replacement cache after another node has listed it in a response.
    pub(super) fn named(&mut self, node: Node) {
        let size = self.bucket_size;
        if node.short_id == self.own.short_id() {
            return;
        }
        let bucket = self.bucket(node.short_id);
        if bucket.contacts.iter().all(|contact| contact.id.short_id() != node.short_id) {
            bucket.add_replacement(node, size);
        }
    }

    /// Whether an unverified node is worth a ping: either its bucket has room for it, or it is a contact that
    /// has changed its address.
    pub(super) fn wants(&self, node: Node) -> bool {
        if node.short_id == self.own.short_id() || self.ranges.of(Range::of(node.address)) >= RANGE_TABLE_MAX
        {
            return false;
        }
        let Some(bucket) = self.buckets.get(self.bucket_index(node.short_id)) else { return true };
        match bucket.contacts.iter().find(|contact| contact.id.short_id() == node.short_id) {
            Some(contact) => contact.address != node.address,
            None => bucket.has_room(self.bucket_size),
        }
    }

    /// The contacts that are due for a ping.
    pub(super) fn due_for_check(&mut self, now: Time) -> Vec<Node> {
        let mut due = Vec::new();
        for contact in self.buckets.iter_mut().flat_map(|bucket| &mut bucket.contacts) {
            if contact.check_at <= now {
                // This time is provisional, since the ping's response or timeout will reset it.
                contact.check_at = now + CHECK_MIN;
                due.push(contact.node());
            }
        }
        due
    }

    /// Takes one replacement for each bucket that has room, nearest buckets first.
    ///
    /// Only the nearest buckets are filled completely from the replacement cache. The other buckets reserve
    /// half of their space for nodes that contact this node directly. The reason is that malicious nodes,
    /// which list only each other in responses, are overrepresented in the cache.
    pub(super) fn replacements_to_verify(&mut self, count: usize) -> Vec<Node> {
        // Responses can contain invented ids, so the nearest buckets are determined from verified contacts
        // only.
        let known =
            self.buckets.iter().rposition(|bucket| !bucket.contacts.is_empty()).map_or(0, |last| last + 1);
        let (size, near) = (self.bucket_size, known.saturating_sub(NEAR_BUCKETS));
        let buckets = self.buckets.iter_mut().enumerate().rev();
        let wanting = buckets
            .filter(|(index, bucket)| bucket.has_room(if *index >= near { size } else { size.div_ceil(2) }));
        wanting.filter_map(|(_, bucket)| bucket.replacements.pop()).take(count).collect()
    }

    /// The indexes of the buckets that would not be full even with their replacements. Buckets nearer than
    /// the nearest full one are skipped, because no further nodes exist for them.
    pub(super) fn buckets_to_fill(&self) -> Vec<u32> {
        let full = self.buckets.iter().rposition(|bucket| !bucket.has_room(self.bucket_size)).unwrap_or(0);
        let with_room = self.buckets[..full.min(self.buckets.len())]
            .iter()
            .enumerate()
            .filter(|(_, bucket)| bucket.contacts.len() + bucket.replacements.len() < self.bucket_size);
        with_room.filter_map(|(index, _)| u32::try_from(index).ok()).collect()
    }

    /// The responsive contacts closest to `to`, ordered by distance.
    pub(super) fn closest(&self, to: Id, count: usize) -> Vec<Node> {
        self.closest_of(to, count, |bucket, nodes| {
            let answering = bucket.contacts.iter().filter(|contact| contact.timeouts == 0);
            nodes.extend(answering.map(Contact::node));
        })
    }

    /// The starting nodes for a lookup. Like [`closest`](Self::closest), but includes replacements and
    /// unresponsive contacts.
    pub(super) fn candidates(&self, to: Id, count: usize) -> Vec<Node> {
        self.closest_of(to, count, |bucket, nodes| {
            nodes.extend(bucket.contacts.iter().map(Contact::node));
            nodes.extend(&bucket.replacements);
        })
    }

    /// Visits the buckets in order of their distance to `to`: first the bucket that covers `to`, then all
    /// buckets with longer prefixes, then the buckets with ever shorter prefixes.
    fn closest_of(&self, to: Id, count: usize, take: impl Fn(&Bucket, &mut Vec<Node>)) -> Vec<Node> {
        let index = self.bucket_index(to.short_id()).min(self.buckets.len());
        let mut nodes = Vec::with_capacity(2 * self.bucket_size);
        let sort = |nodes: &mut [Node]| nodes.sort_unstable_by_key(|node| node.short_id.to_id().distance(to));
        if let Some(own) = self.buckets.get(index) {
            take(own, &mut nodes);
            sort(&mut nodes);
        }
        if nodes.len() < count {
            let sorted = nodes.len();
            self.buckets.iter().skip(index + 1).for_each(|bucket| take(bucket, &mut nodes));
            sort(&mut nodes[sorted..]);
        }
        for bucket in self.buckets[..index].iter().rev() {
            if nodes.len() >= count {
                break;
            }
            let sorted = nodes.len();
            take(bucket, &mut nodes);
            sort(&mut nodes[sorted..]);
        }
        nodes.truncate(count);
        nodes
    }
}

impl Contact {
    fn new(now: Time, id: Id, address: SocketAddr) -> Self {
        Self { id, address, since: now, answered_at: now, check_at: now + CHECK_MIN, timeouts: 0 }
    }

    pub(super) fn node(&self) -> Node {
        Node { short_id: self.id.short_id(), address: self.address }
    }

    fn answered(&mut self, now: Time) {
        self.timeouts = 0;
        self.answered_at = now;
        self.check_at = now + (now.since(self.since) / 4).clamp(CHECK_MIN, CHECK_MAX);
    }
}

impl Bucket {
    /// Whether the bucket has a free slot or an unresponsive contact.
    fn has_room(&self, size: usize) -> bool {
        self.contacts.iter().filter(|contact| contact.timeouts == 0).count() < size
    }

    fn add_replacement(&mut self, node: Node, size: usize) {
        self.replacements.retain(|replacement| replacement.short_id != node.short_id);
        if self.replacements.len() >= size {
            self.replacements.remove(0);
        }
        self.replacements.push(node);
    }
}
