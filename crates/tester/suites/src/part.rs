//! One command of a suite: the files that it needs, and what it has reported when it has ended.

use std::path::{Path, PathBuf};
use std::{fs, io};

use ovid_shell::{Command, Ending};

use crate::go_crash;
use crate::output::Output;
use crate::reading::{Distinct, Failure, OVERALL, Outcome, Reading, TestResult, failed_tests};
use crate::runner::{self, Format};
use crate::slots::{self, Template};
use crate::{
    FOLDER, Suite, automake, ctest, go, go_plan, gradescope, java, junit, libtest, nextest, reporters, tap,
    verdicts,
};

/// One command of a suite.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub struct Part {
    pub(crate) command: Command,
    pub(crate) template: Template,
    /// Whether it is the binary of a Go package or a Cargo target.
    pub(crate) is_compiled: bool,
    /// What messages call it.
    pub(crate) title: String,
    pub(crate) source: Source,
    /// The formats in which its runners may report. A case and a part with `results` use them only to notice
    /// an early exit, or in a grade, that no test has passed.
    pub(crate) formats: Vec<Format>,
    pub(crate) silence: Silence,
    /// Goes in front of the names of its tests.
    pub(crate) prefix: String,
    /// The test binary that it needs in [`FOLDER`].
    pub(crate) binary: Option<PathBuf>,
    /// The tests of that binary, if it is Go's and they are known.
    pub(crate) go_plan: Vec<String>,
    /// Whether a name that it reports twice belongs to two tests. A Go package and its external tests may
    /// each have a function of one name.
    pub(crate) has_namesakes: bool,
    /// Whether it needs the wrapper of `go` there.
    pub(crate) wraps_go: bool,
    /// Whether a case fails unless its runner reports a test that has passed.
    pub(crate) needs_report: bool,
    /// The reports that earlier runs have left in the user's folder.
    pub(crate) old_reports: Vec<PathBuf>,
}

/// Where the results of a part come from.
#[derive(Clone, Debug)]
pub(crate) enum Source {
    Runners,
    /// A command that may start any runner.
    Script,
    /// A file or folder in the test's folder.
    Junit(PathBuf),
    /// An autograder, whose exit status does not count. Its results are in the first of these files that it
    /// writes, or else, if it `may_print` them, on its standard output.
    Gradescope {
        paths: Vec<PathBuf>,
        may_print: bool,
    },
    /// The part is one test with this name.
    Case(String),
}

/// What it means if no runner of a part shows.
#[derive(Clone, Debug)]
pub(crate) enum Silence {
    Doubt,
    /// The part is one test with this name, and is judged by its exit status.
    Status(String),
    /// The same for a program that is a test by design, which needs no note.
    Test(String),
    /// The build has already found the outcome and the message of these tests.
    Settled(Vec<(String, Outcome, String)>),
    /// With status 0, a Go package's `TestMain` has chosen to run no tests.
    Skip,
}

/// What a part has left on its host. Only what its runners write is asked for.
pub trait Outputs {
    fn standard_output(&self) -> Output;
    fn standard_error(&self) -> Output;
    /// A file in [`FOLDER`](crate::FOLDER), or nothing if it is missing.
    fn suite_file(&self, name: &'static str) -> io::Result<String>;
    /// The reports that the part has written to `results`; see [`is_report`].
    fn reports(&self, results: &Path) -> io::Result<Vec<String>>;
    /// The files for which [`is_runner_report`] holds, and which the part has written in its own folder or in
    /// [`FOLDER`].
    fn runner_reports(&self) -> io::Result<Vec<String>>;
}

/// What a host must do before a part starts.
pub struct Installation {
    binary: Option<PathBuf>,
    go_wrapper: Option<String>,
    /// Set if it has reporters.
    settings: Option<String>,
    lab_files: Option<String>,
    formats: Vec<Format>,
    /// Where earlier parts may have written reports, in the test's folder. These must be removed.
    pub results: Vec<PathBuf>,
    /// So must these files of the user's. Otherwise a command could touch an old report, or append to it.
    pub old_reports: Vec<PathBuf>,
}

impl Installation {
    /// Whether the reports of earlier parts must be removed; see [`is_runner_report`].
    pub fn has_runner_reports(&self) -> bool {
        self.formats.contains(&Format::Junit)
    }

