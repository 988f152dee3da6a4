//! The quick Python tests of the master and the grader. Each file takes a few seconds at most, and starts no
//! sandbox. `.ci/jobs.mk` reads this list, and makes a job of every other file.

use std::io::{self, Write as _};
use std::process::Command;

use crate::support::{OVID, Run, lock_lab_ports, root};

fn run(file: &str) {
    let _ports = lock_lab_ports();
    let mut command = Command::new("python3");
    command.arg(root().join("tests/python/run.py")).arg(file);
    // Otherwise a grader could spend minutes on building its own.
    let run = command.env("OVID_BIN", OVID).run();
    // The test harness captures `print!`, but not direct writes.
    io::stdout().write_all(run.stdout.as_bytes()).expect("standard output is open");
    assert!(run.is_ok(), "tests/python/run.py {file} has failed\n{}", run.stderr);
}

macro_rules! files {
    ($($file:ident)*) => {
        $(#[test]
        fn $file() {
            run(stringify!($file));
        })*
    };
}

files! {
    test_aliases
    test_class_export
    test_class_extensions
    test_class_files
    test_class_imports
    test_class_ledger
    test_class_rosters
    test_class_settings
    test_corpus
    test_decision
    test_dry_run
    test_gradebook
    test_grading_builds
    test_grading_cgroups
    test_grading_container
    test_grading_forkserver
    test_grading_logs
    test_grading_parts
    test_grading_progress
    test_grading_reasons
    test_groups
    test_killall
    test_ledger
    test_lab_run
    test_master_ends
    test_model_bayou
    test_model_chain
    test_model_chatroom
    test_model_commit
    test_model_paxos
    test_model_raft
    test_reports
    test_reuse
    test_script_flags
    test_text
    test_tracing
}
