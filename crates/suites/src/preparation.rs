//! Turns a suite into its parts, outside virtual time.

mod compilation;

use std::path::Path;

use anyhow::ensure;
use ovid_shell::Command;

pub use self::compilation::BuildFailure;
use crate::part::{Part, Source};
use crate::runner::{self, Runner};
use crate::{Suite, junit, python};

/// Runs the file's own script `build`, if it has one.
pub fn build(script: Option<&Command>, base: &Path) -> anyhow::Result<()> {
    if let Some(build) = script {
        compilation::run(build, &build.text, base)?;
    }
    Ok(())
}

impl Suite {
    /// Compiles what it needs, and makes its parts. `base` is the folder of the file.
    pub fn prepare(&mut self, base: &Path, scratch: &Path) -> anyhow::Result<()> {
        assert!(self.parts.is_none(), "a suite is prepared once");
        let mut parts = Vec::new();
        if let Some(command) = &self.command {
            if let Some(path) = &self.results {
                let old_reports = junit::existing(base, path);
                parts.push(Part { old_reports, ..Part::new(command, Source::Junit(path.clone())) });
            } else if let Some(compiled) = compilation::parts(self, command, base, scratch)? {
                ensure!(
                    !compiled.is_empty() || !self.chosen.is_empty(),
                    "`{}` has no tests to run",
                    command.text
                );
                parts = compiled;
            } else {
                parts.push(whole(command, &self.chosen, base));
            }
        }
        let cases = self.cases.iter().filter(|(name, _)| self.includes(name));
        parts.extend(cases.map(|(name, command)| Part::new(command, Source::Case(name.clone()))));
        self.parts = Some(parts);
        Ok(())
    }
}

/// A part that runs a whole command on the test's host.
fn whole(original: &Command, chosen: &[String], base: &Path) -> Part {
    let mut command = original.clone();
    let mut runners = Vec::new();
    for (runner, words) in runner::find(&original.text, base).into_iter().rev() {
        let Some(runner) = runner else { continue };
        let own = words.iter().take_while(|it| it.text != "-args" && !it.text.starts_with('#'));
        let end = own.last().map_or(0, |word| word.span.end);
        let has = |flag| words.iter().any(|word| word.text.starts_with(flag));
        let flags = match runner {
            Runner::Go if has("-count") => format!(" -v{}", runner::go_filter(chosen)),
            Runner::Go => format!(" -v -count=1{}", runner::go_filter(chosen)),
            Runner::GoBinary => format!(" -test.v -test.paniconexit0{}", runner::go_filter(chosen)),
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
        runner::use_one_thread(&mut command);
    }
    Part { command, ..Part::new(original, Source::Runners(runners)) }
}
