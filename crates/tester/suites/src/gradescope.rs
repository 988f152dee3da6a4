//! Reads the `results.json` of an autograder for Gradescope.
//!
//! Nearly every field of the format is optional, and autograders are often shell scripts that quote their
//! numbers. A score at the top level overrides the sum of the tests.
//! See <https://gradescope-autograders.readthedocs.io/en/latest/specs/>.

use anyhow::{Context as _, ensure};
use serde_json::Value;

use crate::reading::{Grading, Outcome, Reading, TestResult};

/// Where an autograder writes its results, from its working directory.
pub(crate) const PATHS: [&str; 2] = ["results/results.json", "results.json"];
/// The name that Gradescope requires of an autograder's program.
pub(crate) const PROGRAM: &str = "run_autograder";

pub(crate) fn read(json: &str) -> anyhow::Result<Reading> {
    let file: Value = serde_json::from_str(json)?;
    let entries = file["tests"].as_array().map_or(&[][..], Vec::as_slice);
    let mut total = number(&file, "score")?;
    let mut has_scores = total.is_some();
    for entry in entries {
        has_scores |= number(entry, "score")?.is_some();
    }
    ensure!(has_scores || file["tests"] == Value::Array(Vec::new()), "it has no `score`");
    let mut reading = Reading { has_ended: true, ..Reading::default() };
    for (place, entry) in entries.iter().enumerate() {
        reading.tests.push(test(entry, place + 1, &file)?);
    }
    reading.number_repeats();
    total.get_or_insert_with(|| reading.tests.iter().filter_map(|test| test.grading.score).sum());
    let grading = Grading { score: total, visibility: text(&file, "visibility"), ..Grading::default() };
    reading.add_overall(grading, message(&file));
    Ok(reading)
}

fn test(entry: &Value, position: usize, file: &Value) -> anyhow::Result<TestResult> {
    let name = text(entry, "name").filter(|name| !name.trim().is_empty());
    let number_shown = || text(entry, "number").unwrap_or_else(|| position.to_string());
    let name = name.map_or_else(|| format!("test {}", number_shown()), |name| name.trim().to_owned());
    let (weight, status) = (number(entry, "max_score")?, entry["status"].as_str());
    let score = number(entry, "score")?.or(weight.filter(|_| status == Some("passed"))).unwrap_or(0.0);
    let has_passed = status.map_or(score >= weight.unwrap_or(0.0), |status| status == "passed");
    let outcome = if has_passed { Outcome::Passed } else { Outcome::Failed };
    let visibility = text(entry, "visibility").or_else(|| text(file, "visibility"));
    let grading = Grading { weight, score: Some(score), visibility, is_mark: true, ..Grading::default() };
    Ok(TestResult { grading, ..TestResult::new(name, outcome, message(entry)) })
}

fn message(object: &Value) -> String {
    text(object, "output").unwrap_or_default().trim_end().chars().take(MESSAGE_CHARS_MAX).collect()
}

fn text(object: &Value, key: &str) -> Option<String> {
    match &object[key] {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        other => Some(other.to_string()),
    }
}

fn number(object: &Value, key: &str) -> anyhow::Result<Option<f64>> {
    let parse = |text: String| {
        let number = text.trim().parse().ok().filter(|it: &f64| it.is_finite());
        number.with_context(|| format!("a `{key}` is not a number"))
    };
    text(object, key).map(parse).transpose()
}

/// As in the grader's reports.
const MESSAGE_CHARS_MAX: usize = 20_000;
