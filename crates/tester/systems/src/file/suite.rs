//! The keys of `[test]` that describe a suite.

use std::path::{Component, Path, PathBuf};

use ovid_suites::{Phase, Suite};
use regex_lite::{Regex, RegexBuilder};

use super::command::Scope;
use crate::file::document::{Item, Mistake, Table};

pub(super) fn read(table: &Table<'_>, scope: &Scope) -> Result<Option<Suite>, Mistake> {
    let command = |item: Item<'_>| match scope.line(item)? {
        command if command.text.is_empty() => Err(item.mistake(format!("`{}` must be a command", item.key))),
        command => Ok(command),
    };
    let case = |item: Item<'_>| Ok((item.key.to_owned(), command(item)?));
    let suite = Suite {
        command: table.get("suite").map(command).transpose()?,
        results: table.get("results").map(results).transpose()?,
        cases: table.entries("cases")?.into_iter().map(case).collect::<Result<_, _>>()?,
        pass: table.get("pass").map(pattern).transpose()?,
        verdicts: table.get("verdicts").map(verdicts).transpose()?,
        phases: table.get("phases").map(phases).transpose()?.unwrap_or_default(),
        ..Suite::default()
    };
    let exists = suite.command.is_some() || !suite.cases.is_empty();
    for (key, has_effect, needed) in [
        ("results", suite.command.is_some(), "`suite`"),
        ("verdicts", suite.command.is_some() && suite.results.is_none(), "`suite`, or beside `results`"),
        ("pass", !suite.cases.is_empty(), "[test.cases]"),
        ("phases", exists, "`suite` or [test.cases]"),
    ] {
        if let Some(item) = table.get(key).filter(|_| !has_effect) {
            return Err(item.mistake(format!("`{key}` has no effect without {needed}")));
        }
    }
    Ok(exists.then_some(suite))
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
    regex.map_err(|error| item.mistake(format!("`{}` must be a regular expression: {error}", item.key)))
}

fn verdicts(item: Item<'_>) -> Result<Regex, Mistake> {
    let regex = pattern(item)?;
    let groups: Vec<_> = regex.capture_names().flatten().collect();
    if !groups.contains(&"name") || !groups.contains(&"passed") && !groups.contains(&"score") {
        return Err(item.mistake(
            "`verdicts` needs the groups `name` and `passed`, as in '^(?<name>.+): (?:(?<passed>ok)|wrong)$', \
             or `name`, `score` and perhaps `max`, as in '^(?<name>.+): (?<score>\\d+)/(?<max>\\d+)$'",
        ));
    }
    // A misspelt maximum would pass every test.
    let unknown = groups.iter().find(|group| !["name", "passed", "score", "max"].contains(group));
    if let Some(group) = unknown.filter(|_| groups.contains(&"score")) {
        return Err(item.mistake(format!("`verdicts` has the unknown group `{group}`; the maximum is `max`")));
    }
    Ok(regex)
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
