//! The messages that the servers of one cluster exchange outside the replicated log.

use std::net::SocketAddr;

use ovid_agent::codec::{Encoded, Reader};
use ovid_agent::{Port, Wire, WireError};
use serde::{Deserialize, Serialize};

use super::shards::ShardMessage;

/// A message from one server of a cluster to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MessengerMessage {
    /// The first message on a link: the sender's client address and online users.
    Here {
        /// The `host:port` advertised to clients. Empty while the sender is catching up.
        clients: String,
        /// The number of sessions on the sender.
        sessions: u64,
        /// The ids of the users who are online at the sender.
        online: Vec<u64>,
        /// Whether this is a reply to the peer's `Here`, and so needs no reply itself. Replies are needed
        /// because a server that has just started may have missed the `Here` sent when the link came up.
        answer: bool,
    },
    /// The sessions on the sender have changed.
    Changed {
        /// The number of sessions on the sender now.
        sessions: u64,
        /// The ids of users who have come online at the sender.
        came: Vec<u64>,
        /// The ids of users who have gone offline at the sender.
        went: Vec<u64>,
    },
    /// The sender supports file imports.
    CanImport {
        /// The sender's agent id.
        id: String,
        /// Whether this is a reply to the peer's `CanImport`.
        answer: bool,
    },
    /// From the leader: the known servers of other clusters.
    Clusters {
        /// Each cluster's tag and its servers' client addresses.
        heard: Vec<(String, Vec<SocketAddr>)>,
    },
    /// A message between the agents of a sharded chat. Every log record travels in such a message, so for
    /// speed they use a binary encoding instead of JSON.
    #[serde(skip)]
    Shard(ShardMessage),
}

/// The first byte of a [`ShardMessage`]. No JSON text starts with it.
const SHARD: u8 = 1;

impl Wire for MessengerMessage {
    fn encode(&self, bytes: &mut Vec<u8>) {
        if let Self::Shard(message) = self {
            bytes.push(SHARD);
            return message.put(bytes);
        }
        serde_json::to_writer(bytes, self).expect("all other messages can be written as JSON");
    }

    fn decode(_: Port, bytes: &[u8]) -> Result<Self, WireError> {
        match bytes {
            [SHARD, rest @ ..] => Reader::copying(rest).read_all().map(Self::Shard),
            _ => serde_json::from_slice(bytes).map_err(|error| WireError::new(error.to_string())),
        }
    }

    fn kind(&self) -> &'static str {
        match self {
            Self::Here { .. } => "here",
            Self::Changed { .. } => "changed",
            Self::CanImport { .. } => "can_import",
            Self::Clusters { .. } => "clusters",
            Self::Shard(message) => message.kind(),
        }
    }
}
