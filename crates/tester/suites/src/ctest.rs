//! Reads from the output of ctest when its tests have run. Their results are in its XML.

use ovid_agent::sorted::SortedMap;

use crate::reading::{Mark, Reading};

/// Reads lines such as `    Start 1: name` and `1/2 Test #1: name ....   Passed`.
pub(crate) fn add_spans(reading: &mut Reading, output: &str) {
    let mut names = SortedMap::new();
    for (place, line) in output.lines().enumerate() {
        let Some((head, name)) = line.split_once(": ") else { continue };
        match head.split_whitespace().collect::<Vec<_>>()[..] {
            ["Start", number] if number.parse::<u32>().is_ok() => {
                names.insert(number, name);
                reading.begin_span(name, Some(Mark::Line(place)));
            }
            [_, "Test", number] => {
                if let Some(name) = number.strip_prefix('#').and_then(|it| names.get(it)) {
                    reading.end_span(name, Some(Mark::Line(place)));
                }
            }
            _ => {}
        }
    }
}
