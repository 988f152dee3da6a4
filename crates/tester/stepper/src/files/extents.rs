//! A set of a file's pages.

use std::ops::Range;

use ovid_sorted::SortedMap;

/// **Invariant.** The ranges are not empty, and neither overlap nor touch.
#[derive(Clone, Default)]
pub(super) struct Extents {
    /// The end of each range, by its start.
    ranges: SortedMap<u64, u64>,
    count: u64,
}

impl Extents {
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    pub(super) fn contains(&self, page: u64) -> bool {
        self.next_gap(page) > page
    }

    /// The first page from this one on that is not in the set.
    pub(super) fn next_gap(&self, page: u64) -> u64 {
        self.ranges.range(..=page).next_back().map_or(page, |(_, &end)| end.max(page))
    }

    /// How many pages of a range are not in the set.
    pub(super) fn missing(&self, pages: &Range<u64>) -> u64 {
        let overlapping = self.ranges.range(..pages.end).rev().take_while(|&(_, &end)| end > pages.start);
        let present: u64 =
            overlapping.map(|(&start, &end)| end.min(pages.end) - start.max(pages.start)).sum();
        pages.end - pages.start - present
    }

    pub(super) fn insert(&mut self, pages: Range<u64>) {
        if self.next_gap(pages.start) >= pages.end {
            return;
        }
        self.remove(pages.clone());
        self.count += pages.end - pages.start;
        let end = self.ranges.remove(&pages.end).unwrap_or(pages.end);
        let before = self.ranges.range(..pages.start).next_back().filter(|&(_, &end)| end == pages.start);
        let start = before.map_or(pages.start, |(&start, _)| start);
        self.ranges.insert(start, end);
    }

    pub(super) fn remove(&mut self, pages: Range<u64>) {
        while !pages.is_empty()
            && let Some((&start, &end)) = self.ranges.range(..pages.end).next_back()
            && end > pages.start
        {
            self.ranges.remove(&start);
            self.count -= end.min(pages.end) - start.max(pages.start);
            if start < pages.start {
                self.ranges.insert(start, pages.start);
            }
            if end > pages.end {
                self.ranges.insert(pages.end, end);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::random::Random;

    #[test]
    fn extents_agree_with_a_plain_set() {
        let random = Random::new(1);
        let (mut extents, mut plain) = (Extents::default(), [false; 40]);
        for _ in 0..5000 {
            let start = random.below(30);
            let pages = start..start + random.below(9);
            let part = &mut plain[pages.start as usize..pages.end as usize];
            assert_eq!(extents.missing(&pages), part.iter().filter(|&&it| !it).count() as u64);
            let inserts = random.one_in(2);
            part.fill(inserts);
            if inserts {
                extents.insert(pages);
            } else {
                extents.remove(pages);
            }
            assert_eq!(extents.count(), plain.iter().filter(|&&it| it).count() as u64);
            assert_eq!(Some(extents.next_gap(start)), (start..40).find(|&page| !plain[page as usize]));
        }
    }
}
