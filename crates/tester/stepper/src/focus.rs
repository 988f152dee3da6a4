//! Concentrates the holds of threads on a few lines, to repeat a race after the program has changed.

use std::hash::Hasher as _;

use crate::FixedHasher;

/// The places at which threads are held whenever the host has time for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Focus {
    /// Hashes of the names, if the place has them.
    file: Option<u64>,
    function: Option<u64>,
    line: u64,
    /// How many lines it covers on each side.
    pub radius: u64,
    /// Whether it also covers the rest of the function.
    pub has_function: bool,
    /// A thread is held at one in so many visits.
    pub odds: u64,
    /// Whether threads are held nowhere else.
    pub is_exclusive: bool,
    /// Whether its holds only suffice for the threads that can already run. A busy line then gets many.
    pub is_brief: bool,
}

/// The parts of a [`Hold::place`](crate::Hold::place). Unknown ones are empty or 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SourceLine<'a> {
    /// Without its folder.
    pub file: &'a str,
    /// From 1.
    pub line: u64,
    /// Or an event, such as a new connection.
    pub function: &'a str,
}

impl<'a> SourceLine<'a> {
    /// Splits a text such as `server.go:21 in main.handle`.
    pub fn of(place: &'a str) -> Self {
        let place = place.split_once(", inside ").map_or(place, |(caller, _)| caller);
        let (position, function) = place.split_once(" in ").unwrap_or((place, ""));
        match position.rsplit_once(':').and_then(|(file, line)| Some((file, line.parse().ok()?))) {
            Some((file, line)) => Self { file, line, function },
            None => Self { file: "", line: 0, function: if function.is_empty() { place } else { function } },
        }
    }
}

impl Focus {
    /// Covers one line, or the function if the line is unknown.
    pub fn new(SourceLine { file, line, function }: SourceLine<'_>) -> Self {
        let (file, function) = (hash(file), hash(function));
        Self {
            file,
            function,
            line,
            radius: 0,
            has_function: false,
            odds: 1,
            is_exclusive: true,
            is_brief: false,
        }
    }

    /// Whether it includes a [`Hold::place`](crate::Hold::place).
    pub fn covers(&self, place: &str) -> bool {
        let other = Self::new(SourceLine::of(place));
        let is_near =
            self.file.is_some() && self.file == other.file && self.line.abs_diff(other.line) <= self.radius;
        let compares_functions = self.has_function || self.file.is_none() || other.file.is_none();
        is_near || compares_functions && self.function.is_some() && self.function == other.function
    }
}

fn hash(name: &str) -> Option<u64> {
    let mut hasher = FixedHasher::default();
    hasher.write(name.as_bytes());
    (!name.is_empty()).then(|| hasher.finish())
}
