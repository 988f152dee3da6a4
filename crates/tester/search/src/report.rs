//! The verdict of a run, formatted for the terminal and for `results.json`.

use std::process::ExitCode;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_checkers::history::{Finding, Validity, Verdict};
use ovid_checkers::sanitizers::Reports;
use serde_json::{Map, Value, json};

#[expect(clippy::struct_excessive_bools, reason = "they are independent facts about one run")]
pub struct Report {
    pub title: String,
    pub validity: Validity,
    /// Whether the history itself shows a violation.
    pub has_violation: bool,
    /// See [`Verdict::lacks_final_reads`].
    pub lacks_final_reads: bool,
    pub(crate) has_sanitizer_failure: bool,
    /// Why the run was aborted.
    pub trouble: Option<String>,
    pub is_interrupted: bool,
    seed: u64,
    pub findings: Vec<Finding>,
    /// A line about each operation that a finding shows, by its index in the history.
    operations: SortedMap<usize, String>,
    /// The start times of the operations that the first finding names.
    pub(crate) witnesses: Vec<Time>,
    /// Statistics from the checker.
    pub figures: Map<String, Value>,
    /// Statistics collected by the subject.
    pub measured: Map<String, Value>,
    pub remarks: Vec<String>,
}

/// How a run has ended.
pub struct End<'a> {
    /// Why it was aborted.
    pub trouble: Option<&'a str>,
    pub is_interrupted: bool,
    pub remarks: Vec<String>,
}

impl Report {
    /// The remark on a run that has not reached its end.
    pub const INTERRUPTED: &str = "The run was interrupted.";

    /// `verdict` is that of the history, if the run has one. `is_final` says that no further request could
    /// have changed it.
    pub fn new(title: String, seed: u64, verdict: Option<(Verdict, bool)>, end: End<'_>) -> Self {
        let empty = Verdict {
            validity: Validity::Valid,
            findings: Vec::new(),
            lacks_final_reads: false,
            figures: Map::new(),
        };
        let (Verdict { validity, mut findings, lacks_final_reads, figures }, is_final) =
            verdict.unwrap_or((empty, false));
        if end.trouble.is_some() && validity != Validity::Invalid {
            // After an abort, findings about missing final reads add no information.
            findings.clear();
        }
        let mut report = Self {
            title,
            validity,
            has_violation: validity == Validity::Invalid,
            lacks_final_reads,
            has_sanitizer_failure: false,
            trouble: end.trouble.map(str::to_owned),
            is_interrupted: end.is_interrupted,
            seed,
            findings,
            operations: SortedMap::new(),
            witnesses: Vec::new(),
            figures,
            measured: Map::new(),
            remarks: end.remarks,
        };
        if end.is_interrupted {
            // A violation counts however the run ends, unless the remaining requests could have withdrawn it.
            if !is_final {
                report.validity = Validity::Unknown;
            }
            report.remarks.push(Self::INTERRUPTED.to_owned());
        }
        if let Some(trouble) = end.trouble {
            report.add(trouble.to_owned());
        }
        report
    }

    /// Takes what it needs of the operations that its findings name, each by its index in the history.
    pub fn cite(&mut self, describe: impl Fn(usize) -> String, begun: impl Fn(usize) -> Option<Time>) {
        let shown = self.findings.iter().flat_map(|finding| finding.operations.iter().take(OPERATIONS_SHOWN));
        self.operations = shown.map(|&operation| (operation, describe(operation))).collect();
        let first = self.findings.iter().find(|finding| !finding.operations.is_empty());
        self.witnesses = first.iter().flat_map(|it| &it.operations).filter_map(|&it| begun(it)).collect();
    }

    /// Adds the first report of a sanitizer as a violation or as a remark.
    pub fn add_sanitizers(&mut self, reports: &Reports) {
        self.has_sanitizer_failure = reports.is_failure();
        match reports.text() {
            Some(text) if reports.is_failure() => self.add(text),
            text => self.remarks.extend(text),
        }
    }

    /// Adds a violation that is not visible in the history.
    pub fn add(&mut self, what: String) {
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

    pub fn json(&self) -> Value {
        json!({
            "valid": self.validity,
            "seed": self.seed,
            "findings": self.findings,
            "remarks": self.remarks,
            "workload": self.figures,
            "run": self.measured,
        })
    }

    /// Formats the verdict, followed by the findings.
    pub fn verdict(&self) -> String {
        let mut lines = vec![self.headline()];
        lines.extend(self.shown_findings());
        if self.findings.len() > FINDINGS_SHOWN {
            lines.push(format!("\nand {} more in results.json", self.findings.len() - FINDINGS_SHOWN));
        }
        lines.join("\n")
    }

    /// The first findings, each with its operations.
    pub fn shown_findings(&self) -> impl Iterator<Item = String> {
        let shown = self.findings.chunks(1).take(FINDINGS_SHOWN);
        shown.map(|finding| {
            describe_findings(finding, |operation| self.operations[&operation].clone()).join("\n")
        })
    }

    pub fn headline(&self) -> String {
        format!("{} (--seed {})", self.summary(), self.seed)
    }

    /// The headline without the seed, which a grader must not reveal to students.
    pub fn summary(&self) -> String {
        format!("{}: {}", verdict_word(self.validity), self.title)
    }
}

pub fn exit_code(validity: Validity) -> ExitCode {
    ExitCode::from(match validity {
        Validity::Valid => 0,
        Validity::Invalid => 1,
        Validity::Unknown => 2,
    })
}

pub fn verdict_word(validity: Validity) -> &'static str {
    match validity {
        Validity::Valid => "valid",
        Validity::Invalid => "INVALID",
        Validity::Unknown => "unknown",
    }
}

/// Formats findings, each followed by its operations.
pub fn describe_findings(findings: &[Finding], describe: impl Fn(usize) -> String) -> Vec<String> {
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

pub fn figure_rows(figures: &Map<String, Value>) -> Vec<(String, String)> {
    figures.iter().map(|(name, value)| (name.replace('_', " "), format_statistic(value))).collect()
}

/// Aligns names and values in two columns.
pub fn table(rows: &[(String, String)]) -> Vec<String> {
    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    rows.iter().map(|(name, value)| format!("{name:width$}  {value}")).collect()
}

/// Formats a statistic for the terminal.
pub fn format_statistic(value: &Value) -> String {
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

const FINDINGS_SHOWN: usize = 8;
const OPERATIONS_SHOWN: usize = 6;
