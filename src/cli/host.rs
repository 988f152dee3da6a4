//! `ovid host`: runs one program on a host of its own, for the master and the grader. See
//! `master/ovid_master/system/traced_host.py`.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufReader};
use std::net::Ipv4Addr;
use std::os::fd::AsFd as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use clap::Args;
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
    /// The host's own address
    #[arg(long, requires = "network")]
    address: Option<Ipv4Addr>,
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
    /// Run in virtual time, with this seed for random numbers and thread scheduling
    #[arg(long, requires_all = ["controlled", "port"])]
    seed: Option<u64>,
    /// Discard unsynced writes when the program ends
    #[arg(long, requires = "seed")]
    power_loss: bool,
    /// Give the program standard input, and treat its standard output as messages
    #[arg(long, requires = "seed")]
    interactive: bool,
    /// The executable
    program: PathBuf,
    /// Its arguments
    arguments: Vec<OsString>,
}

pub(super) fn run(args: HostArgs) -> anyhow::Result<ExitCode> {
    let mut host = Host::default();
    let mounts = args.mount.as_chunks().0.iter();
    host.mounts = mounts.map(|[shown, real, mode]| Mount::new(shown, real, mode == "rw")).collect();
    host.network = args.port.zip(args.network).map(|(port, folder)| NetworkPlan::new(port, folder));
    host.network.iter_mut().for_each(|network| network.address = args.address);
    (host.name, host.landlock, host.temporary) = (args.name, args.landlock, args.temporary);
    let mut program = Program::new(args.program, ".", args.seed.unwrap_or(0));
    program.arguments = args.arguments;
    program.pid = 100 + u32::try_from(program.seed % 30_000)?;
    program.stall_limit = STALL_LIMIT;
    program.host = Some(host);
    program.loses_unsynced_writes = args.power_loss;
    program.is_interactive = args.interactive;
    let control = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    if args.seed.is_some() {
        ovid_stepper::serve(&program, BufReader::new(&control), &control)
            .context("cannot run the server under the stepper")?;
        return Ok(ExitCode::SUCCESS);
    }
    match ovid_stepper::supervise(&program, args.controlled.then_some(&control)) {
        // The status of a shell.
        Ok(status) => Ok(u8::try_from(status.code().unwrap_or(128 + status.signal().unwrap_or(0)))?.into()),
        Err(_) if args.controlled => Ok(ExitCode::FAILURE),
        Err(Error::Unavailable(why)) => Err(anyhow!(why)),
        Err(error) => Err(error.into()),
    }
}

/// How long a server may run without a call that the stepper handles. The limit is short because a
/// busy-waiting server wastes this much time in every test before the grader falls back to real time.
const STALL_LIMIT: Duration = Duration::from_secs(3);
