//! Runs the parts of a suite on one of the test's hosts, one after the other.

use std::io;
use std::path::{Path, PathBuf};

use ovid_agent::time::Time;
use ovid_cluster::{Cluster, FOREVER, News, Sign};
use ovid_engine::{BOOT_NS, Engine, Files, Incident, IncidentKind, Notice};
use ovid_shell::{Ending, quotation};
use ovid_suites::{
    Difference, DifferenceKind, Expiry, FOLDER, Mark, Output, Outputs, Phase, Reading, Suite, is_report,
    is_runner_report, read_report,
};
use serde_json::json;

use super::Tester;
use super::commands::{Launched, Refutation, Turn};

/// What the latest process on a host has left.
pub(super) struct HostOutputs<'a, 'b> {
    pub(super) cluster: &'b Cluster<'a>,
    pub(super) host: u32,
}

impl Tester<'_> {
    /// Runs the whole suite. `phase` is `None` for a suite without phases.
    pub(super) async fn run_suite(
        &self,
        host: u32,
        phase: Option<Phase>,
        turn: Turn,
    ) -> anyhow::Result<Option<Refutation>> {
        let suite = self.suite().expect("the test has a suite");
        let counts = phase != Some(Phase::During);
        let withheld = self.cluster().withheld();
        let (mut outside_tests, mut first_sign, mut endless) = (None, None, None);
        for (place, part) in suite.parts().iter().enumerate() {
            self.install_part(host, suite, place)?;
            let began = self.now();
            self.log().running_part = counts.then_some((host, place, began));
            let Launched { ending, sign, expiry, .. } =
                self.launch(host, part.command(), Some(part), turn).await?;
            let is_endless = expiry == Some(Expiry::Total);
            let (mut reading, doubt) = {
                let outputs = HostOutputs { cluster: &self.cluster(), host };
                if is_endless {
                    (part.read_so_far(suite, &outputs)?.interrupted(), None)
                } else {
                    part.read(suite, &outputs, &ending)?
                }
            };
            self.log().running_part = None;
            self.note_durations(host, began, &reading);
            if let Some(limits) = self.hang_limits.filter(|_| self.log().is_partial) {
                limits.complete(&mut reading);
            }
            let goroutines = self.cluster().engine.call((), Engine::take_blocked_goroutines);
            self.log().suite.notes.extend(goroutines);
            if counts {
                self.date_failures(host, began, &mut reading);
                first_sign = first_sign.or(self.sign_of_tests(host, began, &reading, &sign));
                let failure = part.failure_outside_tests(&reading, &ending, suite).filter(|_| !is_endless);
                endless = endless.or(is_endless.then(|| format!("The suite gave {}.", ending.how)));
                outside_tests = outside_tests.or(failure.map(|failure| (failure, Some(sign))));
                self.log().suite.add(suite, reading, doubt);
            } else {
                self.log().suite.allow(&reading);
            }
        }
        if !counts {
            self.withhold_only(&withheld);
        }
        self.log().has_suite_trouble |= outside_tests.is_some() || endless.is_some();
        let has_failed = outside_tests.is_some() || self.log().suite.failure().is_some();
        if let Some(why) = endless.filter(|_| !has_failed) {
            self.cluster().tell(News::Abandoned(Some(why)));
            self.sleep_until(FOREVER).await;
        }
        let progress = &mut self.log().suite;
        let outcomes: Vec<_> = progress.tests().iter().map(|it| (&it.name, it.outcome)).collect();
        self.cluster().tell(News::Observed(format!("tests {}", json!(outcomes))));
        progress.isolation = self.isolation();
        let mut refutation = progress.failure().map(|failure| (failure, first_sign)).or(outside_tests);
        match (&mut refutation, phase) {
            (Some((failure, _)), Some(Phase::Before)) => failure.text += "\nThis was before any fault.",
            (Some((failure, _)), Some(Phase::After)) => {
                failure.text += "\nThis was after the faults had ended.";
            }
            (None, Some(Phase::Before)) => progress.end_first_phase(),
            _ => {}
        }
        Ok(refutation)
    }

    /// Takes the results of a suite that another failure has ended.
    pub(super) fn abort_suite(&self, why: &str) -> io::Result<()> {
        let Some((host, place, began)) = self.log().running_part.take() else { return Ok(()) };
        let suite = self.suite().expect("it was running");
        let how = "no end before the run failed".to_owned();
        let ending = Ending { how, output: quotation(why), ..Ending::default() };
        let part = &suite.parts()[place];
        let (mut reading, _) = part.read(suite, &HostOutputs { cluster: &self.cluster(), host }, &ending)?;
        self.date_failures(host, began, &mut reading);
        self.log().suite.add(suite, reading, None);
        Ok(())
    }

    fn note_durations(&self, host: u32, began: Time, reading: &Reading) {
        let (part, cluster) = (began..=self.now(), self.cluster());
        let stretches = || reading.stretches(&part, |mark| time_of_mark(&cluster, host, mark));
        self.log().durations.add(reading, stretches());
        if self.system.tries_lines {
            self.log()
                .spans
                .extend(stretches().map(|it| (it.test.to_owned(), it.from..=it.from + it.length)));
        }
    }

    /// Finds out what may have made the tests of a part fail, which has just ended.
    pub(super) fn date_failures(&self, host: u32, began: Time, reading: &mut Reading) {
        if !reading.has_failure() {
            return;
        }
        let incidents = self.cluster().engine.call((), |engine| engine.incidents());
        let difference = |(other, Incident { kind, during_ns, thread, .. }): (u32, Incident)| {
            let during = Time::from_nanos(*during_ns.start())..=Time::from_nanos(*during_ns.end());
            let is_own = other == host;
            let text = |notice: &Notice| format!("{} {notice}.", self.system.name(other));
            let kind = match kind {
                // It was in an earlier command.
                _ if is_own && *during.end() < began => return None,
                IncidentKind::Call(it @ Notice::Missing(_)) => DifferenceKind::Missing(text(&it)),
                IncidentKind::Call(it @ Notice::Restricted(_)) => DifferenceKind::Restricted(text(&it)),
                IncidentKind::Figures(path) if is_own => DifferenceKind::Figures(format!(
                    "{} reads {path}, whose figures virtual time invents.",
                    self.system.name(other)
                )),
                IncidentKind::ResidentSize if is_own => DifferenceKind::ResidentSize(format!(
                    "{} reads a resident size, which virtual time only estimates.",
                    self.system.name(other)
                )),
                IncidentKind::Call(it) if is_own => DifferenceKind::Refused(text(&it)),
                IncidentKind::Call(it) => DifferenceKind::RefusedElsewhere(text(&it)),
                IncidentKind::Computation if is_own => DifferenceKind::Computation,
                IncidentKind::Listing(text) if is_own && !text.is_empty() => DifferenceKind::Listing(text),
                _ => return None,
            };
            Some(Difference { kind, during, thread })
        };
        let differences: Vec<_> = incidents.into_iter().filter_map(difference).collect();
        let (part, cluster) = (began..=self.now(), self.cluster());
        let write_of = |line| cluster.write_of_line(host, line);
        reading.date(&part, |mark| time_of_mark(&cluster, host, mark), write_of, &differences);
    }

    /// Where the first failed test of a part that has just ended shows. `end` is the sign of the part.
    fn sign_of_tests(&self, host: u32, began: Time, reading: &Reading, end: &Sign) -> Option<Sign> {
        let failed = reading.first_failure()?;
        let during = began..=self.now();
        Some(match failed.clock_ns.and_then(time_of_clock) {
            // A test may have replaced its clock.
            Some(at) if during.contains(&at) => Sign::FailedTest(host, at..=at),
            _ if failed.has_ended_part => end.clone(),
            _ => Sign::FailedTest(host, during),
        })
    }

    /// Writes the files with which a command outside the suite watches its imports, if it does.
    pub(super) fn install_import_watch(&self, host: u32) -> io::Result<()> {
        let Some(lab_files) = &self.system.test.lab_files else { return Ok(()) };
        let wanted = ovid_suites::files_for_imports(lab_files);
        self.cluster().on_disk(host, (), move |machine, files| {
            let folder = machine.temporary_folder().join(FOLDER);
            wanted.iter().try_for_each(|(name, text)| files.write(&folder.join(name), text.as_bytes(), 0o644))
        })
    }

    /// Writes the files that a part needs, and removes earlier results.
    fn install_part(&self, host: u32, suite: &Suite, place: usize) -> io::Result<()> {
        let installation = suite.parts()[place].installation(suite);
        self.cluster().on_disk(host, (place, suite.shuffle, &suite.chosen), move |machine, files| {
            let folder = machine.temporary_folder().join(FOLDER);
            if machine.container.is_some() {
                // The folder is a mount.
                files.list(&folder)?.iter().try_for_each(|(name, _)| files.remove(&folder.join(name)))?;
            } else {
                files.remove(&folder)?;
            }
            for (name, bytes, mode) in installation.files()? {
                files.write(&folder.join(name), &bytes, mode)?;
            }
            for results in &installation.results {
                for path in written_reports(files, &machine.folder(), results)? {
                    files.remove(&path)?;
                }
            }
            if installation.has_runner_reports() {
                runner_reports(files, &[machine.folder()])?.iter().try_for_each(|path| files.remove(path))?;
            }
            installation.old_reports.iter().try_for_each(|path| files.remove(&machine.folder().join(path)))
        })
    }
}

