//! `ovid bench archive`: measures the chat's archive in Postgres.

use std::process::ExitCode;

use clap::Args;
use ovid_testbed::cli::bench::OutputArgs;

use crate::bench::archive::{Options, run};

#[derive(Debug, Args)]
pub struct ArchiveArgs {
    /// The URL of a Postgres database. The benchmark deletes its own rows afterwards.
    #[arg(long, value_name = "URL")]
    database: String,
    /// The number of messages per second while the lag is measured.
    #[arg(long, default_value_t = 2_000, value_name = "COUNT")]
    rate: u32,
    /// How long the lag is measured, in seconds.
    #[arg(long, default_value_t = 15)]
    seconds: u32,
    /// The number of messages that are sent at full speed after the lag has been measured.
    #[arg(long, default_value_t = 200_000, value_name = "COUNT")]
    burst: u32,
    #[command(flatten)]
    output: OutputArgs,
}

impl ArchiveArgs {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        let options = Options { rate: self.rate, seconds: self.seconds, burst: self.burst };
        self.output.finish(run(&self.database, &options, self.output.ports()))
    }
}
