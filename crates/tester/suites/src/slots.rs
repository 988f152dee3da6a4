//! The flags and settings with which each runner takes an [order](crate::order) or a choice of tests.

use std::fs;

use ovid_shell::{self as shell, quoted};

use crate::Suite;
use crate::runner::{self, Runner};

/// A place in a command for flags, which begin with a space.
#[derive(Clone, Debug)]
pub(crate) enum Slot {
    /// The flags that select the chosen tests.
    GoTests,
    LibtestTests {
        is_exact: bool,
    },
    CtestTests,
    /// A text that only a shuffled run has. [`SEED`] stands for the number of its order.
    Shuffle(String),
}

/// The command of a part, with a marker for each of its slots.
#[derive(Clone, Debug, Default)]
pub(crate) struct Template {
    pub(crate) text: String,
    pub(crate) slots: Vec<Slot>,
}

impl Slot {
    pub(crate) fn flags(&self, shuffle: Option<u64>, tests: &[String]) -> String {
        match self {
            Self::Shuffle(text) => shuffle.map_or_default(|it| text.replace(SEED, &it.to_string())),
            _ if tests.is_empty() || tests.iter().map(String::len).sum::<usize>() > NAMES_BYTES_MAX => {
                String::new()
            }
            Self::GoTests => runner::go_filter(tests),
            Self::LibtestTests { is_exact } => {
                let words = (!is_exact).then(|| "--exact".to_owned()).into_iter();
                words.chain(tests.iter().map(|name| quoted(name))).flat_map(|it| [" ".into(), it]).collect()
            }
            Self::CtestTests => {
                let names: Vec<_> = tests.iter().map(|name| regex_lite::escape(name)).collect();
                format!(" -R {}", quoted(&format!("^({})$", names.join("|"))))
            }
        }
    }
}

/// What the reporters read: the kind of suite, the number of the order, and the chosen tests. NUL separates
/// them, since Ruby's reporter has no parser for JSON.
pub(crate) fn settings(suite: &Suite, chosen: &[String]) -> String {
    let kind = match (suite.is_graded, suite.is_bare) {
        (true, _) => "graded",
        (false, true) => "plain",
        (false, false) => "file",
    };
    let head = [kind.to_owned(), suite.shuffle.map_or_default(|it| it.to_string())];
    [&head, chosen].concat().join("\0")
}

/// The flags for the wrapper of `go`, which come after those of the script.
pub(crate) fn go_flags_of_script(suite: &Suite) -> String {
    let slots = [Slot::GoTests].into_iter().chain(go_shuffle([])).filter(|_| suite.is_plain());
    slots.map(|slot| slot.flags(suite.shuffle, &suite.chosen)).collect()
}

/// `None` if the `arguments` fix the order.
pub(crate) fn go_shuffle<'a>(arguments: impl IntoIterator<Item = &'a str>) -> Option<Slot> {
    let mut values = arguments.into_iter().filter_map(|it| Some(it.split_once("shuffle=")?.1));
    values.all(|it| it.starts_with("on")).then(|| Slot::Shuffle(format!(" -test.shuffle={SEED}")))
}

/// The slots in front of a binary with Rust's runner, and behind its `arguments`. It shuffles only if it
/// takes itself for a nightly build. The variable's value names a crate, so a compiler that a test starts
/// stays stable.
pub(crate) fn libtest_shuffle(binary: &[u8], arguments: &[String]) -> Option<[Slot; 2]> {
    let has = |flag: &str| arguments.iter().any(|it| it.starts_with(flag));
    memchr::memmem::find(binary, b"shuffle-seed").filter(|_| !has("--shuffle-seed"))?;
    let unstable = if has("-Z") { "" } else { " -Z unstable-options" };
    let variable = "RUSTC_BOOTSTRAP=\"${RUSTC_BOOTSTRAP-libtest}\" ".to_owned();
    Some([variable, format!("{unstable} --shuffle-seed {SEED}")].map(Slot::Shuffle))
}

/// The slot at the end of the arguments of `JUnit`'s launcher or of Maven, or in front of a line with Gradle.
/// An annotation such as `@TestMethodOrder` overrides these defaults.
pub(crate) fn junit_shuffle(runner: Runner) -> Option<Slot> {
    let flags = |start| JUNIT_SETTINGS.map(|it| format!(" {start}junit.jupiter.{it}"));
    let words = |start| flags(start).map(|it| it.replace('$', "\\$")).concat();
    Some(Slot::Shuffle(match runner {
        Runner::JunitConsole => words("--config="),
        // Surefire orders the classes itself, also for JUnit 4.
        Runner::Maven => {
            format!("{} -Dsurefire.runOrder=random -Dsurefire.runOrder.random.seed={SEED}", words("-D"))
        }
        // Gradle passes no property on to its tests.
        Runner::Gradle => format!("export JAVA_TOOL_OPTIONS=\"${{JAVA_TOOL_OPTIONS-}}{}\"; ", words("-D")),
        _ => return None,
    }))
}

/// Before version 4.1, the time of day seeds the order.
pub(crate) fn ctest_shuffle() -> Slot {
    let program = shell::in_path("ctest").and_then(|path| fs::read(path).ok()).unwrap_or_default();
    let seed = memchr::memmem::find(&program, CTEST_SEED.as_bytes()).map(|_| format!(" {CTEST_SEED} {SEED}"));
    Slot::Shuffle(format!(" --schedule-random{}", seed.unwrap_or_default()))
}

/// No command can contain NUL.
pub(crate) fn marker(place: usize) -> String {
    format!("\0{place}\0")
}

/// A whole command is one argument of a shell, which Linux limits to 128 KiB. With more names, all tests run.
const NAMES_BYTES_MAX: usize = 48 << 10;
const SEED: &str = "%seed";
pub(crate) const CTEST_SEED: &str = "--schedule-random-seed";
const JUNIT_SETTINGS: [&str; 3] = [
    "testmethod.order.default=org.junit.jupiter.api.MethodOrderer$Random",
    "testclass.order.default=org.junit.jupiter.api.ClassOrderer$Random",
    "execution.order.random.seed=%seed",
];
