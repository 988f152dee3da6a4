//! The keys of `[test]` that describe a suite.

use std::path::{Component, Path, PathBuf};
use std::sync::OnceLock;

use regex_lite::{Regex, RegexBuilder};

use super::command::{Command, Scope};
use crate::document::{Item, Mistake, Table};
use crate::suite::Part;

#[derive(Debug, Default)]
pub(crate) struct Suite {
    pub(crate) command: Option<Command>,
    /// Where the command writes `JUnit` XML.
    pub(crate) results: Option<PathBuf>,
    /// The commands that are one test each, with their names.
    pub(crate) cases: Vec<(String, Command)>,
    /// What the output of a case must match.
    pub(crate) pass: Option<Regex>,
    /// Without phases, it runs once under the faults and must pass.
    pub(crate) phases: Vec<Phase>,
    /// Whether it is a `once` command, which need not report tests and never runs outside virtual time.
    pub(crate) is_implied: bool,
    /// The names after `--test`.
    pub(crate) chosen: Vec<String>,
    /// Set when it has been built.
    pub(crate) parts: OnceLock<Vec<Part>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Before,
    During,
    After,
}

impl Suite {
    pub(super) fn new(table: &Table<'_>, scope: &Scope) -> Result<Option<Self>, Mistake> {
        let command = |item: Item<'_>| match scope.line(item)? {
            command if command.text.is_empty() => {
                Err(item.mistake(format!("`{}` must be a command", item.key)))
            }
            command => Ok(command),
        };
        let case = |item: Item<'_>| Ok((item.key.to_owned(), command(item)?));
        let suite = Self {
            command: table.get("suite").map(command).transpose()?,
            results: table.get("results").map(results).transpose()?,
            cases: table.entries("cases")?.into_iter().map(case).collect::<Result<_, _>>()?,
            pass: table.get("pass").map(pattern).transpose()?,
            phases: table.get("phases").map(phases).transpose()?.unwrap_or_default(),
            ..Self::default()
        };
        let exists = suite.command.is_some() || !suite.cases.is_empty();
        for (key, has_effect, needed) in [
            ("results", suite.command.is_some(), "`suite`"),
            ("pass", !suite.cases.is_empty(), "[test.cases]"),
            ("phases", exists, "`suite` or [test.cases]"),
        ] {
            if let Some(item) = table.get(key).filter(|_| !has_effect) {
                return Err(item.mistake(format!("`{key}` has no effect without {needed}")));
            }
        }
        Ok(exists.then_some(suite))
    }

    pub(crate) fn includes(&self, test: &str) -> bool {
        self.chosen.is_empty() || self.chosen.iter().any(|name| name == test)
    }

    pub(crate) fn parts(&self) -> &[Part] {
        self.parts.get().expect("a suite is built before it runs")
    }
}

fn results(item: Item<'_>) -> Result<PathBuf, Mistake> {
    let path: PathBuf = Path::new(item.text()?).components().filter(|it| *it != Component::CurDir).collect();
    if path.as_os_str().is_empty() || !path.components().all(|it| matches!(it, Component::Normal(_))) {
        return Err(item.mistake("`results` must be a relative path inside the folder of this file"));
    }
    Ok(path)
}

fn pattern(item: Item<'_>) -> Result<Regex, Mistake> {
    let regex = RegexBuilder::new(item.text()?).multi_line(true).build();
    regex.map_err(|error| item.mistake(format!("`pass` must be a regular expression: {error}")))
}

fn phases(item: Item<'_>) -> Result<Vec<Phase>, Mistake> {
    match item.list().into_iter().map(Item::text).collect::<Result<Vec<_>, _>>()?[..] {
        ["before", "during", "after"] => Ok(vec![Phase::Before, Phase::During, Phase::After]),
        ["before", "after"] => Ok(vec![Phase::Before, Phase::After]),
        ["during", "after"] => Ok(vec![Phase::During, Phase::After]),
        ["after"] => Ok(vec![Phase::After]),
        _ => Err(item.mistake(
            r#"`phases` must be ["before", "during", "after"], of which the first two may be left out"#,
        )),
    }
}
