//! Reads the status lines of nextest behind a script, where no flag can ask for its XML.

use crate::output::Output;
use crate::reading::{Outcome, Reading};

/// Reads lines such as `   FLAKY 2/3 [   0.024s] (1/9) binary module::test` from standard error. Any other
/// failure shows in the exit status.
pub(crate) fn add_results(reading: &mut Reading, errors: &Output) {
    for line in errors.lines().skip_while(|line| !line.contains("Nextest run ID")) {
        let Some((status, rest)) = line.split_once(" [") else { continue };
        let Some((_, rest)) = rest.split_once("s] ") else { continue };
        let (outcome, message) = match status.split_whitespace().collect::<Vec<_>>()[..] {
            ["PASS" | "LEAK"] => (Outcome::Passed, ""),
            ["FLAKY", ..] | ["TRY", _, "PASS" | "LEAK"] => {
                (Outcome::Failed, "It passed only when it was repeated.")
            }
            [.., "FAIL" | "TIMEOUT"] => (Outcome::Failed, ""),
            _ => continue,
        };
        let names = if rest.starts_with('(') { rest.split_once(") ").map_or(rest, |it| it.1) } else { rest };
        if let Some((binary, test)) = names.trim().split_once(' ') {
            reading.add(&format!("{binary}.{}", test.trim_start()), outcome, message);
        }
    }
}
