//! The routing table: one k-bucket for each length of the prefix that a contact's id shares with this node's
//! id.
//!
//! A node becomes a contact only after it has proved its id at its address. Other known nodes wait in the
//! bucket's *replacement cache* until they can replace an unresponsive contact.
//!
//! **Rules** (Kademlia, sections 2.2 and 2.4).
//! - A full bucket keeps its contacts as long as they respond. Long-lived nodes are likely to stay, and a
//!   flood of new nodes cannot displace them.
//! - A contact is pinged after it has been silent for a quarter of the time that it has been known. Contacts
//!   are therefore checked often when sessions are short, and rarely when they are long.
//! - An unresponsive contact is evicted if a replacement exists. Otherwise it stays and is retried, because
//!   the local network may be down, but it is not passed on to other nodes.
//! - As in discv5, one address range may have at most two contacts per bucket and ten in the whole table.

use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::time::Time;

use super::id::{Half, Id, Node};
use super::ranges::{Range, RangeCounts};

#[derive(Clone, Copy, Debug)]
pub(super) struct Contact {
    pub(super) id: Id,
    pub(super) address: SocketAddr,
    /// When the contact was added.
    since: Time,
    /// When the contact last responded.
    answered_at: Time,
    /// When the contact is pinged next.
    check_at: Time,
    /// The number of consecutive requests that timed out.
    silences: u8,
}

#[derive(Debug, Default)]
struct Bucket {
    contacts: Vec<Contact>,
    /// The replacement cache, with the most recent node last.
    spares: Vec<Node>,
}

#[derive(Debug)]
pub(super) struct Table {
    own: Id,
    /// Kademlia's k.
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
const CHECK_MAX: Duration = Duration::from_secs(900);
/// The base of the exponential backoff. The first retry waits twice this long.
const TRY_AGAIN: Duration = Duration::from_secs(4);
/// A contact is dropped after this many consecutive timeouts, even if it has no replacement.
const SILENCES_MAX: u8 = 6;
/// The number of nearest buckets, in which a node aims to know (nearly) all nodes.
const NEAR_BUCKETS: usize = 5;
const RANGE_BUCKET_MAX: usize = 2;
const RANGE_TABLE_MAX: usize = 10;

impl Table {
    pub(super) fn new(own: Id, bucket_size: usize) -> Self {
        Self { own, bucket_size, buckets: Vec::new(), ranges: RangeCounts::default() }
    }

    /// The contacts that responded to their last request.
    pub(super) fn contacts(&self) -> impl Iterator<Item = &Contact> {
        self.buckets.iter().flat_map(|bucket| &bucket.contacts).filter(|contact| contact.silences == 0)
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
        self.find(node.half).filter(|contact| contact.address == node.address).map(|contact| contact.id)
    }

    /// Whether this id is a contact at a different address.
    pub(super) fn has_moved(&self, node: Node) -> bool {
        self.find(node.half).is_some_and(|contact| contact.address != node.address)
    }

    fn find(&self, half: Half) -> Option<&Contact> {
        let bucket = self.buckets.get(self.place(half))?;
        bucket.contacts.iter().find(|contact| contact.id.half() == half)
    }

    /// The index of the bucket for this id.
    fn place(&self, half: Half) -> usize {
        (half.place().common_bits(self.own.half().place()).min(127)) as usize
    }

    fn bucket(&mut self, half: Half) -> &mut Bucket {
        let place = self.place(half);
        if self.buckets.len() <= place {
            self.buckets.resize_with(place + 1, Bucket::default);
        }
        &mut self.buckets[place]
    }

