//! Runs the tests of a plain suite in another order, or only some of them.
//!
//! The command of a part has [`Slot`]s for the flags that differ between runs, so nothing is compiled again.
//! A reporter gets the same facts from [`settings`], and reorders the tests inside its runner. A runner that
//! shuffles by itself takes the number of the order as its seed, unless the user has given it one.
//!
//! No runner promises that some tests keep their order when the others are left out. The results of a run are
//! in the order in which its tests have ended, and only that counts.

use std::fs;

use ovid_agent::rng::Rng;
use ovid_shell::{self as shell, Word, quoted};

use crate::part::{Part, Silence};
use crate::runner::{self, Runner};
use crate::{Suite, preparation};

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
    text: String,
    slots: Vec<Slot>,
}

impl Suite {
    /// The same suite in the order that `shuffle` seeds. If there are `tests`, it runs as with `--test` for
    /// each. `None` if nothing changes.
    pub fn arranged(&self, shuffle: Option<u64>, tests: &[String]) -> Option<Self> {
        if !self.is_plain() || shuffle.is_none() && tests.is_empty() {
            return None;
        }
        let mut suite = self.clone();
        suite.shuffle = shuffle.map(|number| number % SEEDS);
        let mut parts = suite.parts.take().expect("a suite is built before it runs");
        if let Some(seed) = suite.shuffle {
            // A part's place depends only on its name, since `--test` prepares fewer of them.
            let add = |hash: u64, byte| Rng::new(hash ^ u64::from(byte)).number();
            parts.sort_by_cached_key(|part| part.prefix.bytes().fold(Rng::new(seed).number(), add));
        }
        if !tests.is_empty() {
            suite.chosen = tests.to_vec();
            parts.retain(|part| part.may_have_any(&suite));
        }
        for part in &mut parts {
            part.fill(&suite);
        }
        Some(Self { parts: Some(parts), ..suite })
    }

    /// Whether it is the user's own command, and not that of a file or a lab. Only then does its order vary.
    pub fn is_plain(&self) -> bool {
        self.is_bare && !self.is_graded
    }
}

impl Part {
    /// Returns the marker of the new slot, for the text of the command.
    pub(crate) fn slot(&mut self, slot: Slot) -> String {
        self.template.slots.push(slot);
        marker(self.template.slots.len() - 1)
    }

    /// The markers for a runner that a whole command starts with these `words`.
    pub(crate) fn slots_of(&mut self, runner: Runner, words: &[Word], suite: &Suite) -> String {
        let has = |flags: &[&str]| words.iter().any(|word| flags.iter().any(|it| word.text.starts_with(it)));
        let is_plain = suite.is_plain();
        let (tests, shuffle) = match runner {
            Runner::Go | Runner::GoBinary { .. } => {
                (Some(Slot::GoTests), go_shuffle(words.iter().map(|it| &*it.text)))
            }
            Runner::Ctest => (
                (is_plain && !has(&["-R", "--tests-regex", "-U", "--union"])).then_some(Slot::CtestTests),
                (!has(&[CTEST_SEED])).then(ctest_shuffle),
            ),
            _ => (None, None),
        };
        tests.into_iter().chain(shuffle.filter(|_| is_plain)).map(|slot| self.slot(slot)).collect()
    }

    /// Takes the text of the command, which is complete now, as the template.
    pub(crate) fn seal(&mut self, suite: &Suite) {
        self.template.text.clone_from(&self.command.text);
        self.fill(suite);
    }

    fn fill(&mut self, suite: &Suite) {
        let tests = self.own(suite);
        let mut text = self.template.text.clone();
        for (place, slot) in self.template.slots.iter().enumerate() {
            text = text.replace(&marker(place), &slot.flags(suite.shuffle, &tests));
        }
        self.command.text = text;
        if !tests.is_empty() {
            self.go_plan.clear();
        }
    }

    /// The chosen tests, as its runner names them.
    fn own(&self, suite: &Suite) -> Vec<String> {
        if self.is_case() || self.is_chosen_as_whole(suite) {
            return Vec::new();
        }
        let own = suite.chosen.iter().filter_map(|name| name.strip_prefix(&self.prefix));
        own.filter(|name| !self.is_compiled || !name.contains('.')).map(str::to_owned).collect()
    }

    fn is_chosen_as_whole(&self, suite: &Suite) -> bool {
        self.is_compiled && matches!(&self.silence, Silence::Status(name) if suite.chosen.contains(name))
    }

    /// Whether it must run for one of the chosen tests.
    pub(crate) fn may_have_any(&self, suite: &Suite) -> bool {
        match &self.silence {
            Silence::Test(name) => suite.includes(name),
            Silence::Settled(tests) => tests.iter().any(|(name, ..)| suite.includes(name)),
            _ if self.is_compiled => self.is_chosen_as_whole(suite) || !self.own(suite).is_empty(),
            // The binary of all documentation tests of a crate.
            _ if self.binary.is_some() => suite.chosen.iter().any(|name| preparation::is_doctest(name)),
            _ => true,
        }
    }
}

impl Slot {
    fn flags(&self, shuffle: Option<u64>, tests: &[String]) -> String {
        match self {
            Self::Shuffle(text) => shuffle.map(|it| text.replace(SEED, &it.to_string())).unwrap_or_default(),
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
    let head = [kind.to_owned(), suite.shuffle.map(|it| it.to_string()).unwrap_or_default()];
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
fn ctest_shuffle() -> Slot {
    let program = shell::in_path("ctest").and_then(|path| fs::read(path).ok()).unwrap_or_default();
    let seed = memchr::memmem::find(&program, CTEST_SEED.as_bytes()).map(|_| format!(" {CTEST_SEED} {SEED}"));
    Slot::Shuffle(format!(" --schedule-random{}", seed.unwrap_or_default()))
}

/// No command can contain NUL.
fn marker(place: usize) -> String {
    format!("\0{place}\0")
}

/// A whole command is one argument of a shell, which Linux limits to 128 KiB. With more names, all tests run.
const NAMES_BYTES_MAX: usize = 48 << 10;
const SEED: &str = "%seed";
/// Jest takes only seeds of 32 bits, with a sign.
const SEEDS: u64 = 1 << 31;
const CTEST_SEED: &str = "--schedule-random-seed";
const JUNIT_SETTINGS: [&str; 3] = [
    "testmethod.order.default=org.junit.jupiter.api.MethodOrderer$Random",
    "testclass.order.default=org.junit.jupiter.api.ClassOrderer$Random",
    "execution.order.random.seed=%seed",
];
