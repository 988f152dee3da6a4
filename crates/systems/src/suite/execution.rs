//! Runs the parts of a suite one after the other, and judges what they report.

use std::fs;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use ovid_agent::sorted::SortedSet;
use ovid_agent::text::listed;
use ovid_agent::time::Time;
use ovid_engine::Files;
use serde_json::json;

use super::runner::Runner;
use super::{
    FOLDER, Outcome, Part, Reading, Source, TestResult, distinct, go, junit, libtest, python, quotation,
};
use crate::cluster::{Cluster, News};
use crate::commands::{Ending, Failure, Turn, symptom_words};
use crate::file::{Phase, Suite};
use crate::signs::Sign;
use crate::tasks::Context;

/// What a run has seen of its suite.
#[derive(Default)]
pub(crate) struct Progress {
    /// Those of the latest phase that counts.
    tests: Vec<TestResult>,
    /// The tests that have passed before the faults.
    passed_before: Vec<String>,
    /// The host and the place of the part that runs, if it counts.
    running: Option<(u32, usize)>,
    /// That of the first test that has failed.
    sign: Option<Sign>,
    /// Why some results are missing.
    doubt: Option<String>,
    /// Says that it has reached no server, which may explain why tests were skipped.
    isolation: Option<String>,
    /// Whether a runner has reported anything.
    is_reported: bool,
    /// The number of tests that have failed while errors were allowed.
    pub(crate) allowed_failures: usize,
}

impl Context<'_> {
    /// Runs the whole suite. `phase` is `None` for a suite without phases.
    pub(crate) async fn run_suite(
        &self,
        host: u32,
        phase: Option<Phase>,
        turn: Turn,
    ) -> anyhow::Result<Option<Failure>> {
        let suite = self.system().test.suite.as_ref().expect("the test has a suite");
        let counts = phase != Some(Phase::During);
        let withheld = self.cluster().withheld();
        let mut failure = None;
        for (place, part) in suite.parts().iter().enumerate() {
            self.cluster().install_part(host, suite, place)?;
            self.cluster().seen.suite.running = counts.then_some((host, place));
            let began = self.now();
            let ending = self.launch(host, &part.command, turn).await?;
            let mut cluster = self.cluster();
            let (reading, doubt) = cluster.read_part(host, suite, part, &ending)?;
            let sign = cluster.sign_of_tests(host, began, &reading, &ending);
            let progress = &mut cluster.seen.suite;
            progress.running = None;
            if counts {
                progress.sign = progress.sign.take().or(sign);
                failure = failure.or(failure_outside_tests(part, &reading, &ending, suite));
                progress.add(suite, reading);
                progress.doubt = progress.doubt.take().or(doubt);
            } else {
                progress.allowed_failures +=
                    reading.tests.iter().filter(|it| it.outcome == Outcome::Failed).count();
            }
        }
        if !counts {
            self.withhold_only(&withheld);
        }
        let mut cluster = self.cluster();
        let outcomes: Vec<_> = cluster.seen.suite.tests.iter().map(|it| (&it.name, it.outcome)).collect();
        let observation = format!("tests {}", json!(outcomes));
        cluster.tell(News::Observed(observation));
        cluster.seen.suite.isolation = cluster.isolation();
        let progress = &mut cluster.seen.suite;
        let mut failure = failure_of_tests(&progress.tests, progress.sign.take()).or(failure);
        match (&mut failure, phase) {
            (Some(failure), Some(Phase::Before)) => failure.text += "\nThis was before any fault.",
            (Some(failure), Some(Phase::After)) => failure.text += "\nThis was after the faults had ended.",
            (None, Some(Phase::Before)) => {
                let passed = progress.tests.drain(..).filter(|test| test.outcome == Outcome::Passed);
                progress.passed_before = passed.map(|test| test.name).collect();
            }
            _ => {}
        }
        Ok(failure)
    }
}

