//! Reconnects an overlay that has split into *islands* (disconnected components). In the `HyParView` paper, a
//! split is permanent.
//!
//! Each island has a name, which spreads to all its nodes in `KEEPALIVE` messages. The name has two parts.
//! The *root* is the island's node with the smallest id. The *beat* is a heartbeat counter that the root
//! increments. A name expires when its beat stops advancing.
//!
//! Periodically a node sends its island name in a `PROBE` to a known node that is not a neighbour. If the
//! receiver is in another island, it makes the sender its neighbour, which merges the two islands.
//!
//! Two islands can have the same root in their names. An island keeps its name for a while after its root has
//! died or become unreachable, and meanwhile that node may restart and become the root of a new island. The
//! beat distinguishes the two names: all nodes of one island have nearly the same beat, whereas a restarted
//! root starts from a random value.
//!
//! A wrong name does little harm: however many probes a node receives, it sends at most one merge request per
//! keep-alive period.

use std::time::Duration;

use ovid_agent::rng::Probability;
use ovid_agent::time::Time;

use super::HyParView;
use super::links::RequestKind;
use crate::{Control, Effect, Id, Island};

/// A node's state for island detection.
#[derive(Debug)]
pub(super) struct Islands<I> {
    name: Island<I>,
    /// The time at which the name last changed, not counting normal advances of the beat.
    since: Time,
    /// The time at which the name was last renewed by a higher beat.
    renewed: Time,
    /// The last beat that this node issued as a root.
    own_beat: u64,
    /// Expired names. Each is ignored until the given time, unless its beat advances.
    stale: Vec<(Island<I>, Time)>,
    /// The time of the next probe.
    probe_at: Time,
    /// The earliest time at which an incoming probe may trigger another merge request.
    bridge_at: Time,
}

impl<I: Id> Islands<I> {
    /// Whether `island` names a different island from this node's. A new beat takes several keep-alive
    /// periods to reach every node of an island, so a small difference in the beat is tolerated.
    fn is_other_island(&self, island: Island<I>) -> bool {
        island.root != self.name.root || island.beat.abs_diff(self.name.beat) > BEAT_SKEW_MAX
    }

    /// Whether `island` would replace the current name if the two islands merged.
    fn prevails(&self, island: Island<I>) -> bool {
        island.root < self.name.root || (island.root == self.name.root && island.beat > self.name.beat)
    }

    /// Whether `island` is a delayed copy of an expired name. A name whose beat is far below the expired
    /// name's beat is not a copy: it comes from a restarted root.
    fn is_stale(&self, now: Time, island: Island<I>) -> bool {
        let is_echo = |stale: &Island<I>| {
            stale.root == island.root
                && stale.beat.checked_sub(island.beat).is_some_and(|beats| beats <= BEAT_SKEW_MAX)
        };
        self.stale.iter().any(|(stale, until)| is_echo(stale) && now < *until)
    }
}

impl<I: Id> HyParView<I> {
    pub(super) fn start_islands(&mut self, now: Time) {
        if self.options.probe_period.is_zero() || !self.own_dialect() {
            return;
        }
        let probe_at = now + self.rng.duration(Duration::ZERO, self.options.probe_period);
        let own_beat = self.rng.below(INITIAL_BEAT_MAX);
        self.islands = Some(Box::new(Islands {
            name: Island { root: self.me, beat: own_beat },
            since: now,
            renewed: now,
            own_beat,
            stale: Vec::new(),
            probe_at,
            bridge_at: now,
        }));
    }

    /// The name of this node's island, or `None` if island detection is disabled.
    #[cfg(test)]
    pub(crate) fn island(&self) -> Option<Island<I>> {
        self.islands.as_ref().map(|islands| islands.name)
    }

    /// Runs once per keep-alive period. The root increments its beat, and other nodes expire a name that has
    /// not been renewed. Returns the name to send to the neighbours.
    pub(super) fn renew_island_name(&mut self, now: Time) -> Option<Island<I>> {
        let period = self.options.keep_alive;
        let islands = self.islands.as_mut()?;
        if islands.name.root != self.me && now.since(islands.renewed) > period * NAME_EXPIRY_PERIODS {
            if islands.stale.len() >= STALE_MAX {
                islands.stale.remove(0);
            }
            // Nodes on which the name has not expired yet will keep repeating it for a while. Remember the
            // name, so that those copies are ignored.
            islands.stale.push((islands.name, now + period * STALE_PERIODS));
            islands.name = Island { root: self.me, beat: islands.own_beat };
            islands.since = now;
        }
        if islands.name.root == self.me {
            islands.own_beat = islands.own_beat.saturating_add(1);
            islands.name.beat = islands.own_beat;
            islands.renewed = now;
            self.active.states_mut().iter_mut().for_each(|state| state.knows_island = false);
        }
        let name = islands.name;
        if islands.probe_at <= now {
            islands.probe_at = now + self.options.probe_period;
            self.probe(now);
        }
        Some(name)
    }

