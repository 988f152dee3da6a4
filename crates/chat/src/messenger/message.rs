//! The messages that the servers of one cluster send each other, besides their log.

use std::net::SocketAddr;

use ovid_agent::codec::{Encoded, Reader};
use ovid_agent::{Port, Wire, WireError};
use serde::{Deserialize, Serialize};

use super::shards::ShardMessage;

/// A message from one server of a cluster to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MessengerMessage {
    /// The address for clients and the users who are online on the sender: the first message on a link.
    Here {
        /// `host:port`, as it is announced to clients; empty while the sender lacks committed records.
        clients: String,
        /// The number of sessions on the sender.
        sessions: u64,
        /// The ids of the users who have these sessions.
        online: Vec<u64>,
        /// Whether this is the answer to the other side's `Here`, and needs no answer itself. A server that has just
        /// started may have missed the one that was sent when the link came up.
        answer: bool,
    },
    /// The sessions on the sender have changed.
    Changed {
        /// The number of sessions on the sender now.
        sessions: u64,
        /// The ids of users who have come online there.
        came: Vec<u64>,
        /// The ids of users who have gone offline there.
        went: Vec<u64>,
    },
    /// The sender can apply the parts of an import from a file.
    CanImport {
        /// The id of its agent.
        id: String,
        /// Whether this answers the same message of the other side.
        answer: bool,
    },
    /// From the leader: the known servers of other clusters.
    Clusters {
        /// The tag of each cluster, with the addresses of its servers for clients.
        heard: Vec<(String, Vec<SocketAddr>)>,
    },
    /// In a chat with shards. These carry all records, so they are not JSON.
    #[serde(skip)]
    Shard(ShardMessage),
}

/// The first byte of a [`ShardMessage`], with which no JSON begins.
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