impl Cluster<'_> {
    /// Takes the results of a suite that another failure has ended.
    pub(crate) fn abort_suite(&mut self, why: &str) -> io::Result<()> {
        let Some((host, place)) = self.seen.suite.running.take() else { return Ok(()) };
        let suite = self.system.test.suite.as_ref().expect("it was running");
        let how = "no end before the run failed".to_owned();
        let output = quotation(why);
        let (reading, _) =
            self.read_part(host, suite, &suite.parts()[place], &Ending { how, output, ..Ending::default() })?;
        self.seen.suite.add(suite, reading);
        Ok(())
    }

    /// Where the first failed test of a part that has just ended shows.
    fn sign_of_tests(&self, host: u32, began: Time, reading: &Reading, ending: &Ending) -> Option<Sign> {
        let failed = reading.tests.iter().find(|test| test.outcome == Outcome::Failed)?;
        let during = began..=self.engine.now();
        let reported_ns =
            reading.first_failure_unix_ns.and_then(|ns| ns.checked_sub(self.system.layout.epoch_ns));
        match reported_ns.map(Time::from_nanos) {
            // A test may have replaced its clock.
            Some(at) if during.contains(&at) => Some(Sign::FailedTest(host, at..=at)),
            _ if reading.unfinished.contains(&failed.name) || reading.tests.len() == 1 => ending.sign.clone(),
            _ => Some(Sign::FailedTest(host, during)),
        }
    }

    /// Writes the files that a part needs, and removes earlier results.
    fn install_part(&self, host: u32, suite: &Suite, place: usize) -> io::Result<()> {
        let part = &suite.parts()[place];
        let binary = part.binary.clone();
        let results = suite.results.clone().filter(|_| matches!(part.source, Source::Junit(_)));
        let old_reports = part.old_reports.clone();
        let has_python = matches!(&part.source, Source::Runners(all) if all.contains(&Runner::Python));
        let chosen = json!(suite.chosen).to_string();
        self.on_disk(host, place, move |machine, files| {
            let folder = machine.temporary_folder().join(FOLDER);
            if machine.container.is_some() {
                // The folder is a mount.
                files.list(&folder)?.iter().try_for_each(|(name, _)| files.remove(&folder.join(name)))?;
            } else {
                files.remove(&folder)?;
            }
            if let Some(binary) = &binary {
                files.write(
                    &folder.join(binary.file_name().unwrap_or_default()),
                    &fs::read(binary)?,
                    0o755,
                )?;
            }
            if has_python {
                for (name, text) in
                    python::MODULES.into_iter().chain([(python::CHOSEN, &*chosen), (python::EVENTS, "")])
                {
                    files.write(&folder.join(name), text.as_bytes(), 0o666)?;
                }
            }
            if let Some(results) = &results {
                for path in written_reports(files, &machine.folder(), results)? {
                    files.remove(&path)?;
                }
            }
            // Otherwise a command could touch an old report, or append to it.
            for path in &old_reports {
                files.remove(&machine.folder().join(path))?;
            }
            Ok(())
        })
    }

    /// The results of the latest process on a host, and why some may be missing.
    fn read_part(
        &mut self,
        host: u32,
        suite: &Suite,
        part: &Part,
        ending: &Ending,
    ) -> io::Result<(Reading, Option<String>)> {
        let folder = self.folder.clone();
        let [out, errors] = self.node(host).logs(&folder);
        let output = read_text(fs::File::open(out)?)?;
        let mut reading = Reading::default();
        let mut doubt = None;
        match &part.source {
            Source::Runners(runners) => {
                for &runner in runners {
                    reading.append(
                        &part.prefix,
                        match runner {
                            Runner::Go | Runner::GoBinary => go::read(&output, runner == Runner::Go),
                            Runner::Cargo => libtest::read(&output),
                            Runner::Python => python::read(&self.python_events(host)?),
                        },
                    );
                }
                if runners.len() > 1 && !reading.has_failure() && !suite.is_implied {
                    doubt = python::unreported_failure(&[&output, &read_text(fs::File::open(errors)?)?]);
                }
            }
            Source::Junit(path) => {
                for xml in self.xml_reports(host, path.clone())? {
                    match junit::read(&xml) {
                        Ok(found) => reading.append("", found),
                        Err(error) => doubt = Some(format!("{} is not JUnit XML: {error}.", path.display())),
                    }
                }
            }
            Source::Case(name) => {
                let outputs = [output, read_text(fs::File::open(errors)?)?];
                reading.tests.push(judge_case(name, suite, ending, &outputs));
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
            doubt = doubt.or_else(|| Some(silence(part)));
        }
        Ok((reading, doubt))
    }

    fn python_events(&self, host: u32) -> io::Result<String> {
        self.on_disk(host, (), |machine, files| {
            match files.open(&machine.temporary_folder().join(FOLDER).join(python::EVENTS)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
                file => read_text(file?),
            }
        })
    }

    fn xml_reports(&self, host: u32, results: PathBuf) -> io::Result<Vec<String>> {
        self.on_disk(host, (), move |machine, files| {
            let paths = written_reports(files, &machine.folder(), &results)?;
            paths.iter().map(|path| read_text(files.open(path)?)).collect()
        })
    }
}

impl Progress {
    pub(crate) fn has_results(&self) -> bool {
        self.is_reported
    }

