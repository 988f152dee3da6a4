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
    /// The number of messages from one client to another, with one phase for each number.
    #[arg(long, value_delimiter = ',', default_values_t = [10_000, 100_000], value_name = "LIST")]
    messages: Vec<u64>,
    /// The number of messages that a sending client keeps in flight.
    #[arg(long, default_value_t = 1024, value_name = "COUNT")]
    in_flight: usize,
    /// The number of other clusters; 0 skips this phase.
    #[arg(long, default_value_t = 5, value_name = "COUNT")]
    clusters: usize,
    /// The number of servers in each of the other clusters.
    #[arg(long, default_value_t = 1, value_name = "COUNT")]
    cluster_servers: usize,
    /// The number of messages to one client in each of the other clusters.
    #[arg(long, default_value_t = 2_000, value_name = "COUNT")]
    cluster_messages: u64,
    /// The number of clients that each send one message per second; 0 skips this phase.
    #[arg(long, default_value_t = 1_000, value_name = "COUNT")]
    crowd: usize,
    /// How long these clients send, in seconds, after a warm-up of 2 s.
    #[arg(long, default_value_t = 10.0, value_name = "SECONDS")]
    crowd_seconds: f64,
    /// The number of messages that are stored before memory is measured; 0 skips this phase.
    #[arg(long, default_value_t = 1_000_000, value_name = "COUNT")]
    stored: u64,
    /// The duration of the comparison with the bare log, in seconds, after a warm-up of 0.5 s; 0 skips this
    /// phase.
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// How often each measurement is repeated.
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
