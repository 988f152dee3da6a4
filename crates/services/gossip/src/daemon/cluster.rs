//! Cluster membership: which members exist, which are alive, and what each member publishes about itself.
//!
//! **Problem.** Hundreds of hosts need to know each other and each other's services without a central server.
//! All members must detect a failed host within seconds, but must not forget a host that is slow or briefly
//! partitioned. The cost must stay at a few hundred bytes per second per host, regardless of cluster size.
//!
//! **State.** Each member has a copy of the whole membership table ([`members`]): every member's record,
//! state and items. An item is a versioned key-value pair. Only its owner changes it, so there are no
//! conflicts.
//!
//! **Messages** ([`packet`]). Members monitor each other with probes ([`probes`]). A member that does not
//! respond is suspected ([`suspicions`]), and is declared failed unless it refutes the suspicion. Updates
//! spread as rumours ([`rumours`]), which each member forwards to a few others. Probes carry a digest of the
//! table ([`digest`]), and members whose digests differ run anti-entropy ([`anti_entropy`]). All packets are
//! encrypted and authenticated ([`keys`]).
//!
//! **Invariants.**
//! - Of two updates about a member, the higher incarnation number wins, and on a tie the worse state wins
//!   (left beats failed, and failed beats alive). Clocks play no part.
//! - Only a member itself increments its incarnation number, to announce that it is alive. The new number
//!   overrides any earlier claim, so a running member that was declared failed rejoins automatically and
//!   cannot be kept out.
//! - Changes to one member's items arrive in order. A value that is quickly overwritten may be skipped.
//! - A member that hears from nobody assumes that it is isolated, and holds off declaring the others dead.
//!   The larger the cluster, the longer it waits.
//!
//! **Sources.** Das, Gupta and Motivala, "SWIM: Scalable Weakly-consistent Infection-style Process Group
//! Membership Protocol", DSN 2002; for Lifeguard, see [`probes`]. This implementation differs from SWIM in
//! how it chooses probe targets, and in comparing digests instead of periodically exchanging the full table.

mod anti_entropy;
mod bootstrap;
mod contacts;
mod cow_map;
mod digest;
mod inbound;
pub(crate) mod keys;
mod members;
mod packet;
mod probes;
mod problems;
mod rumours;
mod suspicions;
#[cfg(test)]
mod tests;
mod timers;
mod transport;
mod updates;

use std::collections::VecDeque;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::hash::fnv;
use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use thiserror::Error;

use self::contacts::Contacts;
use self::keys::Keyring;
use self::members::{Entry, Items, Members};
pub(crate) use self::packet::Record;
use self::packet::{MemberUpdate, Part, UpdateKind};
use self::probes::Probes;
use self::problems::Faults;
use self::rumours::Rumours;
use self::suspicions::Suspicions;
use self::transport::Transport;
pub(crate) use self::transport::{PacketCounters, Transmission};
use super::coordinate::{Coordinate, Position};
use super::model::MemberState;

/// Identifies one life of a member, that is, one run of its process: every start generates a new id. The
/// upper 16 bits are a hash of the rack name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MemberId(pub u64);

impl MemberId {
    fn is_in_rack_of(self, other: Self) -> bool {
        self.0 >> 48 == other.0 >> 48
    }
}

/// A member's settings. All members of a cluster use the same timing settings.
#[derive(Clone, Debug)]
pub(crate) struct ClusterSettings {
    pub record: Record,
    pub keys: Keyring,
    /// Seed members to join through. A seed that is given by host name is represented by a placeholder
    /// address ([`ovid_agent::grid::hosts`]).
    pub contacts: Vec<SocketAddr>,
    /// Whether to discover members by multicast while this member is alone.
    pub multicast: bool,
    /// Whether to adopt a new address when other members report that this member's packets come from it.
    /// False if the operator has set the address.
    pub moves: bool,
    /// How often this member probes each member that it monitors. All members form a ring, ordered by id, and
    /// each monitors its successors.
    pub probe_interval: Duration,
    /// The minimum suspicion timeout in a cluster of ten members.
    pub suspicion: Duration,
    /// How long failed members stay in the table. During that time this member tries to reconnect to them.
    pub keep_failed: Duration,
    /// How long members that have left stay in the table. This is longer than `keep_failed`, so that the
    /// entry outlasts stale gossip that lists the member as alive or failed and would otherwise resurrect it.
    pub keep_left: Duration,
}

