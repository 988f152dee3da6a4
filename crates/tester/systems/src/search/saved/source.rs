//! Follows the line of a hold through edits of its source file.

use std::ops::Range;
use std::path::Path;

use ovid_engine::{Focus, SourceLine};

use crate::file::System;
use crate::file::document;
use crate::search::project_files;

#[derive(Clone)]
pub(super) struct SavedHold {
    /// Such as `server.go:21 in main.handle`.
    pub(super) place: String,
    /// That line between its neighbours, or nothing if the project lacks the file.
    pub(super) lines: Vec<String>,
    /// Where the line is today.
    pub(super) focus: Focus,
    /// The number of that line.
    line: u64,
    state: State,
}

/// What edits have done to the line of a hold.
#[derive(Clone)]
enum State {
    /// The project has never had its file.
    Unknown,
    Intact,
    Edited {
        /// The most similar line and its neighbours up to the empty ones, which stand for its function.
        paragraph: Range<u64>,
        is_certain: bool,
    },
    Gone,
}

impl SavedHold {
    pub(super) fn at(system: &System, place: &str) -> Self {
        let position = SourceLine::of(place);
        let name = position.function.rsplit('.').next().unwrap_or_default();
        let mut sources = sources(system, position.file);
        // Several files may have this name.
        sources.sort_by_key(|lines| !lines.iter().any(|line| line.contains(name)));
        Self::in_first(&sources, place)
    }

    /// `source` is from [`read`].
    pub(super) fn in_source(source: &[String], place: &str) -> Self {
        Self::in_first(&[source.to_vec()], place)
    }

    fn in_first(sources: &[Vec<String>], place: &str) -> Self {
        let number = SourceLine::of(place).line;
        let found = sources.iter().flat_map(|it| excerpts(it)).find(|&(line, _)| line == number);
        Self::among(sources, place, found.map_or_default(|(_, lines)| lines.to_vec()))
    }

    /// The name of its file and its number today, unless an edit has changed it.
    pub(super) fn intact_line(&self) -> Option<(&str, u64)> {
        matches!(self.state, State::Intact).then(|| (SourceLine::of(&self.place).file, self.line))
    }

    /// Such as `server.go:23`, if its place has a line.
    pub(super) fn line_today(&self) -> Option<String> {
        (self.line > 0).then(|| format!("{}:{}", SourceLine::of(&self.place).file, self.line))
    }

    pub(super) fn relocated(system: &System, place: &str, lines: &[String]) -> Self {
        // Version 0.6.0 has saved the lines as they were.
        let lines = lines.iter().map(|it| system.redaction.text(it).into_owned()).collect();
        Self::among(&sources(system, SourceLine::of(place).file), place, lines)
    }

    /// Whether a hold at `place` shows that the saved code has run.
    pub(super) fn is_reached_by(&self, place: &str) -> bool {
        let (saved, held) = (SourceLine::of(&self.place), SourceLine::of(place));
        let is_in_file = held.file == saved.file;
        let is_in_function = !saved.function.is_empty() && held.function == saved.function;
        // Places in Rust and C++ name no function, and those without debug information name no file.
        match &self.state {
            _ if held.file.is_empty() || saved.file.is_empty() => is_in_function,
            State::Intact => is_in_file && held.line == self.line,
            State::Edited { paragraph, .. } if saved.function.is_empty() => {
                is_in_file && paragraph.contains(&held.line) && held.line.abs_diff(self.line) <= NEAR_LINES
            }
            State::Edited { is_certain, .. } => {
                is_in_function || *is_certain && is_in_file && held.line == self.line
            }
            State::Unknown if saved.function.is_empty() => {
                is_in_file && held.line.abs_diff(self.line) <= NEAR_LINES
            }
            State::Unknown => is_in_file && is_in_function,
            // The function may have moved to another file.
            State::Gone => is_in_function,
        }
    }

    /// The places at which attempts hold threads.
    pub(super) fn surroundings(&self) -> Focus {
        let mut focus = self.focus;
        focus.has_function = true;
        focus.radius = if self.lines.is_empty() { 20 } else { NEAR_LINES };
        focus
    }

