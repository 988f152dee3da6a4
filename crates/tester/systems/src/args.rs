//! The command line of `ovid test`.

pub(crate) mod saved;
pub(crate) mod secrets;

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{bail, ensure};
use clap::Args;
use clap::builder::ArgPredicate;
use ovid_cluster::{Kind, NodeFiles, Room, SECONDS_MAX};
use ovid_search::{
    DebugArgs, LateLine, Machine, Measured, Numbers, Reseed, RunHash, Seeds, Selection, Settings, Shard,
};
use ovid_shell::{self as shell, quoted};

use self::saved::SavedArgs;
use crate::file::date;
use crate::file::{Permissions, System, implied};
use crate::schedule::crash_point::CrashPoint;
use crate::schedule::gap_faults::GapFault;

#[derive(Clone, Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "they are flags")]
pub struct SystemArgs {
    /// The description of the system, or a Compose file. Without a system.toml, the Compose file in this
    /// folder is tested
    #[arg(default_value = "system.toml")]
    pub(crate) file: PathBuf,
    /// Instead of a file, a suite in which to look for flaky tests, such as `go test ./...`, `pytest`,
    /// `python3 -m unittest` or `cargo test`
    #[arg(last = true, value_name = "COMMAND", conflicts_with_all = ["file", "init", "merge"])]
    pub(crate) command: Vec<String>,
    /// Write a working example to FILE, with its programs beside it, instead of testing
    #[arg(long)]
    pub(crate) init: bool,
    /// The example to write, such as register, etcd, redis, nats, bank, queue or beanstalkd
    /// [default: register, or a file for the Compose project in the folder]
    #[arg(long, value_name = "NAME", requires = "init")]
    pub(crate) example: Option<String>,
    /// The number of consecutive seeds to run [default: 10, or 1 with --seed]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) seeds: Option<u32>,
    /// The first seed [default: 1]
    #[arg(long, group = "one_run")]
    pub(crate) seed: Option<u64>,
    /// End with the first run that finishes after this much real time, in seconds. A suite spends what its
    /// seeds leave on threads that are late at one line
    #[arg(long, value_name = "SECONDS")]
    pub(crate) budget: Option<u32>,
    /// How long faults are injected, in virtual seconds [default: as in the file]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(..=SECONDS_MAX))]
    pub(crate) time_limit: Option<u64>,
    /// The number of runs at a time [default: the number of CPUs]
    #[arg(long, value_name = "COUNT")]
    pub(crate) jobs: Option<NonZeroUsize>,
    /// At the end, show where the CPU time went
    #[arg(long)]
    pub(crate) costs: bool,
    /// Run only this test of the suite, as named in the report. Can be repeated
    #[arg(long = "test", value_name = "NAME", conflicts_with_all = ["init", "merge"])]
    pub(crate) tests: Vec<String>,
    /// Stop at the first seed in which a suite fails, instead of measuring how often each test fails
    #[arg(long)]
    pub(crate) fail_fast: bool,
    /// Write a JUnit XML report, with one test case per seed and per test of a suite
    #[expect(clippy::doc_markdown, reason = "this is help text")]
    #[arg(long, value_name = "FILE")]
    pub(crate) junit: Option<PathBuf>,
    /// Write which of your source lines the seeds have reached, in LCOV's format. With --merge, those of all
    /// shards, which must have run with this flag
    #[arg(long, value_name = "FILE", conflicts_with_all = ["init", "for_grader"])]
    pub(crate) coverage: Option<PathBuf>,
    /// The folder for results
    #[arg(long, value_name = "DIR", default_value = "store")]
    #[arg(default_value_if("command", ArgPredicate::IsPresent, SUITE_STORE))]
    pub(crate) store: PathBuf,
    /// If a test of COMMAND fails in every seed, run COMMAND on Linux itself, and show both verdicts
    #[arg(long, requires = "command", conflicts_with_all = ["shard", "saved", "for_grader"])]
    #[arg(help_heading = "Suites and Compose projects")]
    pub(crate) compare: bool,
    /// Inject these faults into the containers that COMMAND starts, such as reset,kill,pause
    #[arg(
        long,
        value_name = "KINDS",
        value_delimiter = ',',
        requires = "command",
        conflicts_with = "for_grader"
    )]
    #[arg(help_heading = "Suites and Compose projects")]
    pub(crate) faults: Vec<Kind>,
    /// Look for the images of COMMAND first in this archive or OCI layout, or replace the file's `images`.
    /// Can be repeated [default with a COMMAND: images.tar, if it exists]
    #[arg(long, value_name = "[NAME=]PATH", help_heading = "Suites and Compose projects")]
    pub(crate) images: Vec<String>,
    /// The start of the calendar, such as 2030-06-01 [default: as in the file, or with a COMMAND, the
    /// midnight after the last change to the folder's files]
    #[arg(long, value_parser = date::parse)]
    #[arg(help_heading = "Suites and Compose projects")]
    pub(crate) date: Option<u64>,
    /// Fix what seeds otherwise vary, such as speed=4,time=23:30, or all of it with `plain`. The names are
    /// order, speed, time, seconds, listings, addresses, ports, listeners and pids
    #[arg(long, value_name = "NAME=VALUE,...", conflicts_with_all = ["init", "merge"])]
    #[arg(help_heading = "The search")]
    pub(crate) machine: Option<Machine>,
    /// Leave out these services of the Compose project, such as one that needs Docker's socket
    #[arg(long, value_name = "SERVICES", value_delimiter = ',', conflicts_with_all = ["command", "init", "merge"])]
    #[arg(help_heading = "Suites and Compose projects")]
    pub(crate) omit: Vec<String>,
    /// Instead of testing, remove the images from the cache that have not been used for so many days
    #[arg(long, value_name = "DAYS", conflicts_with_all = ["file", "command", "init", "merge"])]
    #[arg(help_heading = "Suites and Compose projects")]
    pub(crate) prune_images: Option<u16>,
    /// The most runs with a fault between two chosen calls, for every three seeds of a search [default: as
    /// many as a budget of work allows, or 0 for a Compose project without a test]
    #[arg(long, value_name = "COUNT", help_heading = "The search")]
    pub(crate) crash_points: Option<usize>,
    /// The most runs of a plain suite with threads that are late at one line [default: as many as half the
    /// work of the seeds or --budget allows, or 0 for one seed]
    #[arg(long, value_name = "COUNT", conflicts_with_all = ["holds", "late_line"], help_heading = "The search")]
    pub(crate) late_tries: Option<usize>,
    /// The counted work to spend on shrinking a failure, in seconds of an ordinary core. Finding its cause
    /// may take one run for every two of them [default: 60, or 0 for one run]
    #[arg(long, value_name = "SECONDS", help_heading = "The search")]
    pub(crate) shrink_limit: Option<u32>,
    /// Write a JSON report
    #[arg(long, value_name = "FILE", help_heading = "Scripts and CI")]
    pub(crate) json: Option<PathBuf>,
    /// Run only one share of the seeds, such as 2/4 on the second of four machines
    #[arg(long, value_name = "K/N", default_value = "1/1")]
    #[arg(help_heading = "Scripts and CI")]
    pub(crate) shard: Shard,
    /// Instead of testing, combine the JSON reports of all shards, and judge the properties over all seeds
    #[arg(long, value_name = "REPORT", num_args = 1.., conflicts_with_all = ["init", "seed", "seeds", "shard"])]
    #[arg(help_heading = "Scripts and CI")]
    pub(crate) merge: Vec<PathBuf>,
    /// Run only the file's `build`, for example before shards that share a folder
    #[arg(long, conflicts_with_all = ["init", "merge"])]
    #[arg(help_heading = "Scripts and CI")]
    pub(crate) only_build: bool,
    /// Leave out the file's `build`
    #[arg(long, help_heading = "Scripts and CI")]
    pub(crate) no_build: bool,
    /// Start the servers in a copy of this folder, and hide the folder of FILE and the results from them
    #[arg(long, value_name = "DIR", conflicts_with_all = ["init", "merge"])]
    #[arg(help_heading = "Scripts and CI")]
    pub(crate) server_folder: Option<PathBuf>,
    /// Which of each host's files go to the folder nodes in the results [default: auto, or changed with a
    /// COMMAND or --server-folder]
    #[arg(long, value_name = "WHICH", value_enum)]
    #[arg(help_heading = "Scripts and CI")]
    node_files: Option<NodeFiles>,
    /// Until the faults end, send only the requests with these numbers
    #[arg(long, value_name = "NUMBERS")]
    #[arg(help_heading = "Flags that a failure prints")]
    pub(crate) only_requests: Option<Numbers>,
    /// Inject only the faults with these numbers, such as 3,7-9 or none
    #[arg(long, value_name = "NUMBERS")]
    #[arg(help_heading = "Flags that a failure prints")]
    pub(crate) only_faults: Option<Numbers>,
    /// Hold threads only at this line, for up to so many seconds, such as raft.go:123,for=2,try=7
    #[arg(long, value_name = "LINE", requires = "seed", conflicts_with = "seeds")]
    #[arg(help_heading = "Flags that a failure prints")]
    pub(crate) late_line: Option<LateLine>,
    /// Hold threads between their system calls only this many times, or never with 0
    #[arg(long, value_name = "COUNT")]
    #[arg(help_heading = "Flags that a failure prints")]
    pub(crate) holds: Option<u64>,
    /// After those holds, hold one thread at this point
    #[arg(long, value_name = "POINT", requires = "holds", requires = "seed", conflicts_with = "seeds")]
    #[arg(help_heading = "Flags that a failure prints")]
    pub(crate) hold_point: Option<ovid_engine::HoldPoint>,
    /// Inject a fault between these two calls of the seed, as fault 0. Can be repeated
    #[arg(long, value_name = "POINT", requires = "seed", conflicts_with = "seeds")]
    #[arg(help_heading = "Flags that a failure prints")]
    pub(crate) crash_point: Vec<CrashPoint>,
    /// Inject exactly this fault in place of the seed's, such as pause,n1,at=1.5,for=2. Can be repeated
    #[arg(long, requires = "seed", conflicts_with_all = ["seeds", "crash_point", "shrink_limit"])]
    #[arg(help_heading = "Flags that a failure prints")]
    pub(crate) fault: Vec<String>,
    /// Let another seed make the choices from this virtual time on, such as 1.5:2, or only those of one kind:
    /// random:2 for random bytes, turns:2 for the order of threads, holds:2 for their holds
    #[arg(long, value_name = "CHOICES:SEED", requires = "seed", conflicts_with_all = ["seeds", "shrink_limit"])]
    #[arg(help_heading = "Flags that a failure prints")]
    pub(crate) reseed: Option<Reseed>,
    /// The hash of the run to repeat. A run with another hash says why, and is not valid
    #[arg(long, requires = "one_run", conflicts_with = "seeds")]
    #[arg(help_heading = "Flags that a failure prints")]
    pub(crate) hash: Option<RunHash>,
    /// Write every system call of the failing or last seed to syscalls.log in its results folder, up to 256
    /// MiB
    #[arg(long, conflicts_with_all = ["init", "merge"])]
    #[arg(help_heading = "Debugging")]
    pub(crate) syscall_log: bool,
    #[command(flatten)]
    pub(crate) saved: SavedArgs,
    /// For the grader, which repeats failures itself: run each seed once
    #[arg(long, hide = true)]
    pub(crate) for_grader: bool,
    /// For the grader: the saved configuration of the file's Compose project
    #[arg(long, hide = true, value_name = "FILE")]
    pub(crate) compose: Option<PathBuf>,
    /// For the grader: instead of testing, unpack all --images into the cache
    #[arg(long, hide = true)]
    pub(crate) only_unpack: bool,
    /// For the grader: instead of testing, print an outline of the system file on standard input as JSON
    #[arg(long, hide = true)]
    pub(crate) only_outline: bool,
    /// For the grader: a variable that the hosts inherit. Can be repeated
    #[arg(long = "variable", hide = true, value_name = "NAME", requires = "for_grader")]
    pub(crate) variables: Vec<String>,
    /// For the grader: a file of the lab, which must be named if the suite may import an upload's Python
    /// modules. Can be repeated
    #[arg(long = "lab-file", hide = true, value_name = "PATH", requires = "for_grader")]
    pub(crate) lab_files: Vec<String>,
    /// For the grader: instead of testing, compile the suite
    #[arg(long, hide = true, requires = "for_grader")]
    pub(crate) only_compile: bool,
    /// For the grader: let the runners that can do so name their tests without running them
    #[arg(long, hide = true, requires = "for_grader")]
    pub(crate) only_list: bool,
    /// For the grader: run the suite once on Linux itself, without servers, and print its results as JSON
    #[arg(long, hide = true, requires = "for_grader")]
    pub(crate) on_linux: bool,
    #[command(flatten)]
    pub(crate) debugging: DebugArgs,
}

