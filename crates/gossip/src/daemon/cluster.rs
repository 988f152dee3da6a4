//! The members of an overlay: who is there, who is alive, and what each of them tells about itself.
//!
//! **Problem.** Hundreds of hosts want to know each other and each other's services, without a server that has the list. A host that dies is
//! known dead by all within seconds, one that is slow or cut off for a while is not forgotten, and all that costs each host a few hundred
//! bytes a second, however many there are.
//!
//! **State.** Each member has a copy of the whole table ([`members`]): for each member its record, its state, and the items that it owns.
//! An item has a key, a value and a version. Only its owner changes it, so there are no conflicts.
//!
//! **Messages** ([`packet`]). Members watch each other by probes ([`probes`]). A member that does not answer is suspected ([`suspicions`]), and
//! has failed unless it defends itself. News spreads as rumours ([`rumours`]): everyone sends it to a few others. Probes carry a digest of the
//! table ([`digest`]); members whose digests differ exchange what the other one lacks ([`syncing`]). All packets are sealed ([`keys`]).
//!
//! **Invariants.**
//! - Of two statements about a member the one with the greater incarnation is newer, then the one with the worse state. Clocks decide nothing.
//! - Only a member itself raises its incarnation: to say that it is alive. So a failed member comes back by itself, and cannot be kept out.
//! - Changes of one member's items arrive in their order. A value that is soon replaced may be skipped.
//! - A member that hears no other does not call them dead: it is cut off itself.
//!
//! **Sources.** Das, Gupta and Motivala, "SWIM: Scalable Weakly-consistent Infection-style Process Group Membership Protocol", DSN 2002;
//! Lifeguard, see [`probes`]. Different here: who watches whom, and digests instead of regular exchanges of the whole table.

mod contacts;
mod cow_map;
mod digest;
mod introducing;
pub mod keys;
mod learning;
mod members;
mod packet;
mod probes;
mod receiving;
mod rumours;
mod suspicions;
mod syncing;
#[cfg(test)]
mod tests;
mod timers;
mod transport;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::hash::fnv;
use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use thiserror::Error;

use self::contacts::Contacts;
use self::keys::Keyring;
use self::members::{Entry, Items, Members};
pub use self::packet::Record;
use self::packet::{About, Part, Statement};
use self::probes::Probes;
use self::rumours::Rumours;
use self::suspicions::Suspicions;
use self::transport::Transport;
pub use self::transport::{PacketCounters, Transmission};
use super::coordinate::{Coordinate, Position};
use super::model::MemberState;

/// One life of a member: each start has a new id. The upper 16 bits stand for its rack.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemberId(pub u64);

impl MemberId {
    fn is_in_rack_of(self, other: Self) -> bool {
        self.0 >> 48 == other.0 >> 48
    }
}

/// The parameters of a member. Those of time are the same for all members of an overlay.
#[derive(Clone, Debug)]
pub struct ClusterSettings {
    pub record: Record,
    pub keys: Keyring,
    /// Members to join through. Hosts may be named by placeholder addresses ([`ovid_agent::grid::hosts`]).
    pub contacts: Vec<SocketAddr>,
    /// Whether to look for others on the local network, as long as there is none.
    pub multicast: bool,
    /// Whether this member follows when others see it at another address. Not if an operator has set the address.
    pub moves: bool,
    /// How often each member that this one watches is probed.
    pub probe_interval: Duration,
    /// The shortest time in which a suspected member can defend itself, in an overlay of ten.
    pub suspicion: Duration,
    /// How long failed members are remembered, and asked whether they are back.
    pub keep_failed: Duration,
    /// How long members that have left are remembered: longer than others remember them as alive or failed, so that no old news brings them back.
    pub keep_left: Duration,
}

impl ClusterSettings {
    pub fn new(record: Record, keys: Keyring) -> Self {
        Self {
            record,
            keys,
            contacts: Vec::new(),
            multicast: false,
            moves: true,
            probe_interval: Duration::from_secs(1),
            suspicion: Duration::from_secs(1),
            keep_failed: Duration::from_secs(72 * 3600),
            keep_left: Duration::from_secs(96 * 3600),
        }
    }

    /// How long a member in this state is remembered.
    fn keep(&self, state: MemberState) -> Duration {
        if state == MemberState::Left { self.keep_left } else { self.keep_failed }
    }
}

/// What has happened. The table has the details.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterEvent {
    /// A member is new, or its record or state has changed.
    Member(MemberId),
    /// A member is no longer in the table.
    Forgotten { member: MemberId, name: Arc<str> },
    /// A member has set an item, or removed it. It is old if it is part of the first copy of all items of a member.
    Item { member: MemberId, key: Arc<str>, value: Option<Bytes>, is_old: bool },
    /// A message of another member for this one.
    Direct { from: MemberId, payload: Bytes },
    /// A member that has been there for longer has the name of this one.
    NameTaken { by: SocketAddr },
}

/// Why an item is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ItemError {
    #[error("an item has at most {ITEM_BYTES_MAX} bytes, this one {0}")]
    TooLong(usize),
    #[error("a member tells at most {ITEMS_BYTES_MAX} bytes about itself")]
    TooMany,
}

