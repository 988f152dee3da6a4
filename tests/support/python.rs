//! Runs the Python tests of the master and the grader, and reports the time of each file. They mostly wait,
//! so several files run at once if sandboxes can have their own networks.

use std::cmp::Reverse;
use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::process::Command;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{fs, thread};

use super::skip::{report_skip, skip};
use super::{Run, root};

/// Every file `tests/python/test_*.py` belongs to exactly one tier.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Tier {
    /// The files in [`QUICK`], which `cargo test` runs.
    Quick,
    /// All other files, so that a new file runs without being listed.
    System,
    /// The files in [`SWEEPS`]. They are system tests too, but CI leaves them to `.ci/long`.
    Sweep,
}

impl Tier {
    fn of(file: &str) -> Self {
        if QUICK.contains(&file) {
            Self::Quick
        } else if SWEEPS.contains(&file) {
            Self::Sweep
        } else {
            Self::System
        }
    }
}

/// Runs the files of a tier, and fails if any of their tests does.
pub(crate) fn run(tier: Tier) {
    let _running = exclude();
    let (shared, others): (Vec<_>, Vec<_>) =
        files(tier).into_iter().partition(|name| ON_SHARED_PORTS.contains(&&**name));
    // The tests start hundreds of graders, and each would compile its source if PYTHONDONTWRITEBYTECODE is
    // set.
    Command::new("python3").args(["-m", "compileall", "-q", "grading", "master"]).current_dir(root()).run();
    if tier == Tier::System {
        // Otherwise the first tests that need the reduced build would compile it within their time limits.
        Command::new(root().join("master/build")).run();
    }
    let (others, reports) = (Mutex::new(others.into_iter()), Mutex::new(Vec::new()));
    let run_file = |name| {
        let report = Report::of(name);
        lock(&reports).push(report);
    };
    let run_others = || std::iter::from_fn(|| lock(&others).next()).for_each(run_file);
    thread::scope(|scope| {
        for _ in 1..if *HAS_OWN_NETWORKS { THREADS } else { 1 } {
            scope.spawn(run_others);
        }
        shared.into_iter().for_each(run_file);
        run_others();
    });
    let mut reports = lock(&reports);
    print_times(&mut reports);
    let failed = reports.iter().filter(|report| !report.has_passed);
    // `unittest` lists every test, and explains the failures after a line of equals signs.
    let explain = |Report { name, text, .. }: &Report| {
        format!("{name}:\n{}", &text[text.find("\n======").unwrap_or(0)..])
    };
    let failures: Vec<_> = failed.map(explain).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    let lines = reports.iter().flat_map(|report| report.text.lines());
    for line in lines.filter(|line| line.contains("... skipped ")) {
        if line.contains(NEEDS_CGROUP_V2) {
            report_skip(line);
        } else {
            skip(line);
        }
    }
}

/// Waits until no Python test runs, and keeps them from starting. Linux shares the CPUs among sessions, and
/// each sandbox is one, so beside them a server can need ten seconds for one second of work.
pub(crate) fn exclude() -> MutexGuard<'static, ()> {
    static RUNNING: Mutex<()> = Mutex::new(());
    lock(&RUNNING)
}

/// Without network namespaces, graded servers use the lab's ports on this machine, so only one test may run
/// them.
pub(crate) fn lock_lab_ports() -> Option<MutexGuard<'static, ()>> {
    static LAB_PORTS: Mutex<()> = Mutex::new(());
    (!*HAS_OWN_NETWORKS).then(|| lock(&LAB_PORTS))
}

/// The files of a tier. The longest come first, so that all threads finish at about the same time.
fn files(tier: Tier) -> Vec<String> {
    let mut names: Vec<String> = fs::read_dir(root().join("tests/python"))
        .expect("the folder of the tests")
        .map(|entry| entry.expect("an entry").file_name().display().to_string())
        .filter(|name| name.starts_with("test_"))
        .collect();
    for listed in [QUICK, SWEEPS, LONGEST, ON_SHARED_PORTS].concat() {
        assert!(names.iter().any(|name| name == listed), "{listed} is gone: update the lists in {}", file!());
    }
    names.retain(|name| Tier::of(name) == tier);
    let rank = |name: &str| LONGEST.iter().position(|longest| *longest == name).unwrap_or(LONGEST.len());
    names.sort_by_cached_key(|name| (rank(name), name.clone()));
    names
}

