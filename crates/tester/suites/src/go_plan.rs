//! Finds the tests of a Go binary, which does not announce them. Running it with `-test.list` would repeat
//! the effects of its `TestMain`.

use std::fs;
use std::path::Path;

use ovid_agent::sorted::SortedSet;

use crate::reading::Reading;

/// The test functions in the sources of a package that its binary has too, since build tags may exclude some.
/// Nothing if `arguments` select tests.
pub(crate) fn tests(package: &Path, binary: &[u8], arguments: &str) -> Vec<String> {
    if ["test.run", "test.skip", "test.list"].iter().any(|flag| arguments.contains(flag)) {
        return Vec::new();
    }
    // Go's table of function names has entries such as `package.TestName`, each ended by a zero.
    let compiled: SortedSet<_> = memchr::memmem::find_iter(binary, b".Test")
        .filter_map(|at| binary[at + 1..].split(|&byte| byte == 0).next())
        .collect();
    let paths = package.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let mut names = SortedSet::new();
    for source in paths.filter(|it| it.to_string_lossy().ends_with("_test.go")).flat_map(fs::read_to_string) {
        let found = source.lines().filter_map(test_name).filter(|name| compiled.contains(name.as_bytes()));
        names.extend(found.map(str::to_owned));
    }
    names.into_iter().collect()
}

/// Counts the `planned` tests that a binary has not reached.
pub(crate) fn count_not_run(reading: &mut Reading, planned: &[String]) {
    if reading.has_ended && !reading.has_failure() {
        return;
    }
    let begun: SortedSet<_> =
        reading.tests.iter().map(|it| &it.name).chain(reading.unfinished.iter()).collect();
    reading.not_run = planned.iter().filter(|name| !begun.contains(name)).count();
}

fn test_name(line: &str) -> Option<&str> {
    let (name, parameters) = line.strip_prefix("func ")?.split_once('(')?;
    let is_test = name.strip_prefix("Test").is_some_and(|rest| !rest.starts_with(char::is_lowercase));
    (is_test && parameters.contains("testing.T)")).then_some(name)
}
