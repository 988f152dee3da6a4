//! The parameters that tell one run of a subject from another.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use ovid_agent::text::plural;
use ovid_agent::time::Time;
use ovid_engine::HoldPoint;
use serde::{Deserialize, Serialize};

use crate::late_line::LateLine;
use crate::machine::Machine;
use crate::reseed::Reseed;

/// Everything that can differ between two runs of one command. `F` is the subject's
/// [schedule](crate::Subject::Schedule) of faults.
#[derive(Clone, Debug, Default)]
pub struct Case<F = ()> {
    pub seed: u64,
    pub time_limit_s: u64,
    pub selection: Selection,
    /// If it is set, threads are held only there.
    pub late_line: Option<LateLine>,
    /// The most holds of threads.
    pub holds: Option<u64>,
    /// One more hold after those.
    pub hold_point: Option<HoldPoint>,
    /// Whether the run only serves to get the stacks of the threads at that point.
    pub takes_stacks: bool,
    /// The sources of variation that the seed does not choose.
    pub machine: Machine,
    pub reseed: Option<Reseed>,
    pub schedule: F,
}

/// What a subject lets a search leave out, beside the holds of threads. A plain suite has neither, and no
/// time limit, since that only ends the two.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Choices {
    pub requests: bool,
    pub faults: bool,
}

/// The requests and faults to keep. `None` keeps all.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    pub requests: Option<Numbers>,
    pub faults: Option<Numbers>,
    /// Unless it is empty, a plain suite runs only these tests.
    pub tests: Vec<String>,
}

/// A set of numbers, written as `3,7-9` or `none`. The ranges are sorted and disjoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Numbers(Vec<RangeInclusive<u64>>);

/// The numbers and times of the requests that were sent and of the faults that began.
#[derive(Clone, Debug, Default)]
pub struct Happened {
    pub requests: Vec<(u64, Time)>,
    pub faults: Vec<(u64, Time)>,
}

impl Choices {
    pub const ALL: Self = Self { requests: true, faults: true };

    /// Such as "2 requests and 1 fault", or `None` for a subject that has neither.
    pub fn describe(self, requests: usize, faults: usize) -> Option<String> {
        let counts = [(self.requests, requests, "request"), (self.faults, faults, "fault")];
        let own = counts.into_iter().filter(|&(is_choice, ..)| is_choice);
        let counts: Vec<_> = own.map(|(_, count, noun)| plural(count, noun)).collect();
        (!counts.is_empty()).then(|| counts.join(" and "))
    }

    pub(crate) fn has_time_limit(self) -> bool {
        self.requests || self.faults
    }
}

impl Selection {
    pub fn omits_all_faults(&self) -> bool {
        self.faults.as_ref().is_some_and(|Numbers(ranges)| ranges.is_empty())
    }

    pub fn keeps_request(&self, number: u64) -> bool {
        keeps(self.requests.as_ref(), number)
    }

    pub fn keeps_fault(&self, number: u64) -> bool {
        keeps(self.faults.as_ref(), number)
    }
}

fn keeps(numbers: Option<&Numbers>, number: u64) -> bool {
    numbers.is_none_or(|Numbers(ranges)| {
        let place = ranges.partition_point(|range| *range.end() < number);
        ranges.get(place).is_some_and(|range| range.contains(&number))
    })
}

impl Numbers {
    pub fn of(numbers: &[u64]) -> Self {
        Self::merged(numbers.iter().map(|&number| number..=number).collect())
    }

    fn merged(mut ranges: Vec<RangeInclusive<u64>>) -> Self {
        ranges.sort_by_key(|range| *range.start());
        ranges.dedup_by(|next, kept| {
            let touches = *next.start() <= kept.end().saturating_add(1);
            if touches {
                *kept = *kept.start()..=*kept.end().max(next.end());
            }
            touches
        });
        Self(ranges)
    }
}

impl FromStr for Numbers {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "none" {
            return Ok(Self(Vec::new()));
        }
        let range = |part: &str| {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            Some(first.parse().ok()?..=last.parse().ok()?).filter(|range| !range.is_empty())
        };
        let ranges: Option<_> = text.split(',').map(range).collect();
        ranges.map(Self::merged).ok_or("expected numbers and ranges such as 3,7-9, or none")
    }
}

impl fmt::Display for Numbers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let part = |range: &RangeInclusive<u64>| match (range.start(), range.end()) {
            (first, last) if first == last => first.to_string(),
            (first, last) => format!("{first}-{last}"),
        };
        let parts: Vec<String> = self.0.iter().map(part).collect();
        f.write_str(&if parts.is_empty() { "none".to_owned() } else { parts.join(",") })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_merged_into_ranges() {
        let numbers: Numbers = "9,3,7-8,20-30,22".parse().unwrap();
        assert_eq!(numbers.to_string(), "3,7-9,20-30");
        let kept: Vec<u64> = (0..21).filter(|&number| keeps(Some(&numbers), number)).collect();
        assert_eq!(kept, [3, 7, 8, 9, 20]);
        assert_eq!("none".parse(), Ok(Numbers::of(&[])));
        for wrong in ["", "1,", "5-3", "x", "-1"] {
            assert!(wrong.parse::<Numbers>().is_err(), "{wrong}");
        }
    }
}
