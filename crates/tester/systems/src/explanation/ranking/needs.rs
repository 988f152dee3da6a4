//! Reduces one failure of one test to the least that it needs, and says how likely that is.
//!
//! Any change moves the threads' schedule too, and can so remove a failure by chance. A source that would
//! excuse the test is therefore blamed only after a further run has confirmed it.

use ovid_search::{Answer, Cause, Edge, Machine, Reseed, Reseeded, Source, bisect};
use ovid_suites::totals::{Likelihood, OrderDependence, Rank};

use super::demands::{Demand, ORDINARY_SLOWNESS_MAX};
use super::oracle::Oracle;
use super::polluters::{self, Dependence};
use super::{Ranked, SeedResults, Setting};
use crate::schedule::Case;

pub(super) struct Need {
    pub(super) test: String,
    pub(super) likelihood: Likelihood,
    /// Of two needs with the same likelihood, the one with the higher degree is rarer.
    pub(super) degree: u64,
    /// What follows "needs".
    pub(super) what: String,
    /// Whole sentences about the runs that show it.
    pub(super) evidence: Vec<String>,
    pub(super) failing: Case,
    pub(super) passing: Option<Case>,
    /// The source that makes it unlikely.
    pub(super) excess: Option<Source>,
    /// Set if other tests decide.
    pub(super) dependence: Option<Box<Dependence>>,
}

/// The experiments on one test.
pub(super) struct Reduction<'a> {
    pub(super) oracle: &'a mut dyn Oracle,
    pub(super) setting: &'a Setting,
    pub(super) test: &'a str,
    pub(super) results: &'a SeedResults,
    /// That of the setting.
    pub(super) base: Machine,
}

/// Why the experiments have ended without a result.
pub(super) enum Stop {
    Budget,
    Error(anyhow::Error),
}

impl Need {
    /// `runs` is the number of experiments so far.
    pub(super) fn ranked(self, oracle: &dyn Oracle, runs: u32) -> Ranked {
        let replay = |case: &Case| oracle.earlier(case).map(|run| run.replay.clone());
        let mut cause = Cause {
            conditions: self.evidence,
            passing: self.passing.as_ref().and_then(replay),
            runs,
            ..Cause::new(format!("to fail, {} needs {}", self.test, self.what))
        };
        let (likelihood, degree, needs) = (self.likelihood, self.degree, self.what);
        let mut rank = Rank { likelihood, degree, needs, least: replay(&self.failing), order: None };
        if let Some(Dependence { sentence, failing, .. }) = self.dependence.map(|it| *it) {
            rank.least = replay(&failing);
            rank.order = Some(OrderDependence { sentence: sentence.clone(), passing: cause.passing.clone() });
            cause.sentence = sentence;
            cause
                .conditions
                .extend(rank.least.iter().map(|it| format!("The smallest run that fails:\n    {it}")));
        }
        let is_first = oracle.earlier(&self.failing).is_some_and(|it| it.first_failure() == Some(&self.test));
        Ranked { rank, cause, is_first, cases: Some((self.failing, self.passing)) }
    }

    pub(super) fn because(mut self, sentence: impl Into<String>) -> Self {
        self.evidence.push(sentence.into());
        self
    }

    /// The need of a failure that has needed both. `later` was found in the run that this one has left.
    fn and(mut self, later: Self) -> Self {
        self.evidence.extend(later.evidence);
        let (likelihood, degree) = (self.likelihood, self.degree).max((later.likelihood, later.degree));
        let what = format!("{} and {}", self.what, later.what);
        Self {
            likelihood,
            degree,
            what,
            evidence: self.evidence,
            excess: self.excess.or(later.excess),
            ..later
        }
    }
}

impl<'a> Reduction<'a> {
    pub(super) fn new(
        oracle: &'a mut dyn Oracle,
        setting: &'a Setting,
        test: &'a str,
        results: &'a SeedResults,
    ) -> Self {
        Self { oracle, setting, test, results, base: setting.base }
    }

    pub(super) fn answer(&mut self, case: &Case) -> Result<Answer, Stop> {
        Ok(self.oracle.run(case).map_err(Stop::Error)?.ok_or(Stop::Budget)?.answer(self.test))
    }

    pub(super) fn fails(&mut self, case: &Case) -> Result<bool, Stop> {
        Ok(self.answer(case)? == Answer::SameFailure)
    }