impl SystemArgs {
    pub(crate) fn seed_count(&self) -> u32 {
        self.seeds.unwrap_or(if self.seed.is_some() || self.saved.path.is_some() { 1 } else { 10 })
    }

    /// `ovid test -- FILE` names a file, as in other commands. A Compose file can replace the default one.
    pub(crate) fn resolved(&self) -> Self {
        match &self.command[..] {
            [word]
                if Path::new(word).is_file()
                    && (!shell::is_executable(word.as_ref())
                        || Path::new(word).extension().is_some_and(|it| it == "toml")) =>
            {
                let store =
                    if self.store == Path::new(SUITE_STORE) { "store".into() } else { self.store.clone() };
                Self { file: word.into(), command: Vec::new(), store, ..self.clone() }
            }
            [] if !self.init
                && self.file == Path::new("system.toml")
                && self.file.symlink_metadata().is_err() =>
            {
                Self {
                    file: implied::compose_beside(&self.file).unwrap_or(self.file.clone()),
                    ..self.clone()
                }
            }
            _ => self.clone(),
        }
    }

    /// The command after `--`, for a shell.
    pub(crate) fn command_line(&self) -> Option<String> {
        let words: Vec<_> = self.command.iter().map(|word| quoted(word)).collect();
        (!words.is_empty()).then(|| words.join(" "))
    }

