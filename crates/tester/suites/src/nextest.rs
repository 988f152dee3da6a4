//! Reads the status lines of nextest if it writes no XML: behind a script, or because a test hangs.

use ovid_agent::sorted::SortedSet;

use crate::output::Output;
use crate::reading::{Outcome, Reading};

/// Reads lines such as `   FLAKY 2/3 [   0.024s] (1/9) binary module::test`. Any other failure shows in the
/// exit status. A test that has not ended is named only once it is slow.
pub(crate) fn add_results(reading: &mut Reading, output: &Output) {
    let mut slow = SortedSet::new();
    for line in output.plain_lines().skip_while(|line| !line.contains("Nextest run ID")) {
        let Some((status, rest)) = line.split_once(" [") else { continue };
        let Some((_, rest)) = rest.split_once("s] ") else { continue };
        let (outcome, message) = match status.split_whitespace().collect::<Vec<_>>()[..] {
            ["PASS" | "LEAK"] => (Some(Outcome::Passed), ""),
            ["FLAKY", ..] | ["TRY", _, "PASS" | "LEAK"] => {
                (Some(Outcome::Failed), "It passed only when it was repeated.")
            }
            [.., "FAIL" | "TIMEOUT"] => (Some(Outcome::Failed), ""),
            [.., word] if word.starts_with("SIG") || word == "ABORT" => (Some(Outcome::Failed), ""),
            [.., "SLOW"] if line.contains("[>") => (None, ""),
            // At a low `--status-level`, a slow test that passes has no further line.
            ["Summary"] => {
                slow.clear();
                continue;
            }
            _ => continue,
        };
        let names = if rest.starts_with('(') { rest.split_once(") ").map_or(rest, |it| it.1) } else { rest };
        let Some((binary, test)) = names.trim().split_once(' ') else { continue };
        let name = format!("{binary}.{}", test.trim_start());
        if let Some(outcome) = outcome {
            slow.remove(&name);
            reading.add(&name, outcome, message);
        } else {
            slow.insert(name);
        }
    }
    reading.unfinished.extend(slow);
}
