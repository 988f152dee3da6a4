//! `ovid maelstrom test --virtual-time`: runs the nodes under the stepper, so that a seed decides the whole
//! run.
//!
//! The [`host`] executes a [`Case`] and returns a [`Recording`] of everything that the nodes wrote. A run is
//! a deterministic function of those inputs, so the results folder is written from the recording, without
//! starting the nodes again. Cases run in [`parallel`], and a failing one is reduced by [`shrinking`].
//!
//! **Invariant.** A run is reported as repeatable only after a second run has produced the same transcript.

mod command;
mod host;
mod parallel;
mod recording;
mod shrinking;
pub(super) mod system;

use std::fs::{self, File};
use std::io::BufWriter;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use ovid_agent::text::{print_result, printable};
use ovid_trace::History;

use self::recording::{Recording, Symptom};
use super::args::TestArgs;
use super::report::{Report, plural};
use super::store::Store;
use crate::history::Validity;
use crate::run::{Numbers, Run, Selection};

#[derive(Debug, Args)]
#[command(next_help_heading = "Virtual time")]
pub(super) struct VirtualTimeArgs {
    /// Run the nodes in virtual time: waiting costs nothing, and a seed repeats a run message for message.
    /// Needs Linux on x86-64
    #[arg(long)]
    pub(super) virtual_time: bool,
    /// The number of runs at a time [default: the number of CPUs]
    #[arg(long, value_name = "COUNT", requires = "virtual_time")]
    jobs: Option<NonZeroUsize>,
    /// The real time to spend on shrinking a failure, in seconds [default: 30, or 0 for one run with --seed]
    #[arg(long, value_name = "SECONDS", requires = "virtual_time")]
    shrink_limit: Option<u32>,
    /// Send only the requests with these numbers, such as 3,7-9 or none. Shrinking prints this flag
    #[arg(long, value_name = "NUMBERS", requires = "virtual_time")]
    only_requests: Option<Numbers>,
    /// Inject only the faults with these numbers. Shrinking prints this flag
    #[arg(long, value_name = "NUMBERS", requires = "virtual_time")]
    only_faults: Option<Numbers>,
    /// Give up on a node that computes for this many seconds without waiting or reading a clock
    #[arg(long, value_name = "SECONDS", default_value_t = 10, requires = "virtual_time")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    spin_limit: u32,
}

/// The parameters that differ between the runs of one command.
#[derive(Clone, Debug)]
struct Case {
    seed: u64,
    time_limit_s: u64,
    selection: Selection,
}

/// The state shared by all runs of one command.
struct Session<'a> {
    args: &'a TestArgs,
    subject: Subject<'a>,
    /// Holds the nodes' working directories, and is removed at the end.
    scratch: PathBuf,
    jobs: usize,
    stop: &'a Arc<AtomicBool>,
    log: parallel::ProgressLog,
}

/// What a session tests.
enum Subject<'a> {
    /// The program of a Maelstrom node.
    Nodes(PathBuf),
    System(&'a system::Cluster<'a>),
}

pub(super) fn test(args: &TestArgs, stop: &Arc<AtomicBool>) -> anyhow::Result<Validity> {
    let session = Session::new(args, Subject::Nodes(super::process::find(&args.bin)?), stop)?;
    let (mut recording, mut repeated, mut lines) = session.search()?;
    lines.extend(session.shrink(&mut recording, &mut repeated)?);
    session.present(&recording, repeated.as_ref(), lines)
}