    /// The files that the flags ask for.
    pub(crate) fn reports(&self) -> impl Iterator<Item = &Path> {
        [&self.junit, &self.json, &self.coverage].into_iter().filter_map(Option::as_deref)
    }

    /// What reports call the test.
    pub(crate) fn title(&self) -> String {
        self.command_line().map_or_else(|| self.file.display().to_string(), |line| format!("`{line}`"))
    }

    pub(crate) fn system(&self) -> anyhow::Result<System> {
        if let Some(program) = self.command.first() {
            let is_found = shell::in_path(program).is_some()
                || program.contains('/') && shell::is_executable(program.as_ref());
            ensure!(is_found, "cannot find the program `{program}`");
        }
        let mut system = match self.command_line() {
            Some(line) if self.for_grader => System::of_suite(&line),
            Some(line) => System::of_command(&line, &self.faults, &self.images),
            None => System::read(
                &self.file,
                Permissions {
                    builds: !self.no_build,
                    asks_docker: !self.for_grader,
                    images: &self.images,
                    compose: self.compose.as_deref(),
                    omitted: &self.omit,
                },
            )?,
        };
        system.test.build.take_if(|_| self.no_build);
        // A grade must not depend on the machine, and the results must not get a copy of hidden tests.
        if !self.for_grader {
            system.limits.room = Room::of_machine(&self.store);
            let is_plain = self.command.is_empty() && self.server_folder.is_none();
            system.node_files =
                self.node_files.unwrap_or(if is_plain { NodeFiles::Auto } else { NodeFiles::Changed });
        }
        // Hidden files must stay hidden, and a graded program must not get the grader's variables.
        system.inherits &= !self.for_grader && self.server_folder.is_none();
        if system.inherits {
            system.layout.first_allowed_port = first_allowed_port();
        }
        system.machines.is_graded = self.for_grader;
        if let Some(epoch_ns) = self.date {
            system.layout.epoch_ns = epoch_ns;
            system.has_date = true;
        }
        system.is_swept = self.crash_points.map_or(!system.only_probes(), |count| count > 0)
            && (self.seed_count() > 1 || self.saved.path.is_some())
            && self.only_faults.is_none()
            && !self.syscall_log
            && !GapFault::all(&system).is_empty();
        let is_plain = system.is_plain_suite() && !system.has_servers();
        ensure!(
            is_plain || self.late_tries.is_none_or(|count| count == 0),
            "--late-tries needs a suite without servers, faults or further commands"
        );
        let is_search = self.seed_count() > 1 && !self.for_grader && !self.syscall_log;
        let has_tries = is_search && self.holds.is_none() && system.has_default_holds();
        system.tries_lines = is_plain && self.late_tries.map_or(has_tries, |count| count > 0);
        if !self.lab_files.is_empty() {
            system.test.watch_imports(&self.lab_files);
        }
        match &mut system.test.suite {
            Some(suite) => {
                suite.chosen.clone_from(&self.tests);
                suite.only_lists = self.only_list;
                (suite.is_bare, suite.is_graded) = (!self.command.is_empty(), self.for_grader);
            }
            None if self.tests.is_empty() => {}
            None => bail!("--test needs `suite` or `cases` under [test] in {}", self.file.display()),
        }
        Ok(system)
    }

