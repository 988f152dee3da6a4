//! `ovid bench herd`.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, ValueEnum};
use ovid_testbed::cli::bench::run_in_namespace;

use crate::bench::{Options, run};

#[derive(Debug, Args)]
pub struct HerdArgs {
    /// The network sizes to measure, in nodes. Each node has one user.
    #[arg(long, value_delimiter = ',', default_values_t = [3, 10, 30], value_name = "LIST")]
    nodes: Vec<usize>,
    /// How many messages one user sends to the others.
    #[arg(long, default_value_t = 300, value_name = "COUNT")]
    messages: usize,
    /// How many messages that user sends per second.
    #[arg(long, default_value_t = 20, value_name = "COUNT")]
    rate: u32,
    /// How many messages a new node fetches.
    #[arg(long, default_value_t = 10_000, value_name = "COUNT")]
    history: usize,
    /// How many groups one node follows.
    #[arg(long, default_value_t = 10_000, value_name = "COUNT")]
    groups: usize,
    /// How long to measure the traffic of idle nodes.
    #[arg(long, default_value_t = 20, value_name = "SECONDS")]
    seconds: u64,
    /// Also measure an IRC server.
    #[arg(long)]
    peer: Option<HerdPeer>,
    /// The ngIRCd executable.
    #[arg(long, default_value = "ngircd", value_name = "PATH")]
    peer_bin: PathBuf,
    /// Write every sample, the machine and the command as JSON; `-` writes to standard output instead of the
    /// table.
    #[arg(long, value_name = "PATH")]
    json: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum HerdPeer {
    Ngircd,
}

impl HerdArgs {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        let options = Options {
            nodes: self.nodes,
            messages: self.messages,
            rate: self.rate,
            history: self.history,
            groups: self.groups,
            idle: Duration::from_secs(self.seconds),
            ngircd: self.peer.map(|HerdPeer::Ngircd| self.peer_bin),
        };
        run_in_namespace(&options.nodes, self.json, |setup| run(&options, setup))
    }
}
