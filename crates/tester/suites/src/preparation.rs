//! Turns a suite into its parts, outside virtual time.

mod build_tools;
mod compilation;
mod doctests;

use std::path::{Path, PathBuf};

use anyhow::ensure;
use ovid_shell::{self as shell, Command};

use self::build_tools::BuildTools;
pub use self::compilation::BuildFailure;
pub(crate) use self::doctests::is_name as is_doctest;
use crate::part::{Part, Silence, Source};
use crate::runner::{self, Format, Runner};
use crate::{Suite, gradescope, junit, reporters, slots};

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
                parts.push(with_results(self, command, path, base));
            } else if self.verdicts.is_some() {
                let mut part =
                    Part { formats: vec![Format::Verdicts], ..Part::new(command, Source::Runners) };
                BuildTools::of(base).forget_results(&mut part.command);
                parts.push(part);
            } else if let Some(compiled) = compilation::parts(self, command, base, scratch)? {
                ensure!(
                    !compiled.is_empty() || !self.chosen.is_empty(),
                    "`{}` has no tests to run",
                    command.text
                );
                parts = compiled;
            } else {
                compilation::build_for_nextest(self, command, base)?;
                parts.push(whole(self, command, base));
            }
        }
        let is_chosen = |name| !self.only_lists && (self.chosen.is_empty() || self.chosen.contains(name));
        let cases = self.cases.iter().filter(|(name, _)| is_chosen(name));
        parts.extend(cases.map(|(name, command)| case(self, name, command, base)));
        for part in &mut parts {
            if self.lab_files.is_some() {
                reporters::watch_imports(&mut part.command);
            }
            part.seal(self);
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
fn whole(suite: &Suite, original: &Command, base: &Path) -> Part {
    let mut part = Part::new(original, Source::Runners);
    let mut runners = Vec::new();
    let mut commands = runner::find(&original.text, base);
    // Before other commands, such a build usually only prepares them.
    if let Some((runner @ None, words)) = commands.last_mut() {
        *runner = runner::of_build(words);
    }
    let tools = if suite.is_implied { BuildTools::default() } else { BuildTools::of(base) };
    let junit_shuffle =
        |runner| slots::junit_shuffle(runner).filter(|_| suite.is_plain() && !tools.orders_junit);
    let has_script = commands.iter().any(|(runner, words)| runner.is_none() && words[0].text != "cd");
    for (place, (runner, words)) in commands.into_iter().enumerate().rev() {
        // A `once` command is a suite only for the runners of `ends_with_runner`.
        let is_wanted = |it: &Runner| !suite.is_implied || it.format() != Format::Junit;
        let Some(runner) = runner.filter(is_wanted) else { continue };
        let mut flags = if lists(suite, runner) {
            runner::go_list_flag(&words)
        } else {
            runner.flags(&words, place) + &part.slots_of(runner, &words, suite)
        };
        flags.extend(junit_shuffle(runner).filter(|_| runner != Runner::Gradle).map(|it| part.slot(it)));
        runner.add_flags(&mut part.command.text, &words, &flags);
        runners.push(runner);
    }
    if let Some(slot) = junit_shuffle(Runner::Gradle).filter(|_| runners.contains(&Runner::Gradle)) {
        let marker = part.slot(slot);
        part.command.text.insert_str(0, &format!("{marker} "));
    }
    if has_script || runners.contains(&Runner::Maven) {
        tools.forget_results(&mut part.command);
    }
    // In a lab, Go's results must not replace the script's own verdicts.
    if runners.contains(&Runner::Gotestsum) || has_script && !suite.is_graded {
        part.wraps_go = tools.wrap_go(&mut part.command);
    }
    if has_script && tools.has_gradle && suite.is_bare && !runners.is_empty() {
        runners.push(Runner::Gradle);
    }
    if runners.is_empty() {
        part.source = Source::Script;
        runners = vec![Runner::Python, Runner::Node, Runner::Ruby, Runner::Go, Runner::Cargo];
        runners.extend(tools.has_perl.then_some(Runner::Perl));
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
    part.formats = formats(suite, &runners, matches!(part.source, Source::Script));
    part
}

fn lists(suite: &Suite, runner: Runner) -> bool {
    suite.only_lists && matches!(runner, Runner::Go | Runner::GoBinary { .. })
}

/// The formats of a whole command, whose `runners` are only possible ones if it `is_script`.
fn formats(suite: &Suite, runners: &[Runner], is_script: bool) -> Vec<Format> {
    let format =
        |&runner: &Runner| if lists(suite, runner) && !is_script { Format::GoList } else { runner.format() };
    let mut formats: Vec<_> = runners.iter().map(format).collect();
    formats.dedup();
    // Elsewhere a silent command is judged by its status, which a file or a line that looks like a result
    // must not change.
    let is_suite_of_file = is_script && !suite.is_bare && !suite.is_implied;
    formats.extend(is_suite_of_file.then_some(Format::Gradescope));
    formats.extend((is_script && suite.is_plain()).then_some(Format::Automake));
    if is_script || runners == [Runner::Node] {
        formats.push(Format::Tap);
    }
    formats.extend(is_suite_of_file.then_some(Format::Verdicts));
    formats
}

fn with_results(suite: &Suite, command: &Command, path: &Path, base: &Path) -> Part {
    let mut part = Part::new(command, Source::Junit(path.to_owned()));
    part.old_reports = junit::existing(base, path);
    let runners = runner::find(&command.text, base);
    for (_, words) in runners.iter().filter(|it| it.0 == Some(Runner::Ctest)) {
        runner::remove_ctest_retries(&mut part.command.text, words);
    }
    // These reporters leave the runner's own alone. A grade has no points for the names that they use.
    let may_start = |runner| {
        let mut programs = runners.iter().filter(|(_, words)| words[0].text != "cd");
        !suite.is_graded && programs.any(|(found, _)| found.is_none_or(|it| it == runner))
    };
    for runner in [Runner::Python, Runner::Ruby] {
        if may_start(runner) {
            reporters::attach(&mut part.command, runner);
            part.formats = vec![Format::Events];
        }
    }
    BuildTools::of(base).forget_results(&mut part.command);
    let commands = shell::commands(&command.text);
    let mut programs = commands.iter().filter_map(|words| shell::program(words).first());
    let names_node = programs.any(|it| ["node", "nodejs", "npm", "yarn", "pnpm"].contains(&it.name()));
    if names_node || may_start(Runner::Node) {
        reporters::watch_node_files(&mut part.command);
        part.formats = vec![Format::Events];
    }
    if may_start(Runner::Node) {
        reporters::watch_node_tries(&mut part.command);
    }
    part
}

/// If the status of a case is that of a known runner, that runner must neither exit early nor report a
/// failure. In a grade without `pass`, it must also report a test that has passed.
fn case(suite: &Suite, name: &str, command: &Command, base: &Path) -> Part {
    let source = || Source::Case(name.to_owned());
    let mut part = Part::new(command, source());
    let last = runner::last(&command.text, base);
    let is_script =
        matches!(&shell::commands(&command.text)[..], [words] if runner::is_python_test_script(words, base));
    // Cargo's output shows an early exit as it is, and its tests may need their threads.
    if suite.pass.is_none()
        && (suite.is_graded || last != Some(Runner::Cargo))
        && (last.is_some() || is_script)
    {
        // An early exit of the launcher leaves no trace but the lack of its report.
        let needs_report = suite.is_graded || last == Some(Runner::JunitConsole);
        return Part { source: source(), needs_report, ..whole(suite, command, base) };
    }
    for (runner, words) in runner::find(&command.text, base).into_iter().rev() {
        match runner {
            Some(it @ Runner::Go) if !words.iter().any(|word| word.text.starts_with("-count")) => {
                it.add_flags(&mut part.command.text, &words, " -count=1");
            }
            Some(it @ Runner::Ctest) => it.add_flags(&mut part.command.text, &words, ""),
            _ => {}
        }
    }
    BuildTools::of(base).forget_results(&mut part.command);
    // An upload can print what `pass` asks for, and end the runner.
    let Some(runner) = last.or((is_script && suite.is_graded).then_some(Runner::Python)) else { return part };
    match runner {
        // A reporter would change the output, which `pass` may need.
        Runner::Node => reporters::watch_node_files(&mut part.command),
        Runner::Python | Runner::Ruby | Runner::Perl | Runner::Cargo => {
            reporters::attach(&mut part.command, runner);
        }
        _ => return part,
    }
    part.formats.push(runner.format());
    part
}
