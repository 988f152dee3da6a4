//! `ovid bench shards`: benchmarks the key-value store with replication and sharding.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, value_parser};
use ovid_testbed::cli::bench::OutputArgs;

use crate::bench::{Options, run};

#[derive(Debug, Args)]
pub struct ShardsArgs {
    /// The shard counts to measure.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 2, 4], value_name = "LIST", value_parser = value_parser!(u32).range(1..=256))]
    shards: Vec<u32>,
    /// The number of clients, each with one request in flight.
    #[arg(long, default_value_t = 48, value_name = "COUNT", value_parser = value_parser!(u16).range(1..=200))]
    clients: u16,
    /// The duration of each measurement, in seconds.
    #[arg(long, default_value_t = 2)]
    seconds: u64,
    /// How many times to repeat each measurement.
    #[arg(long, default_value_t = 5, value_name = "COUNT", value_parser = value_parser!(u16).range(1..))]
    repeats: u16,
    /// The size of the shard to migrate; up to five copies are held in memory. 0 skips the migration.
    #[arg(long, default_value_t = 100, value_name = "MIB")]
    move_mib: u32,
    /// The data folder of the servers [default: the system's temporary folder].
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

impl ShardsArgs {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        let options = Options {
            shards: self.shards,
            clients: self.clients.into(),
            duration: Duration::from_secs(self.seconds),
            repeats: self.repeats.into(),
            move_mib: self.move_mib.into(),
            data: self.data.unwrap_or_else(std::env::temp_dir),
        };
        self.output.finish(run(&options, self.output.ports()))
    }
}
