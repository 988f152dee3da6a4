//! The answers to `status`: one line of JSON about one server.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::LogStatus;
use ovid_agent::grid::ServerId;
use ovid_agent::time::Time;
use serde::{Deserialize, Serialize};

use super::link_manager::{LinkManager, PeerState};

/// The state of a lab's server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub id: u16,
    /// The number of servers of the grid.
    pub n: u16,
    /// How long it has been running, in milliseconds.
    pub uptime_ms: u64,
    /// How many messages its log holds.
    pub messages: u64,
    /// How many bytes its log holds.
    pub log_bytes: u64,
    /// How many broadcasts of its masters were refused because the log is full.
    pub broadcasts_refused: u64,
    /// How many messages of other servers were dropped because the log is full.
    pub messages_dropped: u64,
    /// How many bytes wait to be sent to other servers.
    pub bytes_queued: u64,
    /// How many links were dropped because too much waited for the peer.
    pub links_dropped: u64,
    /// All other servers, ascending.
    pub peers: Vec<PeerStatus>,
}

/// The state of another server, as this one knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerStatus {
    pub id: u16,
    /// `alive`, `suspected` or `absent`.
    pub state: PeerState,
    /// For how long it has been silent, in milliseconds; absent where there is no link.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub silent_ms: Option<u64>,
}

/// The state of a box.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "full", derive(utoipa::ToSchema))]
pub struct BoxStatus {
    /// Its address.
    #[serde(rename = "box")]
    pub address: String,
    /// How long it has been running, in milliseconds.
    pub uptime_ms: u64,
    /// Its agents, ascending.
    pub agents: Vec<AgentStatus>,
    /// All other boxes.
    pub boxes: Vec<NeighbourStatus>,
    /// How many bytes wait to be sent to other boxes.
    pub bytes_queued: u64,
    /// How many messages of agents were dropped: for lack of a link, of the agent or of room.
    pub frames_dropped: u64,
    /// How many messages were lost on purpose, by an experiment.
    pub frames_lost_on_purpose: u64,
    /// How many connections of clients and other servers were refused because there were too many.
    #[serde(skip_serializing_if = "is_zero", default)]
    pub connections_refused: u64,
    /// How many connections of agents were closed because too much waited to be sent.
    #[serde(skip_serializing_if = "is_zero", default)]
    pub connections_overloaded: u64,
    /// How many connections were closed because they sent something that is no valid frame.
    #[serde(skip_serializing_if = "is_zero", default)]
    pub connections_unreadable: u64,
    /// How many clients sent no TLS handshake in time.
    #[serde(skip_serializing_if = "is_zero", default)]
    pub handshakes_failed: u64,
    /// How many links to other boxes were dropped because too much waited to be sent.
    #[serde(skip_serializing_if = "is_zero", default)]
    pub links_dropped: u64,
    /// Whether its configuration allows connections without encryption to other machines.
    #[serde(skip_serializing_if = "is_false", default)]
    pub plain: bool,
}

/// An agent of a box.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "full", derive(utoipa::ToSchema))]
pub struct AgentStatus {
    pub id: String,
    /// Its type.
    #[serde(rename = "type")]
    pub kind: String,
    /// Whether it has started. An agent with a log waits until the log has been read.
    pub started: bool,
    /// Its counters.
    pub counters: BTreeMap<String, u64>,
    /// What else it reports about itself.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub about: Option<String>,
    /// The error of its log on disk. Then it can store nothing.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub trouble: Option<String>,
    /// The replicated log of which it is a member.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub log: Option<LogStatus>,
    /// The ports that it has requested for clients and other servers.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub ports: Vec<PortStatus>,
    /// How many of its connections it has dialled.
    #[serde(skip_serializing_if = "is_zero", default)]
    pub dialled: u64,
}

/// A port of an agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "full", derive(utoipa::ToSchema))]
pub struct PortStatus {
    /// The address at which it is open; absent while it is not.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    #[cfg_attr(feature = "full", schema(value_type = Option<String>))]
    pub at: Option<SocketAddr>,
    /// `bytes`, `lines`, `frames`, `http` or `datagrams`, with ` over tls` if connections are encrypted.
    pub carries: String,
    /// How many connections that came in through it are open.
    pub connections: u64,
}

/// The state of another box, as this one knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "full", derive(utoipa::ToSchema))]
pub struct NeighbourStatus {
    /// Its address.
    pub address: String,
    /// `alive`, `suspected` or `absent`.
    pub state: PeerState,
    /// For how long it has been silent, in milliseconds; absent where there is no link.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub silent_ms: Option<u64>,
    /// For how long it has been in this state, in milliseconds.
    #[serde(default)]
    pub since_ms: u64,
}

/// The state of a member of an overlay.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverlayStatus {
    pub id: u16,
    /// How many servers the grid has.
    pub n: u16,
    /// Its address.
    pub address: String,
    /// How long it has been running, in milliseconds.
    pub uptime_ms: u64,
    /// The ids of the servers that it considers alive, itself included.
    pub alive: Vec<u16>,
    /// How many messages its log holds.
    pub messages: u64,
    /// The addresses of its neighbours.
    pub active: Vec<String>,
    /// How many other servers it knows as replacements for neighbours.
    pub passive: usize,
    /// How many bytes wait to be sent to other servers.
    pub bytes_queued: u64,
    /// How many links were dropped because too much waited for the peer.
    pub links_dropped: u64,
    /// The counters of the chatroom, the broadcast and the membership.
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

    /// The line, without its newline.
    pub fn line(&self) -> Bytes {
        line_of(self)
    }
}

impl BoxStatus {
    /// The line, without its newline.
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
    Bytes::from(serde_json::to_vec(status).expect("numbers and words are always JSON"))
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde hands over references")]
fn is_false(whether: &bool) -> bool {
    !whether
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde hands over references")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// A duration as `status` shows it.
pub(super) fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).expect("584 years of nanoseconds")
}
