//! `ovid test`: runs a workload against unmodified servers that a TOML [`file`] describes.
//!
//! The user's clients are the nodes of an ordinary Maelstrom run, so seeds, shrinking and checkers are those
//! of the parent module. Only the [`host`] differs: it plans the [`faults`], and leaves processes and network
//! to the labs' master (`master/cluster.py`), which has the relay. [`results`] and [`reports`] present the
//! outcome, with its [`evidence`].

mod document;
mod evidence;
mod faults;
mod file;
mod folder;
mod host;
mod reports;
mod results;
mod template;

use std::ffi::OsString;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::str::FromStr;
use std::sync::{Mutex, PoisonError};

use anyhow::ensure;
use clap::Args;
use ovid_agent::sorted::SortedMap;

pub(super) use self::evidence::Evidence;
use self::file::System;
pub(super) use self::host::Cluster;
use self::reports::{Outcome, Summary};
use super::recording::Recording;
use super::{Session, Subject, VirtualTimeArgs, parallel};
use crate::cli::args::TestArgs;
use crate::history::Validity;
use crate::run::Numbers;

#[derive(Debug, Args)]
pub struct SystemArgs {
    /// The description of the system
    #[arg(default_value = "system.toml")]
    file: PathBuf,
    /// Write a working example to FILE, with its programs beside it, instead of testing
    #[arg(long)]
    init: bool,
    /// The example to write: register, etcd, redis or nats
    #[arg(long, value_name = "NAME", default_value = "register", requires = "init")]
    example: String,
    /// The number of consecutive seeds to run [default: 10, or 1 with --seed]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    seeds: Option<u32>,
    /// The first seed [default: 1]
    #[arg(long)]
    seed: Option<u64>,
    /// Run only one share of the seeds, such as 2/4 on the second of four machines
    #[arg(long, value_name = "K/N", default_value = "1/1")]
    shard: Shard,
    /// The number of runs at a time [default: the number of CPUs]
    #[arg(long, value_name = "COUNT")]
    jobs: Option<NonZeroUsize>,
    /// Write a JUnit XML report, with one test case per seed
    #[expect(clippy::doc_markdown, reason = "this is help text")]
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
    /// Write a JSON report
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// The folder for results
    #[arg(long, value_name = "DIR", default_value = "store")]
    store: PathBuf,
    /// The real time to spend on shrinking a failure, in seconds [default: 60, or 0 for one seed]
    #[arg(long, value_name = "SECONDS")]
    shrink_limit: Option<u32>,
    /// How long faults are injected, in virtual seconds [default: as in the file]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(..=file::SECONDS_MAX))]
    time_limit: Option<u64>,
    /// Until the faults end, send only the requests with these numbers. Shrinking prints this flag
    #[arg(long, value_name = "NUMBERS")]
    only_requests: Option<Numbers>,
    /// Inject only the faults with these numbers, such as 3,7-9 or none. Shrinking prints this flag
    #[arg(long, value_name = "NUMBERS")]
    only_faults: Option<Numbers>,
}

#[derive(Clone, Copy, Debug)]
struct Shard {
    /// From 0.
    index: u32,
    count: u32,
}

/// `files` are the embedded files with their paths in the repository, and `driver` returns the command that
/// runs `master/cluster.py`.
pub fn test(
    args: &SystemArgs,
    files: &[(&str, &[u8])],
    driver: impl FnOnce() -> anyhow::Result<Command>,
) -> anyhow::Result<ExitCode> {
    let result = if args.init {
        folder::write_example(files, &args.example, &args.file).map(|()| Validity::Valid)
    } else {
        run(args, driver)
    };
    // Status 1 must mean that the system is wrong.
    Ok(crate::cli::exit_code(result.unwrap_or_else(|error| {
        crate::cli::process::show(&format!("ovid: {error:#}"));
        Validity::Unknown
    })))
}

