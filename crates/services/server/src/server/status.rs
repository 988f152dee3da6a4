//! The replies to `status`: one line of JSON about one server.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::LogStatus;
use ovid_agent::grid::ServerId;
use ovid_agent::time::Time;
use serde::{Deserialize, Serialize};

use super::link_manager::{LinkManager, PeerState};

/// The status of a lab server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub id: u16,
    /// The number of servers in the grid.
    pub n: u16,
    /// The uptime in milliseconds.
    pub uptime_ms: u64,
    /// The number of messages in the message log.
    pub messages: u64,
    /// The size of the message log in bytes.
    pub log_bytes: u64,
    /// Broadcasts from masters that were rejected because the log was full.
    pub broadcasts_refused: u64,
    /// Messages from other servers that were dropped because the log was full.
    pub messages_dropped: u64,
    /// The bytes queued for other servers.
    pub bytes_queued: u64,
    /// Links that were dropped because their send queue was full.
    pub links_dropped: u64,
    /// All other servers, in order of id.
    pub peers: Vec<PeerStatus>,
}

/// A lab server's view of one of its peers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerStatus {
    pub id: u16,
    /// `alive`, `suspected` or `absent`.
    pub state: PeerState,
    /// The time since data was last received, in milliseconds. Omitted if there is no link.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub silent_ms: Option<u64>,
}

/// The status of a box.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "full", derive(utoipa::ToSchema))]
pub struct BoxStatus {
    /// The address of the box.
    #[serde(rename = "box")]
    pub address: String,
    /// The uptime in milliseconds.
    pub uptime_ms: u64,
    /// The box's agents, in order of id.
    pub agents: Vec<AgentStatus>,
    /// All other boxes.
    pub boxes: Vec<NeighbourStatus>,
    /// The bytes queued for other boxes.
    pub bytes_queued: u64,
    /// Agent messages that were dropped because of a missing link, a missing agent or a full queue.
    pub frames_dropped: u64,
    /// Messages that were dropped by fault injection.
    pub frames_lost_on_purpose: u64,
    /// Connections to clients and other servers that were refused because of the connection limit.
    #[serde(skip_serializing_if = "is_zero", default)]
    pub connections_refused: u64,
    /// Agent connections that were closed because their send queue was full.
    #[serde(skip_serializing_if = "is_zero", default)]
    pub connections_overloaded: u64,
    /// Connections that were closed because they sent an invalid frame.
    #[serde(skip_serializing_if = "is_zero", default)]
    pub connections_unreadable: u64,
    /// Clients whose TLS handshake timed out.
    #[serde(skip_serializing_if = "is_zero", default)]
    pub handshakes_failed: u64,
    /// Links to other boxes that were dropped because their send queue was full.
    #[serde(skip_serializing_if = "is_zero", default)]
    pub links_dropped: u64,
    /// Whether the box's settings allow unencrypted connections to other machines.
    #[serde(skip_serializing_if = "is_false", default)]
    pub plain: bool,
}

/// The status of an agent on a box.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "full", derive(utoipa::ToSchema))]
pub struct AgentStatus {
    pub id: String,
    /// The agent type.
    #[serde(rename = "type")]
    pub kind: String,
    /// Whether the agent has started. An agent with a log starts only after the log has been replayed.
    #[serde(default = "yes")]
    pub started: bool,
    /// The agent's counters.
    #[serde(default)]
    pub counters: BTreeMap<String, u64>,
    /// A free-form description that the agent provides.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub about: Option<String>,
    /// Why the agent has halted, or the error that occurred in its log on disk. If set, the agent cannot
    /// store anything.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub trouble: Option<String>,
    /// The status of the replicated log that the agent is a member of.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub log: Option<LogStatus>,
    /// The ports on which the agent listens for clients and other servers.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub ports: Vec<PortStatus>,
    /// The number of the agent's open outgoing connections.
    #[serde(skip_serializing_if = "is_zero", default)]
    pub dialled: u64,
}

