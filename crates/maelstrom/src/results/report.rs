//! The verdict of a run, formatted for the terminal and for `results.json`.

use std::path::Path;
use std::time::Duration;

use ovid_agent::text::{print_result, printable};
use serde_json::{Map, Value, json};

use crate::checkers::quantiles;
use crate::history::{Finding, Validity, Verdict};
use crate::options::Options;
use crate::run::Run;
use crate::workload::{Tally, Timed};

pub struct Report {
    pub title: String,
    pub validity: Validity,
    /// Whether the history itself shows a violation.
    pub has_violation: bool,
    seed: u64,
    pub findings: Vec<Finding>,
    /// Statistics from the checker.
    figures: Map<String, Value>,
    /// Statistics collected by this command.
    measured: Map<String, Value>,
    pub remarks: Vec<String>,
}

impl Report {
    /// Builds the report of a run. `work` is the CPU time that this process used for the run.
    pub fn of(run: &Run, options: &Options, work: Duration) -> Self {
        let present = run.present();
        let verdict = run.load().check(&present);
        let is_final = !verdict.allows_waiting(&["lost", "unseen", "wrong", "no commit"]);
        let Verdict { validity, findings, figures } = verdict;
        let mut report = Self {
            title: format!("{} with {}", options.workload.title(), plural(present.len(), "node")),
            validity,
            has_violation: validity == Validity::Invalid,
            seed: run.seed(),
            // If the run was aborted, findings about missing final reads add no information, so drop the
            // findings unless the history is invalid.
            findings: if run.trouble().is_some() && validity != Validity::Invalid {
                Vec::new()
            } else {
                findings
            },
            figures,
            measured: Map::new(),
            remarks: run.remarks().iter().chain(&options.output.remarks).cloned().collect(),
        };
        if run.is_interrupted() {
            // A violation counts however the run ends, unless the remaining requests could have withdrawn it.
            if !is_final {
                report.validity = Validity::Unknown;
            }
            report.remarks.push("The run was interrupted.".to_owned());
        }
        if let Some(trouble) = run.trouble() {
            report.add(trouble.to_owned());
        }
        report.measure(run, work);
        if options.workload.is_system {
            report.measured.remove("messages");
        }
        report.check_successes(run, options);
        report.check_availability(run, options);
        // Among several seeds, some may miss the faults by chance.
        if run.has_missed_faults() && !options.search.has_several_seeds {
            report.doubt("No fault was injected.".to_owned());
        }
        if let Some(first) = run.first_unanswered().filter(|_| report.validity == Validity::Unknown) {
            report.remarks.push(format!("The first unanswered request is {}", run.load().describe(first)));
        }
        report
    }

    /// Adds a violation that is not visible in the history.
    pub(crate) fn add(&mut self, what: String) {
        self.validity = Validity::Invalid;
        self.findings.insert(0, Finding { what, operations: Vec::new() });
    }

    /// Adds a reason why the run is not known to be valid. It does not matter if the run is invalid.
    pub fn doubt(&mut self, what: String) {
        if self.validity != Validity::Invalid {
            self.validity = Validity::Unknown;
            self.findings.push(Finding { what, operations: Vec::new() });
        }
    }

    /// Requires at least one success per request type. Otherwise a program that rejects every request would
    /// be judged valid.
    fn check_successes(&mut self, run: &Run, options: &Options) {
        if run.trouble().is_some() || run.is_interrupted() {
            return;
        }
        for (kind, tally) in run.load().tallies() {
            if tally.ok > 0 || run.load().unsupported() == Some(kind) {
                continue;
            }
            let what = format!("None of the {} {kind} requests succeeded.", tally.asked);
            if kind != "cas" || tally.refused == 0 || tally.refused >= CAS_REFUSALS_MAX {
                let has_kind =
                    |index: &usize| run.load().to_jepsen(*index).is_some_and(|it| it.call.f == *kind);
                let last =
                    (0..run.load().times().len()).rfind(has_kind).filter(|_| options.workload.is_system);
                let last = last.map(|index| format!("\n  The last was {}", run.load().describe(index)));
                self.add(what + &last.unwrap_or_default());
            } else {
                self.doubt(format!(
                    "{what} With so few, this can happen by chance: raise --rate or --time-limit."
                ));
            }
        }
    }

    fn check_availability(&mut self, run: &Run, options: &Options) {
        let Some(least) = options.workload.availability else { return };
        let Tally { asked, ok, .. } = total(run);
        let share = share(ok, asked);
        if share < least && run.trouble().is_none() {
            let wanted = if least >= 1.0 { "all".to_owned() } else { format!("{} %", least * 100.0) };
            self.add(format!(
                "{} of {asked} requests did not succeed; --availability requires {wanted}.",
                asked - ok
            ));
        }
    }

    fn measure(&mut self, run: &Run, work: Duration) {
        let all = total(run);
        let counts = run.counts();
        let took = |timed: &Timed| Some(u64::try_from(timed.took?.as_micros()).unwrap_or(u64::MAX));
        let times: Vec<u64> = run.load().times().iter().filter_map(took).collect();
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
        if let Value::Object(measured) = measured {
            self.measured = measured;
        }
    }

    pub(crate) fn json(&self) -> Value {
        json!({
            "valid": self.validity,
            "seed": self.seed,
            "findings": self.findings,
            "remarks": self.remarks,
            "workload": self.figures,
            "run": self.measured,
        })
    }