/// The result of one file.
struct Report {
    name: String,
    has_passed: bool,
    /// The output of `unittest`.
    text: String,
    wall: Duration,
    /// Includes the child processes that were waited for.
    cpu_seconds: f64,
}

impl Report {
    #[expect(clippy::disallowed_methods, reason = "the report has the real time that the file took")]
    fn of(name: String) -> Self {
        // The standard library does not report a child's CPU time, but the shell does.
        let script =
            r#"python3 -m unittest discover -v -s tests/python -p "$0"; status=$?; times; exit $status"#;
        let _ports = lock_lab_ports();
        let start = Instant::now();
        let output = Command::new("sh").args(["-c", script, &name]).current_dir(root()).output();
        let (output, wall) = (output.expect("sh is installed"), start.elapsed());
        let [times, text] =
            [output.stdout, output.stderr].map(|it| String::from_utf8_lossy(&it).into_owned());
        // The last line has the user and system time of the shell's children, as in `0m1.25s 0m0.08s`.
        let cpu_seconds = times.split_whitespace().rev().take(2).filter_map(seconds).sum();
        let has_passed =
            output.status.success() && text.contains("\nRan ") && !text.contains("\nRan 0 tests");
        Self { name, has_passed, text, wall, cpu_seconds }
    }
}

fn seconds(time: &str) -> Option<f64> {
    let (minutes, seconds) = time.strip_suffix('s')?.split_once('m')?;
    Some(minutes.parse::<f64>().ok()? * 60.0 + seconds.replace(',', ".").parse::<f64>().ok()?)
}

fn print_times(reports: &mut [Report]) {
    reports.sort_by_key(|report| Reverse(report.wall));
    let mut table = String::from("\n  wall s   CPU s  Python tests\n");
    for Report { name, wall, cpu_seconds, .. } in reports {
        writeln!(table, "{:8.1}{cpu_seconds:8.1}  {name}", wall.as_secs_f64()).expect("a string takes it");
    }
    // The test harness captures `eprintln!`, but not direct writes.
    io::stderr().write_all(table.as_bytes()).expect("standard error is open");
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

static HAS_OWN_NETWORKS: LazyLock<bool> = LazyLock::new(|| {
    let succeeds = |words: &[&str]| {
        Command::new("unshare").args(words).output().is_ok_and(|output| output.status.success())
    };
    succeeds(&["--net", "true"]) || succeeds(&["--user", "--net", "true"])
});

const THREADS: usize = 5;

/// The only skip that CI accepts. A machine has only one cgroup version, so the other is tested with mock
/// files.
const NEEDS_CGROUP_V2: &str = "no control groups of version 2";

/// The files of the first tier. Each takes a few seconds at most, and starts no sandbox.
const QUICK: &[&str] = &[
    "test_aliases.py",
    "test_class_export.py",
    "test_class_files.py",
    "test_class_rosters.py",
    "test_dry_run.py",
    "test_gradebook.py",
    "test_grading_builds.py",
    "test_grading_cgroups.py",
    "test_grading_container.py",
    "test_grading_forkserver.py",
    "test_grading_logs.py",
    "test_grading_parts.py",
    "test_grading_progress.py",
    "test_grading_reasons.py",
    "test_groups.py",
    "test_killall.py",
    "test_lab_run.py",
    "test_master_ends.py",
    "test_model_bayou.py",
    "test_model_chain.py",
    "test_model_chatroom.py",
    "test_model_commit.py",
    "test_model_paxos.py",
    "test_model_raft.py",
    "test_reports.py",
    "test_script_flags.py",
    "test_text.py",
    "test_tracing.py",
];

/// Files that run hundreds of scripts or seeds through code that other files test too.
const SWEEPS: &[&str] = &["test_episode_ends.py", "test_system_anomalies.py"];

/// The files that start first. Take them from the top of the tables that the tiers print.
const LONGEST: &[&str] = &[
    "test_docs.py",
    "test_class.py",
    "test_virtual_time.py",
    "test_search.py",
    "test_systems.py",
    "test_system_commands.py",
    "test_system_faults.py",
    "test_system_files.py",
    "test_system_regressions.py",
    "test_master.py",
];

/// Test files that use machine-wide ports, and must therefore run one at a time.
const ON_SHARED_PORTS: &[&str] = &[
    "test_containers.py",
    "test_grading_autograder.py",
    "test_grading_ovid_program.py",
    "test_grading_traces.py",
    "test_grading_ways.py",
    "test_starters.py",
];