/// The longest item, with its key.
pub const ITEM_BYTES_MAX: usize = 512 << 10;
/// The most bytes that one member can tell.
pub const ITEMS_BYTES_MAX: usize = 2 << 20;

/// One member of an overlay.
pub struct Cluster {
    own: MemberId,
    settings: ClusterSettings,
    started_at: Time,
    rng: Rng,
    transport: Transport,
    members: Members,
    /// Members by name. There is one of each name.
    names: Arc<BTreeMap<Arc<str>, MemberId>>,
    /// Members to choose from at random: those of this rack and the others. Dead ones are left out when they are drawn.
    mates: Vec<MemberId>,
    strangers: Vec<MemberId>,
    probes: Probes,
    suspicions: Suspicions,
    rumours: Rumours,
    contacts: Contacts,
    position: Position,
    places: BTreeMap<MemberId, Coordinate>,
    /// When a packet arrived from any other member.
    heard_at: Time,
    /// Members that were called dead while this one heard nobody.
    doubtful: Vec<MemberId>,
    /// Since when the digests of others differ, and when this member last asked what it lacks.
    differs_since: Option<Time>,
    synced_at: Time,
    /// Members whose items were asked for lately, and when.
    wanted: BTreeMap<MemberId, Time>,
    /// The other address at which a member has seen this one, that member, and when.
    seen_at: (Option<SocketAddr>, MemberId, Time),
    next_upkeep: Time,
    has_left: bool,
    /// How often members have called a living one dead.
    false_alarms: BTreeMap<MemberId, u64>,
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

/// The most events that wait for the owner. It takes them after each input.
const EVENTS_MAX: usize = 1 << 20;

/// The interface for the owner, which passes inputs on and takes events and packets after each.
impl Cluster {
    /// A member that begins at `now`. `incarnation` is greater than in former lives, such as the time in milliseconds since 1970. If it is
    /// not, the member notices.
    pub fn new(settings: ClusterSettings, incarnation: u64, mut rng: Rng, now: Time) -> Self {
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
            mates: Vec::new(),
            strangers: Vec::new(),
            probes: Probes::new(now),
            suspicions: Suspicions::new(own),
            rumours: Rumours::default(),
            contacts: Contacts::new(now, &settings.contacts, settings.multicast),
            position: Position::default(),
            places: BTreeMap::new(),
            heard_at: now,
            doubtful: Vec::new(),
            differs_since: None,
            synced_at: now,
            wanted: BTreeMap::new(),
            seen_at: (None, own, now),
            next_upkeep: now + UPKEEP,
            has_left: false,
            false_alarms: BTreeMap::new(),
            events: [ClusterEvent::Member(own)].into(),
            settings,
            rng,
        }
    }

    pub fn next_event(&mut self) -> Option<ClusterEvent> {
        self.events.pop_front()
    }

    pub fn next_transmission(&mut self) -> Option<Transmission> {
        self.transport.transmissions.pop_front()
    }

    pub fn own(&self) -> MemberId {
        self.own
    }

    /// What this member says about itself.
    pub fn record(&self) -> &Record {
        &self.settings.record
    }

    /// The member that has this name.
    pub fn member_named(&self, name: &str) -> Option<MemberId> {
        self.names.get(name).copied()
    }