    /// Adds or refreshes a node that has sent an authenticated response.
    pub(super) fn answered(&mut self, now: Time, id: Id, address: SocketAddr) -> Admission {
        let (size, node) = (self.bucket_size, Node { half: id.half(), address });
        let range = Range::of(address);
        let is_crowded = self.ranges.of(range) >= RANGE_TABLE_MAX;
        let bucket = self.bucket(node.half);
        bucket.spares.retain(|spare| spare.half != node.half);
        let near = |contact: &&Contact| range.is_some() && Range::of(contact.address) == range;
        let is_crowded = is_crowded || bucket.contacts.iter().filter(near).count() >= RANGE_BUCKET_MAX;
        if let Some(contact) = bucket.contacts.iter_mut().find(|contact| contact.id == id) {
            if contact.address != address {
                // The node has moved. Keep the old address while it still responds, in case the new one is
                // false.
                if contact.silences == 0 || is_crowded {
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
        } else if let Some(silent) = bucket.contacts.iter_mut().max_by_key(|contact| contact.silences)
            && silent.silences > 0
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
            bucket.keep_spare(node, size);
            return Admission::Refused;
        }
        self.ranges.add(address);
        Admission::New
    }

    /// Records that a request to a node timed out.
    pub(super) fn silent(&mut self, now: Time, node: Node) {
        let bucket = self.bucket(node.half);
        bucket.spares.retain(|spare| *spare != node);
        let Some(place) = bucket
            .contacts
            .iter()
            .position(|contact| contact.id.half() == node.half && contact.address == node.address)
        else {
            return;
        };
        let (has_spare, contact) = (!bucket.spares.is_empty(), &mut bucket.contacts[place]);
        contact.silences += 1;
        contact.check_at = now + TRY_AGAIN * (1 << contact.silences.min(8));
        if contact.silences >= SILENCES_MAX || contact.silences > 1 && has_spare {
            let contact = bucket.contacts.remove(place);
            self.ranges.remove(contact.address);
        }
    }

    /// Adds a node from another node's response to the replacement cache.
    pub(super) fn named(&mut self, node: Node) {
        let size = self.bucket_size;
        if node.half == self.own.half() {
            return;
        }
        let bucket = self.bucket(node.half);
        if bucket.contacts.iter().all(|contact| contact.id.half() != node.half) {
            bucket.keep_spare(node, size);
        }
    }

    /// Whether an unverified node is worth a ping: it would become a contact, or it has moved.
    pub(super) fn wants(&self, node: Node) -> bool {
        if node.half == self.own.half() || self.ranges.of(Range::of(node.address)) >= RANGE_TABLE_MAX {
            return false;
        }
        let Some(bucket) = self.buckets.get(self.place(node.half)) else { return true };
        match bucket.contacts.iter().find(|contact| contact.id.half() == node.half) {
            Some(contact) => contact.address != node.address,
            None => bucket.has_room(self.bucket_size),
        }
    }

    /// The contacts that are due for a ping.
    pub(super) fn due_for_check(&mut self, now: Time) -> Vec<Node> {
        let mut due = Vec::new();
        for contact in self.buckets.iter_mut().flat_map(|bucket| &mut bucket.contacts) {
            if contact.check_at <= now {
                // Provisional: the response or the timeout reschedules the ping.
                contact.check_at = now + CHECK_MIN;
                due.push(contact.node());
            }
        }
        due
    }

    /// Takes one replacement for each bucket that has room, nearest buckets first.
    ///
    /// Only the nearest buckets are filled completely from the replacement cache. The other buckets reserve
    /// half of their space for nodes that contact this node directly. Malicious nodes return only each other,
    /// so they are overrepresented in the cache.
    pub(super) fn spares_to_prove(&mut self, count: usize) -> Vec<Node> {
        // Responses can contain invented ids, so only buckets with verified contacts show how near the
        // nearest nodes are.
        let known =
            self.buckets.iter().rposition(|bucket| !bucket.contacts.is_empty()).map_or(0, |last| last + 1);
        let (size, near) = (self.bucket_size, known.saturating_sub(NEAR_BUCKETS));
        let buckets = self.buckets.iter_mut().enumerate().rev();
        let wanting = buckets
            .filter(|(place, bucket)| bucket.has_room(if *place >= near { size } else { size.div_ceil(2) }));
        wanting.filter_map(|(_, bucket)| bucket.spares.pop()).take(count).collect()
    }

    /// The indexes of the buckets that are short of both contacts and replacements. The nearest buckets are
    /// skipped, because no more nodes exist for them.
    pub(super) fn buckets_to_fill(&self) -> Vec<u32> {
        let full = self.buckets.iter().rposition(|bucket| !bucket.has_room(self.bucket_size)).unwrap_or(0);
        let with_room = self.buckets[..full.min(self.buckets.len())]
            .iter()
            .enumerate()
            .filter(|(_, bucket)| bucket.contacts.len() + bucket.spares.len() < self.bucket_size);
        with_room.filter_map(|(place, _)| u32::try_from(place).ok()).collect()
    }

    /// The responsive contacts closest to `to`, ordered by distance.
    pub(super) fn closest(&self, to: Id, count: usize) -> Vec<Node> {
        self.closest_of(to, count, |bucket, nodes| {
            let answering = bucket.contacts.iter().filter(|contact| contact.silences == 0);
            nodes.extend(answering.map(Contact::node));
        })
    }

    /// The starting nodes for a lookup. Like [`closest`](Self::closest), but includes replacements and
    /// unresponsive contacts.
    pub(super) fn candidates(&self, to: Id, count: usize) -> Vec<Node> {
        self.closest_of(to, count, |bucket, nodes| {
            nodes.extend(bucket.contacts.iter().map(Contact::node));
            nodes.extend(&bucket.spares);
        })
    }

    /// Visits the buckets in order of their distance to `to`: first the bucket that covers `to`, then all
    /// buckets with longer prefixes, then the buckets with ever shorter prefixes.
    fn closest_of(&self, to: Id, count: usize, take: impl Fn(&Bucket, &mut Vec<Node>)) -> Vec<Node> {
        let place = self.place(to.half()).min(self.buckets.len());
        let mut nodes = Vec::with_capacity(2 * self.bucket_size);
        let sort = |nodes: &mut [Node]| nodes.sort_unstable_by_key(|node| node.half.place().distance(to));
        if let Some(own) = self.buckets.get(place) {
            take(own, &mut nodes);
            sort(&mut nodes);
        }
        if nodes.len() < count {
            let sorted = nodes.len();
            self.buckets.iter().skip(place + 1).for_each(|bucket| take(bucket, &mut nodes));
            sort(&mut nodes[sorted..]);
        }
        for bucket in self.buckets[..place].iter().rev() {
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
        Self { id, address, since: now, answered_at: now, check_at: now + CHECK_MIN, silences: 0 }
    }

    pub(super) fn node(&self) -> Node {
        Node { half: self.id.half(), address: self.address }
    }

    fn answered(&mut self, now: Time) {
        self.silences = 0;
        self.answered_at = now;
        self.check_at = now + (now.since(self.since) / 4).clamp(CHECK_MIN, CHECK_MAX);
    }
}

impl Bucket {
    /// Whether the bucket has a free slot or an unresponsive contact.
    fn has_room(&self, size: usize) -> bool {
        self.contacts.iter().filter(|contact| contact.silences == 0).count() < size
    }

    fn keep_spare(&mut self, node: Node, size: usize) {
        self.spares.retain(|spare| spare.half != node.half);
        if self.spares.len() >= size {
            self.spares.remove(0);
        }
        self.spares.push(node);
    }
}
