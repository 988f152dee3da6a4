//! Runs the tests of a plain suite in another order, or only some of them.
//!
//! The command of a part has [`Slot`]s for the flags that differ between runs, so nothing is compiled again.
//! A reporter gets the same facts from [`settings`](crate::slots::settings), and reorders the tests inside
//! its runner. A runner that shuffles by itself takes the number of the order as its seed, unless the user
//! has given it one.
//!
//! No runner promises that some tests keep their order when the others are left out. The results of a run are
//! in the order in which its tests have ended, and only that counts.

use ovid_agent::rng::Rng;
use ovid_shell::Word;

use crate::part::{Part, Silence};
use crate::runner::Runner;
use crate::slots::{CTEST_SEED, Slot, ctest_shuffle, go_shuffle, marker};
use crate::{Suite, preparation};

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

/// Jest takes only seeds of 32 bits, with a sign.
const SEEDS: u64 = 1 << 31;