    /// The name, the contents and the mode of each file for [`FOLDER`](crate::FOLDER).
    pub fn files(&self) -> io::Result<Vec<(PathBuf, Vec<u8>, u32)>> {
        let mut files = Vec::new();
        if let Some(binary) = &self.binary {
            files.push((binary.file_name().unwrap_or_default().into(), fs::read(binary)?, 0o755));
        }
        if let Some(wrapper) = &self.go_wrapper {
            files.push(("go".into(), wrapper.clone().into(), 0o755));
        }
        if let Some(settings) = &self.settings {
            let own = [(reporters::SETTINGS, &**settings), (reporters::EVENTS, "")];
            let all = reporters::FILES.into_iter().chain(own);
            files.extend(all.map(|(name, text)| (name.into(), text.into(), 0o666)));
        }
        if let Some(names) = &self.lab_files {
            files.push((reporters::LAB_FILES.into(), names.clone().into(), 0o644));
        }
        if self.formats.contains(&Format::Libtest) || self.formats.contains(&Format::LibtestList) {
            files.push((libtest::LIST.into(), Vec::new(), 0o666));
        }
        if self.has_runner_reports() {
            let (name, text) = runner::nextest_settings();
            files.push((name.into(), text.into(), 0o644));
        }
        Ok(files)
    }
}

impl Part {
    pub(crate) fn new(command: &Command, source: Source) -> Self {
        Self {
            command: command.clone(),
            template: Template::default(),
            is_compiled: false,
            title: command.text.clone(),
            source,
            formats: Vec::new(),
            silence: Silence::Doubt,
            prefix: String::new(),
            binary: None,
            go_plan: Vec::new(),
            has_namesakes: false,
            wraps_go: false,
            needs_report: false,
            old_reports: Vec::new(),
        }
    }

    pub fn command(&self) -> &Command {
        &self.command
    }

    pub fn is_case(&self) -> bool {
        matches!(self.source, Source::Case(_))
    }

    /// A grade has fixed limits, and a case is a single test.
    pub fn has_watchdog(&self, suite: &Suite) -> bool {
        !suite.is_graded && !self.is_case()
    }

    pub fn installation(&self, suite: &Suite) -> Installation {
        // The names in XML are not those of the reporters.
        let runs_all = self.is_case() || matches!(self.source, Source::Junit(_));
        let chosen = if runs_all { &[] } else { &suite.chosen[..] };
        let has_reporters = self.formats.contains(&Format::Events) || suite.lab_files.is_some();
        Installation {
            binary: self.binary.clone(),
            go_wrapper: self.wraps_go.then(|| go::wrapper(&slots::go_flags_of_script(suite))),
            settings: has_reporters.then(|| slots::settings(suite, chosen)),
            lab_files: suite.lab_files.as_ref().map(|names| names.join("\0")),
            formats: self.formats.clone(),
            results: match &self.source {
                Source::Junit(path) => vec![path.clone()],
                Source::Gradescope { paths, .. } => paths.clone(),
                _ => Vec::new(),
            },
            old_reports: self.old_reports.clone(),
        }
    }