    /// `other` is the nearest run that passes, if it does.
    pub(super) fn conclude(
        &mut self,
        demand: Demand,
        what: impl Into<String>,
        failing: &Case,
        other: Option<Case>,
    ) -> Result<Need, Stop> {
        let passing = match other {
            Some(case) => (self.answer(&case)? == Answer::Passes).then_some(case),
            None => None,
        };
        let (likelihood, degree) = demand.rank();
        let (test, what, failing) = (self.test.to_owned(), what.into(), failing.clone());
        Ok(Need {
            test,
            likelihood,
            degree,
            what,
            evidence: Vec::new(),
            failing,
            passing,
            excess: None,
            dependence: None,
        })
    }

    pub(super) fn reduce(&mut self, whole: Case) -> Result<Need, Stop> {
        let unheld = Case { holds: Some(0), ..whole.clone() };
        let plain = Case { machine: self.base, ..unheld.clone() };
        if plain.selection.tests.is_empty()
            && let Some(need) = self.of_own_shuffle(&plain)?
        {
            return Ok(need);
        } else if let Some(failing) = self.failing_plain_case(&plain)? {
            return self.of_plain_machine(&failing);
        } else if !self.fails(&unheld)? {
            return self.of_holds(whole);
        }
        let mut case = self.least_machine(unheld)?;
        let mut all: Option<Need> = None;
        let sources = self.deviations(case.machine);
        // The first of each pair only shifts what the second decides.
        let is_incidental =
            |source| SHIFTS.iter().any(|(one, other)| *one == source && sources.contains(other));
        for source in sources.iter().copied().filter(|&source| !is_incidental(source)) {
            let mut need = self.of_source(source, &case)?;
            need.excess = (need.likelihood == Likelihood::Unlikely).then_some(source);
            case = need.failing.clone();
            all = Some(match all {
                Some(earlier) => earlier.and(need),
                None => need,
            });
        }
        Ok(all.expect("the machine that fails is not the one that has passed"))
    }

    /// Every change gives a test other random numbers and turns. So if it fails often, further seeds must
    /// rule out chance.
    fn failing_plain_case(&mut self, plain: &Case) -> Result<Option<Case>, Stop> {
        let is_frequent = self.results.failed.len() * 3 >= self.results.passed.len();
        for step in 0..if is_frequent { PLAIN_SEEDS_MAX } else { 1 } {
            let case = Case { seed: if step == 0 { plain.seed } else { step }, ..plain.clone() };
            if self.fails(&case)? {
                return Ok(Some(case));
            }
        }
        Ok(None)
    }

    /// The likeliest first: those that the failing seeds share, and the passing ones lack.
    fn deviations(&self, machine: Machine) -> Vec<Source> {
        let mut sources: Vec<_> =
            Source::all().filter(|&it| machine.value(it) != self.base.value(it)).collect();
        sources.sort_by_key(|&source| {
            let deviates = |machine: &Machine| machine.value(source) != self.base.value(source);
            let failed_without = self.results.failed.iter().filter(|(_, it)| !deviates(it)).count();
            // Any time may seed a program's random numbers, so it comes last.
            (
                source == Source::Time,
                failed_without,
                self.results.passed.iter().filter(|it| deviates(it)).count(),
            )
        });
        sources
    }

    /// Keeps one source if that is enough, and otherwise drops one after another.
    fn least_machine(&mut self, mut case: Case) -> Result<Case, Stop> {
        let sources = self.deviations(case.machine);
        for &source in &sources {
            let single = Case { machine: self.base.with(source, case.machine.value(source)), ..case.clone() };
            if self.fails(&single)? {
                return Ok(single);
            }
        }
        for &source in sources.iter().rev() {
            let smaller = self.without(source, &case);
            if self.fails(&smaller)? {
                case = smaller;
            }
        }
        Ok(case)
    }

    pub(super) fn without(&self, source: Source, case: &Case) -> Case {
        with(case, source, self.base.value(source))
    }

    /// The plain machine is only one of many, so a source may still decide.
    fn of_plain_machine(&mut self, plain: &Case) -> Result<Need, Stop> {
        if let Some((source, passing)) = self.cure(plain)? {
            return self.of_accident(source, plain, passing);
        }
        let (demand, what, reseeded) = if self.needs_instant_work(plain)? {
            (Demand::Excess, INSTANT, None)
        } else if self.results.passed.is_empty() {
            (Demand::Nothing, "nothing unusual", None)
        } else if self.passes_only_if_slow() {
            (Demand::Nothing, "a fast machine, or computations that take no time", None)
        } else {
            (Demand::Nothing, CHANCE, self.passing_reseed(plain)?)
        };
        let (passing, sentence) = reseeded.unzip();
        let mut need = self.conclude(demand, what, plain, passing)?;
        need.evidence.push("It also fails on the plain machine, and if no thread is held.".to_owned());
        need.evidence.extend(sentence.map(str::to_owned));
        Ok(need)
    }

