//! Reads the verbose output of `go test` and of its binaries. A subtest counts as a part of its parent.
//!
//! Since Go 1.20, a binary can mark its own lines, so that no output of a test is taken for one. Without
//! marks, a line counts only if it has the exact form. The output of `-json` needs no marks.

use std::path::Path;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_shell::Word;

use crate::go_json::Event;
use crate::output::{Output, Tail, without_colours};
use crate::reading::{Mark, Outcome, Reading};

/// The output of one binary.
#[derive(Default)]
struct Package {
    name: Option<String>,
    reading: Reading,
    /// What each test that has begun has printed.
    outputs: SortedMap<String, Tail>,
    current: String,
    /// The line that is being read. The command `go` delays lines, so they then say nothing about times.
    line: Option<Mark>,
    /// The tests that wait for their turn to run in parallel.
    paused: SortedSet<String>,
    /// Whether each subtest was skipped.
    subtests: SortedMap<String, bool>,
}

/// Whether a test binary can mark its lines. Go's table of function names survives stripping.
pub(crate) fn has_marks(binary: &[u8]) -> bool {
    memchr::memmem::find(binary, b"testing.(*chattyFlag).Set").is_some()
}

/// Reads the sources of a package, since the compiler leaves no trace of a short function.
pub(crate) fn has_test_main(package: &Path) -> bool {
    let paths = package.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let mut sources =
        paths.filter(|it| it.to_string_lossy().ends_with("_test.go")).flat_map(std::fs::read_to_string);
    sources.any(|source| source.lines().any(|line| line.starts_with("func TestMain(")))
}

pub(crate) fn verbose_flag(has_marks: bool) -> &'static str {
    if has_marks { "-test.v=test2json" } else { "-test.v" }
}

/// `arguments` are those that the command `go` gives to a binary.
pub(crate) fn runs_each_test_once(arguments: &[Word]) -> bool {
    let last = |flag| arguments.iter().rev().find_map(|word| word.text.strip_prefix(flag));
    last("-test.count=").is_none_or(|it| it == "1") && last("-test.cpu=").is_none()
}

/// Makes the shell that calls a binary look like the command `go`, which a test may expect as its parent.
pub(crate) fn below_tool(call: &str) -> String {
    format!("{{ printf go 2>/dev/null >/proc/$$/comm || :; }} && {call}; exit")
}

/// The script that stands in for `go`. It adds `flags` to each `go test`.
pub(crate) fn wrapper(flags: &str) -> String {
    include_str!("reporters/go.sh").replace(" # flags", flags)
}

/// Whether a script's output has results of Go. Many other programs print `PASS` too.
pub(crate) fn is_in(output: &Output) -> bool {
    output.plain_lines().any(|line| {
        Event::parse(&line).is_some()
            || named(&line, "=== RUN   ").is_some()
            || result(&line).is_some()
            || line.starts_with("FAIL\t")
            || line.starts_with("ok  \t") && line.contains("\t(cached)")
    })
}

/// Only the command `go` `names_packages`, and its binaries do not.
pub(crate) fn read(output: &Output, names_packages: bool) -> Reading {
    let mut packages = Vec::new();
    let mut package = Package::default();
    // The packages whose JSON has begun, and has not ended.
    let mut open = SortedMap::<String, Package>::new();
    let has_marks = !names_packages && output.lines().any(|line| line.contains("\x16=== RUN   "));
    for (place, line) in output.lines().enumerate() {
        package.line = (!names_packages).then_some(Mark::Line(place));
        if has_marks {
            package.take_marked(&line);
            continue;
        }
        let line = without_colours(line);
        if let Some(event) = Event::parse(&line).filter(|_| names_packages) {
            if open.entry(event.package.clone()).or_default().take_event(&event) {
                // As in the verbose output, a package without test files does not count.
                packages.extend(open.remove(&event.package).filter(|_| event.action != "skip"));
            }
        } else if names_packages && package.take_summary(&line) {
            packages.push(std::mem::take(&mut package));
        } else {
            package.take(&line);
        }
    }
    packages.extend(open.into_values());
    if packages.is_empty() || !package.outputs.is_empty() {
        packages.push(package);
    }
    let has_several = packages.iter().filter_map(|it| it.name.as_ref()).collect::<SortedSet<_>>().len() > 1;
    let mut all = Reading::default();
    for package in packages {
        let prefix = package.name.as_ref().filter(|_| has_several).map(|name| format!("{name}."));
        all.append(&prefix.unwrap_or_default(), package.finish());
    }
    all
}

