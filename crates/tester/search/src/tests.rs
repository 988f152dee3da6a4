//! Searches a subject that runs no program: a function says whether a case fails.

use std::sync::Arc;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_checkers::history::Validity;

use super::*;

/// It sends ten requests in as many seconds, with two faults and three crash points.
struct Model {
    choices: Choices,
    fails: fn(&Case) -> bool,
    cases: Mutex<Vec<Case>>,
}

impl Subject for Model {
    type Evidence = ();

    fn choices(&self) -> Choices {
        self.choices
    }

    fn report(&self, recording: &Recording<()>) -> Report {
        report(&recording.case, &recording.tape)
    }

    fn record(
        &self,
        trial: Trial<'_>,
        _: &mut dyn FnMut(Time, Duration) -> bool,
    ) -> anyhow::Result<Recording<()>> {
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
        run.crash_points = if case.crash_point.is_none() { vec![30, 10, 20] } else { Vec::new() };
        run.crash_points_tried = usize::from(case.crash_point.is_some());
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
    let shrink_limit = Duration::from_secs(360_000);
    let settings =
        Settings { jobs: jobs.try_into().ok(), time_limit_s: 10, shrink_limit, ..Settings::default() };
    let model = Model { choices, fails, cases: Mutex::default() };
    work(&Session::new(settings, model, Scratch::new(store.path()).unwrap(), &stop).unwrap())
}

/// A seed, whether it has passed, and the number of its crash points that were tried.
type Summary = (u64, bool, usize);

/// Also returns the seed and the crash point that are shown. One thread and four must agree.
fn search(seeds: Seeds, continues: bool, fails: fn(&Case) -> bool) -> (Vec<Summary>, (u64, Option<u64>)) {
    let [one, several] = [1, 4].map(|jobs| {
        with_session(jobs, Choices::ALL, fails, |session| {
            let summary =
                |run: &Recording<()>, points| (run.case.seed, run.validity == Validity::Valid, points);
            let Found { summaries, shown, .. } = session.search(&seeds, summary, |_| continues).unwrap();
            (summaries, (shown.case.seed, shown.case.crash_point))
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
    let (summaries, shown) = search(Seeds::new(1, 20), false, |case| case.seed % 3 == 0);
    assert_eq!(summaries, [(1, true, 0), (2, true, 0), (3, false, 0)]);
    assert_eq!(shown, (3, None));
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
    let seeds = Seeds { budget: Some(Duration::ZERO), crash_points_max: 3, ..Seeds::new(1, 20) };
    assert_eq!(search(seeds, false, |_| false).0, [(1, true, 3)]);
}

#[test]
fn only_the_best_crash_points_are_tried_and_in_the_order_of_time() {
    let seeds = Seeds { crash_points_max: 2, ..Seeds::new(1, 3) };
    let fails = |case: &Case| case.crash_point == Some(20) || case.seed == 2 && case.crash_point == Some(30);
    assert_eq!(search(seeds, false, fails), (vec![(1, true, 2), (2, false, 2)], (2, Some(30))));
}

#[test]
fn a_search_that_continues_counts_every_failure_and_shows_the_first() {
    let seeds = Seeds { crash_points_max: 1, ..Seeds::new(1, 4) };
    let (summaries, shown) =
        search(seeds, true, |case| case.seed == 1 || case.seed == 3 && case.crash_point.is_some());
    assert_eq!(summaries, [(1, false, 0), (2, true, 1), (3, false, 1), (4, true, 1)]);
    assert_eq!(shown, (1, None));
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