impl ClusterSettings {
    pub(crate) fn new(record: Record, keys: Keyring) -> Self {
        Self {
            record,
            keys,
            contacts: Vec::new(),
            multicast: false,
            moves: true,
            probe_interval: Duration::from_secs(1),
            suspicion: Duration::from_secs(1),
            keep_failed: Duration::from_hours(72),
            keep_left: Duration::from_hours(96),
        }
    }

    /// How long a member in `state` stays in the table.
    fn keep(&self, state: MemberState) -> Duration {
        if state == MemberState::Left { self.keep_left } else { self.keep_failed }
    }
}

/// A change for the caller to react to. The membership table has the details.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ClusterEvent {
    /// A member is new, or its record or state has changed.
    Member(MemberId),
    /// A member was removed from the table.
    Forgotten { member: MemberId, name: Arc<str> },
    /// A member set or removed an item. `is_old` means that the item is part of the initial sync of that
    /// member's items.
    Item { member: MemberId, key: Arc<str>, value: Option<Bytes>, is_old: bool },
    /// A message sent directly to this member.
    Direct { from: MemberId, payload: Bytes },
    /// The member at `by` has the same name as this member, and a longer uptime.
    NameTaken { by: SocketAddr },
}

/// Why an item was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum ItemError {
    #[error("the item has {0} bytes, but the limit is {ITEM_BYTES_MAX}")]
    TooLong(usize),
    #[error("a member can publish at most {ITEMS_BYTES_MAX} bytes in total")]
    TooMany,
}

/// The maximum size of an item, including its key.
pub(crate) const ITEM_BYTES_MAX: usize = 512 << 10;
/// The maximum total size of one member's items.
pub(crate) const ITEMS_BYTES_MAX: usize = 2 << 20;

/// The local member's protocol state, including its view of the cluster.
pub(crate) struct Cluster {
    own: MemberId,
    settings: ClusterSettings,
    started_at: Time,
    rng: Rng,
    transport: Transport,
    members: Members,
    /// Members by name. Names are unique.
    names: Arc<SortedMap<Arc<str>, MemberId>>,
    /// The candidates when a random member is needed, split into this rack and all others. A dead member is
    /// removed only when it gets picked.
    same_rack: Vec<MemberId>,
    other_racks: Vec<MemberId>,
    probes: Probes,
    suspicions: Suspicions,
    rumours: Rumours,
    contacts: Contacts,
    faults: Faults,
    /// Whether any probe has been answered, which proves that UDP works in both directions.
    has_ack: bool,
    position: Position,
    coordinates: SortedMap<MemberId, Coordinate>,
    /// The time at which the last packet from any other member arrived.
    heard_at: Time,
    /// Members that this member declared dead while it was hearing from nobody.
    failed_while_isolated: Vec<MemberId>,
    /// The time since which peers' digests have differed from ours.
    differs_since: Option<Time>,
    /// The time at which this member last started anti-entropy.
    synced_at: Time,
    /// For each member whose items this member has recently requested, the time of the request.
    wanted: SortedMap<MemberId, Time>,
    /// The latest report that this member has a different address: the address, the reporter and the time.
    seen_at: (Option<SocketAddr>, MemberId, Time),
    next_reap: Time,
    has_left: bool,
    /// False positives: for each member, how often it has suspected another member that turned out to be
    /// alive.
    false_alarms: SortedMap<MemberId, u64>,
    events: VecDeque<ClusterEvent>,
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("Cluster");
        shown
            .field("own", &self.settings.record)
            .field("members", &self.members.len())
            .finish_non_exhaustive()
    }
}

