//! One command of a suite: the files that it needs, and what it has reported when it has ended.

use std::path::{Path, PathBuf};
use std::{fs, io};

use ovid_shell::{Command, Ending};
use serde_json::json;

use crate::reading::{Failure, Outcome, Reading, TestResult, distinct};
use crate::runner::Runner;
use crate::{Suite, go, junit, libtest, python};

/// One command of a suite.
#[derive(Debug)]
pub struct Part {
    pub(crate) command: Command,
    /// What messages call it.
    pub(crate) title: String,
    pub(crate) source: Source,
    /// Goes in front of the names of its tests.
    pub(crate) prefix: String,
    /// The test binary that it needs in [`FOLDER`].
    pub(crate) binary: Option<PathBuf>,
    /// The XML files that earlier runs have left in the user's folder.
    pub(crate) old_reports: Vec<PathBuf>,
}

/// Where the results of a part come from.
#[derive(Debug)]
pub(crate) enum Source {
    Runners(Vec<Runner>),
    /// A file or folder in the test's folder.
    Junit(PathBuf),
    /// The part is one test with this name.
    Case(String),
}

/// What a part has left on its host. Only what its runners write is asked for.
pub trait Outputs {
    fn standard_output(&self) -> io::Result<String>;
    fn standard_error(&self) -> io::Result<String>;
    /// A file in [`FOLDER`](crate::FOLDER), or nothing if it is missing.
    fn suite_file(&self, name: &'static str) -> io::Result<String>;
    /// The reports that the part has written to `results`; see [`is_report`].
    fn xml_reports(&self, results: &Path) -> io::Result<Vec<String>>;
}

/// What a host must do before a part starts.
pub struct Installation {
    binary: Option<PathBuf>,
    /// The names of the chosen tests, as JSON, if Python's reporter needs them.
    chosen: Option<String>,
    /// Where earlier parts may have written reports, in the test's folder. These must be removed.
    pub results: Option<PathBuf>,
    /// So must these files of the user's. Otherwise a command could touch an old report, or append to it.
    pub old_reports: Vec<PathBuf>,
}

impl Installation {
    /// The name, the contents and the mode of each file for [`FOLDER`](crate::FOLDER).
    pub fn files(&self) -> io::Result<Vec<(PathBuf, Vec<u8>, u32)>> {
        let mut files = Vec::new();
        if let Some(binary) = &self.binary {
            files.push((binary.file_name().unwrap_or_default().into(), fs::read(binary)?, 0o755));
        }
        if let Some(chosen) = &self.chosen {
            let all = python::MODULES.into_iter().chain([(python::CHOSEN, &**chosen), (python::EVENTS, "")]);
            files.extend(all.map(|(name, text)| (name.into(), text.into(), 0o666)));
        }
        Ok(files)
    }
}

impl Part {
    pub(crate) fn new(command: &Command, source: Source) -> Self {
        Self {
            command: command.clone(),
            title: command.text.clone(),
            source,
            prefix: String::new(),
            binary: None,
            old_reports: Vec::new(),
        }
    }

    pub fn command(&self) -> &Command {
        &self.command
    }

    pub fn installation(&self, suite: &Suite) -> Installation {
        let has_python = matches!(&self.source, Source::Runners(all) if all.contains(&Runner::Python));
        Installation {
            binary: self.binary.clone(),
            chosen: has_python.then(|| json!(suite.chosen).to_string()),
            results: suite.results.clone().filter(|_| matches!(self.source, Source::Junit(_))),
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
        let output = outputs.standard_output()?;
        let mut reading = Reading::default();
        let mut doubt = None;
        match &self.source {
            Source::Runners(runners) => {
                for &runner in runners {
                    reading.append(
                        &self.prefix,
                        match runner {
                            Runner::Go | Runner::GoBinary => go::read(&output, runner == Runner::Go),
                            Runner::Cargo => libtest::read(&output),
                            Runner::Python => python::read(&outputs.suite_file(python::EVENTS)?),
                        },
                    );
                }
                if runners.len() > 1 && !reading.has_failure() && !suite.is_implied {
                    doubt = python::unreported_failure(&[&output, &outputs.standard_error()?]);
                }
            }
            Source::Junit(path) => {
                for xml in outputs.xml_reports(path)? {
                    match junit::read(&xml) {
                        Ok(found) => reading.append("", found),
                        Err(error) => doubt = Some(format!("{} is not JUnit XML: {error}.", path.display())),
                    }
                }
            }
            Source::Case(name) => {
                let printed = [output, outputs.standard_error()?];
                reading.tests.push(judge_case(name, suite, ending, &printed));
            }
        }
        if suite.is_implied && ending.code == Some(0) {
            // A `once` command may repeat a failed test, and its status says whether that was enough.
            reading.tests.retain(|test| test.outcome != Outcome::Failed);
        }
        for name in reading.unfinished.clone() {
            let message = format!(
                "The suite gave {}, so the test did not finish.{}",
                ending.how,
                ending.unquoted_output()
            );
            reading.tests.push(TestResult { name, outcome: Outcome::Failed, message });
        }
        reading.tests = distinct(reading.tests);
        for test in
            reading.tests.iter_mut().filter(|it| it.outcome == Outcome::Failed && it.message.is_empty())
        {
            ending.unquoted_output().trim().clone_into(&mut test.message);
        }
        if reading.tests.is_empty() && !reading.has_ended {
            doubt = doubt.or_else(|| Some(silence(self)));
        }
        Ok((reading, doubt))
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
        if is_explained && reading.error.is_none() {
            return None;
        }
        let error = reading.error.as_ref().map(|error| format!(". {error}")).unwrap_or_default();
        let noun = if suite.is_implied { "command" } else { "suite" };
        let text = format!("The {noun} `{}` gave {}{error}{}", self.title, ending.how, ending.output);
        Some(Failure { text, symptom: ending.symptom(&self.command) })
    }
}

/// Whether a file is `results`, or an XML file in that folder.
pub fn is_report(path: &Path, results: &Path) -> bool {
    path == results || path.parent() == Some(results) && junit::is_xml(path)
}

fn judge_case(name: &str, suite: &Suite, ending: &Ending, outputs: &[String]) -> TestResult {
    let why = if ending.code == Some(0) {
        let unmatched = suite.pass.as_ref().filter(|pass| !outputs.iter().any(|it| pass.is_match(it)));
        unmatched.map(|_| "The output does not match `pass`".to_owned())
    } else {
        Some(format!("The command gave {}", ending.how))
    };
    TestResult {
        name: name.to_owned(),
        outcome: if why.is_some() { Outcome::Failed } else { Outcome::Passed },
        message: why.map(|why| why + &ending.unquoted_output()).unwrap_or_default(),
    }
}

/// Explains that a part has reported nothing.
fn silence(part: &Part) -> String {
    match (&part.source, part.binary.as_ref().and_then(|path| path.file_name())) {
        (Source::Junit(path), _) => format!("The suite wrote no results to {}.", path.display()),
        (_, Some(binary)) => format!("{} ended without reporting any tests.", binary.display()),
        _ => format!(
            "`{}` reported no tests. If it starts none of the known runners, name its JUnit XML in \
             `results`, or list commands under [test.cases]. A script may extend PYTHONPATH, but not replace it.",
            part.title
        ),
    }
}

/// The exit status of pytest and unittest if they find nothing to run.
const NO_TESTS: i32 = 5;
