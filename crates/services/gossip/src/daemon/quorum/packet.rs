//! The messages between daemons, and between a daemon and its own voter.

use bytes::Bytes;
use ovid_agent::codec::{Encoded, Reader, encoded};
use ovid_agent::health::Problem;
use ovid_agent::{Port, Wire, WireError};
use serde::{Deserialize, Serialize};

use crate::daemon::known_members::Candidates;

/// A message on a link. A receiver ignores tags that it does not know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Packet {
    /// The first packet in each direction.
    Hello {
        name: String,
        is_candidate: bool,
    },
    Ping,
    /// A [`Status`] as JSON, so that later versions can add fields.
    Status(Bytes),
    Raft(Bytes),
    /// A message from a service's client to its replica.
    Request(Bytes),
    /// A part of a replica's message. `total` is the length of the whole message. A single-part message may
    /// overtake a multi-part one.
    Response {
        offset: usize,
        total: usize,
        bytes: Bytes,
    },
    /// A [`Change`] as JSON.
    Change {
        call: u64,
        json: Bytes,
    },
    /// The result of a `Change`. `error` is empty on success.
    Changed {
        call: u64,
        error: String,
    },
}

/// A message between the daemon, which owns the links, and the voter in the same process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Local {
    /// A packet from or for a link. Link 0 is the daemon itself.
    Packet {
        link: u32,
        packet: Packet,
    },
    /// A link to another candidate is up.
    Up {
        link: u32,
    },
    Down {
        link: u32,
    },
    /// Starts a voter whose disk is empty. If `voters` lists only that voter, it bootstraps a new log.
    /// Otherwise it joins the log of the listed voters.
    Begin {
        voters: Vec<String>,
    },
}

encoded! {
    enum Packet {
        1 => Hello { name, is_candidate },
        2 => Ping,
        3 => Status(json),
        4 => Raft(bytes),
        5 => Request(bytes),
        6 => Response { offset, total, bytes },
        7 => Change { call, json },
        8 => Changed { call, error },
    }
}

encoded! {
    enum Local {
        1 "packet" => Packet { link, packet },
        2 "up" => Up { link },
        3 "down" => Down { link },
        4 "begin" => Begin { voters },
    }
}

/// What a candidate knows about the Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts in a report")]
pub(crate) struct Status {
    /// The voter's incarnation, which differs on every start.
    pub(crate) life: u64,
    /// Whether the disk is empty, and the candidate has neither bootstrapped nor joined a log.
    pub(crate) is_fresh: bool,
    pub(crate) log: Option<u64>,
    pub(crate) term: u64,
    pub(crate) leads: bool,
    /// Whether the candidate has bootstrapped a log and is its leader, but has not added the other voters
    /// yet.
    pub(crate) needs_voters: bool,
    /// Whether the candidate is a voter of a formed group and has a copy of the store, which may be stale.
    pub(crate) has_state: bool,
    /// Whether `has_state` is true and the candidate is the leader or follows a leader.
    pub(crate) is_ready: bool,
    pub(crate) seats: Vec<Seat>,
    /// The error, if the candidate's disk has failed or it is excluded.
    pub(crate) trouble: Option<String>,
    /// Whether the candidate has a copy of the store that differs from its leader's.
    pub(crate) is_excluded: bool,
    /// What the candidate's log has lost, with the remedy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) loss: Option<String>,
    /// The health report of the log, as far as this candidate knows it.
    pub(crate) problems: Vec<Problem>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<Problem>,
    pub(crate) failure_tolerance: u32,
    pub(crate) is_disk_full: bool,
    pub(crate) disk_free_bytes: Option<u64>,
    /// The addresses of the other members of the Raft group, as the candidate's daemon has stored them.
    pub(crate) addresses: Candidates,
    /// The time since the last contact with a leader, if a heartbeat is overdue.
    pub(crate) silence_ms: Option<u64>,
}

impl Status {
    pub(super) fn voters(&self) -> impl Iterator<Item = &String> {
        self.seats.iter().filter(|seat| seat.votes).map(|seat| &seat.name)
    }
}

/// A member of the Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Seat {
    pub(crate) name: String,
    pub(crate) votes: bool,
    /// Whether the member is reachable and at most about 2 s behind. Only the leader can tell.
    pub(crate) is_current: bool,
}

/// An operator's request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum Change {
    /// Adds and removes voters in one membership change.
    Voters {
        add: Vec<String>,
        remove: Vec<String>,
    },
    Transfer(String),
    /// Makes the receiving voter the only voter, after the quorum has been lost permanently.
    Recover,
}

impl Wire for Local {
    fn encode(&self, bytes: &mut Vec<u8>) {
        self.put(bytes);
    }

    fn encode_shared(self) -> Bytes {
        match &self {
            Self::Packet {
                packet: Packet::Raft(bytes) | Packet::Request(bytes) | Packet::Response { bytes, .. },
                ..
            } => encode(&self, bytes.len()),
            _ => encode(&self, 0),
        }
    }

    fn decode(_: Port, bytes: &[u8]) -> Result<Self, WireError> {
        Reader::copying(bytes).read_all()
    }

    fn decode_shared(_: Port, bytes: Bytes) -> Result<Self, WireError> {
        Reader::new(&bytes).read_all()
    }

    fn kind(&self) -> &'static str {
        self.kind_name()
    }
}

/// Encodes a message. `payload_bytes` is the size of its payload, which usually lets the buffer be allocated
/// only once.
pub(super) fn encode(message: &impl Encoded, payload_bytes: usize) -> Bytes {
    let mut bytes = Vec::with_capacity(payload_bytes + 128);
    message.put(&mut bytes);
    bytes.into()
}

pub(super) fn json_of(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("texts and numbers")
}
