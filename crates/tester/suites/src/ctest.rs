//! Reads the output of ctest, which says when its tests have run and how each try has ended. Its XML has the
//! messages, but only the last try, and is missing behind a script.

use ovid_agent::sorted::SortedMap;

use crate::output::Output;
use crate::reading::{Mark, Outcome, Reading};

/// Reads lines such as `    Start 1: name` and `1/2 Test #1: name ....   Passed`.
pub(crate) fn add_tries(reading: &mut Reading, output: &Output) {
    let (mut names, mut ends) = (SortedMap::new(), Vec::new());
    for (place, line) in output.plain_lines().enumerate() {
        if line.contains("% tests passed") {
            // Whatever the lines look like, no test is left at the summary.
            reading.unfinished.retain(|name| !names.values().any(|it| it == name));
        }
        let Some((head, rest)) = line.split_once(": ") else { continue };
        match head.split_whitespace().collect::<Vec<_>>()[..] {
            ["Start", number] if number.parse::<u32>().is_ok() => {
                // With `--repeat`, recent versions count the tries after the name.
                let name = rest.rsplit_once(" (run ").map_or(rest, |it| it.0).trim_end();
                names.insert(number.to_owned(), name.to_owned());
                reading.begin_span(name, Some(Mark::Line(place)));
                reading.unfinished.insert(name.to_owned());
            }
            [_, "Test", number] | ["Test", number] => {
                let Some(name) = number.strip_prefix('#').and_then(|it| names.get(it)) else { continue };
                reading.end_span(name, Some(Mark::Line(place)));
                ends.push(name.clone());
                let result = rest.strip_prefix(name.as_str()).unwrap_or(rest);
                match result.split_once("***").map(|it| it.1) {
                    // The XML or the exit status says whether that is a failure.
                    Some(word) if word.starts_with("Skipped") || word.starts_with("Not Run") => {
                        reading.add(name, Outcome::Skipped, "");
                    }
                    None if result.contains(" Passed ") => reading.add(name, Outcome::Passed, ""),
                    _ => reading.add(name, Outcome::Failed, ""),
                }
            }
            _ => {}
        }
    }
    reading.sort_like(&ends);
}
