//! Runs the Python tests of the master and the grader. They mostly wait, so two files run in parallel if sandboxes can have their own networks.

use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::{fs, thread};

/// Files whose tests use ports of the whole machine, and therefore run one after the other.
const ON_SHARED_PORTS: [&str; 5] = [
    "test_grading_autograder.py",
    "test_grading_ovid_program.py",
    "test_grading_traces.py",
    "test_grading_ways.py",
    "test_starters.py",
];

#[test]
fn the_python_tests_pass() {
    let mut files: Vec<(u64, String)> = fs::read_dir(root().join("tests/python"))
        .expect("the folder of the tests")
        .map(|entry| entry.expect("an entry"))
        .map(|entry| (entry.metadata().map_or(0, |file| file.len()), entry.file_name().display().to_string()))
        .filter(|(_, name)| name.starts_with("test_") && !ON_SHARED_PORTS.contains(&&**name))
        .collect();
    assert!(!files.is_empty());
    // The longest files run first, so that both threads end at about the same time.
    files.sort_unstable();
    let files = Mutex::new(files);
    let failures = Mutex::new(Vec::new());
    let run_rest = || {
        while let Some((_, name)) = take(&files) {
            run(&name, &failures);
        }
    };
    thread::scope(|scope| {
        if has_own_networks() {
            scope.spawn(run_rest);
        }
        for name in ON_SHARED_PORTS {
            run(name, &failures);
        }
        run_rest();
    });
    let failures = failures.into_inner().expect("no thread has panicked");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn take<T>(list: &Mutex<Vec<T>>) -> Option<T> {
    list.lock().expect("no thread has panicked").pop()
}

fn run(name: &str, failures: &Mutex<Vec<String>>) {
    let output = Command::new("python3")
        .args(["-m", "unittest", "discover", "-s", "tests/python", "-p", name])
        .current_dir(root())
        .output()
        .expect("python3 is installed");
    let stderr = String::from_utf8_lossy(&output.stderr);
    // A run without any test is a failure.
    if !output.status.success() || !stderr.contains("\nRan ") || stderr.contains("\nRan 0 tests") {
        failures.lock().expect("no thread has panicked").push(format!("{name}:\n{stderr}"));
    }
}

fn has_own_networks() -> bool {
    let succeeds = |words: &[&str]| {
        Command::new("unshare").args(words).output().is_ok_and(|output| output.status.success())
    };
    succeeds(&["--net", "true"]) || succeeds(&["--user", "--net", "true"])
}