    /// Takes the most similar lines, and of several, the nearest.
    fn among(sources: &[Vec<String>], place: &str, lines: Vec<String>) -> Self {
        let mut position = SourceLine::of(place);
        let similarity = |excerpt: &[String]| -> f64 {
            let pairs = lines.iter().zip(excerpt).zip(WEIGHTS);
            pairs.map(|((old, new), weight)| weight * strsim::sorensen_dice(old, new)).sum()
        };
        let scored = sources
            .iter()
            .flat_map(|source| excerpts(source).map(move |(line, it)| (similarity(it), line, source)));
        let distance = |line: u64| line.abs_diff(position.line);
        let best = scored
            .filter(|&(score, ..)| score >= SIMILARITY_MIN)
            .max_by(|one, other| one.0.total_cmp(&other.0).then(distance(other.1).cmp(&distance(one.1))));
        let state = match best {
            None if lines.is_empty() => State::Unknown,
            None => State::Gone,
            Some((score, line, source)) => {
                position.line = line;
                State::of(source, line, lines.get(1), score >= SIMILARITY_CERTAIN)
            }
        };
        Self { place: place.to_owned(), lines, focus: Focus::new(position), line: position.line, state }
    }
}

impl State {
    /// Equal text alone proves nothing, because lines such as `mu.Lock()` occur in many functions.
    fn of(source: &[String], line: u64, saved: Option<&String>, is_certain: bool) -> Self {
        let is_equal = (0..).zip(source).any(|(number, text)| number == line && Some(text) == saved);
        if is_equal && is_certain {
            return Self::Intact;
        }
        let empty = || (0..).zip(source).filter(|(_, text)| text.is_empty()).map(|(number, _)| number);
        let start = empty().take_while(|&it| it < line).last().map_or(0, |it| it + 1);
        Self::Edited { paragraph: start..empty().find(|&it| it > line).unwrap_or(line), is_certain }
    }
}

/// Each line's number, and the line between its neighbours.
fn excerpts(source: &[String]) -> impl Iterator<Item = (u64, &[String])> {
    (1..).zip(source.windows(WEIGHTS.len()))
}

/// A file as its redacted and trimmed lines between two empty ones.
pub(super) fn read(system: &System, path: &Path) -> Option<Vec<String>> {
    let text = path.is_file().then(|| document::read(path, "").ok())??;
    let line = |line: &str| system.redaction.text(line.trim()).chars().take(LINE_CHARS_MAX).collect();
    Some([""].into_iter().chain(text.lines()).chain([""]).map(line).collect())
}

/// The project's files with a name.
fn sources(system: &System, name: &str) -> Vec<Vec<String>> {
    let paths = project_files::of(system).filter(|path| path.file_name().is_some_and(|it| it == name));
    paths.filter_map(|path| read(system, &path)).collect()
}

const WEIGHTS: [f64; 3] = [0.2, 0.6, 0.2];
const SIMILARITY_MIN: f64 = 0.5;
/// Lines that are so similar are the saved ones even in a function of another name.
const SIMILARITY_CERTAIN: f64 = 0.75;
const NEAR_LINES: u64 = 4;
const LINE_CHARS_MAX: usize = 120;

#[cfg(test)]
mod tests {
    use super::SavedHold;

    const GO: &str = "func expired() []int {\nmu.Lock()\ndefer mu.Unlock()\n}\n\n\
                      func release(i int) {\nmu.Lock()\nseats[i] = Seat{}\nmu.Unlock()\n}";
    const SAVED: [&str; 3] = ["func release(i int) {", "mu.Lock()", "seats[i] = Seat{}"];

    /// The lines of `source` at which a hold counts, if the two functions have these names in their places.
    fn counted(source: &str, saved: &str, [first, second]: [&str; 2]) -> Vec<u64> {
        let lines = [""].into_iter().chain(source.lines()).chain([""]).map(str::to_owned).collect();
        let hold = SavedHold::among(&[lines], &format!("a.go:7{saved}"), SAVED.map(str::to_owned).into());
        let place = |line| format!("a.go:{line}{}", if line < 6 { first } else { second });
        (1..).zip(source.lines()).map(|it| it.0).filter(|&it| hold.is_reached_by(&place(it))).collect()
    }

    #[test]
    fn an_intact_line_must_run_itself_whatever_its_function_is_called() {
        assert_eq!(counted(GO, " in release", [" in expired", " in release"]), [7]);
        assert_eq!(
            counted(&GO.replace("release", "relax"), " in release", [" in expired", " in relax"]),
            [7]
        );
        assert_eq!(counted(GO, "", ["", ""]), [7]);
    }

    #[test]
    fn a_rewritten_line_counts_in_its_function_only() {
        let fixed = GO.replace("mu.Lock()\nseats", "mu.RLock()\nseats");
        assert_eq!(counted(&fixed, " in release", [" in expired", " in release"]), [6, 7, 8, 9, 10]);
        assert_eq!(counted(&fixed, "", ["", ""]), [6, 7, 8, 9, 10]);
    }

    #[test]
    fn an_equal_line_does_not_stand_for_a_deleted_function() {
        let rest = GO.split_once("\n\n").unwrap().0;
        assert_eq!(counted(rest, " in release", [" in expired", ""]), [0; 0]);
    }
}
