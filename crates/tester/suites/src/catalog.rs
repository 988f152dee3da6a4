//! Keeps the results of many seeds in the space of one. Most tests have the same result in every seed, so a
//! seed only holds ranges of places in a shared list.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ovid_agent::sorted::SortedMap;

use crate::reading::TestResult;

/// The distinct results of all seeds. Its clones share them.
#[derive(Clone, Default)]
pub struct Catalog(Arc<Mutex<Results>>);

#[derive(Default)]
struct Results {
    all: Vec<Arc<TestResult>>,
    /// By the hash of a result.
    places: SortedMap<u64, usize>,
}

/// The results of one seed.
#[derive(Default)]
pub struct PackedTests {
    catalog: Catalog,
    places: Vec<Range<usize>>,
}

/// What the reports need of a seed's results, beyond names and outcomes. Both may differ in every seed.
#[derive(Clone, Copy)]
pub struct Detail {
    pub messages: bool,
    pub order: bool,
}

impl Catalog {
    pub fn pack(&self, tests: Vec<TestResult>, detail: Detail) -> PackedTests {
        let mut results = self.lock();
        let mut singles: Vec<_> = tests.into_iter().map(|test| results.place(test, detail)).collect();
        if !detail.order {
            singles.sort_unstable();
        }
        let ranges = singles.chunk_by(|place, next| place + 1 == *next).map(|it| it[0]..it[0] + it.len());
        PackedTests { catalog: self.clone(), places: ranges.collect() }
    }

    fn lock(&self) -> MutexGuard<'_, Results> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Detail {
    pub const ALL: Self = Self { messages: true, order: true };
}

impl PackedTests {
    pub fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    pub fn shared(&self) -> Vec<Arc<TestResult>> {
        let results = self.catalog.lock();
        self.places.iter().flat_map(|places| &results.all[places.clone()]).cloned().collect()
    }

    pub fn unpack(&self) -> Vec<TestResult> {
        self.shared().into_iter().map(Arc::unwrap_or_clone).collect()
    }
}

impl Results {
    fn place(&mut self, test: TestResult, detail: Detail) -> usize {
        let message = if detail.messages { test.message } else { String::new() };
        let test = TestResult { message, times: Vec::new(), computes: false, listings: Vec::new(), ..test };
        let mut hasher = DefaultHasher::new();
        (&test.name, test.outcome as u8, &test.message, &test.refusal).hash(&mut hasher);
        test.grading.score.map(f64::to_bits).hash(&mut hasher);
        let place = *self.places.entry(hasher.finish()).or_insert(self.all.len());
        if self.all.get(place).is_some_and(|known| **known == test) {
            return place;
        }
        self.all.push(Arc::new(test));
        self.all.len() - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reading::Outcome;

    /// The tests come in another order in each seed, and the first one fails with a message of its own.
    fn results(seed: usize) -> Vec<TestResult> {
        let test = |number| match number {
            0 => TestResult::new("0".to_owned(), Outcome::Failed, format!("seed {seed}")),
            _ => TestResult::new(number.to_string(), Outcome::Passed, String::new()),
        };
        (0..101).map(|place| test(place * seed % 101)).collect()
    }

    #[test]
    fn each_seed_gets_its_own_results_back() {
        let catalog = Catalog::default();
        let packed: Vec<_> = (1..=20).map(|seed| catalog.pack(results(seed), Detail::ALL)).collect();
        assert!((1..).zip(&packed).all(|(seed, packed)| packed.unpack() == results(seed)));
        assert_eq!(catalog.lock().all.len(), 100 + 20);
    }

    #[test]
    fn without_details_a_further_seed_takes_one_range() {
        let (catalog, detail) = (Catalog::default(), Detail { messages: false, order: false });
        assert!((1..=20).all(|seed| catalog.pack(results(seed), detail).places.len() == 1));
        assert_eq!(catalog.lock().all.len(), 101);
    }
}