impl Outputs for HostOutputs<'_, '_> {
    fn standard_output(&self) -> Output {
        Output::of_file(self.cluster.logs(self.host)[0].clone())
    }

    fn standard_error(&self) -> Output {
        Output::of_file(self.cluster.logs(self.host)[1].clone())
    }

    fn suite_file(&self, name: &'static str) -> io::Result<String> {
        self.cluster.on_disk(self.host, name, move |machine, files| {
            match files.open(&machine.temporary_folder().join(FOLDER).join(name)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
                file => read_report(file?),
            }
        })
    }

    fn reports(&self, results: &Path) -> io::Result<Vec<String>> {
        let results = results.to_owned();
        self.cluster.on_disk(self.host, (), move |machine, files| {
            let paths = written_reports(files, &machine.folder(), &results)?;
            paths.iter().map(|path| read_report(files.open(path)?)).collect()
        })
    }

    fn runner_reports(&self) -> io::Result<Vec<String>> {
        self.cluster.on_disk(self.host, (), move |machine, files| {
            let paths = runner_reports(files, &[machine.folder(), machine.temporary_folder().join(FOLDER)])?;
            paths.iter().map(|path| read_report(files.open(path)?)).collect()
        })
    }
}

/// The time of a mark of the latest command on a host.
pub(super) fn time_of_mark(cluster: &Cluster<'_>, host: u32, mark: Mark) -> Option<Time> {
    match mark {
        Mark::Line(line) => cluster.time_of_line(host, line),
        Mark::Clock(ns) => time_of_clock(ns),
    }
}

fn time_of_clock(monotonic_ns: u64) -> Option<Time> {
    monotonic_ns.checked_sub(BOOT_NS).map(Time::from_nanos)
}

/// The reports of runners that the host has written below some folders. A command may have removed these.
fn runner_reports(files: &Files, folders: &[PathBuf]) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for folder in folders {
        match files.changed_files(folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            found => paths.extend(found?.into_iter().filter(|path| is_runner_report(path))),
        }
    }
    paths.sort();
    Ok(paths)
}

/// The file `results`, or the XML files in that folder, if the host has written them.
fn written_reports(files: &Files, folder: &Path, results: &Path) -> io::Result<Vec<PathBuf>> {
    let results = folder.join(results);
    let mut paths = files.changed_files(folder)?;
    paths.retain(|path| is_report(path, &results));
    paths.sort();
    Ok(paths)
}
