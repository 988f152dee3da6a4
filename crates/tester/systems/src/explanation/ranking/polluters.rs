//! Finds the tests on which the result of another one depends.
//!
//! A *victim* passes alone, and fails after its *polluter*. A *brittle* test fails alone, and passes after
//! the test that sets its state. Either way, the search is for the fewest tests before it that turn its
//! result, by delta debugging with runs of only those tests. A runner need not keep the order of the tests
//! that are left, so each run says which have come first.
//!
//! **Invariant.** Leaving a test out also changes the random numbers and the schedule of the others. So a
//! claim is made only if it holds in several seeds.

use ovid_agent::text::{listed, plural};
use ovid_search::{Answer, Source};

use super::oracle::{Observation, Oracle};
use crate::schedule::Case;

pub(super) struct Dependence {
    /// Such as "A fails after B, and passes alone".
    pub(super) sentence: String,
    /// What follows "needs".
    pub(super) need: String,
    /// Of these two, one has only the test, and the other those before it too.
    pub(super) failing: Case,
    pub(super) passing: Case,
}

/// The experiments on one test.
struct Search<'a> {
    oracle: &'a mut dyn Oracle,
    base: &'a Case,
    test: &'a str,
    /// The opposite of its result alone.
    wanted: Answer,
}

/// The tests before the one in question, in a run with this order.
#[derive(Clone)]
struct Witness {
    order: u64,
    earlier: Vec<String>,
}

/// Both cases have been tried, and hold no thread. `base` has failed in another order, and the `written` one
/// has passed. Without that, `base` is any case of a command that shuffles by itself.
pub(super) fn find(
    oracle: &mut dyn Oracle,
    test: &str,
    base: &Case,
    written: Option<&Case>,
) -> anyhow::Result<Option<Dependence>> {
    let order = base.machine.value(Source::Order).max(1);
    let mut search = Search { oracle, base, test, wanted: Answer::FailsOtherwise };
    let alone = search.answer(&search.case(0, order, &[]))?;
    let (wanted, whole) = match alone {
        Answer::Passes => (Answer::SameFailure, base),
        Answer::SameFailure => (Answer::Passes, written.unwrap_or(base)),
        Answer::FailsOtherwise => return Ok(None),
    };
    search.wanted = wanted;
    let Some(run) = search.oracle.earlier(whole) else { return Ok(None) };
    let witness = if written.is_some() {
        Some(search.witness(whole.machine.value(Source::Order), &run))
    } else {
        let others = run.ended.iter().filter(|name| ***name != *test).map(ToString::to_string);
        search.attempt(0, Witness { order, earlier: others.collect() })?
    };
    let Some(witness) = witness.filter(|it| !it.earlier.is_empty()) else { return Ok(None) };
    let least = search.minimise(witness)?;
    for turn in 0..=CONFIRMATIONS {
        // A runner that shuffles by itself may seed the tests' random numbers with the order.
        let has_own_order = turn > 0 && written.is_none() && least.earlier.len() == 1;
        let order = least.order.wrapping_add(if has_own_order { turn * TRIES_MAX } else { 0 });
        match search.attempt(turn, Witness { order, ..least.clone() })? {
            Some(it) if it.earlier.len() == least.earlier.len() => {
                if search.answer(&search.case(turn, it.order, &[]))? != alone {
                    return Ok(None);
                }
            }
            _ => return Ok(None),
        }
    }
    Ok(search
        .answer(&search.case(0, least.order, &least.earlier))?
        .eq(&wanted)
        .then(|| search.describe(&least)))
}

impl Search<'_> {
    /// Leaves out ever smaller pieces of the earlier tests, as long as the test gets the wanted answer.
    fn minimise(&mut self, mut witness: Witness) -> anyhow::Result<Witness> {
        let (mut pieces, mut next) = (2, 0);
        while witness.earlier.len() > 1 && self.oracle.narrowed_runs_left() > RUNS_RESERVED {
            let count = witness.earlier.len();
            let mut earlier = witness.earlier.clone();
            earlier.drain(next * count / pieces..(next + 1) * count / pieces);
            if let Some(smaller) = self.attempt(0, Witness { order: witness.order, earlier })? {
                (pieces, next) = ((pieces - 1).min(smaller.earlier.len()).max(2), 0);
                witness = smaller;
            } else if next + 1 < pieces {
                next += 1;
            } else if pieces < count {
                (pieces, next) = (count.min(2 * pieces), 0);
            } else {
                break;
            }
        }
        // The run that has shown it may have had later tests too.
        Ok(self.attempt(0, witness.clone())?.unwrap_or(witness))
    }

    /// Runs the test with the earlier ones, and then in further orders with those that have come too late.
    /// Returns the first of these runs that gives the wanted answer.
    fn attempt(&mut self, turn: u64, first: Witness) -> anyhow::Result<Option<Witness>> {
        let Witness { order, earlier: mut left } = first;
        for order in (0..TRIES_MAX).map(|step| order.wrapping_add(step)) {
            let Some(run) = self.oracle.run(&self.case(turn, order, &left))? else { break };
            let (answer, witness) = (run.answer(self.test), self.witness(order, &run));
            if answer == self.wanted {
                return Ok(Some(witness).filter(|it| !it.earlier.is_empty()));
            }
            left.retain(|name| !witness.earlier.contains(name));
            if left.is_empty() || answer == Answer::FailsOtherwise {
                break;
            }
        }
        Ok(None)
    }

    fn witness(&self, order: u64, run: &Observation) -> Witness {
        let earlier = run.ended.iter().take_while(|name| ***name != *self.test);
        Witness { order, earlier: earlier.map(ToString::to_string).collect() }
    }

    fn answer(&mut self, case: &Case) -> anyhow::Result<Answer> {
        Ok(self.oracle.run(case)?.map_or(Answer::FailsOtherwise, |it| it.answer(self.test)))
    }

    /// Of the test and some `others`. Each `turn` has a seed of its own.
    fn case(&self, turn: u64, order: u64, others: &[String]) -> Case {
        let (seed, machine) =
            (self.base.seed.wrapping_add(turn), self.base.machine.with(Source::Order, order));
        let mut case = Case { seed, machine, ..self.base.clone() };
        case.selection.tests = [others, &[self.test.to_owned()]].concat();
        case
    }

    fn describe(&self, Witness { order, earlier }: &Witness) -> Dependence {
        let (test, together, alone) = (self.test, self.case(0, *order, earlier), self.case(0, *order, &[]));
        let others =
            if earlier.len() <= NAMES_MAX { listed(earlier) } else { plural(earlier.len(), "other test") };
        if self.wanted == Answer::SameFailure {
            let sentence = format!("{test} fails after {others}, and passes alone");
            Dependence { sentence, need: format!("to run after {others}"), failing: together, passing: alone }
        } else {
            let sentence = format!("{test} fails alone, and passes after {others}");
            Dependence {
                sentence,
                need: format!("to run before {others}"),
                failing: alone,
                passing: together,
            }
        }
    }
}

/// A test that fails by chance survives each further seed at most once in four times.
const CONFIRMATIONS: u64 = 3;
/// For the confirmations.
const RUNS_RESERVED: u32 = 14;
/// Another order puts a given test first in half of all tries.
const TRIES_MAX: u64 = 8;
const NAMES_MAX: usize = 4;