    /// Its results, and why some may be missing.
    pub fn read(
        &self,
        suite: &Suite,
        outputs: &impl Outputs,
        ending: &Ending,
    ) -> io::Result<(Reading, Option<String>)> {
        let printed = [outputs.standard_output(), outputs.standard_error()];
        let (mut reading, mut doubt) = self.read_runners(suite, outputs, &printed)?;
        match &self.source {
            Source::Runners | Source::Script => {
                let has_several = matches!(self.source, Source::Script) || self.formats.len() > 1;
                if has_several && !reading.has_failure() && !suite.is_implied {
                    doubt = doubt.or(reporters::unreported_failure(&printed));
                }
                if reading.is_empty() && (doubt.is_none() || ending.code != Some(0)) {
                    self.judge_silence(&mut reading, suite, ending);
                }
            }
            Source::Junit(path) => doubt = add_reports(&mut reading, outputs, path)?.or(doubt),
            Source::Gradescope { paths, may_print } => {
                let json = first_written(outputs, paths)?.or_else(|| may_print.then(|| printed[0].text()));
                match json.map(|json| gradescope::read(&json)) {
                    Some(Ok(found)) => reading = found,
                    Some(Err(error)) => {
                        doubt = Some(format!("The results are not in Gradescope's format: {error}."));
                    }
                    None => {}
                }
            }
            Source::Case(name) => {
                let test = self.judge_case(name, suite, ending, &printed, &reading);
                reading = Reading { tests: vec![test], ..Reading::default() };
            }
        }
        printed.iter().try_for_each(Output::check)?;
        if suite.is_implied && ending.code == Some(0) {
            // A `once` command may repeat a failed test, and its status says whether that was enough.
            reading.tests.retain(|test| test.outcome != Outcome::Failed);
        }
        if self.has_watchdog(suite) && !suite.is_implied {
            reading.unfinished.extend(ending.stacks.iter().filter_map(|calls| java::running_test(calls)));
        }
        let crash = (ending.code == Some(go_crash::STATUS)).then(|| go_crash::find(&printed[1])).flatten();
        reading.fail_unfinished(ending, crash.as_deref());
        // A runner that only lists has no failures to explain another status.
        reading.may_lack_tests |=
            suite.only_lists && !matches!(ending.code, Some(0 | NO_TESTS)) && !reading.has_failure();
        // Without points, the overall result is of interest only if there is no other.
        if !suite.is_graded && reading.tests.len() > 1 {
            reading.tests.retain(|test| test.name != OVERALL);
        }
        let mut distinct = Distinct::default();
        distinct.add(reading.tests);
        reading.tests = distinct.tests;
        // What an autograder prints is only for the teacher.
        let is_unexplained = |it: &TestResult| it.message.is_empty() && !it.grading.is_mark;
        for test in reading.tests.iter_mut().filter(|it| it.outcome == Outcome::Failed && is_unexplained(it))
        {
            test.has_crashed = crash.is_some();
            test.message = crash.clone().unwrap_or_else(|| ending.unquoted_output().trim().to_owned());
        }
        reading.tests.iter_mut().for_each(|test| go::remove_marks(&mut test.message));
        if reading.tests.is_empty() && !reading.has_ended {
            doubt = doubt.or_else(|| Some(explain_silence(self, &reading, suite)));
        } else if reading.has_silent_runner && !suite.is_implied {
            doubt = doubt.or_else(|| Some(format!("A runner of `{}` reported no tests.", self.title)));
        }
        Ok((reading, doubt))
    }

    /// What a part that still runs has reported.
    pub fn read_so_far(&self, suite: &Suite, outputs: &impl Outputs) -> io::Result<Reading> {
        let printed = [outputs.standard_output(), outputs.standard_error()];
        let (mut reading, _) = self.read_runners(suite, outputs, &printed)?;
        if let Source::Junit(path) = &self.source {
            // The last report may be incomplete.
            for found in outputs.reports(path)?.iter().flat_map(|xml| junit::read(xml)) {
                reading.append("", found);
            }
        }
        printed.iter().try_for_each(Output::check)?;
        reading.tests.iter_mut().for_each(|test| go::remove_marks(&mut test.message));
        Ok(reading)
    }