/// A port of an agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "full", derive(utoipa::ToSchema))]
pub struct PortStatus {
    /// The bound address. Omitted until the port is open.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    #[cfg_attr(feature = "full", schema(value_type = Option<String>))]
    pub at: Option<SocketAddr>,
    /// `bytes`, `lines`, `frames`, `http` or `datagrams`, with ` over tls` if connections are encrypted.
    pub carries: String,
    /// The number of open connections accepted on this port.
    pub connections: u64,
}

/// One box's view of another box.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "full", derive(utoipa::ToSchema))]
pub struct NeighbourStatus {
    /// The address of the other box.
    pub address: String,
    /// `alive`, `suspected` or `absent`.
    pub state: PeerState,
    /// The time since data was last received, in milliseconds. Omitted if there is no link.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub silent_ms: Option<u64>,
    /// How long the box has been in this state, in milliseconds.
    #[serde(default)]
    pub since_ms: u64,
}

/// The status of an overlay member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverlayStatus {
    pub id: u16,
    /// The number of servers in the grid.
    pub n: u16,
    /// The member's address.
    pub address: String,
    /// The uptime in milliseconds.
    pub uptime_ms: u64,
    /// The ids of the servers that the member considers alive, including itself.
    pub alive: Vec<u16>,
    /// The number of messages in the message log.
    pub messages: u64,
    /// The addresses of the neighbours (the active view).
    pub active: Vec<String>,
    /// The size of the passive view.
    pub passive: usize,
    /// The bytes queued for other servers.
    pub bytes_queued: u64,
    /// Links that were dropped because their send queue was full.
    pub links_dropped: u64,
    /// The counters of the chat room, the broadcast protocol and the membership protocol.
    pub counters: BTreeMap<String, u64>,
}

impl Status {
    pub(super) fn of(
        links: &LinkManager,
        counters: &[(&'static str, u64)],
        started: Time,
        now: Time,
    ) -> Self {
        let roster = links.roster();
        let counted =
            |wanted: &str| counters.iter().find(|(name, _)| *name == wanted).map_or(0, |(_, value)| *value);
        let peers = roster.others().map(|peer| {
            let (state, silent) = links.peer_state(peer, now);
            PeerStatus { id: peer.0, state, silent_ms: silent.map(milliseconds) }
        });
        Self {
            id: roster.own().0,
            n: u16::try_from(roster.len()).unwrap_or(u16::MAX),
            uptime_ms: milliseconds(now.since(started)),
            messages: counted("messages"),
            log_bytes: counted("log_bytes"),
            broadcasts_refused: counted("broadcasts_refused"),
            messages_dropped: counted("messages_dropped"),
            bytes_queued: links.queued_bytes() as u64,
            links_dropped: links.links_dropped(),
            peers: peers.collect(),
        }
    }

    /// The status as one line of JSON, without a newline.
    pub fn line(&self) -> Bytes {
        line_of(self)
    }
}

impl BoxStatus {
    /// The status as one line of JSON, without a newline.
    pub fn line(&self) -> Bytes {
        line_of(self)
    }
}

impl NeighbourStatus {
    pub(super) fn of(links: &LinkManager, peer: ServerId, now: Time) -> Self {
        let (state, silent) = links.peer_state(peer, now);
        Self {
            address: links.roster().name(peer),
            state,
            silent_ms: silent.map(milliseconds),
            since_ms: milliseconds(links.in_state_for(peer, now)),
        }
    }
}

pub(super) fn line_of(status: &impl Serialize) -> Bytes {
    Bytes::from(serde_json::to_vec(status).expect("a status is always serializable"))
}

fn yes() -> bool {
    true
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_false(whether: &bool) -> bool {
    !whether
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Converts a duration to whole milliseconds.
pub(super) fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).expect("durations are shorter than 584 years")
}
