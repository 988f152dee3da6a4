//! The queue of rumours, which are the updates to gossip. Each member forwards an update to a few others,
//! which do the same.
//!
//! The queue records only which members have changed. Updates are encoded when they are sent, so a packet
//! always carries the latest state. A member that misses a rumour catches up soon afterwards through
//! anti-entropy.

use std::ops::Bound;
use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

use super::MemberId;

#[derive(Debug, Default)]
pub(super) struct Rumours {
    rumours: SortedMap<MemberId, Rumour>,
    /// Where the next packet starts in the queue, so that rumours are sent round-robin.
    cursor: MemberId,
    /// The time at which the next gossip round is due. A round sends packets that carry only rumours.
    pub(super) round_at: Option<Time>,
    /// The number of gossip rounds so far.
    pub(super) rounds: usize,
    /// The earliest time for the next round.
    next_round_min: Time,
    /// Whether the last packet was too full to hold all the rumours.
    was_full: bool,
}

/// The pending updates about one member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Rumour {
    /// How many more times the member's state will be transmitted.
    pub(super) state: u8,
    /// The member's items that are newer than this version are gossiped.
    pub(super) items_from: u64,
    /// How many more times those items will be transmitted.
    pub(super) items: u8,
}

/// How many times each member transmits a rumour. The rumour goes to the member's two successors in the ring
/// of member ids and to four random members, which is enough to reach almost every member.
const TRANSMISSIONS: u8 = 6;
/// A short delay that batches rumours arriving at about the same time.
const BATCH_DELAY: Duration = Duration::from_millis(4);
/// The interval between gossip rounds that retransmit the same rumours.
const GOSSIP_INTERVAL: Duration = Duration::from_millis(100);
/// The minimum interval between rounds. Under load, this gives fewer and fuller packets.
const ROUND_INTERVAL_MIN: Duration = Duration::from_millis(20);

impl Rumours {
    pub(super) fn is_empty(&self) -> bool {
        self.rumours.is_empty()
    }

    /// Spreads the state of a member.
    pub(super) fn add_state(&mut self, now: Time, member: MemberId) {
        self.rumours.entry(member).or_default().state = TRANSMISSIONS;
        self.schedule_soon(now);
    }

    /// Spreads a member's items that are newer than `from`.
    pub(super) fn add_items(&mut self, now: Time, member: MemberId, from: u64) {
        let rumour = self.rumours.entry(member).or_default();
        rumour.items_from = if rumour.items == 0 { from } else { rumour.items_from.min(from) };
        rumour.items = TRANSMISSIONS;
        self.schedule_soon(now);
    }

    pub(super) fn forget(&mut self, member: MemberId) {
        self.rumours.remove(&member);
    }

    fn schedule_soon(&mut self, now: Time) {
        let soon = (now + BATCH_DELAY).max(self.next_round_min);
        self.round_at = Some(self.round_at.map_or(soon, |at| at.min(soon)));
    }

    /// Schedules the next round after a round was sent.
    pub(super) fn schedule_next(&mut self, now: Time) {
        self.next_round_min = now + ROUND_INTERVAL_MIN;
        let pause = if self.was_full { ROUND_INTERVAL_MIN } else { GOSSIP_INTERVAL };
        self.round_at = (!self.is_empty()).then(|| now + pause);
    }

    /// Passes each rumour to `write` once. The rumour about the local member `own` comes first, because it
    /// may refute a suspicion. `write` returns which parts of the rumour it wrote, and each of those parts
    /// uses up one transmission.
    pub(super) fn offer(&mut self, own: MemberId, mut write: impl FnMut(MemberId, &Rumour) -> Written) {
        let successors = self.rumours.range((Bound::Included(self.cursor), Bound::Unbounded));
        let others = successors.chain(self.rumours.range(..self.cursor)).map(|(member, _)| *member);
        let others = others.filter(|member| *member != own).take(OFFERS_MAX);
        let order: Vec<MemberId> = std::iter::once(own).chain(others).collect();
        self.was_full = false;
        for member in order {
            let Some(rumour) = self.rumours.get_mut(&member) else { continue };
            let written = write(member, rumour);
            if written == Written::Full {
                (self.cursor, self.was_full) = (member, true);
                return;
            }
            let Written::Parts { state, items } = written else { continue };
            rumour.state -= u8::from(state && rumour.state > 0);
            rumour.items -= u8::from(items && rumour.items > 0);
            if rumour.state == 0 && rumour.items == 0 {
                self.rumours.remove(&member);
            }
        }
    }
}

/// Which parts of a rumour were written to a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Written {
    Parts {
        state: bool,
        items: bool,
    },
    /// The packet is full.
    Full,
}

/// No packet has room for more rumours than this.
const OFFERS_MAX: usize = 64;
