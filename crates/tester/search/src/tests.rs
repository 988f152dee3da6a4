//! Searches a subject that runs no program: a function says whether a case fails.

use std::sync::Arc;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_checkers::history::Validity;

use super::*;

/// Its schedule only says whether the sweep has made it.
type Case = super::Case<bool>;

/// It sends ten requests in as many seconds, with two faults.
struct Model {
    choices: Choices,
    fails: fn(&Case) -> bool,
    cases: Mutex<Vec<Case>>,
}

impl Subject for Model {
    type Evidence = ();
    type Schedule = bool;

    fn choices(&self) -> Choices {
        self.choices
    }

    fn report(&self, recording: &Recording<(), bool>) -> Report {
        report(&recording.case, &recording.tape)
    }

    fn record(
        &self,
        trial: Trial<'_, bool>,
        _: &mut dyn FnMut(Time, Duration) -> bool,
    ) -> anyhow::Result<Recording<(), bool>> {
        let (case, mut tape) = (trial.case, Tape::default());
        lock(&self.cases).push(case.clone());
        tape.push(Time::ZERO, Entry::Observed(format!("{case:?}")));
        if (self.fails)(&case) {
            tape.push(Time::ZERO, Entry::Failed("wrong".to_owned()));
        }
        let report = report(&case, &tape);
        let mut run = Recording::new(case.clone(), tape, Vec::new(), (), trial.folder.to_owned(), &report);
        let timed = |number| (number, Time::ZERO + Duration::from_secs(number));
        let requests = (1..=case.time_limit_s).filter(|&it| case.selection.keeps_request(it));
        run.happened.requests = requests.map(timed).collect();
        let faults = (1..=2).filter(|&it| self.choices.faults && case.selection.keeps_fault(it));
        run.happened.faults = faults.map(timed).collect();
        run.work = Duration::from_secs(100 * run.happened.requests.len() as u64);
        Ok(run)
    }
}

fn report(case: &Case, tape: &Tape) -> Report {
    let end = End { trouble: tape.failure(), is_interrupted: false, remarks: Vec::new() };
    Report::new("model".to_owned(), case.seed, None, end)
}