impl<'a> Session<'a> {
    fn new(args: &'a TestArgs, subject: Subject<'a>, stop: &'a Arc<AtomicBool>) -> anyhow::Result<Self> {
        args.settings(0)?;
        let scratch = args.store.join(format!(".running-{}", std::process::id()));
        // A process with the same id may have been killed before it could remove its folder.
        let _ = fs::remove_dir_all(&scratch);
        fs::create_dir_all(&scratch).with_context(|| format!("cannot create {}", scratch.display()))?;
        let jobs = args.stepping.jobs.or_else(|| std::thread::available_parallelism().ok());
        Ok(Self {
            args,
            subject,
            scratch,
            jobs: jobs.map_or(1, NonZeroUsize::get),
            stop,
            log: parallel::ProgressLog::new(),
        })
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    fn shrink_limit(&self) -> Duration {
        let is_replay = self.args.seed.is_some() && self.args.test_count == 1;
        Duration::from_secs(self.args.stepping.shrink_limit.unwrap_or(if is_replay { 0 } else { 30 }).into())
    }

    /// Replaces a repeatable failure and its rerun by smaller ones, if there are any, and says so.
    fn shrink(
        &self,
        recording: &mut Recording,
        repeated: &mut Option<Recording>,
    ) -> anyhow::Result<Option<String>> {
        let limit = self.shrink_limit();
        if recording.validity == Validity::Invalid
            && !limit.is_zero()
            && repeated.as_ref().is_some_and(|repeated| repeated.hash == recording.hash)
            && recording.symptom.is_some()
        {
            let Some(shrunk) = shrinking::shrink(self, recording, limit)? else {
                return Ok(Some(format!("No smaller failure was found in at most {} s.", limit.as_secs())));
            };
            let summary = format!("Shrunk from {} to {}.", recording.size(), shrunk.size());
            *repeated = self.repeat(&shrunk.case)?;
            *recording = shrunk;
            return Ok(Some(summary));
        }
        Ok(None)
    }

    /// The case of a seed, with the other parameters from the command line.
    fn case(&self, seed: u64) -> Case {
        let VirtualTimeArgs { only_requests, only_faults, .. } = &self.args.stepping;
        let selection = Selection { requests: only_requests.clone(), faults: only_faults.clone() };
        Case { seed, time_limit_s: self.args.time_limit, selection }
    }

    fn new_run(&self, case: &Case, traces_messages: bool) -> anyhow::Result<Run> {
        let mut settings = self.args.settings(case.seed)?;
        settings.time_limit = Duration::from_secs(case.time_limit_s);
        if let Subject::System(cluster) = self.subject {
            // The host ends the load as soon as the system has recovered from the faults.
            settings.time_limit += cluster.progress_timeout() * 2;
        }
        settings.traces_messages &= traces_messages;
        let load = self.args.load(&settings);
        let mut run = Run::new(settings, load);
        run.select(case.selection.clone());
        if let Subject::System(cluster) = self.subject {
            run.make_thorough(cluster.progress_timeout());
        }
        Ok(run)
    }

    /// Runs the seeds. Returns the first run that is not valid (or the last run, if all are valid), a rerun
    /// of it, and a summary.
    fn search(&self) -> anyhow::Result<(Recording, Option<Recording>, Vec<String>)> {
        let count = self.args.test_count as usize;
        let first = self.args.seeds().next().unwrap_or_default();
        let case = |place: usize| self.case(first.wrapping_add(place as u64));
        // The grader repeats only the runs that fail.
        if count == 1 && self.args.for_grader.is_none() {
            let (recording, repeated) = self.run_twice(&case(0))?;
            return Ok((recording, repeated, Vec::new()));
        }
        let bar = parallel::progress_bar("running seeds", count, self.args.time_limit);
        let ends_search = |place, run: &Recording| run.validity != Validity::Valid || place == count - 1;
        let found = self.first_of(count, case, ends_search, &bar, None)?;
        let (place, recording) = found.expect("the last run ends the search");
        drop(bar);
        let summary = match (recording.validity, place) {
            (Validity::Valid, _) => {
                format!("All {count} seeds from {first} on are valid. The last is shown.")
            }
            (_, 0) => "The search stopped at its first seed.".to_owned(),
            _ => format!("Before this seed, {} passed.", plural(place, "seed")),
        };
        let is_repeated = recording.is_complete && self.args.for_grader.is_none();
        let repeated = if is_repeated { self.repeat(&recording.case)? } else { None };
        Ok((recording, repeated, vec![summary]))
    }

    fn report(&self, run: &Run, recording: &Recording) -> Report {
        let mut report = Report::of(run, self.args, super::host::processor_time());
        recording.evidence.iter().for_each(|evidence| evidence.assign_blame(&mut report));
        if recording.case.selection.requests.is_some() && recording.symptom == Some(Symptom::Violation) {
            // Drop findings such as too few successful requests. Shrinking causes them, and they would
            // distract from the violation.
            report.findings.retain(|finding| !finding.operations.is_empty());
        }
        report
    }

    /// Writes the results folder, and prints the verdict and whether the run is repeatable.
    fn present(
        &self,
        recording: &Recording,
        repeated: Option<&Recording>,
        mut lines: Vec<String>,
    ) -> anyhow::Result<Validity> {
        let mut run = self.new_run(&recording.case, true)?;
        let mut store = Store::create(self.args)?;
        let trace = recording.play(&mut run, &mut store, self.args)?;
        let report = self.report(&run, recording);
        if self.args.for_grader.is_some() {
            store.end_trace()?;
            report.print_for_grader(&run, Some(&recording.for_grader()))?;
            return Ok(report.validity);
        }
        store.write(&run, &report)?;
        let command = command::repeating(std::env::args_os(), self.args, &recording.case)?;
        let earlier = recording::earlier_transcript(store.folder(), &command);
        recording.write_transcript(store.folder(), &command)?;
        report.print(&run, &store)?;
        if recording.is_complete {
            lines.extend(repeatability(recording, repeated, &command));
            lines.extend(earlier.map(|(path, text)| match recording.difference_from(&text) {
                None => format!("The earlier run in {} gave the same transcript.", path.display()),
                Some(difference) => format!(
                    "This run differs from the earlier one in {}, as expected if you changed the program. \
                     {difference}",
                    path.display()
                ),
            }));
        }
        if report.validity != Validity::Valid && !self.args.no_trace {
            let page = store.folder().join("failure.html");
            let file = BufWriter::new(File::create(&page).context("cannot create failure.html")?);
            ovid_trace::page::write(&History::of(trace), &report.title, file)
                .context("cannot write failure.html")?;
            lines.push(format!("Messages and standard error: {}", page.display()));
        }
        print_result(&printable(&lines.join("\n"), "\n"))?;
        Ok(report.validity)
    }
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.scratch);
    }
}

fn repeatability(recording: &Recording, repeated: Option<&Recording>, command: &str) -> Vec<String> {
    let Some(repeated) = repeated.filter(|repeated| repeated.is_complete) else {
        let doubt = "The second run did not finish, so it is not known whether this command repeats the run:";
        return vec![doubt.to_owned(), format!("  {command}")];
    };
    match recording.difference_from(&repeated.transcript()) {
        None => vec![
            format!(
                "A second run gave the same transcript, with hash {:016x}. To repeat it:",
                recording.hash
            ),
            format!("  {command}"),
        ],
        Some(difference) => vec![
            format!("NOT REPEATABLE: a second run with the same seed differs. {difference}"),
            "The program depends on something that virtual time does not control, such as a file outside its \
             working directory."
                .to_owned(),
        ],
    }
}
