//! Finds the test runners in a command, and gives them the flags that make them report each test.

use std::path::{Path, PathBuf};

use ovid_shell::{self as shell, Command, Word, quoted};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Runner {
    Python,
    Go,
    GoBinary,
    Cargo,
}

/// Whether the exit status of a command line is that of a known runner. `base` is its working directory.
pub fn ends_with_runner(line: &str, base: &Path) -> bool {
    let last = find(line, base).pop();
    !line.contains("||") && last.is_some_and(|(runner, words)| runner.is_some() && words[0].text != "!")
}

/// Each command of a line, with the runner that it starts.
pub(crate) fn find(line: &str, base: &Path) -> Vec<(Option<Runner>, Vec<Word>)> {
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

/// Only then does Rust's runner name a test before it has ended, so that a crash can be attributed.
pub(crate) fn use_one_thread(command: &mut Command) {
    command.env.entry("RUST_TEST_THREADS".to_owned()).or_insert_with(|| "1".to_owned());
}

/// A flag with a space in front of it, or nothing if all tests run.
pub(crate) fn go_filter(chosen: &[String]) -> String {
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
