//! Turns a suite into its parts, outside virtual time.

mod compilation;

use std::path::{Path, PathBuf};

use anyhow::ensure;
use ovid_shell::{self as shell, Command, Word};

pub use self::compilation::BuildFailure;
use crate::part::{Part, Silence, Source};
use crate::runner::{self, Format, Runner};
use crate::{Suite, gradescope, junit, reporters};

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
            if let Some(part) = autograder(self, command, base) {
                parts.push(part);
            } else if let Some(path) = &self.results {
                parts.push(with_results(command, path, base));
            } else if self.verdicts.is_some() {
                parts.push(Part { formats: vec![Format::Verdicts], ..Part::new(command, Source::Runners) });
            } else if let Some(compiled) = compilation::parts(self, command, base, scratch)? {
                ensure!(
                    !compiled.is_empty() || !self.chosen.is_empty(),
                    "`{}` has no tests to run",
                    command.text
                );
                parts = compiled;
            } else {
                compilation::build_for_nextest(self, command, base)?;
                parts.push(whole(self, command, base, &self.chosen));
            }
        }
        let is_chosen = |name| !self.only_lists && (self.chosen.is_empty() || self.chosen.contains(name));
        let cases = self.cases.iter().filter(|(name, _)| is_chosen(name));
        parts.extend(cases.map(|(name, command)| case(self, name, command, base)));
        if self.lab_files.is_some() {
            for part in &mut parts {
                reporters::watch_imports(&mut part.command);
            }
        }
        self.parts = Some(parts);
        Ok(())
    }
}

/// The part for a command whose results are known to be in Gradescope's format.
fn autograder(suite: &Suite, command: &Command, base: &Path) -> Option<Part> {
    let commands = shell::commands(&command.text);
    let is_named = suite.is_autograder();
    let may_print = suite.is_graded && commands.iter().any(|words| runner::has_post_processor(words, base));
    let paths = match &suite.results {
        Some(path) if path.extension().is_some_and(|it| it == "json") => vec![path.clone()],
        None if (is_named || may_print)
            && suite.verdicts.is_none()
            && !suite.is_bare
            && !suite.is_implied =>
        {
            gradescope::PATHS.map(PathBuf::from).to_vec()
        }
        _ => return None,
    };
    let old_reports = paths.iter().filter(|path| base.join(path).is_file()).cloned().collect();
    Some(Part { old_reports, ..Part::new(command, Source::Gradescope { paths, may_print }) })
}

/// A part that runs a whole command on the test's host.
fn whole(suite: &Suite, original: &Command, base: &Path, chosen: &[String]) -> Part {
    let mut part = Part::new(original, Source::Runners);
    let mut runners = Vec::new();
    let lists = |runner| suite.only_lists && matches!(runner, Runner::Go | Runner::GoBinary { .. });
    for (place, (runner, words)) in runner::find(&original.text, base).into_iter().enumerate().rev() {
        // A `once` command is a suite only for the runners of `ends_with_runner`.
        let is_wanted = |it: &Runner| !suite.is_implied || it.format() != Format::Junit;
        let Some(runner) = runner.filter(is_wanted) else { continue };
        let last_flag = if runner == Runner::Nextest { "--" } else { "-args" };
        let own = words.iter().take_while(|it| it.text != last_flag && !it.text.starts_with('#'));
        let end = own.last().map_or(0, |word| word.span.end);
        let flags =
            if lists(runner) { runner::go_list_flag(&words) } else { runner.flags(&words, place, chosen) };
        part.command.text.insert_str(end, &flags);
        runners.push(runner);
    }
    if runners.is_empty() {
        part.source = Source::Script;
        runners = vec![Runner::Python, Runner::Node, Runner::Ruby, Runner::Go, Runner::Cargo];
        // In a system file, `results` names the reports of a script.
        runners.extend(suite.is_bare.then_some(Runner::Maven));
        if suite.is_bare && !suite.is_graded {
            part.silence = Silence::Status(original.text.clone());
        }
    }
    runners.sort();
    runners.dedup();
    for &runner in &runners {
        reporters::attach(&mut part.command, runner);
    }
    if runners.contains(&Runner::Cargo) && !suite.is_bare {
        runner::use_one_thread(&mut part.command);
    }
    if suite.only_lists {
        reporters::only_list(&mut part.command);
    }
    let is_script = matches!(part.source, Source::Script);
    let format =
        |&runner: &Runner| if lists(runner) && !is_script { Format::GoList } else { runner.format() };
    part.formats = runners.iter().map(format).collect();
    part.formats.dedup();
    // Elsewhere a silent command is judged by its status, which a file or a line that looks like a result
    // must not change.
    let is_suite_of_file = is_script && !suite.is_bare && !suite.is_implied;
    part.formats.extend(is_suite_of_file.then_some(Format::Gradescope));
    if is_script || runners == [Runner::Node] {
        part.formats.push(Format::Tap);
    }
    part.formats.extend(is_suite_of_file.then_some(Format::Verdicts));
    part
}

fn with_results(command: &Command, path: &Path, base: &Path) -> Part {
    let mut part = Part::new(command, Source::Junit(path.to_owned()));
    part.old_reports = junit::existing(base, path);
    let commands = shell::commands(&command.text);
    let mut programs = commands.iter().filter_map(|words| shell::program(words).first());
    if programs.any(|program| ["node", "nodejs", "npm", "yarn", "pnpm"].contains(&program.name())) {
        reporters::watch_node_files(&mut part.command);
        part.formats.push(Format::Events);
    }
    part
}

/// If the status of a case is that of a known runner, that runner must not exit early.
/// In a grade without `pass`, it must also report a test that has passed.
fn case(suite: &Suite, name: &str, command: &Command, base: &Path) -> Part {
    let source = || Source::Case(name.to_owned());
    let mut part = Part::new(command, source());
    let last = runner::last(&command.text, base);
    let is_script = |words: &[Word]| runner::is_python_test_script(words, base);
    if suite.is_graded
        && suite.pass.is_none()
        && (last.is_some() || matches!(&shell::commands(&command.text)[..], [words] if is_script(words)))
    {
        return Part { source: source(), ..whole(suite, command, base, &[]) };
    }
    let Some(runner) = last else { return part };
    match runner {
        // A reporter would change the output, which `pass` may need.
        Runner::Node => reporters::watch_node_files(&mut part.command),
        Runner::Python | Runner::Ruby | Runner::Cargo => reporters::attach(&mut part.command, runner),
        _ => return part,
    }
    part.formats.push(runner.format());
    part
}
