//! The outcome of all seeds: on the terminal, as JSON and as `JUnit` XML.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::mem::discriminant;

use anyhow::{Context, ensure};
use ovid_agent::text::{print_result, printable};
use serde::Serialize;
use serde_json::json;

use crate::args::SystemArgs;
use crate::evidence::{Evidence, Gap};
use crate::file::Kind;
use crate::results::Shown;
use crate::run::Recording;
use ovid_maelstrom::cli::html::escape;
use ovid_maelstrom::cli::report::{plural, table, verdict_word};
use ovid_maelstrom::history::Validity;

pub(crate) struct Outcome {
    /// All but the last have passed their checks.
    summaries: Vec<Summary>,
    /// The kinds of faults that the user has asked for.
    kinds: BTreeSet<Kind>,
    pub(crate) shown: Option<Shown>,
}

/// One seed, before any shrinking.
#[derive(Serialize)]
pub(crate) struct Summary {
    seed: u64,
    valid: Validity,
    hash: String,
    virtual_seconds: f64,
    requests: usize,
    faults: usize,
    #[serde(flatten)]
    evidence: Evidence,
}

impl Summary {
    pub(crate) fn of(run: &Recording) -> Self {
        let mut evidence = run.evidence.clone();
        evidence.gap.take_if(|_| run.validity != Validity::Valid);
        Self {
            seed: run.case.seed,
            valid: run.validity,
            hash: format!("{:016x}", run.hash),
            virtual_seconds: run.seconds(),
            requests: run.happened.requests.len(),
            faults: run.happened.faults.len(),
            evidence,
        }
    }
}