/// The maximum number of queued events. The caller drains the queue after each input.
const EVENTS_MAX: usize = 1 << 20;

/// The public interface. After each input, the caller drains the events and transmissions.
impl Cluster {
    /// Creates a member that starts at `now`. `incarnation` should exceed the incarnation numbers of the
    /// member's earlier runs; Unix time in milliseconds works. If it is too low, this member learns the
    /// earlier number from other members and raises its own.
    pub(crate) fn new(settings: ClusterSettings, incarnation: u64, mut rng: Rng, now: Time) -> Self {
        let own = MemberId(rack_bits(&settings.record.rack) | rng.number() >> 16 | 1);
        let mut members = Members::default();
        let entry = Entry {
            record: Arc::new(settings.record.clone()),
            incarnation: incarnation.max(1),
            state: MemberState::Alive,
            since: now,
            forget_at: now,
            items: Arc::new(Items::default()),
        };
        members.insert(own, entry);
        Self {
            own,
            started_at: now,
            transport: Transport::new(own, settings.keys.clone()),
            members,
            names: Arc::new([(settings.record.name.clone(), own)].into()),
            same_rack: Vec::new(),
            other_racks: Vec::new(),
            probes: Probes::new(now),
            suspicions: Suspicions::new(own),
            rumours: Rumours::default(),
            contacts: Contacts::new(now, &settings.contacts, settings.multicast),
            faults: Faults::default(),
            has_ack: false,
            position: Position::default(),
            coordinates: SortedMap::new(),
            heard_at: now,
            failed_while_isolated: Vec::new(),
            differs_since: None,
            synced_at: now,
            wanted: SortedMap::new(),
            seen_at: (None, own, now),
            next_reap: now + REAP_INTERVAL,
            has_left: false,
            false_alarms: SortedMap::new(),
            events: [ClusterEvent::Member(own)].into(),
            settings,
            rng,
        }
    }

    pub(crate) fn next_event(&mut self) -> Option<ClusterEvent> {
        self.events.pop_front()
    }

    pub(crate) fn next_transmission(&mut self) -> Option<Transmission> {
        self.transport.transmissions.pop_front()
    }

    pub(crate) fn own(&self) -> MemberId {
        self.own
    }

    /// This member's name, rack and address.
    pub(crate) fn record(&self) -> &Record {
        &self.settings.record
    }

    /// Looks up a member by name.
    pub(crate) fn member_named(&self, name: &str) -> Option<MemberId> {
        self.names.get(name).copied()
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = MemberView<'_>> {
        self.members.iter().map(|(id, entry)| self.view(id, entry))
    }

