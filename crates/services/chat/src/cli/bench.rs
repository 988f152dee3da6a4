//! `ovid bench chat`: measures the chat as its clients see it.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use ovid_testbed::cli::bench::OutputArgs;

use crate::bench::{Options, run};

#[derive(Debug, Args)]
pub struct ChatArgs {
    /// The number of servers in the cluster.
    #[arg(long, default_value_t = 3, value_name = "COUNT")]
    servers: usize,
    /// The length of a message, in bytes.
    #[arg(long, default_value_t = 200)]
    bytes: usize,
    /// The message counts for the client-to-client phase, which runs once with each count.
    #[arg(long, value_delimiter = ',', default_values_t = [10_000, 100_000], value_name = "LIST")]
    messages: Vec<u64>,
    /// The number of messages that a sending client keeps in flight.
    #[arg(long, default_value_t = 1024, value_name = "COUNT")]
    in_flight: usize,
    /// The number of remote clusters in the cross-cluster phase; 0 skips this phase.
    #[arg(long, default_value_t = 5, value_name = "COUNT")]
    clusters: usize,
    /// The number of servers in each remote cluster.
    #[arg(long, default_value_t = 1, value_name = "COUNT")]
    cluster_servers: usize,
    /// The number of messages sent to each remote cluster, where one client receives them.
    #[arg(long, default_value_t = 2_000, value_name = "COUNT")]
    cluster_messages: u64,
    /// The number of clients that each send one message per second; 0 skips this phase.
    #[arg(long, default_value_t = 1_000, value_name = "COUNT")]
    crowd: usize,
    /// How long the --crowd clients keep sending, in seconds, after a warm-up of 2 s.
    #[arg(long, default_value_t = 10.0, value_name = "SECONDS")]
    crowd_seconds: f64,
    /// The number of messages that are stored before memory is measured; 0 skips this phase.
    #[arg(long, default_value_t = 1_000_000, value_name = "COUNT")]
    stored: u64,
    /// How long the chat is compared with the bare replicated log, in seconds, after a warm-up of 0.5 s; 0
    /// skips this phase.
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// The number of times that each measurement is repeated.
    #[arg(long, default_value_t = 3, value_name = "COUNT")]
    repeats: usize,
    /// The data folder of the servers [default: the system's temporary folder].
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

impl ChatArgs {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        let options = Options {
            servers: self.servers,
            repeats: self.repeats,
            bytes: self.bytes,
            messages: self.messages,
            in_flight: self.in_flight,
            clusters: self.clusters,
            cluster_servers: self.cluster_servers,
            cluster_messages: self.cluster_messages,
            crowd: self.crowd,
            crowd_seconds: self.crowd_seconds,
            stored: self.stored,
            seconds: self.seconds,
            data: self.data.unwrap_or_else(std::env::temp_dir),
        };
        self.output.finish(run(&options, self.output.ports()))
    }
}
