//! Ranks the tests of model suites, whose true needs are known.

use std::rc::Rc;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_search::{LeastHolds, Need as HoldNeed, Reseeded, Scope, Source, TimeOfDay};
use ovid_suites::totals::Likelihood::{self, Common, OtherOrder, Rare, Unlikely};

use super::needs::Need;
use super::oracle::{FailedTest, Observation, Oracle};
use super::*;
use crate::schedule::Schedule;

/// A suite of six tests, of which a function says whether `victim` fails. That gets the tests before it.
struct Model<'a> {
    fails: &'a dyn Fn(&Case, &[&str]) -> bool,
    /// What the decisive hold is needed for, its milliseconds, and those of the holds just before it.
    holds: Option<(HoldNeed, u64, u64)>,
    runs: SortedMap<String, Rc<Observation>>,
}

const TESTS: [&str; 6] = ["a", "b", "victim", "polluter", "c", "d"];

fn key(case: &Case) -> String {
    format!("{} {} {:?} {:?} {:?}", case.seed, case.machine, case.holds, case.selection, case.reseed)
}

impl Model<'_> {
    fn observe(&self, case: &Case) -> Observation {
        let (mut order, chosen) = (TESTS.to_vec(), &case.selection.tests);
        if case.machine.value(Source::Order) > 0 {
            Rng::new(case.machine.value(Source::Order)).shuffle(&mut order);
        }
        order.retain(|name| chosen.is_empty() || chosen.iter().any(|it| it == name));
        let earlier = &order[..order.iter().position(|&it| it == "victim").unwrap()];
        let failure = FailedTest { name: "victim".to_owned(), is_refused: false, listings: Vec::new() };
        Observation {
            replay: key(case),
            failed: Vec::from_iter((self.fails)(case, earlier).then_some(failure)),
            ended: order.iter().map(|&it| Rc::from(it)).collect(),
            is_shuffled: false,
            has_others: false,
        }
    }
}

impl Oracle for Model<'_> {
    fn run(&mut self, case: &Case) -> anyhow::Result<Option<Rc<Observation>>> {
        let observation = Rc::new(self.observe(case));
        Ok(Some(Rc::clone(self.runs.entry(key(case)).or_insert(observation))))
    }

    fn earlier(&self, case: &Case) -> Option<Rc<Observation>> {
        self.runs.get(&key(case)).cloned()
    }

    fn narrowed_runs_left(&self) -> u32 {
        100
    }

    fn least_holds(&mut self, case: &Case, _: &str) -> anyhow::Result<Option<LeastHolds<Schedule>>> {
        Ok(self.holds.map(|(need, ms, earlier_ms)| {
            let (length, place) = (Duration::from_millis(ms), "t.py:7".to_owned());
            let case = Case { holds: Some(1), ..case.clone() };
            let (count, total) = (1 + usize::from(earlier_ms > 0), Duration::from_millis(ms + earlier_ms));
            LeastHolds { case, need, count, total, unbroken: total, place, length }
        }))
    }
}

/// The need after twenty seeds from `first` on, and the number of further runs. `None` if no seed fails.
fn rank_from(
    first: u64,
    holds: Option<(HoldNeed, u64, u64)>,
    fails: &dyn Fn(&Case, &[&str]) -> bool,
) -> Option<(Need, usize)> {
    let mut model = Model { fails, holds, runs: SortedMap::new() };
    let mut results = SeedResults::default();
    for seed in first..first + 20 {
        let drawn = Source::all().filter(|it| it.is_in(Scope::Suite));
        let machine = drawn.fold(Machine::PLAIN, |all, it| all.with(it, it.draw(seed, Scope::Suite)));
        if model.observe(&Case { seed, machine, ..Case::default() }).failed.is_empty() {
            results.passed.push(machine);
        } else {
            results.failed.push((seed, machine));
        }
    }
    results.failed.first()?;
    let (epoch_ns, zone) = (ovid_engine::EPOCH_NS, TimeZone::UTC);
    let setting = Setting { case: Case::default(), base: Machine::PLAIN, epoch_ns, zone };
    let need = Reduction::new(&mut model, &setting, "victim", &results).least_need(false).unwrap()?;
    Some((need, model.runs.len()))
}

#[track_caller]
fn check(fails: impl Fn(&Case) -> bool, expected: (Likelihood, &str, usize)) {
    let (need, runs) = rank_from(1, None, &|case, _| fails(case)).unwrap();
    assert_eq!((need.likelihood, need.what.as_str(), runs), expected);
}

fn speed(case: &Case) -> u64 {
    case.machine.value(Source::Speed)
}

/// The hour at which a case starts.
fn hour(case: &Case) -> u64 {
    match TimeOfDay::of(case.machine.value(Source::Time)) {
        TimeOfDay::On(_, us) => us / TimeOfDay::HOUR_US,
        TimeOfDay::Morning => 9,
    }
}

/// A coin that every change of a case tosses again.
fn by_chance(case: &Case, one_in: u64) -> bool {
    ovid_engine::hash(&key(case)).is_multiple_of(one_in)
}

