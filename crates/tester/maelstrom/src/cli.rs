//! `ovid maelstrom`: tests programs that speak the protocol of Maelstrom, Jepsen's workbench for toy
//! distributed systems. It takes the same arguments as Maelstrom.

mod args;
mod check;
mod clock;
mod host;
mod process;
mod serve;
mod virtual_time;

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context as _;
use clap::Subcommand;
use ovid_checkers::history::Validity;
use ovid_checkers::sanitizers::Reports;
use ovid_search::{NEEDS_ONE_RUN, exit_code, stop_on_signals};

use self::args::TestArgs;
use self::check::CheckArgs;
use self::host::Host;
use self::process::Launch;
use self::serve::ServeArgs;
pub use self::serve::ServePages;
use crate::results::store::Store;
use crate::results::{processor_time, report};
use crate::run::Run;

#[derive(Debug, Subcommand)]
pub enum MaelstromCommand {
    /// Test a program under a workload, with the same arguments as Maelstrom. The exit status is 0 if the
    /// result is valid, 1 if it is invalid, and 2 if it is unknown
    Test(Box<TestArgs>),
    /// Check a Jepsen history. The exit status is 0 if it is valid, 1 if it is invalid, and 2 if the result
    /// is unknown or the file cannot be checked
    Check(CheckArgs),
    /// Serve a web page for browsing the results of tests, on this machine only
    Serve(ServeArgs),
}

pub fn run(command: &MaelstromCommand, serve_pages: ServePages) -> anyhow::Result<ExitCode> {
    let args = match command {
        MaelstromCommand::Test(args) => args,
        MaelstromCommand::Check(args) => return check::run(args).map(exit_code),
        MaelstromCommand::Serve(args) => return serve::run(args, serve_pages).map(|()| ExitCode::SUCCESS),
    };
    if let Some(flag) = args.debugging.flag() {
        anyhow::ensure!(args.stepping.virtual_time, "{flag} needs --virtual-time");
        anyhow::ensure!(args.seed.is_some() && args.test_count == 1, "{flag} {NEEDS_ONE_RUN}");
    }
    let stop = stop_on_signals()?;
    if args.for_grader.is_some() {
        ovid_search::hide_from_programs()?;
    }
    if args.stepping.virtual_time {
        let result = virtual_time::test(args, &stop);
        if args.stepping.costs {
            ovid_search::print_costs();
        }
        return result.map(exit_code);
    }
    let mut worst = Validity::Valid;
    for (number, seed) in (1..).zip(args.seeds()) {
        worst = test(args, seed, number == args.test_count, &stop)?;
        if worst != Validity::Valid {
            break;
        }
    }
    Ok(exit_code(worst))
}

fn test(args: &TestArgs, seed: u64, is_last: bool, stop: &AtomicBool) -> anyhow::Result<Validity> {
    let program = process::find(&args.bin)?;
    let options = args.options()?;
    let settings = options.settings(seed);
    let load = options.workload.load(&settings);
    let mut run = Run::new(settings, load);
    let mut store = Store::create(&options)?;
    let launch = Launch {
        program,
        arguments: args.arguments.clone(),
        folders: store.folder().join("nodes"),
        logs: store.logs().to_owned(),
        shows_errors: args.log_stderr,
    };
    let mut host = Host::new(&launch);
    let ended = host.run(&mut run, &mut store, stop);
    let work = processor_time();
    store.end_progress();
    // Dropping `host`, which owns the processes, kills the nodes.
    drop(host);
    ended?;
    if stop.load(Ordering::Relaxed) {
        run.interrupt();
    }
    let mut report = report::of(&run, &options, work);
    if args.for_grader.is_none() {
        let reports =
            Reports::in_logs(store.logs(), args.sanitizers).context("cannot read the nodes' logs")?;
        report.add_sanitizers(&reports);
        store.write(&run, &report)?;
        store.results.redact(&[])?;
        report::print(&report, &run, &store.results)?;
    } else if is_last || report.validity != Validity::Valid {
        store.end_trace()?;
        report::print_for_grader(&report, &run, None)?;
    }
    Ok(report.validity)
}