    fn read_runners(
        &self,
        suite: &Suite,
        outputs: &impl Outputs,
        printed: &[Output; 2],
    ) -> io::Result<(Reading, Option<String>)> {
        let (mut reading, mut doubt, output) = (Reading::default(), None, &printed[0]);
        let go_copy = if self.wraps_go { outputs.suite_file(go::COPY)? } else { String::new() };
        for &format in &self.formats {
            let mut found = match format {
                Format::Events => reporters::read(&outputs.suite_file(reporters::EVENTS)?),
                Format::Go if !go_copy.is_empty() => go::read_with_copy(output, &go_copy),
                Format::Go if matches!(self.source, Source::Script) && !go::is_in(output) => continue,
                Format::Go | Format::GoBinary => go::read(output, format == Format::Go),
                Format::Libtest => libtest::read(output, &outputs.suite_file(libtest::LIST)?, !suite.is_bare),
                Format::GoList => go::read_list(output),
                Format::LibtestList => libtest::read_list(output, &outputs.suite_file(libtest::LIST)?),
                Format::Junit => {
                    for xml in outputs.runner_reports()? {
                        match junit::read(&xml) {
                            Ok(found) => reading.append(&self.prefix, found),
                            Err(error) => doubt = Some(format!("A report is not JUnit XML: {error}.")),
                        }
                    }
                    // The XML is written at the end, and behind a script perhaps not at all.
                    let lacks_xml =
                        matches!(self.source, Source::Script) || !reading.has_ended && !suite.is_graded;
                    ctest::add_tries(&mut reading, output);
                    if lacks_xml {
                        // A script may have redirected its standard error.
                        for stream in printed {
                            nextest::add_results(&mut reading, stream);
                        }
                    }
                    continue;
                }
                Format::Automake => automake::read(output, |log| first_written(outputs, &[log.to_owned()]))?,
                // Any script may have a file of this name for another purpose.
                Format::Gradescope if reading.is_empty() => {
                    let json = first_written(outputs, &gradescope::PATHS.map(PathBuf::from))?;
                    json.and_then(|json| gradescope::read(&json).ok()).unwrap_or_default()
                }
                // A runner with a reporter may print TAP too.
                Format::Tap if reading.is_empty() => tap::read(output),
                Format::Verdicts if reading.is_empty() => verdicts::read(printed, suite.verdicts.as_ref()),
                Format::Gradescope | Format::Tap | Format::Verdicts => continue,
            };
            if format == Format::Events && suite.is_graded {
                for test in &mut found.tests {
                    test.grading.has_reporter = true;
                }
            }
            if !self.go_plan.is_empty() {
                go_plan::count_not_run(&mut found, &self.go_plan);
            }
            if self.has_namesakes {
                found.number_repeats();
            }
            reading.append(&self.prefix, found);
        }
        Ok((reading, doubt))
    }

    /// `reading` is what its runner has reported, if it has a known one.
    fn judge_case(
        &self,
        name: &str,
        suite: &Suite,
        ending: &Ending,
        outputs: &[Output],
        reading: &Reading,
    ) -> TestResult {
        let needs_report = self.needs_report;
        let has_pass = reading.tests.iter().any(|test| test.outcome == Outcome::Passed);
        let why = if ending.code != Some(0) {
            Some(format!("The command gave {}", ending.how))
        } else if let Some(test) = failed_tests(&reading.tests).next() {
            Some(format!("The command gave {}, but the test {} has failed", ending.how, test.name))
        } else if reading.is_cut_short || needs_report && !reading.is_complete() {
            Some("The runner exited before its tests had ended".to_owned())
        } else if needs_report && !has_pass {
            Some("The runner has not reported that a test passed".to_owned())
        } else {
            let unmatched = suite.pass.as_ref().filter(|pass| !outputs.iter().any(|it| it.is_match(pass)));
            unmatched.map(|_| "The output does not match `pass`".to_owned())
        };
        single_test(name, why, ending)
    }

    fn judge_silence(&self, reading: &mut Reading, suite: &Suite, ending: &Ending) {
        match &self.silence {
            Silence::Status(name) if suite.includes(name) => {
                let why = (ending.code != Some(0)).then(|| format!("The command gave {}", ending.how));
                reading.tests.push(single_test(name, why, ending));
                reading.note = Some(format!(
                    "`{name}` reported no tests, so it is one test, judged only by its exit status."
                ));
            }
            Silence::Test(name) => {
                let why = (ending.code != Some(0)).then(|| format!("The test gave {}", ending.how));
                reading.tests.push(single_test(name, why, ending));
            }
            Silence::Settled(tests) => {
                for (name, outcome, message) in tests {
                    reading.add(name, *outcome, message);
                }
            }
            Silence::Skip if ending.code == Some(0) => {
                reading.add(&format!("{}TestMain", self.prefix), Outcome::Skipped, "it ran no tests");
            }
            _ => {}
        }
    }

