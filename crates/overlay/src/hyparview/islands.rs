//! Reconnects an overlay that has split into islands. In the paper an overlay that is split stays so.
//!
//! Each island has a name, which all its nodes learn from `KEEPALIVE`s. The name consists of the smallest node id,
//! the *root*, and a counter that the root increases, the *beat*. A node drops a name that is no longer renewed.
//!
//! Now and then a node sends the name of its island to a node that it remembers (`PROBE`). If that node is in another
//! island, it makes the sender its neighbour. This connects the two islands.
//!
//! Two islands can have the same root. An island that was cut off from its root, or in which the root has died, keeps
//! the name for a while. A root that has restarted begins a new name. Such names are distinguished by their beats,
//! which are almost equal within one island. For this reason a root begins to count at a random number.
//!
//! A wrong name can do little harm: whatever other nodes probe for, a node makes at most one such request in a
//! period.

use std::time::Duration;

use ovid_agent::rng::Probability;
use ovid_agent::time::Time;

use super::HyParView;
use super::links::RequestKind;
use crate::{Control, Effect, Id, Island};

/// What a node knows about islands.
#[derive(Debug)]
pub(super) struct Islands<I> {
    name: Island<I>,
    /// The time since which the name is the same, apart from the beat.
    since: Time,
    /// The time at which the name was last renewed.
    renewed: Time,
    /// The last beat of this node as a root.
    own_beat: u64,
    /// Names that were dropped. Each is ignored until the given time, unless it is renewed.
    stale: Vec<(Island<I>, Time)>,
    /// The time of the next probe.
    probe_at: Time,
    /// The time from which a probe of another node may lead to a request again.
    bridge_at: Time,
}

impl<I: Id> Islands<I> {
    /// Whether a name belongs to another island. Within one island a new beat takes some periods to reach every node,
    /// so small differences are allowed.
    fn is_another(&self, island: Island<I>) -> bool {
        island.root != self.name.root || island.beat.abs_diff(self.name.beat) > BEATS_APART
    }

    /// Whether this name would replace the current one if the two islands were connected.
    fn prevails(&self, island: Island<I>) -> bool {
        island.root < self.name.root || (island.root == self.name.root && island.beat > self.name.beat)
    }

    /// Whether a name is a late copy of one that was dropped. A beat far below the dropped one belongs to a root that
    /// has restarted.
    fn is_stale(&self, now: Time, island: Island<I>) -> bool {
        let is_echo = |stale: &Island<I>| {
            stale.root == island.root
                && stale.beat.checked_sub(island.beat).is_some_and(|beats| beats <= BEATS_APART)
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
        let own_beat = self.rng.below(FIRST_BEATS);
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

    /// The name of the island in which this node believes itself to be, if it looks for islands.
    pub fn island(&self) -> Option<Island<I>> {
        self.islands.as_ref().map(|islands| islands.name)
    }

    /// Once in a keep-alive period: the root renews the name, and other nodes drop a name that was not renewed.
    /// Returns the name to send to neighbours.
    pub(super) fn renew_island_name(&mut self, now: Time) -> Option<Island<I>> {
        let period = self.options.keep_alive;
        let islands = self.islands.as_mut()?;
        if islands.name.root != self.me && now.since(islands.renewed) > period * NAME_PERIODS {
            if islands.stale.len() >= STALE_MAX {
                islands.stale.remove(0);
            }
            // Nodes that have not dropped the name yet still repeat it for a while.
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

    /// A neighbour has sent the name of its island, which is also the island of this node.
    pub(super) fn on_island_name(&mut self, now: Time, island: Island<I>) {
        let Some(islands) = &mut self.islands else { return };
        if island.root == self.me {
            // This node has used the name before a restart. It continues from the higher beat, since lower beats are
            // ignored.
            if island.beat - islands.own_beat.min(island.beat) < BEATS_AHEAD_MAX {
                islands.own_beat = islands.own_beat.max(island.beat);
            }
            return;
        }
        if !islands.prevails(island) || islands.is_stale(now, island) {
            return;
        }
        let is_another = islands.is_another(island);
        islands.name = island;
        islands.renewed = now;
        self.active.states_mut().iter_mut().for_each(|state| state.knows_island = false);
        if is_another {
            islands.since = now;
            self.send_keep_alives_soon(now);
        }
    }

    /// This node itself did not run for a while.
    pub(super) fn extend_island_times(&mut self, time: Duration) {
        if let Some(islands) = &mut self.islands {
            islands.renewed = islands.renewed + time;
            islands.since = islands.since + time;
        }
    }

    /// Sends a `PROBE` to a random remembered node. Contacts are probed mostly by the root of the island, because
    /// many nodes have the same contacts.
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
        if island.root == self.me || self.rng.chance(CONTACT_PROBED) {
            let contact = self.rng.pick(&self.requests.contacts).copied();
            self.post_probe(contact, island);
        }
    }

    fn post_probe(&mut self, to: Option<I>, island: Island<I>) {
        if let Some(to) = to.filter(|to| *to != self.me && self.neighbour(*to).is_none()) {
            self.effects.push_back(Effect::Post(to, Control::Probe { origin: self.me, island }));
        }
    }

    /// `PROBE`: a node asks whether this node is in another island.
    pub(super) fn on_probe(&mut self, now: Time, origin: I, island: Island<I>) {
        if self.settled_island(now).is_none() {
            return self.ignore();
        }
        let is_neighbour = self.neighbour(origin).is_some();
        let Some(islands) = &mut self.islands else { return };
        let same = !islands.is_another(island) || islands.is_stale(now, island);
        if same || origin == self.me || now < islands.bridge_at || is_neighbour {
            return;
        }
        islands.bridge_at = now + self.options.keep_alive;
        if !self.links.iter().any(|link| link.request_kind() == Some(RequestKind::Bridge)) {
            self.request(now, origin, RequestKind::Bridge);
        }
    }

    /// The name of the island, if it has been the same for some time. While a new name spreads, different names do
    /// not mean different islands.
    fn settled_island(&self, now: Time) -> Option<Island<I>> {
        let islands = self.islands.as_ref()?;
        (now.since(islands.since) > self.options.keep_alive * SETTLED_PERIODS).then_some(islands.name)
    }
}

/// The number of keep-alive periods after which a name that is not renewed is dropped. A renewal takes up to one
/// period for each hop.
const NAME_PERIODS: u32 = 20;

/// A restarted root continues from its former beat if that is at most this far ahead. No root can have run for
/// longer. A greater beat is forged, and would leave the root no room to count further.
const BEATS_AHEAD_MAX: u64 = 1 << 32;

/// The number of periods for which a dropped name is ignored.
const STALE_PERIODS: u32 = 60;

/// The most dropped names that are kept.
const STALE_MAX: usize = 4;

/// The number of periods without change after which the whole island is assumed to have the same name.
const SETTLED_PERIODS: u32 = 4;

/// The greatest difference between beats within one island. A beat takes up to one period for each hop.
const BEATS_APART: u64 = 10;

/// The first beat of a root is below this. It is random, because a restarted root does not know its last beat.
const FIRST_BEATS: u64 = 1 << 31;

/// The probability that a node which is not the root also probes a contact.
const CONTACT_PROBED: Probability = Probability::millionths(15_625);
