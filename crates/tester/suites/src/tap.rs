//! Reads the Test Anything Protocol, which a command may print for an unknown runner.
//!
//! Only lines that are not indented are results, so a subtest belongs to its parent. The plans must agree
//! with the number of results. If a description occurs again, as tape's `should be equal` does, its number
//! tells the results apart.

use ovid_agent::sorted::SortedMap;

use crate::reading::{Outcome, Reading};

/// The reading is empty unless the output has a version line, or both a plan and a result.
pub(crate) fn read(output: &str) -> Reading {
    let mut reading = Reading::default();
    let (mut planned, mut has_version) = (None::<usize>, false);
    let (mut lines, mut counts) = (output.lines().peekable(), SortedMap::<String, usize>::new());
    while let Some(line) = lines.next() {
        if let Some(count) = plan(line) {
            planned = Some(planned.unwrap_or(0).saturating_add(count));
        } else if let Some((name, outcome)) = result(line, reading.tests.len() + 1) {
            let details = std::iter::from_fn(|| lines.next_if(|it| it.starts_with([' ', '#'])));
            let count = counts.entry(name.clone()).and_modify(|count| *count += 1).or_insert(1);
            let name = if *count == 1 { name } else { format!("{name}[{count}]") };
            reading.add(&name, outcome, &details.collect::<Vec<_>>().join("\n"));
        } else if line.starts_with("Bail out!") {
            reading.error = Some(line.to_owned());
        }
        has_version |= line.starts_with("TAP version ");
    }
    let count = reading.tests.len();
    if !has_version && (planned.is_none() || count == 0) {
        return Reading::default();
    }
    reading.has_ended = true;
    if planned != Some(count) && !reading.has_failure() {
        reading.error.get_or_insert_with(|| match planned {
            Some(planned) => format!("The runner announced {planned} tests, but reported {count}."),
            None => "The runner did not report its end.".to_owned(),
        });
    }
    reading
}

fn plan(line: &str) -> Option<usize> {
    line.strip_prefix("1..")?.split('#').next()?.trim().parse().ok()
}

/// A test without a description is named by its `place`.
fn result(line: &str, place: usize) -> Option<(String, Outcome)> {
    let (rest, outcome) = match line.strip_prefix("not ok") {
        Some(rest) => (rest, Outcome::Failed),
        None => (line.strip_prefix("ok")?, Outcome::Passed),
    };
    if !rest.is_empty() && !rest.starts_with(' ') {
        return None;
    }
    // In `case #1`, the sign belongs to the description.
    let is_number = |text: &str| text.starts_with(|it: char| it.is_ascii_digit());
    let sign = rest.match_indices(" #").map(|(at, _)| at).find(|&at| !is_number(&rest[at + 2..]));
    let (description, directive) = sign.map_or((rest, ""), |at| (&rest[..at], &rest[at + 2..]));
    let directive = directive.trim_start().to_ascii_lowercase();
    let is_skipped =
        directive.starts_with("todo") || directive.starts_with("skip") && outcome == Outcome::Passed;
    let name = description.trim_start().trim_start_matches(|it: char| it.is_ascii_digit()).trim();
    let name = name.strip_prefix("- ").unwrap_or(name).replace("\\#", "#");
    Some((
        if name.is_empty() { place.to_string() } else { name },
        if is_skipped { Outcome::Skipped } else { outcome },
    ))
}
