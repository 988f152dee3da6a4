//! Judges a run of a workload, and prints the verdict with its statistics.

use std::time::Duration;

use ovid_agent::text::{plural, print_result, printable};
use ovid_checkers::history::Validity;
use ovid_checkers::workloads::quantiles;
use ovid_search::{End, Report, Results, figure_rows, format_statistic, table};
use serde_json::{Map, Value, json};

use crate::options::Options;
use crate::run::Run;
use crate::workload::{Tally, Timed};

/// Builds the report of a run. `work` is the CPU time that this process used for the run.
pub fn of(run: &Run, options: &Options, work: Duration) -> Report {
    let (present, load) = (run.present(), run.load());
    let verdict = load.check(&present);
    let is_final = !verdict.allows_waiting(&["lost", "unseen", "wrong", "no commit"]);
    let title = format!("{} with {}", options.workload.title(), plural(present.len(), "node"));
    let remarks = run.remarks().iter().chain(&options.output.remarks).cloned().collect();
    let end = End { trouble: run.trouble(), is_interrupted: run.is_interrupted(), remarks };
    let mut report = Report::new(title, run.seed(), Some((verdict, is_final)), end);
    let times = load.times();
    report.cite(|operation| load.describe(operation), |operation| Some(times.get(operation)?.begun));
    report.measured = measure(run, &times, work);
    if options.workload.is_system {
        report.measured.remove("messages");
    }
    check_successes(&mut report, run, options);
    check_availability(&mut report, run, options);
    for node in run.stopped_nodes() {
        report.doubt(format!(
            "n{node} stopped serving requests, and did not resume although no fault was left."
        ));
    }
    // Among several seeds, some may miss the faults by chance.
    if run.has_missed_faults() && !options.has_several_seeds {
        report.doubt("No fault was injected.".to_owned());
    }
    if let Some(first) = run.first_unanswered().filter(|_| report.validity == Validity::Unknown) {
        report.remarks.push(format!("The first unanswered request is {}", load.describe(first)));
    }
    report
}

/// Requires at least one success per request type. Otherwise a program that rejects every request would
/// be judged valid.
fn check_successes(report: &mut Report, run: &Run, options: &Options) {
    if run.trouble().is_some() || run.is_interrupted() {
        return;
    }
    for (kind, tally) in run.load().tallies() {
        if tally.ok > 0 || run.load().unsupported() == Some(kind) {
            continue;
        }
        let what = format!("None of the {} {kind} requests succeeded.", tally.asked);
        if kind != "cas" || tally.refused == 0 || tally.refused >= CAS_REFUSALS_MAX {
            let has_kind = |index: &usize| run.load().to_jepsen(*index).is_some_and(|it| it.call.f == *kind);
            let last = (0..run.load().times().len()).rfind(has_kind).filter(|_| options.workload.is_system);
            let last = last.map(|index| format!("\n  The last was {}", run.load().describe(index)));
            report.add(what + &last.unwrap_or_default());
        } else {
            report.doubt(format!(
                "{what} With so few, this can happen by chance: raise --rate or --time-limit."
            ));
        }
    }
}

fn check_availability(report: &mut Report, run: &Run, options: &Options) {
    let Some(least) = options.workload.availability else { return };
    let Tally { asked, ok, .. } = total(run);
    let share = share(ok, asked);
    if share < least && run.trouble().is_none() {
        let wanted = if least >= 1.0 { "all".to_owned() } else { format!("{} %", least * 100.0) };
        report.add(format!(
            "{} of {asked} requests did not succeed; --availability requires {wanted}.",
            asked - ok
        ));
    }
}

fn measure(run: &Run, times: &[Timed], work: Duration) -> Map<String, Value> {
    let all = total(run);
    let counts = run.counts();
    let took = |timed: &Timed| Some(u64::try_from(timed.took?.as_micros()).unwrap_or(u64::MAX));
    let times: Vec<u64> = times.iter().filter_map(took).collect();
    let measured = json!({
        "operations": run.load().tallies(),
        "availability": share(all.ok, all.asked),
        "messages": {
            "all": counts.all,
            "servers": counts.servers,
            "all_per_operation": share(counts.all, all.asked),
            "servers_per_operation": share(counts.servers, all.asked),
        },
        "latencies_ms": quantiles(times, |micros| milliseconds(Duration::from_micros(micros)).into()),
        "own_processor_seconds": work.as_secs_f64(),
    });
    let Value::Object(measured) = measured else { unreachable!("it is written as an object") };
    measured
}

pub(crate) fn print(report: &Report, run: &Run, results: &Results) -> std::io::Result<()> {
    let text = [report.verdict(), details(report, run).join("\n")].join("\n");
    print_result(&format!(
        "{}\nResults: {}",
        printable(&results.redaction.text(&text), "\n"),
        results.folder().display()
    ))
}

/// Prints one line of JSON, which the grader's `maelstrom_run.py` reads.
pub(crate) fn print_for_grader(report: &Report, run: &Run, replay: Option<&Value>) -> std::io::Result<()> {
    let value = json!({
        "headline": report.headline(),
        "summary": report.summary(),
        "findings": report.shown_findings().collect::<Vec<_>>(),
        "details": details(report, run).join("\n"),
        "trouble": report.trouble,
        "is_interrupted": report.is_interrupted,
        "lacks_final_reads": report.lacks_final_reads,
        "results": report.json(),
        "replay": replay,
    });
    print_result(&value.to_string())
}

/// The remarks and the statistics.
fn details(report: &Report, run: &Run) -> Vec<String> {
    let mut lines: Vec<_> = report.remarks.iter().map(|remark| format!("\nNote: {remark}")).collect();
    lines.push(String::new());
    if total(run).asked > 0 {
        lines.extend(figures(report, run));
    }
    lines
}

fn figures(report: &Report, run: &Run) -> Vec<String> {
    let counts = run.counts();
    let all = total(run);
    let kinds = run.load().tallies().iter().map(|(kind, tally)| format!("{} {kind}", tally.asked));
    let rows = [
        ("operations", format!("{} ({})", all.asked, kinds.collect::<Vec<_>>().join(", "))),
        ("succeeded", format!("{:.2} %", 100.0 * share(all.ok, all.asked))),
        (
            "messages per operation",
            format!(
                "{:.2} between servers, {:.2} including clients",
                share(counts.servers, all.asked),
                share(counts.all, all.asked)
            ),
        ),
        ("latencies", format_statistic(&report.measured["latencies_ms"])),
    ];
    let rows = rows.into_iter().map(|(name, value)| (name.to_owned(), value));
    table(&rows.chain(figure_rows(&report.figures)).collect::<Vec<_>>())
}

pub fn total(run: &Run) -> Tally {
    run.load().tallies().values().fold(Tally::default(), |sum, tally| Tally {
        asked: sum.asked + tally.asked,
        ok: sum.ok + tally.ok,
        refused: sum.refused + tally.refused,
    })
}

/// Returns `part / whole`, or 1 if `whole` is zero.
#[expect(clippy::cast_precision_loss, reason = "counts stay far below 2^53")]
fn share(part: u64, whole: u64) -> f64 {
    if whole == 0 { 1.0 } else { part as f64 / whole as f64 }
}

pub(crate) fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

/// A correct node accepts about one `cas` in five, so the chance that it refuses this many in a row is about
/// 1 in 600,000.
const CAS_REFUSALS_MAX: u64 = 60;