fn run(args: &SystemArgs, driver: impl FnOnce() -> anyhow::Result<Command>) -> anyhow::Result<Validity> {
    reports::clear(args)?;
    let system = System::read(&args.file)?;
    let Shard { index, count } = args.shard;
    let seed_count = args.seed_count().saturating_sub(index).div_ceil(count) as usize;
    ensure!(seed_count > 0, "--shard {}/{count} has no seeds; raise --seeds", index + 1);
    let seed =
        |place| args.seed.unwrap_or(1).wrapping_add(u64::from(index) + place as u64 * u64::from(count));

    let (test_args, stop) = (args.for_workload(&system)?, crate::cli::stop_on_signals()?);
    let cluster = Cluster::new(&system, driver()?);
    let session = Session::new(&test_args, Subject::System(&cluster), &stop)?;
    folder::snapshot(args, &session.scratch.join(host::SNAPSHOT))?;

    let (summaries, mut recording, mut repeated) = if args.seed_count() == 1 {
        let (recording, repeated) = session.run_twice(&session.case(seed(0)))?;
        (vec![Summary::of(&recording)], recording, repeated)
    } else {
        let (summaries, recording) = search(&session, seed_count, seed)?;
        let is_repeated = recording.is_complete && recording.validity != Validity::Valid;
        let repeated = if is_repeated { session.repeat(&recording.case)? } else { None };
        (summaries, recording, repeated)
    };
    let mut kinds: Vec<_> = system.servers.iter().flat_map(|server| server.faults.clone()).collect();
    kinds.retain(|_| !recording.case.selection.omits_all_faults());
    let mut outcome = Outcome::new(summaries, kinds.into_iter().collect());
    if args.seed_count() == 1 || recording.validity != Validity::Valid {
        let shrunk = session.shrink(&mut recording, &mut repeated)?;
        let runs = (&recording, repeated.as_ref());
        outcome.shown = Some(results::write(args, &session, &cluster, runs, shrunk, &outcome.gaps())?);
    }
    outcome.publish(args)?;
    Ok(outcome.validity())
}

/// Runs the seeds up to the first that does not pass its checks. Returns their summaries, and the last run.
fn search(
    session: &Session<'_>,
    count: usize,
    seed: impl Fn(usize) -> u64 + Sync,
) -> anyhow::Result<(Vec<Summary>, Recording)> {
    let bar = parallel::progress_bar("running seeds", count, session.args.time_limit);
    let summaries = Mutex::new(SortedMap::new());
    let ends_search = |place, run: &Recording| {
        let mut summaries = summaries.lock().unwrap_or_else(PoisonError::into_inner);
        summaries.insert(place, Summary::of(run));
        // The log of a CI job has no progress bar.
        if bar.is_hidden() && run.validity == Validity::Valid {
            crate::cli::process::show(&format!(
                "seed {} shows no violation ({} of {count})",
                run.case.seed,
                summaries.len()
            ));
        }
        run.validity != Validity::Valid || place == count - 1
    };
    let found = session.first_of(count, |place| session.case(seed(place)), ends_search, &bar, None)?;
    let (last, recording) = found.expect("the last run ends the search");
    let summaries = summaries.into_inner().unwrap_or_else(PoisonError::into_inner);
    Ok((summaries.into_iter().take(last + 1).map(|(_, summary)| summary).collect(), recording))
}

impl SystemArgs {
    fn seed_count(&self) -> u32 {
        self.seeds.unwrap_or(if self.seed.is_some() { 1 } else { 10 })
    }

    /// The arguments of the Maelstrom test whose nodes are the system's clients.
    fn for_workload(&self, system: &System) -> anyhow::Result<TestArgs> {
        let mut args = file::workload_args(system.flags.iter().map(OsString::from))?;
        (args.is_system, args.no_trace) = (true, true);
        args.store.clone_from(&self.store);
        args.time_limit = self.time_limit.unwrap_or(args.time_limit);
        args.stepping = VirtualTimeArgs {
            jobs: self.jobs,
            shrink_limit: self.shrink_limit.or(Some(if self.seed_count() == 1 { 0 } else { 60 })),
            only_requests: self.only_requests.clone(),
            only_faults: self.only_faults.clone(),
            ..args.stepping
        };
        Ok(args)
    }
}

impl FromStr for Shard {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let numbers = text.split_once('/').and_then(|(k, n)| Some((k.parse::<u32>().ok()?, n.parse().ok()?)));
        let numbers = numbers.filter(|(k, n)| (1..=*n).contains(k));
        numbers
            .map(|(k, count)| Self { index: k - 1, count })
            .ok_or("expected K/N with K from 1 to N, such as 2/4")
    }
}

#[cfg(test)]
mod tests;
