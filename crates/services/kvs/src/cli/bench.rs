//! `ovid bench shards` and `ovid bench keys`: the options of the store's benchmarks.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, value_parser};
use ovid_testbed::cli::bench::OutputArgs;

use crate::bench::keys::{self, System};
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

#[derive(Debug, Args)]
pub struct KeysArgs {
    /// The systems to measure. The ratios compare them with the first.
    #[arg(long, value_delimiter = ',', default_value = "consul,gossip,kvs", value_name = "LIST")]
    systems: Vec<System>,
    /// The Consul program.
    #[arg(long, default_value = "consul", value_name = "PATH")]
    consul: PathBuf,
    /// The number of clients, each with one request in flight.
    #[arg(long, default_value_t = 64, value_name = "COUNT", value_parser = value_parser!(u16).range(1..=1000))]
    clients: u16,
    /// The number of keys, each with a value of 100 bytes.
    #[arg(long, default_value_t = 100_000, value_name = "COUNT", value_parser = value_parser!(u32).range(1000..=10_000_000))]
    keys: u32,
    /// The duration of each measurement, in seconds.
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    /// How many times to repeat each measurement.
    #[arg(long, default_value_t = 5, value_name = "COUNT", value_parser = value_parser!(u16).range(1..))]
    repeats: u16,
    /// The data folder of the servers [default: the system's temporary folder].
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

impl KeysArgs {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        let options = keys::Options {
            systems: self.systems,
            consul: self.consul,
            clients: self.clients.into(),
            keys: self.keys.try_into()?,
            duration: Duration::from_secs(self.seconds),
            repeats: self.repeats.into(),
            data: self.data.unwrap_or_else(std::env::temp_dir),
        };
        self.output.finish(keys::run(&options, self.output.ports()))
    }
}
