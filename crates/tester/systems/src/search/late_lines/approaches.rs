//! How each thread of a trail has come to its lines.
//!
//! A thread that is late right after an unlock, or right after its start, acts on what was true before. One
//! that has waited could have been late anyway, and one that holds a lock only makes the others wait too.

use ovid_agent::sorted::SortedMap;
use ovid_engine::{Sighting, SourceLine, Synchronisation};

use super::harness::Harness;

/// The most promising comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Approach {
    AfterUnlock,
    /// The thread is new, or the trail has not seen it lately.
    Start,
    /// The thread has slept, used a channel, or come from other code, such as the test's network.
    AfterWait,
    InsideLock,
}

/// A sighting in the user's code.
pub(super) struct Arrival<'a> {
    pub(super) sighting: &'a Sighting,
    pub(super) place: SourceLine<'a>,
    pub(super) approach: Approach,
    /// Whether the thread was at another line before.
    pub(super) is_entry: bool,
}

/// What a thread has done lately.
struct Actor<'a> {
    place: SourceLine<'a>,
    at_ns: u64,
    /// That of its next line, unless it holds a lock.
    approach: Approach,
    locks: u32,
}

impl Arrival<'_> {
    /// Whether the thread takes a lock or uses a channel.
    pub(super) fn acquires(&self) -> bool {
        self.sighting.synchronisation.is_some_and(|it| it != Synchronisation::Unlock)
    }
}

/// A trail has only the first visits of each place, so a thread may have done more than it shows.
pub(super) fn of<'a>(trail: &'a [Sighting], harness: &Harness<'_>) -> Vec<Arrival<'a>> {
    let (mut arrivals, mut actors) = (Vec::new(), SortedMap::<_, Actor<'_>>::new());
    for sighting in trail.iter().filter(|it| !it.is_during_hold && harness.is_users(it)) {
        let (place, before) = (SourceLine::of(&sighting.place), actors.get(&sighting.actor));
        let is_foreign = |other: SourceLine<'_>| {
            Harness::package(other) != Harness::package(place)
                || harness.has(other.file) != harness.has(place.file)
        };
        let (approach, locks) = match before {
            Some(it) if sighting.at_ns < it.at_ns + WAIT_NS && is_foreign(it.place) => {
                (Approach::AfterWait, it.locks)
            }
            Some(it) if sighting.at_ns < it.at_ns + WAIT_NS => (it.approach, it.locks),
            Some(it) if it.place.function == place.function => (Approach::AfterWait, 0),
            _ => (Approach::Start, 0),
        };
        let is_entry = before.is_none_or(|it| it.place != place);
        let own = if locks > 0 { Approach::InsideLock } else { approach };
        arrivals.push(Arrival { sighting, place, approach: own, is_entry });
        let (approach, locks) = match sighting.synchronisation {
            // Only Go shows its unlocks.
            Some(Synchronisation::Lock) if Harness::package(place).is_none() => (Approach::AfterUnlock, 0),
            Some(Synchronisation::Lock) => (approach, locks + 1),
            Some(Synchronisation::Unlock) => (Approach::AfterUnlock, locks.saturating_sub(1)),
            Some(Synchronisation::Channel) => (Approach::AfterWait, locks),
            None => (approach, locks),
        };
        actors.insert(sighting.actor, Actor { place, at_ns: sighting.at_ns, approach, locks });
    }
    arrivals
}

/// A thread that is not seen for so long has waited.
pub(super) const WAIT_NS: u64 = 1_000_000;
