//! The `ovid chaos` options that select where the replicated logs are stored: the built-in Raft or JetStream.

use std::path::PathBuf;

use anyhow::ensure;

use crate::chaos::engine::Engine;

#[derive(Debug, clap::Args)]
pub(super) struct EngineArgs {
    /// The engine that stores the replicated logs of kvs and chat
    #[arg(long, default_value = "raft")]
    engine: EngineName,
    /// The executable for --engine jetstream [default: nats-server]
    #[arg(long, value_name = "PATH")]
    engine_bin: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum EngineName {
    /// The servers' built-in Raft
    Raft,
    /// Three nats-servers, which are also killed and frozen; their ports start 100 above the base port
    Jetstream,
}

impl EngineArgs {
    pub(super) fn engine(&self, has_log: bool) -> anyhow::Result<Engine> {
        if self.engine == EngineName::Raft {
            ensure!(self.engine_bin.is_none(), "--engine-bin needs --engine jetstream");
            return Ok(Engine::default());
        }
        ensure!(has_log, "--engine jetstream: only kvs and chat have a replicated log");
        Ok(Engine::jetstream(self.engine_bin.clone().unwrap_or_else(|| "nats-server".into())))
    }
}
