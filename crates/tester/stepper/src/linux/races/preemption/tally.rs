//! Shares the holds that can meet a request evenly among the lines.
//!
//! A hold uses up the budget for a while. The first lines on a request's path would therefore get nearly all
//! holds, and the threads that work last would get none.

use std::hash::Hasher as _;

use ovid_sorted::SortedMap;

use crate::FixedHasher;
use crate::shared::random::Random;

#[derive(Clone, Default)]
pub(super) struct Tally {
    /// The holds of each line that has trapped, by a hash of its description.
    holds: SortedMap<u64, u64>,
    total: u64,
}

impl Tally {
    /// Notes a trap, and returns whether it may lead to a hold. It seldom may if its line has had more holds
    /// than the average one.
    pub(super) fn admits(&mut self, place: &str, random: &Random) -> bool {
        if self.holds.len() == LINES_MAX {
            *self = Self::default();
        }
        let holds = *self.holds.entry(key(place)).or_default();
        holds * self.holds.len() as u64 <= self.total || random.one_in(AHEAD_ODDS)
    }

    /// Counts a hold, if a trap at its line has been noted.
    pub(super) fn add(&mut self, place: &str) {
        if let Some(holds) = self.holds.get_mut(&key(place)) {
            *holds += 1;
            self.total += 1;
        }
    }
}

fn key(place: &str) -> u64 {
    let mut hasher = FixedHasher::default();
    hasher.write(place.as_bytes());
    hasher.finish()
}

const AHEAD_ODDS: u64 = 8;
const LINES_MAX: usize = 10_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_line_of_a_path_gets_holds_although_each_request_has_only_one() {
        let (mut tally, random) = (Tally::default(), Random::new(1));
        let path: Vec<_> = (1..=6).map(|line| format!("main.py:{line}")).collect();
        // Half of the admitted traps lead to a hold. Without the tally, the last line would get about four.
        for _ in 0..240 {
            if let Some(place) = path.iter().find(|place| tally.admits(place, &random) && random.one_in(2)) {
                tally.add(place);
            }
        }
        assert!(tally.holds.len() == 6 && tally.holds.values().all(|&it| it >= 20), "{:?}", tally.holds);
    }
}
