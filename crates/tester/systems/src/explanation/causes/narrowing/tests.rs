//! Narrows the failures of model programs, whose true causes are known.

use ovid_agent::rng::Rng;
use ovid_engine::{DiskUse, Position};

use super::*;
use crate::schedule::watchers::calls::{Call, What};

/// Server 1 serves twenty requests of five calls each, one call every 10 ms. A request reads, writes two
/// files, syncs the second, and replies.
struct Model<F> {
    fails: F,
    /// The schedules that have run.
    runs: Vec<Vec<ExactFault>>,
    runs_max: usize,
}

const CALLS: u64 = 100;
const FILES: [u64; 2] = [7, 9];

fn time(call: u64) -> Time {
    Time::ZERO + Duration::from_millis(10 * (call + 1))
}

fn call(number: u64) -> Call {
    let send = |to, text: &str| What::Message { to, data: text.into(), repeats: 0, rest: 1 };
    let on_disk = |verb, file: u64| {
        let name = if file == FILES[0] { "index" } else { "data" };
        What::Disk(DiskUse { verb, name: name.into(), bytes: 1, file: Some(file) })
    };
    let what = match number % 5 {
        0 => send(2, "GET"),
        1 => on_disk("write", FILES[0]),
        2 => on_disk("write", FILES[1]),
        3 => on_disk("sync", FILES[1]),
        _ => send(301, "OK"),
    };
    let began = Position::new(time(number));
    Call { host: 1, began, end: began.after_step(time(number)), what, is_late: false }
}

/// The number of calls that have happened when a fault begins.
fn gap_of(ExactFault { start, fault }: &ExactFault) -> u64 {
    let has_happened = |call: &Call| match call.what {
        What::Message { .. } => call.end < *start || call.end == *start && fault.withheld == 0,
        What::Disk(_) => call.end < *start,
    };
    (0..CALLS).map(call).take_while(has_happened).count() as u64
}

/// It begins 5 ms before a call.
fn fault(kind: Kind, victims: &[u32], before_call: u64, millis: u64) -> ExactFault {
    let at = Time::ZERO + Duration::from_millis(10 * before_call + 5);
    let (duration_us, amounts_ms) = (1000 * millis, vec![0; victims.len()]);
    let cuts = if kind.cuts_links() { vec![(1, 2), (2, 1)] } else { Vec::new() };
    let fault = Fault { duration_us, victims: victims.to_vec(), amounts_ms, cuts, ..Fault::empty(kind) };
    ExactFault { start: Position::new(at), fault }
}

impl<F: FnMut(&[ExactFault]) -> bool> Oracle for Model<F> {
    fn observe(&mut self, faults: &[ExactFault]) -> anyhow::Result<Option<Observation>> {
        if !self.runs.iter().any(|it| it == faults) {
            if self.runs.len() == self.runs_max {
                return Ok(None);
            }
            self.runs.push(faults.to_vec());
        }
        Ok(Some(Observation {
            answer: if (self.fails)(faults) { Answer::SameFailure } else { Answer::Passes },
            calls: Arc::new(Calls { all: (0..CALLS).map(call).collect(), ..Calls::default() }),
            period: Time::ZERO..time(CALLS),
            unsynced: FILES.to_vec(),
        }))
    }
}

/// The result, and the number of runs.
fn narrow_within(
    runs_max: usize,
    faults: &[ExactFault],
    fails: impl FnMut(&[ExactFault]) -> bool,
) -> (Option<Narrowest>, usize) {
    let mut model = Model { fails, runs: Vec::new(), runs_max };
    let found = narrow(&mut model, faults.to_vec(), None).unwrap();
    (found, model.runs.len())
}

/// For a failure that needs one fault.
fn narrow_one(faults: &[ExactFault], harms: impl Fn(&ExactFault) -> bool) -> (Narrowest, usize) {
    let (found, runs) = narrow_within(30, faults, |faults| faults.iter().any(&harms));
    (found.unwrap(), runs)
}

/// The calls on both sides, each with whether it is an edge.
fn window(findings: &Findings) -> [(u64, bool); 2] {
    let number = |side: &Side| (0..CALLS).position(|it| call(it).end == side.call.as_ref().unwrap().end);
    [&findings.after, &findings.before].map(|side| (number(side).unwrap() as u64, side.is_edge))
}

#[test]
fn a_kill_between_two_calls_gets_one_victim_no_downtime_and_both_edges() {
    let harms = |it: &ExactFault| it.fault.victims.contains(&1) && gap_of(it) % 5 == 2;
    let (found, runs) = narrow_one(&[fault(Kind::Kill, &[2, 1, 3], 42, 2500)], harms);
    let last = &found.faults[0].fault;
    assert_eq!((&last.victims[..], last.duration_us), (&[1][..], 0));
    assert_eq!((window(&found.findings), runs), ([(41, true), (42, true)], 5));
}