#[test]
fn a_slowness_is_bisected_and_ranked_by_its_size() {
    check(|case| speed(case) >= 3, (Common, "a machine 3 times slower", 11));
    check(|case| speed(case) >= 7, (Rare, "a machine 7 times slower", 12));
    check(|case| speed(case) >= 12, (Unlikely, "a machine 12 times slower", 11));
}

#[test]
fn a_failure_at_one_high_speed_only_is_not_excused() {
    let slowest = (1..=20).map(|seed| Source::Speed.draw(seed, Scope::Suite)).max().unwrap();
    let what = format!("a particular timing, on a machine {slowest} times slower");
    check(|case| speed(case) == slowest, (Rare, &what, 9));
}

#[test]
fn the_hours_of_a_failure_are_found_on_both_sides() {
    let what = "a time of day: fails at 21:30, 23:30, passes at 20:30, 00:30, 12:00";
    check(|case| hour(case) >= 21, (Common, what, 19));
}

#[test]
fn an_accident_is_named_whether_or_not_the_plain_machine_has_it() {
    let what = "objects at certain addresses";
    check(|case| case.machine.value(Source::Addresses) % 3 == 1, (Common, what, 8));
    check(|case| case.machine.value(Source::Addresses) % 3 == 0, (Common, what, 6));
}

#[test]
fn a_released_port_is_rarer_than_a_random_one() {
    check(|case| case.machine.value(Source::Ports) > 0, (Common, "certain ports", 7));
    check(
        |case| case.machine.value(Source::Ports) == 2,
        (Rare, "a free port that has just been released", 11),
    );
}

#[test]
fn a_failure_that_needs_two_sources_is_as_likely_as_the_rarer() {
    let fails = |case: &Case| speed(case) >= 6 && case.machine.value(Source::Listings) > 0;
    check(fails, (Rare, "a machine 6 times slower and a certain order of a folder's entries", 22));
}

#[test]
fn a_second_and_likelier_way_to_fail_is_not_excused_with_the_first() {
    let slowest = (1..=20).max_by_key(|&seed| Source::Speed.draw(seed, Scope::Suite)).unwrap();
    let fails = |case: &Case| speed(case) >= 12 || speed(case) >= 8 && case.seed == slowest;
    check(fails, (Rare, "a machine 8 times slower", 18));
}

#[test]
fn only_a_test_that_always_needs_work_to_take_no_time_is_excused_for_that() {
    check(|case| speed(case) == 0, (Unlikely, "a machine whose work takes no time", 19));
    check(|case| speed(case) <= 1, (Common, "a fast machine, or computations that take no time", 4));
}

#[test]
fn holds_are_ranked_by_whether_their_place_matters() {
    for (holds, likelihood, what) in [
        ((HoldNeed::Switch, 1, 0), Common, "a switch of threads at t.py:7"),
        ((HoldNeed::Stall, 90, 0), Rare, "one stall of 90 ms at t.py:7"),
        ((HoldNeed::Stall, 100, 0), Unlikely, "one stall of 100 ms at t.py:7"),
        ((HoldNeed::Stall, 26, 60), Rare, "one stall of 26 ms at t.py:7, after earlier holds"),
        ((HoldNeed::Stall, 26, 74), Unlikely, "stalls of 100 ms in a row, the last at t.py:7"),
        ((HoldNeed::Delay, 20, 0), Rare, "20 ms of delay in all"),
        ((HoldNeed::Delay, 35, 0), Unlikely, "35 ms of delay in all"),
    ] {
        let (need, _) =
            rank_from(1, Some(holds), &|case, _| case.seed == 1 && case.holds != Some(0)).unwrap();
        assert_eq!((need.likelihood, need.what.as_str()), (likelihood, what));
    }
}

#[test]
fn a_polluter_is_found_among_the_earlier_tests() {
    let (need, runs) = rank_from(1, None, &|_, earlier| earlier.contains(&"polluter")).unwrap();
    assert_eq!((need.likelihood, need.what.as_str(), runs), (OtherOrder, "to run after polluter", 13));
}

#[test]
fn a_test_of_random_bytes_gets_a_passing_run_that_differs_only_in_them() {
    let fails = |case: &Case, _: &[&str]| match case.reseed {
        Some(it) if it.choices == Reseeded::RandomBytes => false,
        _ => case.seed % 2 == 1,
    };
    let (need, _) = rank_from(1, None, &fails).unwrap();
    let passing = need.passing.unwrap();
    assert_eq!(key(&Case { reseed: None, ..passing.clone() }), key(&need.failing));
    assert_eq!(passing.reseed.unwrap().choices, Reseeded::RandomBytes);
}

/// Each experiment tosses the coin again, so it may suggest any source.
#[test]
fn a_test_that_fails_by_chance_is_hardly_ever_excused() {
    let mut excused = [0; 3];
    for (count, one_in) in excused.iter_mut().zip([2, 4, 10]) {
        for first in (1..4000).step_by(20) {
            let found = rank_from(first, None, &|case, _| by_chance(case, one_in));
            *count += u32::from(found.is_some_and(|(need, _)| !need.likelihood.fails_run()));
        }
    }
    assert_eq!(excused, [0; 3]);
}
