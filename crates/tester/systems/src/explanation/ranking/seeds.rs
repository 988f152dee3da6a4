//! Chooses which failing seeds of a test are reduced.
//!
//! The mildest comes first. If that needs too much of one source, the others are tried without that excess,
//! since a test may fail in a second way that is likelier.

use ovid_search::{Answer, Source};
use ovid_suites::totals::Likelihood;

use super::demands::ORDINARY_SLOWNESS_MAX;
use super::needs::{Need, Reduction, Stop, with};
use crate::schedule::Case;

impl Reduction<'_> {
    /// `None` if the budget has ended before any seed was reduced. Of a large suite, the experiments run only
    /// the test itself, if that fails too.
    pub(super) fn least_need(mut self, is_large: bool) -> anyhow::Result<Option<Need>> {
        let mut needs = Vec::new();
        if let Err(Stop::Error(error)) = self.examine(is_large, &mut needs) {
            return Err(error);
        }
        Ok(needs.into_iter().min_by_key(|it| (it.likelihood, it.degree)))
    }

    fn examine(&mut self, is_large: bool, needs: &mut Vec<Need>) -> Result<(), Stop> {
        let case = |&(seed, machine): &_| Case { seed, machine, ..self.setting.case.clone() };
        let mut cases: Vec<_> = self.results.failed.iter().map(case).collect();
        // The mildest machines have the least to take away, and are the hardest to excuse.
        cases.sort_by_key(|it| (it.machine.value(Source::Order), it.machine.value(Source::Speed), it.seed));
        let place = if is_large { self.first_failing_alone(&cases)? } else { None };
        let first = cases.remove(place.unwrap_or(0));
        let mut next = Some(if place.is_some() { self.alone(&first) } else { first });
        cases.retain(|it| it.machine.value(Source::Order) == self.base.value(Source::Order));
        while let Some(case) = next {
            let need = self.reduce(case)?;
            let (likelihood, excess) = (need.likelihood, need.excess);
            needs.push(need);
            let seeds_max = if excess.is_some() { TAMED_SEEDS_MAX } else { HELD_SEEDS_MAX };
            if likelihood != Likelihood::Unlikely || needs.len() >= seeds_max {
                break;
            } else if let Some(source) = excess {
                self.tame(&mut cases, source);
            }
            next = self.take_failing(&mut cases, place.is_some())?;
        }
        Ok(())
    }

    /// The seeds that never had the excess come first, and then the slowest, which have the most left.
    fn tame(&self, cases: &mut [Case], source: Source) {
        let most = if source == Source::Speed { ORDINARY_SLOWNESS_MAX } else { self.base.value(source) };
        let has_excess = |case: &Case| case.machine.value(source) > most;
        let slowness = |case: &Case| case.machine.value(Source::Speed).min(ORDINARY_SLOWNESS_MAX);
        cases.sort_by_key(|case| (has_excess(case), std::cmp::Reverse(slowness(case))));
        for case in cases.iter_mut().filter(|case| has_excess(case)) {
            *case = with(case, source, most);
        }
    }

    /// Removes some cases, up to the first that fails.
    fn take_failing(&mut self, cases: &mut Vec<Case>, may_narrow: bool) -> Result<Option<Case>, Stop> {
        for _ in 0..cases.len().min(TRIES_MAX) {
            let case = cases.remove(0);
            for form in may_narrow.then(|| self.alone(&case)).into_iter().chain([case]) {
                if self.fails(&form)? {
                    return Ok(Some(form));
                }
            }
        }
        Ok(None)
    }

    /// A test that fails alone whatever happens needs the others, so its failure there is another one.
    fn first_failing_alone(&mut self, cases: &[Case]) -> Result<Option<usize>, Stop> {
        let written = cases.iter().take_while(|it| it.machine.value(Source::Order) == 0);
        for (place, case) in written.take(2 * TRIES_MAX).enumerate() {
            match self.answer(&self.alone(case))? {
                Answer::Passes => {}
                Answer::FailsOtherwise => break,
                Answer::SameFailure => {
                    let plain = Case { holds: Some(0), machine: self.base, ..self.alone(case) };
                    return Ok((!self.fails(&plain)?).then_some(place));
                }
            }
        }
        Ok(None)
    }

    fn alone(&self, case: &Case) -> Case {
        let mut case = case.clone();
        case.selection.tests = vec![self.test.to_owned()];
        case
    }
}

const TAMED_SEEDS_MAX: usize = 3;
/// Reducing holds takes many runs.
const HELD_SEEDS_MAX: usize = 2;
const TRIES_MAX: usize = 4;