/// `copy` is what [`wrapper`] has seen go into a pipe or a file. A filter may have passed on only some of it,
/// so `output` counts only for the results of other tests.
pub(crate) fn read_with_copy(output: &Output, copy: &str) -> Reading {
    let mut reading = read(&copy.into(), true);
    let function = |name: &str| name.rsplit('.').next().unwrap_or(name).to_owned();
    let known: SortedSet<_> = reading.tests.iter().map(|test| function(&test.name)).collect();
    let others = read(output, true).tests.into_iter().filter(|test| !known.contains(&function(&test.name)));
    reading.tests.extend(others);
    reading
}

/// For a text that quotes the output of a binary.
pub(crate) fn remove_marks(text: &mut String) {
    text.retain(|it| !MARKS.contains(&it));
}

/// Splits a line at its marks. Since Go 1.27, two others enclose an error, and ESC escapes all of them and
/// itself in what a test logs.
fn pieces(line: &str) -> Vec<String> {
    let (mut pieces, mut piece) = (Vec::new(), String::new());
    let mut characters = line.chars().peekable();
    while let Some(character) = characters.next() {
        if character == ESCAPE {
            piece.push(characters.next_if(|it| *it == ESCAPE || MARKS.contains(it)).unwrap_or(ESCAPE));
        } else if character == MARK {
            pieces.push(std::mem::take(&mut piece));
        } else if !MARKS.contains(&character) {
            piece.push(character);
        }
    }
    pieces.push(piece);
    pieces
}

/// Reads the output of `-list`. Benchmarks are left out, since they do not run by default.
pub(crate) fn read_list(output: &Output) -> Reading {
    let mut packages = vec![(String::new(), Reading { has_ended: true, ..Reading::default() })];
    for line in output.lines() {
        let (name, package) = packages.last_mut().expect("it is never empty");
        let is_test = ["Test", "Example", "Fuzz"].iter().any(|kind| line.starts_with(kind));
        if is_test && line.chars().all(|it| it.is_alphanumeric() || it == '_') {
            package.list(&line);
        } else if let Some(summary) = line.strip_prefix("ok  \t") {
            summary.split_whitespace().next().unwrap_or_default().clone_into(name);
            packages.push((String::new(), Reading::default()));
        }
    }
    let has_several = packages.len() > 2;
    let mut all = Reading::default();
    for (name, package) in packages {
        all.append(&if has_several { format!("{name}.") } else { String::new() }, package);
    }
    all
}

impl Package {
    fn take_marked(&mut self, line: &str) {
        let mut pieces = pieces(line).into_iter().map(without_colours);
        if let Some(text) = pieces.next().filter(|text| !text.is_empty()) {
            self.print(&text);
        }
        pieces.for_each(|own| self.take(own.trim_start()));
    }

    /// Returns whether the package has ended.
    fn take_event(&mut self, Event { action, package, test, output }: &Event) -> bool {
        self.name.get_or_insert_with(|| package.clone());
        let output = without_colours(output.trim_end_matches('\n').to_owned());
        match (action.as_str(), test) {
            ("output", None) => {
                if !self.take_summary(&output) {
                    self.take(&output);
                }
            }
            // The other actions repeat Go's own lines.
            ("output", Some(_)) if ["=== ", "--- "].iter().any(|it| output.trim_start().starts_with(it)) => {}
            ("output", Some(name)) => {
                parent(name).clone_into(&mut self.current);
                self.print(&output);
            }
            ("run" | "pause" | "cont", Some(name)) => {
                self.take(&format!("=== {:6}{name}", action.to_uppercase()));
            }
            ("pass" | "fail" | "skip", Some(name)) => {
                self.take(&format!("--- {}: {name} (0s)", action.to_uppercase()));
            }
            ("pass" | "fail" | "skip", None) => return true,
            _ => {}
        }
        false
    }

    /// Returns whether the line is the one with which the command `go` ends a package.
    fn take_summary(&mut self, line: &str) -> bool {
        let Some(summary) = line.strip_prefix("ok  \t").or_else(|| line.strip_prefix("FAIL\t")) else {
            return false;
        };
        if summary.contains("\t(cached)") {
            if self.reading.tests.is_empty() {
                self.reading.add("(cached)", Outcome::Skipped, "");
            }
            for test in &mut self.reading.tests {
                test.outcome = Outcome::Skipped;
                "Go printed a cached result; pass -count=1".clone_into(&mut test.message);
            }
        } else if line.starts_with("FAIL") {
            self.end(false);
        }
        self.name = summary.split_whitespace().next().map(str::to_owned);
        true
    }

