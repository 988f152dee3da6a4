//! Anti-entropy: two members compare their state, and each sends what the other lacks.
//!
//! The membership table is divided into 64 buckets, each with a digest. If a member's table has differed from
//! its peers' for a while, it sends its bucket digests to one peer in a `Buckets` message. The peer replies
//! with a `Summary` of its entries in the differing buckets. The member then pushes each entry for which its
//! own version is newer, and requests each entry for which the peer's version is newer.

use std::sync::Arc;
use std::time::Duration;

use ovid_agent::time::Time;

use super::digest::bucket_of;
use super::packet::{BUCKETS, Item, Part, SummaryEntry};
use super::problems::Missing;
use super::{Cluster, ClusterEvent, MemberId};

/// How long digests must differ before a sync starts. They differ briefly after every change, while the
/// rumour spreads.
const GRACE: Duration = Duration::from_millis(250);
/// The minimum interval between exchanges started by one member.
pub(super) const INTERVAL: Duration = Duration::from_millis(400);
/// The maximum number of members whose entries are requested in one message.
const WANTED_MAX: usize = 20_000;

impl Cluster {
    /// Compares a peer's digest with ours, and starts an exchange if they have differed for long enough.
    pub(super) fn compare(&mut self, now: Time, peer: MemberId, digest: u32) {
        if digest == self.members.digests.whole() {
            self.differs_since = None;
            self.faults.tables_agree();
            return;
        }
        let since = *self.differs_since.get_or_insert(now);
        if now.since(since) >= GRACE && now.since(self.synced_at) >= INTERVAL {
            self.synced_at = now;
            self.requested(now, peer, Missing::Summary, 0);
            self.start_sync(peer);
        }
    }

    pub(super) fn start_sync(&mut self, peer: MemberId) {
        if let Some(at) = self.address_of(peer) {
            let digests = Part::Buckets(Box::new(*self.members.digests.buckets()));
            self.transport.send(peer, at, &[digests]);
        }
    }

    /// Replies to a peer's bucket digests with a summary of the buckets that differ.
    pub(super) fn summarise(&mut self, peer: MemberId, theirs: &[u32; BUCKETS]) {
        let buckets = self.members.digests.differing(theirs);
        if buckets == 0 {
            return;
        }
        let members = self.members.iter().filter(|(id, _)| buckets >> bucket_of(*id) & 1 == 1);
        let members = members.map(|(id, entry)| entry.summary_entry(id)).collect();
        if let Some(at) = self.address_of(peer) {
            self.transport.send(peer, at, &[Part::Summary { buckets, members }]);
        }
    }

    /// Compares a peer's summary with our table. Pushes the entries that are newer here, and requests those
    /// that are newer at the peer.
    pub(super) fn reconcile(&mut self, now: Time, peer: MemberId, buckets: u64, theirs: Vec<SummaryEntry>) {
        self.faults.summary_arrived();
        let (mut parts, mut wanted) = (Vec::new(), Vec::new());
        let mut known: Vec<MemberId> = Vec::with_capacity(theirs.len());
        for remote in theirs {
            known.push(remote.member);
            let version = self.members.get(remote.member).map(|entry| entry.items.version);
            // Track missing data only for live members. A dead member's entry may never appear here, because
            // entries that are about to be reaped are not added.
            if remote.is_alive() && version < Some(remote.version) {
                self.requested(now, peer, Missing::Member(remote.member), remote.version);
            }
            let Some(entry) = self.members.get(remote.member) else {
                wanted.push((remote.member, 0));
                continue;
            };
            let own = entry.summary_entry(remote.member);
            let (newer, older) = ((own.incarnation, own.state), (remote.incarnation, remote.state));
            if newer > older {
                parts.extend(self.member_update(now, remote.member, true));
            }
            if own.version > remote.version {
                parts.push(self.items_since(remote.member, remote.version));
            }
            if newer < older || own.version < remote.version {
                wanted.push((remote.member, own.version));
            }
        }
        known.sort_unstable();
        let unknown = self
            .members
            .iter()
            .filter(|(id, _)| buckets >> bucket_of(*id) & 1 == 1 && known.binary_search(id).is_err());
        for member in unknown.map(|(id, _)| id).collect::<Vec<_>>() {
            parts.extend(self.member_update(now, member, true));
            parts.push(self.items_since(member, 0));
        }
        if !wanted.is_empty() {
            wanted.truncate(WANTED_MAX);
            parts.push(Part::Want(wanted));
        }
        if let Some(at) = self.address_of(peer) {
            self.transport.send(peer, at, &parts);
        }
    }

