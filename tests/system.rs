//! The system tests: real servers under faults, sandboxes, browsers, benchmarks, other programs, and all
//! seeds of the simulations. They are too slow for `cargo test`, so run `cargo test --test system`.
//!
//! They follow the rules in `all.rs`. To run a subset, name a module: `cargo test --test system server::tls`.

mod bench;
mod guide;
mod maelstrom;
mod server;
mod service;
mod support;
mod trace;
mod virtual_time;

use self::support::python::{self, Tier};
use self::support::{Run, cargo};

#[test]
fn all_other_python_tests_pass() {
    python::run(Tier::System);
}

#[test]
fn the_python_sweeps_pass() {
    python::run(Tier::Sweep);
}

/// Repeats the tests that use `ovid_sim::tiers`, on one thread to leave time for those with real servers.
#[test]
fn the_simulations_hold_with_all_their_seeds() {
    for targets in [&["--lib"][..], &["--test", "all", "sim::runs"]] {
        let mut tests = cargo("test");
        tests.args(targets).env("OVID_ALL_SEEDS", "1").env("RUST_TEST_THREADS", "1");
        let run = tests.run();
        assert!(run.is_ok() && run.stdout.contains(" ... ok"), "{}{}", run.stdout, run.stderr);
    }
}
