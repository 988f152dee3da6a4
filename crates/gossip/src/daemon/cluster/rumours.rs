//! What is being spread. Each member sends news to a few others, which do the same.
//!
//! The queue names what is new, not how it is written: a packet always carries the newest state. A member that a rumour misses learns of it
//! soon after, when digests are compared.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use ovid_agent::time::Time;

use super::MemberId;

#[derive(Debug, Default)]
pub(super) struct Rumours {
    rumours: BTreeMap<MemberId, Rumour>,
    /// Where the next packet begins, so that each rumour has its turn.
    cursor: MemberId,
    /// When the next packets are due that carry only rumours.
    pub(super) wave_at: Option<Time>,
    /// How many waves there were.
    pub(super) waves: usize,
    /// No wave begins before this.
    rests_until: Time,
    /// Whether the last packet had no room for all rumours.
    was_full: bool,
}

/// News about one member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Rumour {
    /// Its state, and how often to send that.
    pub(super) state: u8,
    /// Its items after this version, and how often to send them.
    pub(super) items_from: u64,
    pub(super) items: u8,
}

/// How often each member sends a rumour: to the next two in the ring, and to four at random. Hardly any member is missed by all of them.
const TIMES: u8 = 6;
/// Rumours that arrive together leave together.
const GATHER: Duration = Duration::from_millis(4);
/// The time between two waves that have the same rumours.
const WAVE: Duration = Duration::from_millis(100);
/// The shortest time between two waves. When much happens at once, packets are full instead of many.
const REST: Duration = Duration::from_millis(20);

impl Rumours {
    pub(super) fn is_empty(&self) -> bool {
        self.rumours.is_empty()
    }

    /// Spreads the state of a member.
    pub(super) fn add_state(&mut self, now: Time, member: MemberId) {
        self.rumours.entry(member).or_default().state = TIMES;
        self.hurry(now);
    }

    /// Spreads a member's items that are newer than `from`.
    pub(super) fn add_items(&mut self, now: Time, member: MemberId, from: u64) {
        let rumour = self.rumours.entry(member).or_default();
        rumour.items_from = if rumour.items == 0 { from } else { rumour.items_from.min(from) };
        rumour.items = TIMES;
        self.hurry(now);
    }

    pub(super) fn forget(&mut self, member: MemberId) {
        self.rumours.remove(&member);
    }

    fn hurry(&mut self, now: Time) {
        let soon = (now + GATHER).max(self.rests_until);
        self.wave_at = Some(self.wave_at.map_or(soon, |at| at.min(soon)));
    }

    /// Plans the next wave, after one was sent.
    pub(super) fn plan(&mut self, now: Time) {
        self.rests_until = now + REST;
        let pause = if self.was_full { REST } else { WAVE };
        self.wave_at = (!self.is_empty()).then(|| now + pause);
    }

    /// Offers each rumour once, and first of all that about `own`, with which this member defends itself. `write` returns what it has used;
    /// that is sent less often from now on.
    pub(super) fn offer(&mut self, own: MemberId, mut write: impl FnMut(MemberId, &Rumour) -> Written) {
        let behind = self.rumours.range((Bound::Included(self.cursor), Bound::Unbounded));
        let others = behind.chain(self.rumours.range(..self.cursor)).map(|(member, _)| *member);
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

/// What a packet has taken of a rumour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Written {
    Parts {
        state: bool,
        items: bool,
    },
    /// There is no room left.
    Full,
}

/// More do not fit into one packet.
const OFFERS_MAX: usize = 64;
