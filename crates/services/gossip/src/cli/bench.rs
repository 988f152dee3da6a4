//! `ovid bench gossip`.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, ValueEnum};
use ovid_testbed::cli::bench::run_in_namespace;

use crate::bench::{Options, run};

#[derive(Debug, Args)]
pub struct GossipArgs {
    /// The cluster sizes to measure.
    #[arg(long, value_delimiter = ',', default_values_t = [10, 30, 100], value_name = "LIST")]
    members: Vec<usize>,
    /// How many members to kill, one at a time.
    #[arg(long, default_value_t = 5, value_name = "COUNT")]
    kills: usize,
    /// How many events to publish.
    #[arg(long, default_value_t = 5, value_name = "COUNT")]
    events: usize,
    /// How long to measure the idle cluster.
    #[arg(long, default_value_t = 60, value_name = "SECONDS")]
    seconds: u64,
    /// Also measure Serf.
    #[arg(long)]
    peer: Option<GossipPeer>,
    /// The Serf executable.
    #[arg(long, default_value = "serf", value_name = "PATH")]
    peer_bin: PathBuf,
    /// Write all samples, a description of the machine and the command line to this file as JSON; with `-`,
    /// print the JSON instead of the table.
    #[arg(long, value_name = "PATH")]
    json: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum GossipPeer {
    Serf,
}

impl GossipArgs {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        let options = Options {
            members: self.members,
            kills: self.kills,
            events: self.events,
            idle: Duration::from_secs(self.seconds),
            serf: self.peer.map(|GossipPeer::Serf| self.peer_bin),
        };
        run_in_namespace(&options.members, self.json, |setup| run(&options, setup))
    }
}
