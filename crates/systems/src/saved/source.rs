//! Follows the line of a hold through edits of its source file.

use std::collections::VecDeque;
use std::fs;
use std::path::PathBuf;

use ovid_engine::{Focus, SourceLine};
use ovid_search::Results;

use crate::document;
use crate::file::System;

#[derive(Clone)]
pub(super) struct SavedHold {
    /// Such as `server.go:21 in main.handle`.
    pub(super) place: String,
    /// That line between its neighbours, or nothing if the project lacks the file.
    pub(super) lines: Vec<String>,
    /// Where the line is today.
    pub(super) focus: Focus,
}

impl SavedHold {
    pub(super) fn at(system: &System, place: &str) -> Self {
        let position = SourceLine::of(place);
        let name = position.function.rsplit('.').next().unwrap_or_default();
        let mut sources = sources(system, position.file);
        // Several files may have this name.
        sources.sort_by_key(|lines| !lines.iter().any(|line| line.contains(name)));
        let found = sources.iter().flat_map(|it| excerpts(it)).find(|&(line, _)| line == position.line);
        let lines = found.map(|(_, lines)| lines.to_vec()).unwrap_or_default();
        Self { place: place.to_owned(), lines, focus: Focus::new(position) }
    }

    /// Takes the most similar lines, and of several, the nearest.
    pub(super) fn relocated(system: &System, place: &str, lines: Vec<String>) -> Self {
        let mut position = SourceLine::of(place);
        let similarity = |excerpt: &[String]| -> f64 {
            let pairs = lines.iter().zip(excerpt).zip(WEIGHTS);
            pairs.map(|((old, new), weight)| weight * strsim::sorensen_dice(old, new)).sum()
        };
        let sources = sources(system, position.file);
        let scored = sources.iter().flat_map(|it| excerpts(it)).map(|(line, it)| (similarity(it), line));
        let distance = |line: u64| line.abs_diff(position.line);
        let best = scored
            .filter(|&(score, _)| score >= SIMILARITY_MIN)
            .max_by(|one, other| one.0.total_cmp(&other.0).then(distance(other.1).cmp(&distance(one.1))));
        position.line = best.map_or(position.line, |(_, line)| line);
        Self { place: place.to_owned(), lines, focus: Focus::new(position) }
    }

    /// The places at which a hold counts as this one.
    pub(super) fn surroundings(&self) -> Focus {
        let mut focus = self.focus;
        focus.has_function = true;
        focus.radius = if self.lines.is_empty() { 20 } else { 4 };
        focus
    }
}

/// Each line's number, and the line between its neighbours.
fn excerpts(source: &[String]) -> impl Iterator<Item = (u64, &[String])> {
    (1..).zip(source.windows(WEIGHTS.len()))
}

/// The project's files with a name, each as its trimmed lines between two empty ones.
fn sources(system: &System, name: &str) -> Vec<Vec<String>> {
    let project = &system.folders().source;
    let (mut folders, mut found) = (VecDeque::from([project.clone()]), Vec::new());
    for _ in 0..FOLDERS_MAX {
        let Some(folder) = folders.pop_front().filter(|_| !name.is_empty()) else { break };
        if let Some(Ok(text)) =
            Some(folder.join(name)).filter(|it| it.is_file()).map(|it| document::read(&it, ""))
        {
            let lines = [""].into_iter().chain(text.lines()).chain([""]);
            found.push(lines.map(|line| line.trim().chars().take(LINE_CHARS_MAX).collect()).collect());
        }
        let entries = fs::read_dir(folder).into_iter().flatten().flatten();
        let visible = entries.filter(|it| !it.file_name().as_encoded_bytes().starts_with(b"."));
        let mut inner: Vec<PathBuf> =
            visible.filter(|it| it.file_type().is_ok_and(|it| it.is_dir())).map(|it| it.path()).collect();
        inner.retain(|it| !Results::is_store(it));
        inner.sort();
        folders.extend(inner);
    }
    found
}

const WEIGHTS: [f64; 3] = [0.2, 0.6, 0.2];
const SIMILARITY_MIN: f64 = 0.5;
const FOLDERS_MAX: usize = 5000;
const LINE_CHARS_MAX: usize = 120;