#[test]
fn any_window_is_found_from_any_gap_inside_it() {
    let mut rng = Rng::new(1);
    for _ in 0..200 {
        let (first, width) = (rng.between(5..=90), rng.between(1..=3));
        let inside = first..first + width;
        let start = fault(Kind::Kill, &[1], rng.between(first..=first + width - 1), 1000);
        let (found, runs) = narrow_one(&[start], |it| inside.contains(&gap_of(it)));
        assert_eq!(window(&found.findings), [(first - 1, true), (inside.end - 1, true)]);
        assert!(runs <= 8, "{runs} runs for {inside:?}");
    }
}

#[test]
fn a_fault_that_does_harm_anywhere_claims_no_edge_and_ends_early() {
    let (found, runs) = narrow_one(&[fault(Kind::Kill, &[1], 50, 0)], |_| true);
    assert_eq!(window(&found.findings).map(|it| it.1), [false; 2]);
    assert_eq!((found.passing.len(), found.findings.other_moments, runs), (0, 8, 10));
}

#[test]
fn a_pause_is_shortened_to_the_round_duration_above_its_lease() {
    let harms = |it: &ExactFault| gap_of(it) == 24 && it.duration() > Duration::from_millis(1200);
    let (found, runs) = narrow_one(&[fault(Kind::Pause, &[1], 24, 41_000)], harms);
    assert_eq!(found.faults[0].duration(), Duration::from_millis(1500));
    assert_eq!((found.findings.harmless, runs), (Some(Duration::from_secs(1)), 8));
}

#[test]
fn a_partition_begins_at_the_first_message_that_it_must_hit() {
    let harms = |it: &ExactFault| (it.start.at..it.start.at + it.duration()).contains(&time(60));
    let (found, runs) = narrow_one(&[fault(Kind::Partition, &[], 11, 800)], harms);
    assert_eq!(found.findings.before.call.unwrap().end, call(60).end);
    assert_eq!((found.findings.before.is_edge, found.faults[0].fault.duration_us, runs), (true, 10_000, 9));
}

#[test]
fn a_power_loss_names_the_last_write_of_the_file_that_it_must_take() {
    let harms =
        |it: &ExactFault| matches!(&it.fault.synced, Synced::Files(files) if !files.contains(&FILES[0]));
    let (found, runs) = narrow_one(&[fault(Kind::PowerLoss, &[1], 35, 900)], harms);
    let Some(Loss::File(Some(write))) = found.findings.loss else { panic!("no file is named") };
    assert_eq!((write.end, runs), (call(31).end, 4));
}

#[test]
fn a_later_fault_that_the_failure_does_not_need_is_dropped() {
    let faults = [fault(Kind::Kill, &[1], 22, 0), fault(Kind::Pause, &[1], 70, 100)];
    let (found, _) = narrow_one(&faults, |it| it.fault.kind == Kind::Kill && gap_of(it) == 22);
    assert_eq!((found.faults.len(), window(&found.findings)), (1, [(21, true), (22, true)]));
}

#[test]
fn a_failure_without_any_fault_gets_no_cause() {
    let (found, runs) = narrow_within(30, &[fault(Kind::Kill, &[1], 22, 0)], |_| true);
    assert_eq!((found.is_some(), runs), (false, 1));
}

#[test]
fn of_many_faults_the_two_that_the_failure_needs_are_left() {
    let all = [10, 20, 30, 40, 50].map(|call| fault(Kind::Kill, &[1], call, 0));
    let fails = |faults: &[ExactFault]| faults.contains(&all[1]) && faults.contains(&all[3]);
    let mut model = Model { fails, runs: Vec::new(), runs_max: 30 };
    assert_eq!(fewest(&mut model, all.to_vec()).unwrap(), [all[1].clone(), all[3].clone()]);
    assert_eq!(model.runs.len(), 10);
}

/// Whatever the budget, and even if the answers are chance, both runs of a result have given their answers.
#[test]
fn a_result_claims_only_what_its_runs_have_shown() {
    for seed in 0..300 {
        let mut rng = Rng::new(seed);
        let kind = [Kind::Kill, Kind::PowerLoss, Kind::Pause, Kind::Partition][rng.index(4)];
        let original = [fault(kind, &[1, 2], rng.between(1..=98), rng.between(1..=900))];
        let fails = |faults: &[ExactFault]| {
            faults == original
                || !faults.is_empty() && ovid_engine::hash(&format!("{seed}{faults:?}")) % 3 > 0
        };
        let runs_max = rng.index(30);
        let (found, runs) = narrow_within(runs_max, &original, fails);
        assert!(runs <= runs_max && (found.is_some() || runs_max < 12), "{seed}");
        assert!(found.is_none_or(|it| fails(&it.faults) && !fails(&it.passing)), "{seed}");
    }
}
