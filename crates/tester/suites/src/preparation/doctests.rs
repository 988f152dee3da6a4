//! Gets the documentation tests out of rustdoc, which compiles each one just before it runs it.
//!
//! Cargo passes the recorder on to rustdoc. Nothing tells the recorder which test a binary is, so rustdoc
//! runs serially, and the recorder writes a mark into its output, behind the name of the test. From edition
//! 2024 on, most tests share one binary, which has Rust's usual runner. A test without a mark, such as one
//! with `no_run` or `compile_fail`, has its result from the build.

use std::path::Path;
use std::{fs, io};

use ovid_agent::sorted::SortedMap;
use ovid_shell::Word;

use crate::libtest;
use crate::output::Output;
use crate::reading::Outcome;

/// What rustdoc has done during a build.
#[derive(Default)]
pub(super) struct Doctests {
    /// The tests with a binary of their own, by the name of its record.
    pub(super) recorded: SortedMap<String, Doctest>,
    /// The name, the outcome and the message of each test that needs no run.
    pub(super) settled: Vec<(String, Outcome, String)>,
    /// Whether failed tests are the only reason for the exit status of Cargo.
    pub(super) explain_status: bool,
}

pub(super) struct Doctest {
    pub(super) name: String,
    pub(super) should_panic: bool,
}

/// Whether a name in a report is that of a documentation test.
pub(crate) fn is_name(name: &str) -> bool {
    name.contains(" (line ")
}

/// Makes rustdoc name each test before it runs it, and go on to the other crates. `words` are those of
/// `cargo test` in `line`. Also returns the user's own flag for the number of threads, which it replaces.
pub(super) fn serialised(line: &str, words: &[Word]) -> (String, Option<String>) {
    let words = &words[..words.iter().take_while(|it| !it.text.starts_with('#')).count()];
    let has = |flag| words.iter().any(|word| word.text == flag);
    let (mut line, mut threads) = (line.to_owned(), None);
    let end = words.last().map_or(0, |word| word.span.end);
    line.insert_str(end, &format!("{} {SERIAL}", if has("--") { "" } else { " --" }));
    for (place, word) in words.iter().enumerate().rev() {
        let count = match word.text.as_str() {
            "--test-threads" if place + 1 < words.len() => 2,
            text if text.starts_with("--test-threads=") || ["-q", "--quiet"].contains(&text) => 1,
            _ => continue,
        };
        let span = word.span.start..words[place + count - 1].span.end;
        if word.text.starts_with("--test-threads") {
            threads = Some(line[span.clone()].to_owned());
        }
        line.replace_range(span.clone(), &" ".repeat(span.len()));
    }
    (line, threads)
}

/// `None` if the output of the build does not have the expected form, or if a test has run without the
/// recorder, as it does before Cargo 1.89 or with a runner in the project's settings.
pub(super) fn read(log: &Output) -> Option<Doctests> {
    let reading = libtest::read(log, "", true);
    if !reading.is_complete() {
        return None;
    }
    let (mut records, mut failed_runs, mut failed_crates) = (SortedMap::new(), 0, 0);
    for line in log.lines() {
        failed_runs += usize::from(line.starts_with("test result: FAILED"));
        failed_crates += usize::from(line.contains("doctest failed, to rerun"));
        let Some((name, rest)) = libtest::start(&line) else { continue };
        if let Some((record, _)) = rest.strip_prefix('<').and_then(|it| it.split_once('>')) {
            // With `--nocapture`, rustdoc's message is in this line.
            records.insert(name.to_owned(), (record.to_owned(), rest.contains(SHOULD_PANIC)));
        } else if !is_name(name) || rest == "ok" && !line.contains(") - compile") {
            return None;
        }
    }
    let explain_status = failed_runs > 0 && failed_runs == failed_crates;
    let mut doctests = Doctests { explain_status, ..Doctests::default() };
    for test in reading.tests {
        let Some((record, has_message)) = records.remove(&test.name) else {
            if test.message.contains("Test executable ") {
                return None;
            }
            doctests.settled.push((test.name, test.outcome, test.message));
            continue;
        };
        // The recorder exits with 0.
        let should_panic = test.outcome == Outcome::Failed;
        if should_panic && !has_message && !test.message.contains(SHOULD_PANIC) {
            return None;
        }
        doctests.recorded.insert(record, Doctest { name: test.name, should_panic });
    }
    Some(doctests)
}

/// Returns the bytes of a recorded binary, after removing the random name of rustdoc's folder from it.
/// Otherwise the messages of a seed would differ between builds.
pub(super) fn normalise(binary: &Path, original: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = fs::read(binary)?;
    let folder = original.parent().and_then(Path::file_name).unwrap_or_default().as_encoded_bytes();
    if folder.starts_with(FOLDER_PREFIX) {
        let places: Vec<_> = memchr::memmem::find_iter(&bytes, folder).collect();
        for at in places {
            bytes[at + FOLDER_PREFIX.len()..at + folder.len()].fill(b'_');
        }
        fs::write(binary, &bytes)?;
    }
    Ok(bytes)
}

/// The name of each binary that rustdoc compiles.
pub(super) const BINARY: &str = "rust_out";
/// Only a binary with several tests reads this variable. With its own path, it gives each test a process.
pub(super) const OWN_PATH: &str = "RUSTDOC_DOCTEST_BIN_PATH";
pub(super) const SERIAL: &str = "--test-threads=1";
const SHOULD_PANIC: &str = "should_panic";
const FOLDER_PREFIX: &[u8] = b"rustdoctest";
