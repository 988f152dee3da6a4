//! The known test runners: how to find each in a command, and the flags that make it report each test.

use std::path::{Path, PathBuf};

use ovid_shell::{self as shell, Command, Word, quoted};

use crate::{FOLDER, go};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Runner {
    Python,
    Node,
    Ruby,
    Perl,
    Go,
    GoBinary { has_marks: bool },
    Cargo,
    Nextest,
    Ctest,
    Gotestsum,
    JunitConsole,
    Maven,
    Gradle,
}

/// How a runner's results arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Format {
    /// From one of our [`reporters`](crate::reporters).
    Events,
    Go,
    GoBinary,
    Libtest,
    /// The names that `go test -list`, its binary, or one of Cargo's prints.
    GoList,
    LibtestList,
    Junit,
    Automake,
    Gradescope,
    Tap,
    Verdicts,
}

/// Whether the exit status of a command line is that of Python's, Go's or Cargo's runner. `base` is its
/// working directory.
pub fn ends_with_runner(line: &str, base: &Path) -> bool {
    matches!(last(line, base), Some(Runner::Python | Runner::Go | Runner::GoBinary { .. } | Runner::Cargo))
}

/// Whether the exit status of a command line is that of a runner that is known by its name.
pub fn ends_with_known_runner(line: &str) -> bool {
    // No file is below this one, so none is opened, unless the line has an absolute path.
    last(line, Path::new("/dev/null")).is_some()
}

