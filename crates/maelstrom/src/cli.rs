//! `ovid maelstrom`: tests programs that speak the protocol of Maelstrom, Jepsen's workbench for toy
//! distributed systems. It takes the same arguments as Maelstrom.

pub mod args;
mod check;
pub mod host;
pub mod html;
mod plot;
pub mod process;
pub mod report;
mod results_edn;
pub mod sanitizers;
mod serve;
pub mod store;
mod timeline;
pub mod virtual_time;

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context as _;
use clap::Subcommand;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use self::args::TestArgs;
use self::check::CheckArgs;
use self::host::Host;
use self::process::Launch;
use self::report::Report;
use self::sanitizers::Reports;
use self::serve::ServeArgs;
pub use self::serve::ServePages;
use self::store::Store;
use self::virtual_time::recording::Evidence as _;
use crate::history::Validity;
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
    let stop = stop_on_signals()?;
    if args.stepping.virtual_time {
        return virtual_time::test(args, &stop).map(exit_code);
    }
    // Nodes run as the same user. They must not read the solutions in this program, or write to its output,
    // through /proc. In virtual time they have a /proc of their own.
    #[cfg(target_os = "linux")]
    if args.for_grader.is_some() {
        rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable)?;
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

/// The first signal sets the flag, which stops the nodes. A second one exits this process, in case the
/// checker takes too long.
pub fn stop_on_signals() -> std::io::Result<Arc<AtomicBool>> {
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        signal_hook::flag::register_conditional_shutdown(signal, 130, Arc::clone(&stop))?;
        signal_hook::flag::register(signal, Arc::clone(&stop))?;
    }
    Ok(stop)
}

pub fn exit_code(validity: Validity) -> ExitCode {
    ExitCode::from(match validity {
        Validity::Valid => 0,
        Validity::Invalid => 1,
        Validity::Unknown => 2,
    })
}

fn test(args: &TestArgs, seed: u64, is_last: bool, stop: &AtomicBool) -> anyhow::Result<Validity> {
    let program = process::find(&args.bin)?;
    let settings = args.settings(seed)?;
    let load = args.load(&settings);
    let mut run = Run::new(settings, load);
    let mut store = Store::create(args)?;
    let launch = Launch {
        program,
        arguments: args.arguments.clone(),
        folders: store.folder().join("nodes"),
        logs: store.logs().to_owned(),
        shows_errors: args.log_stderr,
    };
    let mut host = Host::new(&launch);
    let ended = host.run(&mut run, &mut store, stop);
    let work = host::processor_time();
    store.end_progress();
    // Dropping `host`, which owns the processes, kills the nodes.
    drop(host);
    ended?;
    if stop.load(Ordering::Relaxed) {
        run.interrupt();
    }
    let mut report = Report::of(&run, args, work);
    if args.for_grader.is_none() {
        let reports =
            Reports::in_logs(store.logs(), args.sanitizers).context("cannot read the nodes' logs")?;
        reports.assign_blame(&mut report);
        store.write(&run, &report)?;
        report.print(&run, store.folder())?;
    } else if is_last || report.validity != Validity::Valid {
        store.end_trace()?;
        report.print_for_grader(&run, None)?;
    }
    Ok(report.validity)
}
