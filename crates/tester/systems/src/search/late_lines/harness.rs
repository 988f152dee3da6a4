//! Tells the code that is tested from the code that tests it.
//!
//! A test may leave the order of its own threads to a long sleep. The harness of a widely used Raft lab also
//! has a race of its own, which no student can fix. So only the other code gets long holds.

use std::cell::{OnceCell, RefCell};
use std::fs;
use std::path::PathBuf;

use ovid_agent::sorted::SortedMap;
use ovid_engine::{Sighting, SourceLine};

use crate::file::System;
use crate::search::project_files;

pub(super) struct Harness<'a> {
    system: &'a System,
    /// Both are by the names of files.
    paths: OnceCell<SortedMap<String, Vec<PathBuf>>>,
    known: RefCell<SortedMap<String, bool>>,
}

impl<'a> Harness<'a> {
    pub(super) fn new(system: &'a System) -> Self {
        Self { system, paths: OnceCell::new(), known: RefCell::default() }
    }

    /// Whether a file of the user's belongs to the tests.
    pub(super) fn has(&self, file: &str) -> bool {
        if let Some(&is_harness) = self.known.borrow().get(file) {
            return is_harness;
        }
        let is_import = |line: &str| line.trim().trim_start_matches("import ") == "\"testing\"";
        let imports_testing = |path| fs::read_to_string(path).is_ok_and(|text| text.lines().any(is_import));
        let is_harness = file.to_lowercase().contains("test")
            || is_go(file) && self.paths_of(file).iter().any(imports_testing);
        self.known.borrow_mut().insert(file.to_owned(), is_harness);
        is_harness
    }

    /// Whether the user has written a line, as opposed to a runner such as `JUnit`. A program of Go knows its
    /// own module, whose other packages may be outside the folder.
    pub(super) fn is_users(&self, sighting: &Sighting) -> bool {
        let SourceLine { file, line, .. } = SourceLine::of(&sighting.place);
        !sighting.is_in_package && line > 0 && (is_go(file) || !self.paths_of(file).is_empty())
    }

    fn paths_of(&self, file: &str) -> &[PathBuf] {
        let list = || {
            let mut paths = SortedMap::<_, Vec<_>>::new();
            for path in project_files::of(self.system) {
                let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
                paths.entry(name).or_default().push(path);
            }
            paths
        };
        self.paths.get_or_init(list).get(file).map_or(&[], Vec::as_slice)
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