fn with_session<T>(
    jobs: usize,
    choices: Choices,
    fails: fn(&Case) -> bool,
    work: impl Fn(&Session<'_, Model>) -> T,
) -> T {
    let (store, stop) = (tempfile::tempdir().unwrap(), Arc::default());
    let shrink_limit = Duration::from_hours(100);
    let settings =
        Settings { jobs: jobs.try_into().ok(), time_limit_s: 10, shrink_limit, ..Settings::default() };
    let model = Model { choices, fails, cases: Mutex::default() };
    work(&Session::new(settings, model, Scratch::new(store.path()).unwrap(), &stop).unwrap())
}

/// Each seed and whether it has passed, the seed that is shown, and the number of seeds at each turn of the
/// sweep. That tries one crash point of seed 1. One thread and four must agree.
fn search(seeds: Seeds, continues: bool, fails: fn(&Case) -> bool) -> (Vec<(u64, bool)>, u64, Vec<usize>) {
    let [one, several] = [1, 4].map(|jobs| {
        with_session(jobs, Choices::ALL, fails, |session| {
            let summary = |run: &Recording<(), bool>| (run.case.seed, run.validity == Validity::Valid);
            let mut turns = Vec::new();
            let mut sweep = |passed: &mut [_], _| {
                turns.push(passed.len());
                let run = session.run_once(&Case { schedule: true, ..session.case(1) })?;
                Ok(Some(run).filter(|it| it.validity != Validity::Valid))
            };
            let found = session.search(&seeds, summary, |_| continues, Some(&mut sweep)).unwrap();
            (found.summaries, found.shown.case.seed, turns)
        })
    });
    assert_eq!(one, several);
    one
}

/// What shrinking says about seed 1, its result, and the number of further runs.
fn shrink(choices: Choices, fails: fn(&Case) -> bool) -> (Option<String>, Case, usize) {
    with_session(1, choices, fails, |session| {
        let (mut run, mut repeated) = session.run_twice(&session.case(1)).unwrap();
        let text = session.shrink(&mut run, &mut repeated).unwrap();
        (text, run.case.clone(), lock(&session.subject.cases).len() - 2)
    })
}

#[test]
fn a_search_ends_at_the_first_failing_seed() {
    let found = search(Seeds::new(1, 20), false, |case| case.seed % 3 == 0);
    assert_eq!(found, (vec![(1, true), (2, true), (3, false)], 3, vec![]));
}

#[test]
fn shards_take_turns_with_the_seeds() {
    let seeds_of = |shard: &str| {
        let seeds = Seeds { shard: shard.parse().unwrap(), ..Seeds::new(5, 7) };
        search(seeds, false, |_| false).0.iter().map(|it| it.0).collect::<Vec<_>>()
    };
    assert_eq!(["1/3", "2/3", "3/3"].map(seeds_of), [vec![5, 8, 11], vec![6, 9], vec![7, 10]]);
}

#[test]
fn a_spent_budget_ends_the_search_after_one_whole_seed() {
    let seeds = Seeds { budget: Some(Duration::ZERO), ..Seeds::new(1, 20) };
    assert_eq!(search(seeds, false, |_| false).0, [(1, true)]);
}

#[test]
fn the_sweep_has_a_turn_after_each_block_of_seeds() {
    assert_eq!(search(Seeds::new(1, 65), false, |_| false).2, [3, 10, 30, 60, 65]);
}

#[test]
fn a_failure_of_the_sweep_stands_for_its_seed_in_every_shard() {
    let fails = |case: &Case| case.schedule;
    assert_eq!(search(Seeds::new(1, 9), false, fails), (vec![(1, false), (2, true), (3, true)], 1, vec![3]));
    let seeds = Seeds { shard: "2/2".parse().unwrap(), ..Seeds::new(1, 4) };
    assert_eq!(search(seeds, false, fails).0, [(2, true), (4, true), (1, false)]);
}

#[test]
fn a_search_that_continues_counts_every_failure_and_shows_the_first() {
    let found = search(Seeds::new(1, 5), true, |case| case.seed == 4 || case.schedule);
    assert_eq!(found, (vec![(1, false), (2, true), (3, true), (4, false), (5, true)], 1, vec![3]));
}

#[test]
fn shrinking_keeps_what_the_failure_needs() {
    let fails = |case: &Case| {
        case.selection.keeps_request(4) && case.selection.keeps_fault(2) && case.time_limit_s >= 4
    };
    let (text, case, _) = shrink(Choices::ALL, fails);
    assert_eq!(
        text.unwrap(),
        "Shrunk from 10 requests and 2 faults in 10 s to 1 request and 1 fault in 5 s."
    );
    assert_eq!(
        [case.selection.requests, case.selection.faults].map(|it| it.unwrap().to_string()),
        ["4", "2"]
    );
}

#[test]
fn shrinking_varies_and_mentions_only_the_choices_of_the_subject() {
    let (text, case, _) = shrink(Choices { requests: true, faults: false }, |_| true);
    assert_eq!(text.unwrap(), "Shrunk from 10 requests in 10 s to 0 requests in 1 s.");
    assert!(case.selection.faults.is_none());
    let (text, case, runs) = shrink(Choices { requests: false, faults: false }, |_| true);
    assert_eq!((text, case.time_limit_s, runs), (None, 10, 0));
}

#[test]
fn a_budget_counts_the_work_that_one_thread_would_do() {
    for jobs in [1, 2, 7] {
        with_session(
            jobs,
            Choices::ALL,
            |_| false,
            |session| {
                let (bar, case) =
                    (indicatif::ProgressBar::hidden(), |place: usize| session.case(place as u64));
                // A run takes 1000 seconds of work.
                let within = |seconds, wanted| {
                    let mut budget = Budget::new(Duration::from_secs(seconds));
                    let found = session.first_within(&mut budget, 20, case, |place, _| place == wanted, &bar);
                    found.map(|(count, run)| (count, run.is_some(), budget.is_spent())).unwrap()
                };
                assert_eq!(within(0, 0), (0, false, true));
                assert_eq!(within(2500, 1), (2, true, false));
                assert_eq!(within(2500, 2), (3, true, true));
                assert_eq!(within(2500, 3), (3, false, true));
                assert_eq!(within(99_000, 20), (20, false, false));
            },
        );
    }
}

#[test]
fn experiments_end_with_their_budget_and_say_so() {
    with_session(
        2,
        Choices::ALL,
        |case| case.seed > 1,
        |session| {
            let failed = session.run_once(&session.case(2)).unwrap();
            let mut experiments = session.experiments(&failed).within(2);
            let answers =
                [3, 1, 4].map(|seed| experiments.run(&session.case(seed)).unwrap().map(|it| it.answer));
            assert_eq!(answers, [Some(Answer::SameFailure), Some(Answer::Passes), None]);
            let cause = experiments.conclude(Cause::default(), None).cause;
            assert_eq!((cause.runs, cause.is_cut_short), (2, true));
        },
    );
}