/// Empties the reports. That finds an unwritable path early, and an error leaves no earlier success behind.
pub(crate) fn clear(args: &SystemArgs) -> anyhow::Result<()> {
    for path in [&args.junit, &args.json].into_iter().flatten() {
        let is_input =
            path.canonicalize().is_ok_and(|path| args.file.canonicalize().is_ok_and(|file| file == path));
        ensure!(!is_input, "a report would overwrite {}", args.file.display());
        fs::create_dir_all(path.parent().unwrap_or(path))
            .and_then(|()| fs::write(path, ""))
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

impl Outcome {
    /// A seed stays valid only if its evidence has no gap. One seed may miss the faults, but not all.
    pub(crate) fn new(mut summaries: Vec<Summary>, kinds: BTreeSet<Kind>) -> Self {
        let lacks_faults = !kinds.is_empty() && summaries.iter().all(|it| it.evidence.faults_hit.is_empty());
        for summary in summaries.iter_mut().filter(|summary| summary.valid == Validity::Valid) {
            let gap = &mut summary.evidence.gap;
            *gap = gap.take().or(lacks_faults.then_some(Gap::NoFault));
            if gap.is_some() {
                summary.valid = Validity::Unknown;
            }
        }
        Self { summaries, kinds, shown: None }
    }

    pub(crate) fn validity(&self) -> Validity {
        let worst = self.summaries.iter().rfind(|summary| summary.valid != Validity::Valid);
        worst.or(self.summaries.last()).map_or(Validity::Unknown, |summary| summary.valid)
    }

    /// The first gap of each kind.
    pub(crate) fn gaps(&self) -> Vec<&Gap> {
        let mut gaps: Vec<&Gap> = Vec::new();
        for gap in self.summaries.iter().filter_map(|summary| summary.evidence.gap.as_ref()) {
            gaps.extend(gaps.iter().all(|other| discriminant(*other) != discriminant(gap)).then_some(gap));
        }
        gaps
    }

    pub(crate) fn publish(&self, args: &SystemArgs) -> anyhow::Result<()> {
        let valid = self.validity();
        let name = args.file.display().to_string();
        let json = json!({"file": name, "valid": valid, "seeds": self.summaries, "shown": self.shown});
        for (path, text) in [(&args.json, format!("{json:#}\n")), (&args.junit, self.junit(&name))] {
            if let Some(path) = path {
                fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))?;
            }
        }
        Ok(print_result(&printable(&self.text(&name), "\n"))?)
    }

    fn text(&self, name: &str) -> String {
        let count = self.summaries.len();
        let passed = self.summaries.iter().filter(|summary| summary.valid == Validity::Valid).count();
        let mut lines = match &self.shown {
            Some(shown) if count > 1 => return format!("{} passed.\n{}", plural(passed, "seed"), shown.text),
            Some(shown) if passed == 0 => return shown.text.clone(),
            Some(shown) => vec![shown.text.clone()],
            None => vec![format!(
                "{}: {} of {name}, with {} and {} in {:.0} virtual seconds",
                verdict_word(self.validity()),
                plural(count, "seed"),
                plural(self.summaries.iter().map(|summary| summary.requests).sum(), "request"),
                plural(self.summaries.iter().flat_map(|it| it.evidence.faults_hit.values()).sum(), "fault"),
                self.summaries.iter().map(|summary| summary.virtual_seconds).sum::<f64>()
            )],
        };
        lines.extend(self.gaps().iter().map(|gap| format!("- {gap}")));
        lines.extend(table(&self.evidence_rows()).iter().map(|row| format!("  {row}")));
        let notes: BTreeSet<_> = self.summaries.iter().flat_map(|summary| &summary.evidence.notes).collect();
        // The report of a single run has its own notes.
        let notes = notes.iter().filter(|note| !lines[0].contains(note.as_str()));
        let notes: Vec<_> = notes.map(|note| format!("Note: {note}")).collect();
        [lines, notes].concat().join("\n")
    }

    fn evidence_rows(&self) -> Vec<(String, String)> {
        let all = || self.summaries.iter().map(|summary| &summary.evidence);
        let hits = |kind| all().filter_map(|evidence| evidence.faults_hit.get(kind)).sum::<usize>();
        let faults = self.kinds.iter().map(|kind| format!("{} {kind}", hits(kind))).collect::<Vec<_>>();
        let sum = |bytes: fn(&Evidence) -> u64| all().map(bytes).sum::<u64>();
        let (sent, received) = (sum(|it| it.bytes_to_servers), sum(|it| it.bytes_from_servers));
        let mut rows = vec![
            (
                "faults that hit a running server",
                if faults.is_empty() { "none".to_owned() } else { faults.join(", ") },
            ),
            ("the clients' traffic", format!("{sent} bytes to the servers, {received} from them")),
        ];
        let slowest = all().filter(|it| it.final_rounds > 0).map(|it| it.final_seconds).reduce(f64::max);
        let slowest = slowest.filter(|_| self.shown.is_none() && self.validity() == Validity::Valid);
        rows.extend(slowest.map(|seconds| ("final reads", format!("passed within {seconds:.2} s"))));
        rows.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }

    fn junit(&self, name: &str) -> String {
        // XML 1.0 has no way to write control characters, or these two.
        let text = |text: &str| escape(&printable(text, "\n").replace(['\u{fffe}', '\u{ffff}'], "\u{fffd}"));
        let count = |valid| self.summaries.iter().filter(|summary| summary.valid == valid).count();
        let (name, tests) = (text(name), self.summaries.len());
        let (failures, errors) = (count(Validity::Invalid), count(Validity::Unknown));
        let mut xml = format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n\
             <testsuite name=\"{name}\" tests=\"{tests}\" failures=\"{failures}\" errors=\"{errors}\">\n"
        );
        for Summary { seed, valid, evidence, .. } in &self.summaries {
            let _ = write!(xml, "<testcase classname=\"{name}\" name=\"seed {seed}\">");
            if let Some(gap) = &evidence.gap {
                let _ = write!(xml, "<error message=\"{}\"/>", text(&gap.to_string()));
            } else if let Some(shown) = self.shown.as_ref().filter(|_| *valid != Validity::Valid) {
                let tag = if *valid == Validity::Invalid { "failure" } else { "error" };
                let message = text(shown.findings.first().map_or("the run is inconclusive", String::as_str));
                let _ = write!(xml, "<{tag} message=\"{message}\">{}</{tag}>", text(&shown.text));
            }
            xml += "</testcase>\n";
        }
        xml + "</testsuite>\n</testsuites>\n"
    }
}