    pub fn members(&self) -> impl Iterator<Item = MemberView<'_>> {
        self.members.iter().map(|(id, entry)| self.view(id, entry))
    }

    pub fn member(&self, id: MemberId) -> Option<MemberView<'_>> {
        Some(self.view(id, self.members.get(id)?))
    }

    fn view<'c>(&'c self, id: MemberId, entry: &'c Entry) -> MemberView<'c> {
        let coordinate = if id == self.own { self.position.coordinate() } else { self.place_of(id) };
        let false_alarms = self.false_alarms.get(&id).copied().unwrap_or(0);
        MemberView {
            id,
            record: &entry.record,
            state: entry.state,
            since: entry.since,
            coordinate,
            false_alarms,
            entry,
        }
    }

    /// How many members are alive, this one included.
    pub fn alive(&self) -> usize {
        self.members.alive()
    }

    /// A digest of all that this member knows. Members that know the same have the same.
    pub fn digest(&self) -> u32 {
        self.members.digests.whole()
    }

    pub fn counters(&self) -> PacketCounters {
        self.transport.counters
    }

    /// Tells all others something. Setting the same value again changes nothing.
    pub fn set(&mut self, now: Time, key: &str, value: impl Into<Bytes>) -> Result<(), ItemError> {
        let value = value.into();
        let items = &self.members.get(self.own).expect("it is in its table").items;
        if items.get(key) == Some(&value) {
            return Ok(());
        }
        let bytes = key.len() + value.len();
        if bytes > ITEM_BYTES_MAX {
            return Err(ItemError::TooLong(bytes));
        }
        let former = items.get(key).map_or(0, |former| key.len() + former.len());
        if items.bytes() - former + bytes > ITEMS_BYTES_MAX {
            return Err(ItemError::TooMany);
        }
        self.change_item(now, key, Some(value));
        Ok(())
    }

    /// No longer tells others something.
    pub fn remove(&mut self, now: Time, key: &str) {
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
        self.rumours.add_items(now, self.own, from.expect("it is in its table"));
    }

    /// Sends a message to one member. It is lost if the member cannot be reached.
    pub fn send(&mut self, to: MemberId, payload: Bytes) {
        if to == self.own {
            self.push_event(ClusterEvent::Direct { from: to, payload });
        } else if let Some(at) = self.address_of(to) {
            self.transport.send(to, at, &[Part::Direct { payload }]);
        }
    }

    /// Joins through another member. Its address is greeted until it answers.
    pub fn join(&mut self, now: Time, contact: SocketAddr) {
        self.contacts.add(now, contact);
    }

    /// Leaves in order, so that nobody takes this member for dead. It takes part no longer.
    pub fn leave(&mut self, now: Time) {
        if self.has_left {
            return;
        }
        let forget_at = now + self.settings.keep_left;
        self.members.change(self.own, |own| {
            (own.state, own.since, own.forget_at) = (MemberState::Left, now, forget_at);
        });
        self.rumours.add_state(now, self.own);
        // Nobody could be asked to repeat it.
        for _ in 0..3 {
            self.send_wave(now);
        }
        self.has_left = true;
    }

    /// Removes a member that has failed: for everybody, until it starts again. A member that is alive comes back at once. With `prune` it is
    /// forgotten in a minute. `false` if there is none of this name.
    pub fn force_leave(&mut self, now: Time, name: &str, prune: bool) -> bool {
        let Some(id) = self.member_named(name).filter(|id| *id != self.own) else { return false };
        let age = if prune { self.settings.keep_left.saturating_sub(PRUNED_AFTER) } else { Duration::ZERO };
        self.set_state(now, id, MemberState::Left, age);
        true
    }

    /// Uses these keys from now on. All members need one in common at any time.
    pub fn use_keys(&mut self, keys: Keyring) {
        self.transport.use_keys(keys);
    }

    pub fn keys(&self) -> &Keyring {
        self.transport.keyring()
    }

    fn push_event(&mut self, event: ClusterEvent) {
        if self.events.len() < EVENTS_MAX {
            self.events.push_back(event);
        }
    }

    /// The address at which to reach a member: where its last datagram came from, or what it says about itself.
    fn address_of(&self, member: MemberId) -> Option<SocketAddr> {
        let heard = self.transport.talk(member).and_then(|talk| talk.address);
        heard.or_else(|| self.members.get(member).map(|entry| entry.record.address))
    }

    fn place_of(&self, member: MemberId) -> Coordinate {
        self.places.get(&member).copied().unwrap_or_default()
    }

    /// How long ago a member has failed or left.
    fn age_of(&self, now: Time, entry: &Entry) -> Duration {
        self.settings.keep(entry.state).saturating_sub(entry.forget_at.since(now))
    }

    /// What this member says about itself.
    fn own_statement(&self, now: Time) -> Part {
        self.statement(now, self.own, true).expect("it is in its table")
    }

    /// The state of a member for others. With `whole`, it is for one that may not know the member.
    fn statement(&self, now: Time, member: MemberId, whole: bool) -> Option<Part> {
        let entry = self.members.get(member)?;
        let record = || whole.then(|| Record::clone(&entry.record));
        let age_s = self.age_of(now, entry).as_secs();
        let about = match entry.state {
            MemberState::Alive => About::Alive(Record::clone(&entry.record)),
            MemberState::Suspected if whole => About::Alive(Record::clone(&entry.record)),
            MemberState::Suspected => About::Suspected { by: self.suspicions.by(member) },
            MemberState::Failed => About::Failed { age_s, by: self.own, record: record() },
            MemberState::Left => About::Left { age_s, record: record() },
        };
        Some(Part::Member(Statement { member, incarnation: entry.incarnation, about }))
    }
}

/// A member as the owner sees it.
#[derive(Clone, Copy, Debug)]
pub struct MemberView<'c> {
    pub id: MemberId,
    pub record: &'c Record,
    pub state: MemberState,
    /// Since when it is in this state.
    pub since: Time,
    pub coordinate: Coordinate,
    /// How often it has called a living member dead.
    pub false_alarms: u64,
    entry: &'c Entry,
}

impl<'c> MemberView<'c> {
    pub fn item(&self, key: &str) -> Option<&'c Bytes> {
        self.entry.items.get(key)
    }

    pub fn items(&self) -> impl Iterator<Item = (&'c str, &'c Bytes)> {
        self.entry.items.iter().map(|(key, value)| (&**key, value))
    }
}

/// When a member is forgotten that an operator prunes. By then all others have removed it, too.
const PRUNED_AFTER: Duration = Duration::from_secs(60);
/// How often outdated members are forgotten.
const UPKEEP: Duration = Duration::from_secs(10);

/// Members of one rack have ids with the same upper bits, so they are neighbours in the ring.
fn rack_bits(rack: &str) -> u64 {
    let hash = fnv(rack);
    (hash ^ hash >> 32) << 48
}