    /// Handles an island name sent by a neighbour. A neighbour is by definition in the same island.
    pub(super) fn on_island_name(&mut self, now: Time, island: Island<I>) {
        let Some(islands) = &mut self.islands else { return };
        if island.root == self.me {
            // The name has this node as its root, so a higher beat must date from before this node restarted.
            // Continue from that beat, because other nodes ignore lower ones.
            if island.beat - islands.own_beat.min(island.beat) < BEATS_AHEAD_MAX {
                islands.own_beat = islands.own_beat.max(island.beat);
            }
            return;
        }
        if !islands.prevails(island) || islands.is_stale(now, island) {
            return;
        }
        let is_other_island = islands.is_other_island(island);
        islands.name = island;
        islands.renewed = now;
        self.active.states_mut().iter_mut().for_each(|state| state.knows_island = false);
        if is_other_island {
            islands.since = now;
            self.send_keep_alives_soon(now);
        }
    }

    /// Shifts the island timestamps by `time`, the period for which this node was suspended.
    pub(super) fn extend_island_times(&mut self, time: Duration) {
        if let Some(islands) = &mut self.islands {
            islands.renewed = islands.renewed + time;
            islands.since = islands.since + time;
        }
    }

    /// Sends a `PROBE` to a random node from the passive view or from `self.memory`, the reserve of further
    /// IDs. The root also probes one of the contacts through which it joined the overlay. Other nodes probe a
    /// contact only rarely, because many nodes share the same contacts.
    fn probe(&mut self, now: Time) {
        let Some(island) = self.settled_island(now) else { return };
        if self.active.is_empty() {
            return;
        }
        let (memory, passive) = (self.memory.peers().ids(), self.passive.ids());
        let count = memory.len() + passive.len();
        if count > 0 {
            let index = self.rng.index(count);
            let peer = memory.get(index).or_else(|| passive.get(index - memory.len())).copied();
            self.post_probe(peer, island);
        }
        if island.root == self.me || self.rng.chance(CONTACT_PROBE_CHANCE) {
            let contact = self.rng.pick(&self.requests.contacts).copied();
            self.post_probe(contact, island);
        }
    }

    fn post_probe(&mut self, to: Option<I>, island: Island<I>) {
        if let Some(to) = to.filter(|to| *to != self.me && self.neighbour(*to).is_none()) {
            self.effects.push_back(Effect::Post(to, Control::Probe { origin: self.me, island }));
        }
    }

    /// Handles `PROBE`: asks the sender to become a neighbour if it is in another island.
    pub(super) fn on_probe(&mut self, now: Time, origin: I, island: Island<I>) {
        if self.settled_island(now).is_none() {
            return self.ignore();
        }
        let is_neighbour = self.neighbour(origin).is_some();
        let Some(islands) = &mut self.islands else { return };
        let same = !islands.is_other_island(island) || islands.is_stale(now, island);
        if same || origin == self.me || now < islands.bridge_at || is_neighbour {
            return;
        }
        islands.bridge_at = now + self.options.keep_alive;
        if !self.links.iter().any(|link| link.request_kind() == Some(RequestKind::Bridge)) {
            self.request(now, origin, RequestKind::Bridge);
        }
    }

    /// The island name, once it has been stable for a while. While a new name is spreading, different names
    /// do not imply different islands.
    fn settled_island(&self, now: Time) -> Option<Island<I>> {
        let islands = self.islands.as_ref()?;
        (now.since(islands.since) > self.options.keep_alive * SETTLED_PERIODS).then_some(islands.name)
    }
}

/// A name expires after this many keep-alive periods without renewal. A renewal takes up to one period per
/// hop.
const NAME_EXPIRY_PERIODS: u32 = 20;

/// A root may hear a beat from before its restart that is higher than its current beat. It then continues
/// from the higher beat, unless the difference is at least this large. No root can have run long enough to
/// get that far, so such a beat must be forged. Accepting it could exhaust the counter.
const BEATS_AHEAD_MAX: u64 = 1 << 32;

/// The number of periods for which an expired name is ignored.
const STALE_PERIODS: u32 = 60;

/// The maximum number of expired names to remember.
const STALE_MAX: usize = 4;

/// After this many periods without a change, the whole island is assumed to share the name.
const SETTLED_PERIODS: u32 = 4;

/// The maximum difference between beats within one island. A beat takes up to one period per hop to spread.
const BEAT_SKEW_MAX: u64 = 10;

/// The upper bound for a root's initial beat. The initial beat is random because a restarted root does not
/// know its last beat, but must start far from it.
const INITIAL_BEAT_MAX: u64 = 1 << 31;

/// The probability that a node other than the root also probes a contact.
const CONTACT_PROBE_CHANCE: Probability = Probability::millionths(15_625);
