//! The commands that only the master and the grader call. `ovid host` runs one program on a host of its own
//! (`master/ovid_master/system/traced_host.py`), and `ovid engine` runs servers in virtual time.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, anyhow};
use clap::Args;
use ovid_engine::remote::Shelf;
use ovid_stepper::{Error, Host, Mount, NetworkPlan, Program};

#[derive(Debug, Args)]
pub(super) struct HostArgs {
    /// Show the second path at the first; the mode is `ro` or `rw`
    #[arg(long, num_args = 3, value_names = ["SHOWN", "REAL", "MODE"])]
    mount: Vec<OsString>,
    /// The port that is reserved for the host's network
    #[arg(long, requires = "network")]
    port: Option<u16>,
    /// The folder that the network shares with the relay
    #[arg(long)]
    network: Option<PathBuf>,
    /// The host name
    #[arg(long)]
    name: Option<String>,
    /// The descriptor of a Landlock ruleset
    #[arg(long)]
    landlock: Option<i32>,
    /// A folder for temporary files
    #[arg(long)]
    temporary: Option<PathBuf>,
    /// Take requests from the socket on standard input
    #[arg(long)]
    controlled: bool,
    /// The executable
    program: PathBuf,
    /// Its arguments
    arguments: Vec<OsString>,
}

#[derive(Debug, Args)]
pub(super) struct EngineArgs {
    /// Keep snapshots in this folder, so that later runs can continue from them
    #[arg(long, requires = "store_bytes")]
    store: Option<PathBuf>,
    /// The memory and the disk space for those snapshots
    #[arg(long)]
    store_bytes: Option<u64>,
}

pub(super) fn run(args: HostArgs) -> anyhow::Result<ExitCode> {
    let mut host = Host::default();
    let mounts = args.mount.as_chunks().0.iter();
    host.mounts = mounts.map(|[shown, real, mode]| Mount::new(shown, real, mode == "rw")).collect();
    host.network = args.port.zip(args.network).map(|(port, folder)| NetworkPlan::new(port, folder));
    (host.name, host.landlock, host.temporary) = (args.name, args.landlock, args.temporary);
    let mut program = Program::new(args.program, ".", 0);
    program.arguments = args.arguments;
    program.host = Some(host);
    let control = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    match ovid_stepper::supervise(&program, args.controlled.then_some(&control)) {
        // The status of a shell.
        Ok(status) => Ok(u8::try_from(status.code().unwrap_or(128 + status.signal().unwrap_or(0)))?.into()),
        Err(_) if args.controlled => Ok(ExitCode::FAILURE),
        Err(Error::Unavailable(why)) => Err(anyhow!(why)),
        Err(error) => Err(error.into()),
    }
}

pub(super) fn run_engine(args: &EngineArgs) -> anyhow::Result<ExitCode> {
    let shelf = args.store.clone().zip(args.store_bytes).map(|(store, bytes)| Shelf::new(store, bytes));
    let replies = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    ovid_engine::remote::serve(shelf, io::stdin().lock(), replies).context("virtual time has failed")?;
    Ok(ExitCode::SUCCESS)
}
