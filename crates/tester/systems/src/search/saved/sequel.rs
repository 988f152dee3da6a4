//! The lines that a thread runs after the place of a hold.
//!
//! A race has two halves, such as a check and the write that trusts it, and a hold lies between them. It
//! proves only that the first half still runs. So a pass also needs each of these lines that no edit has
//! changed.

use std::path::Path;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_engine::{CoveredLine, SourceLine};

use super::attempt;
use super::failure::Failure;
use super::source::{self, SavedHold};
use crate::run::Session;

/// The lines after the hold, and after the calls of its function, that run if the race does not happen. The
/// failed run also has lines that only the bug reaches, and that a fix is meant to avoid.
pub(super) fn find(session: &Session<'_>, failure: &Failure) -> anyhow::Result<Vec<SavedHold>> {
    let Some(hold) = failure.hold.as_ref().filter(|_| failure.case.holds.is_some()) else {
        return Ok(Vec::new());
    };
    let unheld = failure.case.without_last_hold();
    let Some((_, reached)) = session.measure_all(&unheld)?.filter(|(run, _)| run.symptom.is_none()) else {
        return Ok(Vec::new());
    };
    let mut files = SortedMap::<&str, SortedSet<usize>>::new();
    for line in reached.lines.iter().filter(|it| it.first_run.is_some()) {
        files.entry(&line.file).or_default().insert(line.number as usize);
    }
    let place = SourceLine::of(&hold.place);
    let mut files: Vec<_> = files.into_iter().collect();
    files.sort_by_key(|(path, _)| name(path) != place.file);
    let mut sequel = Vec::new();
    for (path, reached) in files.iter().take(FILES_MAX) {
        let Some(text) = source::read(session.subject, &session.subject.folders().source.join(path)) else {
            continue;
        };
        let own = usize::try_from(place.line).ok().filter(|_| name(path) == place.file);
        for number in following(&text, reached, own, place.function) {
            sequel.push(SavedHold::in_source(&text, &format!("{}:{number}", name(path))));
        }
    }
    sequel.truncate(LINES_MAX);
    Ok(sequel)
}

/// A line of the sequel that is still in the program, but that none of the first attempts reaches.
pub(super) fn first_missed<'a>(
    session: &Session<'_>,
    failure: &'a Failure,
    attempts: u64,
) -> anyhow::Result<Option<&'a SavedHold>> {
    let mut missed: Vec<_> = failure.sequel.iter().filter_map(|it| Some((it, it.intact_line()?))).collect();
    let mut has_code = SortedSet::new();
    for number in 0..=attempts.min(ATTEMPTS_MAX) {
        if missed.is_empty() {
            break;
        }
        let Some((_, reached)) = session.measure_all(&attempt::case(session, failure, number))? else {
            break;
        };
        if reached.lines.is_empty() {
            return Ok(None);
        }
        missed.retain(|&(_, line)| {
            let is_same = |it: &&CoveredLine| (name(&it.file), u64::from(it.number)) == line;
            has_code.extend(reached.lines.iter().find(is_same).map(|_| line));
            reached.lines.iter().filter(is_same).all(|it| it.first_run.is_none())
        });
    }
    // A compiler may have merged a line with another.
    Ok(missed.into_iter().find(|(_, line)| has_code.contains(line)).map(|(saved, _)| saved))
}

/// The numbers of the first `reached` lines after the `held` one and after each call of its `function`, up
/// to an empty line.
fn following(text: &[String], reached: &SortedSet<usize>, held: Option<usize>, function: &str) -> Vec<usize> {
    let function = function.rsplit('.').next().unwrap_or_default();
    let is_call = |number: &usize| {
        let line = text.get(*number).map_or("", String::as_str);
        let is_name = |before: &str| !before.ends_with(|it: char| it.is_alphanumeric() || it == '_');
        let is_definition = line.split(' ').any(|word| ["def", "func", "fn"].contains(&word));
        let before = line.split_once(&format!("{function}(")).map(|it| it.0);
        !function.is_empty() && !is_definition && before.is_some_and(is_name)
    };
    let mut numbers = Vec::new();
    for start in held.into_iter().chain(reached.iter().copied().filter(is_call)) {
        let paragraph = (start + 1..text.len()).take_while(|&it| !text[it].is_empty());
        let has_words = |number: &usize| text[*number].contains(char::is_alphanumeric);
        for number in paragraph.filter(|it| reached.contains(it)).filter(has_words).take(RUN_LINES_MAX) {
            if !numbers.contains(&number) && Some(number) != held {
                numbers.push(number);
            }
        }
    }
    numbers
}

fn name(path: &str) -> &str {
    Path::new(path).file_name().and_then(|it| it.to_str()).unwrap_or(path)
}

/// After one place, and after all.
const RUN_LINES_MAX: usize = 3;
pub(super) const LINES_MAX: usize = 6;
/// Each style twice. These runs cannot use snapshots.
const ATTEMPTS_MAX: u64 = 8;
const FILES_MAX: usize = 200;

#[cfg(test)]
mod tests {
    #[test]
    fn the_sequel_has_the_lines_that_ran_after_the_hold_and_after_its_callers() {
        let text = "\ndef free():\nn = len(sold)\nreturn n < 1\n\ndef buy():\nif free():\nsell()\nelse:\nsorry()\n\nif carefree():\nrest()";
        let text: Vec<_> = text.split('\n').map(str::to_owned).collect();
        let reached = [1, 2, 3, 5, 6, 7, 11, 12].into_iter().collect();
        assert_eq!(super::following(&text, &reached, Some(2), "Hall.free"), [3, 7]);
    }
}