    pub(crate) fn settings(&self, system: &System) -> Settings {
        let is_search = self.seed_count() > 1 || self.saved.path.is_some() && self.saved.attempt.is_none();
        let shrink_limit_s = self.shrink_limit.unwrap_or(if is_search { 60 } else { 0 });
        Settings {
            store: self.store.clone(),
            jobs: self.jobs,
            time_limit_s: self.time_limit.unwrap_or(system.time_limit_s),
            selection: Selection {
                requests: self.only_requests.clone(),
                faults: self.only_faults.clone(),
                tests: Vec::new(),
            },
            late_line: self.late_line.clone(),
            holds: self.holds,
            hold_point: self.hold_point,
            machine: self.machine.unwrap_or_default(),
            shrink_limit: Duration::from_secs(shrink_limit_s.into()),
            logs_calls: self.syscall_log,
            logs_progress: true,
            measured: match self.coverage {
                Some(_) => Measured::All,
                None if self.for_grader || self.holds == Some(0) => Measured::None,
                None => Measured::Compiled,
            },
        }
    }

    pub(crate) fn search(&self) -> Seeds {
        Seeds {
            first: self.seed.unwrap_or(1),
            count: self.seed_count(),
            shard: self.shard,
            budget: self.budget.map(|seconds| Duration::from_secs(seconds.into())),
            repeats_failure: !self.for_grader,
            // With a log of system calls, even a valid run is shown.
            repeats_last: self.syscall_log,
        }
    }
}

/// The lowest port that this user may bind on this machine.
fn first_allowed_port() -> u16 {
    if rustix::process::geteuid().is_root() {
        return 0;
    }
    let setting = std::fs::read_to_string("/proc/sys/net/ipv4/ip_unprivileged_port_start");
    setting.ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0)
}

/// The store of a suite without a file. Many projects have a package named `store`.
const SUITE_STORE: &str = ".ovid-store";