/// The runner whose exit status is that of a command line.
pub(crate) fn last(line: &str, base: &Path) -> Option<Runner> {
    let (runner, words) = find(line, base).pop()?;
    runner.filter(|_| !line.contains("||") && words[0].text != "!")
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

/// The runner of a command that builds a project, and runs its tests on the way.
pub(crate) fn of_build(words: &[Word]) -> Option<Runner> {
    let [program, arguments @ ..] = shell::program(words) else { return None };
    let mut tasks =
        arguments.iter().filter_map(|word| word.text.rsplit(':').next()).filter(|it| !it.starts_with('-'));
    let is_of_gradle = |task: &str| {
        ["build", "buildNeeded", "buildDependents"].contains(&task)
            || (task.ends_with("Test") || task.ends_with("Tests")) && !task.starts_with("assemble")
    };
    match program.name() {
        "gradle" | "gradlew" => tasks.any(is_of_gradle).then_some(Runner::Gradle),
        "mvn" | "mvnw" => {
            tasks.any(|it| ["package", "install", "deploy"].contains(&it)).then_some(Runner::Maven)
        }
        _ => None,
    }
}

/// Blanks out `--repeat until-pass` and `after-timeout`, so that the XML describes the try that has failed.
pub(crate) fn remove_ctest_retries(line: &mut String, words: &[Word]) {
    let is_retry = |mode: &str| mode.starts_with("until-pass:") || mode.starts_with("after-timeout:");
    for pair in words.windows(2) {
        let span = match pair[1].text.strip_prefix("--repeat=") {
            Some(mode) if is_retry(mode) => pair[1].span.clone(),
            None if pair[0].text == "--repeat" && is_retry(&pair[1].text) => {
                pair[0].span.start..pair[1].span.end
            }
            _ => continue,
        };
        line.replace_range(span.clone(), &" ".repeat(span.len()));
    }
}

/// Only then does Rust's runner name a test before it has ended, so that a crash can be attributed.
pub(crate) fn use_one_thread(command: &mut Command) {
    command.env.entry("RUST_TEST_THREADS".to_owned()).or_insert_with(|| "1".to_owned());
}

/// A flag with a space in front of it.
pub(crate) fn go_filter(chosen: &[String]) -> String {
    let functions = chosen.iter().filter_map(|name| name.rsplit('.').next()?.split('[').next());
    let names: Vec<_> = functions.map(regex_lite::escape).collect();
    format!(" -test.run {}", quoted(&format!("^({})$", names.join("|"))))
}

/// The flag that lists the tests which a command with these arguments would run, with a space in front.
pub(crate) fn go_list_flag(arguments: &[Word]) -> String {
    let mut pattern = ".";
    for (place, word) in arguments.iter().enumerate().filter(|(_, word)| word.text.starts_with('-')) {
        let flag = word.text.trim_start_matches('-').trim_start_matches("test.");
        let next = arguments.get(place + 1).filter(|_| flag == "run").map(|it| it.text.as_str());
        pattern = flag.strip_prefix("run=").or(next).unwrap_or(pattern);
    }
    // The rest of the pattern selects subtests.
    let pattern = pattern.split('/').next().filter(|it| !it.is_empty()).unwrap_or(".");
    format!(" -test.list {}", quoted(pattern))
}

/// Whether a command runs a file that starts a runner of Python itself.
pub(crate) fn is_python_test_script(words: &[Word], base: &Path) -> bool {
    python_script(words, base)
        .is_some_and(|text| text.contains("unittest.main(") || text.contains("pytest.main("))
}

/// Whether a command runs a file that changes the scores of `gradescope-utils` after all tests have run.
pub(crate) fn has_post_processor(words: &[Word], base: &Path) -> bool {
    python_script(words, base)
        .is_some_and(|text| text.contains("JSONTestRunner") && text.contains("post_processor"))
}

/// The text of the file that a command starts, itself or through Python.
fn python_script(words: &[Word], base: &Path) -> Option<String> {
    let [program, arguments @ ..] = shell::program(words) else { return None };
    let script = if program.name().starts_with("python") {
        arguments.iter().find(|word| !word.text.starts_with('-'))
    } else {
        Some(program)
    };
    std::fs::read_to_string(base.join(&script?.text)).ok()
}

impl Runner {
    pub(crate) fn format(self) -> Format {
        match self {
            Self::Python | Self::Node | Self::Ruby | Self::Perl => Format::Events,
            Self::Go => Format::Go,
            Self::GoBinary { .. } => Format::GoBinary,
            Self::Cargo => Format::Libtest,
            Self::Nextest
            | Self::Ctest
            | Self::Gotestsum
            | Self::JunitConsole
            | Self::Maven
            | Self::Gradle => Format::Junit,
        }
    }

    /// What to add to the runner's `words`, with a space in front. `place` numbers the commands of a line.
    pub(crate) fn flags(self, words: &[Word], place: usize) -> String {
        let has = |flag| words.iter().any(|word| word.text.starts_with(flag));
        match self {
            Self::Go if has("-count") => " -v".to_owned(),
            Self::Go => " -v -count=1".to_owned(),
            Self::GoBinary { has_marks } => format!(" {} -test.paniconexit0", go::verbose_flag(has_marks)),
            Self::Nextest => format!(" --tool-config-file ovid:/tmp/{FOLDER}/{NEXTEST_SETTINGS}"),
            Self::Ctest => format!(" --output-junit /tmp/{FOLDER}/ctest-{place}.xml"),
            Self::Gotestsum => format!(" --junitfile /tmp/{FOLDER}/gotestsum-{place}.xml"),
            Self::JunitConsole if !has("--reports-dir") => format!(" --reports-dir=/tmp/{FOLDER}/{place}"),
            // Otherwise Gradle skips the tests that have passed before, or takes their reports from a cache.
            Self::Gradle => " --rerun-tasks".to_owned(),
            _ => String::new(),
        }
    }

    /// Puts `flags` behind the runner's own among its `words` in a line, and removes those that hide a
    /// failure.
    pub(crate) fn add_flags(self, line: &mut String, words: &[Word], flags: &str) {
        let last_flag = if matches!(self, Self::Nextest | Self::Gotestsum) { "--" } else { "-args" };
        let own = words.iter().take_while(|it| it.text != last_flag && !it.text.starts_with('#'));
        if self == Self::Ctest {
            remove_ctest_retries(line, words);
        }
        line.insert_str(own.last().map_or(0, |word| word.span.end), flags);
    }
}

/// The name and the contents of the file that [`Runner::flags`] gives to nextest.
pub(crate) fn nextest_settings() -> (&'static str, String) {
    (NEXTEST_SETTINGS, format!("[profile.default.junit]\npath = \"/tmp/{FOLDER}/nextest.xml\"\n"))
}

/// A runner with a reporter also announces itself from behind any other command, such as `npm test`.
fn recognise(words: &[Word], folder: &Path) -> Option<Runner> {
    let names: Vec<_> = words.iter().map(Word::name).filter(|name| !name.starts_with('+')).collect();
    let has = |any: &[&str]| names.iter().any(|name| any.contains(&name.rsplit(':').next().unwrap_or(name)));
    Some(match names[..] {
        ["go", "test", ..] => Runner::Go,
        ["cargo", "test", ..] => Runner::Cargo,
        ["cargo" | "cargo-nextest", "nextest", "run" | "r", ..] => Runner::Nextest,
        ["pytest" | "pytest-3" | "py.test", ..] => Runner::Python,
        ["node" | "nodejs", ..] if has(&["--test"]) => Runner::Node,
        ["jest" | "vitest" | "mocha", ..] | ["npx", "jest" | "vitest" | "mocha", ..] => Runner::Node,
        ["rspec", ..] | ["bundle", "exec", "rspec", ..] => Runner::Ruby,
        ["prove", ..] => Runner::Perl,
        ["ctest", ..] => Runner::Ctest,
        ["gotestsum", ..] if names.get(1) != Some(&"tool") => Runner::Gotestsum,
        ["java", ..] if is_console_started(&names) => Runner::JunitConsole,
        ["mvn" | "mvnw", ..] if has(&["test", "integration-test", "verify"]) => Runner::Maven,
        ["gradle" | "gradlew", ..] if has(&["test", "check"]) => Runner::Gradle,
        _ if names.windows(2).any(|pair| matches!(pair, ["-m", "pytest" | "unittest"])) => Runner::Python,
        _ => return go_binary(&folder.join(&words.first()?.text)),
    })
}

/// Another program may only have the launcher's archive on its class path.
fn is_console_started(names: &[&str]) -> bool {
    names.iter().any(|name| name.ends_with(".ConsoleLauncher"))
        || names.windows(2).any(|pair| pair[0] == "-jar" && pair[1].starts_with("junit-platform-console"))
}

fn go_binary(path: &Path) -> Option<Runner> {
    if !shell::is_executable(path) {
        return None;
    }
    let bytes = std::fs::read(path).ok()?;
    // Go's table of function names survives stripping, and lists many functions of this package. A
    // program that only mentions the package, as ovid does here, is no test.
    let places = memchr::memmem::find_iter(&bytes, b"testing/internal/testdeps.");
    let is_test = bytes.starts_with(b"\x7fELF") && places.count() >= 5;
    is_test.then(|| Runner::GoBinary { has_marks: go::has_marks(&bytes) })
}

const NEXTEST_SETTINGS: &str = "nextest.toml";
