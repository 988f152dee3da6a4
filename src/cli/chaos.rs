//! `ovid chaos`: the list of services.

use std::process::ExitCode;

use clap::Args;
use ovid_chat::cli::chaos::ChatTarget;
use ovid_gossip::cli::chaos::{GossipTarget, KeysTarget};
use ovid_herd::cli::chaos::HerdTarget;
use ovid_kvs::cli::chaos::KvsTarget;
use ovid_testbed::cli::chaos;

/// The service under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Service {
    /// The key-value store
    Kvs,
    /// Two clusters of chat servers
    Chat,
    /// A cluster of gossip daemons
    Gossip,
    /// The keys, sessions and locks of gossip daemons; --servers is the number of voters
    Keys,
    /// Herd nodes
    Herd,
}

#[derive(Debug, Args)]
#[group(id = "chaos-service")]
pub(super) struct ChaosArgs {
    /// The service to test
    #[arg(long, default_value = "kvs")]
    service: Service,
    #[command(flatten)]
    options: chaos::ChaosArgs,
}

pub(super) fn run(args: &ChaosArgs) -> anyhow::Result<ExitCode> {
    match args.service {
        Service::Kvs => chaos::run::<KvsTarget>(&args.options),
        Service::Chat => chaos::run::<ChatTarget>(&args.options),
        Service::Gossip => chaos::run::<GossipTarget>(&args.options),
        Service::Keys => chaos::run::<KeysTarget>(&args.options),
        Service::Herd => chaos::run::<HerdTarget>(&args.options),
    }
}