    fn take(&mut self, line: &str) {
        let is_indented = line.starts_with("    ");
        // Go prints the results of subtests only after their parent has ended.
        let started = named(line, "=== RUN   ").or_else(|| named(line, "=== CONT  "));
        if started.is_some_and(|name| name != parent(name)) {
            self.reading.subtest_steps.push(self.line);
        }
        if let Some(name) = named(line, "=== RUN   ").filter(|_| !is_indented) {
            parent(name).clone_into(&mut self.current);
            self.reading.has_ended = false;
            // A benchmark that passes has no result.
            if name == self.current && !name.starts_with("Benchmark") {
                self.outputs.insert(name.to_owned(), Tail::default());
                self.reading.unfinished.insert(name.to_owned());
                self.reading.begin_span(name, self.line);
            }
        } else if let Some(name) = named(line, "=== PAUSE ").filter(|_| !is_indented) {
            self.paused.insert(name.to_owned());
            self.reading.end_span(name, self.line);
        } else if let Some(name) = named(line, "=== CONT  ").or_else(|| named(line, "=== NAME  ")) {
            if self.paused.remove(name) && name == parent(name) {
                self.reading.begin_span(name, self.line);
            }
            parent(name).clone_into(&mut self.current);
        } else if let Some((name, outcome)) = result(line) {
            // Go indents what a test logs, and the results of subtests.
            let is_logged = is_indented && line.trim_start().starts_with("--- ");
            if name != parent(name) {
                *self.subtests.entry(name.to_owned()).or_insert(true) &= outcome == Outcome::Skipped;
            } else if is_logged {
                self.print(line);
            } else if self.outputs.contains_key(name) || outcome == Outcome::Failed && !is_indented {
                self.reading.end_span(name, self.line);
                let output = self.outputs.get_mut(name).map_or_default(std::mem::take);
                self.reading.add(name, outcome, &output.text());
            }
        } else if self.reading.unfinished.is_empty() && (line.ends_with("PASS") || line == "FAIL") {
            self.end(line != "FAIL");
        } else if line.trim_end() != "=== NAME" {
            self.print(line);
        }
    }

    fn print(&mut self, line: &str) {
        self.reading.is_shuffled |= self.outputs.is_empty() && line.starts_with("-test.shuffle ");
        if let Some(output) = self.outputs.get_mut(&self.current) {
            output.push(line.strip_prefix("    ").unwrap_or(line));
        }
    }

    fn end(&mut self, has_passed: bool) {
        let reading = &mut self.reading;
        reading.has_ended = true;
        if !has_passed && !reading.has_failure() && reading.unfinished.is_empty() {
            reading.error = Some("A package has failed outside its tests.".to_owned());
        }
    }

    fn finish(mut self) -> Reading {
        self.reading.unfinished.retain(|name| !self.paused.contains(name.as_str()));
        if !self.reading.has_ended && !self.outputs.is_empty() {
            self.reading.is_cut_short = !self.reading.has_failure();
            self.reading.cut_short();
        }
        // Go passes a subtest whose own subtests were all skipped, so only the innermost ones count.
        let outer: SortedSet<_> =
            self.subtests.keys().filter_map(|it| Some(it.rsplit_once('/')?.0)).collect();
        let mut are_all_skipped = SortedMap::new();
        for (name, is_skipped) in self.subtests.iter().filter(|(name, _)| !outer.contains(name.as_str())) {
            *are_all_skipped.entry(parent(name)).or_insert(true) &= is_skipped;
        }
        for test in self.reading.tests.iter_mut().filter(|test| test.outcome == Outcome::Passed) {
            if are_all_skipped.get(test.name.as_str()) == Some(&true) {
                test.outcome = Outcome::Skipped;
                "all its subtests were skipped".clone_into(&mut test.message);
            }
        }
        self.reading
    }
}

fn parent(name: &str) -> &str {
    name.split('/').next().unwrap_or(name)
}

/// The name that ends a line. A test's last output may lack its newline, so `marker` need not begin the line.
fn named<'a>(line: &'a str, marker: &str) -> Option<&'a str> {
    Some(line.rsplit_once(marker)?.1).filter(|name| !name.is_empty() && !name.contains(' '))
}

/// Reads a line such as `--- PASS: TestName (0.00s)`.
fn result(line: &str) -> Option<(&str, Outcome)> {
    let start = line.strip_suffix("s)")?.rsplit_once(" (")?.0;
    RESULTS.iter().find_map(|&(marker, outcome)| Some((named(start, marker)?, outcome)))
}

/// A binary puts this in front of its own lines.
const MARK: char = '\x16';
const MARKS: [char; 3] = [MARK, '\x0f', '\x0e'];
const ESCAPE: char = '\x1b';
/// The file to which [`wrapper`] copies the output that a script redirects.
pub(crate) const COPY: &str = "go-output";
const RESULTS: [(&str, Outcome); 3] =
    [("--- FAIL: ", Outcome::Failed), ("--- SKIP: ", Outcome::Skipped), ("--- PASS: ", Outcome::Passed)];
