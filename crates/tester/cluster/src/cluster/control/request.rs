//! The command line of `ovid-control`.

use clap::{Args, Parser, ValueEnum};
use ovid_agent::sorted::SortedSet;

use crate::cluster::mailbox::variable;

/// Controls the servers of `ovid test`
#[derive(Parser)]
#[command(name = "ovid-control")]
pub(super) enum Request {
    /// Start servers, and wait until they have opened a port
    Start(Start),
    /// Send SIGTERM, and SIGKILL after `stop-timeout`
    Stop(Servers),
    /// Kill all processes of these servers
    Kill(Servers),
    /// Kill servers, with the loss of unsynced writes and without closing their connections
    PowerLoss(Servers),
    /// Freeze servers
    Pause(Servers),
    /// Let paused servers continue
    Resume(Servers),
    /// Give servers an empty disk, and restart them unless they are stopped
    Wipe(Servers),
    /// Cut the links between groups of servers. Those that are not named form one more group
    Partition {
        #[arg(required = true, value_name = "NAME,NAME")]
        groups: Vec<String>,
    },
    /// Cut servers off from all hosts, including the test's
    Disconnect(Servers),
    /// Cut the links from servers to all other hosts, or those to them
    Cut {
        direction: Direction,
        #[command(flatten)]
        servers: Servers,
    },
    /// Undo `disconnect` and `cut`
    Connect(Servers),
    /// Delay the messages that servers send, or end their delay with 0
    Delay {
        #[arg(value_name = "NAME,NAME")]
        names: String,
        #[arg(value_parser = clap::value_parser!(u64).range(..=3_600_000))]
        milliseconds: u64,
    },
    /// Lose the next replies of servers, and reset the connection of each
    LoseReplies {
        #[arg(value_name = "NAME,NAME")]
        names: String,
        count: u32,
    },
    /// Reset all connections of these servers
    Reset(Servers),
    /// Undo `partition` and every `disconnect` and `cut`
    Heal,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Direction {
    From,
    To,
}

#[derive(Args)]
pub(super) struct Start {
    /// Set a variable until the next `start`
    #[arg(long, short, value_name = "NAME=VALUE", value_parser = variable)]
    pub(super) env: Vec<(String, String)>,
    /// Start with an empty disk
    #[arg(long)]
    pub(super) fresh: bool,
    /// Do not wait for a port
    #[arg(long)]
    pub(super) no_wait: bool,
    #[command(flatten)]
    servers: Servers,
}

#[derive(Args)]
pub(super) struct Servers {
    #[arg(required = true, value_name = "NAME", value_delimiter = ',')]
    names: Vec<String>,
}

impl Request {
    /// The ids of the servers that it names, or a message. Only a partition has more than one group.
    pub(super) fn groups(
        &self,
        id_of: impl Fn(&str) -> Result<u32, String>,
    ) -> Result<Vec<Vec<u32>>, String> {
        let mut seen = SortedSet::new();
        let mut find = |name: &str| {
            let id = id_of(name)?;
            if seen.insert(id) { Ok(id) } else { Err(format!("{name} is named twice")) }
        };
        match self {
            Self::Heal => Ok(Vec::new()),
            Self::Partition { groups } => {
                groups.iter().map(|it| it.split(',').map(&mut find).collect()).collect()
            }
            Self::Delay { names, .. } | Self::LoseReplies { names, .. } => {
                Ok(vec![names.split(',').map(find).collect::<Result<_, _>>()?])
            }
            Self::Start(Start { servers, .. })
            | Self::Cut { servers, .. }
            | Self::Reset(servers)
            | Self::Stop(servers)
            | Self::Kill(servers)
            | Self::PowerLoss(servers)
            | Self::Pause(servers)
            | Self::Resume(servers)
            | Self::Wipe(servers)
            | Self::Disconnect(servers)
            | Self::Connect(servers) => {
                Ok(vec![servers.names.iter().map(|name| find(name)).collect::<Result<_, _>>()?])
            }
        }
    }
}