    pub(crate) fn print(&self, run: &Run, folder: &Path) -> std::io::Result<()> {
        let text = [self.verdict(run), self.details(run).join("\n")].join("\n");
        print_result(&format!("{}\nResults: {}", printable(&text, "\n"), folder.display()))
    }

    /// Prints one line of JSON, which the grader's `maelstrom_run.py` reads.
    pub(crate) fn print_for_grader(&self, run: &Run, replay: Option<&Value>) -> std::io::Result<()> {
        let shown = self.findings.chunks(1).take(FINDINGS_SHOWN);
        let describe = |finding| describe_findings(finding, |operation| run.load().describe(operation));
        let value = json!({
            "headline": self.headline(),
            "summary": self.summary(),
            "findings": shown.map(|finding| describe(finding).join("\n")).collect::<Vec<_>>(),
            "details": self.details(run).join("\n"),
            "results": self.json(),
            "replay": replay,
        });
        print_result(&value.to_string())
    }

    /// Formats the verdict, followed by the findings.
    pub fn verdict(&self, run: &Run) -> String {
        let mut lines = vec![self.headline()];
        let shown = &self.findings[..self.findings.len().min(FINDINGS_SHOWN)];
        lines.extend(describe_findings(shown, |operation| run.load().describe(operation)));
        if self.findings.len() > FINDINGS_SHOWN {
            lines.push(format!("\nand {} more in results.json", self.findings.len() - FINDINGS_SHOWN));
        }
        lines.join("\n")
    }

    fn headline(&self) -> String {
        format!("{} (--seed {})", self.summary(), self.seed)
    }

    /// The headline without the seed, which a grader must not reveal to students.
    fn summary(&self) -> String {
        format!("{}: {}", verdict_word(self.validity), self.title)
    }

    /// The remarks and the statistics.
    fn details(&self, run: &Run) -> Vec<String> {
        let mut lines: Vec<_> = self.remarks.iter().map(|remark| format!("\nNote: {remark}")).collect();
        lines.push(String::new());
        if total(run).asked > 0 {
            lines.extend(self.figures(run));
        }
        lines
    }

    fn figures(&self, run: &Run) -> Vec<String> {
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
            ("latencies", format_statistic(&self.measured["latencies_ms"])),
        ];
        let rows = rows.into_iter().map(|(name, value)| (name.to_owned(), value));
        table(&rows.chain(figure_rows(&self.figures)).collect::<Vec<_>>())
    }
}

pub fn verdict_word(validity: Validity) -> &'static str {
    match validity {
        Validity::Valid => "valid",
        Validity::Invalid => "INVALID",
        Validity::Unknown => "unknown",
    }
}

/// Formats findings, each followed by its operations.
pub(crate) fn describe_findings(findings: &[Finding], describe: impl Fn(usize) -> String) -> Vec<String> {
    let mut lines = Vec::new();
    for finding in findings {
        lines.push(format!("\n- {}", finding.what.replace('\n', "\n  ")));
        let shown = finding.operations.iter().take(OPERATIONS_SHOWN);
        lines.extend(shown.map(|&operation| format!("    {}", describe(operation))));
        if finding.operations.len() > OPERATIONS_SHOWN {
            lines.push(format!("    and {} more", finding.operations.len() - OPERATIONS_SHOWN));
        }
    }
    lines
}

pub(crate) fn figure_rows(figures: &Map<String, Value>) -> Vec<(String, String)> {
    figures.iter().map(|(name, value)| (name.replace('_', " "), format_statistic(value))).collect()
}

/// Aligns names and values in two columns.
pub fn table(rows: &[(String, String)]) -> Vec<String> {
    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    rows.iter().map(|(name, value)| format!("{name:width$}  {value}")).collect()
}

pub fn total(run: &Run) -> Tally {
    run.load().tallies().values().fold(Tally::default(), |sum, tally| Tally {
        asked: sum.asked + tally.asked,
        ok: sum.ok + tally.ok,
        refused: sum.refused + tally.refused,
    })
}

pub fn plural(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Returns `part / whole`, or 1 if `whole` is zero.
#[expect(clippy::cast_precision_loss, reason = "counts stay far below 2^53")]
fn share(part: u64, whole: u64) -> f64 {
    if whole == 0 { 1.0 } else { part as f64 / whole as f64 }
}

pub(crate) fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

/// Formats a statistic for the terminal.
fn format_statistic(value: &Value) -> String {
    let part = |name: &str| value.get(name).map(|part| part.as_f64().map_or(part.to_string(), rounded));
    match (part("0.5"), part("0.95"), part("0.99"), part("1")) {
        (Some(median), Some(most), Some(nearly_all), Some(slowest)) => {
            format!("median {median} ms, 95 % {most} ms, 99 % {nearly_all} ms, maximum {slowest} ms")
        }
        _ => value.as_str().map_or_else(|| value.to_string(), str::to_owned),
    }
}

fn rounded(number: f64) -> String {
    if number >= 10.0 || number == 0.0 { format!("{number:.0}") } else { format!("{number:.2}") }
}

/// A correct node accepts about one `cas` in five, so the chance that it refuses this many in a row is about
/// 1 in 600,000.
const CAS_REFUSALS_MAX: u64 = 60;
const FINDINGS_SHOWN: usize = 8;
const OPERATIONS_SHOWN: usize = 6;