    /// A failure that none of its tests explains.
    pub fn failure_outside_tests(
        &self,
        reading: &Reading,
        ending: &Ending,
        suite: &Suite,
    ) -> Option<Failure> {
        let has_no_tests = reading.has_ended && reading.tests.is_empty() && ending.code == Some(NO_TESTS);
        // With `--test`, the failure that explains the status may be that of another test.
        let is_explained = ending.code == Some(0) || has_no_tests || reading.has_failure();
        let is_explained =
            is_explained || reading.has_ended && matches!(self.source, Source::Gradescope { .. });
        if is_explained && reading.error.is_none() {
            return None;
        }
        let error = reading.error.as_ref().map_or_default(|error| format!(". {error}"));
        let noun = if suite.is_implied { "command" } else { "suite" };
        let (waits, mut output) = (reading.describe_waits(ending), ending.output.clone());
        go::remove_marks(&mut output);
        let text = format!("The {noun} `{}` gave {}{error}{waits}{output}", self.title, ending.how);
        Some(Failure { text, symptom: ending.symptom(&self.command) })
    }
}

/// Whether a file is `results`, or an XML file in that folder.
pub fn is_report(path: &Path, results: &Path) -> bool {
    path == results || path.parent() == Some(results) && junit::is_xml(path)
}

/// Whether a file is a report that a runner was asked for, or is in a folder for reports of Maven, Gradle
/// or Meson.
pub fn is_runner_report(path: &Path) -> bool {
    let is_in = |name: &str| path.iter().any(|folder| folder == name);
    let is_of_java = path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"TEST-"));
    // The launcher names a report after its engine, and nextest prefers a path in the project's settings.
    let is_of_console =
        path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"TEST-junit-"));
    let is_of_nextest = path.ancestors().nth(2).is_some_and(|folder| folder.ends_with("target/nextest"));
    let is_of_meson = is_in("meson-logs") && path.to_string_lossy().ends_with(".junit.xml");
    let has_folder = ["surefire-reports", "failsafe-reports", "test-results"].into_iter().any(is_in);
    junit::is_xml(path)
        && (is_in(FOLDER) || is_of_console || is_of_nextest || is_of_meson || is_of_java && has_folder)
}

/// Replaces the tests of the reporters with those of the XML in `results`. Returns why some may be missing.
fn add_reports(reading: &mut Reading, outputs: &impl Outputs, results: &Path) -> io::Result<Option<String>> {
    let (reported, mut doubt) = (std::mem::take(&mut reading.tests), None);
    reading.has_ended = false;
    for xml in outputs.reports(results)? {
        match junit::read(&xml) {
            Ok(found) => reading.append("", found),
            Err(error) => doubt = Some(format!("{} is not JUnit XML: {error}.", results.display())),
        }
    }
    // The XML of most plugins has only the last try of a test. Its other failures must not count twice.
    let has_failure = reading.has_failure();
    let is_missing = |test: &TestResult| !has_failure || test.message.starts_with(reporters::REPEATED);
    reading.tests.extend(reported.into_iter().filter(|it| it.outcome == Outcome::Failed && is_missing(it)));
    Ok(doubt)
}

fn first_written(outputs: &impl Outputs, paths: &[PathBuf]) -> io::Result<Option<String>> {
    paths.iter().find_map(|path| outputs.reports(path).map(|mut texts| texts.pop()).transpose()).transpose()
}

/// A command as a test, which has failed if there is a reason `why`.
fn single_test(name: &str, why: Option<String>, ending: &Ending) -> TestResult {
    let outcome = if why.is_some() { Outcome::Failed } else { Outcome::Passed };
    TestResult::new(name.to_owned(), outcome, why.map_or_default(|why| why + &ending.unquoted_output()))
}

fn explain_silence(part: &Part, reading: &Reading, suite: &Suite) -> String {
    match (&part.source, part.binary.as_ref().and_then(|path| path.file_name())) {
        (Source::Junit(path), _) => format!("The suite wrote no results to {}.", path.display()),
        (Source::Gradescope { paths, .. }, _) => {
            format!("The autograder wrote no results to {}.", paths[0].display())
        }
        (_, Some(binary)) => format!("{} ended without reporting any tests.", binary.display()),
        _ if suite.is_bare || reading.has_silent_runner => format!(
            "`{}` reported no tests. Its runner may have exited early, or may not have loaded ovid's reporter.",
            part.title
        ),
        _ => format!(
            "`{}` reported no tests. If it starts none of the known runners, name its JUnit XML or its \
             JSON for Gradescope in `results`, describe its lines in `verdicts`, or list commands under \
             [test.cases]. A script may extend PYTHONPATH, but not replace it.",
            part.title
        ),
    }
}

/// The exit status of pytest and unittest if they find nothing to run.
const NO_TESTS: i32 = 5;