    /// A test that times a computation passes where a slow machine happens to stall in it.
    fn passes_only_if_slow(&self) -> bool {
        let is_slow = |machine: &Machine| machine.value(Source::Speed) > 0;
        let fast_failures = self.results.failed.iter().filter(|(_, machine)| !is_slow(machine)).count();
        fast_failures >= SEEDS_MIN && self.results.passed.iter().all(is_slow)
    }

    /// Whether the test fails only where computing takes no time, as if it expects two readings of a clock to
    /// differ. No real machine is that fast.
    fn needs_instant_work(&mut self, plain: &Case) -> Result<bool, Stop> {
        if self.results.failed.iter().any(|(_, machine)| machine.value(Source::Speed) > 0) {
            return Ok(false);
        }
        for step in 0..PAIRS_MIN {
            let instant = Case { seed: plain.seed.wrapping_add(step), ..plain.clone() };
            if self.answer(&with(&instant, Source::Speed, 1))? != Answer::Passes || !self.fails(&instant)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// A run that passes with only one kind of random choices changed, and a sentence about it.
    fn passing_reseed(&mut self, failing: &Case) -> Result<Option<(Case, &'static str)>, Stop> {
        for seed in 1..=RESEEDS_MAX {
            for (choices, sentence) in [
                (Reseeded::RandomBytes, "It passes with other random bytes."),
                (Reseeded::Turns, "It passes if its threads take other turns."),
            ] {
                let case = Case { reseed: Some(Reseed { choices, seed }), ..failing.clone() };
                // The rank does not depend on these runs, so it stands if the budget ends.
                let run = self.oracle.run(&case).map_err(Stop::Error)?;
                if run.is_some_and(|it| it.answer(self.test) == Answer::Passes) {
                    return Ok(Some((case, sentence)));
                }
            }
        }
        Ok(None)
    }

    /// A source that makes the test pass with its value from a seed that has passed. Those that change the
    /// timing are left out, since they would cure a race too.
    fn cure(&mut self, plain: &Case) -> Result<Option<(Source, Case)>, Stop> {
        for machine in self.results.passed.iter().filter(|&&it| it != Machine::first()).take(CURES_MAX) {
            let mut sources = self.deviations(*machine);
            sources.retain(|source| ACCIDENTS.contains(source));
            let all = sources.iter().fold(plain.clone(), |case, &it| with(&case, it, machine.value(it)));
            if self.answer(&all)? != Answer::Passes {
                continue;
            }
            for source in sources {
                let single = with(plain, source, machine.value(source));
                if self.answer(&single)? == Answer::Passes {
                    return Ok(Some((source, single)));
                }
            }
        }
        Ok(None)
    }

    /// For one of the [`ACCIDENTS`], none of whose values is more usual than another.
    fn of_accident(&mut self, source: Source, failing: &Case, passing: Case) -> Result<Need, Stop> {
        let what = match source {
            Source::Listings => {
                let run = self.oracle.earlier(failing).expect("it has failed");
                match run.failure(self.test).map_or(&[][..], |it| &it.listings) {
                    [] => "a certain order of a folder's entries".to_owned(),
                    [only] => format!("a certain order of a listing: {only}"),
                    [.., last] => {
                        format!("a certain order of one of its listings, the last of which is {last}")
                    }
                }
            }
            Source::Addresses => "objects at certain addresses".to_owned(),
            Source::Listeners => "a certain choice among the listeners with SO_REUSEPORT".to_owned(),
            Source::Ports => "certain ports".to_owned(),
            _ => format!("a certain time: fails at noon, passes on {}", self.start_of(&passing)),
        };
        self.conclude(Demand::Accident(source), what, failing, Some(passing))
    }

    fn of_source(&mut self, source: Source, case: &Case) -> Result<Need, Stop> {
        let without = self.without(source, case);
        match source {
            Source::Order => self.of_order(case),
            Source::Speed => self.of_speed(case),
            Source::Time => self.of_time(case),
            Source::Seconds => self.of_seconds(case),
            Source::Listings | Source::Addresses | Source::Listeners => {
                self.of_accident(source, case, without)
            }
            Source::Ports => match with(case, source, source.value_of("random")) {
                random if self.fails(&random)? => self.of_accident(source, &random, without),
                _ => self.conclude(Demand::Coincidence, RELEASED_PORT, case, Some(without)),
            },
            Source::Pids if !self.fails(&Case { seed: case.seed.wrapping_add(1), ..case.clone() })? => {
                self.conclude(Demand::Coincidence, CHANCE, case, Some(without))
            }
            Source::Pids => self.conclude(Demand::Excess, REUSED_ID, case, Some(without)),
        }
    }

    /// Any change gives a command that shuffles by itself another order, so this comes before the other
    /// sources.
    fn of_own_shuffle(&mut self, plain: &Case) -> Result<Option<Need>, Stop> {
        if !self.shuffles(plain)? {
            return Ok(None);
        }
        let found = polluters::find(self.oracle, self.test, plain, None).map_err(Stop::Error)?;
        let Some(dependence) = found else { return Ok(None) };
        // A saved failure runs the whole suite.
        let order = dependence.failing.machine.value(Source::Order);
        for whole in (0..WHOLE_ORDERS_MAX).map(|step| with(plain, Source::Order, order.wrapping_add(step))) {
            if self.fails(&whole)? {
                return self.of_dependence(Demand::Nothing, &whole, dependence).map(Some);
            }
        }
        self.of_dependence(Demand::Nothing, &dependence.failing.clone(), dependence).map(Some)
    }

    fn of_order(&mut self, case: &Case) -> Result<Need, Stop> {
        let written = self.without(Source::Order, case);
        if self.shuffles(&written)?
            || !self.fails(&Case { seed: case.seed.wrapping_add(1), ..case.clone() })?
        {
            return self.conclude(Demand::Nothing, CHANCE, case, Some(written));
        }
        match polluters::find(self.oracle, self.test, case, Some(&written)).map_err(Stop::Error)? {
            Some(dependence) => self.of_dependence(Demand::OtherOrder, case, dependence),
            None => self.conclude(Demand::OtherOrder, "another order of the tests", case, Some(written)),
        }
    }

    fn of_dependence(&mut self, demand: Demand, case: &Case, dependence: Dependence) -> Result<Need, Stop> {
        let need = self.conclude(demand, &dependence.need, case, Some(dependence.passing.clone()))?;
        Ok(Need { dependence: Some(Box::new(dependence)), ..need })
    }

    fn shuffles(&mut self, case: &Case) -> Result<bool, Stop> {
        self.answer(case)?;
        Ok(self.oracle.earlier(case).is_some_and(|run| run.is_shuffled))
    }

    fn of_speed(&mut self, case: &Case) -> Result<Need, Stop> {
        let at = |factor| with(case, Source::Speed, factor);
        let whole = Edge::new(case.machine.value(Source::Speed), 0);
        let Edge { fails, beyond: passes, .. } =
            bisect(whole, None, |factor| self.answer(&at(factor)).map(Some))?;
        // A schedule that only happens to occur at one speed does not at the next ones. An excuse needs both.
        let is_confirmed = if fails > ORDINARY_SLOWNESS_MAX {
            self.fails(&at(2 * fails))? && self.fails(&at(4 * fails))?
        } else {
            self.fails(&at(2 * fails))? || self.fails(&at(4 * fails))?
        };
        if !is_confirmed {
            let what = format!("a particular timing, on {}", slower(fails));
            let need = self.conclude(Demand::Coincidence, what, &at(fails), Some(at(passes)))?;
            return Ok(need.because("It does not fail on every slower machine."));
        }
        let need = self.conclude(Demand::Slowness(fails), slower(fails), &at(fails), Some(at(passes)))?;
        Ok(if need.passing.is_some() {
            need.because(format!("It passes on {}.", slower(passes)))
        } else {
            need
        })
    }
}

pub(super) fn with(case: &Case, source: Source, value: u64) -> Case {
    Case { machine: case.machine.with(source, value), ..case.clone() }
}

pub(super) fn slower(factor: u64) -> String {
    match factor {
        0 => INSTANT.to_owned(),
        1 => "a machine of ordinary speed".to_owned(),
        _ => format!("a machine {factor} times slower"),
    }
}

/// A test that fails in half of the seeds finds no pass once in eight times.
const RESEEDS_MAX: u64 = 3;
const PLAIN_SEEDS_MAX: u64 = 6;
/// A test that fails by chance tells the two machines apart so often at most once in a hundred times.
const PAIRS_MIN: u64 = 4;
/// Fewer can agree by chance.
const SEEDS_MIN: usize = 3;
const INSTANT: &str = "a machine whose work takes no time";
const WHOLE_ORDERS_MAX: u64 = 4;
const CHANCE: &str = "certain random numbers or turns of its threads";
const ACCIDENTS: [Source; 5] =
    [Source::Listings, Source::Addresses, Source::Listeners, Source::Ports, Source::Time];
const SHIFTS: [(Source, Source); 3] =
    [(Source::Time, Source::Speed), (Source::Seconds, Source::Speed), (Source::Ports, Source::Listeners)];
const CURES_MAX: usize = 3;
const RELEASED_PORT: &str = "a free port that has just been released";
const REUSED_ID: &str = "a process that gets the id of one that has just ended";