    /// The other members in ring order, which starts at a different one for each member.
    pub(super) fn others(&self) -> impl Iterator<Item = MemberView<'_>> {
        self.members.after(self.own).map(|(id, entry)| self.view(id, entry))
    }

    pub(crate) fn member(&self, id: MemberId) -> Option<MemberView<'_>> {
        Some(self.view(id, self.members.get(id)?))
    }

    fn view<'c>(&'c self, id: MemberId, entry: &'c Entry) -> MemberView<'c> {
        let coordinate = if id == self.own { self.position.coordinate() } else { self.coordinate_of(id) };
        let false_alarms = self.false_alarms.get(&id).copied().unwrap_or(0);
        MemberView {
            record: &entry.record,
            state: entry.state,
            since: entry.since,
            coordinate,
            false_alarms,
            entry,
        }
    }

    /// The number of live members, including this member.
    pub(crate) fn alive(&self) -> usize {
        self.members.alive()
    }

    /// A digest of the membership table. Members with the same view have the same digest.
    pub(crate) fn digest(&self) -> u32 {
        self.members.digests.whole()
    }

    pub(crate) fn counters(&self) -> PacketCounters {
        self.transport.counters
    }

    /// Publishes an item to all members. Does nothing if the item already has this value.
    pub(crate) fn set(&mut self, now: Time, key: &str, value: impl Into<Bytes>) -> Result<(), ItemError> {
        let value = value.into();
        let items = &self.members.get(self.own).expect("the local member is in the table").items;
        if items.get(key) == Some(&value) {
            return Ok(());
        }
        let bytes = key.len() + value.len();
        if bytes > ITEM_BYTES_MAX {
            return Err(ItemError::TooLong(bytes));
        }
        let previous = items.get(key).map_or(0, |previous| key.len() + previous.len());
        if items.bytes() - previous + bytes > ITEMS_BYTES_MAX {
            return Err(ItemError::TooMany);
        }
        self.change_item(now, key, Some(value));
        Ok(())
    }

    /// Removes one of this member's items.
    pub(crate) fn remove(&mut self, now: Time, key: &str) {
        if self.members.get(self.own).is_some_and(|own| own.items.get(key).is_some()) {
            self.change_item(now, key, None);
        }
    }

    fn change_item(&mut self, now: Time, key: &str, value: Option<Bytes>) {
        let from = self.members.change(self.own, |own| {
            Arc::make_mut(&mut own.items).set(key, value.clone());
            own.items.version - 1
        });
        self.push_event(ClusterEvent::Item { member: self.own, key: key.into(), value, is_old: false });
        self.rumours.add_items(now, self.own, from.expect("the local member is in the table"));
    }

    /// Sends a message to one member. The message is lost if the member is unreachable.
    pub(crate) fn send(&mut self, to: MemberId, payload: Bytes) {
        if to == self.own {
            self.push_event(ClusterEvent::Direct { from: to, payload });
        } else if let Some(at) = self.address_of(to) {
            self.transport.send(to, at, &[Part::Direct { payload }]);
        }
    }

    /// Joins through the member at `contact`, retrying until it responds.
    pub(crate) fn join(&mut self, now: Time, contact: SocketAddr) {
        self.contacts.add(now, contact);
    }

    /// Like [`Cluster::join`], for the stored addresses of members, which may be gone for good. They replace
    /// those of the last call. The members in the table need no such attempts.
    pub(super) fn remember(&mut self, addresses: &[SocketAddr]) {
        self.contacts.forget_all_but(addresses);
        for address in addresses {
            if self.members.iter().all(|(_, entry)| entry.record.address != *address) {
                self.contacts.remember(*address);
            }
        }
    }

    /// For how long this member has heard from nobody, if that is unusual. Its table may be that old.
    pub(super) fn isolation(&self, now: Time) -> Option<Duration> {
        let silence = now.since(self.heard_at);
        let expects_others =
            || self.is_joining() || self.others().any(|view| view.state != MemberState::Left);
        (silence > self.settings.probe_interval * 2 && expects_others()).then_some(silence)
    }

    /// Leaves gracefully, so that the others do not treat this member as failed. This member then stops
    /// participating.
    pub(crate) fn leave(&mut self, now: Time) {
        if self.has_left {
            return;
        }
        let forget_at = now + self.settings.keep_left;
        self.members.change(self.own, |own| {
            (own.state, own.since, own.forget_at) = (MemberState::Left, now, forget_at);
        });
        self.rumours.add_state(now, self.own);
        // Send several rounds now, because this member will not be there to retransmit.
        for _ in 0..3 {
            self.gossip_round(now);
        }
        self.has_left = true;
    }

    /// Marks a failed member as left, throughout the cluster, until that member restarts. If the member is in
    /// fact alive, it refutes this immediately. With `prune`, the member is removed from the table after a
    /// minute. Returns `false` if no other member has this name.
    pub(crate) fn force_leave(&mut self, now: Time, name: &str, prune: bool) -> bool {
        let Some(id) = self.member_named(name).filter(|id| *id != self.own) else { return false };
        let age = if prune { self.settings.keep_left.saturating_sub(PRUNED_AFTER) } else { Duration::ZERO };
        // The other members ignore a second `Left` update unless it has a higher incarnation number.
        self.members
            .change(id, |entry| entry.incarnation += u64::from(prune && entry.state == MemberState::Left));
        self.set_state(now, id, MemberState::Left, age);
        true
    }

    /// Replaces the keyring. All members must share at least one key at all times.
    pub(crate) fn use_keys(&mut self, keys: Keyring) {
        self.transport.use_keys(keys);
    }

    pub(crate) fn keys(&self) -> &Keyring {
        self.transport.keyring()
    }

    fn push_event(&mut self, event: ClusterEvent) {
        if self.events.len() < EVENTS_MAX {
            self.events.push_back(event);
        }
    }

    /// The address at which to reach a member: the source address of its last datagram, or else its
    /// advertised address.
    fn address_of(&self, member: MemberId) -> Option<SocketAddr> {
        let heard = self.transport.peer_state(member).and_then(|peer_state| peer_state.address);
        heard.or_else(|| self.members.get(member).map(|entry| entry.record.address))
    }

    fn coordinate_of(&self, member: MemberId) -> Coordinate {
        self.coordinates.get(&member).copied().unwrap_or_default()
    }

    /// How long ago a member failed or left.
    fn age_of(&self, now: Time, entry: &Entry) -> Duration {
        self.settings.keep(entry.state).saturating_sub(entry.forget_at.since(now))
    }

    /// The update that describes this member.
    fn own_update(&self, now: Time) -> Part {
        self.member_update(now, self.own, true).expect("the local member is in the table")
    }

    /// The update that describes `member`. Set `with_record` if the receiver may not know the member yet.
    fn member_update(&self, now: Time, member: MemberId, with_record: bool) -> Option<Part> {
        let entry = self.members.get(member)?;
        let record = || with_record.then(|| Record::clone(&entry.record));
        let age_s = self.age_of(now, entry).as_secs();
        let kind = match entry.state {
            MemberState::Alive => UpdateKind::Alive(Record::clone(&entry.record)),
            MemberState::Suspected if with_record => UpdateKind::Alive(Record::clone(&entry.record)),
            MemberState::Suspected => UpdateKind::Suspected { by: self.suspicions.by(member) },
            MemberState::Failed => UpdateKind::Failed { age_s, by: self.own, record: record() },
            MemberState::Left => UpdateKind::Left { age_s, record: record() },
        };
        Some(Part::Member(MemberUpdate { member, incarnation: entry.incarnation, kind }))
    }
}

/// A read-only view of a member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemberView<'c> {
    pub record: &'c Record,
    pub state: MemberState,
    /// The time at which the member entered `state`.
    pub since: Time,
    pub coordinate: Coordinate,
    /// How often the viewed member has suspected another member that turned out to be alive.
    pub false_alarms: u64,
    entry: &'c Entry,
}

impl<'c> MemberView<'c> {
    pub(crate) fn item(&self, key: &str) -> Option<&'c Bytes> {
        self.entry.items.get(key)
    }

    pub(crate) fn items(&self) -> impl Iterator<Item = (&'c str, &'c Bytes)> {
        self.entry.items.iter().map(|(key, value)| (&**key, value))
    }
}

/// How long a member stays in the table after a force-leave with `prune`. By then all other members have
/// marked it as left too.
const PRUNED_AFTER: Duration = Duration::from_secs(60);
/// How often expired members are reaped.
const REAP_INTERVAL: Duration = Duration::from_secs(10);

/// The bits of a member id that depend on the rack. Members of a rack share them, and are therefore adjacent
/// in the ring, which orders all members by id.
fn rack_bits(rack: &str) -> u64 {
    let hash = fnv(rack);
    (hash ^ hash >> 32) << 48
}
