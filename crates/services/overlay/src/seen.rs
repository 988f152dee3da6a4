//! Duplicate detection for broadcasts.

use ovid_agent::sorted::SortedMap;

use super::{Id, MessageId};

/// The broadcasts that a node has seen.
///
/// Each source has a sliding window: its highest sequence number, and a bitmap of the 128 numbers up to it.
/// Broadcasts older than the window or from an earlier incarnation count as seen. The number of sources is
/// bounded, and the least recently active sources are evicted first.
#[derive(Debug)]
pub(super) struct Seen<I> {
    windows: SortedMap<I, Window>,
    sources_max: usize,
    /// A logical clock that ticks with each insertion, used to find the least recently active sources.
    clock: u32,
}

#[derive(Clone, Copy, Debug)]
struct Window {
    incarnation: u64,
    highest: u64,
    /// Bit `n` is set if `highest - n` has been seen. Stored as two halves, low half first, because a `u128`
    /// would need 16-byte alignment and enlarge the struct.
    bits: [u64; 2],
    used: u32,
}

impl<I: Id> Seen<I> {
    pub(super) fn new(sources_max: usize) -> Self {
        Self { windows: SortedMap::new(), sources_max: sources_max.max(1), clock: 0 }
    }

    /// Whether a broadcast has been seen or is older than the window.
    pub(super) fn contains(&self, id: &MessageId<I>) -> bool {
        self.windows.get(&id.source).is_some_and(|window| window.contains(id.incarnation, id.seq))
    }

    /// Whether a broadcast is from its source's current incarnation and older than the window.
    pub(super) fn is_too_old(&self, id: &MessageId<I>) -> bool {
        let window = self.windows.get(&id.source);
        window.is_some_and(|window| {
            id.incarnation == window.incarnation && window.highest.saturating_sub(id.seq) >= 128
        })
    }

    /// Records a broadcast. Returns whether it is new.
    pub(super) fn insert(&mut self, id: &MessageId<I>) -> bool {
        self.clock = self.clock.wrapping_add(1);
        if let Some(window) = self.windows.get_mut(&id.source) {
            let new = window.insert(id.incarnation, id.seq);
            if new {
                window.used = self.clock;
            }
            return new;
        }
        if self.windows.len() >= self.sources_max {
            self.evict();
        }
        let window = Window { incarnation: id.incarnation, highest: id.seq, bits: [1, 0], used: self.clock };
        self.windows.insert(id.source, window);
        true
    }

    /// Evicts an eighth of the sources, and at least one. Evicting many at once means that eviction does not
    /// have to run for every message.
    fn evict(&mut self) {
        let mut ages: Vec<u32> =
            self.windows.values().map(|window| self.clock.wrapping_sub(window.used)).collect();
        let index = ages.len() - 1 - ages.len() / 8;
        let (_, &mut age_max, _) = ages.select_nth_unstable(index);
        let clock = self.clock;
        self.windows.retain(|_, window| clock.wrapping_sub(window.used) < age_max);
    }
}

impl Window {
    fn bits(&self) -> u128 {
        u128::from(self.bits[0]) | u128::from(self.bits[1]) << 64
    }

    fn contains(&self, incarnation: u64, seq: u64) -> bool {
        if incarnation != self.incarnation {
            return incarnation < self.incarnation;
        }
        match self.highest.checked_sub(seq) {
            None => false,
            Some(age) if age < 128 => self.bits() >> age & 1 == 1,
            Some(_) => true,
        }
    }

    fn insert(&mut self, incarnation: u64, seq: u64) -> bool {
        if self.contains(incarnation, seq) {
            return false;
        }
        let bits = if incarnation > self.incarnation {
            self.incarnation = incarnation;
            self.highest = seq;
            1
        } else if let Some(further) = seq.checked_sub(self.highest).filter(|further| *further > 0) {
            self.highest = seq;
            let by = u32::try_from(further).unwrap_or(u32::MAX);
            self.bits().checked_shl(by).unwrap_or(0) | 1
        } else {
            self.bits() | 1 << (self.highest - seq)
        };
        self.bits = [low_half(bits), low_half(bits >> 64)];
        true
    }
}

fn low_half(bits: u128) -> u64 {
    u64::try_from(bits & u128::from(u64::MAX)).expect("64 bits")
}

#[cfg(test)]
mod tests {

    use ovid_agent::Peer;
    use ovid_agent::sorted::SortedSet;
    use proptest::prelude::*;

    use super::*;

    fn id(source: u32, incarnation: u64, seq: u64) -> MessageId<Peer> {
        MessageId { source: Peer(source), incarnation, seq }
    }

    proptest! {
        #[test]
        fn it_behaves_like_a_set_within_the_window(numbers in prop::collection::vec(1..200_u64, 0..300)) {
            let mut seen = Seen::new(4);
            let mut model = SortedSet::new();
            let mut highest = 0;
            for seq in numbers {
                let old = highest >= seq + 128;
                prop_assert_eq!(seen.contains(&id(1, 1, seq)), old || model.contains(&seq));
                prop_assert_eq!(seen.insert(&id(1, 1, seq)), !old && model.insert(seq));
                highest = highest.max(seq);
            }
        }
    }

    #[test]
    fn a_large_jump_moves_the_window_past_earlier_numbers() {
        let mut seen = Seen::new(4);
        for seq in [1, u64::MAX] {
            assert!(seen.insert(&id(1, 1, seq)));
            assert!(!seen.insert(&id(1, 1, seq)));
        }
        assert!(!seen.insert(&id(1, 1, 2)) && seen.is_too_old(&id(1, 1, 2)));
        assert!(seen.insert(&id(1, 1, u64::MAX - 127)));
    }

    #[test]
    fn broadcasts_of_an_earlier_incarnation_count_as_seen() {
        let mut seen = Seen::new(4);
        assert!(seen.insert(&id(1, 2, 5)));
        assert!(!seen.insert(&id(1, 1, 9)));
        assert!(seen.insert(&id(1, 3, 1)));
        assert!(!seen.insert(&id(1, 2, 6)) && !seen.is_too_old(&id(1, 2, 6)));
    }

    #[test]
    fn the_least_recently_active_sources_are_evicted_first() {
        let mut seen = Seen::new(8);
        for source in 0..8 {
            assert!(seen.insert(&id(source, 1, 1)));
        }
        assert!(seen.insert(&id(0, 1, 2)));
        assert!(seen.insert(&id(8, 1, 1)));
        assert!(seen.contains(&id(0, 1, 1)));
        assert!(!seen.contains(&id(1, 1, 1)));
        assert!(seen.windows.len() <= 8);
    }
}