    /// The results of the seed, and why they prove nothing even if no test has failed.
    pub(crate) fn finish(self, suite: &Suite) -> (Vec<TestResult>, Option<String>) {
        if suite.is_implied && !self.is_reported && suite.chosen.is_empty() {
            return (Vec::new(), None);
        }
        let passed = self.tests.iter().filter(|test| test.outcome == Outcome::Passed);
        let passed: SortedSet<_> = passed.map(|test| &test.name).collect();
        let missing = |names: &[String]| {
            let missing: Vec<_> =
                names.iter().filter(|name| !passed.contains(name)).take(NAMES_MAX).collect();
            (!missing.is_empty()).then(|| listed(missing))
        };
        let gap = if let Some(names) = missing(&suite.chosen) {
            Some(format!(
                "The suite skipped or did not report {names}. --test takes the names in the report."
            ))
        } else if let Some(names) = missing(&self.passed_before) {
            Some(format!("After the faults, the suite skipped or did not report {names}."))
        } else if !passed.is_empty() {
            let are_cases = passed.iter().all(|&name| suite.cases.iter().any(|(case, _)| case == name));
            (are_cases && suite.command.is_some() && suite.chosen.is_empty()).then(|| {
                "Only cases have passed. The command `suite` ran no tests, or skipped them all.".to_owned()
            })
        } else if let Some(TestResult { name, message, .. }) = self.tests.first() {
            Some(format!(
                "Every test was skipped, so nothing was tested. The first is {name}{}",
                quotation(message)
            ))
        } else {
            Some("The suite ran no tests.".to_owned())
        };
        let cause = self.isolation.map(|text| format!("\n{text}")).unwrap_or_default();
        let gap = gap.map(|gap| gap + &cause);
        (self.tests, self.doubt.or(gap))
    }

    fn add(&mut self, suite: &Suite, reading: Reading) {
        self.is_reported |= reading.has_ended || !reading.tests.is_empty();
        self.tests.extend(reading.tests.into_iter().filter(|test| suite.includes(&test.name)));
        self.tests = distinct(std::mem::take(&mut self.tests));
    }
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

fn failure_of_tests(tests: &[TestResult], sign: Option<Sign>) -> Option<Failure> {
    let mut failed = tests.iter().filter(|test| test.outcome == Outcome::Failed);
    let TestResult { name, message, .. } = failed.next()?;
    let mut lines = vec![format!("The test {name} has failed.{}", quotation(message))];
    let others = failed.count();
    lines.extend((others > 0).then(|| format!("Of the other tests, {others} failed too.")));
    // A shrunk run must not fail the same test in another way, such as by an earlier timeout.
    let ends = message.lines().next().into_iter().chain(message.lines().next_back());
    let symptom = [name.as_str()].into_iter().chain(ends.flat_map(symptom_words)).collect();
    Some(Failure { text: lines.join("\n"), symptom, sign })
}

fn failure_outside_tests(part: &Part, reading: &Reading, ending: &Ending, suite: &Suite) -> Option<Failure> {
    let has_no_tests = reading.has_ended && reading.tests.is_empty() && ending.code == Some(NO_TESTS);
    // With `--test`, the failure that explains the status may be that of another test.
    let is_explained = ending.code == Some(0) || has_no_tests || reading.has_failure();
    if is_explained && reading.error.is_none() {
        return None;
    }
    let error = reading.error.as_ref().map(|error| format!(". {error}")).unwrap_or_default();
    let noun = if suite.is_implied { "command" } else { "suite" };
    let text = format!("The {noun} `{}` gave {}{error}{}", part.title, ending.how, ending.output);
    Some(Failure { text, symptom: ending.symptom(&part.command), sign: ending.sign.clone() })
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

/// The file `results`, or the XML files in that folder, if the host has written them.
fn written_reports(files: &Files, folder: &Path, results: &Path) -> io::Result<Vec<PathBuf>> {
    let results = folder.join(results);
    let mut paths = files.changed_files(folder)?;
    paths.retain(|it| *it == results || it.parent() == Some(&results) && junit::is_xml(it));
    paths.sort();
    Ok(paths)
}

fn read_text(file: fs::File) -> io::Result<String> {
    let mut bytes = Vec::new();
    if file.take(TEXT_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > TEXT_BYTES_MAX {
        return Err(io::Error::other("the results of the suite are larger than 1 GiB"));
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// The exit status of pytest and unittest if they find nothing to run.
const NO_TESTS: i32 = 5;
const NAMES_MAX: usize = 10;
const TEXT_BYTES_MAX: u64 = 1 << 30;
