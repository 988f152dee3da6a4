//! Tells the code that is tested from the code that tests it.
//!
//! A test may leave the order of its own threads to a long sleep. The harness of a widely used Raft lab also
//! has a race of its own, which no student can fix. So only the other code gets long holds.

use std::cell::RefCell;

use ovid_agent::sorted::SortedMap;
use ovid_engine::{Sighting, SourceLine};

use crate::file::System;
use crate::search::saved;

pub(super) struct Harness<'a> {
    system: &'a System,
    /// By the names of files.
    known: RefCell<SortedMap<String, bool>>,
}

impl<'a> Harness<'a> {
    pub(super) fn new(system: &'a System) -> Self {
        Self { system, known: RefCell::default() }
    }

    /// Whether a file of the user's belongs to the tests.
    pub(super) fn has(&self, file: &str) -> bool {
        if let Some(&is_harness) = self.known.borrow().get(file) {
            return is_harness;
        }
        let is_import = |line: &String| line.trim_start_matches("import ") == "\"testing\"";
        let is_harness = file.to_lowercase().contains("test")
            || is_go(file) && saved::sources(self.system, file).iter().flatten().any(is_import);
        self.known.borrow_mut().insert(file.to_owned(), is_harness);
        is_harness
    }

    /// Whether the user has written a line. Neither Go's generated `main` nor our reporters count.
    pub(super) fn is_users(sighting: &Sighting) -> bool {
        let SourceLine { file, line, .. } = SourceLine::of(&sighting.place);
        !sighting.is_in_package && line > 0 && !["_testmain.go", "ovid_", "<"].iter().any(|it| file.starts_with(it))
    }

    /// The package of a line of Go. That of an external test counts as the tested one.
    pub(super) fn package(place: SourceLine<'_>) -> Option<&str> {
        let (package, _) = place.function.split_once('.').filter(|_| is_go(place.file))?;
        Some(package.trim_end_matches("_test"))
    }
}

fn is_go(file: &str) -> bool {
    file.rsplit_once('.').is_some_and(|(_, extension)| extension == "go")
}
