//! A queue that stays bounded while its program is paused and another one keeps using their channels.

use ovid_sorted::SortedSet;

/// Once it is long, it takes only one more entry for each key.
#[derive(Clone)]
pub(super) struct Backlog<K, T> {
    entries: Vec<T>,
    late_keys: SortedSet<K>,
}

impl<K, T> Default for Backlog<K, T> {
    fn default() -> Self {
        Self { entries: Vec::new(), late_keys: SortedSet::new() }
    }
}

impl<K: Ord, T> Backlog<K, T> {
    pub(super) fn push(&mut self, key: K, entry: T) {
        if self.entries.len() < REPEATS_MAX || self.late_keys.insert(key) {
            self.entries.push(entry);
        }
    }

    pub(super) fn take(&mut self) -> Vec<T> {
        std::mem::take(self).entries
    }
}

const REPEATS_MAX: usize = 4096;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_backlog_drops_only_repetitions() {
        let mut backlog = Backlog::default();
        for _ in 0..2 {
            for key in std::iter::repeat_n(1, 2 * REPEATS_MAX).chain([2, 1, 2]) {
                backlog.push(key, key);
            }
            assert_eq!(backlog.take()[REPEATS_MAX..], [1, 2]);
        }
    }
}
