//! `ovid herd manager`: runs a manager for the original Herd, the 2012 predecessor of `ovid herd`. A manager
//! is a directory server: nodes register with it, and clients query it to find nodes.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::anyhow;
use clap::Args;
use ovid_agent::Registry;
use ovid_grid::daemon::box_address;
use ovid_grid::grid::{RunArgs, run_box};
use ovid_server::config::{Finding, Format, read};
use serde_json::json;

use crate::original::manager::Manager;

#[derive(Debug, Args)]
pub(super) struct ManagerArgs {
    /// The address to listen on. Clients connect to port 8338, other managers to port 8339
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1")]
    listen: IpAddr,
    /// The address of another manager to join; can be repeated
    #[arg(long, value_name = "ADDRESS")]
    join: Vec<IpAddr>,
    /// Log more to standard error
    #[arg(short, long, action = clap::ArgAction::Count)]
    verbose: u8,
    /// Exit when standard input, a pipe from the parent process, is closed
    #[arg(long, hide = true)]
    die_with_parent: bool,
}

pub(super) fn run(args: &ManagerArgs, registry: &Registry) -> anyhow::Result<ExitCode> {
    ovid_server::cli::start_log(args.verbose);
    let at = SocketAddr::new(args.listen, Manager::PORT);
    let on = box_address(at);
    let join: Vec<SocketAddr> =
        args.join.iter().map(|other| SocketAddr::new(*other, Manager::TABLE_PORT)).collect();
    let configuration = json!({
        "manager": { "type": "herd-manager", "box": on.to_string(), "attrs": { "at": at, "join": join } },
        "host": { "type": "box", "box": on.to_string(), "attrs": { "control": false, "name": "herd-manager", "plain": true } },
    });
    let configuration = read(&configuration.to_string(), Format::Json, registry).map_err(|findings| {
        anyhow!("{}", findings.iter().map(|finding: &Finding| &*finding.what).collect::<Vec<_>>().join("; "))
    })?;
    let mut run = RunArgs::plain(PathBuf::new(), on);
    run.die_with_parent = args.die_with_parent;
    run_box(&run, configuration, registry)
}
