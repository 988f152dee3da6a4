//! The outcome of all seeds: on the terminal, as JSON and as `JUnit` XML.

use std::fmt::Write as _;
use std::fs;

use anyhow::{Context, ensure};
use ovid_agent::text::{print_result, printable};
use serde::Serialize;
use serde_json::json;

use super::super::recording::Recording;
use super::SystemArgs;
use super::results::Shown;
use crate::cli::html::escape;
use crate::cli::report::plural;
use crate::history::Validity;

pub(super) struct Outcome {
    /// All but the last are valid.
    pub(super) summaries: Vec<Summary>,
    pub(super) shown: Option<Shown>,
}

/// One seed, before any shrinking.
#[derive(Serialize)]
pub(super) struct Summary {
    seed: u64,
    valid: Validity,
    hash: String,
    virtual_seconds: f64,
    requests: usize,
    faults: usize,
}

impl Summary {
    pub(super) fn of(run: &Recording) -> Self {
        Self {
            seed: run.case.seed,
            valid: run.validity,
            hash: format!("{:016x}", run.hash),
            virtual_seconds: run.seconds(),
            requests: run.happened.requests.len(),
            faults: run.happened.faults.len(),
        }
    }
}

/// Empties the reports. That finds an unwritable path early, and an error leaves no earlier success behind.
pub(super) fn clear(args: &SystemArgs) -> anyhow::Result<()> {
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
    pub(super) fn publish(&self, args: &SystemArgs) -> anyhow::Result<()> {
        let valid = self.summaries.last().map_or(Validity::Unknown, |summary| summary.valid);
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
        let sum = |count: fn(&Summary) -> usize| self.summaries.iter().map(count).sum();
        let (count, faults) = (self.summaries.len(), sum(|summary| summary.faults));
        match &self.shown {
            Some(shown) if count > 1 => format!("{} passed.\n{}", plural(count - 1, "seed"), shown.text),
            Some(shown) => shown.text.clone(),
            None => format!(
                "valid: {} of {name}, with {} and {} in {:.0} virtual seconds",
                plural(count, "seed"),
                plural(sum(|summary| summary.requests), "request"),
                plural(faults, "fault"),
                self.summaries.iter().map(|summary| summary.virtual_seconds).sum::<f64>()
            ),
        }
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
        for Summary { seed, valid, .. } in &self.summaries {
            let _ = write!(xml, "<testcase classname=\"{name}\" name=\"seed {seed}\">");
            if let Some(shown) = self.shown.as_ref().filter(|_| *valid != Validity::Valid) {
                let tag = if *valid == Validity::Invalid { "failure" } else { "error" };
                let message = text(shown.findings.first().map_or("the run is inconclusive", String::as_str));
                let _ = write!(xml, "<{tag} message=\"{message}\">{}</{tag}>", text(&shown.text));
            }
            xml += "</testcase>\n";
        }
        xml + "</testsuite>\n</testsuites>\n"
    }
}
