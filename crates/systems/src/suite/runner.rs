//! Finds the test runners in a command, and gives them the flags that make them report each test.

use std::path::{Path, PathBuf};

use ovid_maelstrom::session::replay::quoted;

use super::{Part, Source, python};
use crate::file::Command;
use crate::shell::{self, Word};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Runner {
    Python,
    Go,
    GoBinary,
    Cargo,
}

/// Whether the exit status of a command line is that of a known runner. `base` is its working directory.
pub(crate) fn ends_with_runner(line: &str, base: &Path) -> bool {
    let last = find(line, base).pop();
    !line.contains("||") && last.is_some_and(|(runner, words)| runner.is_some() && words[0].text != "!")
}

/// Each command of a line, with the runner that it starts.
pub(super) fn find(line: &str, base: &Path) -> Vec<(Option<Runner>, Vec<Word>)> {
    let mut folder = PathBuf::from(base);
    let mut found = Vec::new();
    for words in shell::commands(line) {
        if let [first, target] = &words[..]
            && first.text == "cd"
        {
            folder.push(&target.text);
        }
        found.push((recognise(shell::program(&words), &folder), words));
    }
    found
}

/// A part that runs a whole command on the test's host.
pub(super) fn part(original: &Command, chosen: &[String], base: &Path) -> Part {
    let mut command = original.clone();
    let mut runners = Vec::new();
    for (runner, words) in find(&original.text, base).into_iter().rev() {
        let Some(runner) = runner else { continue };
        let own = words.iter().take_while(|it| it.text != "-args" && !it.text.starts_with('#'));
        let end = own.last().map_or(0, |word| word.span.end);
        let has = |flag| words.iter().any(|word| word.text.starts_with(flag));
        let flags = match runner {
            Runner::Go if has("-count") => format!(" -v{}", go_filter(chosen)),
            Runner::Go => format!(" -v -count=1{}", go_filter(chosen)),
            Runner::GoBinary => format!(" -test.v -test.paniconexit0{}", go_filter(chosen)),
            Runner::Python | Runner::Cargo => String::new(),
        };
        command.text.insert_str(end, &flags);
        runners.push(runner);
    }
    runners.sort();
    runners.dedup();
    if runners.is_empty() {
        // A script may start any of them.
        runners = vec![Runner::Python, Runner::Go, Runner::Cargo];
    }
    if runners.contains(&Runner::Python) {
        python::attach(&mut command);
    }
    if runners.contains(&Runner::Cargo) {
        use_one_thread(&mut command);
    }
    Part { command, ..Part::new(original, Source::Runners(runners)) }
}

/// Only then does Rust's runner name a test before it has ended, so that a crash can be attributed.
pub(super) fn use_one_thread(command: &mut Command) {
    command.env.entry("RUST_TEST_THREADS".to_owned()).or_insert_with(|| "1".to_owned());
}

/// A flag with a space in front of it, or nothing if all tests run.
pub(super) fn go_filter(chosen: &[String]) -> String {
    if chosen.is_empty() {
        return String::new();
    }
    let names: Vec<_> =
        chosen.iter().filter_map(|name| name.rsplit('.').next()).map(regex_lite::escape).collect();
    format!(" -test.run {}", quoted(&format!("^({})$", names.join("|"))))
}

fn recognise(words: &[Word], folder: &Path) -> Option<Runner> {
    let names: Vec<_> = words.iter().map(Word::name).filter(|name| !name.starts_with('+')).collect();
    match names[..] {
        ["go", "test", ..] => Some(Runner::Go),
        ["cargo", "test", ..] => Some(Runner::Cargo),
        ["pytest" | "pytest-3" | "py.test", ..] => Some(Runner::Python),
        _ if names.windows(2).any(|pair| matches!(pair, ["-m", "pytest" | "unittest"])) => {
            Some(Runner::Python)
        }
        _ => is_go_binary(&folder.join(&words.first()?.text)).then_some(Runner::GoBinary),
    }
}

fn is_go_binary(path: &Path) -> bool {
    if !shell::is_executable(path) {
        return false;
    }
    let bytes = std::fs::read(path).unwrap_or_default();
    // Go's table of function names survives stripping, and lists many functions of this package. A
    // program that only mentions the package, as ovid does here, is no test.
    let places = memchr::memmem::find_iter(&bytes, b"testing/internal/testdeps.");
    bytes.starts_with(b"\x7fELF") && places.count() >= 5
}