    /// Answers a peer's request: for each member in `wanted`, sends its state and the changes to its items
    /// since the given version.
    pub(super) fn send_wanted(&mut self, now: Time, peer: MemberId, wanted: &[(MemberId, u64)]) {
        let (mut parts, mut bytes) = (Vec::new(), 0);
        for (member, version) in wanted.iter().take(WANTED_MAX) {
            // The response is full. The peer will request the remaining items again.
            if bytes > ANSWER_BYTES_MAX {
                break;
            }
            bytes += self.members.get(*member).map_or(0, |entry| entry.items.bytes());
            parts.extend(self.member_update(now, *member, true));
            if self.members.get(*member).is_some_and(|entry| entry.items.version > *version) {
                parts.push(self.items_since(*member, *version));
            }
        }
        if let Some(at) = self.address_of(peer) {
            self.transport.send(peer, at, &parts);
        }
    }

    pub(super) fn items_since(&self, member: MemberId, version: u64) -> Part {
        let Some(entry) = self.members.get(member) else {
            return Part::Items { member, from: 0, to: 0, items: Vec::new() };
        };
        let (from, items) = entry.items.since(version);
        Part::Items { member, from, to: entry.items.version, items }
    }

    /// Applies a delta of a member's items, which leads from version `from` to version `to`.
    pub(super) fn apply_items(
        &mut self,
        now: Time,
        peer: MemberId,
        member: MemberId,
        (from, to): (u64, u64),
        items: Vec<(Arc<str>, Item)>,
    ) {
        if member == self.own {
            return;
        }
        // Skip a delta that is already applied. This is common, because a rumour usually arrives more than
        // once.
        if self.members.get(member).is_some_and(|entry| entry.items.version >= to) {
            return;
        }
        let changes = self.members.change(member, |entry| {
            let known = entry.items.version;
            Some((known, Arc::make_mut(&mut entry.items).apply(from, to, items)?))
        });
        match changes {
            // The member is not in the table, so request its record together with all its items.
            None => self.want(now, peer, member, 0),
            Some(None) => {
                let known = self.members.get(member).map_or(0, |entry| entry.items.version);
                self.want(now, peer, member, known);
            }
            Some(Some((known, keys))) => {
                let is_old = known == 0 && now.since(self.started_at) < HISTORY_WINDOW;
                for key in keys {
                    let value = self.members.get(member).and_then(|entry| entry.items.get(&key)).cloned();
                    self.push_event(ClusterEvent::Item { member, key, value, is_old });
                }
                if self.members.get(member).is_some_and(|entry| entry.items.version > known) {
                    self.rumours.add_items(now, member, known);
                }
            }
        }
    }

    /// Requests `member`'s items from `peer`, unless they were requested recently. Several peers may have
    /// advertised the same version, and asking one of them is enough.
    pub(super) fn want(&mut self, now: Time, peer: MemberId, member: MemberId, version: u64) {
        let asked = self.wanted.get(&member);
        if asked.is_some_and(|at| now.since(*at) < REQUEST_RETRY_INTERVAL) {
            return;
        }
        self.wanted.insert(member, now);
        if let Some(at) = self.address_of(peer) {
            self.transport.send(peer, at, &[Part::Want(vec![(member, version)])]);
        }
    }
}

/// The soft limit on the size of a response.
const ANSWER_BYTES_MAX: usize = 4 << 20;
/// If another member's items first arrive within this time after the local member started, they count as
/// initial state instead of as new changes.
const HISTORY_WINDOW: Duration = Duration::from_secs(10);
/// How long to wait before requesting the same items again.
const REQUEST_RETRY_INTERVAL: Duration = Duration::from_millis(150);
