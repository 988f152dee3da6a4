//! Runs the Python tests of the master and the grader. They mostly wait, so several files run at once if
//! sandboxes can have their own networks.

use std::process::Command;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::{fs, thread};

use crate::support::{root, skip};

#[test]
fn the_python_tests_pass() {
    let mut files: Vec<(u64, String)> = fs::read_dir(root().join("tests/python"))
        .expect("the folder of the tests")
        .map(|entry| entry.expect("an entry"))
        .map(|entry| (entry.metadata().map_or(0, |file| file.len()), entry.file_name().display().to_string()))
        .filter(|(_, name)| name.starts_with("test_") && !ON_SHARED_PORTS.contains(&&**name))
        .collect();
    assert!(!files.is_empty());
    // The longest files run first, so that all threads finish at about the same time.
    files.sort_unstable();
    // The tests start hundreds of graders, and each would compile its source if PYTHONDONTWRITEBYTECODE is
    // set.
    python(&["-m", "compileall", "-q", "grading", "master"]);
    let (files, reports) = (Mutex::new(files), Mutex::new(Vec::new()));
    let run = |name: &str| {
        let _ports = lock_lab_ports();
        let report = python(&["-m", "unittest", "discover", "-v", "-s", "tests/python", "-p", name]);
        lock(&reports).push((name.to_owned(), report));
    };
    let next = || lock(&files).pop();
    let run_rest = || std::iter::from_fn(next).for_each(|(_, name)| run(&name));
    thread::scope(|scope| {
        for _ in 1..if *HAS_OWN_NETWORKS { THREADS } else { 1 } {
            scope.spawn(run_rest);
        }
        ON_SHARED_PORTS.into_iter().for_each(run);
        run_rest();
    });
    let reports = lock(&reports);
    let failures: Vec<String> = reports
        .iter()
        .filter(|(_, (is_ok, text))| !is_ok || !text.contains("\nRan ") || text.contains("\nRan 0 tests"))
        .map(|(name, (_, text))| format!("{name}:\n{text}"))
        .collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    let lines = reports.iter().flat_map(|(_, (_, text))| text.lines());
    lines.filter(|line| line.contains("... skipped ") && !line.contains(NEEDS_CGROUP_V2)).for_each(skip);
}

/// Without network namespaces, graded servers use the lab's ports on this machine, so only one test may run
/// them.
pub(crate) fn lock_lab_ports() -> Option<MutexGuard<'static, ()>> {
    static LAB_PORTS: Mutex<()> = Mutex::new(());
    (!*HAS_OWN_NETWORKS).then(|| lock(&LAB_PORTS))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs Python, and returns whether it succeeded and its standard error.
fn python(arguments: &[&str]) -> (bool, String) {
    let output =
        Command::new("python3").args(arguments).current_dir(root()).output().expect("python3 is installed");
    (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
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

/// Test files that use machine-wide ports, and must therefore run one at a time.
const ON_SHARED_PORTS: [&str; 5] = [
    "test_grading_autograder.py",
    "test_grading_ovid_program.py",
    "test_grading_traces.py",
    "test_grading_ways.py",
    "test_starters.py",
];
